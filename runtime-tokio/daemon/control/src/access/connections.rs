//! The limits on one listener's connections.
//!
//! A listener takes only a part of the process's file descriptors, so that the control socket, the
//! peers and the disk have the rest. When it is full, a new connection replaces the oldest one that
//! has never authenticated. Some places are kept for those, so that probes are always answered.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use quorate_platform::limits::{memory_bytes, open_files_limit};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::protocol::CheckDoc;

/// Maximum number of connections to one listener.
const MAX_CONNECTIONS: u64 = 16_384;
/// A listener takes the limit on open files divided by this number.
const FILES_DIVISOR: u64 = 4;
/// All listeners together take this many sixteenths of it for authenticated connections.
const SHARED_SIXTEENTHS: u64 = 5;
/// Their other connections take the limit divided by this number.
const STRANGER_FILES_DIVISOR: u64 = 8;
/// The machine's memory for each connection, in bytes. One that watches takes a quarter of that.
const MEMORY_PER_CONNECTION: u64 = 256 << 10;
/// The machine's memory for each connection that has not authenticated, in bytes. Its buffers take
/// at most an eighth of that.
const MEMORY_PER_STRANGER: u64 = 1 << 20;

/// The places that a listener has, however many connections the others have.
const OWN_PLACES: u64 = 4;

/// The places beyond the limit, which no connection keeps by authenticating.
const PROBE_PLACES: u64 = 16;

/// For how long `doctor` reports a refused connection.
const REPORT_FOR: Duration = Duration::from_secs(60);

/// What the listeners of a process share.
#[derive(Debug)]
struct Totals {
    files: u64,
    authenticated: AtomicU64,
    strangers: AtomicU64,
    last_refusal: Mutex<Option<(Instant, Full)>>,
}

impl Totals {
    fn new(files: u64) -> Arc<Totals> {
        let last_refusal = Mutex::default();
        Arc::new(Totals { files, authenticated: 0.into(), strangers: 0.into(), last_refusal })
    }
}

static TOTALS: OnceLock<Arc<Totals>> = OnceLock::new();

/// Returns a warning if a listener has recently been full.
pub(crate) fn examine() -> Option<CheckDoc> {
    let last = *TOTALS.get()?.last_refusal.lock().unwrap_or_else(PoisonError::into_inner);
    let (_, full) = last.filter(|(at, _)| at.elapsed() < REPORT_FOR)?;
    Some(CheckDoc::warn("connections", format!("clients are refused, because {full}")))
}

/// The open connections of a listener.
#[derive(Debug)]
pub struct Connections {
    limit: u64,
    max_strangers: u64,
    totals: Arc<Totals>,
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
        let totals = TOTALS.get_or_init(|| Totals::new(open_files_limit().unwrap_or(u64::MAX)));
        Connections::sharing(Arc::clone(totals), memory_bytes().unwrap_or(u64::MAX))
    }

    fn sharing(totals: Arc<Totals>, memory: u64) -> Arc<Connections> {
        let files = totals.files;
        let limit =
            (files / FILES_DIVISOR).min(memory / MEMORY_PER_CONNECTION).min(MAX_CONNECTIONS);
        let max_strangers = memory / MEMORY_PER_STRANGER;
        Arc::new(Connections { limit, max_strangers, totals, state: Mutex::default() })
    }

    /// Admits a connection. The caller should then yield, so that a replaced connection is closed
    /// before the next one is accepted.
    #[must_use]
    pub fn admit(self: &Arc<Connections>) -> Connection {
        let mut state = self.state();
        let strangers = state.strangers.len() as u64;
        let is_full = strangers + state.authenticated >= self.limit + PROBE_PLACES;
        let all_strangers = self.totals.strangers.fetch_add(1, Ordering::Relaxed);
        let is_crowded = all_strangers >= self.totals.files / STRANGER_FILES_DIVISOR
            && strangers >= PROBE_PLACES;
        if (is_full || is_crowded || strangers >= self.max_strangers)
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
        let totals = &self.all.totals;
        let shared = totals.files / 16 * SHARED_SIXTEENTHS;
        let is_crowded = totals.authenticated.load(Ordering::Relaxed) >= shared;
        if state.authenticated >= self.all.limit || is_crowded && state.authenticated >= OWN_PLACES
        {
            let full = Full { limit: state.authenticated };
            *totals.last_refusal.lock().unwrap_or_else(PoisonError::into_inner) =
                Some((Instant::now(), full));
            return Err(full);
        }
        if state.strangers.remove(&self.id).is_some() {
            state.authenticated += 1;
            totals.authenticated.fetch_add(1, Ordering::Relaxed);
            totals.strangers.fetch_sub(1, Ordering::Relaxed);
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
        let is_authenticated = *self.is_authenticated.get_mut();
        state.authenticated -= u64::from(is_authenticated);
        let totals = &self.all.totals;
        let count = if is_authenticated { &totals.authenticated } else { &totals.strangers };
        count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_full_listeners_leave_about_half_of_the_files() {
        let totals = Totals::new(1_024);
        let mut open = Vec::new();
        for _ in 0..4 {
            let listener = Connections::sharing(Arc::clone(&totals), u64::MAX);
            for number in 0..400 {
                let connection = listener.admit();
                assert!(connection.authenticated().is_ok() || number > 0);
                open.push(connection);
                open.retain(|it| !it.closed.is_cancelled());
            }
        }
        assert!(open.len() <= 512, "{}", open.len());
    }

    #[test]
    fn only_a_connection_that_never_authenticated_is_replaced() {
        let state = Mutex::default();
        let all = Arc::new(Connections {
            limit: 2,
            max_strangers: 100,
            totals: Totals::new(1_024),
            state,
        });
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
