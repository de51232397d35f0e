//! The commands, events and messages of a simulated database.

use std::collections::BTreeSet;

use quorate_core::apps::zone::standby::LocalFile;
use quorate_core::machine::NodeId;
use quorate_core::replication::local::{
    FileStatus, Operation, ReplicaEvent, ReportFlags, Status, Step,
};
use quorate_core::replication::{History, Message, Position, Registered};

use crate::node::disk::FileFault;
use crate::node::disk::pages::{Page, Pages, Sums};

/// A request to a simulated database. Tickets of pending `Perform` commands must be distinct.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum DatabaseCommand {
    /// Keeps the replica open, and reopens it after a failure.
    Open {
        copies: usize,
    },
    /// Closes the replica cleanly. `stopped` is set if the application was stopped or removed.
    Close {
        stopped: bool,
    },
    /// The nodes on which the application is placed. Members of the in-sync set are peers anyway.
    Peers(BTreeSet<NodeId>),
    /// The registry's entry. The newest one is passed on again after each reopening.
    Register(Registered),
    /// Answered by `Done`.
    Perform {
        ticket: u64,
        operation: Operation,
    },
    /// Abandons a `Perform` or a `FetchStandby`.
    Cancel {
        ticket: u64,
    },
    /// Asks for the position of a trusted replica. Answered by `Position`.
    Position {
        ticket: u64,
    },
    /// Answered by `Done` or `Isolated`, once the disk has completed its writes.
    Probe {
        ticket: u64,
    },
    /// The program commits a row, after its earlier commits. Answered by `Committed`. After a
    /// failed commit, all fail until `ProgramExited`.
    Write {
        ticket: u64,
        row: u32,
    },
    /// The program has closed the file. Its pending commits fail.
    ProgramExited,
    /// Waits until the replica is closed, discards its directory, and opens the file as a standby
    /// replica. Answered by `Standby`.
    OpenStandby {
        ticket: u64,
    },
    /// Answered by `Standby`.
    InspectStandby {
        ticket: u64,
        reads_pages: bool,
    },
    /// Answered by `Standby`, without accessing the file.
    DescribeStandby {
        ticket: u64,
    },
    /// Fetches and stores the pages that differ from another node's. Answered by `Fetched`.
    FetchStandby {
        ticket: u64,
        from: NodeId,
    },
    /// Applies fetched pages. First quarantines the file if it is this zone's own and `is_lost`.
    /// Answered by `Standby`. An error closes the standby replica.
    ApplyStandby {
        ticket: u64,
        to: Position,
        is_lost: bool,
    },
    CloseStandby,
    /// Completes a partly applied change, and removes the standby marker. Answered by `Done`.
    ReleaseStandby {
        ticket: u64,
    },
    /// Closes the replica, and replaces its file under this fencing token. Answered by `Installed`.
    /// The replica stays closed until `Resume`.
    Install(Pages, u64),
    Resume,
    Fault(FileFault),
    /// Makes the power fail in the middle of one of the next sequences of writes.
    FailPower,
    /// Replaces the file at the program's next start, if that is under this fencing token.
    PrepareRestore(Pages, u64),
}

/// An event from a simulated database. Everything that it reveals is already durable, so a parent
/// may act on it at once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum DatabaseEvent {
    Status(Option<Status>),
    /// The replica's report, or `None` once it is closed.
    Report(Option<ReportFlags>),
    Done {
        ticket: u64,
        result: Result<(), String>,
    },
    Position {
        ticket: u64,
        position: Option<Position>,
    },
    Isolated {
        ticket: u64,
    },
    Committed {
        ticket: u64,
        ok: bool,
    },
    Standby {
        ticket: u64,
        result: Result<LocalFile, String>,
    },
    Fetched {
        ticket: u64,
        result: Result<Position, String>,
    },
    Installed,
    /// The replica has failed, and will be reopened. For traces and coverage.
    Failed(String),
    /// The replica has reported damage, or has lost its log.
    Damaged,
    /// The replica does not open, because its file was damaged after a restore or a migration.
    Refused,
    /// A probe could not write.
    Full {
        ticket: u64,
    },
    /// A prepared restore is about to replace the file.
    Restoring(Pages),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum DatabaseMessage {
    /// Connects two open replicas. A session lasts for one opening of the sender.
    Hello {
        session: u64,
        wants_reply: bool,
    },
    Goodbye,
    Copy {
        session: u64,
        message: Message,
    },
    PageRequest {
        transfer: u64,
        sums: Sums,
        is_standby: bool,
    },
    /// The sender's history and the number of pages that follow, or `None` if it refuses.
    PageHeader {
        transfer: u64,
        header: Option<(History, usize)>,
    },
    Page {
        transfer: u64,
        index: usize,
        page: Page,
    },
    /// A message to the node itself, which arrives once all earlier records are durable.
    Durable(Held),
}

/// Identifies a running operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Caller {
    Supervisor(u64),
    /// The commit gate, with a serial number.
    Gate(u64),
}

/// Something that waits for the disk. The numbers are sessions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Held {
    Emit(DatabaseEvent),
    Event(u64, ReplicaEvent),
    Step(u64, Caller, Step),
    /// The file thread has finished a job, with this status.
    JobDone(u64, FileStatus),
    /// A fetch has ended: its ticket, and the history of the stored pages.
    Fetched(u64, u64, Option<History>),
}
