//! `quorate event`: what programs say to each other by subject.

use std::ffi::OsString;
use std::io::{self, Write};

use clap::Subcommand;
use quorate_core::apps::event::{MAX_VALUE_BYTES, Pattern, Subject};

use super::input::value_or_stdin;
use super::output::{Output, Show};
use super::text::line;
use quorate_control::protocol::event::{EventAnswer, EventAsk, EventNews};
use quorate_control::protocol::{Failure, Request};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum EventCommand {
    /// Say something to whoever listens now
    Publish {
        /// Words with dots between them, as in `orders.created`
        subject: Subject,
        /// What is said; `-` reads standard input
        #[arg(default_value = "", hide_default_value = true)]
        value: OsString,
    },
    /// Show what is said from now on, until interrupted
    Listen {
        /// Which subjects [default: all]: `*` is any one word, `>` at the end one or more
        subjects: Vec<Pattern>,
        /// Wait for one event, and show only that
        #[arg(long)]
        once: bool,
    },
}

impl EventCommand {
    /// Whether it listens until the next event.
    pub(super) fn wants_one_change(&self) -> bool {
        matches!(self, EventCommand::Listen { once: true, .. })
    }
}

/// The request that a command comes to.
pub(super) fn request(command: EventCommand) -> Result<Request, Failure> {
    let ask = match command {
        EventCommand::Publish { subject, value } => {
            EventAsk::Publish { subject, value: value_or_stdin(value, MAX_VALUE_BYTES)? }
        }
        EventCommand::Listen { mut subjects, .. } => {
            if subjects.is_empty() {
                subjects.push(Pattern::all());
            }
            EventAsk::Listen { subjects }
        }
    };
    Ok(Request::Event { ask })
}

impl Show for EventAnswer {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            EventAnswer::Published { announced: true, nodes: 0, subject, .. } => {
                writeln!(
                    out,
                    "{subject} is said, and announced: nodes where somebody listens come for it"
                )
            }
            EventAnswer::Published { listeners: 0, nodes: 0, subject, .. } => {
                writeln!(out, "{subject} is said, and nobody listens")
            }
            EventAnswer::Published { listeners, nodes, subject, .. } => {
                let listen = if *listeners == 1 { "listens" } else { "listen" };
                let others = if *nodes == 1 { "node is" } else { "nodes are" };
                writeln!(
                    out,
                    "{subject} is said: {listeners} {listen} on this node, and {nodes} other {others} told"
                )
            }
            EventAnswer::News(EventNews::Live) => writeln!(out, "-- what is said from here on --"),
            EventAnswer::News(EventNews::Said { subject, value, .. }) => {
                writeln!(out, "{subject}  {}", line(value))
            }
            EventAnswer::News(EventNews::Missed) => {
                writeln!(out, "-- something may have been missed here --")
            }
        }
    }
}
