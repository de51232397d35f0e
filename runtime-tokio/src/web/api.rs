//! Requests to a JSON API that takes a bearer token. A redirect is not followed, since it would take the token
//! to another server.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use hyper::body::Body;
use hyper::client::conn::http1::handshake;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Method, Request, Uri};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::http::{HttpError, connect, parse};
use super::webhook::Webhook;
use crate::task;

/// The time after which a request fails.
const TIMEOUT: Duration = Duration::from_secs(15);
const MAX_BODY_BYTES: usize = 8 << 20;

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// The URL cannot be used.
    #[error("the API's URL must begin with https:// and a host, and have no login or query")]
    Url,
    /// The token cannot be sent.
    #[error("the token must be one word of printable ASCII characters")]
    Token,
    /// There is no connection.
    #[error(transparent)]
    Unreachable(#[from] HttpError),
    /// The connection has ended early.
    #[error("it has sent no complete HTTP response")]
    Broken(#[from] hyper::Error),
    /// The time is up.
    #[error("it has not answered within {TIMEOUT:?}")]
    Silent,
    /// The response is too long.
    #[error("its answer has more than {MAX_BODY_BYTES} bytes")]
    TooLong,
}

/// An API's address and token. It cannot be printed.
pub struct JsonApi {
    base: Uri,
    authorization: String,
}

impl std::fmt::Debug for JsonApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("JsonApi").field(&self.base).finish_non_exhaustive()
    }
}

impl JsonApi {
    /// Accepts `http://` only on loopback.
    pub fn new(url: &str, token: &str) -> Result<JsonApi, ApiError> {
        let is_safe = Webhook::parse(url.as_bytes()).is_ok_and(|it| !it.is_exposed());
        let base = parse(url).ok().filter(|it| is_safe && it.query().is_none());
        if token.is_empty() || !token.bytes().all(|it| it.is_ascii_graphic()) {
            return Err(ApiError::Token);
        }
        Ok(JsonApi { base: base.ok_or(ApiError::Url)?, authorization: format!("Bearer {token}") })
    }

    /// Sends a POST with `body`, or a GET without one. Returns the response's status and body.
    pub async fn send(&self, path: &str, body: Option<String>) -> Result<(u16, Vec<u8>), ApiError> {
        let request = Request::builder()
            .method(if body.is_some() { Method::POST } else { Method::GET })
            .uri(format!("{}{path}", self.base.path().trim_end_matches('/')))
            .header(HOST, self.base.authority().map_or("", |it| it.as_str()))
            .header(USER_AGENT, "quorate")
            .header(AUTHORIZATION, &self.authorization)
            .header(CONTENT_TYPE, "application/json");
        let request = request.body(body.unwrap_or_default()).map_err(|_| ApiError::Url)?;
        timeout(TIMEOUT, self.exchange(request)).await.map_err(|_| ApiError::Silent)?
    }

    async fn exchange(&self, request: Request<String>) -> Result<(u16, Vec<u8>), ApiError> {
        let (mut sender, connection) = handshake(TokioIo::new(connect(&self.base).await?)).await?;
        let _connection = AbortOnDropHandle::new(task::spawn(async {
            // Its error also ends the request.
            let _ = connection.await;
        }));

        let (head, mut body) = sender.send_request(request).await?.into_parts();
        let mut bytes = Vec::new();
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
            if bytes.len() > MAX_BODY_BYTES {
                return Err(ApiError::TooLong);
            }
        }
        Ok((head.status.as_u16(), bytes))
    }
}
