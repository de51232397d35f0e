//! `quorate put`, for a value that fits in an entry.

use quorate_core::store::Change;

use crate::declaration::prelude::*;
use crate::protocol::WrittenDoc;
use crate::writing::write;

pub(super) const DECLARATION: Declaration = declare::<Put>();

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Put {
    pub key: Blob,
    pub value: Blob,
}

impl Put {
    #[must_use]
    pub fn into_changes(self) -> Vec<Change> {
        vec![Change::Put { key: self.key.0.into(), value: self.value.0.into() }]
    }
}

impl Operation for Put {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "put";
    type Reply = WrittenDoc;

    fn properties(&self) -> Properties<'_> {
        store_write()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<WrittenDoc>) -> Result<(), Failure> {
        replies.send(write(context.handles, self.into_changes()).await?).await
    }
}
