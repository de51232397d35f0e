//! The routes of backups and join tokens.

use quorate_control::protocol::Request;
use quorate_control::protocol::backup::{BackupAnswer, BackupRequest, BackupStatusDoc, CreatedDoc};
use quorate_control::protocol::joining::{
    JoinRole, JoinTokenAnswer, JoinTokenDoc, JoinTokenRequest,
};
use quorate_runtime_tokio::rollout::settings::parse_duration;
use serde::Deserialize;

use crate::backups;
use crate::operation::Permission::{Owner, ReadAll};
use crate::operation::{BYTES, Operation, delete, get, post};
use crate::problem::Problem;
use crate::routing::erased;
use crate::schemas::of;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct CreateQuery {
    expires: Option<String>,
    role: JoinRole,
}

pub(super) const OPERATIONS: &[Operation] = &[
    get("/v1/backup", "downloadBackup", Owner)
        .summary("Download a backup of everything, as one unencrypted file")
        .handler(|| erased(backups::download))
        .gives(BYTES)
        .cli(&["backup create"]),
    post("/v1/backup/restore", "restoreBackup", Owner)
        .summary("Restore the unencrypted backup file in the body")
        .handler(|| erased(backups::restore))
        .query(&[
            ("store", "Restore only this store"),
            ("into", "Restore that store under this name"),
            ("app", "Restore only this application"),
            ("overwrite", "`true`: replace an existing store or application"),
            ("stopped", "`true`: do not start the restored applications"),
            ("allow_incomplete", "`true`: accept a backup that is marked as incomplete"),
        ])
        .takes_bytes()
        .returns(|it| it.variant::<BackupAnswer>("restored"))
        .cli(&["backup restore"]),
    get("/v1/backup/schedule", "backupSchedule", ReadAll)
        .summary("Get the backup schedule and the latest backup")
        .sends(|_| Ok(Request::Backup { ask: BackupRequest::Status }))
        .returns(of::<BackupStatusDoc>),
    post("/v1/backup/schedule", "runBackup", Owner)
        .summary("Run the scheduled backup now")
        .handler(|| erased(backups::run))
        .returns(of::<CreatedDoc>),
    get("/v1/join-tokens", "listJoinTokens", Owner)
        .summary("List the join tokens")
        .lists(|_| Ok(Request::JoinToken { ask: JoinTokenRequest::List }))
        .returns(of::<JoinTokenDoc>)
        .cli(&["join-token list"]),
    post("/v1/join-tokens", "createJoinToken", Owner)
        .summary("Create a reusable join token")
        .sends(|it| {
            let CreateQuery { expires, role } = it.query()?;
            let lifetime =
                parse_duration(expires.as_deref().unwrap_or("1d")).map_err(Problem::usage)?;
            let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
            Ok(Request::JoinToken { ask: JoinTokenRequest::Create { lifetime_ms, role } })
        })
        .query(&[
            ("expires", "Time until the token expires, such as `30m`; `1d` by default"),
            ("role", "Cluster role: `voter`, `learner` (the default) or `none`"),
        ])
        .returns(|it| it.variant::<JoinTokenAnswer>("created"))
        .cli(&["join-token create"]),
    delete("/v1/join-tokens/{id}", "revokeJoinToken", Owner)
        .summary("Revoke a join token")
        .sends(|it| Ok(Request::JoinToken { ask: JoinTokenRequest::Revoke { id: it.segment } }))
        .returns(|it| it.variant::<JoinTokenAnswer>("revoked"))
        .cli(&["join-token revoke"]),
];
