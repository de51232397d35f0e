//! Queries of the audit log, and its records.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Code;

/// Selects records of the audit log. A text matches if the field contains it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AuditQuery {
    pub since_ms: Option<u64>,
    pub until_ms: Option<u64>,
    pub action: Option<String>,
    pub subject: Option<String>,
    pub actor: Option<String>,
    /// A node's name, id or id prefix.
    pub node: Option<String>,
    pub request_id: Option<String>,
    /// Whether to select only what did not succeed.
    pub failed: bool,
    /// The number of latest records to return; all by default.
    pub limit: Option<u64>,
}

/// One administrative change, election, failover or promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct AuditRecord {
    /// Sixteen random hexadecimal digits.
    pub id: String,
    /// The time by the node's clock, in Unix milliseconds.
    pub at_ms: u64,
    /// The id of the node on which it happened.
    pub node: String,
    /// `uid N`, `owner`, `cluster`, `token ID` or `app NAME`.
    pub actor: String,
    /// `command`, `http ADDRESS`, or `node`.
    pub source: String,
    /// The client's `X-Request-Id`, or else a random id. The changes of one command share it.
    pub request_id: String,
    pub action: String,
    pub subject: String,
    /// `succeeded`, `failed`, or `unknown` if the change may still have been made.
    pub outcome: String,
    /// The class of the error. Its message is left out, because that may quote a secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Code>,
    /// The fields of a later version, which are passed on.
    #[serde(flatten)]
    #[schemars(skip)]
    pub(crate) other: serde_json::Map<String, serde_json::Value>,
}

impl AuditQuery {
    pub(crate) fn matches(&self, record: &AuditRecord) -> bool {
        let has =
            |field: &str, text: &Option<String>| text.as_ref().is_none_or(|it| field.contains(it));
        self.since_ms.is_none_or(|ms| record.at_ms >= ms)
            && self.until_ms.is_none_or(|ms| record.at_ms <= ms)
            && has(&record.action, &self.action)
            && has(&record.subject, &self.subject)
            && has(&record.actor, &self.actor)
            && has(&record.request_id, &self.request_id)
            && self.node.as_ref().is_none_or(|id| record.node.starts_with(id))
            && !(self.failed && record.outcome == "succeeded")
    }
}
