//! `quorate counter set`

use quorate_bulk::required_changes::set_counter;
use quorate_core::store::Change;

use crate::declaration::prelude::*;
use crate::protocol::WrittenDoc;
use crate::writing::write;

pub(super) const DECLARATION: Declaration = declare::<CounterSet>()
    .commands(&[sends::<CounterSet>("counter set", &["quorate counter set visits 0"])
        .store(StoreOption::Selects)]);

/// Set a counter to a number; concurrent additions on other nodes still count
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CounterSet {
    /// The counter's key
    pub key: Blob,
    /// The new value
    #[arg(value_name = "N", allow_negative_numbers = true)]
    pub value: i64,
}

impl CounterSet {
    #[must_use]
    pub fn into_changes(self) -> Vec<Change> {
        set_counter(self.key.0.into(), self.value)
    }
}

impl Operation for CounterSet {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "counter_set";
    type Reply = WrittenDoc;

    fn properties(&self) -> Properties<'_> {
        store_write()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<WrittenDoc>) -> Result<(), Failure> {
        replies.send(write(context.handles, self.into_changes()).await?).await
    }
}
