//! `quorate rollout`: maintainers sign releases, operators inspect and pause rollouts, and anyone
//! can verify a certificate.
//!
//! Each operator command is one request to the running node. A maintainer's vote is signed in this
//! process and then published to the store in the data directory (whether or not its node is
//! running) and to Nostr relays. Verification is offline.

pub(super) mod args;
mod keys;
mod maintainers;
pub(super) mod print;
mod sign;
mod transport;
mod verify;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use quorate_core::quorum::Certificate;

use super::output::{Output, Show};
use super::request::ask;
use super::text::short;
use args::{KeysCommand, MaintainersCommand, RelayArgs, Rollback, Sign, Verify};
use quorate_control::protocol::rollout::{RolloutAnswer, RolloutRequest};
use quorate_control::protocol::{Failure, Request};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum RolloutCommand {
    /// Create or show a maintainer's signing key
    #[command(subcommand)]
    Keys(KeysCommand),
    /// Sign a vote for a release; it replaces this key's previous vote
    Sign(Sign),
    /// Sign a vote to roll a release back to the previous version
    Rollback(Rollback),
    /// Publish a vote that was signed elsewhere with --print
    Publish {
        /// The file with the signed vote; `-` reads standard input
        event: PathBuf,
        /// A key file for Nostr relays that require authentication; it is not used for anything
        /// else
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        #[command(flatten)]
        to: RelayArgs,
    },
    /// Change the set of maintainers or the signature quorum
    #[command(subcommand)]
    Maintainers(MaintainersCommand),
    /// Show votes, missing signatures, conflicts, waves and this node's results
    Status {
        /// Show only this version, with the reports of all nodes
        #[arg(long, value_name = "VERSION")]
        version: Option<String>,
    },
    /// Print the certificate (the signed votes) of the release that has a quorum
    Certificate {
        /// Print the certificate of this version
        #[arg(long, value_name = "VERSION")]
        version: Option<String>,
    },
    /// Verify a certificate, and optionally an artifact, offline
    Verify(Verify),
    /// Show the rollout status, then stream events until interrupted
    Watch {
        /// Wait for one event, print only that, and exit
        #[arg(long)]
        once: bool,
    },
    /// Pause rollouts on this node until `rollout resume`
    Hold,
    /// Resume rollouts on this node, including one halted by failures on other nodes
    Resume,
    /// Run a release that failed on this node again
    Retry {
        /// The version to retry [default: the one that finished last]
        #[arg(long, value_name = "VERSION")]
        version: Option<String>,
    },
    /// Stop waiting for a lost node
    Away {
        /// The lost node: an id, id prefix or name
        #[arg(value_name = "NODE-ID")]
        node: String,
    },
    /// Wait for a node again, undoing `rollout away`
    Back {
        /// The node: an id, id prefix or name
        #[arg(value_name = "NODE-ID")]
        node: String,
    },
}

pub(super) async fn run(
    data: &Path,
    command: RolloutCommand,
    output: &mut Output,
) -> Result<(), Failure> {
    let request = match command {
        RolloutCommand::Keys(command) => return keys::keys(data, command, output),
        RolloutCommand::Sign(command) => return sign::sign(data, command, output).await,
        RolloutCommand::Rollback(rollback) => return sign::rollback(data, rollback, output).await,
        RolloutCommand::Publish { event, key, to } => {
            return sign::publish(data, &event, key.as_deref(), &to, output).await;
        }
        RolloutCommand::Maintainers(command) => {
            return maintainers::run(data, command, output).await;
        }
        RolloutCommand::Verify(certificate) => return verify::verify(&certificate, output),
        RolloutCommand::Status { version } => RolloutRequest::Status { version },
        RolloutCommand::Certificate { version } => RolloutRequest::Certificate { version },
        RolloutCommand::Watch { once: _ } => RolloutRequest::Watch,
        RolloutCommand::Hold => RolloutRequest::Hold,
        RolloutCommand::Resume => RolloutRequest::Resume,
        RolloutCommand::Retry { version } => RolloutRequest::Retry { version },
        RolloutCommand::Away { node } => RolloutRequest::Away { node, away: true },
        RolloutCommand::Back { node } => RolloutRequest::Away { node, away: false },
    };
    ask(data, Request::Rollout { ask: request }, output).await
}

impl Show for RolloutAnswer {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            RolloutAnswer::Standing(status) => print::print_status(out, status),
            RolloutAnswer::Report(report) => print::print_report(out, report),
            RolloutAnswer::Happened(happened) => print::print_event(out, happened),
            RolloutAnswer::Certificate { signals } => {
                let certificate = Certificate { signals: signals.clone() };
                writeln!(out, "{}", serde_json::to_string(&certificate).map_err(io::Error::other)?)
            }
            RolloutAnswer::Maintainers { current, .. } => {
                let (quorum, of) = (current.threshold(), current.keys().len());
                writeln!(out, "set {}: {quorum} of {of} maintainers must sign", current.sequence())
            }
            RolloutAnswer::Held { held: true } => {
                writeln!(out, "paused: no release starts on this node")
            }
            RolloutAnswer::Held { held: false } => {
                writeln!(out, "resumed: releases can start on this node")
            }
            RolloutAnswer::Retried { version, .. } => {
                writeln!(out, "{version} will run again on this node when its wave allows")
            }
            RolloutAnswer::Away { node, away: true } => {
                writeln!(out, "{} is marked as away: this node no longer waits for it", short(node))
            }
            RolloutAnswer::Away { node, away: false } => writeln!(out, "{} is back", short(node)),
        }
    }
}
