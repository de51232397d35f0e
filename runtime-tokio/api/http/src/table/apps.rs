//! The routes of applications and of the nodes that run them.
//!
//! No token may change anything here, or read a definition or a log: a definition runs commands on
//! the nodes, and both may contain secrets. Tokens are handed out for data, and must not grant that.

use quorate_control::protocol::Request;
use quorate_control::protocol::app::{AppAnswer, AppAsk, AppDoc, NodeChange, NodeDoc, OwnerDoc};
use quorate_control::protocol::backup::{BackupAnswer, CreatedDoc};
use quorate_control::protocol::cluster::{Answer, Ask};

use super::cluster::cluster;
use super::common::{
    EVENTS, KEY, TIMEOUT_MS, change, commands, confirmed, listing, on, read, with,
};
use crate::bodies::{Labels, Maintenance, Restore};
use crate::operation::{Operation, Permission, Route};
use crate::problem::Problem;
use crate::routing::{delete, get, post, put};
use crate::schemas::{NewDefinition, list, of};
use crate::{apps, backups};

const LOGS: &[(&str, &str)] = &[
    ("lines", "Number of most recent lines; 200 by default"),
    ("node", "Read the output on this node: an id, id prefix or name"),
];

pub(super) fn app(ask: AppAsk) -> Request {
    Request::App { timeout_ms: TIMEOUT_MS, ask: Box::new(ask) }
}

pub(super) const ROUTES: &[Route] = &[
    commands(
        "/v1/apps",
        &[listing(
            read(
                "listApps",
                Permission::ReadAll,
                "List all applications with their status",
                |_| Ok(app(AppAsk::Status { name: None })),
            )
            .returns(of::<AppDoc>)
            .cli(&["app list"]),
        )],
    ),
    Route {
        path: "/v1/apps/{name}",
        handlers: || get(apps::status).merge(put(apps::apply)).merge(delete(apps::remove)),
        operations: &[
            on(
                "GET",
                "appStatus",
                Permission::ReadAll,
                "Get an application's state, instances, database replicas and latest moves",
            )
            .returns(of::<AppDoc>)
            .cli(&["app status", "app check"]),
            with(
                r#"{ "run": ["/opt/shop/server"], "ready": "tcp:8080" }"#,
                on(
                    "PUT",
                    "applyApp",
                    Permission::Owner,
                    "Create or update an application from its definition",
                )
                .accepts(of::<NewDefinition>)
                .returns(|it| it.variant::<AppAnswer>("done"))
                .cli(&["app apply"]),
            ),
            on(
                "DELETE",
                "removeApp",
                Permission::Owner,
                "Stop an application and delete its definition; its data remains",
            )
            .returns(|it| it.variant::<AppAnswer>("done"))
            .cli(&["app remove"]),
        ],
    },
    commands(
        "/v1/apps/{name}/definition",
        &[read(
            "showApp",
            Permission::Owner,
            "Get an application's definition, in a form that `applyApp` accepts",
            |it| Ok(app(AppAsk::Show { name: it.segment()? })),
        )
        .returns(|it| it.variant::<AppAnswer>("defined"))
        .cli(&["app show"])],
    ),
    Route {
        path: "/v1/apps/{name}/logs",
        handlers: || get(apps::logs),
        operations: &[Operation {
            query: LOGS,
            gives: "text/plain",
            ..on(
                "GET",
                "appLogs",
                Permission::Owner,
                "Get the last lines of an application's output",
            )
            .returns(|it| list(it.variant::<AppAnswer>("said")))
            .cli(&["app logs"])
        }],
    },
    Route {
        path: "/v1/apps/{name}/logs/watch",
        handlers: || get(apps::follow_logs),
        operations: &[Operation {
            query: LOGS,
            gives: EVENTS,
            ..on(
                "GET",
                "followAppLogs",
                Permission::Owner,
                "Stream an application's output, also across moves",
            )
        }],
    },
    Route {
        path: "/v1/apps/{name}/snapshots",
        handlers: || get(backups::snapshots).merge(post(backups::snapshot)),
        operations: &[
            on("GET", "listSnapshots", Permission::Owner, "List an application's snapshots")
                .returns(|it| it.variant::<BackupAnswer>("snapshots"))
                .cli(&["app snapshot list"]),
            on(
                "POST",
                "createSnapshot",
                Permission::Owner,
                "Take a snapshot of an application now",
            )
            .returns(of::<CreatedDoc>)
            .cli(&["app snapshot create"]),
        ],
    },
    Route {
        path: "/v1/apps/{name}/export",
        handlers: || get(backups::export),
        operations: &[Operation {
            query: &[
                ("database", "The database, if the application has several"),
                ("id", "A snapshot's id or number; the current state by default"),
            ],
            gives: "application/octet-stream",
            ..on(
                "GET",
                "exportDatabase",
                Permission::Owner,
                "Download a database as an SQLite file",
            )
            .cli(&["app snapshot export"])
        }],
    },
    commands(
        "/v1/apps/{name}/start",
        &[change("POST", "startApp", "Start a stopped application", |it| {
            Ok(app(AppAsk::Start { name: it.segment()? }))
        })
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app start"])],
    ),
    commands(
        "/v1/apps/{name}/stop",
        &[change("POST", "stopApp", "Stop an application until it is started again", |it| {
            Ok(app(AppAsk::Stop { name: it.segment()? }))
        })
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app stop"])],
    ),
    commands(
        "/v1/apps/{name}/restart",
        &[change("POST", "restartApp", "Restart an application", |it| {
            Ok(app(AppAsk::Restart { name: it.segment()? }))
        })
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app restart"])],
    ),
    commands(
        "/v1/apps/{name}/rollback",
        &[change(
            "POST",
            "rollBackApp",
            "Return an application to its previous definition",
            |it| Ok(app(AppAsk::Rollback { name: it.segment()? })),
        )
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app rollback"])],
    ),
    commands(
        "/v1/apps/{name}/renew",
        &[change("POST", "renewCertificates", "Order an application's certificates again", |it| {
            Ok(app(AppAsk::Renew { name: it.segment()? }))
        })
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app renew"])],
    ),
    commands(
        "/v1/rebalance",
        &[
            read(
                "planRebalance",
                Permission::ReadAll,
                "List the moves that `rebalance` would make",
                |_| Ok(app(AppAsk::Rebalance { dry_run: true })),
            )
            .returns(|it| it.variant::<AppAnswer>("rebalanced")),
            change(
                "POST",
                "rebalance",
                "Move singletons to nodes with less load, one at a time",
                |_| Ok(app(AppAsk::Rebalance { dry_run: false })),
            )
            .returns(|it| it.variant::<AppAnswer>("rebalanced"))
            .cli(&["app rebalance"]),
        ],
    ),
    Route {
        path: "/v1/apps/{name}/move",
        handlers: || post(apps::move_to),
        operations: &[Operation {
            query: &[("node", "The target node (required): an id, id prefix or name")],
            ..on(
                "POST",
                "moveApp",
                Permission::Owner,
                "Request a move of an application to another node",
            )
            .returns(|it| it.variant::<AppAnswer>("done"))
            .cli(&["app move"])
        }],
    },
    Route {
        path: "/v1/apps/{name}/owner",
        handlers: || get(apps::owner),
        operations: &[Operation {
            query: KEY,
            ..on(
                "GET",
                "owner",
                Permission::ReadAll,
                "Get the node that owns a key of a ring, with its address and fencing token",
            )
            .returns(of::<OwnerDoc>)
            .cli(&["app owner"])
        }],
    },
    commands(
        "/v1/nodes",
        &[listing(
            read("listNodes", Permission::ReadAll, "List the nodes that run applications", |_| {
                Ok(app(AppAsk::Nodes))
            })
            .returns(of::<NodeDoc>)
            .cli(&["node list"]),
        )],
    ),
    commands(
        "/v1/nodes/{node}/cordon",
        &[change("POST", "cordonNode", "Stop scheduling new instances on a node", |it| {
            Ok(app(AppAsk::Node { node: it.segment, change: NodeChange::Cordon }))
        })
        .returns(of::<NodeDoc>)
        .cli(&["node cordon"])],
    ),
    commands(
        "/v1/nodes/{node}/uncordon",
        &[change(
            "POST",
            "uncordonNode",
            "Resume scheduling on a drained or cordoned node",
            |it| Ok(app(AppAsk::Node { node: it.segment, change: NodeChange::Uncordon })),
        )
        .returns(of::<NodeDoc>)
        .cli(&["node uncordon"])],
    ),
    commands(
        "/v1/nodes/{node}/drain",
        &[change(
            "POST",
            "drainNode",
            "Move all instances off a node, and wait until they are ready elsewhere",
            |it| Ok(app(AppAsk::Node { node: it.segment, change: NodeChange::Drain })),
        )
        .returns(of::<NodeDoc>)
        .cli(&["node drain"])],
    ),
    commands(
        "/v1/nodes/{node}/transfer-leader",
        &[change("POST", "transferLeader", "Make a voter the cluster's leader", |it| {
            Ok(cluster(Ask::TransferLeader { to: Some(it.segment) }))
        })
        .returns(|it| it.variant::<Answer>("transferred"))
        .cli(&["cluster transfer-leader"])],
    ),
    commands(
        "/v1/apps/{name}/placement",
        &[listing(
            read(
                "explainApp",
                Permission::ReadAll,
                "Get each node's score for an application",
                |it| Ok(app(AppAsk::Explain { name: it.segment()? })),
            )
            .returns(|it| it.variant::<AppAnswer>("judged"))
            .cli(&["app explain"]),
        )],
    ),
    commands(
        "/v1/apps/{name}/usage",
        &[listing(
            read(
                "appUsage",
                Permission::ReadAll,
                "Get each instance's processor time and memory in the last ten minutes",
                |it| Ok(app(AppAsk::Usage { name: it.segment()? })),
            )
            .returns(|it| it.variant::<AppAnswer>("usage"))
            .cli(&["app usage"]),
        )],
    ),
    commands(
        "/v1/apps/{name}/restore",
        &[confirmed(
            change(
                "POST",
                "restoreApp",
                "Restore a database; unless confirmed, fail with a preview",
                |it| {
                    let Restore { database, at_ms, from } = it.body()?;
                    if at_ms.is_some() == from.is_some() {
                        return Err(Problem::usage("give either `at_ms` or `from`"));
                    }
                    Ok(app(AppAsk::Restore {
                        name: it.segment()?,
                        database,
                        at_ms,
                        from,
                        yes: it.yes,
                    }))
                },
            )
            .accepts(of::<Restore>)
            .returns(|it| it.variant::<AppAnswer>("done"))
            .cli(&["app restore"]),
        )],
    ),
    commands(
        "/v1/nodes/{node}/labels",
        &[change("POST", "labelNode", "Change a node's labels and capacity", |it| {
            let Labels { add, remove, capacity } = it.body()?;
            Ok(app(AppAsk::Node {
                node: it.segment,
                change: NodeChange::Label { add, remove, capacity },
            }))
        })
        .accepts(of::<Labels>)
        .returns(of::<NodeDoc>)
        .cli(&["node label"])],
    ),
    commands(
        "/v1/nodes/{node}/window",
        &[change("PUT", "setNodeWindow", "Set or remove a node's maintenance window", |it| {
            let Maintenance { window } = it.body()?;
            Ok(app(AppAsk::Node { node: it.segment, change: NodeChange::Window { window } }))
        })
        .accepts(of::<Maintenance>)
        .returns(of::<NodeDoc>)
        .cli(&["node window"])],
    ),
];
