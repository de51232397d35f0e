//! The state of a node's backups.

use crate::backup::backups;
use crate::declaration::prelude::*;
use crate::protocol::backup::BackupStatusDoc;

pub(super) const DECLARATION: Declaration = declare::<Status>().routes(&[get(
    "/v1/backup/schedule",
    "backupSchedule",
    Permission::ReadAll,
)
.summary("Get the backup schedule and the latest backup")
.sends(|_| Ok(Status.into()))]);

/// Returns the backup schedule and the latest backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status;

impl Operation for Status {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "status";
    type Reply = BackupStatusDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<BackupStatusDoc>,
    ) -> Result<(), Failure> {
        replies.send(backups(context.handles)?.status()).await
    }
}
