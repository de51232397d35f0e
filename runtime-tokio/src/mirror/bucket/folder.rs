//! A folder with the layout of a bucket, for the backup of a mirror.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::Bytes;
use tokio::task::spawn_blocking;

use super::grants::ADMISSIONS;
use super::{ObjectStore, Reply};
use crate::disk::files;

/// An object store in a folder. The folder itself is never created: it may be on a disk that is not
/// mounted.
#[doc(hidden)]
#[derive(Debug)]
pub struct Folder(PathBuf);

impl Folder {
    pub(in crate::mirror) fn new(root: PathBuf) -> Folder {
        Folder(root)
    }

    /// Returns `None` unless `root` has a mirror's finished backup.
    #[must_use]
    pub fn of_backup(root: &Path) -> Option<Folder> {
        root.join(ADMISSIONS).is_dir().then(|| Folder(root.to_owned()))
    }

    /// Runs `work` on the root and the path of `name`, on a blocking thread.
    fn with<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> Reply<'static, T> {
        let root = self.0.clone();
        let path = root.join(name);
        let work = move || {
            let done = fs::metadata(&root).and_then(|_| work(&root, &path));
            done.map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", path.display()))
            })
        };
        Box::pin(async move { spawn_blocking(work).await.map_err(io::Error::other)? })
    }
}

/// Creates the directories between `root` and `path`, durably.
fn create_parents(root: &Path, path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|parent| *parent != root && !parent.is_dir()) else {
        return Ok(());
    };
    create_parents(root, parent)?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    files::sync_parent_dir(parent)
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl ObjectStore for Folder {
    fn location(&self) -> String {
        self.0.display().to_string()
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Option<Bytes>> {
        self.with(name, |_, path| if_found(fs::read(path).map(Bytes::from)))
    }

    fn put<'a>(&'a self, name: &'a str, object: Vec<u8>) -> Reply<'a, ()> {
        self.with(name, |root, path| {
            create_parents(root, path)?;
            files::replace(path, |_| Ok(object))
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        self.with(name, |_, path| files::remove(path))
    }

    fn list<'a>(&'a self, directory: &'a str) -> Reply<'a, Vec<String>> {
        self.with(directory, |_, path| {
            let mut names = Vec::new();
            for entry in if_found(fs::read_dir(path))?.into_iter().flatten() {
                // A name with a dot is a write that a crash has interrupted.
                names.extend(entry?.file_name().into_string().ok().filter(|it| !it.contains('.')));
            }
            Ok(names)
        })
    }
}
