//! Dials an address and returns an authenticated stream, either directly or through a relay. For
//! inbound connections, see `accept`.
//!
//! All streams to one node share one connection, so dialling a node that is already connected yields
//! a stream immediately. A peer that does not support multiplexing gets one connection per stream.
//!
//! After the TLS handshake the dialling host decides whether to keep the stream. It confirms with a
//! first frame, which also names the endpoint (see [`crate::net::shared_listener`]); until then the accepting host
//! does not register the peer. A host that finds that it has dialled itself, or a peer that is
//! already linked, can therefore hang up without disturbing existing links. One timeout covers
//! everything up to that frame, and the number of concurrent handshakes is limited: see
//! `handshakes`.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_mesh::dial::Target;
use tokio::time::timeout;
use tracing::debug;

use crate::net::closing::CloseReason;
use crate::net::dial::{Dialler, tls_handshake, unreachable};
use crate::net::link::{Connected, DialFailure};
use crate::net::mux::{Connection, ConnectionInfo, IncomingStreams, MuxStream, Stream};
use crate::net::relay;
use crate::net::shared_listener::{self, route_all};
use crate::net::tasks::spawn;
use crate::net::tls;
use crate::net::{Net, first_of, no_address};

/// Dials `target` once, or reuses the existing connection to its node. Tries every address that the
/// target resolves to, since any of them may be unresponsive or belong to another node.
pub(crate) async fn dial<N: Net>(
    dialler: &Dialler<N>,
    target: Target,
) -> Result<Connected<N::Stream>, DialFailure> {
    let Dialler { net, identity, rooms, limit, pulse } = dialler;
    let (limit, pulse) = (*limit, *pulse);
    if let Some(peer) = target.expected
        && let Some((stream, at)) = rooms.lines.reuse(peer, pulse)
    {
        rooms.lines.tallies().of(peer).opened(true);
        let (stream, addr) = (Stream::shared(stream), target.addr.clone());
        return Ok(Connected { peer, stream, addr, at, dialled: Some(target) });
    }
    let answers = AtomicBool::new(false);
    let attempt = async {
        let found =
            net.resolve(shared_listener::split(&target.addr).0).await.map_err(unreachable)?;
        let reach = async |at: String| {
            let stream = net.connect(&at).await.map_err(unreachable)?;
            answers.store(true, Ordering::Relaxed);
            tls_handshake(identity, at, stream, target.expected).await
        };
        let reached = first_of(found, reach).await;
        reached.unwrap_or_else(|| Err(unreachable(no_address())))
    };
    let failed = match timeout(limit, attempt).await {
        Ok(Ok((at, peer, stream))) => {
            let (stream, at) = if tls::is_shared(&stream) {
                let ends = ConnectionInfo {
                    me: identity.id(),
                    peer,
                    dialled: true,
                    at: at.clone(),
                    relay: None,
                };
                let connection = rooms.lines.begin(identity, stream, ends, pulse);
                let Some((stream, at)) = first_stream(dialler, connection).await else {
                    let (reason, error) =
                        (CloseReason::PeerClosed, "the peer closed the connection".to_owned());
                    return Err(DialFailure { target, reason, error });
                };
                (Stream::shared(stream), at)
            } else {
                (Stream::own(identity, stream, peer, rooms.lines.clone()), at)
            };
            rooms.lines.tallies().of(peer).opened(false);
            let addr = target.addr.clone();
            return Ok(Connected { peer, stream, addr, at, dialled: Some(target) });
        }
        Ok(Err((reason, error))) => DialFailure { target, reason, error },
        Err(_) => {
            let error = format!("no response within {limit:?}");
            DialFailure { target, reason: CloseReason::HandshakeTimeout, error }
        }
    };
    debug!(addr = failed.target.addr, error = failed.error, "dial failed");
    let Some(peer) = failed.target.expected else { return Err(failed) };
    // The peer is reachable but too busy to finish a handshake. Retrying through a relay would only
    // add another handshake to its load.
    let is_busy = answers.into_inner()
        && matches!(failed.reason, CloseReason::HandshakeTimeout | CloseReason::HandshakeFailed);
    if is_busy {
        return Err(failed);
    }
    let around = timeout(limit, relay::dial_via_relay(dialler, peer)).await;
    let Ok(Some(connection)) = around else { return Err(failed) };
    let Some((stream, at)) = first_stream(dialler, connection).await else { return Err(failed) };
    rooms.lines.tallies().of(peer).opened(false);
    let (stream, addr) = (Stream::shared(stream), failed.target.addr.clone());
    Ok(Connected { peer, stream, addr, at, dialled: Some(failed.target) })
}

/// Opens the first stream on a newly dialled connection, or on the other connection between the two
/// nodes if that one is preferred.
async fn first_stream<N: Net>(
    dialler: &Dialler<N>,
    (line, opened): (Connection, IncomingStreams),
) -> Option<(MuxStream, String)> {
    let Dialler { rooms, limit, pulse, .. } = dialler;
    spawn(route_all(rooms.doors.clone(), opened, *limit));
    timeout(*limit, rooms.lines.first_stream(&line, *pulse)).await.ok().flatten()
}

#[cfg(all(test, not(madsim)))]
pub(crate) mod tests;
