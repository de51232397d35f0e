//! `quorate reg lease revoke`

use quorate_core::registry;

use super::replies::DoneDoc;
use crate::cluster::Call;
use crate::declaration::prelude::*;
use crate::operations::cluster::Timed;
use crate::protocol::properties::Resources;

pub(super) const DECLARATION: Declaration = declare::<Revoke>()
    .commands(&[runs::<Timed<Revoke>>("reg lease revoke", &["quorate reg lease revoke 42"])]);

/// Revoke a lease, deleting its keys and releasing its locks
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Revoke {
    /// The lease's id, as printed by `quorate reg lease grant`
    pub lease: u64,
}

impl Operation for Revoke {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "revoke";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change()
            .pipelined()
            .on_any_registry()
            .audited_frequent("revoke lease", self.lease.to_string())
            .naming(Resources::default().with_lease(self.lease))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let reply =
            Call::new(context).change(registry::Command::Revoke { lease: self.lease }).await?;
        replies.send(DoneDoc::try_from(reply)?).await
    }
}
