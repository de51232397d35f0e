//! The simulated host: fetches and runs artifacts for its node, and records the real outcomes.

use quorate_core::quorum::report::Status;
use quorate_core::quorum::signal::{Artifact, Proposal, ProposalId};
use quorate_core::quorum::{Certificate, Command, MAX_INTERRUPTIONS, Outcome, RunError};
use quorate_sim::HostCx;

use super::process::{FleetCommand, FleetProcess};
use super::{Fleet, RunOutcome};

impl Fleet {
    pub(super) fn run(
        &mut self,
        node: usize,
        proposal: &Proposal,
        certificate: &Certificate,
        cx: &mut HostCx<'_, Self>,
    ) {
        if let Err(why) = self.may_run(node, proposal, certificate, cx.now()) {
            cx.fail(why);
        }
        let id = proposal.id();
        cx.mark("run");
        self.ran.insert((node, proposal.clone()));
        self.running.insert(node, id);
        let highest = proposal.rollback_of.as_ref().unwrap_or(&proposal.version);
        let floor = self.floors.entry(node).or_insert_with(|| highest.clone());
        *floor = highest.clone().max(floor.clone());
        let result = self.how_it_goes(node, proposal, cx);
        let us = 200_000 + cx.rng().below(4_000_000);
        if result.is_ok() {
            self.good_ends.insert((node, id), cx.now().after_us(us));
        }
        cx.command_after(us, FleetCommand::Node(Command::Ran { proposal: id, result }));
    }

    fn how_it_goes(
        &mut self,
        node: usize,
        proposal: &Proposal,
        cx: &mut HostCx<'_, Self>,
    ) -> Result<(), RunError> {
        let (run, hash) = ((node, proposal.id()), proposal.artifact.0[0]);
        self.again.remove(&run);
        let fate = self.fates.get(&hash).copied().unwrap_or(RunOutcome::Runs);
        let most = self.interrupted.get(&hash).copied().unwrap_or_default();
        let most = if fate == RunOutcome::StopsItsNode { u32::MAX } else { most };
        let times = self.interruptions.entry(run).or_default();
        if *times < most {
            *times += 1;
            if *times > MAX_INTERRUPTIONS {
                cx.fail(format!(
                    "an interrupted action may be retried only a limited number of times: node \
                     {node} was interrupted more than {MAX_INTERRUPTIONS} times"
                ));
            }
            self.again.insert(run);
            return Err(RunError::Interrupted);
        }
        match fate {
            RunOutcome::Runs | RunOutcome::StopsItsNode | RunOutcome::IsNotThere => Ok(()),
            RunOutcome::Fails => Err(RunError::Failed("exit 1".to_owned())),
            RunOutcome::TimesOut => Err(RunError::TimedOut),
            RunOutcome::CannotBegin => Err(RunError::NotStarted("no room".to_owned())),
        }
    }

    /// Retries a release as an operator would. This also clears the other failures of its artifact.
    pub(super) fn retry(&mut self, node: usize, proposal: &Proposal, cx: &mut HostCx<'_, Self>) {
        let id = proposal.id();
        let seen = cx.view().machine(node).and_then(FleetProcess::seen);
        if seen.is_some_and(|seen| seen.has_failed(id)) {
            self.failed.remove(&(node, proposal.artifact));
            let same =
                |(on, ran): &&(usize, Proposal)| *on == node && ran.artifact == proposal.artifact;
            let runs = self.ran.iter().filter(same).map(|(_, ran)| (node, ran.id()));
            for run in runs.chain([(node, id)]) {
                self.again.insert(run);
                self.interruptions.remove(&run);
            }
            self.retried.insert((node, id));
        }
        cx.command(FleetCommand::Node(Command::Retry(id)));
    }

    /// Checks a published report against what happened.
    pub(super) fn published(
        &mut self,
        node: usize,
        id: ProposalId,
        status: &Status,
        cx: &mut HostCx<'_, Self>,
    ) {
        cx.mark("reported");
        // A node that crashed before recording its success does not know of it.
        let has_succeeded = self.good_ends.get(&(node, id)).is_some_and(|at| *at <= cx.now());
        let knows_of_success = self.went_well.contains(&(node, id));
        let is_truthful =
            if *status == Status::Success { has_succeeded } else { !knows_of_success };
        if *status == Status::Success {
            self.went_well.insert((node, id));
        }
        if !is_truthful {
            cx.fail(format!("a report must match the real outcome: node {node} reported {status:?}, which is false"));
        }
        if self.backs.get(&node).is_some_and(|until| *until > cx.now()) {
            cx.fail(format!(
                "a node may report only after its revert has finished: node {node} reported earlier"
            ));
        }
        if self.running.get(&node) == Some(&id) {
            self.running.remove(&node);
        }
    }

    pub(super) fn ended(
        &mut self,
        node: usize,
        id: ProposalId,
        outcome: &Outcome,
        cx: &mut HostCx<'_, Self>,
    ) {
        match outcome {
            Outcome::Success => {
                self.went_well.insert((node, id));
                cx.mark("succeeded");
            }
            Outcome::WrongHash(_) => cx.mark("wrong hash"),
            Outcome::Unknown => cx.mark("unknown"),
            Outcome::Quarantined => cx.mark("quarantined"),
            Outcome::TooLate => cx.mark("too late"),
            Outcome::Failed(_) => cx.mark("failed"),
            Outcome::Interrupted { .. } => cx.mark("interrupted"),
            Outcome::NotFetched(_) | Outcome::NotStarted(_) | Outcome::TimedOut => {}
        }
        let ran = self.ran.iter().find(|(on, proposal)| *on == node && proposal.id() == id);
        if outcome.blames_artifact()
            && let Some((_, proposal)) = ran
        {
            self.failed.insert((node, proposal.artifact));
        }
    }

    pub(super) fn fetch(&mut self, node: usize, proposal: &Proposal, cx: &mut HostCx<'_, Self>) {
        let tampered = self.tampered.contains(&node);
        let hash = if tampered { Artifact([0xee; 32]) } else { proposal.artifact };
        self.fetched.insert(node, hash);
        let us = 20_000 + cx.rng().below(self.fetch_us);
        let is_there = self.fates.get(&hash.0[0]) != Some(&RunOutcome::IsNotThere);
        let result = if is_there { Ok(hash) } else { Err("it is not there".to_owned()) };
        let command = Command::Fetched { proposal: proposal.id(), result };
        cx.command_after(us, FleetCommand::Node(command));
    }
}
