//! `quorate store`: creates, archives, encrypts and prunes stores.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use clap::{Subcommand, ValueEnum};

use quorate_runtime_tokio::rollout::settings::parse_duration;

use super::output::{Output, Show};
use super::snapshot::SnapshotCommand;
use super::text::short;
use quorate_control::date::utc;
use quorate_control::protocol::store::{
    NewcomersDoc, PlanDoc, SealingDoc, StoreAnswer, StoreDoc, StoreRequest,
};
use quorate_control::protocol::{Failure, Reply, Request};
use quorate_control::session::Session;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum StoreCommand {
    /// Create a secondary store, replicated to every member; select it in other commands with
    /// `--store NAME`
    Create {
        /// The new store's name
        name: String,
        /// Replicate the store only to this node and these members (repeatable)
        #[arg(long = "for", value_name = "ID")]
        only_for: Vec<String>,
    },
    /// List the mesh's stores
    List,
    /// Close a store on all nodes; its data stays on their disks
    Archive {
        /// The store's name
        name: String,
    },
    /// Encrypt the store: only members can read future writes, and mirrors store them without the
    /// key
    Seal {
        /// The history that new members can read: all of it, or only writes after their invitation
        #[arg(long, value_enum, default_value = "all")]
        newcomers_read: NewcomersRead,
    },
    /// Rotate the key of an encrypted store; this also happens automatically, for example when a
    /// member is removed
    RotateKey,
    /// Show whether the store is encrypted, and how much of it this node can read
    Status,
    /// Delete superseded history once every member has confirmed it; current values are unaffected
    Prune {
        /// Only report what would be pruned and which members would have to confirm
        #[arg(long)]
        dry_run: bool,
        /// Prune only history older than this, such as 30d
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        older_than: Option<Duration>,
        /// Do not wait for members that have been offline this long, such as 30d; they catch up
        /// from a snapshot when they return
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        absent_after: Option<Duration>,
    },
    /// Save or load a signed, self-verifying snapshot of the store
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum NewcomersRead {
    All,
    FromNow,
}

impl StoreCommand {
    /// Returns whether the command manages the set of stores rather than one store.
    pub(super) fn manages_stores(&self) -> bool {
        matches!(
            self,
            StoreCommand::Create { .. } | StoreCommand::List | StoreCommand::Archive { .. }
        )
    }
}

/// Builds the error for a store that has no directory, distinguishing a store that the running node
/// is about to open from an unknown one.
pub(super) async fn missing(data: &Path, name: &str) -> Failure {
    let mut comes = false;
    if let Ok(mut session) = Session::open(data, true).await
        && session.ask(Request::Store { ask: StoreRequest::List }).await.is_ok()
    {
        while let Ok(Some(reply)) = session.next().await {
            if let Reply::Store(StoreAnswer::Listed(store)) = reply {
                if store.name == name && store.archived {
                    let message = format!(
                        "this node has no copy of the archived store `{name}`: read it on another member, or restore it from a backup"
                    );
                    return Failure::not_found(message);
                }
                comes |= store.name == name;
            }
        }
    }
    if comes {
        let message =
            format!("the store `{name}` is not open on this node yet: try again in a moment");
        return Failure::unreachable(message);
    }
    let message =
        format!("there is no store `{name}` on this node; `quorate store list` lists the stores");
    Failure::not_found(message)
}

pub(super) fn request(command: StoreCommand) -> Request {
    let request = match command {
        StoreCommand::Prune { dry_run, older_than, absent_after } => {
            let ms = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
            let (older_than_ms, absent_after_ms) = (older_than.map(ms), absent_after.map(ms));
            StoreRequest::Prune { dry_run, absent_after_ms, older_than_ms }
        }
        StoreCommand::Seal { newcomers_read: NewcomersRead::All } => {
            StoreRequest::Seal { newcomers_read: NewcomersDoc::All }
        }
        StoreCommand::Seal { newcomers_read: NewcomersRead::FromNow } => {
            StoreRequest::Seal { newcomers_read: NewcomersDoc::FromNow }
        }
        StoreCommand::Snapshot(_) => {
            unreachable!("snapshot commands are handled by the `snapshot` module")
        }
        StoreCommand::RotateKey => StoreRequest::RotateKey,
        StoreCommand::Status => StoreRequest::Status,
        StoreCommand::Create { name, only_for } => StoreRequest::Create { name, only_for },
        StoreCommand::List => StoreRequest::List,
        StoreCommand::Archive { name } => StoreRequest::Archive { name },
    };
    Request::Store { ask: request }
}

impl Show for StoreAnswer {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            StoreAnswer::Pruned(plan) => pruned(out, plan),
            StoreAnswer::Sealed { entries: 0 } => {
                writeln!(out, "encrypted: only members can read future writes")
            }
            StoreAnswer::Sealed { entries } => writeln!(
                out,
                "encrypted: only members can read future writes; existing entries ({entries}) remain unencrypted"
            ),
            StoreAnswer::Rotated => writeln!(out, "rotated the key: future writes use the new one"),
            StoreAnswer::Status { store, sealing } => {
                writeln!(out, "{:<13}{}", "store", store.as_deref().map_or("none yet", short))?;
                writeln!(out, "{:<13}{}", "encryption", encryption_status(sealing.as_ref()))
            }
            StoreAnswer::Created { name, .. } => {
                writeln!(
                    out,
                    "created the store: write to it with `quorate --store {name} put KEY VALUE`"
                )
            }
            StoreAnswer::Archived { name, .. } => {
                writeln!(
                    out,
                    "archived {name}: each node closes it when this change arrives, and keeps its data on disk. Neither peers nor mirrors replace a lost copy, so make a backup"
                )
            }
            StoreAnswer::Listed(store) => listed(out, store),
        }
    }
}

fn listed(out: &mut impl Write, store: &StoreDoc) -> io::Result<()> {
    let StoreDoc { name, store, made_by, made_ms, only_for, archived, entries } = store;
    let mut text = format!("{name:<24} {}", short(store));
    match entries {
        Some(entries) => text += &format!("  {entries} entries"),
        None if *archived => text += "  archived",
        None => text += "  not open here yet",
    }
    if let (Some(by), Some(ms)) = (made_by, made_ms) {
        text += &format!(", created {} by {}", utc(*ms), short(by));
    }
    if let Some(nodes) = only_for {
        let nodes: Vec<&str> = nodes.iter().map(|node| short(node)).collect();
        text += &format!(", for {}", nodes.join(", "));
    }
    writeln!(out, "{text}")
}

/// Describes a store's encryption state in one line.
pub(super) fn encryption_status(sealing: Option<&SealingDoc>) -> String {
    let Some(sealing) = sealing else { return "no: any node with a replica can read it".into() };
    let newcomers = match sealing.newcomers_read {
        NewcomersDoc::All => "new members read everything",
        NewcomersDoc::FromNow => "new members read only writes after their invitation",
    };
    let SealingDoc { epochs, keys, sealed, opening, .. } = sealing;
    let mut text = format!("yes, {newcomers}; this node has {keys} of {epochs} keys");
    if *sealed > 0 {
        text += &format!("; it cannot read {sealed} entries");
    }
    if *opening > 0 {
        text += &format!("; {opening} are being decrypted");
    }
    text
}

fn pruned(out: &mut impl Write, plan: &PlanDoc) -> io::Result<()> {
    let PlanDoc { dry_run, done, entries_held, entries_kept, bytes_kept, absent, waits_for } = plan;
    let prunable = entries_held.saturating_sub(*entries_kept);
    let verb = match (dry_run, done) {
        (true, _) => "would be pruned",
        (false, true) => "were pruned",
        (false, false) => {
            "will be pruned once every member has confirmed (prune again if nodes restart first)"
        }
    };
    if prunable == 0 {
        return writeln!(out, "nothing to prune: all {entries_held} entries are retained");
    }
    writeln!(
        out,
        "{prunable} of {entries_held} entries {verb}; {entries_kept} are retained, {bytes_kept} bytes"
    )?;
    let names = |nodes: &[String]| -> String {
        let names: Vec<String> = nodes.iter().map(|node| short(node).to_owned()).collect();
        names.join(", ")
    };
    if *done {
        writeln!(out, "a running node frees the disk space shortly")?;
    }
    if !absent.is_empty() {
        writeln!(out, "skipped, offline for too long: {}", names(absent))?;
    }
    if !waits_for.is_empty() {
        writeln!(out, "waiting for confirmation from: {}", names(waits_for))?;
    }
    Ok(())
}
