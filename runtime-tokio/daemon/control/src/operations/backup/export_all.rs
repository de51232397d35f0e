//! The contents of a backup.

use quorate_backup::Contents;

use crate::backup::backups;
use crate::backup::export::export;
use crate::backup::wanted::{Scope, Wanted};
use crate::declaration::prelude::*;
use crate::protocol::backup::ExportReply;

pub(super) const DECLARATION: Declaration = declare::<ExportAll>();

/// Streams the contents of a backup. The caller stores them, using its own permissions and
/// credentials.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportAll {
    /// Whether the caller encrypts the backup. Only then does it get the secrets and encrypted stores.
    pub is_encrypted: bool,
    /// The parts that the caller has already.
    pub known: Vec<Contents>,
}

impl Operation for ExportAll {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "export_all";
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
        let ExportAll { is_encrypted, known } = self;
        let wanted = Wanted { scope: Scope::Everything, is_encrypted, known };
        export(context.handles, &wanted, replies).await
    }
}
