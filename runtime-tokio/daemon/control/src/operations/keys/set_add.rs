//! `quorate set add`

use quorate_core::store::Change;

use crate::declaration::prelude::*;
use crate::protocol::WrittenDoc;
use crate::writing::write;

pub(super) const DECLARATION: Declaration =
    declare::<SetAdd>()
        .commands(&[sends::<SetAdd>("set add", &["quorate set add guests Dana"])
            .store(StoreOption::Selects)]);

/// Add a member to a set
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SetAdd {
    /// The set's key
    key: Blob,
    /// The member to add
    member: Blob,
}

impl Operation for SetAdd {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "set_add";
    type Reply = WrittenDoc;

    fn properties(&self) -> Properties<'_> {
        store_write()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<WrittenDoc>) -> Result<(), Failure> {
        let change = Change::SetAdd { key: self.key.0.into(), member: self.member.0.into() };
        replies.send(write(context.handles, vec![change]).await?).await
    }
}
