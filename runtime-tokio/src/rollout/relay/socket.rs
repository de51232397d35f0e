//! A WebSocket connection to a Nostr relay, over TCP or TLS.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use rustls::ClientConfig;
use rustls::pki_types::{InvalidDnsNameError, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_tungstenite::tungstenite::http::{StatusCode, Uri};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message, Utf8Bytes};
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

use crate::net;

/// Total timeout for DNS resolution and the TCP, TLS and WebSocket handshakes.
const CONNECT_WAIT: Duration = Duration::from_secs(10);
/// Timeout for sending one message to a relay.
const SEND_WAIT: Duration = Duration::from_secs(10);
const GOODBYE_WAIT: Duration = Duration::from_millis(200);
/// Message size in bytes above which the connection is closed. It is larger than any valid event,
/// because anyone can store a large event at a relay, and such an event should merely be skipped.
const MAX_MESSAGE_BYTES: usize = 1024 * 1024;
const READ_BUFFER_BYTES: usize = 16 * 1024;

/// The parsed address of a relay.
#[derive(Clone, Debug)]
pub(super) struct Address {
    /// The URL as the operator wrote it.
    pub(super) url: Arc<str>,
    uri: Uri,
    host: String,
    port: u16,
    pub(super) secure: bool,
}

impl Address {
    /// Parses a relay URL.
    pub(super) fn parse(url: &str) -> Result<Address, &'static str> {
        let uri: Uri = url.parse().map_err(|_| "not a URL")?;
        let secure = match uri.scheme_str() {
            Some("ws") => false,
            Some("wss") => true,
            _ => return Err("expected ws:// or wss://"),
        };
        let authority = uri.authority().ok_or("the URL has no host")?;
        if authority.as_str().contains('@') {
            return Err("a relay URL must not contain a user name or password");
        }
        let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
        if host.is_empty() {
            return Err("the URL has no host");
        }
        let port = authority.port_u16().unwrap_or(if secure { 443 } else { 80 });
        Ok(Address { url: url.into(), uri, host, port, secure })
    }
}

/// Why there is no connection to a relay.
#[derive(Debug, thiserror::Error)]
pub(super) enum SocketError {
    #[error(transparent)]
    Connect(io::Error),
    #[error(transparent)]
    Name(#[from] InvalidDnsNameError),
    #[error("TLS: {0}")]
    Tls(io::Error),
    #[error("the relay did not answer in time")]
    Timeout,
    #[error("the relay answered HTTP {0} instead of opening a WebSocket")]
    Http(StatusCode),
    #[error(transparent)]
    WebSocket(Error),
    #[error("the relay closed the connection")]
    Closed,
    #[error("the relay closed the connection: {0}")]
    ClosedWith(Utf8Bytes),
    #[error("the relay has stopped reading")]
    NotReading,
    /// The reason for which the conversation has hung up.
    #[error("{0}")]
    HungUp(String),
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection to a relay.
pub(super) struct Socket(WebSocketStream<Pin<Box<dyn Stream>>>);

/// A message received on the WebSocket.
#[derive(Debug)]
pub(super) enum Received {
    /// A text message.
    Text(Utf8Bytes),
    /// A binary message.
    Binary,
    /// A ping, pong or other control frame.
    Alive,
}

/// Connects to a relay, with a timeout.
pub(super) async fn connect(
    address: Address,
    tls: Option<Arc<ClientConfig>>,
) -> Result<Socket, SocketError> {
    let connecting = timeout(CONNECT_WAIT, connect_unbounded(&address, tls));
    connecting.await.unwrap_or(Err(SocketError::Timeout))
}

async fn connect_unbounded(
    address: &Address,
    tls: Option<Arc<ClientConfig>>,
) -> Result<Socket, SocketError> {
    let Address { uri, host, port, secure, .. } = address;
    let tcp = net::connect((host.as_str(), *port)).await.map_err(SocketError::Connect)?;
    let _ = tcp.set_nodelay(true);
    let stream: Pin<Box<dyn Stream>> = if *secure {
        let config = tls.expect("the pool loads root certificates if any relay uses TLS");
        let name = ServerName::try_from(host.clone())?;
        let connected = TlsConnector::from(config).connect(name, tcp).await;
        Box::pin(connected.map_err(SocketError::Tls)?)
    } else {
        Box::pin(tcp)
    };
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .max_message_size(Some(MAX_MESSAGE_BYTES))
        .max_frame_size(Some(MAX_MESSAGE_BYTES));
    let (socket, _) = client_async_with_config(uri, stream, Some(config)).await?;
    Ok(Socket(socket))
}

impl Socket {
    /// Returns the next message. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Received, SocketError> {
        match self.0.next().await {
            Some(Ok(Message::Text(text))) => Ok(Received::Text(text)),
            Some(Ok(Message::Binary(_))) => Ok(Received::Binary),
            Some(Ok(Message::Close(Some(frame)))) if !frame.reason.is_empty() => {
                Err(SocketError::ClosedWith(frame.reason))
            }
            Some(Ok(Message::Close(_))) | None => Err(SocketError::Closed),
            Some(Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_))) => {
                Ok(Received::Alive)
            }
            Some(Err(error)) => Err(error.into()),
        }
    }

    pub(super) async fn send(&mut self, text: String) -> Result<(), SocketError> {
        self.write(Message::text(text)).await
    }

    pub(super) async fn ping(&mut self) -> Result<(), SocketError> {
        self.write(Message::Ping(bytes::Bytes::new())).await
    }

    /// Sends a close frame if that is possible quickly, without waiting for the relay's.
    pub(super) async fn close(mut self) {
        let _ = timeout(GOODBYE_WAIT, self.0.send(Message::Close(None))).await;
    }

    async fn write(&mut self, message: Message) -> Result<(), SocketError> {
        match timeout(SEND_WAIT, self.0.send(message)).await {
            Ok(sent) => Ok(sent?),
            Err(_) => Err(SocketError::NotReading),
        }
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Socket").finish_non_exhaustive()
    }
}

impl From<Error> for SocketError {
    fn from(error: Error) -> SocketError {
        match error {
            Error::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => SocketError::Closed,
            Error::Http(response) => SocketError::Http(response.status()),
            other => SocketError::WebSocket(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_of_relays_are_those_of_websockets() {
        let at = |url: &str| Address::parse(url).map(|it| (it.host, it.port, it.secure));
        assert_eq!(at("ws://127.0.0.1:7000/x"), Ok(("127.0.0.1".into(), 7000, false)));
        assert_eq!(at("wss://relay.example"), Ok(("relay.example".into(), 443, true)));
        assert_eq!(at("ws://[::1]"), Ok(("::1".into(), 80, false)));
        for url in [
            "",
            "relay.example",
            "https://a.example",
            "ws://",
            "wss:///x",
            "ws://a b",
            "/x",
            "ws://u:p@a.example",
        ] {
            assert!(at(url).is_err(), "{url}");
        }
    }
}
