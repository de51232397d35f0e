//! The options and documents of backups.

use quorate_backup::{Contents, Manifest, Origin};
use quorate_core::apps::image::unpinned;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::restore::ArrivedDoc;
use super::{Document, Tags, one_of};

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

one_of! {
    /// What an export sends between the bytes of its parts.
    pub enum ExportReply {
        /// The first reply of a backup.
        Exporting(Origin),
        PartStart(PartStartDoc),
        Boundary(BoundaryDoc),
        PartEnd(PartEndDoc),
        Reused(ReusedDoc),
        Apps(AppsDoc),
        Missing(MissingDoc),
        Note(NoteDoc),
    }
}

impl Document for Origin {
    const TAGS: Tags<'static> = Tags::answer("backup", "exporting");
}

/// The start of a part, whose bytes follow as pieces. An earlier part that has not ended is
/// discarded.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupPartStart")]
pub struct PartStartDoc {
    pub label: String,
    pub bytes: Option<u64>,
}

impl Document for PartStartDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "part_start");
}

/// The end of a part.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupPartEnd")]
pub struct PartEndDoc {
    pub contents: Contents,
    pub keys: u64,
}

impl Document for PartEndDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "part_end");
}

/// A place in a part where a chunk should end, because what follows may recur elsewhere.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupBoundary")]
pub struct BoundaryDoc {}

impl Document for BoundaryDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "boundary");
}

/// A whole part, whose bytes the receiver has said that it has.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupReusedPart")]
pub struct ReusedDoc {
    pub contents: Contents,
}

impl Document for ReusedDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "reused");
}

/// The applications in the backup.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupApps")]
pub struct AppsDoc {
    pub names: Vec<String>,
}

impl Document for AppsDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "apps");
}

/// Something could not be exported, so the backup is incomplete.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupGap")]
pub struct MissingDoc {
    pub what: String,
}

impl Document for MissingDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "missing");
}

/// A remark that is stored with the backup.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupNote")]
pub struct NoteDoc {
    pub text: String,
}

impl Document for NoteDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "note");
}

/// How far a step of a restore has come.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupRestoreProgress")]
pub struct ProgressDoc {
    pub label: String,
    pub done: u64,
    pub total: u64,
}

impl Document for ProgressDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "progress");
}

/// The restore has finished. `todo` lists the steps left for the operator, and `left_out` what
/// was not restored.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RestoredBackup")]
pub struct RestoredDoc {
    pub todo: Vec<String>,
    #[serde(default)]
    pub left_out: Vec<String>,
    /// Present after a full restore into a running cluster, and after any from a cluster's backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arrived: Option<ArrivedDoc>,
}

impl Document for RestoredDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "restored");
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
    /// The applications that the backup defines. Backups of 0.3.0 name only those with data.
    #[serde(default)]
    pub apps: Vec<String>,
    /// The databases, replicated directories and volumes in the backup, each as `APPLICATION/DATABASE`.
    pub databases: Vec<String>,
    /// The names of the container images in the backup, which no registry has.
    #[serde(default)]
    pub images: Vec<String>,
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
            apps: manifest.apps.clone(),
            databases: Vec::new(),
            images: Vec::new(),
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
                Contents::Database { app, name, .. } => {
                    doc.apps.push(app.clone());
                    doc.databases.push(format!("{app}/{name}"));
                }
                Contents::Image { image, .. } => doc.images.push(unpinned(&image.name).to_owned()),
                _ => {}
            }
        }
        doc.apps.sort();
        doc.apps.dedup();
        doc.images.dedup();
        // A snapshot of one application has no store, and its registry has only the definition.
        let is_of_node = !doc.stores.is_empty();
        let kinds = [
            (is_of_node, "private keys, settings, join tokens and history"),
            (
                is_of_node && doc.registry_keys.is_some(),
                "leases with their keys, locks and services",
            ),
            (
                !doc.databases.is_empty(),
                "files outside the applications' volumes and replicated data",
            ),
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

impl Document for CreatedDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "created");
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

impl Document for BackupStatusDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "status");
}
