//! What both ends of a connection for events have in common.

use std::time::Duration;

use quorate_core::apps::event::{Interest, Recent, Saying};
use quorate_core::machine::Time;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::streams::Streams;
use tokio::sync::watch;
use tokio::time::Instant;

/// Where nodes ask each other for events: a question comes first.
pub(super) const ROOM: &str = "events";
/// The same in a large mesh, where a node may be heard of late: after the question comes for how long each subject has been wanted.
pub(super) const LATE_ROOM: &str = "events-since";
/// A node that has nothing to tell says so this often,
pub(super) const QUIET: Duration = Duration::from_secs(2);
/// and one that is silent for so long, or takes nothing, is gone.
pub(super) const SILENCE: Duration = Duration::from_secs(7);

/// What connections need.
#[derive(Clone, Debug)]
pub(super) struct Links {
    pub(super) node: Node,
    pub(super) streams: Streams,
    pub(super) recent: watch::Sender<Recent>,
    pub(super) saying: watch::Sender<Saying>,
    pub(super) interest: watch::Sender<Interest>,
    pub(super) clock: Clock,
    pub(super) followers: watch::Sender<usize>,
    /// The last version of the interest of which each other node has been told, as far as it can be reached.
    pub(super) live: watch::Sender<u64>,
}

/// The time since this node began.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock(pub(super) Instant);

impl Clock {
    pub(super) fn now(self) -> Time {
        Time::ZERO.after_us(self.0.elapsed().as_micros() as u64)
    }

    /// So long ago, or the beginning.
    pub(super) fn before(self, time: Duration) -> Time {
        Time(self.now().0.saturating_sub(time.as_micros() as u64))
    }
}
