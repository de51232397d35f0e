//! What runs where: a pure function of what is to run, of the nodes and what people say of them, and of what runs now.
//! The same answer on every machine: numbers are integers, and ties are broken by id.
//!
//! **Who may.** A node where nothing stands against it: it is up, not cordoned or drained, has the labels that are needed,
//! has room, runs what this is to be beside, and nothing from which it is to be apart. Whoever runs it already may stay
//! where it is only cordoned.
//!
//! **Who is best.** Every node that may gets points ([`explain`] tells them), in steps so far apart that no number of
//! lesser reasons outweighs a greater one: that it was given up there; that a person moved it there; that what runs beside it
//! could not come along; an in-sync replica of a database that has no primary; labels that are to be avoided; labels that are preferred; that a singleton is there already; how much else is there. So singletons, which are
//! away while they move, never move only to level the load. Pools do, where the loads differ by two or more.
//!
//! **Moves** are few. What is to leave a node, and what would only be better elsewhere, each have an [`Allowance`]; the
//! [`pace`] at which that is renewed keeps a flapping machine from having everything move to and fro. What runs nowhere
//! is placed at once. What runs where it may not and can go nowhere else stays: `stop` is the word that ends a program.
//!
//! **Company.** What is to be beside another goes where that goes, so it is no load from which that flees. Two that want to
//! be beside each other begin somewhere, and begin anew elsewhere where both have to leave.
//!
//! **Windows.** What would only be better elsewhere also waits for the [`window`](crate::window) of the application, and of both nodes,
//! if they have any.
//!
//! **A ring** runs wherever it may, or on as many nodes as it wants: who has it keeps it. Its table also says who is to own
//! what ([`ring::table`](crate::ring::table)). That newcomers get their share counts as one move.
//!
//! **Standbys.** A singleton's table goes on with the next [`STANDBYS`], which campaign for its name, so that it is
//! theirs without anybody's help. Load is no reason to change them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::fmt::Arguments;

use quorate_machine::{NodeId, WallTime};
use serde::{Deserialize, Serialize};

use crate::definition::STANDBYS;
use crate::record::{App, Card, Moved, Report, State, Table, View};
use crate::ring::table::deal;
use crate::window::Window;
use crate::words::{Id, Label, Mode, Name};
use choice::Choice;

mod choice;
pub mod pace;
#[cfg(test)]
mod tests;

/// What each reason weighs: more than all lesser ones together.
const GIVEN_UP: i64 = -1_000_000_000_000;
const ASKED: i64 = 200_000_000_000;
const ALONE: i64 = -80_000_000_000;
const IN_SYNC: i64 = 70_000_000_000;
const AVOIDED: i64 = -1_000_000_000;
const PREFERRED: i64 = 10_000_000;
const SETTLED: i64 = 5_000_000;
const STAYING: i64 = 5;
const LOAD: i64 = -10;
/// More load than this weighs no more.
const MAX_LOAD: u64 = 400_000;

/// How many programs that run may be moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// From nodes where they may not be.
    pub leaving: u32,
    /// To nodes that are better.
    pub better: u32,
}

impl Allowance {
    /// As many as there are.
    pub const ALL: Allowance = Allowance { leaving: u32::MAX, better: u32::MAX };
}

/// What is to change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The tables that are to be others; none for what is to run nowhere.
    pub tables: BTreeMap<Name, Option<Table>>,
    /// What is left of the allowance.
    pub left: Allowance,
    /// Whether more would move if it might.
    pub postponed: bool,
    /// So long until a window opens for which a move waits.
    pub opens_ms: Option<u64>,
}

/// What speaks for a node, or against it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reason {
    /// Nothing outweighs it.
    pub bars: bool,
    /// How much it weighs, if it does not.
    pub points: i64,
    /// For people.
    pub text: String,
}

/// A node, and what speaks for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Judged {
    /// Which.
    pub node: NodeId,
    /// All its points; none if something bars it.
    pub score: Option<i64>,
    /// Why.
    pub reasons: Vec<Reason>,
}

/// What would move, and does not yet.
#[derive(Clone, Copy, Debug, Default)]
struct Later {
    postponed: bool,
    opens_ms: Option<u64>,
}

/// Says what is to run where, if every window is open.
#[must_use]
pub fn plan(view: &View, allowance: Allowance) -> Plan {
    decide(view, allowance, None)
}

/// The same at this time.
#[must_use]
pub fn plan_at(view: &View, allowance: Allowance, now: WallTime) -> Plan {
    decide(view, allowance, Some(now))
}

/// Where an application goes once a window opens: the node, the window, and how long that takes.
#[must_use]
pub fn awaits(view: &View, name: &Name, now: WallTime) -> Option<(NodeId, Window, u64)> {
    let app = view.app(name)?;
    let at = |now| decide(view, Allowance::ALL, now).tables.remove(name).flatten();
    let table = at(None).filter(|table| Some(table) != at(Some(now)).as_ref())?;
    let to = table.nodes.iter().take(app.definition.instances());
    let to =
        to.map(|id| id.0).find(|node| !view.report(name, *node).is_some_and(Report::is_at_work))?;
    let field = Field { now: Some(now), ..Field::new(view) };
    let mut places = field.now(name, app);
    places.extend(field.index(to));
    let (opens_ms, window) = field.closed(app, &places)?;
    Some((to, window, opens_ms))
}

fn decide(view: &View, mut allowance: Allowance, now: Option<WallTime>) -> Plan {
    let mut field = Field { now, ..Field::new(view) };
    let (mut tables, mut later) = (BTreeMap::new(), Later::default());
    for (name, app) in &view.apps {
        let is_gone = |id: &Id| !view.is_up(id.0);
        if bug!(gone_nodes_keep_their_programs) && view.table(name).iter().any(is_gone) {
            continue;
        }
        let table = if app.rests() {
            field.settle(name, app, Vec::new());
            Table::default()
        } else {
            field.place(name, app, &mut allowance, &mut later)
        };
        // Where there is no place there is no table.
        let table = Some(table).filter(|table| !table.nodes.is_empty());
        if view.tables.get(name) != table.as_ref() {
            tables.insert(name.clone(), table);
        }
    }
    let is_unread =
        |name: &Name| view.is_unread(name) && !bug!(unread_applications_lose_their_table);
    let stays = |name: &&Name| !view.apps.contains_key(name) && !is_unread(name);
    tables.extend(view.tables.keys().filter(stays).map(|name| (name.clone(), None)));
    Plan { tables, left: allowance, postponed: later.postponed, opens_ms: later.opens_ms }
}

impl Later {
    fn until(&mut self, opens_ms: u64) {
        self.opens_ms = Some(self.opens_ms.map_or(opens_ms, |known| known.min(opens_ms)));
    }
}

/// Judges every node that is known for one application, the best first.
#[must_use]
pub fn explain(view: &View, name: &Name) -> Vec<Judged> {
    let Some(app) = view.app(name) else { return Vec::new() };
    let mut field = Field::new(view);
    let now = field.lift(name, app);
    let rules = field.rules(name, app, &now);
    let judge = |at: usize| {
        let mut reasons = Vec::new();
        let score = field.judge(&rules, at, now.contains(&at), &mut |text, points| {
            let (bars, text) = (points.is_none(), text.to_string());
            reasons.push(Reason { bars, points: points.unwrap_or(0), text });
        });
        Judged { node: field.nodes[at].id, score: score.map(|score| score.all), reasons }
    };
    let mut judged: Vec<Judged> = (0..field.nodes.len()).map(judge).collect();
    let away = view.nodes().into_iter().filter(|node| !view.is_up(*node));
    judged.extend(away.map(|node| {
        let text = "it is away, or runs no applications".into();
        Judged { node, score: None, reasons: [Reason { bars: true, points: 0, text }].into() }
    }));
    judged.sort_by(|a, b| b.score.cmp(&a.score).then(a.node.cmp(&b.node)));
    judged
}

/// A node that is up.
struct Node<'a> {
    id: NodeId,
    card: Option<&'a Card>,
    /// The sizes of all that runs there.
    load: u64,
}

/// The nodes, with what was placed on them so far.
struct Field<'a> {
    view: &'a View,
    /// Nothing where every window counts as open.
    now: Option<WallTime>,
    /// By id.
    nodes: Vec<Node<'a>>,
    /// By label, and by its key alone: which nodes have it.
    labelled: BTreeMap<&'a str, Vec<bool>>,
    /// Where each application runs: of a singleton, not who stands by.
    at: BTreeMap<&'a Name, Vec<usize>>,
    /// Who is to be apart from whom, both ways.
    apart: BTreeMap<&'a Name, BTreeSet<&'a Name>>,
    /// Who is to be beside each.
    company: BTreeMap<&'a Name, BTreeSet<&'a Name>>,
}

/// What an application wants, looked up once for all nodes.
struct Rules<'r> {
    name: &'r Name,
    app: &'r App,
    /// Where somebody wants it.
    asked: Option<NodeId>,
    need: Vec<Labelled<'r>>,
    prefer: Vec<Labelled<'r>>,
    avoid: Vec<Labelled<'r>>,
    named: Option<BTreeSet<NodeId>>,
    beside: Vec<(&'r Name, &'r [usize])>,
    apart: Vec<(&'r Name, &'r [usize])>,
    /// What runs beside it, and would have to come along.
    company: Vec<Rules<'r>>,
}

/// A label, and which nodes have it, if any has.
type Labelled<'r> = (&'r Label, Option<&'r Vec<bool>>);

/// How good a node is.
#[derive(Clone, Copy)]
struct Score {
    all: i64,
    /// Without what changes from one moment to the next.
    lasting: i64,
}

/// Hears what speaks for a node; a reason without points bars it.
type Tell<'t> = dyn FnMut(Arguments<'_>, Option<i64>) + 't;

impl<'a> Field<'a> {
    fn new(view: &'a View) -> Field<'a> {
        let node = |id: &NodeId| Node { id: *id, card: view.cards.get(id), load: 0 };
        let nodes: Vec<Node<'a>> = view.up.iter().map(node).collect();
        let mut labelled = BTreeMap::<&str, Vec<bool>>::new();
        for (at, node) in nodes.iter().enumerate() {
            for label in node.card.iter().flat_map(|card| &card.labels) {
                for text in [label.as_str(), label.key()] {
                    labelled.entry(text).or_insert_with(|| vec![false; nodes.len()])[at] = true;
                }
            }
        }
        let mut apart = BTreeMap::<&Name, BTreeSet<&Name>>::new();
        let mut company = BTreeMap::<&Name, BTreeSet<&Name>>::new();
        for (name, app) in &view.apps {
            for other in &app.definition.place.apart_from {
                apart.entry(name).or_default().insert(other);
                if !bug!(apart_in_one_direction) {
                    apart.entry(other).or_default().insert(name);
                }
            }
            for other in &app.definition.place.beside {
                company.entry(other).or_default().insert(name);
            }
        }
        let (now, at) = (None, BTreeMap::new());
        let mut field = Field { view, now, nodes, labelled, at, apart, company };
        for (name, app) in &view.apps {
            let now = field.now(name, app);
            field.settle(name, app, now);
        }
        field
    }

    /// The window that opens last of those which are closed now, and when: the application's own, and those of these nodes.
    fn closed(&self, app: &App, nodes: &[usize]) -> Option<(u64, Window)> {
        let now = self.now.filter(|_| !bug!(windows_are_always_open))?;
        let cards = nodes.iter().filter_map(|at| self.nodes[*at].card?.window);
        let windows = app.definition.place.window.into_iter().chain(cards);
        let waits = windows.map(|window| (window.opens_in_ms(now), window));
        waits.filter(|(opens_ms, _)| *opens_ms > 0).max_by_key(|(opens_ms, _)| *opens_ms)
    }

    fn index(&self, node: NodeId) -> Option<usize> {
        self.nodes.binary_search_by(|known| known.id.cmp(&node)).ok()
    }

    /// Where an application is: who holds a singleton's name, or who is to have it; the nodes of a pool's table.
    fn now(&self, name: &Name, app: &App) -> Vec<usize> {
        let table = self.view.table(name).iter().map(|id| id.0);
        match app.definition.mode {
            Mode::Pool | Mode::Ring => table.filter_map(|node| self.index(node)).collect(),
            Mode::Singleton => {
                let first = || table.take(1).find_map(|node| self.index(node));
                self.holder(name).or_else(first).into_iter().collect()
            }
        }
    }

    /// Notes that an application is on these nodes.
    fn settle(&mut self, name: &'a Name, app: &App, nodes: Vec<usize>) {
        let size = u64::from(app.definition.size);
        nodes.iter().for_each(|at| self.nodes[*at].load += size);
        self.at.insert(name, nodes);
    }

    /// Takes an application off the nodes where it is, which are returned.
    fn lift(&mut self, name: &Name, app: &App) -> Vec<usize> {
        let nodes = self.at.remove(name).unwrap_or_default();
        let size = u64::from(app.definition.size);
        nodes.iter().for_each(|at| self.nodes[*at].load -= size);
        nodes
    }

    fn rules<'r>(&'r self, name: &'r Name, app: &'r App, now: &[usize]) -> Rules<'r> {
        let company = self.company.get(name).into_iter().flatten().filter_map(|other| {
            let there = self.at.get(other).filter(|at| at.iter().any(|at| now.contains(at)))?;
            let mut rules = self.rules_alone(other, self.view.app(other)?, there);
            rules.beside.retain(|(of, _)| *of != name);
            Some(rules)
        });
        let company = company.collect();
        Rules { company, ..self.rules_alone(name, app, now) }
    }

    /// Whether `name` is to be beside `other`, or beside what is.
    fn follows(&self, name: &Name, other: &Name) -> bool {
        let (mut seen, mut next) = (BTreeSet::from([other]), Vec::from([other]));
        while let Some(one) = next.pop() {
            let more = self.company.get(one).into_iter().flatten().copied();
            next.extend(more.filter(|more| seen.insert(more)));
        }
        seen.contains(name)
    }

    fn rules_alone<'r>(&'r self, name: &'r Name, app: &'r App, now: &[usize]) -> Rules<'r> {
        let place = &app.definition.place;
        let labelled = |labels: &'r [Label]| {
            let nodes = |label: &'r Label| (label, self.labelled.get(label.as_str()));
            labels.iter().map(nodes).collect()
        };
        let at = |other: &'r Name| (other, self.at.get(other).map_or(&[][..], |nodes| &nodes[..]));
        let ids = place.nodes.iter().filter_map(|id| id.parse::<Id>().ok()).map(|id| id.0);
        let leaves = |at: &usize| self.nodes[*at].card.is_some_and(|card| card.draining);
        // Two that want to be beside each other have to begin somewhere, and anew where both have to leave.
        let is_somewhere = |(other, nodes): &(&'r Name, &'r [usize])| match nodes {
            [] => bug!(waits_for_its_company),
            nodes => !nodes.iter().all(leaves) || !self.follows(other, name),
        };
        let known = self.view.tables.get(name).and_then(|table| table.moved);
        let counts = |wish: &Moved| {
            let there = self.index(wish.to.0).is_some_and(|at| now.contains(&at));
            known != Some(wish.at) || there || bug!(old_moves_count_for_ever)
        };
        Rules {
            name,
            app,
            asked: app.moved.filter(counts).map(|wish| wish.to.0),
            need: labelled(&place.need),
            prefer: labelled(&place.prefer),
            avoid: labelled(&place.avoid),
            named: (!place.nodes.is_empty()).then(|| ids.collect()),
            beside: place.beside.iter().map(at).filter(is_somewhere).collect(),
            apart: self.apart.get(name).into_iter().flatten().copied().map(at).collect(),
            company: Vec::new(),
        }
    }

    /// How good a node is for an application, if it may run there at all; `here` says that it is there already.
    #[allow(clippy::too_many_lines, reason = "its steps share their state, and read best in order")]
    fn judge(
        &self,
        rules: &Rules<'_>,
        at: usize,
        here: bool,
        tell: &mut Tell<'_>,
    ) -> Option<Score> {
        let (node, definition) = (&self.nodes[at], &rules.app.definition);
        let (mut may, mut all) = (true, 0);
        let mut bar = |bars: bool, why: Arguments<'_>| {
            if bars {
                may = false;
                tell(why, None);
            }
        };
        let has = |nodes: &Option<&Vec<bool>>| nodes.is_some_and(|nodes| nodes[at]);
        bar(node.card.is_some_and(|card| card.draining), format_args!("it is drained"));
        let cordoned = node.card.is_some_and(|card| card.cordoned) && !here;
        bar(cordoned, format_args!("it is cordoned: nothing new comes there"));
        for (label, nodes) in &rules.need {
            bar(!has(nodes), format_args!("it lacks the label `{label}`"));
        }
        let named = rules.named.as_ref().is_none_or(|named| named.contains(&node.id));
        bar(!named, format_args!("it is not among the nodes that the definition names"));
        for (other, nodes) in &rules.beside {
            bar(!nodes.contains(&at), format_args!("`{other}` does not run there"));
        }
        for (other, nodes) in &rules.apart {
            bar(nodes.contains(&at), format_args!("`{other}` runs there, and they are kept apart"));
        }
        let (size, capacity) =
            (u64::from(definition.size), node.card.and_then(|card| card.capacity));
        let full = capacity.is_some_and(|capacity| node.load + size > u64::from(capacity));
        let (load, room) = (node.load, capacity.unwrap_or(0));
        bar(full, format_args!("it is full: {load} of {room} are taken, and this takes {size}"));

        let mut weigh = |counts: bool, points: i64, why: Arguments<'_>| {
            if counts {
                all += points;
                tell(why, Some(points));
            }
        };
        let report = self.view.report(rules.name, node.id);
        let given_up = report.filter(|it| it.state == State::Failed && it.build == rules.app.build);
        let why = given_up.map_or("", |report| &report.why);
        weigh(given_up.is_some(), GIVEN_UP, format_args!("it was given up there: {why}"));
        let asked = rules.asked == Some(node.id);
        weigh(asked, ASKED, format_args!("somebody moved it there"));
        let alone = !here && !self.brings_its_company(rules, at);
        weigh(alone, ALONE, format_args!("what runs beside it could not come along"));
        let in_sync = self.is_needed_replica(rules, node.id);
        weigh(in_sync, IN_SYNC, format_args!("it has an in-sync replica of the database"));
        for (label, nodes) in &rules.avoid {
            weigh(
                has(nodes),
                AVOIDED,
                format_args!("it has the label `{label}`, which is to be avoided"),
            );
        }
        for (label, nodes) in &rules.prefer {
            weigh(
                has(nodes),
                PREFERRED,
                format_args!("it has the label `{label}`, which is preferred"),
            );
        }
        let lasting = all;
        let mut weigh = |counts: bool, points: i64, why: Arguments<'_>| {
            if counts {
                all += points;
                tell(why, Some(points));
            }
        };
        let stays = if definition.mode == Mode::Singleton { SETTLED } else { STAYING };
        weigh(here, stays, format_args!("it is there already"));
        let load = load - self.company_load(rules, at);
        let points = LOAD * i64::try_from(load.min(MAX_LOAD)).unwrap_or(0);
        weigh(load > 0, points, format_args!("what else is there takes {load}"));
        may.then_some(Score { all, lasting })
    }

    /// Whether an application that runs nowhere can start on this node because every database has an in-sync replica there.
    /// Other nodes get their replicas only from a running primary.
    fn is_needed_replica(&self, rules: &Rules<'_>, node: NodeId) -> bool {
        let databases = &rules.app.definition.database;
        let is_member = |database| {
            self.view.synced(rules.name, database).is_some_and(|it| it.members.contains(&Id(node)))
        };
        !databases.is_empty()
            && databases.keys().all(is_member)
            && self.holder(rules.name).is_none()
    }

    fn is_at(&self, name: &Name, at: usize) -> bool {
        self.at.get(name).is_some_and(|nodes| nodes.contains(&at))
    }

    /// What of a node's load is there only because the application is, or comes after it.
    fn company_load(&self, rules: &Rules<'_>, at: usize) -> u64 {
        bug!(flees_its_company => return 0);
        let there = rules.company.iter().filter(|it| self.is_at(it.name, at));
        there.map(|it| u64::from(it.app.definition.size)).sum()
    }

    /// Whether there is a place on a node for what runs beside an application, too.
    fn brings_its_company(&self, rules: &Rules<'_>, at: usize) -> bool {
        let come = rules.company.iter().filter(|it| !self.is_at(it.name, at));
        let sizes = come.clone().map(|it| u64::from(it.app.definition.size)).sum::<u64>();
        let (node, size) = (&self.nodes[at], u64::from(rules.app.definition.size));
        let capacity = node.card.and_then(|card| card.capacity);
        capacity.is_none_or(|capacity| node.load + size + sizes <= u64::from(capacity))
            && come.into_iter().all(|it| self.judge(it, at, false, &mut |_, _| {}).is_some())
    }

    /// Who runs a singleton.
    fn holder(&self, name: &Name) -> Option<usize> {
        let holds = |(node, report): (NodeId, &Report)| Some((report.token?, node));
        let holder = self.view.reports(name).filter_map(holds).max();
        holder.and_then(|(_, node)| self.index(node))
    }

    /// Finds places for an application.
    fn place(
        &mut self,
        name: &'a Name,
        app: &'a App,
        allowance: &mut Allowance,
        later: &mut Later,
    ) -> Table {
        let now = self.lift(name, app);
        let rules = self.rules(name, app, &now);
        let judge = |at| self.judge(&rules, at, now.contains(&at), &mut |_, _| {});
        let scores = (0..self.nodes.len()).map(judge).collect();
        let choice = Choice { field: self, name, app, asked: rules.asked, now, scores };
        let mut chosen = match app.definition.mode {
            Mode::Ring => choice.members(allowance, later),
            Mode::Singleton | Mode::Pool => {
                choice.on_its_way().unwrap_or_else(|| choice.choose(allowance, later))
            }
        };
        chosen.sort_unstable();
        let (mut table, mut from) = (chosen.clone(), None);
        if app.definition.mode == Mode::Singleton {
            table.extend(choice.standbys(&chosen));
            from = self.holder(name).filter(|holder| !chosen.contains(holder));
        }
        let id = |at: usize| Id(self.nodes[at].id);
        let nodes: Vec<Id> = table.into_iter().map(id).collect();
        let known = self.view.tables.get(name).and_then(|table| table.moved);
        let followed =
            |wish: &Moved| known == Some(wish.at) || chosen.iter().any(|at| id(*at) == wish.to);
        let moved = app.moved.filter(followed).map(|wish| wish.at);
        let mut owners = Vec::new();
        if app.definition.mode == Mode::Ring && !nodes.is_empty() {
            let before = (self.view.tables.get(name), self.view.ring(name));
            owners = deal(before, &nodes, app.definition.partitions(), || {
                if let Some((opens_ms, _)) = self.closed(app, &[]) {
                    later.until(opens_ms);
                    return false;
                }
                let may = allowance.better > 0;
                allowance.better -= u32::from(may);
                later.postponed |= !may;
                may
            });
        }
        let table = Table { nodes, from: from.map(id), moved, owners };
        self.settle(name, app, chosen);
        table
    }
}
