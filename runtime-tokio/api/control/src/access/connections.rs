//! The limits on one listener's connections.
//!
//! A listener takes only a part of the process's file descriptors, so that the control socket, the
//! peers and the disk have the rest. When it is full, a new connection replaces the oldest one that
//! has never authenticated, so that idle connections cannot keep out probes and clients.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_platform::limits::{memory_bytes, open_files_limit};
use tokio_util::sync::CancellationToken;

/// Maximum number of connections to one listener.
const MAX_CONNECTIONS: u64 = 16_384;
/// A listener takes the limit on open files divided by this number. A node has up to three.
const FILES_DIVISOR: u64 = 4;
/// The machine's memory for each connection that has not authenticated, in bytes. Its buffers take
/// at most an eighth of that.
const MEMORY_PER_STRANGER: u64 = 1 << 20;

/// The open connections of a listener.
#[derive(Debug)]
pub struct Connections {
    limit: u64,
    max_strangers: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last_id: u64,
    authenticated: u64,
    /// The connections that have not authenticated, oldest first, each with what closes it.
    strangers: BTreeMap<u64, CancellationToken>,
}

/// One open connection. Dropping it frees its place.
#[derive(Debug)]
pub struct Connection {
    all: Arc<Connections>,
    id: u64,
    is_authenticated: AtomicBool,
    closed: CancellationToken,
}

impl Connections {
    /// Returns an empty set, with the limits for this process.
    #[must_use]
    pub fn new() -> Arc<Connections> {
        let files = open_files_limit().unwrap_or(u64::MAX) / FILES_DIVISOR;
        let max_strangers = memory_bytes().unwrap_or(u64::MAX) / MEMORY_PER_STRANGER;
        Connections::with_limits(files.min(MAX_CONNECTIONS), max_strangers)
    }

    fn with_limits(limit: u64, max_strangers: u64) -> Arc<Connections> {
        Arc::new(Connections { limit, max_strangers, state: Mutex::default() })
    }

    /// Returns the maximum number of connections.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Admits a connection, unless all places are taken by authenticated ones. The caller should then
    /// yield, so that a replaced connection is closed before the next one is accepted.
    #[must_use]
    pub fn admit(self: &Arc<Connections>) -> Option<Connection> {
        let mut state = self.state();
        let strangers = state.strangers.len() as u64;
        if strangers + state.authenticated >= self.limit || strangers >= self.max_strangers {
            state.strangers.pop_first()?.1.cancel();
        }
        state.last_id += 1;
        let id = state.last_id;
        let closed = CancellationToken::new();
        state.strangers.insert(id, closed.clone());
        Some(Connection {
            all: Arc::clone(self),
            id,
            is_authenticated: AtomicBool::new(false),
            closed,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connection {
    /// Records that a request has authenticated, so that this connection is not replaced.
    pub fn authenticated(&self) {
        if self.is_authenticated.load(Ordering::Relaxed) {
            return;
        }
        let mut state = self.all.state();
        if state.strangers.remove(&self.id).is_some() {
            state.authenticated += 1;
            self.is_authenticated.store(true, Ordering::Relaxed);
        }
    }

    /// Runs `serve` until it ends, or until another connection replaces this one.
    pub async fn run<F: Future>(&self, serve: F) -> Option<F::Output> {
        self.closed.run_until_cancelled(serve).await
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut state = self.all.state();
        state.strangers.remove(&self.id);
        state.authenticated -= u64::from(*self.is_authenticated.get_mut());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_that_never_authenticated_is_replaced() {
        let all = Connections::with_limits(3, 10);
        let [first, second, third] = [(); 3].map(|()| all.admit().unwrap());
        first.authenticated();
        let fourth = all.admit().unwrap();
        let closed = [&first, &second, &third].map(|it| it.closed.is_cancelled());
        assert_eq!(closed, [false, true, false]);
        for connection in [&second, &third, &fourth] {
            connection.authenticated();
        }
        drop(second);
        assert!(all.admit().is_none());
        drop(first);
        assert!(all.admit().is_some());
    }
}
