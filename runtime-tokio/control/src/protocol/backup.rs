//! Requests and replies about backups.

use quorate_backup::{Contents, Manifest, Origin};
use serde::{Deserialize, Serialize};

use super::tagged::tagged;

/// A request about backups.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum BackupAsk {
    /// Streams everything that belongs in a backup. The caller stores it, with its own rights and credentials.
    Export,
    /// Tells the node of a complete backup that the caller has stored, for `status` and the metrics.
    Record(LastBackupDoc),
    /// The schedule, and the latest backup.
    Status,
    /// Makes the scheduled backup now.
    Run,
    /// Checks that the node can take a restore, before the backup is transferred.
    CheckRestore { scope: RestoreScope, origin: Origin },
    /// Restores from an unencrypted single-file backup with this name in the data directory.
    Restore { file: String, options: RestoreOptions },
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
    /// The caller has confirmed that an existing store or application is replaced.
    pub overwrite: bool,
    /// Applications are restored but not started.
    pub stopped: bool,
    pub allow_incomplete: bool,
    /// Revisions and fencing tokens continue above this in any case.
    pub min_revision: u64,
}

tagged! { "answer"
    /// A reply about backups.
    #[non_exhaustive]
    pub enum BackupAnswer {
        /// The first reply of an export.
        Exporting(Origin),
        /// A part starts. Its bytes follow as pieces. A part that has not ended is discarded.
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
        /// `todo` lists what the operator still has to do.
        Restored { todo: Vec<String> },
    }
}

/// A summary of one backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupDoc {
    pub id: String,
    pub created_ms: u64,
    pub mesh: String,
    pub node: String,
    pub scheduled: bool,
    pub complete: bool,
    /// Its size before compression and deduplication.
    pub bytes: u64,
    pub stores: Vec<String>,
    /// The keys of all stores.
    pub keys: u64,
    pub blobs: u64,
    /// `None` if it has no registry.
    pub registry_keys: Option<u64>,
    /// Each as `APPLICATION/DATABASE`.
    pub databases: Vec<String>,
    pub missing: Vec<String>,
    pub notes: Vec<String>,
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
        doc
    }
}

/// A backup that was just made.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CreatedDoc {
    #[serde(flatten)]
    pub backup: BackupDoc,
    pub location: String,
    pub encrypted: bool,
    /// The bytes that it added to the location.
    pub stored_bytes: u64,
    /// The ids of the backups that retention deleted.
    pub deleted: Vec<String>,
    /// Why retention did not finish.
    pub retention_error: Option<String>,
}

/// The latest complete backup of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
}
