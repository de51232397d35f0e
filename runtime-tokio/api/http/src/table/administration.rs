//! The routes of backups and join tokens.

use quorate_control::protocol::backup::{BackupAnswer, BackupStatusDoc, CreatedDoc};
use quorate_control::protocol::joining::{JoinTokenAnswer, JoinTokenDoc};

use super::common::on;
use crate::operation::{Operation, Permission, Route};
use crate::routing::{delete, get, post};
use crate::schemas::{list, of};
use crate::{backups, join_tokens};

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/backup",
        handlers: || get(backups::download),
        operations: &[Operation {
            gives: "application/octet-stream",
            ..on(
                "GET",
                "downloadBackup",
                Permission::Owner,
                "Download a backup of everything, as one unencrypted file",
            )
            .cli(&["backup create"])
        }],
    },
    Route {
        path: "/v1/backup/restore",
        handlers: || post(backups::restore),
        operations: &[Operation {
            query: &[
                ("store", "Restore only this store"),
                ("into", "Restore that store under this name"),
                ("app", "Restore only this application"),
                ("overwrite", "`true`: replace an existing store or application"),
                ("stopped", "`true`: do not start the restored applications"),
                ("allow_incomplete", "`true`: accept a backup that is marked as incomplete"),
            ],
            takes: Some("application/octet-stream"),
            ..on(
                "POST",
                "restoreBackup",
                Permission::Owner,
                "Restore the unencrypted backup file in the body",
            )
            .returns(|it| it.variant::<BackupAnswer>("restored"))
            .cli(&["backup restore"])
        }],
    },
    Route {
        path: "/v1/backup/schedule",
        handlers: || get(backups::status).merge(post(backups::run)),
        operations: &[
            on(
                "GET",
                "backupSchedule",
                Permission::ReadAll,
                "Get the backup schedule and the latest backup",
            )
            .returns(of::<BackupStatusDoc>),
            on("POST", "runBackup", Permission::Owner, "Run the scheduled backup now")
                .returns(of::<CreatedDoc>),
        ],
    },
    Route {
        path: "/v1/join-tokens",
        handlers: || get(join_tokens::list).merge(post(join_tokens::create)),
        operations: &[
            on("GET", "listJoinTokens", Permission::Owner, "List the join tokens")
                .returns(|it| list(it.of::<JoinTokenDoc>()))
                .cli(&["join-token list"]),
            Operation {
                query: &[
                    ("expires", "Time until the token expires, such as `30m`; `1d` by default"),
                    ("role", "Cluster role: `voter`, `learner` (the default) or `none`"),
                ],
                ..on("POST", "createJoinToken", Permission::Owner, "Create a reusable join token")
                    .returns(|it| it.variant::<JoinTokenAnswer>("created"))
                    .cli(&["join-token create"])
            },
        ],
    },
    Route {
        path: "/v1/join-tokens/{id}",
        handlers: || delete(join_tokens::revoke),
        operations: &[on("DELETE", "revokeJoinToken", Permission::Owner, "Revoke a join token")
            .returns(|it| it.variant::<JoinTokenAnswer>("revoked"))
            .cli(&["join-token revoke"])],
    },
];
