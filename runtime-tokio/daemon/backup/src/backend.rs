//! Storage for named objects, in a folder, a single file or a bucket.

use std::sync::Arc;

use bytes::Bytes;

use crate::archive::{ArchiveReader, ArchiveWriter};
use crate::blocking;
#[cfg(feature = "s3")]
use crate::bucket::Bucket;
use crate::error::Error;
use crate::folder::Folder;
use crate::layout::Object;
use crate::location::Location;

/// An object store. Object names have the form `DIRECTORY/NAME`.
#[derive(Clone, Debug)]
pub(crate) enum Backend {
    Folder(Arc<Folder>),
    /// A finished single-file backup.
    Archive(Arc<ArchiveReader>),
    /// A single-file backup that is being written. It starts empty and is not read back.
    NewArchive(Arc<ArchiveWriter>),
    #[cfg(feature = "s3")]
    Bucket(Bucket),
}

impl Backend {
    pub(crate) async fn open(location: &Location) -> Result<Backend, Error> {
        match location.clone() {
            Location::File(path) => {
                blocking(move || Ok(Backend::Archive(Arc::new(ArchiveReader::open(path)?)))).await
            }
            Location::Folder(path) => Ok(Backend::Folder(Arc::new(Folder::new(path)))),
            #[cfg(feature = "s3")]
            Location::Bucket { bucket, prefix, credentials } => {
                Bucket::open(&bucket, &prefix, credentials.as_deref()).map(Backend::Bucket)
            }
            #[cfg(not(feature = "s3"))]
            Location::Bucket { .. } => Err(Error::Usage(
                "this build has no S3 support: build with the feature `s3`".into(),
            )),
        }
    }

    /// Opens a location for someone who waits, so that a failed request is soon given up.
    pub(crate) async fn open_briefly(location: &Location) -> Result<Backend, Error> {
        #[cfg(feature = "s3")]
        if let Location::Bucket { bucket, prefix, credentials } = location {
            return Bucket::open_briefly(bucket, prefix, credentials.as_deref())
                .map(Backend::Bucket);
        }
        Backend::open(location).await
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let name = name.to_owned();
        match self.clone() {
            Backend::Folder(folder) => blocking(move || folder.get(&name)).await,
            Backend::Archive(archive) => blocking(move || archive.get(&name)).await,
            Backend::NewArchive(_) => Ok(None),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.get(&name).await,
        }
    }

    /// Writes an object atomically. It is durable after [`sync`](Self::sync) of its directory.
    pub(crate) async fn put(&self, name: &str, object: Vec<u8>) -> Result<(), Error> {
        let name = name.to_owned();
        match self.clone() {
            Backend::Folder(folder) => blocking(move || folder.put(&name, &object)).await,
            Backend::Archive(_) => Err(single_backup()),
            Backend::NewArchive(archive) => blocking(move || archive.put(&name, &object)).await,
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.put(&name, object).await,
        }
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), Error> {
        let name = name.to_owned();
        match self.clone() {
            Backend::Folder(folder) => blocking(move || folder.delete(&name)).await,
            Backend::Archive(_) | Backend::NewArchive(_) => Err(single_backup()),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.delete(&name).await,
        }
    }

    /// Returns the number of attempts to delete an object that may still take effect.
    pub(crate) fn unanswered_deletions(&self) -> u64 {
        match self {
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.unanswered_deletions(),
            _ => 0,
        }
    }

    pub(crate) async fn list(&self, directory: &'static str) -> Result<Vec<Object>, Error> {
        match self.clone() {
            Backend::Folder(folder) => blocking(move || folder.list(directory)).await,
            Backend::Archive(archive) => Ok(archive.list(directory)),
            Backend::NewArchive(_) => Ok(Vec::new()),
            #[cfg(feature = "s3")]
            Backend::Bucket(bucket) => bucket.list(directory).await,
        }
    }

    /// Makes earlier writes and deletions in a directory durable.
    pub(crate) async fn sync(&self, directory: &'static str) -> Result<(), Error> {
        match self.clone() {
            Backend::Folder(folder) => blocking(move || folder.sync(directory)).await,
            _ => Ok(()),
        }
    }
}

fn single_backup() -> Error {
    Error::Usage("a backup file holds one backup and is never changed: delete the file".into())
}
