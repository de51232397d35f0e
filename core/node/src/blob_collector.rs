//! Decides when a node deletes a blob.
//!
//! A blob is deleted once it has been neither referenced nor pinned for a while. Nothing is deleted
//! while the node may not see every reference, because it may have the blob's only copy.

use alloc::vec::Vec;

use quorate_machine::Time;
use quorate_machine::sorted::SortedMap;
use quorate_store::hash::Hash;

use crate::Node;

/// Returns whether all of the store's references are visible on `node`: no part of its log is
/// corrupt, awaiting a snapshot, still encrypted, or possibly lost in a rollback.
#[must_use]
pub fn sees_all_references(node: &Node) -> bool {
    let status = node.status();
    let is_read = status.sealing.is_none_or(|sealing| sealing.sealed == 0 && sealing.opening == 0);
    is_read && status.writable && status.damaged == 0 && !node.awaits_snapshot()
}

/// The garbage collector of one store's blobs.
#[derive(Clone, Debug)]
pub struct Collector {
    linger_us: u64,
    /// When each blob was first found unused. Bounded by the number of stored blobs.
    unused_since: SortedMap<Hash, Time>,
}

impl Collector {
    /// Creates a collector that keeps an unused blob for `linger_us` microseconds.
    #[must_use]
    pub fn new(linger_us: u64) -> Collector {
        Collector { linger_us, unused_since: SortedMap::new() }
    }

    /// Returns the blobs to delete. Call it only if the node [sees all references](sees_all_references).
    ///
    /// `unpinned` must be listed before the references are read, because a new blob is pinned only
    /// until the entry that refers to it is visible.
    pub fn collect(
        &mut self,
        now: Time,
        unpinned: Vec<Hash>,
        is_referenced: impl Fn(&Hash) -> bool,
    ) -> Vec<Hash> {
        let (before, mut garbage) = (core::mem::take(&mut self.unused_since), Vec::new());
        for blob in unpinned.into_iter().filter(|blob| !is_referenced(blob)) {
            let since = before.get(&blob).copied().unwrap_or(now);
            if now >= since.after_us(self.linger_us) {
                garbage.push(blob);
            } else {
                self.unused_since.insert(blob, since);
            }
        }
        garbage
    }
}

#[cfg(test)]
mod tests {

    use alloc::collections::BTreeSet;

    use quorate_machine::{Cx, Input, Machine, NodeId, WallTime, discard};
    use quorate_store::identity::{Identity, verify};
    use rand_core::Rng;

    use super::*;
    use crate::{Command, Config};

    const LINGER_US: u64 = 60_000_000;

    fn cx(me: NodeId, entropy: u64) -> Cx {
        Cx { me, now: Time::ZERO, wall: WallTime(1), entropy }
    }

    #[test]
    fn a_blob_is_deleted_only_after_it_was_unused_for_the_whole_linger_time() {
        for seed in 0..100 {
            let mut rng = cx(NodeId([0; 32]), seed).random("blobs");
            let (mut collector, mut now) = (Collector::new(LINGER_US), Time::ZERO);
            let [mut stored, mut pinned, mut referenced] = [const { BTreeSet::new() }; 3];
            let mut last_used = SortedMap::new();
            for step in 0..220 {
                let blob = Hash::of(&[(rng.next_u32() % 6) as u8]);
                match if step < 200 { rng.next_u32() % 3 } else { 3 } {
                    // An upload, its entry, and the deletion of its key.
                    0 => drop((stored.insert(blob), pinned.insert(blob))),
                    1 if pinned.remove(&blob) => drop(referenced.insert(blob)),
                    2 => drop(referenced.remove(&blob)),
                    3 => pinned.clear(),
                    _ => {}
                }
                last_used.extend(pinned.union(&referenced).map(|blob| (*blob, now)));
                let unpinned = stored.difference(&pinned).copied().collect();
                for blob in collector.collect(now, unpinned, |blob| referenced.contains(blob)) {
                    assert!(now.since_us(last_used[&blob]) >= LINGER_US, "seed {seed}");
                    stored.remove(&blob);
                }
                now = now.after_ms(5_000 + rng.next_u64() % 10_000);
            }
            assert_eq!(stored, referenced, "seed {seed}");
        }
    }

    /// The lost part of the log may hold the only references to blobs that only this node has.
    #[test]
    fn nothing_is_deleted_while_the_log_may_be_rolled_back() {
        let identity = Identity::from_seed([1; 32]);
        let mut node = Node::new(Config { identity, verify, address: None, suspect: false });
        let mut after = |input| {
            node.handle(cx(node.id(), 0), input, &mut discard());
            sees_all_references(&node)
        };
        after(Input::Start);
        assert!(after(Input::Command(Command::Found)));
        assert!(!after(Input::Command(Command::SuspectDisk)));
        assert!(after(Input::Command(Command::TrustDisk)));
    }
}
