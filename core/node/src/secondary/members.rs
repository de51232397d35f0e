//! Makes the members of a secondary store follow those of the main store.
//!
//! A member of the mesh is invited to each store that is declared for it. A removed member is
//! expelled: some node records in the main store where that member's chain ends, and every node then
//! truncates the chain there. The lowest recorded end wins, so a node that lags must not record one.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};
use quorate_store::membership::State;
use quorate_store::store::{Change, Store};

use super::declaration::Declared;
use crate::{Command, Contact, Node, PeerStatus};

/// Time in which only a store's creator invites a new member, in milliseconds. After that, any
/// member does.
const INVITE_AFTER_MS: u64 = 3_000;
/// Maximum wait for a sync with every other member before a chain's end is chosen, in milliseconds.
/// The removed member can still write in the meantime.
const SYNC_WITHIN_MS: u64 = 3_000;
/// Maximum wait for a connected member that is still sending entries, in milliseconds.
const RECEIVE_WITHIN_MS: u64 = 60_000;

/// The membership according to the main store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mesh {
    /// This node's own state, if it is known.
    pub own_state: Option<State>,
    active: BTreeSet<NodeId>,
    removed: BTreeSet<NodeId>,
    contacts: Vec<Contact>,
}

impl Mesh {
    /// Reads the membership from the node of the main store.
    #[must_use]
    pub fn of(main: &Node) -> Mesh {
        let members = || main.store().into_iter().flat_map(|store| store.membership().iter());
        let in_state = |state: State| {
            members().filter(move |(_, member)| member.state == state).map(|(id, _)| *id).collect()
        };
        let is_other =
            |contact: &&Contact| contact.node != main.id() && !contact.address.is_empty();
        Mesh {
            own_state: members().find(|(id, _)| **id == main.id()).map(|(_, member)| member.state),
            active: in_state(State::Active),
            removed: in_state(State::Removed),
            contacts: main.contacts().filter(is_other).cloned().collect(),
        }
    }

    /// Returns the addresses of the other nodes that hold `store`.
    pub fn contacts<'a>(&'a self, store: &'a Declared) -> impl Iterator<Item = &'a Contact> {
        self.contacts.iter().filter(|contact| store.is_for(&contact.node))
    }
}

/// Returns where a chain ends, given the concurrent values of its key in the main store.
pub fn chain_end<'a>(values: impl IntoIterator<Item = &'a [u8]>) -> Option<u64> {
    values.into_iter().filter_map(|value| core::str::from_utf8(value).ok()?.parse().ok()).min()
}

/// A step towards the wanted membership. One that fails is requested again by the next poll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Pass this command to the node of the secondary store.
    Command(Command),
    /// Write these invitations to the secondary store.
    Invite(Vec<Change>),
    /// Record in the main store that the chain of `member` ends at `height`.
    RecordEnd {
        /// The removed member.
        member: NodeId,
        /// The sequence number of its last valid entry.
        height: u64,
    },
}

/// Reconciles the members of one open secondary store.
#[derive(Clone, Debug, Default)]
pub struct Reconciler {
    /// Since when a member of the mesh has been missing from the store.
    missing_since: Option<Time>,
    sync: Option<SyncRound>,
}

/// The sync that precedes the choice of a chain's end.
#[derive(Clone, Debug)]
struct SyncRound {
    removed: Vec<NodeId>,
    since: Time,
    /// The number of syncs that had found each peer equal when this one began.
    before: BTreeMap<NodeId, u64>,
}

impl Reconciler {
    /// Returns the next actions for the secondary store of `node`, or `None` if nothing remains to
    /// be done until the main store changes. `ends` are the recorded ends of chains in this store.
    pub fn poll(
        &mut self,
        now: Time,
        node: &Node,
        (mesh, declared): (&Mesh, &Declared),
        ends: &BTreeMap<NodeId, u64>,
    ) -> Option<Vec<Action>> {
        let Some(store) = node.store() else { return Some(Vec::new()) };
        let (members, is_writable) = (store.membership(), node.status().writable);
        let (mut actions, mut undecided) = (Vec::new(), Vec::new());
        for &member in &mesh.removed {
            match (ends.get(&member).copied(), members.expelled_at(&member)) {
                (Some(end), Some(height)) if end == height => {}
                // A truncation cannot be undone. If the recorded end was overwritten by a node that
                // had not read it yet, the others must follow this node.
                (end, Some(height)) if end.is_none_or(|end| height < end) => {
                    actions.push(Action::RecordEnd { member, height });
                }
                (Some(height), _) => {
                    actions.push(Action::Command(Command::Expel { node: member, height }));
                }
                (None, _) => undecided.extend(members.get(&member).map(|_| member)),
            }
        }
        // A node whose own log may be incomplete cannot judge another member's chain.
        if undecided.is_empty() || !is_writable {
            self.sync = None;
        } else if self.has_synced(now, node, store, mesh, &undecided) {
            let held = |member: &NodeId| store.chains().of(member).map_or(0, |chain| chain.held());
            let record =
                |member: &NodeId| Action::RecordEnd { member: *member, height: held(member) };
            actions.extend(undecided.iter().map(record));
        } else {
            actions.push(Action::Command(Command::Sync(None)));
        }
        let is_missing = |id: &&NodeId| declared.is_for(id) && members.get(id).is_none();
        let missing = mesh.active.iter().filter(is_missing);
        let invitations: Vec<Change> = missing.map(|id| Change::Invite { node: *id }).collect();
        if invitations.is_empty() {
            self.missing_since = None;
            return (!actions.is_empty() || !undecided.is_empty()).then_some(actions);
        }
        let any_may_invite = now >= self.missing_since.get_or_insert(now).after_ms(INVITE_AFTER_MS);
        let is_due = declared.by == node.id() || any_may_invite;
        if is_due && is_writable && members.is_active(&node.id()) {
            actions.push(Action::Invite(invitations));
        }
        Some(actions)
    }

    /// Returns whether this node has what the reachable members have of the chains of `removed`.
    fn has_synced(
        &mut self,
        now: Time,
        node: &Node,
        store: &Store,
        mesh: &Mesh,
        removed: &[NodeId],
    ) -> bool {
        bug!(chains_end_before_the_sync => return true);
        let stays = |id: &NodeId| mesh.active.contains(id) && store.membership().is_active(id);
        let mut peers = node.peers();
        peers.retain(|peer| peer.open && stays(&peer.node));
        let equal = |peer: &PeerStatus| peer.sync.as_ref().map_or(0, |sync| sync.same);
        self.sync.take_if(|sync| sync.removed != removed);
        let sync = self.sync.get_or_insert_with(|| {
            let before = peers.iter().map(|peer| (peer.node, equal(peer))).collect();
            SyncRound { removed: removed.to_vec(), since: now, before }
        });
        let synced = |peer: &&PeerStatus| equal(peer) > *sync.before.get(&peer.node).unwrap_or(&0);
        // A member may be connected in the main store a moment before it is in this one.
        let others = mesh.active.iter().filter(|id| **id != node.id() && stays(id)).count();
        let is_receiving = peers.iter().any(|peer| !peer.abreast);
        let limit_ms = if is_receiving { RECEIVE_WITHIN_MS } else { SYNC_WITHIN_MS };
        peers.iter().filter(synced).count() == others || now >= sync.since.after_ms(limit_ms)
    }
}
