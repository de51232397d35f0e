//! The limits on one listener's connections.
//!
//! A listener takes only a part of the process's file descriptors, so that the control socket, the
//! peers and the disk have the rest. When it is full, a new connection replaces the oldest one that
//! has never authenticated. Some places are kept for those, so that probes are always answered.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_platform::limits::{memory_bytes, open_files_limit};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::protocol::CheckDoc;

/// Maximum number of connections to one listener.
const MAX_CONNECTIONS: u64 = 16_384;
/// A listener takes the limit on open files divided by this number. A node has up to three.
const FILES_DIVISOR: u64 = 4;
/// Likewise for its connections that have not authenticated.
const STRANGER_FILES_DIVISOR: u64 = 8;
/// The machine's memory for each connection, in bytes. One that watches takes a quarter of that.
const MEMORY_PER_CONNECTION: u64 = 256 << 10;
/// The machine's memory for each connection that has not authenticated, in bytes. Its buffers take
/// at most an eighth of that.
const MEMORY_PER_STRANGER: u64 = 1 << 20;

/// The places beyond the limit, which no connection keeps by authenticating.
const PROBE_PLACES: u64 = 16;

/// For how long `doctor` reports a refused connection.
const REPORT_FOR: Duration = Duration::from_secs(60);

/// The last refusal by any of the process's listeners.
static LAST_REFUSAL: Mutex<Option<(Instant, Full)>> = Mutex::new(None);

/// Returns a warning if a listener has recently been full.
pub(crate) fn examine() -> Option<CheckDoc> {
    let last = *LAST_REFUSAL.lock().unwrap_or_else(PoisonError::into_inner);
    let (_, full) = last.filter(|(at, _)| at.elapsed() < REPORT_FOR)?;
    Some(CheckDoc::warn("connections", format!("clients are refused, because {full}")))
}

/// The open connections of a listener.
#[derive(Debug)]
pub struct Connections {
    limit: u64,
    max_strangers: u64,
    /// Where a refusal is noted for `doctor`.
    last_refusal: Option<&'static Mutex<Option<(Instant, Full)>>>,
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

/// A listener has as many authenticated connections as it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Full {
    limit: u64,
}

impl fmt::Display for Full {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the limit of {} open connections has been reached: close some", self.limit)?;
        if self.limit < MAX_CONNECTIONS {
            f.write_str(", or give the node more memory or open files (`LimitNOFILE`)")?;
        }
        Ok(())
    }
}

impl std::error::Error for Full {}

impl Connections {
    /// Returns an empty set, with the limits for this process.
    #[must_use]
    pub fn new() -> Arc<Connections> {
        let files = open_files_limit().unwrap_or(u64::MAX);
        let memory = memory_bytes().unwrap_or(u64::MAX);
        let limit =
            (files / FILES_DIVISOR).min(memory / MEMORY_PER_CONNECTION).min(MAX_CONNECTIONS);
        let max_strangers = (files / STRANGER_FILES_DIVISOR).min(memory / MEMORY_PER_STRANGER);
        let last_refusal = Some(&LAST_REFUSAL);
        Arc::new(Connections { limit, max_strangers, last_refusal, state: Mutex::default() })
    }

    /// Admits a connection. The caller should then yield, so that a replaced connection is closed
    /// before the next one is accepted.
    #[must_use]
    pub fn admit(self: &Arc<Connections>) -> Connection {
        let mut state = self.state();
        let strangers = state.strangers.len() as u64;
        let is_full = strangers + state.authenticated >= self.limit + PROBE_PLACES;
        if (is_full || strangers >= self.max_strangers)
            && let Some((_, oldest)) = state.strangers.pop_first()
        {
            oldest.cancel();
        }
        state.last_id += 1;
        let id = state.last_id;
        let closed = CancellationToken::new();
        state.strangers.insert(id, closed.clone());
        Connection { all: Arc::clone(self), id, is_authenticated: AtomicBool::new(false), closed }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connection {
    /// Records that a request has authenticated, so that this connection is not replaced.
    /// Fails if other connections have taken all places. The request should then be refused.
    pub fn authenticated(&self) -> Result<(), Full> {
        if self.is_authenticated.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut state = self.all.state();
        if state.authenticated >= self.all.limit {
            let full = Full { limit: self.all.limit };
            if let Some(last) = self.all.last_refusal {
                *last.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), full));
            }
            return Err(full);
        }
        if state.strangers.remove(&self.id).is_some() {
            state.authenticated += 1;
            self.is_authenticated.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) fn closer(&self) -> CancellationToken {
        self.closed.clone()
    }

    /// Runs `serve` until it ends, or until others need this connection's place or memory.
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
        let state = Mutex::default();
        let all = Arc::new(Connections { limit: 2, max_strangers: 100, last_refusal: None, state });
        let [first, second, third] = [(); 3].map(|()| all.admit());
        assert!(first.authenticated().and(third.authenticated()).is_ok());
        let probes: Vec<Connection> = (0..PROBE_PLACES).map(|_| all.admit()).collect();
        let closed = [&first, &second, &third, &probes[0]].map(|it| it.closed.is_cancelled());
        assert_eq!(closed, [false, true, false, false]);
        assert_eq!(probes[0].authenticated(), Err(Full { limit: 2 }));
        drop(first);
        assert_eq!(probes[0].authenticated(), Ok(()));
    }
}
