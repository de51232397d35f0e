//! The persistent state of rollouts, and the only code that changes it.
//!
//! `PersistentState::apply` is called for each record both when it is written and when it is restored. A state
//! machine that is restored from any prefix of its log therefore has the state that it had when
//! that prefix was written.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use serde::{Deserialize, Serialize};

use super::anti_rollback::{Below, Floor};
use super::certificate::Certificate;
use super::maintainers::{Maintainers, Succession};
use super::nostr::Event;
use super::outcome::Outcome;
use super::report::Status;
use super::signal::{Artifact, Proposal, ProposalId, Signal};
use super::tally::Tally;

/// Maximum number of proposals whose outcome is remembered. Failed proposals, and those that the
/// anti-rollback version still allows, are never dropped. If no other can be dropped, no further
/// proposal runs.
pub const MAX_RUNS: usize = 1_024;
/// Number of most recent certificates that are retained.
pub const MAX_CERTIFICATES: usize = 64;

/// A persistent record of the rollout state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Record {
    /// The time of the state machine's first start, in seconds since 1970.
    Began(u64),
    /// A maintainer's newest vote, with a verified signature.
    Signal(Event),
    /// The set of maintainers has changed.
    Succeeded(Succession),
    /// A proposal has reached a quorum.
    Quorum(Certificate),
    /// The host is about to be asked to run this proposal. Without a later `Ended` record, it is
    /// unknown how far the action got.
    Begun(ProposalId),
    /// A proposal has finished on this node.
    Ended {
        /// The proposal that finished.
        proposal: ProposalId,
        /// The proposal's outcome.
        outcome: Outcome,
        /// When the proposal finished, in seconds since 1970.
        at: u64,
    },
    /// The previous artifact has been restored.
    IsBack(ProposalId),
    /// A rollout was halted because too many nodes failed.
    Halted {
        /// The halted proposal.
        proposal: ProposalId,
        /// The number of failed nodes so far.
        failures: u32,
    },
    /// The operator has paused rollouts on this node.
    Held,
    /// The operator has resumed all paused and halted rollouts.
    Resumed,
    /// A node has been marked as away, or as back.
    Away {
        /// The affected node.
        node: NodeId,
        /// `true` if the node is away, `false` if it is back.
        away: bool,
    },
    /// A snapshot of the entire state, which makes earlier records obsolete.
    Checkpoint(Arc<PersistentState>),
    /// The operator allows this proposal's artifact, which failed on this node, to run again.
    Retried(ProposalId),
}

/// The persistent state of rollouts on a node, which survives a restart.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PersistentState {
    pub(super) began: Option<u64>,
    /// The initial maintainers, as configured by the operator.
    root: Maintainers,
    pub(super) maintainers: Maintainers,
    pub(super) tally: Tally,
    certificates: Vec<(Proposal, Certificate)>,
    pub(super) floor: Floor,
    /// The artifact that last ran successfully.
    pub(super) installed: Option<Artifact>,
    pub(super) runs: BTreeMap<ProposalId, Run>,
    /// The proposal that finished last.
    pub(super) last: Option<ProposalId>,
    pub(super) held: bool,
    halts: SortedMap<ProposalId, Halt>,
    pub(super) away: BTreeSet<NodeId>,
    /// For the current run: how often it was interrupted before, and whether a failure was already
    /// reported. A checkpoint omits this, which resets the count of interruptions.
    #[serde(skip)]
    before: (u32, bool),
}

/// The record of a rollout that is or was halted on this node by too many failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Halt {
    /// The number of nodes that had failed. Resuming accepts these failures, but not later ones.
    pub(super) failures: u32,
    /// Whether the halt is still in force, because no operator has resumed the rollout.
    pub(super) stands: bool,
}

/// The record of a proposal on this node, from the moment when it was about to run or was found
/// unable to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Run {
    /// The proposal.
    pub proposal: Proposal,
    /// Whether the host was, or may have been, asked to run the action.
    pub begun: bool,
    /// The outcome, or `None` while the action runs.
    pub outcome: Option<Outcome>,
    /// When the run ended, in seconds since 1970.
    pub at: u64,
    /// Whether the previous artifact has been restored after an unsuccessful run.
    pub is_back: bool,
}

impl Run {
    /// Returns whether the run is finished, including any restore of the previous artifact.
    #[must_use]
    pub fn is_through(&self) -> bool {
        self.outcome.as_ref().is_some_and(|outcome| !outcome.is_bad_run() || self.is_back)
    }

    /// Returns whether the same proposal may run again.
    #[must_use]
    pub fn may_run_again(&self) -> bool {
        self.is_through() && self.outcome.as_ref().is_some_and(Outcome::allows_another)
    }

    /// Returns the status that the node reports, or `None` while the run is unfinished or may be
    /// repeated.
    pub(super) fn status(&self) -> Option<Status> {
        let text: String = match self.outcome.as_ref()? {
            again if again.allows_another() => return None,
            Outcome::Interrupted { times, .. } => {
                alloc::format!("the node was stopped during the run, {times} times")
            }
            Outcome::Success => return Some(Status::Success),
            Outcome::NotFetched(why) => alloc::format!("the artifact was not fetched: {why}"),
            Outcome::WrongHash(hash) => alloc::format!("the artifact's hash is {hash}"),
            Outcome::Failed(why) => alloc::format!("the run failed: {why}"),
            Outcome::NotStarted(why) => alloc::format!("the run could not begin: {why}"),
            Outcome::TimedOut => "the run took too long".into(),
            Outcome::Unknown => "unknown: the node died during the run; not retried".into(),
            Outcome::Quarantined => "the artifact failed here before".into(),
            Outcome::TooLate => "the deadline had passed".into(),
        };
        Some(Status::Failure(text))
    }
}

impl PersistentState {
    pub(super) fn new(
        root: Maintainers,
        floor: Floor,
        installed: Option<Artifact>,
    ) -> PersistentState {
        PersistentState {
            began: None,
            maintainers: root.clone(),
            root,
            tally: Tally::default(),
            certificates: Vec::new(),
            floor,
            installed,
            runs: BTreeMap::new(),
            last: None,
            held: false,
            halts: SortedMap::new(),
            away: BTreeSet::new(),
            before: (0, false),
        }
    }

    /// Returns the current maintainers.
    #[must_use]
    pub fn maintainers(&self) -> &Maintainers {
        &self.maintainers
    }

    /// Returns the maintainers' current votes.
    #[must_use]
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Returns the anti-rollback version: the highest version that this node has started.
    #[must_use]
    pub fn floor(&self) -> &Floor {
        &self.floor
    }

    /// Checks whether a proposal may run: the anti-rollback version allows it, or it is due for a
    /// retry and nothing newer has started.
    ///
    /// # Errors
    /// Returns the reason if it may not.
    pub fn admits(&self, proposal: &Proposal) -> Result<(), Below> {
        let is_newest = self.floor.version() == Some(&proposal.version);
        let again = is_newest && self.runs.get(&proposal.id()).is_some_and(Run::may_run_again);
        if again { Ok(()) } else { self.floor.admits(proposal) }
    }

    /// Returns whether a proposal is running or has finished for good on this node.
    pub(super) fn is_running_or_done(&self, id: ProposalId) -> bool {
        self.runs.get(&id).is_some_and(|run| !run.may_run_again())
    }

    /// Returns whether this node has already reported a failure of the proposal, so that other
    /// nodes may have proceeded since.
    pub(super) fn was_reported(&self, id: ProposalId) -> bool {
        let outcome = self.runs.get(&id).and_then(|run| run.outcome.as_ref());
        matches!(outcome, Some(Outcome::Interrupted { reported: true, .. }))
    }

    /// Returns the outcome for the current run if it is interrupted.
    pub(super) fn interrupted(&self) -> Outcome {
        let (times, reported) = self.before;
        Outcome::Interrupted { times: times + 1, reported }
    }

    /// Returns the record of each proposal on this node.
    #[must_use]
    pub fn runs(&self) -> &BTreeMap<ProposalId, Run> {
        &self.runs
    }

    /// Returns the artifact that last ran successfully or was installed manually.
    #[must_use]
    pub fn installed(&self) -> Option<&Artifact> {
        self.installed.as_ref()
    }

    /// Returns the nodes that are marked as away, which rollouts do not wait for.
    #[must_use]
    pub fn away(&self) -> &BTreeSet<NodeId> {
        &self.away
    }

    /// Returns whether the operator has paused rollouts.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.held
    }

    /// Returns the most recent certificates.
    #[must_use]
    pub fn certificates(&self) -> &[(Proposal, Certificate)] {
        &self.certificates
    }

    /// Returns the certificate for a proposal.
    #[must_use]
    pub fn certificate(&self, id: ProposalId) -> Option<&(Proposal, Certificate)> {
        self.certificates.iter().find(|(proposal, _)| proposal.id() == id)
    }

    /// Returns whether the proposal's rollout is halted because of too many failures.
    #[must_use]
    pub fn is_halted(&self, id: ProposalId) -> bool {
        self.halts.get(&id).is_some_and(|halt| halt.stands)
    }

    /// Returns the number of failures at the proposal's last halt, which a resume accepts.
    pub(super) fn accepted_failures(&self, id: ProposalId) -> u32 {
        self.halts.get(&id).map_or(0, |halt| halt.failures)
    }

    /// Returns the proposals that are currently halted.
    pub(super) fn halted(&self) -> impl Iterator<Item = ProposalId> {
        self.halts.iter().filter(|(_, halt)| halt.stands).map(|(id, _)| *id)
    }

    /// Returns whether a run's record can be dropped: no vote can make it run again, and its
    /// artifact did not fail. A failed artifact must be remembered in case it returns under another
    /// version.
    fn can_drop(&self, run: &Run) -> bool {
        let failed = run.outcome.as_ref().is_some_and(Outcome::blames_artifact);
        !failed && run.is_through() && self.admits(&run.proposal).is_err()
    }

    /// Returns whether there is room to record another run.
    pub(super) fn has_room(&self) -> bool {
        self.runs.len() < MAX_RUNS || self.runs.values().any(|run| self.can_drop(run))
    }

    /// Returns whether an artifact has failed on this node, and so must not run again.
    #[must_use]
    pub fn is_quarantined(&self, artifact: &Artifact) -> bool {
        let bad = |run: &Run| run.outcome.as_ref().is_some_and(Outcome::blames_artifact);
        let same = |run: &Run| run.proposal.artifact == *artifact;
        self.runs.values().any(|run| same(run) && bad(run))
    }

    pub(super) fn apply(&mut self, record: &Record) {
        match record {
            Record::Began(at) => self.began = Some(*at),
            Record::Signal(event) => {
                let ours = self.maintainers.keys().contains(&event.pubkey);
                if let Some(signal) = Signal::parse(event).ok().filter(|_| ours) {
                    self.tally.take(signal, event.clone());
                }
            }
            Record::Succeeded(succession) => {
                // The operator may have configured different maintainers since this record was
                // written.
                if succession.next.is_after(&self.maintainers) {
                    self.maintainers = succession.next.clone();
                    self.tally.retain(&self.maintainers);
                }
            }
            Record::Quorum(certificate) => self.certify(certificate),
            Record::Begun(id) => self.begin(*id),
            Record::Ended { proposal, outcome, at } => self.end(*proposal, outcome, *at),
            Record::IsBack(id) => {
                if let Some(run) = self.runs.get_mut(id) {
                    run.is_back = true;
                    bug!(what_failed_before_is_put_back => self.installed = Some(run.proposal.artifact));
                }
            }
            Record::Halted { proposal, failures } => {
                self.halts.insert(*proposal, Halt { failures: *failures, stands: true });
            }
            Record::Held => self.held = true,
            Record::Resumed => {
                self.held = false;
                self.halts.values_mut().for_each(|halt| halt.stands = false);
            }
            Record::Away { node, away: true } => {
                self.away.insert(*node);
            }
            Record::Away { node, away: false } => {
                self.away.remove(node);
            }
            Record::Checkpoint(state) => self.restore_checkpoint(state),
            Record::Retried(id) => self.clear_failures(*id),
        }
    }

    /// Restores a checkpoint, but retains the maintainers and the installed version that the
    /// operator has configured since.
    fn restore_checkpoint(&mut self, checkpoint: &PersistentState) {
        let PersistentState { root, floor, installed, .. } =
            core::mem::replace(self, checkpoint.clone());
        if root != self.root {
            self.maintainers = root.clone();
            self.root = root;
            self.tally.retain(&self.maintainers);
        }
        if floor.version() > self.floor.version() {
            (self.floor, self.installed) = (floor, installed);
        }
    }

    fn certify(&mut self, certificate: &Certificate) {
        let first = certificate.signals.first().map(Signal::parse);
        let Some(Ok(signal)) = first else { return };
        if self.certificates.len() >= MAX_CERTIFICATES {
            // Dropping a certificate also drops its halt, so prefer proposals that can no longer
            // run.
            let over = |(of, _): &(Proposal, Certificate)| self.floor.admits(of).is_err();
            let fine = |(of, _): &(Proposal, Certificate)| !self.halts.contains_key(&of.id());
            let all = &self.certificates;
            let oldest = all.iter().position(over).or_else(|| all.iter().position(fine));
            let (evicted, _) = self.certificates.remove(oldest.unwrap_or(0));
            self.halts.remove(&evicted.id());
        }
        self.certificates.push((signal.proposal, certificate.clone()));
    }

    fn begin(&mut self, id: ProposalId) {
        let Some((proposal, _)) = self.certificate(id) else { return };
        let proposal = proposal.clone();
        let earlier = self.runs.get(&id).and_then(|run| run.outcome.as_ref());
        self.before = match earlier {
            Some(Outcome::Interrupted { times, reported }) => (*times, *reported),
            _ => (0, false),
        };
        self.floor.raise(&proposal.version);
        // A late node may be below the rolled-back version, and must not run that version
        // afterwards.
        proposal.rollback_of.iter().for_each(|of| self.floor.raise(of));
        let run = Run { proposal, begun: true, outcome: None, at: 0, is_back: false };
        self.insert_run(id, run);
    }

    fn end(&mut self, id: ProposalId, outcome: &Outcome, at: u64) {
        if !self.runs.contains_key(&id)
            && let Some((proposal, _)) = self.certificate(id)
        {
            let proposal = proposal.clone();
            let run = Run { proposal, begun: false, outcome: None, at, is_back: false };
            self.insert_run(id, run);
        }
        let Some(run) = self.runs.get_mut(&id) else { return };
        (run.outcome, run.at) = (Some(outcome.clone()), at);
        let Proposal { artifact, version, rollback_of, .. } = &run.proposal;
        self.last = Some(id);
        // The floor can be above this run only during a replay of the log, after something newer
        // was installed manually.
        let overtaken = self.floor.version() > rollback_of.as_ref().max(Some(version));
        if *outcome == Outcome::Success && !overtaken {
            self.installed = Some(*artifact);
        }
    }

    /// Clears all failures of the proposal's artifact, under any version, because the operator has
    /// requested a retry.
    fn clear_failures(&mut self, id: ProposalId) {
        let Some(artifact) = self.runs.get(&id).map(|run| run.proposal.artifact) else { return };
        let again = Outcome::Interrupted { times: 0, reported: true };
        let of_it = self.runs.values_mut().filter(|run| run.proposal.artifact == artifact);
        for run in of_it.filter(|run| run.is_through() && run.outcome != Some(Outcome::Success)) {
            bug!(forgiven_under_one_name => if run.proposal.id() != id { continue });
            run.outcome = Some(again.clone());
        }
    }

    fn insert_run(&mut self, id: ProposalId, run: Run) {
        if self.runs.len() >= MAX_RUNS {
            let past = self.runs.iter().filter(|(_, run)| self.can_drop(run));
            let oldest = past.min_by_key(|(_, run)| run.at).map(|(id, _)| *id);
            oldest.map(|id| self.runs.remove(&id));
        }
        self.runs.insert(id, run);
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;
    use crate::nostr::SecretKey;
    use crate::signal::{Action, Version};

    fn kept(installed: Option<(&str, u8)>) -> PersistentState {
        let key = SecretKey::from_bytes(&[1; 32]).unwrap().public();
        let (version, artifact) = installed.unzip();
        let floor = Floor::at(version.map(|version| Version::parse(version).unwrap()));
        let artifact = artifact.map(|hash| Artifact([hash; 32]));
        PersistentState::new(Maintainers::new([key], 1).unwrap(), floor, artifact)
    }

    fn ran(state: &mut PersistentState, number: usize, hash: u8, outcome: Outcome) {
        let version = Version::parse(&alloc::format!("1.0.{number}")).unwrap();
        let proposal = Proposal {
            action: Action::Upgrade,
            network: "net".to_string(),
            version: version.clone(),
            artifact: Artifact([hash; 32]),
            genesis: None,
            rollback_of: None,
        };
        state.floor.raise(&version);
        let (has_begun, is_back, at) = (true, outcome.is_bad_run(), number as u64);
        let run = Run { begun: has_begun, outcome: Some(outcome), at, is_back, proposal };
        state.insert_run(run.proposal.id(), run);
    }

    #[test]
    fn a_failed_run_is_never_dropped() {
        let mut state = kept(None);
        ran(&mut state, 0, 66, Outcome::TimedOut);
        (1..2 * MAX_RUNS).for_each(|number| ran(&mut state, number, 1, Outcome::Success));
        assert_eq!(state.runs.len(), MAX_RUNS);
        assert!(state.is_quarantined(&Artifact([66; 32])) && state.has_room());
        assert!(!state.is_quarantined(&Artifact([1; 32])));
    }

    #[test]
    fn a_manual_install_since_a_checkpoint_counts() {
        let mut then = kept(None);
        ran(&mut then, 0, 1, Outcome::Success);
        let checkpoint = Record::Checkpoint(alloc::sync::Arc::new(then));
        for (installed, floor, artifact) in [
            (None, "1.0.0", None),
            (Some(("0.9.0", 9)), "1.0.0", None),
            (Some(("3.0.0", 3)), "3.0.0", Some(3)),
        ] {
            let mut now = kept(installed);
            now.apply(&checkpoint);
            assert_eq!(now.floor.version().map(ToString::to_string).as_deref(), Some(floor));
            assert_eq!(now.installed, artifact.map(|hash| Artifact([hash; 32])));
        }
    }
}
