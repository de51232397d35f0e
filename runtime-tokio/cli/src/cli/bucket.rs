//! The bucket of a mirror: in an S3-compatible store, or the folder of a backup.

use std::path::Path;
use std::sync::Arc;

use quorate_backup::Location;
use quorate_control::protocol::Failure;
use quorate_runtime_tokio::mirror::bucket::{Folder, ObjectStore};

/// Checks that `text` has the form of a bucket or of a folder.
pub(super) fn check(text: &str) -> Result<(), Failure> {
    if Path::new(text).is_absolute() { Ok(()) } else { parse(text).map(drop) }
}

pub(super) fn open(text: &str) -> Result<Arc<dyn ObjectStore>, Failure> {
    if !Path::new(text).is_absolute() {
        return open_s3(text);
    }
    let missing = || {
        let message = format!("{text} has no backup of a mirror: is its disk mounted?");
        Failure::not_found(message)
    };
    Ok(Arc::new(Folder::of_backup(Path::new(text)).ok_or_else(missing)?))
}

/// Returns the two parts of `s3://BUCKET/PREFIX`.
fn parse(text: &str) -> Result<(String, String), Failure> {
    match Location::parse(text.as_ref()) {
        Ok(Location::Bucket { bucket, prefix, .. }) => Ok((bucket, prefix)),
        _ => Err(Failure::usage(format!(
            "`{text}` is neither s3://BUCKET/PREFIX nor the absolute path of a backup"
        ))),
    }
}

#[cfg(not(feature = "s3"))]
fn open_s3(_: &str) -> Result<Arc<dyn ObjectStore>, Failure> {
    Err(Failure::usage("this build has no S3 support: build with the feature `s3`"))
}

#[cfg(feature = "s3")]
fn open_s3(url: &str) -> Result<Arc<dyn ObjectStore>, Failure> {
    let (bucket, prefix) = parse(url)?;
    let bucket = quorate_backup::Bucket::with_patience(&bucket, &prefix, s3::PATIENCE);
    Ok(Arc::new(s3::S3(bucket.map_err(|error| Failure::usage(error.to_string()))?, url.to_owned())))
}

#[cfg(feature = "s3")]
mod s3 {
    use std::io;
    use std::time::Duration;

    use bytes::Bytes;
    use quorate_backup::Bucket;
    use quorate_runtime_tokio::mirror::bucket::{ObjectStore, Reply};

    /// How long a request is retried. A reader gives up on a silent mirror after ten seconds, and the
    /// mirror repeats its own work anyway.
    pub(super) const PATIENCE: Duration = Duration::from_secs(8);

    #[derive(Debug)]
    pub(super) struct S3(pub(super) Bucket, pub(super) String);

    impl ObjectStore for S3 {
        fn location(&self) -> String {
            self.1.clone()
        }

        fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Option<Bytes>> {
            Box::pin(async move { self.0.get(name).await.map_err(io::Error::other) })
        }

        fn put<'a>(&'a self, name: &'a str, object: Vec<u8>) -> Reply<'a, ()> {
            Box::pin(async move { self.0.put(name, object).await.map_err(io::Error::other) })
        }

        fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
            Box::pin(async move { self.0.delete(name).await.map_err(io::Error::other) })
        }

        fn list<'a>(&'a self, directory: &'a str) -> Reply<'a, Vec<String>> {
            Box::pin(async move { self.0.names(directory).await.map_err(io::Error::other) })
        }
    }
}
