//! What all connections of a process together may hold that nobody has read.
//!
//! Credit bounds each connection, and there may be hundreds. Credit that was given cannot be taken back, and to stop reading a
//! socket would stop the credit for our own writing, too. So past the budget the connection that holds the most ends: who
//! sends what is read holds next to nothing, and who was only unlucky dials again.

use std::sync::{Arc, Weak};

use quorate_core::mux::{FIRST_BYTES, Mux};
use tracing::warn;

use super::{Line, State, Table, lock};

/// What may be unread of all connections, beside [`STEP_BYTES`] of each.
const UNREAD_BYTES: u64 = 128 << 20;
/// All are looked at whenever one holds so much more.
const STEP_BYTES: u64 = FIRST_BYTES;

impl State {
    /// Whether so much more is unread than the least since this last said so, that all are to be looked at.
    pub(super) fn has_grown(&mut self, before_bytes: u64) -> bool {
        let unread_bytes = self.mux.all_unread_bytes();
        self.weighed_bytes = self.weighed_bytes.min(before_bytes);
        let has_grown = unread_bytes >= self.weighed_bytes + STEP_BYTES;
        if has_grown {
            self.weighed_bytes = unread_bytes;
        }
        has_grown
    }
}

impl Line {
    /// Ends the connection that holds the most, if all together hold too much.
    pub(super) fn keep_budget(&self) {
        let Some(table) = self.0.table.upgrade() else { return };
        let mut lines: Vec<Line> = lock(&table.lines).values().flatten().cloned().collect();
        lines.extend(lock(&table.ended).iter().filter_map(Weak::upgrade).map(Line));
        let held: Vec<u64> = lines.iter().map(|line| line.state().mux.all_unread_bytes()).collect();
        if held.iter().sum::<u64>() <= *table.unread_bytes.get().unwrap_or(&UNREAD_BYTES) {
            return;
        }
        let most = lines.iter().zip(held).max_by_key(|(_, bytes)| *bytes);
        if let Some((line, bytes)) = most {
            let peer = line.0.ends.peer.short();
            warn!(%peer, bytes, "too much has come that is not read, most of it from this peer: its connection ends");
            line.abandon();
        }
    }

    /// It has ended. What is unread of it still counts, or a peer could leave that much behind again and again.
    pub(super) fn count_on(&self, table: &Table) {
        if self.state().mux.all_unread_bytes() > 0 {
            let mut ended = lock(&table.ended);
            ended.retain(|line| line.strong_count() > 0);
            ended.push(Arc::downgrade(&self.0));
        }
    }

    /// Ends it, and what is unread goes at once: whoever has its streams may be busy for long.
    fn abandon(&self) {
        let mut state = self.state();
        state.count(self.0.ends.peer);
        (state.over, state.is_abandoned) = (true, true);
        state.mux = Mux::new(self.0.ends.dialled);
        drop(state);
        self.0.bell.notify_one();
        self.end();
    }
}
