//! Prints a node's rollout status.

use std::io::{self, Write};

use crate::client::output::{Output, Show};
use crate::client::text::{name_of, short, utc};
use crate::protocol::rollout::{MaintainerDoc, OutcomeDoc, ProposalDoc, RolloutDoc, RunOutcome};
use crate::protocol::{Document, Tags};
use crate::rollout::now_s;

/// Number of characters shown of an abbreviated maintainer key.
const SHORT_KEY: usize = 16;

impl Document for RolloutDoc {
    const TAGS: Tags<'static> = Tags::answer("rollout", "standing");
}

impl Show for RolloutDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        row(out, "network", &self.network)?;
        row(out, "node", &node_label(&self.node))?;
        let suffix = match (self.held, self.listening) {
            (true, _) => ", paused: no release starts",
            (false, true) => {
                ", catching up: no release starts until missed votes have been received"
            }
            (false, false) => "",
        };
        row(out, "state", &format!("{}{suffix}", self.stage.to_string().replace('_', " ")))?;
        let floor = self.floor.as_deref().unwrap_or("none: no release has run on this node");
        row(out, "floor", floor)?;
        if let Some(installed) = &self.installed {
            row(out, "installed", installed)?;
        }
        if self.frozen {
            row(
                out,
                "frozen",
                "no new vote for too long: this node may be partitioned, or the network unmaintained",
            )?;
        }
        let (quorum, of) = (self.quorum, self.maintainers.len());
        row(out, "quorum", &format!("{quorum} of {of} maintainers"))?;
        for maintainer in &self.maintainers {
            row(out, "", &maintainer_row(maintainer))?;
        }
        for proposal in &self.proposals {
            print_proposal(out, proposal, quorum)?;
        }
        for conflict in &self.conflicts {
            let (action, version, count) =
                (&conflict.action, &conflict.version, conflict.proposals.len());
            let text =
                format!("{action} to {version}: the votes are for {count} different releases");
            row(out, "conflict", &text)?;
        }
        for node in &self.away {
            row(out, "away", &node_label(node))?;
        }
        for relay in &self.relays {
            print_relay(out, relay)?;
        }
        for (reason, count) in &self.refused {
            row(out, "refused", &format!("{count} {reason}"))?;
        }
        Ok(())
    }
}

/// Formats a maintainer as an abbreviated key and its alias, if any.
fn maintainer_label(npub: &str) -> String {
    let digits = npub.get(..SHORT_KEY).unwrap_or(npub);
    name_of(npub).map_or_else(|| digits.to_owned(), |name| format!("{digits} {name}"))
}

/// Formats a node as its full id, which other nodes' settings may need, and its alias, if any.
fn node_label(id: &str) -> String {
    name_of(id).map_or_else(|| id.to_owned(), |name| format!("{id} {name}"))
}

pub(super) fn row(out: &mut impl Write, name: &str, text: &str) -> io::Result<()> {
    writeln!(out, "{name:<13}{text}")
}

/// Prints a Nostr relay's connection state and any problems.
fn print_relay(out: &mut impl Write, relay: &serde_json::Value) -> io::Result<()> {
    let text = |name: &str| relay[name].as_str().map(str::to_owned);
    let url = text("relay").unwrap_or_default();
    let state = match (relay["connected_since"].as_u64(), text("error")) {
        (Some(since), _) => format!("connected since {}", utc(since.saturating_mul(1_000))),
        (None, Some(error)) => format!("not connected: {error}"),
        (None, None) => "not connected yet".to_owned(),
    };
    row(out, "relay", &format!("{url}  {state}"))?;
    if let Some(denied) = text("denied") {
        row(out, "", &format!("denied: {denied}"))?;
    }
    for disagreement in relay["disagreements"].as_array().into_iter().flatten() {
        let fault = disagreement["fault"].as_str().unwrap_or_default().replace('-', " ");
        let author = disagreement["author"].as_str().unwrap_or_default();
        row(out, "", &format!("disagrees: {fault}, for maintainer {}", short(author)))?;
    }
    Ok(())
}

fn maintainer_row(maintainer: &MaintainerDoc) -> String {
    let who = maintainer_label(&maintainer.key);
    let two = if maintainer.contradicts_itself {
        "; signed two different votes with the same timestamp"
    } else {
        ""
    };
    match &maintainer.vote {
        None => format!("{who}  no vote yet{two}"),
        Some(vote) => {
            let expired = if vote.expired { ", expired" } else { "" };
            let (action, version, when) =
                (&vote.action, &vote.version, utc(vote.signed_s.saturating_mul(1_000)));
            format!("{who}  {action} to {version}, {when}{expired}{two}")
        }
    }
}

fn print_proposal(out: &mut impl Write, proposal: &ProposalDoc, quorum: u32) -> io::Result<()> {
    let ProposalDoc { action, version, hash, .. } = proposal;
    let back =
        proposal.rollback_of.as_ref().map_or(String::new(), |of| format!(", rolling back {of}"));
    row(out, &action.to_string(), &format!("{version}{back}, artifact {hash}"))?;
    let signed = proposal.signed_by.len();
    let votes = match (proposal.has_quorum, proposal.certified) {
        (true, _) => format!("{signed} signed: quorum reached"),
        (false, true) => format!("{signed} current votes; it had a quorum earlier"),
        (false, false) => {
            let left = (quorum as usize).saturating_sub(signed);
            format!("{signed} signed, {left} more needed for a quorum")
        }
    };
    row(out, "", &votes)?;
    if !proposal.has_quorum && !proposal.certified {
        let missing: Vec<String> =
            proposal.missing.iter().map(|npub| maintainer_label(npub)).collect();
        row(out, "", &format!("missing: {}", missing.join(", ")))?;
    }
    if let (Some(url), Some(by)) = (&proposal.genesis_url, proposal.required_by_s) {
        let passed = if by <= now_s() { ", which has passed" } else { "" };
        row(out, "", &format!("genesis {url}, by {}{passed}", utc(by.saturating_mul(1_000))))?;
    }
    if let Some(why) = &proposal.inadmissible {
        row(out, "", &format!("cannot run here: {why}"))?;
    }
    if proposal.halted {
        row(
            out,
            "",
            "halted: too many nodes have failed; `quorate rollout resume` continues the rollout",
        )?;
    }
    if let Some(wave) = proposal.stands_still_at.filter(|_| !proposal.halted) {
        let text = format!(
            "stalled: too many nodes of wave {wave} have failed for the next wave to start; run \
             `quorate rollout retry` on them, or `away NODE-ID` here"
        );
        row(out, "", &text)?;
    }
    if let Some(wave) = &proposal.wave {
        let (mine, of) = (wave.mine, wave.successes.len());
        let successes: Vec<String> = wave.successes.iter().map(ToString::to_string).collect();
        let successes = successes.join(", ");
        row(
            out,
            "",
            &format!("this node is in wave {mine} of {of}; successes by wave {successes}"),
        )?;
    }
    match &proposal.outcome {
        Some(outcome) => row(out, "", &outcome_row(outcome)),
        None => Ok(()),
    }
}

fn outcome_row(outcome: &OutcomeDoc) -> String {
    if outcome.outcome == RunOutcome::Running {
        return "running on this node".to_owned();
    }
    let label = outcome.outcome.to_string().replace('_', " ");
    let why = match outcome.reason.is_empty() {
        true => String::new(),
        false => format!(": {}", outcome.reason),
    };
    let back = if outcome.is_back { "; the previous artifact was restored" } else { "" };
    format!("on this node at {}: {label}{why}{back}", utc(outcome.at_s.saturating_mul(1_000)))
}
