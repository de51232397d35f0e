//! What a leader has taken up for other nodes' clients, or turned down, so that a message that comes twice
//! is carried out once, and never after it was turned down: also one that comes again when it leads no
//! longer, and one that came before it began.
//!
//! A node asks again, under the same number, where it hears nothing; so a message that was lost costs time
//! alone. What was turned down is then turned down again, since the first answer may be what was lost.

use alloc::collections::{BTreeMap, VecDeque};

use quorate_machine::NodeId;

use crate::log::Ballot;

/// The last requests of a node's life that are remembered one by one; older ones count as taken up.
const MAX_REMEMBERED: usize = 4_096;
/// The lives of one node that are remembered.
const MAX_LIVES: usize = 4;

/// What was taken up, or turned down, under the last ballot under which this node was elected.
#[derive(Clone, Debug, Default)]
pub(super) struct Served {
    ballot: Option<Ballot>,
    nodes: BTreeMap<NodeId, VecDeque<(u64, Window)>>,
}

/// What became of a request when it came before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Before {
    /// It comes for the first time.
    New,
    /// It was taken up; or it is so old that nobody knows.
    TakenUp,
    /// It was turned down: it certainly was not proposed, and never will be.
    TurnedDown,
}

/// The requests of one life of one node.
#[derive(Clone, Debug, Default)]
struct Window {
    /// Up to here all count as taken up.
    floor: u64,
    /// What came since, and what became of it.
    above: BTreeMap<u64, Before>,
}

impl Served {
    /// This node is elected under a ballot of its own: what was asked under earlier ones is not asked of it.
    pub(super) fn begin(&mut self, ballot: Ballot) {
        if self.ballot != Some(ballot) {
            *self = Served { ballot: Some(ballot), nodes: BTreeMap::new() };
        }
    }

    /// The last ballot under which this node was elected, in this life.
    pub(super) fn ballot(&self) -> Option<Ballot> {
        self.ballot
    }

    /// Takes a request up, unless it came before.
    pub(super) fn take_up(&mut self, node: NodeId, life: u64, serial: u64) -> Before {
        let lives = self.nodes.entry(node).or_default();
        let known = lives.front().filter(|_| bug!(lives_share_their_numbers));
        let life = known.map_or(life, |(known, _)| *known);
        if !lives.iter().any(|(known, _)| *known == life) {
            lives.truncate(MAX_LIVES - 1);
            lives.push_front((life, Window::default()));
        }
        let window = lives.iter_mut().find(|(known, _)| *known == life);
        let Some((_, Window { floor, above })) = window else { return Before::TakenUp };
        if serial <= *floor {
            return Before::TakenUp;
        }
        let before = above.get(&serial).copied().unwrap_or(Before::New);
        if before == Before::New {
            above.insert(serial, Before::TakenUp);
        }
        if above.len() > MAX_REMEMBERED {
            *floor = above.pop_first().map_or(*floor, |(oldest, _)| oldest);
        }
        before
    }

    /// What was taken up certainly was not proposed, and never will be under this number.
    pub(super) fn turn_down(&mut self, ballot: Ballot, node: NodeId, life: u64, serial: u64) {
        if self.ballot != Some(ballot) {
            return;
        }
        let lives = self.nodes.get_mut(&node).into_iter().flatten();
        let mut windows = lives.filter(|(known, _)| *known == life);
        let before = windows.find_map(|(_, window)| window.above.get_mut(&serial));
        if let Some(before) = before {
            let forgotten = bug!(a_no_is_forgotten) || bug!(an_old_no_is_believed);
            *before = if forgotten { Before::New } else { Before::TurnedDown };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_comes_twice_is_taken_up_once() {
        use Before::{New, TakenUp, TurnedDown};
        let (a, b) = (NodeId([1; 32]), NodeId([2; 32]));
        let (now, before) = (Ballot { number: 2, node: b }, Ballot { number: 1, node: b });
        let mut served = Served::default();
        served.begin(before);
        assert_eq!([served.take_up(a, 7, 1), served.take_up(a, 7, 1)], [New, TakenUp]);
        served.begin(now);
        assert_eq!([served.take_up(a, 7, 1), served.take_up(a, 7, 1)], [New, TakenUp]);
        served.begin(now);
        assert_eq!(served.take_up(a, 7, 1), TakenUp, "it is the same lead");
        assert_eq!([(8, 1), (7, 3), (7, 2)].map(|(life, n)| served.take_up(a, life, n)), [New; 3]);
        assert_eq!(served.take_up(b, 7, 1), New);
        served.turn_down(before, a, 7, 2);
        assert_eq!(served.take_up(a, 7, 2), TakenUp, "that was another lead's no");
        served.turn_down(now, a, 7, 2);
        served.turn_down(now, a, 7, 4_000_000);
        assert_eq!([served.take_up(a, 7, 2), served.take_up(a, 7, 2)], [TurnedDown; 2]);
        for serial in 4..=2 * MAX_REMEMBERED as u64 {
            assert_eq!(served.take_up(a, 7, serial), New);
        }
        assert_eq!(
            served.take_up(a, 7, 2),
            TakenUp,
            "too old to be told from one that came before"
        );
        for life in 10..20 {
            assert_eq!(served.take_up(a, life, 1), New);
        }
        assert_eq!(served.nodes[&a].len(), MAX_LIVES);
    }
}
