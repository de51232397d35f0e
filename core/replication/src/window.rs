//! The window of recent changes, retained for replicas that are missing them.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::{Change, ChangeId};

/// Maximum total size of the retained changes, in bytes. A replica that is further behind compares
/// pages instead.
pub const WINDOW_BYTES: usize = 16 << 20;
quorate_machine::limit!(pub WINDOW_BYTES: usize, 256..=16_384);
/// Maximum number of retained changes.
pub const WINDOW_CHANGES: usize = 10_000;
quorate_machine::limit!(pub WINDOW_CHANGES: usize, 2..=32);
/// Maximum total size of the changes in one message, in bytes, unless the message has only one.
pub const MESSAGE_BYTES: usize = 256 << 10;
quorate_machine::limit!(pub MESSAGE_BYTES: usize, 1..=1_024);
/// Maximum size of a change that is sent in a message, in bytes. For a larger change, or one
/// without a body, replicas compare pages.
pub const CHANGE_BYTES: usize = 4 << 20;
quorate_machine::limit!(pub CHANGE_BYTES: usize, 64..=4_096);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Window {
    before: ChangeId,
    /// Invariant: `changes.len() <= WINDOW_CHANGES`.
    changes: VecDeque<Change>,
    /// For each change, the total size of the changes up to it since the window began.
    ///
    /// Invariant: `ends.len() == changes.len()`.
    ends: VecDeque<u64>,
    /// Invariant: `bytes <= WINDOW_BYTES`.
    bytes: usize,
}

impl Window {
    /// Empties the window, so that it starts after the change `before`.
    pub(crate) fn begin(&mut self, before: ChangeId) {
        *self = Window { before, ..Window::default() };
    }

    pub(crate) fn push(&mut self, change: &Change) {
        if change.body.is_empty() || change.body.len() > CHANGE_BYTES::get() {
            return self.begin(change.stand);
        }

        self.bytes += change.body.len();
        self.changes.push_back(change.clone());
        self.ends.push_back(self.ends.back().unwrap_or(&0) + change.body.len() as u64);

        while self.bytes > WINDOW_BYTES::get() || self.changes.len() > WINDOW_CHANGES::get() {
            let Some(oldest) = self.changes.pop_front() else { break };
            self.ends.pop_front();
            self.bytes -= oldest.body.len();
            self.before = oldest.stand;
        }
    }

    /// Returns the latest change, even if it was not retained.
    pub(crate) fn last(&self) -> ChangeId {
        self.changes.back().map_or(self.before, |change| change.stand)
    }

    /// Returns the token and position of change `txid`, or `None` if it is outside the window.
    pub(crate) fn stand_at(&self, txid: u64) -> Option<ChangeId> {
        match txid.checked_sub(self.before.position.txid)?.checked_sub(1) {
            None => Some(self.before),
            Some(at) => self.changes.get(at as usize).map(|change| change.stand),
        }
    }

    /// Returns the identity of change `txid` and as many following changes as fit in a message, or
    /// `None` if `txid` is outside the window.
    pub(crate) fn after(&self, txid: u64) -> Option<(ChangeId, Vec<Change>)> {
        let before = self.stand_at(txid)?;
        let skip = (txid - self.before.position.txid) as usize;
        let mut bytes = 0;
        let fits = |change: &&Change| {
            let first = bytes == 0;
            bytes += change.body.len().max(1);
            first || bytes <= MESSAGE_BYTES::get()
        };
        Some((before, self.changes.iter().skip(skip).take_while(fits).cloned().collect()))
    }

    /// Returns the size of the retained changes after `from`, up to and including `to`.
    pub(crate) fn bytes_between(&self, from: u64, to: u64) -> u64 {
        let start = self.ends.back().map_or(0, |end| end - self.bytes as u64);
        let end_of = |txid: u64| {
            let count = txid.saturating_sub(self.before.position.txid).min(self.ends.len() as u64);
            count.checked_sub(1).map_or(start, |index| self.ends[index as usize])
        };
        end_of(to).saturating_sub(end_of(from))
    }

    pub(crate) fn check(&self) {
        assert!(self.bytes <= WINDOW_BYTES::get() && self.changes.len() <= WINDOW_CHANGES::get());
        quorate_machine::invariant!(
            self.ends.len() == self.changes.len(),
            "the sizes do not match the changes"
        );
    }
}

#[cfg(test)]
mod tests;
