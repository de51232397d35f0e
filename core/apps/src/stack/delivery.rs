//! Merges the files beside a Compose file into the stack's volume, one by one.
//!
//! Each file has three versions: what was last delivered, what the user has now, and what the volume has now.
//! One that the user has not changed is left alone. One that only the user has changed is replaced. If both
//! have changed it, only the user can decide, and the service's version is then kept as a copy.
//!
//! Paths are relative to the volume. A directory's path sorts before those of its entries.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::path::{ancestors, is_within};
use super::plan::{Question, Topic};

mod record;

use record::Upload;
pub use record::{Delivered, Displaced, Entry, Permissions, Record, Source};

/// The description of a directory.
pub const DIRECTORY: &str = "directory";
/// Precedes the target in the description of a symbolic link.
pub const LINK: &str = "link ";
/// The directory of the copies that deliveries keep.
pub const REPLACED: &str = "replaced";
/// The endings of the files that belong to an SQLite database.
pub const COMPANIONS: [&str; 3] = ["-wal", "-shm", "-journal"];

/// The files of one version of a stack.
#[derive(Clone, Debug, Default)]
pub struct Version {
    /// It differs between any two versions whose other fields differ, apart from `is_deploy`.
    pub id: String,
    /// Whether a deploy brings it. Any other start returns to a version, and cannot ask.
    pub is_deploy: bool,
    /// Identifies the directory from which it was deployed.
    pub checkout: String,
    /// The paths that services mount.
    pub places: BTreeSet<String>,
    /// Those of them to which a service can write.
    pub written: BTreeSet<String>,
    /// The files and directories.
    pub files: BTreeMap<String, Entry>,
    /// The paths below which the user's changes replace those of a service.
    pub overwritten: BTreeSet<String>,
    /// The databases among the files. Each replaces the volume's as a whole, and is then the service's.
    pub databases: BTreeSet<String>,
}

/// A stack's volume. No method follows a link.
pub trait Volume {
    /// Why a file cannot be read or written.
    type Error;

    /// Returns whether the user has excluded a path from deploys.
    fn is_ignored(&self, path: &str, is_directory: bool) -> bool;
    /// Returns the description of an entry's contents, or `None` if there is no such entry.
    fn describe(&self, path: &str) -> Result<Option<String>, Self::Error>;
    /// Returns the paths of a directory's entries.
    fn entries(&self, path: &str) -> Result<Vec<String>, Self::Error>;
    /// Returns whether an entry is an empty file or an empty directory.
    fn is_empty(&self, path: &str) -> Result<bool, Self::Error>;
    /// Removes a file, a link or an empty directory.
    fn remove(&mut self, path: &str) -> Result<(), Self::Error>;
    /// Moves an entry. It replaces a file or a link atomically.
    fn rename(&mut self, from: &str, to: &str) -> Result<(), Self::Error>;
    /// Gives a file or a link a second name.
    fn link(&mut self, from: &str, to: &str) -> Result<(), Self::Error>;
    /// Creates an entry from the version's files. It replaces a file or a link atomically.
    fn install(&mut self, path: &str, entry: &Entry) -> Result<(), Self::Error>;
    /// Gives an entry its owner and its mode.
    fn set_permissions(&mut self, path: &str, entry: &Entry) -> Result<(), Self::Error>;
    /// Replaces the record atomically.
    fn write_record(&mut self, record: &Record) -> Result<(), Self::Error>;
}

/// What happens to one path.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Remove,
    /// Moves it to this path.
    SetAside(String),
    /// Moves this copy back.
    Restore(String),
    /// Gives it this second name, before it is replaced.
    Copy(String),
    Install(Entry),
    SetPermissions(Entry),
}

/// The comparison of a version with the volume. Only one that is made while the users of the
/// [changed](Self::changed) paths are stopped is final.
#[derive(Debug)]
pub struct Delivery<'a> {
    version: &'a Version,
    record: Record,
    /// The number of the version's last delivery, if it is returning.
    returns_to: Option<u64>,
    steps: Vec<(String, Step)>,
    /// The paths that those steps vacate.
    removed: BTreeSet<String>,
    /// The changes of the record's files.
    changes: BTreeMap<String, Option<Delivered>>,
    conflicts: BTreeMap<String, Topic>,
}

impl<'a> Delivery<'a> {
    /// Compares `version` with the volume, and changes nothing.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read.
    pub fn new<V: Volume>(
        version: &'a Version,
        mut record: Record,
        volume: &V,
    ) -> Result<Delivery<'a>, V::Error> {
        record.recover(|path| volume.describe(path))?;
        // A volume that was exported and imported again has the copies without the record.
        record.number += 1;
        while volume.describe(&format!("{REPLACED}/{}", record.number))?.is_some() {
            record.number += 1;
        }
        let returns_to = record.number_of(&version.id).filter(|_| !version.is_deploy);
        let mut this = Delivery {
            version,
            record,
            returns_to,
            steps: Vec::new(),
            removed: BTreeSet::new(),
            changes: BTreeMap::new(),
            conflicts: BTreeMap::new(),
        };

        // A directory can go only after its entries.
        let known: Vec<_> = this.record.files.clone().into_iter().rev().collect();
        for (path, last) in &known {
            this.compare_delivered(path, last, volume)?;
        }
        this.displace_databases(volume)?;
        this.undo_uploads(volume)?;

        let wanted = this.wanted(volume);
        for (path, entry) in &version.files {
            let is_blocked = ancestors(path).any(|it| this.conflicts.contains_key(it));
            if !is_blocked && this.is_merged(path, entry, volume) {
                this.compare_shipped(path, entry, wanted.contains(path.as_str()), volume)?;
            }
        }
        Ok(this)
    }

    /// Returns the paths that it changes.
    pub fn changed(&self) -> impl Iterator<Item = &str> {
        self.steps.iter().map(|(path, _)| path.as_str())
    }

    /// Returns what only the user can decide. `shown` returns a path as the user knows it.
    #[must_use]
    pub fn questions(&self, shown: impl Fn(&str) -> String) -> Vec<Question> {
        let mut all = Vec::new();
        for (path, topic) in &self.conflicts {
            Question::add(&mut all, *topic, "", shown(path));
        }
        all
    }

    /// Changes the files, apart from those in question. After an error or a crash, any version can be delivered.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be written.
    pub fn perform<V: Volume>(mut self, volume: &mut V) -> Result<(), V::Error> {
        if !self.steps.is_empty() {
            self.record.begin(self.changes.clone());
            volume.write_record(&self.record)?;
        }
        for (path, step) in &self.steps {
            match step {
                Step::Remove => volume.remove(path),
                Step::SetAside(copy) => volume.rename(path, copy),
                Step::Restore(copy) => volume.rename(copy, path),
                Step::Copy(copy) => volume.link(path, copy),
                Step::Install(entry) => volume.install(path, entry),
                Step::SetPermissions(entry) => volume.set_permissions(path, entry),
            }?;
        }
        self.record.uploads.retain(|it| self.returns_to.is_none_or(|last| it.number <= last));
        self.record.finish(&self.version.id, self.changes, self.conflicts.is_empty());
        volume.write_record(&self.record)
    }

    fn is_overwritten(&self, path: &str) -> bool {
        self.version.overwritten.iter().any(|it| is_within(path, it))
    }

    fn is_database(&self, path: &str) -> bool {
        let main = COMPANIONS.iter().find_map(|it| path.strip_suffix(it)).unwrap_or(path);
        self.version.databases.iter().any(|it| is_within(path, it) || main == it)
    }

    fn is_later(&self, number: u64) -> bool {
        self.returns_to.is_some_and(|it| number > it)
    }

    fn is_merged<V: Volume>(&self, path: &str, entry: &Entry, volume: &V) -> bool {
        let is_restored = self.changes.contains_key(path) && !self.is_database(path);
        !is_restored
            && !volume.is_ignored(path, entry.is_directory())
            && (self.version.is_deploy || !self.is_database(path))
    }

    fn copy_of(&self, path: &str) -> String {
        format!("{REPLACED}/{}/{path}", self.record.number)
    }

    fn vacate(&mut self, path: &str, keeps_copy: bool) {
        let step = if keeps_copy { Step::SetAside(self.copy_of(path)) } else { Step::Remove };
        self.steps.push((path.into(), step));
        self.removed.insert(path.into());
    }

    /// Returns what the volume has at `path` after the steps so far.
    fn found<V: Volume>(&self, path: &str, volume: &V) -> Result<Option<String>, V::Error> {
        let is_gone = [path].into_iter().chain(ancestors(path)).any(|it| self.removed.contains(it));
        if is_gone { Ok(None) } else { volume.describe(path) }
    }

    fn is_emptied<V: Volume>(&self, path: &str, volume: &V) -> Result<bool, V::Error> {
        Ok(volume.entries(path)?.iter().all(|it| self.removed.contains(it)))
    }

    /// Decides whether an entry that was delivered goes, or gives way to the one that it has displaced.
    fn compare_delivered<V: Volume>(
        &mut self,
        path: &str,
        last: &Delivered,
        volume: &V,
    ) -> Result<(), V::Error> {
        let Version { places, files, .. } = self.version;
        if !places.iter().any(|it| is_within(path, it)) {
            return Ok(());
        }
        // From now on it is the service's, also for a version that does not ignore it.
        if volume.is_ignored(path, last.entry.is_directory()) || self.is_database(path) {
            self.changes.insert(path.into(), None);
            return Ok(());
        }

        let has_room = files.get(path).is_none_or(|it| !it.is_directory());
        let displaced = last.displaced.as_ref().filter(|it| has_room && self.is_later(it.number));
        if displaced.is_none() && (files.contains_key(path) || places.contains(path)) {
            return Ok(());
        }
        let is_unchanged = volume.describe(path)?.as_ref() == Some(&last.entry.contents);
        if let Some(Displaced { copy, earlier, number }) = displaced
            && is_unchanged
            && volume.describe(copy)?.is_some()
        {
            self.steps.push((path.into(), Step::Restore(copy.clone())));
            let earlier = earlier.clone().map(|it| Delivered::new(it, last.number.min(number - 1)));
            self.changes.insert(path.into(), earlier);
        } else if files.contains_key(path) || places.contains(path) {
            // It is merged like any other.
        } else if is_unchanged {
            self.compare_missing(path, last, volume)?;
        } else {
            self.changes.insert(path.into(), None);
        }
        Ok(())
    }

    /// Decides about an entry that is missing from the version, and that no service has changed. Not every checkout has
    /// every file, so its absence is not always a deletion.
    fn compare_missing<V: Volume>(
        &mut self,
        path: &str,
        last: &Delivered,
        volume: &V,
    ) -> Result<(), V::Error> {
        let Version { checkout, files, places, written, is_deploy, .. } = self.version;
        let has_place = places.iter().any(|it| is_within(path, it) && files.contains_key(it));
        let source = &last.entry.source;
        let is_certain = match source {
            Source::Service => return Ok(()),
            _ if self.is_later(last.number) => true,
            Source::Repository => true,
            Source::Untracked(from) if from != checkout => return Ok(()),
            // It may be an upload, which `git clean` deletes too.
            Source::Untracked(_) if written.iter().any(|it| is_within(path, it)) => false,
            Source::Untracked(from) | Source::Directory(from) => from == checkout && has_place,
        };

        if last.entry.is_directory() {
            if self.is_emptied(path, volume)? && (is_certain || self.is_overwritten(path)) {
                self.vacate(path, false);
                self.changes.insert(path.into(), None);
            }
        } else if is_certain || self.is_overwritten(path) {
            // Nothing but a repository is known to have another copy.
            self.vacate(path, !is_certain || !has_place && *source != Source::Repository);
            self.changes.insert(path.into(), None);
        } else if *is_deploy {
            self.conflicts.insert(path.into(), Topic::MissingFile);
        }
        Ok(())
    }

    /// Half of one database and half of another are neither.
    fn displace_databases<V: Volume>(&mut self, volume: &V) -> Result<(), V::Error> {
        for database in self.version.databases.iter().filter(|_| self.version.is_deploy) {
            for path in COMPANIONS.iter().chain(&[""]).map(|it| format!("{database}{it}")) {
                let has_copy = self.found(&path, volume)?.is_some() && !volume.is_empty(&path)?;
                if has_copy {
                    self.vacate(&path, true);
                }
                self.record.add_upload(path, has_copy);
            }
        }
        Ok(())
    }

    /// Gives a returning version the databases that it had. Only a failed deploy returns past an upload, because
    /// the plan refuses such a rollback.
    fn undo_uploads<V: Volume>(&mut self, volume: &V) -> Result<(), V::Error> {
        let mut first = BTreeMap::new();
        for upload in self.record.uploads.iter().filter(|it| self.is_later(it.number)) {
            // A repeated attempt has only displaced the previous one's files.
            first.entry(upload.path.clone()).or_insert(upload.clone());
        }

        for (path, Upload { number, has_copy, .. }) in first {
            let copy = format!("{REPLACED}/{number}/{path}");
            // The copy has not been made yet, or an interrupted delivery has already moved it back.
            if has_copy && volume.describe(&copy)?.is_none() {
                continue;
            }
            if self.found(&path, volume)?.is_some() {
                self.vacate(&path, true);
            }
            if has_copy {
                self.steps.push((path, Step::Restore(copy)));
            }
        }
        Ok(())
    }

    /// Returns the paths that the user has changed, and the directories above them.
    fn wanted<V: Volume>(&self, volume: &V) -> BTreeSet<&'a str> {
        let mut all = BTreeSet::new();
        for (path, entry) in &self.version.files {
            let last = self.record.files.get(path).filter(|_| !self.is_database(path));
            if last.is_none_or(|it| it.entry.contents != entry.contents)
                && self.is_merged(path, entry, volume)
            {
                all.extend([path.as_str()].into_iter().chain(ancestors(path)));
            }
        }
        all
    }

    fn compare_shipped<V: Volume>(
        &mut self,
        path: &str,
        entry: &Entry,
        is_wanted: bool,
        volume: &V,
    ) -> Result<(), V::Error> {
        let last = self.record.files.get(path).filter(|_| !self.is_database(path)).cloned();
        let mut next = last.clone().unwrap_or(Delivered::new(entry.clone(), self.record.number));
        next.follow(entry, &self.version.checkout);
        let entry = &next.entry.clone();
        let has_new_permissions =
            last.as_ref().is_some_and(|it| !it.entry.permissions.is_like(entry.permissions));
        let is_adopted = last.as_ref().is_some_and(|it| it.entry.source == Source::Service);

        let found = if is_wanted || has_new_permissions { self.found(path, volume)? } else { None };
        if is_wanted && found.as_ref() != Some(&entry.contents) {
            if last.as_ref().is_some_and(|it| self.is_of_other_checkout(path, it)) {
                self.conflicts.insert(path.into(), Topic::OtherCheckout);
                return Ok(());
            }
            if !self.make_room(path, found.as_deref(), last.as_ref(), &mut next, volume)? {
                self.conflicts.insert(path.into(), Topic::ChangedFile);
                return Ok(());
            }
            self.steps.push((path.into(), Step::Install(entry.clone())));
        } else {
            let is_new = last.is_none() && volume.is_empty(path)?;
            let is_alike =
                |it: &String| !it.starts_with(LINK) && (it == DIRECTORY) == entry.is_directory();
            if (has_new_permissions || is_new) && found.as_ref().is_some_and(is_alike) {
                self.steps.push((path.into(), Step::SetPermissions(entry.clone())));
            }
            // A service has written what the user has now, as after a download of its uploads.
            let was_written = last.is_none_or(|it| it.entry.contents != entry.contents) && !is_new;
            if was_written {
                next.displaced = None;
                next.number = 0;
            }
            if (was_written || is_adopted) && entry.source != Source::Repository {
                next.entry.source = Source::Service;
            }
        }

        if !self.is_database(path) && self.record.files.get(path) != Some(&next) {
            self.changes.insert(path.into(), Some(next));
        }
        Ok(())
    }

    /// Returns whether replacing a file needs an answer because only another checkout has it, as with production's
    /// key beside a developer's.
    fn is_of_other_checkout(&self, path: &str, last: &Delivered) -> bool {
        let is_foreign =
            matches!(&last.entry.source, Source::Untracked(from) if *from != self.version.checkout);
        is_foreign
            && self.version.is_deploy
            && !last.entry.is_directory()
            && !self.is_overwritten(path)
    }

    /// Prepares the replacement of what was `found` at a path. Returns false if that needs an answer.
    fn make_room<V: Volume>(
        &mut self,
        path: &str,
        found: Option<&str>,
        last: Option<&Delivered>,
        next: &mut Delivered,
        volume: &V,
    ) -> Result<bool, V::Error> {
        // A version that returns replaces nothing that a later one has left to the services.
        let may_overwrite = self.is_overwritten(path) && (self.version.is_deploy || last.is_some());
        let Some(found) = found else {
            return Ok(last.is_none() || next.entry.is_directory() || may_overwrite);
        };

        let is_own = match last {
            _ if found == DIRECTORY => self.is_emptied(path, volume)?,
            Some(last) => last.entry.contents == found && last.entry.source != Source::Service,
            // An engine leaves such a file as a mount point.
            None => volume.is_empty(path)?,
        };
        if !is_own && !may_overwrite {
            return Ok(false);
        }

        if found == DIRECTORY || next.entry.is_directory() {
            // Moving a directory also moves its entries.
            self.steps.retain(|(it, _)| is_own || !is_within(it, path));
            self.vacate(path, !is_own);
            next.displaced = None;
        } else if !is_own {
            let copy = self.copy_of(path);
            self.steps.push((path.into(), Step::Copy(copy.clone())));
            let earlier = last.map(|it| it.entry.clone());
            next.displaced = Some(Displaced { copy, earlier, number: self.record.number });
        }
        Ok(true)
    }
}
