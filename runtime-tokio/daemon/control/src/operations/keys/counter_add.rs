//! `quorate counter add`

use quorate_core::store::Change;

use crate::declaration::prelude::*;
use crate::protocol::WrittenDoc;
use crate::writing::write;

pub(super) const DECLARATION: Declaration = declare::<CounterAdd>()
    .commands(&[sends::<CounterAdd>("counter add", EXAMPLES).store(StoreOption::Selects)]);

const EXAMPLES: &[&str] = &["quorate counter add visits 1", "quorate counter add stock/apples -3"];

/// Add to a counter; a new counter starts at zero
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CounterAdd {
    /// The counter's key
    pub key: Blob,
    /// The amount to add; negative to subtract
    #[arg(value_name = "N", allow_negative_numbers = true)]
    pub delta: i64,
}

impl CounterAdd {
    #[must_use]
    pub fn into_changes(self) -> Vec<Change> {
        vec![Change::Add { key: self.key.0.into(), delta: self.delta }]
    }
}

impl Operation for CounterAdd {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "counter_add";
    type Reply = WrittenDoc;

    fn properties(&self) -> Properties<'_> {
        store_write()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<WrittenDoc>) -> Result<(), Failure> {
        replies.send(write(context.handles, self.into_changes()).await?).await
    }
}
