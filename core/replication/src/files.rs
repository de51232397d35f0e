//! Replicated directories. Their contents are stored in a database, the *file archive*, which is
//! replicated like any other.
//!
//! - [`capture`] reads what has changed in the directories of a running program. Each of the
//!   program's commits and fsyncs waits for that.
//! - [`startup`] decides whether the archive or the local directory counts when the program starts.
//! - `memo` decides whether the local directory still continues the archive.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use serde::{Deserialize, Serialize};

pub mod capture;
#[doc(hidden)]
pub mod memo;
pub mod patterns;
pub mod startup;

/// A path with `/` between its components. The first component identifies the replicated directory.
pub type Path = Vec<u8>;
/// The hash of a part of a file.
pub type Chunk = [u8; 32];
/// All entries of the replicated directories.
pub type Tree = BTreeMap<Path, Entry>;

/// Maximum number of files, directories and links of one application.
pub const MAX_ENTRIES: usize = 5_000_000;

/// The type and contents of an [`Entry`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Contents {
    /// A directory.
    #[default]
    Directory,
    /// A regular file.
    File(Vec<Chunk>),
    /// A symbolic link, with its target.
    Symlink(Vec<u8>),
}

/// A file, directory or symbolic link. Its encoding is part of the archive's format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// The entry's type and contents.
    pub contents: Contents,
    /// The permission bits.
    pub mode: u32,
    /// The user and the group, by name or else by ID. `None` stands for the node's own.
    pub owner: [Option<String>; 2],
    /// A file's modification time, in nanoseconds since the Unix epoch.
    pub modified_ns: i64,
    /// A number that the hard links to one file share, or zero.
    pub link: u64,
    /// The file on this node from which the entry was read.
    #[serde(skip)]
    pub stamp: Stamp,
}

/// Identifies a version of a local file without reading it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// The device and inode numbers.
    pub file: (u64, u64),
    /// The length in bytes.
    pub length: u64,
    /// The time of the last change to the data or the metadata, in nanoseconds.
    pub changed_ns: i64,
}

impl Entry {
    /// Returns whether this is a directory.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        self.contents == Contents::Directory
    }

    /// Returns the chunks of a regular file. Other entries have none.
    #[must_use]
    pub fn chunks(&self) -> &[Chunk] {
        if let Contents::File(chunks) = &self.contents { chunks } else { &[] }
    }
}

/// Returns the path of the entry `name` in `directory`.
#[must_use]
pub fn join(directory: &[u8], name: &[u8]) -> Path {
    [directory, b"/", name].concat()
}

/// Returns a path's parent and last component, or `None` for a replicated directory itself.
#[must_use]
pub fn split(path: &[u8]) -> Option<(&[u8], &[u8])> {
    path.iter().rposition(|byte| *byte == b'/').map(|at| (&path[..at], &path[at + 1..]))
}

/// Returns the range of all paths below `directory`.
#[must_use]
pub fn below(directory: &[u8]) -> Range<Path> {
    [directory, b"/"].concat()..[directory, &[b'/' + 1]].concat()
}
