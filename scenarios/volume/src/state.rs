//! The state of a simulated node, of its program, and of the registry.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use quorate_machine::Time;
use quorate_replication::{InSync, Registered};
use quorate_sim::SimTime;
use quorate_volume::{Done, File, Flush, Job, Replica, Session, Store};

use crate::disk::SimDisk;
use crate::model::StateId;

/// A time in which something else leaves little space on a node's disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Squeeze {
    pub(crate) until: SimTime,
    /// Whether the volume would still fit, if only without its history.
    pub(crate) holds_volume: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub(crate) disk: SimDisk,
    pub(crate) open: Option<Open>,
    /// Counts the attempts to open the replica, so that the timers of earlier ones are ignored.
    pub(crate) opening: u64,
    /// Whether the machine loses its page cache when the disk's fuse has burnt.
    pub(crate) loses_power: bool,
    pub(crate) full_until: SimTime,
    pub(crate) squeeze: Option<Squeeze>,
    /// The file that disappears before the next opening.
    pub(crate) doomed: Option<File>,
    /// Whether the replica has reported that it has contents.
    pub(crate) has_existed: bool,
    /// Whether its image had a damaged block when it was last open. A sound disk gets one by catching up.
    pub(crate) awaits_repair: bool,
    /// The highest fencing token under which the replica has answered a primary.
    pub(crate) answered: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Open {
    pub(crate) replica: Replica,
    pub(crate) store: Store,
    pub(crate) jobs: VecDeque<Job>,
    pub(crate) done: VecDeque<Done>,
    pub(crate) program: Option<Program>,
    /// The view that was requested, and whether it is open.
    pub(crate) view: Option<bool>,
    pub(crate) is_loading: bool,
    pub(crate) is_closing: bool,
    pub(crate) is_syncing: bool,
    pub(crate) tick_at: Option<Time>,
    pub(crate) registry_writes: u64,
    pub(crate) scrubbed: u32,
}

/// A request to the device, with its range of sectors.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    Read(Range<u64>),
    Write(Range<u64>),
    Discard(Range<u64>),
    Flush,
    /// The kernel commits a transaction.
    Transaction,
    /// It writes a block of one to its place.
    WriteBack,
    Step(Step),
    /// It does nothing for this many events.
    Pause(u64),
}

/// One of the kernel's writes.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) block: u32,
    pub(crate) data: Vec<u8>,
    pub(crate) effect: Effect,
}

#[derive(Clone, Debug)]
pub(crate) enum Effect {
    None,
    /// It is a commit block, but other blocks of its transaction follow.
    EarlyCommit,
    /// It completes the transaction with this number, which has these blocks and stamps.
    Commit(u32, BTreeMap<u32, u32>),
    /// The journal now begins with this transaction.
    Tail(u32),
    /// It fills a block that the journal has with this stamp.
    InPlace(u32),
}

/// The journal of a mounted file system.
#[derive(Clone, Debug, Default)]
pub(crate) struct Kernel {
    /// The position and the number of the next transaction.
    pub(crate) head: u32,
    pub(crate) number: u32,
    /// The position, the number and the length of each transaction that it has.
    pub(crate) transactions: VecDeque<(u32, u32, u32)>,
    /// The last transaction and the stamp of each of their blocks.
    pub(crate) live: BTreeMap<u32, (u32, u32)>,
    /// The stamps that were written over those.
    pub(crate) held: BTreeMap<u32, u32>,
    pub(crate) early_commit: Option<Flush>,
    pub(crate) has_committed: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) token: u64,
    pub(crate) session: Session,
    /// The state after its last write.
    pub(crate) state: StateId,
    pub(crate) queue: VecDeque<Request>,
    /// The flushes in progress, each with the state that it makes durable. Other requests go on.
    pub(crate) flushes: VecDeque<(Flush, StateId)>,
    pub(crate) is_flushed: bool,
    pub(crate) kernel: Option<Kernel>,
}

impl Program {
    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.flushes.is_empty()
    }

    /// Flushes the last writes. After the mount's transaction it begins no more: with small limits, each takes many transfers.
    pub(crate) fn finish(&mut self) {
        if self.kernel.as_ref().is_some_and(|kernel| kernel.has_committed) {
            self.queue.retain(|request| !matches!(request, Request::Transaction));
        }
        if self.is_idle() && !self.is_flushed {
            self.queue.push_back(Request::Flush);
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Registry {
    pub(crate) entry: Registered,
    /// The writes in flight, each with its time of arrival and the expected revision.
    pub(crate) writes: Vec<(SimTime, u64, InSync)>,
    /// The lock's holder and opening, and the end of its lease.
    pub(crate) lease: Option<((usize, u64), SimTime)>,
    pub(crate) token: u64,
}
