//! The routes of backups, join tokens, rollouts and mirrors.

use axum::routing::{delete, get, post};

use super::common::on;
use crate::operation::{Operation, Permission, Route};
use crate::{backups, join_tokens, mirrors, rollouts};

const UNTIL: &[(&str, &str)] =
    &[("until_bytes", "Evict stores until at most this many bytes remain in use")];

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
        }],
    },
    Route {
        path: "/v1/backup/schedule",
        handlers: || get(backups::status).post(backups::run),
        operations: &[
            on(
                "GET",
                "backupSchedule",
                Permission::ReadAll,
                "Get the backup schedule and the latest backup",
            ),
            on("POST", "runBackup", Permission::Owner, "Run the scheduled backup now"),
        ],
    },
    Route {
        path: "/v1/join-tokens",
        handlers: || get(join_tokens::list).post(join_tokens::create),
        operations: &[
            on("GET", "listJoinTokens", Permission::Owner, "List the join tokens"),
            Operation {
                query: &[
                    ("expires", "Time until the token expires, such as `30m`; `1d` by default"),
                    ("role", "Cluster role: `voter`, `learner` (the default) or `none`"),
                ],
                ..on("POST", "createJoinToken", Permission::Owner, "Create a reusable join token")
            },
        ],
    },
    Route {
        path: "/v1/join-tokens/{id}",
        handlers: || delete(join_tokens::revoke),
        operations: &[on("DELETE", "revokeJoinToken", Permission::Owner, "Revoke a join token")],
    },
    Route {
        path: "/v1/rollouts",
        handlers: || get(rollouts::status),
        operations: &[on("GET", "rollouts", Permission::ReadAll, "Get this node's rollout status")],
    },
    Route {
        path: "/v1/rollouts/{version}",
        handlers: || get(rollouts::version),
        operations: &[on(
            "GET",
            "rollout",
            Permission::ReadAll,
            "Get the rollout status of one version, with all nodes' reports",
        )],
    },
    Route {
        path: "/v1/mirror",
        handlers: || get(mirrors::status),
        operations: &[Operation {
            query: &[
                ("owner", "Show only this owner, given by node id or id prefix"),
                ("store", "Show only this store, given by id or id prefix"),
            ],
            ..on(
                "GET",
                "mirror",
                Permission::ReadAll,
                "Get this mirror's stores, with their owners and leases",
            )
        }],
    },
    Route {
        path: "/v1/mirror/collection",
        handlers: || get(mirrors::plan).post(mirrors::collect),
        operations: &[
            Operation {
                query: UNTIL,
                ..on(
                    "GET",
                    "planCollection",
                    Permission::ReadAll,
                    "List the stores that garbage collection would evict",
                )
            },
            Operation {
                query: UNTIL,
                ..on(
                    "POST",
                    "collect",
                    Permission::Owner,
                    "Run garbage collection now, and list the evicted stores",
                )
            },
        ],
    },
    Route {
        path: "/v1/mirror/stores/{id}",
        handlers: || delete(mirrors::delete),
        operations: &[on(
            "DELETE",
            "deleteMirrored",
            Permission::Owner,
            "Delete a store from this mirror",
        )],
    },
];
