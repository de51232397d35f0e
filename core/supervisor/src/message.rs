//! The supervisor's commands and events.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use quorate_apps::definition::Definition;
use quorate_apps::lifecycle::agent;
use quorate_apps::record::FileOwner;
use quorate_apps::values::Name;
use quorate_apps::zone::proof::Positions;
use quorate_apps::zone::standby::Files;
use quorate_apps::zone::{Followed, Gate, ZoneId};
use quorate_cluster::client::{Call, Response};
use quorate_cluster::cluster::ClusterId;
use quorate_machine::{NodeId, Time};
use quorate_replication::local::{Operation, Status};
use quorate_replication::{Position, Registered};

use crate::protocol::{Ownership, Trailer, ZoneRequest, ZoneResponse};

/// A command from the host to the supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// The cluster's response to an [`Event::Call`].
    Response(Response),
    /// The cluster of which this node is a member. Repeated whenever its leader or health changes.
    Membership(Option<ClusterId>),
    /// The addresses of this node and its peers, which other zones use as endpoints.
    Addresses(BTreeMap<NodeId, String>),
    /// What a program did, or the result of an [`Event::Agent`].
    Agent(agent::Command),
    /// The result of an [`Event::Task`]. A replica's new status must be reported first.
    Done {
        /// The task's ticket.
        ticket: u64,
        /// Its output, or the reason why it failed.
        result: Result<Output, String>,
    },
    /// The status of a replica that was opened by [`Event::Open`] has changed.
    Replica {
        /// The application.
        app: Name,
        /// The database.
        database: Name,
        /// The status, or `None` while the replica is being opened or has failed.
        status: Option<Status>,
    },
    /// Sets or deletes a registry key that exists while this node is up.
    Publish(String, Option<Vec<u8>>),
    /// Requests an [`Event::Published`] once the registry has the current values of these keys, or
    /// after a short timeout.
    AwaitPublished {
        /// An id chosen by the host.
        id: u64,
        /// The keys.
        keys: Vec<String>,
    },
    /// A request from a node of another zone, which is answered by an [`Event::Reply`].
    Request {
        /// An id chosen by the host.
        id: u64,
        /// The requesting node.
        from: NodeId,
        /// The request.
        request: Box<ZoneRequest>,
    },
    /// Starts a graceful shutdown, which ends with [`Event::Stopped`].
    Stop,
    /// Like `Stop`, but without waiting for the programs or their data, on this node or another.
    ForceStop,
    /// The number of the cluster's members, whether or not they are up. Repeated after each [`Event::Open`].
    ClusterSize(usize),
}

/// A request from the supervisor to its host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A call to the cluster.
    Call(Call),
    /// A request about a program: `Do`, `Undo`, `Cancel`, `Halt`, `Report`, or a ring's `Tell` or `Prepare`.
    Agent(agent::Event),
    /// The time until which an application's program may run, and its virtual IPs stay assigned,
    /// without another such event. `None` once the node no longer holds the lock.
    Deadline(Name, Option<Time>),
    /// The end of an application's lease from its zone witness, or `None` if it needs none.
    ZoneLease(Name, Option<Time>),
    /// Opens this node's replicas of the databases in a definition.
    Open(Arc<Definition>),
    /// Closes an application's replicas. No program is using them.
    Close {
        /// The application.
        app: Name,
        /// Whether the application was stopped or removed, so that no other node takes over.
        stopped: bool,
    },
    /// Sets the context of an open replica: application, database, context.
    Context(Name, Name, ReplicaContext),
    /// Passes the registry's in-sync set to an open replica, now and whenever it is reopened.
    Register(Name, Name, Registered),
    /// Starts a task, which ends with a [`Command::Done`] unless it is cancelled.
    Task {
        /// The ticket to return with the result.
        ticket: u64,
        /// The application.
        app: Name,
        /// The task.
        task: Task,
    },
    /// Cancels the task with this ticket, if it is still running.
    Cancel(u64),
    /// Saves the report about an application's standby replicas for [`Task::OpenStandby`]. It need
    /// not be durable.
    SaveStandby(Name, Followed),
    /// Gives an application's standby replicas the owners that they have in the primary zone.
    Chown(Name, Ownership),
    /// Closes an application's standby replicas, which remain marked as such.
    CloseStandby(Name),
    /// Answers the [`Command::Request`] with this id.
    Reply(u64, ZoneReply),
    /// Answers the [`Command::AwaitPublished`] with this id.
    Published(u64),
    /// Something to log about an application.
    Notice(Name, Notice),
    /// The graceful shutdown is complete.
    Stopped,
    /// Names the definition with which the open volumes are next mounted.
    UseVolumes(Arc<Definition>),
}

/// What a replica needs to know about the other replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReplicaContext {
    /// The other nodes that have or should have a replica. Only they may connect.
    pub peers: BTreeSet<NodeId>,
    /// Owner and mode of the database on the primary, if that is another node.
    pub ownership: Vec<FileOwner>,
}

/// Work for the host that has a result. The tasks on an application's standby replicas never
/// overlap.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Task {
    /// Performs an operation on an open replica.
    Database(Name, Operation),
    /// Reads the positions of the open replicas: [`Output::Positions`].
    Positions,
    /// Sends a request to another zone: [`Output::Response`]. Fails after
    /// [`REQUEST_TIMEOUT_MS`](crate::protocol::REQUEST_TIMEOUT_MS).
    Send(Gate, Box<ZoneRequest>),
    /// Durably marks the database files as standby replicas, discards the logs of this zone's own
    /// replicas, and opens the files: [`Output::Standby`].
    OpenStandby(Arc<Definition>),
    /// Fails if another process has changed a standby replica: [`Output::Files`].
    InspectStandby,
    /// As `InspectStandby`, but compares every page with its checksum.
    VerifyStandby,
    /// Sends a request for a database's pages, and stores those that differ from the standby
    /// replica: [`Output::Fetched`].
    Fetch(Gate, Box<ZoneRequest>),
    /// Applies fetched pages to a standby replica: [`Output::Files`].
    Apply {
        /// The database.
        database: Name,
        /// The position that the pages lead to.
        to: Position,
        /// Whether to quarantine the file first if it was last written in this zone.
        is_lost: bool,
    },
    /// Turns the standby replicas into this zone's own database files.
    ReleaseStandby(Arc<Definition>),
    /// Waits for a write to the disks of this database's replica: [`Output::Full`],
    /// [`Output::Isolated`] or [`Output::Done`]. It must not time out.
    Probe(Name),
    /// Has a node fetch a version's artifact or image, and check that it could start it: [`Output::Done`],
    /// or [`Output::Unreachable`].
    Stage(NodeId, Arc<Definition>),
}

/// The output of a [`Task`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// The task has no output.
    Done,
    /// The positions, or `None` unless every replica is open, trusted and not empty.
    Positions(Option<Positions>),
    /// Another zone's response, with its trailer unless that zone runs an earlier version.
    Response(Box<ZoneResponse>, Option<Trailer>),
    /// The last saved report, and the opened files.
    Standby(Option<Followed>, Files),
    /// The standby replicas, and the path of the file that the task quarantined, if any.
    Files(Files, Option<String>),
    /// The position that the fetched pages lead to.
    Fetched(Position),
    /// The replica [is isolated](quorate_replication::Replication::is_isolated).
    Isolated,
    /// The disk of the replica's database is full.
    Full,
    /// The other node has not answered, for this reason.
    Unreachable(String),
}

/// The answer to another zone's request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ZoneReply {
    /// Sends this response, followed by the trailer if there is one.
    Send(Box<ZoneResponse>, Option<Trailer>),
    /// Sends [`ZoneResponse::Pages`], and then the pages of this application's open database.
    Pages(Name, Name),
    /// Connects to this host and port, sends [`ZoneResponse::Connected`], and relays the stream.
    Tunnel(String, u16),
}

/// Something that happened to an application.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Notice {
    /// This node tried to write an in-sync set.
    InSyncSet {
        /// The number of members.
        members: usize,
        /// Whether the write succeeded.
        is_written: bool,
    },
    /// This node replaced an in-sync set that was left over from a removed application.
    StartedOver,
    /// The standby replicas have become this zone's own databases.
    Released,
    /// This zone became the primary in this epoch by a switchover.
    SwitchedOver(u64),
    /// This zone became the primary in this epoch by the witness's election.
    FailedOver(u64),
    /// This zone, as the witness, elected another zone.
    Elected(ZoneId),
    /// The program is stopped because the lease from its zone witness is ending.
    ZoneLeaseEnding,
    /// An operation on local files or a placement write failed, and will be retried.
    Failed(String),
    /// The new version has passed its trial.
    UpdatePassed,
    /// The new version was rolled back for this reason.
    RolledBack(String),
}

impl Notice {
    /// Returns whether an operator should see the notice as a warning.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        matches!(
            self,
            Notice::FailedOver(_)
                | Notice::Elected(_)
                | Notice::ZoneLeaseEnding
                | Notice::Failed(_)
                | Notice::RolledBack(_)
        )
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Notice::InSyncSet { members, is_written } => {
                write!(f, "writing the in-sync set: members={members} ok={is_written}")
            }
            Notice::StartedOver => {
                f.write_str("the application starts over with the database on this node")
            }
            Notice::Released => {
                f.write_str("the standby replicas are now this zone's own databases")
            }
            Notice::SwitchedOver(epoch) => write!(
                f,
                "switchover complete: this zone is now the application's primary, in epoch {epoch}"
            ),
            Notice::FailedOver(epoch) => write!(
                f,
                "failover complete: this zone was elected as the application's primary, in epoch {epoch}"
            ),
            Notice::Elected(zone) => write!(
                f,
                "the primary zone is unresponsive: this witness has elected another zone, {zone}"
            ),
            Notice::ZoneLeaseEnding => f.write_str(
                "neither the zone witness nor the other zones have renewed the application's \
                 lease: stopping it on this node",
            ),
            Notice::UpdatePassed => f.write_str("the update has passed its trial"),
            Notice::RolledBack(why) => write!(f, "the update was rolled back: {why}"),
            Notice::Failed(why) => f.write_str(why),
        }
    }
}
