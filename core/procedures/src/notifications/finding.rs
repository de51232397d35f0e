//! What a node's checks have found.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::values::Id;
use serde::{Deserialize, Serialize};

/// Maximum size of a finding's text, in bytes. With its headline it fits into Discord's 2,000 characters.
const MAX_TEXT_BYTES: usize = 800;
/// Maximum size of a name in a headline, in bytes.
pub(super) const MAX_NAME_BYTES: usize = 128;

/// What a finding is about. It stays the same while the finding's text changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Topic {
    /// The check, such as `disk`.
    pub check: String,
    /// Tells the check's findings apart, such as by their application.
    pub key: String,
    /// The only node that can run the check, unless it concerns the whole cluster.
    pub node: Option<Id>,
}

impl Topic {
    /// Returns a topic that every node can observe.
    #[must_use]
    pub fn of_cluster(check: &str, key: &str) -> Topic {
        Topic { check: check.into(), key: key.into(), node: None }
    }

    /// Returns a topic that only `node` can observe.
    #[must_use]
    pub fn of_node(check: &str, node: Id) -> Topic {
        Topic { check: check.into(), key: String::new(), node: Some(node) }
    }
}

/// A check that fails, or has a warning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub(super) topic: Topic,
    pub(super) subject: String,
    pub(super) is_failure: bool,
    pub(super) text: String,
}

impl Finding {
    /// `subject` names the server or application, and `text` has the cause and the remedy.
    #[must_use]
    pub fn new(topic: Topic, subject: &str, is_failure: bool, text: &str) -> Finding {
        let subject = one_line(subject, MAX_NAME_BYTES);
        Finding { topic, subject, is_failure, text: one_line(text, MAX_TEXT_BYTES) }
    }
}

/// An application's latest failover. It is over once it is known, so it gets only one message.
#[derive(Clone, Debug)]
pub struct Failover {
    /// What has happened. Its topic has the same key as the application's own findings.
    pub finding: Finding,
    /// When the new instance became ready, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// The result of running the checks once.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The checks that do not pass, the most important first.
    pub findings: Vec<Finding>,
    /// The latest failover of each application.
    pub failovers: Vec<Failover>,
    /// The members of the cluster, or none if they are unknown.
    pub members: Vec<Id>,
    /// Whether all checks have run. Otherwise the absence of a finding means nothing.
    pub is_complete: bool,
}

/// Returns `text` without the characters that could forge a line or reorder one. If it is too long, its
/// middle is left out, since the remedy comes last.
pub(super) fn one_line(text: &str, max_bytes: usize) -> String {
    let is_layout = |it: char| {
        it.is_control() || matches!(it, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let text = text.replace(is_layout, " ");
    if text.len() <= max_bytes {
        return text;
    }

    let half = (max_bytes - "…".len()) / 2;
    let start = &text[..text.floor_char_boundary(half)];
    format!("{start}…{}", &text[text.ceil_char_boundary(text.len() - half)..])
}
