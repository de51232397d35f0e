//! The routes of the console, the status page, the metrics and the health probes.

use super::common::LIST_QUERY;
use crate::operation::Permission::{Host, Nothing, ReadAll, Whoever};
use crate::operation::{Operation, get};
use crate::routing::erased;
use crate::schemas::of;
use crate::{console, health, metrics, page};

const PAGE_QUERY: &[(&str, &str)] = LIST_QUERY.split_at(4).0;
const PROBE_FAILED: (&str, &str) = ("503", "The probe has failed");

pub(super) const OPERATIONS: &[Operation] = &[
    get("/", "page", Whoever)
        .summary("Get the status page, or a sign-in form if the caller may not read the node")
        .handler(|| erased(page::full_page))
        .query(PAGE_QUERY)
        .gives("text/html"),
    get("/page/now", "pageNow", ReadAll)
        .summary("Get the status page's content only, for refreshing it")
        .handler(|| erased(page::now))
        .query(PAGE_QUERY)
        .gives("text/html"),
    get("/page/style.css", "pageStyle", Nothing)
        .summary("Get the status page's stylesheet")
        .handler(|| erased(page::style))
        .gives("text/css"),
    get("/page/script.js", "pageScript", Nothing)
        .summary("Get the script that keeps the status page up to date")
        .handler(|| erased(page::script))
        .gives("text/javascript"),
    get("/page/icon.svg", "pageIcon", Nothing)
        .summary("Get the status page's icon")
        .handler(|| erased(page::icon))
        .gives("image/svg+xml"),
    get("/console", "console", Nothing)
        .summary("Get the web console")
        .handler(|| erased(console::shell))
        .gives("text/html"),
    get("/console/", "consoleIndex", Nothing)
        .summary("Get the web console")
        .handler(|| erased(console::shell))
        .gives("text/html"),
    get("/console/session", "consoleSession", ReadAll)
        .summary("Get the caller's name, and which of the console's actions it may take")
        .handler(|| erased(console::session))
        .returns(of::<console::ConsoleSession>),
    get("/console/{*file}", "consoleFile", Nothing)
        .summary("Get one of the console's files")
        .handler(|| erased(console::file))
        .gives("text/javascript"),
    get("/metrics", "metrics", Host)
        .summary(
            "Get metrics in the Prometheus or OpenMetrics format; those of applications need a \
             token",
        )
        .handler(|| erased(metrics::metrics))
        .gives("text/plain"),
    get("/livez", "livez", Nothing)
        .summary("Liveness probe: whether this node is responsive, regardless of other nodes")
        .handler(|| erased(health::livez))
        .gives("text/plain")
        .statuses(&[PROBE_FAILED]),
    get("/readyz", "readyz", Nothing)
        .summary("Readiness probe: whether this node should receive requests")
        .handler(|| erased(health::readyz))
        .query(&[
            ("verbose", "List every check, not only the failing ones"),
            ("exclude", "Skip a check, such as `writes`"),
        ])
        .gives("text/plain")
        .statuses(&[PROBE_FAILED]),
];
