//! The routes of applications that have handlers of their own.
//!
//! Only an admin token may change anything here, or read a definition or a log: a definition runs commands on
//! the nodes, and both may contain secrets. Others are handed out for data, and must not grant that.

use quorate_control::operations::app::OwnerDoc;
use quorate_control::protocol::app::{DoneDoc, SaidDoc};
use quorate_control::protocol::backup::CreatedDoc;

use super::common::KEY;
use crate::operation::Permission::{Owner, ReadAll};
use crate::operation::{BYTES, EVENTS, Operation, get, post, put};
use crate::routing::erased;
use crate::schemas::{NewDefinition, list, of};
use crate::{apps, backups};

const LOGS: &[(&str, &str)] = &[
    ("lines", "Number of most recent lines; 200 by default"),
    ("node", "Read the output on this node: an id, id prefix or name"),
    ("service", "Only this service of a Compose stack"),
];
pub(super) const WITHOUT: (&str, &str) =
    ("without", "The paths whose data the definition may leave behind, separated by commas");

pub(super) const OPERATIONS: &[Operation] = &[
    put("/v1/apps/{name}", "applyApp", Owner)
        .summary("Create or update an application from its definition")
        .handler(|| erased(apps::apply))
        .query(&[WITHOUT])
        .accepts(of::<NewDefinition>)
        .example(r#"{ "run": ["/opt/shop/server"], "ready": "tcp:8080" }"#)
        .returns(of::<DoneDoc>)
        .cli(&["app apply"]),
    get("/v1/apps/{name}/logs", "appLogs", Owner)
        .summary("Get the last lines of an application's output")
        .handler(|| erased(apps::logs))
        .query(LOGS)
        .gives("text/plain")
        .returns(|it| list(of::<SaidDoc>(it)))
        .cli(&["app logs"]),
    get("/v1/apps/{name}/logs/watch", "followAppLogs", Owner)
        .summary("Stream an application's output, also across moves")
        .handler(|| erased(apps::follow_logs))
        .query(LOGS)
        .gives(EVENTS),
    post("/v1/apps/{name}/snapshots", "createSnapshot", Owner)
        .summary("Take a snapshot of an application now")
        .handler(|| erased(backups::snapshot))
        .returns(of::<CreatedDoc>)
        .cli(&["app snapshot create"]),
    get("/v1/apps/{name}/export", "exportDatabase", Owner)
        .summary("Download a database as an SQLite file")
        .handler(|| erased(backups::export))
        .query(&[
            ("database", "The database, if the application has several"),
            ("id", "A snapshot's id or number; the current state by default"),
        ])
        .gives(BYTES)
        .cli(&["app snapshot export"]),
    get("/v1/apps/{name}/owner", "owner", ReadAll)
        .summary("Get the node that owns a key of a ring, with its address and fencing token")
        .handler(|| erased(apps::owner))
        .query(KEY)
        .returns(of::<OwnerDoc>)
        .cli(&["app owner"]),
];
