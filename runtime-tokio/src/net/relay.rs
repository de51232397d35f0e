//! Relays: connecting two nodes through a third when they cannot reach each other, for example
//! because both are behind NAT.
//!
//! **Overview.** A node that cannot reach a peer asks the nodes to which it is connected whether
//! they have a connection to that peer. The first one that does splices two streams together, one
//! on each of its two connections. Over this circuit the two ends perform the usual TLS handshake.
//! A relay can therefore neither read nor modify the traffic, and all streams between the two ends
//! share the one relayed connection. Otherwise it behaves like any other connection, both for the
//! two ends and for their state machines.
//!
//! - **Relays are not advertised.** Candidates are asked each time, so there is nothing to withdraw
//!   when a node can no longer relay.
//! - **Members only,** at both ends. Each member gets up to [`MAX_CIRCUITS_EACH`] circuits, out of
//!   a total of [`MAX_CIRCUITS`]. Relayed traffic has no cap of its own: flow control, fair
//!   scheduling and the node's upload limit apply as they do to all other traffic.
//! - **Temporary.** The two ends keep trying to connect directly, and switch once that works.
//!   Messages in flight at that point are retransmitted, as after any broken connection.
//!
//! ```text
//! endpoint "relay"     request: the target's ID, 32 bytes      reply: the byte 1, or the stream is closed
//! endpoint "relayed"   notice: the requester's ID, 32 bytes
//! both, afterwards     TLS, as on a new connection
//! ```

use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, bug};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy_bidirectional};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info};

use crate::net::dial::{Dialler, reach};
use crate::net::mux::{Connection, ConnectionInfo, IncomingStreams, Stream};
use crate::net::shared_listener::{greeting, route_all, route_stream};
use crate::net::tls;
use crate::net::{Net, first_of};
use crate::task;

#[cfg(all(test, not(madsim)))]
mod tests;

/// The endpoint on a relay that receives requests for a circuit.
const RELAY_ENDPOINT: &str = "/relay";
/// The endpoint on the target that receives relayed connections.
const RELAYED_ENDPOINT: &str = "/relayed";
/// The byte that a relay sends once the circuit is established.
const JOINED: u8 = 1;

/// Maximum number of candidate relays tried, one at a time, for one target.
const MAX_CANDIDATES: usize = 8;
/// Timeout for each candidate relay's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of circuits that a node relays for one requester. `MAX_CIRCUITS` is the total
/// limit.
const MAX_CIRCUITS_EACH: usize = 16;
const MAX_CIRCUITS: usize = 256;
/// Maximum number of concurrent inbound handshakes through relays. Further ones are dropped, and
/// the requester must retry.
const MAX_RELAYED_HANDSHAKES: usize = 64;

/// Delay before two relayed nodes first try a direct connection. It doubles with each attempt, up
/// to `MAX_DIRECT`.
const DIRECT: Duration = Duration::from_secs(15);
const MAX_DIRECT: Duration = Duration::from_secs(600);

/// The information about mesh members that relaying needs.
pub(crate) trait Members: Clone + Send + Sync + 'static {
    /// Returns whether `node` is a member of the mesh.
    fn has(&self, node: NodeId) -> impl Future<Output = bool> + Send;
    /// Returns the advertised address of `node`, if known.
    fn address(&self, node: NodeId) -> impl Future<Output = Option<String>> + Send;
    /// Requests a link to `node` at `address`.
    fn dial(&self, node: NodeId, address: String) -> impl Future<Output = ()> + Send;
}

/// Connects to `peer` through an already connected node, if one of them can relay to it.
pub(crate) async fn dial_via_relay<N: Net>(
    dialler: &Dialler<N>,
    peer: NodeId,
) -> Option<(Connection, IncomingStreams)> {
    let Dialler { identity, rooms, pulse, .. } = dialler;
    for (relay, stream) in rooms.lines.relay_candidates(peer, *pulse).take(MAX_CANDIDATES) {
        let mut stream = Stream::<N::Stream>::shared(stream);
        let Ok(Ok(())) = timeout(RESPONSE_TIMEOUT, request_circuit(&mut stream, peer)).await else {
            bug!(lost_relay_is_counted_on => return None);
            continue;
        };
        let shaken = identity.dial_shared(stream, Some(peer)).await;
        let Some((_, stream)) = shaken.ok().filter(|(_, stream)| tls::is_shared(stream)) else {
            continue;
        };
        info!(peer = %peer.short(), relay = %relay.short(), "connected through a relay");
        let (me, at) = (identity.id(), String::new());
        let ends = ConnectionInfo { me, peer, dialled: true, at, relay: Some(relay) };
        return Some(rooms.lines.begin(identity, stream, ends, *pulse));
    }
    None
}

async fn request_circuit<S>(stream: &mut Stream<S>, wanted: NodeId) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    stream.write_all(&greeting(RELAY_ENDPOINT)).await?;
    stream.write_all(&wanted.0).await?;
    stream.flush().await?;
    match stream.read_u8().await? {
        JOINED => Ok(()),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// Relays connections for peers, accepts relayed connections, and tries to replace relayed
/// connections with direct ones. Ends with the listener.
pub(crate) async fn serve<N: Net>(dialler: Dialler<N>, members: impl Members) {
    let dialler = Arc::new(dialler);
    let relaying = relay_all(Arc::clone(&dialler), members.clone());
    let taking = accept_all_relayed(Arc::clone(&dialler));
    tokio::join!(relaying, taking, upgrade_all(dialler, members));
}

async fn relay_all<N: Net>(dialler: Arc<Dialler<N>>, members: impl Members) {
    let mut asking = dialler.rooms.doors.open(&RELAY_ENDPOINT[1..]);
    let (circuits, mut joined) = (Circuits::default(), JoinSet::new());
    while let Some(connected) = asking.recv().await {
        while joined.try_join_next().is_some() {}
        let Some(permit) = circuits.enter(connected.peer) else { continue };
        let (dialler, members) = (Arc::clone(&dialler), members.clone());
        joined.spawn(task::boxed(async move {
            let (asker, mut from) = (connected.peer, connected.stream);
            let found = timeout(RESPONSE_TIMEOUT, join(&dialler, &members, asker, &mut from)).await;
            if let Ok(Some((wanted, mut to))) = found {
                info!(from = %asker.short(), to = %wanted.short(), "relay circuit opened");
                let carried = copy_bidirectional(&mut from, &mut to).await;
                debug!(from = %asker.short(), to = %wanted.short(), ?carried, "relay circuit closed");
            }
            drop(permit);
        }));
    }
}

/// Reads the target that `asker` wants to reach, and opens a stream to it. Returns both.
async fn join<N: Net>(
    dialler: &Dialler<N>,
    members: &impl Members,
    asker: NodeId,
    from: &mut Stream<N::Stream>,
) -> Option<(NodeId, Stream<N::Stream>)> {
    let mut wanted = NodeId([0; 32]);
    from.read_exact(&mut wanted.0).await.ok()?;
    if !members.has(asker).await || !members.has(wanted).await {
        return None;
    }
    let mut to = Stream::shared(dialler.rooms.lines.direct(wanted, dialler.pulse)?);
    to.write_all(&greeting(RELAYED_ENDPOINT)).await.ok()?;
    to.write_all(&asker.0).await.ok()?;
    to.flush().await.ok()?;
    from.write_u8(JOINED).await.ok()?;
    from.flush().await.ok()?;
    Some((wanted, to))
}

/// The number of open circuits per requester.
#[derive(Clone, Default)]
struct Circuits(Arc<Mutex<SortedMap<NodeId, usize>>>);

struct CircuitPermit {
    circuits: Circuits,
    asker: NodeId,
}

impl Circuits {
    fn enter(&self, asker: NodeId) -> Option<CircuitPermit> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let its = all.get(&asker).copied().unwrap_or_default();
        if its >= MAX_CIRCUITS_EACH || all.values().sum::<usize>() >= MAX_CIRCUITS {
            return None;
        }
        all.insert(asker, its + 1);
        Some(CircuitPermit { circuits: self.clone(), asker })
    }
}

impl Drop for CircuitPermit {
    fn drop(&mut self) {
        let mut all = self.circuits.0.lock().unwrap_or_else(PoisonError::into_inner);
        let its = all.remove(&self.asker).unwrap_or_default();
        if its > 1 {
            all.insert(self.asker, its - 1);
        }
    }
}

async fn accept_all_relayed<N: Net>(dialler: Arc<Dialler<N>>) {
    let mut coming = dialler.rooms.doors.open(&RELAYED_ENDPOINT[1..]);
    let permits = Arc::new(Semaphore::new(MAX_RELAYED_HANDSHAKES));
    while let Some(connected) = coming.recv().await {
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else { continue };
        let dialler = Arc::clone(&dialler);
        task::spawn(async move {
            let taken =
                timeout(dialler.limit, accept_relayed(&dialler, connected.peer, connected.stream));
            let taken = taken.await.ok().flatten();
            drop(permit);
            if let Some(more) = taken {
                route_all(dialler.rooms.doors.clone(), more, dialler.limit).await;
            }
        });
    }
}

/// Performs the inbound handshake with a peer that arrives through `relay`, as for a direct
/// connection.
async fn accept_relayed<N: Net>(
    dialler: &Dialler<N>,
    relay: NodeId,
    mut stream: Stream<N::Stream>,
) -> Option<IncomingStreams> {
    let Dialler { identity, rooms, pulse, limit, .. } = dialler;
    let mut asker = NodeId([0; 32]);
    stream.read_exact(&mut asker.0).await.ok()?;
    let (peer, stream) = identity.accept_shared(stream).await.ok()?;
    if peer != asker || peer == identity.id() || !tls::is_shared(&stream) {
        return None;
    }
    let (me, at) = (identity.id(), String::new());
    let ends = ConnectionInfo { me, peer, dialled: false, at, relay: Some(relay) };
    let (line, mut opened) = rooms.lines.begin(identity, stream, ends, *pulse);
    if !rooms.lines.admit_inbound(&line) {
        return None;
    }
    let first = opened.next().await?;
    line.mark_in_use();
    route_stream(rooms.doors.clone(), opened.ends().clone(), first, *limit);
    Some(opened)
}

/// Periodically tries to replace relayed connections with direct ones.
async fn upgrade_all<N: Net>(dialler: Arc<Dialler<N>>, members: impl Members) {
    let mut due: SortedMap<NodeId, (Instant, Duration)> = SortedMap::new();
    let mut trying = JoinSet::new();
    loop {
        sleep(DIRECT / 5).await;
        while trying.try_join_next().is_some() {}
        let relayed = dialler.rooms.lines.relayed();
        due.retain(|peer, _| relayed.contains(peer));
        for peer in relayed {
            // Both ends try, at staggered times.
            let first = if dialler.identity.id() < peer { DIRECT } else { DIRECT * 3 / 2 };
            let (at, pause) = due.entry(peer).or_insert((Instant::now() + first, first));
            if *at <= Instant::now() {
                *pause = (*pause * 2).min(MAX_DIRECT);
                *at = Instant::now() + *pause;
                let (dialler, members) = (Arc::clone(&dialler), members.clone());
                trying.spawn(task::boxed(async move {
                    timeout(dialler.limit, upgrade_to_direct(&dialler, &members, peer)).await
                }));
            }
        }
    }
}

/// Switches to a direct connection to `peer`, if one can be established.
async fn upgrade_to_direct<N: Net>(
    dialler: &Dialler<N>,
    members: &impl Members,
    peer: NodeId,
) -> Option<()> {
    let Dialler { net, identity, rooms, limit, pulse } = dialler;
    let address = members.address(peer).await?;
    let found = net.resolve(&address).await.ok()?;
    let reached = first_of(found, |at| reach(net, identity, at, Some(peer))).await;
    let (at, _, stream) = reached?.ok()?;
    if !tls::is_shared(&stream) {
        return None;
    }
    let ends = ConnectionInfo { me: identity.id(), peer, dialled: true, at, relay: None };
    let (line, opened) = rooms.lines.begin(identity, stream, ends, *pulse);
    if rooms.lines.replaces_relayed(&line).await {
        info!(peer = %peer.short(), "switched from a relay to a direct connection");
        task::spawn(route_all(rooms.doors.clone(), opened, *limit));
        members.dial(peer, address).await;
    }
    Some(())
}
