//! Placement constraints and manual moves.
//!
//! The final placement is checked against `docs/guides/applications.md` alone: an application runs
//! if any node is eligible, and on a node that is as good as any other. A manual move completes
//! promptly and is not reverted. A restarting pool is missing at most one instance at a time.

use quorate_core::apps::definition::Constraints;
use quorate_core::apps::placement::awaits;
use quorate_core::apps::record::{App, Card, View as Records};
use quorate_core::apps::values::{Id, Label, Mode, Name};
use quorate_core::machine::sorted::SortedMap;
use quorate_sim::trial::Named;
use quorate_sim::{
    Kind as Harm, Plan, Ratio, Rng, SimTime, Span, Swarm, System as _, View, ms, scenarios,
};

use super::kind::{Kind, Requirements, SINGLE, pool};
use super::plans::begun;
use super::{Act, Apps};

pub(crate) static SCENARIOS: [Named; 2] = scenarios! { "apps", Apps;
    app_places "applications have label, capacity and affinity constraints while nodes are cordoned, drained and crashed" ["placement is optimal"];
    app_moves "applications are moved manually while a pool restarts: each move completes promptly and is not reverted" ["application moved manually"];
};

/// Deadline for a manual move.
const MOVED_MS: u64 = 8_000;

/// The final placement, with the registry records that constrain it.
struct FinalPlacement<'a> {
    apps: &'a Apps,
    records: &'a Records,
    /// The nodes on which each application runs.
    at: SortedMap<&'a Name, Vec<usize>>,
}

impl Apps {
    /// Checks that every application is fully placed, on the best eligible nodes.
    pub(super) fn check_placement(
        &self,
        records: &Records,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let now = view.now();
        let runs = |name| self.alive(name, now).map(|program| program.node).collect();
        let at = records.apps().map(|(name, _)| (name, runs(name))).collect();
        let field = FinalPlacement { apps: self, records, at };
        for (name, app) in records.apps().filter(|(_, app)| !app.stopped) {
            let here = &field.at[name];
            let free = (0..self.nodes).filter(|node| !here.contains(node));
            for node in free.filter(|node| field.may(name, *node, false)) {
                if here.len() < app.definition.instances() {
                    return Err(format!(
                        "an application must be fully placed if a node is eligible: {name} runs \
                         only on nodes {here:?}, but node {node} is eligible"
                    ));
                }
                let is_pool = app.definition.mode == Mode::Pool;
                let worse = |at: &&usize| {
                    let (good, better) = (field.score(name, **at), field.score(name, node));
                    let crowded = field.other_load(**at, name) > field.other_load(node, name);
                    !field.may(name, **at, true)
                        || (better > good || better == good && is_pool && crowded)
                            && field.can_follow(name, here, node)
                };
                if let Some(at) = here.iter().find(worse) {
                    let worth =
                        [*at, node].map(|at| (field.score(name, at), field.other_load(at, name)));
                    return Err(format!(
                        "an instance must run on the best eligible node: {name} runs on node \
                         {at}, but node {node} is better; (score, load) of each: {worth:?}"
                    ));
                }
            }
            view.mark("placement is optimal");
        }
        Ok(())
    }

    /// Returns the parsed contents of the registry.
    pub(super) fn records(&self) -> Records {
        let mut records = Records::default();
        self.registry.all().for_each(|(key, value)| records.take(&key, Some(&value)));
        records
    }

    /// Checks that removed applications have no instance, placement table or report.
    pub(super) fn nothing_is_left(&self, records: &Records, now: SimTime) -> Result<(), String> {
        for name in self.names.iter().filter(|name| records.app(name).is_none()) {
            let runs: Vec<usize> = self.alive(name, now).map(|program| program.node).collect();
            let (table, report) = (records.placed(name), records.reports(name).next());
            if !runs.is_empty() || table.is_some() || report.is_some() {
                return Err(format!(
                    "a removed application must leave nothing behind: {name} has instances on \
                     nodes {runs:?}, table {table:?}, report {report:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that `quorate app explain` lists a move that waits for a maintenance window.
    pub(super) fn check_window_explained(&self, view: &View<'_, Self>) -> Result<(), String> {
        let waits = |opens: &SimTime| view.now() < *opens && !self.restarts.is_empty();
        let Some(opens) = self.window.filter(waits) else { return Ok(()) };
        let (records, left_ms) = (self.records(), (opens.0 - view.now().0) / 1_000);
        let awaited: Vec<_> =
            self.names.iter().filter_map(|it| awaits(&records, it, view.wall(0))).collect();
        let is_back = |to| view.index(to).is_some_and(|to| self.restarts.contains_key(&to));
        let is_true = awaited.iter().all(|(.., ms)| ms.abs_diff(left_ms) < 1_000);
        if !is_true || !awaited.iter().any(|(to, ..)| is_back(*to)) {
            return Err(format!(
                "`app explain` must list the moves that wait for a maintenance window: expected a \
                 wait of {left_ms} ms for the restarted node, found {awaited:?}"
            ));
        }
        Ok(())
    }

    /// Checks that, without faults, at most one instance of a pool is unavailable at a time.
    pub(super) fn one_at_a_time(&mut self, app: usize, ready: usize) -> Result<(), String> {
        let count = self.kinds[app].pool.unwrap_or(0) as usize;
        if ready >= count {
            self.fully_ready.insert(app);
        }
        if self.checks_moves && self.fully_ready.contains(&app) && ready + 1 < count {
            return Err(format!(
                "a pool may be missing at most one instance at a time: {ready} of {count} \
                 instances of app-{app} are ready"
            ));
        }
        Ok(())
    }

    /// Checks that every manual move has completed by its deadline.
    pub(super) fn check_moves(&self, now: SimTime) -> Result<(), String> {
        for (app, (to, by)) in self.moves.iter().filter(|(_, (_, by))| *by <= now) {
            let name = Apps::name(*app);
            if !self.alive(&name, now).any(|program| program.node == *to) {
                return Err(format!(
                    "a manual move must complete in time: expected {name} on node {to} by {by:?}, but it is not there"
                ));
            }
        }
        Ok(())
    }
}

impl FinalPlacement<'_> {
    fn card(&self, node: usize) -> Card {
        self.records.card(self.apps.id(node)).cloned().unwrap_or_default()
    }

    fn has(&self, node: usize, wanted: &Label) -> bool {
        let is = |label: &Label| [label.as_str(), label.key()].contains(&wanted.as_str());
        self.card(node).labels.iter().any(is)
    }

    /// Returns the total size of the applications on `node`, excluding `but`.
    fn load(&self, node: usize, but: &Name) -> u32 {
        let placed = self.records.apps().filter(|(name, _)| *name != but);
        let placed = placed.filter(|(name, _)| self.at[name].contains(&node));
        placed.map(|(_, app)| app.definition.size).sum()
    }

    /// Like `load`, but also excludes the applications that follow `but` by affinity.
    fn other_load(&self, node: usize, but: &Name) -> u32 {
        let company = self.company(but).filter(|(name, _)| self.at[name].contains(&node));
        self.load(node, but) - company.map(|(_, app)| app.definition.size).sum::<u32>()
    }

    fn company(&self, of: &Name) -> impl Iterator<Item = (&Name, &App)> {
        self.records.apps().filter(move |(_, app)| app.definition.place.beside.contains(of))
    }

    /// Returns whether the applications with affinity to `name` could move to `node` with it.
    fn can_follow(&self, name: &Name, here: &[usize], node: usize) -> bool {
        let follow = self.company(name).filter(|(other, _)| {
            let at = &self.at[other];
            at.iter().any(|at| here.contains(at)) && !at.contains(&node)
        });
        let mut more = self.records.app(name).map_or(0, |app| app.definition.size);
        for (other, app) in follow {
            let mut alone = app.definition.place.clone();
            alone.beside.retain(|of| of != name);
            more += app.definition.size;
            if !self.suits(other, &alone, node, false) {
                return false;
            }
        }
        self.card(node).capacity.is_none_or(|most| self.load(node, name) + more <= most)
    }

    /// Returns whether `node` is eligible. A cordoned node is eligible only for an instance that it
    /// already runs.
    fn may(&self, name: &Name, node: usize, is_there: bool) -> bool {
        let app = self.records.app(name);
        app.is_some_and(|app| self.suits(name, &app.definition.place, node, is_there))
    }

    fn suits(&self, name: &Name, constraints: &Constraints, node: usize, is_there: bool) -> bool {
        let size = self.records.app(name).map_or(0, |app| app.definition.size);
        let card = self.card(node);
        let runs = |other: &Name| self.at.get(other).is_some_and(|nodes| nodes.contains(&node));
        let runs_nowhere = |other: &Name| self.at.get(other).is_none_or(Vec::is_empty);
        // Two applications with mutual affinity leave a drained node together.
        let leaves = |other: &Name| {
            let company = self.records.app(other).map(|app| &app.definition.place.beside);
            company.is_some_and(|colocated| colocated.contains(name))
                && self.at[other].iter().all(|node| self.card(*node).draining)
        };
        let id = Id(self.apps.id(node)).to_string();
        let is_avoided_by = |other: &Name| {
            let other = self.records.app(other);
            other.is_some_and(|other| other.definition.place.apart_from.contains(name))
        };
        let mut others = self.records.apps().map(|(other, _)| other).filter(|other| *other != name);
        !card.draining
            && (!card.cordoned || is_there)
            && constraints.need.iter().all(|label| self.has(node, label))
            && (constraints.nodes.is_empty() || constraints.nodes.contains(&id))
            && constraints
                .beside
                .iter()
                .all(|other| runs(other) || runs_nowhere(other) || leaves(other))
            && !others
                .any(|it| runs(it) && (constraints.apart_from.contains(it) || is_avoided_by(it)))
            && card.capacity.is_none_or(|most| self.load(node, name) + size <= most)
    }

    /// Scores a node: fewer avoided labels first, then more preferred labels.
    fn score(&self, name: &Name, node: usize) -> (i64, i64) {
        let Some(app) = self.records.app(name) else { return (0, 0) };
        let count =
            |labels: &[Label]| labels.iter().filter(|label| self.has(node, label)).count() as i64;
        (-count(&app.definition.place.avoid), count(&app.definition.place.prefer))
    }
}

fn labels(rng: &mut Rng, of: &[&str]) -> Vec<Label> {
    let drawn = rng.pick(of).filter(|label| !label.is_empty());
    drawn.map(|label| label.parse().expect("a label")).into_iter().collect()
}

/// Draws the placement constraints of application number `app` out of `apps`.
fn wants(rng: &mut Rng, (app, apps): (u64, u64), ids: &[String]) -> Requirements {
    let other = |rng: &mut Rng| Apps::name(((app + 1 + rng.below(apps - 1)) % apps) as u8);
    let some = |rng: &mut Rng| (rng.below(4) == 0).then(|| other(rng)).into_iter().collect();
    let mut constraints = Constraints {
        need: labels(rng, &["", "", "disk=ssd", "zone"]),
        prefer: labels(rng, &["", "zone=a", "zone=b", "disk=ssd"]),
        avoid: labels(rng, &["", "", "old", "zone=a"]),
        beside: some(rng),
        apart_from: some(rng),
        ..Constraints::default()
    };
    if rng.below(6) == 0 {
        constraints.nodes = ids[rng.below(ids.len() as u64) as usize..].to_vec();
    }
    Requirements { place: constraints, size: 1 + rng.below(3) as u32 }
}

fn app_places(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app places", 0);
    let nodes = 3 + rng.below(3) as usize;
    let kinds: Vec<Kind> = (0..5)
        .map(|_| if rng.below(2) == 0 { SINGLE } else { pool(1 + rng.below(3) as u32) })
        .collect();
    let mut apps = Apps::new(nodes, &kinds);
    let ids: Vec<String> = (0..nodes).map(|node| Id(apps.id(node)).to_string()).collect();
    apps.constraints = (0..5).map(|app| wants(&mut rng, (app, 5), &ids)).collect();
    // Two applications with mutual affinity.
    if seed.is_multiple_of(3) {
        for (app, other) in [(0, 1), (1, 0)] {
            apps.constraints[app].place.beside = vec![Apps::name(other)];
            apps.constraints[app].place.apart_from.clear();
        }
    }
    apps.checks_quiescence = true;
    // Poll rarely: each poll reads the whole registry, and polling continues for a long time.
    let mut plan = Plan { poll_us: ms(1_000), ..begun(&kinds, 25) };
    for node in 0..nodes {
        let sorts: [&[&str]; 3] = [&["", "disk=ssd"], &["zone=a", "zone=b", ""], &["", "", "old"]];
        let labels = sorts.into_iter().flat_map(|of| labels(&mut rng, of)).collect();
        let capacity = (rng.below(3) == 0).then(|| 2 + rng.below(6) as u32);
        apps.cards.insert(node, Card { labels, capacity, ..Card::default() });
        plan = plan.op(SimTime::ms(200), node, Act::Cordon(node, false));
    }
    let span = |least, most| Span::new(ms(least), ms(most));
    let swarm = Swarm::calm().with(Harm::Crash, span(3_000, 20_000), span(50, 9_000));
    plan.swarm = Swarm { on: Ratio::new(1, 2), ..swarm };
    let mut at = 3_000;
    while at < 23_000 {
        let node = rng.below(nodes as u64) as usize;
        let act = if rng.below(2) == 0 { Act::Drain } else { Act::Cordon };
        plan = plan.op(SimTime::ms(at), node, act(node, true));
        // Some nodes stay drained or cordoned.
        if rng.below(5) > 0 {
            let back = at + 500 + rng.below(6_000);
            plan = plan.op(SimTime::ms(back.min(24_500)), node, act(node, false));
        }
        at += 1_000 + rng.below(5_000);
    }
    (apps, plan)
}

fn app_moves(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app moves", 0);
    let kinds = [SINGLE, pool(1), SINGLE, pool(3)];
    let mut plan = begun(&kinds, 45);
    let mut at = 6_000;
    while at < 42_000 {
        let (app, to) = (rng.below(3) as u8, rng.below(3) as usize);
        plan = plan.op(SimTime::ms(at), to, Act::Move(app, to));
        if rng.below(2) == 0 {
            plan = plan.op(SimTime::ms(at + rng.below(1_000)), to, Act::Restart(3));
        }
        at += 1_000 + rng.below(2 * MOVED_MS);
    }
    let mut apps = Apps::new(3, &kinds);
    apps.checks_moves = true;
    (apps, plan)
}

impl Apps {
    /// Records the deadline of a manual move, if the scenario checks moves.
    pub(super) fn is_to_move(&mut self, app: u8, to: usize, now: SimTime) {
        if self.checks_moves {
            self.moves.insert(app, (to, now.after_us(ms(MOVED_MS))));
        }
    }
}
