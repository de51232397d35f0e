//! `quorate history`

use std::num::{NonZeroU64, ParseIntError};

use crate::declaration::prelude::*;
use crate::protocol::VersionDoc;
use crate::reading::nothing_at;

pub(super) const DECLARATION: Declaration = declare::<History>().commands(&[sends::<History>(
    "history",
    &["quorate history colour --limit 10"],
)
.store(StoreOption::Selects)]);

/// Show every write to a key, oldest first
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct History {
    /// The key to inspect
    pub key: Blob,
    /// Show only the latest N writes
    #[arg(long, value_name = "N", default_value = "1000", value_parser = parse_limit)]
    pub limit: u64,
}

fn parse_limit(text: &str) -> Result<u64, ParseIntError> {
    text.parse().map(NonZeroU64::get)
}

impl Operation for History {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "history";
    type Reply = VersionDoc;

    fn properties(&self) -> Properties<'_> {
        read().with_ids()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<VersionDoc>) -> Result<(), Failure> {
        let node = &context.handles.node;
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        let versions = node.snapshot().await?.history(&self.key.0, limit).await?;
        if versions.is_empty() {
            return Err(nothing_at(node, &self.key).await?);
        }

        for version in versions {
            replies.send(VersionDoc::from(version)).await?;
        }
        Ok(())
    }
}
