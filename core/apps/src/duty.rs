//! What the registry asks of one node about one application. No node tells another: each reads this off by itself.
//!
//! **A singleton.** Nodes of its table campaign for its name, each with a priority by its place there; whoever holds the
//! name runs it. So when a machine dies the next begins without being told, and without a placer.
//!
//! | this node | and | so it |
//! |---|---|---|
//! | holds the name, and is told to give way | the first of the table stands by | stops, and gives the name back |
//! | holds the name | otherwise | goes on, wherever it is in the table: it may have taken over |
//! | is in the table | the first has shown itself, or somebody holds the name | stands by, until the name is its own |
//! | is in the table | nobody has begun | lets the first begin |
//! | is not in the table | does not hold the name | has nothing to do with it |
//!
//! **A pool** has no name, and may have one instance too many for a while, but should never have one too few. So what is
//! not in the table any more, on a node that is to be emptied or that was cut off, runs on until as many others are ready.
//!
//! **A ring**'s nodes each hold a name of their own. Who is not in the table any more goes on until others have all that it
//! owned.
//!
//! **A new build** restarts a singleton at once. A pool or a ring gets a rolling update, which takes one ready instance
//! down at a time, in the order of the table. An instance restarts only while every other node of the table is ready, and
//! those that already run a newer build are [stable](Report::is_stable). So the update pauses at the first instance that
//! fails, wherever the placer moves it. The placer may also drop the failed node from the table, so each node remembers the
//! failure ([`has_failed`]) and then waits for proof that the build works ([`is_proven`]).
//!
//! Should the next build come before all have this one, whoever has the *oldest* goes first, of several the first in the
//! table. That is one node at a time, though each hears late how the others stand: builds only rise, so no two can each
//! find the other's newer.

use quorate_machine::NodeId;

use crate::placement::explain;
use crate::record::{App, Report, State, View};
use crate::words::{Id, Mode, Name};

/// The priority with which the first of a table stands for a singleton's name.
pub const FIRST: u8 = u8::MAX;

/// What a node does about an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Duty {
    /// Nothing of it is here.
    Nothing,
    /// It runs here; or, of a singleton, stands by.
    Run {
        /// With which priority it stands for the name.
        priority: u8,
        /// Whether what runs by an older build is started anew now.
        renews: bool,
    },
    /// It stops here, for another to begin.
    GiveWay,
}

/// How a node stands to an application as it looks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Now {
    /// It has nothing to do with it.
    Apart,
    /// It campaigns for a singleton's name.
    Standing,
    /// It holds the name, or has a pool's program.
    AtWork,
}

/// What `me` does about an application.
#[must_use]
pub fn duty(view: &View, name: &Name, me: NodeId, now: Now) -> Duty {
    let at_work = now == Now::AtWork;
    let Some(app) = view.app(name).filter(|app| app.runs()) else { return Duty::Nothing };
    let table = view.table(name);
    let place = table.iter().position(|id| id.0 == me);
    match app.definition.mode {
        Mode::Singleton => {
            let stands_by = |first: &Id| {
                let report = view.report(name, first.0);
                report.is_some_and(|it| {
                    it.state == State::StandingBy
                        && (it.priority == Some(FIRST) || bug!(gives_way_to_who_cannot_begin))
                })
            };
            let told = at_work && place != Some(0) && view.gives_way(name, me);
            let gives_way = told && table.first().is_some_and(stands_by);
            let begun = |first: &Id| {
                let holds = view.reports(name).any(|(_, report)| report.token.is_some());
                holds || view.report(name, first.0).is_some()
            };
            match place {
                _ if gives_way => Duty::GiveWay,
                Some(1..) if now == Now::Apart && !table.first().is_some_and(begun) => {
                    Duty::Nothing
                }
                Some(place) => {
                    let behind = u8::try_from(place).unwrap_or(FIRST - 1).min(FIRST - 1);
                    Duty::Run { priority: FIRST - behind, renews: true }
                }
                None if at_work => Duty::Run { priority: 0, renews: true },
                None => Duty::Nothing,
            }
        }
        mode @ (Mode::Pool | Mode::Ring) => match place {
            Some(place) => Duty::Run { priority: 0, renews: may_renew(view, name, table, place) },
            None if at_work && mode == Mode::Ring && owns(view, name, me) => {
                Duty::Run { priority: 0, renews: false }
            }
            None if at_work && mode == Mode::Pool && !are_enough(view, name, table, me) => {
                Duty::Run { priority: 0, renews: false }
            }
            None => Duty::Nothing,
        },
    }
}

/// Whether a node owns partitions of a ring.
fn owns(view: &View, name: &Name, node: NodeId) -> bool {
    view.ring(name).is_some_and(|ring| ring.owners().any(|(_, owner)| owner.node.0 == node))
}

/// Whether the node at this place of the table may take up a new build now.
fn may_renew(view: &View, name: &Name, table: &[Id], place: usize) -> bool {
    let report = |id: &Id| view.report(name, id.0);
    // Whoever does not do its work is not missed.
    let Some(mine) = report(&table[place]).filter(|it| it.state == State::Ready) else {
        return true;
    };
    let is_stable = |it: &Report| {
        it.is_stable()
            || bug!(renews_before_the_last_is_ready)
            || bug!(updates_trust_a_fresh_start) && it.state == State::Ready
    };
    let is_updated = |id| report(id).is_some_and(|it| it.build > mine.build && is_stable(it));
    let waits_its_turn = |id| match report(id) {
        _ if bug!(next_build_overtakes) => true,
        Some(it) if it.state == State::Ready && it.build == mine.build => true,
        None if bug!(updates_overlook_missing_instances) => true,
        _ => is_updated(id),
    };
    table[..place].iter().all(is_updated)
        && table[place + 1..].iter().all(waits_its_turn)
        && !ring_lacks_a_node(view, name, table, mine.build)
}

/// Whether a ring that is updating from `build` lacks a node that may run it. The placer leaves out a node where a build was
/// given up, and only adds it again some time after the next build has arrived.
fn ring_lacks_a_node(view: &View, name: &Name, table: &[Id], build: u64) -> bool {
    let has_room = |App { definition, build: latest, .. }: &App| {
        definition.mode == Mode::Ring && *latest != build && table.len() < definition.instances()
    };
    view.app(name).is_some_and(has_room)
        && explain(view, name).iter().any(|it| it.score.is_some() && !table.contains(&Id(it.node)))
}

/// Whether some node reports a failure of this build.
#[must_use]
pub fn has_failed(view: &View, name: &Name, build: u64) -> bool {
    view.reports(name).any(|(_, it)| it.build == build && it.failures > 0 && !it.is_stable())
}

/// Whether this build is stable on some node.
#[must_use]
pub fn is_proven(view: &View, name: &Name, build: u64) -> bool {
    view.reports(name).any(|(_, it)| it.build == build && it.is_stable())
}

/// Whether the nodes of the table can replace the instance on `me`: all are ready, and stable if their build is newer.
fn are_enough(view: &View, name: &Name, table: &[Id], me: NodeId) -> bool {
    bug!(leaves_before_the_next_is_ready => return true);
    let own = view.report(name, me).map_or(0, |it| it.build);
    let replaces = |it: &Report| it.is_stable() || it.state == State::Ready && it.build <= own;
    !table.is_empty() && table.iter().all(|id| view.report(name, id.0).is_some_and(replaces))
}

/// The first of the applications for which this one waits that is ready nowhere.
#[must_use]
pub fn waits_for<'a>(view: &View, app: &'a App) -> Option<&'a Name> {
    let ready = |name: &&Name| !view.reports(name).any(|(_, report)| report.state == State::Ready);
    bug!(one_of_those_before_is_enough => if !app.definition.after.iter().all(|name| ready(&name)) { return None });
    app.definition.after.iter().find(ready)
}

#[cfg(test)]
mod tests;
