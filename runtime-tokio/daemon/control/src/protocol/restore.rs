//! The options and documents of a restore into a running cluster.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Document, Tags};

/// The detail of a failure that has the id of the node on which the restore must be repeated.
pub const CONTINUES_ON: &str = "continues_on";

/// Which of a cluster's backups to restore. By default it is the latest.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Selection {
    /// The id or the number of one in `LOCATION/cluster`.
    pub id: Option<String>,
    /// The time to go back to, in Unix milliseconds.
    pub at_ms: Option<u64>,
    /// Whether the caller has accepted a choice that is in doubt.
    pub is_confirmed: bool,
}

/// The restore has changed nothing, because it needs the caller's consent.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupRestoreQuestion")]
pub struct QuestionDoc {
    pub what: String,
    /// Whether it is about replacing data, and not about the choice of the backup.
    pub overwrites: bool,
}

impl Document for QuestionDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "question");
}

/// What a running cluster has got from a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RestoredCluster")]
pub struct ArrivedDoc {
    /// The backup that has provided the definitions and secrets.
    pub backup_id: String,
    /// Its time, in Unix milliseconds.
    pub backup_ms: u64,
    pub apps: Vec<ArrivedAppDoc>,
    /// The names under which the applications are served.
    pub host_names: Vec<String>,
    /// The addresses of the nodes that have an ingress.
    pub addresses: Vec<String>,
    /// Where this cluster's backups go, if they are on.
    pub backups_to: Option<String>,
}

/// One application of a restore.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RestoredApp")]
pub struct ArrivedAppDoc {
    pub name: String,
    /// The time up to which its data has every commit, if it has data.
    pub data_until_ms: Option<u64>,
    /// Whether it is to run.
    pub runs: bool,
    /// Why it was not restored.
    pub error: Option<String>,
}
