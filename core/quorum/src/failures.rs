//! The effect of other nodes' failures on a rollout, and the operator's responses. Too many
//! failures halt the rollout, or stall it by leaving a wave that can never be healthy.

use alloc::vec::Vec;

use quorate_machine::NodeId;

use super::signal::ProposalId;
use super::waves::Waves;
use super::{BATCH_DELAY_US, Config, Event, Quorum, Record, StepContext};

impl Quorum {
    fn failures(&self, id: ProposalId) -> u32 {
        let reports = self.rollouts.iter().find(|(of, _)| *of == id);
        reports.map_or(0, |(_, reports)| reports.failures())
    }

    /// Before a proposal runs again, counts the reports that arrived during or after its previous
    /// run.
    pub(super) fn catch_up_on_reports(&mut self, step: &StepContext<'_>, id: ProposalId) {
        let Some((_, reports)) = self.rollouts.iter_mut().find(|(of, _)| *of == id) else { return };
        let Config { policy, verify, .. } = &*self.config;
        if reports.queue_passed_over() && reports.verify_batch(policy, *verify, &mut self.refusals)
        {
            self.verify_at.get_or_insert(step.cx.now.after_us(1));
        }
    }

    pub(super) fn watch_failures(&mut self, step: &mut StepContext<'_>, proposal: ProposalId) {
        let (failures, borne) = (self.failures(proposal), self.kept.accepted_failures(proposal));
        let most = borne.saturating_add(self.config.policy.failures_max);
        bug!(resumed_for_good => if borne > 0 { return });
        if failures > most && !self.kept.is_halted(proposal) {
            self.commit_record(step, Record::Halted { proposal, failures });
            step.fx.emit(Event::Halted(proposal));
        }
    }

    /// Returns the index, from 0, of the first wave with too many failures to become healthy. Later
    /// waves never start unless the failed nodes retry or are marked as away.
    #[must_use]
    pub fn stands_still_at(&self, id: ProposalId) -> Option<usize> {
        let (_, reports) = self.rollouts.iter().find(|(of, _)| *of == id)?;
        reports.stalled_wave(&self.config.policy)
    }

    /// Emits an event when a rollout stalls.
    pub(super) fn report_stall(&mut self, step: &mut StepContext<'_>, id: ProposalId) {
        let still = self.stands_still_at(id).map(|_| id).filter(|_| !self.kept.is_halted(id));
        if core::mem::replace(&mut self.stalled, still) != still && still.is_some() {
            step.fx.emit(Event::StandsStill(id));
        }
    }

    /// Resumes rollouts. The operator thereby accepts the failures so far.
    pub(super) fn resume(&mut self, step: &mut StepContext<'_>) {
        let halted: Vec<ProposalId> = self.kept.halted().collect();
        for proposal in halted {
            let failures = self.failures(proposal);
            if failures > self.kept.accepted_failures(proposal) {
                self.commit_record(step, Record::Halted { proposal, failures });
            }
        }
        self.commit_record(step, Record::Resumed);
        self.decide(step);
    }

    pub(super) fn away(&mut self, step: &mut StepContext<'_>, node: NodeId, away: bool) {
        let is_peer = self.config.nodes.contains_key(&node) && node != step.cx.me;
        if !is_peer || self.kept.away.contains(&node) == away {
            return;
        }
        self.commit_record(step, Record::Away { node, away });
        bug!(who_is_back_is_not_waited_for => if !away { return });
        let Config { nodes, policy, .. } = &*self.config;
        for (id, reports) in &mut self.rollouts {
            let waves = Waves::new(*id, step.cx.me, nodes, &self.kept.away, policy);
            *reports = reports.with_waves(waves, |node| self.kept.away.contains(node));
        }
        // Fewer successes may be enough now.
        self.verify_at.get_or_insert(step.cx.now.after_us(BATCH_DELAY_US));
        self.decide(step);
    }
}
