//! `quorate reg lease grant`

use quorate_core::machine::NodeId;
use quorate_core::registry;
use quorate_units::parse_millis_or_seconds;

use super::grant_id::GrantId;
use super::replies::GrantedDoc;
use crate::cluster::{Call, unexpected_reply};
use crate::declaration::prelude::*;
use crate::operations::cluster::RequestTimeout;
use crate::protocol::properties::Resources;

pub(super) const DECLARATION: Declaration = declare::<Grant>()
    .commands(&[runs::<Arguments>("reg lease grant", &["quorate reg lease grant --ttl 30s"])]);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    pub ttl_ms: u64,
}

impl Operation for Grant {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "grant";
    type Reply = GrantedDoc;

    fn properties(&self) -> Properties<'_> {
        change().pipelined().on_any_registry().naming(Resources::default())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<GrantedDoc>) -> Result<(), Failure> {
        // The node replaces this placeholder with its own id as the lease's owner.
        let grant = registry::Command::Grant { ttl_ms: self.ttl_ms, node: NodeId([0; 32]) };
        let reply = Call::new(context).change(grant).await?;
        let registry::Reply::Granted { lease, ttl_ms } = reply else {
            return Err(unexpected_reply());
        };
        replies.send(GrantedDoc { lease, ttl_ms }).await
    }
}

/// Create a lease and print its id
#[derive(Debug, Args)]
struct Arguments {
    /// The lease expires this long after its creation or last renewal
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_millis_or_seconds)]
    ttl: u64,
    /// Choose the lease's id, above 9223372036854775808
    #[arg(long, value_name = "ID")]
    id: Option<u64>,
    #[command(flatten)]
    limit: RequestTimeout,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let Arguments { ttl: ttl_ms, id, limit } = self;
        let grant: Request = match id {
            Some(lease) => GrantId { lease, ttl_ms }.into(),
            None => Grant { ttl_ms }.into(),
        };
        client.ask(Request::within(limit.timeout, grant)).await
    }
}
