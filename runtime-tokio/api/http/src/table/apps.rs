//! The routes of applications and of the nodes that run them.
//!
//! No token may change anything here, or read a definition or a log: a definition runs commands on
//! the nodes, and both may contain secrets. Tokens are handed out for data, and must not grant that.

use quorate_control::protocol::Request;
use quorate_control::protocol::app::{AppAsk, NodeChange};

use super::common::{
    EVENTS, KEY, TIMEOUT_MS, change, commands, confirmed, listing, on, read, with,
};
use crate::bodies::{Labels, Maintenance, Restore};
use crate::operation::{Operation, Permission, Route};
use crate::problem::Problem;
use crate::routing::{delete, get, post, put};
use crate::{apps, backups};

const LOGS: &[(&str, &str)] = &[
    ("lines", "Number of most recent lines; 200 by default"),
    ("node", "Read the output on this node: an id, id prefix or name"),
];

fn app(ask: AppAsk) -> Request {
    Request::App { timeout_ms: TIMEOUT_MS, ask: Box::new(ask) }
}

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/apps",
        handlers: || get(apps::list),
        operations: &[on(
            "GET",
            "listApps",
            Permission::ReadAll,
            "List all applications with their status",
        )],
    },
    Route {
        path: "/v1/apps/{name}",
        handlers: || get(apps::status).merge(put(apps::apply)).merge(delete(apps::remove)),
        operations: &[
            on(
                "GET",
                "appStatus",
                Permission::ReadAll,
                "Get an application's state, instances, database replicas and latest moves",
            ),
            with(
                r#"{ "run": ["/opt/shop/server"], "ready": "tcp:8080" }"#,
                on(
                    "PUT",
                    "applyApp",
                    Permission::Owner,
                    "Create or update an application from its definition",
                ),
            ),
            on(
                "DELETE",
                "removeApp",
                Permission::Owner,
                "Stop an application and delete its definition; its data remains",
            ),
        ],
    },
    Route {
        path: "/v1/apps/{name}/definition",
        handlers: || get(apps::show),
        operations: &[on(
            "GET",
            "showApp",
            Permission::Owner,
            "Get an application's definition, in a form that `applyApp` accepts",
        )],
    },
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
            on("GET", "listSnapshots", Permission::Owner, "List an application's snapshots"),
            on(
                "POST",
                "createSnapshot",
                Permission::Owner,
                "Take a snapshot of an application now",
            ),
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
        }],
    },
    Route {
        path: "/v1/apps/{name}/start",
        handlers: || post(apps::start),
        operations: &[on("POST", "startApp", Permission::Owner, "Start a stopped application")],
    },
    Route {
        path: "/v1/apps/{name}/stop",
        handlers: || post(apps::stop),
        operations: &[on(
            "POST",
            "stopApp",
            Permission::Owner,
            "Stop an application until it is started again",
        )],
    },
    Route {
        path: "/v1/apps/{name}/restart",
        handlers: || post(apps::restart),
        operations: &[on("POST", "restartApp", Permission::Owner, "Restart an application")],
    },
    Route {
        path: "/v1/apps/{name}/rollback",
        handlers: || post(apps::roll_back),
        operations: &[on(
            "POST",
            "rollBackApp",
            Permission::Owner,
            "Return an application to its previous definition",
        )],
    },
    Route {
        path: "/v1/rebalance",
        handlers: || get(apps::plan_rebalance).merge(post(apps::rebalance)),
        operations: &[
            on(
                "GET",
                "planRebalance",
                Permission::ReadAll,
                "List the moves that `rebalance` would make",
            ),
            on(
                "POST",
                "rebalance",
                Permission::Owner,
                "Move singletons to nodes with less load, one at a time",
            ),
        ],
    },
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
        }],
    },
    Route {
        path: "/v1/nodes",
        handlers: || get(apps::nodes),
        operations: &[on(
            "GET",
            "listNodes",
            Permission::ReadAll,
            "List the nodes that run applications",
        )],
    },
    Route {
        path: "/v1/nodes/{node}/cordon",
        handlers: || post(apps::cordon),
        operations: &[on(
            "POST",
            "cordonNode",
            Permission::Owner,
            "Stop scheduling new instances on a node",
        )],
    },
    Route {
        path: "/v1/nodes/{node}/uncordon",
        handlers: || post(apps::uncordon),
        operations: &[on(
            "POST",
            "uncordonNode",
            Permission::Owner,
            "Resume scheduling on a drained or cordoned node",
        )],
    },
    Route {
        path: "/v1/nodes/{node}/drain",
        handlers: || post(apps::drain),
        operations: &[on(
            "POST",
            "drainNode",
            Permission::Owner,
            "Move all instances off a node, and wait until they are ready elsewhere",
        )],
    },
    Route {
        path: "/v1/nodes/{node}/transfer-leader",
        handlers: || post(apps::transfer_leader),
        operations: &[on(
            "POST",
            "transferLeader",
            Permission::Owner,
            "Make a voter the cluster's leader",
        )],
    },
    commands(
        "/v1/apps/{name}/placement",
        &[listing(read(
            "explainApp",
            Permission::ReadAll,
            "Get each node's score for an application",
            |it| Ok(app(AppAsk::Explain { name: it.segment()? })),
        ))],
    ),
    commands(
        "/v1/apps/{name}/restore",
        &[confirmed(change(
            "POST",
            "restoreApp",
            "Restore a database; unless confirmed, fail with a preview",
            |it| {
                let Restore { database, at_ms, from } = it.body()?;
                if at_ms.is_some() == from.is_some() {
                    return Err(Problem::usage("give either `at_ms` or `from`"));
                }
                Ok(app(AppAsk::Restore { name: it.segment()?, database, at_ms, from, yes: it.yes }))
            },
        ))],
    ),
    commands(
        "/v1/nodes/{node}/labels",
        &[change("POST", "labelNode", "Change a node's labels and capacity", |it| {
            let Labels { add, remove, capacity } = it.body()?;
            Ok(app(AppAsk::Node {
                node: it.segment,
                change: NodeChange::Label { add, remove, capacity },
            }))
        })],
    ),
    commands(
        "/v1/nodes/{node}/window",
        &[change("PUT", "setNodeWindow", "Set or remove a node's maintenance window", |it| {
            let Maintenance { window } = it.body()?;
            Ok(app(AppAsk::Node { node: it.segment, change: NodeChange::Window { window } }))
        })],
    ),
];
