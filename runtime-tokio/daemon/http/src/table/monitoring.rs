//! The routes of the console, the metrics and the health probes.

use super::common::LIST_QUERY;
use crate::operation::Permission::{Host, Nothing, ReadAll};
use crate::operation::{Operation, get, post};
use crate::routing::erased;
use crate::schemas::of;
use crate::{console, health, metrics};

const PAGE_QUERY: &[(&str, &str)] = LIST_QUERY.split_at(4).0;
const PROBE_FAILED: (&str, &str) = ("503", "The probe has failed");

pub(super) const OPERATIONS: &[Operation] = &[
    get("/", "page", Nothing)
        .summary("Get the web console")
        .handler(|| erased(console::shell))
        .query(PAGE_QUERY)
        .gives("text/html"),
    get("/console", "console", Nothing)
        .summary("Get the web console")
        .handler(|| erased(console::shell))
        .gives("text/html"),
    get("/console/", "consoleIndex", Nothing)
        .summary("Get the web console")
        .handler(|| erased(console::shell))
        .gives("text/html"),
    post("/console/sign-in", "consoleSignIn", Nothing)
        .summary("Exchange the code of a sign-in link, sent as a bearer token, for a token")
        .handler(|| erased(console::sign_in))
        .returns(of::<console::ConsoleToken>),
    get("/console/session", "consoleSession", ReadAll)
        .summary("Get the caller's name, and which of the console's actions it may take")
        .handler(|| erased(console::session))
        .returns(of::<console::ConsoleSession>),
    get("/console/status", "consoleStatus", ReadAll)
        .summary("Get the data of the console's status view, which needs no quorum")
        .handler(|| erased(console::status::read))
        .returns(of::<console::status::ConsoleStatus>),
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
