//! What a node's ingress counts, for `status` and the metrics.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_core::apps::values::Name;
use quorate_runtime_tokio::durations::Durations;
use serde::{Deserialize, Serialize};

use super::access_log::Buffer;

/// The time that one [`Sample`] covers, in milliseconds.
pub const INTERVAL_MS: u64 = 5_000;
/// Number of samples that are kept for an application: ten minutes.
const MAX_SAMPLES: usize = 120;

/// The counters of a node's ingress.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Traffic {
    /// The clients' open connections.
    pub connections: AtomicU64,
    /// The connections that were refused because there were too many.
    pub refused: AtomicU64,
    apps: Mutex<BTreeMap<Name, Arc<AppTraffic>>>,
    /// The directory of the access logs, once an ingress runs.
    pub(super) logs: std::sync::OnceLock<std::path::PathBuf>,
}

/// The counters for one application.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct AppTraffic {
    /// The responses by the first digit of their status, from 1xx to 5xx.
    pub responses: [AtomicU64; 5],
    /// The requests that are waiting for a ready instance.
    pub held: AtomicU64,
    /// The requests that the ingress has answered with an error of its own.
    pub failed: AtomicU64,
    /// The entries of the access log that are not written yet.
    pub log: Buffer,
    history: Mutex<History>,
}

#[derive(Debug, Default)]
struct History {
    latency: Durations,
    /// The counters when the last sample was taken.
    totals: Sample,
    samples: VecDeque<Sample>,
}

/// The responses of one ingress for one application in one interval.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Sample {
    /// The end of the interval, in milliseconds since the Unix epoch. It is a multiple of [`INTERVAL_MS`].
    pub at_ms: u64,
    /// Their number by the first digit of the status, from 1xx to 5xx.
    pub responses: [u64; 5],
    /// The number that began within each bound of [`Durations`].
    pub within: [u64; 16],
}

impl AppTraffic {
    /// Counts a response, which has begun after `latency`.
    pub fn count(&self, status: u16, latency: std::time::Duration) {
        // A sample must see both numbers or neither.
        let mut history = self.history();
        self.responses[usize::from(status / 100).clamp(1, 5) - 1].fetch_add(1, Ordering::Relaxed);
        history.latency.add(latency);
    }

    /// Returns the times after which all responses so far have begun.
    pub fn latency(&self) -> Durations {
        self.history().latency
    }

    /// Records what has happened since the last sample.
    pub fn take_sample(&self, at_ms: u64) {
        let mut history = self.history();
        let mut totals = Sample { at_ms, ..Sample::default() };
        totals.responses = self.responses.each_ref().map(|it| it.load(Ordering::Relaxed));
        for (total, (_, count)) in totals.within.iter_mut().zip(history.latency.up_to()) {
            *total = count;
        }
        let earlier = std::mem::replace(&mut history.totals, totals.clone());
        let responses = std::array::from_fn(|at| totals.responses[at] - earlier.responses[at]);
        let within = std::array::from_fn(|at| totals.within[at] - earlier.within[at]);
        if history.samples.len() == MAX_SAMPLES {
            history.samples.pop_front();
        }
        history.samples.push_back(Sample { at_ms, responses, within });
    }

    pub(super) fn samples(&self) -> Vec<Sample> {
        self.history().samples.clone().into()
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Traffic {
    /// Returns the counters of the applications that the ingress serves.
    pub fn apps(&self) -> MutexGuard<'_, BTreeMap<Name, Arc<AppTraffic>>> {
        self.apps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
