//! Rotating a running node's key, and revoking and approving other members' keys. The rules are in
//! [`quorate_store::membership::NodeKeys`].

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_machine::{NodeId, WallTime};
use quorate_mirror::audit::EntryPosition;
use quorate_node::{Command, Node as Machine};
use quorate_store::entry::{Entry, Op};
use quorate_store::identity::Identity;
use quorate_store::keys::{KeyChain, KnownKey};
use quorate_store::membership::{Membership, State};
use quorate_store::sigchain::ForkProof;
use quorate_store::store::{Change, Store, WriteError};
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;

use super::data_dir::Unlocked;
use super::read::{ENDS, THEFTS};
use super::{Node, NodeError};
use crate::host::wall;
use crate::keys::file::{self, KeyFile, KeyFileError};
use crate::keys::protection::Protection;
use crate::net::tls::{self, TlsError};
use crate::task;

/// The default time for which peers accept a node's previous key.
pub const DEFAULT_WINDOW: Duration = Duration::from_secs(600);
/// Minimum interval between two checks of the members' keys while the store is changing.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The keys that all nodes of a process share.
#[derive(Debug)]
pub(crate) struct SharedKeys {
    identity: watch::Sender<Identity>,
    pub(crate) tls: tls::Identity,
    /// The data directory, if the keys came from one.
    dir: Option<PathBuf>,
    /// Held during a rotation, so that keys are applied in the order in which they were written.
    rotating: Mutex<()>,
}

impl SharedKeys {
    pub(super) fn new(
        stored: Option<(Identity, PathBuf)>,
        seed: [u8; 32],
    ) -> Result<Arc<SharedKeys>, TlsError> {
        let (identity, dir) = stored.unzip();
        let identity = identity.unwrap_or_else(|| Identity::from_seed(seed));
        let tls = tls::Identity::of(&identity, tls::crypto_provider())?;
        dir.iter().for_each(|dir| tls.peer_keys().load(dir));
        let (identity, rotating) = (watch::Sender::new(identity), Mutex::default());
        Ok(Arc::new(SharedKeys { identity, tls, dir, rotating }))
    }

    pub(crate) fn identity(&self) -> Identity {
        self.identity.borrow().clone()
    }

    /// Returns a receiver of the identity after each rotation.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Identity> {
        self.identity.subscribe()
    }
}

/// Why a key was not rotated, revoked or approved. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// That node is not a member.
    #[error("{} is not a member of this mesh", .0.short())]
    NotAMember(NodeId),
    /// This node is not authorized to revoke or approve that node's keys.
    #[error(
        "this node cannot revoke or approve the keys of {}: run the command on a member nearer the \
         founder, or, for the founder, on a majority of the members that it invited",
        .0.short()
    )]
    NoAuthority(NodeId),
    /// The key cannot be approved, because it was revoked or has forked.
    #[error(
        "that key was revoked, replaced or has forked: run `quorate key rotate` on the node again"
    )]
    Spent,
    /// The given keys belong to another node.
    #[error("these keys belong to {}, another node", .0.short())]
    OtherNode(NodeId),
    /// The key file cannot be changed.
    #[error(transparent)]
    File(#[from] KeyFileError),
    /// The node failed.
    #[error(transparent)]
    Node(Box<NodeError>),
}

impl<E: Into<NodeError>> From<E> for KeyError {
    fn from(error: E) -> KeyError {
        KeyError::Node(Box::new(error.into()))
    }
}

/// The keys of a node, and what it knows of others'.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KeyStatus {
    /// This node's keys.
    pub own: KeyChain,
    /// What protects them, if they are in a data directory.
    pub protection: Option<Protection>,
    /// The state and the current key of each member that has not been removed.
    pub members: BTreeMap<NodeId, (State, KnownKey)>,
    /// The newest key of each peer outside the mesh that has rotated its key.
    pub pinned: BTreeMap<NodeId, KnownKey>,
    /// The number of connections refused because of a replaced or revoked key.
    pub refused: u64,
    /// The node and the time of the last such refusal.
    pub last_refused: Option<(NodeId, WallTime)>,
}

/// The result of revoking or approving a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Decision {
    /// Whether it is in effect. A decision on the founder waits for a majority.
    pub in_effect: bool,
    /// For the founder, the number of votes that a majority needs.
    pub majority: Option<usize>,
}

impl Node {
    /// Returns this node's secret keys.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.about.keys.identity()
    }

    /// Returns the identity with which this process connects to other nodes. It follows rotations.
    #[must_use]
    pub fn tls_identity(&self) -> tls::Identity {
        self.about.keys.tls.clone()
    }

    /// Replaces this node's key with a new one, in all of its stores. Peers accept the previous key
    /// for `window`. Once this returns, the rotation completes even if the node is killed.
    ///
    /// # Errors
    ///
    /// Fails if the key file cannot be changed.
    pub async fn rotate_key(&self, window: Duration) -> Result<KeyChain, KeyError> {
        let (node, dir) =
            (self.clone(), self.about.keys.dir.clone().ok_or(KeyFileError::External)?);
        let window_ms = u64::try_from(window.as_millis()).unwrap_or(u64::MAX);
        // Peers' clocks may be behind, so an empty window ends in the distant past.
        let until = WallTime(if window_ms == 0 { 0 } else { wall().0.saturating_add(window_ms) });
        // In a task of its own, so that the node uses the new key even if the caller goes away.
        let rotation = task::spawn(async move {
            let _alone = node.about.keys.rotating.lock().await;
            let rotated = spawn_blocking(move || file::rotate(&dir, until)).await;
            let identity = rotated.map_err(|_| NodeError::Stopped)??;
            node.use_keys(identity.clone()).await?;
            Ok(identity.key_chain())
        });
        rotation.await.map_err(|_| NodeError::Stopped)?
    }

    /// Rotates to the newest key of `identity`, for a node whose keys
    /// [the caller supplies](super::data_dir::DataDir::open_with_keys). The caller must
    /// supply the same keys at every later start.
    ///
    /// # Errors
    ///
    /// Fails if `identity` does not extend this node's keys.
    pub async fn use_keys(&self, identity: Identity) -> Result<(), KeyError> {
        let keys = &self.about.keys;
        if identity.id() != self.id() || identity.key(&keys.identity().newest().id()).is_none() {
            return Err(KeyError::OtherNode(identity.id()));
        }
        keys.tls.set_keys(&identity);
        keys.identity.send_replace(identity.clone());
        self.command(Command::Keys(identity)).await?;
        Ok(self.query(|_| ()).await?)
    }

    /// Revokes the keys of the member `node`, which cannot connect or write until a new key is
    /// [approved](Node::approve_key). With `since`, its entries after that time are discarded too.
    ///
    /// The founder's entries are cut off only with `stolen`, a copy of its keys.
    ///
    /// # Errors
    ///
    /// Fails if this node lacks authority over that member, or a peer runs an earlier version.
    pub async fn revoke_key(
        &self,
        node: NodeId,
        since: Option<WallTime>,
        stolen: Option<Identity>,
    ) -> Result<Decision, KeyError> {
        if let Some(other) = stolen.as_ref().map(Identity::id).filter(|id| *id != node) {
            return Err(KeyError::OtherNode(other));
        }
        let plan = move |store: &Store| (store.id(), store.revocations(&node, since));
        let (store, mut revocations) = self.plan_decision(node, plan).await?;
        for (key, height) in &revocations {
            if let Some(key) = stolen.as_ref().and_then(|stolen| stolen.key(key)) {
                self.command(Command::Prove(ForkProof::revoking(key, store, *height))).await?;
            }
        }
        if stolen.is_some() {
            // The fork may have invalidated the thief's rotations.
            (_, revocations) = self.plan_decision(node, plan).await?;
        }
        let revoke = |(key, height)| Change::Revoke { key, height };
        // The secondary stores follow this, on whichever nodes they are.
        let theft = |(key, _): &(NodeId, u64)| {
            let value = since?.0.to_string().into();
            Some(Change::Put { key: format!("{ENDS}{THEFTS}/{key}").into(), value })
        };
        let thefts: Vec<Change> = revocations.iter().filter_map(theft).collect();
        self.write(revocations.into_iter().map(revoke).chain(thefts).collect()).await?;
        self.decision(node, move |members| members.is_revoked(&node)).await
    }

    /// Returns the time of the last entry of `node` that pruning has made final, if that is after
    /// `since`. A revocation cannot discard the entries up to it.
    #[doc(hidden)]
    pub async fn final_after(
        &self,
        node: NodeId,
        since: WallTime,
    ) -> Result<Option<WallTime>, NodeError> {
        let read = move |machine: &Machine| {
            let store = machine.store()?;
            let marks = store.rest().marks.iter();
            let own = marks.filter(|mark| store.membership().node_of(&mark.author) == node);
            own.map(|mark| mark.hlc.wall()).max().filter(|last| *last > since)
        };
        Ok(self.query(read).await?)
    }

    /// Approves the newest key of `chain` for its node, and revokes that node's other keys.
    ///
    /// # Errors
    ///
    /// Fails like [`revoke_key`](Node::revoke_key), or if the key was used and is no longer valid.
    pub async fn approve_key(&self, chain: KeyChain) -> Result<Decision, KeyError> {
        let (node, key) = (chain.node(), chain.newest());
        let plan = move |store: &Store| {
            let members = store.membership();
            let is_spent = members.author(&key).is_some_and(|it| it.limit.is_some())
                || (members.current_key(&node) == key && members.is_revoked(&node));
            (!is_spent).then(|| store.approval(&chain))
        };
        self.write(self.plan_decision(node, plan).await?.ok_or(KeyError::Spent)?).await?;
        self.decision(node, move |members| members.is_current(&key)).await
    }

    /// Checks that this node may decide on the keys of `node`, and runs `plan`.
    async fn plan_decision<T: Send + 'static>(
        &self,
        node: NodeId,
        plan: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Result<T, KeyError> {
        let check = move |machine: &Machine| {
            let store = machine.store().ok_or(WriteError::NotAMember)?;
            let member = store.membership().get(&node).filter(|it| !it.mirror);
            member.filter(|it| it.state != State::Removed).ok_or(KeyError::NotAMember(node))?;
            match store.membership().has_say_on_keys(&machine.id(), &node) {
                true => Ok(plan(store)),
                false => Err(KeyError::NoAuthority(node)),
            }
        };
        self.query(check).await?
    }

    async fn decision(
        &self,
        node: NodeId,
        holds: impl FnOnce(&Membership) -> bool + Send + 'static,
    ) -> Result<Decision, KeyError> {
        let read = move |machine: &Machine| {
            let members = machine.store()?.membership();
            let majority =
                (node == members.founder()).then(|| members.founder_voters().count() / 2 + 1);
            Some(Decision { in_effect: holds(members), majority })
        };
        self.update_member_keys().await?;
        Ok(self.query(read).await?.ok_or(WriteError::NotAMember)?)
    }

    /// Forgets the newest key of a peer outside the mesh, so that any key of that node is accepted
    /// and remembered instead. Returns whether one was remembered.
    #[must_use]
    pub fn forget_key(&self, node: &NodeId) -> bool {
        self.about.keys.tls.peer_keys().unpin(node)
    }

    /// Returns the key with which this node writes to this store, unless it cannot write. After a
    /// rotation, that becomes the newest key as soon as the node may write.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn current_key(&self) -> Result<Option<NodeId>, NodeError> {
        let (me, newest) = (self.id(), self.identity().newest().id());
        let usable = move |store: &Store| {
            // An empty store rotates with its first entry.
            if store.held() == 0 && store.membership().founder() == me {
                return Some(newest);
            }
            let key = store.own_key();
            (store.membership().is_current(&key) && store.is_own(&key)).then_some(key)
        };
        Ok(self.query(move |machine| machine.store().and_then(usable)).await?)
    }

    /// Returns the keys of this node and its peers.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn key_status(&self) -> Result<KeyStatus, NodeError> {
        let members = |store: &Store| {
            let members = store.membership();
            let current = members.iter().filter(|(_, it)| it.state != State::Removed && !it.mirror);
            let key = |node: &NodeId| members.rotated().get(node).map(|keys| keys.current);
            let first = |node: &NodeId| KnownKey::of(&KeyChain::new(*node));
            current
                .map(|(node, it)| (*node, (it.state, key(node).unwrap_or_else(|| first(node)))))
                .collect()
        };
        let members: BTreeMap<_, _> =
            self.query(move |machine| machine.store().map_or_default(members)).await?;
        let keys = &self.about.keys;
        let file = keys.dir.as_ref().and_then(|dir| KeyFile::read(&dir.join(file::NAME)).ok());
        let (mut pinned, (refused, last_refused)) =
            (keys.tls.peer_keys().pinned(), keys.tls.peer_keys().refused());
        pinned.retain(|node, _| !members.contains_key(node));
        let (own, protection) = (keys.identity().key_chain(), file.map(|file| file.protection()));
        Ok(KeyStatus { own, protection, members, pinned, refused, last_refused })
    }

    pub(crate) fn shared_keys(&self) -> Arc<SharedKeys> {
        Arc::clone(&self.about.keys)
    }

    /// Returns the keys for opening a secondary store, which needs no seed.
    pub(crate) fn unlocked(&self) -> Unlocked {
        (self.identity(), [0; 32])
    }

    /// Returns the encoded key chain in the entry of `author` at `seq`.
    pub(crate) async fn key_chain_at(
        &self,
        (author, seq): (NodeId, u64),
    ) -> Result<Option<Bytes>, NodeError> {
        let bytes = self.entries_at(vec![EntryPosition { author, seq }], self.id()).await?.pop();
        let Some(entry) = bytes.flatten().and_then(|bytes| Entry::decode(bytes).ok()) else {
            return Ok(None);
        };
        Ok(entry.ops().iter().find_map(|op| match op {
            Op::NewKey { chain, .. } => Some(Bytes::copy_from_slice(chain)),
            _ => None,
        }))
    }

    /// Passes rotations on to this node and, for the main store, the members' keys on to TLS.
    pub(super) async fn follow_keys(&self, is_main: bool) -> Result<(), NodeError> {
        let (node, mut rotations, mut changes) =
            (self.clone(), self.about.keys.subscribe(), self.changes());
        // The key may have been rotated while this node was starting.
        if rotations.borrow().has_rotated() {
            rotations.mark_changed();
        }
        if is_main {
            self.update_member_keys().await?;
        }
        task::spawn(async move {
            loop {
                let followed = tokio::select! {
                    _ = rotations.changed() => node.command(Command::Keys(node.identity())).await.is_ok(),
                    changed = changes.changed() => {
                        let is_running = changed.is_ok() && (!is_main || node.update_member_keys().await.is_ok());
                        tokio::time::sleep(CHECK_INTERVAL).await;
                        is_running
                    }
                };
                if !followed {
                    return;
                }
            }
        });
        Ok(())
    }

    async fn update_member_keys(&self) -> Result<(), NodeError> {
        let peers = Arc::clone(self.about.keys.tls.peer_keys());
        // This runs on the node's task, so concurrent updates apply in order.
        let update = move |machine: &Machine| {
            let rotated = machine.store().into_iter().flat_map(|it| it.membership().rotated());
            peers.set_members(rotated.map(|(node, keys)| (*node, keys.current)).collect());
        };
        Ok(self.handle.peek(update).await?)
    }
}
