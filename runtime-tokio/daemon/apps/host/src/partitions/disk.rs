//! The layout below `partition_data.path`.
//!
//! ```text
//! P                    a symbolic link to the directory that the program uses for partition P
//! .data/ID             a complete directory
//! .incoming/ID-RANDOM  a directory that is being received
//! .quarantine/P        the last directory without which P has started again
//! ```

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use quorate_core::apps::definition::partition_data::{DirectoryId, Disposal, Location, Progress};
use quorate_core::apps::ring::Partition;
use quorate_core::hash::Hash;
use quorate_runtime_tokio::host::secret;
use tokio_util::sync::CancellationToken;
use tracing::warn;

const DATA: &str = ".data";
const INCOMING: &str = ".incoming";
const QUARANTINE: &str = ".quarantine";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Root(pub(super) PathBuf);

/// Removes a directory if it exists, even one with read-only subdirectories.
fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            fs::set_permissions(path, Permissions::from_mode(0o700))?;
            let entries = fs::read_dir(path)?.flatten();
            entries
                .filter(|it| it.file_type().is_ok_and(|it| it.is_dir()))
                .try_for_each(|it| remove(&it.path()))?;
            fs::remove_dir_all(path)
        }
        result => result,
    }
}

impl Root {
    pub(super) fn path(&self, directory: DirectoryId) -> PathBuf {
        self.0.join(DATA).join(directory.to_string())
    }

    fn create(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.0.join(name);
        let missing = path.ancestors().take_while(|it| !it.exists()).count();
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        path.ancestors().skip(1).take(missing).try_for_each(|it| File::open(it)?.sync_all())?;
        Ok(path)
    }

    fn list(&self, name: &str) -> impl Iterator<Item = (DirectoryId, PathBuf)> + use<> {
        let entries = fs::read_dir(self.0.join(name)).into_iter().flatten().flatten();
        entries.filter_map(|it| {
            Some((it.file_name().to_str()?.split('-').next()?.parse().ok()?, it.path()))
        })
    }

    /// Excludes other changes of the links until the result is dropped.
    fn lock(&self) -> io::Result<File> {
        let directory = File::open(self.create(DATA)?)?;
        directory.lock().map(|()| directory)
    }

    /// Creates `directory` atomically, from the one that `fill` writes below a temporary path.
    pub(super) fn store(
        &self,
        directory: DirectoryId,
        fill: impl FnOnce(&Path) -> io::Result<PathBuf>,
    ) -> io::Result<()> {
        for (earlier, path) in self.list(INCOMING) {
            if earlier.partition == directory.partition && earlier.token < directory.token {
                remove(&path)?;
            }
        }
        let draft =
            self.create(INCOMING)?.join(format!("{directory}-{:.16}", Hash(secret()).to_string()));
        let stored = fs::create_dir(&draft).and_then(|()| fill(&draft)).and_then(|copy| {
            let (_lock, path) = (self.lock()?, self.path(directory));
            // Another attempt has finished, and the program may already use its result.
            if path.exists() { Ok(()) } else { fs::rename(copy, path) }
        });
        stored.and(remove(&draft))
    }

    /// Makes `directory` durable, and points its partition's link to it.
    pub(super) fn activate(
        &self,
        directory: DirectoryId,
        is_new: bool,
        cancelled: &CancellationToken,
    ) -> Result<(), Progress> {
        let (path, link) = (self.path(directory), self.0.join(directory.partition.to_string()));
        if !is_new && matches!(path.try_exists(), Ok(false)) {
            return Err(Progress::Unavailable(format!("{} does not exist", path.display())));
        }
        let activate = || {
            let parent = self.lock()?;
            if cancelled.is_cancelled() {
                return Err(ErrorKind::Interrupted.into());
            }
            quorate_programs::private::create_passable(&path)?;
            if link.is_symlink() {
                fs::remove_file(&link)?;
            }
            symlink(Path::new(DATA).join(directory.to_string()), &link)?;
            parent.unlock()?;
            parent.sync_all()
        };
        activate()
            .map_err(|error| Progress::Failed(format!("cannot create {}: {error}", link.display())))
    }

    /// Disposes of the directories that are no longer current.
    pub(super) fn clean_up(&self, locations: &BTreeMap<Partition, Location>) -> io::Result<()> {
        let disposal = |it: DirectoryId| it.disposal(locations.get(&it.partition)?.directory);
        let mut result = Ok(());
        for (directory, path) in self.list(DATA) {
            result = result
                .and(disposal(directory).map_or(Ok(()), |it| self.dispose(directory, &path, it)));
        }
        let mut abandoned =
            self.list(INCOMING).filter(|(directory, _)| disposal(*directory).is_some());
        result.and(abandoned.try_for_each(|(_, path)| remove(&path)))
    }

    fn dispose(&self, directory: DirectoryId, path: &Path, disposal: Disposal) -> io::Result<()> {
        let (lock, name) = (self.lock()?, directory.partition.to_string());
        if fs::read_link(self.0.join(&name)).is_ok_and(|target| path.ends_with(target)) {
            fs::remove_file(self.0.join(&name))?;
        }
        drop(lock);
        if disposal == Disposal::Delete || fs::remove_dir(path).is_ok() {
            return remove(path);
        }
        let target = self.create(QUARANTINE)?.join(name);
        warn!(path = %target.display(), "a partition has started again without its data, which is quarantined");
        remove(&target).and_then(|()| fs::rename(path, target))
    }
}
