//! The memory limit for a process's stores. Values are on disk but indexes are in memory, which
//! limits the number of keys. Well before memory runs out, the process rejects writes that add to
//! any store and stops accepting new entries from peers, and reports this to both clients and
//! peers. Reads, and operations that shrink a store, continue to work. A full disk has the same effect.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_node::{Command, Node as Machine};
use quorate_store::store::{Change, Store};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{info, warn};

use super::{NodeDelegate, NodeError, NodeShared};
use crate::host::handle::Handle;

/// The indexes may use the machine's memory divided by this number. Other components need memory
/// too, and parts of an index are duplicated during reads.
const MEMORY_DIVISOR: u64 = 4;
/// Percentage of the limit below which the indexes must shrink before writes are accepted again.
const RESUME_PERCENT: u64 = 95;
/// Minimum interval between two measurements of an index.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The memory limit shared by all store indexes of a process, and their current usage.
#[derive(Debug)]
pub(crate) struct Capacity {
    most_bytes: u64,
    taken_bytes: AtomicU64,
    is_full: watch::Sender<bool>,
    /// While the disk is full, the bytes that are left of the node's reserve.
    disk_full: watch::Sender<Option<u64>>,
}

impl Capacity {
    /// Creates the limit for a machine with `memory_bytes` of memory. If that is `None`, the size
    /// is detected.
    pub(super) fn of(memory_bytes: Option<u64>) -> Capacity {
        // If the memory size cannot be detected, there is no limit.
        let memory_bytes =
            memory_bytes.or_else(quorate_platform::limits::memory_bytes).unwrap_or(u64::MAX);
        let (most_bytes, taken_bytes) = (memory_bytes / MEMORY_DIVISOR, AtomicU64::new(0));
        Capacity { most_bytes, taken_bytes, is_full: <_>::default(), disk_full: <_>::default() }
    }

    /// Rejects changes that add to a store while the limit is exceeded or the disk is full.
    pub(super) fn check(&self, changes: &[Change]) -> Result<(), NodeError> {
        let adds = |change: &Change| {
            matches!(change, Change::Put { .. } | Change::Add { .. } | Change::SetAdd { .. })
        };
        match (changes.iter().any(adds), *self.is_full.borrow()) {
            (true, true) => Err(NodeError::Full { most_mb: self.most_bytes / 1_000_000 }),
            (true, false) => self.check_disk(),
            (false, _) => Ok(()),
        }
    }

    pub(super) fn check_disk(&self) -> Result<(), NodeError> {
        let full = *self.disk_full.borrow();
        full.map_or(Ok(()), |reserve_bytes| Err(NodeError::DiskFull { reserve_bytes }))
    }

    pub(super) fn set_disk_full(&self, reserve_bytes: Option<u64>) {
        self.disk_full.send_if_modified(|known| {
            std::mem::replace(known, reserve_bytes).is_some() != reserve_bytes.is_some()
        });
    }

    /// Records that the size of an index changed from `before` to `now` bytes.
    fn note(&self, before: u64, now: u64) {
        let others = self.taken_bytes.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
        let taken = others.wrapping_add(now).wrapping_sub(before);
        let changed = self.is_full.send_if_modified(|is_full| {
            let limit =
                if *is_full { self.most_bytes / 100 * RESUME_PERCENT } else { self.most_bytes };
            std::mem::replace(is_full, taken > limit) != *is_full
        });
        match (changed, *self.is_full.borrow()) {
            (false, _) => {}
            (true, true) => {
                warn!(
                    taken,
                    "the store indexes have reached their memory limit: refusing new data"
                );
            }
            (true, false) => info!(taken, "the store indexes are below their memory limit again"),
        }
    }
}

/// One index's share of the memory usage, which is released on drop.
struct Share(Arc<Capacity>, u64);

impl Share {
    fn set(&mut self, bytes: u64) {
        self.0.note(std::mem::replace(&mut self.1, bytes), bytes);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Tracks the size of a node's index, and notifies its state machine when the process becomes
/// full, or has room again.
pub(super) async fn follow(about: Arc<NodeShared>, handle: Handle<NodeDelegate>) {
    let mut share = Share(Arc::clone(&about.capacity), 0);
    let (mut moves, mut is_full) = (about.moves.clone(), about.capacity.is_full.subscribe());
    let mut disk_full = about.capacity.disk_full.subscribe();
    drop(about);
    let mut was_full = false;
    loop {
        let taken = |machine: &Machine| machine.store().map_or(0, Store::index_bytes);
        let Ok(taken) = handle.peek(taken).await else { return };
        share.set(taken);
        let now = *is_full.borrow_and_update() | disk_full.borrow_and_update().is_some();
        if std::mem::replace(&mut was_full, now) != now
            && handle.command(Command::Full(now.then_some(0))).await.is_err()
        {
            return;
        }
        tokio::select! {
            moved = moves.changed() => if moved.is_err() { return },
            // These cannot fail: `share` keeps the senders alive.
            _ = is_full.changed() => continue,
            _ = disk_full.changed() => continue,
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_memory() {
        assert!(quorate_platform::limits::memory_bytes().is_none_or(|bytes| bytes > 1 << 20));
    }

    #[test]
    fn stores_share_one_memory_limit() {
        let put = [Change::Put { key: "k".into(), value: "v".into() }];
        let delete = [Change::Delete { key: "k".into() }];
        let capacity = Arc::new(Capacity::of(Some(4_000)));
        let mut one = Share(Arc::clone(&capacity), 0);
        let mut other = Share(Arc::clone(&capacity), 0);
        one.set(600);
        other.set(400);
        assert!(capacity.check(&put).is_ok());
        other.set(401);
        assert!(matches!(capacity.check(&put), Err(NodeError::Full { .. })));
        assert!(capacity.check(&delete).is_ok());
        one.set(590);
        assert!(
            capacity.check(&put).is_err(),
            "usage must fall further below the limit before writes resume"
        );
        drop(other);
        assert!(capacity.check(&put).is_ok());
    }
}
