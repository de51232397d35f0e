//! The arguments of `quorate leader`, `quorate lock` and `quorate reg import`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cli::input::duration;

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Leader {
    /// The name of the election
    pub(super) name: OsString,
    /// Candidates with a higher priority are elected first, but never preempt the current leader
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(super) priority: u8,
    /// A value published with the leadership, such as the leader's address
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub(super) value: OsString,
    /// Lease TTL: how long after this process's last renewal another candidate can take over
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub(super) ttl: Duration,
    /// Time for the command to exit after SIGTERM; shortened if the lease expires sooner
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub(super) grace: Duration,
    /// The command to run while leader (all remaining arguments). It receives QUORATE_NAME,
    /// QUORATE_TOKEN (the fencing token) and QUORATE_LEASE in its environment
    #[arg(long, value_name = "COMMAND", num_args = 1.., allow_hyphen_values = true)]
    pub(super) run: Vec<OsString>,
}

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Lock {
    /// The name of the lock
    pub(super) name: OsString,
    /// Lease TTL: how long after this process's last renewal another process can take the lock
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub(super) ttl: Duration,
    /// Maximum time to wait for the lock
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    pub(super) wait: Duration,
    /// Time for the command to exit after SIGTERM; shortened if the lease expires sooner
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub(super) grace: Duration,
    /// The command to run while holding the lock. It receives QUORATE_NAME, QUORATE_TOKEN (the
    /// fencing token) and QUORATE_LEASE in its environment
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(super) run: Vec<OsString>,
}

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum RegCommand {
    /// Copy a running etcd cluster with its revisions and leases, and follow it until stopped
    ///
    /// On a node in no cluster this creates one. Stop it with Ctrl-C
    /// once the clients have stopped writing to etcd: it then copies their last changes.
    #[command(display_order = 100)]
    Import(Import),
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
