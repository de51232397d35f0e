//! Brings the files beside a Compose file into the stack's volume.
//! [`quorate_apps::stack::delivery`] decides which of them are updated or deleted.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use quorate_apps::stack::delivery::{self, DIRECTORY, EXECUTABLE, LINK, Listing, Record, Settings};

use crate::error::{Error, failed};
use crate::project::{OWN_DIRECTORY, Permissions, Place, Project};

const REPLACED: &str = "replaced";

/// The comparison of one place with an artifact.
#[derive(Debug)]
pub struct Delivery {
    /// The place.
    pub place: String,
    /// Its path relative to the Compose file.
    pub shown: String,
    files: Files,
    comparison: delivery::Delivery<PathBuf>,
}

/// The files of one place, in the volume and in the artifact.
#[derive(Debug)]
struct Files {
    place: String,
    shown: PathBuf,
    volume: PathBuf,
    artifact: PathBuf,
    /// The places below it, which have deliveries of their own.
    nested: Vec<PathBuf>,
    private: BTreeMap<PathBuf, Permissions>,
}

/// What a delivery would do.
pub type Outcome = delivery::Outcome<PathBuf>;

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
        let files = Files {
            place: place.clone(),
            shown: path.into(),
            volume: volume.to_owned(),
            artifact: artifact.to_owned(),
            nested: nested.map(Path::to_owned).collect(),
            private: project.private.clone(),
        };
        let record = files.read_record()?;
        if Some(record.artifact.as_os_str()) == artifact.file_name() {
            continue;
        }
        let settings = Settings {
            is_writable: *is_writable,
            overwrites: project.overwritten.contains(place),
            is_taken_over: project.is_taken_over,
        };
        let name = artifact.file_name().unwrap_or_default().into();
        let comparison = delivery::Delivery::new(settings, record, name, files.shipped()?);
        all.push(Delivery { place: place.clone(), shown: path.clone(), files, comparison });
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
        self.comparison.outcome(&self.files)
    }

    /// Acts on the [`outcome`](Self::outcome), and returns it. No service may be using a place that is updated.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read or written. The delivery can then be repeated, or replaced by another.
    pub fn perform(mut self) -> Result<Outcome, Error> {
        self.comparison.perform(&mut self.files)
    }

    /// Returns a file that the project no longer has, but which stays because the place is writable.
    #[must_use]
    pub fn leftover(&self) -> Option<PathBuf> {
        self.comparison.leftover(&self.files)
    }
}

impl delivery::Place<PathBuf> for Files {
    type Error = Error;

    fn describe(&self, path: &PathBuf) -> Result<Option<String>, Error> {
        let has_parent = path.parent().is_none_or(|it| self.target(it).is_dir());
        if has_parent { describe(&self.target(path)) } else { Ok(None) }
    }

    fn is_file(&self, path: &PathBuf) -> bool {
        self.target(path).is_file()
    }

    fn is_directory(&self, path: &PathBuf) -> Result<bool, Error> {
        Ok(lookup(&self.target(path))?.is_some_and(|it| it.is_dir()))
    }

    fn is_empty(&self, path: &PathBuf) -> Result<bool, Error> {
        let path = &self.target(path);
        match lookup(path)? {
            Some(found) if found.is_dir() => {
                Ok(fs::read_dir(path).map_err(failed("read", path))?.next().is_none())
            }
            found => Ok(found.is_none_or(|it| it.is_file() && it.len() == 0)),
        }
    }

    fn files_with_data(&self) -> Result<Vec<PathBuf>, Error> {
        let mut files = Vec::new();
        for path in self.walk(&self.target("".as_ref()))? {
            if lookup(&self.target(&path))?.is_some_and(|it| it.is_file() && it.len() > 0) {
                files.push(path);
            }
        }
        Ok(files)
    }

    fn shown(&self, path: &PathBuf) -> PathBuf {
        join(&self.shown, path)
    }

    fn remove(&mut self, path: &PathBuf) -> Result<(), Error> {
        remove(&self.target(path))
    }

    fn set_aside(&mut self, path: &PathBuf) -> Result<(), Error> {
        let kept = Path::new(REPLACED).join(join(self.place.as_ref(), path));
        let file = self.target(path);
        if lookup(&file)?.is_some_and(|it| it.is_file())
            && lookup(&self.volume.join(&kept))?.is_none()
        {
            create_parents(&self.volume, &kept)?;
            fs::hard_link(&file, self.volume.join(kept)).map_err(failed("keep", &file))?;
        }
        Ok(())
    }

    fn install(&mut self, path: &PathBuf, contents: &str) -> Result<(), Error> {
        let top = self.target("".as_ref());
        let Permissions { owner, mode } =
            Permissions::of(&fs::symlink_metadata(&top).map_err(failed("read", &top))?);
        let draft = self.volume.join(OWN_DIRECTORY).join("delivering");
        let target = self.target(path);
        let source = join(&self.artifact.join(&self.place), path);
        remove(&draft)?;
        let created = match contents {
            DIRECTORY => fs::create_dir(&draft),
            _ if contents.starts_with(LINK) => {
                fs::read_link(&source).and_then(|it| symlink(it, &draft))
            }
            _ => fs::copy(&source, &draft).map(drop),
        };
        let private = self.private.get(&join(self.place.as_ref(), path)).filter(|_| target != top);
        let (user, group) = private.map_or(owner, |it| it.owner);
        created
            .and_then(|()| lchown(&draft, Some(user), Some(group)))
            .map_err(failed("copy", &source))?;
        let is_executable = contents == DIRECTORY || contents.ends_with(EXECUTABLE);
        // A single file keeps the mode that it began with, since a program may insist on it.
        let base = if target == top && !top.is_dir() { mode & 0o666 } else { 0o644 };
        let base = private.map_or(base, |it| it.mode & 0o666);
        if !contents.starts_with(LINK) {
            set_mode(&draft, base | if is_executable { (base & 0o444) >> 2 } else { 0 })?;
        }
        if contents == DIRECTORY || self.is_directory(path)? {
            remove(&target)?;
        }
        fs::rename(&draft, &target).map_err(failed("write", &target))
    }

    fn write_record(&mut self, record: &Record<PathBuf>) -> Result<(), Error> {
        let path = self.record_path();
        let draft = path.with_extension("new");
        let write = || -> io::Result<()> {
            let mut file = File::create(&draft)?;
            file.write_all(&serde_json::to_vec(record)?)?;
            file.sync_all()?;
            fs::rename(&draft, &path)
        };
        write().map_err(failed("write", &path))
    }
}

impl Files {
    fn target(&self, path: &Path) -> PathBuf {
        join(&self.volume.join(&self.place), path)
    }

    fn shipped(&self) -> Result<Listing<PathBuf>, Error> {
        let source = self.artifact.join(&self.place);
        let mut shipped = Listing::new();
        for path in self.walk(&source)? {
            let contents = describe(&join(&source, &path))?;
            shipped.extend(contents.map(|it| (path, it)));
        }
        Ok(shipped)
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
    fn read_record(&self) -> Result<Record<PathBuf>, Error> {
        let path = self.record_path();
        match fs::read(&path) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).unwrap_or_default()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Record::default()),
            Err(error) => Err(failed("read", &path)(error)),
        }
    }
}

/// Joining an empty path would add a slash, which a file cannot have.
fn join(top: &Path, path: &Path) -> PathBuf {
    top.components().chain(path.components()).collect()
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
