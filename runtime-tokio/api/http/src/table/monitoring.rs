//! The routes of the console, the status page, the metrics and the health probes.

use super::common::{LIST_QUERY, on};
use crate::operation::{Operation, Permission, Route};
use crate::routing::get;
use crate::schemas::of;
use crate::{console, health, metrics, page};

const PAGE_QUERY: &[(&str, &str)] = LIST_QUERY.split_at(4).0;

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/",
        handlers: || get(page::full_page),
        operations: &[Operation {
            query: PAGE_QUERY,
            gives: "text/html",
            ..on(
                "GET",
                "page",
                Permission::Whoever,
                "Get the status page, or a sign-in form if the caller may not read the node",
            )
        }],
    },
    Route {
        path: "/page/now",
        handlers: || get(page::now),
        operations: &[Operation {
            query: PAGE_QUERY,
            gives: "text/html",
            ..on(
                "GET",
                "pageNow",
                Permission::ReadAll,
                "Get the status page's content only, for refreshing it",
            )
        }],
    },
    Route {
        path: "/page/style.css",
        handlers: || get(page::style),
        operations: &[Operation {
            gives: "text/css",
            ..on("GET", "pageStyle", Permission::Nothing, "Get the status page's stylesheet")
        }],
    },
    Route {
        path: "/page/script.js",
        handlers: || get(page::script),
        operations: &[Operation {
            gives: "text/javascript",
            ..on(
                "GET",
                "pageScript",
                Permission::Nothing,
                "Get the script that keeps the status page up to date",
            )
        }],
    },
    Route {
        path: "/page/icon.svg",
        handlers: || get(page::icon),
        operations: &[Operation {
            gives: "image/svg+xml",
            ..on("GET", "pageIcon", Permission::Nothing, "Get the status page's icon")
        }],
    },
    Route {
        path: "/console",
        handlers: || get(console::shell),
        operations: &[Operation {
            gives: "text/html",
            ..on("GET", "console", Permission::Nothing, "Get the web console")
        }],
    },
    Route {
        path: "/console/",
        handlers: || get(console::shell),
        operations: &[Operation {
            gives: "text/html",
            ..on("GET", "consoleIndex", Permission::Nothing, "Get the web console")
        }],
    },
    Route {
        path: "/console/session",
        handlers: || get(console::session),
        operations: &[on(
            "GET",
            "consoleSession",
            Permission::ReadAll,
            "Get the caller's name, and which of the console's actions it may take",
        )
        .returns(of::<console::ConsoleSession>)],
    },
    Route {
        path: "/console/{*file}",
        handlers: || get(console::file),
        operations: &[Operation {
            gives: "text/javascript",
            ..on("GET", "consoleFile", Permission::Nothing, "Get one of the console's files")
        }],
    },
    Route {
        path: "/metrics",
        handlers: || get(metrics::metrics),
        operations: &[Operation {
            gives: "text/plain",
            ..on(
                "GET",
                "metrics",
                Permission::Host,
                "Get metrics in the Prometheus or OpenMetrics format; those of applications need a token",
            )
        }],
    },
    Route {
        path: "/livez",
        handlers: || get(health::livez),
        operations: &[Operation {
            gives: "text/plain",
            ..on(
                "GET",
                "livez",
                Permission::Nothing,
                "Liveness probe: whether this node is responsive, regardless of other nodes",
            )
        }],
    },
    Route {
        path: "/readyz",
        handlers: || get(health::readyz),
        operations: &[Operation {
            query: &[
                ("verbose", "List every check, not only the failing ones"),
                ("exclude", "Skip a check, such as `writes`"),
            ],
            gives: "text/plain",
            ..on(
                "GET",
                "readyz",
                Permission::Nothing,
                "Readiness probe: whether this node should receive requests",
            )
        }],
    },
];
