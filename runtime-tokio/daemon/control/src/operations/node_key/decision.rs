//! The result of revoking or approving a key.

use std::collections::BTreeMap;
use std::io::{self, Write};

use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::keys::Decision;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::output::Output;
use crate::client::text::short;

/// The result of revoking or approving a key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct DecisionDoc {
    node: String,
    /// Whether the decision is in effect. One on the founder waits for a majority.
    pub(super) in_effect: bool,
    /// For the founder, the number of votes that a majority needs.
    majority: Option<u64>,
    /// The stores that keep writes which a revocation was to discard, because they were pruned. Each
    /// has the time of the last such write, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) kept_until_ms: BTreeMap<String, u64>,
}

impl DecisionDoc {
    pub(super) fn new(of: NodeId, decision: &Decision) -> DecisionDoc {
        DecisionDoc {
            node: of.to_string(),
            in_effect: decision.in_effect,
            majority: decision.majority.map(|it| it as u64),
            kept_until_ms: BTreeMap::new(),
        }
    }

    /// Prints the result. `done` and `next` surround the node's id, if the decision is in effect.
    pub(super) fn print(&self, out: &mut Output, done: &str, next: &str) -> io::Result<()> {
        let node = short(&self.node);
        match self.majority {
            Some(majority) if !self.in_effect => writeln!(
                out,
                "voted; {node} is the founder, so {majority} of the members that it invited must run this command"
            ),
            _ if self.in_effect => writeln!(out, "{done} {node}. {next}"),
            _ => writeln!(out, "recorded, but {node} has another key: see `quorate key status`"),
        }
    }
}
