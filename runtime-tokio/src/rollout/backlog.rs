//! Tracks whether the transports have delivered their backlog. The state machine starts no action
//! before they have.
//!
//! Each transport reports that it has a backlog before it delivers any of it, and reports again
//! when it has caught up. The state machine is notified once no transport has a backlog.

use std::sync::Arc;

use quorate_machine::sorted::SortedSet;
use quorate_quorum::Command;
use tokio::sync::Mutex;

use super::host::RolloutDelegate;
use crate::host::handle::{Handle, Stopped};

/// A kind of transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Transport {
    Store,
    Relays,
}

/// The set of transports that still have a backlog. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct BacklogTracker {
    handle: Handle<RolloutDelegate>,
    more: Arc<Mutex<SortedSet<Transport>>>,
}

impl BacklogTracker {
    /// Creates the tracker for a newly started state machine. None of `carriers` has caught up yet.
    pub(super) fn of(
        handle: Handle<RolloutDelegate>,
        carriers: impl IntoIterator<Item = Transport>,
    ) -> BacklogTracker {
        BacklogTracker { handle, more: Arc::new(Mutex::new(carriers.into_iter().collect())) }
    }

    /// Reports that a transport has a backlog, which it is about to deliver.
    pub(super) async fn more(&self, by: Transport) -> Result<(), Stopped> {
        // Hold the lock until the command is queued, so that the state machine sees the changes in
        // order.
        let mut more = self.more.lock().await;
        more.insert(by);
        self.handle.command(Command::Listen).await
    }

    /// Reports that a transport has caught up.
    pub(super) async fn caught_up(&self, by: Transport) -> Result<(), Stopped> {
        let mut more = self.more.lock().await;
        more.remove(&by);
        if more.is_empty() { self.handle.command(Command::HeardOut).await } else { Ok(()) }
    }
}
