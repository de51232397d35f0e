//! Requests and replies about backups.

use quorate_backup::{Contents, Manifest, Origin};
use quorate_core::apps::values::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::properties::{Properties, change, read};
use super::tagged::tagged;

/// A request about backups.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum BackupRequest {
    /// Streams the contents of a backup. The caller stores them, using its own permissions and
    /// credentials.
    Export,
    /// Like `Export`, with the values of the secrets. The caller must encrypt the backup.
    ExportWithSecrets,
    /// Records a complete backup that the caller has stored, for `status` and the metrics.
    Record(LastBackupDoc),
    /// Returns the backup schedule and the latest backup.
    Status,
    /// Runs the scheduled backup now.
    Run,
    /// Checks that the node can accept a restore, before the backup is transferred.
    CheckRestore { scope: RestoreScope, origin: Origin },
    /// Ties a temporary file or directory of the data directory to this connection, and replies once.
    /// A file is unlinked, and `Restore` still finds it by its name.
    Hold { file: String },
    /// Restores from an unencrypted single-file backup with this name in the data directory.
    Restore { file: String, options: RestoreOptions },
    /// Takes a snapshot of an application now, at the location in its definition.
    CreateSnapshot { app: Name },
    /// Lists an application's snapshots.
    ListSnapshots { app: Name },
    /// Streams a database as one part: from the snapshot `id`, or else from an in-sync replica.
    ExportDatabase { app: Name, database: Option<Name>, id: Option<String> },
}

impl BackupRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn properties(&self) -> Properties<'_> {
        match self {
            Self::Status
            | Self::CheckRestore { .. }
            | Self::Hold { .. }
            | Self::ListSnapshots { .. } => read(),
            Self::CreateSnapshot { app } => change().audited("create snapshot", app.as_str()),
            Self::ExportDatabase { app, .. } => read().audited("export database", app.as_str()),
            // An export changes nothing, but is audited because it discloses all data.
            Self::Export | Self::ExportWithSecrets => read().audited("export backup", ""),
            Self::Record(_) => change(),
            Self::Run => change().audited("run scheduled backup", ""),
            Self::Restore { options, .. } => change().audited(
                "restore backup",
                &match &options.scope {
                    RestoreScope::All => String::new(),
                    RestoreScope::Store { into, .. } => format!("store {into}"),
                    RestoreScope::App { name } => format!("application {name}"),
                },
            ),
        }
    }
}

/// What to restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum RestoreScope {
    /// Everything, on an empty node.
    #[default]
    All,
    /// The store `name` of the backup, into the store `into`.
    Store { name: String, into: String },
    /// One application's definition and databases.
    App { name: String },
}

/// How to restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreOptions {
    pub scope: RestoreScope,
    /// Whether the caller has confirmed that an existing store or application may be replaced.
    pub overwrite: bool,
    /// Whether to leave restored applications stopped.
    pub stopped: bool,
    pub allow_incomplete: bool,
    /// A lower bound for the restored cluster's revisions and fencing tokens.
    pub min_revision: u64,
}

tagged! { "answer", JsonSchema
    /// A reply about backups.
    #[non_exhaustive]
    pub enum BackupAnswer {
        /// The first reply of an export.
        Exporting(Origin),
        /// The start of a part, whose bytes follow as pieces. An earlier part that has not ended is
        /// discarded.
        PartStart { label: String, bytes: Option<u64> },
        PartEnd { contents: Contents, keys: u64 },
        /// Something could not be exported, so the backup is incomplete.
        Missing { what: String },
        Note { text: String },
        Progress { label: String, done: u64, total: u64 },
        /// The restore would replace existing data.
        Overwrites { what: String },
        Status(BackupStatusDoc),
        Created(Box<CreatedDoc>),
        /// An application's snapshots, oldest first, and the ids of those that cannot be read.
        Snapshots { location: String, snapshots: Vec<BackupDoc>, damaged: Vec<String> },
        /// The restore has finished. `todo` lists the steps left for the operator, and `left_out` what
        /// was not restored.
        Restored {
            todo: Vec<String>,
            #[serde(default)]
            left_out: Vec<String>,
        },
    }
}

/// A summary of one backup.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BackupDoc {
    pub id: String,
    pub created_ms: u64,
    pub mesh: String,
    pub node: String,
    pub scheduled: bool,
    pub complete: bool,
    /// The backup's size in bytes, before compression and deduplication.
    pub bytes: u64,
    pub stores: Vec<String>,
    /// The total number of keys in all stores.
    pub keys: u64,
    pub blobs: u64,
    /// The number of registry keys, or `None` if the backup has no registry.
    pub registry_keys: Option<u64>,
    /// The databases in the backup, each as `APPLICATION/DATABASE`.
    pub databases: Vec<String>,
    pub missing: Vec<String>,
    pub notes: Vec<String>,
    /// What no backup of this kind contains. `notes` has what depends on the data.
    #[serde(default)]
    pub left_out: Vec<String>,
    /// The changes that were shipped after this snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub increments: Option<IncrementsDoc>,
}

/// The increments of a snapshot.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct IncrementsDoc {
    pub count: u64,
    /// The time up to which they have every commit.
    pub until_ms: u64,
}

impl From<&Manifest> for BackupDoc {
    fn from(manifest: &Manifest) -> BackupDoc {
        let Origin { mesh, node, created_ms, scheduled } = manifest.origin.clone();
        let mut doc = BackupDoc {
            id: manifest.id.clone(),
            created_ms,
            mesh,
            node,
            scheduled,
            complete: manifest.is_complete(),
            bytes: manifest.bytes(),
            stores: Vec::new(),
            keys: 0,
            blobs: 0,
            registry_keys: None,
            databases: Vec::new(),
            missing: manifest.missing.clone(),
            notes: manifest.notes.clone(),
            left_out: Vec::new(),
            increments: None,
        };
        for part in &manifest.parts {
            match &part.contents {
                Contents::Store { name, .. } => {
                    doc.stores.push(name.clone());
                    doc.keys += part.keys;
                }
                Contents::Blob { .. } => doc.blobs += 1,
                Contents::Registry { .. } => doc.registry_keys = Some(part.keys),
                Contents::Database { app, name, .. } => doc.databases.push(format!("{app}/{name}")),
                _ => {}
            }
        }
        // A snapshot of one application has no store, and its registry has only the definition.
        let is_of_node = !doc.stores.is_empty();
        let kinds = [
            (is_of_node, "private keys, settings, join tokens and history"),
            (
                is_of_node && doc.registry_keys.is_some(),
                "leases with their keys, locks and services",
            ),
            (!doc.databases.is_empty(), "applications' files other than databases and `files`"),
        ];
        doc.left_out = kinds.iter().filter(|it| it.0).map(|it| it.1.to_owned()).collect();
        doc
    }
}

/// A backup that was just made.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CreatedDoc {
    #[serde(flatten)]
    pub backup: BackupDoc,
    pub location: String,
    pub encrypted: bool,
    /// The number of bytes that this backup added to the location.
    pub stored_bytes: u64,
    /// The ids of the backups that retention deleted.
    pub deleted: Vec<String>,
    /// Why retention did not finish.
    pub retention_error: Option<String>,
}

/// The latest complete backup of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastBackupDoc {
    pub id: String,
    pub location: String,
    pub created_ms: u64,
    pub bytes: u64,
}

impl From<&CreatedDoc> for LastBackupDoc {
    fn from(CreatedDoc { backup, location, .. }: &CreatedDoc) -> LastBackupDoc {
        let (id, location) = (backup.id.clone(), location.clone());
        LastBackupDoc { id, location, created_ms: backup.created_ms, bytes: backup.bytes }
    }
}

/// A node's backup schedule and its results.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BackupStatusDoc {
    /// Where scheduled backups go; `None` without a schedule.
    pub location: Option<String>,
    pub every_ms: Option<u64>,
    /// The latest complete backup, scheduled or not.
    pub last: Option<LastBackupDoc>,
    /// When the latest complete scheduled backup started.
    pub last_scheduled_ms: Option<u64>,
    /// Why the latest scheduled backup failed, if it did.
    pub error: Option<String>,
    /// Scheduled backups that have failed since the node started.
    pub failures: u64,
    /// Whether scheduled backups are encrypted.
    pub encrypted: bool,
}
