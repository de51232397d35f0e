//! `quorate get`. For a blob it returns only the reference.

use crate::declaration::prelude::*;
use crate::protocol::ItemDoc;
use crate::reading::nothing_at;

pub(super) const DECLARATION: Declaration = declare::<Get>();

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Get {
    pub key: Blob,
}

impl Operation for Get {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "get";
    type Reply = ItemDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<ItemDoc>) -> Result<(), Failure> {
        let node = &context.handles.node;
        let snapshot = node.snapshot().await?;
        match snapshot.get(&self.key.0).await? {
            Some(item) => replies.send(ItemDoc::from(item)).await,
            None => Err(nothing_at(node, &self.key).await?),
        }
    }

    fn output(&self) -> OutputKind {
        OutputKind::Value
    }
}
