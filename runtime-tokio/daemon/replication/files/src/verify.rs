//! Compares the files in a directory with their archived contents.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use quorate_replication::files::{Chunk, Entry, Path, Tree};
use serde::{Deserialize, Serialize};

use crate::archive::CHUNK_BYTES;
use crate::root::Root;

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
    /// Further such files.
    #[serde(default)]
    pub also_damaged: Vec<PathBuf>,
    /// A file that the disk fails to open.
    #[serde(default)]
    pub unreadable: Option<PathBuf>,
}

/// The damage that was found while the program runs, by device and inode number. The program is then
/// stopped, and closing a file makes the last capture read it.
#[derive(Debug, Default)]
pub(crate) struct Damage(BTreeMap<(u64, u64), Vec<DamagedChunk>>);

#[derive(Debug)]
pub(crate) struct DamagedChunk {
    index: usize,
    found: Chunk,
    archived: Chunk,
}

impl Damage {
    /// Returns all the chunks of a file that are readable, and are not the archived ones.
    pub(crate) fn survey(file: &File, entry: &Entry) -> Vec<DamagedChunk> {
        let compare = |(index, archived): (usize, &Chunk)| {
            let found = hash_at(file, entry, index).ok().filter(|it| it != archived)?;
            Some(DamagedChunk { index, found, archived: *archived })
        };
        entry.chunks().iter().enumerate().filter_map(compare).collect()
    }

    pub(crate) fn insert(&mut self, entry: &Entry, chunks: Vec<DamagedChunk>) {
        self.0.insert(entry.stamp.file, chunks);
    }

    pub(crate) fn affects(&self, entry: &Entry) -> bool {
        self.0.contains_key(&entry.stamp.file)
    }

    /// Puts the archived chunks in the place of damaged ones that have not been written to since.
    pub(crate) fn mask(&self, entry: &Entry, chunks: &mut [Chunk]) {
        for it in self.0.get(&entry.stamp.file).into_iter().flatten() {
            let is_stored = entry.chunks().get(it.index) == Some(&it.archived);
            if is_stored && chunks.get(it.index) == Some(&it.found) {
                chunks[it.index] = it.archived;
            }
        }
    }
}

/// Where a pass has stopped, so that its next step need not count the chunks from the start.
#[derive(Debug, Default)]
pub(crate) struct Cursor {
    index: u64,
    pub(crate) path: Path,
    chunk: usize,
}

impl Cursor {
    /// Checks some chunks of `tree`, from the one with the number `index` on. Also returns the path of
    /// a damaged file, at which the step ends.
    pub(crate) fn step(
        &mut self,
        tree: &Tree,
        index: u64,
        roots: &[Root],
        mut is_damaged: impl FnMut(&File, &Path, &Entry, usize) -> io::Result<bool>,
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
            let Some(root) = roots.iter().find(|root| path.starts_with(&root.key)) else {
                continue;
            };
            let file = root.locate(path).and_then(|at| at.open());
            match file.and_then(|file| is_damaged(&file, path, entry, chunk)) {
                Ok(true) => return (verified, Some(path.clone())),
                Err(error) if is_disk_error(&error) => verified.unreadable = Some(root.real(path)),
                // The file has changed, which a notification or the next extraction notices.
                Ok(false) | Err(_) => {}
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
    match hash_at(file, entry, index) {
        Ok(hash) => hash != entry.chunks()[index],
        Err(error) => error.kind() == io::ErrorKind::UnexpectedEof || is_disk_error(&error),
    }
}

fn is_disk_error(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(nix::libc::EIO | nix::libc::EBADMSG))
}

fn hash_at(file: &File, entry: &Entry, index: usize) -> io::Result<Chunk> {
    let offset = (index * CHUNK_BYTES) as u64;
    let mut data =
        vec![0; entry.stamp.length.saturating_sub(offset).min(CHUNK_BYTES as u64) as usize];
    file.read_exact_at(&mut data, offset)?;
    Ok(blake3::hash(&data).into())
}

/// Returns whether a process may write to the file through its memory, which leaves no trace until it
/// is closed.
pub(crate) fn is_mapped(file: &File) -> io::Result<bool> {
    let inode = file.metadata()?.ino().to_string();
    let may_write = |process: &std::path::Path, line: &str| {
        let mut fields = line.split_ascii_whitespace();
        let (range, rights) = fields.next().zip(fields.next())?;
        fields.nth(2).filter(|it| rights.ends_with('s') && *it == inode)?;
        // A read-only mapping can be made writable, if its file was opened so.
        let (start, end) = range.split_once('-')?;
        let [start, end] = [start, end].map(|it| it.trim_start_matches('0'));
        let opened = process.join(format!("map_files/{start}-{end}")).symlink_metadata();
        Some(!opened.is_ok_and(|it| it.mode() & 0o200 == 0))
    };
    let mut processes = fs::read_dir("/proc")?.flatten().map(|it| it.path());
    Ok(processes.any(|process| {
        let maps = fs::read(process.join("maps")).unwrap_or_default();
        String::from_utf8_lossy(&maps).lines().any(|line| may_write(&process, line) == Some(true))
    }))
}
