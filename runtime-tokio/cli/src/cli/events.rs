//! `quorate event`: publish and subscribe to events by subject.

use std::ffi::OsString;
use std::io::{self, Write};

use clap::Subcommand;
use quorate_core::apps::event::{MAX_VALUE_BYTES, Pattern, Subject};
use quorate_core::apps::values::Name;

use super::input::value_or_stdin;
use super::output::{Output, Show};
use super::text::line;
use quorate_control::protocol::event::{EventAnswer, EventNews, EventRequest};
use quorate_control::protocol::{Failure, Request};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum EventCommand {
    /// Publish an event to the current subscribers of a subject
    Publish {
        /// The subject: dot-separated words, such as `orders.created`
        subject: Subject,
        /// The payload; `-` reads standard input
        #[arg(default_value = "", hide_default_value = true)]
        value: OsString,
        /// The publishing application [default: the one that runs this command]
        #[arg(long, value_name = "NAME")]
        app: Option<Name>,
    },
    /// Subscribe to subjects and print their events until interrupted
    Listen {
        /// Subject patterns: `*` matches one word, a final `>` one or more [default: all subjects]
        subjects: Vec<Pattern>,
        /// Print only the events that this application publishes; may be repeated
        #[arg(long = "app", value_name = "NAME")]
        apps: Vec<Name>,
        /// Wait for one event, print it, and exit
        #[arg(long)]
        once: bool,
    },
}

impl EventCommand {
    /// Returns whether the command exits after the first event.
    pub(super) fn wants_one_change(&self) -> bool {
        matches!(self, EventCommand::Listen { once: true, .. })
    }
}

/// Converts a `quorate event` command into its control request.
pub(super) fn request(command: EventCommand) -> Result<Request, Failure> {
    let request = match command {
        EventCommand::Publish { subject, value, app } => {
            let app = app.or_else(|| std::env::var("QUORATE_APP").ok()?.parse().ok());
            EventRequest::Publish { subject, value: value_or_stdin(value, MAX_VALUE_BYTES)?, app }
        }
        EventCommand::Listen { mut subjects, apps, .. } => {
            if subjects.is_empty() {
                subjects.push(Pattern::all());
            }
            EventRequest::Listen { subjects, apps }
        }
    };
    Ok(Request::Event { ask: request })
}

impl Show for EventAnswer {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            EventAnswer::Published { announced: true, nodes: 0, subject, .. } => {
                writeln!(
                    out,
                    "published {subject} and announced it: nodes with subscribers will fetch it"
                )
            }
            EventAnswer::Published { listeners: 0, nodes: 0, subject, .. } => {
                writeln!(out, "published {subject}; there are no subscribers")
            }
            EventAnswer::Published { listeners, nodes, subject, .. } => {
                let listen = if *listeners == 1 { "subscriber" } else { "subscribers" };
                let others = if *nodes == 1 { "node" } else { "nodes" };
                writeln!(
                    out,
                    "published {subject} to {listeners} local {listen} and {nodes} other {others}"
                )
            }
            EventAnswer::News(EventNews::Live) => {
                writeln!(out, "-- subscribed: new events follow --")
            }
            EventAnswer::News(EventNews::Said { subject, value, .. }) => {
                writeln!(out, "{subject}  {}", line(value))
            }
            EventAnswer::News(EventNews::Missed) => {
                writeln!(out, "-- events may have been missed here --")
            }
        }
    }
}
