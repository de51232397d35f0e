//! Starts and stops the export of traces, as the `OTEL_*` environment variables request.

use quorate_core::machine::NodeId;
use quorate_runtime_tokio::trace;
use tracing::warn;

/// Other programs share these variables, so an unusable value does not stop the node.
fn report(error: String) {
    warn!("traces are off: {error}");
    trace::install(Err(error));
}

/// Starts exporting. Returns the future that flushes the queued spans at shutdown.
#[cfg(feature = "traces")]
pub(super) fn start(me: NodeId) -> impl Future<Output = ()> {
    use quorate_otlp::{Config, Exporter};

    /// Maximum time by which a collector delays the shutdown.
    const FLUSH_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

    /// It outlives a restart of the node.
    static EXPORTER: std::sync::OnceLock<Option<&Exporter>> = std::sync::OnceLock::new();

    let start = |config| {
        let mut resource = vec![("service.instance.id", me.to_string())];
        let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
        resource.extend(host.map(|host| ("host.name", host)));
        Exporter::start(config, resource)
    };
    let exporter = *EXPORTER.get_or_init(|| {
        let started = Config::from_env().and_then(|config| config.map(start).transpose());
        let exporter = &*Box::leak(Box::new(started.map_err(report).ok()??));
        trace::install(Ok(exporter));
        tracing::info!(endpoint = trace::Backend::status(exporter).endpoint, "exporting traces");
        Some(exporter)
    });
    async move {
        if let Some(exporter) = exporter {
            let _ = tokio::task::spawn_blocking(|| exporter.shutdown(FLUSH_TIMEOUT)).await;
        }
    }
}

#[cfg(not(feature = "traces"))]
pub(super) fn start(_: NodeId) -> impl Future<Output = ()> {
    let endpoints = ["OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"];
    if !cfg!(madsim) && endpoints.iter().any(|name| std::env::var_os(name).is_some()) {
        report("this binary was built without the `traces` feature".to_owned());
    }
    std::future::ready(())
}
