//! Named endpoints ("rooms"), which let several hosts in one process share one listener.
//!
//! A mirror runs a separate node and host for each store that it holds, but has only one address.
//! The side that opens a stream therefore names the endpoint in the stream's first frame. An empty
//! name selects the listening host, and is also what a node without endpoint support sends. In an
//! address the name follows a slash, as in `192.0.2.7:4470/ROOM`, so it works wherever addresses
//! are used: in introductions, contacts and tickets.
//!
//! The name is not sent in the TLS handshake (as SNI or ALPN), where any observer could see which
//! store a node holds. The hosts share the node's key, so the handshake does not need the name, and
//! all streams to one node share a connection.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_machine::sorted::SortedMap;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::debug;

use crate::net::closing::CloseReason;
use crate::net::frame::HEADER_BYTES;
use crate::net::link::Connected;
use crate::net::mux::{ConnectionInfo, Connections, IncomingStreams, MuxStream, Stream};
use crate::net::tasks::spawn;

/// Maximum length of an endpoint name, in bytes.
pub const MAX_NAME: usize = 64;
/// Capacity of each host's queue of inbound connections.
const QUEUE: usize = 16;
/// The key of the fallback endpoint. It is longer than [`MAX_NAME`], so no peer can name it.
const FALLBACK: &str = "the fallback for all endpoints that are not open when a peer asks for them";

/// The named endpoints of a process and its open connections. Clones share them.
pub struct Rooms<S> {
    pub(crate) doors: Endpoints<S>,
    pub(crate) lines: Connections,
    /// Whether this process dials addresses that may be its own, as it does to join.
    pub(crate) may_dial_itself: Arc<AtomicBool>,
    /// The number of connections that the listener has accepted.
    pub(crate) accepted: Arc<AtomicUsize>,
}

impl<S> Rooms<S> {
    /// Limits the total upload rate of all hosts that share the listener, in bytes per second.
    /// Urgent traffic goes first, and peers get equal shares. The limit applies to connections
    /// created from now on. Only the first call has an effect.
    pub fn limit_upload(&self, bytes_per_s: u64) {
        self.lines.limit_upload(bytes_per_s);
    }
}

/// The registry of endpoints, which maps each name to its host's queue of inbound connections.
pub(crate) struct Endpoints<S>(Arc<Mutex<SortedMap<String, mpsc::Sender<Connected<S>>>>>);

impl<S> Endpoints<S> {
    /// Registers the endpoint `name`. Its connections go to the returned receiver until that is
    /// dropped.
    pub(crate) fn open(&self, name: &str) -> mpsc::Receiver<Connected<S>> {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let mut rooms = self.lock();
        rooms.retain(|_, room| !room.is_closed());
        rooms.insert(name.to_owned(), sender);
        receiver
    }

    /// Delivers a connection to the endpoint `name`, which is empty for the listening host, or else
    /// to the [fallback](Self::open_fallback). Returns `false` if there is neither.
    pub(crate) async fn enter(&self, name: &str, mut connected: Connected<S>) -> bool {
        if self.lock().get(name).is_some_and(|room| !room.is_closed()) {
            return self.enter_only(name, connected).await;
        }
        name.clone_into(&mut connected.addr);
        self.enter_only(FALLBACK, connected).await
    }

    /// Registers the receiver of connections to endpoints that are not open, for which it can open
    /// them on demand. The `addr` of such a connection is the endpoint's name.
    pub(crate) fn open_fallback(&self) -> mpsc::Receiver<Connected<S>> {
        self.open(FALLBACK)
    }

    /// Delivers a connection to the endpoint `name`. Returns `false` if there is no such endpoint.
    pub(crate) async fn enter_only(&self, name: &str, connected: Connected<S>) -> bool {
        let room = self.lock().get(name).cloned();
        match room {
            Some(room) => room.send(connected).await.is_ok(),
            None => false,
        }
    }

    fn lock(&self) -> MutexGuard<'_, SortedMap<String, mpsc::Sender<Connected<S>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S> Clone for Rooms<S> {
    fn clone(&self) -> Self {
        Rooms {
            doors: self.doors.clone(),
            lines: self.lines.clone(),
            may_dial_itself: Arc::clone(&self.may_dial_itself),
            accepted: Arc::clone(&self.accepted),
        }
    }
}

impl<S> Clone for Endpoints<S> {
    fn clone(&self) -> Self {
        Endpoints(Arc::clone(&self.0))
    }
}

impl<S> Default for Rooms<S> {
    fn default() -> Self {
        Rooms {
            doors: Endpoints(Arc::default()),
            lines: Connections::default(),
            may_dial_itself: Arc::default(),
            accepted: Arc::default(),
        }
    }
}

impl<S> fmt::Debug for Rooms<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.doors.lock().keys()).finish()
    }
}

/// Splits an address into the network address and the endpoint name, which is usually empty.
#[must_use]
pub fn split(addr: &str) -> (&str, &str) {
    addr.split_once('/').unwrap_or((addr, ""))
}

/// Builds the first frame of a stream, which confirms it and names the endpoint.
pub(crate) fn greeting(addr: &str) -> Bytes {
    let (_, room) = split(addr);
    let mut frame = Vec::with_capacity(HEADER_BYTES + room.len());
    frame.extend_from_slice(&(room.len() as u32).to_le_bytes());
    frame.extend_from_slice(room.as_bytes());
    frame.into()
}

/// Routes the streams that the peer opens to their endpoints, until the connection closes.
pub(crate) async fn route_all<S>(
    endpoints: Endpoints<S>,
    mut opened: IncomingStreams,
    limit: Duration,
) where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    while let Some(stream) = opened.next().await {
        route_stream(endpoints.clone(), opened.ends().clone(), stream, limit);
    }
}

/// Spawns a task that reads a stream's first frame and routes the stream to that endpoint.
pub(crate) fn route_stream<S>(
    endpoints: Endpoints<S>,
    ends: ConnectionInfo,
    stream: MuxStream,
    limit: Duration,
) where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    spawn(async move {
        let mut stream = Stream::shared(stream);
        if let Ok(Ok(room)) = timeout(limit, read_endpoint_name(&mut stream)).await {
            let (peer, addr, at) = (ends.peer, ends.at.clone(), ends.at);
            let connected = Connected { peer, stream, addr, at, dialled: None };
            if !endpoints.enter(&room, connected).await {
                debug!(peer = %peer.short(), room, "received a stream for an unknown endpoint");
            }
        }
    });
}

/// Reads the first frame of a stream and returns the endpoint name.
pub(crate) async fn read_endpoint_name(
    stream: &mut (impl AsyncRead + Unpin),
) -> Result<String, CloseReason> {
    let peer_closed = |_| CloseReason::PeerClosed;
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await.map_err(peer_closed)?;
    let length = u32::from_le_bytes(header) as usize;
    if length > MAX_NAME {
        return Err(CloseReason::HandshakeFailed);
    }
    let mut room = vec![0; length];
    stream.read_exact(&mut room).await.map_err(peer_closed)?;
    String::from_utf8(room).map_err(|_| CloseReason::HandshakeFailed)
}
