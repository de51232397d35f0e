//! Running an action on this node, from fetching the artifact to publishing the report: the
//! sequence of requests to the host, and the handling of its responses.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::NodeId;

use super::persistent_state::Run;
use super::report::{Publication, Report, SignedReport};
use super::signal::{Artifact, ProposalId};
use super::{Certificate, Event, Outcome, Quorum, Record, RunError, Stage, StepContext};

/// Initial interval after which a report is published again, in microseconds. It doubles each time.
pub(super) const REPUBLISH_US: u64 = 10_000_000;
/// Maximum interval after which a report is published again, in microseconds.
const MAX_REPUBLISH_US: u64 = 3_600_000_000;

impl Quorum {
    pub(super) fn on_fetched(
        &mut self,
        step: &mut StepContext<'_>,
        id: ProposalId,
        result: Result<Artifact, String>,
    ) {
        if self.stage != Stage::Fetching(id) {
            return;
        }
        let Some((proposal, _)) = self.kept.certificate(id) else { return };
        match result {
            Ok(hash) if hash == proposal.artifact => self.stage = Stage::Fetched(id),
            Ok(hash) => self.end(step, id, Outcome::WrongHash(hash)),
            Err(why) => self.end(step, id, Outcome::NotFetched(why)),
        }
        self.decide(step);
    }

    /// Records the start of an action and asks the host to run it. Once the record is durable, a
    /// restart does not run the action again.
    pub(super) fn begin(&mut self, step: &mut StepContext<'_>, id: ProposalId) {
        bug!(run_before_it_is_written => {
            self.run(step, id);
            return self.commit_record(step, Record::Begun(id));
        });
        self.commit_record(step, Record::Begun(id));
        self.run(step, id);
    }

    pub(super) fn run(&mut self, step: &mut StepContext<'_>, id: ProposalId) {
        let (proposal, certificate) = self
            .kept
            .certificate(id)
            .expect("a proposal with a quorum has a stored certificate")
            .clone();
        self.stage = Stage::Running(id);
        let timeout_us = self.config.timeout_us;
        step.fx.emit(Event::Run { proposal, certificate, timeout_us });
    }

    pub(super) fn on_ran(
        &mut self,
        step: &mut StepContext<'_>,
        id: ProposalId,
        result: Result<(), RunError>,
    ) {
        if self.stage != Stage::Running(id) {
            return;
        }
        bug!(whoever_was_stopped_is_blamed => let result = match result {
            Err(RunError::Interrupted) => Err(RunError::Failed("interrupted".into())),
            other => other,
        });
        let outcome = match result {
            Ok(()) => Outcome::Success,
            Err(RunError::NotStarted(why)) => Outcome::NotStarted(why),
            Err(RunError::Failed(why)) => Outcome::Failed(why),
            Err(RunError::TimedOut) => Outcome::TimedOut,
            Err(RunError::Interrupted) => self.kept.interrupted(),
        };
        self.end(step, id, outcome);
        self.decide(step);
    }

    /// Records a proposal's outcome, and then restores the previous artifact or publishes the
    /// report.
    pub(super) fn end(&mut self, step: &mut StepContext<'_>, id: ProposalId, outcome: Outcome) {
        let bad_run = outcome.is_bad_run();
        let (event, at) = (Event::Ended(id, outcome.clone()), step.wall_s());
        self.commit_record(step, Record::Ended { proposal: id, outcome, at });
        step.fx.emit(event);
        if bad_run {
            return self.restore_previous(step, id);
        }
        self.wait();
        self.report(step);
    }

    pub(super) fn restore_previous(&mut self, step: &mut StepContext<'_>, id: ProposalId) {
        self.stage = Stage::PuttingBack(id);
        let artifact = self.kept.installed;
        bug!(nobody_knows_what_ran_before => let artifact = None);
        step.fx.emit(Event::PutBack { proposal: id, artifact });
        bug!(reported_before_it_is_through => self.report(step));
    }

    pub(super) fn on_restored(&mut self, step: &mut StepContext<'_>, id: ProposalId) {
        if self.stage != Stage::PuttingBack(id) {
            return;
        }
        self.commit_record(step, Record::IsBack(id));
        self.wait();
        self.report(step);
        self.decide(step);
    }

    /// Handles an operator's request to retry a proposal that failed on this node.
    pub(super) fn retry(&mut self, step: &mut StepContext<'_>, id: ProposalId) {
        let failed = |run: &Run| run.is_through() && run.outcome != Some(Outcome::Success);
        if self.kept.runs.get(&id).is_some_and(failed) {
            self.commit_record(step, Record::Retried(id));
            self.decide(step);
        }
    }

    /// Counts this node's own report, and publishes it.
    pub(super) fn report(&mut self, step: &mut StepContext<'_>) {
        self.report_again_us = REPUBLISH_US;
        let Some(signed) = self.last_report(step.cx.me) else { return };
        let cluster = self.config.nodes.get(&step.cx.me).copied().unwrap_or_default();
        let rollout = self.rollouts.iter_mut().find(|(id, _)| *id == signed.report.proposal);
        if let Some((_, reports)) = rollout {
            reports.own(signed, cluster);
        }
        self.publish(step);
    }

    /// Returns this node's signed report on a proposal, if the proposal has finished.
    pub(super) fn own_report(&self, me: NodeId, id: ProposalId) -> Option<SignedReport> {
        let run = self.kept.runs.get(&id)?;
        let is_through = run.is_through();
        bug!(reported_before_it_is_through => let is_through = true);
        if !is_through {
            return None;
        }
        let report = Report::new(&run.proposal, me, run.status()?, run.at);
        Some(report.sign(&self.config.identity))
    }

    /// Returns this node's signed report on the proposal that finished last.
    fn last_report(&self, me: NodeId) -> Option<SignedReport> {
        self.own_report(me, self.kept.last?)
    }

    pub(super) fn publish(&mut self, step: &mut StepContext<'_>) {
        self.report_at = None;
        if let Some(publication) =
            self.last_report(step.cx.me).and_then(|own| self.publication(own))
        {
            step.fx.emit(Event::Publish(publication));
            self.report_at = Some(step.cx.now.after_us(self.report_again_us));
            self.report_again_us = (2 * self.report_again_us).min(MAX_REPUBLISH_US);
        }
    }

    /// Prepares a report for publication. Only nodes of the first wave attach the votes on which
    /// they acted, which is sufficient.
    fn publication(&self, signed: SignedReport) -> Option<Publication> {
        let id = signed.report.proposal;
        let (_, Certificate { signals }) = self.kept.certificate(id)?;
        let author = signals.first()?.pubkey;
        let mut reports = self.rollouts.iter().filter(|(of, _)| *of == id);
        let first = reports.all(|(_, reports)| reports.waves.my_wave() == 0);
        let signals = if first { signals.clone() } else { Vec::new() };
        Some(Publication { signed, author, signals })
    }
}
