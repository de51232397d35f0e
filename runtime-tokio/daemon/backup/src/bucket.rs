//! A repository in an S3-compatible object store, configured by the standard `AWS_` environment variables and files.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3ConfigKey as Key, Checksum};
use object_store::path::Path;
use object_store::{ClientConfigKey, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig};

mod http;
mod profile;
mod settings;

use crate::credentials::Credentials;
use crate::error::Error;
use crate::layout::Object;
use settings::{configure, configure_with, without_credentials};

/// Maximum number of retries of a failed request, and the total time allowed for them.
const RETRIES: (usize, Duration) = (8, Duration::from_secs(60));
/// The time allowed for them while a location is tested.
const BRIEF_PATIENCE: Duration = Duration::from_secs(3);
/// Maximum length of a quoted error response, in characters.
const MAX_ERROR_CHARS: usize = 600;

/// A prefix in a bucket. Its requests fail with [`Error::Storage`].
#[derive(Clone, Debug)]
pub struct Bucket {
    client: Arc<AmazonS3>,
    /// A bucket with Object Lock needs a checksum with each upload, and some servers refuse one.
    checksummed: Arc<AmazonS3>,
    observed: Arc<http::Observed>,
    url: String,
    prefix: Path,
}

/// Replaces an S3 error document in `text` by its code and message.
fn without_xml(text: &str) -> String {
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0)
    };
    let start = text.find("<?xml").or_else(|| text.find("<Error>"));
    match (start, element("Code"), element("Message")) {
        (Some(start), Some(code), Some(message)) => format!("{}{code} ({message})", &text[..start]),
        (Some(start), Some(code), None) => format!("{}{code}", &text[..start]),
        _ => text.to_owned(),
    }
}

impl Bucket {
    pub(crate) fn open(
        bucket: &str,
        prefix: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Bucket, Error> {
        Bucket::new(bucket, prefix, credentials, RETRIES.1)
    }

    pub(crate) fn open_briefly(
        bucket: &str,
        prefix: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Bucket, Error> {
        Bucket::new(bucket, prefix, credentials, BRIEF_PATIENCE)
    }

    /// Opens a prefix in a bucket. A failed or throttled request is retried for at most `patience`.
    ///
    /// # Errors
    ///
    /// Fails if the environment has no credentials or an invalid endpoint. No request is sent yet.
    pub fn with_patience(bucket: &str, prefix: &str, patience: Duration) -> Result<Bucket, Error> {
        Bucket::new(bucket, prefix, None, patience)
    }

    fn new(
        bucket: &str,
        prefix: &str,
        credentials: Option<&Credentials>,
        patience: Duration,
    ) -> Result<Bucket, Error> {
        let url = format!("s3://{bucket}/{prefix}");
        let usage = |why: &dyn std::fmt::Display| Error::Usage(format!("{url}: {why}"));
        let retry = RetryConfig {
            max_retries: RETRIES.0,
            retry_timeout: patience,
            ..RetryConfig::default()
        };
        let observed = Arc::<http::Observed>::default();
        let configured = credentials.map_or_else(configure, configure_with);
        let (builder, authorities) = configured.map_err(|why| usage(&why))?;
        // Not every S3-compatible server implements bulk deletion.
        let mut builder = builder
            .with_bucket_name(bucket)
            .with_retry(retry)
            .with_http_connector(http::Connector { observed: Arc::clone(&observed), authorities })
            .with_config(Key::DisableBulkDelete, "true");
        for key in [Key::S3Endpoint, Key::Endpoint] {
            let Some(endpoint) = builder.get_config_value(&key) else { continue };
            let endpoint = without_credentials(&endpoint);
            if endpoint.starts_with("http://") {
                builder = builder.with_config(Key::Client(ClientConfigKey::AllowHttp), "true");
            } else if !endpoint.starts_with("https://") {
                let why = format!("the endpoint `{endpoint}` must start with https:// or http://");
                return Err(usage(&why));
            }
            builder = builder.with_config(key, endpoint);
        }
        // This fails only if a provider is already installed.
        #[expect(deprecated, reason = "the provider of all other connections")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let checksummed = builder.clone().with_checksum_algorithm(Checksum::SHA256).build();
        let checksummed = Arc::new(checksummed.map_err(|error| usage(&error))?);
        let client = Arc::new(builder.build().map_err(|error| usage(&error))?);
        let prefix = Path::parse(prefix).map_err(|error| usage(&error))?;
        Ok(Bucket { client, checksummed, observed, url, prefix })
    }

    pub(crate) fn unanswered_deletions(&self) -> u64 {
        self.observed.unanswered_deletions.load(Ordering::Relaxed)
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(name.split('/').map(Into::into)).collect()
    }

    fn failed(&self, error: &object_store::Error) -> Error {
        let mut cause: &dyn std::error::Error = error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        let (mut text, cause) = (error.to_string(), cause.to_string());
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
        let text: String =
            without_xml(&text).replace('\n', " ").chars().take(MAX_ERROR_CHARS).collect();
        Error::Storage(format!(
            "{}: {text}. Check that the bucket exists, the credentials, AWS_ENDPOINT_URL and AWS_REGION",
            self.url
        ))
    }

    /// Reads an object, or returns `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// Fails if the request does.
    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let path = self.path(name);
        match async { self.client.get(&path).await?.bytes().await }.await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed(&error)),
        }
    }

    /// Writes an object.
    ///
    /// # Errors
    ///
    /// Fails if the request does.
    pub async fn put(&self, name: &str, object: Vec<u8>) -> Result<(), Error> {
        let path = self.path(name);
        let payload = PutPayload::from(object);
        if !self.observed.needs_checksum.load(Ordering::Relaxed) {
            match self.client.put(&path, payload.clone()).await {
                Err(_) if self.observed.needs_checksum.load(Ordering::Relaxed) => {}
                put => return put.map(drop).map_err(|error| self.failed(&error)),
            }
        }
        self.checksummed.put(&path, payload).await.map(drop).map_err(|error| self.failed(&error))
    }

    /// Deletes an object, if it exists.
    ///
    /// # Errors
    ///
    /// Fails if the request does.
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        match self.client.delete(&self.path(name)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(&error)),
        }
    }

    /// Returns the names of the objects directly in `directory`.
    ///
    /// # Errors
    ///
    /// Fails if the request does.
    pub async fn names(&self, directory: &str) -> Result<Vec<String>, Error> {
        Ok(self.list(directory).await?.into_iter().map(|object| object.name).collect())
    }

    pub(crate) async fn list(&self, directory: &str) -> Result<Vec<Object>, Error> {
        let directory = self.path(directory);
        let found: Result<Vec<_>, _> = self.client.list(Some(&directory)).try_collect().await;
        let found = found.map_err(|error| self.failed(&error))?;
        // A listing is recursive, and another repository may be nested inside this one.
        let depth = directory.parts().count() + 1;
        let own = found.into_iter().filter(|object| object.location.parts().count() == depth);
        let objects = own.filter_map(|object| {
            Some(Object {
                name: object.location.filename()?.to_owned(),
                bytes: object.size,
                modified_ms: object.last_modified.timestamp_millis().try_into().ok()?,
            })
        });
        Ok(objects.collect())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_error_document_is_reduced_to_its_code_and_message() {
        let xml = "403: <?xml?>\n<Error><Code>Denied</Code><Message>No</Message><Id>7</Id></Error>";
        assert_eq!(super::without_xml(xml), "403: Denied (No)");
        assert_eq!(super::without_xml("timed out"), "timed out");
    }
}
