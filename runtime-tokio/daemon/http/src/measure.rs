//! HTTP request latencies and error counts, by route, and the spans of requests.

pub(crate) mod traces;

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use quorate_runtime_tokio::durations::Durations;

/// The statistics of one route.
#[derive(Clone, Debug, Default)]
pub(super) struct RouteStats {
    /// Time until the response headers were sent. Streaming the body is not included.
    pub(super) durations: Durations,
    /// The number of error responses, by status code.
    pub(super) failures: BTreeMap<u16, u64>,
}

/// Statistics by method and route. Only routes in the table are recorded, so clients cannot make
/// the map grow.
#[derive(Debug, Default)]
pub(super) struct RequestStats(Mutex<BTreeMap<(&'static str, &'static str), RouteStats>>);

impl RequestStats {
    pub(super) fn read(&self) -> BTreeMap<(&'static str, &'static str), RouteStats> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records a response, successful or not, that started after `took`.
    pub(super) fn add(
        &self,
        route: (&'static str, &'static str),
        took: Duration,
        status: StatusCode,
    ) {
        let mut measured = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let answers = measured.entry(route).or_default();
        answers.durations.add(took);
        if status.is_client_error() || status.is_server_error() {
            *answers.failures.entry(status.as_u16()).or_default() += 1;
        }
    }
}
