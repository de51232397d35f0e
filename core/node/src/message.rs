//! A node's messages, records, commands and events.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};

use bytes::Bytes;
use quorate_cluster::cluster;
use quorate_content as content;
use quorate_machine::{NodeId, WallTime};
use quorate_mesh::gossip::{News, Word, tree};
use quorate_mesh::{bisect, detector, gap, handshake, overlay, providers, sync, transfer};
use quorate_store::checkpoint::{self, Certificate, LoadError, Part, PruneError, SnapshotError};
use quorate_store::entry::Link;
use quorate_store::hash;
use quorate_store::identity::Identity;
use quorate_store::invitation::Invitation;
use quorate_store::sigchain::{Fork, ForkProof};
use quorate_store::store::{Change, Founding, Refusal, WriteError};
use quorate_store::watch::{Pattern, Update};
use serde::{Deserialize, Serialize};

pub use quorate_mesh::contact::Contact;

/// A message between nodes, tagged by protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// The handshake, which identifies the peer and negotiates features.
    Handshake(handshake::Message),
    /// The failure detector.
    Detector(detector::Message),
    /// Sync (anti-entropy), which finds the entries that either side is missing.
    Sync(sync::Message),
    /// Requests for missing ranges of a chain.
    Gap(gap::Message),
    /// Paged transfer of missing entries.
    Transfer(transfer::Message),
    /// New entries, pushed by gossip.
    News(News),
    /// The bisection search for a fork in a chain.
    Hunt(bisect::Message),
    /// Proof that an author has signed two entries with the same sequence number.
    Proof(ForkProof),
    /// The listening addresses of members.
    Contacts(Vec<Contact>),
    /// The cluster's consensus protocol.
    Cluster(cluster::Message),
    /// Checkpoint agreement and snapshot transfer.
    Checkpoint(checkpoint::Message),
    /// Whether the sender is out of space and accepts no more entries.
    Full(bool),
    /// The overlay of a large mesh.
    Overlay(overlay::Message),
    /// An announcement of new entries (IHAVE).
    Word(Word),
    /// Blob transfer.
    Content(content::Message),
    /// Announcements of blob providers.
    Providers(providers::Message),
    /// Maintenance of the per-author broadcast trees.
    Tree(tree::Message),
    /// Asks a node whose address is unknown to dial the sender. It is flooded through a large mesh.
    Seek {
        /// The node that is to dial.
        node: NodeId,
        /// The node that it is to dial.
        by: Contact,
        /// How many more times the message is relayed.
        hops: u8,
    },
    /// Reports expelled keys, each with its last valid sequence number, to a mirror.
    Expel(Vec<(NodeId, u64)>),
    /// The items of a [`Message::Expel`] that the mirror has durably applied.
    Expelled(Vec<(NodeId, u64)>),
}

impl Message {
    /// Returns whether the message carries entries that may be new.
    #[must_use]
    pub fn brings_entries(&self) -> bool {
        matches!(self, Message::News(_) | Message::Transfer(transfer::Message::Page { .. }))
    }

    /// Returns whether the message shows that its sender is alive, and should overtake all others.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        match self {
            Message::Detector(_) => true,
            Message::Cluster(message) => message.is_urgent(),
            _ => false,
        }
    }

    /// Returns whether the message is one page of a bulk transfer.
    #[must_use]
    pub fn is_page(&self) -> bool {
        match self {
            Message::Transfer(transfer::Message::Page { .. })
            | Message::Checkpoint(checkpoint::Message::Page(_))
            | Message::Content(content::Message::Part { .. }) => true,
            Message::Cluster(message) => message.is_page(),
            _ => false,
        }
    }
}

/// A record that a node persists. The two kinds are stored separately. Store records are read and
/// deleted individually, while cluster records are only replayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// A record of the store.
    Store(StoreRecord),
    /// A record of the cluster.
    Cluster(cluster::Record),
}

/// Hashes a store record without a discriminant, so that simulator traces of runs without a cluster
/// do not depend on the cluster variant.
impl Hash for Record {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Record::Store(record) => record.hash(state),
            Record::Cluster(record) => {
                "cluster".hash(state);
                record.hash(state);
            }
        }
    }
}

impl Record {
    /// Returns the encoded entry, if this record holds one.
    #[must_use]
    pub fn entry(&self) -> Option<Bytes> {
        match self {
            Record::Store(record) => record.entry(),
            Record::Cluster(_) => None,
        }
    }
}

/// A record in a store's record log. Each record includes its position, so that positions stay
/// valid when other records are deleted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoreRecord {
    /// The record's position in the log.
    pub position: u64,
    /// The wall-clock time of the write. Replay uses it to repeat time-dependent decisions.
    pub wall: WallTime,
    /// The record's contents.
    pub body: Body,
}

/// The contents of a store record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    /// The genesis record: the node belongs to this store from this position on.
    Founding {
        /// The store's identity.
        founding: Founding,
        /// The peers to contact while the membership is unknown.
        contacts: Vec<Contact>,
    },
    /// An entry, either applied or waiting as an orphan.
    Entry(Bytes),
    /// Parked entries were released, because the clock had caught up with their timestamps.
    Released,
    /// A fork proof.
    Proof(ForkProof),
    /// A member's address. An empty address means that the node no longer connects to this member.
    Contact(Contact),
    /// A placeholder that the host returns instead of a corrupt record. It is never written to the
    /// log.
    Damaged,
    /// This entry was applied although an entry that it cites never arrived.
    Waived(Link),
    /// The invitation that this node presents to members that do not know it yet.
    Invitation(Invitation),
    /// The store's identity and base checkpoint. Replaces [`Body::Founding`] at the same position.
    Rest(Box<RestRecord>),
    /// A retained entry received in a snapshot, which may still be incomplete.
    Lasting(Bytes),
    /// The author's chain ends at this height, because the author was removed from the store that
    /// governs this store's membership.
    Expelled(NodeId, u64),
}

impl StoreRecord {
    /// Returns the encoded entry, if this record holds one.
    #[must_use]
    pub fn entry(&self) -> Option<Bytes> {
        match &self.body {
            Body::Entry(bytes) | Body::Lasting(bytes) => Some(bytes.clone()),
            _ => None,
        }
    }
}

/// The first record of a pruned store's log, which describes its base checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RestRecord {
    /// The store's identity.
    pub founding: Founding,
    /// The contacts from the invitation ticket.
    pub contacts: Vec<Contact>,
    /// The certificates of the stable checkpoints that form the base.
    pub certificates: Vec<Certificate>,
    /// The log positions of the retained entries in ascending order, each with the indexes of its
    /// retained operations.
    pub lasting: Vec<(u64, Vec<u16>)>,
}

/// A request to a node from its host.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// Creates a new store, unless the node already has one.
    Found,
    /// Joins another store, replacing the node's empty one. Until the join has succeeded, it can be
    /// repeated with another invitation ticket for the same store.
    Join {
        /// A request ID, returned in [`Event::Joined`].
        ticket: u64,
        /// The identity of the store to join.
        founding: Founding,
        /// The members to contact.
        contacts: Vec<Contact>,
        /// The invitation to present to members that do not know this node yet.
        invitation: Invitation,
    },
    /// Writes to the store. Answered with [`Event::Written`] once the write is durable.
    Write {
        /// A request ID, returned in [`Event::Written`].
        ticket: u64,
        /// The changes, which are applied atomically.
        changes: Vec<Change>,
    },
    /// The reply to [`Event::Read`].
    Bodies {
        /// The request ID of the read.
        ticket: u64,
        /// The entries at the requested positions, with `None` for each that could not be read.
        bodies: Vec<Option<Bytes>>,
    },
    /// Starts a sync with one peer, or with all peers if `None`.
    Sync(Option<NodeId>),
    /// Starts a watch.
    Watch {
        /// The watch's ID, chosen by the host.
        watch: u64,
        /// The keys to watch.
        pattern: Pattern,
    },
    /// Acknowledges that the reader of a watch has consumed updates.
    Taken {
        /// The watch's ID.
        watch: u64,
        /// The number of updates consumed.
        count: usize,
    },
    /// Restarts this watch after its reader has fallen behind.
    Resync(u64),
    /// Ends this watch.
    Unwatch(u64),
    /// Reports that the disk may have lost durable data. The node refuses writes until every member
    /// has confirmed that it has no more of the node's chain.
    SuspectDisk,
    /// Lifts the write fence although the disk may have been rolled back, accepting the loss of any
    /// missing entries.
    TrustDisk,
    /// A command for the cluster.
    Cluster(cluster::Command),
    /// A command for blob transfer.
    Content(content::Command),
    /// A command for this node's provider announcements.
    Providers(providers::Command),
    /// Proposes a checkpoint of the entries that every member has, so that the history below it can
    /// be pruned. Answered with [`Event::Pruning`].
    Prune {
        /// A request ID, returned in [`Event::Pruning`].
        ticket: u64,
        /// Covers only entries older than this many milliseconds. `None` covers all entries.
        older_than_ms: Option<u64>,
        /// Members inactive for this many milliseconds need not sign. With `None`, all members must
        /// sign.
        absent_after_ms: Option<u64>,
        /// Whether to propose the checkpoint. `false` is a dry run that only reports the plan.
        propose: bool,
    },
    /// Enables automatic pruning of history older than this many milliseconds. `None` disables it.
    KeepHistory(Option<u64>),
    /// Loads the next part of a manually imported snapshot, and applies its checkpoint once all
    /// parts are loaded. Answered with [`Event::Loaded`].
    Load {
        /// A request ID, returned in [`Event::Loaded`].
        ticket: u64,
        /// The next part of the snapshot.
        part: Part,
    },
    /// Trusts a peer that answered at an address given by the operator. Like the ticket's contacts,
    /// it is admitted while the membership is unknown.
    Trust(NodeId),
    /// Reports that part of a large message has arrived from this peer. The peer is therefore
    /// alive, even if its other messages are delayed.
    Hears(NodeId),
    /// Reports that this peer, whose link is about to come up, runs on the same machine, so
    /// loopback addresses work in both directions.
    Near(NodeId),
    /// Changes the address that this node advertises.
    Address(Option<String>),
    /// Reports that this peer could not be reached at any known address.
    Unreachable(NodeId),
    /// Adds a member's address that the host has learned from another source.
    Meet(Contact),
    /// Stops dialling this peer and sharing its address. An existing connection stays open.
    Part(NodeId),
    /// Closes the chain of a node that was removed from the store that governs this store's
    /// membership.
    Expel {
        /// The removed node.
        node: NodeId,
        /// The last valid sequence number of its chain. All nodes eventually use the same value.
        height: u64,
    },
    /// `Some` reports that there is no disk space for more entries. The node still serves its
    /// entries but accepts no new ones from peers, except for a snapshot of at most this many
    /// bytes, which replaces them. `None` reports that space is available again.
    Full(Option<u64>),
    /// Gives the node its identity after a rotation. The new key must already be durable. The node
    /// rotates to it in the store as soon as it may write.
    Keys(Identity),
    /// Applies a fork proof from the operator, who [revokes](ForkProof::revoking) a key with it.
    Prove(ForkProof),
    /// Tells a mirror's node which owners have a lease on its store.
    Owners(Vec<NodeId>),
}

/// A reply, request or notification from a node to its host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// The reply to [`Command::Write`].
    Written {
        /// The command's request ID.
        ticket: u64,
        /// The entry that was written, or the error.
        result: Result<Link, WriteError>,
    },
    /// The reply to [`Command::Join`].
    Joined {
        /// The command's request ID.
        ticket: u64,
        /// The store's ID, or the error. Success is provisional until the node has synced with a
        /// member.
        result: Result<hash::Hash, JoinError>,
    },
    /// Asks the host to read entries from the record log and to reply with [`Command::Bodies`].
    Read {
        /// A request ID, to be returned in the reply.
        ticket: u64,
        /// The log positions of the entries.
        positions: Vec<u64>,
    },
    /// The record at this position is obsolete and may be deleted.
    Forget(u64),
    /// Asks the host to replace the record at this record's position. The replacement must be
    /// durable before any later [`Event::Forget`] is carried out.
    Replace(StoreRecord),
    /// The reply to [`Command::Prune`].
    Pruning {
        /// The command's request ID.
        ticket: u64,
        /// The checkpoint's effect, or the reason why it cannot be proposed.
        result: Result<Plan, PruneError>,
    },
    /// The reply to [`Command::Load`].
    Loaded {
        /// The command's request ID.
        ticket: u64,
        /// The number of entries loaded so far and the total, or the error. The node applies the
        /// checkpoint once the two are equal.
        result: Result<(u64, u64), LoadError>,
    },
    /// Asks the host to close the link to a peer.
    Disconnect {
        /// The peer to disconnect.
        peer: NodeId,
        /// The reason for the disconnect.
        reason: Disconnect,
    },
    /// Asks the host to connect to a node, and to reconnect if the link is lost.
    Dial {
        /// The node and its address.
        contact: Contact,
        /// The peer that supplied the address, if the address is unverified.
        told_by: Option<NodeId>,
    },
    /// Asks the host to stop dialling this node.
    Undial(NodeId),
    /// Neither end needs the link: asks the host to close it and to stop dialling this node. An
    /// address given by the operator is retried only after a delay.
    Release(NodeId),
    /// An update for the reader of a watch.
    Watched {
        /// The watch's ID.
        watch: u64,
        /// The update. A register's value is given as a log position.
        update: WatchUpdate,
    },
    /// A notification that may interest an operator.
    Notice(Notice),
    /// An event of the cluster.
    Cluster(cluster::Event),
    /// An event of blob transfer.
    Content(content::Event),
}

/// The effect that a checkpoint has, or would have.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Plan {
    /// The number of entries that the checkpoint covers.
    pub settles: u64,
    /// The number of stored entries after and before pruning.
    pub entries: (u64, u64),
    /// The encoded size of the retained entries, in bytes.
    pub bytes: u64,
    /// The members that need not sign.
    pub absent: Vec<NodeId>,
    /// The members that have not signed yet.
    pub missing: Vec<NodeId>,
}

/// An update of a watch, in the form that the host needs to display it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WatchUpdate {
    /// A key's value at the start of the watch.
    Now(Shown),
    /// The initial values are complete. All further updates are changes.
    Live,
    /// A key's new value.
    Changed(Shown),
    /// Updates were dropped, and the reader must resync.
    Lagged,
    /// The watch was refused, because there are too many watches.
    Refused,
}

/// A key and its value in a watch update. A register's value is referenced by log position.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Shown {
    /// The key.
    pub key: Vec<u8>,
    /// The key's value.
    pub holds: Holds,
    /// Whether the key has conflicting concurrent writes.
    pub conflict: bool,
}

/// A key's value, as reported to the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Holds {
    /// The key has no value.
    Nothing,
    /// A register, whose value is stored in an entry in the log.
    Register {
        /// The log position of that entry.
        position: u64,
    },
    /// A counter's value.
    Counter(i64),
    /// A set's elements.
    Set(Vec<Vec<u8>>),
}

/// The reason why a store cannot be joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum JoinError {
    /// This node's current store is not empty.
    #[error("this node's store already has {entries} entries: join with a new data directory")]
    HasEntries {
        /// The number of entries in the current store.
        entries: u64,
    },
    /// This node has already joined that store.
    #[error("this node already belongs to that mesh")]
    AlreadyJoined,
}

/// The reason why a node closes a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Disconnect {
    /// This node refused the peer.
    Refused(handshake::Reason),
    /// The peer refused this node.
    RefusedBy(handshake::Reason),
    /// The peer did not answer the handshake.
    Silent,
    /// The peer stopped responding.
    Dead,
    /// The peer sent a message that no correct node would send.
    Malformed,
    /// Too many of the peer's entries were rejected.
    Refusals(Refusal),
    /// This node has too many peers.
    Full,
}

impl fmt::Display for Disconnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Disconnect::Refused(reason) => write!(f, "refused: {reason}"),
            Disconnect::RefusedBy(reason) => write!(f, "it refused us: {reason}"),
            Disconnect::Silent => f.write_str("did not answer the handshake"),
            Disconnect::Dead => f.write_str("answers no more"),
            Disconnect::Malformed => f.write_str("sent a malformed entry"),
            Disconnect::Refusals(reason) => {
                write!(f, "sent too many entries that were refused: {reason}")
            }
            Disconnect::Full => f.write_str("too many peers"),
        }
    }
}

/// A notification that may interest an operator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Notice {
    /// A peer has connected.
    Opened(NodeId),
    /// A peer has disconnected.
    Closed(NodeId),
    /// The failure detector suspects that a peer is down.
    Suspect(NodeId),
    /// An entry was rejected.
    Refused {
        /// The rejected entry.
        link: Link,
        /// The peer that sent the entry.
        from: NodeId,
        /// The reason for the rejection.
        reason: Refusal,
    },
    /// An entry has a timestamp in the future, and is parked until the clock catches up.
    Parked(Link),
    /// Parked entries were released, because the clock has caught up.
    Released,
    /// An entry was applied although an entry that it cites did not arrive in time.
    Waived(Link),
    /// An author signed two entries with the same sequence number.
    Forked(Fork),
    /// The point at which a chain is truncated has changed, or the truncation was lifted.
    Cut {
        /// The chain's author.
        author: NodeId,
        /// The last valid sequence number, or `None` if the chain is no longer truncated.
        cut: Option<u64>,
    },
    /// The membership has changed.
    Members,
    /// No peer could supply a missing range of a chain. A later sync tries again.
    Unfilled {
        /// The chain's author.
        author: NodeId,
        /// The first missing sequence number.
        from: u64,
        /// The last missing sequence number.
        to: u64,
    },
    /// This peer did not acknowledge the pages sent to it, so the rest of the transfer was
    /// abandoned.
    Stalled(NodeId),
    /// A sync failed and will be retried.
    SyncFailed {
        /// The peer of the failed sync.
        peer: NodeId,
        /// The reason for the failure.
        reason: sync::Reason,
    },
    /// The log record at this position is corrupt. It is not served to peers, and is fetched from
    /// them again after a restart.
    Damaged(u64),
    /// This peer and this node have the same entries.
    InSync(NodeId),
    /// A peer returned this entry, which the node wrote but no longer had. The node's disk has been
    /// rolled back.
    GivenBack(Link),
    /// The store has applied a checkpoint and pruned the history below it.
    Pruned {
        /// The checkpoint's digest.
        checkpoint: hash::Hash,
        /// Whether the checkpoint lists this node as absent, because it was inactive for too long.
        absent: bool,
    },
    /// A complete snapshot was verified against its signed checkpoint and installed.
    SnapshotTaken {
        /// The peer that sent the snapshot.
        from: NodeId,
        /// The number of entries in the snapshot.
        entries: u64,
    },
    /// The retained entries of the proposed checkpoint with this digest differ from those computed
    /// locally.
    CheckpointDiffers(hash::Hash),
    /// A snapshot download failed, and another peer will be asked.
    SnapshotRefused {
        /// The peer from which the snapshot was requested.
        from: NodeId,
        /// The reason for the failure.
        error: SnapshotError,
    },
    /// All encrypted entries whose keys are available have been decrypted.
    Unsealed,
    /// Whether reads must wait, because a mirror may have entries that this node is missing.
    CatchingUp(bool),
}

/// Converts a watch update for the host. `position` returns the log position of a register's value.
pub(super) fn to_watch_update(
    update: Update,
    position: impl Fn(&quorate_store::dag::Write) -> u64,
) -> WatchUpdate {
    let convert = |key, reading: quorate_store::value::Reading| {
        let holds = match reading.found {
            quorate_store::value::Found::Nothing => Holds::Nothing,
            quorate_store::value::Found::Register(write) => {
                Holds::Register { position: position(&write) }
            }
            quorate_store::value::Found::Counter(value) => Holds::Counter(value),
            quorate_store::value::Found::Set(members) => Holds::Set(members),
        };
        Shown { key, holds, conflict: reading.conflict }
    };
    match update {
        Update::Now { key, reading } => WatchUpdate::Now(convert(key, reading)),
        Update::Live => WatchUpdate::Live,
        Update::Changed { key, reading } => WatchUpdate::Changed(convert(key, reading)),
        Update::Lagged => WatchUpdate::Lagged,
    }
}
