//! The exporter's HTTP client.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use prost::Message;
use reqwest::redirect::Policy;
use reqwest::{Certificate, Identity};
use tokio::runtime::Handle;

use crate::config::Config;

/// Maximum size of a collector's response that is read, in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// Maximum length of a collector's message that is quoted, in characters.
const MAX_MESSAGE_CHARS: usize = 200;
/// The longest `Retry-After` that is honoured.
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// Why the client cannot be created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, std::io::Error),
    #[error("{0} contains no PEM certificate")]
    NoCertificate(PathBuf),
    #[error("cannot use the client certificate and key: {}", root_cause(.0))]
    Identity(reqwest::Error),
    #[error("{}", root_cause(.0))]
    Build(reqwest::Error),
}

/// Sends requests on the node's runtime, since the batch processor's thread has none.
#[derive(Debug)]
pub(crate) struct Client {
    client: reqwest::Client,
    runtime: Handle,
    outcome: Arc<Mutex<Outcome>>,
    /// The end of the collector's `Retry-After`. The exporter applies it only to one batch.
    paused_until: Mutex<Option<Instant>>,
}

/// What the OTLP exporter does not pass on about the latest request.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// The reason why it failed, in whole or in part.
    pub(crate) cause: Option<String>,
    /// The number of spans that the collector has rejected, although the request succeeded.
    pub(crate) rejected: u64,
}

/// OTLP's `ExportTraceServiceResponse`.
#[derive(Message)]
struct ExportResponse {
    #[prost(message, optional, tag = 1)]
    partial_success: Option<PartialSuccess>,
}

#[derive(Message)]
struct PartialSuccess {
    #[prost(uint64, tag = 1)]
    rejected_spans: u64,
    #[prost(string, tag = 2)]
    error_message: String,
}

impl Outcome {
    fn of_success(body: &[u8]) -> Outcome {
        let partial = ExportResponse::decode(body).ok().and_then(|it| it.partial_success);
        let Some(partial) = partial.filter(|it| it.rejected_spans > 0) else {
            return Outcome::default();
        };
        let message: String =
            partial.error_message.escape_debug().take(MAX_MESSAGE_CHARS).collect();
        let cause = Some(format!("the collector rejected spans: {message}"));
        Outcome { cause, rejected: partial.rejected_spans }
    }

    fn failed(cause: String) -> Outcome {
        Outcome { cause: Some(cause), rejected: 0 }
    }
}

impl Client {
    pub(crate) fn new(
        config: &Config,
        outcome: Arc<Mutex<Outcome>>,
    ) -> Result<Client, ClientError> {
        // This fails only if a provider is already installed.
        let _ = quorate_runtime_tokio::net::tls::crypto_provider().install_default();
        // A redirect could take the headers, which hold credentials, to another host.
        let mut builder = reqwest::Client::builder()
            .timeout(config.timeout)
            .redirect(Policy::none())
            .default_headers(config.headers.clone());
        if let Some(path) = &config.certificate {
            let roots = Certificate::from_pem_bundle(&read(path)?).unwrap_or_default();
            if roots.is_empty() {
                return Err(ClientError::NoCertificate(path.clone()));
            }
            builder = builder.tls_certs_only(roots);
        } else if config.endpoint.scheme() == "http" {
            // The system need not have any certificate authorities.
            builder = builder.tls_certs_only([]);
        }
        if let Some((certificate, key)) = &config.identity {
            let pem = [read(certificate)?, read(key)?].join(&b'\n');
            let identity = Identity::from_pem(&pem).map_err(ClientError::Identity)?;
            builder = builder.identity(identity);
        }
        let client = builder.build().map_err(ClientError::Build)?;
        Ok(Client { client, runtime: Handle::current(), outcome, paused_until: Mutex::default() })
    }
}

#[async_trait::async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let paused_until = || self.paused_until.lock().unwrap_or_else(PoisonError::into_inner);
        let is_paused = paused_until().is_some_and(|until| Instant::now() < until);
        let result = if is_paused {
            Err("the collector has asked for a pause".to_owned())
        } else {
            let result = self.runtime.spawn(send(self.client.clone(), request)).await?;
            *paused_until() = result.as_ref().ok().and_then(pause).map(|it| Instant::now() + it);
            // Without the URL, which may contain credentials.
            result.map_err(|error| root_cause(&error.without_url()))
        };
        *self.outcome.lock().unwrap_or_else(PoisonError::into_inner) = match &result {
            Ok(response) if response.status().is_success() => Outcome::of_success(response.body()),
            Ok(response) => {
                Outcome::failed(format!("the collector answered {}", response.status()))
            }
            Err(cause) => Outcome::failed(cause.clone()),
        };
        Ok(result?)
    }
}

/// Returns the pause that a throttling collector asks for, if it is given in seconds.
fn pause(response: &Response<Bytes>) -> Option<Duration> {
    let is_throttled = matches!(response.status().as_u16(), 429 | 503);
    let seconds = response.headers().get("retry-after")?.to_str().ok()?.parse().ok()?;
    is_throttled.then(|| Duration::from_secs(seconds).min(MAX_PAUSE))
}

async fn send(
    client: reqwest::Client,
    request: Request<Bytes>,
) -> reqwest::Result<Response<Bytes>> {
    let (parts, body) = request.into_parts();
    let request = client.post(parts.uri.to_string()).headers(parts.headers).body(body);
    let (mut answer, mut body) = (request.send().await?, Vec::new());
    while body.len() < MAX_RESPONSE_BYTES
        && let Some(chunk) = answer.chunk().await?
    {
        body.extend_from_slice(&chunk);
    }
    let mut response = Response::new(body.into());
    (*response.status_mut(), *response.headers_mut()) = (answer.status(), answer.headers().clone());
    Ok(response)
}

fn read(path: &Path) -> Result<Vec<u8>, ClientError> {
    std::fs::read(path).map_err(|error| ClientError::Read(path.to_owned(), error))
}

fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
