//! Upgrades the nodes of a context in turn.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use quorate_control::protocol::Failure;
use serde_json::Value as Json;

use super::binary::{Binary, Staged};
use super::machine::{Machine, in_parallel, retry};
use crate::cli::output::note;
use crate::cli::remote::contexts::Context;

/// Time that a node gets to be healthy again, which includes catching up its replicas.
const RETURN_TIMEOUT: Duration = Duration::from_secs(600);
/// A file that exists while this command has a node drained. Without it, a drain is the administrator's.
const MARKER: &str = "/etc/quorate/upgrading";

pub(super) async fn upgrade(context: &Context, binary: &Binary) -> Result<(), Failure> {
    let stage = |server: &crate::cli::remote::contexts::Server| {
        let machine = Machine::probe(&server.ssh)?;
        if !machine.has("installed") {
            let why = "`quorate setup` has not installed its node: upgrade it as it was installed";
            return Err(Failure::refused(format!("{}: {why}", machine.ssh)));
        }
        note(&format!("{}: uploading Quorate", machine.ssh));
        binary.stage(&machine).map(|staged| (machine, staged))
    };
    let unchanged = |it: Failure| Failure { message: format!("{it}. No server was changed"), ..it };
    let all: Result<Vec<_>, Failure> = in_parallel(&context.servers, stage).into_iter().collect();
    let mut all = all.map_err(unchanged)?;
    // The others may only be stopped once the node of an interrupted upgrade is back.
    all.sort_by_cached_key(|(machine, _)| !is_marked(machine));
    for (machine, staged) in &all {
        upgrade_one(machine, staged, all.len() == 1).await.map_err(|it| Failure {
            message: format!(
                "{it}. The upgrade has stopped at {}: run it again to continue",
                machine.ssh
            ),
            ..it
        })?;
        note(&format!("{}: it runs {}", machine.ssh, staged.version));
    }
    Ok(())
}

fn on_marker(machine: &Machine, script: &str) -> Result<String, Failure> {
    machine.ssh.run(script, &[MARKER], &mut io::empty())
}

fn is_marked(machine: &Machine) -> bool {
    on_marker(machine, r#"[ -e "$1" ]"#).is_ok()
}

async fn upgrade_one(machine: &Machine, staged: &Staged, is_alone: bool) -> Result<(), Failure> {
    let ssh = &machine.ssh;
    let is_resumed = is_marked(machine);
    if staged.is_installed && !is_resumed {
        return Ok(());
    }
    let node =
        machine.node().ok_or_else(|| Failure::failed(format!("{ssh}: its node cannot be read")))?;
    let mut ready = BTreeSet::new();
    let mut drains = is_resumed && !is_alone;
    if !is_resumed {
        let health = &check_quorum(machine)?["health"];
        ready = ready_apps(health);
        let mut nodes = health["nodes"].as_array().into_iter().flatten();
        drains = !is_alone && nodes.any(|it| it["node"] == node && it["restriction"].is_null());
        on_marker(machine, r#": >"$1""#)?;
        if drains {
            note(&format!("{ssh}: moving its applications away"));
            machine.quorate(&["node", "drain", node])?;
        }
    }
    staged.install(machine, "", "")?;
    retry(RETURN_TIMEOUT, || {
        let status = check_quorum(machine)?;
        if drains {
            machine.quorate(&["node", "uncordon", node])?;
        }
        match ready.difference(&ready_apps(&status["health"])).next() {
            Some(app) => Err(Failure::failed(format!(
                "`{app}` is not ready again: see `quorate app status {app}`"
            ))),
            None => Ok(()),
        }
    })
    .await?;
    on_marker(machine, r#"rm -f "$1""#).map(drop)
}

/// Returns a node's status if all voters are up, so that one may stop.
fn check_quorum(machine: &Machine) -> Result<Json, Failure> {
    let status = machine.quorate(&["--json", "status"])?;
    let quorum = &status["health"]["quorum"];
    if quorum["leader"].is_null() || quorum["up"] != quorum["voters"] {
        let message = format!("{}: not every voter is up: see `quorate status`", machine.ssh);
        return Err(Failure::refused(message));
    }
    Ok(status)
}

fn ready_apps(health: &Json) -> BTreeSet<String> {
    let ready = health["apps"].as_array().into_iter().flatten().filter(|it| it["state"] == "ready");
    ready.filter_map(|it| Some(it["name"].as_str()?.to_owned())).collect()
}
