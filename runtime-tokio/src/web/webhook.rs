//! One request to a webhook. Its URL is a secret, so no error has any part of it, or of the response's body,
//! which may repeat it. A redirect is not followed, since it would take the message to another server.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use data_encoding::BASE64;
use hyper::client::conn::http1::handshake;
use hyper::header::{AUTHORIZATION, HOST, RETRY_AFTER, USER_AGENT};
use hyper::{Method, Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::http::{HttpError, connect};
use super::roots::RootsError;
use crate::task;

/// Why a webhook has not accepted a request.
#[derive(Debug, thiserror::Error)]
pub enum WebhookError {
    /// The URL cannot be used.
    #[error("the URL must begin with https:// and a host, and have no spaces")]
    Url,
    /// There is no connection.
    #[error("it cannot be reached: {0}")]
    Unreachable(io::ErrorKind),
    /// Its name has no address.
    #[error("its host name cannot be resolved, or there is no route to it")]
    Unresolved,
    /// The handshake has failed.
    #[error("its certificate is not trusted, or it does not speak TLS 1.3")]
    Tls,
    /// The trusted root certificates cannot be read.
    #[error(transparent)]
    Roots(RootsError),
    /// The connection has ended without a response.
    #[error("it has sent no HTTP response")]
    Broken,
    /// The time is up.
    #[error("it has not answered within {0:?}")]
    Silent(Duration),
    /// The response is no success.
    #[error("it has answered {status}")]
    Status {
        /// The response's status.
        status: StatusCode,
        /// Its `Retry-After`, or zero.
        delay: Duration,
    },
}

/// A webhook's URL. It cannot be printed.
pub struct Webhook(Uri);

impl std::fmt::Debug for Webhook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("[secret]")
    }
}

impl Webhook {
    /// Parses an `http` or `https` URL, which may have a login.
    pub fn parse(url: &[u8]) -> Result<Webhook, WebhookError> {
        let uri = Uri::try_from(url).map_err(|_| WebhookError::Url)?;
        let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
        let webhook = Webhook(uri);
        // A port that is out of range would count as the default one.
        let has_valid_port = webhook.0.port_u16().is_some() || webhook.server() == webhook.host();
        let is_valid = is_http && has_valid_port && !webhook.host().is_empty();
        is_valid.then_some(webhook).ok_or(WebhookError::Url)
    }

    /// Returns the host's name or address.
    #[must_use]
    pub fn host(&self) -> &str {
        self.0.host().unwrap_or_default()
    }

    /// Returns whether the URL would cross a network unencrypted.
    #[must_use]
    pub fn is_exposed(&self) -> bool {
        let address = self.host().trim_matches(['[', ']']).parse::<IpAddr>();
        let is_local = self.host() == "localhost" || address.is_ok_and(|it| it.is_loopback());
        self.0.scheme_str() != Some("https") && !is_local
    }

    /// Sends a POST with `body`, or a GET without one.
    pub async fn send(
        &self,
        headers: &[(&str, &str)],
        body: Option<String>,
        within: Duration,
    ) -> Result<(), WebhookError> {
        let path = match self.0.query() {
            Some(query) => format!("{}?{query}", self.0.path()),
            None => self.0.path().to_owned(),
        };
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let mut request = Request::builder().method(method).uri(path);
        request = request.header(HOST, self.server()).header(USER_AGENT, "quorate");
        if let Some((login, _)) = self.authority().rsplit_once('@') {
            let mut login = Vec::from_iter(percent_decode_str(login));
            login.extend((!login.contains(&b':')).then_some(b':'));
            request = request.header(AUTHORIZATION, format!("Basic {}", BASE64.encode(&login)));
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }

        let request = request.body(body.unwrap_or_default()).map_err(|_| WebhookError::Url)?;
        timeout(within, self.exchange(request)).await.map_err(|_| WebhookError::Silent(within))?
    }

    async fn exchange(&self, request: Request<String>) -> Result<(), WebhookError> {
        let stream = TokioIo::new(connect(&self.0).await.map_err(without_host)?);
        let (mut sender, connection) = handshake(stream).await.map_err(|_| WebhookError::Broken)?;
        let _connection = AbortOnDropHandle::new(task::spawn(async {
            // Its error also ends the request.
            let _ = connection.await;
        }));

        let response = sender.send_request(request).await.map_err(|_| WebhookError::Broken)?;
        if response.status().is_success() {
            return Ok(());
        }
        let delay = response.headers().get(RETRY_AFTER);
        let seconds = delay.and_then(|it| it.to_str().ok()?.parse::<u32>().ok()).unwrap_or(0);
        let delay = Duration::from_secs(seconds.into());
        Err(WebhookError::Status { status: response.status(), delay })
    }

    fn authority(&self) -> &str {
        self.0.authority().map_or("", |it| it.as_str())
    }

    /// Returns the host and the port.
    fn server(&self) -> &str {
        self.authority().rsplit('@').next().unwrap_or_default()
    }
}

/// Some services put the secret into the host name, and the errors of TLS quote that.
fn without_host(error: HttpError) -> WebhookError {
    match error {
        HttpError::Roots(error) => WebhookError::Roots(error),
        HttpError::Unreachable { error, .. } => match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => WebhookError::Tls,
            kind if error.raw_os_error().is_some() => WebhookError::Unreachable(kind),
            _ => WebhookError::Unresolved,
        },
        _ => WebhookError::Broken,
    }
}
