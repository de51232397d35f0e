//! The metrics that a host collects.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_machine::NodeId;
#[doc(inline)]
pub use quorate_mesh::dial::Unreached;

use crate::durations::Durations;
use crate::net::closing::CloseReason;

/// Maximum number of disconnected peers with their own traffic counters. Further peers are added to
/// a shared total.
pub(crate) const MAX_PAST_PEERS: usize = 1024;

/// Counters since the host started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// The links that are up.
    pub links: BTreeMap<NodeId, LinkMetrics>,
    /// Traffic per peer, summed over all its links. Includes at most 1024 disconnected peers.
    pub peers: BTreeMap<NodeId, Traffic>,
    /// Total traffic of the peers that are no longer tracked individually.
    pub other_peers: Traffic,
    /// Connection metrics per peer, covering this host and all other hosts in the process.
    pub connections: BTreeMap<NodeId, ConnectionMetrics>,
    /// Total connection metrics of the peers that are no longer tracked individually.
    pub other_connections: ConnectionMetrics,
    /// Configured addresses that are currently unreachable.
    pub unreached: Vec<Unreached>,
    /// Number of links established.
    pub opened: u64,
    /// Number of connections that closed or never became a link, by reason.
    pub closed: BTreeMap<CloseReason, u64>,
    /// Number of inputs that the state machine has processed.
    pub steps: u64,
    /// Number of record log commits started.
    pub commits: u64,
    /// Number of records in the record log commits.
    pub records: u64,
    /// Number of journal appends started, each of one group of records.
    pub groups: u64,
    /// Number of records in the journal appends.
    pub journaled: u64,
    /// Latency of record log commits.
    pub commit_durations: Durations,
    /// Latency of journal appends, each of which is one write and one fsync.
    pub sync_durations: Durations,
    /// Number of effects that are waiting for a commit.
    pub held: usize,
    /// Number of messages dropped because their peer had no link.
    pub unroutable: u64,
    /// Number of messages dropped because they were too large for a frame.
    pub oversized: u64,
}

/// Flow control and throttling on all peer connections of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FlowMetrics {
    /// Total size of the receive windows of all open streams.
    pub window_bytes: u64,
    /// Size of the largest receive window.
    pub largest_window_bytes: u64,
    /// Bytes that have been received but not yet read.
    pub unread_bytes: u64,
    /// Number of times that a stream had data to send, but the peer's window was full.
    pub stalls: u64,
    /// The upload limit in bytes per second, if there is one.
    pub upload_limit: Option<u64>,
    /// Total time during which the upload limit held data back.
    pub upload_throttled: Duration,
}

/// Metrics of one open link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkMetrics {
    /// The peer's address.
    pub addr: String,
    /// The relay that forwards this link, if the two nodes cannot reach each other directly.
    pub relay: Option<NodeId>,
    /// Whether this host dialled the link.
    pub dialled: bool,
    /// Bytes queued for sending, including a fixed overhead per frame.
    pub queued_bytes: usize,
}

/// Bytes of frames transferred, before encryption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes received from the peer.
    pub bytes_in: u64,
    /// Bytes sent to the peer.
    pub bytes_out: u64,
}

impl Traffic {
    pub(crate) fn add(&mut self, (bytes_in, bytes_out): (u64, u64)) {
        self.bytes_in += bytes_in;
        self.bytes_out += bytes_out;
    }
}

/// Totals for all connections between this process and one peer. Per-class arrays are in the order
/// of [`Class::ALL`](quorate_mesh::mux::Class::ALL). A peer without stream multiplexing does not
/// mark priorities, so its traffic counts as updates unless the whole stream is a bulk stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionMetrics {
    /// Bytes sent to the peer, per class, before encryption.
    pub sent: [u64; 3],
    /// Bytes received from the peer, per class.
    pub received: [u64; 3],
    /// Messages dropped because the link closed or its queue was full, per class.
    pub dropped: [u64; 3],
    /// Number of streams that this end has opened.
    pub streams: u64,
    /// Number of opened streams that reused an existing connection.
    pub reused: u64,
    /// Number of violations by the peer, in the order of [`Offence::ALL`].
    pub offences: [u64; 3],
}

/// A violation that costs a peer its streams or its connection. Other peers are not affected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offence {
    /// The peer opened a stream while it was at its stream limit.
    TooManyStreams,
    /// The peer read so slowly that the data queued for it exceeded the limit.
    ReadsTooLittle,
    /// The peer sent data that violates the protocol.
    BreaksRules,
}

impl Offence {
    /// All kinds of violation.
    pub const ALL: [Offence; 3] =
        [Offence::TooManyStreams, Offence::ReadsTooLittle, Offence::BreaksRules];

    /// Returns a human-readable description, which also serves as a metric label value.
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
    /// Adds the counters of `other` to these.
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
