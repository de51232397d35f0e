//! Properties of a run that starts, and of a node at the end.

use std::sync::Arc;

use quorate_core::machine::Machine as _;
use quorate_core::machine::sorted::SortedSet;
use quorate_core::quorum::nostr::{self, PublicKey};
use quorate_core::quorum::signal::{Action, Proposal, ProposalId, Signal};
use quorate_core::quorum::tally::TallyResult;
use quorate_core::quorum::waves::order;
use quorate_core::quorum::{Certificate, Outcome, Quorum, Record};
use quorate_sim::{SimTime, View, ensure};

use super::process::{FleetProcess, FleetRecord};
use super::{Expect, Fleet, NETWORK, Release, RolloutChecker};

impl Fleet {
    /// Checks the properties of a run that starts.
    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    pub(super) fn may_run(
        &self,
        node: usize,
        proposal: &Proposal,
        certificate: &Certificate,
        now: SimTime,
    ) -> Result<(), String> {
        let id = proposal.id();
        let again = self.again.contains(&(node, id));
        if self.ran.contains(&(node, proposal.clone())) && !again {
            return Err(format!(
                "a proposal must run at most once on a node: {proposal:?} ran twice on node {node}"
            ));
        }
        if self.paused.contains(&now) {
            return Err(format!(
                "a paused node must start no release: node {node} ran {proposal:?}"
            ));
        }
        if self.never.iter().any(|release| release.proposal() == *proposal) {
            return Err(format!(
                "a proposal that the scenario forbids must never run: {proposal:?} ran"
            ));
        }
        if let Expect::Runs(release) = &self.expect
            && self.latecomers.contains(&node)
            && release.proposal() != *proposal
        {
            return Err(format!(
                "a node that was away must run only the newest release: node {node} ran {proposal:?}"
            ));
        }
        let real = |event: &&nostr::Event| {
            let is_match = Signal::parse(event).is_ok_and(|signal| signal.proposal == *proposal);
            is_match && self.signed.contains(event)
        };
        let signers: SortedSet<PublicKey> =
            certificate.signals.iter().filter(real).map(|event| event.pubkey).collect();
        if signers.len() < self.quorum as usize || proposal.network != NETWORK {
            return Err(format!(
                "a release needs a quorum of authentic votes for this network: {proposal:?} ran with {} votes",
                signers.len()
            ));
        }
        if let Some(floor) = self.floors.get(&node) {
            let back = proposal.rollback_of.as_ref() >= Some(floor) && proposal.version != *floor;
            let newer = proposal.version > *floor
                || (proposal.action == Action::Reboot && proposal.version == *floor);
            if !back && !newer && !again {
                return Err(format!(
                    "a release must not run below the anti-rollback version: version {} ran, and \
                     the anti-rollback version is {floor}",
                    proposal.version
                ));
            }
        }
        if self.fetched.get(&node) != Some(&proposal.artifact) {
            return Err(format!(
                "only the signed artifact may run: node {node} ran one with a different hash"
            ));
        }
        if self.failed.contains(&(node, proposal.artifact)) {
            return Err(format!(
                "an artifact that failed on a node must not run there again: node {node} ran one"
            ));
        }
        // Count only releases that this node knows of. It also cannot know which other nodes are
        // retrying.
        let retried = |node: usize, what| self.retried.contains(&(node, what));
        let mates = self.running.iter().filter(|(mate, what)| {
            **mate != node
                && !self.away.contains(*mate)
                && *mate % self.clusters == node % self.clusters
                && self.heard.contains(&(node, **what))
                && !(retried(node, id) && retried(**mate, **what))
        });
        // No node waits for one that is marked as away.
        if mates.count() >= self.policy.at_a_time as usize && !self.away.contains(&node) {
            return Err(format!(
                "at most {} nodes of a cluster may run a release at once: one more started",
                self.policy.at_a_time
            ));
        }
        self.check_earlier_waves(node, id, now)
    }

    fn check_earlier_waves(&self, node: usize, id: ProposalId, now: SimTime) -> Result<(), String> {
        let clusters = self.clusters();
        let order = order(clusters.keys(), &id);
        let mut from = 0;
        for end in self.policy.ends(order.len()) {
            let wave = &order[from..end];
            if wave.contains(&Self::identity(node).id()) {
                return Ok(());
            }
            // A node marked as away anywhere may not have been waited for, but its success still
            // counts.
            let (mut present, mut well) = (0, Vec::<SimTime>::new());
            for mate in (0..self.nodes).filter(|mate| wave.contains(&Self::identity(*mate).id())) {
                present += usize::from(!self.away.contains(&mate));
                let at = self.good_ends.get(&(mate, id));
                well.extend(at.filter(|_| self.went_well.contains(&(mate, id))));
            }
            well.sort_unstable();
            let enough = (present * usize::from(self.policy.enough_percent)).div_ceil(100);
            // Clocks may run 10 % fast.
            let soak_us = self.policy.soak_us / 10 * 9;
            let since = enough.checked_sub(1).map(|last| well.get(last));
            if since.is_some_and(|since| since.is_none_or(|at| at.after_us(soak_us) > now)) {
                return Err(format!(
                    "a wave must wait until the previous one has succeeded and soaked: node {node} started early"
                ));
            }
            from = end;
        }
        Ok(())
    }

    pub(super) fn check_expectation(&self, node: usize, quorum: &Quorum) -> Result<(), String> {
        let runs = &quorum.kept().runs();
        let ran = |release: &Release| runs.get(&release.proposal().id());
        let through = |release: &Release| ran(release).is_some_and(|run| run.is_through());
        let fine = match &self.expect {
            Expect::Anything => true,
            Expect::Nothing => runs.is_empty(),
            Expect::Through(release) => through(release),
            Expect::Runs(release) => {
                let outcome = ran(release).and_then(|run| run.outcome.as_ref());
                match outcome {
                    Some(Outcome::WrongHash(_)) => self.tampered.contains(&node),
                    outcome => outcome == Some(&Outcome::Success),
                }
            }
            Expect::Halts(release) => through(release) || self.halted.contains(&node),
            Expect::StandsStill(release) => through(release) || self.stalled.contains(&node),
        };
        let describe = || {
            let reports: Vec<_> =
                quorum.reports().map(|(id, count)| (id, count, quorum.progress(id))).collect();
            let (stage, tally) = (quorum.stage(), quorum.standing());
            let expected = &self.expect;
            format!(
                "the rollout must end as the scenario expects: expected {expected:?}, but node \
                 {node} is in stage {stage:?} with tally {tally:?} and reports {reports:?}"
            )
        };
        if fine { Ok(()) } else { Err(describe()) }
    }

    /// Checks that no node has work left, and that all reports have been delivered.
    pub(super) fn is_at_rest(view: &View<'_, Self>) -> Result<(), String> {
        let nodes = view
            .machines()
            .filter_map(|(node, station)| Some((node, station.quorum()?, station.seen()?)));
        let nodes: Vec<(usize, &Quorum, &RolloutChecker)> = nodes.collect();
        for (node, quorum, seen) in &nodes {
            seen.is_at_rest(quorum).map_err(|why| format!("node {node}: {why}"))?;
            let TallyResult::Quorum(wanted) = quorum.standing() else { continue };
            let (listed, _) = quorum.page(wanted.id(), None);
            let signers: Vec<_> = listed.iter().map(|it| it.report.node).collect();
            ensure(
                signers.is_sorted_by(|a, b| a < b),
                "a page has each node's report once, in order",
                "ascending ids",
                format_args!("{signers:?}"),
            )?;
            let others = nodes.iter().filter(|(other, ..)| other != node);
            for report in others.filter_map(|(.., other)| other.own_report()) {
                if report.proposal == wanted.id() && !seen.has_heard_of(report) {
                    return Err(format!(
                        "every node must receive the others' reports: node {node} is missing {report:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks that a restart, from the log or from a checkpoint, preserves a node's state.
    pub(super) fn check_restart(&self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some(quorum) = view.machine(node).and_then(FleetProcess::quorum) else { return Ok(()) };
        let mut restored = Quorum::new(self.config(node));
        for (_, written) in view.log(node).iter() {
            if let FleetRecord::Node(record) = written {
                restored.restore(record.clone());
            }
        }
        let mut shorter = Quorum::new(self.config(node));
        shorter.restore(Record::Checkpoint(Arc::new(quorum.kept().clone())));
        let (state, restored, shorter) = (quorum.kept(), restored.kept(), shorter.kept());
        if state == restored && state == shorter {
            return Ok(());
        }
        let restored = if state == restored { shorter } else { restored };
        Err(quorate_sim::mismatch(
            format!("a restart must preserve the persistent state of node {node}"),
            &state,
            &restored,
        ))
    }
}
