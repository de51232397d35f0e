//! The messages, records, commands and events of a whole node.

use quorate_core::apps::values::Name;
use quorate_core::apps::zone::{Claim, Followed};
use quorate_core::cluster::{self, Request};
use quorate_core::machine::Time;
use quorate_core::registry::Change;
use quorate_core::supervisor::protocol::ZoneRequest;
use quorate_core::supervisor::zones::promotion::Outcome;
use quorate_core::supervisor::{Notice, ZoneReply};

use crate::node::disk::pages::Pages;
use crate::node::disk::{DiskRecord, FileFault};
use crate::node::replica::DatabaseMessage;
use crate::server;

/// Databases are identified by their index.
#[derive(Clone, Debug, Hash)]
pub(crate) enum NodeMessage {
    Cluster(cluster::Message),
    Database(usize, DatabaseMessage),
    Request(u64, Box<ZoneRequest>),
    /// `None` if the connection was refused.
    Reply(u64, Option<ZoneReply>),
    Stores(Box<server::Packet>),
}

#[derive(Clone, Debug, Hash)]
pub(crate) enum NodeRecord {
    Cluster(cluster::Record),
    Database(usize, DiskRecord),
    Standby(Option<Box<Followed>>),
    Stores(Box<server::Record>),
}

#[derive(Clone, Debug, Hash)]
pub(crate) enum NodeCommand {
    /// Emits [`NodeEvent::Visited`].
    Visit,
    Init,
    /// An operator's request to the cluster, whose answer is ignored.
    Ask(Request),
    /// Starts a promotion, and abandons any earlier one on this node.
    Promote {
        id: u64,
        is_confirmed: bool,
        lossless: bool,
    },
    /// Abandons the promotion, as Ctrl-C does.
    Interrupt,
    /// Restores a database while the application is not running, unless a restore is in progress.
    Restore(usize, Pages),
    /// Makes the singleton's process `pid` commit a row, if it is still running.
    Write {
        pid: u64,
        database: usize,
        row: u32,
    },
    /// Makes the process exit, if it is still running.
    Crash(u64),
    Damage(usize, FileFault),
    /// Stops the disk under the databases for this many milliseconds.
    HangDisk(u64),
    /// Halts the node in the middle of a later write to a database.
    FailPower,
    /// Cuts the node off from other zones for this many milliseconds, once it completes a handover.
    CutAtHandover(u64),
    Shutdown,
    Stores(Box<server::Request>),
    /// Restores a database at the program's next start, if that is under this fencing token.
    PrepareRestore(usize, Pages, u64),
    /// From now on, the disk takes seconds for each probe.
    SlowDisk,
}

#[derive(Clone, Debug, Hash)]
pub(crate) enum NodeEvent {
    Visited,
    /// The singleton's program has started, with this process id.
    Started(u64),
    Committed {
        pid: u64,
        row: u32,
        ok: bool,
    },
    /// The report that the node publishes about its standby replicas.
    Followed(Box<Followed>),
    Promotion(u64, Outcome),
    Notice(Notice),
    /// A process has exited, for this reason.
    Exited(Name, &'static str),
    /// The singleton's program is stopping, and leaves these rows in its final save and its files.
    Saving(Vec<u32>),
    ShutDown,
    LostPower,
    /// A restore has replaced this database's file.
    Installed(usize, Pages),
    /// The reason why a replica has failed.
    ReplicaFailed(usize, String),
    ReplicaDamaged,
    ReplicaRefused,
    /// For traces: the registry's changes as the supervisor learns of them.
    Changed(Vec<Change>),
    Stores(Box<server::Event>),
    /// The node has told the witness that it has every commit of this claim up to this time.
    Campaigned(Claim, Time),
    /// A prepared restore is about to replace this database's file.
    Restoring(usize, Pages),
}
