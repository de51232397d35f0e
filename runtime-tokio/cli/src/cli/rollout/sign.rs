//! The maintainer's commands: builds, signs and publishes votes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

use quorate_core::quorum;
use quorate_core::quorum::nostr::{Draft, Event, MAX_EVENT_BYTES, PublicKey, SecretKey};
use quorate_core::quorum::signal::{self, Action, Artifact, Genesis, Proposal, Signal, Version};
use quorate_runtime_tokio::rollout::artifact::hash_file;
use quorate_runtime_tokio::rollout::keys::npub;

use super::args::{
    ArtifactArgs, Deadline, RelayArgs, Release, Rollback, Sign, SignCommand, Signing, VersionArg,
};
use super::keys::{key_file, read_key};
use super::maintainers::maintainer;
use super::transport::{Transports, deadline};
use crate::cli::input::{path_of, read};
use crate::cli::output::{Output, note};
use quorate_control::operations::rollout::{Status, parse_version};
use quorate_control::protocol::Failure;
use quorate_control::protocol::rollout::{ProposalDoc, RolloutDoc};
use quorate_control::rollout::now_s;
use quorate_control::session::Session;

/// Runs `quorate rollout sign`.
pub(super) async fn sign(data: &Path, sign: Sign, output: &mut Output) -> Result<(), Failure> {
    let Sign { command, same_as, network, signing } = sign;
    let (action, release, genesis, signing) = match (command, same_as) {
        (Some(SignCommand::Upgrade { release, signing }), _) => {
            (Action::Upgrade, release, None, signing)
        }
        (Some(SignCommand::Reboot { release, genesis_url, required_by, signing }), _) => {
            let genesis = Genesis { url: genesis_url, required_by: seconds(required_by) };
            (Action::Reboot, release, Some(genesis), signing)
        }
        (None, Some(other)) => {
            let other = maintainer(data, &other).await?;
            let Draft { tags, content, .. } =
                signed_by(data, &other, network.as_deref(), &signing.to).await?;
            let key = read_key(&key_file(data, &signing.key))?;
            return sign_draft(data, key, (tags, content), &signing, output).await;
        }
        (None, None) => {
            return Err(Failure::usage("specify a release to sign, or --same-as"));
        }
    };
    let Release {
        version: VersionArg { version, text },
        bytes: ArtifactArgs { artifact, hash },
        network,
    } = release;
    let artifact = artifact_hash(artifact.as_deref(), hash)?;
    let proposal = Proposal { action, network, version, artifact, genesis, rollback_of: None };
    let key = read_key(&key_file(data, &signing.key))?;
    sign_proposal(data, key, (&proposal, Some(text)), &signing, output).await
}

/// Converts a deadline to Unix seconds. A relative one is rounded up, so that maintainers who sign
/// shortly after one another get the same value.
fn seconds(moment: Deadline) -> u64 {
    match moment {
        Deadline::At(seconds) => seconds,
        Deadline::In(time) => {
            let step = match time.as_secs() {
                86_400.. => 3_600,
                3_600.. => 600,
                60.. => 60,
                _ => 1,
            };
            (now_s() + time.as_secs()).next_multiple_of(step)
        }
    }
}

/// Returns another maintainer's latest vote as a draft, without its expiry.
async fn signed_by(
    data: &Path,
    other: &PublicKey,
    network: Option<&str>,
    to: &RelayArgs,
) -> Result<Draft, Failure> {
    let signals = Transports::of(data, to)?.signals_of(other).await?;
    let of = |event: Event| Some((Signal::parse(&event).ok()?, event));
    let mut signals: Vec<(Signal, Event)> = signals.into_iter().filter_map(of).collect();
    signals.retain(|(signal, _)| network.is_none_or(|wanted| signal.proposal.network == wanted));
    let networks: BTreeSet<&str> =
        signals.iter().map(|(signal, _)| &signal.proposal.network[..]).collect();
    if networks.len() > 1 {
        let all: Vec<&str> = networks.into_iter().collect();
        let message = format!("{} signs for {}: specify --network", npub(other), all.join(", "));
        return Err(Failure::usage(message));
    }
    // Among events with the same timestamp, the lowest id wins.
    let last = signals.into_iter().max_by_key(|(_, event)| (event.created_at, Reverse(event.id)));
    let (_, Event { created_at, kind, mut tags, content, .. }) = last.ok_or_else(|| {
        let message = format!("found no vote signed by {}", npub(other));
        Failure::not_found(message)
    })?;
    tags.retain(|tag| tag.first().is_none_or(|name| name != "expiration"));
    Ok(Draft { created_at, kind, tags, content })
}

fn artifact_hash(path: Option<&Path>, hash: Option<Artifact>) -> Result<Artifact, Failure> {
    match (path, hash) {
        (_, Some(hash)) => Ok(hash),
        (Some(path), None) => hash_of(path),
        (None, None) => Err(Failure::usage("specify --artifact or --hash")),
    }
}

/// Returns the SHA-256 of a file, or of standard input for `-`.
pub(super) fn hash_of(path: &Path) -> Result<Artifact, Failure> {
    let path = path_of(path);
    if !path.exists() {
        return Err(Failure::not_found(format!("{} does not exist", path.display())));
    }
    hash_file(path).map_err(|error| Failure::failed(error.to_string()))
}

/// Runs `quorate rollout rollback`.
pub(super) async fn rollback(
    data: &Path,
    rollback: Rollback,
    output: &mut Output,
) -> Result<(), Failure> {
    let Rollback { version, of, artifact, hash, network, signing } = rollback;
    let (version, typed) = version.map(|VersionArg { version, text }| (version, text)).unzip();
    // Read the key only once, because it may come from standard input.
    let key = read_key(&key_file(data, &signing.key))?;
    let proposal = match (version, of.clone(), network.clone()) {
        (Some(version), Some(of), Some(network)) => {
            let artifact = artifact_hash(artifact.as_deref(), hash)?;
            rollback_proposal(network, version, artifact, of)
        }
        (version, _, _) => {
            let status = fetch_status(data).await?;
            let of = match of {
                Some(of) => of,
                None => version_to_roll_back(&status)?,
            };
            let (version, artifact) = match version {
                Some(version) => (version, artifact_hash(artifact.as_deref(), hash)?),
                None => {
                    let me = npub(&key.public());
                    let others = most_voted_target(&status, &of, &me);
                    others.map_or_else(|| previous_release(&status, &of), Ok)?
                }
            };
            rollback_proposal(network.unwrap_or(status.network), version, artifact, of)
        }
    };
    sign_proposal(data, key, (&proposal, typed), &signing, output).await
}

/// Returns the rollback target for `of` that has the most votes. Skips a target that `me` has
/// signed and that has already run, so that a second rollback goes further back.
fn most_voted_target(status: &RolloutDoc, of: &Version, me: &str) -> Option<(Version, Artifact)> {
    let of = of.to_string();
    let is_wanted = |proposal: &&ProposalDoc| {
        let is_mine = proposal.signed_by.iter().any(|key| key == me);
        proposal.rollback_of.as_ref() == Some(&of)
            && !proposal.signed_by.is_empty()
            && !(is_mine && proposal.has_succeeded())
    };
    let wanted = status.proposals.iter().filter(is_wanted);
    let most = wanted.max_by_key(|proposal| proposal.signed_by.len())?;
    Some((Version::parse(&most.version).ok()?, Artifact::from_hex(&most.hash)?))
}

fn rollback_proposal(
    network: String,
    version: Version,
    artifact: Artifact,
    of: Version,
) -> Proposal {
    let action = Action::Upgrade;
    Proposal { action, network, version, artifact, genesis: None, rollback_of: Some(of) }
}

/// Fetches the rollout status from the running node.
async fn fetch_status(data: &Path) -> Result<RolloutDoc, Failure> {
    let mut session = Session::open_soon(data, true).await?;
    let status = session.last(Status { version: None }).await?;
    status.ok_or_else(|| Failure::failed("the node did not return its rollout status"))
}

/// Returns the version to roll back: the higher of this node's anti-rollback version and the
/// highest version with a quorum, which may not have reached this node because it failed in an
/// earlier wave. Maintainers therefore sign the same rollback whichever node they use.
fn version_to_roll_back(status: &RolloutDoc) -> Result<Version, Failure> {
    let floor = status.floor.as_deref().map(parse_version).transpose()?;
    let has_quorum = |proposal: &&ProposalDoc| {
        proposal.has_quorum && proposal.rollback_of.is_none() && proposal.inadmissible.is_none()
    };
    let quorate = status.proposals.iter().filter(has_quorum);
    let highest = quorate.filter_map(|proposal| Version::parse(&proposal.version).ok()).max();
    floor.max(highest).ok_or_else(|| {
        Failure::not_found("no release has run on this node, so there is nothing to roll back")
    })
}

/// Returns the release that ran on this node before `of` and was not itself rolled back.
fn previous_release(status: &RolloutDoc, of: &Version) -> Result<(Version, Artifact), Failure> {
    let floor = status.floor.as_deref().and_then(|floor| Version::parse(floor).ok());
    let before = if floor.as_ref() == Some(of) {
        status.falls_back_to.as_ref().map(|before| (&before.version, &before.hash))
    } else {
        // `of` has not reached this node, so the current release is its predecessor.
        let runs = |proposal: &&ProposalDoc| {
            proposal.has_succeeded()
                && floor.as_ref().is_some_and(|floor| floor < of)
                && Some(&proposal.version) == status.floor.as_ref()
        };
        let runs = status.proposals.iter().find(runs);
        runs.map(|proposal| (&proposal.version, &proposal.hash))
    };
    let parsed = |(version, hash): (&String, &String)| {
        Some((Version::parse(version).ok()?, Artifact::from_hex(hash)?))
    };
    before.and_then(parsed).ok_or_else(|| {
        let message = format!(
            "this node knows of no successful release before {of} that was not rolled back: \
             specify --version and --hash"
        );
        Failure::not_found(message)
    })
}

/// Signs a proposal. Uses `typed`, if given, as the version's text, because other tools compare it
/// verbatim.
async fn sign_proposal(
    data: &Path,
    key: SecretKey,
    (proposal, typed): (&Proposal, Option<String>),
    signing: &Signing,
    output: &mut Output,
) -> Result<(), Failure> {
    let Draft { mut tags, content, .. } = Signal::draft(proposal, 0, None);
    if let (Some(typed), Some(tag)) = (typed, tags.iter_mut().find(|tag| tag[0] == "version")) {
        tag[1] = typed;
    }
    sign_draft(data, key, (tags, content), signing, output).await
}

async fn sign_draft(
    data: &Path,
    key: SecretKey,
    (mut tags, content): (Vec<Vec<String>>, String),
    signing: &Signing,
    output: &mut Output,
) -> Result<(), Failure> {
    let mut created_at = now_s();
    if let Some(time) = signing.expires {
        tags.push(vec!["expiration".to_owned(), (created_at + time.as_secs()).to_string()]);
    }
    if !signing.print {
        // Make the timestamp later than this key's previous votes. With equal timestamps the lower
        // event id would win, which is arbitrary, and a Nostr relay retains only one vote per key
        // across all networks.
        let signals = Transports::of(data, &signing.to)?.signals_of(&key.public()).await?;
        let last = signals.iter().map(|event| event.created_at).max();
        created_at = created_at.max(last.map_or(0, |last| last + 1));
    }
    let event = key.sign(Draft { created_at, kind: signal::KIND, tags, content });
    let signal = checked(&event)?;
    if signing.print {
        if let Some(Genesis { required_by, .. }) = signal.proposal.genesis {
            note(&deadline(required_by));
        }
        return output.raw(format!("{}\n", event.to_json()).as_bytes());
    }
    Transports::of(data, &signing.to)?.publish_vote(&event, &signal, Some(key), output).await
}

/// Runs `quorate rollout publish`.
pub(super) async fn publish(
    data: &Path,
    file: &Path,
    key: Option<&Path>,
    to: &RelayArgs,
    output: &mut Output,
) -> Result<(), Failure> {
    let text = read(file, MAX_EVENT_BYTES as u64)?;
    let event = Event::from_json(text.trim_ascii()).map_err(refused)?;
    let signal = checked(&event)?;
    event.check(quorum::nostr::verify).map_err(refused)?;
    let key = key.map(read_key).transpose()?;
    Transports::of(data, to)?.publish_vote(&event, &signal, key, output).await
}

/// Validates a vote as nodes will, and warns before publishing if it has already expired.
fn checked(event: &Event) -> Result<Signal, Failure> {
    let signal = Signal::parse(event).map_err(refused)?;
    let now = now_s();
    if signal.proposal.genesis.as_ref().is_some_and(|genesis| genesis.required_by <= now) {
        note("warning: the deadline has passed, so no node will start this release");
    }
    if signal.expires_at.is_some_and(|at| at <= now) {
        note("warning: the vote has expired, so no node will count it");
    }
    Ok(signal)
}

fn refused(why: quorum::Refusal) -> Failure {
    Failure::usage(format!("not a valid vote: {why}"))
}
