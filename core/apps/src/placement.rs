//! Placement: a pure function that decides which nodes run each application, from the definitions,
//! the nodes' settings and the current status. Every machine computes the same result, because all
//! arithmetic is on integers and ties are broken by ID.
//!
//! **Eligibility.** A node is eligible if it is up, is neither cordoned nor drained, has the
//! required labels and enough capacity, runs the applications in `beside` and runs none of those in
//! `apart_from`. A cordoned node remains eligible for the applications that it already runs.
//!
//! **Scoring.** Every eligible node gets a score, which [`explain`] itemizes. The weights are far
//! enough apart that no combination of lesser factors outweighs a greater one. In descending order
//! the factors are: the node gave up on the build; an operator moved the application there;
//! applications with affinity to it could not follow; an in-sync replica of a database that has no
//! primary; avoided labels; preferred labels; a singleton is already there; the node's load. A
//! singleton, which is unavailable while it moves, therefore never moves just to balance load. Pool
//! instances move when loads differ by two or more.
//!
//! **Rate limits.** Moves off ineligible nodes and moves to better nodes each have an
//! [`Allowance`]. The [`rate_limit`] at which it is replenished prevents a flapping machine from moving
//! everything back and forth. An application that runs nowhere is placed at once. An instance on an
//! ineligible node stays there if it has nowhere else to go: only `stop` ends a program.
//!
//! **Affinity.** An application with affinity to another follows it, so its load does not count
//! against that other application's node. Two applications with mutual affinity can start on any
//! eligible node, and start over elsewhere when both must leave.
//!
//! **Maintenance windows.** A move to a better node also waits for the [`window`](crate::definition::window) of
//! the application and of both nodes, if they have one.
//!
//! **Rings.** A ring runs on every eligible node, or on up to `count` nodes, with current members
//! taking precedence. Its table also assigns the partitions ([`ring::table`](crate::ring::table)).
//! Giving new members their share counts as one move.
//!
//! **Standbys.** A singleton's table also lists the next [`STANDBYS`] nodes. They campaign for its
//! lock, so failover needs no placer. Of equally suitable nodes, those in the table stay, because they
//! have the replicas; then come those that stand by for the fewest others. The first of them is the one
//! that is first for the fewest others, so that a failure spreads a node's programs. Affinity leaves an
//! application without any, unless it has a database: see `affinity`.
//!
//! Each node records in a [`timeline`] where applications have run, for operators.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::fmt::Arguments;

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{NodeId, WallTime};
use serde::{Deserialize, Serialize};

use crate::definition::STANDBYS;
use crate::definition::window::Window;
use crate::record::update::Update;
use crate::record::{App, Card, Moved, Report, State, Table, View};
use crate::ring::table::assign_partitions;
use crate::update::{Trial, is_retiring};
use crate::values::{Id, Label, Mode, Name};
use choice::Choice;

mod affinity;
mod choice;
pub mod rate_limit;
pub mod rebalance;
#[cfg(test)]
mod tests;
pub mod timeline;
mod updates;

pub use affinity::followed_to;

/// Weights of the scoring factors. Each outweighs all lesser factors combined.
const GIVEN_UP: i64 = -1_000_000_000_000;
const MOVE_REQUESTED: i64 = 200_000_000_000;
const BREAKS_AFFINITY: i64 = -80_000_000_000;
const IN_SYNC: i64 = 70_000_000_000;
const AVOIDED: i64 = -1_000_000_000;
const PREFERRED: i64 = 10_000_000;
const SINGLETON_STAYING: i64 = 5_000_000;
const STAYING: i64 = 5;
const LOAD: i64 = -10;
/// Cap on the load that counts towards a node's score.
const MAX_LOAD: u64 = 400_000;

/// The number of running instances that may be moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// Moves off nodes that are no longer eligible.
    pub leaving: u32,
    /// Optional moves to nodes with a better score.
    pub better: u32,
}

impl Allowance {
    /// An unlimited allowance.
    pub const ALL: Allowance = Allowance { leaving: u32::MAX, better: u32::MAX };
}

/// The result of planning: the placement changes to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The placement tables that change. `None` deletes the table of an application that is to run
    /// nowhere.
    pub tables: BTreeMap<Name, Option<Table>>,
    /// The unused part of the allowance.
    pub left: Allowance,
    /// Whether any move was postponed because the allowance ran out.
    pub postponed: bool,
    /// Milliseconds until the next maintenance window opens that a move is waiting for.
    pub opens_ms: Option<u64>,
}

/// One factor in a node's score for an application.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Reason {
    /// Whether this factor makes the node ineligible.
    pub bars: bool,
    /// The factor's contribution to the score, if it does not make the node ineligible.
    pub points: i64,
    /// A human-readable description of the factor.
    pub text: String,
}

/// A node's score for an application, with the factors behind it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Judged {
    /// The node that was scored.
    pub node: NodeId,
    /// The total score, or `None` if the node is ineligible.
    pub score: Option<i64>,
    /// The factors that determined the score.
    pub reasons: Vec<Reason>,
}

/// The moves that planning has deferred, for lack of allowance or until a maintenance window.
#[derive(Clone, Copy, Debug, Default)]
struct Deferred {
    postponed: bool,
    opens_ms: Option<u64>,
}

/// Plans the placement as if every maintenance window were open.
#[must_use]
pub fn plan(view: &View, allowance: Allowance) -> Plan {
    decide(view, allowance, None)
}

/// Plans the placement at wall-clock time `now`, respecting maintenance windows.
#[must_use]
pub fn plan_at(view: &View, allowance: Allowance, now: WallTime) -> Plan {
    decide(view, allowance, Some(now))
}

/// If a move of the application is waiting for a maintenance window, returns the target node, the
/// window, and the milliseconds until it opens.
#[must_use]
pub fn awaits(view: &View, name: &Name, now: WallTime) -> Option<(NodeId, Window, u64)> {
    let app = view.app(name)?;
    let at = |now| decide(view, Allowance::ALL, now).tables.remove(name).flatten();
    let table = at(None).filter(|table| Some(table) != at(Some(now)).as_ref())?;
    let to = table.nodes.iter().take(app.definition.instances());
    let to =
        to.map(|id| id.0).find(|node| !view.report(name, *node).is_some_and(Report::is_at_work))?;
    let field = Planner { now: Some(now), ..Planner::new(view) };
    let mut nodes = field.now(name, app);
    nodes.extend(field.index(to));
    let (opens_ms, window) = field.last_closed_window(app, &nodes)?;
    Some((to, window, opens_ms))
}

fn decide(view: &View, mut allowance: Allowance, now: Option<WallTime>) -> Plan {
    let mut field = Planner { now, ..Planner::new(view) };
    let (mut tables, mut later) = (BTreeMap::new(), Deferred::default());
    for (name, app) in &view.apps {
        bug!(gone_nodes_keep_their_programs =>
            if view.table(name).iter().any(|id| !view.is_up(id.0)) { continue });
        let table = if app.rests() {
            field.assign(name, app, Vec::new());
            Table::default()
        } else {
            field.place(name, app, &mut allowance, &mut later)
        };
        // An application with no nodes has no table.
        let table = Some(table).filter(|table| !table.nodes.is_empty());
        if view.tables.get(name) != table.as_ref() {
            tables.insert(name.clone(), table);
        }
    }
    let stays = |name: &&Name| !view.apps.contains_key(name) && !view.is_unread(name);
    tables.extend(view.tables.keys().filter(stays).map(|name| (name.clone(), None)));
    Plan { tables, left: allowance, postponed: later.postponed, opens_ms: later.opens_ms }
}

impl Deferred {
    fn until(&mut self, opens_ms: u64) {
        self.opens_ms = Some(self.opens_ms.map_or(opens_ms, |earliest| earliest.min(opens_ms)));
    }
}

/// Scores every known node for one application, and returns them best first.
#[must_use]
pub fn explain(view: &View, name: &Name) -> Vec<Judged> {
    let Some(app) = view.app(name) else { return Vec::new() };
    let mut field = Planner::new(view);
    let now = field.unassign(name, app);
    let rules = field.rules(name, app, &now);
    let judge = |at: usize| {
        let mut reasons = Vec::new();
        let score = field.score(&rules, at, now.contains(&at), &mut |text, points| {
            let (bars, text) = (points.is_none(), text.to_string());
            reasons.push(Reason { bars, points: points.unwrap_or(0), text });
        });
        Judged { node: field.nodes[at].id, score: score.map(|score| score.total), reasons }
    };
    let mut judged: Vec<Judged> = (0..field.nodes.len()).map(judge).collect();
    let away = view.nodes().into_iter().filter(|node| !view.is_up(*node));
    judged.extend(away.map(|node| {
        let text = "it is down, or does not run applications".into();
        Judged { node, score: None, reasons: [Reason { bars: true, points: 0, text }].into() }
    }));
    judged.sort_by(|a, b| b.score.cmp(&a.score).then(a.node.cmp(&b.node)));
    judged
}

/// A node that is up, with its load.
struct Node<'a> {
    id: NodeId,
    card: Option<&'a Card>,
    /// The total size of the instances placed on the node.
    load: u64,
    /// The number of singletons for which it is a standby.
    standing_by: usize,
    /// The number of those for which it is the first standby that is up.
    next_in_line: usize,
}

/// The working state of planning: the nodes that are up, and the placement so far.
struct Planner<'a> {
    view: &'a View,
    /// The current time, or `None` to treat every maintenance window as open.
    now: Option<WallTime>,
    /// The nodes that are up, sorted by ID.
    nodes: Vec<Node<'a>>,
    /// For each label, and for each label key alone, which nodes have it.
    labelled: SortedMap<&'a str, Vec<bool>>,
    /// The indices of the nodes that run each application, excluding a singleton's standbys.
    at: SortedMap<&'a Name, Vec<usize>>,
    /// The anti-affinity relation between applications, made symmetric.
    apart: SortedMap<&'a Name, SortedSet<&'a Name>>,
    /// For each application, the applications that have affinity to it.
    followers: SortedMap<&'a Name, SortedSet<&'a Name>>,
}

/// An application's placement constraints, resolved once for all nodes.
struct Rules<'r> {
    name: &'r Name,
    app: &'r App,
    /// The node to which an operator has moved the application.
    requested_node: Option<NodeId>,
    update: Option<&'r Update>,
    need: Vec<Labelled<'r>>,
    prefer: Vec<Labelled<'r>>,
    avoid: Vec<Labelled<'r>>,
    named: Option<BTreeSet<NodeId>>,
    beside: Vec<(&'r Name, &'r [usize])>,
    apart: Vec<(&'r Name, &'r [usize])>,
    /// The constraints of co-located applications with affinity to this one, which would have to
    /// move with it.
    followers: Vec<Rules<'r>>,
}

/// A label and which nodes have it, or `None` if no node does.
type Labelled<'r> = (&'r Label, Option<&'r Vec<bool>>);

/// A node's score for an application.
#[derive(Clone, Copy)]
struct Score {
    total: i64,
    /// The score without the transient factors: load and current placement.
    stable: i64,
}

/// A callback that receives each scoring factor. A factor without points makes the node ineligible.
type ReasonSink<'t> = dyn FnMut(Arguments<'_>, Option<i64>) + 't;

impl<'a> Planner<'a> {
    fn new(view: &'a View) -> Planner<'a> {
        let node = |id: &NodeId| Node {
            id: *id,
            card: view.cards.get(id),
            load: 0,
            standing_by: 0,
            next_in_line: 0,
        };
        let nodes: Vec<Node<'a>> = view.up.iter().map(node).collect();
        let mut labelled = SortedMap::<&str, Vec<bool>>::new();
        for (at, node) in nodes.iter().enumerate() {
            for label in node.card.iter().flat_map(|card| &card.labels) {
                for text in [label.as_str(), label.key()] {
                    labelled.entry(text).or_insert_with(|| vec![false; nodes.len()])[at] = true;
                }
            }
        }
        let mut apart = SortedMap::<&Name, SortedSet<&Name>>::new();
        let mut company = SortedMap::<&Name, SortedSet<&Name>>::new();
        for (name, app) in &view.apps {
            for other in &app.definition.place.apart_from {
                apart.entry(name).or_default().insert(other);
                apart.entry(other).or_default().insert(name);
            }
            for other in &app.definition.place.beside {
                company.entry(other).or_default().insert(name);
            }
        }
        let (now, at) = (None, SortedMap::new());
        let mut field = Planner { view, now, nodes, labelled, at, apart, followers: company };
        for (name, app) in &view.apps {
            let now = field.now(name, app);
            field.assign(name, app, now);
            field.count_standbys(&field.standbys(name, app), |count| *count += 1);
        }
        field
    }

    /// Returns the standbys in an application's table that are up.
    fn standbys(&self, name: &Name, app: &App) -> Vec<usize> {
        let is_singleton = app.definition.mode == Mode::Singleton;
        let standbys = self.view.table(name).iter().skip(1).filter(|_| is_singleton);
        standbys.filter_map(|id| self.index(id.0)).collect()
    }

    /// Applies `change` to the nodes' counts for one application's standbys.
    fn count_standbys(&mut self, standbys: &[usize], change: fn(&mut usize)) {
        standbys.iter().for_each(|at| change(&mut self.nodes[*at].standing_by));
        standbys.iter().take(1).for_each(|at| change(&mut self.nodes[*at].next_in_line));
    }

    /// Among the closed maintenance windows of the application and of `nodes`, returns the one that
    /// opens last, with the milliseconds until then.
    fn last_closed_window(&self, app: &App, nodes: &[usize]) -> Option<(u64, Window)> {
        let now = self.now?;
        let cards = nodes.iter().filter_map(|at| self.nodes[*at].card?.window);
        let windows = app.definition.place.window.into_iter().chain(cards);
        let waits = windows.map(|window| (window.opens_in_ms(now), window));
        waits.filter(|(opens_ms, _)| *opens_ms > 0).max_by_key(|(opens_ms, _)| *opens_ms)
    }

    fn index(&self, node: NodeId) -> Option<usize> {
        self.nodes.binary_search_by(|candidate| candidate.id.cmp(&node)).ok()
    }

    /// Returns an application's current nodes. For a singleton this is the lock holder, or else the
    /// first node of its table that is up. For a pool or ring it is the table's nodes that are up.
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

    /// Records that an application is placed on `nodes`, and adds its size to their load.
    fn assign(&mut self, name: &'a Name, app: &App, nodes: Vec<usize>) {
        let size = u64::from(app.definition.size);
        nodes.iter().for_each(|at| self.nodes[*at].load += size);
        self.at.insert(name, nodes);
    }

    /// Removes an application from its nodes and their load, and returns those nodes.
    fn unassign(&mut self, name: &Name, app: &App) -> Vec<usize> {
        let nodes = self.at.remove(name).unwrap_or_default();
        let size = u64::from(app.definition.size);
        nodes.iter().for_each(|at| self.nodes[*at].load -= size);
        nodes
    }

    fn rules<'r>(&'r self, name: &'r Name, app: &'r App, now: &[usize]) -> Rules<'r> {
        let company = self.followers.get(name).into_iter().flatten().filter_map(|other| {
            let other_nodes =
                self.at.get(other).filter(|at| at.iter().any(|at| now.contains(at)))?;
            let mut rules = self.rules_without_followers(other, self.view.app(other)?, other_nodes);
            rules.beside.retain(|(of, _)| *of != name);
            Some(rules)
        });
        let company = company.collect();
        Rules { followers: company, ..self.rules_without_followers(name, app, now) }
    }

    /// Returns whether `name` has affinity to `other`, directly or transitively.
    fn follows(&self, name: &Name, other: &Name) -> bool {
        let (mut seen, mut next) = (SortedSet::from([other]), Vec::from([other]));
        while let Some(one) = next.pop() {
            let more = self.followers.get(one).into_iter().flatten().copied();
            next.extend(more.filter(|more| seen.insert(more)));
        }
        seen.contains(name)
    }

    fn rules_without_followers<'r>(
        &'r self,
        name: &'r Name,
        app: &'r App,
        now: &[usize],
    ) -> Rules<'r> {
        let placement = &app.definition.place;
        let labelled = |labels: &'r [Label]| {
            let nodes = |label: &'r Label| (label, self.labelled.get(label.as_str()));
            labels.iter().map(nodes).collect()
        };
        let at = |other: &'r Name| (other, self.at.get(other).map_or(&[][..], |nodes| &nodes[..]));
        let ids = placement.nodes.iter().filter_map(|id| id.parse::<Id>().ok()).map(|id| id.0);
        let leaves = |at: &usize| self.nodes[*at].card.is_some_and(|card| card.draining);
        // Ignore affinity to an application that runs nowhere, or mutual affinity on nodes being
        // drained. Otherwise each would wait for the other.
        let is_somewhere = |(other, nodes): &(&'r Name, &'r [usize])| {
            bug!(waits_for_its_company => if nodes.is_empty() { return true });
            !nodes.is_empty() && (!nodes.iter().all(leaves) || !self.follows(other, name))
        };
        let applied_move = self.view.tables.get(name).and_then(|table| table.moved);
        let counts = |request: &Moved| {
            let is_at_target = self.index(request.to.0).is_some_and(|at| now.contains(&at));
            bug!(old_moves_count_for_ever => return true);
            applied_move != Some(request.at) || is_at_target
        };
        Rules {
            name,
            app,
            requested_node: app.moved.filter(counts).map(|request| request.to.0),
            update: self.view.update(name),
            need: labelled(&placement.need),
            prefer: labelled(&placement.prefer),
            avoid: labelled(&placement.avoid),
            named: (!placement.nodes.is_empty()).then(|| ids.collect()),
            beside: placement.beside.iter().map(at).filter(is_somewhere).collect(),
            apart: self.apart.get(name).into_iter().flatten().copied().map(at).collect(),
            followers: Vec::new(),
        }
    }

    /// Returns the score of node `at` for an application, or `None` if the node is ineligible.
    /// `here` means that the application is already on that node.
    fn score(
        &self,
        rules: &Rules<'_>,
        at: usize,
        here: bool,
        explain: &mut ReasonSink<'_>,
    ) -> Option<Score> {
        let (node, definition) = (&self.nodes[at], &rules.app.definition);
        let (may, mut all, load) = (self.is_eligible(rules, at, here, explain), 0, node.load);
        let has = |nodes: &Option<&Vec<bool>>| nodes.is_some_and(|nodes| nodes[at]);
        let mut weigh = |counts: bool, points: i64, why: Arguments<'_>| {
            if counts {
                all += points;
                explain(why, Some(points));
            }
        };
        let report = self.view.report(rules.name, node.id);
        let given_up = report.filter(|it| it.state == State::Failed && it.build == rules.app.build);
        let why = given_up.map_or("", |report| &report.why);
        weigh(
            given_up.is_some(),
            GIVEN_UP,
            format_args!("the application failed there repeatedly: {why}"),
        );
        let is_requested = rules.requested_node == Some(node.id);
        weigh(
            is_requested,
            MOVE_REQUESTED,
            format_args!("an operator moved the application there"),
        );
        let alone = !here && !rules.followers.is_empty() && !self.followers_fit(rules, at);
        weigh(
            alone,
            BREAKS_AFFINITY,
            format_args!("applications that must run beside this one could not move there"),
        );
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
                PREFERRED * i64::from(definition.place.weight(label)),
                format_args!("it has the label `{label}`, which is preferred"),
            );
        }
        let lasting = all;
        let mut weigh = |counts: bool, points: i64, why: Arguments<'_>| {
            if counts {
                all += points;
                explain(why, Some(points));
            }
        };
        let stays = if definition.mode == Mode::Singleton { SINGLETON_STAYING } else { STAYING };
        weigh(here, stays, format_args!("the application is already there"));
        let load = load - self.follower_load(rules, at);
        let points = LOAD * i64::try_from(load.min(MAX_LOAD)).unwrap_or(0);
        weigh(load > 0, points, format_args!("its load from other applications is {load}"));
        may.then_some(Score { total: all, stable: lasting })
    }

    /// Whether the application may run on a node. Reports every reason against it.
    fn is_eligible(
        &self,
        rules: &Rules<'_>,
        at: usize,
        here: bool,
        explain: &mut ReasonSink<'_>,
    ) -> bool {
        let (node, definition) = (&self.nodes[at], &rules.app.definition);
        let mut may = true;
        let mut bar = |bars: bool, why: Arguments<'_>| {
            if bars {
                may = false;
                explain(why, None);
            }
        };
        let has = |nodes: &Option<&Vec<bool>>| nodes.is_some_and(|nodes| nodes[at]);
        bar(node.card.is_some_and(|card| card.draining), format_args!("it is drained"));
        let is_blue = rules.update.is_some_and(|update| is_retiring(self.view, update, node.id));
        bar(is_blue, format_args!("it runs the previous version during a blue-green update"));
        let cordoned = node.card.is_some_and(|card| card.cordoned) && !here;
        bar(cordoned, format_args!("it is cordoned and accepts no new instances"));
        for (label, nodes) in &rules.need {
            bar(!has(nodes), format_args!("it does not have the label `{label}`"));
        }
        if let Some(why) =
            definition.volume_image().and_then(|_| self.view.volume_obstacle(node.id))
        {
            bar(true, format_args!("it cannot have volumes, because {why}"));
        }
        if let Some(why) = self.view.gate_obstacle(node.id, definition) {
            bar(true, format_args!("it cannot have the commit gate: {why}"));
        }
        let named = rules.named.as_ref().is_none_or(|named| named.contains(&node.id));
        bar(!named, format_args!("it is not listed in the definition's `place.nodes`"));
        for (other, nodes) in &rules.beside {
            bar(!nodes.contains(&at), format_args!("`{other}` does not run there"));
        }
        for (other, nodes) in &rules.apart {
            bar(
                nodes.contains(&at),
                format_args!("`{other}` runs there, and `apart_from` forbids sharing a node"),
            );
        }
        let (size, capacity) =
            (u64::from(definition.size), node.card.and_then(|card| card.capacity));
        let full = capacity.is_some_and(|capacity| node.load + size > u64::from(capacity));
        let (load, room) = (node.load, capacity.unwrap_or(0));
        bar(
            full,
            format_args!(
                "it is full: {load} of {room} capacity units are used, and this application needs {size}"
            ),
        );
        may
    }

    /// Returns whether an application that runs nowhere can start on this node because every
    /// database has an in-sync replica there. Other nodes get their replicas only from a running
    /// primary.
    fn is_needed_replica(&self, rules: &Rules<'_>, node: NodeId) -> bool {
        let databases = &rules.app.definition.database;
        let is_member = |database| {
            self.view.synced(rules.name, database).is_some_and(|it| it.members.contains(&Id(node)))
        };
        !databases.is_empty()
            && databases.keys().all(is_member)
            && self.holder(rules.name).is_none()
    }

    /// Returns the index of the node that holds a singleton's lock.
    fn holder(&self, name: &Name) -> Option<usize> {
        let holds = |(node, report): (NodeId, &Report)| Some((report.token?, node));
        let holder = self.view.reports(name).filter_map(holds).max();
        holder.and_then(|(_, node)| self.index(node))
    }

    /// Returns whether an operator's move has been carried out or abandoned. A singleton has moved
    /// only when the target holds its lock, because another candidate may acquire the lock first.
    fn is_move_settled(&self, name: &Name, app: &App, request: Moved, chosen: &[usize]) -> bool {
        let (table, target) = (self.view.tables.get(name), self.index(request.to.0));
        if table.is_some_and(|table| table.moved == Some(request.at)) {
            return true;
        }
        let is_chosen = target.is_some_and(|target| chosen.contains(&target));
        match app.definition.mode {
            Mode::Pool | Mode::Ring => is_chosen,
            Mode::Singleton if is_chosen => self.holder(name) == target,
            Mode::Singleton => self.view.table(name).first() == Some(&request.to),
        }
    }

    /// Chooses the nodes for one application and returns its placement table.
    fn place(
        &mut self,
        name: &'a Name,
        app: &'a App,
        allowance: &mut Allowance,
        later: &mut Deferred,
    ) -> Table {
        let now = self.unassign(name, app);
        self.count_standbys(&self.standbys(name, app), |count| *count -= 1);
        let kept = self.after_abort(name, app, &now);
        let is_updating = kept.is_some() || Trial::of(self.view, name).is_some();
        let now = kept.unwrap_or(now);
        let rules = self.rules(name, app, &now);
        let judge = |at| self.score(&rules, at, now.contains(&at), &mut |_, _| {});
        let scores = (0..self.nodes.len()).map(judge).collect();
        let choice = Choice {
            planner: self,
            name,
            app,
            requested_node: rules.requested_node,
            current: now,
            is_updating,
            scores,
        };
        let mut chosen = match app.definition.mode {
            Mode::Ring => choice.members(allowance, later),
            Mode::Singleton | Mode::Pool => {
                choice.switchover_target().unwrap_or_else(|| choice.choose(allowance, later))
            }
        };
        chosen.sort_unstable();
        let (mut table, mut from) = (chosen.clone(), None);
        if app.definition.mode == Mode::Singleton {
            table.extend(match rules.beside.is_empty() || app.definition.database.is_empty() {
                true => choice.standbys(&chosen),
                false => Choice { scores: self.follower_scores(rules), ..choice }.standbys(&chosen),
            });
            from = self.holder(name).filter(|holder| !chosen.contains(holder));
            self.count_standbys(table.get(1..).unwrap_or_default(), |count| *count += 1);
        }
        self.order_canaries(name, &mut table);
        let id = |at: usize| Id(self.nodes[at].id);
        let nodes: Vec<Id> = table.into_iter().map(id).collect();
        let is_settled = |request: &Moved| self.is_move_settled(name, app, *request, &chosen);
        let moved = app.moved.filter(is_settled).map(|request| request.at);
        let mut owners = Vec::new();
        if app.definition.mode == Mode::Ring && !nodes.is_empty() {
            let before = (self.view.tables.get(name), self.view.ring(name));
            owners = assign_partitions(before, &nodes, app.definition.partitions(), || {
                if let Some((opens_ms, _)) = self.last_closed_window(app, &[]) {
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
        self.assign(name, app, chosen);
        table
    }
}
