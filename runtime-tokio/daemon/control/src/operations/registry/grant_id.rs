//! `quorate reg lease grant --id`

use quorate_runtime_tokio::node::cluster::kv;

use super::replies::GrantedDoc;
use crate::cluster::Call;
use crate::cluster::external::NO_IMPORTS;
use crate::declaration::prelude::*;
use crate::protocol::properties::Resources;

pub(super) const DECLARATION: Declaration = declare::<GrantId>().routes(&[post(
    "/v1/registry/chosen-leases",
    "grantChosenLease",
    Permission::Write,
)
.summary("Grant a lease with a chosen id")
.sends(|input| Ok(input.body::<GrantId>()?.into()))
.accepts(of::<GrantId>)]);

/// A lease with a chosen id.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ChosenLease")]
pub struct GrantId {
    /// The id, above 2^63.
    pub lease: u64,
    pub ttl_ms: u64,
}

impl Operation for GrantId {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "grant_id";
    type Reply = GrantedDoc;

    fn properties(&self) -> Properties<'_> {
        change().pipelined().on_own_registry(NO_IMPORTS).naming(Resources::default())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<GrantedDoc>) -> Result<(), Failure> {
        let GrantId { lease, ttl_ms } = self;
        let call = Call::new(context);
        call.execute(kv::Command::Grant { lease, ttl_ms, node: call.me }).await?;
        replies.send(GrantedDoc { lease, ttl_ms }).await
    }
}
