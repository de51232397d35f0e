//! Several changes to one set.

use bytes::Bytes;
use quorate_core::store::Change;

use crate::declaration::prelude::*;
use crate::protocol::WrittenDoc;
use crate::writing::write;

pub(super) const DECLARATION: Declaration = declare::<SetChange>();

/// Adds and removes several members of one set atomically.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetChange {
    pub key: Blob,
    pub add: Vec<Blob>,
    pub remove: Vec<Blob>,
}

impl SetChange {
    #[must_use]
    pub fn into_changes(self) -> Vec<Change> {
        let key = Bytes::from(self.key.0);
        let add = |member: Blob| Change::SetAdd { key: key.clone(), member: member.0.into() };
        let remove = |member: Blob| Change::SetRemove { key: key.clone(), member: member.0.into() };
        self.add.into_iter().map(add).chain(self.remove.into_iter().map(remove)).collect()
    }
}

impl Operation for SetChange {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "set_change";
    type Reply = WrittenDoc;

    fn properties(&self) -> Properties<'_> {
        store_write()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<WrittenDoc>) -> Result<(), Failure> {
        replies.send(write(context.handles, self.into_changes()).await?).await
    }
}
