//! `quorate set remove`

use quorate_core::store::Change;

use crate::declaration::prelude::*;
use crate::protocol::WrittenDoc;
use crate::writing::write;

pub(super) const DECLARATION: Declaration = declare::<SetRemove>().commands(&[sends::<SetRemove>(
    "set remove",
    &["quorate set remove guests Dana"],
)
.store(StoreOption::Selects)]);

/// Remove a member from a set
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[command(aliases = ["rm", "del", "delete"])]
struct SetRemove {
    /// The set's key
    key: Blob,
    /// The member to remove
    member: Blob,
}

impl Operation for SetRemove {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "set_remove";
    type Reply = WrittenDoc;

    fn properties(&self) -> Properties<'_> {
        store_write()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<WrittenDoc>) -> Result<(), Failure> {
        let change = Change::SetRemove { key: self.key.0.into(), member: self.member.0.into() };
        replies.send(write(context.handles, vec![change]).await?).await
    }
}
