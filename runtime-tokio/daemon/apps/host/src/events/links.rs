//! Definitions shared by both ends of an event connection.

use std::time::Duration;

use quorate_core::apps::event::{Interest, MAX_VALUE_BYTES, PublishedSubjects, Recent};
use quorate_core::machine::Time;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::streams::Streams;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::events::traces::EventTraces;

/// The endpoint on which nodes request events from each other. A connection starts with a request.
pub(crate) const ROOM: &str = "events";
/// The endpoint for a large mesh, where a publisher may be discovered late. The request is followed
/// by the age of each subscription.
pub(crate) const LATE_ROOM: &str = "events-since";
/// Heartbeat interval of a node that has no events to send.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// A peer that sends or accepts nothing for this long is considered dead.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(7);
/// Delay before reconnecting to an unreachable node.
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Maximum size of an event message between nodes, in bytes.
pub(crate) const MAX_MESSAGE_BYTES: usize = MAX_VALUE_BYTES + (1 << 10);

/// The state shared by all event connections.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    pub(crate) node: Node,
    pub(crate) streams: Streams,
    pub(crate) recent: watch::Sender<Recent>,
    pub(crate) traces: EventTraces,
    pub(crate) published: watch::Sender<PublishedSubjects>,
    pub(crate) interest: watch::Sender<Interest>,
    pub(crate) clock: Clock,
    pub(crate) followers: watch::Sender<usize>,
    /// The latest version of the interest that every reachable node has received.
    pub(crate) live: watch::Sender<u64>,
}

/// A clock that measures the time since this node started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(pub(crate) Instant);

impl Clock {
    pub(crate) fn now(self) -> Time {
        Time::ZERO.after_us(self.0.elapsed().as_micros() as u64)
    }

    /// Returns the current time minus `time`, saturating at zero.
    pub(crate) fn before(self, time: Duration) -> Time {
        Time(self.now().0.saturating_sub(time.as_micros() as u64))
    }
}
