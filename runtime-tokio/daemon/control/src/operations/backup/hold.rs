//! The temporary files of `quorate backup restore`.

use crate::backup::backups;
use crate::declaration::prelude::*;
use crate::protocol::backup::ProgressDoc;

pub(super) const DECLARATION: Declaration = declare::<Hold>();

/// Ties a temporary file or directory of the data directory to this connection, and replies once.
/// A file is unlinked, and [`Restore`](super::Restore) still finds it by its name.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hold {
    pub file: String,
}

impl Operation for Hold {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "hold";
    type Reply = ProgressDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<ProgressDoc>,
    ) -> Result<(), Failure> {
        let _held = backups(context.handles)?.held().hold(&context.handles.data, &self.file)?;
        replies.send(ProgressDoc { label: self.file, done: 0, total: 0 }).await?;

        // The request is dropped when its connection closes.
        std::future::pending().await
    }
}
