//! Reference placement algorithm, following `docs/guides/applications.md` and the module
//! documentation of `core/apps/src/placement.rs`. It uses no scores and caches no loads: criteria
//! are compared lexicographically, and everything is recomputed each time.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_core::apps::placement::{Allowance, Plan};
use quorate_core::apps::record::{App, Card, Moved, State, Table, View};
use quorate_core::apps::values::{Id, Label, Mode, Name};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{NodeId, WallTime};

const STANDBYS: usize = 2;
/// Loads above this value rank equally.
const MOST_LOAD: u64 = 400_000;

/// A node's suitability. Fields are compared in order, so each outweighs all later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    is_sound: bool,
    is_asked: bool,
    has_company: bool,
    avoided: Reverse<usize>,
    preferred: usize,
    is_settled: bool,
    load: Reverse<u64>,
    is_here: bool,
}

type Ranks = SortedMap<NodeId, Rank>;

/// Builds a plan, one application at a time.
pub(super) struct Planner<'a> {
    view: &'a View,
    /// The wall clock; `None` treats every maintenance window as open.
    wall: Option<WallTime>,
    at: SortedMap<&'a Name, Vec<NodeId>>,
    /// Stopped instances, which use capacity until they have exited.
    ending: Vec<(NodeId, &'a App)>,
    plan: Plan,
}

/// Returns the nodes, best first. Ties go to the lowest id.
pub(super) fn best(ranks: &Ranks) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = ranks.keys().copied().collect();
    nodes.sort_by_key(|node| Reverse(ranks[node]));
    nodes
}

impl<'a> Planner<'a> {
    pub(super) fn new(view: &'a View, left: Allowance, wall: Option<WallTime>) -> Planner<'a> {
        let plan = Plan { tables: BTreeMap::new(), left, postponed: false, opens_ms: None };
        let mut it = Planner { view, wall, at: SortedMap::new(), ending: Vec::new(), plan };
        for (name, app) in view.apps() {
            let mut table: Vec<NodeId> = view.table(name).iter().map(|id| id.0).collect();
            if app.definition.mode == Mode::Singleton {
                table = it.holder(name).or(table.first().copied()).into_iter().collect();
            }
            table.retain(|node| view.is_up(*node));
            it.at.insert(name, table);
        }
        it
    }

    /// Returns the required table changes. `names` lists the applications that may have been
    /// removed.
    pub(super) fn plan(mut self, names: &[Name]) -> Plan {
        let view = self.view;
        for (name, app) in view.apps() {
            let now = self.lift(name);
            self.ending.extend(now.iter().filter(|_| app.rests()).map(|node| (*node, app)));
            let table = (!app.rests()).then(|| self.place(name, app, &now));
            let table = table.filter(|table| !table.nodes.is_empty());
            if table.as_ref() != view.placed(name) {
                self.plan.tables.insert(name.clone(), table);
            }
        }
        // An application whose record has a later version's format retains its table.
        let deleted = names.iter().filter(|name| view.app(name).is_none() && !view.is_unread(name));
        let deleted = deleted.filter(|name| view.placed(name).is_some());
        self.plan.tables.extend(deleted.map(|name| (name.clone(), None)));
        self.plan
    }

    /// Removes an application from its nodes in the plan, and returns those nodes.
    pub(super) fn lift(&mut self, name: &Name) -> Vec<NodeId> {
        self.at.remove(name).unwrap_or_default()
    }

    fn holder(&self, name: &Name) -> Option<NodeId> {
        let tokens = self.view.reports(name).filter_map(|(node, it)| Some((it.token?, node)));
        tokens.max().map(|(_, node)| node).filter(|node| self.view.is_up(*node))
    }

    pub(super) fn runs(&self, name: &Name, node: NodeId) -> bool {
        let state = self.view.report(name, node).map(|it| it.state);
        !matches!(state, None | Some(State::StandingBy | State::Failed))
    }

    fn says(&self, node: NodeId, holds: impl FnOnce(&Card) -> bool) -> bool {
        self.view.card(node).is_some_and(holds)
    }

    fn count(&self, node: NodeId, wanted: &[Label]) -> usize {
        let is = |has: &Label, it: &Label| has == it || has.key() == it.as_str();
        let has = |it: &&Label| self.says(node, |card| card.labels.iter().any(|has| is(has, it)));
        wanted.iter().filter(has).count()
    }

    fn nodes_of(&self, name: &Name) -> &[NodeId] {
        self.at.get(name).map_or(&[], Vec::as_slice)
    }

    fn on(&self, node: NodeId) -> impl Iterator<Item = &'a App> {
        let placed = self.view.apps().filter(move |(name, _)| self.nodes_of(name).contains(&node));
        placed.map(|(_, app)| app)
    }

    fn load(&self, node: NodeId) -> u64 {
        size(self.on(node)) + size(self.ending.iter().filter(|it| it.0 == node).map(|it| it.1))
    }

    fn has_room(&self, node: NodeId, more: u64) -> bool {
        let load = self.load(node) + more;
        !self.says(node, |card| card.capacity.is_some_and(|most| load > u64::from(most)))
    }

    /// Returns whether `name` has affinity to `other`, directly or transitively.
    fn follows(&self, name: &Name, other: &Name, steps: usize) -> bool {
        let colocated = self.view.app(name).map_or(&[][..], |app| &app.definition.place.beside);
        steps > 0 && colocated.iter().any(|it| it == other || self.follows(it, other, steps - 1))
    }

    /// Returns whether `node` is eligible, assuming that the application `with` moves there too.
    fn may(&self, app: &App, node: NodeId, is_here: bool, with: Option<&Name>) -> bool {
        let (name, constraints) = (&app.definition.name, &app.definition.place);
        let is_beside = |other: &Name| {
            let nodes = self.nodes_of(other);
            let leaves = nodes.iter().all(|node| self.says(*node, |card| card.draining));
            let begins_anew = leaves && self.follows(other, name, self.view.apps().count());
            nodes.contains(&node) || nodes.is_empty() || Some(other) == with || begins_anew
        };
        let is_apart = |other: &App| {
            let other = &other.definition;
            constraints.apart_from.contains(&other.name) || other.place.apart_from.contains(name)
        };
        !self.says(node, |card| card.draining || card.cordoned && !is_here)
            && self.count(node, &constraints.need) == constraints.need.len()
            && (constraints.nodes.is_empty() || constraints.nodes.contains(&Id(node).to_string()))
            && constraints.beside.iter().all(is_beside)
            && !self.on(node).any(is_apart)
            && self.has_room(node, size([app]))
    }

    fn is_followed(&self, name: &Name, moved: Moved) -> bool {
        self.view.placed(name).is_some_and(|table| table.moved == Some(moved.at))
    }

    /// Ranks the eligible nodes. The application must have been removed from its current nodes,
    /// `now`.
    pub(super) fn ranks(&self, name: &Name, app: &App, now: &[NodeId]) -> Ranks {
        let constraints = &app.definition.place;
        let moved = app.moved.filter(|it| !self.is_followed(name, *it) || now.contains(&it.to.0));
        let is_company = |it: &&App| {
            it.definition.place.beside.contains(name)
                && self.nodes_of(&it.definition.name).iter().any(|node| now.contains(node))
        };
        let rank = |node: NodeId| {
            let company = self.view.apps().map(|(_, it)| it).filter(is_company);
            let (placed, come): (Vec<&App>, Vec<&App>) =
                company.partition(|it| self.nodes_of(&it.definition.name).contains(&node));
            let follow = come.iter().all(|it| self.may(it, node, false, Some(name)));
            let (is_here, report) = (now.contains(&node), self.view.report(name, node));
            Rank {
                is_sound: report
                    .is_none_or(|it| (it.state, it.build) != (State::Failed, app.build)),
                is_asked: moved.is_some_and(|moved| moved.to.0 == node),
                has_company: is_here || follow && self.has_room(node, size(come) + size([app])),
                avoided: Reverse(self.count(node, &constraints.avoid)),
                preferred: self.count(node, &constraints.prefer),
                is_settled: is_here && app.definition.mode == Mode::Singleton,
                load: Reverse((self.load(node) - size(placed)).min(MOST_LOAD)),
                is_here,
            }
        };
        let up = self.view.nodes().into_iter().filter(|node| self.view.is_up(*node));
        let may = up.filter(|node| self.may(app, *node, now.contains(node), None));
        may.map(|node| (node, rank(node))).collect()
    }

    /// Returns the time until the last of the closed maintenance windows opens, if any is closed.
    pub(super) fn closed_ms(&self, app: &App, nodes: &[NodeId]) -> Option<u64> {
        let (wall, own) = (self.wall?, app.definition.place.window);
        let windows = nodes.iter().filter_map(|node| self.view.card(*node)?.window).chain(own);
        windows.map(|window| window.opens_in_ms(wall)).max().filter(|ms| *ms > 0)
    }

    /// Returns whether an optional move between `nodes` is allowed, and charges it to the rate
    /// limit.
    fn affords(&mut self, app: &App, nodes: &[NodeId]) -> bool {
        if let Some(ms) = self.closed_ms(app, nodes) {
            self.plan.opens_ms = Some(self.plan.opens_ms.unwrap_or(ms).min(ms));
            return false;
        }
        self.pays(|left| &mut left.better)
    }

    fn pays(&mut self, kind: impl FnOnce(&mut Allowance) -> &mut u32) -> bool {
        let left = kind(&mut self.plan.left);
        let may = *left > 0;
        *left -= u32::from(may);
        self.plan.postponed |= !may;
        may
    }

    fn place(&mut self, name: &'a Name, app: &App, now: &[NodeId]) -> Table {
        let (ranks, mode) = (self.ranks(name, app, now), app.definition.mode);
        let mut chosen = match self.under_way(name, &ranks) {
            _ if mode == Mode::Ring => self.members(app, now, &ranks),
            Some(to) => vec![to],
            None => self.choose(app, now, &ranks),
        };
        chosen.sort_unstable();
        let mut table =
            Table { nodes: chosen.iter().copied().map(Id).collect(), ..Table::default() };
        if mode == Mode::Singleton {
            // Load is no reason to change standbys.
            let lasting = |(node, rank): (NodeId, Rank)| {
                (node, Rank { is_settled: false, load: Reverse(0), is_here: false, ..rank })
            };
            let others =
                ranks.into_iter().filter(|(node, it)| it.is_sound && !chosen.contains(node));
            let mut others: Vec<_> = others.map(lasting).collect();
            others.sort_by_key(|(node, rank)| {
                let is_new = !self.view.table(name).contains(&Id(*node));
                (Reverse(*rank), is_new, self.standing_by(*node, name, usize::MAX))
            });
            others.truncate(STANDBYS);
            self.order_standbys(app, &chosen, &mut others);
            table.nodes.extend(others.into_iter().map(|(node, _)| Id(node)));
            table.from = self.holder(name).filter(|node| !chosen.contains(node)).map(Id);
        }
        let is_over = |it: &Moved| match (mode == Mode::Singleton, chosen.contains(&it.to.0)) {
            (true, true) => self.holder(name) == Some(it.to.0),
            (true, false) => self.view.table(name).first() == Some(&it.to),
            (false, is_chosen) => is_chosen,
        };
        let moved = app.moved.filter(|it| self.is_followed(name, *it) || is_over(it));
        table.moved = moved.map(|moved| moved.at);
        if mode == Mode::Ring && !chosen.is_empty() {
            table.owners = self.deal(app, &table.nodes);
        }
        self.at.insert(name, chosen);
        table
    }

    /// Equal standbys keep their order while the table stays, and otherwise take turns at being first.
    fn order_standbys(&self, app: &App, chosen: &[NodeId], standbys: &mut [(NodeId, Rank)]) {
        let name = &app.definition.name;
        let before: Vec<NodeId> = self.view.table(name).iter().map(|id| id.0).collect();
        let stays =
            before.first() == chosen.first() && standbys.iter().all(|it| before.contains(&it.0));
        let has_affinity = !app.definition.place.beside.is_empty()
            || self.view.apps().any(|(_, it)| it.definition.place.beside.contains(name));
        let turn = |node: NodeId| match (has_affinity, stays) {
            (true, _) => None,
            (false, true) => before.iter().position(|it| *it == node),
            (false, false) => Some(self.standing_by(node, name, 1)),
        };
        standbys.sort_by_key(|(node, rank)| (Reverse(*rank), turn(*node), *node));
    }

    /// Counts the singletons for which `node` is among the `first` standbys that are up, in the plan so far.
    fn standing_by(&self, node: NodeId, except: &Name, first: usize) -> usize {
        let stands_by = |(name, app): &(&Name, &App)| {
            let planned = self.plan.tables.get(*name).filter(|_| !app.rests());
            let table = planned.map_or(self.view.placed(name), Option::as_ref);
            let standbys = table.into_iter().flat_map(|it| it.nodes.iter().skip(1));
            standbys.filter(|id| self.view.is_up(id.0)).take(first).any(|id| id.0 == node)
                && app.definition.mode == Mode::Singleton
                && *name != except
        };
        self.view.apps().filter(stands_by).count()
    }

    /// Returns the target of a switchover in progress, unless it has become ineligible or a manual
    /// move overrides it.
    fn under_way(&self, name: &Name, ranks: &Ranks) -> Option<NodeId> {
        let table = self.view.placed(name)?;
        let (from, to) = (table.from?.0, table.nodes.first()?.0);
        let is_diverted = ranks.iter().any(|(node, it)| it.is_asked && it.is_sound && *node != to);
        (self.holder(name) == Some(from) && ranks.get(&to)?.is_sound && !is_diverted).then_some(to)
    }

    fn choose(&mut self, app: &App, now: &[NodeId], ranks: &Ranks) -> Vec<NodeId> {
        let (name, wanted) = (&app.definition.name, app.definition.count.unwrap_or(1) as usize);
        let (mut chosen, mut others): (Vec<NodeId>, Vec<NodeId>) =
            best(ranks).into_iter().partition(|node| now.contains(node));
        chosen.truncate(wanted);
        for barred in now.iter().filter(|node| !ranks.contains_key(node)) {
            let runs = self.runs(name, *barred);
            if chosen.len() == wanted {
                break;
            } else if !others.is_empty() && (!runs || self.pays(|left| &mut left.leaving)) {
                chosen.push(others.remove(0));
            } else if runs {
                chosen.push(*barred);
            }
        }
        for other in others {
            if chosen.len() < wanted {
                chosen.push(other);
                continue;
            }
            let ranked = chosen.iter_mut().filter(|node| ranks.contains_key(node));
            let worst = ranked.min_by_key(|node| (ranks[*node], Reverse(**node)));
            let Some(worst) = worst.filter(|node| ranks[*node] < ranks[&other]) else { break };
            let is_free = !self.runs(name, *worst) || ranks[&other].is_asked;
            if !is_free && !self.affords(app, &[*worst, other]) {
                break;
            }
            *worst = other;
        }
        chosen
    }

    /// Chooses a ring's nodes, preferring its current members.
    fn members(&mut self, app: &App, now: &[NodeId], ranks: &Ranks) -> Vec<NodeId> {
        let sound = best(ranks).into_iter().filter(|node| ranks[node].is_sound);
        let (mut chosen, others): (Vec<NodeId>, Vec<NodeId>) =
            sound.partition(|it| now.contains(it));
        let has_heir = chosen.len() + others.len() > 0;
        for barred in now.iter().filter(|node| !ranks.contains_key(node)) {
            let runs = self.runs(&app.definition.name, *barred);
            if runs && !(has_heir && self.pays(|left| &mut left.leaving)) {
                chosen.push(*barred);
            }
        }
        chosen.extend(others);
        let all = if chosen.is_empty() { best(ranks) } else { chosen };
        all.into_iter().take(app.definition.count.map_or(usize::MAX, |it| it as usize)).collect()
    }

    /// Assigns partitions. Owned ones stay, the rest go to the node with the fewest, and
    /// rebalancing counts as one move.
    fn deal(&mut self, app: &App, nodes: &[Id]) -> Vec<u16> {
        let name = &app.definition.name;
        let (table, ring) = (self.view.placed(name), self.view.ring(name));
        let mut shares = vec![SortedSet::new(); nodes.len()];
        let ends = |shares: &[SortedSet<u16>]| {
            let loads = || shares.iter().map(SortedSet::len).zip(0..);
            (loads().min().unwrap_or((0, 0)), loads().max().unwrap_or((0, 0_usize)))
        };
        let (all, mut free) = (0..app.definition.partitions() as u16, Vec::new());
        for partition in all.clone() {
            let owner = ring.and_then(|it| it.owner(partition)).map(|it| it.node);
            let mut owners = table.and_then(|it| it.owner(partition)).into_iter().chain(owner);
            match owners.find_map(|id| nodes.iter().position(|it| *it == id)) {
                Some(at) => drop(shares[at].insert(partition)),
                None => free.push(partition),
            }
        }
        for partition in free {
            let ((_, fewest), _) = ends(&shares);
            shares[fewest].insert(partition);
        }
        let ((least, _), (most, _)) = ends(&shares);
        let levels = most > least + 1 && (ring.is_none() || self.affords(app, &[]));
        while let ((least, to), (most, from)) = ends(&shares)
            && levels
            && most > least + 1
        {
            let last = shares[from].pop_last();
            shares[to].extend(last);
        }
        let owner = |partition| shares.iter().position(|it| it.contains(&partition));
        all.filter_map(owner).map(|at| at as u16).collect()
    }
}

fn size<'a>(apps: impl IntoIterator<Item = &'a App>) -> u64 {
    apps.into_iter().map(|app| u64::from(app.definition.size)).sum()
}
