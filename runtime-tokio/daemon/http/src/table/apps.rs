//! The routes of applications and of the nodes that run them.
//!
//! Only an admin token may change anything here, or read a definition or a log: a definition runs commands on
//! the nodes, and both may contain secrets. Others are handed out for data, and must not grant that.

use quorate_control::protocol::Request;
use quorate_control::protocol::app::{
    AppAnswer, AppDoc, AppRequest, NodeChange, NodeDoc, OwnerDoc,
};
use quorate_control::protocol::backup::{BackupAnswer, BackupRequest, CreatedDoc};
use quorate_control::protocol::cluster::{Answer, ClusterRequest};
use quorate_control::protocol::deploy::StackServiceRequest;
use quorate_core::apps::definition::window::Window;
use quorate_core::apps::values::{Label, Name};
use schemars::JsonSchema;
use serde::Deserialize;

use super::cluster::cluster;
use super::common::{KEY, TIMEOUT_MS};
use crate::operation::Permission::{Owner, ReadAll};
use crate::operation::{BYTES, EVENTS, Operation, delete, get, post, put};
use crate::problem::Problem;
use crate::routing::erased;
use crate::schemas::{NewDefinition, list, of};
use crate::{apps, backups};

const LOGS: &[(&str, &str)] = &[
    ("lines", "Number of most recent lines; 200 by default"),
    ("node", "Read the output on this node: an id, id prefix or name"),
    SERVICE,
];
const SERVICE: (&str, &str) = ("service", "Only this service of a Compose stack");
pub(super) const WITHOUT: (&str, &str) =
    ("without", "The paths whose data the definition may leave behind, separated by commas");

#[derive(Deserialize)]
struct ServiceQuery {
    service: Option<String>,
}

#[derive(Deserialize)]
struct StartQuery {
    #[serde(default)]
    force: bool,
}

/// Where to write a stack.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct StackExport {
    /// The absolute path of a directory on the node. It must not exist.
    to: String,
}

#[derive(serde::Deserialize)]
pub(super) struct DeployNumber {
    pub(super) number: Option<u64>,
}

pub(super) fn app(ask: AppRequest) -> Request {
    Request::App { timeout_ms: TIMEOUT_MS, ask: Box::new(ask) }
}

#[derive(Debug, Deserialize)]
struct MoveQuery {
    node: String,
}

/// A change to the labels of a node.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Labels {
    #[serde(default)]
    add: Vec<Label>,
    /// The keys of the labels to remove.
    #[serde(default)]
    remove: Vec<String>,
    /// The new capacity; 0 means unlimited.
    capacity: Option<u32>,
}

/// The maintenance window of a node.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Maintenance {
    /// Absent to remove it.
    window: Option<Window>,
}

/// A directory to copy into a volume.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct VolumeImport {
    /// Required if the application has several.
    volume: Option<Name>,
    /// An absolute path on the node. By default it is the volume's own.
    from: Option<String>,
    /// Whether the volume's present files may be deleted.
    #[serde(default)]
    overwrite: bool,
}

/// Files to copy out of a volume.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct VolumeExport {
    /// Required if the application has several. A stack's have their names from its Compose file.
    volume: Option<String>,
    /// The absolute path of the copy on the node. It must not exist.
    to: String,
    /// A file or directory in the volume. By default it is all of it.
    path: Option<String>,
    /// A past time, in milliseconds since the Unix epoch.
    at_ms: Option<u64>,
}

/// The state to which a database is restored: a time or a file.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Restore {
    database: Option<Name>,
    /// A Unix time in milliseconds.
    at_ms: Option<u64>,
    /// The absolute path of an SQLite file on the node.
    from: Option<String>,
}

pub(super) const OPERATIONS: &[Operation] = &[
    get("/v1/apps", "listApps", ReadAll)
        .summary("List all applications with their status")
        .lists(|_| Ok(app(AppRequest::Status { name: None })))
        .returns(of::<AppDoc>)
        .cli(&["app list"]),
    get("/v1/apps/{name}", "appStatus", ReadAll)
        .summary("Get an application's state, instances, database replicas and latest moves")
        .sends(|it| Ok(apps::request(AppRequest::Status { name: Some(it.segment()?) })))
        .returns(of::<AppDoc>)
        .cli(&["app status", "app check"]),
    put("/v1/apps/{name}", "applyApp", Owner)
        .summary("Create or update an application from its definition")
        .handler(|| erased(apps::apply))
        .query(&[WITHOUT])
        .accepts(of::<NewDefinition>)
        .example(r#"{ "run": ["/opt/shop/server"], "ready": "tcp:8080" }"#)
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app apply"]),
    delete("/v1/apps/{name}", "removeApp", Owner)
        .summary("Stop an application and delete its definition; its data remains")
        .sends(|it| Ok(apps::request(AppRequest::Remove { name: it.segment()? })))
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app remove"]),
    get("/v1/apps/{name}/definition", "showApp", Owner)
        .summary("Get an application's definition, in a form that `applyApp` accepts")
        .sends(|it| Ok(app(AppRequest::Show { name: it.segment()? })))
        .returns(|it| it.variant::<AppAnswer>("defined"))
        .cli(&["app show"]),
    get("/v1/apps/{name}/logs", "appLogs", Owner)
        .summary("Get the last lines of an application's output")
        .handler(|| erased(apps::logs))
        .query(LOGS)
        .gives("text/plain")
        .returns(|it| list(it.variant::<AppAnswer>("said")))
        .cli(&["app logs"]),
    get("/v1/apps/{name}/logs/watch", "followAppLogs", Owner)
        .summary("Stream an application's output, also across moves")
        .handler(|| erased(apps::follow_logs))
        .query(LOGS)
        .gives(EVENTS),
    get("/v1/apps/{name}/snapshots", "listSnapshots", Owner)
        .summary("List an application's snapshots")
        .sends(|it| {
            Ok(Request::Backup { ask: BackupRequest::ListSnapshots { app: it.segment()? } })
        })
        .returns(|it| it.variant::<BackupAnswer>("snapshots"))
        .cli(&["app snapshot list"]),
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
    post("/v1/apps/{name}/start", "startApp", Owner)
        .summary("Start a stopped application")
        .sends(|it| {
            Ok(app(AppRequest::Start {
                name: it.segment()?,
                force: it.query::<StartQuery>()?.force,
            }))
        })
        .query(&[("force", "`true`: accept restored data that may be outdated")])
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app start"]),
    post("/v1/apps/{name}/stop", "stopApp", Owner)
        .summary("Stop an application until it is started again")
        .sends(|it| Ok(app(AppRequest::Stop { name: it.segment()? })))
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app stop"]),
    post("/v1/apps/{name}/force-stop", "forceStop", Owner)
        .summary("End a stop that is in progress, without waiting for the program or its data")
        .sends(|it| Ok(app(AppRequest::ForceStop { name: Some(it.segment()?), node: None })))
        .returns(|it| it.variant::<AppAnswer>("done")),
    post("/v1/apps/{name}/restart", "restartApp", Owner)
        .summary("Restart an application")
        .sends(|it| {
            let name = it.segment()?;
            Ok(app(match it.query::<ServiceQuery>()?.service {
                Some(service) => {
                    AppRequest::Service { name, service, ask: StackServiceRequest::Restart }
                }
                None => AppRequest::Restart { name },
            }))
        })
        .query(&[SERVICE])
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app restart"]),
    post("/v1/apps/{name}/rollback", "rollBackApp", Owner)
        .summary("Return an application to the last other version that was ready")
        .sends(|it| {
            let name = it.segment()?;
            Ok(app(match it.query::<DeployNumber>()?.number {
                Some(number) => AppRequest::RollbackTo { name, number },
                None => AppRequest::Rollback { name },
            }))
        })
        .query(&[("number", "Return to the version of this deploy instead")])
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app rollback"]),
    post("/v1/apps/{name}/renew", "renewCertificates", Owner)
        .summary("Order an application's certificates again")
        .sends(|it| Ok(app(AppRequest::Renew { name: it.segment()? })))
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app renew"]),
    get("/v1/rebalance", "planRebalance", ReadAll)
        .summary("List the moves that `rebalance` would make")
        .sends(|_| Ok(app(AppRequest::Rebalance { dry_run: true })))
        .returns(|it| it.variant::<AppAnswer>("rebalanced")),
    post("/v1/rebalance", "rebalance", Owner)
        .summary("Move singletons to nodes with less load, one at a time")
        .sends(|_| Ok(app(AppRequest::Rebalance { dry_run: false })))
        .returns(|it| it.variant::<AppAnswer>("rebalanced"))
        .cli(&["app rebalance"]),
    post("/v1/apps/{name}/move", "moveApp", Owner)
        .summary("Request a move of an application to another node")
        .sends(|it| {
            let name = it.segment()?;
            let MoveQuery { node } = it.query()?;
            Ok(apps::request(AppRequest::Move { name, node }))
        })
        .query(&[("node", "The target node (required): an id, id prefix or name")])
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app move"]),
    get("/v1/apps/{name}/owner", "owner", ReadAll)
        .summary("Get the node that owns a key of a ring, with its address and fencing token")
        .handler(|| erased(apps::owner))
        .query(KEY)
        .returns(of::<OwnerDoc>)
        .cli(&["app owner"]),
    get("/v1/nodes", "listNodes", ReadAll)
        .summary("List the nodes that run applications")
        .lists(|_| Ok(app(AppRequest::Nodes)))
        .returns(of::<NodeDoc>)
        .cli(&["node list"]),
    post("/v1/nodes/{node}/cordon", "cordonNode", Owner)
        .summary("Stop scheduling new instances on a node")
        .sends(|it| Ok(app(AppRequest::Node { node: it.segment, change: NodeChange::Cordon })))
        .returns(of::<NodeDoc>)
        .cli(&["node cordon"]),
    post("/v1/nodes/{node}/uncordon", "uncordonNode", Owner)
        .summary("Resume scheduling on a drained or cordoned node")
        .sends(|it| Ok(app(AppRequest::Node { node: it.segment, change: NodeChange::Uncordon })))
        .returns(of::<NodeDoc>)
        .cli(&["node uncordon"]),
    post("/v1/nodes/{node}/drain", "drainNode", Owner)
        .summary("Move all instances off a node, and wait until they are ready elsewhere")
        .sends(|it| Ok(app(AppRequest::Node { node: it.segment, change: NodeChange::Drain })))
        .returns(of::<NodeDoc>)
        .cli(&["node drain"]),
    post("/v1/nodes/{node}/transfer-leader", "transferLeader", Owner)
        .summary("Make a voter the cluster's leader")
        .sends(|it| Ok(cluster(ClusterRequest::TransferLeader { to: Some(it.segment) })))
        .returns(|it| it.variant::<Answer>("transferred"))
        .cli(&["cluster transfer-leader"]),
    get("/v1/apps/{name}/placement", "explainApp", ReadAll)
        .summary("Get each node's score for an application")
        .lists(|it| Ok(app(AppRequest::Explain { name: it.segment()? })))
        .returns(|it| it.variant::<AppAnswer>("judged"))
        .cli(&["app explain"]),
    get("/v1/apps/{name}/usage", "appUsage", ReadAll)
        .summary("Get each instance's processor time and memory in the last ten minutes")
        .lists(|it| {
            let name = it.segment()?;
            Ok(app(match it.query::<ServiceQuery>()?.service {
                Some(service) => {
                    AppRequest::Service { name, service, ask: StackServiceRequest::Usage }
                }
                None => AppRequest::Usage { name },
            }))
        })
        .query(&[SERVICE])
        .returns(|it| it.variant::<AppAnswer>("usage"))
        .cli(&["app usage"]),
    post("/v1/apps/{name}/restore", "restoreApp", Owner)
        .summary("Restore a database; unless confirmed, fail with a preview")
        .sends(|it| {
            let Restore { database, at_ms, from } = it.body()?;
            if at_ms.is_some() == from.is_some() {
                return Err(Problem::usage("give either `at_ms` or `from`"));
            }
            Ok(app(AppRequest::Restore { name: it.segment()?, database, at_ms, from, yes: it.yes }))
        })
        .confirmed()
        .accepts(of::<Restore>)
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app restore"]),
    post("/v1/apps/{name}/volume/import", "importVolume", Owner)
        .summary("Copy a directory on the node into a volume of a stopped application")
        .sends(|it| {
            let VolumeImport { volume, from, overwrite } = it.body()?;
            Ok(app(AppRequest::ImportVolume { name: it.segment()?, volume, from, overwrite }))
        })
        .accepts(of::<VolumeImport>)
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app volume import"]),
    post("/v1/apps/{name}/volume/export", "exportVolume", Owner)
        .summary("Copy files out of a volume, or out of a past state of it, to the node")
        .sends(|it| {
            let VolumeExport { volume, to, path, at_ms } = it.body()?;
            Ok(app(AppRequest::ExportVolume { name: it.segment()?, volume, to, path, at_ms }))
        })
        .accepts(of::<VolumeExport>)
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app volume export"]),
    post("/v1/apps/{name}/stack/export", "exportStack", Owner)
        .summary("Write a Compose stack and its data to a directory on the node, for plain Compose")
        .sends(|it| {
            let StackExport { to } = it.body()?;
            Ok(app(AppRequest::ExportStack { name: it.segment()?, to }))
        })
        .accepts(of::<StackExport>)
        .returns(|it| it.variant::<AppAnswer>("done"))
        .cli(&["app export"]),
    post("/v1/nodes/{node}/labels", "labelNode", Owner)
        .summary("Change a node's labels and capacity")
        .sends(|it| {
            let Labels { add, remove, capacity } = it.body()?;
            Ok(app(AppRequest::Node {
                node: it.segment,
                change: NodeChange::Label { add, remove, capacity },
            }))
        })
        .accepts(of::<Labels>)
        .returns(of::<NodeDoc>)
        .cli(&["node label"]),
    put("/v1/nodes/{node}/window", "setNodeWindow", Owner)
        .summary("Set or remove a node's maintenance window")
        .sends(|it| {
            let Maintenance { window } = it.body()?;
            Ok(app(AppRequest::Node { node: it.segment, change: NodeChange::Window { window } }))
        })
        .accepts(of::<Maintenance>)
        .returns(of::<NodeDoc>)
        .cli(&["node window"]),
];
