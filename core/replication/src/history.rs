//! A compact history of a database: which fencing tokens made which changes.
//!
//! Only the holder of a token makes changes under it, and it makes them sequentially. A change is
//! therefore identified by its number and its token, and a replica that has it also has all earlier
//! changes. Two replicas need to compare only their last changes to determine whether one contains
//! the other.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Position;

/// Maximum number of primary terms that are remembered. A replica that is further behind is treated
/// as diverged.
pub const MAX_TURNS: usize = 1_000;
quorate_machine::limit!(pub MAX_TURNS: usize, 2..=8);

/// The identity of a change: its fencing token and the resulting position. A replica reports that
/// of its last change.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub struct ChangeId {
    /// The fencing token under which the change was made, or zero if a program wrote without one.
    pub token: u64,
    /// The database's position after the change.
    pub position: Position,
}

/// A change to the database.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Change {
    /// The change's token and resulting position.
    pub stand: ChangeId,
    /// The changed pages, in the host's format. Empty if they are too large for a message.
    pub body: Bytes,
}

/// The sequence of primary terms that produced a database's current state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct History {
    /// The token and first change number of each term, oldest first.
    turns: Vec<(u64, u64)>,
    last: Position,
}

impl History {
    /// The history that a lost replica reports instead of its own. It matches no database, not even
    /// an empty one, so no replica adopts it.
    pub const LOST: &History =
        &History { turns: Vec::new(), last: Position { txid: 0, checksum: u64::MAX } };

    /// Returns the token and position of the last change.
    #[must_use]
    pub fn stand(&self) -> ChangeId {
        let token = self.turns.last().map_or(0, |(token, _)| *token);
        ChangeId { token, position: self.last }
    }

    /// Appends the next change.
    pub fn push(&mut self, change_id: ChangeId) {
        assert!(change_id.position.txid > self.last.txid, "change numbers must increase");

        if self.turns.last().is_none_or(|(token, _)| *token != change_id.token) {
            if self.turns.len() >= MAX_TURNS::get() {
                self.turns.remove(0);
            }
            self.turns.push((change_id.token, self.last.txid + 1));
        }

        self.last = change_id.position;
    }

    /// Returns the token and the number of the last change that was made under a token. Any later
    /// ones were found in the file, and were never acknowledged.
    pub(crate) fn last_under_token(&self) -> Option<(u64, u64)> {
        let turn = self.turns.iter().rposition(|(token, _)| *token > 0)?;
        let last = self.turns.get(turn + 1).map_or(self.last.txid, |(_, next)| next - 1);
        Some((self.turns[turn].0, last))
    }

    /// Returns whether this history contains every change of a replica whose last change is
    /// `change_id`.
    #[must_use]
    pub fn has(&self, change_id: ChangeId) -> bool {
        let ChangeId { token, position } = change_id;
        if position.txid == self.last.txid {
            return position == self.last;
        }
        bug!(numbers_alone_are_compared => return position.txid < self.last.txid);
        if position.txid == 0 {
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

    fn stand(token: u64, txid: u64) -> ChangeId {
        ChangeId { token, position: Position { txid, checksum: 10 * txid + token } }
    }

    #[test]
    fn diverged_replicas_are_detected() {
        let mut history = History::default();
        for (token, txid) in [(3, 1), (3, 2), (5, 3), (5, 4), (8, 5)] {
            history.push(stand(token, txid));
        }
        let known = [(0, 0), (3, 1), (3, 2), (5, 3), (5, 4), (8, 5)];
        assert!(known.into_iter().all(|(token, txid)| {
            let known = if txid == 0 { ChangeId::default() } else { stand(token, txid) };
            history.has(known)
        }));
        // In order: a write by the old primary after the takeover, a write without a token, a
        // change beyond the end, and a different final state.
        for (token, txid) in [(3, 3), (0, 4), (8, 6), (7, 5)] {
            assert!(!history.has(stand(token, txid)), "{token} {txid}");
        }
    }
}
