//! The last step of a backup that a caller stores.

use crate::backup::backups;
use crate::declaration::prelude::*;
use crate::protocol::backup::LastBackupDoc;

pub(super) const DECLARATION: Declaration = declare::<Record>();

/// Records a complete backup that the caller has stored, for `status` and the metrics.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Record(pub LastBackupDoc);

impl Operation for Record {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "record";
    type Reply = Nothing;

    fn properties(&self) -> Properties<'_> {
        change()
    }

    async fn run(self, context: Context<'_>, _: &Replies<Nothing>) -> Result<(), Failure> {
        backups(context.handles)?.update(|status| status.last = Some(self.0));
        Ok(())
    }
}
