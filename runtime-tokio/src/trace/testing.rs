//! A backend for tests, which keeps the spans and has a counter for a clock.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{Backend, ExportStatus, SpanRecord, TraceParent};

#[derive(Debug, Default)]
pub(crate) struct Collector {
    counter: AtomicU64,
    spans: Mutex<Vec<SpanRecord>>,
}

impl Collector {
    pub(crate) fn new() -> &'static Collector {
        Box::leak(Box::default())
    }

    /// Returns each finished span as the names from its root down to it, with its error.
    pub(crate) fn paths(&self) -> Vec<String> {
        let spans = self.spans.lock().unwrap();
        let find = |id: Option<[u8; 8]>| spans.iter().find(|it| Some(it.context.span_id) == id);
        let path = |span: &SpanRecord| {
            let ancestors = std::iter::successors(Some(span), |it| find(it.parent));
            let mut names: Vec<&str> = ancestors.map(|it| &*it.name).collect();
            names.reverse();
            names.join(" > ") + &span.error.map_or_default(|error| format!(": {error}"))
        };
        let mut paths: Vec<String> = spans.iter().map(path).collect();
        paths.sort();
        paths
    }

    fn next(&self) -> u64 {
        self.counter.fetch_add(1, Ordering::Relaxed) + 1
    }
}

impl Backend for Collector {
    fn sample(&self, _: Option<TraceParent>) -> Option<[u8; 16]> {
        self.sample_rare()
    }

    fn sample_rare(&self) -> Option<[u8; 16]> {
        Some(u128::from(self.next()).to_be_bytes())
    }

    fn span_id(&self) -> [u8; 8] {
        self.next().to_be_bytes()
    }

    fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.next())
    }

    fn export(&self, span: SpanRecord) {
        self.spans.lock().unwrap().push(span);
    }

    fn status(&self) -> ExportStatus {
        ExportStatus::default()
    }
}
