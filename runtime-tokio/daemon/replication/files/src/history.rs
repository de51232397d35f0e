//! What the notifications say about the contents of files.
//!
//! A `chmod`, a new time, a link or a rename must not replicate damage that a file has taken since it was archived. So a
//! file to which nothing can have written keeps its archived contents, and is not read. In doubt it
//! is read: an inode number, a length and a time can all recur.
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

use std::collections::{BTreeMap, BTreeSet};

use quorate_replication::files::capture::Tracker;
use quorate_replication::files::{Contents, Entry, Path, Stamp, Tree, below, split};

use crate::logs::Logs;

/// The notifications whose changes have not been captured yet.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The paths that were created or written to, or have come from such a path or from outside.
    written: BTreeSet<Path>,
    /// Those of them that were not merely created, as a hard link is.
    modified: BTreeSet<Path>,
    /// The paths whose metadata has changed, or that were renamed to something else.
    touched: BTreeSet<Path>,
    /// The paths whose archived file was unwritten when it lost that name. Another may have it now.
    vacated: BTreeSet<Path>,
    /// The paths with any other notification than that of a write.
    closed: BTreeSet<Path>,
    pub(crate) logs: Logs,
    /// The cookie of the last rename, if what it moves is unwritten.
    unwritten_move: Option<u32>,
    /// Notifications from a renamed directory have its old path until it is scanned.
    moved_directories: BTreeSet<Path>,
    /// Whether there was a write below one of them, whose present path is therefore unknown.
    has_misnamed_write: bool,
    is_incomplete: bool,
    /// The archived files at and below the touched paths, by device and inode number.
    candidates: BTreeMap<(u64, u64), Entry>,
    /// An archived path for each file that was written under none of its names. Built on demand.
    names: Option<BTreeMap<(u64, u64), Path>>,
}

impl History {
    pub(crate) fn note_write(&mut self, path: &Path) {
        self.note_creation(path);
        self.modified.insert(path.clone());
    }

    pub(crate) fn note_creation(&mut self, path: &Path) {
        self.written.insert(path.clone());
        self.has_misnamed_write |=
            ancestors(path).skip(1).any(|it| self.moved_directories.contains(it));
    }

    /// Notes any other event than a write.
    pub(crate) fn note_close(&mut self, path: &Path) {
        self.closed.insert(path.clone());
        self.logs.note_close(path);
    }

    /// Returns whether everyone who has written to `path` since its last capture still has it open, or
    /// is known to have appended.
    pub(crate) fn knows_writers(&self, path: &[u8]) -> bool {
        let are_known = !self.closed.contains(path) || self.logs.has_only_appenders(path);
        !self.is_incomplete && self.moved_directories.is_empty() && are_known
    }

    pub(crate) fn note_metadata(&mut self, path: &Path) {
        self.touched.insert(path.clone());
    }

    pub(crate) fn note_move_from(&mut self, path: &Path, cookie: u32, is_directory: bool) {
        self.unwritten_move = (!self.is_written(path)).then_some(cookie);
        self.note_unlink(path);
        if is_directory {
            self.moved_directories.insert(path.clone());
            self.has_misnamed_write |= self.written.range(below(path)).next().is_some();
        }
    }

    pub(crate) fn note_unlink(&mut self, path: &Path) {
        if !self.is_written(path) {
            self.vacated.insert(path.clone());
        }
        self.touched.insert(path.clone());
    }

    pub(crate) fn note_move_to(&mut self, path: &Path, cookie: u32) {
        if self.unwritten_move.take() != Some(cookie) {
            self.note_write(path);
        }
    }

    /// Notes that notifications were lost.
    pub(crate) fn note_gap(&mut self) {
        self.is_incomplete = true;
    }

    /// Returns whether anything has happened at or above `path` that is not archived yet.
    pub(crate) fn has_changed(&self, path: &[u8]) -> bool {
        self.is_written(path) || ancestors(path).any(|path| self.touched.contains(path))
    }

    fn is_written(&self, path: &[u8]) -> bool {
        self.is_incomplete
            || self.has_misnamed_write
            || ancestors(path).any(|path| self.written.contains(path))
    }

    /// Looks up the touched paths in the archive.
    pub(crate) fn prepare(&mut self, archive: &Tree) {
        self.names = None;
        self.logs.note_poll();
        let unknown: Vec<Path> =
            self.logs.paths().filter(|path| !self.knows_writers(path)).cloned().collect();
        self.logs.close(&unknown);
        let at_and_below =
            |path: &Path| archive.get_key_value(path).into_iter().chain(archive.range(below(path)));
        // A file with several names may have been written through another one.
        let is_unwritten = |(path, entry): &(&Path, &Entry)| {
            matches!(entry.contents, Contents::File(_))
                && entry.link == 0
                && (ancestors(path).any(|it| self.vacated.contains(it)) || !self.is_written(path))
        };
        let unwritten = self.touched.iter().flat_map(at_and_below).filter(is_unwritten);
        self.candidates = unwritten.map(|(_, entry)| (entry.stamp.file, entry.clone())).collect();
    }

    /// Returns the archived version of the file at `path`, if only a memory mapping can have written
    /// to it since.
    pub(crate) fn unwritten(&self, path: &[u8], stamp: Stamp) -> Option<&Entry> {
        let archived = self.candidates.get(&stamp.file)?;
        (archived.stamp.length == stamp.length && !self.is_written(path)).then_some(archived)
    }

    /// Returns the archived version of a file that has left its old name for `path`, unless a write to
    /// it was reported. The caller must rule out that the inode number was reused.
    pub(crate) fn relocated(&self, path: &[u8], file: (u64, u64)) -> Option<&Entry> {
        self.candidates.get(&file).filter(|_| !self.modified.contains(path))
    }

    /// Returns whether a write to `path` would have been reported. A new directory has no watch yet.
    pub(crate) fn was_watched(&self, path: &[u8]) -> bool {
        split(path).is_some_and(|(directory, _)| !self.is_written(directory))
    }

    /// Returns the archived version of a file with hard links, unless a write to it was reported.
    /// `file_at` returns the device and inode numbers that a path has now.
    pub(crate) fn unwritten_link<'a>(
        &mut self,
        archive: &'a Tree,
        file: (u64, u64),
        file_at: impl Fn(&[u8]) -> Option<(u64, u64)>,
    ) -> Option<&'a Entry> {
        let names = self.names.get_or_insert_with(|| {
            // The name that was used for a write may be gone.
            let archived = self.modified.iter().filter_map(|it| Some(archive.get(it)?.stamp.file));
            let modified: BTreeSet<_> =
                self.modified.iter().filter_map(|it| file_at(it)).chain(archived).collect();
            let others = archive.iter().filter(|(_, it)| !modified.contains(&it.stamp.file));
            let others = others.filter(|(path, _)| !self.vacated.contains(*path));
            others.map(|(path, it)| (it.stamp.file, path.clone())).collect()
        });
        let (path, entry) = archive.get_key_value(names.get(&file)?)?;
        // Otherwise the inode number may have been reused.
        (!self.is_written(path) && file_at(path) == Some(file)).then_some(entry)
    }

    /// Drops the records of changes that `tracker` no longer has pending.
    pub(crate) fn keep_pending(&mut self, tracker: &Tracker) {
        self.written.retain(|path| tracker.is_pending(path));
        self.modified.retain(|path| tracker.is_pending(path));
        let captured = self.closed.extract_if(.., |path| !tracker.is_pending(path));
        self.logs.close(&captured.collect::<Vec<_>>());
        self.touched.retain(|path| tracker.is_pending(path));
        self.vacated.clear();
        self.is_incomplete &= tracker.has_pending();
        if !tracker.has_pending() {
            self.moved_directories.clear();
        }
        self.has_misnamed_write &= !self.moved_directories.is_empty() && !self.written.is_empty();
        self.candidates.clear();
        self.names = None;
    }
}

/// Returns `path` and the directories above it.
fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(Some(path), |path| Some(split(path)?.0))
}
