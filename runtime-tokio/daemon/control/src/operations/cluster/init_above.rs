//! The cluster that `quorate reg import` creates.

use quorate_core::cluster::short_first_revision;
use quorate_etcd_admin::incomplete::Mark;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::node::cluster::RestoreError;

use super::replies::MadeDoc;
use crate::cluster::Call;
use crate::cluster::external::NO_MEMBERS;
use crate::cluster::incomplete::first_item;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<InitAbove>();

/// Creates an empty cluster at the highest feature level, with revisions far above `revision`.
/// It begins with the mark of `import`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InitAbove {
    pub revision: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<u64>,
}

impl Operation for InitAbove {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "init_above";
    type Reply = MadeDoc;

    fn properties(&self) -> Properties<'_> {
        change()
            .pipelined()
            .founding()
            .on_own_registry(NO_MEMBERS)
            .audited("make cluster", "for an import")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<MadeDoc>) -> Result<(), Failure> {
        let InitAbove { revision, import } = self;
        let Some(first) = short_first_revision(revision, wall(), wall()) else {
            let message =
                format!("no revisions are left above {revision}: check this machine's clock");
            return Err(Failure::refused(message));
        };

        let call = Call::new(context);
        let mark = import.map(|id| first_item(Mark::Copying(id), first));
        let restored = call.cluster.restore(Vec::from_iter(mark), first).await;
        let cluster = restored.map_err(|error| match error {
            RestoreError::Cluster(error) => call.kv_failed(error),
            error => Failure::refused(error.to_string()),
        })?;
        replies.send(MadeDoc { cluster: cluster.to_string() }).await
    }
}
