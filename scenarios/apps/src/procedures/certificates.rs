//! Every node looks after the certificate of a host name that two applications share.

use std::cell::Cell;

use quorate_core::apps::definition::ingress::certificate::RenewalInformation;
use quorate_core::apps::record::{App, Key};
use quorate_core::client::ClusterError;
use quorate_core::machine::{NodeId, Time};
use quorate_core::procedures::certificates::{
    Authority, Found, OrderFailure, Validity, Wanted, reconcile, wanted,
};
use quorate_sim::Rng;
use serde_json::json;

use super::world::{Tasks, World, parse, pause};
use crate::fuzz::Mark;

const NODES: usize = 3;
const DIRECTORY: &str = "https://acme.example/directory";
const LIFETIME_MS: u64 = 90 * 86_400_000;

#[derive(Default)]
struct Orders {
    /// The node whose order is in progress.
    open: Cell<Option<usize>>,
    /// The certificate in the secret.
    issued: Cell<Option<Validity>>,
    count: Cell<u32>,
    /// The authority has asked for no order before this time, and a node has recorded that.
    not_before_ms: Cell<u64>,
    /// The certificate that the authority has revoked.
    revoked: Cell<Option<Validity>>,
}

struct Client<'a> {
    world: &'a World,
    orders: &'a Orders,
    node: usize,
}

impl Authority for Client<'_> {
    fn directory(&self) -> &str {
        DIRECTORY
    }

    async fn absent_nodes(&self) -> Result<Vec<NodeId>, ClusterError> {
        Ok(Vec::new())
    }

    async fn order(&self, _: &Wanted) -> Result<Validity, OrderFailure> {
        let Client { world, orders, .. } = self;
        world.ensure(
            orders.open.replace(Some(self.node)).is_none(),
            "one node at a time orders a certificate",
        );
        let is_needed = orders.issued.get() == orders.revoked.get();
        world.ensure(is_needed, "a valid certificate is not ordered again");
        world.ensure(
            world.now_ms.get() >= orders.not_before_ms.get(),
            "the authority's delay is respected",
        );
        for _ in 0..5 {
            pause().await;
        }
        orders.open.set(None);
        let now_ms = world.now_ms.get();
        if orders.count.replace(orders.count.get() + 1) == 0 && world.one_in(2) {
            return Err(OrderFailure { problem: "too many requests".into(), delay_ms: 600_000 });
        }
        orders.issued.set(Some((now_ms, now_ms + LIFETIME_MS)));
        Ok((now_ms, now_ms + LIFETIME_MS))
    }

    async fn renewal_information(&self, _: &Wanted) -> Option<RenewalInformation> {
        let issued = self.orders.issued.get()?;
        let is_revoked = self.orders.revoked.get() == Some(issued);
        let start_ms = if is_revoked { issued.0 } else { issued.0 + LIFETIME_MS / 2 };
        let mut information = RenewalInformation::default();
        information.window_ms = (start_ms, start_ms + 1_000);
        information.retry_after_ms = 3_600_000;
        pause().await;
        Some(information)
    }
}

impl Client<'_> {
    async fn maintain(self) {
        let Client { world, orders, .. } = self;
        let registry = world.registry(self.node);
        for wanted in wanted(&world.view()) {
            let valid = |validity| Found::Valid(validity, Some(DIRECTORY.into()));
            let found = orders.issued.get().map_or(Found::Nothing, valid);
            let before = orders.count.get();
            let began_ms = world.now_ms.get();
            let is_recorded =
                reconcile(&registry, &self, &wanted, &found, Time::ZERO).await.is_ok();
            let has_failed =
                || world.view().deployments().certificates.values().any(|it| it.failures > 0);
            if is_recorded && orders.count.get() > before && has_failed() {
                orders.not_before_ms.set(began_ms + 600_000);
            }
        }
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let world = &World::new(rng);
    for (name, port) in [("blog", 81), ("shop", 82)] {
        let http = json!({ "host": "shop.example", "path": format!("/{name}"), "port": port });
        let definition = json!({ "name": name, "run": ["/a"], "http": http });
        let app: App = parse(json!({ "build": 1, "definition": definition }));
        world.put(Key::App(app.definition.name.clone()).text(), &app);
    }
    let orders = &Orders::default();
    let mut tasks = Tasks::default();
    for step in 0..2_000 {
        // An order ends long before its claim does.
        let idle_ms = if step < 1_000 { 30_000 } else { 1_200_000 };
        world.advance(if tasks.is_empty() { idle_ms } else { 100 });
        if step == 1_000 {
            world.ensure(orders.issued.get().is_some(), "without faults, a certificate is issued");
            orders.revoked.set(orders.issued.get());
        }
        tasks.step(world);
        let node = world.below(NODES);
        if step == 300 {
            world.failure_period.set(0);
        } else if step < 300 && world.one_in(30) {
            tasks.crash(node);
            orders.open.set(orders.open.get().filter(|it| *it != node));
        } else if !tasks.runs_on(node) && world.one_in(4) {
            tasks.spawn(node, Client { world, orders, node }.maintain());
        }
    }
    let recorded = wanted(&world.view()).pop().and_then(|it| it.record.validity_ms);
    world.ensure(
        recorded.is_some() && recorded == orders.issued.get(),
        "without faults, a certificate is issued and recorded",
    );
    world.ensure(recorded != orders.revoked.get(), "a revoked certificate is replaced");
    mark("issued");
    world.result()
}
