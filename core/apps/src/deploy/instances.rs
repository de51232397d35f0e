//! The state of a version, derived from its instances' reports.

use alloc::vec::Vec;

use quorate_machine::NodeId;

use crate::definition::release::Releases;
use crate::record::{App, Report, State, View};
use crate::values::{Mode, Name};

/// Returns the instances of `build`, or of a later one, that have failed.
pub(super) fn failures<'a>(
    view: &'a View,
    name: &Name,
    build: u64,
) -> impl Iterator<Item = (NodeId, &'a Report)> {
    view.reports(name).filter(move |(_, it)| it.build >= build && it.failures > 0)
}

/// Returns the instances of the current build that are ready and healthy, each with the time at which it
/// became ready. A singleton's spare does not count, because it is temporary.
pub(super) fn healthy(view: &View, app: &App) -> Vec<(NodeId, u64)> {
    let counts = |it: &Report| {
        let is_lasting = app.definition.mode != Mode::Singleton || it.token.is_some();
        it.state == State::Ready && it.build == app.build && it.problem().is_none() && is_lasting
    };
    let reports = view.live_reports(&app.definition.name).into_iter();
    reports.filter(|(_, it)| counts(it)).map(|(node, it)| (node, it.since_ms)).collect()
}

/// Returns the number of instances that the application can have on the nodes that are up.
pub(super) fn required(view: &View, app: &App) -> usize {
    app.definition.instances().min(view.table(&app.definition.name).len()).max(1)
}

/// Returns whether an instance of an earlier build is still ready.
pub(super) fn has_outdated(view: &View, app: &App) -> bool {
    let reports = view.live_reports(&app.definition.name);
    reports.iter().any(|(_, it)| it.state == State::Ready && it.build < app.build)
}

/// Returns whether the application's current definition runs, and passes its health checks.
#[must_use]
pub fn is_working(view: &View, name: &Name) -> bool {
    view.app(name).is_some_and(|app| app.runs() && !healthy(view, app).is_empty())
}

/// Returns whether the current definition works on all the instances that it can have.
pub(super) fn is_complete(view: &View, app: &App) -> bool {
    app.runs() && healthy(view, app).len() >= required(view, app)
}

/// Returns whether no instance of any version is running, starting or stopping.
pub(super) fn is_down(view: &View, name: &Name) -> bool {
    let is_active = |state| matches!(state, State::Starting | State::Ready | State::Stopping);
    !view.reports(name).any(|(_, report)| is_active(report.state))
}

/// Returns whether the program is between two nodes, and nothing suggests that it will not start.
pub(super) fn is_failing_over(view: &View, app: &App) -> bool {
    let is_on_its_way = |report: &Report| match report.state {
        _ if report.failures > 0 => false,
        State::StandingBy => report.why.is_empty(),
        State::Starting | State::Stopping => true,
        State::Waiting | State::Ready | State::Pausing | State::Failed => false,
    };
    let reports = view.live_reports(&app.definition.name);
    app.runs() && !reports.is_empty() && reports.iter().all(|(_, it)| is_on_its_way(it))
}

/// Returns a node's reason for not starting the program.
pub(super) fn obstacle<'a>(view: &'a View, name: &Name) -> Option<(NodeId, &'a str)> {
    let mut reasons = Vec::new();
    // A replica's reason comes first, because an instance only reports that its replica is not ready.
    for database in view.app(name)?.definition.database.keys() {
        reasons.extend(view.copies(name, database).map(|(node, it)| (node, it.why.as_str())));
    }
    reasons.extend(view.reports(name).map(|(node, it)| (node, it.why.as_str())));
    reasons.into_iter().find(|(_, why)| !why.is_empty())
}

impl View {
    /// Returns whether the application's release command is running.
    #[must_use]
    pub fn is_releasing(&self, name: &Name) -> bool {
        let Some(app) = self.app(name) else { return false };
        let may_have_one = |it: &Report| it.build < app.build || !app.definition.release.is_empty();
        self.reports(name).any(|(_, it)| it.state == State::Starting && may_have_one(it))
            && self.deployments().releases.get(name).is_some_and(Releases::is_under_way)
    }
}
