//! What a node sends, persists, is asked and tells.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};

use bytes::Bytes;
use quorate_cluster::cluster;
use quorate_content as content;
use quorate_machine::{NodeId, WallTime};
use quorate_mesh::spread::{News, Word, tree};
use quorate_mesh::{detector, gap, handshake, hunt, overlay, providers, sync, transfer};
use quorate_store::checkpoint::{self, Certificate, LoadError, Part, PruneError, SnapshotError};
use quorate_store::entry::Link;
use quorate_store::hash;
use quorate_store::invitation::Invitation;
use quorate_store::sigchain::{Fork, ForkProof};
use quorate_store::store::{Change, Founding, Refusal, WriteError};
use quorate_store::watch::{Pattern, Update};
use serde::{Deserialize, Serialize};

pub use quorate_mesh::contact::Contact;

/// What travels between nodes, by protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Who are you, and what do we both speak?
    Handshake(handshake::Message),
    /// Are you there?
    Detector(detector::Message),
    /// What do you have that I lack?
    Sync(sync::Message),
    /// I miss these places.
    Gap(gap::Message),
    /// Entries that were missing.
    Transfer(transfer::Message),
    /// Entries that are new.
    News(News),
    /// Where do our accounts of a chain differ?
    Hunt(hunt::Message),
    /// An author has signed two entries for one place.
    Proof(ForkProof),
    /// Where others listen.
    Contacts(Vec<Contact>),
    /// The cluster's.
    Cluster(cluster::Message),
    /// What everybody holds may be settled.
    Checkpoint(checkpoint::Message),
    /// The sender has no room, and takes no further entries; or it does again.
    Full(bool),
    /// Whom do you know? To peers that know of an overlay, as is the next.
    Overlay(overlay::Message),
    /// These entries are here.
    Word(Word),
    /// What is too long for an entry. To peers that know of it.
    Content(content::Message),
    /// Who has what. To peers that know of it.
    Providers(providers::Message),
    /// Who pushes whose entries. To peers that know of it.
    Tree(tree::Message),
}

impl Message {
    /// Whether there are entries in it that are perhaps new.
    #[must_use]
    pub fn brings_entries(&self) -> bool {
        matches!(self, Message::News(_) | Message::Transfer(transfer::Message::Page { .. }))
    }

    /// Whether it is a part of something long.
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

/// What a node writes down. The two kinds go different ways: the store's records are kept one by one,
/// for their entries are read again, and forgotten one by one; the cluster's are only ever replayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// The store's.
    Store(StoreRecord),
    /// The cluster's.
    Cluster(cluster::Record),
}

/// A store's record is hashed as it was when there was no other kind, so that the trace of a run
/// without a cluster stays what it was.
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
    /// The entry in it, if it is an entry's record.
    #[must_use]
    pub fn entry(&self) -> Option<Bytes> {
        match self {
            Record::Store(record) => record.entry(),
            Record::Cluster(_) => None,
        }
    }
}

/// What a node writes to the log of its store. Each record names its own position, so that positions
/// survive the forgetting of records.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoreRecord {
    /// Its position in the log.
    pub position: u64,
    /// The wall clock when it was written: decisions that depended on it are made again with it.
    pub wall: WallTime,
    /// What is recorded.
    pub body: Body,
}

/// What a record records.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    /// This node belongs to this store from here on.
    Founding {
        /// The store.
        founding: Founding,
        /// Whom to ask for it, while nothing is known of its members.
        contacts: Vec<Contact>,
    },
    /// An entry, applied or waiting.
    Entry(Bytes),
    /// Entries that waited for the clock were let go.
    Released,
    /// A fork was proven.
    Proof(ForkProof),
    /// A member was met at this address; if that is empty, no link is kept to it any more.
    Contact(Contact),
    /// What stood here is lost: the host hands this out in place of a record that is not what was
    /// written. It is never written itself.
    Damaged,
    /// The entry at this place was applied without what it cites.
    Waived(Link),
    /// What this node shows to members that have not heard of it.
    Invitation(Invitation),
    /// This node belongs to this store, and rests on this checkpoint of it. Stands where
    /// [`Body::Founding`] did.
    Rest(Box<RestRecord>),
    /// An entry that lasts, by a snapshot that may not be whole yet.
    Lasting(Bytes),
    /// A chain ends at this height: its author was removed where this store has its members from.
    Expelled(NodeId, u64),
}

impl StoreRecord {
    /// The entry in it, if it is an entry's record.
    #[must_use]
    pub fn entry(&self) -> Option<Bytes> {
        match &self.body {
            Body::Entry(bytes) | Body::Lasting(bytes) => Some(bytes.clone()),
            _ => None,
        }
    }
}

/// What a store rests on, as the log's first record about it says.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RestRecord {
    /// The store.
    pub founding: Founding,
    /// Whom the ticket named.
    pub contacts: Vec<Contact>,
    /// The stable checkpoints.
    pub certificates: Vec<Certificate>,
    /// The positions in the log of the entries that last, ascending, each with its lasting operations.
    pub lasting: Vec<(u64, Vec<u16>)>,
}

/// What a node can be asked.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Make a store of one's own, if there is none.
    Found,
    /// Leave one's own empty store and join another's; or take another ticket to it, as long as none has
    /// led to its members.
    Join {
        /// Comes back with the answer.
        ticket: u64,
        /// The store.
        founding: Founding,
        /// Whom to ask for it.
        contacts: Vec<Contact>,
        /// What to show to members that have not heard of this node.
        invitation: Invitation,
    },
    /// Change something. Answered with [`Event::Written`] once it is durable.
    Write {
        /// Comes back with the answer.
        ticket: u64,
        /// What to change, all of it or nothing.
        changes: Vec<Change>,
    },
    /// Answers [`Event::Read`].
    Bodies {
        /// The read's.
        ticket: u64,
        /// The entries at the positions asked for; `None` for one that is not to be had.
        bodies: Vec<Option<Bytes>>,
    },
    /// Sync now, with one peer or with all.
    Sync(Option<NodeId>),
    /// Begin a watch.
    Watch {
        /// The reader's name for it.
        watch: u64,
        /// What to watch.
        pattern: Pattern,
    },
    /// The reader has taken so many updates.
    Taken {
        /// The reader's name for the watch.
        watch: u64,
        /// How many.
        count: usize,
    },
    /// The reader fell behind, knows, and begins again.
    Resync(u64),
    /// End a watch.
    Unwatch(u64),
    /// The disk lacks, or may lack, what was durable once: write nothing until every member has been
    /// found to hold no more.
    SuspectDisk,
    /// Write on, although the disk may be an old copy: what it lacks is lost for sure.
    TrustDisk,
    /// For the cluster.
    Cluster(cluster::Command),
    /// For what is too long for an entry.
    Content(content::Command),
    /// For what this node announces.
    Providers(providers::Command),
    /// Settle what every member holds, and forget what led there. Answered with [`Event::Pruning`].
    Prune {
        /// Comes back with the answer.
        ticket: u64,
        /// Only what is older than this; everything, if there is none.
        older_than_ms: Option<u64>,
        /// Members not heard of for so long need not confirm it; all must, if there is none.
        absent_after_ms: Option<u64>,
        /// Whether to do it, or only to say what it would do.
        propose: bool,
    },
    /// From now on do so by yourself with what is older than this, wherever that is worth it; or no more.
    KeepHistory(Option<u64>),
    /// Take the next part of a snapshot that comes by hand, and rest on it when all is here. Answered with
    /// [`Event::Loaded`].
    Load {
        /// Comes back with the answer.
        ticket: u64,
        /// The part.
        part: Part,
    },
    /// The operator gave the address at which this peer answered: it is let in while too little is known
    /// of the members to tell whether it is one, as those are whom the ticket names.
    Trust(NodeId),
    /// A part of a long message from this peer has arrived: it lives, whatever else waits behind that.
    Hears(NodeId),
    /// This peer, whose link is about to come up, is on this machine: loopback addresses are of use to it, and
    /// its own are to us.
    Near(NodeId),
    /// Where this node listens from now on.
    Address(Option<String>),
    /// This peer was dialled in vain wherever it is known to listen.
    Unreachable(NodeId),
    /// A member listens here, as the host knows from elsewhere.
    Meet(Contact),
    /// Keep no link to this peer any more, nor tell others where it listens. One that is up stays up.
    Part(NodeId),
    /// This node is no member any more of the store that this one has its members from: its chain ends here.
    Expel {
        /// Who.
        node: NodeId,
        /// The last place that counts: the same on all nodes in the end.
        height: u64,
    },
    /// There is no room on the disk for further entries: what peers bring is not taken, and what is held is
    /// served. Only a snapshot is, which takes the place of what is held, if it has no more than so many
    /// bytes. `None`: there is room again.
    Full(Option<u64>),
}

/// What a node tells.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Answers [`Command::Write`].
    Written {
        /// The command's.
        ticket: u64,
        /// The entry written, or why not.
        result: Result<Link, WriteError>,
    },
    /// Answers [`Command::Join`].
    Joined {
        /// The command's.
        ticket: u64,
        /// Whether the node now belongs to the store, as far as it can know before it has synced.
        result: Result<hash::Hash, JoinError>,
    },
    /// Read the entries at these positions of the log; answer with [`Command::Bodies`].
    Read {
        /// Goes back with the answer.
        ticket: u64,
        /// Where.
        positions: Vec<u64>,
    },
    /// The record at this position is not needed any more.
    Forget(u64),
    /// Put this record in the place of the one at its position, durably, before anything is forgotten that
    /// is named after it.
    Replace(StoreRecord),
    /// Answers [`Command::Prune`].
    Pruning {
        /// The command's.
        ticket: u64,
        /// What it does, or why it cannot be.
        result: Result<Plan, PruneError>,
    },
    /// Answers [`Command::Load`].
    Loaded {
        /// The command's.
        ticket: u64,
        /// How many entries are here, and how many there are: once all are, the node rests on them. Or why it
        /// does not.
        result: Result<(u64, u64), LoadError>,
    },
    /// Close the link to a peer.
    Disconnect {
        /// Whose.
        peer: NodeId,
        /// Why.
        reason: Disconnect,
    },
    /// Keep a link to a node that listens here.
    Dial {
        /// Who, and where.
        contact: Contact,
        /// The peer on whose word alone, if it was told and not given or met.
        told_by: Option<NodeId>,
    },
    /// Dial this node no more.
    Undial(NodeId),
    /// Both ends can do without a link: end it if it is up, and dial this node no more. An address that a person gave is
    /// tried again only after a while.
    Release(NodeId),
    /// For the reader of a watch.
    Watched {
        /// The reader's name for it.
        watch: u64,
        /// What it is told, and where in the log a register's value is.
        update: WatchUpdate,
    },
    /// Something an operator may want to know.
    Notice(Notice),
    /// The cluster tells.
    Cluster(cluster::Event),
    /// Of what is too long for an entry.
    Content(content::Event),
}

/// What a checkpoint would do, or does.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Plan {
    /// How many entries it settles.
    pub settles: u64,
    /// How many entries stay, and how many were held before.
    pub entries: (u64, u64),
    /// The encoded bytes of what lasts.
    pub bytes: u64,
    /// The members that need not sign.
    pub absent: Vec<NodeId>,
    /// The members that have yet to.
    pub missing: Vec<NodeId>,
}

/// An update of a watch, with what a host needs to show it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WatchUpdate {
    /// What a key held when the watch began.
    Now(Shown),
    /// What follows are changes.
    Live,
    /// What a key holds now.
    Changed(Shown),
    /// Updates were dropped: resync.
    Lagged,
    /// There are too many watches.
    Refused,
}

/// A key and what it holds, except for a register's value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Shown {
    /// The key.
    pub key: Vec<u8>,
    /// What it holds.
    pub holds: Holds,
    /// Whether concurrent writers left it undecided.
    pub conflict: bool,
}

/// What a key holds, as a host sees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Holds {
    /// Nothing.
    Nothing,
    /// A register whose value is in the entry at this position of the log.
    Register {
        /// The position.
        position: u64,
    },
    /// A counter.
    Counter(i64),
    /// A set.
    Set(Vec<Vec<u8>>),
}

/// Why a store cannot be joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum JoinError {
    /// This node belongs to a store that holds entries already.
    HasEntries {
        /// How many.
        entries: u64,
    },
    /// It belongs to this very store.
    AlreadyJoined,
}

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            JoinError::HasEntries { entries } => write!(
                f,
                "this node's own store holds {entries} entries: join with a new data directory"
            ),
            JoinError::AlreadyJoined => f.write_str("this node belongs to that mesh already"),
        }
    }
}

impl core::error::Error for JoinError {}

/// Why a node closes a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Disconnect {
    /// We refused it.
    Refused(handshake::Reason),
    /// It refused us.
    RefusedBy(handshake::Reason),
    /// It did not answer the handshake.
    Silent,
    /// It answers no more.
    Dead,
    /// It sent what no honest node sends.
    Malformed,
    /// Too many of the entries it sent were refused.
    Refusals(Refusal),
    /// There are too many peers.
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

/// Something an operator may want to know.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Notice {
    /// A peer is there.
    Opened(NodeId),
    /// A peer has gone.
    Closed(NodeId),
    /// A peer is suspected to be gone.
    Suspect(NodeId),
    /// An entry was refused.
    Refused {
        /// Which.
        link: Link,
        /// Who brought it.
        from: NodeId,
        /// Why.
        reason: Refusal,
    },
    /// An entry claims to be from the future, and waits.
    Parked(Link),
    /// Entries that waited for the clock were let go.
    Released,
    /// An entry cites what did not come in time: it took effect without.
    Waived(Link),
    /// An author signed two entries for one place.
    Forked(Fork),
    /// A chain ends at another place now, or no longer ends.
    Cut {
        /// Whose.
        author: NodeId,
        /// Above which place nothing counts.
        cut: Option<u64>,
    },
    /// The members changed.
    Members,
    /// Places of a chain were asked for everywhere and nobody has them; sync tries again.
    Unfilled {
        /// Whose chain.
        author: NodeId,
        /// The first place.
        from: u64,
        /// The last.
        to: u64,
    },
    /// Pages that went to this peer were never acknowledged: what was to follow them is not sent.
    Stalled(NodeId),
    /// A sync broke off; it is retried.
    SyncFailed {
        /// With whom.
        peer: NodeId,
        /// Why.
        reason: sync::Reason,
    },
    /// The log holds something else at this position than was written there. It is not served; a
    /// restart fetches it again from others.
    Damaged(u64),
    /// Both hold the same.
    InSync(NodeId),
    /// A peer has brought this entry of the node's own, which it had lost: its disk is an old copy.
    GivenBack(Link),
    /// The store rests on this checkpoint now, and what led there is forgotten.
    Pruned {
        /// Its digest.
        checkpoint: hash::Hash,
        /// Whether this node was named as absent: it had been silent for too long.
        absent: bool,
    },
    /// A snapshot was taken up, whole and as it was signed.
    SnapshotTaken {
        /// Who sent it.
        from: NodeId,
        /// How many entries it held.
        entries: u64,
    },
    /// A checkpoint says that something else lasts than is found here.
    CheckpointDiffers(hash::Hash),
    /// A snapshot is not taken up; another peer is asked.
    SnapshotRefused {
        /// Who sent it.
        from: NodeId,
        /// Why.
        error: SnapshotError,
    },
    /// What is sealed has been read, as far as its keys are here.
    Unsealed,
    /// What is read may lack what a mirror holds: reads are to wait. Or they need not any more.
    CatchingUp(bool),
}

/// Turns an update into what a host is told; `position` finds a register's value.
pub(super) fn shown(
    update: Update,
    position: impl Fn(&quorate_store::dag::Write) -> u64,
) -> WatchUpdate {
    let shown = |key, reading: quorate_store::value::Reading| {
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
        Update::Now { key, reading } => WatchUpdate::Now(shown(key, reading)),
        Update::Live => WatchUpdate::Live,
        Update::Changed { key, reading } => WatchUpdate::Changed(shown(key, reading)),
        Update::Lagged => WatchUpdate::Lagged,
    }
}
