//! The work that a [`Replica`](crate::Replica) gives its [`Store`](crate::Store), and the results.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_replication::History;

use crate::batch::Batch;
use crate::checkpoint::Checkpoint;
use crate::disk::Error;
use crate::message::{Message, Request, Response};
use crate::tree::Totals;

/// A restore point: a past state that the history has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Point {
    /// Its number, which increases with each.
    pub number: u64,
    /// When it was recorded, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The root of its checksums.
    pub root: u64,
}

/// What replaces a volume's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Source {
    /// The [view](crate::Store::open_view) with this ID.
    View(u64),
    /// The file [`File::Seed`](crate::File::Seed).
    Seed,
}

/// Work for [`Store::run`](crate::Store::run). The host runs a replica's jobs in order.
#[derive(Clone, Debug)]
pub struct Job(pub(crate) Work);

#[derive(Clone, Debug)]
pub(crate) enum Work {
    Checkpoint(Arc<Batch>, Box<Checkpoint>),
    /// Records a restore point of the checkpointed state, at this time, and opens a view of it.
    Snapshot(Snapshot, u64),
    /// Begins the replacement with this ID, at this time.
    Replace(u64, Origin, u64),
    /// Ends the transfer in progress. What it has received stays in the image for the next.
    Abandon,
    /// Returns the image to its state before the replacement.
    RollBack,
    Request(NodeId, u64, Request),
    Response(NodeId, u64, Response),
    Disconnected(NodeId),
}

/// Who wants a view of the current state.
#[derive(Clone, Debug)]
pub(crate) enum Snapshot {
    /// The host, under this view ID.
    Host(u64),
    /// A peer, for the transfer with this ID.
    Peer(NodeId, u64, History),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A transfer. The flag is set if the replica is outside the in-sync set, and catches up.
    Peer(NodeId, bool),
    /// Contents from this node, which this standby must be able to take too.
    Local(Source, Option<Spare>),
}

/// How much a standby's disk can take beside the volume's present contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Spare {
    pub(crate) node: NodeId,
    pub(crate) bytes: u64,
}

/// A result of a [`Job`], for [`Replica::on_done`](crate::Replica::on_done).
#[derive(Clone, Debug)]
pub struct Done(pub(crate) Report);

#[derive(Clone, Debug)]
pub(crate) enum Report {
    Checkpointed,
    Snapshot(u64, Point),
    /// The replacement with this ID has ended. After a transfer, the history is the source's.
    Replaced(u64, Result<(Totals, Option<History>), Error>),
    RolledBack(Totals),
    /// These blocks of the image may be damaged.
    Suspects(Vec<u32>),
    Send(NodeId, Message),
}
