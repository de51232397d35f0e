//! `quorate backup create` without a location.

use crate::backup::{backups, schedule};
use crate::declaration::prelude::*;
use crate::protocol::backup::CreatedDoc;

pub(super) const DECLARATION: Declaration = declare::<Run>();

/// Runs the scheduled backup now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Run;

impl Operation for Run {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "run";
    type Reply = CreatedDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("run scheduled backup", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<CreatedDoc>) -> Result<(), Failure> {
        backups(context.handles)?;
        replies.send(schedule::run_now(context.handles).await?).await
    }
}
