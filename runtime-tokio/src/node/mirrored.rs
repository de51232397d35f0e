//! Nodes that hold a store on behalf of others, for a [mirror](crate::mirror). Such a node writes
//! no entries, and shares the process, key and listener of the mirror's own node. This module also
//! has the queries that mirroring makes of any node's chains: their tips, and the entries at given
//! positions.

use std::sync::Arc;

use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_mesh::ticket::Ticket;
use quorate_mirror::audit::EntryPosition;
use quorate_node::{Command, Config, Contact, Node as Machine};
use quorate_store::entry::Link;
use quorate_store::hash::Hash;
use quorate_store::identity::verify;
use quorate_store::invitation::Invitation;
use quorate_store::store::{Change, Founding, Store};
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use super::address::{Addresses, follow_listener};
use super::capacity::Capacity;
use super::content::blob_store::BlobStore;
use super::data_dir::OldJournal;
use super::delegate::entry_of;
use super::keys::SharedKeys;
use super::reader::SnapshotCache;
use super::{Node, NodeCodec, NodeDelegate, NodeError, NodeShared, RunningNode};
use crate::disk::storage::Storage;
use crate::host::handle::Stopped;
use crate::host::{self, Settings, Setup};
use crate::net::Net;
use crate::net::mux::WeakConnections;
use crate::net::shared_listener::Rooms;
use crate::task;

/// The parameters for starting the node of a mirrored store.
#[derive(Debug)]
pub(crate) struct MirroredStoreSetup<N: Net> {
    pub(crate) net: N,
    pub(crate) rooms: Rooms<N::Stream>,
    pub(crate) keys: Arc<SharedKeys>,
    pub(crate) blob_store: Arc<BlobStore>,
    pub(crate) storage: Storage,
    /// The advertised address of the process's listener, which may change.
    pub(crate) listener: Arc<Addresses>,
    pub(crate) founding: Founding,
}

/// Returns the endpoint name of a mirrored store, which also appears in its addresses. It is a
/// prefix of the store's ID that is long enough to make collisions infeasible.
pub(crate) fn endpoint_of(store: &Hash) -> String {
    data_encoding::HEXLOWER.encode(&store.prefix())
}

impl Node {
    /// Starts a node that mirrors the store with the genesis record `founding`. `storage` may
    /// already contain the store.
    pub(crate) async fn start_mirrored<N: Net>(
        store_setup: MirroredStoreSetup<N>,
    ) -> Result<(Node, RunningNode), NodeError> {
        let MirroredStoreSetup { net, rooms, keys, blob_store, storage, listener, founding } =
            store_setup;
        let room = endpoint_of(&founding.store());
        let address = listener.now().map(|address| format!("{address}/{room}"));
        let identity = keys.identity();
        let id = identity.id();
        let config = Config { identity, verify, address: address.clone(), suspect: false };
        let mut machine = Machine::new(config);
        let suspect = Arc::default();
        machine.keep_only();
        let delegate = NodeDelegate::new(
            OldJournal::default(),
            Arc::clone(&suspect),
            Some(Arc::clone(&blob_store)),
        );
        let (catching_up, moves) = (delegate.catching_up(), delegate.subscribe_changes());
        let probe = storage.probe();
        let setup = Setup {
            machine,
            delegate,
            net,
            rooms,
            codec: NodeCodec,
            identity: keys.tls.clone(),
            storage,
            journal: None,
            settings: Settings { room: Some(room.clone()), ..Settings::default() },
        };
        let running = host::start(setup).await?;
        let (handle, addresses) = (running.handle(), Arc::new(Addresses::new(address)));
        let follow = follow_listener((listener, room), Arc::clone(&addresses), handle.clone());
        let follower = Some(AbortOnDropHandle::new(task::spawn(follow)));
        let (listens, moments) = (None, SnapshotCache::default());
        // A mirror node has no key index, so it needs no memory limit.
        let capacity = Arc::new(Capacity::of(Some(u64::MAX)));
        let about = Arc::new(NodeShared {
            id,
            listens,
            addresses,
            suspect,
            catching_up,
            moves,
            moments,
            keep_history: None,
            recorder_limit: None,
            blob_store: Some(blob_store),
            keys,
            provider_ttl: std::sync::OnceLock::new(),
            external: std::sync::OnceLock::new(),
            blob_retention: crate::node::content::BlobRetention::default(),
            blob_cache: crate::node::content::Cache::default(),
            connections: WeakConnections::default(),
            capacity,
            probe,
            damaged_at_start: 0,
        });
        let node = Node { handle, about };
        let has_store = node.handle.query(|machine, _| machine.store().is_some()).await?;
        if !has_store {
            let (contacts, invitation) = (Vec::new(), Invitation::default());
            node.join(Ticket { founding, contacts, invitation }).await?;
        }
        Ok((node, RunningNode { running, _follower: follower, _relay: None, store: None }))
    }

    /// Runs `read` on the state machine, and returns the result once the state that it saw is
    /// durable.
    pub(crate) async fn query<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Machine) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        self.handle.query(|machine, _| read(machine)).await
    }

    /// Sends the state machine a command that has no response.
    pub(crate) async fn command(&self, command: Command) -> Result<(), Stopped> {
        self.handle.command(command).await
    }

    /// Maintains links to the given contacts, except for this node itself.
    pub(crate) async fn connect_to(&self, mut contacts: Vec<Contact>) -> Result<(), NodeError> {
        contacts.retain(|contact| contact.node != self.id());
        for contact in contacts {
            self.handle.command(Command::Trust(contact.node)).await?;
            self.handle.command(Command::Meet(contact)).await?;
        }
        Ok(())
    }

    /// Stops dialling `peer`, including after a restart. An existing link stays up.
    pub(crate) async fn stop_dialling(&self, peer: NodeId) -> Result<(), NodeError> {
        Ok(self.handle.command(Command::Part(peer)).await?)
    }

    /// With `Some`, marks the store as full: it accepts no new entries, and only snapshots of up to
    /// `room_bytes`. With `None`, it accepts everything again.
    pub(crate) async fn set_full(&self, room_bytes: Option<u64>) -> Result<(), NodeError> {
        Ok(self.handle.command(Command::Full(room_bytes)).await?)
    }

    /// Returns a hash that identifies the store's base checkpoint.
    pub(crate) async fn base_checkpoint(&self) -> Result<Hash, NodeError> {
        Ok(self.query(Machine::rests_on).await?)
    }

    /// Returns whether any peer is connected.
    pub(crate) async fn has_open_peer(&self) -> Result<bool, NodeError> {
        Ok(self.handle.query(|machine, _| machine.peers().iter().any(|peer| peer.open)).await?)
    }

    /// Admits a mirror to the store unless it is known there, so that it can connect and replicate.
    /// With `readmit`, also admits one that was removed, if this node may.
    pub(crate) async fn admit_mirror(
        &self,
        mirror: NodeId,
        readmit: bool,
    ) -> Result<(), NodeError> {
        let is_member = move |machine: &Machine| {
            machine.store().map(Store::membership).is_some_and(|members| {
                members.get(&mirror).is_some()
                    && !(readmit && members.may_readmit(&machine.id(), &mirror))
            })
        };
        if !self.handle.query(move |machine, _| is_member(machine)).await? {
            self.write(vec![Change::Mirror { node: mirror }]).await?;
        }
        Ok(())
    }

    /// Returns whether a mirror of the store would get plaintext: the store is not encrypted, or still
    /// has writes from before it was. It may read the whole log.
    #[doc(hidden)]
    pub async fn has_plaintext(&self) -> Result<bool, NodeError> {
        /// Number of entries that are in memory at a time.
        const PAGE: usize = 128;
        let read = |machine: &Machine| {
            let store = machine.store().filter(|store| store.sealing().is_some())?;
            let entries = store.chains().iter().flat_map(|chain| chain.held_from(1));
            Some(entries.map(|(_, meta)| meta.position).collect::<Vec<u64>>())
        };
        let Some(mut positions) = self.query(read).await? else { return Ok(true) };

        // Plaintext is usually at the start of the log.
        positions.sort_unstable();
        for page in positions.chunks(PAGE) {
            let entries = self.load(page.to_vec()).await?;
            if entries.iter().any(|entry| entry.ops().iter().any(|op| !op.is_public())) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether this main store's `mirror` must not get the secondary store of `other`, although
    /// `selection` includes it. The owner of an encrypted main store has agreed only to the plaintext
    /// of the stores that are named there, or that have admitted the mirror.
    #[doc(hidden)]
    pub async fn withholds(
        &self,
        other: &Node,
        mirror: NodeId,
        selection: &quorate_mirror::Selection,
    ) -> Result<bool, NodeError> {
        let read = move |machine: &Machine| {
            let store = machine.store()?;
            Some((store.founding().store(), store.membership().may_hold(&mirror)))
        };
        let is_agreed = (other.query(read).await?).is_some_and(|(store, is_admitted)| {
            is_admitted || selection.named.contains_key(&store)
        });
        Ok(!is_agreed && self.sealing().await?.is_some() && other.has_plaintext().await?)
    }

    /// Returns the connected mirrors that may still serve an expelled key.
    #[doc(hidden)]
    pub async fn mirrors_missing_expulsions(&self) -> Result<Vec<NodeId>, NodeError> {
        let read = |machine: &Machine| machine.mirrors_missing_expulsions().collect();
        Ok(self.query(read).await?)
    }

    /// Returns the durable tips of all chains and the number of stored entries. Returns nothing if
    /// `member` is not an active member.
    pub(crate) async fn tips(&self, member: NodeId) -> Result<(Vec<Link>, u64), NodeError> {
        let read = |store: &Store| {
            let tips = store.chains().iter().map(quorate_store::sigchain::Chain::tip);
            let tips = tips.filter(|tip| tip.height > 0);
            let link = |tip: quorate_store::frontier::Tip| Link {
                author: tip.author,
                seq: tip.height,
                hash: tip.hash,
            };
            (tips.map(link).collect(), store.held())
        };
        let may_know = move |store: &&Store| store.membership().is_active(&member);
        let read = move |machine: &Machine| machine.store().filter(may_know).map(read);
        Ok(self.query(read).await?.unwrap_or_default())
    }

    /// Returns the hashes of the entries at the chain positions `positions`. An entry that is not
    /// stored, or that a pending snapshot may replace, is `None`.
    pub(crate) async fn hashes_at(
        &self,
        positions: Vec<EntryPosition>,
    ) -> Result<Vec<Option<Hash>>, NodeError> {
        let read = move |machine: &Machine| {
            let store = machine.store().filter(|_| !machine.awaits_snapshot());
            let hash = |position: &EntryPosition| store?.hash_at(&position.author, position.seq);
            positions.iter().map(hash).collect()
        };
        Ok(self.handle.query(move |machine, _| read(machine)).await?)
    }

    /// Reads the entries at the chain positions `targets` from disk. A missing entry is `None`, and
    /// all are `None` if `member` is not an active member.
    pub(crate) async fn entries_at(
        &self,
        targets: Vec<EntryPosition>,
        member: NodeId,
    ) -> Result<Vec<Option<Bytes>>, NodeError> {
        let read = move |machine: &Machine| {
            let position = |target: &EntryPosition| {
                let store = machine.store()?;
                let may_know = store.membership().is_active(&member);
                let chain = store.chains().of(&target.author).filter(|_| may_know)?;
                Some(chain.get(target.seq)?.position)
            };
            targets.iter().map(position).collect::<Vec<Option<u64>>>()
        };
        let positions = self.handle.query(move |machine, _| read(machine)).await?;
        // Map a missing entry to a log position that cannot exist.
        let found =
            self.records(positions.into_iter().map(|at| at.unwrap_or(u64::MAX)).collect()).await?;
        Ok(found.into_iter().map(|record| record.and_then(entry_of)).collect())
    }

    /// Reads the encoded records at these log positions. A deleted or corrupt one is `None`.
    pub(crate) async fn records(
        &self,
        positions: Vec<u64>,
    ) -> Result<Vec<Option<Bytes>>, NodeError> {
        let (sender, receiver) = oneshot::channel();
        self.handle
            .with_delegate(move |_, actions| {
                actions.load(positions, |found| drop(sender.send(found)));
            })
            .await?;
        receiver.await.map_err(|_| NodeError::Stopped)
    }

    /// Returns a counter that advances whenever the store changes.
    pub(crate) fn changes(&self) -> tokio::sync::watch::Receiver<u64> {
        self.about.moves.clone()
    }
}
