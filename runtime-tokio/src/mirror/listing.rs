//! The requests with which members list a store's blobs at its mirrors, and audit them.
//!
//! Each request has a stream of its own. Any member lists the blobs that it sees, so those of a member
//! that has no lease are kept too.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Bound;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_content::layout::{BLOCK_GROUPS, Part, Shape, hashes};
use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use quorate_mirror::inventory::{Inventory, Item, MAX_ITEMS, PAGE_ITEMS, Update};
use quorate_node::blob_collector::sees_all_references;
use quorate_node::{Contact, Node as Machine};
use quorate_store::hash::Hash;
use quorate_store::membership::State;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::blobs::{BlobStatus, MirroredBlobs, ReadOutcome};
use crate::host::random::random_u64;
use crate::net::shared_listener;
use crate::net::streams::{Stream, Streams};
use crate::node::Node;

/// Name of the endpoint at which a mirror accepts these requests.
pub(super) const ROOM: &str = "mirror-blobs";
/// Maximum size of a request or response, in bytes.
const MAX_FRAME_BYTES: u32 = 1 << 20;
/// Maximum duration of a request. A mirror may have to open the store or read from its bucket.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between checks for changes while the store has mirrors.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Intervals between requests for the status of a mirror that lacks blobs, and of one that has all.
const STATUS_INTERVALS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// Number of places in blobs that one audit checks.
const AUDITED_PLACES: usize = 8;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Applies an update. `is_last` says that the member has nothing more to add.
    Update {
        update: Update,
        is_last: bool,
    },
    /// Returns the next items after this one.
    List(Option<Item>),
    Read(Hash, Part),
}

#[derive(Debug, Serialize, Deserialize)]
enum Response {
    /// The inventory's digest after an update.
    Status(Hash, BlobStatus),
    Items(Vec<Item>),
    Read(ReadOutcome),
}

async fn send(stream: &mut Stream, value: &(impl Serialize + Sync)) -> io::Result<()> {
    let bytes = postcard::to_vec(value).map_err(io::Error::other)?;
    stream.write_all(&[&(bytes.len() as u32).to_le_bytes()[..], &bytes].concat()).await?;
    stream.flush().await
}

pub(super) async fn receive<T: DeserializeOwned>(stream: &mut Stream) -> io::Result<T> {
    let length = stream.read_u32_le().await?;
    if length > MAX_FRAME_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length as usize];
    stream.read_exact(&mut bytes).await?;
    postcard::from_bytes(&bytes).map_err(io::Error::other)
}

/// Answers a member's request on a mirror.
pub(super) async fn answer(
    blobs: &MirroredBlobs,
    request: Request,
    mut stream: Stream,
) -> io::Result<()> {
    let response = match request {
        Request::Update { update, is_last } => {
            blobs.update(&update, is_last);
            Response::Status(blobs.inventory(Inventory::digest), blobs.status())
        }
        Request::List(after) => Response::Items(blobs.inventory(|inventory| {
            let rest = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
            inventory.items().range(rest).take(PAGE_ITEMS).copied().collect()
        })),
        Request::Read(content, part) => Response::Read(blobs.read(content, part).await),
    };
    send(&mut stream, &response).await?;
    stream.shutdown().await
}

/// What each mirror last said about the blobs of each of this node's stores, by store and mirror.
pub(super) type BlobStatuses = Arc<Mutex<BTreeMap<(Hash, NodeId), BlobStatus>>>;

/// A member's client for one store at one mirror.
struct Client<'a> {
    streams: &'a Streams,
    store: Hash,
    mirror: &'a Contact,
}

impl Client<'_> {
    async fn request(&self, request: Request) -> io::Result<Response> {
        let address = format!("{}/{ROOM}", shared_listener::split(&self.mirror.address).0);
        let exchange = async {
            let mut stream = self.streams.open(&address, self.mirror.node).await?.in_bulk();
            send(&mut stream, &(self.store, request)).await?;
            receive(&mut stream).await
        };
        timeout(TIMEOUT, exchange).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
    }

    /// Sends an update, and returns the inventory's digest and the status.
    async fn update(&self, update: Update, is_last: bool) -> io::Result<(Hash, BlobStatus)> {
        match self.request(Request::Update { update, is_last }).await? {
            Response::Status(digest, status) => Ok((digest, status)),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    async fn inventory(&self) -> io::Result<Inventory> {
        let mut inventory = Inventory::default();
        for _ in 0..=MAX_ITEMS / PAGE_ITEMS {
            match self.request(Request::List(inventory.items().last().copied())).await? {
                Response::Items(add) if !add.is_empty() => {
                    inventory.apply(&Update { add, remove: Vec::new() });
                }
                _ => break,
            }
        }
        Ok(inventory)
    }

    /// Brings the mirror's inventory up to date with `node`. `known` caches it between calls.
    async fn list(&self, node: &Node, known: &mut Inventory) -> io::Result<BlobStatus> {
        let sees_all = |machine: &Machine| sees_all_references(machine);
        let saw_all = node.query(sees_all).await.map_err(io::Error::other)?;
        let snapshot = node.snapshot().await.map_err(io::Error::other)?;
        let own = snapshot.inventory().await.map_err(io::Error::other)?;
        // An entry that is still encrypted may have arrived between the first check and the snapshot.
        let sees_all = saw_all && node.query(sees_all).await.map_err(io::Error::other)?;
        if self.update(Update::default(), false).await?.0 != known.digest() {
            *known = self.inventory().await?;
        }
        loop {
            let update = known.plan(&own, |item| sees_all && snapshot.has_seen(item));
            let before = known.digest();
            known.apply(&update);
            let is_last = known.digest() == before;
            let (_, status) = self.update(update, is_last && sees_all).await?;
            if is_last {
                return Ok(status);
            }
        }
    }

    /// Checks one group of a blob and the hashes above it. Returns whether the mirror has lost it.
    async fn has_lost(&self, item: &Item, group: u32, claims_all: bool) -> io::Result<bool> {
        let (shape, mut expected) = (Shape::new(item.bytes), item.content);
        let path = [
            (Part::Blocks, group / BLOCK_GROUPS),
            (Part::Groups(group / BLOCK_GROUPS), group % BLOCK_GROUPS),
            (Part::Bytes { first: group, count: 1 }, 0),
        ];
        for (part, next) in path {
            let bytes = match self.request(Request::Read(item.content, part)).await? {
                Response::Read(ReadOutcome::Part(bytes))
                    if shape.shows(part, &[expected], &bytes) =>
                {
                    bytes
                }
                Response::Read(ReadOutcome::NotStored) => return Ok(claims_all),
                Response::Read(ReadOutcome::Unavailable) => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                _ => return Ok(true),
            };
            expected = hashes(&bytes).get(next as usize).copied().unwrap_or(expected);
        }
        Ok(false)
    }
}

/// Returns the store's ID, whether it has mirrors, and the connected ones.
fn mirrors(machine: &Machine) -> Option<(Hash, bool, Vec<Contact>)> {
    let (store, members) = (machine.store()?.id(), machine.store()?.membership());
    let is_mirror = |node: &NodeId| members.get(node).is_some_and(|it| it.state == State::Mirror);
    let known: Vec<&Contact> = machine.contacts().filter(|it| is_mirror(&it.node)).collect();
    let may_list = members.is_active(&machine.id());
    let is_open = |node: NodeId| machine.peers().iter().any(|peer| peer.node == node && peer.open);
    let usable = known.iter().filter(|it| may_list && is_open(it.node));
    Some((store, !known.is_empty(), usable.map(|it| (*it).clone()).collect()))
}

/// Lists the blobs of one of this node's stores at its mirrors, until the store closes.
pub(super) async fn follow(node: Node, streams: Streams, statuses: BlobStatuses) {
    let mut changes = node.changes();
    // For each connected mirror: its inventory, the change that it reflects, and when to ask again.
    let mut known: SortedMap<NodeId, (Inventory, u64, Instant)> = SortedMap::new();
    loop {
        let (change, started_at) = (*changes.borrow_and_update(), Instant::now());
        let Ok(found) = node.handle.peek(mirrors).await else { return };
        let (store, has_mirrors, usable) = found.unwrap_or_default();
        known.retain(|mirror, _| usable.iter().any(|it| it.node == *mirror));
        for mirror in &usable {
            let (inventory, listed, due) =
                known.entry(mirror.node).or_insert((Inventory::default(), change, started_at));
            if *listed == change && *due > started_at {
                continue;
            }
            let status = Client { streams: &streams, store, mirror }.list(&node, inventory).await;
            let is_settled = status.as_ref().is_ok_and(|it| it.stored == it.listed || it.is_full);
            *listed = change;
            *due =
                Instant::now() + if is_settled { STATUS_INTERVALS.1 } else { STATUS_INTERVALS.0 };
            match status {
                Ok(status) => {
                    let mut statuses = statuses.lock().unwrap_or_else(PoisonError::into_inner);
                    statuses.insert((store, mirror.node), status);
                }
                Err(error) => {
                    debug!(%error, "cannot list a store's blobs at its mirror; will retry");
                }
            }
        }
        sleep(POLL_INTERVAL.max((started_at.elapsed() * 10).min(TIMEOUT))).await;
        if !has_mirrors && changes.changed().await.is_err() {
            return;
        }
    }
}

/// Checks random places in the blobs that `mirror` keeps for the store of `node`. Returns whether it
/// has lost one.
pub(super) async fn audit(node: &Node, streams: &Streams, mirror: NodeId) -> io::Result<bool> {
    let (store, _, usable) =
        node.query(mirrors).await.map_err(io::Error::other)?.unwrap_or_default();
    let Some(mirror) = usable.iter().find(|it| it.node == mirror) else { return Ok(false) };
    let snapshot = node.snapshot().await.map_err(io::Error::other)?;
    let own: BTreeSet<Item> = snapshot.inventory().await.map_err(io::Error::other)?;
    let total: u64 = own.iter().map(|item| u64::from(Shape::new(item.bytes).groups())).sum();
    if total == 0 {
        return Ok(false);
    }
    let (client, mut expected) = (Client { streams, store, mirror }, Inventory::default());
    expected.apply(&Update { add: own.iter().copied().collect(), remove: Vec::new() });
    let (digest, status) = client.update(Update::default(), false).await?;
    let claims_all = digest == expected.digest() && status.stored == status.listed;
    for _ in 0..AUDITED_PLACES {
        let mut group = random_u64() % total;
        let item = own.iter().find(|item| {
            let after = group.checked_sub(Shape::new(item.bytes).groups().into());
            group = after.unwrap_or(group);
            after.is_none()
        });
        if client.has_lost(item.expect("the group is in a blob"), group as u32, claims_all).await? {
            return Ok(true);
        }
    }
    Ok(false)
}
