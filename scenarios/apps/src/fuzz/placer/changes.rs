//! Random registry contents for the placer, including states that a cluster would rarely reach.

use quorate_core::apps::definition::window::Window;
use quorate_core::apps::definition::{Constraints, Definition};
use quorate_core::apps::lifecycle::agent::Entry;
use quorate_core::apps::record::{App, Card, Key, Moved, State, View, encode};
use quorate_core::apps::ring::registry::{Owner, RingKey as Spot};
use quorate_core::apps::values::{Id, Label, Mode, Name};
use quorate_core::machine::NodeId;
use quorate_sim::Rng;

use super::super::generators::{STATES, entry, node, report, zone};

/// The shape of a case: its applications, its nodes, and how many constraints they have.
pub(super) struct CaseShape {
    pub(super) names: Vec<Name>,
    nodes: u64,
    /// One option in this many is set.
    sparse: u64,
    /// One maintenance window in this many is set.
    windows: u64,
}

impl CaseShape {
    pub(super) fn new(rng: &mut Rng) -> CaseShape {
        let names = (0..rng.any(&[1, 2, 3, 4, 7])).map(|at| format!("a{at}").parse());
        let names = names.collect::<Result<_, _>>().expect("names");
        let (nodes, sparse) = (2 + rng.below(4), rng.any(&[3, 6, 20]));
        CaseShape { names, nodes, sparse, windows: rng.any(&[2, 6, 1_000]) }
    }

    /// Draws the initial registry contents.
    pub(super) fn begin(&self, rng: &mut Rng) -> Vec<Entry> {
        let mut all: Vec<Entry> = self.names.iter().map(|name| self.app(rng, name)).collect();
        for at in (0..self.nodes).map(node) {
            all.extend([entry(&Key::Up(at), Some(&0)), self.card(rng, at)]);
        }
        all
    }

    fn window(&self, rng: &mut Rng) -> Option<Window> {
        let all = ["00:02-00:05", "00:30-02:00", "22:00-00:10", "sat 02:00-04:00", "05:00-05:01"];
        rng.one_in(self.windows).then(|| rng.any(&all).parse().expect("a window"))
    }

    fn some<T: Clone>(&self, rng: &mut Rng, rarer: u64, of: &[T]) -> Vec<T> {
        let count = if rng.one_in(self.sparse * rarer / 2) { 1 + rng.below(3) / 2 } else { 0 };
        (0..count).filter_map(|_| rng.pick(of).cloned()).collect()
    }

    fn app(&self, rng: &mut Rng, name: &Name) -> Entry {
        let key = Key::App(name.clone());
        if rng.one_in(12) {
            return entry(&key, rng.any(&[None, Some(&"of a later version")]));
        }
        let mut it = Definition::new(name.clone(), vec!["/a".to_owned()]);
        it.mode = rng.any(&[Mode::Singleton, Mode::Singleton, Mode::Pool, Mode::Pool, Mode::Ring]);
        it.count = rng.any(&[None, Some(2), Some(3)]).filter(|_| it.mode != Mode::Singleton);
        it.partitions = (it.mode == Mode::Ring).then(|| rng.any(&[1, 5, 12]));
        it.size = if rng.one_in(self.sparse) { rng.any(&[2, 2, 3, 600_000]) } else { 1 };
        let wanted = labels(&["zone", "zone=a", "zone=b", "ssd"]);
        let others: Vec<Name> = self.names.iter().filter(|it| *it != name).cloned().collect();
        let ids: Vec<String> = (0..self.nodes).map(|at| Id(node(at)).to_string()).collect();
        it.place = Constraints {
            need: self.some(rng, 3, &wanted),
            prefer: self.some(rng, 1, &wanted),
            avoid: self.some(rng, 2, &wanted),
            nodes: self.some(rng, 4, &ids),
            beside: self.some(rng, 1, &others),
            apart_from: self.some(rng, 3, &others),
            window: self.window(rng),
            ..Constraints::default()
        };
        let Constraints { prefer, avoid, beside, apart_from, .. } = &mut it.place;
        apart_from.retain(|other| !beside.contains(other));
        // No number of lower-priority reasons may outweigh a higher-priority one.
        for list in [prefer, avoid].into_iter().filter(|_| rng.one_in(8)) {
            *list = list.iter().cycle().take(64).cloned().collect();
        }
        let (stopped, zone) = (rng.one_in(12), rng.one_in(10).then(|| zone(rng)));
        entry(
            &key,
            Some(&App { definition: it, build: 1 + rng.below(2), stopped, moved: None, zone }),
        )
    }

    fn card(&self, rng: &mut Rng, at: NodeId) -> Entry {
        let has = rng.any(&[&[][..], &["zone=a"], &["zone=b"], &["zone=a", "ssd"], &["ssd"]]);
        let card = Card {
            labels: labels(has).into_iter().collect(),
            cordoned: rng.one_in(8),
            draining: rng.one_in(5),
            capacity: rng.one_in(self.sparse).then(|| rng.below(6) as u32),
            window: self.window(rng),
        };
        entry(&Key::Card(at), (!rng.one_in(8)).then_some(&card))
    }

    /// Draws a registry change.
    pub(super) fn change(&self, rng: &mut Rng, view: &View, revision: u64) -> Vec<Entry> {
        let (name, at) = (rng.any(&self.names), node(rng.below(self.nodes)));
        let one = match (rng.below(14), view.app(&name)) {
            (0..=3, _) => return self.follow(view, revision),
            (4..=6, _) => self.card(rng, at),
            (7, _) => entry(&Key::Up(at), (!view.is_up(at) || rng.one_in(2)).then_some(&0)),
            (8, Some(app)) => {
                let moved = Some(Moved { to: Id(at), at: revision });
                entry(&Key::App(name), Some(&App { moved, ..app.clone() }))
            }
            (9 | 10, Some(app)) => {
                let state = if rng.one_in(2) { State::Failed } else { rng.any(&STATES) };
                let mut it = report(state, app.build - rng.below(4) / 3);
                it.token = rng.one_in(4).then(|| rng.below(2 * revision + 1));
                entry(&Key::Report(name, at), (!rng.one_in(6)).then_some(&it))
            }
            (11, _) => {
                let key = Key::Ring(name, Spot::Owner(rng.below(5) as u16));
                entry(&key, Some(&Owner { node: Id(at), seat: 1 }))
            }
            _ => self.app(rng, &name),
        };
        vec![one]
    }

    /// Returns the reports that result if all nodes follow the placement tables.
    fn follow(&self, view: &View, revision: u64) -> Vec<Entry> {
        let mut all = Vec::new();
        for (name, app) in view.apps() {
            for at in (0..self.nodes).map(node) {
                let (mode, old) = (app.definition.mode, view.report(name, at));
                let new = view.table(name).iter().position(|id| id.0 == at).map(|rank| {
                    let waits = mode == Mode::Singleton && rank > 0;
                    let mut it =
                        report(if waits { State::StandingBy } else { State::Ready }, app.build);
                    it.token = (mode == Mode::Singleton && !waits).then_some(revision);
                    it
                });
                if new.as_ref().map(|it| it.state) != old.map(|it| it.state) {
                    let key = Key::Report(name.clone(), at).text().into_bytes();
                    all.push((key, new.as_ref().map(encode)));
                }
            }
            if let (Mode::Ring, Some(first)) = (app.definition.mode, view.table(name).first()) {
                let key = Key::Ring(name.clone(), Spot::Seat(first.0)).text().into_bytes();
                all.push((key, Some(b"{}".to_vec())));
            }
        }
        all
    }
}

fn labels(texts: &[&str]) -> Vec<Label> {
    texts.iter().map(|text| text.parse().expect("a label")).collect()
}
