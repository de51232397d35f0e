//! Programs that want something of the places where they run, and people who want them elsewhere.
//!
//! In the end each program is judged by the words of `docs/guides/applications.md` alone: where it may run it does, and
//! where several nodes will do, on one that is as good as any. What somebody moves is there soon, and stays. A pool that is
//! started anew lacks one program at a time.

use std::collections::BTreeMap;

use quorate_core::apps::definition::Place;
use quorate_core::apps::placement::awaits;
use quorate_core::apps::record::{App, Card, View as Records};
use quorate_core::apps::words::{Id, Label, Mode, Name};
use quorate_sim::trial::Named;
use quorate_sim::{
    Kind as Harm, Plan, Ratio, Rng, SimTime, Span, Swarm, System as _, View, ms, scenarios,
};

use super::kind::{Kind, SINGLE, Wants, pool};
use super::plans::begun;
use super::{Act, Apps};

pub(crate) static SCENARIOS: [Named; 2] = scenarios! { "apps", Apps;
    app_places "programs want labels, room and company of their nodes, which are cordoned, drained and lost" ["runs where it wants"];
    app_moves "people move programs, and have others started anew: each is where it is to be soon, and stays" ["was moved"];
};

/// So soon a program is where somebody wants it.
const MOVED_MS: u64 = 8_000;

/// What there is in the end, and what was said of it.
struct Field<'a> {
    apps: &'a Apps,
    records: &'a Records,
    /// Where each application runs.
    at: BTreeMap<&'a Name, Vec<usize>>,
}

impl Apps {
    /// Every program runs where it may and is as well off as it can be.
    pub(super) fn placed_as_wanted(
        &self,
        records: &Records,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let now = view.now();
        let runs = |name| self.alive(name, now).map(|program| program.node).collect();
        let at = records.apps().map(|(name, _)| (name, runs(name))).collect();
        let field = Field { apps: self, records, at };
        for (name, app) in records.apps().filter(|(_, app)| !app.stopped) {
            let here = &field.at[name];
            let free = (0..self.nodes).filter(|node| !here.contains(node));
            for node in free.filter(|node| field.may(name, *node, false)) {
                if here.len() < app.definition.instances() {
                    return Err(format!("{name} runs on {here:?}, and may on {node} as well"));
                }
                let is_pool = app.definition.mode == Mode::Pool;
                let worse = |at: &&usize| {
                    let (good, better) = (field.worth(name, **at), field.worth(name, node));
                    let crowded = field.crowd(**at, name) > field.crowd(node, name);
                    !field.may(name, **at, true)
                        || (better > good || better == good && is_pool && crowded)
                            && field.can_follow(name, here, node)
                };
                if let Some(at) = here.iter().find(worse) {
                    let worth =
                        [*at, node].map(|at| (field.worth(name, at), field.crowd(at, name)));
                    return Err(format!("{name} runs on {at}, and {node} is better: {worth:?}"));
                }
            }
            view.mark("runs where it wants");
        }
        Ok(())
    }

    /// What the registry holds.
    pub(super) fn records(&self) -> Records {
        let mut records = Records::default();
        self.registry.all().for_each(|(key, value)| records.take(&key, Some(&value)));
        records
    }

    /// Of what was removed there is no program, no table and no report.
    pub(super) fn nothing_is_left(&self, records: &Records, now: SimTime) -> Result<(), String> {
        for name in self.names.iter().filter(|name| records.app(name).is_none()) {
            let runs: Vec<usize> = self.alive(name, now).map(|program| program.node).collect();
            let (table, report) = (records.placed(name), records.reports(name).next());
            if !runs.is_empty() || table.is_some() || report.is_some() {
                return Err(format!(
                    "{name} was removed; it runs on {runs:?}: {table:?}, {report:?}"
                ));
            }
        }
        Ok(())
    }

    /// While the window is closed for which something waits, `quorate app explain` says so.
    pub(super) fn is_awaited(&self, view: &View<'_, Self>) -> Result<(), String> {
        let waits = |opens: &SimTime| view.now() < *opens && !self.back.is_empty();
        let Some(opens) = self.window.filter(waits) else { return Ok(()) };
        let (records, left_ms) = (self.records(), (opens.0 - view.now().0) / 1_000);
        let told: Vec<_> =
            self.names.iter().filter_map(|it| awaits(&records, it, view.wall(0))).collect();
        let is_back = |to| view.index(to).is_some_and(|to| self.back.contains_key(&to));
        let is_true = told.iter().all(|(.., ms)| ms.abs_diff(left_ms) < 1_000);
        if !is_true || !told.iter().any(|(to, ..)| is_back(*to)) {
            return Err(format!("a window opens in {left_ms} ms, and {told:?} is said to wait"));
        }
        Ok(())
    }

    /// Where nothing is wrong, no more than one program of a pool is away at a time.
    pub(super) fn one_at_a_time(&mut self, app: usize, ready: usize) -> Result<(), String> {
        let count = self.kinds[app].pool.unwrap_or(0) as usize;
        if ready >= count {
            self.whole.insert(app);
        }
        if self.follows && self.whole.contains(&app) && ready + 1 < count {
            return Err(format!("{ready} of {count} programs of app-{app} are ready"));
        }
        Ok(())
    }

    /// What somebody has moved is where it was to go.
    pub(super) fn moved_as_told(&self, now: SimTime) -> Result<(), String> {
        for (app, (to, by)) in self.moves.iter().filter(|(_, (_, by))| *by <= now) {
            let name = Apps::name(*app);
            if !self.alive(&name, now).any(|program| program.node == *to) {
                return Err(format!("{name} was to be on node {to} by {by:?}, and is not"));
            }
        }
        Ok(())
    }
}

impl Field<'_> {
    fn card(&self, node: usize) -> Card {
        self.records.card(self.apps.id(node)).cloned().unwrap_or_default()
    }

    fn has(&self, node: usize, wanted: &Label) -> bool {
        let is = |label: &Label| [label.as_str(), label.key()].contains(&wanted.as_str());
        self.card(node).labels.iter().any(is)
    }

    /// What runs on a node takes so much of it, without this one.
    fn load(&self, node: usize, but: &Name) -> u32 {
        let there = self.records.apps().filter(|(name, _)| *name != but);
        let there = there.filter(|(name, _)| self.at[name].contains(&node));
        there.map(|(_, app)| app.definition.size).sum()
    }

    /// The same without those who are to be beside it, and go where it goes.
    fn crowd(&self, node: usize, but: &Name) -> u32 {
        let company = self.company(but).filter(|(name, _)| self.at[name].contains(&node));
        self.load(node, but) - company.map(|(_, app)| app.definition.size).sum::<u32>()
    }

    fn company(&self, of: &Name) -> impl Iterator<Item = (&Name, &App)> {
        self.records.apps().filter(move |(_, app)| app.definition.place.beside.contains(of))
    }

    /// Whether those who run beside it have a place on that node as well.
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

    /// Whether nothing stands against it; what is there may stay though nothing new may come.
    fn may(&self, name: &Name, node: usize, is_there: bool) -> bool {
        let app = self.records.app(name);
        app.is_some_and(|app| self.suits(name, &app.definition.place, node, is_there))
    }

    fn suits(&self, name: &Name, place: &Place, node: usize, is_there: bool) -> bool {
        let size = self.records.app(name).map_or(0, |app| app.definition.size);
        let card = self.card(node);
        let runs = |other: &Name| self.at.get(other).is_some_and(|nodes| nodes.contains(&node));
        let runs_nowhere = |other: &Name| self.at.get(other).is_none_or(Vec::is_empty);
        // Two that are to be beside each other leave a drained node together.
        let leaves = |other: &Name| {
            let company = self.records.app(other).map(|app| &app.definition.place.beside);
            company.is_some_and(|beside| beside.contains(name))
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
            && place.need.iter().all(|label| self.has(node, label))
            && (place.nodes.is_empty() || place.nodes.contains(&id))
            && place.beside.iter().all(|other| runs(other) || runs_nowhere(other) || leaves(other))
            && !others.any(|it| runs(it) && (place.apart_from.contains(it) || is_avoided_by(it)))
            && card.capacity.is_none_or(|most| self.load(node, name) + size <= most)
    }

    /// Less of what is to be avoided counts before more of what is preferred.
    fn worth(&self, name: &Name, node: usize) -> (i64, i64) {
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

/// What an application wants, of so many on so many nodes.
fn wants(rng: &mut Rng, (app, apps): (u64, u64), ids: &[String]) -> Wants {
    let other = |rng: &mut Rng| Apps::name(((app + 1 + rng.below(apps - 1)) % apps) as u8);
    let some = |rng: &mut Rng| (rng.below(4) == 0).then(|| other(rng)).into_iter().collect();
    let mut place = Place {
        need: labels(rng, &["", "", "disk=ssd", "zone"]),
        prefer: labels(rng, &["", "zone=a", "zone=b", "disk=ssd"]),
        avoid: labels(rng, &["", "", "old", "zone=a"]),
        beside: some(rng),
        apart_from: some(rng),
        ..Place::default()
    };
    if rng.below(6) == 0 {
        place.nodes = ids[rng.below(ids.len() as u64) as usize..].to_vec();
    }
    Wants { place, size: 1 + rng.below(3) as u32 }
}

fn app_places(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app places", 0);
    let nodes = 3 + rng.below(3) as usize;
    let kinds: Vec<Kind> = (0..5)
        .map(|_| if rng.below(2) == 0 { SINGLE } else { pool(1 + rng.below(3) as u32) })
        .collect();
    let mut apps = Apps::new(nodes, &kinds);
    let ids: Vec<String> = (0..nodes).map(|node| Id(apps.id(node)).to_string()).collect();
    apps.wants = (0..5).map(|app| wants(&mut rng, (app, 5), &ids)).collect();
    // Two that want to be beside each other.
    if seed.is_multiple_of(3) {
        for (app, other) in [(0, 1), (1, 0)] {
            apps.wants[app].place.beside = vec![Apps::name(other)];
            apps.wants[app].place.apart_from.clear();
        }
    }
    apps.rests = true;
    // All of the registry is read for each look, and it is looked at for long.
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
        // Some stay so.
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
    apps.follows = true;
    (apps, plan)
}

impl Apps {
    /// Somebody moves an application, where nothing is in the way.
    pub(super) fn is_to_move(&mut self, app: u8, to: usize, now: SimTime) {
        if self.follows {
            self.moves.insert(app, (to, now.after_us(ms(MOVED_MS))));
        }
    }
}
