//! The operator's commands, and the waits and checks from which drills are written.

use std::ops::RangeInclusive;

use quorate_core::apps::data::replicas::Replicas;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::{App, CopyReport, Key, Moved, State, View, encode};
use quorate_core::apps::values::{Id, Name};
use quorate_core::apps::zone::witness::Terms;
use quorate_core::apps::zone::{Followed, Gate, Zone};
use quorate_core::cluster::{ClientRequest, Request};
use quorate_core::registry::{Command, Op, Query};
use quorate_core::supervisor::zones::promotion::{Options, Outcome};
use quorate_sim::{ensure, require};
use serde_json::{Value, json};

use super::world::{Checked, Cost, PROMOTION, World, id, index, name, zone_id};

pub(super) const SECRET: &str = "secret";
/// The default TTL of an application's lease, in milliseconds.
pub(super) const TTL_MS: u64 = 5_000;

/// `zone promote --yes`.
pub(super) const FORCED: Options =
    Options { is_confirmed: true, lossless: false, can_probe: true, lease_expired: false };
pub(super) const LOSSLESS: Options = Options { lossless: true, ..FORCED };
pub(super) const PREVIEW: Options = Options { is_confirmed: false, ..FORCED };

pub(super) fn main() -> Name {
    name("main")
}

/// Returns the definition of an application, with these settings.
pub(super) fn definition(app: &str, mut settings: Value) -> Definition {
    settings["name"] = json!(app);
    settings["run"] = json!(["/opt/program"]);
    let definition: Definition = serde_json::from_value(settings).expect("it can be read");
    definition.check().expect("the definition is valid");
    definition
}

/// Returns whether `request` writes a key that contains `text`.
pub(super) fn writes(request: &ClientRequest, text: &str) -> bool {
    let matches = |key: &[u8]| str::from_utf8(key).is_ok_and(|it| it.contains(text));
    match &request.request {
        Request::Change(Command::Put { key, .. } | Command::Delete { key, .. }) => matches(key),
        Request::Change(Command::Txn { then, .. }) => {
            then.iter().any(|op| matches!(op, Op::Put { key, .. } if matches(key)))
        }
        _ => false,
    }
}

/// Returns whether `request` writes an application's record, and nothing that has a lease.
pub(super) fn writes_app(request: &ClientRequest) -> bool {
    matches!(&request.request, Request::Change(Command::Txn { compare, .. }) if !compare.is_empty())
}

pub(super) fn is_get(request: &ClientRequest) -> bool {
    matches!(request.request, Request::Query { query: Query::Get { .. }, .. })
}

pub(super) fn is_list(request: &ClientRequest) -> bool {
    matches!(request.request, Request::Query { query: Query::List { .. }, .. })
}

pub(super) fn is_campaign(request: &ClientRequest) -> bool {
    matches!(request.request, Request::Change(Command::Campaign { .. }))
}

pub(super) fn is_promotion(request: &ClientRequest) -> bool {
    request.ticket >= PROMOTION
}

/// Waits, and what they promise.
impl World {
    pub(super) fn wait(&mut self, ms: u64) -> Checked {
        self.run(ms, &|_| false).map(drop)
    }

    /// Waits until `holds`, which must happen within `ms`.
    pub(super) fn within(
        &mut self,
        ms: u64,
        promise: &str,
        holds: impl Fn(&World) -> bool,
    ) -> Checked {
        self.between(0..=ms, promise, holds)
    }

    /// Waits until `holds`, which must first happen in this range of milliseconds from now.
    pub(super) fn between(
        &mut self,
        range: RangeInclusive<u64>,
        promise: &str,
        holds: impl Fn(&World) -> bool,
    ) -> Checked {
        let began = self.now;
        let expected = format!("after {range:?} ms");
        ensure(self.run(*range.end(), &holds)?, promise, &expected, "not by then")?;
        let took_ms = self.now.since_us(began) / 1_000;
        ensure(took_ms >= *range.start(), promise, expected, format!("after {took_ms} ms"))
    }

    pub(super) fn throughout(
        &mut self,
        ms: u64,
        promise: &str,
        holds: impl Fn(&World) -> bool,
    ) -> Checked {
        let has_failed = self.run(ms, &|world| !holds(world))?;
        ensure(!has_failed, promise, format_args!("for {ms} ms"), "it has ended")
    }

    /// Watches a node whose requests keep failing for two seconds.
    pub(super) fn is_paced(&mut self, node: usize, per_second: u64) -> Checked {
        self.nodes[node].costs.clear();
        self.wait(2_000)?;
        let costs = [Cost::Read, Cost::Write, Cost::Greeting].map(|it| self.nodes[node].cost(it));
        let count = costs.iter().sum::<u64>() / 2;
        ensure(
            count <= per_second,
            "a request is repeated only after a pause",
            format!("at most {per_second} a second"),
            count,
        )
    }

    pub(super) fn check(&self, holds: bool, promise: &str) -> Checked {
        ensure(holds, promise, format_args!("it holds at {} ms", self.now.0 / 1_000), "it does not")
    }

    /// Accounts for the notices that contain `text`, and returns which of them were warnings.
    pub(super) fn take_notices(&mut self, text: &str) -> Vec<bool> {
        let taken = self.notices.extract_if(.., |it| it.to_string().contains(text));
        taken.map(|it| it.is_warning()).collect()
    }

    pub(super) fn warned(&mut self, count: usize, text: &str) -> Checked {
        require(
            &format!("the warning `{text}` is logged"),
            &vec![true; count],
            &self.take_notices(text),
        )
    }

    pub(super) fn informed(&mut self, count: usize, text: &str) -> Checked {
        require(&format!("`{text}` is logged"), &vec![false; count], &self.take_notices(text))
    }
}

/// What the operator sees.
impl World {
    pub(super) fn view(&self, zone: usize) -> &View {
        &self.sites[zone].view
    }

    pub(super) fn record(&self, zone: usize) -> &App {
        self.view(zone).app(&self.app).expect("the application exists")
    }

    pub(super) fn zone(&self, zone: usize) -> &Zone {
        self.record(zone).zone.as_ref().expect("the application has zones")
    }

    pub(super) fn runner(&self, zone: usize) -> Option<usize> {
        (0..self.nodes.len()).find(|node| self.nodes[*node].zone == zone && self.runs_on(*node))
    }

    pub(super) fn runs_in(&self, zone: usize) -> bool {
        self.runner(zone).is_some()
    }

    pub(super) fn is_ready(&self, node: usize) -> bool {
        let report = self.view(self.nodes[node].zone).report(&self.app, id(node));
        self.runs_on(node) && report.is_some_and(|it| it.state == State::Ready)
    }

    pub(super) fn is_queued(&self, node: usize) -> bool {
        let report = self.view(self.nodes[node].zone).report(&self.app, id(node));
        report.is_some_and(|it| it.priority.is_some())
    }

    /// Returns the nodes on which the singleton is placed, in order.
    pub(super) fn placed(&self, zone: usize) -> Vec<usize> {
        self.view(zone).table(&self.app).iter().map(|it| index(it.0)).collect()
    }

    /// Returns the node that runs the singleton in the first zone, and its two standbys.
    pub(super) fn roles(&self) -> [usize; 3] {
        let mut nodes = self.placed(0);
        nodes.sort_by_key(|node| !self.runs_on(*node));
        nodes.try_into().expect("the singleton is placed on three nodes")
    }

    pub(super) fn copy_report(&self, node: usize) -> CopyReport {
        let database = main();
        let replicas = Replicas::of(self.view(self.nodes[node].zone), &self.app, &database);
        replicas.report(id(node)).cloned().unwrap_or_default()
    }

    pub(super) fn followed(&self, node: usize) -> Option<&Followed> {
        let mut reports = self.view(self.nodes[node].zone).followed(&self.app);
        reports.find(|(of, _)| *of == id(node)).map(|(_, report)| report)
    }
}

/// Commands.
impl World {
    pub(super) fn put(&mut self, zone: usize, key: String, value: Vec<u8>) {
        let put = Command::Put {
            key: key.into(),
            value: value.into(),
            lease: None,
            previous: None,
            fence: None,
        };
        self.change(zone, put).expect("the registry accepts the operator's write");
    }

    pub(super) fn delete(&mut self, zone: usize, key: String) {
        let delete = Command::Delete { key: key.into(), previous: None, fence: None };
        self.change(zone, delete).expect("the registry accepts the operator's write");
    }

    pub(super) fn create(&mut self, zone: usize, definition: Definition, record: Option<Zone>) {
        let key = Key::App(definition.name.clone()).text();
        let build = self.sites[zone].registry.revision() + 1;
        let app = App { definition, build, stopped: false, moved: None, zone: record };
        self.put(zone, key, encode(&app));
    }

    pub(super) fn edit(&mut self, zone: usize, change: impl FnOnce(&mut App)) {
        let mut app = self.record(zone).clone();
        change(&mut app);
        self.put(zone, Key::App(self.app.clone()).text(), encode(&app));
    }

    pub(super) fn edit_zone(&mut self, zone: usize, change: impl FnOnce(&mut Zone)) {
        self.edit(zone, |app| change(app.zone.as_mut().expect("the application has zones")));
    }

    pub(super) fn remove(&mut self, zone: usize) {
        self.delete(zone, Key::App(self.app.clone()).text());
    }

    pub(super) fn move_to(&mut self, node: usize) {
        let zone = self.nodes[node].zone;
        let at = self.sites[zone].registry.revision();
        self.edit(zone, |app| app.moved = Some(Moved { to: Id(id(node)), at }));
    }

    /// Stops the singleton in the first zone, and waits until its replicas are closed.
    pub(super) fn stop(&mut self) -> Checked {
        self.edit(0, |app| app.stopped = true);
        self.within(
            1_000,
            "a stopped application's program exits, and its replicas close",
            |it| it.nodes.iter().all(|node| node.zone != 0 || node.replicas.is_empty()),
        )?;
        self.wait(300)
    }

    pub(super) fn start(&mut self) {
        self.edit(0, |app| app.stopped = false);
    }

    /// Puts the same new database on every node of the first zone.
    pub(super) fn seed(&mut self, database: &Name) {
        let head = Some(self.ledger.append(None));
        self.members(0)
            .into_iter()
            .for_each(|node| self.nodes[node].disk.file(database).head = head);
    }

    /// Creates the first zone with the singleton, which has one or two databases unless `settings` names them.
    pub(super) fn install(&mut self, size: usize, mut settings: Value) -> Checked {
        self.add_zone(size);
        if settings.get("database").is_none() {
            for database in &["main", "more"][..1 + self.rng.below(2) as usize] {
                let path = format!("{database}.db");
                settings["database"][database] = json!({ "path": path, "copies": size.min(2) });
            }
        }
        let definition = definition("shop", settings);
        definition.database.keys().for_each(|database| self.seed(database));
        self.create(0, definition, None);
        self.recover(8_000)?;
        let phase_ms = self.rng.below(3_000);
        self.wait(phase_ms)
    }

    /// Creates a zone of three nodes, and returns the primary and its standbys.
    pub(super) fn cluster(&mut self, settings: Value) -> Checked<[usize; 3]> {
        self.install(3, settings)?;
        Ok(self.roles())
    }

    /// Runs `zone invite` in the first zone, and `zone follow` or `zone witness` in a new one.
    pub(super) fn link(&mut self, size: usize, terms: Option<Terms>) -> usize {
        if self.record(0).zone.is_none() {
            self.edit(0, |app| app.zone = Some(Zone::new(zone_id(0), SECRET.to_owned())));
        }
        let zone = self.add_zone(size);
        let mut record =
            Zone { claim: self.zone(0).claim, ..Zone::new(zone_id(zone), SECRET.to_owned()) };
        let gate = |node| Gate { node: Id(id(node)), address: format!("n{node}") };
        record.gates.insert(zone_id(0), self.members(0).into_iter().map(gate).collect());
        let mut definition = self.record(0).definition.clone();
        definition.database.values_mut().for_each(|it| it.copies = size.min(2) as u32);
        self.create(zone, definition, Some(terms.into_iter().fold(record, Zone::witnessing)));
        zone
    }

    /// Creates a primary zone and standby zones of these sizes.
    pub(super) fn zones(&mut self, sizes: &[usize], settings: Value) -> Checked {
        self.install(sizes[0], settings)?;
        sizes[1..].iter().for_each(|size| _ = self.link(*size, None));
        self.recover(4_000)?;
        self.wait(1_200)
    }

    /// Creates two zones, mostly of one node each. Returns a node of the standby zone.
    pub(super) fn two_zones(&mut self, settings: Value) -> Checked<usize> {
        let sizes = self.rng.any(&[[1, 1], [1, 1], [3, 1], [1, 3]]);
        self.zones(&sizes, settings)?;
        Ok(self.nodes.len() - 1)
    }

    /// Makes the standby zone replicate from `source`, by keeping the other nodes away from it for a while.
    pub(super) fn prefer_source(&mut self, source: usize) -> Checked {
        self.sever(0, &[1]);
        self.nodes[source].link.severed.clear();
        self.wait(6_500)?;
        self.sever(0, &[]);
        Ok(())
    }

    /// Ends a node so that it refuses connections, without a word to anyone.
    pub(super) fn kill(&mut self, node: usize) {
        self.crash(node);
        self.nodes[node].is_shut_down = true;
    }

    pub(super) fn crash_zone(&mut self, zone: usize) {
        self.members(zone).into_iter().for_each(|node| self.crash(node));
    }

    /// Starts the nodes that are down.
    pub(super) fn revive(&mut self) {
        for node in 0..self.nodes.len() {
            if !self.nodes[node].is_up() {
                self.boot(node);
            }
        }
    }

    /// Cuts a zone off from the `others`, and connects it to the rest.
    pub(super) fn sever(&mut self, zone: usize, others: &[usize]) {
        self.members(zone)
            .into_iter()
            .for_each(|node| self.nodes[node].link.severed = others.to_vec());
    }

    /// Waits for the outcome of the promotion on `node`, which must come in this range of milliseconds.
    pub(super) fn outcome(&mut self, node: usize, range: RangeInclusive<u64>) -> Checked<Outcome> {
        self.between(range, "a promotion ends in its time", |it| it.nodes[node].outcome.is_some())?;
        Ok(self.nodes[node].outcome.take().expect("it has ended"))
    }

    pub(super) fn ends_with(
        &mut self,
        node: usize,
        range: RangeInclusive<u64>,
        expected: &Outcome,
    ) -> Checked {
        require("a promotion reports what has happened", expected, &self.outcome(node, range)?)
    }

    pub(super) fn promote(
        &mut self,
        node: usize,
        options: Options,
        range: RangeInclusive<u64>,
        expected: &Outcome,
    ) -> Checked {
        self.start_promotion(node, options);
        self.ends_with(node, range, expected)
    }
}
