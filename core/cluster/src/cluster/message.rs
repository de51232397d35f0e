//! What a cluster is asked, answers and tells; what its nodes send each other and keep.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};

use bytes::Bytes;
use quorate_machine::{Cx, NodeId};
use serde::{Deserialize, Serialize};

use crate::log::{self, Ballot};
use crate::registry::{self, Change, Query, Refusal, Registry, Reply, SnapshotError, Target};

/// Which cluster: drawn when it is made, and in every message.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 16]);

impl ClusterId {
    pub(super) fn random(cx: &Cx) -> ClusterId {
        let mut id = ClusterId([0; 16]);
        rand_core::Rng::fill_bytes(&mut cx.random("cluster id"), &mut id.0);
        id
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().take(5).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// What the host, for its clients, asks of a cluster's node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Makes a cluster with this node as its one voter, if the node is in none. Answered when the node
    /// leads it.
    Init {
        /// Comes back.
        ticket: u64,
    },
    /// Requests, each answered by its deadline: those that a host has at hand at once go together,
    /// which costs one write and one message for all of them.
    Ask(Vec<Asked>),
    /// Begins a watch. What it is told comes as [`Event::Watched`].
    Watch {
        /// The reader's name for it.
        watch: u64,
        /// What is watched.
        target: Target,
        /// From the changes of this revision on; from now on, if none is named.
        from: Option<u64>,
    },
    /// The reader has taken so many updates. At most [`WINDOW`](super::WINDOW) are on their way to it.
    Taken {
        /// The reader's name for the watch.
        watch: u64,
        /// How many.
        count: usize,
    },
    /// Ends a watch.
    Unwatch(u64),
    /// What [`Event::Encode`] asked for.
    Encoded {
        /// As given.
        ticket: u64,
        /// [`State::encode`]'s.
        data: Bytes,
    },
    /// Takes no part any more: something else has shown that the disk is an old copy. Told by
    /// [`Event::StandsAside`].
    StandAside,
    /// Takes part although the journal may be an old copy: nothing newer exists. Told by
    /// [`Event::TakesPart`].
    TakePart,
    /// The mesh has removed these members, and nobody hears them any more: whoever leads takes them out, so that
    /// their votes are not waited for.
    Expel(BTreeSet<NodeId>),
    /// Goes on alone, as a new cluster with the registry of the old one, whose majority is lost for good. Answered
    /// when the node leads it. Refused where the cluster may yet elect a leader, and unless every other voter is
    /// named: [`Cluster::is_lost`](super::Cluster::is_lost) says which.
    Recover {
        /// Comes back.
        ticket: u64,
        /// The voters that are given up.
        without: BTreeSet<NodeId>,
    },
    /// Like [`Command::Init`], but the new cluster starts with this registry. Atomic under a crash.
    Restore {
        /// Returned with the answer.
        ticket: u64,
        /// The registry and its revision.
        state: InitialState,
    },
    /// The highest feature level that a peer supports. Given before its link comes up, and valid until the link
    /// goes down. A peer without it supports only the first level.
    PeerLevel {
        /// The peer.
        peer: NodeId,
        /// The level's number.
        level: u8,
    },
}

/// The validated and encoded registry with which a restored cluster starts.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct InitialState {
    pub(super) revision: u64,
    pub(super) data: Bytes,
}

impl fmt::Debug for InitialState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("InitialState").field(&self.revision).finish()
    }
}

/// A request, and how long it may take.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Asked {
    /// Comes back with the answer.
    pub ticket: u64,
    /// By then it is answered, whatever happens; at most
    /// [`MAX_TIMEOUT_MS`](super::MAX_TIMEOUT_MS).
    pub timeout_ms: u64,
    /// What.
    pub request: Request,
}

/// What a client or an operator asks for, of any node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Request {
    /// Change the registry.
    Change(registry::Command),
    /// Look at it.
    Query {
        /// At what.
        query: Query,
        /// How new the answer has to be.
        read: Read,
    },
    /// A lease goes on. Answered by [`Reply::Renewed`] with the leader's next entry of its own.
    KeepAlive {
        /// Its id.
        lease: u64,
    },
    /// A node of the mesh takes part. Answered when it does, in that seat; as a voter it first
    /// catches up as a learner, and is promoted by whoever leads then. If that takes longer than the
    /// request may, the answer is [`Error::Unknown`], and it goes on.
    Add {
        /// Who.
        node: NodeId,
        /// As what.
        seat: Seat,
    },
    /// A member takes part no longer. Answered when it is none.
    Remove {
        /// Who.
        node: NodeId,
    },
    /// A learner votes. Answered when it does; refused while it lacks more than
    /// [`CAUGHT_UP`](super::CAUGHT_UP) entries.
    Promote {
        /// Who.
        node: NodeId,
    },
    /// The leader hands over. Answered when it leads no longer.
    HandOver {
        /// To this voter; else to the one that is least behind.
        to: Option<NodeId>,
    },
    /// The cluster ends, with all that it keeps: its only member is in none any more, and may be added to
    /// another. Refused while there are other members.
    Dissolve,
    /// Raises the cluster's feature level, for good. Answered once it is at least `level`. Refused with
    /// [`Error::WrongSeat`] for a member that does not support the level, and with [`Error::Unreachable`] for one
    /// that the leader does not reach.
    Upgrade {
        /// The level's number.
        level: u8,
    },
}

impl Request {
    /// Whether it may be done twice.
    pub(super) fn is_harmless(&self) -> bool {
        bug!(asked_again_though_proposed => return true);
        matches!(self, Request::Query { .. } | Request::KeepAlive { .. })
    }
}

/// As what a member takes part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Seat {
    /// Votes, keeps the data, may lead.
    Voter,
    /// Votes, keeps no data, never leads.
    Witness,
    /// Keeps the data, does not vote.
    Learner,
}

/// How new what is read has to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Read {
    /// Everything acknowledged before is seen: the leader asks a quorum whether it still leads.
    Linearizable,
    /// The same, as long as clocks differ in rate by no more than
    /// [`DRIFT_PERCENT`](crate::log::DRIFT_PERCENT): the leader trusts its own.
    ByLease,
    /// What this node has applied; may be old.
    Local,
}

/// Whom a node hears of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Reach {
    /// Who leads, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The voters to which this node has a link, itself among them.
    pub reachable: Vec<NodeId>,
    /// Those to which it has none.
    pub unreachable: Vec<NodeId>,
}

impl fmt::Display for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (here, lacking) = (self.reachable.len(), self.unreachable.len());
        write!(f, "this node reaches {here} of {} voters", here + lacking)?;
        match lacking {
            0 => Ok(()),
            _ => write!(f, ", not {:?}", self.unreachable),
        }
    }
}

/// Why a request was not, or may not have been, carried out.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Error {
    /// This node is in no cluster.
    NoCluster,
    /// This node is in a cluster already.
    InCluster(ClusterId),
    /// This node was removed from its cluster while the request waited; nothing was proposed.
    Removed,
    /// Nothing was proposed by the deadline: no leader answered, or there is none.
    Unavailable(Reach),
    /// It was proposed, or may have been, and by the deadline nothing more was heard of it: it may
    /// yet happen. Read before trying again.
    Unknown(Reach),
    /// The registry refused it, and has not changed.
    Refused(Refusal),
    /// Too much waits already; nothing was proposed.
    Busy,
    /// It has more than [`MAX_REQUEST_BYTES`](super::MAX_REQUEST_BYTES).
    TooLarge,
    /// A node that is no member.
    NotAMember(NodeId),
    /// A node to which the leader has no link: whether it is there at all is not known.
    Unreachable(NodeId),
    /// This node cannot apply its cluster's log, and takes no part: see [`Halt`].
    Halted,
    /// A node that takes part already, and not in this seat: remove it first.
    OtherSeat(NodeId),
    /// A node that may not lead, or not vote, as it is: only a learner is promoted, and only a voter
    /// that keeps data leads. In answer to [`Request::Add`] or [`Request::Upgrade`]: a node whose version does not
    /// support the feature level.
    WrongSeat(NodeId),
    /// Without it, nobody would be left who may lead.
    LastVoter,
    /// There are [`MAX_MEMBERS`](crate::log::MAX_MEMBERS) members.
    TooManyMembers,
    /// The learner lacks so many entries.
    Behind {
        /// So many.
        entries: u64,
    },
    /// This node's journal may be an old copy: it takes no part.
    OldCopy,
    /// A node that is in another cluster, as it says itself.
    Elsewhere(NodeId),
    /// The cluster has other members: only the last one ends it.
    OthersTakePart,
    /// A majority is there, or somebody has led a moment ago: the cluster goes on by itself.
    NotLost(Reach),
    /// These voters would be given up, and all of them must be named.
    GivesUp(Vec<NodeId>),
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        Error::Refused(refusal)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::NoCluster => f.write_str(
                "this node is in no cluster: make one with `cluster init`, or have a member add it",
            ),
            Error::InCluster(id) => write!(f, "this node is in the cluster {id:?} already"),
            Error::Removed => f.write_str("this node was removed from its cluster"),
            Error::Unavailable(reach) => match reach.leader {
                Some(leader) => write!(f, "the leader {leader:?} did not answer in time; {reach}"),
                None => write!(f, "nobody leads; {reach}"),
            },
            Error::Unknown(reach) => write!(
                f,
                "whether it happened is not known, and it may yet: read, then try again; {reach}"
            ),
            Error::Refused(refusal) => refusal.fmt(f),
            Error::Busy => f.write_str("too much waits already: try again later"),
            Error::TooLarge => f.write_str("a request has at most 1,048,576 bytes"),
            Error::NotAMember(node) => write!(f, "{node:?} is not a member of the cluster"),
            Error::Unreachable(node) => write!(f, "the leader has no link to {node:?}"),
            Error::Halted => {
                f.write_str("this node has halted because it cannot apply its cluster's log: upgrade and restart it")
            }
            Error::OtherSeat(node) => {
                write!(f, "{node:?} is a member in another role: remove it first")
            }
            Error::WrongSeat(node) => write!(f, "{node:?} cannot do that in its role or with its version"),
            Error::LastVoter => f.write_str("it is the last voter that keeps the data"),
            Error::Elsewhere(node) => {
                write!(f, "{node:?} is in another cluster: it has to leave that one first")
            }
            Error::OthersTakePart => {
                f.write_str("the cluster has other members: remove them first, or this one alone")
            }
            Error::TooManyMembers => f.write_str("a cluster has at most 64 members"),
            Error::NotLost(reach) => write!(f, "the cluster is not lost, as far as is known: {reach}"),
            Error::GivesUp(voters) => write!(f, "all voters that are given up must be named: {voters:?}"),
            Error::Behind { entries } => write!(f, "it still lacks {entries} entries"),
            Error::OldCopy => f.write_str(
                "this node's directory is a copy or an old backup, or its journal was damaged, so it may \
                 have forgotten what it promised to its cluster, and takes no part: while it runs, let a member remove it \
                 from the cluster, and add it again; or, if nothing newer exists, accept the \
                 directory with `doctor --trust-disk`",
            ),
        }
    }
}

impl core::error::Error for Error {}

/// Why a node has stopped taking part in its cluster: going on would make its registry differ from the others'.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Halt {
    /// A snapshot cannot be decoded.
    Snapshot(SnapshotError),
    /// The committed entry at this index cannot be decoded, has trailing bytes, or is not allowed at the cluster's
    /// feature level.
    Entry(u64),
    /// The cluster is at this feature level, which this version does not support.
    Level(u8),
}

impl fmt::Display for Halt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Halt::Snapshot(error) => write!(f, "the cluster's snapshot cannot be read ({error})"),
            Halt::Entry(index) => write!(f, "this version cannot decode log entry {index}"),
            Halt::Level(level) => {
                write!(f, "this version does not support the cluster's feature level {level}")
            }
        }
    }
}

/// What a cluster's node tells.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Answers a request, or [`Command::Init`].
    Answer {
        /// As given.
        ticket: u64,
        /// What it came to.
        result: Result<Reply, Error>,
    },
    /// For the reader of a watch.
    Watched {
        /// The reader's name for it.
        watch: u64,
        /// What it is told.
        update: WatchUpdate,
    },
    /// This node leads the cluster from now on, under this ballot.
    Leading(Ballot),
    /// This node leads no longer. Told before another can begin.
    Stopped(Ballot),
    /// Somebody else leads, or nobody does as far as this node knows.
    LeaderChanged(Option<Ballot>),
    /// The node's view of the cluster's health has changed.
    HealthChanged(Health),
    /// This node is a member of this cluster from now on.
    Joined(ClusterId),
    /// This node is no member any more.
    Left(ClusterId),
    /// The state that came from the leader, or from the disk, is of a version that this one does not
    /// know: the node takes no part until it is started again with one that does.
    Halted(SnapshotError),
    /// Like [`Event::Halted`], for a log entry or a feature level that this version does not support.
    Unsupported(Halt),
    /// This node's journal is an old copy, as shows only now: it takes no part. The host remembers that, and
    /// has the node [stand aside](super::Cluster::stand_aside) from its next start on, until it is told
    /// [`Event::TakesPart`].
    StandsAside,
    /// This node, which stood aside because its journal might be an old copy, takes part from now on.
    TakesPart,
    /// A snapshot is due: the host encodes the state, where that keeps nothing waiting, and answers with
    /// [`Command::Encoded`]. There is no hurry, and one is asked for at a time; if the host dies with it, or
    /// never answers, the log grows, and nothing else is amiss.
    Encode {
        /// Comes back.
        ticket: u64,
        /// The state.
        state: Box<State>,
    },
    /// What this node keeps of the cluster begins anew with the last record of which
    /// [`Record::begins`] is true: the host may drop the records before it.
    Covered,
}

impl Event {
    /// Whether it need not wait for this node's disk: what it tells rests on what a quorum holds
    /// durably, or on nothing, and that a lead is over must be known before another begins. A parent
    /// passes these on by [`Effects::emit_now`](quorate_machine::Effects::emit_now), so that they keep
    /// their order, and all others by [`Effects::emit`](quorate_machine::Effects::emit).
    #[must_use]
    pub fn at_once(&self) -> bool {
        match self {
            Event::Answer { .. }
            | Event::Watched { .. }
            | Event::Leading(_)
            | Event::Stopped(_)
            | Event::LeaderChanged(_)
            | Event::HealthChanged(_)
            | Event::StandsAside => true,
            Event::Joined(_)
            | Event::Left(_)
            | Event::Halted(_)
            | Event::Unsupported(_)
            | Event::TakesPart
            | Event::Encode { .. }
            | Event::Covered => false,
        }
    }
}

/// The registry as it was at some revision: a copy that shares all with the registry itself, so that it
/// costs nothing to have, and may be encoded by another thread while that one goes on.
#[derive(Clone, PartialEq, Eq)]
pub struct State(pub(super) Registry);

impl State {
    /// The bytes of a snapshot. Takes some milliseconds for each megabyte of the state.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.0.encode()
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("State").field(&self.0.revision()).finish()
    }
}

/// By its revision: equal states have the same.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.0.revision().hash(hasher);
    }
}

/// What a watch's reader is told.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WatchUpdate {
    /// It has begun: changes from this revision on follow.
    Began {
        /// The first that is looked at.
        from: u64,
    },
    /// What happened at one revision, as far as it is watched.
    Changed {
        /// The revision. They rise.
        revision: u64,
        /// In the order in which they happened.
        changes: Vec<Change>,
    },
    /// Changes that were to be told are no longer known. The watch is over: list, and watch again
    /// from the revision after that of the list.
    Compacted {
        /// The oldest revision whose changes are all known.
        oldest: u64,
    },
    /// The watch is over, or was not begun.
    Ended(WatchEnd),
}

/// Why a watch ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum WatchEnd {
    /// This node keeps no data of a cluster.
    NoData,
    /// There are [`MAX_WATCHES`](super::MAX_WATCHES) watches.
    TooMany,
}

/// How a node sees its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Health {
    /// Somebody leads, and this node has links to all members.
    Whole,
    /// Somebody leads, and this node has no link to some member.
    Degraded,
    /// Nobody leads, as far as this node knows.
    Leaderless,
    /// This node is in no cluster.
    Outside,
}

/// What travels between a cluster's nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message {
    /// Whose business it is: all others ignore it.
    pub cluster: ClusterId,
    /// What is said.
    pub body: Body,
}

impl Message {
    /// Whether it is a part of something long.
    #[must_use]
    pub fn is_page(&self) -> bool {
        matches!(self.body, Body::Log(log::Message::Chunk { .. }))
    }
}

/// What a cluster's nodes say.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    /// The replicated log's.
    Log(log::Message),
    /// Carry these out, if you lead under this ballot.
    Requests {
        /// The sender's, as in the entries that come of it.
        life: u64,
        /// The leader's; under any other nothing is proposed.
        ballot: Ballot,
        /// What is asked.
        requests: Vec<Forwarded>,
    },
    /// What became of requests.
    Answers {
        /// As given.
        life: u64,
        /// As given.
        ballot: Ballot,
        /// Of each.
        answers: Vec<Answer>,
    },
    /// I am in no cluster: am I to be in yours?
    Stranger,
    /// You are a member, since this index.
    Join {
        /// Where the log says so, or later.
        since: u64,
    },
    /// Here I am: am I still a member?
    Hello,
    /// You are no member.
    Removed {
        /// As of this index, which is committed.
        at: u64,
    },
    /// I am in another cluster, and take no part in yours.
    Elsewhere,
    /// Would you take part?
    Call,
}

/// A request on its way to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Forwarded {
    /// The asking node's number for this attempt: another if it is put to a leader again, unless it does
    /// no harm twice.
    pub serial: u64,
    /// How much of its time is left.
    pub timeout_ms: u64,
    /// What.
    pub request: Request,
}

/// What became of a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Answer {
    /// As given.
    pub serial: u64,
    /// What it came to; `None` if it certainly was not proposed, and never will be under this number: ask
    /// again.
    pub result: Option<Result<Reply, Error>>,
}

/// What a cluster's node keeps.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Record {
    /// The replicated log's.
    Log(log::Record),
    /// From here on this node is a member of this cluster.
    Joined {
        /// Which.
        cluster: ClusterId,
        /// Since this index of its log; 0 for who made it.
        since: u64,
    },
    /// From here on this node is no member any more: what was kept means nothing.
    Left {
        /// Which.
        cluster: ClusterId,
        /// As of this index of its log.
        at: u64,
    },
    /// All seats that it had in other clusters than the present or the last one, oldest first.
    Former(Vec<FormerSeat>),
    /// The cluster's feature level, once it is above the first. Versions without levels refuse to start on it.
    Level(u8),
}

/// A seat that a node had in a cluster before it came to be in another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FormerSeat {
    /// In which.
    pub cluster: ClusterId,
    /// As of this index of its log the node was no member, or went on without it.
    pub at: u64,
    /// No entry that it had acknowledged there has a later ballot.
    pub accepted: Ballot,
    /// The highest that it had promised there.
    pub promised: Ballot,
}

impl Record {
    /// Whether, once [`Event::Covered`] was told after it, the records before it are not needed.
    #[must_use]
    pub fn begins(&self) -> bool {
        matches!(self, Record::Log(log::Record::Snapshot(_)) | Record::Left { .. })
    }
}
