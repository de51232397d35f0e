//! Connects to a single address and authenticates the node there.

use std::io;
use std::time::Duration;

use quorate_machine::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsStream;
use tracing::debug;

use crate::net::closing::CloseReason;
use crate::net::shared_listener::Rooms;
use crate::net::tls::{Identity, TlsError};
use crate::net::{Liveness, Net};

/// Why a dial to one address failed: the close reason and a message.
type Failure = (CloseReason, String);

/// Everything needed to dial, other than the address.
#[derive(Debug)]
pub(crate) struct Dialler<N: Net> {
    pub(crate) net: N,
    pub(crate) identity: Identity,
    pub(crate) rooms: Rooms<N::Stream>,
    pub(crate) limit: Duration,
    pub(crate) pulse: Liveness,
}

/// Connects to one address and authenticates the peer.
pub(crate) async fn reach<N: Net>(
    net: &N,
    identity: &Identity,
    at: String,
    expected: Option<NodeId>,
) -> Result<(String, NodeId, TlsStream<N::Stream>), Failure> {
    let stream = net.connect(&at).await.map_err(unreachable)?;
    tls_handshake(identity, at, stream, expected).await
}

/// Performs the TLS handshake on a new outbound stream and identifies the peer.
pub(crate) async fn tls_handshake<S: AsyncRead + AsyncWrite + Unpin>(
    identity: &Identity,
    at: String,
    stream: S,
    expected: Option<NodeId>,
) -> Result<(String, NodeId, TlsStream<S>), Failure> {
    let shaken = identity.dial_shared(stream, expected).await;
    let (peer, stream) =
        shaken.map_err(|error| (refusal(&at, identity.id(), &error), error.to_string()))?;
    if peer == identity.id() {
        return Err((
            CloseReason::SelfConnection,
            "the peer at this address has this node's own key".to_owned(),
        ));
    }
    Ok((at, peer, stream))
}

pub(crate) fn unreachable(error: io::Error) -> Failure {
    (CloseReason::Unreachable, error.to_string())
}

/// Logs a handshake error and converts it to a close reason.
pub(crate) fn refusal(addr: &str, me: NodeId, error: &TlsError) -> CloseReason {
    debug!(addr, %error, "TLS handshake failed");
    match error {
        TlsError::WrongPeer { found, .. } if *found == me => CloseReason::SelfConnection,
        TlsError::WrongPeer { .. } => CloseReason::WrongPeer,
        TlsError::Key(_) | TlsError::Handshake(_) => CloseReason::HandshakeFailed,
    }
}
