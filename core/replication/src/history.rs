//! Which changes led to a state, in short: who made them, by tokens.
//!
//! Only the holder of a token makes changes under it, one after another. So a change is known by its number and its token,
//! and whoever has it has all that came before it. Two copies then need to compare only their last changes to know whether
//! one has all that the other has.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Position;

/// Turns that are remembered. A copy that was away for more is taken for one with changes of its own.
pub const MAX_TURNS: usize = 1_000;

/// A copy's last change.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub struct Stand {
    /// The token under which it was made; zero if a program wrote without one.
    pub token: u64,
    /// Where it led to.
    pub position: Position,
}

/// A change of the database.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Change {
    /// What it is, and where it leads to.
    pub stand: Stand,
    /// The pages, in whatever form the host has them. None if they are too many for a message.
    pub body: Bytes,
}

/// How a database came to be as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct History {
    /// The first change of each turn, the oldest turn first.
    turns: Vec<(u64, u64)>,
    last: Position,
}

impl History {
    /// What a lost copy gives in place of its own. No database stands there, not even an empty one, so it is never taken.
    pub const LOST: &History =
        &History { turns: Vec::new(), last: Position { txid: 0, checksum: u64::MAX } };

    /// The last change.
    #[must_use]
    pub fn stand(&self) -> Stand {
        let token = self.turns.last().map_or(0, |(token, _)| *token);
        Stand { token, position: self.last }
    }

    /// The next change was made.
    pub fn push(&mut self, stand: Stand) {
        assert!(stand.position.txid > self.last.txid, "changes are counted");
        if self.turns.last().is_none_or(|(token, _)| *token != stand.token) {
            if self.turns.len() >= MAX_TURNS {
                self.turns.remove(0);
            }
            self.turns.push((stand.token, self.last.txid + 1));
        }
        self.last = stand.position;
    }

    /// Whether a copy that stands there has nothing that is not here.
    #[must_use]
    pub fn has(&self, stand: Stand) -> bool {
        let Stand { token, position } = stand;
        if position.txid == self.last.txid {
            return position == self.last;
        }
        if position.txid == 0 || bug!(numbers_alone_are_compared) {
            return position.txid < self.last.txid;
        }
        let Some(turn) = self.turns.iter().position(|(of, _)| *of == token && token > 0) else {
            return false;
        };
        let end = self.turns.get(turn + 1).map_or(self.last.txid + 1, |(_, next)| *next);
        (self.turns[turn].1..end).contains(&position.txid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stand(token: u64, txid: u64) -> Stand {
        Stand { token, position: Position { txid, checksum: 10 * txid + token } }
    }

    #[test]
    fn who_has_something_else_is_told_apart() {
        let mut history = History::default();
        for (token, txid) in [(3, 1), (3, 2), (5, 3), (5, 4), (8, 5)] {
            history.push(stand(token, txid));
        }
        let known = [(0, 0), (3, 1), (3, 2), (5, 3), (5, 4), (8, 5)];
        assert!(known.into_iter().all(|(token, txid)| {
            let known = if txid == 0 { Stand::default() } else { stand(token, txid) };
            history.has(known)
        }));
        // Made by the first after the second had taken over; by nobody's leave; beyond all; another state.
        for (token, txid) in [(3, 3), (0, 4), (8, 6), (7, 5)] {
            assert!(!history.has(stand(token, txid)), "{token} {txid}");
        }
    }
}
