//! The commands that need a cluster: their arguments, their requests and the text of their answers.

use std::ffi::OsString;
use std::io::{self, Write};
use std::time::Duration;

use clap::{Args, Subcommand};

use super::calls::millis;
use super::syntax::{Fence, duration, fence};
use super::{print, syntax};
use crate::cli::input::{blob, value_or_stdin};
use crate::cli::output::{Output, OutputKind, Show};
use crate::cli::text::{KEY_COLUMN, line, short};
use quorate_control::protocol::cluster::{
    Answer, ClusterRequest, GivenDoc, MemberRoleDoc, ReadDoc, TargetDoc, TxnDoc,
};
use quorate_control::protocol::{Failure, Request};
use quorate_core::registry::kv::MAX_VALUE_BYTES;
use quorate_units::format_millis_exact;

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
    #[command(after_help = syntax::TXN_HELP)]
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
    /// List or count a range of keys at one revision, also a past one
    Range(Range),
    /// Delete a range of keys atomically
    DeleteRange(DeleteRange),
    /// Stream the changes of a range with the values that they replaced
    WatchRange(WatchRange),
    /// Discard the history before a revision
    Compact {
        /// The oldest revision to keep
        revision: u64,
        #[command(flatten)]
        limit: RequestTimeout,
    },
    /// Show or change the registry's quota and how much history it keeps
    Limits(Limits),
    /// Copy a running etcd cluster with its revisions and leases, and follow it until stopped
    ///
    /// On a node in no cluster this creates one. Stop it with Ctrl-C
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
        /// Choose the lease's id, above 9223372036854775808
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

/// Timeout, in milliseconds, for requests that the node can answer without contacting others.
const LOCAL_TIMEOUT_MS: u64 = 5_000;

/// Converts a `quorate cluster` command into its control request.
pub(in crate::cli) fn cluster_request(command: ClusterCommand) -> Request {
    match command {
        ClusterCommand::Init => with_timeout_ms(LOCAL_TIMEOUT_MS, ClusterRequest::Init),
        ClusterCommand::Add { node, witness, learner, limit } => {
            let seat = match (witness, learner) {
                (true, _) => MemberRoleDoc::Witness,
                (_, true) => MemberRoleDoc::Learner,
                _ => MemberRoleDoc::Voter,
            };
            with_timeout_ms(millis(limit.timeout), ClusterRequest::Add { node, seat })
        }
        ClusterCommand::Remove { node, limit } => within(limit, ClusterRequest::Remove { node }),
        ClusterCommand::Dissolve { limit } => within(limit, ClusterRequest::Dissolve),
        ClusterCommand::Recover { without } => {
            with_timeout_ms(LOCAL_TIMEOUT_MS, ClusterRequest::Recover { without })
        }
        ClusterCommand::Promote { node, limit } => within(limit, ClusterRequest::Promote { node }),
        ClusterCommand::TransferLeader { node, limit } => {
            within(limit, ClusterRequest::TransferLeader { to: node })
        }
        ClusterCommand::Status => with_timeout_ms(LOCAL_TIMEOUT_MS, ClusterRequest::Status),
    }
}

/// Converts a `quorate reg` command into its control request.
pub(in crate::cli) fn reg_request(command: RegCommand) -> Result<Request, Failure> {
    Ok(match command {
        RegCommand::Get { key, read: consistency, limit } => {
            within(limit, ClusterRequest::Get { key: blob(key), read: read(consistency) })
        }
        RegCommand::Put { key, value, prev_revision, with, limit } => {
            let given = GivenDoc { previous: prev_revision, fence: with.fence.map(Into::into) };
            let (key, value) = (blob(key), value_or_stdin(value, MAX_VALUE_BYTES)?);
            within(limit, ClusterRequest::Put { key, value, lease: with.lease, given })
        }
        RegCommand::Cas { key, expected, value, with, limit } => {
            let (key, expected, value) =
                (blob(key), blob(expected), value_or_stdin(value, MAX_VALUE_BYTES)?);
            let fence = with.fence.map(Into::into);
            within(limit, ClusterRequest::Cas { key, expected, value, lease: with.lease, fence })
        }
        RegCommand::Delete { key, prev_revision, fence, limit } => {
            let given = GivenDoc { previous: prev_revision, fence: fence.map(Into::into) };
            within(limit, ClusterRequest::Delete { key: blob(key), given })
        }
        RegCommand::List { prefix, limit, keys_only, read: consistency, deadline } => {
            let prefix = prefix.map_or_default(blob);
            within(
                deadline,
                ClusterRequest::List { prefix, limit, keys_only, read: read(consistency) },
            )
        }
        RegCommand::Watch { prefix, key, name, from, once: _ } => {
            let target = match (key, name) {
                (Some(key), _) => TargetDoc::Key(blob(key)),
                (None, Some(name)) => TargetDoc::Name(blob(name)),
                (None, None) => TargetDoc::Prefix(prefix.map_or_default(blob)),
            };
            with_timeout_ms(LOCAL_TIMEOUT_MS, ClusterRequest::Watch { target, from })
        }
        RegCommand::Txn { compare, then, otherwise, fence, limit } => {
            let steps = |steps: Vec<OsString>| {
                steps.into_iter().map(syntax::step).collect::<Result<_, _>>()
            };
            let txn = TxnDoc {
                compare: compare.into_iter().map(syntax::condition).collect::<Result<_, _>>()?,
                then: steps(then)?,
                otherwise: steps(otherwise)?,
                fence: fence.map(Into::into),
            };
            within(limit, ClusterRequest::Txn(txn))
        }
        RegCommand::Range(range) => {
            let (limit, read) = (range.deadline, read(range.read));
            within(limit, ClusterRequest::Range { select: range.into(), read })
        }
        RegCommand::DeleteRange(delete) => within(delete.limit, delete.into()),
        RegCommand::WatchRange(watch) => with_timeout_ms(LOCAL_TIMEOUT_MS, watch.into()),
        RegCommand::Compact { revision, limit } => {
            within(limit, ClusterRequest::Compact { revision })
        }
        RegCommand::Limits(limits) => within(limits.limit, limits.into()),
        RegCommand::Import(_) => unreachable!("an import is not a single request"),
        RegCommand::Lease { command } => lease_request(command),
    })
}

fn lease_request(command: LeaseCommand) -> Request {
    match command {
        LeaseCommand::Grant { ttl, id: None, limit } => {
            within(limit, ClusterRequest::Grant { ttl_ms: millis(ttl) })
        }
        LeaseCommand::Grant { ttl, id: Some(lease), limit } => {
            within(limit, ClusterRequest::GrantId { lease, ttl_ms: millis(ttl) })
        }
        LeaseCommand::KeepAlive { lease, limit } => {
            within(limit, ClusterRequest::KeepAlive { lease })
        }
        LeaseCommand::Revoke { lease, limit } => within(limit, ClusterRequest::Revoke { lease }),
    }
}

/// Builds the control request for `quorate stepdown`.
pub(in crate::cli) fn step_down_request(StepDown { name, to, limit }: StepDown) -> Request {
    with_timeout_ms(millis(limit.timeout), ClusterRequest::StepDown { name: blob(name), to })
}

/// Builds the control request for `quorate wait-leader`.
pub(in crate::cli) fn wait_leader_request(WaitLeader { name, timeout }: WaitLeader) -> Request {
    with_timeout_ms(millis(timeout), ClusterRequest::WaitLeader { name: blob(name) })
}

fn with_timeout_ms(timeout_ms: u64, request: ClusterRequest) -> Request {
    Request::Cluster { timeout_ms, ask: Box::new(request) }
}

fn within(limit: RequestTimeout, request: ClusterRequest) -> Request {
    with_timeout_ms(millis(limit.timeout), request)
}

fn read(ReadArgs { local, by_lease }: ReadArgs) -> ReadDoc {
    match (local, by_lease) {
        (true, _) => ReadDoc::Local,
        (_, true) => ReadDoc::ByLease,
        _ => ReadDoc::Linearizable,
    }
}

impl Show for Answer {
    #[allow(clippy::too_many_lines, reason = "one short match arm for each of many requests")]
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            Answer::Item(item) if out.shows() == OutputKind::Value => {
                out.value(&item.value.0)?;
                out.print_note(&print::key_metadata(item))
            }
            Answer::Made { cluster } => writeln!(
                out,
                "created the cluster {cluster}, with this node as its only voter\nAdd two more \
                 voters to tolerate the failure of any one: quorate cluster add NODE-ID"
            ),
            Answer::Seated { node, seat } => {
                let seat = match seat {
                    MemberRoleDoc::Voter => "is a voter",
                    MemberRoleDoc::Witness => "is a witness",
                    MemberRoleDoc::Learner => "is a learner",
                };
                writeln!(out, "{} {seat}", short(node))
            }
            Answer::Unseated { node } => {
                writeln!(out, "{} was removed from the cluster", short(node))
            }
            Answer::Dissolved => {
                writeln!(
                    out,
                    "dissolved the cluster; this node can now create a cluster or be added to one"
                )
            }
            Answer::Transferred { leader, previous_leader } if leader == previous_leader => {
                writeln!(out, "{} is already the leader", short(leader))
            }
            Answer::Transferred { leader, previous_leader } => {
                let (from, to) = (short(previous_leader), short(leader));
                writeln!(out, "transferred the leadership from {from} to {to}")
            }
            Answer::Recovered { cluster, revision } => writeln!(
                out,
                "recovered: this node is the only voter of the new cluster {cluster}, from \
                 revision {revision}\nRegistry writes and database commits that it had not received \
                 are lost\nNodes that return leave the old cluster; then add them: \
                 quorate cluster add NODE-ID\nAdd an etcd member with an empty disk by `etcdctl member add`"
            ),
            Answer::Standing(status) => match &status.external {
                Some(external) => print::table(out, &print::external_rows(status, external)),
                None => print::print_status(out, status),
            },
            Answer::Item(item) => print::row(out, item),
            Answer::Written { revision, .. }
            | Answer::Deleted { revision }
            | Answer::Done { revision } => writeln!(out, "revision {revision}"),
            Answer::Txn { revision, held: verdict, outcomes } => {
                let verdict = if *verdict { "succeeded" } else { "conditions failed" };
                writeln!(out, "{verdict}, revision {revision}")?;
                outcomes.iter().try_for_each(|of| print::outcome(out, of, 1))
            }
            Answer::Change(change) => print::changed(out, change),
            Answer::Granted { lease, .. } if !out.is_terminal() => writeln!(out, "{lease}"),
            Answer::Granted { lease, ttl_ms } => {
                writeln!(out, "lease {lease}, TTL {}", format_millis_exact(*ttl_ms))
            }
            Answer::Renewed { ttl_ms, .. } => {
                writeln!(out, "renewed for {}", format_millis_exact(*ttl_ms))
            }
            Answer::Held { token } => writeln!(out, "acquired, token {token}"),
            Answer::Queued { before, token, .. } => {
                writeln!(
                    out,
                    "queued behind {before} other candidates; the holder's token is {token}"
                )
            }
            Answer::SteppedDown { token, next } => {
                let next = match next {
                    Some(next) => {
                        format!("{} holds it now, token {}", short(&next.node), next.token)
                    }
                    None => "there is no holder now".to_owned(),
                };
                writeln!(out, "the holder with token {token} stepped down; {next}")
            }
            Answer::Name { holder, waiting, .. } => {
                writeln!(out, "{}; {waiting} waiting", print::held_by(holder.as_ref()))
            }
            Answer::Range { revision, count, more } => {
                let more = if *more && out.shown() > 1 { "; the limit cut some off" } else { "" };
                writeln!(out, "{} at revision {revision}{more}", print::keys(*count))
            }
            Answer::DeletedRange { revision, count } => {
                writeln!(out, "deleted {}, revision {revision}", print::keys(*count))
            }
            Answer::RangeChange { revision, key, item, previous } => {
                let value = item.as_ref().map_or_default(|it| line(&it.value));
                let previous =
                    previous.as_ref().map_or_default(|it| format!("  (was {})", line(&it.value)));
                let mark = if item.is_some() { '*' } else { '-' };
                writeln!(out, "{mark} {revision:>8}  {:<KEY_COLUMN$} {value}{previous}", line(key))
            }
            Answer::Progress { revision } => {
                writeln!(out, "-- complete up to revision {revision} --")
            }
            Answer::Limits(usage) => print::table(out, &print::usage_rows(usage)),
            Answer::Leader(holder) => {
                let value = match holder.value.0.is_empty() {
                    true => String::new(),
                    false => format!(", value {}", line(&holder.value)),
                };
                writeln!(out, "{} leads, token {}{value}", short(&holder.node), holder.token)
            }
        }
    }
}
