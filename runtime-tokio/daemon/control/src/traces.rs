//! The state of tracing in `status` and `doctor`, and the trace context of a command.
//!
//! A command that runs within a trace starts its connection with the line `traceparent VALUE`,
//! which the node answers with `end`.

use std::io;

use quorate_runtime_tokio::trace::{self, ExportStatus, Span, TraceParent};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWrite};

use super::lines;
use super::protocol::{CheckDoc, Reply, TracesDoc};

const PREAMBLE: &str = "traceparent ";

/// Returns the line that passes the `TRACEPARENT` of this process to a node.
pub(super) fn preamble() -> Option<String> {
    let parent = TraceParent::parse(&std::env::var("TRACEPARENT").ok()?)?;
    parent.is_sampled.then(|| format!("{PREAMBLE}{}\n", parent.context))
}

/// Answers a connection's preamble if it has one, and starts the command's span.
pub(super) async fn accept_preamble(
    reader: &mut (impl AsyncBufRead + Unpin),
    writer: &mut (impl AsyncWrite + Unpin),
) -> io::Result<Option<Span>> {
    // The line is short and written at once, so it arrives in one piece.
    let line = reader.fill_buf().await?;
    let Some(value) = line.strip_prefix(PREAMBLE.as_bytes()) else { return Ok(None) };
    let (parent, length) = (str::from_utf8(value).ok().and_then(TraceParent::parse), line.len());
    reader.consume(length);
    lines::write_reply(writer, &Reply::End).await?;
    Ok(parent.and_then(|parent| trace::tracer()?.request(Some(parent), "command")))
}

/// Returns the state of tracing, if it was requested.
#[must_use]
pub fn status() -> Option<TracesDoc> {
    Some(match trace::status()? {
        Ok(ExportStatus { endpoint, exported, dropped, error }) => {
            TracesDoc { endpoint: Some(endpoint), exported, dropped, error }
        }
        Err(error) => TracesDoc { error: Some(error.to_owned()), ..TracesDoc::default() },
    })
}

/// Describes the state of tracing in one line.
#[must_use]
pub fn describe(TracesDoc { endpoint, exported, dropped, error }: &TracesDoc) -> String {
    let counts = format!("{exported} spans exported, {dropped} dropped");
    match (endpoint, error) {
        (Some(endpoint), None) => format!("sent to {endpoint}: {counts}"),
        (Some(endpoint), Some(error)) => format!("cannot export to {endpoint}: {error}; {counts}"),
        (None, error) => format!("off: {}", error.as_deref().unwrap_or_default()),
    }
}

/// A problem is only a warning, because the node serves requests regardless.
pub(super) fn examine() -> Option<CheckDoc> {
    status().map(|status| match status.error {
        Some(_) => CheckDoc::warn("traces", describe(&status)),
        None => CheckDoc::pass("traces", describe(&status)),
    })
}
