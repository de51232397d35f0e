//! Compares the files that a program is using with their archived contents.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use quorate_replication::files::Entry;
use serde::{Deserialize, Serialize};

use crate::archive::CHUNK_BYTES;
use crate::root::{Location, stamp};

/// The result of one bounded part of a pass over the directories.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Verified {
    /// The number of bytes that were read.
    pub bytes: u64,
    /// The index at which to continue, or `None` at the end.
    pub next: Option<u64>,
    /// A file that has changed although nothing has written to it.
    pub damaged: Option<PathBuf>,
}

/// Returns whether the chunk with this index differs from the archived one, in a file that nothing
/// has written to since.
pub(crate) fn is_damaged(at: &Location, entry: &Entry, index: usize) -> io::Result<bool> {
    let file = at.open()?;
    let offset = (index * CHUNK_BYTES) as u64;
    let mut data =
        vec![0; entry.stamp.length.saturating_sub(offset).min(CHUNK_BYTES as u64) as usize];
    let differs = match file.read_exact_at(&mut data, offset) {
        Ok(()) => blake3::hash(&data) != entry.chunks()[index],
        Err(error) => matches!(error.raw_os_error(), Some(nix::libc::EIO | nix::libc::EBADMSG)),
    };
    Ok(differs && stamp(&file.metadata()?) == entry.stamp && !is_mapped(&file)?)
}

/// Returns whether a process may write to the file through its memory, which leaves no trace until it
/// is closed.
fn is_mapped(file: &File) -> io::Result<bool> {
    let inode = file.metadata()?.ino().to_string();
    let maps_it = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        fields.nth(1).is_some_and(|rights| rights.ends_with('s')) && fields.nth(2) == Some(&inode)
    };
    let mut processes = fs::read_dir("/proc")?.flatten();
    Ok(processes.any(|it| {
        fs::read_to_string(it.path().join("maps")).is_ok_and(|maps| maps.lines().any(maps_it))
    }))
}
