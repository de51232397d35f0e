//! What a zone keeps in the end: nothing that waits, and nothing that it would not have if it started again.

use quorate_core::apps::zone::Zone;
use quorate_core::machine::Machine;
use quorate_sim::{System, View};

/// So many owners back it is known what they began with.
const BEGAN: usize = 16;

/// Whether a zone, which is one of so many, has ended all that it began, and knows of none but the others.
pub(crate) fn rests(zone: &Zone, places: usize) -> Result<(), String> {
    let Zone {
        own,
        wants,
        gives,
        elected,
        gates,
        began,
        // What it is, and where it stands.
        secret: _,
        claim: _,
        turn: _,
        witness: _,
        is_stopped_there: _,
        evidence: _,
    } = zone;
    if wants.is_some() || gives.is_some() || elected.is_some() {
        return Err(format!("{own} wants {wants:?}, gives {gives:?}, is elected as {elected:?}"));
    }
    let is_long = began.values().any(|sums| sums.len() > BEGAN);
    if is_long || gates.len() >= places || gates.contains_key(own) {
        return Err(format!("{own} keeps what nobody needs: {began:?}, {gates:?}"));
    }
    Ok(())
}

/// What a node would be by its records alone.
pub(crate) fn restored<S: System>(system: &S, node: usize, view: &View<'_, S>) -> S::Machine {
    let mut again = system.boot(node);
    view.log(node).iter().for_each(|(_, record)| again.restore(record.clone()));
    again
}
