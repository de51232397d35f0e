//! What a stack's volume remembers of the files that deploys have brought.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::DIRECTORY;

/// Number of versions to which a rollback can return exactly. It exceeds the deploys in a history.
const MAX_VERSIONS: usize = 64;
/// The bit by which the modes of two users' checkouts usually differ.
const GROUP_MAY_WRITE: u32 = 0o020;
/// The only bits of a mode that a repository records.
const EXECUTABLE: u32 = 0o111;

/// A file, a link or a directory of a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// A description that is equal for equal contents.
    pub contents: String,
    /// Its owner and its mode.
    pub permissions: Permissions,
    /// Where it came from.
    pub source: Source,
}

impl Entry {
    /// Returns whether it is a directory.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        self.contents == DIRECTORY
    }
}

/// The owner and the mode of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permissions {
    /// Its user and group, unless they are those of the checkout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<(u32, u32)>,
    /// Its mode.
    pub mode: u32,
}

impl Permissions {
    /// Returns whether they differ at most as those of two checkouts do.
    pub(super) fn is_like(self, other: Permissions) -> bool {
        let ignored = if self.owner.is_none() { GROUP_MAY_WRITE } else { 0 };
        self.owner == other.owner && (self.mode ^ other.mode) & !ignored == 0
    }

    /// Returns whether a fresh checkout has this mode.
    fn has_usual_mode(self) -> bool {
        [0o644, 0o755].contains(&(self.mode & !GROUP_MAY_WRITE))
    }

    /// Returns these, with `chosen` in place of whatever a fresh checkout would have too.
    fn completed_by(self, chosen: Permissions) -> Permissions {
        let mode = match (self.has_usual_mode(), self.mode & EXECUTABLE, chosen.mode & EXECUTABLE) {
            (false, ..) => self.mode,
            (true, 0, _) => chosen.mode & !EXECUTABLE,
            // Those who may read it may now execute it.
            (true, _, 0) => chosen.mode | chosen.mode >> 2 & EXECUTABLE,
            (true, ..) => chosen.mode,
        };
        Permissions { owner: self.owner.or(chosen.owner), mode }
    }
}

/// Where an entry came from. That decides which deploy can detect that the user has deleted it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// A repository, so every checkout has it.
    Repository,
    /// This checkout of a repository, to which these contents were not committed.
    Untracked(String),
    /// This directory, which is in no repository.
    Directory(String),
    /// A service had written the same contents.
    Service,
}

/// An entry that a delivery has brought.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivered {
    /// What was last delivered.
    pub entry: Entry,
    /// The delivery that has created it, or 0.
    pub number: u64,
    /// The service's file that it has replaced, which returns if that deploy is undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub displaced: Option<Displaced>,
    /// The checkout that has chosen its permissions, unless they are those of a fresh one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    chosen_by: Option<String>,
}

impl Delivered {
    /// Creates an entry that has displaced nothing.
    #[must_use]
    pub fn new(entry: Entry, number: u64) -> Delivered {
        Delivered { entry, number, displaced: None, chosen_by: None }
    }

    /// Takes the entry that `checkout` has. A repository records no owners and modes, so a checkout that has
    /// the usual ones does not undo those of another.
    pub(super) fn follow(&mut self, entry: &Entry, checkout: &str) {
        let own = entry.permissions;
        let is_inherited = self.chosen_by.as_deref().is_some_and(|it| it != checkout)
            && self.entry.is_directory() == entry.is_directory();
        let permissions = if is_inherited { own.completed_by(self.entry.permissions) } else { own };

        if permissions == own {
            let is_usual = own.owner.is_none() && own.has_usual_mode();
            self.chosen_by = (!is_usual).then(|| checkout.into());
        }
        self.entry = Entry { permissions, ..entry.clone() };
    }
}

/// A service's file that a delivery has replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Displaced {
    pub(super) copy: String,
    /// What had been delivered before.
    pub(super) earlier: Option<Entry>,
    /// That delivery.
    pub(super) number: u64,
}

/// A path of a database that a delivery has replaced as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Upload {
    pub(super) path: String,
    /// That delivery.
    pub(super) number: u64,
    /// Whether the volume had something there, which was set aside.
    pub(super) has_copy: bool,
}

/// The deliveries to one volume. Without it every file counts as a service's, which loses nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The number of the latest delivery.
    pub(super) number: u64,
    /// The version that the volume has completely.
    current: Option<String>,
    /// The ID of each recent version with the number of its last delivery, the latest first.
    versions: Vec<(String, u64)>,
    pub(super) files: BTreeMap<String, Delivered>,
    /// The changes of a delivery that has begun, so that they are not taken for the work of a service.
    pending: BTreeMap<String, Option<Delivered>>,
    /// The uploads of the recent deliveries, the earliest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) uploads: Vec<Upload>,
}

impl Record {
    /// Returns the record of a volume to which the version `id` has delivered `files`.
    #[must_use]
    pub fn of_version(id: &str, files: BTreeMap<String, Delivered>) -> Record {
        let mut record = Record { files, ..Record::default() };
        record.finish(id, BTreeMap::new(), true);
        record
    }

    /// Returns whether nothing of the version `id` remains to be delivered.
    #[must_use]
    pub fn has(&self, id: &str) -> bool {
        self.current.as_deref() == Some(id)
    }

    pub(super) fn number_of(&self, id: &str) -> Option<u64> {
        self.versions.iter().find(|(it, _)| it == id).map(|(_, number)| *number)
    }

    pub(super) fn add_upload(&mut self, path: String, has_copy: bool) {
        let oldest = self.versions.last().map_or(0, |(_, number)| *number);
        self.uploads.retain(|it| it.number > oldest);
        self.uploads.push(Upload { path, number: self.number, has_copy });
    }

    pub(super) fn begin(&mut self, changes: BTreeMap<String, Option<Delivered>>) {
        self.current = None;
        self.pending = changes;
    }

    pub(super) fn finish(
        &mut self,
        id: &str,
        changes: BTreeMap<String, Option<Delivered>>,
        is_complete: bool,
    ) {
        changes.into_iter().for_each(|(path, next)| self.set(path, next));
        self.pending.clear();
        self.current = is_complete.then(|| id.into());
        self.versions.retain(|(it, _)| it != id);
        self.versions.insert(0, (id.into(), self.number));
        self.versions.truncate(MAX_VERSIONS);
    }

    /// Records those changes of an interrupted delivery that have happened.
    pub(super) fn recover<E>(
        &mut self,
        describe: impl Fn(&str) -> Result<Option<String>, E>,
    ) -> Result<(), E> {
        let contents = |it: Option<&Delivered>| it.map(|it| it.entry.contents.clone());
        for (path, next) in core::mem::take(&mut self.pending) {
            let found = describe(&path)?;
            if found.is_none() {
                // It may have been removed to make room, and must then be brought again.
                self.set(path, None);
            } else if found != contents(self.files.get(&path)) && found == contents(next.as_ref()) {
                self.set(path, next);
            }
        }
        Ok(())
    }

    fn set(&mut self, path: String, next: Option<Delivered>) {
        match next {
            Some(next) => self.files.insert(path, next),
            None => self.files.remove(&path),
        };
    }
}
