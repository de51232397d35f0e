//! The manifest, messages and jobs of [snapshot files](crate::cluster::files).

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::State;
use crate::log::Page;
use crate::registry::Level;

/// Maximum number of files of one snapshot.
pub(in crate::cluster) const MAX_FILES: usize = 256;

/// The name of a snapshot file on one node. It is random.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileName(pub [u8; 8]);

impl fmt::Debug for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

/// One file of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(in crate::cluster) struct SnapshotFile {
    pub(in crate::cluster) name: FileName,
    /// The index that precedes an increment's first entry, or `None` for a base.
    pub(in crate::cluster) after: Option<u64>,
    /// The revision to which the file brings the registry.
    pub(in crate::cluster) revision: u64,
    pub(in crate::cluster) bytes: u64,
}

/// The log's part of a snapshot in files. Encoded as the feature level, `files`, and `inline`.
pub(in crate::cluster) struct Manifest {
    pub(in crate::cluster) level: u8,
    pub(in crate::cluster) files: Vec<SnapshotFile>,
    /// The blocks of a last increment. Only a recovery from quorum loss, which must be atomic,
    /// writes one.
    pub(in crate::cluster) inline: Bytes,
}

impl Manifest {
    /// Returns `None` unless `data` starts a snapshot that has files.
    pub(in crate::cluster) fn decode(data: &Bytes) -> Option<Manifest> {
        let (&level, rest) = data.split_first()?;
        Level::from_number(level).filter(|level| *level >= Level::V3)?;
        let (files, inline) = postcard::take_from_bytes::<Vec<SnapshotFile>>(rest).ok()?;
        let follows =
            |a: &SnapshotFile, b: &SnapshotFile| b.after.is_some_and(|after| after <= a.revision);
        let is_chain = files.first()?.after.is_none() && files.is_sorted_by(follows);
        (is_chain && files.len() <= MAX_FILES).then(|| Manifest {
            level,
            files,
            inline: data.slice_ref(inline),
        })
    }

    pub(in crate::cluster) fn encode(&self) -> Vec<u8> {
        let mut data = Vec::from([self.level]);
        postcard::to_extend(&self.files, &mut data).expect("serializing to a Vec cannot fail");
        data.extend_from_slice(&self.inline);
        data
    }
}

/// A message of the transfer of snapshot files.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FileMessage {
    /// Requests a piece of one of the receiver's files.
    Fetch {
        /// The file.
        name: FileName,
        /// The piece's offset.
        offset: u64,
        /// Its length, at most [`PIECE_BYTES`](crate::cluster::files::PIECE_BYTES).
        length: u32,
    },
    /// A requested piece.
    Piece {
        /// The file.
        name: FileName,
        /// The piece's offset.
        offset: u64,
        /// Its bytes.
        data: Bytes,
    },
    /// The receiver needs no files, because it is a witness. A new member does not know its role.
    Witness {
        /// The index of a membership in which it is one.
        as_of: u64,
    },
}

/// Work on snapshot files. It may take many seconds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FileJob(pub(in crate::cluster) Job);

/// The result of a [`FileJob`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileJobDone(pub(in crate::cluster) Done);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(in crate::cluster) enum Job {
    WriteBase {
        name: FileName,
        state: State,
    },
    WriteIncrement {
        name: FileName,
        after: u64,
        entries: Vec<Page>,
    },
    Read {
        peer: NodeId,
        name: FileName,
        offset: u64,
        length: u32,
    },
    Store {
        name: FileName,
        offset: u64,
        data: Bytes,
    },
    /// Syncs downloaded files, and applies them to `state`.
    Load {
        state: Option<State>,
        files: Vec<SnapshotFile>,
    },
    Delete(Vec<FileName>),
    Verify {
        name: FileName,
        bytes: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(in crate::cluster) enum Done {
    /// `bytes` is the length of the durable file, unless the job has failed.
    Written {
        name: FileName,
        bytes: Option<u64>,
    },
    Read {
        peer: NodeId,
        name: FileName,
        offset: u64,
        data: Option<Bytes>,
    },
    Stored {
        name: FileName,
        offset: u64,
        is_ok: bool,
    },
    Loaded {
        last: Option<FileName>,
        state: Option<Box<State>>,
    },
    Deleted,
    Verified {
        name: FileName,
        is_intact: bool,
    },
}
