//! The progress of `quorate reg import`.

use super::replies::DoneDoc;
use crate::cluster::Call;
use crate::cluster::external::NO_IMPORTS;
use crate::cluster::incomplete::advance;
use crate::declaration::prelude::*;
use crate::protocol::cluster::ImportStep;

pub(super) const DECLARATION: Declaration = declare::<MarkImport>();

/// Records how far the import with this random id has come. The registry counts as incomplete
/// from its first step to its last.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MarkImport {
    pub import: u64,
    pub step: ImportStep,
}

impl Operation for MarkImport {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "mark_import";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change()
            .pipelined()
            .on_own_registry(NO_IMPORTS)
            .audited("import from etcd", &format!("{:?}", self.step))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let call = Call::new(context);
        let failed = |error| call.failed(&error);
        let revision = advance(&call.cluster, (self.import, self.step), failed).await?;
        replies.send(DoneDoc { revision }).await
    }
}
