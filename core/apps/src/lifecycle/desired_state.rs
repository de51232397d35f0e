//! The desired state of one application on one node. Each node derives it from the registry; no
//! node sends orders to another.
//!
//! **Singletons.** The nodes in the placement table campaign for the application's lock, with
//! priorities in table order, and the lock holder runs the program. When a machine dies, the next
//! node therefore takes over without any instruction, even if there is no placer.
//!
//! | this node | condition | action |
//! |---|---|---|
//! | holds the lock, and a switchover is requested | the first node of the table is standing by | stops the program and releases the lock |
//! | holds the lock | otherwise | continues, whatever its position in the table, since it may have taken over |
//! | is in the table | the first node has reported, or some node holds the lock | waits as a standby until it gets the lock |
//! | is in the table | no node has started | lets the first node start |
//! | is not in the table | does not hold the lock | does nothing |
//!
//! A standby that fails its check still campaigns, with a low priority. The check may be wrong, so
//! a failover tries that node last instead of never.
//!
//! **Pools** have no lock. A pool may briefly have one instance too many, but should never have one
//! too few. An instance that was removed from the table, because its node is being drained or was
//! partitioned, therefore runs until enough others are ready.
//!
//! **Rings.** Each node holds its own membership lock. An instance that was removed from the table
//! runs until other nodes own all its partitions.
//!
//! **A new build** restarts a singleton at once, unless a [deploy](crate::deploy) tries it on a spare
//! first. A pool or a ring gets a rolling update, which
//! takes one ready instance down at a time, in the order of the table. An instance restarts only
//! while every other node of the table is ready, and those that already run a newer build are
//! [stable](Report::is_stable). So the update pauses at the first instance that fails, wherever the
//! placer moves it. The placer may also drop the failed node from the table, so each node remembers
//! the failure ([`has_failed`]) and then waits for proof that the build works ([`is_proven`]).
//!
//! If another build arrives during a rolling update, the instance with the *oldest* build restarts
//! first, with ties broken by table order. Only one node restarts at a time even though each sees
//! the others' status late: build numbers only increase, so two nodes cannot each consider the
//! other's build newer.

use quorate_machine::NodeId;

use crate::definition::jobs::{History, Outcome, Run};
use crate::placement::explain;
use crate::record::{AWAITING_TRAFFIC, App, Report, State, View};
use crate::routing::{Availability, instances};
use crate::update::Trial;
use crate::values::{Id, Mode, Name};

/// The priority with which the first node of a placement table campaigns for a singleton's lock.
pub const FIRST: u8 = u8::MAX;
/// The priority of a standby that has [obstacles](View::obstacles). It is not [`FIRST`], so no program gives way to it, and it
/// does not follow the table, so the standby keeps its report while the placer reacts.
pub(crate) const OBSTRUCTED: u8 = 1;

/// The desired state of an application on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Duty {
    /// The application should not run on this node.
    Nothing,
    /// The application should run on this node. For a singleton, the node campaigns and may be a
    /// standby.
    Run {
        /// The priority with which the node campaigns for the lock.
        priority: u8,
        /// Whether an instance of an older build should be restarted now.
        renews: bool,
    },
    /// The instance should stop so that another node can take over (a switchover).
    GiveWay,
}

/// A node's current involvement with an application, as input to [`duty`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Now {
    /// The node is not involved.
    Apart,
    /// The node is campaigning for the application's lock.
    Standing,
    /// The node holds the lock, or runs an instance of a pool.
    AtWork,
}

/// Returns the desired state of application `name` on node `me`.
#[must_use]
pub fn duty(view: &View, name: &Name, me: NodeId, now: Now) -> Duty {
    let at_work = now == Now::AtWork;
    let Some(app) = view.app(name).filter(|app| app.runs()) else { return Duty::Nothing };
    let table = view.table(name);
    let rank = table.iter().position(|id| id.0 == me);
    match app.definition.mode {
        Mode::Singleton => {
            let stands_by = |first: &Id| {
                let report = view.report(name, first.0);
                report.is_some_and(|it| it.state == State::StandingBy && it.priority == Some(FIRST))
            };
            let should_yield = at_work && rank != Some(0) && view.gives_way(name, me);
            let gives_way = should_yield && table.first().is_some_and(stands_by);
            let has_started = |first: &Id| {
                let holds = view.reports(name).any(|(_, report)| report.token.is_some());
                holds || view.report(name, first.0).is_some()
            };
            let renews = !Trial::of(view, name).is_some_and(|trial| trial.holds_back(me));
            bug!(primary_restarts_beside_the_spare => let renews = true);
            match rank {
                _ if gives_way => Duty::GiveWay,
                Some(1..) if now == Now::Apart && !table.first().is_some_and(has_started) => {
                    Duty::Nothing
                }
                Some(rank) => {
                    let behind = u8::try_from(rank).unwrap_or(FIRST - 1).min(FIRST - 1);
                    Duty::Run { priority: FIRST - behind, renews }
                }
                None if at_work => Duty::Run { priority: 0, renews },
                None => Duty::Nothing,
            }
        }
        mode @ (Mode::Pool | Mode::Ring) => match rank {
            Some(rank) => Duty::Run { priority: 0, renews: may_update(view, name, table, rank) },
            None if at_work && Trial::of(view, name).is_some_and(|trial| trial.is_blue(me)) => {
                Duty::Run { priority: 0, renews: false }
            }
            None if at_work && mode == Mode::Ring && owns(view, name, me) => {
                Duty::Run { priority: 0, renews: false }
            }
            None if at_work && mode == Mode::Pool && !replacements_are_ready(view, name, table) => {
                Duty::Run { priority: 0, renews: false }
            }
            None => Duty::Nothing,
        },
    }
}

/// Returns whether `node` owns any partition of the ring.
fn owns(view: &View, name: &Name, node: NodeId) -> bool {
    view.ring(name).is_some_and(|ring| ring.owners().any(|(_, owner)| owner.node.0 == node))
}

/// Returns whether the node at index `rank` of the table may restart with a new build now.
fn may_update(view: &View, name: &Name, table: &[Id], rank: usize) -> bool {
    let report = |id: &Id| view.report(name, id.0);
    let trial = Trial::of(view, name);
    let is_held_back = |id: &Id| trial.is_some_and(|trial| trial.holds_back(id.0));
    if is_held_back(&table[rank]) {
        return false;
    }
    // Restarting an instance that is not ready, or receives no traffic, costs no availability.
    let Some(mine) = report(&table[rank]).filter(|it| it.state == State::Ready) else {
        return true;
    };
    if mine.why == AWAITING_TRAFFIC {
        return true;
    }
    let is_updated = |id| {
        let Some(it) = report(id) else { return false };
        let is_newer = it.build > mine.build;
        bug!(updates_trust_a_fresh_start => if it.state == State::Ready { return is_newer });
        is_newer && it.is_stable()
    };
    let waits_its_turn = |id| {
        bug!(updates_overlook_missing_instances => if report(id).is_none() { return true });
        match report(id) {
            Some(it) if it.state == State::Ready && it.build == mine.build => true,
            Some(it) if it.state == State::Ready && is_held_back(id) => true,
            _ => is_updated(id),
        }
    };
    table[..rank].iter().all(is_updated)
        && table[rank + 1..].iter().all(waits_its_turn)
        && !ring_is_missing_a_node(view, name, table, mine.build)
}

/// Returns whether a ring that is updating from `build` is missing an eligible node. The placer
/// leaves out a node that gave up on a build, and only adds it again some time after the next build
/// has arrived.
fn ring_is_missing_a_node(view: &View, name: &Name, table: &[Id], build: u64) -> bool {
    let has_room = |App { definition, build: latest, .. }: &App| {
        definition.mode == Mode::Ring && *latest != build && table.len() < definition.instances()
    };
    view.app(name).is_some_and(has_room)
        && explain(view, name).iter().any(|it| it.score.is_some() && !table.contains(&Id(it.node)))
}

/// Whether some node reports a failure of this build.
#[must_use]
pub fn has_failed(view: &View, name: &Name, build: u64) -> bool {
    failed_on(view, name, build).is_some()
}

/// Returns a node that reports a failure of this build.
pub(crate) fn failed_on(view: &View, name: &Name, build: u64) -> Option<NodeId> {
    let is_failure = |it: &Report| it.build == build && it.failures > 0 && !it.is_stable();
    view.reports(name).find(|(_, it)| is_failure(it)).map(|(node, _)| node)
}

/// Whether this build is stable on some node.
#[must_use]
pub fn is_proven(view: &View, name: &Name, build: u64) -> bool {
    view.reports(name).any(|(_, it)| it.build == build && it.is_stable())
}

/// Whether the application has all of its instances, each stable on a build before `build`.
pub(crate) fn is_complete_before(view: &View, name: &Name, build: u64) -> bool {
    let table = view.table(name);
    let is_earlier = |id: &Id| view.report(name, id.0).is_some_and(|it| it.build < build);
    view.app(name).is_some_and(|app| table.len() >= app.definition.instances())
        && table.iter().all(is_earlier)
        && replacements_are_ready(view, name, table)
}

/// Whether the nodes of the table can replace an instance. They must be stable, because a program
/// that exits at once is also ready for a moment.
fn replacements_are_ready(view: &View, name: &Name, table: &[Id]) -> bool {
    let is_stable = |id: &Id| view.report(name, id.0).is_some_and(Report::is_stable);
    !table.is_empty() && table.iter().all(is_stable)
}

/// Returns whether the ready instance on `me` may claim an occurrence of the job with this `history`. Of
/// several instances, one that gets no requests may not, and none may while another is running the job.
#[must_use]
pub fn may_run_job(view: &View, name: &Name, me: NodeId, history: &History) -> bool {
    if view.app(name).is_none_or(|it| it.definition.mode == Mode::Singleton) {
        return view.spare(name) != Some(me);
    }
    let is_running_elsewhere = |run: &Run| {
        let is_ready = view.report(name, run.node.0).is_some_and(|it| it.state == State::Ready);
        run.outcome == Outcome::Running && run.node.0 != me && is_ready
    };
    instances(view, name).any(|(node, it, _)| node == me && it != Availability::Draining)
        && !history.runs.last().is_some_and(is_running_elsewhere)
}

/// Returns the first dependency of `app` that is not ready on any node.
#[must_use]
pub fn waits_for<'a>(view: &View, app: &'a App) -> Option<&'a Name> {
    let ready = |name: &&Name| !view.reports(name).any(|(_, report)| report.state == State::Ready);
    bug!(one_of_those_before_is_enough => if !app.definition.after.iter().all(|name| ready(&name)) { return None });
    app.definition.after.iter().find(ready)
}

#[cfg(test)]
mod tests;
