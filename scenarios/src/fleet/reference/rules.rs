//! The documented rules for votes, versions, failures and rollout order.

use std::cmp::Reverse;

use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{NodeId, Time};
use quorate_core::quorum::Outcome;
use quorate_core::quorum::nostr::{EventId, PublicKey};
use quorate_core::quorum::report::{Report, Status};
use quorate_core::quorum::signal::{Action, Artifact, Proposal, ProposalId, Signal, Version};
use quorate_core::quorum::tally::TallyResult;
use quorate_core::quorum::waves::order;

use super::{Halt, RolloutChecker, RunState};

/// Votes dated more than 15 minutes ahead are refused.
const AHEAD_S: u64 = 15 * 60;
/// A backfill ends after 30 seconds of silence.
const SILENT_US: u64 = 30_000_000;
/// A backfill lasts at most an hour.
const BACKFILL_MAX_US: u64 = 3_600_000_000;
/// Number of interruptions after which a run is no longer repeated.
const STOPS_MAX: u32 = 3;

/// Orders a maintainer's votes: the later one wins, or on a tie the one with the lower id.
pub(super) fn rank(signal: &Signal) -> (u64, Reverse<EventId>) {
    (signal.created_at, Reverse(signal.event))
}

/// Returns each maintainer's newest vote.
pub(in super::super) fn newest<'a>(
    signals: impl IntoIterator<Item = &'a Signal>,
) -> SortedMap<PublicKey, &'a Signal> {
    let mut newest = SortedMap::new();
    for signal in signals {
        let latest = newest.entry(signal.author).or_insert(signal);
        if rank(signal) > rank(latest) {
            *latest = signal;
        }
    }
    newest
}

/// Returns whether a vote is valid at `wall_s`, given the network's vote lifetime.
pub(in super::super) fn counts(signal: &Signal, wall_s: u64, lifetime_s: u64) -> bool {
    let lives = wall_s < signal.created_at.saturating_add(lifetime_s);
    lives && signal.expires_at.is_none_or(|until| wall_s < until)
}

pub(super) fn is_well(report: &Report) -> bool {
    report.status == Status::Success
}

impl RunState {
    pub(super) fn is_under_way(&self) -> bool {
        self.begun && self.end.is_none()
    }

    /// Returns whether the run's outcome requires restoring the previous artifact.
    pub(super) fn goes_back(&self) -> bool {
        match self.end {
            // The run succeeded or never started.
            None
            | Some(
                Outcome::Success
                | Outcome::NotFetched(_)
                | Outcome::WrongHash(_)
                | Outcome::Quarantined
                | Outcome::TooLate,
            ) => false,
            Some(
                Outcome::Failed(_)
                | Outcome::TimedOut
                | Outcome::Unknown
                | Outcome::NotStarted(_)
                | Outcome::Interrupted { .. },
            ) => true,
        }
    }

    /// Returns whether the run and any revert have finished.
    pub(super) fn is_through(&self) -> bool {
        self.end.is_some() && (self.back || !self.goes_back())
    }

    pub(super) fn has_failed(&self) -> bool {
        self.is_through() && self.end != Some(Outcome::Success)
    }

    pub(super) fn may_run_again(&self) -> bool {
        let cut_short = matches!(self.end, Some(Outcome::Interrupted { .. }));
        self.is_through() && (self.again || cut_short && self.stops < STOPS_MAX)
    }

    /// Returns whether the artifact itself failed, as opposed to a failed start or a crash.
    fn blames_the_bytes(&self) -> bool {
        !self.again && matches!(self.end, Some(Outcome::Failed(_) | Outcome::TimedOut))
    }
}

impl RolloutChecker {
    pub(super) fn is_for_us(&self, signal: &Signal) -> bool {
        signal.proposal.network == self.config.network
    }

    pub(super) fn is_early(&self, signal: &Signal) -> bool {
        signal.created_at > self.wall_s.saturating_add(AHEAD_S)
    }

    pub(super) fn is_outlived(&self, signal: &Signal) -> bool {
        self.wall_s >= signal.created_at.saturating_add(self.config.lifetime_s)
    }

    pub(super) fn is_listening(&self) -> bool {
        self.listens.is_some_and(|(since, last)| {
            self.now < last.after_us(SILENT_US) && self.now < since.after_us(BACKFILL_MAX_US)
        })
    }

    /// Returns the newest vote of each current maintainer.
    pub(super) fn votes(&self) -> SortedMap<PublicKey, &Signal> {
        let follows = |signal: &&Signal| self.maintainers.keys().contains(&signal.author);
        newest(self.signals.iter().filter(follows))
    }

    /// Returns the newest admissible release with a quorum, or a conflict if two of one version
    /// have one.
    pub(super) fn standing(&self) -> TallyResult {
        let mut voters: SortedMap<&Proposal, SortedSet<PublicKey>> = SortedMap::new();
        for (author, signal) in self.votes() {
            if counts(signal, self.wall_s, self.config.lifetime_s) {
                voters.entry(&signal.proposal).or_default().insert(author);
            }
        }
        let quorum = self.maintainers.threshold() as usize;
        let wanted = voters.into_iter().filter(|(_, voters)| voters.len() >= quorum);
        let wanted: Vec<&Proposal> =
            wanted.map(|(proposal, _)| proposal).filter(|proposal| self.admits(proposal)).collect();
        let what = |proposal: &&Proposal| (proposal.version.clone(), proposal.action);
        let Some(newest) = wanted.iter().map(what).max() else { return TallyResult::Open };
        match wanted.iter().filter(|proposal| what(proposal) == newest).collect::<Vec<_>>()[..] {
            [one] => TallyResult::Quorum((*one).clone()),
            _ => TallyResult::Conflict(newest.1, newest.0),
        }
    }

    /// Returns the anti-rollback version: the highest that was installed, started or rolled back.
    pub(super) fn floor(&self) -> Option<&Version> {
        let started = self.deeds.values().filter(|deed| deed.begun).map(|deed| &deed.proposal);
        let versions =
            started.flat_map(|of| [Some(&of.version), of.rollback_of.as_ref()]).flatten();
        versions.chain(self.config.installed.as_ref().map(|(version, _)| version)).max()
    }

    /// Returns whether the anti-rollback version admits a proposal. A rollback must name that
    /// version or a higher one.
    fn admits(&self, proposal: &Proposal) -> bool {
        let Some(floor) = self.floor() else { return true };
        let again = self.deeds.get(&proposal.id()).is_some_and(RunState::may_run_again);
        match (&proposal.rollback_of, proposal.action) {
            _ if again && proposal.version == *floor => true,
            (Some(taken_back), _) => taken_back >= floor && proposal.version != *floor,
            // A reboot may use the running version or a newer one.
            (None, Action::Reboot) => proposal.version >= *floor,
            (None, Action::Upgrade) => proposal.version > *floor,
        }
    }

    /// Returns whether a proposal has started or ended on this node and will not run again.
    pub(super) fn is_over(&self, id: ProposalId) -> bool {
        self.deeds.get(&id).is_some_and(|deed| !deed.may_run_again())
    }

    /// Returns whether a proposal has failed, so that an operator can retry it.
    pub(crate) fn has_failed(&self, id: ProposalId) -> bool {
        self.deeds.get(&id).is_some_and(RunState::has_failed)
    }

    /// Returns whether an artifact has failed on this node under any version.
    pub(super) fn is_to_blame(&self, artifact: Artifact) -> bool {
        let same = self.deeds.values().filter(|deed| deed.proposal.artifact == artifact);
        same.into_iter().any(RunState::blames_the_bytes)
    }

    pub(super) fn is_too_late(&self, proposal: &Proposal) -> bool {
        proposal.genesis.as_ref().is_some_and(|genesis| self.wall_s > genesis.required_by)
    }

    /// Returns the rule that blocks this release, if any, counting failures received by `then`.
    pub(super) fn blocker(&self, id: ProposalId, then: Time) -> Option<&'static str> {
        let Halt { stands, failures: borne } = self.halts.get(&id).copied().unwrap_or_default();
        let most = borne.saturating_add(self.config.policy.failures_max);
        if self.is_listening() {
            Some(
                "a release must not start while the node is backfilling from its transports, but it did",
            )
        } else if self.held {
            Some("a release must not start while the operator has paused rollouts, but it did")
        } else if stands || self.failures(id, then) > most {
            Some("a release must not start after too many nodes have failed, but it did")
        } else {
            None
        }
    }

    /// Returns the number of failure reports received by `then`.
    pub(super) fn failures(&self, id: ProposalId, then: Time) -> u32 {
        let reports = self.reports.get(&id).into_iter().flat_map(SortedMap::values);
        reports.filter(|(at, report)| *at <= then && !is_well(report)).count() as u32
    }

    /// Returns the number of success reports.
    pub(super) fn successes(&self, id: ProposalId) -> u32 {
        let reports = self.reports.get(&id).into_iter().flat_map(SortedMap::values);
        reports.filter(|(_, report)| is_well(report)).count() as u32
    }

    /// Returns the nodes of each wave, excluding those that are away.
    pub(super) fn waves(&self, id: ProposalId) -> Vec<Vec<NodeId>> {
        let order = order(self.config.nodes.keys(), &id);
        let mut from = 0;
        let ends = self.config.policy.until_percent.iter();
        let ends = ends.map(|percent| (order.len() * usize::from(*percent)).div_ceil(100));
        let waves = ends.map(|end| {
            let wave = order[std::mem::replace(&mut from, end)..end].iter();
            wave.filter(|node| !self.away.contains(*node)).copied().collect()
        });
        waves.collect()
    }

    pub(super) fn report(&self, id: ProposalId, node: &NodeId) -> Option<&Report> {
        self.reports.get(&id)?.get(node).map(|(_, report)| report)
    }

    /// Returns whether `count` of `nodes` meets the policy's success threshold.
    pub(super) fn is_enough(&self, count: usize, nodes: usize) -> bool {
        count * 100 >= nodes * usize::from(self.config.policy.enough_percent)
    }

    /// Returns whether the earlier waves have succeeded and the node's cluster can spare it.
    pub(super) fn is_its_turn(&self, id: ProposalId) -> bool {
        let (nodes, me) = (&self.config.nodes, self.config.identity.id());
        let has_reported = |node: &NodeId| self.report(id, node).is_some();
        let is_well = |node: &&NodeId| self.report(id, node).is_some_and(is_well);
        let waves = self.waves(id);
        let before = waves.iter().take_while(|wave| !wave.contains(&me));
        let mut before = before.map(|wave| (wave.iter().filter(is_well).count(), wave.len()));
        let well = before.all(|(well, all)| self.is_enough(well, all));
        let order = waves.into_iter().flatten().filter(|node| nodes.get(node) == nodes.get(&me));
        // A retry goes last.
        let last = self.deeds.get(&id).is_some_and(|deed| deed.again);
        let before = order.take_while(|node| last || *node != me).filter(|node| *node != me);
        let busy = before.filter(|node| !has_reported(node)).count();
        well && busy < self.config.policy.at_a_time as usize
    }

    /// Returns whether a wave has so many failures that the next can never start.
    pub(super) fn is_stalled(&self, id: ProposalId) -> bool {
        let waves = self.waves(id);
        let failed = |node: &&NodeId| self.report(id, node).is_some_and(|of| !is_well(of));
        let (_, waves) = waves.split_last().expect("a policy should have at least one wave");
        waves.iter().any(|wave| {
            let left = wave.len() - wave.iter().filter(failed).count();
            !self.is_enough(left, wave.len())
        })
    }

    /// Returns whether the newest vote is too old.
    pub(super) fn is_frozen(&self) -> bool {
        let last_vote_s =
            self.votes().values().map(|signal| signal.created_at).max().max(self.began);
        last_vote_s.is_some_and(|at| self.wall_s > at.saturating_add(self.config.frozen_after_s))
    }
}
