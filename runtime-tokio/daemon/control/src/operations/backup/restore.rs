//! The last step of `quorate backup restore`.

use crate::backup::restore::restore;
use crate::boxed::boxed;
use crate::declaration::prelude::*;
use crate::protocol::backup::{ProgressDoc, RestoreOptions, RestoreScope, RestoredDoc};

pub(super) const DECLARATION: Declaration = declare::<Restore>();

/// Restores from an unencrypted single-file backup with this name in the data directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    pub file: String,
    pub options: RestoreOptions,
}

impl Operation for Restore {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "restore";
    type Reply = RestoreReply;

    fn properties(&self) -> Properties<'_> {
        let subject = match &self.options.scope {
            RestoreScope::All => String::new(),
            RestoreScope::Store { into, .. } => format!("store {into}"),
            RestoreScope::App { name } => format!("application {name}"),
        };
        change().audited("restore backup", &subject)
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<RestoreReply>,
    ) -> Result<(), Failure> {
        let progress = replies.narrow::<ProgressDoc>();
        let restoring = boxed(|| restore(context.handles, &self.file, &self.options, &progress));
        replies.send(restoring.await?).await
    }
}

one_of! {
    pub enum RestoreReply {
        Progress(ProgressDoc),
        Restored(RestoredDoc),
    }
}
