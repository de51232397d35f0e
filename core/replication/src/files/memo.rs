//! What a node's directories had when the program last started or stopped there, and whether they
//! still continue the archive. Without a memo, a start reads every file, and quarantines outdated ones
//! instead of deleting them.

use alloc::string::String;
use alloc::vec::Vec;

use super::startup::{Situation, is_own_generation};
use super::{Contents, Entry, Path, Stamp, Tree, below};

/// The machine's boot, the archive's generation, and the entries.
pub type Stored = (String, Option<i64>, Vec<(Path, Contents, Stamp)>);

#[derive(Clone, Debug, Default)]
pub struct Memo {
    /// The archive's last confirmed generation, if the directories continue it.
    pub generation: Option<i64>,
    pub tree: Tree,
}

/// What is at a path now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// A directory, with its device and inode numbers.
    Directory((u64, u64)),
    Other,
    Nothing,
}

/// One replicated directory as it is now.
pub trait Probe {
    /// Returns its device and inode numbers.
    fn id(&self) -> (u64, u64);
    /// Returns whether it has no files at any depth.
    fn is_empty(&self) -> bool;
    fn lookup(&self, path: &Path) -> Found;
    /// Returns whether the subdirectory at `path` has files at any depth.
    fn has_files_in(&self, path: &Path) -> bool;
}

impl Memo {
    /// Returns what is still valid of a memo. `boot` identifies this run of the kernel, or is empty.
    #[must_use]
    pub fn from_stored((written_in, generation, entries): Stored, boot: &str) -> Memo {
        // The files were not fsynced, so after a reboot their stamps cannot be trusted.
        let is_same_boot = written_in == boot && !boot.is_empty();
        let entry = |(path, contents, stamp)| {
            let stamp = if is_same_boot { stamp } else { Stamp::default() };
            (path, Entry { contents, stamp, ..Entry::default() })
        };
        Memo {
            generation: generation.filter(|_| is_same_boot),
            tree: entries.into_iter().map(entry).collect(),
        }
    }

    /// Returns whether only this node has written to the archive since the memo was made.
    #[must_use]
    pub fn continues(&self, generation: i64) -> bool {
        self.generation.is_some_and(|last| is_own_generation(last, generation))
    }

    /// Notes that the directories `keys` are about to be written to from an archive of this
    /// `generation`. If that is interrupted, the result must not pass for changes to import. Returns
    /// whether the memo must be stored first.
    #[must_use]
    pub fn invalidate(&mut self, keys: &[Path], generation: i64) -> bool {
        if self.generation.is_none() || keys.is_empty() && self.continues(generation) {
            return false;
        }
        self.generation = self.generation.filter(|_| self.continues(generation));
        for key in keys {
            self.tree.entry(key.clone()).and_modify(|root| root.stamp = Stamp::default());
        }
        true
    }

    /// Runs a `repair` of damaged files. While it does, the stored memo has no generation, so that an
    /// interrupted repair does not pass for a change to import. `store` writes the memo with a generation.
    ///
    /// # Errors
    ///
    /// Fails if either function does.
    pub fn around_repair<E>(
        &self,
        mut store: impl FnMut(Option<i64>) -> Result<(), E>,
        repair: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        store(None)?;
        repair()?;
        store(self.generation)
    }

    /// Compares the directory `key` with an archive that has these entries and this generation.
    pub fn situation(
        &self,
        key: &Path,
        directory: &impl Probe,
        archived: &Tree,
        generation: i64,
        awaits_other_node: bool,
    ) -> Situation {
        let is_same = self.tree.get(key).is_some_and(|it| it.stamp.file == directory.id());
        let is_current = is_same && self.continues(generation);
        Situation {
            is_archived: archived.contains_key(key),
            awaits_other_node,
            continues_archive: is_current && !self.misses_volume(key, directory),
            is_empty: directory.is_empty(),
        }
    }

    /// Returns whether a subdirectory with entries has given way to one without files, or was a mount
    /// point and is gone. Its volume may not be mounted, so its files must not pass for deleted.
    fn misses_volume(&self, key: &Path, directory: &impl Probe) -> bool {
        let is_missing = |(path, entry): (&Path, &Entry)| match directory.lookup(path) {
            Found::Directory(id) => id != entry.stamp.file && !directory.has_files_in(path),
            Found::Other => false,
            Found::Nothing => entry.stamp.file.0 != directory.id().0,
        };
        let has_entries = |(path, entry): &(&Path, &Entry)| {
            entry.is_directory() && self.tree.range(below(path)).next().is_some()
        };
        self.tree.range(below(key)).filter(has_entries).any(is_missing)
    }
}
