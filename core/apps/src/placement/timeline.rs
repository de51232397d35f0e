//! The timeline of each application's moves, derived from the changes to the registry.
//!
//! The registry holds only the present, so each node [observes](Timeline::observe) every revision.
//! A move's time and duration come from the timestamps in the replicated reports, which makes them
//! the same on every node. The exception is an outage in which no node could take over: the registry
//! does not say when a report expired or the quorum was lost, so the observer's clock measures
//! it. Nodes [merge](Timeline::merge) each other's moves, which settles that difference and fills
//! in what a node missed while it was down.
//!
//! Nothing acts on the timeline. It exists for operators. It is not stored, so it is lost if all
//! members stop at once.

use alloc::vec::Vec;
use core::ops::Range;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, WallTime};
use serde::{Deserialize, Serialize};

use crate::definition::strategy::Strategy;
use crate::record::{App, Report, State, View};
use crate::update::Trial;
use crate::values::{Id, Mode, Name};

#[cfg(test)]
mod tests;

/// Maximum number of moves that are kept for one application. The oldest are dropped.
pub const MAX_MOVES: usize = 32;
quorate_machine::limit!(pub MAX_MOVES: usize, 1..=4);

/// An instance became ready on a node that did not serve the application just before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Move {
    /// The cause of the move.
    pub kind: MoveKind,
    /// The node whose instance was replaced, unless this is a start.
    pub from: Option<Id>,
    /// The node of the new instance.
    pub to: Id,
    /// When the new instance became ready, in milliseconds since the Unix epoch by its node's clock.
    pub at_ms: u64,
    /// How long neither instance was ready, in milliseconds. If the old node was lost, this is an
    /// estimate: its lease's TTL plus the startup time. For a start, it is the startup time.
    pub duration_ms: u64,
}

/// The cause of a [`Move`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MoveKind {
    /// The instance replaces no other.
    Start,
    /// The old instance was stopped in order, as by a move, a drain or its node's shutdown.
    Switchover,
    /// The old instance kept failing or lost its lease, or its node was lost.
    Failover,
}

impl MoveKind {
    /// Returns the name that JSON documents use.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            MoveKind::Start => "start",
            MoveKind::Switchover => "switchover",
            MoveKind::Failover => "failover",
        }
    }
}

/// What one observer has counted for an application. Merged moves are not included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Totals {
    /// The number of failovers.
    pub failovers: u64,
    /// The number of switchovers.
    pub switchovers: u64,
    /// The number of times that an instance failed and had to be restarted.
    pub restarts: u64,
}

/// One node's record of the moves of all applications.
#[derive(Clone, Debug)]
pub struct Timeline {
    /// The TTL of the lease to which reports are attached, in milliseconds.
    report_ttl_ms: u64,
    /// The time since which the observer has known no cluster leader, if it knows none.
    leaderless_since_ms: Option<u64>,
    /// The latest period without a leader that was long enough for leases to expire.
    leaderless_ms: Option<Range<u64>>,
    apps: SortedMap<Name, History>,
}

#[derive(Clone, Debug, Default)]
struct History {
    /// Oldest first.
    moves: Vec<Move>,
    totals: Totals,
    /// The reports as they were last observed.
    reports: SortedMap<NodeId, Observed>,
    /// The nodes that serve the application, or did and have not been replaced yet.
    hosts: SortedMap<NodeId, Host>,
    /// The highest fencing token under which a singleton has been ready.
    token: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Observed {
    state: State,
    since_ms: u64,
    failures: u32,
    /// When the node began its attempt to become ready.
    began_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Host {
    Serving,
    /// The instance reported at `at_ms` that it is no longer ready.
    Left {
        at_ms: u64,
        failed: bool,
    },
    /// The instance that was ready since `ready_ms` disappeared at `observed_ms`, by the observer's
    /// clock.
    Lost {
        ready_ms: u64,
        observed_ms: u64,
    },
}

/// The application at the revision that is being observed.
struct Revision<'a> {
    view: &'a View,
    name: &'a Name,
    app: &'a App,
    now_ms: u64,
    /// The time after which a lost node is replaced.
    ttl_ms: u64,
    /// A period without a leader that has just ended, and during which the application was stopped.
    leaderless_ms: Option<&'a Range<u64>>,
}

impl Timeline {
    /// Creates an empty timeline. `report_ttl_ms` is the time after which a lost node's reports
    /// expire.
    #[must_use]
    pub fn new(report_ttl_ms: u64) -> Timeline {
        Timeline {
            report_ttl_ms,
            leaderless_since_ms: None,
            leaderless_ms: None,
            apps: SortedMap::new(),
        }
    }

    /// Observes whether the cluster has a leader. Without one, singletons and rings stop, but the
    /// registry cannot record that.
    pub fn observe_leader(&mut self, has_leader: bool, WallTime(now_ms): WallTime) {
        if !has_leader {
            self.leaderless_since_ms.get_or_insert(now_ms);
        } else if let Some(since_ms) = self.leaderless_since_ms.take()
            && now_ms.saturating_sub(since_ms) > self.report_ttl_ms
        {
            self.leaderless_ms = Some(since_ms..now_ms);
        }
    }

    /// Continues from `view` after revisions were missed. Records no move, because it is unknown how
    /// the instances got where they are.
    pub fn resume(&mut self, view: &View) {
        self.apps.retain(|name, _| view.app(name).is_some());
        for (name, _) in view.apps() {
            let history = self.apps.entry(name.clone()).or_default();
            let (moves, totals) = (core::mem::take(&mut history.moves), history.totals);
            *history = History { moves, totals, ..History::default() };
            for (node, report) in view.reports(name) {
                history.reports.insert(node, Observed::new(report, None));
                if report.state == State::Ready {
                    history.hosts.insert(node, Host::Serving);
                } else if report.is_at_work() {
                    let host = Host::Left { at_ms: report.since_ms, failed: report.failures > 0 };
                    history.hosts.insert(node, host);
                }
            }
        }
    }

    /// Observes an application after a revision that changed one of its records. Returns whether
    /// other nodes may know more: the application is new, or an instance has become ready.
    pub fn observe(&mut self, view: &View, name: &Name, now: WallTime) -> bool {
        let Some(app) = view.app(name) else {
            self.apps.remove(name);
            return false;
        };
        let is_new = !self.apps.contains_key(name);
        let history = self.apps.entry(name.clone()).or_default();
        let ttl_ms = match app.definition.mode {
            Mode::Singleton => app.definition.ttl.0,
            Mode::Pool | Mode::Ring => self.report_ttl_ms,
        };
        // Leases do not age without a leader.
        let is_recent =
            |it: &&Range<u64>| now.0.saturating_sub(it.end) <= ttl_ms + self.report_ttl_ms;
        let stops = app.definition.mode != Mode::Pool;
        let leaderless_ms = self.leaderless_ms.as_ref().filter(|it| stops && is_recent(it));
        let revision = Revision { view, name, app, now_ms: now.0, ttl_ms, leaderless_ms };
        history.observe_departures(&revision);
        let arrivals = history.observe_reports(&revision);
        for node in &arrivals {
            history.arrive(&revision, *node);
        }
        history.forget_surplus_hosts(&revision);
        is_new || !arrivals.is_empty()
    }

    /// Adds the moves that another node has recorded. Ignores an unknown application.
    pub fn merge(&mut self, name: &Name, moves: &[Move]) {
        let Some(history) = self.apps.get_mut(name) else { return };
        moves.iter().for_each(|other| history.insert(*other));
    }

    /// Returns an application's latest moves, oldest first.
    #[must_use]
    pub fn moves(&self, name: &Name) -> &[Move] {
        self.apps.get(name).map_or(&[], |history| &history.moves)
    }

    /// Returns what this observer has counted for an application.
    #[must_use]
    pub fn totals(&self, name: &Name) -> Totals {
        self.apps.get(name).map_or_default(|history| history.totals)
    }
}

impl Observed {
    fn new(report: &Report, previous: Option<&Observed>) -> Observed {
        let Report { state, since_ms, failures, .. } = *report;
        let is_attempt = |it: &&Observed| {
            matches!(it.state, State::Waiting | State::Starting | State::Pausing)
                || (it.state, it.since_ms) == (state, since_ms)
        };
        let began_ms = previous.filter(is_attempt).map_or(since_ms, |it| it.began_ms);
        Observed { state, since_ms, failures, began_ms }
    }

    /// Returns the number of failures since `previous`. A steady run resets `failures`, and a short
    /// backoff may never be reported, so neither shows every failure alone.
    fn failures_since(&self, previous: &Observed) -> u32 {
        let is_backoff = matches!(self.state, State::Pausing | State::Failed);
        let is_new = is_backoff && self.since_ms != previous.since_ms;
        self.failures.saturating_sub(previous.failures).max(u32::from(is_new))
    }
}

impl History {
    fn observe_departures(&mut self, Revision { view, name, now_ms, .. }: &Revision<'_>) {
        for (node, host) in &mut self.hosts {
            let report = view.report(name, *node).map(|it| (it.state, it.since_ms));
            let details = view.report(name, *node).and_then(|it| it.details.as_ref());
            let is_lapsing = details.is_some_and(|it| it.is_lapsing);
            let ready_ms = self.reports.get(node).map_or(0, |it| it.since_ms);
            *host = match (*host, report) {
                (_, Some((State::Ready, _)))
                | (Host::Lost { .. }, _)
                | (Host::Left { .. }, None | Some((State::Stopping | State::StandingBy, _))) => {
                    *host
                }
                (Host::Left { at_ms, .. }, Some(_)) => Host::Left { at_ms, failed: true },
                (Host::Serving, None | Some((State::StandingBy, _))) => {
                    Host::Lost { ready_ms, observed_ms: *now_ms }
                }
                (Host::Serving, Some((state, at_ms))) => {
                    Host::Left { at_ms, failed: state != State::Stopping || is_lapsing }
                }
            };
        }
    }

    /// Counts the restarts, and returns the nodes whose instance has become ready.
    fn observe_reports(&mut self, Revision { view, name, app, .. }: &Revision<'_>) -> Vec<NodeId> {
        let is_on_trial =
            Trial::of(view, name).is_some_and(|it| it.policy.strategy == Strategy::BlueGreen);
        let (before, mut arrivals) = (core::mem::take(&mut self.reports), Vec::new());
        for (node, report) in view.reports(name) {
            let previous = before.get(&node);
            let mut observed = Observed::new(report, previous);
            // The new version of a blue-green update serves nobody until it has passed its trial.
            if is_on_trial && report.state == State::Ready && report.build == app.build {
                observed.state = State::Starting;
            }
            // A deploy's spare is no move, because the singleton stays on its node.
            if app.definition.mode == Mode::Singleton
                && report.token.is_none()
                && matches!(report.state, State::Starting | State::Ready)
            {
                observed.state = State::StandingBy;
            }
            let was_withheld = previous
                .is_some_and(|it| (it.state, it.since_ms) == (State::Starting, report.since_ms));
            if was_withheld && report.state == State::Ready && report.build != app.build {
                observed.state = State::Starting;
            }
            self.totals.restarts += u64::from(previous.map_or(0, |it| observed.failures_since(it)));
            if observed.state == State::Ready && previous.is_none_or(|it| it.state != State::Ready)
            {
                arrivals.push(node);
            }
            self.reports.insert(node, observed);
        }
        arrivals
    }

    fn arrive(&mut self, revision: &Revision<'_>, node: NodeId) {
        let Revision { view, name, app, now_ms, ttl_ms, leaderless_ms } = *revision;
        let Observed { since_ms: at_ms, began_ms, .. } = self.reports[&node];
        let is_singleton = app.definition.mode == Mode::Singleton;
        let token = view.report(name, node).and_then(|it| it.token).filter(|_| is_singleton);
        if token < self.token && is_singleton {
            // A node that was paused has published an outdated report.
            return;
        }
        self.token = token;
        let replaced = match self.hosts.insert(node, Host::Serving) {
            Some(host @ Host::Lost { ready_ms, .. }) if ready_ms != at_ms => Some((node, host)),
            // The instance was restarted in place, or only its report had expired.
            Some(_) => return,
            None => self.take_replaced(revision, node),
        };
        let startup_ms = at_ms.saturating_sub(began_ms);
        // If the instance was ready before the leader returned, only the observer was cut off.
        let blocked_ms =
            leaderless_ms.filter(|it| it.end <= at_ms).map_or(0, |it| at_ms - it.start);
        let estimate_ms = ttl_ms.saturating_add(startup_ms).max(blocked_ms);
        let (kind, duration_ms) = match replaced.map(|(_, host)| host) {
            None => (MoveKind::Start, startup_ms),
            Some(Host::Left { at_ms: left_ms, failed }) => {
                let kind = if failed { MoveKind::Failover } else { MoveKind::Switchover };
                (kind, at_ms.saturating_sub(left_ms))
            }
            Some(Host::Lost { observed_ms, .. }) => {
                (MoveKind::Failover, estimate_ms.max(now_ms.saturating_sub(observed_ms)))
            }
            // A lock with a short TTL expires before its holder's report.
            Some(Host::Serving) if is_singleton => (MoveKind::Failover, estimate_ms),
            Some(Host::Serving) => (MoveKind::Switchover, 0),
        };
        self.totals.failovers += u64::from(kind == MoveKind::Failover);
        self.totals.switchovers += u64::from(kind == MoveKind::Switchover);
        let from = replaced.map(|(from, _)| Id(from));
        self.insert(Move { kind, from, to: Id(node), at_ms, duration_ms });
    }

    /// Removes and returns the host that a new instance on `node` replaces, if there is one.
    fn take_replaced(&mut self, revision: &Revision<'_>, node: NodeId) -> Option<(NodeId, Host)> {
        let Revision { view, name, app, .. } = revision;
        let is_replaced = |other: &NodeId| {
            app.definition.mode == Mode::Singleton || !view.table(name).contains(&Id(*other))
        };
        let candidates = self.hosts.iter().filter(|(it, _)| **it != node && is_replaced(it));
        let (&other, _) = candidates.min_by_key(|(_, host)| **host == Host::Serving)?;
        self.hosts.remove_entry(&other)
    }

    /// Forgets the former hosts that nothing will replace, so that a later start is not taken for
    /// the end of a long outage.
    fn forget_surplus_hosts(&mut self, Revision { view, name, app, .. }: &Revision<'_>) {
        let serving = self.hosts.values().filter(|host| **host == Host::Serving).count();
        if !app.runs() || serving >= view.table(name).len().clamp(1, app.definition.instances()) {
            self.hosts.retain(|_, host| *host == Host::Serving);
        }
    }

    /// Of two accounts of the same move, keeps the better informed one.
    fn insert(&mut self, new: Move) {
        let rank = |it: &Move| (it.kind, it.duration_ms, it.from);
        match self.moves.binary_search_by_key(&(new.at_ms, new.to), |it| (it.at_ms, it.to)) {
            Ok(at) if rank(&new) > rank(&self.moves[at]) => self.moves[at] = new,
            Ok(_) => {}
            Err(at) => self.moves.insert(at, new),
        }
        if self.moves.len() > MAX_MOVES::get() {
            self.moves.remove(0);
        }
    }
}
