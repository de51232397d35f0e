//! Brings the files beside a Compose file into the stack's volume.
//!
//! A Compose file does not say whether a writable `./config` is configuration, which each deploy must update,
//! or data, which no deploy may touch. Once a service has changed or added a file there, only the user knows,
//! and must say so. So a database in `./data` is never mixed with the one on a developer's machine. Until the
//! user has, nothing is deleted either, since an earlier deploy may have brought uploads along.
//!
//! A record in the volume lists what was delivered. The new list is added to it before the first change, so
//! an interrupted delivery is not taken for the work of a service.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::error::{Error, failed};
use crate::project::{OWN_DIRECTORY, Permissions, Place, Project};

const REPLACED: &str = "replaced";
const DIRECTORY: &str = "directory";
const LINK: &str = "link ";
const EXECUTABLE: &str = " executable";

/// A description of each entry's contents, by its path in the place. That of the place itself is empty.
type Listing = BTreeMap<PathBuf, String>;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    /// The artifact that was last compared with the place.
    artifact: PathBuf,
    /// The version that the place has, followed by those whose delivery was interrupted.
    versions: Vec<Listing>,
    /// The files that came with a take-over. They may be data, so each is kept when it is replaced.
    #[serde(default)]
    adopted: BTreeSet<PathBuf>,
}

/// The comparison of one place with an artifact.
#[derive(Debug)]
pub struct Delivery {
    /// The place.
    pub place: String,
    /// Its path relative to the Compose file.
    pub shown: String,
    volume: PathBuf,
    artifact: PathBuf,
    /// The places below it, which have deliveries of their own.
    nested: Vec<PathBuf>,
    /// Whether it may hold a service's data.
    is_writable: bool,
    /// Whether the user has declared that the project's files replace the services'.
    overwrites: bool,
    private: BTreeMap<PathBuf, Permissions>,
    record: Record,
    shipped: Listing,
}

/// What a delivery would do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The place has the artifact's files, or they are unchanged since the last deploy.
    Current,
    /// It changes files.
    Update,
    /// It changes nothing, because a service has written this file.
    Conflict(PathBuf),
}

/// Returns a delivery for each place that has not been compared with the extracted `artifact`.
///
/// # Errors
///
/// Fails if the artifact or a record cannot be read.
pub fn due(project: &Project, artifact: &Path, volume: &Path) -> Result<Vec<Delivery>, Error> {
    let mut all = Vec::new();
    for (place, kind) in &project.places {
        let Place::Beside { path, is_writable, shipped: Some(_) } = kind else { continue };
        let below = project.places.keys().filter(|it| *it != place);
        let nested = below.filter_map(|it| Path::new(it).strip_prefix(place).ok());
        let mut delivery = Delivery {
            place: place.clone(),
            shown: path.clone(),
            volume: volume.to_owned(),
            artifact: artifact.to_owned(),
            nested: nested.map(Path::to_owned).collect(),
            is_writable: *is_writable && !project.overwritten.contains(place),
            overwrites: project.overwritten.contains(place),
            private: project.private.clone(),
            record: Record::default(),
            shipped: Listing::new(),
        };
        delivery.record = delivery.read_record()?;
        if Some(delivery.record.artifact.as_os_str()) != artifact.file_name() {
            let source = artifact.join(place);
            for path in delivery.walk(&source)? {
                let contents = describe(&join(&source, &path))?;
                delivery.shipped.extend(contents.map(|it| (path, it)));
            }
            // The services have run since these files were packed, and the place has what they left.
            if project.is_taken_over && *is_writable && delivery.record.versions.is_empty() {
                delivery.record.versions.push(delivery.shipped.clone());
                delivery.record.adopted = delivery.shipped.keys().cloned().collect();
            }
            all.push(delivery);
        }
    }
    Ok(all)
}

/// Creates the directories above a place, and refuses a link among them, which a service may have made.
///
/// # Errors
///
/// Fails if one cannot be created, or is not a directory.
pub fn create_parents(volume: &Path, place: &Path) -> Result<(), Error> {
    let mut path = volume.to_owned();
    for part in place.parent().into_iter().flat_map(Path::components) {
        path.push(part);
        match lookup(&path)? {
            Some(found) if found.is_dir() => {}
            Some(_) => return Err(failed("enter", &path)(ErrorKind::NotADirectory.into())),
            None => {
                fs::create_dir(&path).map_err(failed("create", &path))?;
                set_mode(&path, 0o755)?;
            }
        }
    }
    Ok(())
}

impl Delivery {
    /// Compares the place with the artifact. Only the result for stopped services is final.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read.
    pub fn outcome(&self) -> Result<Outcome, Error> {
        if self.record.versions == std::slice::from_ref(&self.shipped) {
            return Ok(Outcome::Current);
        }
        let mut outcome = Outcome::Current;
        // Each path follows its parent, so no link of a service is followed.
        for path in self.known_paths() {
            let target = self.target(path);
            if self.is_writable && !self.shipped.contains_key(path) {
                continue;
            }
            let has_parent = path.parent().is_none_or(|it| self.target(it).is_dir());
            let found = if has_parent { describe(&target)? } else { None };
            if is_same(found.as_ref(), self.shipped.get(path)) {
                continue;
            }
            let delivered = || self.record.versions.iter().map(|it| it.get(path));
            let is_own = delivered().any(|it| is_same(found.as_ref(), it));
            // An engine leaves such an entry as a mount point, and a new place begins as one.
            let is_vacant = found.is_none() || is_empty(&target)?;
            let is_new = self.record.versions.first().is_none_or(|it| !it.contains_key(path));
            let hides_files = self.is_writable && found.as_deref() == Some(DIRECTORY) && !is_vacant;
            let is_file = found.as_ref().is_none_or(|it| it != DIRECTORY && !it.starts_with(LINK));
            if hides_files || !(is_own || is_vacant && is_new || self.overwrites && is_file) {
                return Ok(Outcome::Conflict(join(self.shown.as_ref(), path)));
            }
            outcome = Outcome::Update;
        }
        if outcome == Outcome::Update && self.is_writable {
            // It may belong to a delivered file, as a write-ahead log does to its database.
            return Ok(self.added_file()?.map_or(outcome, Outcome::Conflict));
        }
        Ok(outcome)
    }

    /// Returns a file that no deploy has brought. Mount points are empty, and do not count.
    fn added_file(&self) -> Result<Option<PathBuf>, Error> {
        let known = self.known_paths();
        for path in self.walk(&self.target("".as_ref()))?.iter().filter(|it| !known.contains(it)) {
            if lookup(&self.target(path))?.is_some_and(|it| it.is_file() && it.len() > 0) {
                return Ok(Some(join(self.shown.as_ref(), path)));
            }
        }
        Ok(None)
    }

    /// Acts on the [`outcome`](Self::outcome), and returns it. No service may be using a place that is updated.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read or written. The delivery can then be repeated, or replaced by another.
    pub fn perform(mut self) -> Result<Outcome, Error> {
        let outcome = self.outcome()?;
        if outcome == Outcome::Update {
            self.record.artifact.clear();
            if self.record.versions.is_empty() {
                self.record.versions.push(Listing::new());
            }
            self.record.versions.push(self.shipped.clone());
            self.write_record()?;
            self.remove_obsolete()?;
            self.copy()?;
        }
        if !matches!(outcome, Outcome::Conflict(_)) {
            self.record.versions = vec![std::mem::take(&mut self.shipped)];
        }
        self.record.artifact = self.artifact.file_name().unwrap_or_default().into();
        self.write_record().map(|()| outcome)
    }

    fn known_paths(&self) -> BTreeSet<&PathBuf> {
        self.record.versions.iter().chain([&self.shipped]).flat_map(Listing::keys).collect()
    }

    fn target(&self, path: &Path) -> PathBuf {
        join(&self.volume.join(&self.place), path)
    }

    /// Returns a file that the project no longer has, but which stays because the place is writable.
    #[must_use]
    pub fn leftover(&self) -> Option<PathBuf> {
        let is_left =
            |path: &&PathBuf| !self.shipped.contains_key(*path) && self.target(path).is_file();
        let found = self.known_paths().into_iter().find(is_left).filter(|_| self.is_writable);
        found.map(|path| join(self.shown.as_ref(), path))
    }

    fn remove_obsolete(&self) -> Result<(), Error> {
        let is_obsolete = |path: &&PathBuf| !self.is_writable && !self.shipped.contains_key(*path);
        for path in self.known_paths().into_iter().rev().filter(is_obsolete) {
            let target = self.target(path);
            match lookup(&target)? {
                Some(found) if found.is_dir() && !is_empty(&target)? => {}
                _ => remove(&target)?,
            }
        }
        Ok(())
    }

    fn copy(&self) -> Result<(), Error> {
        let top = self.target("".as_ref());
        let Permissions { owner: (user, group), mode } =
            Permissions::of(&fs::symlink_metadata(&top).map_err(failed("read", &top))?);
        let draft = self.volume.join(OWN_DIRECTORY).join("delivering");
        for (path, contents) in &self.shipped {
            let target = self.target(path);
            if describe(&target)?.as_ref() == Some(contents) {
                continue;
            }
            let source = join(&self.artifact.join(&self.place), path);
            remove(&draft)?;
            let created = match contents.as_str() {
                DIRECTORY => fs::create_dir(&draft),
                _ if contents.starts_with(LINK) => {
                    fs::read_link(&source).and_then(|it| symlink(it, &draft))
                }
                _ => fs::copy(&source, &draft).map(drop),
            };
            let inside = join(self.place.as_ref(), path);
            let private = self.private.get(&inside).filter(|_| target != top);
            let (user, group) = private.map_or((user, group), |it| it.owner);
            created
                .and_then(|()| lchown(&draft, Some(user), Some(group)))
                .map_err(failed("copy", &source))?;
            let is_executable = contents == DIRECTORY || contents.ends_with(EXECUTABLE);
            // A single file keeps the mode that it began with, since a program may insist on it.
            let base = if target == top && !top.is_dir() { mode & 0o666 } else { 0o644 };
            let base = private.map_or(base, |it| it.mode & 0o666);
            if self.record.adopted.contains(path) {
                self.set_aside(&inside)?;
            }
            if !contents.starts_with(LINK) {
                set_mode(&draft, base | if is_executable { (base & 0o444) >> 2 } else { 0 })?;
            }
            if contents == DIRECTORY || lookup(&target)?.is_some_and(|it| it.is_dir()) {
                remove(&target)?;
            }
            fs::rename(&draft, &target).map_err(failed("write", &target))?;
        }
        Ok(())
    }

    /// Keeps the first version of a file.
    fn set_aside(&self, inside: &Path) -> Result<(), Error> {
        let kept = Path::new(REPLACED).join(inside);
        let file = self.volume.join(inside);
        if lookup(&file)?.is_some_and(|it| it.is_file())
            && lookup(&self.volume.join(&kept))?.is_none()
        {
            create_parents(&self.volume, &kept)?;
            fs::hard_link(&file, self.volume.join(kept)).map_err(failed("keep", &file))?;
        }
        Ok(())
    }

    /// Returns the paths at and below `top`, without the nested places.
    fn walk(&self, top: &Path) -> Result<Vec<PathBuf>, Error> {
        let mut all = vec![PathBuf::new()];
        let mut next = 0;
        while let Some(path) = all.get(next).cloned() {
            next += 1;
            let directory = join(top, &path);
            if !lookup(&directory)?.is_some_and(|it| it.is_dir()) {
                continue;
            }
            for entry in fs::read_dir(&directory).map_err(failed("read", &directory))? {
                let child = path.join(entry.map_err(failed("read", &directory))?.file_name());
                all.extend(Some(child).filter(|it| !self.nested.contains(it)));
            }
        }
        Ok(all)
    }

    fn record_path(&self) -> PathBuf {
        let name = blake3::hash(self.place.as_bytes()).to_hex();
        self.volume.join(OWN_DIRECTORY).join(format!("delivered-{:.16}", name.as_str()))
    }

    /// Without a valid record every file counts as a service's, which loses nothing.
    fn read_record(&self) -> Result<Record, Error> {
        let path = self.record_path();
        match fs::read(&path) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).unwrap_or_default()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Record::default()),
            Err(error) => Err(failed("read", &path)(error)),
        }
    }

    fn write_record(&self) -> Result<(), Error> {
        let path = self.record_path();
        let draft = path.with_extension("new");
        let write = || -> io::Result<()> {
            let mut file = File::create(&draft)?;
            file.write_all(&serde_json::to_vec(&self.record)?)?;
            file.sync_all()?;
            fs::rename(&draft, &path)
        };
        write().map_err(failed("write", &path))
    }
}

/// Joining an empty path would add a slash, which a file cannot have.
fn join(top: &Path, path: &Path) -> PathBuf {
    top.components().chain(path.components()).collect()
}

/// Compares contents. Images often change the modes of what they mount.
fn is_same(one: Option<&String>, other: Option<&String>) -> bool {
    one.map(|it| it.trim_end_matches(EXECUTABLE)) == other.map(|it| it.trim_end_matches(EXECUTABLE))
}

fn lookup(path: &Path) -> Result<Option<Metadata>, Error> {
    match fs::symlink_metadata(path) {
        Err(error) if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) => {
            Ok(None)
        }
        found => found.map(Some).map_err(failed("read", path)),
    }
}

fn describe(path: &Path) -> Result<Option<String>, Error> {
    let Some(found) = lookup(path)? else { return Ok(None) };
    let describe = || -> io::Result<String> {
        if found.is_symlink() {
            return Ok(format!("{LINK}{}", fs::read_link(path)?.display()));
        }
        if !found.is_file() {
            return Ok(if found.is_dir() { DIRECTORY } else { "special" }.to_owned());
        }
        let mut hasher = blake3::Hasher::new();
        io::copy(&mut File::open(path)?, &mut hasher)?;
        let kind = if found.permissions().mode() & 0o100 == 0 { "" } else { EXECUTABLE };
        Ok(format!("{:.32}{kind}", hasher.finalize().to_hex().as_str()))
    };
    describe().map(Some).map_err(failed("read", path))
}

fn is_empty(path: &Path) -> Result<bool, Error> {
    match lookup(path)? {
        Some(found) if found.is_dir() => {
            Ok(fs::read_dir(path).map_err(failed("read", path))?.next().is_none())
        }
        found => Ok(found.is_none_or(|it| it.is_file() && it.len() == 0)),
    }
}

/// Removes a file, a link or an empty directory, if there is one.
fn remove(path: &Path) -> Result<(), Error> {
    let removed = match lookup(path)? {
        Some(found) if found.is_dir() => fs::remove_dir(path),
        Some(_) => fs::remove_file(path),
        None => Ok(()),
    };
    removed.map_err(failed("remove", path))
}

fn set_mode(path: &Path, mode: u32) -> Result<(), Error> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(failed("write", path))
}
