//! The contents of an encrypted backup, for a command or from a node of 0.3.0.

use crate::backup::backups;
use crate::backup::export::export;
use crate::backup::wanted::Wanted;
use crate::declaration::prelude::*;
use crate::protocol::backup::ExportReply;

pub(super) const DECLARATION: Declaration = declare::<ExportWithSecrets>();

/// Streams the contents of a backup, with the values of the secrets. The caller must encrypt the backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExportWithSecrets;

impl Operation for ExportWithSecrets {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "export_with_secrets";
    type Reply = ExportReply;

    fn properties(&self) -> Properties<'_> {
        read().audited("export backup", "")
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<ExportReply>,
    ) -> Result<(), Failure> {
        backups(context.handles)?;
        export(context.handles, &Wanted::by_old_command(true), replies).await
    }
}
