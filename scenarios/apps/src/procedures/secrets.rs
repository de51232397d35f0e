//! Nodes pass a secret on to new nodes, while an operator changes its value. A node that has only an
//! ingress gets only the certificates.

use std::collections::BTreeSet;

use quorate_core::apps::record::{App, Key};
use quorate_core::cluster::Read;
use quorate_core::identity::Identity;
use quorate_core::procedures::secrets::{
    BACKUPS, Needs, key, load, load_webhooks, own_certificates, share,
};
use quorate_core::registry::Command;
use quorate_secrets::{Sealed, Value};
use quorate_sim::Rng;
use serde_json::json;

use super::world::{Tasks, World, parse};

const NAME: &str = "PASSWORD";

pub(super) fn check(rng: &mut Rng) -> Result<(), String> {
    let world = &World::new(rng);
    let nodes = &[1, 2, 3].map(|seed| Identity::from_seed([seed; 32]));
    let set = |value: u8| {
        let sealed = Sealed::new(NAME, &Value::from(vec![value]), [value; 32], &nodes[0], 0);
        let mut sealed = sealed.expect("the key supports encryption");
        // The operator's node may not have heard of the others yet.
        if let Some(known) = world
            .run(load(world.registry(0).cluster(), Read::Local))
            .ok()
            .filter(|_| world.one_in(2))
        {
            sealed = known.share_new(sealed, &nodes[0], &[]);
        }
        let value = sealed.encode().into();
        let put =
            Command::Put { key: key(NAME).into(), value, lease: None, previous: None, fence: None };
        world.apply(put).expect("an unconditional write succeeds");
    };
    let read =
        |at: usize| Sealed::decode(&world.get(key(NAME))?)?.open(NAME, &nodes[at]).map(Vec::from);
    let pass_on = async |at: usize| {
        let registry = world.registry(at);
        if let Ok(known) = load(registry.cluster(), Read::Local).await {
            let is_listed = known.get(NAME).is_none() || known.nodes().contains(&nodes[0].id());
            world.ensure(is_listed, "a secret lists the node that has set it");
            // The next round repeats a failed one.
            let none = BTreeSet::new();
            drop(share(registry.cluster(), &known, &nodes[at], Needs::All, &none, &[]).await);
        }
    };
    let mut value = 1;
    set(value);
    let mut tasks = Tasks::default();
    for _ in 0..80 {
        tasks.step(world);
        let at = world.below(nodes.len());
        if world.one_in(12) {
            world
                .ensure(read(0) == Some(vec![value]), "passing a secret on keeps its latest value");
            value += 1;
            set(value);
        } else if !tasks.runs_on(at) {
            tasks.spawn(at, pass_on(at));
        }
    }
    drop(tasks);
    world.failure_period.set(0);
    [1, 2, 0].into_iter().for_each(|at| world.run(pass_on(at)));
    world.ensure(
        (0..nodes.len()).all(|at| read(at) == Some(vec![value])),
        "every node gets the latest value",
    );
    check_ingress(world, &nodes[0]);
    world.result()
}

/// A node that has run applications restarts with only an ingress.
fn check_ingress(world: &World, keeper: &Identity) {
    let ingress = &Identity::from_seed([4; 32]);
    for (name, seed) in [("certificate:example.com", 101), ("SITE_PEM", 102), (BACKUPS, 103)] {
        let sealed = Sealed::new(name, &Value::from(vec![seed]), [seed; 32], keeper, 0);
        let value = sealed.expect("the key supports encryption").encode().into();
        let put =
            Command::Put { key: key(name).into(), value, lease: None, previous: None, fence: None };
        world.apply(put).expect("an unconditional write succeeds");
    }

    let http = json!({ "host": "shop.example", "port": 81, "certificate": "SITE_PEM" });
    let definition = json!({ "name": "shop", "run": ["/a"], "secrets": [NAME], "http": http });
    let app: App = parse(json!({ "build": 1, "definition": definition }));
    world.put(Key::App(app.definition.name.clone()).text(), &app);

    let pass_on = async |node: &Identity, needs: Needs| {
        let registry = world.registry(0);
        let known = load(registry.cluster(), Read::Linearizable).await?;
        let certificates =
            if known.has_ingresses() { own_certificates(&world.view()) } else { BTreeSet::new() };
        share(registry.cluster(), &known, node, needs, &certificates, &[]).await
    };
    let reads = |name: &str| {
        let sealed = world.get(key(name)).and_then(|it| Sealed::decode(&it));
        sealed.and_then(|it| it.open(name, ingress)).is_some()
    };
    for has_apps in [false, true, false] {
        for (node, needs) in [(ingress, Needs::of(has_apps, true)), (keeper, Needs::All)] {
            world
                .ensure(world.run(pass_on(node, needs)).is_ok(), "sharing succeeds without faults");
        }
        let has_certificates = reads("certificate:example.com") && reads("SITE_PEM");
        world.ensure(has_certificates, "an ingress gets the certificates");
        world.ensure(reads(NAME) == has_apps, "a node has only the secrets that it needs");
        world.ensure(reads(BACKUPS) == has_apps, "an ingress does not get the recovery key");
    }
}

/// Nodes that need no other secret get a webhook's, and only that.
pub(super) fn check_webhooks(rng: &mut Rng) -> Result<(), String> {
    let world = &World::new(rng);
    world.failure_period.set(0);
    let nodes = [1, 2].map(|seed| Identity::from_seed([seed; 32]));
    for (name, seed) in [("notify:slack", 101), (NAME, 102)] {
        let sealed = Sealed::new(name, &Value::from(vec![seed]), [seed; 32], &nodes[0], 0);
        let value = sealed.expect("the key supports encryption").encode().into();
        let put =
            Command::Put { key: key(name).into(), value, lease: None, previous: None, fence: None };
        world.apply(put).expect("an unconditional write succeeds");
    }

    let registry = world.registry(0);
    let cluster = registry.cluster();
    let work = async {
        for node in nodes.iter().rev() {
            let known = load(cluster, Read::Linearizable).await?;
            share(cluster, &known, node, Needs::Nothing, &BTreeSet::new(), &[]).await?;
        }
        load_webhooks(cluster, Read::Linearizable).await
    };
    let webhooks = world.run(work).unwrap_or_default();
    let readable = webhooks.all().filter(|(name, it)| it.open(name, &nodes[1]).is_some());
    world.ensure(readable.count() == 1, "every node can read a webhook");

    let other = world.get(key(NAME)).and_then(|it| Sealed::decode(&it));
    let is_kept = other.is_some_and(|it| it.open(NAME, &nodes[1]).is_none());
    world.ensure(is_kept, "a node has only the secrets that it needs");
    world.result()
}
