//! Final checks of a zone: nothing is pending, and no state would be lost in a restart.

use quorate_core::apps::zone::Zone;
use quorate_core::machine::Machine;
use quorate_sim::{System, View};

/// Maximum number of past primary zones whose starting checksums are retained.
const BEGAN: usize = 16;

/// Checks that a zone has no pending operation, and knows only the other zones, of `zones` in
/// total.
pub(crate) fn check_idle(zone: &Zone, zones: usize) -> Result<(), String> {
    let Zone {
        own,
        wants,
        gives,
        elected,
        gates,
        began,
        // Identity and permanent state, which need no check.
        secret: _,
        claim: _,
        turn: _,
        witness: _,
        is_stopped_there: _,
        evidence: _,
    } = zone;
    if wants.is_some() || gives.is_some() || elected.is_some() {
        return Err(format!(
            "no switchover or election may be pending at the end: zone {own} has request {wants:?}, handoff {gives:?}, election {elected:?}"
        ));
    }
    let is_long = began.values().any(|sums| sums.len() > BEGAN);
    if is_long || gates.len() >= zones || gates.contains_key(own) {
        return Err(format!(
            "a zone must retain only bounded history and other zones' endpoints: zone {own} has {began:?}, {gates:?}"
        ));
    }
    Ok(())
}

/// Returns the state machine that results from replaying a node's records.
pub(crate) fn restored<S: System>(system: &S, node: usize, view: &View<'_, S>) -> S::Machine {
    let mut again = system.boot(node);
    view.log(node).iter().for_each(|(_, record)| again.restore(record.clone()));
    again
}
