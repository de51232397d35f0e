//! Counts the calls of a listener, and the round trips to the other members.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_control::date::now_ms;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::durations::Durations;
use quorate_runtime_tokio::node::cluster::kv::Outcome;
use tokio::time::Instant;
use tonic::Code;

#[derive(Clone, Default)]
pub(crate) struct Calls {
    pub(crate) started: u64,
    /// By status code.
    pub(crate) handled: [u64; 17],
    pub(crate) durations: Durations,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Link {
    pub(crate) round_trips: Durations,
    /// The samples at which the member was unreachable.
    pub(crate) failures: u64,
    pub(crate) is_up: bool,
    pub(crate) disconnects: u64,
}

/// The results of one health check.
#[derive(Clone, Copy, Default)]
pub(crate) struct Probes {
    pub(crate) passed: u64,
    pub(crate) failed: u64,
    pub(crate) last_passed: bool,
}

impl Probes {
    pub(crate) fn record(&mut self, passed: bool) {
        self.passed += u64::from(passed);
        self.failed += u64::from(!passed);
        self.last_passed = passed;
    }
}

#[derive(Default)]
pub(crate) struct Metrics {
    pub(crate) started_ms: u64,
    /// By gRPC path. Only routes are recorded, so clients cannot make it grow.
    pub(crate) calls: Mutex<BTreeMap<&'static str, Calls>>,
    pub(crate) links: Mutex<BTreeMap<NodeId, Link>>,
    /// For each member that has not started, by its id, the samples since it was added.
    pub(crate) unstarted: Mutex<BTreeMap<u64, u64>>,
    /// Of `/health`.
    pub(crate) health: Mutex<Probes>,
    /// By the kind, `livez` or `readyz`, and the name of the check.
    pub(crate) checks: Mutex<BTreeMap<(&'static str, &'static str), Probes>>,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
    /// The operations of this member's clients, also within transactions.
    pub(crate) ranges: AtomicU64,
    pub(crate) puts: AtomicU64,
    pub(crate) deletes: AtomicU64,
}

/// Counts one call. Dropping it ends the call, as cancelled unless it has another status.
pub(crate) struct Meter {
    metrics: Arc<Metrics>,
    path: &'static str,
    started: Instant,
    pub(crate) code: Code,
    /// The time that the client allows for the call.
    pub(crate) timeout: Option<std::time::Duration>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Metrics {
    pub(crate) fn new() -> Arc<Metrics> {
        Arc::new(Metrics { started_ms: now_ms(), ..Metrics::default() })
    }

    pub(crate) fn start(self: &Arc<Metrics>, path: &'static str) -> Meter {
        lock(&self.calls).entry(path).or_default().started += 1;
        Meter {
            metrics: Arc::clone(self),
            path,
            started: Instant::now(),
            code: Code::Cancelled,
            timeout: None,
        }
    }

    pub(crate) fn count(&self, outcome: &Outcome) {
        match outcome {
            Outcome::Select(_) => self.ranges.fetch_add(1, Ordering::Relaxed),
            Outcome::Put(_) => self.puts.fetch_add(1, Ordering::Relaxed),
            Outcome::Deleted { count, .. } => self.deletes.fetch_add(*count, Ordering::Relaxed),
            _ => 0,
        };
    }

    /// Records the current round trip to each other member.
    pub(crate) async fn sample_peers(&self, node: &Node) {
        // Both fail only when the node stops.
        let Ok(status) = node.cluster().status().await else { return };
        let Ok((peers, _)) = node.peers().await else { return };
        let mut links = lock(&self.links);
        links.retain(|id, _| status.members.iter().any(|member| member.node == *id));
        for member in status.members.iter().filter(|member| member.node != node.id()) {
            let link = links.entry(member.node).or_default();
            let round_trip_us =
                peers.iter().find(|it| it.node == member.node).and_then(|it| it.rtt_us);
            link.disconnects += u64::from(link.is_up && !member.reachable);
            link.is_up = member.reachable;
            link.failures += u64::from(!member.reachable);
            if let Some(round_trip_us) = round_trip_us.filter(|_| member.reachable) {
                link.round_trips.add(std::time::Duration::from_micros(round_trip_us));
            }
        }
    }
}

impl Meter {
    pub(crate) fn count_sent(&self, bytes: &[u8]) {
        self.metrics.sent_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        // A client cancels a call at its deadline, and its timer started a little earlier.
        let has_expired = self.timeout.is_some_and(|it| self.started.elapsed() >= it - it / 10);
        if self.code == Code::Cancelled && has_expired {
            self.code = Code::DeadlineExceeded;
        }
        let mut all = lock(&self.metrics.calls);
        let calls = all.entry(self.path).or_default();
        calls.handled[self.code as usize] += 1;
        calls.durations.add(self.started.elapsed());
    }
}
