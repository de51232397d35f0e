//! What S3 needs of an HTTP client beyond the library's: patience with a slow link, retries by error
//! code, and complete listings.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{Certificate, ClientOptions};
use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::{Method, StatusCode};
use tokio::time::timeout;

/// Time for a response to begin, apart from the upload, and for each further part of it.
const SILENCE: Duration = Duration::from_secs(30);
/// The slowest uplink that is waited for, in bytes per second. The kernel ends a dead connection.
const MIN_BYTES_PER_S: u64 = 8_000;
/// Maximum size of a response, in bytes. Mirrors' segments are the largest objects.
const MAX_RESPONSE_BYTES: usize = 1 << 30;
/// The error codes that S3 sends with the status 400, and that its own clients retry.
const TRANSIENT: [&str; 4] = ["RequestTimeout", "IncompleteBody", "BadDigest", "SlowDown"];

/// The bytes of all uploads in progress, which share the uplink.
static UPLOADING: AtomicU64 = AtomicU64::new(0);

/// What the library's retries hide from their caller.
#[derive(Debug, Default)]
pub(super) struct Observed {
    /// Whether the server has refused an upload that lacks a checksum.
    pub(super) needs_checksum: AtomicBool,
    /// The attempts to delete an object that may still take effect.
    pub(super) unanswered_deletions: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Connector {
    pub(super) observed: Arc<Observed>,
    /// If there are any, they replace those of the system.
    pub(super) authorities: Vec<Certificate>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // A limit on a whole request would abandon transfers that make progress.
        let mut options = options.clone().with_timeout_disabled();
        for authority in self.authorities.iter().cloned() {
            options = options.with_no_system_certificates(true).with_root_certificate(authority);
        }
        let client = ReqwestConnector::default().connect(&options)?;
        Ok(HttpClient::new(Service { client, observed: Arc::clone(&self.observed) }))
    }
}

#[derive(Debug)]
struct Service {
    client: HttpClient,
    observed: Arc<Observed>,
}

struct Upload(u64);

impl Drop for Upload {
    fn drop(&mut self) {
        UPLOADING.fetch_sub(self.0, Ordering::Relaxed);
    }
}

fn failure(kind: HttpErrorKind, message: &str) -> HttpError {
    HttpError::new(kind, io::Error::other(message))
}

fn silent() -> HttpError {
    failure(HttpErrorKind::Timeout, "the server has stopped responding")
}

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_deletion = request.method() == Method::DELETE;
        let response = self.exchange(request).await;
        let is_settled = match &response {
            // After any other error of a server or a proxy, the request may still be queued.
            Ok((it, body)) => !it.status().is_server_error() || has_code(body, "SlowDown"),
            Err(error) => error.kind() == HttpErrorKind::Connect,
        };
        if is_deletion && !is_settled {
            self.observed.unanswered_deletions.fetch_add(1, Ordering::Relaxed);
        }
        response.map(|(response, _)| response)
    }
}

impl Service {
    /// Makes one attempt. Returns the response, and a copy of its body.
    async fn exchange(&self, mut request: HttpRequest) -> Result<(HttpResponse, Bytes), HttpError> {
        // Only the request for container credentials has an empty one.
        if request.headers().get(AUTHORIZATION).is_some_and(HeaderValue::is_empty) {
            match container_token()? {
                Some(token) => request.headers_mut().insert(AUTHORIZATION, token),
                None => request.headers_mut().remove(AUTHORIZATION),
            };
        }
        let is_listing = request.uri().query().is_some_and(|it| it.contains("list-type="));
        let is_upload = request.method() == Method::PUT;
        let (mut parts, body) = self.send(request).await?.into_parts();
        let mut chunks = body.bytes_stream();
        let mut bytes = Vec::new();
        while let Some(chunk) = timeout(SILENCE, chunks.next()).await.map_err(|_| silent())? {
            bytes.extend_from_slice(&chunk?);
            if bytes.len() > MAX_RESPONSE_BYTES {
                return Err(failure(
                    HttpErrorKind::Decode,
                    "the response is larger than any object",
                ));
            }
        }
        if parts.status == StatusCode::BAD_REQUEST {
            if TRANSIENT.iter().any(|code| has_code(&bytes, code)) {
                parts.status = StatusCode::REQUEST_TIMEOUT;
            } else if is_upload && has_code(&bytes, "InvalidRequest") {
                self.observed.needs_checksum.store(true, Ordering::Relaxed);
            }
        }
        // Garbage collection would delete the chunks of the backups that it does not see.
        if is_listing && parts.status.is_success() && is_cut_short(&bytes) {
            let message = "the server has truncated a listing without a continuation token";
            return Err(failure(HttpErrorKind::Decode, message));
        }
        let body = Bytes::from(bytes);
        Ok((HttpResponse::from_parts(parts, body.clone().into()), body))
    }

    /// Waits for the response's headers, for as long as the uploads in progress may take.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let upload = Upload(request.body().content_length() as u64);
        UPLOADING.fetch_add(upload.0, Ordering::Relaxed);
        let mut response = std::pin::pin!(self.client.execute(request));
        // By then the other uploads of a batch have begun too.
        if let Ok(response) = timeout(SILENCE, &mut response).await {
            return response;
        }
        let shared = if upload.0 == 0 { 0 } else { UPLOADING.load(Ordering::Relaxed) };
        let patience = Duration::from_secs(shared / MIN_BYTES_PER_S);
        timeout(patience, response).await.map_err(|_| silent())?
    }
}

/// Reads the token for container credentials. Its file is replaced from time to time.
fn container_token() -> Result<Option<HeaderValue>, HttpError> {
    const TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN";
    let unusable = |why: String| failure(HttpErrorKind::Unknown, &why);
    let variable = |name: &str| std::env::var(name).ok().filter(|it| !it.trim().is_empty());
    let token = match variable(&format!("{TOKEN}_FILE")) {
        Some(path) => std::fs::read_to_string(path.trim())
            .map(Some)
            .map_err(|error| unusable(format!("cannot read {path}: {error}")))?,
        None => variable(TOKEN),
    };
    let header = token.map(|it| it.trim_start_matches('\u{feff}').trim().parse());
    header.transpose().map_err(|_| unusable(format!("{TOKEN} or its file has a control character")))
}

fn has_code(error: &[u8], code: &str) -> bool {
    String::from_utf8_lossy(error).contains(&format!("<Code>{code}</Code>"))
}

fn is_cut_short(listing: &[u8]) -> bool {
    let text = String::from_utf8_lossy(listing);
    let token = text.split_once("<NextContinuationToken>").map(|(_, rest)| rest);
    text.contains("<IsTruncated>true<") && token.is_none_or(|rest| rest.starts_with('<'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_listing_needs_a_token() {
        let token = |token: &str| format!("<NextContinuationToken>{token}</NextContinuationToken>");
        let listing = |is_truncated: bool, rest: &str| {
            is_cut_short(format!("<IsTruncated>{is_truncated}</IsTruncated>{rest}").as_bytes())
        };
        assert!(listing(true, "") && listing(true, &token("")));
        assert!(!listing(true, &token("a")) && !listing(false, ""));
    }
}
