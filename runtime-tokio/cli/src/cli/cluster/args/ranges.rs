//! Arguments of the commands about the registry's ranges, history and limits.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate_control::protocol::cluster::ClusterRequest;
use quorate_control::protocol::ranges::{KeysDoc, LimitsDoc, SelectDoc, SortDoc};
use quorate_units::parse_size;

use super::{ReadArgs, RequestTimeout};
use crate::cli::cluster::calls::millis;
use crate::cli::cluster::syntax::{Fence, duration, fence};
use crate::cli::input::blob;

/// A range of keys. Quorate's own keys are never part of one.
#[derive(Args, Clone, Debug)]
struct Keys {
    /// Only keys with this prefix
    prefix: Option<OsString>,
    /// Only keys from this one on
    #[arg(long, value_name = "KEY")]
    start: Option<OsString>,
    /// Only keys before this one
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    end: Option<OsString>,
}

impl From<Keys> for KeysDoc {
    fn from(Keys { prefix, start, end }: Keys) -> KeysDoc {
        KeysDoc { prefix: prefix.map(blob), start: start.map(blob), end: end.map(blob) }
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Sort {
    Key,
    Version,
    Created,
    Modified,
    Value,
}

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Range {
    #[command(flatten)]
    keys: Keys,
    /// Read the keys as they were at this revision
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    /// Maximum number of keys; with 0 they are only counted
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// The order of the keys
    #[arg(long, value_name = "BY", default_value = "key")]
    sort: Sort,
    /// Reverse the order
    #[arg(long)]
    descending: bool,
    /// Omit the values
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    pub(in crate::cli) read: ReadArgs,
    #[command(flatten)]
    pub(in crate::cli) deadline: RequestTimeout,
}

impl From<Range> for SelectDoc {
    fn from(Range { keys, revision, limit, sort, descending, keys_only, .. }: Range) -> SelectDoc {
        let sort = match sort {
            Sort::Key => SortDoc::Key,
            Sort::Version => SortDoc::Version,
            Sort::Created => SortDoc::Created,
            Sort::Modified => SortDoc::Modified,
            Sort::Value => SortDoc::Value,
        };
        SelectDoc { keys: keys.into(), revision, limit, sort, descending, keys_only }
    }
}

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct DeleteRange {
    #[command(flatten)]
    keys: Keys,
    /// Print the deleted keys with their values
    #[arg(long)]
    previous: bool,
    /// Apply only if TOKEN is the current fencing token of the lock NAME
    #[arg(long, value_name = "NAME:TOKEN", value_parser = fence)]
    fence: Option<Fence>,
    #[command(flatten)]
    pub(in crate::cli) limit: RequestTimeout,
}

impl From<DeleteRange> for ClusterRequest {
    fn from(DeleteRange { keys, previous, fence, .. }: DeleteRange) -> ClusterRequest {
        ClusterRequest::DeleteRange { keys: keys.into(), previous, fence: fence.map(Into::into) }
    }
}

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct WatchRange {
    #[command(flatten)]
    keys: Keys,
    /// Start at this revision, rather than with the next change
    #[arg(long, value_name = "REVISION")]
    from: Option<u64>,
}

impl From<WatchRange> for ClusterRequest {
    fn from(WatchRange { keys, from }: WatchRange) -> ClusterRequest {
        ClusterRequest::WatchRange { keys: keys.into(), from }
    }
}

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Limits {
    /// Maximum total size of the current keys and values, such as 8GiB; every voter and learner
    /// needs the memory for it
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    quota: Option<u64>,
    /// Maximum memory for the history
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    history_size: Option<u64>,
    /// Drop older revisions, such as 1h; the newest 16 MiB are kept regardless
    #[arg(long, value_name = "TIME", value_parser = duration)]
    history_age: Option<Duration>,
    #[command(flatten)]
    pub(in crate::cli) limit: RequestTimeout,
}

impl From<Limits> for ClusterRequest {
    fn from(Limits { quota, history_size, history_age, .. }: Limits) -> ClusterRequest {
        ClusterRequest::Limits(LimitsDoc {
            quota_bytes: quota,
            history_limit_bytes: history_size,
            history_limit_ms: history_age.map(millis),
        })
    }
}

#[cfg_attr(not(feature = "etcd"), allow(dead_code))]
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Import {
    /// The etcd cluster: `etcd://HOST:PORT[,HOST:PORT...]`, or `etcds://` for TLS
    #[arg(long, value_name = "URL")]
    pub(in crate::cli) from: String,
    /// Stop once the copy has caught up, rather than follow the cluster
    #[arg(long)]
    pub(in crate::cli) once: bool,
    /// First delete the registry's keys and etcd leases, such as those of an earlier import
    #[arg(long)]
    pub(in crate::cli) replace: bool,
    /// Verify etcd's certificate with the authorities in this PEM file
    #[arg(long, value_name = "FILE")]
    pub(in crate::cli) ca: Option<PathBuf>,
    /// Present the client certificate in this PEM file
    #[arg(long, value_name = "FILE")]
    pub(in crate::cli) certificate: Option<PathBuf>,
    /// The private key of --certificate, if it is in another file
    #[arg(long, value_name = "FILE", requires = "certificate")]
    pub(in crate::cli) key: Option<PathBuf>,
    /// Authenticate as this etcd user, with the password in `QUORATE_ETCD_PASSWORD`
    #[arg(long, value_name = "NAME")]
    pub(in crate::cli) user: Option<String>,
}
