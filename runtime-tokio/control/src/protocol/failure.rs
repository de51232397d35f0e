//! How a command ends otherwise than well.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Why a command ends otherwise than well: the process's exit code, and one sentence.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Failure {
    pub code: Code,
    pub message: String,
    /// What a program may want to know besides, by name.
    #[serde(default, skip_serializing_if = "serde_json::Map::is_empty")]
    pub detail: serde_json::Map<String, serde_json::Value>,
    /// It stands where an answer should have come.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unanswered: bool,
}

impl Failure {
    pub fn new(code: Code, message: impl Into<String>) -> Failure {
        let (message, detail) = (message.into(), serde_json::Map::new());
        Failure { code, message, detail, unanswered: false }
    }

    /// The same, instead of an answer to what was asked.
    pub fn unanswered(self) -> Failure {
        Failure { unanswered: true, ..self }
    }

    /// What is to be said of it to whoever has asked for a change, which may have happened, and may yet.
    pub fn of_a_change(mut self) -> Failure {
        if !self.unanswered || self.detail.contains_key("outcome") {
            return self;
        }
        self.message.push_str("; whether the change was made is not known");
        self.with("outcome", "unknown")
    }

    /// The same, and something that a program may want to know.
    pub fn with(mut self, name: &str, detail: impl Into<serde_json::Value>) -> Failure {
        self.detail.insert(name.to_owned(), detail.into());
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Exit codes. Those of the command line's own mistakes are clap's: 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// Anything without a code of its own.
    Failed = 1,
    /// The command was not understood, or an argument is out of bounds.
    Usage = 2,
    /// There is no such key, node, name, lease or file.
    NotFound = 3,
    /// Understood and refused: not a member, wrong type, directory in use.
    Refused = 4,
    /// No node is running, or it cannot be reached, or it reached nobody, or no quorum.
    Unreachable = 5,
    /// The disk is full, damaged or not accessible.
    Storage = 6,
    /// The address to listen on is not available.
    Listen = 7,
    /// A revision or a value is not the current one.
    Stale = 8,
    /// A lock or a leadership was lost while the command ran.
    Lost = 9,
    /// Waited in vain for as long as was asked for.
    TimedOut = 10,
    /// A token is not that of the name's holder.
    OldToken = 11,
}
