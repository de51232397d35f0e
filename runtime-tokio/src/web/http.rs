//! Downloads an artifact with hyper: a single streaming GET over HTTP/1.1, with or without TLS.
//!
//! A limited number of redirects are followed, but never from `https` to `http`. This module does
//! not verify the body; the caller hashes it.

use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Body;
use hyper::client::conn::http1::handshake;
use hyper::header::{ACCEPT_ENCODING, HOST, HeaderValue, LOCATION, USER_AGENT};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use iri_string::types::{UriAbsoluteString, UriReferenceStr};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use super::roots;
use crate::net;
use crate::task;

/// Maximum number of consecutive redirects.
const MAX_REDIRECTS: usize = 5;
/// The ASCII characters that a URL cannot contain after its host.
const NOT_IN_URL: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'[')
    .add(b'\\')
    .add(b']')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');
/// Time without data from the server after which a request fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a download failed or was incomplete. Its URLs have neither a login nor a query.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The URL is invalid or unsupported.
    #[error("`{0}` is not a supported URL: it needs http:// or https:// and a host, and no login")]
    Url(String),
    /// A redirect from `https` to `http`.
    #[error("redirected from https to `{0}`, which anybody on the way could change")]
    Downgrade(String),
    /// Too many redirects.
    #[error("redirected more than {MAX_REDIRECTS} times")]
    Redirects,
    /// The response status was not 200.
    #[error("{url} answered {status}")]
    Status {
        /// The requested URL.
        url: String,
        /// The response status.
        status: StatusCode,
    },
    /// The server is unreachable, or failed TLS verification.
    #[error("cannot reach {host}: {error}")]
    Unreachable {
        /// Host and port.
        host: String,
        /// The error from the operating system or from TLS.
        error: io::Error,
    },
    /// The connection failed.
    #[error("{url}: {}", cause(error))]
    Broken {
        /// The requested URL.
        url: String,
        /// The underlying error.
        error: hyper::Error,
    },
    /// The server sent no data within the timeout, before or during its response.
    #[error("{0} said nothing for {IDLE_TIMEOUT:?}")]
    Silent(String),
    /// The trusted root certificates cannot be read.
    #[error(transparent)]
    Roots(#[from] roots::RootsError),
}

/// Appends the underlying error, because hyper's message names only the step that failed.
fn cause(error: &hyper::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |source| format!("{error}: {source}"))
}

/// Returns a URL for messages, without its login and its query, which often hold secrets.
fn shown(url: &(impl ToString + ?Sized)) -> String {
    let url = url.to_string();
    let url = url.split(['?', '#']).next().unwrap_or_default();
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    match authority.rsplit_once('@') {
        Some((_, host)) => format!("{scheme}…@{host}{path}"),
        None => url.to_owned(),
    }
}

/// Sends a GET request for `url` and passes the body to `on_chunk` in chunks, until it ends or `on_chunk`
/// fails.
pub(crate) async fn get<E: From<HttpError>>(
    url: &str,
    mut on_chunk: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let mut uri = parse(url)?;
    for _ in 0..=MAX_REDIRECTS {
        let timed_out = |_| HttpError::Silent(shown(&uri));
        let (response, _connection) =
            timeout(IDLE_TIMEOUT, send_get(&uri)).await.map_err(timed_out)??;
        if let Some(next) = redirect(&uri, &response)? {
            uri = next;
            continue;
        }
        if response.status() != StatusCode::OK {
            return Err(HttpError::Status { url: shown(&uri), status: response.status() }.into());
        }
        let mut body = response.into_body();
        loop {
            let frame =
                timeout(IDLE_TIMEOUT, poll_fn(|cx| Pin::new(&mut body).poll_frame(cx))).await;
            let Some(frame) = frame.map_err(timed_out)? else { return Ok(()) };
            let frame = frame.map_err(|error| broken(&uri, error))?;
            if let Some(chunk) = frame.data_ref() {
                on_chunk(chunk)?;
            }
        }
    }
    Err(HttpError::Redirects.into())
}

/// Parses `url` and checks that it is supported.
pub(crate) fn parse(url: &str) -> Result<Uri, HttpError> {
    let invalid = || HttpError::Url(shown(url));
    let uri: Uri = url.parse().map_err(|_| invalid())?;
    let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
    let plain = uri.authority().is_some_and(|authority| !authority.as_str().contains('@'));
    if is_http && plain { Ok(uri) } else { Err(invalid()) }
}

/// Returns the redirect target of the response to a request for `from`, if it is a redirect.
fn redirect<B>(from: &Uri, response: &Response<B>) -> Result<Option<Uri>, HttpError> {
    if !matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308) {
        return Ok(None);
    }
    let Some(location) = response.headers().get(LOCATION) else { return Ok(None) };
    let to = escape(location.as_bytes());
    let to = parse(&resolve(from, &to).ok_or_else(|| HttpError::Url(shown(&to)))?)?;
    if from.scheme_str() == Some("https") && to.scheme_str() != Some("https") {
        return Err(HttpError::Downgrade(shown(&to)));
    }
    Ok(Some(to))
}

/// Servers send paths and queries with spaces, brackets and UTF-8, and browsers and curl follow them.
fn escape(url: &[u8]) -> String {
    let is_delimiter = |byte: &u8| b"/?#".contains(byte);
    // Brackets in the host enclose an IPv6 address.
    let host_at = url.iter().position(is_delimiter).filter(|at| url[*at..].starts_with(b"//"));
    let path_at = host_at
        .map_or(0, |at| at + 2 + url[at + 2..].iter().take_while(|it| !is_delimiter(it)).count());
    let (origin, rest) = url.split_at(path_at);
    format!("{}{}", percent_encode(origin, CONTROLS), percent_encode(rest, NOT_IN_URL))
}

/// Resolves the reference `to` against the URL `from` (RFC 9110, 10.2.2).
fn resolve(from: &Uri, to: &str) -> Option<String> {
    let from = UriAbsoluteString::try_from(escape(from.to_string().as_bytes())).ok()?;
    let to = UriReferenceStr::new(to).ok().filter(|to| !to.as_str().is_empty())?;
    Some(to.resolve_against(&from).to_string())
}

/// Sends the request. Returns the response head, and the task of the connection that carries the
/// body.
async fn send_get(
    uri: &Uri,
) -> Result<(Response<hyper::body::Incoming>, AbortOnDropHandle<()>), HttpError> {
    let stream = TokioIo::new(connect(uri).await?);
    let (mut sender, connection) =
        handshake::<_, String>(stream).await.map_err(|error| broken(uri, error))?;
    let connection = AbortOnDropHandle::new(task::spawn(async {
        // A connection error also reaches the caller that is waiting for the response.
        let _ = connection.await;
    }));
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let mut request = Request::new(String::new());
    *request.uri_mut() = path.parse().map_err(|_| HttpError::Url(shown(uri)))?;
    let host = uri.authority().map_or("", |authority| authority.as_str());
    let host = HeaderValue::from_str(host).map_err(|_| HttpError::Url(shown(uri)))?;
    request.headers_mut().insert(HOST, host);
    request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("quorate"));
    // The signed hash covers the file's own bytes, so request no content encoding.
    request.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    let response = sender.send_request(request).await.map_err(|error| broken(uri, error))?;
    Ok((response, connection))
}

fn broken(uri: &Uri, error: hyper::Error) -> HttpError {
    HttpError::Broken { url: shown(uri), error }
}

pub(super) async fn connect(uri: &Uri) -> Result<Box<dyn HttpStream>, HttpError> {
    let tls = uri.scheme_str() == Some("https");
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = uri.port_u16().unwrap_or(if tls { 443 } else { 80 });
    let unreachable = |error| HttpError::Unreachable { host: format!("{host}:{port}"), error };
    let stream = net::connect((host, port)).await.map_err(unreachable)?;
    if !tls {
        return Ok(Box::new(stream));
    }
    let name = ServerName::try_from(host.to_owned());
    let name = name.map_err(|error| unreachable(io::Error::other(error)))?;
    let config: Arc<ClientConfig> = roots::client_config()?;
    let stream = TlsConnector::from(config).connect(name, stream).await.map_err(unreachable)?;
    Ok(Box::new(stream))
}

pub(super) trait HttpStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> HttpStream for S {}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a server that sends the next of `responses` on each connection. Returns its address.
    async fn server(responses: Vec<String>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            for response in responses {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap());
                }
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        addr
    }

    async fn download(url: &str) -> Result<Vec<u8>, HttpError> {
        let mut all = Vec::new();
        get(url, |chunk| {
            all.extend_from_slice(chunk);
            Ok(())
        })
        .await
        .map(|()| all)
    }

    const HELLO: &str = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";

    #[tokio::test]
    async fn a_body_is_received_with_every_framing() {
        let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n\
                       2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n";
        let closed = "HTTP/1.0 200 OK\r\n\r\nhello";
        for response in [HELLO, chunked, closed] {
            let addr = server(vec![response.to_owned()]).await;
            assert_eq!(download(&format!("http://{addr}/app")).await.unwrap(), b"hello");
        }
        let addr = server(vec!["HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhello".into()]).await;
        let truncated = download(&format!("http://{addr}")).await.unwrap_err();
        assert!(matches!(truncated, HttpError::Broken { .. }));
        assert!(truncated.to_string().contains("end of file"), "{truncated}");
    }

    /// Time is paused, and advances only to the next timer.
    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_server_times_out() {
        for half in ["", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhel"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}/", listener.local_addr().unwrap());
            let stall = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.write_all(half.as_bytes()).await.unwrap();
                std::future::pending::<()>().await;
            };
            tokio::select! {
                result = download(&url) => assert!(matches!(result, Err(HttpError::Silent(_)))),
                () = stall => {}
            }
        }
    }

    #[tokio::test]
    async fn redirects_are_followed_a_few_times() {
        let to = |location: &str| format!("HTTP/1.1 302 Found\r\nLocation: {location}\r\n\r\n");
        for location in ["/b?c=d", "/My App.tar", "/größe", "/a[1]?b[]=2"] {
            let addr = server(vec![to(location), HELLO.to_owned()]).await;
            assert_eq!(download(&format!("http://{addr}/a?b[]={{}}")).await.unwrap(), b"hello");
        }
        assert_eq!(escape(b"http://[::1]:80/a[1]"), "http://[::1]:80/a%5B1%5D");
        let addr = server(vec![to("/a"); MAX_REDIRECTS + 1]).await;
        assert!(matches!(download(&format!("http://{addr}/a")).await, Err(HttpError::Redirects)));
        let from: Uri = "https://a.example/v1/app/x?y".parse().unwrap();
        for (to, location) in [
            ("z", "https://a.example/v1/app/z"),
            ("../files/z?q=1", "https://a.example/v1/files/z?q=1"),
            ("/z", "https://a.example/z"),
            ("?q", "https://a.example/v1/app/x?q"),
            ("//b.example/z", "https://b.example/z"),
            ("http://c.example", "http://c.example"),
        ] {
            assert_eq!(resolve(&from, to).as_deref(), Some(location));
        }
        assert_eq!(resolve(&from, ""), None);
        let secure: Uri = "https://a.example/x".parse().unwrap();
        let mut response = Response::new(());
        *response.status_mut() = StatusCode::FOUND;
        response.headers_mut().insert(LOCATION, HeaderValue::from_static("http://a.example/x"));
        assert!(matches!(redirect(&secure, &response), Err(HttpError::Downgrade(_))));
    }

    #[tokio::test]
    async fn other_responses_give_descriptive_errors() {
        let addr = server(vec!["HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n".into()]).await;
        let missing = download(&format!("http://{addr}/app?sig=s3cret")).await.unwrap_err();
        assert_eq!(missing.to_string(), format!("http://{addr}/app answered 404 Not Found"));
        let login = parse("http://user:s3cret@a.example/app@1").unwrap_err().to_string();
        assert!(login.starts_with("`http://…@a.example/app@1` is not"), "{login}");
        let addr = server(vec!["what?\r\n\r\n".into()]).await;
        assert!(matches!(download(&format!("http://{addr}")).await, Err(HttpError::Broken { .. })));
        for url in ["ftp://a.example", "http://", "http://user:pass@a.example/", "app"] {
            assert!(matches!(download(url).await, Err(HttpError::Url(_))), "{url}");
        }
        let dead_addr = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let unreachable = download(&format!("http://{dead_addr}/")).await;
        assert!(matches!(unreachable, Err(HttpError::Unreachable { .. })));
    }
}
