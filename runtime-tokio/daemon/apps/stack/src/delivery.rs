//! Brings the files beside a Compose file into the stack's volume.
//! [`quorate_apps::stack::delivery`] decides which of them are updated or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use quorate_apps::stack::delivery::{
    DIRECTORY, Delivery, Entry, LINK, REPLACED, Record, Source, Version, Volume,
};
use quorate_apps::stack::path::{ancestors, is_within};
use quorate_apps::stack::plan::Question;

use crate::error::{Error, failed};
use crate::migrate;
use crate::project::{OWN_DIRECTORY, Place, Project, describe_place};
use crate::rules::{Ignored, MANIFEST, Manifest, usual_permissions};

/// The record of the deliveries, in version 2.
const RECORD: &str = "deliveries-2";

/// The files of a version that the volume does not have yet.
#[derive(Debug)]
pub struct Due {
    version: Version,
    record: Record,
    disk: Disk,
}

/// The volume, and the artifact from which files come.
#[derive(Debug)]
struct Disk {
    volume: PathBuf,
    artifact: PathBuf,
    ignored: Ignored,
    /// Who gets the files of the checkout's owner, below each place.
    owners: BTreeMap<String, (u32, u32)>,
    usual_owner: (u32, u32),
}

impl Due {
    /// Returns `None` if the volume has the files of `project`, which are extracted in `artifact`.
    ///
    /// # Errors
    ///
    /// Fails if the artifact or the record cannot be read.
    pub fn find(
        project: &Project,
        artifact: Option<&Path>,
        volume: &Path,
        is_deploy: bool,
    ) -> Result<Option<Due>, Error> {
        let rules = &project.rules;
        let beside = project.places.iter().filter(|(_, it)| matches!(it, Place::Beside { .. }));
        let places: BTreeSet<String> = beside.map(|(place, _)| place.clone()).collect();
        let mut id =
            artifact.and_then(Path::file_name).unwrap_or_default().to_string_lossy().into_owned();
        if !rules.checkout.is_empty() {
            id += &blake3::hash(serde_json::json!([rules, places]).to_string().as_bytes()).to_hex()
                [..16];
        }
        let record = read_record(project, &places, volume)?;
        if places.is_empty() || id.is_empty() || record.has(&id) {
            return Ok(None);
        }

        let version = Version {
            id,
            is_deploy,
            checkout: rules.checkout.clone(),
            written: written(project),
            files: artifact.map_or(Ok(BTreeMap::new()), |it| list(project, &places, it))?,
            places,
            overwritten: rules.overwritten.clone(),
            databases: rules.databases.clone(),
        };
        let disk = Disk {
            volume: volume.to_owned(),
            artifact: artifact.map_or_default(Path::to_owned),
            ignored: Ignored::of(rules)?,
            owners: BTreeMap::new(),
            usual_owner: rules.owner,
        };
        Ok(Some(Due { version, record, disk }))
    }

    /// Returns the paths that the delivery would change, and its questions. Only the result for stopped services
    /// is final.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read.
    pub fn compare(&self) -> Result<(BTreeSet<String>, Vec<Question>), Error> {
        let delivery = Delivery::new(&self.version, self.record.clone(), &self.disk)?;
        Ok((delivery.changed().map(str::to_owned).collect(), delivery.questions(describe_place)))
    }

    /// Changes the files that are not in question. No service may be using them. `owners` has the user of the
    /// services that write to each place, if that is not root.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read or written. The delivery can then be repeated, or replaced by another.
    pub fn perform(mut self, owners: BTreeMap<String, (u32, u32)>) -> Result<(), Error> {
        self.disk.owners = owners;
        Delivery::new(&self.version, self.record, &self.disk)?.perform(&mut self.disk)
    }
}

/// Returns the places beside the Compose file to which a service can write.
fn written(project: &Project) -> BTreeSet<String> {
    let all = project
        .places
        .iter()
        .filter(|(_, it)| matches!(it, Place::Beside { is_writable: true, .. }));
    all.map(|(place, _)| place.clone()).collect()
}

/// Without a valid record every file counts as a service's, which loses nothing.
fn read_record(
    project: &Project,
    places: &BTreeSet<String>,
    volume: &Path,
) -> Result<Record, Error> {
    let path = volume.join(OWN_DIRECTORY).join(RECORD);
    match fs::read(&path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).unwrap_or_default()),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Ok(migrate::record(volume, places, &written(project).iter().collect::<Vec<_>>()))
        }
        Err(error) => Err(failed("read", &path)(error)),
    }
}

/// Returns the entries of an extracted artifact.
fn list(
    project: &Project,
    places: &BTreeSet<String>,
    artifact: &Path,
) -> Result<BTreeMap<String, Entry>, Error> {
    let rules = &project.rules;
    let path = artifact.join(MANIFEST);
    let manifest = match rules.checkout.is_empty() {
        true => Manifest { permissions: rules.permissions.clone(), ..Manifest::default() },
        false => fs::read(&path)
            .and_then(|it| Ok(serde_json::from_slice(&it)?))
            .map_err(failed("read", &path))?,
    };

    let mut all = BTreeMap::new();
    let mut left: Vec<String> = places.iter().cloned().collect();
    while let Some(path) = left.pop() {
        let Some(found) = lookup(artifact, &path)?.filter(|_| !all.contains_key(&path)) else {
            continue;
        };
        left.extend(entries(artifact, &path)?);
        let source = match rules.is_repository {
            true if manifest.untracked.contains(&path) => Source::Untracked(rules.checkout.clone()),
            true => Source::Repository,
            false => Source::Directory(rules.checkout.clone()),
        };
        let permissions =
            manifest.permissions.get(&path).copied().unwrap_or(usual_permissions(&found));
        let contents = describe(&artifact.join(&path), &found)?;
        all.insert(path, Entry { contents, permissions, source });
    }
    Ok(all)
}

/// Returns whether a place exists, also through a service's links if they stay in the volume. If it does not,
/// it can now be created.
///
/// The engine would follow any other link, and give a container the machine's files. Failing instead would leave
/// no running service in which to remove the link, so it is set aside.
///
/// # Errors
///
/// Fails if the directories above it cannot be created.
pub fn prepare_place(volume: &Path, place: &str) -> Result<bool, Error> {
    let top = volume.canonicalize().map_err(failed("find", volume))?;
    if volume.join(place).canonicalize().is_ok_and(|it| it.starts_with(top)) {
        return Ok(true);
    }

    for path in ancestors(place).chain([place]) {
        if lookup(volume, path)?.is_some_and(|it| it.is_symlink()) {
            let link = volume.join(path);
            let kept =
                format!("{REPLACED}/links/{:.16}", blake3::hash(path.as_bytes()).to_hex().as_str());
            create_parents(volume, &kept)?;
            fs::rename(&link, volume.join(kept)).map_err(failed("move", &link))?;
        }
    }
    create_parents(volume, place).map(|()| false)
}

/// Creates the directories above a place, and refuses a link among them, which a service may have made.
///
/// # Errors
///
/// Fails if one cannot be created, or is not a directory.
pub fn create_parents(volume: &Path, place: &str) -> Result<(), Error> {
    for parent in ancestors(place) {
        let path = volume.join(parent);
        match lookup(volume, parent)? {
            Some(found) if found.is_dir() => {}
            Some(_) => return Err(failed("enter", &path)(ErrorKind::NotADirectory.into())),
            None => fs::create_dir(&path)
                .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))
                .map_err(failed("create", &path))?,
        }
    }
    Ok(())
}

impl Disk {
    fn apply_permissions(&self, file: &Path, path: &str, entry: &Entry) -> io::Result<()> {
        let of_place = self.owners.iter().rfind(|(place, _)| is_within(path, place));
        let (user, group) =
            entry.permissions.owner.or(of_place.map(|(_, it)| *it)).unwrap_or(self.usual_owner);
        lchown(file, Some(user), Some(group))?;
        match entry.contents.starts_with(LINK) {
            true => Ok(()),
            false => fs::set_permissions(file, fs::Permissions::from_mode(entry.permissions.mode)),
        }
    }
}

impl Volume for Disk {
    type Error = Error;

    fn is_ignored(&self, path: &str, is_directory: bool) -> bool {
        self.ignored.has(path, is_directory)
    }

    fn describe(&self, path: &str) -> Result<Option<String>, Error> {
        let Some(found) = lookup(&self.volume, path)? else { return Ok(None) };
        let contents = describe(&self.volume.join(path), &found)?;
        // SQLite's latest commits may be only in its log.
        let has_log = lookup(&self.volume, &format!("{path}-wal"))?.is_some_and(|it| it.len() > 0);
        Ok(Some(if has_log && found.is_file() { contents + " with a log" } else { contents }))
    }

    fn entries(&self, path: &str) -> Result<Vec<String>, Error> {
        entries(&self.volume, path)
    }

    fn is_empty(&self, path: &str) -> Result<bool, Error> {
        match lookup(&self.volume, path)? {
            Some(found) if found.is_dir() => Ok(self.entries(path)?.is_empty()),
            found => Ok(found.is_some_and(|it| it.is_file() && it.len() == 0)),
        }
    }

    fn remove(&mut self, path: &str) -> Result<(), Error> {
        let file = self.volume.join(path);
        let removed = match lookup(&self.volume, path)? {
            Some(found) if found.is_dir() => fs::remove_dir(&file),
            Some(_) => fs::remove_file(&file),
            None => Ok(()),
        };
        removed.map_err(failed("remove", &file))
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), Error> {
        create_parents(&self.volume, to)?;
        let from = self.volume.join(from);
        fs::rename(&from, self.volume.join(to)).map_err(failed("move", &from))
    }

    fn link(&mut self, from: &str, to: &str) -> Result<(), Error> {
        create_parents(&self.volume, to)?;
        let from = self.volume.join(from);
        fs::hard_link(&from, self.volume.join(to)).map_err(failed("keep a copy of", &from))
    }

    fn install(&mut self, path: &str, entry: &Entry) -> Result<(), Error> {
        let name = format!("{OWN_DIRECTORY}/delivering");
        let draft = self.volume.join(&name);
        let source = self.artifact.join(path);
        self.remove(&name)?;
        let created = match entry.contents.as_str() {
            DIRECTORY => fs::create_dir(&draft),
            link if link.starts_with(LINK) => {
                fs::read_link(&source).and_then(|it| symlink(it, &draft))
            }
            _ => fs::copy(&source, &draft).map(drop),
        };
        created
            .and_then(|()| self.apply_permissions(&draft, path, entry))
            .map_err(failed("copy", &source))?;
        self.rename(&name, path)
    }

    fn set_permissions(&mut self, path: &str, entry: &Entry) -> Result<(), Error> {
        let file = self.volume.join(path);
        self.apply_permissions(&file, path, entry).map_err(failed("set the owner of", &file))
    }

    fn write_record(&mut self, record: &Record) -> Result<(), Error> {
        let path = self.volume.join(OWN_DIRECTORY).join(RECORD);
        let draft = path.with_extension("new");
        let write = || -> io::Result<()> {
            let mut file = File::create(&draft)?;
            file.write_all(&serde_json::to_vec(record)?)?;
            // The record must not survive a crash without the files that it lists.
            #[cfg(target_os = "linux")]
            nix::unistd::syncfs(&file)?;
            fs::rename(&draft, &path)
        };
        write().map_err(failed("write", &path))
    }
}

/// Returns `None` if there is no such entry, or if the path to it leads through a link.
fn lookup(top: &Path, path: &str) -> Result<Option<Metadata>, Error> {
    let mut found = None::<Metadata>;
    for part in ancestors(path).chain([path]).map(|it| top.join(it)) {
        if found.is_some_and(|it| !it.is_dir()) {
            return Ok(None);
        }
        found = match fs::symlink_metadata(&part) {
            Err(error)
                if [ErrorKind::NotFound, ErrorKind::InvalidFilename].contains(&error.kind()) =>
            {
                return Ok(None);
            }
            found => Some(found.map_err(failed("read", &part))?),
        };
    }
    Ok(found)
}

fn entries(top: &Path, path: &str) -> Result<Vec<String>, Error> {
    if !lookup(top, path)?.is_some_and(|it| it.is_dir()) {
        return Ok(Vec::new());
    }
    let directory = top.join(path);
    let name = |entry: io::Result<fs::DirEntry>| {
        Ok(format!("{path}/{}", entry?.file_name().to_string_lossy()))
    };
    fs::read_dir(&directory)
        .and_then(|all| all.map(name).collect())
        .map_err(failed("read", &directory))
}

fn describe(path: &Path, found: &Metadata) -> Result<String, Error> {
    let describe = || -> io::Result<String> {
        if found.is_symlink() {
            return Ok(format!("{LINK}{}", fs::read_link(path)?.display()));
        }
        if !found.is_file() {
            return Ok(if found.is_dir() { DIRECTORY } else { "special" }.to_owned());
        }
        let hash = blake3::Hasher::new().update_reader(File::open(path)?)?.finalize();
        Ok(hash.to_hex()[..32].to_owned())
    };
    describe().map_err(failed("read", path))
}
