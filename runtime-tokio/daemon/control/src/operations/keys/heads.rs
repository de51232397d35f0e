//! `quorate heads`

use crate::declaration::prelude::*;
use crate::protocol::VersionDoc;
use crate::reading::nothing_at;

pub(super) const DECLARATION: Declaration =
    declare::<Heads>().commands(&[
        sends::<Heads>("heads", &["quorate heads colour"]).store(StoreOption::Selects)
    ]);

/// Show a key's current writes; several mean a conflict
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Heads {
    /// The key to inspect
    pub key: Blob,
}

impl Operation for Heads {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "heads";
    type Reply = VersionDoc;

    fn properties(&self) -> Properties<'_> {
        read().with_ids()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<VersionDoc>) -> Result<(), Failure> {
        let node = &context.handles.node;
        let versions = node.snapshot().await?.heads(&self.key.0).await?;
        if versions.is_empty() {
            return Err(nothing_at(node, &self.key).await?);
        }

        for version in versions {
            replies.send(VersionDoc::from(version)).await?;
        }
        Ok(())
    }

    fn output(&self) -> OutputKind {
        OutputKind::Heads
    }
}
