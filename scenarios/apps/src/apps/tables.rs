//! The reference for whoever says what runs where, by the words of `docs/guides/applications.md`. It knows what that node knows,
//! and judges each plan as it is made: what is set right later was wrong all the same.
//!
//! What must hold: nothing comes to a node where it may not run; nothing is left on one that is gone, or without a place
//! while there is one; a singleton has its standbys. What could stay where it is moves only to a better node, a few at a time,
//! half a minute after a machine came or went at the earliest, and while all its windows are open. What has to move waits only
//! while others have just left.

mod due;

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::apps::agent::{Command, Event};
use quorate_core::apps::record::{App, Card, Report, Table, View};
use quorate_core::apps::window::Window;
use quorate_core::apps::words::{Id, Label, Mode, Name};
use quorate_core::machine::{Cx, NodeId, Time};

/// Windows, and from which second of a run on they are open. A run begins on a Thursday, at midnight.
pub(super) const WINDOWS: [(&str, u64); 4] = [
    ("00:01-00:30", 60),
    ("thu 00:01-24:00", 60),
    ("sun,thu 00:01-00:00", 60),
    ("wed 22:00-06:00", 0),
];
/// That midnight, in seconds since 1970.
const MIDNIGHT_S: u64 = 1_767_225_600;
/// "Half a minute after a machine has come back at the earliest."
const QUIET_MS: u64 = 30_000;
/// "A few at a time."
const FEW: usize = 2;
/// So many that have to leave do so at once, and as many more after so long.
const LEAVING: (usize, u64) = (4, 5_000);
const STANDBYS: usize = 2;

/// What is known of a node that may be the placer.
#[derive(Clone, Debug, Default)]
pub(super) struct Tables {
    token: Option<u64>,
    stopping: bool,
    /// It has something new to think about.
    news: bool,
    /// It waits to hear whether tables were written.
    waits: bool,
    up: BTreeSet<NodeId>,
    disturbed: Time,
    /// When programs were moved lately that could have stayed.
    moves: Vec<Time>,
    /// When any left their nodes lately; and when more have to have left, if some wait for that.
    left: Vec<Time>,
    due: Option<Time>,
}

/// Where applications are, and where a plan has them.
struct Change<'a> {
    cx: Cx,
    view: &'a View,
    up: &'a BTreeSet<NodeId>,
    tables: BTreeMap<&'a Name, &'a Table>,
    before: BTreeMap<&'a Name, Vec<NodeId>>,
    after: BTreeMap<&'a Name, Vec<NodeId>>,
}

pub(super) fn window(which: u8) -> Window {
    WINDOWS[usize::from(which)].0.parse().expect("a window")
}

impl Tables {
    /// The machine is about to hear this.
    pub(super) fn hears(&mut self, now: Time, command: &Command) {
        match command {
            Command::Placer(token) if *token != self.token => {
                (self.token, self.disturbed, self.waits) = (*token, now, false);
                self.moves.clear();
                self.due = None;
            }
            Command::Placed(_) => self.waits = false,
            Command::Stop => self.stopping = true,
            Command::Loaded(_) | Command::Changed(_) => {}
            _ => return,
        }
        self.news = true;
    }

    /// Whether something has to move by now, though nothing was heard.
    pub(super) fn is_due(&self, now: Time) -> bool {
        self.due.is_some_and(|at| at <= now)
    }

    /// The machine has made a step, and asked for this.
    pub(super) fn judge(&mut self, cx: Cx, view: &View, events: &[Event]) -> Result<(), String> {
        let asked = events.iter().find_map(|event| match event {
            Event::Place { token, tables } => Some((*token, tables)),
            _ => None,
        });
        let may = self.token.filter(|_| !self.waits && !self.stopping);
        if asked.is_some_and(|(token, _)| Some(token) != may) {
            return Err(format!("it writes tables, and is not to: {self:?}"));
        }
        if may.is_none()
            || !std::mem::take(&mut self.news) && asked.is_none() && !self.is_due(cx.now)
        {
            return Ok(());
        }
        self.waits = asked.is_some();
        let change = Change::new(cx, view, &self.up, asked.map(|(_, tables)| tables));
        let gone = asked.into_iter().flat_map(|(_, tables)| tables.keys());
        if let Some(name) = gone.into_iter().find(|it| view.is_unread(it) && view.app(it).is_none())
        {
            return Err(format!("{name} is of a later version, and loses its table"));
        }
        let (mut optional, mut lingers) = (0, None);
        self.left.retain(|at| at.after_ms(LEAVING.1) > cx.now);
        for (name, app) in view.apps() {
            self.left.extend(std::iter::repeat_n(cx.now, change.leave(name)));
            lingers = lingers.or(change.lingers(name, app).then_some(name));
            let is_new = asked.is_some_and(|(_, tables)| tables.contains_key(name));
            let judged = if is_new { change.is_explained(name, app) } else { Ok(()) };
            let judged = judged.and_then(|()| change.is_sound(name, app));
            let judged = judged.and_then(|()| change.is_well_chosen(name, app));
            let judged = judged.and_then(|()| change.optional(name, app));
            let (from, to) = (&change.before[name], change.tables.get(name));
            optional += judged.map_err(|wrong| format!("{name} {wrong}: {from:?}, then {to:?}"))?;
        }
        self.due = lingers.map(|_| cx.now.after_ms(LEAVING.1));
        if let Some(name) = lingers.filter(|_| self.left.len() < LEAVING.0) {
            return Err(format!("{name} stays where it may not be, and few have left: {self:?}"));
        }
        let is_quiet = self.disturbed.after_ms(QUIET_MS) <= cx.now;
        self.moves.retain(|at| at.after_ms(QUIET_MS) > cx.now);
        self.moves.extend(std::iter::repeat_n(cx.now, optional));
        if optional > 0 && (!is_quiet || optional > FEW || self.moves.len() > 2 * FEW) {
            return Err(format!("{optional} move at {:?} that could stay: {self:?}", cx.now));
        }
        Ok(())
    }

    /// Takes up who is there, whenever the registry has changed.
    pub(super) fn counts(&mut self, now: Time, view: &View) {
        if self.news && self.token.is_some() {
            let up = view.nodes().into_iter().filter(|node| view.is_up(*node)).collect();
            if std::mem::replace(&mut self.up, up) != self.up {
                self.disturbed = now;
            }
        }
    }
}

impl<'a> Change<'a> {
    fn new(
        cx: Cx,
        view: &'a View,
        up: &'a BTreeSet<NodeId>,
        asked: Option<&'a BTreeMap<Name, Option<Table>>>,
    ) -> Change<'a> {
        let (mut tables, mut before, mut after) =
            (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for (name, app) in view.apps() {
            let new = asked.and_then(|all| all.get(name));
            let table = new.map_or(view.placed(name), Option::as_ref);
            let is_single = app.definition.mode == Mode::Singleton;
            let places = |nodes: &[Id]| -> Vec<NodeId> {
                nodes.iter().take(if is_single { 1 } else { usize::MAX }).map(|id| id.0).collect()
            };
            let holds = |(node, it): (NodeId, &Report)| Some((it.token?, node));
            let holder = view.reports(name).filter_map(holds).max().map(|(_, node)| node);
            let mut now = match holder.filter(|node| is_single && up.contains(node)) {
                Some(holder) => vec![holder],
                None => places(view.table(name)),
            };
            now.retain(|node| up.contains(node));
            before.insert(name, now);
            after.insert(name, table.map_or(Vec::new(), |table| places(&table.nodes)));
            tables.extend(table.map(|table| (name, table)));
        }
        Change { cx, view, up, tables, before, after }
    }

    fn card(&self, node: NodeId) -> Card {
        self.view.card(node).cloned().unwrap_or_default()
    }

    fn count(&self, node: NodeId, wanted: &[Label]) -> usize {
        let labels = || self.view.card(node).into_iter().flat_map(|card| &card.labels);
        let has =
            |it: &&Label| labels().any(|has| [has.as_str(), has.key()].contains(&it.as_str()));
        wanted.iter().filter(has).count()
    }

    /// Whether the node itself will do.
    fn suits(&self, app: &App, node: NodeId, is_there: bool) -> bool {
        let (place, card) = (&app.definition.place, self.view.card(node));
        self.up.contains(&node)
            && card.is_none_or(|card| !card.draining && (is_there || !card.cordoned))
            && self.count(node, &place.need) == place.need.len()
            && (place.nodes.is_empty() || place.nodes.contains(&Id(node).to_string()))
    }

    /// Whether there is room, and nothing from which it is to be apart: in the plan, or also before it.
    fn fits(&self, name: &Name, app: &App, node: NodeId, also_before: bool) -> bool {
        let is_there = |other: &Name| {
            self.after[other].contains(&node) || also_before && self.before[other].contains(&node)
        };
        let mut load = app.definition.size;
        for (other, its) in self.view.apps().filter(|(other, _)| *other != name && is_there(other))
        {
            let apart = |one: &App, from| one.definition.place.apart_from.contains(from);
            if apart(app, other) || apart(its, name) {
                return false;
            }
            load += its.definition.size;
        }
        self.view.card(node).and_then(|card| card.capacity).is_none_or(|most| load <= most)
    }

    fn is_sound(&self, name: &Name, app: &App) -> Result<(), &'static str> {
        let (before, after) = (&self.before[name], &self.after[name]);
        let table = self.tables.get(name).map_or(&[][..], |table| &table.nodes);
        if app.stopped {
            return if table.is_empty() { Ok(()) } else { Err("is stopped, and has a table") };
        }
        let (definition, is_new) = (&app.definition, |node: &NodeId| !before.contains(node));
        let wanted = match definition.mode {
            Mode::Singleton => 1,
            Mode::Pool => definition.count.unwrap_or(1) as usize,
            Mode::Ring => definition.count.map_or(usize::MAX, |count| count as usize),
        };
        let most = if definition.mode == Mode::Singleton { 1 + STANDBYS } else { wanted };
        if table.len() > most || table.iter().collect::<BTreeSet<_>>().len() < table.len() {
            return Err("has too many nodes");
        }
        let may = |node: NodeId| self.suits(app, node, false) && self.fits(name, app, node, false);
        if !after.iter().copied().filter(is_new).all(may) {
            return Err("comes to a node where it may not run");
        }
        if !table.iter().skip(after.len()).all(|id| self.suits(app, id.0, !is_new(&id.0))) {
            return Err("has a standby where it may not run");
        }
        let mut free = self.free(name, app).peekable();
        if after.iter().any(|node| self.is_given_up(name, app, *node)) && free.peek().is_some() {
            return Err("stays where it was given up, and another node is free");
        }
        if table.len() < most && free.any(|node| !table.contains(&Id(node))) {
            return Err("lacks a node, and one is free");
        }
        Ok(())
    }

    /// How many programs are moved that could have stayed, if they may be.
    fn optional(&self, name: &Name, app: &App) -> Result<usize, &'static str> {
        let (before, after, place) = (&self.before[name], &self.after[name], &app.definition.place);
        let old = self.view.placed(name);
        let comes: Vec<NodeId> = after.iter().copied().filter(|it| !before.contains(it)).collect();
        let wish = app.moved.filter(|wish| old.and_then(|table| table.moved) != Some(wish.at));
        let is_asked = wish.is_some_and(|wish| comes.contains(&wish.to.0));
        let shrinks = app.definition.count.is_some_and(|count| before.len() > count as usize);
        if app.stopped || is_asked || shrinks || !place.beside.is_empty() {
            return Ok(0);
        }
        let could_stay = |node: &NodeId| {
            let is_decided = old.is_some_and(|table| table.from == Some(Id(*node)));
            let runs = self.view.report(name, *node).is_some_and(Report::is_at_work);
            let may = self.suits(app, *node, true) && self.fits(name, app, *node, true);
            !after.contains(node) && runs && may && !is_decided
        };
        let is_open = |it: Option<Window>| {
            let opens = (0..).zip(WINDOWS).find(|(which, _)| Some(window(*which)) == it);
            opens.is_none_or(|(_, (_, s))| s == 0 || self.cx.wall.0 / 1_000 >= MIDNIGHT_S + s)
        };
        let worth = |node| self.worth(app, node);
        let leave: Vec<NodeId> = before.iter().copied().filter(could_stay).collect();
        for from in leave.iter().copied() {
            let is_pool = app.definition.mode == Mode::Pool;
            let is_better =
                |to: NodeId| worth(to) > worth(from) || is_pool && worth(to) == worth(from);
            if !comes.iter().copied().any(is_better) {
                return Err("leaves a node for none that is better");
            }
            let may_come = comes.iter().any(|to| is_open(self.card(*to).window));
            if !(is_open(place.window) && is_open(self.card(from).window) && may_come) {
                return Err("moves outside a window");
            }
        }
        Ok(leave.len())
    }
}
