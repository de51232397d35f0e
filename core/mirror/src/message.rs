//! The mirror protocol's messages, persistent records, commands and events.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::{NodeId, WallTime};
use quorate_mesh::contact::Contact;
use quorate_store::entry::Link;
use quorate_store::hash::Hash;
use quorate_store::identity::Identity;
use quorate_store::store::Founding;
use serde::{Deserialize, Serialize};

use super::accounting::{Lease, Leaving, Reason, Refusal, Trust};
use super::audit::{EntryPosition, Proof, Verdict};
use super::grants::{Admissions, Leases};
use super::statement::{Notice, Receipt, Signed};
use super::tokens::Tokens;

/// A message between an owner and a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Requests or renews a lease on a store. The mirror responds with a receipt or a refusal.
    Ask {
        /// The request's serial number, which the response echoes.
        serial: u64,
        /// The store's genesis record.
        founding: Founding,
        /// The nodes from which the store can be fetched.
        contacts: Vec<Contact>,
        /// The store's priority among the owner's stores. If the owner is over quota, higher ones
        /// are evicted last.
        priority: u8,
        /// A mirror token, which admits an owner that the mirror does not trust.
        token: Option<Signed>,
    },
    /// The mirror refuses a lease request.
    Refused {
        /// The serial number of the request.
        serial: u64,
        /// The reason for the refusal.
        reason: Refusal,
    },
    /// The mirror's signed receipt for the entries that it stores.
    Receipt(Signed),
    /// The owner cancels its lease on this store.
    Delete(Hash),
    /// The mirror confirms that the owner has no lease on this store.
    Deleted(Hash),
    /// The mirror's signed eviction notice. It is repeated until [`Message::Noted`] acknowledges
    /// it.
    Notice(Signed),
    /// The owner acknowledges the notice with this serial number.
    Noted(u64),
    /// An audit challenge: the mirror must prove that it stores these entries.
    Challenge {
        /// Selects the chunk to prove for each entry. The response echoes it.
        nonce: u64,
        /// The ID of the audited store.
        store: Hash,
        /// The positions of the challenged entries, at most [`PLACES`](super::audit::PLACES).
        places: Vec<EntryPosition>,
    },
    /// The mirror's response to a challenge.
    Shown {
        /// The nonce of the challenge.
        nonce: u64,
        /// One proof per challenged position, in order, or `None` for a missing entry.
        proofs: Vec<Option<Proof>>,
    },
}

/// A persistent record. It contains its own log position, so that positions stay stable when other
/// records are deleted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Record {
    /// The record's position in the log.
    pub position: u64,
    /// When the record was written, in milliseconds on the mirror's clock.
    pub at_ms: u64,
    /// The record's content.
    pub body: Body,
}

/// The content of a record. A later record about the same subject replaces the earlier one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    /// Persists the mirror's clock, and nothing else.
    Clock,
    /// A store has been added to the mirror.
    Store {
        /// The store's genesis record.
        founding: Founding,
        /// The nodes from which the store can be fetched.
        contacts: Vec<Contact>,
    },
    /// A lease has been granted, renewed or ended.
    Lease {
        /// The ID of the leased store.
        store: Hash,
        /// The leaseholder.
        owner: NodeId,
        /// The lease's expiry, priority and state.
        lease: Lease,
        /// The owner's quota in bytes, which applies unless the operator has set one.
        granted: Option<u64>,
    },
    /// A store has been marked for removal.
    Leaving {
        /// The store's ID.
        store: Hash,
        /// The time of the removal and its reason.
        leaving: Leaving,
    },
    /// A store's pending removal has been cancelled.
    Spared(Hash),
    /// A store has been removed.
    Gone(Hash),
    /// The operator explicitly trusts a node.
    Trusted {
        /// The trusted node.
        node: NodeId,
        /// The node's quota setting.
        trust: Trust,
    },
    /// The operator no longer trusts a node.
    Distrusted(NodeId),
    /// An eviction has happened, or its owner has acknowledged it.
    Evicted(Eviction),
    /// The eviction with this serial number has been dropped from the history.
    Forgotten(u64),
    /// This node uses a mirror for its own store.
    Using(Using),
    /// This node no longer uses the mirror.
    Unused(NodeId),
    /// A mirror's latest signed statement: a receipt or an eviction notice.
    Receipt(Signed),
    /// The secondary stores that a mirror is to keep for this node.
    Selected {
        /// The mirror's node ID.
        mirror: NodeId,
        /// The stores.
        stores: Selection,
    },
    /// A store was read.
    Demand {
        /// The store's ID.
        store: Hash,
        /// The amount by which its priority is raised from now on. Zero deletes the record.
        level: u8,
    },
}

/// The secondary stores that a mirror keeps for an owner, beside the main one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Selection {
    /// Whether it keeps all of them, including those that the owner creates or joins later.
    pub all: bool,
    /// The stores that were named, each with its priority if that differs from the main store's.
    pub named: BTreeMap<Hash, Option<u8>>,
}

impl Selection {
    /// Returns whether the store with this ID is selected.
    #[must_use]
    pub fn contains(&self, store: &Hash) -> bool {
        self.all || self.named.contains_key(store)
    }
}

/// A record of the eviction of a store, for one of its owners.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Eviction {
    /// The eviction's unique serial number.
    pub serial: u64,
    /// The ID of the evicted store.
    pub store: Hash,
    /// The affected owner, or `None` if the store had none.
    pub owner: Option<NodeId>,
    /// The reason for the eviction.
    pub reason: Reason,
    /// The store's size, in bytes.
    pub bytes: u64,
    /// The time of the eviction, by the mirror's wall clock.
    pub at: WallTime,
    /// Whether the owner has acknowledged the notice.
    pub told: bool,
}

/// The configuration of a mirror that this node uses for its own store.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Using {
    /// The mirror's node ID.
    pub mirror: NodeId,
    /// The mirror's address, as `host:port`.
    pub address: String,
    /// The mirror token that the mirror issued, if any.
    pub token: Option<Signed>,
    /// The store's priority among this owner's stores.
    pub priority: u8,
    /// Whether the store is to be deleted from the mirror.
    pub leaving: bool,
}

/// A command from the host or the operator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Reports a store that was found on disk.
    Found {
        /// The store's genesis record.
        founding: Founding,
        /// The store's size on disk, in bytes.
        bytes: u64,
    },
    /// Reports that the startup scan is complete: every store on disk has been reported.
    Surveyed,
    /// Reports a store's current size.
    Measured {
        /// The store's ID.
        store: Hash,
        /// The store's size on disk, in bytes.
        bytes: u64,
        /// Whether the store is in use.
        active: bool,
    },
    /// Answers [`Event::Describe`].
    Described {
        /// The request ID from the event.
        ticket: u64,
        /// The tip of each chain.
        tips: Vec<Link>,
        /// The number of entries in the store.
        entries: u64,
    },
    /// Answers [`Event::Read`].
    Entries {
        /// The request ID from the event.
        ticket: u64,
        /// The entry at each requested position, in order, or `None` for a missing entry.
        entries: Vec<Option<Bytes>>,
    },
    /// Trusts a node explicitly, or revokes that trust.
    Trust {
        /// The node to trust or distrust.
        node: NodeId,
        /// The node's quota setting, or `None` to revoke trust.
        trust: Option<Trust>,
    },
    /// Sets the members of the mirror's own mesh, which are all trusted.
    Members(Vec<NodeId>),
    /// Replaces the list of issued and revoked mirror tokens.
    Tokens(Tokens),
    /// Runs eviction now, regardless of the watermarks.
    Collect {
        /// The usage at which eviction stops, in bytes.
        low_bytes: u64,
    },
    /// Evicts a store, even if it is leased.
    Evict(Hash),
    /// Starts using a mirror for this node's store.
    Use(Box<Using>),
    /// Deletes this node's store from a mirror. A disconnected mirror is dropped without
    /// confirmation if it has no receipt on record or the command is repeated.
    Leave(NodeId),
    /// Reports this node's own store and its current size.
    Own {
        /// The store's genesis record.
        founding: Founding,
        /// The nodes that have the store, with this node first.
        contacts: Vec<Contact>,
        /// The number of entries in the store.
        entries: u64,
    },
    /// Renews the lease at this mirror now, or at all mirrors if `None`.
    Renew(Option<NodeId>),
    /// Audits this mirror now, or all mirrors if `None`.
    Audit(Option<NodeId>),
    /// Answers [`Event::Compare`].
    Hashes {
        /// The request ID from the event.
        ticket: u64,
        /// The hash at each requested position, in order, or `None` for an entry that this node
        /// does not have.
        hashes: Vec<Option<Hash>>,
    },
    /// Answers the [`Event::Compare`] with this request ID instead of [`Command::Hashes`]: the mirror
    /// could not show a part of a blob that it claims to have, and has failed the audit.
    BlobsMissing(u64),
    /// Chooses the secondary stores that a mirror in use is to keep.
    Select {
        /// The mirror's node ID.
        mirror: NodeId,
        /// The stores.
        stores: Selection,
    },
    /// Reports one of this node's secondary stores and its current size.
    Secondary {
        /// The store's genesis record.
        founding: Founding,
        /// The nodes that have the store, with this node first.
        contacts: Vec<Contact>,
        /// The number of entries in the store.
        entries: u64,
        /// The mirrors that are to keep the store and that it has admitted. The others are asked to
        /// delete it.
        mirrors: BTreeSet<NodeId>,
    },
    /// Reports the total size of a store's blobs, which counts towards its quota.
    Blobs {
        /// The store's ID.
        store: Hash,
        /// The size, in bytes.
        bytes: u64,
        /// Whether the host only asks for the space. The command is then ignored if it does not
        /// fit: see [`Mirror::blob_bytes`](super::Mirror::blob_bytes).
        is_request: bool,
    },
    /// Gives the machine the node's identity after a key rotation.
    Keys(Identity),
    /// Takes over the trust and the leases of the mirror that this one replaces. Ignored unless
    /// [`Mirror::is_new`](crate::Mirror::is_new).
    TakeOver(Box<(Admissions, Leases)>),
    /// Sets the admissions of the other mirrors of the bucket. They are not persisted, and a token's
    /// expiry is checked only now, so the host repeats this.
    Shared(Vec<(NodeId, Admissions)>),
    /// Reports the owners that a store has removed, or whose key it has revoked. They can end their
    /// lease, but not have the store deleted. The remaining members may renew their leases.
    Excluded {
        /// The store.
        store: Hash,
        /// Those owners.
        owners: Vec<NodeId>,
        /// The store's active members.
        members: Vec<NodeId>,
    },
    /// Reports that a member has read entries or blobs of a mirrored store.
    Served(Hash),
    /// Uses a mirror that a removed member has admitted, unless this node has chosen to use or leave
    /// it. This is not persisted, so the host repeats it.
    Inherit {
        /// The mirror's node ID.
        mirror: NodeId,
        /// The mirror's address, as `host:port`.
        address: String,
        /// Secondary stores that it is to keep, in addition to those of earlier commands.
        stores: BTreeSet<Hash>,
    },
}

/// A request or notification for the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Asks the host to replicate and serve a store.
    Keep {
        /// The store's genesis record.
        founding: Founding,
        /// The nodes from which the store can be fetched.
        contacts: Vec<Contact>,
        /// The store's size limit, in bytes.
        limit_bytes: u64,
    },
    /// Changes a store's size limit.
    Limit {
        /// The store's ID.
        store: Hash,
        /// The new size limit, in bytes.
        limit_bytes: u64,
    },
    /// Asks the host to stop serving a store but retain its data, because it may be reclaimed.
    Shelve(Hash),
    /// Asks the host to delete a store permanently.
    Remove(Hash),
    /// Asks the host for a store's tips and entry count. If the owner is not a member of the store,
    /// the answer must be empty, even though the owner is charged for the store.
    Describe {
        /// The request ID, which the answer echoes.
        ticket: u64,
        /// The owner that will get the receipt.
        owner: NodeId,
        /// The store's ID.
        store: Hash,
    },
    /// Asks the host to read the entries at these positions. Only a member of the store may see
    /// them.
    Read {
        /// The request ID, which the answer echoes.
        ticket: u64,
        /// The owner that will get proofs of the entries.
        owner: NodeId,
        /// The store's ID.
        store: Hash,
        /// The positions of the entries to read.
        places: Vec<EntryPosition>,
    },
    /// Asks the host for the entry hashes at these positions in the
    /// [audited](super::Mirror::audited) store.
    Compare {
        /// The request ID, which the answer echoes.
        ticket: u64,
        /// The positions to look up.
        places: Vec<EntryPosition>,
    },
    /// Asks the host to stay connected to a mirror, to authorize it as a mirror of the store, and
    /// to sync missing entries from it.
    Reach {
        /// The mirror's node ID.
        mirror: NodeId,
        /// The mirror's address.
        address: String,
    },
    /// This node no longer uses the mirror.
    Release(NodeId),
    /// Asks the host to disconnect a peer that has not been admitted.
    Disconnect(NodeId),
    /// The record at this log position is obsolete and can be deleted.
    Forget(u64),
    /// A notification for the operator.
    News(MirrorNotification),
}

/// A notification about mirroring, for the operator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MirrorNotification {
    /// A lease has been granted or renewed.
    Leased {
        /// The store's ID.
        store: Hash,
        /// The leaseholder.
        owner: NodeId,
        /// The lease's duration from now, in milliseconds.
        lease_ms: u64,
    },
    /// This mirror has refused a lease request.
    Refused {
        /// The ID of the requested store.
        store: Hash,
        /// The requesting owner.
        owner: NodeId,
        /// The reason for the refusal.
        reason: Refusal,
    },
    /// A lease has ended.
    Ended {
        /// The store's ID.
        store: Hash,
        /// The former leaseholder.
        owner: NodeId,
    },
    /// This mirror has evicted a store.
    Evicted(Eviction),
    /// A mirror has sent a receipt for this node's store.
    Held(Receipt),
    /// A mirror has refused this node's store.
    NotHeld {
        /// The mirror's node ID.
        mirror: NodeId,
        /// The reason for the refusal.
        reason: Refusal,
    },
    /// A mirror has sent an eviction notice.
    Noticed(Notice),
    /// A mirror has confirmed the deletion of this node's store.
    Deleted(NodeId),
    /// An audit of a mirror has a result.
    Audited {
        /// The audited mirror.
        mirror: NodeId,
        /// The audit's outcome.
        verdict: Verdict,
    },
}
