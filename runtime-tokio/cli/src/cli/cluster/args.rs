//! Arguments of the commands that need a cluster.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::syntax::{Fence, duration, fence};

mod ranges;

pub(in crate::cli) use ranges::Import;
use ranges::{DeleteRange, Limits, Range, WatchRange};

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum ClusterCommand {
    /// Create a consensus cluster with this node as its only voter
    Init,
    /// Add a mesh member to the cluster; by default it becomes a voter once it has caught up
    Add {
        /// The node to add: an id, id prefix or name
        #[arg(value_name = "NODE-ID")]
        node: String,
        /// Add the node as a witness, which votes but stores no data
        #[arg(long, conflicts_with = "learner")]
        witness: bool,
        /// Add the node as a learner, which stores data but does not vote
        #[arg(long)]
        learner: bool,
        #[command(flatten)]
        limit: LongTimeout,
    },
    /// Remove a node from the cluster; it stays in the mesh
    Remove {
        /// The node's name, id, or at least the first eight digits of its id
        #[arg(value_name = "NODE-ID")]
        node: String,
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// Delete a single-node cluster with all its keys, leases and locks
    Dissolve {
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// Recover from permanent loss of quorum: continue with this node as the only voter
    ///
    /// The registry is preserved and fencing tokens keep increasing. Writes that the other voters
    /// acknowledged but this node never received are lost. Without `--without`, the command only
    /// describes what it would do.
    Recover {
        /// A voter that is permanently lost; repeat for every other voter
        #[arg(long, value_name = "NODE-ID")]
        without: Vec<String>,
    },
    /// Promote a learner to a voter
    Promote {
        /// The learner: an id, id prefix or name
        #[arg(value_name = "NODE-ID")]
        node: String,
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// Transfer the cluster's leadership to another voter
    ///
    /// Requests wait during the transfer, and locks and leases are unaffected. A leader that shuts down does this by itself.
    TransferLeader {
        /// The new leader: an id, id prefix or name; by default the most up-to-date voter
        #[arg(value_name = "NODE-ID")]
        node: Option<String>,
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// Finish a rolling upgrade: raise the cluster's feature level to that of this version
    ///
    /// Every voter, witness and learner must be running and support the new level; otherwise the command names those
    /// that do not, and changes nothing. Until then you can return to the previous version. Afterwards an older version
    /// refuses to start on a member's data directory, and a node that runs one cannot be added.
    Upgrade {
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// Show this node's view of the cluster; works without a quorum
    #[command(aliases = ["members", "list"])]
    Status,
}

/// The `--timeout` option of ordinary cluster requests.
#[derive(Args, Clone, Copy, Debug)]
pub(in crate::cli) struct RequestTimeout {
    /// Fail if the request has not completed within this time
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub(super) timeout: Duration,
}

/// The `--timeout` option of slow cluster requests, with a longer default.
#[derive(Args, Clone, Copy, Debug)]
pub(in crate::cli) struct LongTimeout {
    /// Fail if the request has not completed within this time
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    pub(super) timeout: Duration,
}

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

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct StepDown {
    /// The name of the election or lock
    pub(super) name: OsString,
    /// Hand over to a candidate that is waiting on this node: an id, id prefix or name
    #[arg(long, value_name = "NODE-ID")]
    pub(super) to: Option<String>,
    #[command(flatten)]
    pub(super) limit: LongTimeout,
}

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct WaitLeader {
    /// The name of the election or lock
    pub(super) name: OsString,
    /// Maximum time to wait
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub(super) timeout: Duration,
}

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum RegCommand {
    /// Print a key's value to stdout and its revision to stderr
    Get {
        /// The key to read
        key: OsString,
        #[command(flatten)]
        read: ReadArgs,
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// Set a key's value and print the new revision
    #[command(alias = "set")]
    Put {
        /// The key to set
        key: OsString,
        /// The value; `-` reads standard input
        #[arg(allow_negative_numbers = true)]
        value: OsString,
        /// Write only if the key was last modified at this revision; 0 means that the key must not
        /// exist
        #[arg(long, value_name = "N")]
        prev_revision: Option<u64>,
        #[command(flatten)]
        with: WriteOptions,
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// Compare and swap: set a key only if it has the expected value, and print the new revision
    Cas {
        /// The key to set
        key: OsString,
        /// The value that the key must currently have
        #[arg(allow_negative_numbers = true)]
        expected: OsString,
        /// The new value; `-` reads standard input
        #[arg(allow_negative_numbers = true)]
        value: OsString,
        #[command(flatten)]
        with: WriteOptions,
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// Delete a key and print the new revision
    #[command(aliases = ["rm", "del"])]
    Delete {
        /// The key to delete
        key: OsString,
        /// Delete only if the key was last modified at this revision
        #[arg(long, value_name = "N")]
        prev_revision: Option<u64>,
        /// Apply only if TOKEN is the current fencing token of the lock NAME
        #[arg(long, value_name = "NAME:TOKEN", value_parser = fence)]
        fence: Option<Fence>,
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// List keys with their revisions and values, in key order
    List {
        /// List only keys with this prefix
        prefix: Option<OsString>,
        /// Maximum number of keys
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
        /// Omit the values
        #[arg(long)]
        keys_only: bool,
        #[command(flatten)]
        read: ReadArgs,
        #[command(flatten)]
        deadline: RequestTimeout,
    },
    /// Print current values, then stream every change with its revision
    Watch {
        /// Watch keys with this prefix
        prefix: Option<OsString>,
        /// Watch a single key
        #[arg(long, conflicts_with = "prefix")]
        key: Option<OsString>,
        /// Watch the holder of this lock or election instead of keys
        #[arg(long, conflicts_with_all = ["prefix", "key"])]
        name: Option<OsString>,
        /// Print only changes, starting at this revision
        #[arg(long, value_name = "REVISION")]
        from: Option<u64>,
        /// Wait for one change, print only that, and exit
        #[arg(long)]
        once: bool,
    },
    /// Run an atomic transaction: one list of steps if all conditions hold, another if not
    #[command(after_help = super::syntax::TXN_HELP)]
    Txn {
        /// A condition (repeatable)
        #[arg(long = "if", value_name = "CONDITION")]
        compare: Vec<OsString>,
        /// A step to run if all conditions hold (repeatable)
        #[arg(long, value_name = "STEP")]
        then: Vec<OsString>,
        /// A step to run if any condition fails (repeatable)
        #[arg(long = "else", value_name = "STEP")]
        otherwise: Vec<OsString>,
        /// Apply only if TOKEN is the current fencing token of the lock NAME
        #[arg(long, value_name = "NAME:TOKEN", value_parser = fence)]
        fence: Option<Fence>,
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// List or count a range of keys at one revision, also a past one; needs feature level 3
    Range(Range),
    /// Delete a range of keys atomically; needs feature level 3
    DeleteRange(DeleteRange),
    /// Stream the changes of a range with the values that they replaced; needs feature level 3
    WatchRange(WatchRange),
    /// Discard the history before a revision; needs feature level 3
    Compact {
        /// The oldest revision to keep
        revision: u64,
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// Show or change the registry's quota and how much history it keeps; needs feature level 3
    Limits(Limits),
    /// Copy a running etcd cluster with its revisions and leases, and follow it until stopped
    ///
    /// On a node in no cluster this creates one, at the highest feature level. Stop it with Ctrl-C
    /// once the clients have stopped writing to etcd: it then copies their last changes.
    Import(Import),
    /// Manage leases; keys attached to a lease are deleted when it expires
    Lease {
        #[command(subcommand)]
        command: LeaseCommand,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum LeaseCommand {
    /// Create a lease and print its id
    Grant {
        /// The lease expires this long after its creation or last renewal
        #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
        ttl: Duration,
        /// Choose the lease's id, above 9223372036854775808; needs feature level 3
        #[arg(long, value_name = "ID")]
        id: Option<u64>,
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// Renew a lease once, for another TTL
    KeepAlive {
        /// The lease's id, as printed by `quorate reg lease grant`
        lease: u64,
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// Revoke a lease, deleting its keys and releasing its locks
    Revoke {
        /// The lease's id, as printed by `quorate reg lease grant`
        lease: u64,
        #[command(flatten)]
        limit: RequestTimeout,
    },
}

/// Options shared by `reg put` and `reg cas`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct WriteOptions {
    /// Attach the key to this lease, so that it is deleted when the lease ends
    #[arg(long, value_name = "LEASE")]
    pub(super) lease: Option<u64>,
    /// Apply only if TOKEN is the current fencing token of the lock NAME
    #[arg(long, value_name = "NAME:TOKEN", value_parser = fence)]
    pub(super) fence: Option<Fence>,
}

/// Options that select the consistency of a read. The default is linearizable.
#[derive(Args, Clone, Copy, Debug)]
pub(in crate::cli) struct ReadArgs {
    /// Read this node's replica, which may be stale; works without a quorum
    #[arg(long)]
    pub(super) local: bool,
    /// Read under the leader's lease. Faster, and linearizable as long as clock rates differ by at
    /// most 5%, which a paused virtual machine can violate
    #[arg(long, conflicts_with = "local")]
    pub(super) by_lease: bool,
}
