//! Decides whether this node may restore an application.

use quorate_apps::data::replicas::better_node_for_restore;
use quorate_apps::placement::explain;
use quorate_apps::record::{App, State, View};
use quorate_apps::values::Name;
use quorate_machine::NodeId;

use crate::Refusal;

/// How long nodes are given to act on a change in the registry, in milliseconds.
const PROPAGATION_MS: u64 = 3_000;

/// Returns the fencing token if the application runs on this node, and `None` if it runs nowhere. All
/// replicas follow the primary, so no other node can restore a running application.
pub(super) fn token_here(view: &View, app: &App, me: NodeId) -> Result<Option<u64>, Refusal> {
    if app.zone.as_ref().is_some_and(|zone| !zone.runs()) {
        return Err(Refusal::RunsInOtherZone);
    }
    let reports = view.reports(&app.definition.name);
    let holders = reports.filter_map(|(node, it)| Some((it.token?, node, it.state)));
    match holders.max().filter(|_| !app.stopped) {
        None => Ok(None),
        Some((_, _, State::Waiting)) => Err(Refusal::WaitsForDependency),
        Some((token, node, _)) if node == me => Ok(Some(token)),
        Some((_, node, _)) => Err(Refusal::RunsOn(node)),
    }
}

/// Refuses to lose the last writes before a release while another node has them.
pub(super) fn check_exact_state(
    view: &View,
    name: &Name,
    me: NodeId,
    at_ms: u64,
    resolution_ms: u64,
) -> Result<(), Refusal> {
    let Some(releases) = view.deployments().releases.get(name) else { return Ok(()) };
    if let Some(node) = releases.node_at(at_ms).filter(|node| *node != me && view.is_up(*node)) {
        return Err(Refusal::ExactStateIsOn(node));
    }
    let restored_ms = releases.restore_just_before(at_ms, me, resolution_ms);
    restored_ms.map_or(Ok(()), |at_ms| Err(Refusal::JustRestored { at_ms }))
}

/// Refuses to make this node the only one with `database` if the application could not start here.
pub fn check_sole_replica(
    view: &View,
    name: &Name,
    database: &Name,
    me: NodeId,
) -> Result<(), Refusal> {
    let own = explain(view, name).into_iter().find(|judged| judged.node == me);
    let barred = own.iter().flat_map(|judged| &judged.reasons).find(|it| it.bars);
    // A node that has just started may not have announced itself yet.
    if let Some(reason) = barred.filter(|_| view.is_up(me)) {
        return Err(Refusal::NotEligible { reason: reason.text.clone() });
    }
    check_other_databases(view, name, database, me)
}

/// Refuses a restore that would separate `database` from the application's others.
pub(super) fn check_other_databases(
    view: &View,
    name: &Name,
    database: &Name,
    me: NodeId,
) -> Result<(), Refusal> {
    let better = better_node_for_restore(view, name, database, me);
    better.map_or(Ok(()), |(other, node)| Err(Refusal::LacksDatabase(other.clone(), node)))
}

/// Returns how long to wait for an application's lock. It becomes free once the program exits or a dead
/// node's lease expires. If it is held for longer, the program has restarted.
#[must_use]
pub fn lock_timeout_ms(view: &View, App { definition, .. }: &App) -> u64 {
    let is_stopping = view.reports(&definition.name).any(|(_, report)| report.is_at_work());
    let exit_ms = if is_stopping { definition.stop_within.0 } else { 0 };
    PROPAGATION_MS + definition.ttl.0 + exit_ms
}
