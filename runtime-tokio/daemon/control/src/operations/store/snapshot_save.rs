//! The node's part of `quorate store snapshot save`.

use std::io::{self, Write};

use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<SnapshotSave>();

/// Requests a snapshot, which is returned in parts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotSave;

impl Operation for SnapshotSave {
    const FAMILY: Family = Family::Snapshot;
    const NAME: &str = "save";
    type Reply = SnapshotPartDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<SnapshotPartDoc>,
    ) -> Result<(), Failure> {
        let mut saving = context.handles.node.save().await?.ok_or_else(|| {
            let message = "the store has no checkpoint to save: `quorate store prune` creates one";
            Failure::not_found(message)
        })?;

        let of = saving.certificate().checkpoint.entries;
        while let Some(part) = saving.next().await? {
            let part = postcard::to_vec(&part);
            let part = part.map_err(|error| Failure::failed(error.to_string()))?;
            replies.send(SnapshotPartDoc { part: Blob(part), of }).await?;
        }
        Ok(())
    }
}

/// One part of a snapshot, in the peer-to-peer wire encoding.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SnapshotPart")]
pub struct SnapshotPartDoc {
    pub part: Blob,
    pub of: u64,
}

impl Document for SnapshotPartDoc {
    const TAGS: Tags<'static> = Tags::answer("snapshot", "part");
}

impl Show for SnapshotPartDoc {
    fn show(&self, _: &mut Output) -> io::Result<()> {
        Ok(())
    }
}

/// The snapshot file is complete. Produced by the command, not by the node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SavedSnapshot")]
pub struct SnapshotSavedDoc {
    pub file: String,
    pub entries: u64,
    pub bytes: u64,
}

impl Document for SnapshotSavedDoc {
    const TAGS: Tags<'static> = Tags::answer("snapshot", "saved");
}

impl Show for SnapshotSavedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let SnapshotSavedDoc { file, entries, bytes } = self;
        writeln!(out, "saved {entries} entries in {file}, {bytes} bytes")
    }
}
