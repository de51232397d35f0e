//! The metrics of rollouts. A node that takes no part in them has no samples.

use std::collections::BTreeMap;

use quorate_control::operations::rollout::Status;
use quorate_control::protocol::Reply;
use quorate_control::protocol::rollout::RolloutDoc;
use quorate_core::quorum::Quorum;

use crate::ApiState;
use quorate_control::exposition::Exposition;

type Gauge = (&'static str, &'static str, fn(&RolloutDoc) -> usize);

const GAUGES: &[Gauge] = &[
    ("quorate_rollout_maintainers", "Maintainers who may vote", |it| it.maintainers.len()),
    ("quorate_rollout_quorum", "Votes that a release needs", |it| it.quorum as usize),
    ("quorate_rollout_votes", "Maintainers whose vote has not expired", |it| {
        it.maintainers.iter().filter_map(|it| it.vote.as_ref()).filter(|it| !it.expired).count()
    }),
    ("quorate_rollout_proposals", "Known releases", |it| it.proposals.len()),
    ("quorate_rollout_proposals_with_quorum", "Releases that have enough votes", |it| {
        it.proposals.iter().filter(|it| it.has_quorum).count()
    }),
    ("quorate_rollout_proposals_halted", "Releases that were halted by failures", |it| {
        it.proposals.iter().filter(|it| it.halted).count()
    }),
    (
        "quorate_rollout_conflicts",
        "Versions for which maintainers signed different releases",
        |it| it.conflicts.len(),
    ),
    ("quorate_rollout_held", "Whether rollouts are paused on this node", |it| usize::from(it.held)),
];

pub(super) async fn export(out: &mut Exposition, state: &ApiState) {
    let mut replies = state.run_request(Status { version: None }.into()).await.unwrap_or_default();
    let status: Option<RolloutDoc> = replies.pop().and_then(Reply::take);
    for (name, help, read) in GAUGES {
        out.gauge(name, help);
        out.optional(status.as_ref().map(read));
    }
    let mut outcomes = BTreeMap::<String, u64>::new();
    for done in status.iter().flat_map(|it| &it.proposals).filter_map(|it| it.outcome.as_ref()) {
        *outcomes.entry(done.outcome.to_string()).or_default() += 1;
    }
    out.gauge("quorate_rollout_actions", "Known releases that this node has run, by outcome");
    for (outcome, count) in outcomes {
        out.sample(&[("reason", &outcome)], count);
    }
    out.counter("quorate_rollout_quorum_checks_total", "Times that the votes were counted");
    if let Some(rollout) = &state.handles.rollout
        && let Ok(checks) = rollout.look(Quorum::quorum_checks).await
    {
        out.sample(&[], checks);
    }
    out.counter("quorate_rollout_duplicates_total", "Votes and reports that arrived again");
    out.optional(status.as_ref().map(|status| status.seen_before));
    out.counter("quorate_rollout_refused_total", "Votes and reports that were rejected, by reason");
    for (reason, count) in status.iter().flat_map(|status| &status.refused) {
        out.sample(&[("reason", reason)], count);
    }
}
