//! Handles `quorate rollout` requests on a running node.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::machine::NodeId;
use quorate_core::quorum::nostr::{PublicKey, verify};
use quorate_core::quorum::report::{SignedReport, Status};
use quorate_core::quorum::signal::{Proposal, ProposalId, Version};
use quorate_core::quorum::tally::{Count, TallyResult, Vote};
use quorate_core::quorum::{
    Certificate, Command, Outcome, PersistentState, Quorum, Refusal, Stage, Succession,
    persistent_state,
};
use quorate_runtime_tokio::host::handle::Stopped;
use quorate_runtime_tokio::rollout::Rollout;
use quorate_runtime_tokio::rollout::host::RolloutEvent;
use quorate_runtime_tokio::rollout::keys::npub;
use quorate_runtime_tokio::rollout::store;
use tokio::sync::broadcast::error::RecvError;

use super::failures::write_failure;
use super::handles::{NodeHandles, Replies, send};
use super::nodes::resolve;
use super::protocol::rollout::{
    ConflictDoc, FallbackDoc, HappenedDoc, MaintainerDoc, OutcomeDoc, ProposalDoc, ReportDoc,
    RolloutAnswer, RolloutDoc, RolloutRequest, VoteDoc, WaveDoc,
};
use super::protocol::{Failure, Reply};

/// Maximum number of past proposals, which no longer have votes, shown in the status.
const MAX_PAST: usize = 8;

/// Executes a rollout request and sends its replies.
pub(super) async fn answer(
    handles: &NodeHandles,
    request: RolloutRequest,
    replies: &Replies,
) -> Result<(), Failure> {
    let Some(rollout) = &handles.rollout else { return Err(rollouts_disabled()) };
    let respond = |answer| send(replies, Reply::Rollout(answer));
    match request {
        RolloutRequest::Status { version: None } => {
            respond(status_answer(standing(handles, rollout, None).await?)).await
        }
        RolloutRequest::Status { version: Some(text) } => {
            let version = parse_version(&text)?;
            respond(status_answer(standing(handles, rollout, Some(version.clone())).await?))
                .await?;
            for report in reports(rollout, version).await? {
                respond(RolloutAnswer::Report(report)).await?;
            }
            Ok(())
        }
        RolloutRequest::Watch => watch(handles, rollout, replies).await,
        RolloutRequest::Certificate { version } => {
            respond(certificate(rollout, version).await?).await
        }
        RolloutRequest::Maintainers => respond(maintainers(rollout).await?).await,
        RolloutRequest::Adopt { succession } => {
            adopt(handles, rollout, *succession).await?;
            respond(maintainers(rollout).await?).await
        }
        RolloutRequest::Hold => {
            rollout.command(Command::Hold).await?;
            respond(RolloutAnswer::Held { held: is_paused(rollout).await? }).await
        }
        RolloutRequest::Resume => {
            rollout.command(Command::Resume).await?;
            respond(RolloutAnswer::Held { held: is_paused(rollout).await? }).await
        }
        RolloutRequest::Retry { version } => respond(retry(rollout, version).await?).await,
        RolloutRequest::Away { node, away } => {
            let node = resolve_listed(handles, rollout, &node).await?;
            rollout.command(Command::Away { node, away }).await?;
            // The change is durable once this query returns.
            let away = rollout.look(move |machine| machine.kept().away().contains(&node)).await;
            respond(RolloutAnswer::Away { node: node.to_string(), away: away? }).await
        }
    }
}

fn status_answer(status: RolloutDoc) -> RolloutAnswer {
    RolloutAnswer::Standing(Box::new(status))
}

fn rollouts_disabled() -> Failure {
    let message =
        "this node does not participate in rollouts: start it with `quorate up --rollout CONFIG`";
    Failure::refused(message)
}

async fn is_paused(rollout: &Rollout) -> Result<bool, Failure> {
    rollout.look(|machine| machine.kept().is_held()).await.map_err(Failure::from)
}

async fn maintainers(rollout: &Rollout) -> Result<RolloutAnswer, Failure> {
    let current = rollout.look(|machine| machine.kept().maintainers().clone()).await;
    let network = rollout.settings().network.clone();
    Ok(RolloutAnswer::Maintainers { network, current: Box::new(current?) })
}

/// Schedules a release that failed on this node to run again.
async fn retry(rollout: &Rollout, version: Option<String>) -> Result<RolloutAnswer, Failure> {
    let version = version.as_deref().map(parse_version).transpose()?;
    let wanted = version.clone();
    let last = move |machine: &Quorum| {
        let runs = machine.kept().runs().values();
        let of = runs.filter(|run| wanted.as_ref().is_none_or(|of| run.proposal.version == *of));
        of.max_by_key(|run| (run.outcome.is_none(), run.at)).cloned()
    };
    let Some(run) = rollout.look(last).await? else {
        let message = match version {
            Some(version) => format!("{version} has not run on this node"),
            None => "no release has run on this node".to_owned(),
        };
        return Err(Failure::not_found(message));
    };
    let (id, proposal) = (run.proposal.id(), run.proposal);
    let version = &proposal.version;
    let refused = |why: String| Err(Failure::refused(why));
    match run.outcome {
        None => return refused(format!("{version} is currently running on this node")),
        Some(Outcome::Success) => {
            return refused(format!("{version} has already succeeded on this node"));
        }
        Some(_) => {}
    }
    rollout.command(Command::Retry(id)).await?;
    let wanted = proposal.clone();
    let query = move |machine: &Quorum| {
        let state = machine.kept();
        let taken = state.runs().get(&id).is_none_or(|run| !run.may_run_again());
        (taken && *machine.stage() == Stage::Waiting, state.admits(&wanted))
    };
    match rollout.look(query).await? {
        (_, Err(why)) => refused(format!("{version} can no longer run on this node: {why}")),
        (true, _) => {
            refused(format!("the release before {version} has not been restored yet: try again"))
        }
        _ => {
            let (proposal, version) = (id.to_string(), version.to_string());
            Ok(RolloutAnswer::Retried { proposal, version })
        }
    }
}

/// Adopts the next set of maintainers, and publishes the succession in the store for other nodes.
async fn adopt(
    handles: &NodeHandles,
    rollout: &Rollout,
    succession: Succession,
) -> Result<(), Failure> {
    let current = || rollout.look(|machine| machine.kept().maintainers().clone());
    let before = current().await?;
    rollout.command(Command::Succeed(succession.clone())).await?;
    if current().await? != succession.next {
        let network = rollout.settings().network.clone();
        let why = succession.lacks(&before, &network, verify);
        return Err(Failure::refused(format!("not adopted: {why}")));
    }
    if rollout.settings().store {
        let network = &rollout.settings().network;
        let put = store::put_succession(&handles.node, network, &succession).await;
        put.map_err(|error| write_failure(handles, error))?;
    }
    Ok(())
}

/// Parses a semantic version such as `1.2.0`.
pub fn parse_version(text: &str) -> Result<Version, Failure> {
    Version::parse(text).map_err(|_| {
        let message = format!("`{text}` is not a semantic version such as 1.2.0");
        Failure::usage(message)
    })
}

/// Resolves `text` to a node, other than this one, that is listed in the rollout settings.
async fn resolve_listed(
    handles: &NodeHandles,
    rollout: &Rollout,
    text: &str,
) -> Result<NodeId, Failure> {
    let nodes = &rollout.settings().nodes;
    let mut found = nodes.keys().filter(|node| node.to_string().starts_with(text));
    let node = match (found.next(), found.next()) {
        (Some(one), None) => *one,
        _ => resolve(&handles.node, text).await?,
    };
    if node == handles.node.id() {
        return Err(Failure::usage("that is this node, which cannot be marked as away"));
    }
    if !nodes.contains_key(&node) {
        let message =
            format!("{node} is not in any of the clusters listed in the rollout settings");
        return Err(Failure::not_found(message));
    }
    Ok(node)
}

async fn watch(handles: &NodeHandles, rollout: &Rollout, replies: &Replies) -> Result<(), Failure> {
    let mut happenings = rollout.follow();
    let now = standing(handles, rollout, None).await?;
    send(replies, Reply::Rollout(status_answer(now))).await?;
    loop {
        let happened = match happenings.recv().await {
            Ok(happening) => match happened(happening) {
                Some(happened) => happened,
                None => continue,
            },
            Err(RecvError::Lagged(n)) => event_doc("lagged", format!("fell behind by {n} events")),
            Err(RecvError::Closed) => return Err(Stopped.into()),
        };
        send(replies, Reply::Rollout(RolloutAnswer::Happened(happened))).await?;
    }
}

async fn certificate(rollout: &Rollout, version: Option<String>) -> Result<RolloutAnswer, Failure> {
    let version = version.as_deref().map(parse_version).transpose()?;
    let wanted = version.clone();
    let found =
        rollout.look(move |machine| certificate_of(machine, wanted.as_ref()).cloned()).await;
    let Some(Certificate { signals }) = found? else {
        let message = match version {
            Some(version) => format!("this node has not seen a signature quorum for {version}"),
            None => "no release currently has a signature quorum: specify a version".to_owned(),
        };
        return Err(Failure::not_found(message));
    };
    Ok(RolloutAnswer::Certificate { signals })
}

/// Returns the latest certificate for `version`. Without a version, returns that of the proposal
/// that currently has a quorum, or else the latest certificate.
fn certificate_of<'a>(machine: &'a Quorum, version: Option<&Version>) -> Option<&'a Certificate> {
    let state = machine.kept();
    let found = match (version, machine.standing()) {
        (Some(version), _) => {
            state.certificates().iter().rev().find(|(proposal, _)| proposal.version == *version)
        }
        (None, TallyResult::Quorum(proposal)) => state.certificate(proposal.id()),
        (None, _) => state.certificates().last(),
    };
    found.map(|(_, certificate)| certificate)
}

async fn reports(rollout: &Rollout, version: Version) -> Result<Vec<ReportDoc>, Stopped> {
    let ids = rollout.look(move |machine| {
        let certificates = machine.kept().certificates().iter();
        let of = certificates.filter(|(proposal, _)| proposal.version == version);
        of.map(|(proposal, _)| proposal.id()).collect::<Vec<_>>()
    });
    let mut all = Vec::new();
    for id in ids.await? {
        let mut after = None;
        loop {
            let (page, next) = rollout.look(move |machine| machine.page(id, after)).await?;
            all.extend(page.iter().map(|signed| report(signed)));
            after = next;
            if after.is_none() {
                break;
            }
        }
    }
    Ok(all)
}

fn report(signed: &SignedReport) -> ReportDoc {
    let report = &signed.report;
    let (status, error) = match &report.status {
        Status::Success => ("success", None),
        Status::Failure(error) => ("failure", Some(error.clone())),
    };
    ReportDoc {
        node: report.node.to_string(),
        proposal: report.proposal.to_string(),
        version: report.version.to_string(),
        action: report.action.as_str().to_owned(),
        status: status.to_owned(),
        error,
        at_s: report.at,
    }
}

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
            stage: stage(self.machine.stage()).to_owned(),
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
                    action: action.as_str().to_owned(),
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
            action: signal.proposal.action.as_str().to_owned(),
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
            action: proposal.action.as_str().to_owned(),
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
            run.outcome.as_ref().map_or(("running", String::new()), describe_outcome);
        let output = self.outputs.output_of(id);
        OutcomeDoc {
            outcome: outcome.to_owned(),
            reason,
            at_s: run.at,
            is_back: run.is_back,
            output: output.exists().then(|| output.display().to_string()),
        }
    }
}

fn stage(stage: &Stage) -> &'static str {
    match stage {
        Stage::Waiting => "waiting",
        Stage::Fetching(_) => "fetching",
        Stage::Fetched(_) => "fetched",
        Stage::Running(_) => "running",
        Stage::PuttingBack(_) => "putting_back",
    }
}

/// Returns an outcome's JSON name and its explanation.
fn describe_outcome(outcome: &Outcome) -> (&'static str, String) {
    match outcome {
        Outcome::Success => ("success", String::new()),
        Outcome::NotFetched(why) => ("not_fetched", why.clone()),
        Outcome::WrongHash(found) => {
            ("wrong_hash", format!("the downloaded artifact has hash {found}"))
        }
        Outcome::NotStarted(why) => ("not_started", why.clone()),
        Outcome::Failed(why) => ("failed", why.clone()),
        Outcome::TimedOut => ("timed_out", "the run took too long".to_owned()),
        Outcome::Unknown => ("unknown", "the node crashed during the run; not retried".to_owned()),
        Outcome::Quarantined => ("quarantined", "the artifact failed here before".to_owned()),
        Outcome::TooLate => ("too_late", "the deadline had passed".to_owned()),
        again if again.allows_another() => {
            ("interrupted", "it will run again when this node's wave is due".to_owned())
        }
        Outcome::Interrupted { times, .. } => {
            let why = format!(
                "this node was stopped during each of {times} runs: an action that restarts its \
                 own node must not wait for the restart"
            );
            ("interrupted", why)
        }
    }
}

fn event_doc(event: &str, text: String) -> HappenedDoc {
    HappenedDoc { event: event.to_owned(), proposal: None, version: None, maintainer: None, text }
}

fn of_proposal(event: &str, proposal: &Proposal, text: &str) -> HappenedDoc {
    let Proposal { action, version, .. } = proposal;
    let text = format!("{} to {version} {text}", action.as_str());
    let (proposal, version) = (Some(proposal.id().to_string()), Some(version.to_string()));
    HappenedDoc { proposal, version, ..event_doc(event, text) }
}

fn of_id(event: &str, id: ProposalId, text: String) -> HappenedDoc {
    HappenedDoc { proposal: Some(id.to_string()), ..event_doc(event, text) }
}

/// Describes a rollout event for display. Returns `None` for internal events.
fn happened(happening: RolloutEvent) -> Option<HappenedDoc> {
    use quorate_core::quorum::Event;
    Some(match happening {
        RolloutEvent::Signal(signal) => {
            let who = npub(&signal.author);
            let text = format!("received a vote from {who}");
            let maintainer = Some(who);
            HappenedDoc { maintainer, ..of_proposal("signal", &signal.proposal, &text) }
        }
        RolloutEvent::Quorum(proposal) => {
            of_proposal("quorum", &proposal, "has a signature quorum")
        }
        RolloutEvent::Fetching(proposal) => {
            of_proposal("fetching", &proposal, "is due: fetching its artifact")
        }
        RolloutEvent::Running(proposal) => of_proposal("running", &proposal, "is running"),
        RolloutEvent::PuttingBack(id) => {
            of_id("putting_back", id, "restoring the previous artifact".to_owned())
        }
        RolloutEvent::IsBack(id) => {
            of_id("is_back", id, "the previous artifact has been restored".to_owned())
        }
        RolloutEvent::Ended(id, outcome) => {
            let (label, why) = describe_outcome(&outcome);
            let why = if why.is_empty() { why } else { format!(": {why}") };
            of_id("ended", id, format!("finished on this node: {}{why}", label.replace('_', " ")))
        }
        RolloutEvent::Held(true) => event_doc("held", "rollouts are paused".to_owned()),
        RolloutEvent::Held(false) => event_doc("resumed", "rollouts have resumed".to_owned()),
        RolloutEvent::Other(event) => match *event {
            Event::Conflict(action, version) => {
                let action = action.as_str();
                let text = format!(
                    "several proposals for {action} to {version} each have a signature quorum"
                );
                HappenedDoc { version: Some(version.to_string()), ..event_doc("conflict", text) }
            }
            Event::Halted(id) => of_id("halted", id, "too many nodes have failed".to_owned()),
            Event::StandsStill(id) => {
                let text =
                    "too many nodes in one wave have failed, so the next wave will not start";
                of_id("stands_still", id, text.to_owned())
            }
            Event::Frozen(true) => {
                event_doc("frozen", "no message from any maintainer for too long".to_owned())
            }
            Event::Frozen(false) => {
                event_doc("thawed", "a message from a maintainer has arrived".to_owned())
            }
            Event::Succeeded(next) => {
                let (of, threshold) = (next.next.keys().len(), next.next.threshold());
                event_doc(
                    "maintainers",
                    format!("the maintainers have changed: {threshold} of {of} must now sign"),
                )
            }
            _ => return None,
        },
    })
}
