//! Reads a consistent state of directories that a program keeps changing.
//!
//! Programs rely on the order of their operations: git writes an object, and then the reference to
//! it. So a capture must show the directories as they were at one instant. It works in rounds. Each
//! reads the paths that have changed, and then polls for the changes that were made meanwhile. If
//! none of these affects what was read, the capture shows the instant at which the round began.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use quorate_machine::sorted::{SortedMap, SortedSet};

use super::{Contents, Entry, MAX_ENTRIES, Path, Tree, below, join, split};

/// Maximum number of rounds that follow each other at once.
const MAX_ROUNDS: usize = 32;
/// Maximum number of changed paths. Beyond it, everything is scanned instead.
const MAX_CHANGED: usize = 100_000;
quorate_machine::limit!(MAX_CHANGED: usize, 1..=8);
/// Size from which a file that is still open is read for an fsync, but not for a commit, in bytes.
const LARGE_BYTES: u64 = 4 << 20;

/// The kind of change at a path. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Change {
    /// A file was written to, and may still be open.
    Written,
    /// An entry was closed, created, renamed or deleted, or its metadata has changed.
    Entry,
    /// A directory was created, renamed or deleted.
    Subtree,
}

/// The reason for a capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scope {
    /// A commit waits for the files that have been closed.
    Closed,
    /// Files that are still open are due too.
    All,
}

/// The replicated directories on this node.
#[expect(clippy::missing_errors_doc, reason = "each method fails if its I/O does")]
pub trait Directories<E = String> {
    /// Returns the changes since the last call, including each one that a read has seen. Returns
    /// `None` if some were lost.
    fn poll(&mut self) -> Result<Option<Vec<(Path, Change)>>, E>;
    /// Reads an entry and stores its chunks. `known` is its last version. Unless it `has_changed`,
    /// that may be returned if the stamp is the same.
    fn read(
        &mut self,
        path: &[u8],
        known: Option<&Entry>,
        has_changed: bool,
    ) -> Result<Option<Entry>, E>;
    /// Starts watching a directory, and then returns the names in it. Returns `None` if it may not
    /// be read.
    fn list(&mut self, path: &[u8]) -> Result<Option<Vec<Vec<u8>>>, E>;
    /// Pauses before a further round of a capture that has not settled. Returns false to end it instead, so
    /// that a file that never rests cannot block commits forever.
    fn pause(&mut self) -> Result<bool, E> {
        Ok(false)
    }
}

/// The directories have more than [`MAX_ENTRIES`] entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TooManyEntries;

impl fmt::Display for TooManyEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "`files` can have at most {MAX_ENTRIES} files and directories: leave some of them out"
        )
    }
}

impl core::error::Error for TooManyEntries {}

/// For [`Directories`] whose errors are text.
impl From<TooManyEntries> for String {
    fn from(error: TooManyEntries) -> String {
        error.to_string()
    }
}

/// The result of a capture, which must be applied to the archive in one transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Capture {
    /// The new entries, or `None` for those that were deleted.
    pub entries: BTreeMap<Path, Option<Entry>>,
    /// A path that changed in every round. The entries may then be from different instants, and
    /// nothing is deleted.
    pub unsettled: Option<Path>,
}

/// The paths that differ from the archive.
#[derive(Clone, Debug)]
pub struct Tracker {
    roots: Vec<Path>,
    changed: SortedMap<Path, Change>,
    /// The files whose fsync waits for the next capture, by device and inode number.
    flushed: SortedSet<(u64, u64)>,
}

impl Tracker {
    /// Returns a tracker whose first capture scans these directories.
    #[must_use]
    pub fn new(roots: Vec<Path>) -> Tracker {
        let changed = roots.iter().map(|it| (it.clone(), Change::Subtree)).collect();
        Tracker { roots, changed, flushed: SortedSet::new() }
    }

    /// Makes the next capture include `file` even if it is open. It is read at `path` even without a
    /// notification, because writes through a memory mapping cause none.
    pub fn flush(&mut self, file: (u64, u64), path: Option<Path>) {
        self.flushed.insert(file);
        if let Some(path) = path {
            self.note(path, Change::Written);
        }
    }

    /// Returns whether a change at or above `path` has yet to be captured.
    #[must_use]
    pub fn is_pending(&self, path: &[u8]) -> bool {
        let mut above = core::iter::successors(Some(path), |path| Some(split(path)?.0));
        above.any(|path| self.changed.contains_key(path))
    }

    /// Returns whether any change has yet to be captured.
    #[must_use]
    pub fn has_pending(&self) -> bool {
        !self.changed.is_empty()
    }

    fn note(&mut self, path: Path, change: Change) {
        let noted = self.changed.entry(path).or_insert(change);
        *noted = change.max(*noted);
    }

    fn poll<E>(&mut self, source: &mut impl Directories<E>) -> Result<Vec<(Path, Change)>, E> {
        let news =
            source.poll()?.filter(|news| news.len() + self.changed.len() <= MAX_CHANGED::get());
        bug!(overflow_is_not_rescanned => let news = Some(news.unwrap_or_default()));
        let everything = || self.roots.iter().map(|it| (it.clone(), Change::Subtree)).collect();
        let news = news.unwrap_or_else(everything);
        news.iter().for_each(|(path, change)| self.note(path.clone(), *change));
        Ok(news)
    }

    /// Returns how the directories differ from `archive`.
    ///
    /// # Errors
    ///
    /// Fails if they cannot be read, or have too many entries. The tracker is then unusable.
    pub fn capture<E: From<TooManyEntries>>(
        &mut self,
        source: &mut impl Directories<E>,
        archive: &Tree,
        mut scope: Scope,
    ) -> Result<Capture, E> {
        let mut capture = Capture::default();
        self.poll(source)?;
        let mut flushed = core::mem::take(&mut self.flushed);
        let has_closed = self.changed.values().any(|it| *it > Change::Written);
        if !has_closed && scope == Scope::Closed && flushed.is_empty() {
            return Ok(capture);
        }
        bug!(fsync_skips_large_open_files => flushed.clear());
        for number in 0.. {
            if number >= MAX_ROUNDS {
                if !source.pause()? {
                    break;
                }
                // What has changed before a round is read in it, and is no conflict.
                self.poll(source)?;
            }
            let is_due = |path: &Path, change: &mut Change| {
                let is_wanted =
                    |it: &Entry| it.stamp.length < LARGE_BYTES || flushed.contains(&it.stamp.file);
                *change > Change::Written
                    || scope == Scope::All
                    || capture.get(archive, path).is_none_or(is_wanted)
            };
            let round: SortedMap<Path, Change> = self.changed.extract_if(is_due).collect();
            for (path, change) in &round {
                capture.read(source, archive, path, *change)?;
            }
            (capture.unsettled, scope) = (conflict(&round, self.poll(source)?), Scope::Closed);
            flushed.clear();
            bug!(capture_ignores_concurrent_changes => capture.unsettled = None);
            if capture.unsettled.is_none() {
                break;
            }
        }
        capture.update_hard_links(archive);
        if capture.unsettled.is_some() {
            // A missing file may have moved to a path that has not been read yet.
            for (path, _) in capture.entries.extract_if(.., |_, entry| entry.is_none()) {
                self.note(path, Change::Entry);
            }
        }
        Ok(capture)
    }
}

/// Returns the path of a concurrent change that invalidates the reads of `round`.
fn conflict(round: &SortedMap<Path, Change>, news: Vec<(Path, Change)>) -> Option<Path> {
    // An open file may be captured at any length, as after a crash.
    if news.iter().all(|(_, change)| *change == Change::Written) {
        return None;
    }
    // A new directory was not watched when the round began, so its scan shows a later instant.
    let has_scanned = round.values().any(|change| *change == Change::Subtree);
    let mut paths = news.into_iter().map(|(path, _)| path);
    paths
        .find(|it| has_scanned || round.contains_key(it) || round.range(below(it)).next().is_some())
}

impl Capture {
    fn get<'a>(&'a self, archive: &'a Tree, path: &[u8]) -> Option<&'a Entry> {
        self.entries.get(path).map_or_else(|| archive.get(path), Option::as_ref)
    }

    fn set(&mut self, archive: &Tree, path: Path, entry: Option<Entry>) {
        if archive.get(&path) == entry.as_ref() {
            self.entries.remove(&path);
        } else {
            self.entries.insert(path, entry);
        }
    }

    fn descendants<'a>(&'a self, archive: &'a Tree, of: &[u8]) -> impl Iterator<Item = &'a Path> {
        let new = self.entries.range(below(of)).map(|(path, _)| path);
        archive.range(below(of)).map(|(path, _)| path).chain(new)
    }

    fn read<E: From<TooManyEntries>>(
        &mut self,
        source: &mut impl Directories<E>,
        archive: &Tree,
        top: &Path,
        change: Change,
    ) -> Result<(), E> {
        let mut left = vec![top.clone()];
        while let Some(path) = left.pop() {
            let entry = source.read(&path, self.get(archive, &path), path == *top)?;
            if !entry.as_ref().is_some_and(Entry::is_directory) {
                let gone: Vec<Path> = self.descendants(archive, &path).cloned().collect();
                gone.into_iter().for_each(|path| self.set(archive, path, None));
            } else if change == Change::Subtree
                && let Some(names) = source.list(&path)?
            {
                let is_child = |it: &&Path| split(it).is_some_and(|(parent, _)| parent == path);
                let known = self.descendants(archive, &path).filter(is_child).cloned();
                let all: SortedSet<Path> =
                    names.iter().map(|it| join(&path, it)).chain(known).collect();
                left.extend(all.into_iter().rev());
            }
            self.set(archive, path, entry);
            if self.entries.len().max(archive.len()) > MAX_ENTRIES {
                return Err(TooManyEntries.into());
            }
        }
        Ok(())
    }

    /// A change is reported only for the name through which it was made.
    fn update_hard_links(&mut self, archive: &Tree) {
        let mut linked: Vec<&Entry> =
            self.entries.values().flatten().filter(|it| it.link != 0).collect();
        if linked.is_empty() {
            return;
        }
        linked.sort_by_key(|it| it.stamp.changed_ns);
        let latest: SortedMap<_, Entry> =
            linked.into_iter().map(|it| (it.stamp.file, it.clone())).collect();
        let old = archive.iter().filter(|(path, _)| !self.entries.contains_key(*path));
        let new = self.entries.iter().filter_map(|(path, entry)| Some((path, entry.as_ref()?)));
        let files = old.chain(new).filter(|(_, it)| matches!(it.contents, Contents::File(_)));
        let updates =
            files.filter_map(|(path, it)| Some((path.clone(), latest.get(&it.stamp.file)?)));
        let updates: Vec<(Path, &Entry)> = updates.collect();
        updates.into_iter().for_each(|(path, it)| self.set(archive, path, Some(it.clone())));
    }
}
