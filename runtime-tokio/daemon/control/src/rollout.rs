//! Builds a node's rollout status, for `quorate rollout` and `doctor`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::machine::NodeId;
use quorate_core::quorum::nostr::PublicKey;
use quorate_core::quorum::signal::{Proposal, ProposalId, Version};
use quorate_core::quorum::tally::{Count, Vote};
use quorate_core::quorum::{Outcome, PersistentState, Quorum, Refusal, Stage, persistent_state};
use quorate_runtime_tokio::rollout::Rollout;
use quorate_runtime_tokio::rollout::keys::npub;

use super::handles::NodeHandles;
use super::protocol::Failure;
use super::protocol::rollout::{
    ConflictDoc, FallbackDoc, MaintainerDoc, OutcomeDoc, ProposalDoc, RolloutDoc, RolloutStage,
    RunOutcome, VoteDoc, WaveDoc,
};

/// Maximum number of past proposals, which no longer have votes, shown in the status.
const MAX_PAST: usize = 8;

/// Returns the status. With `version`, it has only the proposals for that.
pub(super) async fn standing(
    handles: &NodeHandles,
    rollout: &Rollout,
    version: Option<Version>,
) -> Result<RolloutDoc, Failure> {
    let (node, wanted) = (handles.node.id(), version.clone());
    let (settings, outputs) = (rollout.settings().clone(), rollout.clone());
    let query = move |machine: &Quorum| {
        let now = now_s();
        let lifetime = settings.lifetime.as_secs();
        let counts = machine.kept().tally().counts(now, lifetime);
        let view = View { machine, counts, outputs };
        view.to_doc(node, settings.network, wanted.as_ref())
    };
    let status = rollout.look(query).await?;
    match version {
        Some(version) if status.proposals.is_empty() => {
            let message = format!("this node knows of no signed proposal for {version}");
            Err(Failure::not_found(message))
        }
        _ => Ok(status),
    }
}

/// Returns the current time in seconds since the Unix epoch.
pub fn now_s() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}

/// A view of the rollout state machine at one moment, from which the status is built.
struct View<'a> {
    machine: &'a Quorum,
    counts: BTreeMap<ProposalId, Count>,
    outputs: Rollout,
}

impl View<'_> {
    fn kept(&self) -> &PersistentState {
        self.machine.kept()
    }

    fn to_doc(&self, node: NodeId, network: String, version: Option<&Version>) -> RolloutDoc {
        let state = self.kept();
        let again = [Refusal::Duplicate, Refusal::Superseded];
        let refused = self.machine.refusals().iter().filter(|(why, _)| !again.contains(why));
        let conflicts = state.tally().conflicts().into_iter();
        let conflicts = conflicts.filter(|((_, of), _)| version.is_none_or(|wanted| of == wanted));
        RolloutDoc {
            network,
            node: node.to_string(),
            stage: stage(self.machine.stage()),
            held: state.is_held(),
            listening: self.machine.is_listening(),
            frozen: self.machine.is_frozen(),
            floor: state.floor().version().map(ToString::to_string),
            installed: state.installed().map(ToString::to_string),
            falls_back_to: self.machine.falls_back_to().map(|(version, hash)| FallbackDoc {
                version: version.to_string(),
                hash: hash.to_string(),
            }),
            quorum: state.maintainers().threshold(),
            maintainers: state
                .maintainers()
                .keys()
                .iter()
                .map(|key| self.maintainer(key))
                .collect(),
            proposals: self.proposals(version),
            conflicts: conflicts
                .map(|((action, version), proposals)| ConflictDoc {
                    action: action.into(),
                    version: version.to_string(),
                    proposals: proposals.iter().map(ToString::to_string).collect(),
                })
                .collect(),
            away: state.away().iter().map(ToString::to_string).collect(),
            seen_before: again.iter().map(|why| self.machine.refusals().get(*why)).sum(),
            refused: refused.map(|(why, count)| (why.to_string(), count)).collect(),
            relays: self.outputs.relays().iter().map(|relay| serde_json::json!(relay)).collect(),
        }
    }

    fn maintainer(&self, key: &PublicKey) -> MaintainerDoc {
        let tally = self.kept().tally();
        let vote = tally.votes().get(key).map(|Vote { signal, proposal, .. }| VoteDoc {
            proposal: proposal.to_string(),
            action: signal.proposal.action.into(),
            version: signal.proposal.version.to_string(),
            signed_s: signal.created_at,
            expired: !self.counts.get(proposal).is_some_and(|count| count.voters.contains(key)),
        });
        let contradicts_itself = tally.contradictions().contains_key(key);
        MaintainerDoc { key: npub(key), vote, contradicts_itself }
    }

    /// Returns the proposals that have votes and the most recent past ones. With `version`, returns
    /// all proposals for that version.
    fn proposals(&self, version: Option<&Version>) -> Vec<ProposalDoc> {
        let state = self.kept();
        let mut all: BTreeMap<ProposalId, Proposal> = BTreeMap::new();
        let voted = self.counts.values().map(|count| &count.proposal);
        let mut runs: Vec<&persistent_state::Run> = state.runs().values().collect();
        runs.sort_by_key(|run| run.at);
        let most = if version.is_some() { usize::MAX } else { MAX_PAST };
        let past = runs.into_iter().rev().map(|run| &run.proposal).take(most);
        let certified = state.certificates().iter().rev().map(|(proposal, _)| proposal).take(most);
        for proposal in voted.chain(past).chain(certified) {
            if version.is_none_or(|wanted| proposal.version == *wanted) {
                all.entry(proposal.id()).or_insert_with(|| proposal.clone());
            }
        }
        let mut all: Vec<(ProposalId, Proposal)> = all.into_iter().collect();
        all.sort_by(|(_, a), (_, b)| (&a.version, a.action).cmp(&(&b.version, b.action)));
        all.iter().map(|(id, proposal)| self.proposal(*id, proposal)).collect()
    }

    fn proposal(&self, id: ProposalId, proposal: &Proposal) -> ProposalDoc {
        let (state, empty) = (self.kept(), BTreeSet::new());
        let maintainers = state.maintainers();
        let voters = self.counts.get(&id).map_or(&empty, |count| &count.voters);
        let missing = maintainers.keys().difference(voters);
        let wave = self
            .machine
            .progress(id)
            .map(|(mine, successes)| WaveDoc { mine: mine as u64 + 1, successes });
        let reports =
            self.machine.reports().find(|(of, _)| *of == id).map_or(0, |(_, count)| count);
        let run = state.runs().get(&id);
        let through = state.admits(proposal).err().filter(|_| run.is_none());
        let why = if state.is_quarantined(&proposal.artifact) && run.is_none() {
            Some("this artifact has already failed on this node".to_owned())
        } else {
            through.map(|below| below.to_string())
        };
        ProposalDoc {
            proposal: id.to_string(),
            action: proposal.action.into(),
            version: proposal.version.to_string(),
            hash: proposal.artifact.to_string(),
            genesis_url: proposal.genesis.as_ref().map(|genesis| genesis.url.clone()),
            required_by_s: proposal.genesis.as_ref().map(|genesis| genesis.required_by),
            rollback_of: proposal.rollback_of.as_ref().map(ToString::to_string),
            signed_by: voters.iter().map(npub).collect(),
            missing: missing.map(npub).collect(),
            has_quorum: maintainers.is_quorum(voters),
            certified: state.certificate(id).is_some(),
            inadmissible: why,
            halted: state.is_halted(id),
            stands_still_at: self.machine.stands_still_at(id).map(|wave| wave as u64 + 1),
            outcome: run.map(|run| self.outcome(id, run)),
            wave,
            waits_for: self.machine.waits_for(id).iter().map(ToString::to_string).collect(),
            reports: reports as u64,
        }
    }

    fn outcome(&self, id: ProposalId, run: &persistent_state::Run) -> OutcomeDoc {
        let (outcome, reason) =
            run.outcome.as_ref().map_or((RunOutcome::Running, String::new()), describe_outcome);
        let output = self.outputs.output_of(id);
        OutcomeDoc {
            outcome,
            reason,
            at_s: run.at,
            is_back: run.is_back,
            output: output.exists().then(|| output.display().to_string()),
        }
    }
}

fn stage(stage: &Stage) -> RolloutStage {
    match stage {
        Stage::Waiting => RolloutStage::Waiting,
        Stage::Fetching(_) => RolloutStage::Fetching,
        Stage::Fetched(_) => RolloutStage::Fetched,
        Stage::Running(_) => RolloutStage::Running,
        Stage::PuttingBack(_) => RolloutStage::PuttingBack,
    }
}

/// Returns an outcome's kind and its explanation.
pub(super) fn describe_outcome(outcome: &Outcome) -> (RunOutcome, String) {
    match outcome {
        Outcome::Success => (RunOutcome::Success, String::new()),
        Outcome::NotFetched(why) => (RunOutcome::NotFetched, why.clone()),
        Outcome::WrongHash(found) => {
            (RunOutcome::WrongHash, format!("the downloaded artifact has hash {found}"))
        }
        Outcome::NotStarted(why) => (RunOutcome::NotStarted, why.clone()),
        Outcome::Failed(why) => (RunOutcome::Failed, why.clone()),
        Outcome::TimedOut => (RunOutcome::TimedOut, "the run took too long".to_owned()),
        Outcome::Unknown => {
            (RunOutcome::Unknown, "the node crashed during the run; not retried".to_owned())
        }
        Outcome::Quarantined => {
            (RunOutcome::Quarantined, "the artifact failed here before".to_owned())
        }
        Outcome::TooLate => (RunOutcome::TooLate, "the deadline had passed".to_owned()),
        again if again.allows_another() => {
            (RunOutcome::Interrupted, "it will run again when this node's wave is due".to_owned())
        }
        Outcome::Interrupted { times, .. } => {
            let why = format!(
                "this node was stopped during each of {times} runs: an action that restarts its \
                 own node must not wait for the restart"
            );
            (RunOutcome::Interrupted, why)
        }
    }
}
