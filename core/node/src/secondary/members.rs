//! Makes the members of a secondary store follow those of the main store.
//!
//! A member of the mesh is invited to each store that is declared for it. A removed member is
//! expelled: some node records in the main store where that member's chain ends, and every node then
//! truncates the chain there. The lowest recorded end wins, so a node that lags must not record one.
//!
//! A node rotates its key in each store by itself. A key that is revoked or invalid in the main store
//! is expelled in the same way as a member, and the members then approve the node's current key.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time, WallTime};
use quorate_store::keys::KnownKey;
use quorate_store::membership::{NodeKeys, State};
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
    mirrors: BTreeSet<NodeId>,
    contacts: Vec<Contact>,
    /// The members that have rotated their key, or whose key was revoked.
    rotated: SortedMap<NodeId, MeshKeys>,
}

/// A member's keys according to the main store.
#[derive(Clone, Debug, PartialEq, Eq)]
struct MeshKeys {
    all: Vec<NodeId>,
    current: KnownKey,
    /// The position of the entry that introduces the current key.
    source: Option<(NodeId, u64)>,
    /// Whether the current key was revoked or approved, so that any other key may be a thief's.
    /// After a rotation, another key is merely older or newer.
    is_disputed: bool,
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
            mirrors: in_state(State::Mirror),
            contacts: main.contacts().filter(is_other).cloned().collect(),
            rotated: main.store().map_or_default(mesh_keys),
        }
    }

    /// Returns the addresses of the other nodes that hold `store`.
    pub fn contacts<'a>(&'a self, store: &'a Declared) -> impl Iterator<Item = &'a Contact> {
        let is_member = |node: &NodeId| store.is_for(node) && !self.mirrors.contains(node);
        self.contacts.iter().filter(move |contact| is_member(&contact.node))
    }

    /// Returns whether any member has rotated its key.
    #[must_use]
    pub fn has_rotated_keys(&self) -> bool {
        !self.rotated.is_empty()
    }

    /// Returns the addresses of the main store's mirrors. A new member tries them for each store.
    pub fn mirror_contacts(&self) -> impl Iterator<Item = &Contact> {
        self.contacts.iter().filter(|contact| self.mirrors.contains(&contact.node))
    }
}

fn mesh_keys(main: &Store) -> SortedMap<NodeId, MeshKeys> {
    let members = main.membership();
    let keys = |keys: &NodeKeys| MeshKeys {
        all: keys.all.clone(),
        current: keys.current,
        source: members.introduction(&keys.current.key),
        is_disputed: keys.current.revoked || keys.is_approved,
    };
    members.rotated().iter().map(|(node, of)| (*node, keys(of))).collect()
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
    /// Connect to this mirror's replica of the store. The address is that of the main store's.
    MeetMirror(Contact),
    /// Remove this mirror from the secondary store.
    RemoveMirror(NodeId),
    /// Approve a member's current key in the secondary store, with [`Change::NewKey`].
    Approve {
        /// The member, if it must also be invited in the same entry.
        invite: Option<NodeId>,
        /// The key that is replaced.
        replaces: NodeId,
        /// The author and sequence number of the main store's entry that has the key chain.
        source: (NodeId, u64),
    },
}

/// Reconciles the members of one open secondary store.
#[derive(Clone, Debug, Default)]
pub struct Reconciler {
    /// Since when a member of the mesh has been missing from the store.
    missing_since: Option<Time>,
    sync: Option<SyncRound>,
    /// For each key that was revoked since some time, that time in Unix milliseconds.
    thefts: BTreeMap<NodeId, u64>,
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
    /// Sets the times, in Unix milliseconds, after which the entries of revoked keys are discarded.
    pub fn set_thefts(&mut self, thefts: BTreeMap<NodeId, u64>) {
        self.thefts = thefts;
    }

    /// Returns the height at which `key` was stolen, if this node has a later entry.
    fn stolen_at(&self, store: &Store, key: &NodeId) -> Option<u64> {
        bug!(thefts_spare_secondary_stores => return None);
        let chain = store.chains().of(key)?;
        Some(chain.height_at(WallTime(*self.thefts.get(key)?))).filter(|it| *it < chain.height())
    }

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
        let ended = ended_keys(node.id(), store, mesh, ends);
        for &member in ended.keys() {
            match (ends.get(&member).copied(), members.expelled_at(&member)) {
                (end, _)
                    if let Some(height) = self.stolen_at(store, &member)
                        && end.is_none_or(|end| height < end) =>
                {
                    actions.push(Action::RecordEnd { member, height });
                }
                (Some(end), Some(height)) if end == height => {}
                // A truncation cannot be undone. If the recorded end was overwritten by a node that
                // had not read it yet, the others must follow this node.
                (end, Some(height)) if end.is_none_or(|end| height < end) => {
                    actions.push(Action::RecordEnd { member, height });
                }
                (Some(height), _) => {
                    actions.push(Action::Command(Command::Expel { node: member, height }));
                }
                (None, _) => undecided.extend(members.author(&member).map(|_| member)),
            }
        }
        // A node whose own log may be incomplete cannot judge another member's chain.
        if undecided.is_empty() || !is_writable {
            self.sync = None;
        } else if self.has_synced(now, node, store, mesh, &undecided) {
            let held = |member: &NodeId| store.chains().of(member).map_or(0, |chain| chain.held());
            let record = |&member: &NodeId| Action::RecordEnd {
                member,
                height: held(&member).min(ended[&member]),
            };
            actions.extend(undecided.iter().map(record));
        } else {
            actions.push(Action::Command(Command::Sync(None)));
        }
        actions.extend(mirror_actions(node, store, mesh));
        if is_writable {
            actions.extend(approvals(node.id(), store, mesh));
        }
        let is_missing = |id: &&NodeId| declared.is_for(id) && members.get(id).is_none();
        let missing: Vec<NodeId> = mesh.active.iter().filter(is_missing).copied().collect();
        if missing.is_empty() {
            self.missing_since = None;
            let is_done = actions.is_empty() && undecided.is_empty() && !node.is_suspect();
            return (!is_done).then_some(actions);
        }
        let any_may_invite = now >= self.missing_since.get_or_insert(now).after_ms(INVITE_AFTER_MS);
        let is_due = declared.by == node.id() || any_may_invite;
        if is_due && is_writable && members.is_active(&node.id()) {
            actions.extend(invitations(missing, mesh));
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

/// Returns the keys whose chains in `store` must end, each with the greatest height at which it may:
/// those of removed members, and those that may be in the hands of a thief.
fn ended_keys(
    me: NodeId,
    store: &Store,
    mesh: &Mesh,
    ends: &BTreeMap<NodeId, u64>,
) -> BTreeMap<NodeId, u64> {
    let members = store.membership();
    let writes = |node: &&NodeId| members.get(node).is_none_or(|member| !member.mirror);
    let removed = mesh.removed.iter().filter(writes).flat_map(|node| members.keys_of(node));
    // An end that another node has recorded applies even if the key has since been rotated here.
    let recorded =
        ends.keys().copied().filter(|key| mesh.rotated.contains_key(&members.node_of(key)));
    let is_open = |key: &NodeId| members.author(key).is_some_and(|it| it.limit.is_none());
    let untrusted = mesh.rotated.iter().flat_map(|(node, keys)| {
        members.keys_of(node).filter(is_open).filter_map(|key| keys.end_of(key, me, store, ends))
    });
    removed.chain(recorded).map(|key| (key, u64::MAX)).chain(untrusted).collect()
}

impl MeshKeys {
    /// Decides whether `key`, whose chain in `store` is open, must stop writing. Returns the key to
    /// expel for that, and the greatest height at which its chain may end.
    fn end_of(
        &self,
        key: NodeId,
        me: NodeId,
        store: &Store,
        ends: &BTreeMap<NodeId, u64>,
    ) -> Option<(NodeId, u64)> {
        let members = store.membership();
        let node = members.node_of(&key);
        if !self.is_disputed {
            // A member that was invited with a later key has never closed the chain of its first.
            let is_replaced = key != self.current.key && key != members.current_key(&node);
            return (is_replaced && self.all.contains(&key)).then_some((key, u64::MAX));
        }
        // A rotation of the approved key may arrive in this store before the main one.
        if !self.current.revoked && members.follows(&key, &self.current.key) {
            return None;
        }
        // Go back to the last key that the main store knows.
        let (mut origin, mut height, mut is_final) = (key, u64::MAX, false);
        for _ in members.keys_of(&node) {
            let Some((by, seq)) = members.introduction(&origin) else { break };
            if self.all.contains(&origin) || members.node_of(&by) != node {
                break;
            }
            is_final |= store.is_settled(&by, seq) || ends.get(&by).is_some_and(|end| seq <= *end);
            (origin, height) = (by, seq - 1);
        }
        if !self.all.contains(&origin) {
            // A member has approved that key here. Unless it was this node, the main store may lag.
            return members.has_approved(&me, &origin).then_some((key, u64::MAX));
        }
        // Until a key is approved, a later one may be the owner's or the thief's. An expulsion is
        // permanent, so undo the rotation instead: an approval can then restore the key.
        Some(if self.current.revoked && !is_final { (origin, height) } else { (key, u64::MAX) })
    }
}

/// Returns the actions that connect `node` to the mirrors that may have `store`, and to no others.
fn mirror_actions(node: &Node, store: &Store, mesh: &Mesh) -> Vec<Action> {
    let members = store.membership();
    let is_dialled = |mirror: &NodeId| node.contacts().any(|contact| contact.node == *mirror);
    let dialling = mesh.mirror_contacts().filter_map(|contact| {
        // A founder is a member even of a store whose entries it has lost.
        let may_have_it = members.may_hold(&contact.node)
            || members.get(&node.id()).is_none()
            || node.is_suspect();
        match (may_have_it, is_dialled(&contact.node)) {
            (true, false) => Some(Action::MeetMirror(contact.clone())),
            (false, true) => Some(Action::Command(Command::Part(contact.node))),
            _ => None,
        }
    });
    let is_mirror = |id: &NodeId| members.get(id).is_some_and(|it| it.state == State::Mirror);
    let removed =
        mesh.removed.iter().filter(|id| is_mirror(id) && members.may_remove(&node.id(), id));
    dialling.chain(removed.map(|id| Action::RemoveMirror(*id))).collect()
}

/// Returns the approvals that `me` owes to the members that have no usable key in `store`.
fn approvals(me: NodeId, store: &Store, mesh: &Mesh) -> Vec<Action> {
    let members = store.membership();
    let approval = |(node, keys): (&NodeId, &MeshKeys)| {
        let key = &keys.current.key;
        let is_needed = mesh.active.contains(node) && !members.is_active(node);
        let is_owed = members.has_say_on_keys(&me, node) && !members.has_approved(&me, key);
        let (replaces, source) = (members.current_key(node), keys.source?);
        (is_needed && is_owed && replaces != *key).then_some(Action::Approve {
            invite: None,
            replaces,
            source,
        })
    };
    mesh.rotated.iter().filter_map(approval).collect()
}

/// Returns the actions that invite these members. One that has rotated its key is invited with the
/// current one, so that the store's encryption key is never wrapped for an old key.
fn invitations(missing: Vec<NodeId>, mesh: &Mesh) -> Vec<Action> {
    let (mut actions, mut plain) = (Vec::new(), Vec::new());
    for node in missing {
        match mesh.rotated.get(&node).and_then(|keys| keys.source) {
            Some(source) => {
                actions.push(Action::Approve { invite: Some(node), replaces: node, source });
            }
            None => plain.push(Change::Invite { node }),
        }
    }
    actions.extend((!plain.is_empty()).then_some(Action::Invite(plain)));
    actions
}
