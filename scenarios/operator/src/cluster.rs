//! Commands on the registry and the cluster's members, and their effects.

use serde_json::{Value, json};

use crate::etcd;
use crate::plan::{CLUSTER, ClusterAction, HOSTS, Host};
use crate::report::require;
use crate::stores::{PREFIX, list_registry};
use crate::world::{Output, World, insist};

/// Returns the role of a node in the output of `cluster status`.
pub fn role<'a>(status: &'a Value, id: &str) -> Option<&'a str> {
    status["members"].as_array()?.iter().find(|member| member["node"] == id)?["seat"].as_str()
}

/// A command on members or on `shop`. It tells whether anything else may have changed them meanwhile.
pub struct Change<'a> {
    world: &'a World,
    was_alone: bool,
    counters: (u64, u64),
}

impl Change<'_> {
    pub fn begin(world: &World) -> Change<'_> {
        let mut notes = world.notes.borrow_mut();
        (notes.commands, notes.is_busy) = (notes.commands + 1, notes.is_busy + 1);
        Change { world, was_alone: notes.is_busy == 1, counters: (notes.commands, world.faults()) }
    }

    pub async fn run(&self, host: Host, line: &str) -> Output {
        let output = self.world.run(host, line).await;
        self.world.notes.borrow_mut().is_uncertain |= !output.is_ok() && !output.is_refused();
        output
    }

    pub fn is_alone(&self) -> bool {
        let notes = self.world.notes.borrow();
        self.was_alone && !notes.is_uncertain && notes.commands == self.counters.0
    }

    /// Returns whether the command was alone, and no fault has disturbed it.
    pub fn is_undisturbed(&self) -> bool {
        self.is_alone() && self.world.is_calm() && self.world.faults() == self.counters.1
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        self.world.notes.borrow_mut().is_busy -= 1;
    }
}

pub async fn perform(world: &World, host: Host, action: ClusterAction) {
    let (command, node, expected): (_, _, &[_]) = match action {
        ClusterAction::Put => return put(world, host).await,
        ClusterAction::Get(choice) => return get(world, host, choice).await,
        ClusterAction::Delete(choice) => return delete(world, host, choice).await,
        ClusterAction::TransferLeader(node) => return transfer_leader(world, host, node).await,
        ClusterAction::Remove(node) => ("remove", node, &[None]),
        ClusterAction::Add(node) => ("add", node, &[Some("voter")]),
        ClusterAction::AddLearner(node) => {
            ("add --learner", node, &[Some("learner"), Some("voter")])
        }
        ClusterAction::Promote(node) => ("promote", node, &[Some("voter")]),
    };
    if !expected.contains(&Some("voter")) && !world.may_lose_redundancy() {
        return;
    }
    let change = Change::begin(world);
    if change.run(host, &format!("cluster {command} @{}", HOSTS[node])).await.is_ok()
        // After a linearizable read, the node has applied the change.
        && list_registry(world, host, "--timeout 1s").await.is_some()
    {
        let status = world.look(host, "cluster status --json").await;
        let (document, is_settled) = (status.document(), status.is_ok() && change.is_alone());
        let role = role(&document, &world.id(node));
        require!(
            Effect,
            !is_settled || expected.contains(&role),
            "after `cluster {command}`, {} is {role:?}",
            HOSTS[node]
        );
    }
}

async fn transfer_leader(world: &World, host: Host, node: Host) {
    let change = Change::begin(world);
    if change.run(host, &format!("cluster transfer-leader @{}", HOSTS[node])).await.is_ok() {
        let status = world.look(node, "cluster status --json").await.document();
        require!(
            Effect,
            status["role"] == "leader" || !change.is_undisturbed(),
            "after `cluster transfer-leader`, {} is {}",
            HOSTS[node],
            status["role"]
        );
    }
}

/// Types `cluster init`. On a host that was removed, that founds a cluster with a registry of its own.
pub async fn init(world: &World, host: Host, line: &str) {
    let is_first = world.notes.borrow_mut().own_clusters.insert(host);
    if world.run(host, line).await.is_refused() && is_first {
        world.notes.borrow_mut().own_clusters.remove(&host);
    }
}

fn has_own_cluster(world: &World, host: Host) -> bool {
    world.notes.borrow().own_clusters.contains(&host)
}

async fn put(world: &World, host: Host) {
    let key = format!("{PREFIX}{}", world.unique());
    let is_written = if etcd::is_next(world) {
        let put = json!({ "key": etcd::encode(&key), "value": etcd::encode("v") });
        etcd::call(host, "kv/put", put).await.is_some()
    } else {
        world.run(host, &format!("reg put {key} v")).await.is_ok()
    };
    if is_written && !has_own_cluster(world, host) {
        world.registry.borrow_mut().acknowledge(&key, Some("\"v\"".to_owned()));
    }
}

async fn get(world: &World, host: Host, choice: usize) {
    let Some((key, _)) = world.registry.borrow().pick(choice) else { return };
    let is_missing = if etcd::is_next(world) {
        etcd::call(host, "kv/range", etcd::key(&key)).await.is_some_and(|it| it["kvs"][0].is_null())
    } else {
        world.run(host, &format!("reg get {key}")).await.code == 3
    };
    require!(
        Durability,
        !is_missing || has_own_cluster(world, host) || !world.registry.borrow().expects(&key),
        "{} does not find `{key}`",
        HOSTS[host]
    );
}

async fn delete(world: &World, host: Host, choice: usize) {
    let Some((key, _)) = world.registry.borrow().pick(choice) else { return };
    world.registry.borrow_mut().forget(&key);
    let is_deleted = if etcd::is_next(world) {
        etcd::call(host, "kv/deleterange", etcd::key(&key)).await.is_some()
    } else {
        world.run(host, &format!("reg delete {key}")).await.is_ok()
    };
    if is_deleted && !has_own_cluster(world, host) {
        world.registry.borrow_mut().acknowledge(&key, None);
    }
}

/// Checks that every member of a healthy cluster serves the same keys to etcd clients.
pub async fn check_etcd(world: &World) {
    for host in CLUSTER {
        insist(async || {
            let expected = list_registry(world, host, "--timeout 5s").await.ok_or("`reg list` must succeed")?.len();
            let range = json!({ "key": etcd::encode(PREFIX), "range_end": etcd::encode(&format!("{PREFIX}~")) });
            let response = etcd::call(host, "kv/range", range).await;
            let found = response.map(|it| it["kvs"].as_array().map_or(0, Vec::len));
            let why = format!("{} must serve etcd clients {expected} keys, not {found:?}", HOSTS[host]);
            (found == Some(expected)).then_some(()).ok_or(why)
        })
        .await;
    }
}
