//! Compares the files in a directory with their archived contents.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use quorate_replication::files::{Entry, Path, Tree};
use serde::{Deserialize, Serialize};

use crate::archive::CHUNK_BYTES;

/// The number of bytes after which a step of a pass ends.
const STEP_BYTES: u64 = 1 << 20;
/// The maximum number of chunks in a step.
const STEP_CHUNKS: usize = 64;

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

/// Where a pass has stopped, so that its next step need not count the chunks from the start.
#[derive(Debug, Default)]
pub(crate) struct Cursor {
    index: u64,
    path: Path,
    chunk: usize,
}

impl Cursor {
    /// Checks some chunks of `tree`, from the one with the number `index` on. Also returns the path of
    /// a damaged file, at which the step ends.
    pub(crate) fn step(
        &mut self,
        tree: &Tree,
        index: u64,
        is_damaged: impl Fn(&Path, &Entry, usize) -> bool,
    ) -> (Verified, Option<Path>) {
        let mut skipped = 0;
        if index != self.index {
            *self = Cursor::default();
            skipped = index as usize;
        }
        let start = std::mem::take(self);
        let chunks = tree.range(start.path.clone()..).flat_map(|(path, entry)| {
            let first = if *path == start.path { start.chunk } else { 0 };
            (first..entry.chunks().len()).map(move |chunk| (path, entry, chunk))
        });
        let mut verified = Verified::default();
        let chunks = chunks.skip(skipped).take(STEP_CHUNKS);
        for (next, (path, entry, chunk)) in (index + 1..).zip(chunks) {
            verified.bytes += entry.stamp.length.min(CHUNK_BYTES as u64);
            verified.next = Some(next);
            *self = Cursor { index: next, path: path.clone(), chunk: chunk + 1 };
            if is_damaged(path, entry, chunk) {
                return (verified, Some(path.clone()));
            }
            if verified.bytes >= STEP_BYTES {
                break;
            }
        }
        (verified, None)
    }
}

/// Returns whether the chunk with this index is not the archived one.
pub(crate) fn differs(file: &File, entry: &Entry, index: usize) -> bool {
    let offset = (index * CHUNK_BYTES) as u64;
    let mut data =
        vec![0; entry.stamp.length.saturating_sub(offset).min(CHUNK_BYTES as u64) as usize];
    match file.read_exact_at(&mut data, offset) {
        Ok(()) => blake3::hash(&data) != entry.chunks()[index],
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => true,
        Err(error) => matches!(error.raw_os_error(), Some(nix::libc::EIO | nix::libc::EBADMSG)),
    }
}

/// Returns whether a process may write to the file through its memory, which leaves no trace until it
/// is closed.
pub(crate) fn is_mapped(file: &File) -> io::Result<bool> {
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
