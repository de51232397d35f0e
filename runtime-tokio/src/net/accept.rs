//! Accepts inbound connections and turns them into authenticated streams.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_machine::Machine;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::net::closing::{CloseCounters, CloseReason};
use crate::net::dial::refusal;
use crate::net::handshakes::Handshakes;
use crate::net::link::{Arrival, Connected, Inbox};
use crate::net::mux::{ConnectionInfo, IncomingStreams, Stream};
use crate::net::shared_listener::{Rooms, read_endpoint_name, route_all};
use crate::net::tasks::{Tasks, spawn};
use crate::net::tls::{self, Identity};
use crate::net::{Listener, Liveness};
use crate::task;

/// Delay after a failed `accept`, which usually means that the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// State of the accept loop.
#[derive(Debug)]
pub(crate) struct Acceptor<S> {
    pub(crate) rooms: Rooms<S>,
    pub(crate) identity: Identity,
    pub(crate) closings: Arc<CloseCounters>,
    pub(crate) tasks: Tasks,
    pub(crate) limit: Duration,
    pub(crate) pulse: Liveness,
    pub(crate) handshakes: Handshakes,
}

impl<S> Acceptor<S>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    /// Accepts connections until the future is dropped.
    pub(crate) async fn accept_all<L, M>(mut self, mut listener: L, inbox: Inbox<S, M>)
    where
        L: Listener<Stream = S>,
        M: Machine<Message: Send> + 'static,
    {
        loop {
            let (stream, addr) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            self.rooms.accepted.fetch_add(1, Ordering::SeqCst);
            let mut gives_way = self.handshakes.enter(&addr);
            let (identity, inbox) = (self.identity.clone(), inbox.clone());
            let (closings, rooms) = (Arc::clone(&self.closings), self.rooms.clone());
            let (limit, pulse) = (self.limit, self.pulse);
            self.tasks.spawn(task::boxed(async move {
                let from = addr.clone();
                let handshake = async {
                    let greeted =
                        timeout(limit, greet(&identity, stream, &addr, &rooms, pulse)).await;
                    let (connected, room, more) =
                        greeted.unwrap_or(Err(CloseReason::HandshakeTimeout))?;
                    if let Some(more) = more {
                        spawn(route_all(rooms.doors.clone(), more, limit));
                    }
                    // The connection occupies its handshake slot until a host has taken it.
                    if room.is_empty() {
                        inbox.put(Arrival::Connected(Box::new(connected))).await;
                    } else if !rooms.doors.enter(&room, connected).await {
                        return Err(CloseReason::NoSuchRoom);
                    }
                    Ok(())
                };
                let result = tokio::select! {
                    biased;
                    Ok(reason) = &mut gives_way => Err(reason),
                    result = handshake => result,
                };
                match result {
                    Ok(()) => {}
                    Err(CloseReason::SelfConnection)
                        if rooms.may_dial_itself.load(Ordering::Relaxed) => {}
                    // Not worth a warning: peers may open a new store slightly before this node
                    // does.
                    Err(reason @ (CloseReason::Duplicate | CloseReason::NoSuchRoom)) => {
                        closings.unlinked(&from, reason);
                    }
                    Err(reason) => closings.refused(&from, reason),
                }
            }));
        }
    }
}

/// An accepted stream, the name of the endpoint (room) that it addresses, and the source of later
/// streams on the same connection.
pub(crate) type Greeted<S> = (Connected<S>, String, Option<IncomingStreams>);

/// Performs the TLS handshake, then waits for the dialler's first frame, which confirms the
/// connection and names the endpoint.
pub(crate) async fn greet<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
    identity: &Identity,
    stream: S,
    addr: &str,
    rooms: &Rooms<S>,
    pulse: Liveness,
) -> Result<Greeted<S>, CloseReason> {
    let shaken = identity.accept_shared(stream).await;
    let (peer, stream) = shaken.map_err(|error| refusal(addr, identity.id(), &error))?;
    if peer == identity.id() {
        return Err(CloseReason::SelfConnection);
    }
    let (mut stream, more) = if tls::is_shared(&stream) {
        let ends = ConnectionInfo {
            me: identity.id(),
            peer,
            dialled: false,
            at: addr.to_owned(),
            relay: None,
        };
        // If this handshake is abandoned, dropping `opened` also closes the connection.
        let (line, mut opened) = rooms.lines.begin(identity, stream, ends, pulse);
        if !rooms.lines.admit_inbound(&line) {
            return Err(CloseReason::Duplicate);
        }
        // The dialler may have switched to another connection in the meantime.
        let first = opened.next().await.ok_or(CloseReason::Duplicate)?;
        line.mark_in_use();
        (Stream::shared(first), Some(opened))
    } else {
        (Stream::own(identity, stream, peer, rooms.lines.clone()), None)
    };
    let room = read_endpoint_name(&mut stream).await?;
    let (addr, at) = (addr.to_owned(), addr.to_owned());
    Ok((Connected { peer, stream, addr, at, dialled: None }, room, more))
}
