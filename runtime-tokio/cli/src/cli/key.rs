//! `quorate key` and `quorate id`.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use quorate_control::failures::data_dir_failure;
use quorate_control::keys::file_failure;
use quorate_control::protocol::key::{
    DecisionDoc, KeyAnswer, KeyDoc, KeyRequest, KeysDoc, RotatedDoc,
};
use quorate_control::protocol::{Blob, Failure, Request};
use quorate_control::session::act_as_owner;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::keys::protection::Protection;
use quorate_runtime_tokio::keys::{file, to_did};
use quorate_runtime_tokio::node::data_dir::{DataDir, DataDirError, node_id, restore_key};
use quorate_runtime_tokio::rollout::settings::parse_duration;
use serde_json::json;

use super::app::parse_point_in_time;
use super::input;
use super::output::{Output, Show, note};
use super::request::ask;
use super::text::{column, short, utc};

/// Maximum size of a key file or a recovery code, in bytes.
const MAX_INPUT_BYTES: u64 = 64 << 10;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum KeyCommand {
    /// Show this node's key and what protects it, and the other members' keys
    Status,
    /// Replace this node's key; it keeps its id, its stores, its vote and its leases
    Rotate {
        /// How long peers still accept the old key; use 0s if it was stolen
        #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_window)]
        window: Duration,
    },
    /// Revoke another member's key, so that it can neither connect nor write
    ///
    /// Run it on a member nearer the founder. For the founder, run it on a majority of the members
    /// that the founder invited. The node returns with `key rotate` there, and `key approve` here.
    Revoke {
        /// The member's id, name or id prefix
        #[arg(value_name = "NODE")]
        node: String,
        /// Also discard what it wrote after this time, such as 2h or "2026-12-21 14:30" (UTC)
        #[arg(long, value_name = "TIME", value_parser = parse_point_in_time)]
        since: Option<u64>,
        /// A copy of the founder's identity.key, which is needed to discard its writes
        #[arg(long, value_name = "FILE")]
        with_key: Option<PathBuf>,
    },
    /// Approve the new key of a member whose key was revoked or has forked
    Approve {
        /// The text that `quorate key rotate` or `quorate key status` printed on that member
        #[arg(value_name = "REQUEST")]
        request: String,
    },
    /// Forget the key of a mirror, an owner or another zone's node, and accept the next one it presents
    Forget {
        /// The node's id
        #[arg(value_name = "NODE-ID")]
        node: String,
    },
    /// Encrypt this node's key file with the TPM or the keychain, and print a recovery code
    Protect {
        /// How to protect the keys
        #[arg(value_name = "WITH")]
        with: Protector,
        /// Unlock the keys with the recovery code in this file, or on standard input for `-`, after the
        /// TPM or keychain was lost
        #[arg(long, value_name = "FILE")]
        recovery_code_file: Option<PathBuf>,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Protector {
    /// This machine's TPM 2.0, through tpm2-tools
    Tpm,
    /// This user's keychain, through secret-tool or macOS's security
    Keychain,
    /// Only the file's permissions
    File,
}

pub(super) async fn run(
    data: &Path,
    command: KeyCommand,
    output: &mut Output,
) -> Result<(), Failure> {
    let request = match command {
        KeyCommand::Protect { with, recovery_code_file } => {
            act_as_owner(data)?;
            return protect(data, with, recovery_code_file.as_deref(), output);
        }
        KeyCommand::Status => KeyRequest::Status,
        KeyCommand::Rotate { window } => {
            KeyRequest::Rotate { window_ms: u64::try_from(window.as_millis()).unwrap_or(u64::MAX) }
        }
        KeyCommand::Revoke { node, since, with_key } => {
            let key_file = with_key.map(|file| input::read(&file, MAX_INPUT_BYTES)).transpose()?;
            KeyRequest::Revoke { node, since_ms: since, key_file: key_file.map(Blob) }
        }
        KeyCommand::Approve { request } => KeyRequest::Approve { request },
        KeyCommand::Forget { node } => KeyRequest::Forget { node },
    };
    ask(data, Request::Key { ask: request }, output).await
}

fn protect(
    data: &Path,
    with: Protector,
    code_file: Option<&Path>,
    output: &mut Output,
) -> Result<(), Failure> {
    node_id(data).map_err(|error| data_dir_failure(&error))?;
    let protection = match with {
        Protector::Tpm => Protection::Tpm,
        Protector::Keychain => Protection::Keychain,
        Protector::File => Protection::File,
    };
    let code = code_file.map(|file| input::read(file, MAX_INPUT_BYTES)).transpose()?;
    // The code is ASCII, so this also reads a file with a byte order mark or in UTF-16.
    let code = code.map(|bytes| {
        bytes.into_iter().filter(u8::is_ascii_graphic).map(char::from).collect::<String>()
    });
    let is_json = output.is_json();
    let document =
        |code: Option<&str>| json!({ "protection": protection.name(), "recovery_code": code });
    // Not through `output`, which takes a closed pipe for success.
    let save = |code: &str| {
        let line = if is_json { document(Some(code)).to_string() } else { code.to_owned() };
        let mut out = super::terminal::stdout();
        writeln!(out, "{line}").and_then(|()| out.flush())
    };
    file::protect(data, protection, code.as_deref(), save).map_err(|error| file_failure(&error))?;
    match (protection, is_json) {
        (Protection::File, true) => return output.raw(format!("{}\n", document(None)).as_bytes()),
        (Protection::File, false) => {
            return output.raw(b"the keys are protected only by the permissions of identity.key\n");
        }
        (_, true) => return Ok(()),
        (_, false) => {}
    }
    note(&format!(
        "The {protection} now protects this node's keys. Keep the recovery code away from this \
         machine: without it, the node is lost if the {protection} is. Earlier copies of identity.key \
         stay valid until you run `quorate key rotate`."
    ));
    Ok(())
}

fn parse_window(text: &str) -> Result<Duration, Failure> {
    match text.trim_end_matches(['m', 's', 'h', 'd']) {
        "0" => Ok(Duration::ZERO),
        _ => parse_duration(text).map_err(Failure::usage),
    }
}

/// Prints an id. Without `given`, prints the node's own, first creating the node if there is none.
pub(super) fn id(
    data: &Path,
    given: Option<NodeId>,
    as_did: bool,
    output: &mut Output,
) -> Result<(), Failure> {
    if given.is_none() {
        act_as_owner(data)?;
        restore_key(data);
    }
    let id = match given.map_or_else(|| node_id(data), Ok) {
        Err(DataDirError::Missing(_)) => {
            DataDir::open(data, true).map_err(|error| data_dir_failure(&error))?;
            note(&format!("created a new node in {}", data.display()));
            node_id(data)
        }
        other => other,
    };
    let id = id.map_err(|error| data_dir_failure(&error))?;
    let line = match (output.is_json(), as_did) {
        (true, false) => json!({ "node": id.to_string() }).to_string(),
        (true, true) => json!({ "node": id.to_string(), "did": to_did(&id) }).to_string(),
        (false, true) => to_did(&id),
        (false, false) => id.to_string(),
    };
    output.raw(format!("{line}\n").as_bytes())
}

/// Describes a node's own key in one line.
pub(super) fn summary(key: &KeyDoc) -> String {
    let rotations = match key.rotations {
        0 => "never rotated".to_owned(),
        1 => "rotated once".to_owned(),
        times => format!("rotated {times} times"),
    };
    let protection = match key.protection.as_deref() {
        Some("tpm") => "sealed by the TPM",
        Some("keychain") => "locked by the keychain",
        Some("external") => "held by an external signer",
        _ => "in a plain file",
    };
    format!("{}, {rotations}, {protection}", short(&key.key))
}

impl Show for KeyAnswer {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            KeyAnswer::Status(keys) => show_keys(out, keys),
            KeyAnswer::Rotated(rotated) => show_rotation(out, rotated),
            KeyAnswer::Revoked(decision) => {
                let next = "Its earlier access tokens stay valid, and `--since` also undoes its removals of members: review `quorate status`, and `quorate token list` in each store. Archived stores keep all of its writes. To let it return, run `quorate key rotate --window 0s` there, and `quorate key approve` here";
                show_decision(out, decision, "revoked the key of", next)?;
                decision.kept_until_ms.iter().try_for_each(|(store, until_ms)| {
                    out.print_note(&format!(
                        "warning: its writes to the store `{store}` up to {} remain, because pruning \
                         has made them final. Review the values, and correct them or restore a backup",
                        utc(*until_ms)
                    ))
                })
            }
            KeyAnswer::Approved(decision) => show_decision(
                out,
                decision,
                "approved the new key of",
                "It can connect and write again",
            ),
            KeyAnswer::Forgotten { node } => writeln!(out, "forgot the key of {}", short(node)),
        }
    }
}

fn show_keys(out: &mut Output, keys: &KeysDoc) -> io::Result<()> {
    writeln!(out, "node      {}", keys.node)?;
    writeln!(out, "key       {}", summary(&keys.own))?;
    if let Some(until_ms) = keys.own.previous_until_ms {
        writeln!(out, "          the previous key is accepted until {}", utc(until_ms))?;
    }
    if let Some(request) = &keys.own.request {
        writeln!(out, "request   {request}")?;
    }
    for (label, peers) in [("members", &keys.members), ("peers", &keys.pinned)] {
        for (n, peer) in peers.iter().enumerate() {
            let label = if n == 0 { label } else { "" };
            writeln!(out, "{label:<9} {}  {:<8} {}", column(&peer.node), peer.state, peer.key)?;
        }
    }
    if keys.refused > 0 {
        writeln!(out, "refused   {} connections with a replaced or revoked key", keys.refused)?;
    }
    Ok(())
}

fn show_rotation(
    out: &mut Output,
    RotatedDoc { own, needs_approval, pending_stores }: &RotatedDoc,
) -> io::Result<()> {
    writeln!(out, "the new key is {}", own.key)?;
    match own.previous_until_ms {
        Some(until_ms) => writeln!(out, "peers accept the old one until {}", utc(until_ms))?,
        None => writeln!(out, "peers refuse the old one as soon as they learn of this")?,
    }
    if !pending_stores.is_empty() && !needs_approval {
        writeln!(
            out,
            "these stores switch to it once they accept writes: {}",
            pending_stores.join(", ")
        )?;
    }
    if let Some(request) =
        own.request.as_ref().filter(|_| *needs_approval || own.previous_until_ms.is_none())
    {
        let when = if *needs_approval { "to write again" } else { "if the old key was revoked" };
        writeln!(
            out,
            "{when}, run this on a member nearer the founder:\n  quorate key approve {request}"
        )?;
    }
    writeln!(
        out,
        "replace your copies of identity.key: peers refuse a node that starts from the old file"
    )
}

fn show_decision(
    out: &mut Output,
    decision: &DecisionDoc,
    done: &str,
    next: &str,
) -> io::Result<()> {
    let node = short(&decision.node);
    match decision.majority {
        Some(majority) if !decision.in_effect => writeln!(
            out,
            "voted; {node} is the founder, so {majority} of the members that it invited must run this command"
        ),
        _ if decision.in_effect => writeln!(out, "{done} {node}. {next}"),
        _ => writeln!(out, "recorded, but {node} has another key: see `quorate key status`"),
    }
}
