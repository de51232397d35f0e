//! The contents of an unencrypted backup, for a command or from a node of 0.3.0.

use crate::backup::backups;
use crate::backup::export::export;
use crate::backup::wanted::Wanted;
use crate::declaration::prelude::*;
use crate::protocol::backup::ExportReply;

pub(super) const DECLARATION: Declaration = declare::<Export>();

/// Streams the contents of a backup. The caller stores them, using its own permissions and
/// credentials.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Export;

impl Operation for Export {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "export";
    type Reply = ExportReply;

    // An export changes nothing, but is audited because it discloses all data.
    fn properties(&self) -> Properties<'_> {
        read().audited("export backup", "")
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<ExportReply>,
    ) -> Result<(), Failure> {
        backups(context.handles)?;
        export(context.handles, &Wanted::by_old_command(false), replies).await
    }
}
