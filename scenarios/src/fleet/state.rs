//! Formats the state of a node or transport for replays and diagrams.

use quorate_core::machine::sorted::SortedMap;
use quorate_core::quorum::signal::{Action, Proposal, ProposalId};
use quorate_core::quorum::tally::TallyResult;
use quorate_core::quorum::{Quorum, Stage};
use quorate_sim::View;

use super::Fleet;
use super::process::FleetProcess;
use crate::describe::some;

/// Returns the state of a node or transport as labelled lines.
pub(super) fn state(node: usize, view: &View<'_, Fleet>) -> Vec<(&'static str, String)> {
    match view.machine(node) {
        None => Vec::new(),
        Some(FleetProcess::Node(node)) => counting(&node.quorum),
        Some(FleetProcess::Carrier(carrier)) => {
            let (manners, signals, reports) = carrier.load();
            let carries = format!("{signals} signals, {reports} reports");
            vec![("carrier", format!("{manners:?}")), ("carries", carries)]
        }
    }
}

fn counting(quorum: &Quorum) -> Vec<(&'static str, String)> {
    let state = quorum.kept();
    let stage = match quorum.stage() {
        Stage::Waiting => "waits".to_owned(),
        Stage::Fetching(id) => format!("fetching {}", name(quorum, *id)),
        Stage::Fetched(id) => format!("has fetched {}", name(quorum, *id)),
        Stage::Running(id) => format!("running {}", name(quorum, *id)),
        Stage::PuttingBack(id) => format!("reverting {}", name(quorum, *id)),
    };
    let tally = match quorum.standing() {
        TallyResult::Open => "none".to_owned(),
        TallyResult::Quorum(proposal) => short(proposal),
        TallyResult::Conflict(action, version) => format!("conflict over {action:?} to {version}"),
    };
    let mut votes: SortedMap<String, u32> = SortedMap::new();
    for vote in state.tally().votes().values() {
        *votes.entry(short(&vote.signal.proposal)).or_default() += 1;
    }
    let mut lines = vec![("stage", stage), ("quorum", tally)];
    lines.extend(some("votes", votes.iter().map(|(of, n)| format!("{n} for {of}")).collect()));
    lines.extend(state.floor().version().map(|version| ("floor", version.to_string())));
    let ended = state.runs().values().map(|run| {
        let outcome = run.outcome.as_ref().map(|outcome| format!("{outcome:?}"));
        format!("{}: {}", short(&run.proposal), outcome.as_deref().unwrap_or("under way"))
    });
    lines.extend(some("runs", ended.collect()));
    let reports = quorum.reports().filter(|(_, count)| *count > 0);
    let reports = reports.map(|(id, count)| format!("{count} on {}", name(quorum, id)));
    lines.extend(some("reports", reports.collect()));
    let halted = quorum.reports().filter(|(id, _)| state.is_halted(*id));
    lines.extend(some("halted", halted.map(|(id, _)| name(quorum, id)).collect()));
    lines.extend(state.is_held().then(|| ("held", "by the operator".to_owned())));
    lines.extend(quorum.is_frozen().then(|| ("frozen", "no recent vote".to_owned())));
    lines
}

/// Returns a short description of the proposal with this id, if the node has it.
fn name(quorum: &Quorum, id: ProposalId) -> String {
    let state = quorum.kept();
    let run = state.runs().get(&id).map(|run| &run.proposal);
    let proposal = run.or_else(|| state.certificate(id).map(|(proposal, _)| proposal));
    proposal.map_or_else(|| "unknown proposal".to_owned(), short)
}

/// Formats a proposal's action, version and artifact.
fn short(proposal: &Proposal) -> String {
    let Proposal { action, network, version, artifact, rollback_of, .. } = proposal;
    let action = if *action == Action::Reboot { "reboot to " } else { "" };
    let back = rollback_of.as_ref().map_or_else(String::new, |of| format!(" back from {of}"));
    let elsewhere =
        if network == super::NETWORK { String::new() } else { format!(" in {network}") };
    format!("{action}{version}{back}{elsewhere} ({:02x})", artifact.0[0])
}
