//! Compares what a node reports with what it does.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use crate::plan::{HOSTS, Host, is_same_zone};
use crate::report::{Property, fail, require, say};
use crate::world::World;
use crate::{http, stores};

/// Time that a node has to notice a fault. Its idle timeout is 20 seconds.
const DETECTION_TIME: Duration = Duration::from_secs(25);
const TRANSIENT: Duration = Duration::from_secs(5);

/// Returns whether `/readyz` answers with 200.
pub async fn is_ready(host: Host) -> bool {
    http::request(host, "GET /readyz", &[]).await.status == 200
}

#[derive(Debug, PartialEq, Eq)]
struct Claims {
    is_ready: bool,
    /// Whether `doctor` finds no failure, and does not warn of refused writes.
    is_well: bool,
    is_writable: bool,
    is_in_cluster: bool,
    /// Whether `app status` calls `shop` ready, and whether it runs in this zone.
    shop: (bool, bool, u64),
}

async fn claims(world: &World, host: Host) -> Claims {
    let cluster = world.look(host, "cluster status --json").await.document();
    let shop = world.look(host, "app status shop --json").await.document();
    let shop = {
        let programs = world.shop.borrow();
        (
            shop["state"] == "ready",
            programs.running.keys().any(|other| is_same_zone(host, *other)),
            programs.starts,
        )
    };
    let doctor = world.look(host, "doctor --json").await;
    let warns_of_writes = |check: &serde_json::Value| {
        check["warning"] == true && (check["check"] == "writes" || check["check"] == "stores")
    };
    Claims {
        is_ready: is_ready(host).await,
        is_well: doctor.is_ok() && !doctor.documents().iter().any(warns_of_writes),
        is_writable: world.look(host, "status --json").await.document()["writable"] == true,
        is_in_cluster: cluster["cluster"].is_string() && cluster["role"] != "outside",
        shop,
    }
}

/// Waits until the node has had time to notice the faults, and checks its reports.
pub async fn perform(world: &World, host: Host) {
    if world.node(host).is_some() && !world.machines.borrow()[host].is_paused {
        say(format_args!(
            "{}$ sleep {}; quorate doctor; curl localhost:4480/readyz",
            HOSTS[host],
            DETECTION_TIME.as_secs()
        ));
        sleep(DETECTION_TIME).await;
        check(world, host).await;
    }
}

/// Tries to write. A report that is the same before and after must match the result.
pub async fn check(world: &World, host: Host) {
    // A ready node may refuse writes for a moment, such as while it joins a new store.
    if contradiction(world, host).await.is_some() {
        sleep(TRANSIENT).await;
        contradiction(world, host).await.into_iter().for_each(|why| fail(Property::Truth, why));
    }
}

/// Scrapes a healthy node. Prometheus discards a sample whose series occurs twice.
pub async fn check_metrics(world: &World, host: Host) {
    let Ok(token) = http::log_in(world, host).await else { return };
    let response = http::request(host, "GET /metrics", &[&token]).await;
    require!(Truth, response.is_ok(), "a healthy node must serve its metrics: {response:?}");
    let samples = response.body.lines().filter(|line| !line.starts_with('#'));
    let mut seen = BTreeSet::new();
    for (series, _) in samples.filter_map(|line| line.rsplit_once(' ')) {
        require!(Truth, seen.insert(series), "the metrics must have {series} only once");
    }
}

async fn contradiction(world: &World, host: Host) -> Option<String> {
    let (before, name) = (claims(world, host).await, HOSTS[host]);
    let main = world.look(host, "put probe 1").await;
    let mut failures = Vec::from_iter((!main.is_ok()).then(|| main.stderr.clone()));
    for store in stores::names(world).iter().filter(|store| *store != "main") {
        let put = world.look(host, &format!("--store {store} put probe 1")).await;
        failures.extend((!put.is_ok() && put.code != 3).then_some(put.stderr));
    }
    if before.is_in_cluster {
        let put = world.look(host, "reg put probe 1").await;
        failures.extend((!put.is_ok()).then_some(put.stderr));
    }
    if claims(world, host).await != before {
        return None;
    }
    match failures.first().map(|why| why.trim()) {
        // Readiness ignores a store that the node is still joining, which every new store would affect.
        Some(why) if before.is_ready && !why.contains("not a member of the store yet") => {
            Some(format!("{name} is ready, but: {why}"))
        }
        Some(why) if before.is_well => Some(format!("`doctor` passes on {name}, but: {why}")),
        _ if before.is_writable != main.is_ok() => {
            Some(format!("`status` on {name} says writable: {}; {main:?}", before.is_writable))
        }
        _ if before.shop.0 && !before.shop.1 => {
            Some(format!("`app status` on {name} says ready, but shop does not run"))
        }
        _ => None,
    }
}
