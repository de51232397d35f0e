//! Rings: applications whose work is sharded by key among the nodes that run them.
//!
//! A key belongs to a *partition*, by a checksum that is available in every language
//! ([`partition`]), and a partition has one owner at a time. Each key is therefore handled on one
//! node, which can cache it, order its operations or keep a file for it, and moves to another node
//! soon after a machine dies. The idea is that of consistent hashing (Karger et al., 1997), with a
//! table instead of the circle. A table can preserve existing assignments, which minimizes moves,
//! and gives every node an equal share ([`table`]).
//!
//! **Assignment and ownership.** The placer writes the table of *intended* owners, but that alone
//! moves nothing. The actual owner is the node that has created the partition's owner key, and each
//! node claims its own partitions:
//!
//! ```text
//!                 the table names another node, which is a member    the program sends "released"
//!         owned ────────────────────────────────────────▶ releasing ─────────────────────▶ free
//!           ▲                                                                               │
//!           └───────────────────────────────────────────────────────────────────────────────┘
//!                          the intended owner creates the owner key
//! ```
//!
//! **At most one owner.** An owner key is created only if it does not exist, and it is removed in
//! two ways. Its node deletes it once the program has released the partition or has exited. Or it
//! expires with the lease of the node's membership lock, by which time the watchdog has killed the
//! program. The same rule keeps a singleton from running twice. The revision at which the key was
//! created is the partition's *fencing token*, which only increases. A lock for each partition
//! would take hundreds of leases.
//!
//! **Fast failover.** No coordinator has to name a dead node's successors. Each member computes
//! them from the table and the current members, using the same function as the placer. Each member
//! therefore takes its share at once, and the next table changes nothing. If two members with
//! different views claim the same partition, only one claim succeeds.
//!
//! **No unbounded waits.** A program that does not release a partition in time is stopped, which
//! frees its partitions. (In Akka, a handover whose reply was lost left a shard without an owner
//! until the cluster was restarted.) Registry requests are idempotent and are retried when
//! unanswered. A request that takes effect unexpectedly late is detected by comparing the registry
//! with the node's own state.
//!
//! **Notes.** An owner can attach a note to a partition, such as the location of its data, and the
//! next owner receives it.
//!
//! **Startup.** Programs become ready at different times. A partition whose intended owner has not
//! joined yet waits [`PATIENCE_MS`] for it, instead of going to the first member and then moving
//! back. A program that crashes retains its partitions while its node restarts it, which is faster
//! than moving them.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time, earliest};

use crate::definition::partition_data::{DirectoryId, MAX_TRANSFERS, Progress, Source};
pub use crate::definition::{MAX_PARTITIONS, PARTITIONS, Partition};
use crate::record::{View, encode};
use crate::values::{Id, Name};
use protocol::{FromProgram, ToProgram};
use registry::{Owner, Write, Written};
use transfer::Transfer;

pub mod protocol;
pub mod registry;
mod requests;
pub mod table;
mod transfer;

/// How long a partition waits for an intended owner that has not joined the ring yet, in
/// milliseconds.
pub const PATIENCE_MS: u64 = 500;

/// Maximum number of partitions claimed or released in one registry transaction.
const BATCH: usize = 32;
quorate_machine::limit!(BATCH: usize, 1..=4);
/// Delay before an unanswered registry request is retried, in milliseconds.
const RETRY_MS: u64 = 200;
/// Delay after a failed claim, in milliseconds, so that the node's view can catch up.
const CLAIM_RETRY_MS: u64 = 20;
/// How long the registry may disagree with the node's own state before the node reconciles them, in
/// milliseconds.
const MISMATCH_GRACE_MS: u64 = 1_000;

/// Returns the partition of a key: the CRC-32 of its bytes, as in gzip and zlib, modulo the number
/// of partitions.
///
/// ```
/// use quorate_apps::ring::partition;
///
/// assert_eq!(partition(b"123456789", 256), 0x26); // of 0xcbf43926
/// ```
#[must_use]
pub fn partition(key: &[u8], partitions: u32) -> Partition {
    let shift = |crc: u32, _| if crc & 1 == 0 { crc >> 1 } else { (crc >> 1) ^ 0xedb8_8320 };
    let crc = !key.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift));
    let partition = crc % partitions.clamp(1, MAX_PARTITIONS);
    Partition::try_from(partition).expect("the partition number is below MAX_PARTITIONS")
}

/// An input to a node's ring state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RingInput {
    /// The result of a registry transaction.
    Answered {
        /// The ID of the [`Order::Ask`] that is answered.
        run: u64,
        /// The result, or `None` if it is unknown whether the transaction was applied.
        written: Option<Written>,
    },
    /// A message from the program.
    Said {
        /// The ID of the operation that started the program.
        run: u64,
        /// The program's message.
        said: FromProgram,
    },
    /// The progress or result of an [`Order::Prepare`].
    Prepared {
        /// The ID of the request.
        run: u64,
        /// The directory.
        directory: DirectoryId,
        /// How far the host has got.
        progress: Progress,
    },
}

/// A request from a node's ring state machine to the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Order {
    /// Asks the host to run a registry transaction under the node's membership lock, and then to
    /// reply with [`RingInput::Answered`].
    Ask {
        /// The ID of this request.
        run: u64,
        /// The fencing token of the membership lock.
        seat: u64,
        /// The transaction to run.
        write: Write,
    },
    /// Asks the host to send a message to the program.
    Tell(ToProgram),
    /// Asks the host to give a partition this directory. It cancels an earlier request for the same
    /// partition, and so does stopping the program.
    Prepare {
        /// The ID of this request.
        run: u64,
        /// The directory.
        directory: DirectoryId,
        /// Where its contents come from.
        source: Source,
    },
}

/// The state machine of one node in a ring. See the [module](self).
#[derive(Clone, Debug, Default)]
pub(crate) struct Ring {
    /// The fencing token of the node's membership lock, while the node holds it.
    lock_token: Option<u64>,
    program: ProgramState,
    address: String,
    /// The address in this node's membership record in the registry, or `None` if there is no
    /// record.
    registered_address: Option<String>,
    owned: SortedMap<Partition, OwnedPartition>,
    /// The registry request in flight. Only one is sent at a time, so changes that arise meanwhile
    /// are batched.
    in_flight: Option<(u64, RegistryRequest)>,
    runs: u64,
    /// The time before which no registry request is sent.
    retry_at: Option<Time>,
    /// The nodes seen as members since the program became ready. One that is no longer a member has
    /// left and is not waited for.
    seen: BTreeSet<NodeId>,
    /// Until when partitions wait for intended owners that have not joined yet.
    join_deadline: Time,
    waits: bool,
    /// When to reconcile a mismatch between the registry and this node's state.
    mismatch_deadline: Option<Time>,
    /// Whether other members are about to copy directories from this node.
    is_sending: bool,
}

/// The state of the ring's program on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ProgramState {
    /// The program is not running.
    #[default]
    Away,
    /// The program accepts partitions.
    Serves,
    /// The program is handing over all its partitions.
    Parts,
    /// The program is stopping and receives no more messages.
    Ends,
}

/// A partition that this node owns in the registry.
#[derive(Clone, Debug)]
struct OwnedPartition {
    token: u64,
    /// The partition's latest note.
    note: String,
    /// Whether the latest note has been written to the registry.
    note_saved: bool,
    /// Whether the program has been notified that it owns the partition.
    program_notified: bool,
    /// Whether the partition must be released in its own transaction, because a batched release
    /// failed.
    release_separately: bool,
    stage: PartitionStage,
    /// Set until the partition's directory is ready for the program.
    transfer: Option<Transfer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartitionStage {
    Owned,
    /// The program has been asked to release the partition. If `until` is `None`, the request has
    /// timed out.
    Releasing {
        until: Option<Time>,
    },
    /// The program no longer uses the partition, and its owner key is to be deleted.
    Free,
}

/// A change to request from the registry.
#[derive(Clone, Debug)]
enum RegistryRequest {
    /// Writes this node's membership record with the program's address, or deletes it.
    Sit(Option<String>),
    Claim(Vec<Partition>),
    Free(Vec<Partition>),
    /// Writes a partition's note.
    Keep(Partition, String),
    /// Records that these directories of this node are current.
    Locate(Vec<DirectoryId>),
}

/// The program has kept a partition for too long, so it must be stopped.
#[derive(Debug)]
pub(crate) struct LateRelease {
    partition: u16,
    limit_ms: u64,
}

impl core::fmt::Display for LateRelease {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let LateRelease { partition, limit_ms } = self;
        write!(
            f,
            "the program did not release partition {partition} within {limit_ms} ms: it must answer \
             `release {partition}` with `released {partition}`"
        )
    }
}

/// The context that a ring's state machine runs in.
pub(crate) struct RingContext<'a> {
    pub(crate) me: NodeId,
    pub(crate) now: Time,
    pub(crate) view: &'a View,
    pub(crate) name: &'a Name,
    /// The time that a program has to release a partition, in milliseconds.
    pub(crate) release_ms: u64,
    /// Whether each partition has a directory.
    pub(crate) has_data: bool,
}

impl Ring {
    /// Records that the program is ready, under the membership lock's fencing token `seat`.
    pub(crate) fn serve(&mut self, now: Time, seat: u64) {
        if self.lock_token != Some(seat) {
            self.leave();
            self.lock_token = Some(seat);
        }
        self.program = ProgramState::Serves;
        self.seen.clear();
        self.join_deadline = now.after_ms(PATIENCE_MS);
    }

    /// Records that the program is stopping. If `hands_over`, it releases its partitions first;
    /// otherwise the node retains them.
    pub(crate) fn end(&mut self, hands_over: bool) {
        self.program = if hands_over { ProgramState::Parts } else { ProgramState::Ends };
    }

    /// Returns whether no handover is still in progress.
    pub(crate) fn is_handover_done(&self) -> bool {
        self.program != ProgramState::Parts
            || self.owned.is_empty()
                && self.registered_address.is_none()
                && self.in_flight.is_none()
                && !self.is_sending
    }

    /// Records that the program has exited.
    pub(crate) fn on_program_exit(&mut self) {
        self.program = ProgramState::Away;
        self.address.clear();
        for owned in self.owned.values_mut() {
            owned.program_notified = false;
            owned.transfer.iter_mut().for_each(Transfer::on_program_exit);
            if matches!(owned.stage, PartitionStage::Releasing { .. }) {
                owned.stage = PartitionStage::Free;
            }
        }
    }

    /// Resets the state when the node releases its membership lock, which removes the keys attached
    /// to it.
    pub(crate) fn leave(&mut self) {
        *self = Ring {
            runs: self.runs,
            address: core::mem::take(&mut self.address),
            ..Ring::default()
        };
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let until = |owned: &OwnedPartition| match owned.stage {
            PartitionStage::Releasing { until } if self.program == ProgramState::Serves => until,
            _ => owned.transfer.as_ref()?.deadline(),
        };
        let first = self.owned.values().filter_map(until).min();
        match self.retry_at {
            // New requests wait for the response to the one in flight.
            _ if self.in_flight.is_some() => first,
            Some(again) => earliest(first, Some(again)),
            None => {
                let join_deadline = self.waits.then_some(self.join_deadline);
                earliest(first, earliest(join_deadline, self.mismatch_deadline))
            }
        }
    }

    /// Handles a message from the program.
    pub(crate) fn on_program_message(&mut self, message: FromProgram) {
        match message {
            FromProgram::Address(address) => self.address = address,
            FromProgram::Note { partition, word: note } => {
                if let Some(owned) =
                    self.owned.get_mut(&partition).filter(|owned| owned.program_notified)
                {
                    (owned.note, owned.note_saved) = (note, false);
                }
            }
            FromProgram::Released { partition, word: note } => {
                // A program may also release a partition without being asked.
                if let Some(owned) =
                    self.owned.get_mut(&partition).filter(|owned| owned.program_notified)
                {
                    bug!(silent_releases_erase_the_word =>
                        let note = Some(note.unwrap_or_default()));
                    if let Some(note) = note {
                        (owned.note, owned.note_saved) = (note, false);
                    }
                    owned.stage = PartitionStage::Free;
                }
            }
        }
    }

    /// Handles the result of a registry transaction.
    pub(crate) fn on_answered(
        &mut self,
        run: u64,
        written: Option<Written>,
        here: &RingContext<'_>,
    ) {
        let Some((_, request)) = self.in_flight.take_if(|(pending_run, _)| *pending_run == run)
        else {
            return;
        };
        let Some(written) = written else {
            // The outcome is unknown. After a delay, request any changes that are still needed.
            self.retry_at = Some(here.now.after_ms(RETRY_MS));
            return;
        };
        match request {
            RegistryRequest::Sit(address) => self.registered_address = address,
            // An unanswered earlier request has already released one of these. The others are still
            // owned and their notes unwritten, so release them one by one.
            RegistryRequest::Free(all) if !written.held && all.len() > 1 => {
                let refused =
                    self.owned.iter_mut().filter(|(partition, _)| all.contains(partition));
                refused.for_each(|(_, owned)| owned.release_separately = true);
            }
            // If the precondition failed, this node's owner key was already gone.
            RegistryRequest::Free(all) => {
                all.iter().for_each(|partition| drop(self.owned.remove(partition)));
            }
            RegistryRequest::Keep(partition, note) => {
                if let Some(owned) = self.owned.get_mut(&partition) {
                    owned.note_saved = owned.note == note;
                    bug!(word_said_meanwhile_is_lost => owned.note_saved = true);
                }
            }
            RegistryRequest::Claim(all) => self.on_claimed(all, written, here),
            RegistryRequest::Locate(_) if !written.held => {
                self.retry_at = Some(here.now.after_ms(RETRY_MS));
            }
            RegistryRequest::Locate(all) => {
                for directory in all {
                    self.owned.entry(directory.partition).and_modify(|owned| owned.transfer = None);
                }
            }
        }
    }

    fn on_claimed(&mut self, all: Vec<Partition>, written: Written, here: &RingContext<'_>) {
        let mut got = written.got.into_iter();
        let before = self.owned.len();
        for partition in all {
            let token = match written.held {
                true => Some(written.revision),
                // An unanswered earlier claim by this node may have created the key.
                false => {
                    let key = got.next().flatten();
                    let is_own = key.as_ref().is_some_and(|it| self.is_own(&it.1, here));
                    bug!(lost_claims_count_as_won => let is_own = true);
                    key.filter(|_| is_own).map(|own| own.0)
                }
            };
            let note =
                got.next().flatten().map(|(_, note)| String::from_utf8_lossy(&note).into_owned());
            let transfer = here.has_data.then(|| {
                let location = got.next().flatten();
                Transfer::new(location.and_then(|(_, it)| serde_json::from_slice(&it).ok()))
            });
            if let Some(token) = token {
                let note = note.unwrap_or_default();
                let owned = OwnedPartition {
                    token,
                    note,
                    note_saved: true,
                    program_notified: false,
                    release_separately: false,
                    stage: PartitionStage::Owned,
                    transfer,
                };
                self.owned.insert(partition, owned);
            }
        }
        if self.owned.len() == before {
            self.retry_at = Some(here.now.after_ms(CLAIM_RETRY_MS));
        }
    }

    fn is_own(&self, owner: &[u8], here: &RingContext<'_>) -> bool {
        self.lock_token.is_some_and(|seat| encode(&Owner { node: Id(here.me), seat }) == owner)
    }

    /// Sends the messages and the registry request that are due.
    ///
    /// # Errors
    ///
    /// Returns the reason if the program must be stopped.
    pub(crate) fn reconcile(
        &mut self,
        here: &RingContext<'_>,
        out: &mut VecDeque<Order>,
    ) -> Result<(), LateRelease> {
        let Some(seat) = self.lock_token else { return Ok(()) };
        let ring = here.view.ring(here.name);
        self.seen.extend(ring.into_iter().flat_map(|ring| ring.seated()));
        let late = self.notify_program(here, out);
        if here.has_data {
            self.start_transfers(here, out);
            let has_others = ring.is_some_and(|ring| ring.seated().any(|node| node != here.me));
            self.is_sending = has_others && self.count_outgoing(here) > 0;
        }
        self.retry_at.take_if(|again| *again <= here.now);
        if self.retry_at.is_none()
            && self.in_flight.is_none()
            && let Some(request) = self.next(here)
        {
            self.runs += 1;
            let (run, write) = (self.runs, self.write(&request, seat, here));
            self.in_flight = Some((run, request));
            out.push_back(Order::Ask { run, seat, write });
        }
        late.map_or(Ok(()), |partition| Err(LateRelease { partition, limit_ms: here.release_ms }))
    }

    /// Notifies the program of partitions that it gains or must release. Returns the first
    /// partition whose release has timed out.
    fn notify_program(
        &mut self,
        here: &RingContext<'_>,
        out: &mut VecDeque<Order>,
    ) -> Option<Partition> {
        let (table, ring) = (here.view.tables.get(here.name), here.view.ring(here.name));
        // Release a partition only once its next owner is a member of the ring.
        let is_moving = |partition: Partition| {
            let next = table.and_then(|table| table.owner(partition)).filter(|id| id.0 != here.me);
            next.is_some_and(|id| ring.is_some_and(|ring| ring.seat(id.0).is_some()))
        };
        let (program, mut late) = (self.program, None);
        let mut outgoing = if here.has_data { self.count_outgoing(here) } else { 0 };
        for (partition, owned) in &mut self.owned {
            let partition = *partition;
            let is_moving = program == ProgramState::Parts || is_moving(partition);
            match &mut owned.stage {
                PartitionStage::Owned if program == ProgramState::Ends => {}
                PartitionStage::Owned if is_moving && owned.program_notified => {
                    // A partition is unavailable from its release until its directory is copied.
                    if program == ProgramState::Serves && outgoing >= MAX_TRANSFERS::get() {
                        continue;
                    }
                    outgoing += usize::from(here.has_data);
                    out.push_back(Order::Tell(ToProgram::Release(partition)));
                    let until = Some(here.now.after_ms(here.release_ms.max(1)));
                    owned.stage = PartitionStage::Releasing { until };
                    bug!(free_once_it_is_told => owned.stage = PartitionStage::Free);
                }
                PartitionStage::Owned if is_moving => owned.stage = PartitionStage::Free,
                PartitionStage::Owned
                    if program == ProgramState::Serves
                        && !owned.program_notified
                        && owned.transfer.is_none() =>
                {
                    owned.program_notified = true;
                    let (token, note) = (owned.token, owned.note.clone());
                    out.push_back(Order::Tell(ToProgram::Own { partition, token, word: note }));
                }
                PartitionStage::Releasing { until }
                    if program == ProgramState::Serves
                        && until.is_some_and(|until| until <= here.now) =>
                {
                    *until = None;
                    late.get_or_insert(partition);
                }
                _ => {}
            }
        }
        late
    }
}

#[cfg(test)]
mod tests;
