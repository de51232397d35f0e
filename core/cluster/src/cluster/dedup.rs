//! Deduplication of forwarded requests on the leader. A request that arrives twice is executed at
//! most once, and never after it has been rejected. This also applies to duplicates that arrive
//! after the leadership has ended, and to requests that first arrived before it began.
//!
//! A node that gets no answer resends its request with the same serial number, so a lost message
//! only causes a delay. A rejected request is rejected again, because the first answer may have
//! been lost.

use alloc::collections::VecDeque;

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;

use crate::log::Ballot;

/// Number of recent requests per node incarnation that are tracked individually. Older requests are
/// treated as accepted.
const MAX_REMEMBERED: usize = 4_096;
quorate_machine::limit!(MAX_REMEMBERED: usize, 2..=32);
/// Number of incarnations tracked per node.
const MAX_INCARNATIONS: usize = 4;

/// The forwarded requests that were accepted or rejected under the last ballot with which this node
/// was elected.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Deduplicator {
    ballot: Option<Ballot>,
    nodes: SortedMap<NodeId, VecDeque<(u64, Window)>>,
}

/// The outcome of an earlier delivery of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum PriorOutcome {
    /// This is the first delivery.
    New,
    /// The request was accepted, or is too old to be tracked.
    TakenUp,
    /// The request was rejected: it was not proposed and never will be.
    TurnedDown,
}

/// The deduplication window for one incarnation of one node.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
struct Window {
    /// All serial numbers up to and including this one are treated as accepted.
    floor: u64,
    /// The outcomes of the requests above `floor`, by serial number.
    above: SortedMap<u64, PriorOutcome>,
}

impl Deduplicator {
    /// Starts tracking for `ballot`, with which this node has been elected. Requests for earlier
    /// ballots no longer matter.
    pub(super) fn begin(&mut self, ballot: Ballot) {
        if self.ballot != Some(ballot) {
            *self = Deduplicator { ballot: Some(ballot), nodes: SortedMap::new() };
        }
    }

    /// Returns the last ballot with which this node was elected since it started.
    pub(super) fn ballot(&self) -> Option<Ballot> {
        self.ballot
    }

    /// Marks a request as accepted if it is new, and returns the outcome of any earlier delivery.
    pub(super) fn accept(&mut self, node: NodeId, life: u64, serial: u64) -> PriorOutcome {
        let lives = self.nodes.entry(node).or_default();
        bug!(lives_share_their_numbers => let life = lives.front().map_or(life, |it| it.0));
        if !lives.iter().any(|(other, _)| *other == life) {
            lives.truncate(MAX_INCARNATIONS - 1);
            lives.push_front((life, Window::default()));
        }
        let window = lives.iter_mut().find(|(other, _)| *other == life);
        let Some((_, Window { floor, above })) = window else { return PriorOutcome::TakenUp };
        if serial <= *floor {
            return PriorOutcome::TakenUp;
        }
        let before = above.get(&serial).copied().unwrap_or(PriorOutcome::New);
        if before == PriorOutcome::New {
            above.insert(serial, PriorOutcome::TakenUp);
        }
        if above.len() > MAX_REMEMBERED::get() {
            *floor = above.pop_first().map_or(*floor, |(oldest, _)| oldest);
        }
        before
    }

    /// Marks an accepted request as rejected: it was not proposed, and never will be under this
    /// serial number.
    pub(super) fn reject(&mut self, ballot: Ballot, node: NodeId, life: u64, serial: u64) {
        if self.ballot != Some(ballot) {
            return;
        }
        let lives = self.nodes.get_mut(&node).into_iter().flatten();
        let mut windows = lives.filter(|(other, _)| *other == life);
        let before = windows.find_map(|(_, window)| window.above.get_mut(&serial));
        if let Some(before) = before {
            *before = PriorOutcome::TurnedDown;
            bug!(a_no_is_forgotten => *before = PriorOutcome::New);
            bug!(an_old_no_is_believed => *before = PriorOutcome::New);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duplicate_request_is_accepted_once() {
        use PriorOutcome::{New, TakenUp, TurnedDown};
        let (a, b) = (NodeId([1; 32]), NodeId([2; 32]));
        let (now, before) = (Ballot { number: 2, node: b }, Ballot { number: 1, node: b });
        let mut served = Deduplicator::default();
        served.begin(before);
        assert_eq!([served.accept(a, 7, 1), served.accept(a, 7, 1)], [New, TakenUp]);
        served.begin(now);
        assert_eq!([served.accept(a, 7, 1), served.accept(a, 7, 1)], [New, TakenUp]);
        served.begin(now);
        assert_eq!(served.accept(a, 7, 1), TakenUp, "the ballot is unchanged");
        assert_eq!([(8, 1), (7, 3), (7, 2)].map(|(life, n)| served.accept(a, life, n)), [New; 3]);
        assert_eq!(served.accept(b, 7, 1), New);
        served.reject(before, a, 7, 2);
        assert_eq!(served.accept(a, 7, 2), TakenUp, "a rejection under another ballot is ignored");
        served.reject(now, a, 7, 2);
        served.reject(now, a, 7, 4_000_000);
        assert_eq!([served.accept(a, 7, 2), served.accept(a, 7, 2)], [TurnedDown; 2]);
        for serial in 4..=2 * MAX_REMEMBERED as u64 {
            assert_eq!(served.accept(a, 7, serial), New);
        }
        assert_eq!(served.accept(a, 7, 2), TakenUp, "too old to be distinguished from a duplicate");
        for life in 10..20 {
            assert_eq!(served.accept(a, life, 1), New);
        }
        assert_eq!(served.nodes[&a].len(), MAX_INCARNATIONS);
    }
}
