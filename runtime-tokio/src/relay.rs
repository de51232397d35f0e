//! A way through a third node, for two that cannot reach each other: both may sit behind a router that lets nobody in.
//!
//! **Intuition.** Whoever finds nobody where a node should be asks others, to which it has a connection, whether they have one to that node. The
//! first that has joins two streams, one on each of the two connections. On these the two shake hands as on any connection.
//! So a relay can neither read nor change what it passes on, and all that the two have to say shares the one connection
//! that they have now. To them, and to every machine, nothing else is different.
//!
//! - **Nobody advertises that it relays.** It is asked each time, so nothing has to be taken back when it can no longer.
//! - **Members only,** at both ends. A member gets [`MAX_CIRCUITS_EACH`], all together [`MAX_CIRCUITS`]. There is no cap on what
//!   they carry: credit, fair shares and the upload limit of a node count here as for everything else.
//! - **Until they can.** The two go on trying to reach each other without it, and move once that works. What was on the way
//!   then is sent again, as after every connection that breaks.
//!
//! ```text
//! room "relay"      asks    the id of the wanted node, 32 bytes       answered with a 1, or by closing
//! room "relayed"    tells   the id of whoever asked, 32 bytes
//! both, after that          TLS, as on a new connection
//! ```

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_core::machine::{NodeId, bug};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy_bidirectional};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info};

use crate::mux::{Ends, Line, Opened, Stream};
use crate::net::{Net, first_of};
use crate::reach::{Dialler, reach};
use crate::rooms::{bring, greeting, welcome_all};
use crate::tls;

#[cfg(all(test, not(madsim)))]
mod tests;

/// Whom a relay is asked to lead to.
const ASKS: &str = "/relay";
/// Who comes by way of a relay.
const TELLS: &str = "/relayed";
/// What a relay says once the way stands.
const JOINED: u8 = 1;

/// So many are asked for a way to one node, one after the other.
const MAX_ASKED: usize = 8;
/// Each of them has so long to answer.
const ANSWER: Duration = Duration::from_secs(2);
/// What a node passes on for one that asks, and for all.
const MAX_CIRCUITS_EACH: usize = 16;
const MAX_CIRCUITS: usize = 256;
/// Handshakes by way of relays at a time. Whoever is one more has to ask again.
const MAX_COMING: usize = 64;

/// Two that have a way through a relay try to do without after so long, then less and less often, up to this.
const DIRECT: Duration = Duration::from_secs(15);
const MAX_DIRECT: Duration = Duration::from_secs(600);

/// What is to be known of the nodes of a mesh.
pub(crate) trait Members: Clone + Send + Sync + 'static {
    /// Whether this node belongs here.
    fn has(&self, node: NodeId) -> impl Future<Output = bool> + Send;
    /// Where it listens, as far as it has said.
    fn address(&self, node: NodeId) -> impl Future<Output = Option<String>> + Send;
    /// Has a link made to it there.
    fn dial(&self, node: NodeId, address: String) -> impl Future<Output = ()> + Send;
}

/// A connection to `peer` by way of a node to which there is one, if one of them leads there.
pub(crate) async fn around<N: Net>(dialler: &Dialler<N>, peer: NodeId) -> Option<(Line, Opened)> {
    let Dialler { identity, rooms, pulse, .. } = dialler;
    for (relay, stream) in rooms.lines.beside(peer, *pulse).take(MAX_ASKED) {
        let mut stream = Stream::<N::Stream>::shared(stream);
        let Ok(Ok(())) = timeout(ANSWER, ask(&mut stream, peer)).await else {
            bug!(lost_relay_is_counted_on => return None);
            continue;
        };
        let shaken = identity.dial_shared(stream, Some(peer)).await;
        let Some((_, stream)) = shaken.ok().filter(|(_, stream)| tls::is_shared(stream)) else {
            continue;
        };
        info!(peer = %peer.short(), relay = %relay.short(), "reached by way of a relay");
        let (me, at) = (identity.id(), String::new());
        let ends = Ends { me, peer, dialled: true, at, relay: Some(relay) };
        return Some(rooms.lines.begin(stream, ends, *pulse));
    }
    None
}

async fn ask<S>(stream: &mut Stream<S>, wanted: NodeId) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    stream.write_all(&greeting(ASKS)).await?;
    stream.write_all(&wanted.0).await?;
    stream.flush().await?;
    match stream.read_u8().await? {
        JOINED => Ok(()),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// Passes on what others say to each other, takes those who come that way, and looks for better ways. Ends with the
/// listener.
pub(crate) async fn serve<N: Net>(dialler: Dialler<N>, members: impl Members) {
    let dialler = Arc::new(dialler);
    let relaying = relay_all(Arc::clone(&dialler), members.clone());
    let taking = take_all(Arc::clone(&dialler));
    tokio::join!(relaying, taking, improve_all(dialler, members));
}

async fn relay_all<N: Net>(dialler: Arc<Dialler<N>>, members: impl Members) {
    let mut asking = dialler.rooms.doors.open(&ASKS[1..]);
    let (circuits, mut joined) = (Circuits::default(), JoinSet::new());
    while let Some(connected) = asking.recv().await {
        while joined.try_join_next().is_some() {}
        let Some(place) = circuits.enter(connected.peer) else { continue };
        let (dialler, members) = (Arc::clone(&dialler), members.clone());
        joined.spawn(async move {
            let (asker, mut from) = (connected.peer, connected.stream);
            let found = timeout(ANSWER, join(&dialler, &members, asker, &mut from)).await;
            if let Ok(Some((wanted, mut to))) = found {
                info!(from = %asker.short(), to = %wanted.short(), "relays");
                let carried = copy_bidirectional(&mut from, &mut to).await;
                debug!(from = %asker.short(), to = %wanted.short(), ?carried, "relays no more");
            }
            drop(place);
        });
    }
}

/// Whom `asker` wants to reach, and a stream to it.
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
    to.write_all(&greeting(TELLS)).await.ok()?;
    to.write_all(&asker.0).await.ok()?;
    to.flush().await.ok()?;
    from.write_u8(JOINED).await.ok()?;
    from.flush().await.ok()?;
    Some((wanted, to))
}

/// How many ways there are, by who asked for them.
#[derive(Clone, Default)]
struct Circuits(Arc<Mutex<BTreeMap<NodeId, usize>>>);

struct Place {
    circuits: Circuits,
    asker: NodeId,
}

impl Circuits {
    fn enter(&self, asker: NodeId) -> Option<Place> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let its = all.get(&asker).copied().unwrap_or_default();
        if its >= MAX_CIRCUITS_EACH || all.values().sum::<usize>() >= MAX_CIRCUITS {
            return None;
        }
        all.insert(asker, its + 1);
        Some(Place { circuits: self.clone(), asker })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut all = self.circuits.0.lock().unwrap_or_else(PoisonError::into_inner);
        let its = all.remove(&self.asker).unwrap_or_default();
        if its > 1 {
            all.insert(self.asker, its - 1);
        }
    }
}

async fn take_all<N: Net>(dialler: Arc<Dialler<N>>) {
    let mut coming = dialler.rooms.doors.open(&TELLS[1..]);
    let places = Arc::new(Semaphore::new(MAX_COMING));
    while let Some(connected) = coming.recv().await {
        let Ok(place) = Arc::clone(&places).try_acquire_owned() else { continue };
        let dialler = Arc::clone(&dialler);
        tokio::spawn(async move {
            let taken = timeout(dialler.limit, take(&dialler, connected.peer, connected.stream));
            let taken = taken.await.ok().flatten();
            drop(place);
            if let Some(more) = taken {
                welcome_all(dialler.rooms.doors.clone(), more, dialler.limit).await;
            }
        });
    }
}

/// Shakes hands with who comes by way of `relay`, as with who comes by itself.
async fn take<N: Net>(
    dialler: &Dialler<N>,
    relay: NodeId,
    mut stream: Stream<N::Stream>,
) -> Option<Opened> {
    let Dialler { identity, rooms, pulse, limit, .. } = dialler;
    let mut asker = NodeId([0; 32]);
    stream.read_exact(&mut asker.0).await.ok()?;
    let (peer, stream) = identity.accept_shared(stream).await.ok()?;
    if peer != asker || peer == identity.id() || !tls::is_shared(&stream) {
        return None;
    }
    let (me, at) = (identity.id(), String::new());
    let ends = Ends { me, peer, dialled: false, at, relay: Some(relay) };
    let (line, mut opened) = rooms.lines.begin(stream, ends, *pulse);
    if !rooms.lines.welcome(&line) {
        return None;
    }
    let first = opened.next().await?;
    line.is_used();
    bring(rooms.doors.clone(), opened.ends().clone(), first, *limit);
    Some(opened)
}

/// Tries again and again to do without relays.
async fn improve_all<N: Net>(dialler: Arc<Dialler<N>>, members: impl Members) {
    let mut due: BTreeMap<NodeId, (Instant, Duration)> = BTreeMap::new();
    let mut trying = JoinSet::new();
    loop {
        sleep(DIRECT / 5).await;
        while trying.try_join_next().is_some() {}
        let relayed = dialler.rooms.lines.relayed();
        due.retain(|peer, _| relayed.contains(peer));
        for peer in relayed {
            // Both try, and not at once.
            let first = if dialler.identity.id() < peer { DIRECT } else { DIRECT * 3 / 2 };
            let (at, pause) = due.entry(peer).or_insert((Instant::now() + first, first));
            if *at <= Instant::now() {
                *pause = (*pause * 2).min(MAX_DIRECT);
                *at = Instant::now() + *pause;
                let (dialler, members) = (Arc::clone(&dialler), members.clone());
                trying.spawn(async move {
                    timeout(dialler.limit, improve(&dialler, &members, peer)).await
                });
            }
        }
    }
}

/// Moves to a connection without a relay, if there can be one.
async fn improve<N: Net>(dialler: &Dialler<N>, members: &impl Members, peer: NodeId) -> Option<()> {
    let Dialler { net, identity, rooms, limit, pulse } = dialler;
    let address = members.address(peer).await?;
    let found = net.resolve(&address).await.ok()?;
    let reached = first_of(found, |at| reach(net, identity, at, Some(peer))).await;
    let (at, _, stream) = reached?.ok()?;
    if !tls::is_shared(&stream) {
        return None;
    }
    let ends = Ends { me: identity.id(), peer, dialled: true, at, relay: None };
    let (line, opened) = rooms.lines.begin(stream, ends, *pulse);
    if rooms.lines.replaces_relayed(&line).await {
        info!(peer = %peer.short(), "reached without a relay");
        tokio::spawn(welcome_all(rooms.doors.clone(), opened, *limit));
        members.dial(peer, address).await;
    }
    Some(())
}
