//! Byte streams between nodes, separate from their links, for large transfers that must not delay
//! messages.
//!
//! Each stream goes to a [named endpoint](crate::net::shared_listener) of the other node. It uses the connection
//! between the two nodes, and is encrypted and authenticated like a link.

use std::io;
use std::sync::atomic::Ordering;

use quorate_machine::NodeId;
use quorate_mesh::dial::Target;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use crate::net::closing::CloseReason;
use crate::net::connect::dial;
use crate::net::dial::Dialler;
use crate::net::link::{Connected, DialFailure};
use crate::net::shared_listener::{Rooms, greeting};
use crate::net::tls::{Identity, TlsError};
use crate::net::{HANDSHAKE_TIMEOUT, IDLE_TIMEOUT, KEEPALIVE};
use crate::net::{Liveness, TokioNet};

/// A byte stream to an authenticated node.
pub type Stream = crate::net::mux::Stream<TcpStream>;

/// Opens outbound streams and accepts inbound ones.
#[derive(Clone, Debug)]
pub struct Streams {
    identity: Identity,
    rooms: Rooms<TcpStream>,
}

/// The inbound streams of one endpoint.
pub struct Incoming(mpsc::Receiver<Connected<TcpStream>>);

impl Streams {
    /// Creates the stream interface of the node with this key and these endpoints.
    #[must_use]
    pub fn new(identity: Identity, rooms: Rooms<TcpStream>) -> Streams {
        Streams { identity, rooms }
    }

    /// Opens a stream to `peer` at `address`, which must name an endpoint.
    ///
    /// # Errors
    ///
    /// Fails if the address is unreachable, or if a different node answers there.
    pub async fn open(&self, address: &str, peer: NodeId) -> io::Result<Stream> {
        let dialled = self.dial(address, Some(peer)).await;
        let mut stream = dialled.map_err(|refused| io::Error::other(refused.error))?.stream;
        stream.write_all(&greeting(address)).await?;
        Ok(stream)
    }

    /// Opens a stream to whichever node is at `address`. Returns `None` if that is this node.
    ///
    /// # Errors
    ///
    /// The address cannot be reached.
    pub async fn open_any(&self, address: &str) -> io::Result<Option<(NodeId, Stream)>> {
        self.rooms.may_dial_itself.store(true, Ordering::Relaxed);
        match self.dial(address, None).await {
            Ok(Connected { peer, mut stream, .. }) => {
                stream.write_all(&greeting(address)).await?;
                Ok(Some((peer, stream)))
            }
            Err(refused) if refused.reason == CloseReason::SelfConnection => Ok(None),
            Err(refused) => Err(io::Error::other(refused.error)),
        }
    }

    /// Like [`identify`]. Also returns whether the answer may have been this process's own, because its
    /// listener has accepted a connection meanwhile.
    pub async fn identify_other(&self, address: &str) -> Option<(NodeId, bool)> {
        let before = self.rooms.accepted.load(Ordering::SeqCst);
        let node = identify(address).await?;
        Some((node, self.rooms.accepted.load(Ordering::SeqCst) != before))
    }

    /// Cuts the whole process off from its peers, or reconnects it. For failure drills. Peers that
    /// predate shared connections are not affected.
    pub fn isolate(&self, isolated: bool) {
        self.rooms.lines.isolate(isolated);
    }

    async fn dial(
        &self,
        address: &str,
        expected: Option<NodeId>,
    ) -> Result<Connected<TcpStream>, DialFailure> {
        let dialler = Dialler {
            net: TokioNet,
            identity: self.identity.clone(),
            rooms: self.rooms.clone(),
            limit: HANDSHAKE_TIMEOUT,
            pulse: Liveness { keepalive: KEEPALIVE, idle: IDLE_TIMEOUT },
        };
        dial(&dialler, Target { addr: address.to_owned(), expected }).await
    }

    /// Accepts streams for the endpoint `room` until the returned value is dropped.
    #[must_use]
    pub fn listen(&self, room: &str) -> Incoming {
        Incoming(self.rooms.doors.open(room))
    }
}

/// Returns the node that answers at `address`, without opening a connection to it. The caller applies
/// the timeout.
pub async fn identify(address: &str) -> Option<NodeId> {
    let anonymous = Identity::from_seed(&[0; 32]).ok()?;
    let stream = TcpStream::connect(address).await.ok()?;
    // No node has the expected key, so the handshake ends once the peer has named itself.
    match anonymous.dial(stream, Some(anonymous.id())).await {
        Err(TlsError::WrongPeer { found, .. }) => Some(found),
        _ => None,
    }
}

impl Incoming {
    /// Returns the next inbound stream and its peer. Cancel safe.
    pub async fn next(&mut self) -> Option<(NodeId, Stream)> {
        self.0.recv().await.map(|connected| (connected.peer, connected.stream))
    }
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Incoming")
    }
}
