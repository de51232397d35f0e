//! Hosts the mirror's control plane: encodes its messages and records, and dispatches its events.
//!
//! Changes to stores go into a table of desired states rather than a queue. A store's new desired
//! state replaces one that has not been applied yet. Other requests (read, describe, compare) go
//! into a queue. If the queue is full the request is dropped, and the requester retries.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use quorate_mirror::{Event, Eviction, Message, Mirror, MirrorNotification, Record};
use quorate_node::Contact;
use quorate_store::hash::Hash;
use quorate_store::store::Founding;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

use crate::host::delegate::{Actions, Delegate};
use crate::net::frame::{Codec, Lane, WireError, decode, encode};
use crate::net::peer_keys::PeerKeys;

/// Name of the endpoint on which a mirror's control plane listens.
pub(super) const ROOM: &str = "mirror";
/// Capacity of the queue of requests from the state machine.
const MAX_REQUESTS: usize = 16_384;

/// The postcard codec for [`Mirror`]. A corrupt record cannot be skipped, because it may be a
/// lease.
#[derive(Clone, Copy, Debug, Default)]
pub struct MirrorCodec;

impl Codec<Mirror> for MirrorCodec {
    fn encode_message(&self, message: &Message, out: &mut Vec<u8>) {
        encode(message, out);
    }

    fn decode_message(&self, bytes: Bytes) -> Result<Message, WireError> {
        decode(&bytes)
    }

    fn encode_record(&self, record: &Record, out: &mut Vec<u8>) {
        encode(record, out);
    }

    fn decode_record(&self, _: Lane, bytes: Bytes) -> Result<Record, WireError> {
        decode(&bytes)
    }
}

/// The desired state of a mirrored store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DesiredState {
    /// Store it and serve it, up to this size.
    Keep { founding: Founding, contacts: Vec<Contact>, limit_bytes: u64 },
    /// Change only its size limit.
    Limit(u64),
    /// Stop serving it, but retain its files for the grace period.
    Retire,
    /// Delete it.
    Remove,
}

/// The desired states that have not been applied yet, by store.
#[derive(Debug, Default)]
struct PendingChanges {
    /// Changes to stores that remain. These have priority, because an owner is waiting.
    staying: SortedMap<Hash, DesiredState>,
    /// Changes to stores that are being removed. These are not urgent.
    going: SortedMap<Hash, DesiredState>,
}

/// The table of pending desired states, with a notification for its consumer.
#[derive(Debug, Default)]
pub(super) struct DesiredStates {
    open: Mutex<PendingChanges>,
    changed: Notify,
}

impl DesiredStates {
    fn set(&self, store: Hash, desired: DesiredState) {
        let mut open = self.open();
        let PendingChanges { staying, going } = &mut *open;
        match (desired, staying.get_mut(&store)) {
            (desired @ (DesiredState::Retire | DesiredState::Remove), _) => {
                staying.remove(&store);
                going.insert(store, desired);
            }
            (
                DesiredState::Limit(limit),
                Some(DesiredState::Keep { limit_bytes, .. } | DesiredState::Limit(limit_bytes)),
            ) => *limit_bytes = limit,
            (DesiredState::Limit(_), None) if going.contains_key(&store) => {}
            (desired, _) => {
                going.remove(&store);
                staying.insert(store, desired);
            }
        }
        drop(open);
        self.changed.notify_one();
    }

    /// Waits for the next pending change. Removals are not returned before `rested`. Returns one
    /// store at a time, so that no store waits long.
    pub(super) async fn next(&self, rested: Instant) -> (Hash, DesiredState) {
        loop {
            let rung = self.changed.notified();
            let going = {
                let mut open = self.open();
                if let Some(next) = open.staying.pop_first() {
                    return next;
                }
                if rested <= Instant::now()
                    && let Some(next) = open.going.pop_first()
                {
                    return next;
                }
                !open.going.is_empty()
            };
            tokio::select! {
                () = rung => {}
                () = sleep_until(rested), if going => {}
            }
        }
    }

    /// Takes the pending change for `store`, unless it is a removal.
    pub(super) fn take(&self, store: &Hash) -> Option<DesiredState> {
        self.open().staying.remove(store)
    }

    fn open(&self) -> MutexGuard<'_, PendingChanges> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The adapter between the mirror's control plane and the tasks that execute its decisions.
#[derive(Debug)]
pub struct MirrorDelegate {
    wishes: Arc<DesiredStates>,
    happened: Arc<Notify>,
    questions: mpsc::Sender<Event>,
    peer_keys: Arc<PeerKeys>,
}

/// The receiving ends of a `MirrorDelegate`.
#[derive(Debug)]
pub(super) struct DelegateReceivers {
    pub(super) wishes: Arc<DesiredStates>,
    pub(super) questions: mpsc::Receiver<Event>,
    /// Notified whenever the control plane emits a notice.
    pub(super) happened: Arc<Notify>,
}

impl MirrorDelegate {
    pub(super) fn new(peer_keys: Arc<PeerKeys>) -> (MirrorDelegate, DelegateReceivers) {
        let desired_states = Arc::new(DesiredStates::default());
        let (sender, questions) = mpsc::channel(MAX_REQUESTS);
        let happened = Arc::new(Notify::new());
        let ends = DelegateReceivers {
            wishes: Arc::clone(&desired_states),
            questions,
            happened: Arc::clone(&happened),
        };
        (MirrorDelegate { wishes: desired_states, happened, questions: sender, peer_keys }, ends)
    }

    fn enqueue(&self, question: Event) {
        if self.questions.try_send(question).is_err() {
            warn!("this mirror's request queue is full: dropping a request");
        }
    }
}

impl Delegate for MirrorDelegate {
    type Machine = Mirror;

    fn event(&mut self, event: Event, actions: &mut Actions<'_, Mirror>) {
        match event {
            Event::Keep { founding, contacts, limit_bytes } => {
                let desired = DesiredState::Keep { founding, contacts, limit_bytes };
                self.wishes.set(founding.store(), desired);
            }
            Event::Limit { store, limit_bytes } => {
                self.wishes.set(store, DesiredState::Limit(limit_bytes));
            }
            Event::Shelve(store) => self.wishes.set(store, DesiredState::Retire),
            Event::Remove(store) => self.wishes.set(store, DesiredState::Remove),
            Event::Release(mirror) => {
                actions.undial(mirror);
                actions.disconnect(mirror, "the mirror no longer holds this store");
                self.enqueue(event);
            }
            Event::Disconnect(peer) => {
                actions.disconnect(peer, "the peer has no reason to stay connected to this mirror");
            }
            Event::Forget(position) => actions.forget(position),
            Event::News(news) => {
                if let MirrorNotification::Leased { owner, .. } = &news {
                    self.peer_keys.pin(owner);
                }
                log_notice(&news);
                self.happened.notify_waiters();
            }
            Event::Reach { .. }
            | Event::Describe { .. }
            | Event::Read { .. }
            | Event::Compare { .. } => self.enqueue(event),
        }
    }
}

fn short(hash: &Hash) -> String {
    hash.to_string()[..10].to_owned()
}

fn owner_label(owner: Option<NodeId>) -> String {
    owner.map_or_else(|| "nobody".to_owned(), |owner| owner.short().to_string())
}

/// Logs a notice for the operator.
fn log_notice(news: &MirrorNotification) {
    match news {
        MirrorNotification::Leased { store, owner, lease_ms } => {
            let (store, owner, days) = (short(store), owner.short(), lease_ms / 86_400_000);
            debug!(store, %owner, days, "granted a lease for a store");
        }
        MirrorNotification::Refused { store, owner, reason } => {
            info!(store = short(store), owner = %owner.short(), %reason, "refused to mirror a store");
        }
        MirrorNotification::Ended { store, owner } => {
            info!(store = short(store), owner = %owner.short(), "a lease has ended");
        }
        MirrorNotification::Evicted(Eviction { store, owner, reason, bytes, .. }) => {
            let (store, owner) = (short(store), owner_label(*owner));
            warn!(store, owner, %reason, bytes, "evicting a store");
        }
        MirrorNotification::Held(receipt) => {
            let (mirror, entries) = (receipt.mirror.short(), receipt.entries);
            info!(%mirror, entries, days = receipt.lease_ms / 86_400_000, "a mirror confirmed that it holds this store");
        }
        MirrorNotification::NotHeld { mirror, reason } => {
            warn!(mirror = %mirror.short(), %reason, "a mirror does not hold this store");
        }
        MirrorNotification::Noticed(notice) => {
            let (mirror, reason) = (notice.mirror.short(), notice.reason);
            warn!(%mirror, store = short(&notice.store), %reason, "a mirror no longer holds a store");
        }
        MirrorNotification::Deleted(mirror) => {
            info!(mirror = %mirror.short(), "a mirror deleted its copy of this store");
        }
        MirrorNotification::Audited { mirror, verdict } => {
            use quorate_mirror::audit::Verdict;
            let mirror = mirror.short();
            match verdict {
                Verdict::Failed => {
                    warn!(%mirror, "a mirror failed an audit: it is missing data that it claims to hold");
                }
                verdict => debug!(%mirror, ?verdict, "a mirror was audited"),
            }
        }
    }
}
