//! Counts each request, and composes its entry of the access log.
//!
//! An entry has only the parts of a request that are listed here. Credentials travel in the query, in
//! other headers and in the body, and none of those is read. Those in a path are [masked].

use std::borrow::Cow;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use hyper::body::{Body, Frame};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::http::uri::Authority;
use hyper::{Method, Request, Response, Uri, Version};
use quorate_app_host::instances::traffic::AppTraffic;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::host::wall;
use serde::Serialize;
use tokio::time::Instant;

use crate::Shared;
use crate::headers::Sender;
use crate::masking::masked;
use crate::routes::Route;

/// Maximum length of each text from the client in an entry, in bytes.
const MAX_TEXT_BYTES: usize = 1_024;
/// The status in the log if the client has left before the response, as in nginx.
const CLIENT_LEFT: u16 = 499;

/// One request. It is logged when it is dropped, however it has ended.
pub(crate) struct Visit {
    traffic: Arc<AppTraffic>,
    began: Instant,
    /// `None` if the application has no access log.
    request: Option<Box<Requested>>,
    status: u16,
    bytes: u64,
    instance: Option<NodeId>,
    grpc_status: Option<u8>,
    error: Option<String>,
    is_complete: bool,
}

struct Requested {
    sequence: u64,
    client: IpAddr,
    method: Method,
    scheme: &'static str,
    authority: Authority,
    uri: Uri,
    version: Version,
    referer: Option<HeaderValue>,
    user_agent: Option<HeaderValue>,
}

/// A line of the log. `AccessDoc` in the control protocol reads it, and describes the fields.
#[derive(Serialize)]
struct Entry<'a> {
    time_ms: u64,
    sequence: u64,
    client: IpAddr,
    method: Cow<'a, str>,
    scheme: &'a str,
    host: Cow<'a, str>,
    path: Cow<'a, str>,
    protocol: &'a str,
    status: u16,
    bytes: u64,
    duration_us: u128,
    #[serde(skip_serializing_if = "Option::is_none")]
    referer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_agent: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    instance: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    grpc_status: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

impl Visit {
    pub(crate) fn begin<B>(
        shared: &Shared,
        route: &Route,
        request: &Request<B>,
        authority: &Authority,
        sender: &Sender,
    ) -> Visit {
        let requested = || Requested {
            sequence: shared.logged.fetch_add(1, Ordering::Relaxed) + 1,
            client: sender.chain[0],
            method: request.method().clone(),
            scheme: sender.scheme(),
            authority: authority.clone(),
            uri: request.uri().clone(),
            version: request.version(),
            referer: request.headers().get(header::REFERER).cloned(),
            user_agent: request.headers().get(header::USER_AGENT).cloned(),
        };
        let is_logged = route.has_access_log && shared.access_logs.is_some();
        Visit {
            traffic: Arc::clone(&route.traffic),
            began: Instant::now(),
            request: is_logged.then(|| Box::new(requested())),
            status: CLIENT_LEFT,
            bytes: 0,
            instance: None,
            grpc_status: None,
            error: None,
            // Nobody reads the body of such a response.
            is_complete: request.method() == Method::HEAD,
        }
    }

    pub(crate) fn on_error(&mut self, why: &impl Display) {
        self.error = Some(why.to_string());
    }

    pub(crate) fn on_response(&mut self, response: &Response<impl Body>, instance: Option<NodeId>) {
        self.status = response.status().as_u16();
        self.instance = instance;
        self.grpc_status = grpc_status(response.headers());
        self.is_complete |= response.body().is_end_stream();
        self.traffic.count(self.status, self.began.elapsed());
    }

    pub(crate) fn on_frame(
        &mut self,
        frame: Option<&Result<Frame<Bytes>, impl Display>>,
        is_last: bool,
    ) {
        self.is_complete |= is_last;
        match frame {
            Some(Ok(frame)) => {
                self.bytes += frame.data_ref().map_or(0, Bytes::len) as u64;
                self.grpc_status = frame.trailers_ref().and_then(grpc_status).or(self.grpc_status);
            }
            Some(Err(error)) => self.on_error(error),
            None => {}
        }
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        let Some(request) = &self.request else { return };
        let has_left =
            (!self.is_complete).then_some("the client has left before the end of the response");
        let path = masked(request.uri.path());
        self.traffic.log.push(&Entry {
            time_ms: wall().0,
            sequence: request.sequence,
            client: request.client,
            method: text(request.method.as_str().as_bytes()),
            scheme: request.scheme,
            host: text(request.authority.as_str().as_bytes()),
            path: text(path.as_bytes()),
            protocol: match request.version {
                Version::HTTP_10 => "HTTP/1.0",
                Version::HTTP_2 => "HTTP/2.0",
                _ => "HTTP/1.1",
            },
            status: self.status,
            bytes: self.bytes,
            duration_us: self.began.elapsed().as_micros(),
            referer: request.referer.as_ref().and_then(referer),
            user_agent: request.user_agent.as_ref().map(|it| text(it.as_bytes())),
            instance: self.instance.map(|node| node.short().to_string()),
            grpc_status: self.grpc_status,
            error: self.error.as_deref().or(has_left),
        });
    }
}

fn grpc_status(headers: &HeaderMap) -> Option<u8> {
    headers.get("grpc-status")?.to_str().ok()?.parse().ok()
}

fn text(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_TEXT_BYTES)])
}

/// Returns a URL without its user, its password, its query, its fragment and the tokens in its path.
fn referer(value: &HeaderValue) -> Option<String> {
    let url = Uri::try_from(value.as_bytes()).ok()?;
    let host = url.authority()?.as_str().rsplit('@').next()?;
    let whole = format!("{}://{host}{}", url.scheme_str()?, masked(url.path()));
    Some(text(whole.as_bytes()).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_referer_keeps_no_credentials() {
        let kept = |url| referer(&HeaderValue::from_static(url));
        assert_eq!(kept("https://ada:secret@a.test:8/b?token=1#2").unwrap(), "https://a.test:8/b");
        assert_eq!(kept("https://a.test#token").unwrap(), "https://a.test/");
        assert_eq!(kept("https://a.test/r/9f3c1e7a5b2d8046").unwrap(), "https://a.test/r/9f3c...");
        assert_eq!(kept("token"), None);
    }
}
