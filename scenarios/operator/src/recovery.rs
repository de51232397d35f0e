//! Ends the faults, takes back the operator's mistakes, and follows the printed advice until the
//! system is healthy. Then checks that nothing was lost.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::apps::{apply_correct, follow, new_archive, new_database};
use crate::cluster::role;
use crate::disks::{FOUNDER, give_token};
use crate::ledger::Contents;
use crate::plan::{CLUSTER, Fault, HOSTS, Host, REMOTE, is_same_zone};
use crate::report::{Property, fail, require, say};
use crate::world::{Notes, World, eventually};
use crate::{confinement, deploys, events, ingress, inspect, mirror, services, stores};

const RECOVERY_TIME: Duration = Duration::from_secs(300);
/// Time within which healthy nodes must agree on their stores.
const REPLICATION_TIME: Duration = Duration::from_secs(60);
/// The operator gives the system this long to heal itself before resorting to a destructive remedy.
const LAST_RESORT: Duration = Duration::from_secs(40);

pub async fn perform(world: &World) {
    say("# the faults end");
    world.inject(FOUNDER, Fault::Heal);
    heal(world).await;
    verify(world).await;
    if let Some(owner) = world.features.mirror {
        mirror::connect(world, owner).await;
        mirror::verify(world, owner).await;
    }
    world.notes.replace_with(|notes| Notes {
        commands: notes.commands,
        faults_before: world.faults(),
        ..Notes::default()
    });
    world.machines.borrow_mut().iter_mut().for_each(|machine| machine.is_empty = false);
    say("# the system is healthy");
}

/// Applies remedies until no problem is left.
async fn heal(world: &World) {
    let (start, mut pause) = (Instant::now(), Duration::from_millis(500));
    loop {
        for host in CLUSTER {
            if world.needs_token(host)
                && let Some((member, _)) = leader(world).await
            {
                give_token(world, member, host).await;
            }
        }
        world.hosts.iter().for_each(|host| world.start(*host));
        sleep(pause).await;
        pause = (pause * 2).min(Duration::from_secs(8));
        let mut problems = Vec::new();
        for host in &world.hosts {
            problems.extend(consult_doctor(world, *host, start.elapsed() > LAST_RESORT).await);
        }
        problems.extend(restore_members(world).await);
        if world.has_shop {
            problems.extend(restore_shop(world, start.elapsed() > LAST_RESORT).await);
        }
        if problems.is_empty() {
            return;
        }
        if start.elapsed() > RECOVERY_TIME {
            problems.iter().for_each(|problem| say(format_args!("# {problem}")));
            fail(Property::Recovery, &problems[0]);
        }
    }
}

/// Returns the host that leads the cluster. A removed host may have founded a smaller one.
async fn leader(world: &World) -> Option<(Host, Value)> {
    let mut leaders = Vec::new();
    for host in CLUSTER {
        let status = world.look(host, "cluster status --json").await.document();
        if status["role"] == "leader" {
            leaders.push((host, status));
        }
    }
    leaders.into_iter().rev().max_by_key(|(_, status)| status["members"].as_array().map(Vec::len))
}

/// Runs `doctor`, and the commands that its findings name. Returns the failed checks.
async fn consult_doctor(world: &World, host: Host, is_last_resort: bool) -> Vec<String> {
    let output = world.look(host, "doctor --json").await;
    let mut problems = Vec::new();
    for check in
        output.documents().iter().filter(|check| check["ok"] == false || check["warning"] == true)
    {
        let finding = check["finding"].as_str().unwrap_or_default();
        if check["ok"] == false || check["check"] == "stores" || check["check"] == "removals" {
            problems.push(format!("`doctor` on {}: {}: {finding}", HOSTS[host], check["check"]));
        }
        follow_advice(world, host, finding, is_last_resort).await;
    }
    if problems.is_empty() && !output.is_ok() {
        problems.push(format!("`doctor` on {}: {}", HOSTS[host], output.stderr.trim()));
    }
    if problems.is_empty() && !inspect::is_ready(host).await {
        problems.push(format!("{} is not ready, although `doctor` passes", HOSTS[host]));
    }
    problems
}

/// Returns the word that follows each occurrence of `command` in a finding.
fn arguments_of<'a>(finding: &'a str, command: &str) -> Vec<&'a str> {
    let word = |rest: &'a str| rest.trim_start().split([' ', '`', ',', ')']).next();
    finding
        .split(&format!("quorate {command}"))
        .skip(1)
        .filter_map(word)
        .filter(|word| !word.is_empty() && *word != "NAME")
        .collect()
}

/// Runs the commands that a finding names, if their conditions are met.
async fn follow_advice(world: &World, host: Host, finding: &str, is_last_resort: bool) {
    for command in ["cluster remove", "cluster add"] {
        for id in arguments_of(finding, command) {
            if let Some((leader, _)) = leader(world).await {
                world.run(leader, &format!("{command} {id}")).await;
            }
        }
    }
    let has_lost_nodes = !world.notes.borrow().lost_nodes.is_empty();
    // Only the founder can remove a lost member, whose confirmation its write fence awaits.
    if finding.contains("no other node can remove, run `quorate doctor")
        && host == FOUNDER
        && has_lost_nodes
        && world.run(host, "sync").await.is_ok()
    {
        world.run(host, "doctor --trust-disk").await;
    }
    // `mirror use` admits a mirror even if that then refuses the store.
    if finding.contains("writes wait for the mirror")
        && is_last_resort
        && world.look(REMOTE, "mirror list --json").await.documents().is_empty()
        && world.run(FOUNDER, "sync").await.is_ok()
    {
        let remedy = if host == FOUNDER { "doctor --trust-disk" } else { "remove @b1" };
        world.run(FOUNDER, remedy).await;
    }
    for store in arguments_of(finding, "--store").into_iter().filter(|_| is_last_resort) {
        if is_lost(world, host, store).await {
            world.run(host, &format!("--store {store} doctor --trust-disk")).await;
        }
    }
    for store in arguments_of(finding, "store archive").into_iter().filter(|_| is_last_resort) {
        if is_lost(world, host, store).await {
            world.stores.borrow_mut().remove(store);
            world.run(host, &format!("store archive {store}")).await;
        }
    }
    // Takes back an `invite` that was typed on the wrong host.
    if let Some((_, invited)) = finding.split_once("unreachable: ").filter(|_| host == REMOTE) {
        world.run(host, &format!("remove {}", &invited[..10])).await;
    }
    if finding.contains("other: ") {
        world.run(host, "app remove other").await;
    }
    // Takes back a pool of two that was applied to the zone of one host.
    if host == REMOTE && finding.contains("web: there are fewer eligible nodes") {
        world.run(host, "app remove web").await;
    }
    if finding.contains("quorate mirror trust`") {
        world.run(REMOTE, &format!("mirror trust @{}", HOSTS[host])).await;
        world.run(host, "mirror renew").await;
    }
    if finding.contains("more members report the removal") && is_last_resort {
        mirror::dismiss_lost_owners(world, world.features.mirror.unwrap_or(FOUNDER)).await;
    }
    if finding.contains("quorate secret set") {
        deploys::set_secret(world, host).await;
    }
    if finding.contains("If it is lost, write or delete") {
        delete_lost_blobs(world, host).await;
    }
    if finding.contains("delete .quorate/incomplete") {
        accept_half_restored_stores(world, host).await;
    }
    let last_restore = world.notes.borrow().last_restore.clone();
    if let Some((host, line)) = last_restore.filter(|_| finding.contains("backup restore")) {
        let refusal = world.run(host, &line).await.stderr;
        let is_named = |other: &&Host| refusal.contains(&format!("command on {}", HOSTS[**other]));
        if let Some(other) = world.hosts.iter().find(is_named) {
            world.run(*other, &line).await;
        }
    }
}

/// The operator repeats only its last restore, so it accepts what earlier ones have left.
async fn accept_half_restored_stores(world: &World, host: Host) {
    for store in world.look(host, "store list --json").await.documents() {
        let store = store["name"].as_str().unwrap_or_default();
        if world.look(host, &format!("--store {store} get .quorate/incomplete")).await.is_ok() {
            world.run(host, &format!("--store {store} delete .quorate/incomplete")).await;
        }
    }
}

/// Returns whether no other host has a store.
async fn is_lost(world: &World, host: Host, store: &str) -> bool {
    for other in CLUSTER.into_iter().filter(|other| *other != host) {
        if world.look(other, &format!("--store {store} status --json")).await.document()["entries"]
            != 0
        {
            return false;
        }
    }
    true
}

/// Deletes the keys that `doctor` names, if their blobs were on a disk that is lost.
async fn delete_lost_blobs(world: &World, host: Host) {
    for store in world.look(host, "store list --json").await.documents() {
        let store = store["name"].as_str().unwrap_or_default();
        let report = world.look(host, &format!("--store {store} doctor")).await.stdout;
        let finding = report.lines().find(|line| line.contains("long values")).unwrap_or_default();
        for key in finding.split('`').filter(|key| key.starts_with(stores::PREFIX)) {
            let is_lost =
                world.stores.borrow().get(store).is_none_or(|ledger| !ledger.has_content(key));
            if is_lost && world.run(host, &format!("--store {store} delete {key}")).await.is_ok() {
                world
                    .stores
                    .borrow_mut()
                    .get_mut(store)
                    .into_iter()
                    .for_each(|ledger| ledger.forget(key));
            }
        }
    }
}

/// "Adding and replacing nodes": removes the lost nodes, and makes every host a voter.
async fn restore_members(world: &World) -> Vec<String> {
    let Some((leader, status)) = leader(world).await else {
        return vec!["there is no leader".to_owned()];
    };
    let mut problems = Vec::new();
    let lost_nodes = world.notes.borrow().lost_nodes.clone();
    for id in lost_nodes {
        if role(&status, &id).is_some() {
            world.run(leader, &format!("cluster remove {id}")).await;
        }
        // The removal discards the node's writes that the remover does not have.
        if world.run(FOUNDER, "sync --wait 5").await.is_ok()
            && world.run(FOUNDER, &format!("remove {id}")).await.is_ok()
        {
            world.notes.borrow_mut().lost_nodes.remove(&id);
        }
        problems.push(format!("the lost node {id} is still a member"));
    }
    for host in CLUSTER {
        let command = match role(&status, &world.id(host)) {
            Some("voter") => continue,
            Some(_) => "promote",
            None => "add",
        };
        let output = world.run(leader, &format!("cluster {command} @{}", HOSTS[host])).await;
        // Takes back a `cluster init` on a node that had been removed.
        if output.stderr.contains("quorate cluster dissolve") {
            world.run(host, "cluster dissolve").await;
        }
        problems.push(format!("{} is not a voter: {}", HOSTS[host], output.stderr.trim()));
    }
    problems
}

/// Takes back the mistakes on `shop`, and applies the remedies of the guides.
async fn restore_shop(world: &World, is_last_resort: bool) -> Vec<String> {
    let cluster = leader(world).await.map_or(FOUNDER, |(host, _)| host);
    for node in world.look(cluster, "node list --json").await.documents() {
        if node["cordoned"] == true || node["draining"] == true {
            world
                .run(
                    cluster,
                    &format!("node uncordon {}", node["node"].as_str().unwrap_or_default()),
                )
                .await;
        }
    }
    let (primary, problem) = match world.has_remote() {
        true => restore_zones(world, cluster, is_last_resort).await,
        false => (Some(cluster), None),
    };
    let Some(primary) = primary else { return Vec::from_iter(problem) };
    let output = world.look(primary, "app status shop --json").await;
    let (status, is_excused) = (output.document(), world.shop.borrow().is_excused);
    let advice = format!("{} {} {}", status["why"], status["help"], output.stderr.trim());
    let is_wrong =
        has_wrong_definition(world, primary).await || world.notes.borrow().may_lack_artifact;
    if advice.contains("quorate secret set") || (output.code == 3 && world.features.deploys) {
        deploys::set_secret(world, primary).await;
    }
    if output.code == 3 || is_wrong || advice.contains("apply the definition file again") {
        let applied = apply_correct(world, primary).await;
        world.notes.borrow_mut().may_lack_artifact &= !applied.is_ok();
        if applied.stderr.contains("quorate secret set") {
            deploys::set_secret(world, primary).await;
        }
    } else if status["state"] == "stopped" || status["state"] == "failed" {
        world.run(primary, "app start shop --force").await;
    } else if (advice.contains("put the file back") || advice.contains("from the previous path"))
        && std::mem::take(&mut world.shop.borrow_mut().has_moved)
    {
        world
            .hosts
            .iter()
            .filter(|host| is_same_zone(**host, primary))
            .for_each(|host| put_file_back(*host));
    } else if advice.contains("app restore") && is_excused && is_last_resort {
        start_over(world, primary, &advice).await;
    }
    let databases = status["databases"].as_array().into_iter().flatten();
    let mut replicas = databases.filter_map(|it| it["copies"].as_array()).flatten();
    let is_healthy = !is_wrong
        && status["state"] == "ready"
        && replicas.all(|replica| replica["state"] != "behind");
    problem
        .into_iter()
        .chain((!is_healthy).then(|| format!("shop is {}: {advice}", status["state"])))
        .collect()
}

/// Replaces a lost database with an empty one, on a host of the zone that has the other.
async fn start_over(world: &World, zone: Host, advice: &str) {
    let is_archive =
        advice.contains("--database file-archive") && world.shop.borrow().uploads.may_be_lost;
    let others = world.hosts.iter().filter(|host| **host != zone && is_same_zone(**host, zone));
    for host in [&zone].into_iter().chain(others.filter(|_| world.features.uploads)) {
        let (line, origin) = if is_archive { (new_archive(), None) } else { new_database(world) };
        let is_restored = world.run(*host, &line).await.is_ok();
        world.notes.borrow_mut().origin = origin.filter(|_| is_restored);
        if is_restored {
            return;
        }
    }
}

/// Renames the database that the program has used under the mistyped path.
fn put_file_back(host: Host) {
    let path =
        |file: &str, suffix: &str| format!("{}/apps/shop/files/{file}.db{suffix}", HOSTS[host]);
    say(format_args!("{}$ mv mian.db main.db", HOSTS[host]));
    for suffix in ["", "-wal", "-shm"] {
        let _ = std::fs::remove_file(path("main", suffix));
        let _ = std::fs::rename(path("mian", suffix), path("main", suffix));
    }
}

async fn has_wrong_definition(world: &World, host: Host) -> bool {
    let shown = world.look(host, "app show shop").await.stdout;
    shown.contains("shpo")
        || shown.contains("mian.db")
        || (host == REMOTE && shown.contains("copies = 2"))
}

/// Makes one zone the primary and the other its standby. Returns a host of the primary zone.
async fn restore_zones(
    world: &World,
    cluster: Host,
    is_last_resort: bool,
) -> (Option<Host>, Option<String>) {
    let mut zones = Vec::new();
    for host in [cluster, REMOTE] {
        let has_shop = match world.look(host, "app show shop").await.code {
            0 => true,
            3 => false,
            _ => return (None, Some(format!("the zone of {} does not answer", HOSTS[host]))),
        };
        let status = world.look(host, "zone status shop --json").await.document();
        zones.push((
            host,
            has_shop && (status.is_null() || status["state"] == "owns"),
            has_shop,
            status,
        ));
    }
    let problem = Some(format!("the zones are {} and {}", zones[0].3, zones[1].3));
    let last_writer = world.shop.borrow().last_writer;
    zones.sort_by_key(|(host, is_primary, ..)| (!is_primary, !is_same_zone(*host, last_writer)));
    let [(primary, is_primary, _, _), (standby, _, has_shop, status)] = &zones[..] else {
        unreachable!("two zones")
    };
    if !is_primary {
        if is_last_resort || !has_shop {
            // "After `zone part` or `app remove` in the primary zone".
            world.run(*primary, "app remove shop").await;
            apply_correct(world, *primary).await;
        }
        return (None, problem);
    }
    let is_current = status["copies"]
        .as_array()
        .is_some_and(|copies| copies.iter().any(|copy| copy["current"] == true));
    let is_unlinked =
        status["warning"].as_str().is_some_and(|warning| warning.contains("quorate app remove"));
    if status["state"] == "follows" && has_wrong_definition(world, *standby).await {
        apply_correct(world, *standby).await;
    } else if status["state"] == "follows" && is_current && status["warning"].is_null() {
        return (Some(*primary), None);
    } else if !has_shop || is_unlinked || (status.is_null() && is_last_resort) {
        if *has_shop {
            world.run(*standby, "app remove shop").await;
        }
        follow(world, *primary, *standby).await;
    }
    (Some(*primary), problem)
}

/// Checks that every host has every acknowledged write, and works as it reports.
async fn verify(world: &World) {
    for store in stores::names(world) {
        verify_store(world, &store).await;
    }
    for host in CLUSTER {
        let found = stores::list_registry(world, host, "--timeout 10s").await;
        let found = found.unwrap_or_else(|| {
            fail(
                Property::Truth,
                format!("{} is healthy, but cannot read the registry", HOSTS[host]),
            )
        });
        world.registry.borrow().check(&found, &format!("the registry on {}", HOSTS[host]));
        world.registry.borrow_mut().reset(&found);
        inspect::check(world, host).await;
    }
    if world.has_shop {
        let commits = world.shop.borrow().commits;
        let commits = async || {
            world.shop.borrow().commits > commits && world.shop.borrow().running.len() == 1
        };
        require!(
            Truth,
            eventually(REPLICATION_TIME, commits).await,
            "shop is ready, but does not commit"
        );
        let (mut shop, origin) = (world.shop.borrow_mut(), world.notes.borrow().origin);
        let found = shop.running.values().next().map(|it| it.origin);
        require!(
            Effect,
            origin.is_none() || origin == found,
            "shop has database {found:?}, but {origin:?} was restored"
        );
        shop.reset();
    }
    if world.features.confined {
        confinement::verify(world).await;
    }
    if world.features.ingress {
        ingress::verify(world).await;
    }
    if world.features.sharing {
        services::verify(world).await;
        events::verify(world).await;
    }
}

/// Describes the first difference between the hosts' lists of a store.
fn difference(lists: &[Option<Contents>]) -> String {
    if let Some(host) = lists.iter().position(Option::is_none) {
        return format!("{} cannot list it", HOSTS[host]);
    }
    let values = |key| Vec::from_iter(lists.iter().flatten().map(|list| list.get(key)));
    let mut keys = lists.iter().flatten().flat_map(Contents::keys);
    let key = keys.find(|key| values(*key).windows(2).any(|pair| pair[0] != pair[1]));
    key.map(|key| format!("their values of `{key}` are {:?}", values(key))).unwrap_or_default()
}

async fn verify_store(world: &World, store: &str) {
    let mut found = Vec::new();
    let agree = async || {
        found.clear();
        for host in CLUSTER {
            found.push(stores::list(world, host, store).await);
        }
        found.iter().all(|contents| contents.is_some() && *contents == found[0])
    };
    if !eventually(REPLICATION_TIME, agree).await {
        let difference = difference(&found);
        fail(Property::Truth, format!("healthy hosts must agree on {store}: {difference}"));
    }
    let contents = found.swap_remove(0).expect("the hosts agree");
    let mut ledger = world.stores.borrow()[store].clone();
    ledger.check(&contents, store);
    // Reading a blob on every host also replicates it.
    for key in contents
        .iter()
        .filter(|(key, value)| stores::is_blob(value) && ledger.has_content(key))
        .map(|(key, _)| key)
    {
        for host in CLUSTER {
            stores::check_blob(world, host, store, key).await;
        }
    }
    ledger.reset(&contents);
    world.stores.borrow_mut().insert(store.to_owned(), ledger);
}
