//! What a node's ingress counts, for `status` and the metrics.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_core::apps::words::Name;

/// The counters of a node's ingress.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Traffic {
    /// The clients' open connections.
    pub connections: AtomicU64,
    /// The connections that were refused because there were too many.
    pub refused: AtomicU64,
    apps: Mutex<BTreeMap<Name, Arc<AppTraffic>>>,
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
}

impl Traffic {
    /// Returns the counters of the applications that the ingress serves.
    pub fn apps(&self) -> MutexGuard<'_, BTreeMap<Name, Arc<AppTraffic>>> {
        self.apps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
