//! The [tracing backend](quorate_runtime_tokio::trace::Backend) of the binary: OpenTelemetry's
//! sampler, batch processor and OTLP exporter, configured by the standard environment variables.
//!
//! Spans wait in a bounded queue for the processor's thread, so the collector never delays the code
//! that ends them.
#![deny(missing_docs)]

mod client;
mod config;

use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use opentelemetry::trace::{SpanContext, SpanKind as Kind, Status, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue, SpanId, TraceFlags, TraceId};
use opentelemetry_otlp::{Protocol, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::TelemetryResourceDetector;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, IdGenerator, RandomIdGenerator, Sampler,
    SamplingDecision, ShouldSample, SpanData, SpanEvents, SpanExporter, SpanLinks, SpanProcessor,
};
use quorate_runtime_tokio::trace::{
    Attribute, Backend, ExportStatus, SpanKind, SpanRecord, TraceParent,
};
use tracing::{info, warn};

use client::{Client, Outcome};
pub use config::Config;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Samples traces and sends their spans to a collector.
pub struct Exporter {
    config: Config,
    scope: InstrumentationScope,
    processor: BatchSpanProcessor,
    progress: Arc<Progress>,
}

/// The outcome of exporting the spans.
#[derive(Debug, Default)]
struct Progress {
    queued: AtomicUsize,
    exported: AtomicU64,
    dropped: AtomicU64,
    outcome: Arc<Mutex<Outcome>>,
    error: Mutex<Option<String>>,
}

impl Exporter {
    /// Starts exporting. `resource` describes this process, unless the environment overrides it.
    ///
    /// # Errors
    ///
    /// Fails if a certificate or the exporter's configuration is invalid.
    ///
    /// # Panics
    ///
    /// If called outside a Tokio runtime.
    pub fn start(config: Config, resource: Vec<(&'static str, String)>) -> Result<Self, String> {
        let progress = Arc::<Progress>::default();
        let client = Client::new(&config, Arc::clone(&progress.outcome));
        let exporter = opentelemetry_otlp::SpanExporter::builder()
            .with_http()
            .with_http_client(client.map_err(|error| error.to_string())?)
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(config.endpoint.as_str())
            .with_timeout(config.timeout)
            .build()
            .map_err(|error| error.to_string())?;
        Ok(Exporter::with(exporter, progress, config, resource))
    }

    fn with(
        exporter: impl SpanExporter + 'static,
        progress: Arc<Progress>,
        config: Config,
        resource: Vec<(&'static str, String)>,
    ) -> Exporter {
        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(config.queue_spans)
            .with_max_export_batch_size(config.batch_spans)
            .with_scheduled_delay(config.delay);
        let exporter = Counting { exporter, progress: Arc::clone(&progress) };
        let mut processor = BatchSpanProcessor::new(exporter, batches.build());
        let resource = Resource::builder_empty()
            .with_detector(Box::new(TelemetryResourceDetector))
            .with_service_name("quorate")
            .with_attribute(KeyValue::new("service.version", VERSION))
            .with_attributes(resource.into_iter().map(|(key, value)| KeyValue::new(key, value)))
            .with_attributes(config.resource.iter().cloned().map(|(k, v)| KeyValue::new(k, v)));
        processor.set_resource(&resource.build());
        let scope = InstrumentationScope::builder("quorate").with_version(VERSION).build();
        Exporter { config, scope, processor, progress }
    }

    /// Exports the queued spans and stops. Blocks for at most `limit`.
    pub fn shutdown(&self, limit: Duration) {
        if let Err(error) = self.processor.shutdown_with_timeout(limit) {
            warn!(%error, "the last spans were not exported");
        }
    }
}

impl Backend for Exporter {
    fn sample(&self, parent: Option<TraceParent>) -> Option<[u8; 16]> {
        let id = match parent {
            Some(parent) if self.config.follows_parent => {
                return parent.is_sampled.then_some(parent.context.trace_id);
            }
            Some(parent) => TraceId::from_bytes(parent.context.trace_id),
            None => RandomIdGenerator::default().new_trace_id(),
        };
        let result = self.config.sampler.should_sample(None, id, "", &Kind::Server, &[], &[]);
        (result.decision == SamplingDecision::RecordAndSample).then(|| id.to_bytes())
    }

    fn sample_rare(&self) -> Option<[u8; 16]> {
        let is_off = matches!(self.config.sampler, Sampler::AlwaysOff);
        (!is_off).then(|| RandomIdGenerator::default().new_trace_id().to_bytes())
    }

    fn span_id(&self) -> [u8; 8] {
        RandomIdGenerator::default().new_span_id().to_bytes()
    }

    fn now(&self) -> SystemTime {
        SystemTime::now()
    }

    fn export(&self, span: SpanRecord) {
        // The processor does not report what it drops, so its queue is never allowed to overflow.
        if self.progress.queued.fetch_add(1, Ordering::Relaxed) < self.config.queue_spans {
            self.processor.on_end(span_data(span, self.scope.clone()));
        } else {
            self.progress.queued.fetch_sub(1, Ordering::Relaxed);
            self.progress.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn status(&self) -> ExportStatus {
        ExportStatus {
            endpoint: self.config.public_endpoint(),
            exported: self.progress.exported.load(Ordering::Relaxed),
            dropped: self.progress.dropped.load(Ordering::Relaxed),
            error: lock(&self.progress.error).clone(),
        }
    }
}

/// Omits the configuration, which may contain credentials.
impl fmt::Debug for Exporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Exporter").field(&self.status()).finish()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn span_data(span: SpanRecord, scope: InstrumentationScope) -> SpanData {
    let attribute = |(key, value): (&'static str, _)| match value {
        Attribute::Text(text) => KeyValue::new(key, text),
        Attribute::Number(number) => KeyValue::new(key, i64::try_from(number).unwrap_or(i64::MAX)),
    };
    let trace_id = TraceId::from_bytes(span.context.trace_id);
    let (span_id, flags) = (SpanId::from_bytes(span.context.span_id), TraceFlags::SAMPLED);
    SpanData {
        span_context: SpanContext::new(trace_id, span_id, flags, false, TraceState::NONE),
        parent_span_id: span.parent.map_or(SpanId::INVALID, SpanId::from_bytes),
        parent_span_is_remote: span.parent.is_some()
            && matches!(span.kind, SpanKind::Server | SpanKind::Consumer),
        span_kind: match span.kind {
            SpanKind::Internal => Kind::Internal,
            SpanKind::Server => Kind::Server,
            SpanKind::Client => Kind::Client,
            SpanKind::Producer => Kind::Producer,
            SpanKind::Consumer => Kind::Consumer,
        },
        name: span.name,
        start_time: span.start,
        end_time: span.end,
        attributes: span.attributes.into_iter().map(attribute).collect(),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: span.error.map_or(Status::Unset, Status::error),
        instrumentation_scope: scope,
    }
}

/// Counts the spans that pass through an exporter, and logs when exports begin or cease to fail.
#[derive(Debug)]
struct Counting<E> {
    exporter: E,
    progress: Arc<Progress>,
}

impl<E: SpanExporter> SpanExporter for Counting<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let (progress, spans) = (&*self.progress, batch.len());
        progress.queued.fetch_sub(spans, Ordering::Relaxed);
        let result = self.exporter.export(batch).await;
        let Outcome { cause, rejected } = std::mem::take(&mut *lock(&progress.outcome));
        let dropped = if result.is_ok() { rejected.min(spans as u64) } else { spans as u64 };
        progress.dropped.fetch_add(dropped, Ordering::Relaxed);
        progress.exported.fetch_add(spans as u64 - dropped, Ordering::Relaxed);
        let error = cause.or_else(|| result.as_ref().err().map(ToString::to_string));
        let previous = std::mem::replace(&mut *lock(&progress.error), error.clone());
        match (previous, error) {
            (None, Some(error)) => warn!(error, "cannot export traces; spans are being dropped"),
            (Some(_), None) => info!("traces are being exported again"),
            _ => {}
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use opentelemetry_sdk::error::OTelSdkError;
    use quorate_runtime_tokio::trace::Tracer;

    use super::*;

    /// A collector that reports each batch, and answers it only when the test does.
    #[derive(Debug)]
    struct Stalling(Sender<usize>, Mutex<Receiver<OTelSdkResult>>);

    impl SpanExporter for Stalling {
        async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
            self.0.send(batch.len()).unwrap();
            lock(&self.1).recv().unwrap()
        }
    }

    fn start(variables: &[(&str, &str)]) -> (Tracer, Receiver<usize>, Sender<OTelSdkResult>) {
        let variables = [variables, &[("OTEL_TRACES_EXPORTER", "otlp")]].concat();
        let config = config::tests::read(&variables).unwrap().unwrap();
        let ((batch_tx, batches), (answers, answer_rx)) = (channel(), channel());
        let collector = Stalling(batch_tx, Mutex::new(answer_rx));
        let exporter = Exporter::with(collector, Arc::default(), config, Vec::new());
        (Tracer(Box::leak(Box::new(exporter))), batches, answers)
    }

    #[test]
    fn a_stalled_collector_costs_spans_and_blocks_nobody() {
        let (tracer, batches, answers) =
            start(&[("OTEL_BSP_MAX_QUEUE_SIZE", "4"), ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "1")]);
        let state = || {
            let ExportStatus { exported, dropped, error, .. } = tracer.0.status();
            (exported, dropped, error.is_some())
        };
        tracer.request(None, "first").unwrap().end();
        assert_eq!(batches.recv(), Ok(1));
        (0..10).for_each(|_| tracer.request(None, "later").unwrap().end());
        assert_eq!(state(), (0, 6, false));
        // The next batch arrives only after the previous one has been counted.
        answers.send(Err(OTelSdkError::InternalFailure("refused".into()))).unwrap();
        assert_eq!((batches.recv(), state()), (Ok(1), (0, 7, true)));
        answers.send(Ok(())).unwrap();
        assert_eq!((batches.recv(), state()), (Ok(1), (1, 7, false)));
        (0..3).for_each(|_| answers.send(Ok(())).unwrap());
        assert_eq!(batches.iter().take(2).sum::<usize>(), 2);
    }

    #[test]
    fn samplers_treat_parents_and_rare_events_as_documented() {
        let parent = |flags| TraceParent::parse(&format!("00-{:032x}-{:016x}-{flags}", 1 << 30, 1));
        for (sampler, ratio, expected) in [
            ("parentbased_always_on", "", [true, true, false, true]),
            ("parentbased_always_off", "", [false, true, false, false]),
            ("parentbased_traceidratio", "0", [false, true, false, true]),
            ("traceidratio", "0", [false, false, false, true]),
            ("always_on", "", [true, true, true, true]),
            ("always_off", "", [false, false, false, false]),
        ] {
            let variables = [("OTEL_TRACES_SAMPLER", sampler), ("OTEL_TRACES_SAMPLER_ARG", ratio)];
            let Tracer(backend) = start(&variables).0;
            let [root, on, off] = [None, parent("01"), parent("00")].map(|it| backend.sample(it));
            assert_eq!([root, on, off, backend.sample_rare()].map(|id| id.is_some()), expected);
        }
    }
}
