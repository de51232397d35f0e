//! The trace contexts of the events in this node's buffer.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_core::apps::event::{MAX_RECENT, Recent, Subject};
use quorate_core::machine::sorted::SortedMap;
use quorate_runtime_tokio::trace::{self, Span, SpanContext, SpanKind};

/// Maps the sequence number after an event to the span that published it. Clones share the map,
/// which is absent if tracing is off.
#[derive(Clone, Debug)]
pub(crate) struct EventTraces(Option<Arc<Mutex<SortedMap<u64, SpanContext>>>>);

impl EventTraces {
    pub(crate) fn new() -> EventTraces {
        EventTraces(trace::tracer().map(|_| Arc::default()))
    }

    /// Keeps the context of the buffer's newest item for as long as the item can be there.
    pub(crate) fn record(&self, recent: &Recent, context: Option<SpanContext>) {
        if let Some(context) = context
            && let Some(mut contexts) = self.lock()
        {
            contexts.insert(recent.end().next, context);
            if contexts.len() > MAX_RECENT {
                contexts.pop_first();
            }
        }
    }

    /// Returns the context of the event before the sequence number `next`.
    pub(crate) fn before(&self, next: u64) -> Option<SpanContext> {
        self.lock()?.get(&next).copied()
    }

    fn lock(&self) -> Option<MutexGuard<'_, SortedMap<u64, SpanContext>>> {
        Some(self.0.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Adds the attributes that OpenTelemetry defines for messaging.
pub(crate) fn describe(span: Span, kind: SpanKind, subject: &Subject) -> Span {
    span.kind(kind).text("messaging.system", "quorate").text("messaging.destination.name", subject)
}
