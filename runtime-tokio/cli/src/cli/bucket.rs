//! The S3-compatible bucket of a mirror.

use std::sync::Arc;

use quorate_backup::Location;
use quorate_control::protocol::{Code, Failure};
use quorate_runtime_tokio::mirror::bucket::ObjectStore;

/// Checks that `text` has the form `s3://BUCKET/PREFIX`, and returns its two parts.
pub(super) fn parse(text: &str) -> Result<(String, String), String> {
    match Location::parse(text.as_ref()) {
        Ok(Location::Bucket { bucket, prefix }) => Ok((bucket, prefix)),
        _ => Err(format!("`{text}` is not of the form s3://BUCKET or s3://BUCKET/PREFIX")),
    }
}

#[cfg(not(feature = "s3"))]
pub(super) fn open(_: &str) -> Result<Arc<dyn ObjectStore>, Failure> {
    Err(Failure::new(Code::Usage, "this build has no S3 support: build with the feature `s3`"))
}

#[cfg(feature = "s3")]
pub(super) fn open(url: &str) -> Result<Arc<dyn ObjectStore>, Failure> {
    let usage = |message: String| Failure::new(Code::Usage, message);
    let (bucket, prefix) = parse(url).map_err(usage)?;
    let bucket = quorate_backup::Bucket::with_patience(&bucket, &prefix, s3::PATIENCE);
    Ok(Arc::new(s3::S3(bucket.map_err(|error| usage(error.to_string()))?, url.to_owned())))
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
