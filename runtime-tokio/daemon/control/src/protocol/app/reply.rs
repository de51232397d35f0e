//! The replies that several operations on applications send.

use quorate_core::apps::values::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::deploy::{ServiceSamples, UsageDoc};
use crate::protocol::{Blob, Document, Tags};

/// The requested change has been made, or has been recorded and will take effect.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AppDone")]
pub struct DoneDoc {
    pub name: String,
    pub done: Outcome,
    /// An additional note for the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

impl DoneDoc {
    pub(crate) fn new(name: &Name, done: Outcome, note: Option<String>) -> DoneDoc {
        DoneDoc { name: name.to_string(), done, note }
    }
}

impl Document for DoneDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "done");
}

/// What a request has done to an application. `ending` means removed, with some instances still running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "AppOutcome")]
pub enum Outcome {
    Defined,
    Changed,
    Unchanged,
    Ready,
    Moves,
    Restarts,
    Stops,
    Starts,
    Restored,
    Imported,
    Exported,
    WrittenOut,
    ServiceRestarted,
    RolledBack,
    Renews,
    Forced,
    Removed,
    Ending,
}

/// Lines of a program's output.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AppLog")]
pub struct SaidDoc {
    pub text: Blob,
    /// The start time of each line, in milliseconds since the Unix epoch, or 0 if unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub times_ms: Vec<u64>,
    /// The node that the output came from.
    #[serde(default)]
    pub node: String,
    /// An additional note for the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

impl Document for SaidDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "said");
    const IS_VERBATIM: bool = true;
}

/// What the instance on `node` has used in the last ten minutes, oldest first.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AppUsage")]
pub struct AppUsageDoc {
    pub node: String,
    pub samples: Vec<UsageDoc>,
    /// A counter of the commits to its replicated databases and files.
    pub commits: Option<u64>,
    /// Why that is not known.
    pub problem: Option<String>,
    /// The samples of each service of a stack.
    #[serde(default, skip_serializing_if = "ServiceSamples::is_empty")]
    pub services: ServiceSamples,
}

impl Document for AppUsageDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "usage");
}

/// A description of the state that a database would be restored to.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RestoreDoc {
    pub name: String,
    pub database: String,
    /// The time to restore to, in milliseconds since the Unix epoch. All later commits are undone.
    /// A restore to this time chooses the same state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// How long ago `at_ms` was, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ago_ms: Option<u64>,
    /// The file to restore from, if the restore is not to a point in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

impl Document for RestoreDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "restores");
}
