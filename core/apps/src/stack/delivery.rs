//! Which of the files beside a Compose file a deploy updates or deletes in the stack's volume.
//!
//! A Compose file does not say whether a writable `./config` is configuration, which each deploy must update,
//! or data, which no deploy may touch. Once a service has changed or added a file there, only the user knows,
//! and must say so. So a database in `./data` is never mixed with the one on a developer's machine. Until the
//! user has, nothing is deleted either, since an earlier deploy may have brought uploads along.
//!
//! A record in the volume lists what was delivered. The new list is added to it before the first change, so
//! an interrupted delivery is not taken for the work of a service.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

/// The description of a directory.
pub const DIRECTORY: &str = "directory";
/// Precedes the target in the description of a symbolic link.
pub const LINK: &str = "link ";
/// Follows the hash in the description of an executable file.
pub const EXECUTABLE: &str = " executable";

/// A description of each entry's contents, by its path in the place. That of the place itself is empty.
pub type Listing<P> = BTreeMap<P, String>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(bound(deserialize = "P: Ord + Deserialize<'de>"))]
pub struct Record<P> {
    /// The artifact that was last compared with the place.
    pub artifact: P,
    /// The version that the place has, followed by those whose delivery was interrupted.
    versions: Vec<Listing<P>>,
    /// The files that came with a take-over. They may be data, so each is kept when it is replaced.
    #[serde(default = "BTreeSet::new")]
    adopted: BTreeSet<P>,
}

/// A file or directory in the volume that services mount. Paths are relative to it, and a directory's
/// sorts before those of its entries.
pub trait Place<P> {
    type Error;

    /// Returns the description of an entry, or `None` if there is none.
    fn describe(&self, path: &P) -> Result<Option<String>, Self::Error>;
    fn is_file(&self, path: &P) -> bool;
    fn is_directory(&self, path: &P) -> Result<bool, Self::Error>;
    /// Returns whether an entry is missing, an empty file or an empty directory.
    fn is_empty(&self, path: &P) -> Result<bool, Self::Error>;
    /// Returns the regular files that are not empty.
    fn files_with_data(&self) -> Result<Vec<P>, Self::Error>;
    /// Returns a path as the user knows it.
    fn shown(&self, path: &P) -> P;
    /// Removes a file, a link or an empty directory, if there is one.
    fn remove(&mut self, path: &P) -> Result<(), Self::Error>;
    /// Keeps a file outside of the place, unless an earlier version of it has been kept.
    fn set_aside(&mut self, path: &P) -> Result<(), Self::Error>;
    /// Replaces an entry with the artifact's, which has this description.
    fn install(&mut self, path: &P, contents: &str) -> Result<(), Self::Error>;
    /// Replaces the record atomically.
    fn write_record(&mut self, record: &Record<P>) -> Result<(), Self::Error>;
}

/// What a delivery would do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome<P> {
    /// The place has the artifact's files, or they are unchanged since the last deploy.
    Current,
    /// It changes files.
    Update,
    /// It changes nothing, because a service has written this file.
    Conflict(P),
}

/// What the project says about a place.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Whether some service may write to it.
    pub is_writable: bool,
    /// Whether the user has declared that the project's files replace the services'.
    pub overwrites: bool,
    /// Whether the project ran under Compose before.
    pub is_taken_over: bool,
}

/// The comparison of one place with an artifact.
#[derive(Debug)]
pub struct Delivery<P> {
    /// Whether the place may hold a service's data.
    may_have_data: bool,
    overwrites: bool,
    record: Record<P>,
    artifact: P,
    shipped: Listing<P>,
}

impl<P: Clone + Default + Ord> Delivery<P> {
    /// Prepares the delivery of the entries that were `shipped` in the named `artifact`.
    pub fn new(
        settings: Settings,
        mut record: Record<P>,
        artifact: P,
        shipped: Listing<P>,
    ) -> Self {
        // The services have run since these files were packed, and the place has what they left.
        if settings.is_taken_over && settings.is_writable && record.versions.is_empty() {
            record.versions.push(shipped.clone());
            record.adopted = shipped.keys().cloned().collect();
        }
        let may_have_data = settings.is_writable && !settings.overwrites;
        Delivery { may_have_data, overwrites: settings.overwrites, record, artifact, shipped }
    }

    /// Compares the place with the artifact. Only the result for stopped services is final.
    pub fn outcome<F: Place<P>>(&self, place: &F) -> Result<Outcome<P>, F::Error> {
        if self.record.versions == core::slice::from_ref(&self.shipped) {
            return Ok(Outcome::Current);
        }
        let mut outcome = Outcome::Current;
        let known = self.known_paths();
        // Each path follows its parent, so no link of a service is followed.
        for path in &known {
            if self.may_have_data && !self.shipped.contains_key(path) {
                continue;
            }
            let found = place.describe(path)?;
            if is_same(found.as_ref(), self.shipped.get(path)) {
                continue;
            }
            // An engine leaves such an entry as a mount point, and a new place begins as one.
            let is_vacant = found.is_none() || place.is_empty(path)?;
            if !self.may_replace(path, found.as_ref(), is_vacant) {
                return Ok(Outcome::Conflict(place.shown(path)));
            }
            outcome = Outcome::Update;
        }
        if outcome == Outcome::Update && self.may_have_data {
            // A file that no deploy has brought may belong to a delivered one, as a write-ahead log
            // does to its database. Mount points are empty, and do not count.
            let added = place.files_with_data()?.into_iter().find(|it| !known.contains(it));
            return Ok(added.map_or(outcome, |path| Outcome::Conflict(place.shown(&path))));
        }
        Ok(outcome)
    }

    fn may_replace(&self, path: &P, found: Option<&String>, is_vacant: bool) -> bool {
        let is_own = self.record.versions.iter().any(|it| is_same(found, it.get(path)));
        let is_new = self.record.versions.first().is_none_or(|it| !it.contains_key(path));
        let is_directory = found.is_some_and(|it| it == DIRECTORY);
        let hides_files = self.may_have_data && is_directory && !is_vacant;
        let is_file = !is_directory && found.is_none_or(|it| !it.starts_with(LINK));
        !hides_files && (is_own || is_vacant && is_new || self.overwrites && is_file)
    }

    /// Acts on the [`outcome`](Self::outcome), and returns it. No service may be using a place that is
    /// updated. After an error the delivery can be repeated, or replaced by another.
    pub fn perform<F: Place<P>>(mut self, place: &mut F) -> Result<Outcome<P>, F::Error> {
        let outcome = self.outcome(place)?;
        if outcome == Outcome::Update {
            // Until the end the place has no artifact's files, so any delivery is due.
            self.record.artifact = P::default();
            if self.record.versions.is_empty() {
                self.record.versions.push(Listing::new());
            }
            self.record.versions.push(self.shipped.clone());
            place.write_record(&self.record)?;
            self.remove_obsolete(place)?;
            self.install(place)?;
        }
        if !matches!(outcome, Outcome::Conflict(_)) {
            self.record.versions = vec![self.shipped];
        }
        self.record.artifact = self.artifact;
        place.write_record(&self.record).map(|()| outcome)
    }

    /// Returns a file that the project no longer has, but which stays because the place is writable.
    pub fn leftover(&self, place: &impl Place<P>) -> Option<P> {
        let is_left = |path: &&P| !self.shipped.contains_key(path) && place.is_file(path);
        let found = self.known_paths().into_iter().find(is_left).filter(|_| self.may_have_data);
        found.map(|path| place.shown(path))
    }

    fn known_paths(&self) -> BTreeSet<&P> {
        self.record.versions.iter().chain([&self.shipped]).flat_map(Listing::keys).collect()
    }

    fn remove_obsolete<F: Place<P>>(&self, place: &mut F) -> Result<(), F::Error> {
        let is_obsolete = |path: &&P| !self.may_have_data && !self.shipped.contains_key(path);
        for path in self.known_paths().into_iter().rev().filter(is_obsolete) {
            // A directory stays for the files that no deploy has brought.
            if !place.is_directory(path)? || place.is_empty(path)? {
                place.remove(path)?;
            }
        }
        Ok(())
    }

    fn install<F: Place<P>>(&self, place: &mut F) -> Result<(), F::Error> {
        for (path, contents) in &self.shipped {
            if place.describe(path)?.as_ref() == Some(contents) {
                continue;
            }
            if self.record.adopted.contains(path) {
                place.set_aside(path)?;
            }
            place.install(path, contents)?;
        }
        Ok(())
    }
}

/// Compares contents. Images often change the modes of what they mount.
fn is_same(one: Option<&String>, other: Option<&String>) -> bool {
    one.map(|it| it.trim_end_matches(EXECUTABLE)) == other.map(|it| it.trim_end_matches(EXECUTABLE))
}
