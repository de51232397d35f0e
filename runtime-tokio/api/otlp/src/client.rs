//! The exporter's HTTP client.

use std::error::Error;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use reqwest::redirect::Policy;
use reqwest::{Certificate, Identity};
use tokio::runtime::Handle;

use crate::config::Config;

/// Maximum size of a collector's response that is read, in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// Sends requests on the node's runtime, since the batch processor's thread has none.
#[derive(Debug)]
pub(crate) struct Client {
    client: reqwest::Client,
    runtime: Handle,
    /// The reason why the latest request failed.
    cause: Arc<Mutex<Option<String>>>,
}

impl Client {
    pub(crate) fn new(
        config: &Config,
        cause: Arc<Mutex<Option<String>>>,
    ) -> Result<Client, String> {
        // This fails only if a provider is already installed.
        let _ = rustls::crypto::ring::default_provider().install_default();
        // A redirect could take the headers, which hold credentials, to another host.
        let mut builder =
            reqwest::Client::builder().timeout(config.timeout).redirect(Policy::none());
        if let Some(path) = &config.certificate {
            let roots = Certificate::from_pem_bundle(&read(path)?).unwrap_or_default();
            if roots.is_empty() {
                return Err(format!("{} contains no PEM certificate", path.display()));
            }
            builder = builder.tls_certs_only(roots);
        } else if config.endpoint.scheme() == "http" {
            // The system need not have any certificate authorities.
            builder = builder.tls_certs_only([]);
        }
        if let Some((certificate, key)) = &config.identity {
            let pem = [read(certificate)?, read(key)?].join(&b'\n');
            let identity = Identity::from_pem(&pem).map_err(|error| {
                format!("cannot use the client certificate and key: {}", root_cause(&error))
            })?;
            builder = builder.identity(identity);
        }
        let client = builder.build().map_err(|error| root_cause(&error))?;
        Ok(Client { client, runtime: Handle::current(), cause })
    }
}

#[async_trait::async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let result = self.runtime.spawn(send(self.client.clone(), request)).await?;
        // Without the URL, which may contain credentials.
        let result = result.map_err(|error| root_cause(&error.without_url()));
        *self.cause.lock().unwrap_or_else(PoisonError::into_inner) = match &result {
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(format!("the collector answered {}", response.status())),
            Err(cause) => Some(cause.clone()),
        };
        Ok(result?)
    }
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

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
