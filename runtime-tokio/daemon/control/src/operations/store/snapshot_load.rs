//! The node's part of `quorate store snapshot load`.

use std::io::{self, Write};

use quorate_core::checkpoint::{LoadError, Part};

use crate::declaration::prelude::*;
use crate::failures::node_failure;

pub(super) const DECLARATION: Declaration = declare::<SnapshotLoad>();

/// Loads one part of a snapshot. The reply reports the progress.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotLoad {
    pub part: Blob,
}

impl Operation for SnapshotLoad {
    const FAMILY: Family = Family::Snapshot;
    const NAME: &str = "load";
    type Reply = SnapshotTakenDoc;

    fn properties(&self) -> Properties<'_> {
        change()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<SnapshotTakenDoc>,
    ) -> Result<(), Failure> {
        let part: Result<Part, _> = postcard::from_bytes(&self.part.0);
        let part = part.map_err(|_| node_failure(LoadError::Damaged.into()))?;
        let (entries, of) = context.handles.node.load_part(part).await?;
        replies.send(SnapshotTakenDoc { entries, of }).await
    }
}

/// The progress of a load: `entries` out of `of` entries have been received.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SnapshotProgress")]
pub struct SnapshotTakenDoc {
    pub entries: u64,
    pub of: u64,
}

impl Document for SnapshotTakenDoc {
    const TAGS: Tags<'static> = Tags::answer("snapshot", "taken");
}

impl Show for SnapshotTakenDoc {
    fn show(&self, _: &mut Output) -> io::Result<()> {
        Ok(())
    }
}

/// The store is now based on the snapshot in the file. Produced by the command, not by the node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LoadedSnapshot")]
pub struct SnapshotLoadedDoc {
    pub file: String,
    pub entries: u64,
}

impl Document for SnapshotLoadedDoc {
    const TAGS: Tags<'static> = Tags::answer("snapshot", "loaded");
}

impl Show for SnapshotLoadedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "loaded {} entries; later changes arrive as this node syncs", self.entries)
    }
}
