//! Publishes votes over the transports available on this machine: the store in the data directory
//! (whether or not its node is running) and Nostr relays.

use std::path::Path;
use std::time::Duration;

use quorate_core::quorum::nostr::{Event, PublicKey, SecretKey, verify};
use quorate_core::quorum::signal::{Proposal, Signal};
use quorate_runtime_tokio::node::data_dir::node_id;
use quorate_runtime_tokio::rollout::keys::npub;
use quorate_runtime_tokio::rollout::relay::{Incoming, Outcome, Pool, Published, Settings};
use quorate_runtime_tokio::rollout::store::{PREFIX, signal_key, signals_of};
use serde_json::{Value as Json, json};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::args::RelayArgs;
use crate::cli::output::Output;
use crate::cli::text::utc;
use quorate_control::operations::keys::{List, Put};
use quorate_control::protocol::{Blob, Code, Failure, ItemDoc, ValueDoc};
use quorate_control::session::Session;

/// Timeout for Nostr relays to return a key's votes.
const RELAY_FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Capacity of the queue of events received from Nostr relays.
const RELAY_QUEUE_LEN: usize = 64;

/// The transports over which this process can publish and read votes.
pub(super) struct Transports<'a> {
    /// The data directory, if it contains a node.
    node: Option<&'a Path>,
    relays: &'a [String],
}

impl<'a> Transports<'a> {
    /// Returns the available transports. Fails if there are none.
    pub(super) fn of(data: &'a Path, to: &'a RelayArgs) -> Result<Transports<'a>, Failure> {
        let node = node_id(data).is_ok().then_some(data);
        if node.is_none() && to.relays.is_empty() {
            let message = format!(
                "cannot publish the vote: there is no node in {} and no --relay. Use --print, \
                 then `quorate rollout publish` on a machine that has a node",
                data.display()
            );
            return Err(Failure::not_found(message));
        }
        Ok(Transports { node, relays: &to.relays })
    }

    /// Returns the known votes of `key` for all networks. A Nostr relay retains only the latest
    /// one.
    pub(super) async fn signals_of(&self, key: &PublicKey) -> Result<Vec<Event>, Failure> {
        let mut signals = match self.node {
            Some(data) => stored_votes(data, key).await?,
            None => Vec::new(),
        };
        signals.extend(relay_votes(self.relays, key).await?);
        // Any member can write under that prefix, so keep only events validly signed by `key`.
        signals.retain(|event| event.pubkey == *key && event.check(verify).is_ok());
        Ok(signals)
    }

    /// Publishes a vote and prints the result for each transport. Fails if none accepted it.
    pub(super) async fn publish_vote(
        &self,
        event: &Event,
        signal: &Signal,
        key: Option<SecretKey>,
        output: &mut Output,
    ) -> Result<(), Failure> {
        if let Some(data) = self.node {
            let key = Blob(signal_key(signal).into_bytes());
            let value = Blob(event.to_json().into_bytes());
            write(data, Put { key, value }).await?;
        }
        let published = publish(self.relays, event, key).await?;
        let taken = |one: &&Published| matches!(one.outcome, Outcome::Accepted(_));
        if self.node.is_none() && published.iter().filter(taken).count() == 0 {
            let refused = |one: &Published| matches!(one.outcome, Outcome::Refused(_));
            let code =
                if published.iter().any(refused) { Code::Refused } else { Code::Unreachable };
            let all: Vec<String> = published.iter().map(line).collect();
            let message = format!("no relay accepted the vote: {}", all.join("; "));
            return Err(Failure::new(code, message));
        }
        show(event, signal, (self.node.is_some(), &published), output)
    }
}

/// Returns the votes stored under a maintainer's key in the local store, for every network.
async fn stored_votes(data: &Path, key: &PublicKey) -> Result<Vec<Event>, Failure> {
    let mut session = Session::open(data, false).await?;
    let read = async {
        let (mut signals, mut from) = (Vec::new(), PREFIX.to_owned());
        loop {
            // Avoid scanning the many reports: read one key to learn a network's name, fetch its
            // votes, then skip to the next network.
            let first = list(&mut session, PREFIX, Some(&from), Some(1)).await?;
            let first = first.first().map(|item| String::from_utf8_lossy(&item.key.0).into_owned());
            let Some(network) = first.as_deref().and_then(network_of) else { return Ok(signals) };
            let items = list(&mut session, &signals_of(network, key), None, None).await?;
            signals.extend(items.into_iter().filter_map(|item| match item.value {
                ValueDoc::Register(text) => Event::from_json(&text.0).ok(),
                _ => None,
            }));
            // `0` is the character after `/`, so this skips all keys of the network.
            from = format!("{PREFIX}{network}0");
        }
    };
    let read: Result<Vec<Event>, Failure> = read.await;
    let closed = session.close().await;
    read.and_then(|signals| closed.map(|()| signals))
}

/// Returns the network that a rollout key in the store belongs to.
fn network_of(key: &str) -> Option<&str> {
    let rest = key.strip_prefix(PREFIX)?;
    let kinds = ["/maintainers/", "/report/", "/signal/"];
    let end = kinds.iter().filter_map(|kind| rest.find(kind)).min();
    // Fall back for unrelated keys that were written under the prefix.
    let end = end.or_else(|| rest.find('/')).unwrap_or(rest.len());
    Some(&rest[..end])
}

async fn list(
    session: &mut Session,
    prefix: &str,
    from: Option<&str>,
    limit: Option<u64>,
) -> Result<Vec<ItemDoc>, Failure> {
    let blob = |text: &str| Blob(text.as_bytes().to_vec());
    let (prefix, from) = (blob(prefix), from.map(blob));
    session.all(List { prefix, from, to: None, limit, lines: false, plain: false }).await
}

/// Fetches a maintainer's votes from Nostr relays, with a timeout because some relays never reply.
async fn relay_votes(relays: &[String], key: &PublicKey) -> Result<Vec<Event>, Failure> {
    if relays.is_empty() {
        return Ok(Vec::new());
    }
    let (sender, mut incoming) = mpsc::channel(RELAY_QUEUE_LEN);
    let pool = Pool::start(settings(relays, vec![*key], None), sender);
    let pool = pool.map_err(|error| Failure::usage(error.to_string()))?;
    let mut signals = Vec::new();
    let fetch = timeout(RELAY_FETCH_TIMEOUT, async {
        tokio::select! {
            () = pool.heard_out() => {}
            () = async {
                while let Some(Incoming { event, .. }) = incoming.recv().await {
                    signals.extend(Event::from_json(&event).ok());
                }
            } => {}
        }
    });
    // On timeout, continue with the votes received so far.
    let _ = fetch.await;
    while let Ok(Incoming { event, .. }) = incoming.try_recv() {
        signals.extend(Event::from_json(&event).ok());
    }
    pool.shutdown().await;
    Ok(signals)
}

fn settings(relays: &[String], follow: Vec<PublicKey>, key: Option<SecretKey>) -> Settings {
    let check_every = Duration::from_secs(60);
    Settings { relays: relays.to_vec(), follow, key, check_every, reports_for_s: 0 }
}

/// Writes to the store in `data`.
async fn write(data: &Path, put: Put) -> Result<(), Failure> {
    let mut session = Session::open(data, false).await?;
    let result = session.call(put).await;
    let closed = session.close().await;
    result.and(closed)
}

/// Publishes an event to Nostr relays, authenticating with `key` if one is given.
async fn publish(
    relays: &[String],
    event: &Event,
    key: Option<SecretKey>,
) -> Result<Vec<Published>, Failure> {
    if relays.is_empty() {
        return Ok(Vec::new());
    }
    // There is no subscription, so no events arrive.
    let (sender, _incoming) = mpsc::channel(1);
    let pool = Pool::start(settings(relays, Vec::new(), key), sender);
    let pool = pool.map_err(|error| Failure::usage(error.to_string()))?;
    let published = pool.publish(event).await;
    pool.shutdown().await;
    Ok(published)
}

/// Formats a reboot's deadline as a date and as the flag that other maintainers can copy.
pub(super) fn deadline(required_by: u64) -> String {
    format!("required by {} (--required-by {required_by})", utc(required_by.saturating_mul(1_000)))
}

/// Returns one relay's outcome as a status word and a detail message.
fn outcome_text(outcome: &Outcome) -> (&'static str, &str) {
    match outcome {
        Outcome::Accepted(text) => ("accepted", text),
        Outcome::Refused(text) => ("refused", text),
        Outcome::NoAnswer => ("no answer", ""),
        Outcome::Unreachable(text) => ("unreachable", text),
        Outcome::Busy => ("busy", ""),
    }
}

fn line(published: &Published) -> String {
    let (label, text) = outcome_text(&published.outcome);
    let text = if text.is_empty() { String::new() } else { format!(" ({text})") };
    format!("{}: {label}{text}", published.relay)
}

fn show(
    event: &Event,
    signal: &Signal,
    (store, published): (bool, &[Published]),
    output: &mut Output,
) -> Result<(), Failure> {
    let Proposal { action, version, network, artifact, rollback_of, genesis } = &signal.proposal;
    let action = action.as_str();
    if output.is_json() {
        let relay = |one: &Published| {
            let (outcome, text) = outcome_text(&one.outcome);
            json!({ "relay": &*one.relay, "outcome": outcome.replace(' ', "_"), "text": text })
        };
        let document = json!({
            "event": event.id.to_string(),
            "proposal": signal.proposal.id().to_string(),
            "maintainer": npub(&signal.author),
            "action": action,
            "version": version.to_string(),
            "hash": artifact.to_string(),
            "network": network,
            "rollback_of": rollback_of.as_ref().map(ToString::to_string),
            "required_by_s": genesis.as_ref().map(|genesis| genesis.required_by),
            "store": store,
            "relays": published.iter().map(relay).collect::<Vec<Json>>(),
        });
        return output.raw(format!("{document}\n").as_bytes());
    }
    let back = rollback_of.as_ref().map_or(String::new(), |of| format!(", rolling back {of}"));
    let mut text =
        format!("signed: {action} of {network} to {version}{back}\nartifact {artifact}\n");
    if let Some(genesis) = genesis {
        text.push_str(&format!("{}\n", deadline(genesis.required_by)));
    }
    for one in published {
        text.push_str(&format!("{}\n", line(one)));
    }
    output.raw(text.as_bytes())
}
