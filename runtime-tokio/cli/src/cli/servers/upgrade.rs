//! Upgrades the nodes of a context in turn.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quorate_control::protocol::Failure;
use quorate_core::apps::values::Name;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::binary::{Binary, Staged};
use super::cluster::Cluster;
use super::machine::{Machine, in_parallel, retry};
use crate::cli::output::note;
use crate::cli::remote::contexts::{Context, SERVER_DATA};

/// Time that a node gets to be healthy again, which includes catching up its replicas.
const RETURN_TIMEOUT: Duration = Duration::from_secs(600);
/// A file that exists while this command is upgrading a node. It has the node's [`Before`], so that a later run
/// restores the same.
const MARKER: &str = "/etc/quorate/upgrading";

/// Where `install.sh` keeps the binary of a running node.
const PREVIOUS: &str = "/usr/local/lib/quorate/previous";

/// The state to which a node and its cluster must return.
#[derive(Serialize, Deserialize)]
struct Before {
    /// Whether the node accepted applications. Otherwise its restriction is the administrator's.
    drains: bool,
    /// The applications that were ready, each with the number of its replicas that were in sync.
    ready: BTreeMap<String, usize>,
}

pub(super) async fn upgrade(
    name: &Name,
    context: &Context,
    binary: &Binary,
) -> Result<(), Failure> {
    let (cluster, mut machines) = Cluster::of_context(name, context)?;
    // A node that an earlier run has left down is a member too.
    machines.retain(|it| it.node().is_some_and(|node| cluster.has_seat(node)));
    let is_missing = |node: &&str| machines.iter().all(|it| it.node() != Some(node));
    if let Some(node) = cluster.unfound().into_iter().find(is_missing) {
        return Err(Failure::refused(format!(
            "no server of the context has the member {}: start or replace it, or add its server to the context \
             with `quorate setup`. No server was changed",
            cluster.describe(node)
        )));
    }
    let stage = |machine: &Machine| {
        if !machine.has("installed") {
            let why = "`quorate setup` has not installed its node: upgrade it as it was installed";
            return Err(Failure::refused(format!("{}: {why}", machine.ssh)));
        }
        note(&format!("{}: uploading Quorate", machine.ssh));
        binary.stage(machine).map(|staged| (machine.clone(), staged))
    };
    let unchanged = |it: Failure| Failure { message: format!("{it}. No server was changed"), ..it };
    let all: Result<Vec<_>, Failure> = in_parallel(&machines, stage).into_iter().collect();
    let mut all = all.map_err(unchanged)?;
    // The others may only be stopped once the node of an interrupted upgrade is back.
    all.sort_by_cached_key(|(machine, _)| !read_marker(machine).is_ok_and(|it| it.is_some()));
    for (machine, staged) in &all {
        upgrade_one(machine, staged, all.len() == 1).await.map_err(|it| Failure {
            message: format!(
                "{it}. The upgrade has stopped at {}: correct that, or choose another `--binary`, and run it again",
                machine.ssh
            ),
            ..it
        })?;
        note(&format!("{}: it runs {}", machine.ssh, staged.version));
    }
    Ok(())
}

fn read_marker(machine: &Machine) -> Result<Option<Before>, Failure> {
    let text = machine.ssh.run(r#"[ ! -e "$1" ] || cat "$1""#, &[MARKER], &mut io::empty())?;
    // Nothing is changed until it is whole.
    Ok(serde_json::from_str(&text).ok())
}

fn write_marker(machine: &Machine, node: &str, is_alone: bool) -> Result<Before, Failure> {
    let status = check_quorum(machine)?;
    let mut nodes = status["health"]["nodes"].as_array().into_iter().flatten();
    let drains = !is_alone && nodes.any(|it| it["node"] == node && it["restriction"].is_null());
    let before = Before { drains, ready: ready_apps(machine)? };
    let text = serde_json::to_string(&before).expect("it can be encoded");
    machine.ssh.run(r#"cat >"$1" && sync "$1""#, &[MARKER], &mut text.as_bytes())?;
    Ok(before)
}

async fn upgrade_one(machine: &Machine, staged: &Staged, is_alone: bool) -> Result<(), Failure> {
    let ssh = &machine.ssh;
    let marked = read_marker(machine)?;
    if staged.is_installed && marked.is_none() {
        return Ok(());
    }
    let node =
        machine.node().ok_or_else(|| Failure::failed(format!("{ssh}: its node cannot be read")))?;
    let before = marked.map_or_else(|| write_marker(machine, node, is_alone), Ok)?;
    // A node that an earlier run has left down has nothing to move.
    if before.drains && machine.is_running() {
        note(&format!("{ssh}: moving its applications away"));
        machine.quorate(&["node", "drain", node])?;
    }
    staged.install(machine, "", "").map_err(|it| Failure {
        message: format!(
            "{it}. Its node is down, and the binary that last ran is {PREVIOUS} there"
        ),
        ..it
    })?;
    note(&format!("{ssh}: waiting for its node and the applications"));
    retry(RETURN_TIMEOUT, || {
        check_quorum(machine)?;
        if before.drains {
            machine.quorate(&["node", "uncordon", node])?;
        }
        // The next server's writes depend on this one's replicas.
        let now = ready_apps(machine)?;
        match before.ready.iter().find(|(app, in_sync)| now.get(*app) < Some(in_sync)) {
            Some((app, _)) => Err(Failure::failed(format!(
                "`{app}` is not ready and in sync again: see `quorate app status {app}`"
            ))),
            None => Ok(()),
        }
    })
    .await?;
    ssh.run(r#"rm -f "$1""#, &[MARKER], &mut io::empty()).map(drop)
}

/// Returns a node's status if all voters are up, so that one may stop.
fn check_quorum(machine: &Machine) -> Result<Json, Failure> {
    let status = machine.quorate(&["--json", "status"])?;
    let quorum = &status["health"]["quorum"];
    if quorum["leader"].is_null() || quorum["up"] != quorum["voters"] {
        let message = format!("{}: not every server is up: see `quorate status`", machine.ssh);
        return Err(Failure::refused(message));
    }
    Ok(status)
}

/// Returns the applications that are ready, each with the fewest standbys that one of its databases has in sync.
fn ready_apps(machine: &Machine) -> Result<BTreeMap<String, usize>, Failure> {
    // Its exit code is also 1 for an application that is not ready.
    let script = r#"quorate --data "$1" --json app status || [ $? = 1 ]"#;
    let printed = machine.ssh.run(script, &[SERVER_DATA], &mut io::empty())?;
    let apps = printed.lines().filter_map(|it| serde_json::from_str::<Json>(it).ok());
    let in_sync = |database: &Json| {
        let copies = database["copies"].as_array().into_iter().flatten();
        copies.filter(|it| it["state"] == "in_sync").count()
    };
    let entry = |app: Json| {
        let fewest = app["databases"].as_array().into_iter().flatten().map(in_sync).min();
        Some((app["name"].as_str()?.to_owned(), fewest.unwrap_or(0)))
    };
    Ok(apps.filter(|it| it["state"] == "ready").filter_map(entry).collect())
}
