//! Decides whether the node should be online, open for local use, or stopped.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// How long a suspended node keeps its files open after a local call. It is short because iOS kills
/// a suspended app that holds a file lock in a shared container.
const SUSPENDED_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// How a session runs, or what a call needs. An online session also serves local calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    Local,
    Online,
}

/// The state that a node's calls and background tasks share.
#[derive(Clone, Debug, Default)]
pub(crate) struct Demand {
    pub(crate) closed: bool,
    pub(crate) suspended: bool,
    /// Incremented to retire the running session.
    pub(crate) epoch: u64,
    pub(crate) local: Usage,
    pub(crate) online: Usage,
    /// The mode of the running session.
    pub(crate) running: Option<Mode>,
    /// The number of sessions started so far.
    pub(crate) sessions: u64,
    /// Whether the node knows the address of any peer.
    pub(crate) has_peers: bool,
    pub(crate) sync_requested: bool,
    /// The writes made since the node was opened.
    pub(crate) written: WriteCounts,
    /// The value of `written` at the start of the last complete sync.
    pub(crate) synced: Option<WriteCounts>,
    /// The error on which a session last failed, until the next complete sync.
    pub(crate) last_failure: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WriteCounts {
    pub(crate) all: u64,
    pub(crate) blobs: u64,
}

/// The current and recent use of one mode.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    leases: usize,
    /// The end of the idle period that follows the last lease.
    pub(crate) idle_until: Option<Instant>,
}

impl Demand {
    /// Returns the mode in which a session should run, if any.
    pub(crate) fn wanted(&self) -> Option<Mode> {
        // An idle period keeps a local session open, but does not justify starting one.
        let stays_open = self.running == Some(Mode::Local) && self.local.idle_until.is_some();
        if self.closed {
            None
        } else if !self.suspended && (self.online.leases > 0 || self.online.idle_until.is_some()) {
            Some(Mode::Online)
        } else {
            (self.local.leases > 0 || stays_open).then_some(Mode::Local)
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.local.idle_until.into_iter().chain(self.online.idle_until).min()
    }

    pub(crate) fn suspend(&mut self) {
        self.suspended = true;
        self.epoch += 1;
        self.local.idle_until = None;
        self.online.idle_until = None;
    }

    pub(crate) fn is_sync_needed(&self) -> bool {
        self.synced != Some(self.written)
    }

    pub(crate) fn usage(&mut self, mode: Mode) -> &mut Usage {
        match mode {
            Mode::Local => &mut self.local,
            Mode::Online => &mut self.online,
        }
    }
}

/// A request for a session of some mode, which lasts until an idle period after it is dropped.
#[derive(Debug)]
pub(crate) struct Lease {
    demand: Arc<watch::Sender<Demand>>,
    mode: Mode,
    idle_timeout: Duration,
}

impl Lease {
    pub(crate) fn new(
        demand: Arc<watch::Sender<Demand>>,
        mode: Mode,
        idle_timeout: Duration,
    ) -> Lease {
        demand.send_modify(|demand| demand.usage(mode).leases += 1);
        Lease { demand, mode, idle_timeout }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.demand.send_modify(|demand| {
            let idle = match (demand.suspended, self.mode) {
                (false, _) => Some(self.idle_timeout),
                (true, Mode::Local) => Some(self.idle_timeout.min(SUSPENDED_IDLE_TIMEOUT)),
                (true, Mode::Online) => None,
            };
            let usage = demand.usage(self.mode);
            usage.leases -= 1;
            usage.idle_until = idle.map(|idle| Instant::now() + idle);
        });
    }
}
