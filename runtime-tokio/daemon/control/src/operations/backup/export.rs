//! The contents of a backup at a location that an earlier version has left unencrypted.

use crate::backup::backups;
use crate::backup::export::export;
use crate::backup::wanted::Wanted;
use crate::declaration::prelude::*;
use crate::protocol::backup::{ExportReceiver, ExportReply};

pub(super) const DECLARATION: Declaration = declare::<Export>();

/// Streams the contents of a backup. The caller stores them, using its own permissions and
/// credentials.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Export(pub Option<ExportReceiver>);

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
        export(context.handles, &Wanted::by_command(self.0, false), replies).await
    }
}
