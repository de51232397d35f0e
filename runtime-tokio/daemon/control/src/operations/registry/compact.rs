//! `quorate reg compact`

use quorate_runtime_tokio::node::cluster::kv;

use super::replies::DoneDoc;
use crate::cluster::Call;
use crate::cluster::external::USE_ETCD;
use crate::declaration::prelude::*;
use crate::operations::cluster::Timed;

pub(super) const DECLARATION: Declaration = declare::<Compact>()
    .commands(&[runs::<Timed<Compact>>("reg compact", &["quorate reg compact 120"])])
    .routes(&[post("/v1/registry/compact", "compactRegistry", Permission::WriteAll)
        .summary("Discard the history before a revision")
        .sends(|input| Ok(Compact { revision: input.body::<Compaction>()?.revision }.into()))
        .accepts(of::<Compaction>)]);

/// Discard the history before a revision
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Compact {
    /// The oldest revision to keep
    pub revision: u64,
}

impl Operation for Compact {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "compact";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change()
            .pipelined()
            .on_own_registry(USE_ETCD)
            .audited_frequent("compact registry", self.revision.to_string())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let revision = Call::new(context).execute(kv::Command::Compact(self.revision)).await?;
        replies.send(DoneDoc { revision }).await
    }
}

/// The oldest revision to keep.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Compaction {
    revision: u64,
}
