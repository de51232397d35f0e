//! Command failures and their exit codes.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The key in a failure's detail that marks a request for which a node is too old.
pub const OUTDATED: &str = "outdated";

/// The failure of a command: the process's exit code and a one-sentence message.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Failure {
    pub code: Code,
    pub message: String,
    /// Additional machine-readable details, by name.
    #[serde(default, skip_serializing_if = "serde_json::Map::is_empty")]
    pub detail: serde_json::Map<String, serde_json::Value>,
    /// Whether the failure means that no answer arrived, so that the request may still have taken
    /// effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unanswered: bool,
}

impl Failure {
    pub fn new(code: Code, message: impl Into<String>) -> Failure {
        let (message, detail) = (message.into(), serde_json::Map::new());
        Failure { code, message, detail, unanswered: false }
    }

    pub fn failed(message: impl Into<String>) -> Failure {
        Failure::new(Code::Failed, message)
    }

    pub fn usage(message: impl Into<String>) -> Failure {
        Failure::new(Code::Usage, message)
    }

    pub fn not_found(message: impl Into<String>) -> Failure {
        Failure::new(Code::NotFound, message)
    }

    pub fn refused(message: impl Into<String>) -> Failure {
        Failure::new(Code::Refused, message)
    }

    pub fn unreachable(message: impl Into<String>) -> Failure {
        Failure::new(Code::Unreachable, message)
    }

    pub fn storage(message: impl Into<String>) -> Failure {
        Failure::new(Code::Storage, message)
    }

    /// Marks this failure as the absence of an answer to the request.
    pub fn unanswered(self) -> Failure {
        Failure { unanswered: true, ..self }
    }

    /// Returns whether the node did not answer the request.
    #[must_use]
    pub fn is_unanswered(&self) -> bool {
        self.unanswered
    }

    /// Adapts the failure for a request that changes state. If no answer arrived, adds that the
    /// outcome is unknown: the change may have been made, or may still be.
    pub fn of_a_change(mut self) -> Failure {
        if !self.unanswered || self.detail.contains_key("outcome") {
            return self;
        }
        self.message.push_str("; the change may or may not have been made");
        self.with("outcome", "unknown")
    }

    /// Adds a machine-readable detail to the failure.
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

impl std::error::Error for Failure {}

/// Process exit codes. Command-line parsing errors use clap's exit code, 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// Any failure without a more specific code.
    Failed = 1,
    /// The command was not understood, or an argument is out of bounds.
    Usage = 2,
    /// The key, node, lock, lease or file does not exist.
    NotFound = 3,
    /// The request was valid but refused, for example because the node is not a member, the value
    /// has the wrong type, or the directory is in use.
    Refused = 4,
    /// The node is not running or not reachable, it cannot reach any peer, or the cluster has no
    /// quorum.
    Unreachable = 5,
    /// The disk is full, damaged or not accessible.
    Storage = 6,
    /// The listen address is not available.
    Listen = 7,
    /// The expected revision or value is not the current one.
    Stale = 8,
    /// A lock or leadership was lost while the command ran.
    Lost = 9,
    /// The requested timeout expired.
    TimedOut = 10,
    /// The fencing token is not that of the lock's current holder.
    OldToken = 11,
}
