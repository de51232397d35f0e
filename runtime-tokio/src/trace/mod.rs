//! Distributed tracing: spans, and the context that connects them across tasks and nodes.
//!
//! This module only describes spans. A [`Backend`] samples and exports them, and a process has none
//! until it [installs](install) one. Only sampled traces have a [`SpanContext`], so the code for
//! any other request does nothing but test an `Option`.
//!
//! Spans must not contain keys, values, tokens or the output of programs.

mod context;
#[cfg(test)]
pub(crate) mod testing;

use std::borrow::Cow;
use std::fmt;
use std::sync::OnceLock;
use std::time::SystemTime;

pub use context::{SpanContext, TraceParent};

static TRACER: OnceLock<Result<Tracer, String>> = OnceLock::new();

tokio::task_local! {
    static CURRENT: SpanContext;
}

/// Samples traces and exports their spans. No method may block.
pub trait Backend: fmt::Debug + Send + Sync {
    /// Returns the ID of the trace that continues `parent` or starts here, if it is sampled.
    fn sample(&self, parent: Option<TraceParent>) -> Option<[u8; 16]>;
    /// Returns the ID of a new trace that is exempt from the sampling ratio, unless all sampling
    /// is off.
    fn sample_rare(&self) -> Option<[u8; 16]>;
    /// Returns a new span ID.
    fn span_id(&self) -> [u8; 8];
    /// Returns the current time.
    fn now(&self) -> SystemTime;
    /// Queues a finished span for export, or drops it if the queue is full.
    fn export(&self, span: SpanRecord);
    /// Returns the state of the exporter.
    fn status(&self) -> ExportStatus;
}

/// The state of a [`Backend`]'s exporter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExportStatus {
    /// The collector's URL, without credentials.
    pub endpoint: String,
    /// The number of spans that the collector has accepted.
    pub exported: u64,
    /// The number of spans that were dropped because the queue was full or their export failed.
    pub dropped: u64,
    /// The reason why the latest export failed, if it did.
    pub error: Option<String>,
}

/// Sets the backend of this process, or the reason why tracing was requested but is off. Call it
/// before starting a node. Only the first call has an effect.
pub fn install(backend: Result<&'static dyn Backend, String>) {
    TRACER.get_or_init(|| backend.map(Tracer));
}

/// Returns the tracer of this process, if tracing is on.
#[must_use]
pub fn tracer() -> Option<Tracer> {
    TRACER.get()?.as_ref().ok().copied()
}

/// Returns the state of the exporter, or why there is none. `None` if tracing was not requested.
#[must_use]
pub fn status() -> Option<Result<ExportStatus, &'static str>> {
    Some(TRACER.get()?.as_ref().map(|tracer| tracer.0.status()).map_err(String::as_str))
}

/// Starts a child of the span in whose [scope](SpanContext::scope) the caller runs, if there is one.
#[must_use]
pub fn child(name: &'static str) -> Option<Span> {
    let tracer = tracer()?;
    CURRENT.try_with(|parent| tracer.child(*parent, name)).ok()
}

impl SpanContext {
    /// Makes this span the parent of the spans that `work` starts with [`child`].
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }
}

/// Starts spans on a backend.
#[derive(Clone, Copy, Debug)]
pub struct Tracer(pub &'static dyn Backend);

impl Tracer {
    /// Starts the span of a client's request, if its trace is sampled.
    #[must_use]
    pub fn request(self, parent: Option<TraceParent>, name: &'static str) -> Option<Span> {
        let trace_id = self.0.sample(parent)?;
        let span = self.start(trace_id, parent.map(|parent| parent.context.span_id), name);
        Some(span.kind(SpanKind::Server))
    }

    /// Starts the trace of a rare event, such as a failover, regardless of the sampling ratio.
    #[must_use]
    pub fn rare_event(self, name: &'static str) -> Option<Span> {
        Some(self.start(self.0.sample_rare()?, None, name))
    }

    /// Starts a child of `parent`.
    #[must_use]
    pub fn child(self, parent: SpanContext, name: &'static str) -> Span {
        self.start(parent.trace_id, Some(parent.span_id), name)
    }

    /// Returns the current time on the clock of the spans.
    #[must_use]
    pub fn now(self) -> SystemTime {
        self.0.now()
    }

    fn start(self, trace_id: [u8; 16], parent: Option<[u8; 8]>, name: &'static str) -> Span {
        let now = self.now();
        let record = SpanRecord {
            context: SpanContext { trace_id, span_id: self.0.span_id() },
            parent,
            name: name.into(),
            kind: SpanKind::Internal,
            start: now,
            end: now,
            attributes: Vec::new(),
            error: None,
        };
        Span { tracer: self, context: record.context, record: Some(Box::new(record)) }
    }
}

/// The role of a span, as OpenTelemetry defines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    /// Work within one process.
    Internal,
    /// The handling of another process's request.
    Server,
    /// A request to another process.
    Client,
    /// The publication of a message.
    Producer,
    /// The delivery of a message.
    Consumer,
}

/// The value of a span's attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attribute {
    /// A string.
    Text(String),
    /// An integer.
    Number(u64),
}

/// A finished span.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpanRecord {
    /// The IDs of the span and its trace.
    pub context: SpanContext,
    /// The ID of the parent span, unless this is the root.
    pub parent: Option<[u8; 8]>,
    /// The name of the operation.
    pub name: Cow<'static, str>,
    /// The role of the span.
    pub kind: SpanKind,
    /// When the operation began.
    pub start: SystemTime,
    /// When the operation ended.
    pub end: SystemTime,
    /// Details of the operation.
    pub attributes: Vec<(&'static str, Attribute)>,
    /// The reason why the operation failed, if it did.
    pub error: Option<&'static str>,
}

/// A span in progress. Dropping it ends and exports it.
#[derive(Debug)]
pub struct Span {
    tracer: Tracer,
    context: SpanContext,
    /// `None` once exported. Boxed, so that an absent span adds little to a future's size.
    record: Option<Box<SpanRecord>>,
}

impl Span {
    /// Returns the context with which to start children, here or on another node.
    #[must_use]
    pub fn context(&self) -> SpanContext {
        self.context
    }

    /// Starts a child of this span.
    #[must_use]
    pub fn child(&self, name: &'static str) -> Span {
        self.tracer.child(self.context, name)
    }

    /// Replaces the name.
    #[must_use]
    pub fn named(self, name: String) -> Span {
        self.with(|record| record.name = name.into())
    }

    /// Sets the role.
    #[must_use]
    pub fn kind(self, kind: SpanKind) -> Span {
        self.with(|record| record.kind = kind)
    }

    /// Adds a string attribute.
    #[must_use]
    pub fn text(self, key: &'static str, value: impl fmt::Display) -> Span {
        self.with(|record| record.attributes.push((key, Attribute::Text(value.to_string()))))
    }

    /// Adds an integer attribute.
    #[must_use]
    pub fn number(self, key: &'static str, value: u64) -> Span {
        self.with(|record| record.attributes.push((key, Attribute::Number(value))))
    }

    /// Sets or clears the reason why the operation failed.
    #[must_use]
    pub fn error(self, error: Option<&'static str>) -> Span {
        self.with(|record| record.error = error)
    }

    /// Ends the span now.
    pub fn end(self) {
        drop(self);
    }

    /// Ends a span whose times were measured earlier.
    pub fn end_between(mut self, start: SystemTime, end: SystemTime) {
        self = self.with(|record| record.start = start);
        self.export(end);
    }

    fn with(mut self, change: impl FnOnce(&mut SpanRecord)) -> Span {
        if let Some(record) = &mut self.record {
            change(record);
        }
        self
    }

    fn export(&mut self, end: SystemTime) {
        if let Some(record) = self.record.take() {
            // The wall clock may have been set back.
            self.tracer.0.export(SpanRecord { end: end.max(record.start), ..*record });
        }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        self.export(self.tracer.now());
    }
}
