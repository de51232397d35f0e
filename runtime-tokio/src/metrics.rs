//! What a host counts.

use std::collections::BTreeMap;

use quorate_core::machine::NodeId;

use crate::closing::CloseReason;
use crate::durations::Durations;

/// Peers whose traffic is remembered after their link is gone; beyond, it is summed up.
pub(crate) const MAX_PAST_PEERS: usize = 1024;

/// Counters since the host started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// The links that are up.
    pub links: BTreeMap<NodeId, LinkMetrics>,
    /// Traffic by peer, over all its links; of at most 1024 peers without one.
    pub peers: BTreeMap<NodeId, Traffic>,
    /// Traffic of peers no longer remembered one by one.
    pub other_peers: Traffic,
    /// What the process's connections to each peer carry, for this host and all others in it.
    pub connections: BTreeMap<NodeId, ConnectionMetrics>,
    /// The same of peers no longer remembered one by one.
    pub other_connections: ConnectionMetrics,
    /// Addresses that were given and lead nowhere now.
    pub unreached: Vec<Unreached>,
    /// Links that came up.
    pub opened: u64,
    /// Connections that ended, or never became a link, by reason.
    pub closed: BTreeMap<CloseReason, u64>,
    /// Steps of the machine.
    pub steps: u64,
    /// Commits begun.
    pub commits: u64,
    /// Records in those commits.
    pub records: u64,
    /// Groups of records begun in the journal.
    pub groups: u64,
    /// Records in those groups.
    pub journaled: u64,
    /// How long commits took.
    pub commit_durations: Durations,
    /// How long groups took to be on the disk: a write and a sync each.
    pub sync_durations: Durations,
    /// Effects that wait for a commit.
    pub held: usize,
    /// Messages to peers without a link.
    pub unroutable: u64,
    /// Messages that were too large for a frame.
    pub oversized: u64,
}

/// One link that is up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkMetrics {
    /// The other end's address.
    pub addr: String,
    /// Who passes on what is said, where the two cannot reach each other.
    pub relay: Option<NodeId>,
    /// Whether this host dialled.
    pub dialled: bool,
    /// Bytes that wait to be written, with a charge for each frame.
    pub queued_bytes: usize,
}

/// An address that was given, by a person or the machine, and leads nowhere now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreached {
    /// Where.
    pub addr: String,
    /// Who was expected there, or answered there last.
    pub node: Option<NodeId>,
    /// What the last attempt came to.
    pub error: String,
}

/// Bytes of frames, before encryption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// From the peer.
    pub bytes_in: u64,
    /// To the peer.
    pub bytes_out: u64,
}

impl Traffic {
    pub(crate) fn add(&mut self, (bytes_in, bytes_out): (u64, u64)) {
        self.bytes_in += bytes_in;
        self.bytes_out += bytes_out;
    }
}

/// What all connections of a process to a peer have carried. What has a class is in the order of
/// [`Class::ALL`](quorate_core::mux::Class::ALL). A peer that knows of one stream a connection does not say what is urgent:
/// that counts as updates, unless the whole stream is for what is long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionMetrics {
    /// Bytes to the peer, before encryption.
    pub sent: [u64; 3],
    /// Bytes from the peer.
    pub received: [u64; 3],
    /// Messages that waited for the peer when its link ended, or for which it had no more room.
    pub dropped: [u64; 3],
    /// Streams that this end has opened,
    pub streams: u64,
    /// and those of them for which there was a connection already.
    pub reused: u64,
    /// How often the peer did what it should not, in the order of [`Offence::ALL`].
    pub offences: [u64; 3],
}

/// What a peer does that costs it its streams or its connection, and nobody else anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offence {
    /// It has opened a stream while it had as many as it may.
    TooManyStreams,
    /// More has waited for it than may.
    ReadsTooLittle,
    /// It has sent what no honest node sends.
    BreaksRules,
}

impl Offence {
    /// All of them.
    pub const ALL: [Offence; 3] =
        [Offence::TooManyStreams, Offence::ReadsTooLittle, Offence::BreaksRules];

    /// What the peer does, for people and as a label.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Offence::TooManyStreams => "opens too many streams",
            Offence::ReadsTooLittle => "reads less than it is sent",
            Offence::BreaksRules => "breaks the rules of a connection",
        }
    }
}

impl ConnectionMetrics {
    /// Adds what was counted elsewhere.
    pub fn add(&mut self, other: &ConnectionMetrics) {
        for (sums, more) in [
            (&mut self.sent, &other.sent),
            (&mut self.received, &other.received),
            (&mut self.dropped, &other.dropped),
            (&mut self.offences, &other.offences),
        ] {
            sums.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
        }
        self.streams += other.streams;
        self.reused += other.reused;
    }
}
