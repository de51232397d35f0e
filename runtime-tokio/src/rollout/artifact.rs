//! Artifacts on disk: fetching, verification, installation and rollback.
//!
//! ```text
//! artifacts/HASH           a fetched artifact with this SHA-256
//! artifacts/N.fetching     a download in progress
//! previous/PROPOSAL        the file that was at the install path before that proposal, or
//! previous/PROPOSAL.none   a marker that there was no such file
//! previous/PROPOSAL.link   the link target, if the install path was a symlink
//! ```
//!
//! **No file is executable before its hash has been verified.** A download is hashed while it
//! streams into a non-executable file, which gets its final name only if the hash matches the
//! signed one. Installation copies it to a temporary file next to the install path and hashes the
//! copied bytes again. Only then is the file made executable and renamed into place. A process that
//! runs the install path gets either the old file or the new one, never a partial one.
//!
//! **The previous file is backed up first**, so a crash at any moment leaves either that file or a
//! complete copy with its owner, mode and attributes. Rollback is idempotent. If the install path
//! is a symlink, the link is preserved and its target is replaced.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use quorate_quorum::signal::{Artifact, ProposalId};
use sha2::{Digest, Sha256};

use super::attributes::Attributes;
use crate::disk::files;
use crate::host::random::random_u64;

/// Size of the copy buffer, in bytes.
const COPY_BYTES: usize = 256 << 10;
/// Maximum length of a chain of symlinks.
const MAX_LINKS: usize = 40;

/// Why an artifact could not be fetched, installed or rolled back.
#[derive(Debug, thiserror::Error)]
pub enum ArtifactError {
    /// A file system operation failed.
    #[error("{path}: {error}")]
    Io {
        /// The path of the failed operation.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The install path is not usable.
    #[error("cannot install artifacts at {place}: {error}")]
    Place {
        /// The configured install path.
        place: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The artifact exceeds the size limit.
    #[error("it has more than the {most} bytes that `max_bytes` allows")]
    TooLarge {
        /// The limit, in bytes.
        most: u64,
    },
    /// The artifact was modified after it was fetched.
    #[error("{path} has the hash {found} now: it was changed after it was fetched")]
    Changed {
        /// Path of the modified file.
        path: PathBuf,
        /// The file's current hash.
        found: Artifact,
    },
    /// The artifact's source did not deliver it.
    #[error("{0}")]
    Source(String),
    /// The HTTP download failed.
    #[error(transparent)]
    Http(#[from] crate::web::http::HttpError),
}

/// The local store of fetched artifacts and backups, with the path at which artifacts are
/// installed.
#[derive(Clone, Debug)]
pub struct Depot {
    artifacts: PathBuf,
    previous: PathBuf,
    place: Option<PathBuf>,
    max_bytes: u64,
}

impl Depot {
    /// Opens or creates the artifact directories under `dir`. Artifacts are installed at `install_path`,
    /// or run from the artifact directory if it is `None`.
    ///
    /// # Errors
    ///
    /// Fails on a file system error.
    pub fn open(
        dir: &Path,
        install_path: Option<PathBuf>,
        max_bytes: u64,
    ) -> Result<Depot, ArtifactError> {
        let (artifacts, previous) = (dir.join("artifacts"), dir.join("previous"));
        for folder in [&artifacts, &previous] {
            let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
            made.map_err(|error| at(folder, error))?;
        }
        // Remove partial downloads left by a process that died.
        for entry in fs::read_dir(&artifacts).into_iter().flatten().flatten() {
            if entry.path().extension().is_some_and(|of| of == "fetching") {
                remove(&entry.path())?;
            }
        }
        if let Some(install_path) = &install_path {
            let wrong = |error| ArtifactError::Place { place: install_path.clone(), error };
            if install_path.is_dir() {
                return Err(wrong(io::Error::from(io::ErrorKind::IsADirectory)));
            }
            if install_path.exists() && !install_path.is_file() {
                return Err(wrong(io::Error::other("the path is a device or a pipe")));
            }
            // Check write access now, rather than when a release is about to run.
            let temp = temp_path(&resolve_links(install_path).map_err(wrong)?);
            let tried = files::remove(&temp).and_then(|()| files::create(&temp));
            tried.and_then(|_| files::remove(&temp)).map_err(wrong)?;
        }
        Ok(Depot { artifacts, previous, place: install_path, max_bytes })
    }

    /// Returns the path of a fetched artifact.
    #[must_use]
    pub fn fetched(&self, artifact: &Artifact) -> PathBuf {
        self.artifacts.join(artifact.to_string())
    }

    /// Returns the path from which an artifact is run.
    #[must_use]
    pub fn place(&self, artifact: &Artifact) -> PathBuf {
        self.place.clone().unwrap_or_else(|| self.fetched(artifact))
    }

    /// Returns whether the artifact has been fetched and matches its hash.
    #[must_use]
    pub fn has(&self, artifact: &Artifact) -> bool {
        let copied = copy(&self.fetched(artifact), None);
        copied.is_ok_and(|found| found == *artifact)
    }

    /// Starts receiving an artifact in chunks.
    ///
    /// # Errors
    ///
    /// Fails on a file system error.
    pub fn receive(&self, wanted: Artifact) -> Result<Receiving, ArtifactError> {
        // Use a unique name, because an abandoned download may still be writing to its file.
        let path = self.artifacts.join(format!("{:016x}.fetching", random_u64()));
        let file = create(&path)?;
        let (hasher, most) = (Sha256::new(), self.max_bytes);
        let named = self.fetched(&wanted);
        Ok(Receiving { file, path, named, hasher, bytes: 0, most, wanted })
    }

    /// Imports the file at `path` as an artifact, and returns its hash.
    ///
    /// # Errors
    ///
    /// Fails on a file system error, or if the file is too large.
    pub fn take_file(&self, path: &Path, wanted: Artifact) -> Result<Artifact, ArtifactError> {
        let mut from = File::open(path).map_err(|error| at(path, error))?;
        if !from.metadata().map_err(|error| at(path, error))?.is_file() {
            return Err(at(path, io::Error::other(r"it is not a file")));
        }
        let mut receiving = self.receive(wanted)?;
        let mut buffer = vec![0; COPY_BYTES];
        loop {
            match from.read(&mut buffer).map_err(|error| at(path, error))? {
                0 => return receiving.finish(),
                n => receiving.take(&buffer[..n])?,
            }
        }
    }

    /// Backs up the file at the install path and installs the artifact there. Returns the
    /// artifact's path.
    ///
    /// # Errors
    ///
    /// Fails on a file system error, or if the artifact no longer matches its hash. The previous
    /// file then remains installed.
    pub fn install(&self, id: ProposalId, artifact: &Artifact) -> Result<PathBuf, ArtifactError> {
        let fetched = self.fetched(artifact);
        let Some(install_path) = &self.place else {
            let found = copy(&fetched, None)?;
            check_hash(&fetched, found, artifact)?;
            set_mode(&fetched, 0o700)?;
            return Ok(fetched);
        };
        self.back_up_previous(id, install_path)?;
        let target = resolve_links(install_path).map_err(|error| at(install_path, error))?;
        let temp = temp_path(&target);
        let found = copy(&fetched, Some(&temp))?;
        if let Err(changed) = check_hash(&fetched, found, artifact) {
            remove(&temp)?;
            return Err(changed);
        }
        rename(&temp, &target, 0o755)?;
        Ok(install_path.clone())
    }

    /// Restores the file that was at the install path before the proposal `id`. Does nothing if
    /// that proposal never reached installation. Returns the hash of the restored file, if there
    /// was one.
    ///
    /// # Errors
    ///
    /// Fails on a file system error.
    pub fn put_back(&self, id: ProposalId) -> Result<Option<Artifact>, ArtifactError> {
        let Some(install_path) = &self.place else { return Ok(None) };
        let (backup, none) = self.backup_paths(id);
        if exists(&backup)? {
            let target = self.restore_link(id, install_path)?;
            return copy_with_metadata(&backup, &target).map(Some);
        }
        if exists(&none)? {
            remove(&self.restore_link(id, install_path)?)?;
        }
        Ok(None)
    }

    /// Deletes the backup made for the proposal `id`, after it has been restored.
    ///
    /// # Errors
    ///
    /// Fails on a file system error.
    pub fn forget(&self, id: ProposalId) -> Result<(), ArtifactError> {
        let (backup, none) = self.backup_paths(id);
        [backup, none, self.link(id)].iter().try_for_each(|path| remove(path))
    }

    /// Restores the symlink at the install path, if it was one. Returns the path of the file that
    /// it resolves to.
    fn restore_link(&self, id: ProposalId, install_path: &Path) -> Result<PathBuf, ArtifactError> {
        let failed = |error| at(install_path, error);
        let to = match fs::read(self.link(id)) {
            Ok(to) => PathBuf::from(OsString::from_vec(to)),
            // The original was not a symlink, so do not follow one that may be there now.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(install_path.to_owned());
            }
            Err(error) => return Err(at(&self.link(id), error)),
        };
        if fs::read_link(install_path).ok().as_ref() != Some(&to) {
            let temp = temp_path(install_path);
            remove(&temp)?;
            symlink(&to, &temp).and_then(|()| fs::rename(&temp, install_path)).map_err(failed)?;
            files::sync_parent_dir(install_path).map_err(failed)?;
        }
        resolve_links(install_path).map_err(failed)
    }

    /// Deletes all artifacts except those in `keep`, and the backups of all proposals except `id`.
    /// A failed deletion is only logged, since it merely wastes space.
    pub fn tidy(&self, keep: &[Artifact], id: ProposalId) {
        let artifacts: Vec<String> = keep.iter().map(ToString::to_string).collect();
        let id = id.to_string();
        let stale = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            !artifacts.iter().any(|keep| *keep == name) && !name.starts_with(&id)
        };
        let inside = |folder| fs::read_dir(folder).into_iter().flatten().flatten();
        let paths = inside(&self.artifacts).chain(inside(&self.previous)).map(|entry| entry.path());
        for path in paths.filter(stale) {
            if let Err(error) = remove(&path) {
                tracing::warn!(%error, "cannot delete an old artifact");
            }
        }
    }

    /// Backs up the file at the install path, once per proposal.
    fn back_up_previous(&self, id: ProposalId, install_path: &Path) -> Result<(), ArtifactError> {
        let (backup, none) = self.backup_paths(id);
        if exists(&backup)? || exists(&none)? {
            return Ok(());
        }
        if let Ok(to) = fs::read_link(install_path) {
            let link = self.link(id);
            let mut file = create(&link)?;
            let written = file.write_all(to.as_os_str().as_bytes()).and_then(|()| file.sync_all());
            written.map_err(|error| at(&link, error))?;
        }
        if !exists(install_path)? {
            let file = create(&none)?;
            let durable = file.sync_all().and_then(|()| files::sync_parent_dir(&none));
            return durable.map_err(|error| at(&none, error));
        }
        copy_with_metadata(install_path, &backup).map(drop)
    }

    fn link(&self, id: ProposalId) -> PathBuf {
        self.previous.join(format!("{id}.link"))
    }

    fn backup_paths(&self, id: ProposalId) -> (PathBuf, PathBuf) {
        (self.previous.join(id.to_string()), self.previous.join(format!("{id}.none")))
    }
}

/// An artifact that is being received. Dropping it before it is finished discards the data.
#[derive(Debug)]
pub struct Receiving {
    file: File,
    path: PathBuf,
    named: PathBuf,
    hasher: Sha256,
    bytes: u64,
    most: u64,
    wanted: Artifact,
}

impl Receiving {
    /// Appends the next chunk.
    ///
    /// # Errors
    ///
    /// Fails on a file system error, or if the size limit is exceeded.
    pub fn take(&mut self, piece: &[u8]) -> Result<(), ArtifactError> {
        self.bytes += piece.len() as u64;
        if self.bytes > self.most {
            return Err(ArtifactError::TooLarge { most: self.most });
        }
        self.hasher.update(piece);
        self.file.write_all(piece).map_err(|error| at(&self.path, error))
    }

    /// Finishes the download and returns its hash. The file is retained only if that is the
    /// expected hash.
    ///
    /// # Errors
    ///
    /// Fails on a file system error.
    pub fn finish(mut self) -> Result<Artifact, ArtifactError> {
        let found = Artifact(self.hasher.finalize_reset().into());
        if found == self.wanted {
            self.file.sync_all().map_err(|error| at(&self.path, error))?;
            rename(&self.path, &self.named, 0o600)?;
        }
        Ok(found)
    }
}

impl Drop for Receiving {
    fn drop(&mut self) {
        // A verified download has already been renamed, so this removes only an abandoned one.
        if let Err(error) = remove(&self.path) {
            tracing::warn!(%error, "cannot delete an abandoned download");
        }
    }
}

/// Returns the SHA-256 of a file.
///
/// # Errors
///
/// Fails if the file cannot be read.
pub fn hash_file(path: &Path) -> Result<Artifact, ArtifactError> {
    copy(path, None)
}

/// Hashes `from`. If `to` is given, also writes exactly the hashed bytes to that file, which is not
/// executable.
fn copy(from: &Path, to: Option<&Path>) -> Result<Artifact, ArtifactError> {
    let mut source = File::open(from).map_err(|error| at(from, error))?;
    let mut target = match to {
        Some(to) => Some((to, create(to)?)),
        None => None,
    };
    let (mut hasher, mut buffer) = (Sha256::new(), vec![0; COPY_BYTES]);
    loop {
        let n = source.read(&mut buffer).map_err(|error| at(from, error))?;
        if n == 0 {
            break;
        }
        hasher.update(&buffer[..n]);
        if let Some((to, file)) = &mut target {
            file.write_all(&buffer[..n]).map_err(|error| at(to, error))?;
        }
    }
    if let Some((to, file)) = &target {
        file.sync_all().map_err(|error| at(to, error))?;
    }
    Ok(Artifact(hasher.finalize().into()))
}

/// Atomically replaces `to` with a copy of `from`, including its metadata. Returns the hash of the
/// contents.
fn copy_with_metadata(from: &Path, to: &Path) -> Result<Artifact, ArtifactError> {
    let attributes = Attributes::of(from).map_err(|error| at(from, error))?;
    let temp = temp_path(to);
    let found = copy(from, Some(&temp))?;
    let file = File::open(&temp);
    let given = file.and_then(|file| attributes.apply(&file).and_then(|()| file.sync_all()));
    given.map_err(|error| at(&temp, error))?;
    fs::rename(&temp, to)
        .and_then(|()| files::sync_parent_dir(to))
        .map_err(|error| at(to, error))?;
    Ok(found)
}

/// Resolves the symlinks at `link` and returns the final path, which need not exist.
fn resolve_links(link: &Path) -> io::Result<PathBuf> {
    let mut path = link.to_owned();
    for _ in 0..MAX_LINKS {
        match fs::read_link(&path) {
            Ok(to) => path = path.parent().unwrap_or(Path::new("")).join(to),
            Err(error) => {
                let no_link =
                    matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::NotFound);
                return if no_link { Ok(path) } else { Err(error) };
            }
        }
    }
    Err(io::Error::other(r"too many links that lead to each other"))
}

/// Creates a non-executable file that only its owner can read and write.
fn create(path: &Path) -> Result<File, ArtifactError> {
    // Remove any existing file first, so that its mode is not inherited and no symlink is followed.
    remove(path)?;
    files::create(path).map_err(|error| at(path, error))
}

/// Sets the mode of a complete file, fsyncs it, and then renames it.
fn rename(from: &Path, to: &Path, mode: u32) -> Result<(), ArtifactError> {
    set_mode(from, mode)?;
    File::open(from).and_then(|file| file.sync_all()).map_err(|error| at(from, error))?;
    fs::rename(from, to).and_then(|()| files::sync_parent_dir(to)).map_err(|error| at(to, error))
}

fn set_mode(path: &Path, mode: u32) -> Result<(), ArtifactError> {
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(|error| at(path, error))
}

fn remove(path: &Path) -> Result<(), ArtifactError> {
    files::remove(path).map_err(|error| at(path, error))
}

fn exists(path: &Path) -> Result<bool, ArtifactError> {
    path.try_exists().map_err(|error| at(path, error))
}

/// Returns a temporary path next to `path`. It is on the same file system, so that it can be
/// renamed to `path`.
fn temp_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.quorate"))
}

fn check_hash(path: &Path, found: Artifact, wanted: &Artifact) -> Result<(), ArtifactError> {
    if found == *wanted {
        return Ok(());
    }
    Err(ArtifactError::Changed { path: path.to_owned(), found })
}

fn at(path: &Path, error: io::Error) -> ArtifactError {
    ArtifactError::Io { path: path.to_owned(), error }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: ProposalId = ProposalId([7; 32]);

    fn hash(bytes: &[u8]) -> Artifact {
        Artifact(Sha256::digest(bytes).into())
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    /// Creates a depot with an install path, and a source file to import.
    fn depot() -> (tempfile::TempDir, Depot, PathBuf, PathBuf) {
        let temp = tempfile::tempdir().unwrap();
        let (install_path, source) = (temp.path().join("app"), temp.path().join("release"));
        fs::write(&source, b"new").unwrap();
        let depot =
            Depot::open(&temp.path().join("depot"), Some(install_path.clone()), 10).unwrap();
        (temp, depot, install_path, source)
    }

    #[test]
    fn a_download_is_not_executable_and_is_retained_only_if_its_hash_matches() {
        let (_temp, depot, _, source) = depot();
        assert_eq!(depot.take_file(&source, hash(b"other")).unwrap(), hash(b"new"));
        assert!(!depot.has(&hash(b"new")) && !depot.has(&hash(b"other")));
        assert_eq!(fs::read_dir(&depot.artifacts).unwrap().count(), 0, "no file should remain");
        assert_eq!(depot.take_file(&source, hash(b"new")).unwrap(), hash(b"new"));
        assert!(depot.has(&hash(b"new")));
        assert_eq!(mode(&depot.fetched(&hash(b"new"))), 0o600);
        fs::write(&source, b"eleven bytes").unwrap();
        let large = depot.take_file(&source, hash(b"eleven bytes")).unwrap_err();
        assert!(matches!(large, ArtifactError::TooLarge { most: 10 }));
        assert_eq!(
            fs::read_dir(&depot.artifacts).unwrap().count(),
            1,
            "an oversized download should leave no file"
        );
        fs::write(depot.artifacts.join("7.fetching"), b"half").unwrap();
        let again = Depot::open(depot.artifacts.parent().unwrap(), None, 10).unwrap();
        assert_eq!(
            fs::read_dir(&again.artifacts).unwrap().count(),
            1,
            "partial downloads left by a crash should be removed"
        );
    }

    #[test]
    fn rollback_is_idempotent() {
        let (_temp, depot, install_path, source) = depot();
        fs::write(&install_path, b"old").unwrap();
        set_mode(&install_path, 0o750).unwrap();
        depot.take_file(&source, hash(b"new")).unwrap();
        assert_eq!(depot.install(ID, &hash(b"new")).unwrap(), install_path);
        assert_eq!(
            (fs::read(&install_path).unwrap(), mode(&install_path)),
            (b"new".to_vec(), 0o755)
        );
        for _ in 0..2 {
            assert_eq!(depot.put_back(ID).unwrap(), Some(hash(b"old")));
            assert_eq!(
                (fs::read(&install_path).unwrap(), mode(&install_path)),
                (b"old".to_vec(), 0o750)
            );
        }
    }

    #[test]
    fn owner_mode_attributes_and_links_are_as_they_were() {
        let (temp, depot, install_path, source) = depot();
        let real = temp.path().join("real");
        fs::write(&real, b"old").unwrap();
        symlink("real", &install_path).unwrap();
        // Changing the owner requires root, so this may fail.
        let _ = std::os::unix::fs::chown(&real, Some(65_534), Some(65_533));
        // The file system may not support extended attributes.
        let _ = xattr::set(&real, "user.note", b"by hand");
        set_mode(&real, 0o4711).unwrap();
        let before = Attributes::of(&real).unwrap();
        depot.take_file(&source, hash(b"new")).unwrap();
        depot.install(ID, &hash(b"new")).unwrap();
        assert_eq!(fs::read_link(&install_path).unwrap(), Path::new("real"));
        assert_eq!((fs::read(&real).unwrap(), mode(&real)), (b"new".to_vec(), 0o755));
        // Rollback must work even if the action replaced the symlink.
        fs::remove_file(&install_path).unwrap();
        fs::write(&install_path, b"other").unwrap();
        for _ in 0..2 {
            assert_eq!(depot.put_back(ID).unwrap(), Some(hash(b"old")));
            assert_eq!(fs::read_link(&install_path).unwrap(), Path::new("real"));
            assert_eq!(fs::read(&real).unwrap(), b"old");
            let after = Attributes::of(&real).unwrap();
            assert!(after.is_like(&before), "{after:?}, and not {before:?}");
        }
    }

    #[test]
    fn rollback_restores_a_dangling_link() {
        let (temp, depot, install_path, source) = depot();
        symlink("real", &install_path).unwrap();
        depot.take_file(&source, hash(b"new")).unwrap();
        depot.install(ID, &hash(b"new")).unwrap();
        assert_eq!(fs::read(temp.path().join("real")).unwrap(), b"new");
        assert_eq!(depot.put_back(ID).unwrap(), None);
        assert!(install_path.is_symlink() && !temp.path().join("real").exists());
    }

    #[test]
    fn rollback_removes_the_file_if_there_was_none() {
        let (_temp, depot, install_path, source) = depot();
        depot.take_file(&source, hash(b"new")).unwrap();
        assert_eq!(depot.put_back(ID).unwrap(), None, "the proposal was never installed");
        depot.install(ID, &hash(b"new")).unwrap();
        assert_eq!(depot.put_back(ID).unwrap(), None);
        assert!(!install_path.exists());
    }

    #[test]
    fn bytes_that_changed_after_the_fetch_are_never_put_in_place() {
        for with_place in [true, false] {
            let (_temp, mut depot, install_path, source) = depot();
            fs::write(&install_path, b"old").unwrap();
            depot.place = depot.place.filter(|_| with_place);
            depot.take_file(&source, hash(b"new")).unwrap();
            fs::write(depot.fetched(&hash(b"new")), b"bad").unwrap();
            let changed = depot.install(ID, &hash(b"new")).unwrap_err();
            assert!(matches!(changed, ArtifactError::Changed { .. }), "{changed}");
            assert_eq!(fs::read(&install_path).unwrap(), b"old");
            assert_eq!(mode(&depot.fetched(&hash(b"new"))), 0o600);
        }
    }

    #[test]
    fn an_unusable_install_path_is_detected_at_startup() {
        let temp = tempfile::tempdir().unwrap();
        let open = |install_path: &Path| {
            Depot::open(&temp.path().join("depot"), Some(install_path.into()), 10)
        };
        assert!(open(&temp.path().join("app")).is_ok());
        for install_path in [temp.path().to_owned(), temp.path().join("no/app")] {
            let message = open(&install_path).unwrap_err().to_string();
            assert!(message.contains(&install_path.display().to_string()), "{message}");
        }
    }

    #[test]
    fn unneeded_artifacts_and_backups_are_deleted() {
        let (_temp, depot, install_path, source) = depot();
        fs::write(&install_path, b"old").unwrap();
        depot.take_file(&source, hash(b"new")).unwrap();
        depot.install(ID, &hash(b"new")).unwrap();
        depot.tidy(&[hash(b"new")], ID);
        assert!(depot.has(&hash(b"new")) && depot.put_back(ID).unwrap().is_some());
        depot.tidy(&[], ProposalId([8; 32]));
        assert!(!depot.has(&hash(b"new")) && depot.put_back(ID).unwrap().is_none());
    }
}
