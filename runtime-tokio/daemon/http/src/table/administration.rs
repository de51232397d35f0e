//! The routes of backups that have a handler.

use quorate_control::protocol::backup::{CreatedDoc, RestoredDoc};

use crate::backups;
use crate::operation::Permission::Owner;
use crate::operation::{BYTES, Operation, get, post};
use crate::routing::erased;
use crate::schemas::of;

const PASSPHRASE: &[(&str, &str)] =
    &[(backups::PASSPHRASE, "The backup's passphrase; by default the cluster's recovery key")];

pub(super) const OPERATIONS: &[Operation] = &[
    get("/v1/backup", "downloadBackup", Owner)
        .summary("Download a backup of everything, as one encrypted file")
        .handler(|| erased(backups::download))
        .headers(PASSPHRASE)
        .gives(BYTES)
        .cli(&["backup create"]),
    post("/v1/backup/restore", "restoreBackup", Owner)
        .summary("Restore the backup file in the body")
        .handler(|| erased(backups::restore))
        .headers(PASSPHRASE)
        .query(&[
            ("store", "Restore only this store"),
            ("into", "Restore that store under this name"),
            ("app", "Restore only this application"),
            ("overwrite", "`true`: replace an existing store or application"),
            ("stopped", "`true`: do not start the restored applications"),
            ("allow_incomplete", "`true`: accept a backup that is marked as incomplete"),
        ])
        .takes_bytes()
        .returns(of::<RestoredDoc>)
        .cli(&["backup restore"]),
    post("/v1/backup/schedule", "runBackup", Owner)
        .summary("Run the scheduled backup now")
        .handler(|| erased(backups::run))
        .returns(of::<CreatedDoc>),
];
