//! Logging to stderr, as text or as JSON for log collectors.
//!
//! Both formats carry the same information. In JSON, the fields of an event and of its spans are
//! top-level keys next to the message, and `node` is always present. Stored data is escaped, so it
//! cannot forge a log line.

mod queue;
mod stderr;

use std::fmt::{self, Debug};
use std::io::Write;
use std::str::FromStr;
use std::sync::OnceLock;

use quorate_core::machine::NodeId;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;

use super::terminal::printable;
use quorate_control::protocol::Failure;
use stderr::LogWriter;
pub(super) use stderr::{copy_to, flush};

/// The id of the node that this process runs, once it is known.
static NODE: OnceLock<String> = OnceLock::new();

/// The keys of every JSON line. An event field with one of these names gets the prefix `event_`.
const RESERVED_KEYS: [&str; 5] = ["time", "level", "node", "span", "message"];

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Format {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl FromStr for Format {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Format, Failure> {
        match text {
            "text" => Ok(Format::Text),
            "json" => Ok(Format::Json),
            _ => Err(Failure::usage(format!(
                "invalid log format `{text}`: expected `text` or `json`"
            ))),
        }
    }
}

/// The logging configuration.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogConfig {
    pub(super) format: Format,
    /// The number of `-v` flags.
    pub(super) verbose: u8,
    /// The level that applies without them, if etcd's flags set one.
    pub(super) level: Option<LevelFilter>,
    /// Whether the command runs a node, which by default logs peers connecting and disconnecting.
    pub(super) long_lived: bool,
    /// Whether it prints what a person at a terminal needs to know, who then gets only warnings.
    pub(super) has_banner: bool,
}

/// Initializes logging. `RUST_LOG` takes precedence. Otherwise a node logs at INFO level and other
/// commands log nothing, and each `-v` raises the level. A command's own failure is printed as an
/// error message rather than logged.
pub(super) fn start(wanted: LogConfig) -> Result<(), Failure> {
    let LogConfig { format, verbose, level, long_lived, has_banner } = wanted;
    let is_watched = has_banner && format == Format::Text && stderr::is_only_terminal();
    let usual = match (verbose, long_lived) {
        (0, true) if is_watched => LevelFilter::WARN,
        (1, true) if is_watched => LevelFilter::INFO,
        (0, false) => LevelFilter::OFF,
        (0, true) | (1, false) => LevelFilter::INFO,
        (1, true) | (2, _) => LevelFilter::DEBUG,
        _ => LevelFilter::TRACE,
    };
    let level = level.filter(|_| verbose == 0).unwrap_or(usual);
    let targets = match std::env::var("RUST_LOG") {
        Ok(text) if !text.is_empty() => text
            .parse::<Targets>()
            .map_err(|error| Failure::usage(format!("invalid RUST_LOG=`{text}`: {error}")))?,
        _ => Targets::new().with_default(level.min(LevelFilter::WARN)).with_targets([
            ("quorate", level),
            ("quorate_core", level),
            ("quorate_runtime_tokio", level),
        ]),
    };
    let notice: fn(u64) -> String = match format {
        Format::Text => |count| format!("WARN {}\n", dropped_message(count)),
        Format::Json => |count| {
            let message = ("message".to_owned(), dropped_message(count).into());
            line(Fields(Map::from_iter([message])), "WARN", "")
        },
    };
    let writer = LogWriter { may_drop: long_lived, notice };
    let for_people = (format == Format::Text).then(|| {
        let ansi = stderr::is_only_terminal() && std::env::var_os("NO_COLOR").is_none();
        tracing_subscriber::fmt::layer()
            .with_writer(move || writer)
            .fmt_fields(PrintableFields)
            // The layer would report its own errors on stderr, and panic if stderr is closed.
            .log_internal_errors(false)
            .with_ansi(ansi)
            .with_target(verbose > 0)
    });
    let for_programs = (format == Format::Json).then_some(JsonLines(writer));
    // Fails harmlessly in `quorate shell`, where the subscriber is already installed.
    let _ =
        tracing_subscriber::registry().with(for_people).with(for_programs).with(targets).try_init();
    Ok(())
}

fn dropped_message(count: u64) -> String {
    format!("{count} log lines were dropped, because standard error was not read or its disk hung")
}

/// Sets the node id that all later JSON log lines include.
pub(super) fn set_node_id(node: NodeId) {
    // A process runs only one node, so the id never changes.
    let _ = NODE.set(node.to_string());
}

/// Formats the message and the fields of a line of text, which may quote a peer or a program.
struct PrintableFields;

impl<'w> FormatFields<'w> for PrintableFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'w>,
        fields: R,
    ) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&printable(&text))
    }
}

/// Writes each event as one line of JSON.
struct JsonLines(LogWriter);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for JsonLines {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        if let Some(span) = context.span(id) {
            span.extensions_mut().insert(fields);
        }
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        if let Some(fields) = span.extensions_mut().get_mut::<Fields>() {
            values.record(fields);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let (mut fields, mut within) = (Fields::default(), Vec::new());
        for span in context.event_scope(event).into_iter().flat_map(|scope| scope.from_root()) {
            within.push(span.name());
            if let Some(span_fields) = span.extensions().get::<Fields>() {
                fields.0.extend(span_fields.0.clone());
            }
        }
        event.record(&mut fields);
        let line = line(fields, &event.metadata().level().to_string(), &within.join(":"));
        // Ignore the error: stderr may be closed.
        let mut writer = self.0;
        let _ = writer.write_all(printable(&line).as_bytes());
    }
}

/// Formats one JSON log line: the common keys first, then the event's own fields.
fn line(Fields(mut fields): Fields, level: &str, within: &str) -> String {
    let mut time = String::new();
    // If the time cannot be formatted, log the line without it.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    // The `me` field duplicates `node`, which has the full id.
    fields.remove("me");
    let message = fields.remove("message").unwrap_or_default();
    let own = [
        ("time", Value::from(time)),
        ("level", level.into()),
        ("node", NODE.get().map_or(Value::Null, |node| node.as_str().into())),
        ("message", message),
        ("span", within.into()),
    ];
    let all = own.into_iter().map(|(name, value)| (name.to_owned(), value)).chain(fields);
    let all: Vec<String> = all
        .filter(|(_, value)| !value.is_null() && value != "")
        .map(|(name, value)| format!("{}:{value}", Value::from(name)))
        .collect();
    format!("{{{}}}\n", all.join(","))
}

/// The fields of an event or span, by name.
#[derive(Default)]
struct Fields(Map<String, Value>);

impl Fields {
    fn put(&mut self, field: &Field, value: impl Into<Value>) {
        let name = match field.name() {
            "message" => "message".to_owned(),
            name if RESERVED_KEYS.contains(&name) => format!("event_{name}"),
            name => name.to_owned(),
        };
        self.0.insert(name, value.into());
    }
}

impl Visit for Fields {
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.put(field, format!("{value:?}"));
    }
}

impl fmt::Debug for JsonLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JsonLines")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_event_is_one_line_of_valid_json() {
        let mut fields = Map::new();
        fields.insert("message".to_owned(), "two\nlines \"quoted\"".into());
        fields.insert("peer".to_owned(), "ab".into());
        fields.insert("me".to_owned(), "cd".into());
        let line = line(Fields(fields), "INFO", "host");
        assert_eq!(line.matches('\n').count(), 1, "{line}");
        let read: Map<String, Value> = serde_json::from_str(&line).unwrap();
        assert_eq!(read["message"], "two\nlines \"quoted\"");
        assert_eq!((&read["peer"], &read["span"]), (&"ab".into(), &"host".into()));
        assert!(read["time"].as_str().unwrap().ends_with('Z') && !read.contains_key("me"));
    }
}
