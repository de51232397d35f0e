//! Limits the unread data buffered on all of a process's connections together.
//!
//! Flow-control credit bounds each connection, but there may be hundreds of them. Granted credit
//! cannot be revoked, and pausing reads on a socket would also block the credit for our own writes.
//! When the budget is exceeded, the connection with the most unread data is therefore closed. A
//! peer whose data is being read buffers almost nothing, and a peer that was merely unlucky
//! redials.

use std::sync::{Arc, Weak};

use quorate_mesh::mux::{FIRST_BYTES, Mux};
use tracing::warn;

use super::{Connection, ConnectionState, Table, lock};

/// Limit on unread bytes for all connections together. Each connection can add up to [`STEP_BYTES`]
/// before a check notices.
const UNREAD_BYTES: u64 = 128 << 20;
/// Growth in one connection's unread bytes that triggers a check of all connections.
const STEP_BYTES: u64 = FIRST_BYTES;

impl ConnectionState {
    /// Returns whether unread bytes have grown enough above their low-water mark to check the
    /// budget.
    pub(super) fn has_grown(&mut self, before_bytes: u64) -> bool {
        let unread_bytes = self.mux.all_unread_bytes();
        self.unread_low_water = self.unread_low_water.min(before_bytes);
        let has_grown = unread_bytes >= self.unread_low_water + STEP_BYTES;
        if has_grown {
            self.unread_low_water = unread_bytes;
        }
        has_grown
    }
}

impl Connection {
    /// Closes the connection with the most unread data if the total exceeds the budget.
    pub(super) fn enforce_budget(&self) {
        let Some(table) = self.0.table.upgrade() else { return };
        let mut lines: Vec<Connection> = lock(&table.lines).values().flatten().cloned().collect();
        lines.extend(lock(&table.ended).iter().filter_map(Weak::upgrade).map(Connection));
        let unread: Vec<u64> =
            lines.iter().map(|line| line.state().mux.all_unread_bytes()).collect();
        if unread.iter().sum::<u64>() <= *table.unread_bytes.get().unwrap_or(&UNREAD_BYTES) {
            return;
        }
        let most = lines.iter().zip(unread).max_by_key(|(_, bytes)| *bytes);
        if let Some((line, bytes)) = most {
            let peer = line.0.ends.peer.short();
            warn!(%peer, bytes, "too much received data is unread: closing the connection of the peer that has the most");
            line.abandon();
        }
    }

    /// Continues to count the unread data of this closed connection. Otherwise a peer could leave
    /// more behind with every reconnect.
    pub(super) fn track_unread_after_close(&self, table: &Table) {
        if self.state().mux.all_unread_bytes() > 0 {
            let mut ended = lock(&table.ended);
            ended.retain(|line| line.strong_count() > 0);
            ended.push(Arc::downgrade(&self.0));
        }
    }

    /// Closes the connection and frees its unread data immediately, since the owners of its streams
    /// may be busy for a long time.
    fn abandon(&self) {
        let mut state = self.state();
        state.count(self.0.ends.peer);
        (state.over, state.is_abandoned) = (true, true);
        state.mux = Mux::new(self.0.ends.dialled);
        drop(state);
        self.0.writable.notify_one();
        self.end();
    }
}
