//! The part of a replica that commits wait for: the replication protocol, the log, and the blocks since
//! the last checkpoint.

mod device;
mod promises;
mod repair;
mod replace;
mod room;
mod writes;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use quorate_machine::{Cx, Effect, Input, Machine, NodeId, Time, earliest};
use quorate_replication::local::{ReplicaCommand, ReplicaEvent, ReplicaMachine, ReplicaProgress};
use quorate_replication::{Event, MAX_PEERS, Position, Record, ReplicaState};

use crate::body::Body;
use crate::checkpoint::Checkpoint;
use crate::disk::{Disk, Error};
use crate::job::{Done, Job, Point, Report, Snapshot, Work};
use crate::log::{Entry, Log, LogSync};
use crate::message::Message;
use crate::overlay::Overlay;
use crate::tree::Totals;
use device::Device;
pub use device::{Flush, Outcome, Session};
pub use repair::Damage;
use repair::Repairs;
pub use replace::Install;
use replace::Replacing;
use room::Rooms;

/// Size of the log or of the changes in memory from which a checkpoint starts, in bytes. If the previous
/// one is still running, writes wait.
const CHECKPOINT_BYTES: usize = 16 << 20;
quorate_machine::limit!(CHECKPOINT_BYTES: usize, 1..=65_536);
/// Maximum number of views that wait for a checkpoint, beside one for each peer.
const MAX_SNAPSHOTS: usize = 1_024;

/// What a call on a [`Replica`] works with.
pub struct Io<'a> {
    cx: Cx,
    disk: &'a mut dyn Disk,
    outputs: &'a mut Vec<Output>,
}

impl<'a> Io<'a> {
    /// The call appends to `outputs`. The host performs them in order, before it syncs the log.
    pub fn new(cx: Cx, disk: &'a mut dyn Disk, outputs: &'a mut Vec<Output>) -> Io<'a> {
        Io { cx, disk, outputs }
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.outputs.push(Output::Send(to, message));
    }

    fn start(&mut self, work: Work) {
        self.outputs.push(Output::Job(Job(work)));
    }
}

impl core::fmt::Debug for Io<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Io").field("cx", &self.cx).finish_non_exhaustive()
    }
}

/// A request from a [`Replica`] to its host.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Output {
    /// Sends a message.
    Send(NodeId, Message),
    /// Queues a job for the store.
    Job(Job),
    /// The view that [`Replica::snapshot`] has requested under this ID is open.
    Snapshot(u64, Point),
    /// The result of [`Replica::load`] or of a step of a copy, once it is durable on this replica.
    Loaded(Result<(), Error>),
}

/// An effect that waits for the log.
#[derive(Clone, Debug)]
enum Held {
    Send(NodeId, quorate_replication::Message),
    Event(ReplicaEvent),
    Loaded,
}

/// One replica of a volume. See the [crate's documentation](crate).
#[derive(Clone, Debug)]
pub struct Replica {
    machine: ReplicaMachine,
    progress: ReplicaProgress,
    log: Log,
    overlay: Overlay,
    /// Each effect has the number of log entries that must be durable first.
    /// Invariant: these numbers never decrease, and are at most `log.appended`.
    held: VecDeque<(u64, Held)>,
    device: Device,
    replacing: Replacing,
    repairs: Repairs,
    /// The views to open after the next checkpoint.
    snapshots: Vec<Snapshot>,
    rooms: Rooms,
    /// The space that the replicas have offered each other.
    promises: crate::promise::Promises,
    closing: Closing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Closing {
    No,
    Requested,
    Started,
}

impl Replica {
    pub(crate) fn new(machine: ReplicaMachine, log: Log, totals: Totals) -> Replica {
        Replica {
            machine,
            progress: ReplicaProgress::default(),
            log,
            overlay: Overlay::new(totals),
            held: VecDeque::new(),
            device: Device::default(),
            replacing: Replacing::default(),
            repairs: Repairs::default(),
            snapshots: Vec::new(),
            rooms: Rooms::default(),
            promises: <_>::default(),
            closing: Closing::No,
        }
    }

    /// Returns the replication state machine.
    #[must_use]
    pub fn machine(&self) -> &ReplicaMachine {
        &self.machine
    }

    /// Returns the fold of its events.
    #[must_use]
    pub fn progress(&self) -> &ReplicaProgress {
        &self.progress
    }

    /// Returns the number of the last change, and the root of the checksums after it.
    #[must_use]
    pub fn position(&self) -> Position {
        self.machine.replication().stand().position
    }

    /// Returns whether the replica has contents that count. A new or lost one has none.
    #[must_use]
    pub fn exists(&self) -> bool {
        !self.machine.replication().is_lost()
    }

    /// Returns when [`on_tick`](Self::on_tick) is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let own = earliest(self.replacing.deadline(), self.repairs.deadline());
        earliest(self.machine.deadline(), own).filter(|_| self.closing == Closing::No)
    }

    /// Handles the timers that have expired.
    pub fn on_tick(&mut self, io: &mut Io<'_>) -> Result<(), Error> {
        if self.machine.deadline().is_some_and(|at| at <= io.cx.now) {
            self.step(io, Input::Tick)?;
        }
        self.expire_transfer(io)?;
        self.request_repairs(io)?;
        self.settle(io)
    }

    /// Handles a command of the replication protocol or of an operation.
    pub fn on_command(&mut self, io: &mut Io<'_>, command: ReplicaCommand) -> Result<(), Error> {
        self.step(io, Input::Command(command))?;
        self.settle(io)
    }

    /// Handles the start or the end of a connection to another replica.
    pub fn on_link(&mut self, io: &mut Io<'_>, peer: NodeId, up: bool) -> Result<(), Error> {
        // The peer sends some changes only once it knows the room.
        self.rooms.own.filter(|_| up).into_iter().for_each(|own| io.send(peer, Message::Room(own)));

        self.step(io, Input::Link { peer, up })?;
        self.rooms.on_link(peer, up);
        if !up {
            self.snapshots.retain(|it| !matches!(it, Snapshot::Peer(of, ..) if *of == peer));
            self.promises.on_closed(peer);
            io.start(Work::Disconnected(peer));
            self.fail_transfer_from(io, peer)?;
        }
        self.settle(io)
    }

    /// Handles a message from another replica.
    pub fn on_message(
        &mut self,
        io: &mut Io<'_>,
        from: NodeId,
        message: Message,
    ) -> Result<(), Error> {
        match message {
            _ if self.closing != Closing::No => return Ok(()),
            Message::Replication(message) => {
                let message = self.unless_partial(io.cx.now, message);
                self.step(io, Input::Message { from, message })?;
            }
            Message::Request(id, request) => self.on_request(io, from, id, request),
            Message::Response(id, response) => self.on_response(io, from, id, response),
            Message::Want(block, sum) => self.on_want(io, from, block, sum)?,
            Message::Have(block, data) => self.on_have(io, block, data)?,
            Message::Room(bytes) => {
                self.rooms.of_peers.insert(from, bytes);
                self.promises.on_room(from, bytes);
            }
            Message::Promise(note) => self.promises.on_note(from, note),
        }
        self.settle(io)
    }

    /// Returns whether [`on_message`](Self::on_message) would not touch the disk for this message, so that any
    /// thread may call it. That is so for the acknowledgements which a primary gets.
    #[must_use]
    pub fn is_light(&self, message: &Message) -> bool {
        let Message::Replication(quorate_replication::Message::Stands { token, .. }) = message
        else {
            return false;
        };
        self.machine.replication().writes_under() == Some(*token) && self.replacing.is_idle()
    }

    /// Handles a message from a replica in another zone, which takes no part in the replication. The end
    /// of its connection is reported to [`on_link`](Self::on_link).
    pub fn on_zone_message(
        &mut self,
        io: &mut Io<'_>,
        from: NodeId,
        message: Message,
    ) -> Result<(), Error> {
        match message {
            Message::Replication(_) | Message::Room(_) | Message::Promise(_) => Ok(()),
            message => self.on_message(io, from, message),
        }
    }

    /// Handles a result of the store.
    pub fn on_done(&mut self, io: &mut Io<'_>, Done(report): Done) -> Result<(), Error> {
        match report {
            Report::Checkpointed => self.overlay.frozen = None,
            Report::Snapshot(id, point) => io.outputs.push(Output::Snapshot(id, point)),
            Report::Replaced(id, result) => self.on_replaced(io, id, result)?,
            Report::RolledBack(totals) => self.on_rolled_back(totals),
            Report::Suspects(blocks) => self.repairs.suspect(blocks),
            Report::Send(to, message) => io.send(to, message),
        }
        self.settle(io)
    }

    /// Records a restore point of the current state, and opens a view of it under the ID `id`. An
    /// [`Output::Snapshot`] follows.
    pub fn snapshot(&mut self, io: &mut Io<'_>, id: u64) -> Result<(), Error> {
        assert!(self.snapshots.len() < MAX_SNAPSHOTS + MAX_PEERS, "too many views are requested");
        self.snapshots.push(Snapshot::Host(id));
        self.settle(io)
    }

    /// Stops accepting changes, and writes all earlier ones to the image. Returns whether that is done.
    pub fn close(&mut self, io: &mut Io<'_>) -> Result<bool, Error> {
        if self.closing == Closing::No {
            self.closing = Closing::Requested;
            self.step(io, Input::Command(ReplicaCommand::Freeze))?;
            self.settle(io)?;
        }

        // A partial image stays as it is. The next recovery rolls it back.
        let is_last = self.closing == Closing::Started || self.replacing.is_partial;
        Ok(is_last && self.overlay.frozen.is_none())
    }

    /// Returns the fsyncs that something waits for, if any. Report them to [`on_synced`](Self::on_synced).
    #[must_use]
    pub fn begin_sync(&self) -> Option<LogSync> {
        let awaited = self.held.back().map_or(0, |(entries, _)| *entries).max(self.device.flushed);
        (awaited > self.log.synced).then(|| self.log.begin_sync())
    }

    /// Records that `sync` has completed, and sends the acknowledgements that waited for it.
    pub fn on_synced(&mut self, io: &mut Io<'_>, sync: LogSync) -> Result<(), Error> {
        self.log.on_synced(io.disk, sync)?;
        self.settle(io)
    }

    /// Runs the state machine, and performs its effects.
    fn step(&mut self, io: &mut Io<'_>, input: Input<ReplicaMachine>) -> Result<(), Error> {
        let mut effects = Vec::<Effect<ReplicaMachine>>::new();
        quorate_machine::step(&mut self.machine, io.cx, input, false, &mut effects);

        for effect in effects {
            let (held, waits) = match effect {
                Effect::Persist(record) => {
                    self.persist(io, record)?;
                    continue;
                }
                Effect::Emit {
                    event: ReplicaEvent::Copy(Event::Fetch { ticket, from }), ..
                } => {
                    self.fetch(io, ticket, from);
                    continue;
                }
                Effect::Send { to, message, waits } => (Held::Send(to, message), waits),
                Effect::Emit { event, waits } => (Held::Event(event), waits),
                other => unreachable!("a replica has no effect like {other:?}"),
            };

            match waits {
                true => self.held.push_back((self.log.appended, held)),
                false => self.release(io, held),
            }
        }
        Ok(())
    }

    fn persist(&mut self, io: &mut Io<'_>, mut record: Record) -> Result<(), Error> {
        let adopts_image = self.adopt(&record);

        if let Record::Change(change) = &mut record
            && !change.body.is_empty()
        {
            assert!(!self.replacing.is_partial, "a partial image takes no change");
            if let Some(body) = Body::decode(change.body.clone())
                && let Some(logged) = self.overlay.apply(io.disk, &body)?
            {
                change.body = logged;
            }

            // The loss is made durable, so that the replica does not count after it is reopened.
            if self.overlay.totals.root() != change.stand.position.checksum {
                self.log.append(io.disk, &Entry { record: Record::Lost, adopts_image: false })?;
                self.log.begin_sync().run(io.disk)?;
                return Err(Error::Diverged);
            }
        }

        self.log.append(io.disk, &Entry { record, adopts_image })
    }

    fn release(&mut self, io: &mut Io<'_>, held: Held) {
        match held {
            Held::Send(to, message) => {
                if let Some(message) = self.fit_for(to, message) {
                    io.send(to, Message::Replication(message));
                }
            }
            Held::Event(event) => self.progress.apply(event),
            Held::Loaded => io.outputs.push(Output::Loaded(Ok(()))),
        }
    }

    fn is_full(&self) -> bool {
        // Within a transaction, a checkpoint would write its blocks to the journal and again to their places.
        let factor = if self.overlay.is_in_transaction { 3 } else { 1 };
        self.log.bytes().max(self.overlay.active.weight) >= factor * CHECKPOINT_BYTES::get()
    }

    /// Starts whatever has become possible. It ends every call.
    fn settle(&mut self, io: &mut Io<'_>) -> Result<(), Error> {
        self.cancel_unwanted_transfer(io);
        if self.overlay.frozen.is_none() {
            self.start_jobs(io);
        }
        self.verify_suspects(io)?;

        // A replica whose disk falls behind delays its acknowledgements, which slows the primary down.
        let is_behind = self.is_full() && self.overlay.frozen.is_some();
        let synced = self.log.synced;
        bug!(acknowledged_before_the_fsync => let synced = u64::MAX);
        while !is_behind
            && let Some((_, held)) = self.held.pop_front_if(|(entries, _)| *entries <= synced)
        {
            self.release(io, held);
        }

        self.check_invariants();
        Ok(())
    }

    /// Asserts what holds between calls. After an error nothing does, and the host drops the replica.
    fn check_invariants(&self) {
        self.log.check_invariants();
        self.device.check_invariants(self.log.appended);
        self.replacing.check_invariants();
        self.repairs.check_invariants();
        self.rooms.check_invariants();

        // The queue can be long, so only its ends are compared.
        let first = self.held.front().map_or(0, |(entries, _)| *entries);
        let last = self.held.back().map_or(0, |(entries, _)| *entries);
        invariant!(
            first <= last && last <= self.log.appended,
            "effects wait in order, for entries that exist"
        );
    }

    /// Starts a checkpoint if one is due, and the jobs that need the image to have every change.
    fn start_jobs(&mut self, io: &mut Io<'_>) {
        let is_closing = self.closing == Closing::Requested;
        let is_wanted = !self.snapshots.is_empty()
            || self.replacing.is_queued()
            || self.overlay.active.repairs > 0;
        let is_dirty = self.log.bytes() > 0 || !self.overlay.active.leaves.is_empty();
        let is_due = is_closing || self.is_full() || is_wanted && is_dirty;

        if is_due && !self.replacing.is_partial {
            let copy = self.machine.replication();
            let replica =
                ReplicaState { promised: copy.promised(), history: copy.own_history().clone() };
            let (generation, chain) = self.log.switch();
            let root = self.overlay.totals.root();
            let checkpoint = Checkpoint {
                generation,
                chain,
                replica,
                root,
                is_closed: is_closing,
                ..<_>::default()
            };
            io.start(Work::Checkpoint(self.overlay.freeze(), Box::new(checkpoint)));
            if is_closing {
                self.closing = Closing::Started;
            }
        }

        // The image may already be the replacement's, which the replica is about to adopt. A view
        // still shows the earlier state, and this history describes that.
        for mut snapshot in core::mem::take(&mut self.snapshots) {
            if let Snapshot::Peer(.., history) = &mut snapshot {
                history.clone_from(self.machine.replication().history());
            }
            io.start(Work::Snapshot(snapshot, io.cx.wall.0));
        }

        if self.closing == Closing::No {
            self.start_replacing(io);
        }
    }
}
