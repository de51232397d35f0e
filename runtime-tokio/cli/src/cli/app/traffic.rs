//! The text of `quorate app traffic`, and of the access log.

use std::io::{self, Write};

use quorate_control::protocol::traffic::{AccessDoc, TrafficDoc, TrafficSampleDoc};

use super::print::plain;
use crate::cli::output::Output;
use crate::cli::text::utc;

pub(in crate::cli) fn print_summary(doc: &TrafficDoc, out: &mut Output) -> io::Result<()> {
    match doc.samples.last() {
        None => writeln!(out, "not measured yet")?,
        Some(last) => {
            writeln!(
                out,
                "last       requests  per second       4xx       5xx       p50       p95       p99"
            )?;
            writeln!(out, "{}", row(last, doc.interval_ms))?;
            writeln!(out, "{}", row(&doc.total, doc.interval_ms * doc.samples.len() as u64))?;
        }
    }
    doc.problems.iter().try_for_each(|problem| out.print_note(problem))
}

fn row(sample: &TrafficSampleDoc, span_ms: u64) -> String {
    let TrafficSampleDoc { requests, client_errors, server_errors, .. } = sample;
    let span = quorate_units::format_millis(span_ms);
    let tenths = requests * 10_000 / span_ms.max(1);
    let rate = format!("{}.{}", tenths / 10, tenths % 10);
    let latencies = [sample.p50_us, sample.p95_us, sample.p99_us];
    let [p50, p95, p99] = latencies.map(|it| it.map_or("-".to_owned(), milliseconds));
    format!(
        "{span:<8} {requests:>10} {rate:>11} {client_errors:>9} {server_errors:>9} {p50:>9} {p95:>9} {p99:>9}"
    )
}

fn milliseconds(microseconds: u64) -> String {
    format!("{}.{}ms", microseconds / 1_000, microseconds % 1_000 / 100)
}

pub(in crate::cli) fn line(entry: &AccessDoc) -> String {
    let AccessDoc { client, method, scheme, host, path, status, bytes, .. } = entry;
    let time = utc(entry.time_ms);
    let duration = milliseconds(entry.duration_us);
    let request = format!("{method} {scheme}://{host}{path}");
    let mut parts = vec![format!("{time}  {client}  {request}  {status}  {bytes}B  {duration}")];
    parts.extend(entry.grpc_status.map(|it| format!("grpc-status {it}")));
    parts.extend(entry.user_agent.as_ref().map(|it| format!("{it:?}")));
    parts.extend(entry.error.clone());
    plain(&parts.join("  "))
}
