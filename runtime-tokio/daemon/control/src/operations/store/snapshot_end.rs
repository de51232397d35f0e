//! Abandons `quorate store snapshot load`.

use quorate_core::checkpoint::Part;

use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<SnapshotEnd>();

/// Ends a load before all parts have been sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotEnd;

impl Operation for SnapshotEnd {
    const FAMILY: Family = Family::Snapshot;
    const NAME: &str = "end";
    type Reply = Nothing;

    fn properties(&self) -> Properties<'_> {
        change()
    }

    async fn run(self, context: Context<'_>, _: &Replies<Nothing>) -> Result<(), Failure> {
        context.handles.node.load_part(Part::End).await?;
        Ok(())
    }
}
