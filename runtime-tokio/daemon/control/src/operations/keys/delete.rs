//! `quorate delete`

use quorate_core::store::Change;

use crate::declaration::prelude::*;
use crate::protocol::WrittenDoc;
use crate::writing::write;

pub(super) const DECLARATION: Declaration =
    declare::<Delete>().commands(&[
        sends::<Delete>("delete", &["quorate delete colour"]).store(StoreOption::Selects)
    ]);

/// Delete a key
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[command(aliases = ["rm", "del"])]
pub struct Delete {
    /// The key to delete
    pub key: Blob,
}

impl Delete {
    #[must_use]
    pub fn into_changes(self) -> Vec<Change> {
        vec![Change::Delete { key: self.key.0.into() }]
    }
}

impl Operation for Delete {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "delete";
    type Reply = WrittenDoc;

    fn properties(&self) -> Properties<'_> {
        store_write()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<WrittenDoc>) -> Result<(), Failure> {
        replies.send(write(context.handles, self.into_changes()).await?).await
    }
}
