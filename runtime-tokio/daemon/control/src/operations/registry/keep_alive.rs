//! `quorate reg lease keep-alive`

use std::io::{self, Write};

use quorate_core::registry;
use quorate_runtime_tokio::node::cluster::Request;
use quorate_units::format_millis_exact;

use crate::cluster::{Call, unexpected_reply};
use crate::declaration::prelude::*;
use crate::operations::cluster::Timed;
use crate::protocol::properties::Resources;

pub(super) const DECLARATION: Declaration =
    declare::<KeepAlive>().commands(&[runs::<Timed<KeepAlive>>(
        "reg lease keep-alive",
        &["quorate reg lease keep-alive 42"],
    )]);

/// Renew a lease once, for another TTL
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeepAlive {
    /// The lease's id, as printed by `quorate reg lease grant`
    pub lease: u64,
}

impl Operation for KeepAlive {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "keep_alive";
    type Reply = RenewedDoc;

    fn properties(&self) -> Properties<'_> {
        change().pipelined().on_any_registry().naming(Resources::default().with_lease(self.lease))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<RenewedDoc>) -> Result<(), Failure> {
        let reply = Call::new(context).request(Request::KeepAlive { lease: self.lease }).await?;
        let registry::Reply::Renewed { ttl_ms, stepping_down, .. } = reply else {
            return Err(unexpected_reply());
        };
        replies.send(RenewedDoc { ttl_ms, stepping_down }).await
    }
}

/// A lease was renewed.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RenewedLease")]
pub struct RenewedDoc {
    pub ttl_ms: u64,
    pub stepping_down: Vec<u64>,
}

impl Document for RenewedDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "renewed");
}

impl Show for RenewedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "renewed for {}", format_millis_exact(self.ttl_ms))
    }
}
