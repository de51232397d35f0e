//! `quorate mirror` and `quorate gc`: host stores for other nodes, and have mirrors host this
//! node's store.

pub(super) mod print;

use std::fmt::Display;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_runtime_tokio::rollout::settings::parse_duration;
use quorate_units::parse_size;

use super::output::{Output, Show};
use super::request::ask;
use super::settings::flags::Serve;
use super::settings::values::quota as parse_quota;
use super::text::short;
use super::up;
use quorate_control::protocol::mirror::{MirrorAnswer, MirrorRequest};
use quorate_control::protocol::{Failure, Request};

#[derive(Clone, Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "only one value exists per process")]
pub(super) enum MirrorCommand {
    /// Run a node that also hosts other nodes' stores, within a quota
    Serve(Serve),
    /// Show the stores on this mirror, with their owners and leases
    Status {
        /// Show only this owner: an id or id prefix
        #[arg(long, value_name = "NODE-ID")]
        owner: Option<String>,
        /// Show only this store: an id or id prefix
        #[arg(long, value_name = "STORE", conflicts_with = "owner")]
        store: Option<String>,
    },
    /// Allow a node to keep stores on this mirror; members of the mirror's mesh always can
    Trust {
        /// The node's id, as printed by `quorate id` on that node
        #[arg(value_name = "NODE-ID")]
        node: String,
        /// The node's quota, such as 500MB
        #[arg(long, value_name = "SIZE", value_parser = parse_quota)]
        quota: Option<u64>,
        /// Stop trusting the node; its stores remain until their leases expire
        #[arg(long, conflicts_with = "quota")]
        remove: bool,
    },
    /// Print an expiring mirror token that allows one node to keep a store here
    Token {
        /// The node's id, as printed by `quorate id` on that node; no other node can use the token
        #[arg(value_name = "NODE-ID", required_unless_present = "list")]
        node: Option<String>,
        /// List the valid tokens
        #[arg(long, conflicts_with_all = ["node", "revoke", "quota", "expires"])]
        list: bool,
        /// Revoke all of the node's tokens; its stores remain until their leases expire
        #[arg(long, conflicts_with_all = ["quota", "expires"])]
        revoke: bool,
        /// The node's quota, such as 500MB
        #[arg(long, value_name = "SIZE", value_parser = parse_quota)]
        quota: Option<u64>,
        /// How long the token is valid
        #[arg(long, value_name = "TIME", default_value = "30d", value_parser = parse_duration)]
        expires: Duration,
    },
    /// Copy this mirror's stores, blobs, trust and leases to a folder; a repeat writes only what is new
    Backup {
        /// An existing folder, which the mirror's user can write
        #[arg(value_name = "FOLDER")]
        folder: std::path::PathBuf,
    },
    /// Replicate this node's encrypted stores and their blobs to a mirror
    Use {
        /// A mirror token, or the mirror's address as ID@HOST:PORT
        #[arg(value_name = "MIRROR")]
        mirror: String,
        /// Eviction priority among your stores on that mirror: the lowest is evicted first, and of
        /// equal ones the least recently used
        #[arg(long, default_value_t = 0)]
        priority: u8,
        /// The other stores to replicate, each with an optional priority; `main` alone selects none
        /// [default: as before, or all for a new mirror]
        #[arg(long, value_name = "NAME[=PRIORITY]", value_delimiter = ',')]
        stores: Vec<String>,
        /// Replicate all stores, including future ones
        #[arg(long)]
        all_stores: bool,
        /// Let the mirror read the stores, or the earlier writes, that are not encrypted
        #[arg(long)]
        plaintext: bool,
    },
    /// List the mirrors that host this node's store
    List,
    /// Renew this store's lease now, on one mirror or all
    Renew {
        /// The mirror's id or id prefix [default: all mirrors]
        #[arg(value_name = "MIRROR")]
        mirror: Option<String>,
    },
    /// Have the mirrors evict this node's store; on a mirror, delete a hosted store (its owner may
    /// upload it again)
    Delete {
        /// The store's id, or at least its first eight digits
        #[arg(id = "kept", value_name = "STORE")]
        store: String,
        /// Delete the store only from this mirror
        #[arg(long, value_name = "MIRROR")]
        at: Option<String>,
    },
    /// Challenge one mirror or all to prove that they still have the store
    Audit {
        /// The mirror's id or id prefix [default: all mirrors]
        #[arg(value_name = "MIRROR")]
        mirror: Option<String>,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum GcCommand {
    /// Show which stores this mirror would evict, why, and how much space that frees
    Plan(Until),
    /// Evict those stores now; they are deleted after the grace period
    Run(Until),
    /// Show past evictions, their reasons, and whether the owners were notified
    History,
}

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct Until {
    /// Evict until at most this much is stored [default: 80% of the quota]
    #[arg(long = "until", value_name = "SIZE", value_parser = parse_size)]
    pub(super) low: Option<u64>,
}

pub(super) async fn run(
    data: &Path,
    command: MirrorCommand,
    output: &mut Output,
) -> Result<(), Failure> {
    let request = match command {
        MirrorCommand::Serve(serve) => return up::run(data, serve.0, output).await,
        MirrorCommand::Status { owner, store } => MirrorRequest::Status { owner, store },
        MirrorCommand::Trust { node, quota, remove } => {
            MirrorRequest::Trust { node, quota_bytes: quota, trusted: !remove }
        }
        MirrorCommand::Token { node: None, .. } => MirrorRequest::Tokens,
        MirrorCommand::Token { node: Some(node), revoke: true, .. } => {
            MirrorRequest::TakeBack { node }
        }
        MirrorCommand::Token { node: Some(node), quota, expires, .. } => {
            let lifetime_ms = u64::try_from(expires.as_millis()).unwrap_or(u64::MAX);
            MirrorRequest::Token { node, quota_bytes: quota, lifetime_ms }
        }
        MirrorCommand::Use { mirror, priority, stores, all_stores, plaintext } => {
            MirrorRequest::Use { mirror, priority, stores, all_stores, plaintext }
        }
        MirrorCommand::Backup { folder } => {
            MirrorRequest::Backup { folder: backup_folder(&folder)? }
        }
        MirrorCommand::List => MirrorRequest::List,
        MirrorCommand::Renew { mirror } => MirrorRequest::Renew { mirror },
        MirrorCommand::Delete { store, at } => MirrorRequest::Delete { store, mirror: at },
        MirrorCommand::Audit { mirror } => MirrorRequest::Audit { mirror },
    };
    ask(data, Request::Mirror { ask: request }, output).await
}

/// The node has another working directory.
fn backup_folder(folder: &Path) -> Result<PathBuf, Failure> {
    let usage = |why: &dyn Display| Failure::usage(format!("`{}` {why}", folder.display()));
    quorate_backup::check_spelling(folder.as_os_str()).map_err(|why| usage(&why))?;
    let absolute =
        std::path::absolute(folder).map_err(|error| usage(&format!("is unusable: {error}")))?;
    absolute.to_str().map(PathBuf::from).ok_or_else(|| usage(&"is not UTF-8"))
}

/// Converts a `quorate gc` command into its control request.
pub(super) fn gc_request(command: GcCommand) -> Request {
    let request = match command {
        GcCommand::Plan(Until { low }) => MirrorRequest::Plan { low_bytes: low },
        GcCommand::Run(Until { low }) => MirrorRequest::Collect { low_bytes: low },
        GcCommand::History => MirrorRequest::History,
    };
    Request::Mirror { ask: request }
}

impl Show for MirrorAnswer {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            MirrorAnswer::Status(status) => print::print_summary(out, status),
            MirrorAnswer::Owner(owner) => print::print_owner(out, owner),
            MirrorAnswer::Store(store) => print::print_store(out, store),
            MirrorAnswer::Trusted { node, trusted: true, .. } => {
                writeln!(out, "{} is trusted to keep stores on this mirror", short(node))
            }
            MirrorAnswer::Trusted { node, trusted: false, shared_by } => {
                writeln!(out, "{} is no longer trusted on this mirror", short(node))?;
                print::print_still_admitted(out, shared_by.as_deref())
            }
            MirrorAnswer::Token { token, .. } => writeln!(out, "{token}"),
            MirrorAnswer::Side(side) => print::print_mirror(out, side),
            MirrorAnswer::Given(token) => print::print_token(out, token),
            MirrorAnswer::TakenBack { node, stores, shared_by } => {
                print::print_revoked(out, node, stores)?;
                print::print_still_admitted(out, shared_by.as_deref())
            }
            MirrorAnswer::Deleted { store, returns, .. } => {
                writeln!(out, "deleted {}", short(store))?;
                returns.iter().try_for_each(|owner| print::print_reupload_warning(out, owner))
            }
            MirrorAnswer::Going(going) => print::print_planned_eviction(out, going),
            MirrorAnswer::Evicted(eviction) => print::print_eviction(out, eviction),
            MirrorAnswer::BackedUp { folder, stores, blobs, missing_blobs } => {
                let contents = format!(
                    "{} and {}",
                    print::counted(stores, "store"),
                    print::counted(blobs, "blob")
                );
                writeln!(
                    out,
                    "backed up {contents} to {folder}; a restore also needs identity.key"
                )?;
                match missing_blobs {
                    0 => Ok(()),
                    count => writeln!(
                        out,
                        "it lacks {} that the mirror has not fetched",
                        print::counted(count, "blob")
                    ),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::mirror::accounting::{NEW_STORE_BYTES, Terms};

    use super::*;

    #[test]
    fn a_quota_must_fit_one_store() {
        assert!(parse_quota("0").is_err() && parse_quota("3MB").is_ok());
        assert!(Terms::of(3_000_000).owner_quota_bytes >= NEW_STORE_BYTES, "one store fits");
    }
}
