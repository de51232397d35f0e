//! A message, and its form for each kind of webhook. No text in it can mention anyone or add markup.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::destination::{Endpoint, Format};
use super::finding::{MAX_NAME_BYTES, one_line};

/// Discord's flag for a message without previews of its links.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

/// What a message reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// A check has begun to fail.
    Failing,
    /// A check has a warning.
    Warning,
    /// It passes again.
    Resolved,
    /// An application has moved after a failure.
    Failover,
    /// The operator has asked for a message.
    Test,
}

/// One message to all destinations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Its position in the ledger.
    pub number: u64,
    /// When it was recorded, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// What has happened.
    pub event: Event,
    /// The check's name.
    pub check: String,
    /// The server or application, if the check has one.
    pub subject: String,
    /// The cause and the remedy.
    pub text: String,
}

/// An HTTP request without its URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Payload {
    /// They are constants, so no text can reach them.
    pub headers: Vec<(&'static str, &'static str)>,
    /// The body of a POST. Without one the request is a GET.
    pub body: Option<String>,
}

impl Message {
    /// Returns the request that delivers this message.
    #[must_use]
    pub fn render(&self, endpoint: &Endpoint) -> Payload {
        let (word, priority, tag) = match self.event {
            Event::Failing => ("Failing", "high", "rotating_light"),
            Event::Warning => ("Warning", "default", "warning"),
            Event::Resolved => ("Resolved", "default", "white_check_mark"),
            Event::Failover => ("Failover", "default", "warning"),
            Event::Test => ("Test", "default", "bell"),
        };
        let label = endpoint.label.as_ref().map(|it| one_line(it, MAX_NAME_BYTES));
        let prefix = label.as_ref().map_or_else(String::new, |it| format!("[{it}] "));
        let title = format!("{prefix}{word}: {} {}", self.check, self.subject);
        let whole = format!("{}\n{}", title.trim_end(), self.text);

        let body = match endpoint.format {
            Format::Heartbeat => return Payload::default(),
            Format::Ntfy => {
                let text = ("content-type", "text/plain; charset=utf-8");
                let headers = vec![text, ("x-priority", priority), ("x-tags", tag)];
                return Payload { headers, body: Some(whole) };
            }
            Format::Slack => json!({
                "text": whole.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
                "mrkdwn": false,
                "unfurl_links": false,
                "unfurl_media": false,
            }),
            // Discord has no plain text, but nothing in a code block is markup.
            Format::Discord => json!({
                "content": format!("```\n{}\n```", whole.replace('`', "'")),
                "allowed_mentions": { "parse": [] },
                "flags": SUPPRESS_EMBEDS,
            }),
            Format::Json => json!({
                "id": format!("{}-{}", self.at_ms, self.number),
                "at_ms": self.at_ms,
                "event": self.event,
                "label": label,
                "check": self.check,
                "subject": self.subject,
                "title": title.trim_end(),
                "text": self.text,
            }),
        };
        Payload {
            headers: vec![("content-type", "application/json")],
            body: Some(body.to_string()),
        }
    }
}
