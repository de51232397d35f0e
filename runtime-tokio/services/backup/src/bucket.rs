//! A repository in an S3-compatible object store, configured by the standard `AWS_` environment variables.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::path::Path;
use object_store::{ClientConfigKey, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig};

mod http;

use crate::error::Error;
use crate::layout::Object;

/// Maximum number of retries of a failed request, and the total time allowed for them.
const RETRIES: (usize, Duration) = (8, Duration::from_secs(60));
/// Maximum length of a quoted error response, in characters.
const MAX_ERROR_CHARS: usize = 600;

/// A prefix in a bucket. Its requests fail with [`Error::Storage`].
#[derive(Clone, Debug)]
pub struct Bucket {
    client: Arc<AmazonS3>,
    /// A bucket with Object Lock needs a checksum with each upload, and some servers refuse one.
    checksummed: Arc<AmazonS3>,
    needs_checksum: Arc<AtomicBool>,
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

/// Removes the user and the password from a URL. Requests are signed instead, and errors quote it.
fn without_credentials(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
    format!("{scheme}{}", rest.rsplit('@').next().unwrap_or(rest))
}

/// Reads the `AWS_` variables. Secrets from files often end with a line break, and the library panics
/// on a value that cannot be in a header.
fn from_env() -> Result<AmazonS3Builder, String> {
    let mut builder = AmazonS3Builder::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let key =
            name.to_ascii_lowercase().parse::<Key>().ok().filter(|_| name.starts_with("AWS_"));
        let value = value.to_string_lossy();
        let value = value.trim_start_matches('\u{feff}').trim();
        let Some(key) = key.filter(|_| !value.is_empty()) else { continue };
        if value.contains(char::is_control) && !name.contains("CERTIFICATE") {
            return Err(format!("{name} contains a line break or another control character"));
        }
        check_part_of_url(key, value).map_err(|what| format!("{name} is not {what}"))?;
        builder = builder.with_config(key, value);
    }
    if builder.get_config_value(&Key::ContainerCredentialsFullUri).is_some() {
        // The library insists on a file. `http` adds the real token.
        builder = builder.with_config(Key::ContainerAuthorizationTokenFile, "/dev/null");
    }
    Ok(builder)
}

/// The library also panics on a request whose URL is invalid. Returns what the value should be.
fn check_part_of_url(key: Key, value: &str) -> Result<(), &'static str> {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    let (url, what) = match key {
        Key::Region | Key::DefaultRegion if !value.chars().all(is_plain) => {
            return Err("the name of a region");
        }
        Key::ContainerCredentialsRelativeUri => (format!("http://host{value}"), "a path"),
        Key::Endpoint | Key::S3Endpoint if value.contains("://") => {
            (without_credentials(value), "a URL")
        }
        Key::StsEndpoint | Key::MetadataEndpoint | Key::ContainerCredentialsFullUri => {
            (value.to_owned(), "a URL")
        }
        _ => return Ok(()),
    };
    let is_valid = url.chars().all(|it| is_plain(it) || ":/[]%~?=&+,;".contains(it));
    if is_valid && reqwest::Url::parse(&url).is_ok() { Ok(()) } else { Err(what) }
}

impl Bucket {
    pub(crate) fn open(bucket: &str, prefix: &str) -> Result<Bucket, Error> {
        Bucket::with_patience(bucket, prefix, RETRIES.1)
    }

    /// Opens a prefix in a bucket. A failed or throttled request is retried for at most `patience`.
    ///
    /// # Errors
    ///
    /// Fails if the environment has no credentials or an invalid endpoint. No request is sent yet.
    pub fn with_patience(bucket: &str, prefix: &str, patience: Duration) -> Result<Bucket, Error> {
        let url = format!("s3://{bucket}/{prefix}");
        let usage = |why: &dyn std::fmt::Display| Error::Usage(format!("{url}: {why}"));
        let retry = RetryConfig {
            max_retries: RETRIES.0,
            retry_timeout: patience,
            ..RetryConfig::default()
        };
        let needs_checksum = Arc::<AtomicBool>::default();
        // Not every S3-compatible server implements bulk deletion.
        let mut builder = from_env()
            .map_err(|why| usage(&why))?
            .with_bucket_name(bucket)
            .with_retry(retry)
            .with_http_connector(http::Connector(Arc::clone(&needs_checksum)))
            .with_config(Key::DisableBulkDelete, "true");
        let is_set = |key| builder.get_config_value(&key).is_some_and(|value| !value.is_empty());
        // The library falls back to the EC2 metadata service, which hangs for minutes on other machines.
        let instance_role =
            std::env::var("AWS_EC2_METADATA_DISABLED").is_ok_and(|is| is == "false");
        let sources =
            [Key::AccessKeyId, Key::WebIdentityTokenFile, Key::ContainerCredentialsRelativeUri];
        let pod_identity = is_set(Key::ContainerCredentialsFullUri);
        let half_web_identity = is_set(Key::WebIdentityTokenFile) && !is_set(Key::RoleArn);
        let has_source =
            sources.into_iter().any(is_set) && (is_set(Key::AccessKeyId) || !half_web_identity);
        if !has_source && !pod_identity && !instance_role {
            return Err(usage(
                &"no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
                  AWS_EC2_METADATA_DISABLED=false for an EC2 instance role",
            ));
        }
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
        let _ = rustls::crypto::ring::default_provider().install_default();
        let checksummed = builder.clone().with_checksum_algorithm(Checksum::SHA256).build();
        let checksummed = Arc::new(checksummed.map_err(|error| usage(&error))?);
        let client = Arc::new(builder.build().map_err(|error| usage(&error))?);
        let prefix = Path::parse(prefix).map_err(|error| usage(&error))?;
        Ok(Bucket { client, checksummed, needs_checksum, url, prefix })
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
        if !self.needs_checksum.load(Ordering::Relaxed) {
            match self.client.put(&path, payload.clone()).await {
                Err(_) if self.needs_checksum.load(Ordering::Relaxed) => {}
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
    fn a_value_that_cannot_be_in_a_url_is_refused() {
        use super::{Key, check_part_of_url as check};
        for url in ["http://h:9000 # minio", "http://h:9000\"", "http://h:99999", "http://"] {
            assert!(check(Key::Endpoint, url).is_err(), "{url}");
        }
        assert!(check(Key::Region, "eu west").is_err());
        assert_eq!(check(Key::Endpoint, "https://me:p#w@[::1]:9000/s3"), Ok(()));
    }

    #[test]
    fn an_endpoint_loses_its_password() {
        assert_eq!(super::without_credentials("https://me:a@b/c@s3.example"), "https://s3.example");
        assert_eq!(super::without_credentials("me:secret@host:9000"), "host:9000");
    }

    #[test]
    fn an_error_document_is_reduced_to_its_code_and_message() {
        let xml = "403: <?xml?>\n<Error><Code>Denied</Code><Message>No</Message><Id>7</Id></Error>";
        assert_eq!(super::without_xml(xml), "403: Denied (No)");
        assert_eq!(super::without_xml("timed out"), "timed out");
    }
}
