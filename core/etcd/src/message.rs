//! The backend's configuration, commands, events and status.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use quorate_cluster::client;
use quorate_cluster::cluster::ClusterId;
use quorate_machine::NodeId;

use crate::api::{Call, Failure, Response};

/// The settings of a [`Backend`](crate::Backend).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The number of etcd members that the host can connect to.
    pub members: usize,
    /// The highest revision that this node saw before it restarted. An etcd cluster below it has
    /// lost data, and would repeat fencing tokens.
    pub known_revision: u64,
}

/// A command from the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// A client's request or watch.
    Client(client::Call),
    /// Acknowledges updates that a watcher has consumed.
    Taken {
        /// The watch id.
        watch: u64,
        /// The number of updates.
        count: usize,
    },
    /// A response to the [`Event::Call`] with this id.
    Response(u64, Result<Response, Failure>),
}

/// A request to the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A response for a client.
    Client(client::Response),
    /// Later calls go over a new connection to the member with this index. Earlier ones continue.
    Connect(usize),
    /// Makes a call with this id. The host never repeats it.
    Call(u64, Call),
    /// The call with this id is no longer needed.
    Cancel(u64),
    /// The cluster's id or etcd's availability has changed.
    Changed {
        /// The id, once it is known.
        cluster: Option<ClusterId>,
        /// Whether etcd answers.
        is_available: bool,
    },
}

/// Why etcd cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Problem {
    /// No member has answered yet.
    Connecting,
    /// A member did not answer in time.
    Timeout,
    /// A call failed with this message.
    Failed(String),
    /// A member belongs to another etcd cluster than those that answered before.
    OtherCluster,
    /// etcd's revision is below one that it had before.
    RolledBack {
        /// The highest revision that this node has seen.
        known: u64,
        /// etcd's revision now.
        found: u64,
    },
    /// The keys under the prefix have a format that this version cannot read.
    UnknownFormat,
    /// The keys under the prefix exceed the size limit of a registry.
    TooLarge,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Problem::Connecting => f.write_str("no member has answered yet"),
            Problem::Timeout => f.write_str("no answer in time: does etcd have a leader?"),
            Problem::Failed(message) => f.write_str(message),
            Problem::OtherCluster => f.write_str(
                "a member belongs to another etcd cluster: correct the setting `registry`, and restart this node",
            ),
            Problem::RolledBack { known, found } => write!(
                f,
                "its revision went back from {known} to {found}, so fencing tokens could repeat: \
                 restore its snapshot with `--bump-revision` and `--mark-compacted`. If it is a new \
                 cluster, stop this node and delete `etcd-revision` in its data directory"
            ),
            Problem::UnknownFormat => f.write_str(
                "the prefix has keys of a later version or of another program: upgrade this node, or choose another prefix",
            ),
            Problem::TooLarge => f.write_str("the prefix has more than 512 MiB of keys: choose another prefix"),
        }
    }
}

/// The backend's status. The counts are from the local copy.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The cluster's id, once it is known.
    pub cluster: Option<ClusterId>,
    /// The index of the etcd member in use.
    pub member: usize,
    /// Why etcd cannot be used, if it cannot.
    pub problem: Option<Problem>,
    /// The revision of the local copy.
    pub revision: u64,
    /// The oldest revision from which a watch can begin.
    pub oldest_revision: u64,
    /// The nodes that have used the registry, and were not removed.
    pub nodes: Vec<NodeId>,
    /// The number of keys.
    pub keys: usize,
    /// The size of everything under the prefix, in bytes.
    pub bytes: u64,
    /// The number of leases.
    pub leases: usize,
    /// The number of locks that have a holder.
    pub locks: usize,
    /// The number of watches on this node.
    pub watches: usize,
    /// The number of unanswered requests.
    pub pending: usize,
    /// The numbers of requests received, repeated, and answered as unavailable or unknown.
    pub counters: quorate_cluster::cluster::Counters,
    /// The number of connections that this node has given up.
    pub reconnects: u64,
}
