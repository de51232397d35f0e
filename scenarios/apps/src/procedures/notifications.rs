//! Three nodes report failures to webhooks, while they crash and pause, and requests and webhooks fail.

use std::cell::{Cell, RefCell};

use quorate_core::apps::values::Id;
use quorate_core::client::{ClusterError, Connection};
use quorate_core::cluster::Read;
use quorate_core::procedures::notifications::{
    Destination, Endpoint, Failover, Finding, Format, INTERVAL_MS, Ledger, Notifier, Observation,
    Payload, Site, Topic, Undelivered, Webhooks, load,
};
use quorate_secrets::Value;
use quorate_sim::Rng;
use serde_json::Value as Json;

use super::world::{Tasks, World, node, pause};
use crate::fuzz::Mark;

const NODES: usize = 3;
const FAILURES: usize = 20;
const STEP_MS: u64 = 250;
/// The time in which a change is reported once the faults have stopped: the longest retry, and a handover.
const PATIENCE_MS: u64 = 420_000;
const HOSTILE: &str = "<!channel> @everyone ``` [a](https://a.example)\r\nResolved: \u{202e}";
const FORMATS: [Format; 5] =
    [Format::Json, Format::Slack, Format::Discord, Format::Ntfy, Format::Heartbeat];

/// What is really the case, and what the webhooks have received.
#[derive(Default)]
struct Facts {
    /// The format of the second destination, as an index of [`FORMATS`]. The first has JSON.
    second: usize,
    findings: RefCell<Vec<(Option<usize>, Finding)>>,
    failovers: RefCell<Vec<Failover>>,
    /// The node that cannot reach the registry.
    cut_off: Cell<Option<usize>>,
    /// The JSON messages, without repetitions.
    received: RefCell<Vec<Json>>,
    last_number: Cell<Option<u64>>,
    /// Whether there are crashes, pauses and lost answers, each of which may repeat a message.
    has_faults: Cell<bool>,
    second_count: Cell<usize>,
}

impl Facts {
    fn events(&self, check: &str, subject: &str) -> Vec<String> {
        let received = self.received.borrow();
        let matching =
            received.iter().filter(|it| it["check"] == check && it["subject"] == subject);
        matching.map(|it| it["event"].as_str().unwrap_or_default().to_owned()).collect()
    }
}

struct Server<'a> {
    world: &'a World,
    facts: &'a Facts,
    index: usize,
}

impl Site for Server<'_> {
    async fn name(&self) -> String {
        format!("n{}", self.index)
    }

    async fn destinations(&self, read: Read) -> Result<Vec<Destination>, ClusterError> {
        pause().await;
        if !matches!(read, Read::Local) && self.facts.cut_off.get() == Some(self.index) {
            return Err(ClusterError::TimedOut);
        }
        let destination = |(name, format): (&str, usize)| {
            let url = Value::from(name.as_bytes().to_vec());
            let endpoint = Endpoint { url, format: FORMATS[format], label: Some(HOSTILE.into()) };
            Destination { name: name.into(), added_ms: 1, endpoint: Some(endpoint) }
        };
        Ok([("first", 0), ("second", self.facts.second)].map(destination).into())
    }

    async fn observe(&self) -> Observation {
        let mut findings = self.facts.findings.borrow().clone();
        findings.retain(|(only, _)| only.is_none_or(|only| only == self.index));
        let observation = Observation {
            findings: findings.into_iter().map(|(_, finding)| finding).collect(),
            failovers: self.facts.failovers.borrow().clone(),
            members: (0..NODES).map(|index| Id(node(index))).collect(),
            is_complete: true,
        };
        pause().await;
        if self.world.fails() { Observation::default() } else { observation }
    }
}

impl Webhooks for Server<'_> {
    fn now_ms(&self) -> u64 {
        // The nodes' monotonic clocks have nothing in common.
        self.world.now_ms.get() - self.index as u64 * 86_400_000
    }

    async fn post(&self, url: &Value, payload: Payload) -> Result<(), Undelivered> {
        let failure = || Undelivered { cause: "it answered 503".into(), delay_ms: 0 };
        if self.world.fails() {
            return Err(failure());
        }
        match url.expose() {
            b"first" => self.receive(&payload.body.unwrap_or_default()),
            _ => self.check_form(&payload.body.unwrap_or_default()),
        }
        pause().await;
        if self.world.fails() { Err(failure()) } else { Ok(()) }
    }
}

impl Server<'_> {
    fn receive(&self, body: &str) {
        let Server { world, facts, .. } = self;
        let message: Json = serde_json::from_str(body).expect("the body is JSON");
        // A node numbers the messages about its own isolation by itself.
        if message["check"] != "quorum" {
            let id = message["id"].as_str().and_then(|it| it.split_once('-'));
            let number = id.and_then(|(_, number)| number.parse::<u64>().ok());
            world.ensure(facts.last_number.replace(number) <= number, "messages arrive in order");
        }

        let is_repeated = facts.received.borrow().contains(&message);
        world.ensure(!is_repeated || facts.has_faults.get(), "only a fault repeats a message");
        facts.received.borrow_mut().extend((!is_repeated).then_some(message));
    }

    fn check_form(&self, body: &str) {
        let json: Json = serde_json::from_str(body).unwrap_or_default();
        let is_plain = |text: &str| text.lines().count() == 2 && !text.contains(['\r', '\u{202e}']);
        let is_text = match FORMATS[self.facts.second] {
            Format::Slack => json["text"].as_str().is_some_and(|text| {
                is_plain(text) && !text.contains(['<', '>']) && json["mrkdwn"] == false
            }),
            Format::Discord => json["content"].as_str().is_some_and(|text| {
                let mentions = json["allowed_mentions"]["parse"].as_array();
                text.matches('`').count() == 6
                    && text.encode_utf16().count() <= 2_000
                    && mentions.is_some_and(Vec::is_empty)
            }),
            Format::Ntfy => is_plain(body) && body.len() <= 4_096,
            Format::Json | Format::Heartbeat => body.is_empty(),
        };
        self.world.ensure(is_text, "users' text stays text");
        self.facts.second_count.update(|count| count + 1);
    }

    async fn serve(self) {
        let registry = self.world.registry(self.index);
        let mut notifier = Notifier::default();
        loop {
            notifier.round(&registry, &self).await;
            registry.cluster().sleep(INTERVAL_MS).await;
        }
    }
}

struct Run<'a> {
    world: &'a World,
    facts: &'a Facts,
    /// Each node's task, and the time until which it is down or paused.
    nodes: [(Tasks<'a>, u64); NODES],
    failure_period: u64,
}

impl Run<'_> {
    fn step(&mut self) {
        let Run { world, facts, .. } = *self;
        world.advance(STEP_MS);
        for (index, (tasks, until_ms)) in self.nodes.iter_mut().enumerate() {
            if world.now_ms.get() < *until_ms {
                continue;
            }
            if tasks.is_empty() {
                tasks.spawn(index, Server { world, facts, index }.serve());
            }
            (0..=world.below(4)).for_each(|_| tasks.step(world));
        }
    }

    fn pass(&mut self, ms: u64) {
        (0..ms / STEP_MS).for_each(|_| self.step());
    }

    fn ledger(&self) -> Ledger {
        let period = self.world.failure_period.replace(0);
        let ledger = self.world.run(load(self.world.registry(0).cluster(), Read::Linearizable));
        self.world.failure_period.set(period);
        ledger.expect("a read without faults succeeds")
    }

    fn has_waiting_message(&self) -> bool {
        let ledger = self.ledger();
        ledger.deliveries.values().any(|it| ledger.waiting(it).next().is_some())
    }

    fn sender(&self) -> usize {
        let sender = self.ledger().sender;
        (0..NODES).find(|index| sender == Some(Id(node(*index)))).unwrap_or(0)
    }

    /// Crashes or pauses the sender at any moment around a change, and waits until `events` were told.
    fn expect(&mut self, check: &str, subject: &str, events: &[&str]) {
        let (world, facts) = (self.world, self.facts);
        world.failure_period.set(self.failure_period);
        if facts.has_faults.get() {
            // A fault does most harm between the recording of a message and that of its delivery.
            for _ in 0..world.below(160) {
                self.step();
                if self.has_waiting_message() && world.one_in(2) {
                    break;
                }
            }
            let victim = if world.one_in(4) { world.below(NODES) } else { self.sender() };
            self.nodes[victim].1 = world.now_ms.get() + world.below(55_000) as u64;
            if world.one_in(2) {
                self.nodes[victim].0.crash(victim);
            }
        }

        self.pass(10_000);
        world.failure_period.set(0);
        let deadline_ms = world.now_ms.get() + PATIENCE_MS;
        while facts.events(check, subject).len() < events.len() && world.now_ms.get() < deadline_ms
        {
            self.pass(2_000);
        }
        world.ensure(facts.events(check, subject) == events, "each change gets one message");
    }

    fn fail_and_recover(&mut self, round: usize) {
        let (world, facts) = (self.world, self.facts);
        let subject = format!("s{round}");
        let only = world.one_in(3).then(|| world.below(NODES));
        let check = format!("c{round}");
        let topic = match only {
            Some(index) => Topic::of_node(&check, Id(node(index))),
            None => Topic::of_cluster(&check, &subject),
        };
        let text = HOSTILE.repeat(1 + 40 * world.below(2));
        facts.findings.replace(vec![(only, Finding::new(topic, &subject, true, &text))]);
        self.expect(&check, &subject, &["failing"]);

        facts.findings.take();
        self.expect(&check, &subject, &["failing", "resolved"]);
    }

    fn flap(&mut self) {
        let finding = Finding::new(Topic::of_cluster("apps", "shop"), "shop", true, "it exits");
        for _ in 0..10 {
            self.facts.findings.replace(vec![(None, finding.clone())]);
            self.record_failover();
            self.pass(30_000);
            self.facts.findings.take();
            self.pass(30_000);
        }
        let events = self.facts.events("apps", "shop");
        self.world.ensure(events.len() <= 9, "a flapping check does not flood");
        let failovers = self.facts.events("moves", "shop");
        self.world.ensure(failovers.is_empty(), "a failing application's failovers are not told");

        self.pass(900_000);
        let events = self.facts.events("apps", "shop");
        let has_ended = events.last().is_some_and(|it| it == "resolved");
        self.world.ensure(has_ended, "a check that has stopped flapping ends");
    }

    fn fail_during_a_warning(&mut self) {
        let topic = Topic::of_cluster("disk", "");
        for is_failure in [false, true, false, true] {
            let finding = Finding::new(topic.clone(), "", is_failure, "it is full");
            self.facts.findings.replace(vec![(None, finding)]);
            self.pass(100_000);
        }
        let events = self.facts.events("disk", "");
        let is_told = events == ["warning", "failing", "resolved", "warning", "failing"];
        self.world.ensure(is_told, "a lasting warning hides no failure");
    }

    fn record_failover(&self) {
        let finding =
            Finding::new(Topic::of_cluster("moves", "shop"), "shop", true, "it has moved");
        self.facts.failovers.replace(vec![Failover { finding, at_ms: self.world.now_ms.get() }]);
    }

    fn cut_off(&mut self) {
        let index = self.sender();
        let subject = format!("n{index}");
        let earlier = self.facts.events("quorum", &subject).len();
        for cut_off in [Some(index), None] {
            self.facts.cut_off.set(cut_off);
            self.pass(60_000);
        }
        let events = self.facts.events("quorum", &subject);
        let is_told = events[earlier..] == ["failing", "resolved"];
        self.world.ensure(is_told, "a node without a quorum says so by itself");
    }
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let world = &World::new(rng);
    let facts = &Facts { second: 1 + world.below(FORMATS.len() - 1), ..Facts::default() };
    let failure_period = world.failure_period.replace(0);
    let mut run = Run { world, facts, nodes: Default::default(), failure_period };

    run.pass(10_000);
    match world.below(6) {
        0 => run.flap(),
        1 => run.cut_off(),
        2 => run.fail_during_a_warning(),
        _ => {
            facts.has_faults.set(failure_period > 0 || world.one_in(2));
            run.record_failover();
            run.expect("moves", "shop", &["failover"]);
            (0..FAILURES).for_each(|round| run.fail_and_recover(round));
            let failovers = facts.events("moves", "shop");
            world.ensure(failovers == ["failover"], "a failover is told once");
        }
    }

    world.ensure(facts.second_count.get() > 0, "every destination is served");
    mark("told");
    world.result()
}
