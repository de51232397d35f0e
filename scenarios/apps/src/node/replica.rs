//! One database on one node: hosts the production state machine, file logic and standby logic on a
//! simulated disk, as the runtime does on a real one. It executes their decisions and makes none.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Time, WallTime, earliest};
use quorate_core::replication::local::{
    self, Disk, FileMode, Phase, ReplicaCommand, ReplicaFile, ReplicaLog, ReplicaMachine,
    ReplicaProgress, ReportFlags, StandbyFile, Status, Stored,
};
use quorate_core::replication::{Command, Registered};
use quorate_sim::Rng;

use super::disk::pages::Pages;
use super::disk::{DiskRecord, FileFault, Medium, SimulatedDisk};

mod file;
mod inspection;
mod interface;
mod lifecycle;
mod network;
mod operations;
mod standby;

use file::Job;
pub(crate) use inspection::Counters;
use interface::{Caller, Held};
pub(crate) use interface::{DatabaseCommand, DatabaseEvent, DatabaseMessage};
use network::Transfer;
use operations::{Pending, Program};

/// A replica while it is open.
#[derive(Clone, Debug)]
struct OpenReplica {
    /// A random number, so that it also differs from those before a restart.
    session: u64,
    machine: ReplicaMachine,
    log: ReplicaLog,
    progress: ReplicaProgress,
    /// `None` while it executes a job.
    file: Option<ReplicaFile>,
    /// The file's status after its last finished job.
    file_status: quorate_core::replication::local::FileStatus,
    /// The status of the last `Notice::Status`.
    notified: quorate_core::replication::local::FileStatus,
    /// The file thread has waited for all records before this position to be durable.
    awaited: u64,
    jobs: VecDeque<Job>,
    /// When the next job runs.
    job_at: Option<Time>,
    /// Whether the file thread is waiting for the disk.
    is_blocked: bool,
    is_closing: bool,
    poll_at: Option<Time>,
    dial_at: Time,
    /// The sessions of the connected replicas.
    links: BTreeMap<NodeId, u64>,
    last_fetch: Option<(u64, NodeId)>,
    is_fetching: bool,
}

/// One poll in this many is followed by a scrub, and no gap is four times as long.
const SCRUB_EVERY: u64 = 30;
/// A power failure can interrupt a sequence of at least this many writes.
const INTERRUPTED_WRITES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Power {
    On,
    Failing,
    Off,
}

#[derive(Clone, Debug)]
enum Output {
    Send(NodeId, DatabaseMessage),
    SendNow(NodeId, DatabaseMessage),
    Emit(DatabaseEvent),
}

/// See the [module documentation](self). A parent must deliver the messages that it sends to its
/// own node, and pass on every `Input::Link`.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedDatabase {
    disk: SimulatedDisk,
    scrubs: bool,
    polls_since_scrub: u64,
    /// The context and the outputs of the current step.
    cx: Cx,
    outputs: Vec<Output>,
    /// The required number of replicas, while the replica should be open.
    copies: Option<usize>,
    is_stopped: bool,
    /// Whether a restore keeps the replica closed.
    is_paused: bool,
    pending_restore: Option<(Pages, u64)>,
    power: Power,
    open: Option<OpenReplica>,
    openings: u64,
    has_failed: bool,
    reopen_at: Option<Time>,
    /// Commands that wait until the replica is closed.
    deferred: VecDeque<DatabaseCommand>,
    peers: BTreeSet<NodeId>,
    reachable: BTreeSet<NodeId>,
    registered: Option<Registered>,
    operations: SortedMap<Caller, Pending>,
    program: Program,
    transfer: Option<Transfer>,
    standby: Option<StandbyFile>,
    status: Option<Status>,
    report: Option<ReportFlags>,
    pub(crate) counters: Counters,
}

impl SimulatedDatabase {
    pub(crate) fn new(scrubs: bool, medium: Medium) -> SimulatedDatabase {
        SimulatedDatabase {
            scrubs,
            polls_since_scrub: 0,
            disk: SimulatedDisk::new(medium),
            cx: Cx { me: NodeId([0; 32]), now: Time::ZERO, wall: WallTime::ZERO, entropy: 0 },
            outputs: Vec::new(),
            copies: None,
            is_stopped: false,
            is_paused: false,
            pending_restore: None,
            power: Power::On,
            open: None,
            openings: 0,
            has_failed: false,
            reopen_at: None,
            deferred: VecDeque::new(),
            peers: BTreeSet::new(),
            reachable: BTreeSet::new(),
            registered: None,
            operations: SortedMap::new(),
            program: Program::default(),
            transfer: None,
            standby: None,
            status: None,
            report: None,
            counters: Counters::default(),
        }
    }

    /// Returns a copy of the live file, including commits that are not acknowledged yet.
    pub(crate) fn contents(&self) -> Option<Pages> {
        self.disk.contents()
    }

    /// Returns the rows in the live file.
    pub(crate) fn rows(&self) -> SortedSet<u32> {
        self.contents().map_or_default(|pages| pages.rows())
    }

    /// Returns the rows of each file that was quarantined, even if it has been pruned since.
    pub(crate) fn quarantined_rows(&self) -> impl Iterator<Item = SortedSet<u32>> {
        self.disk.quarantined().map(Pages::rows)
    }

    pub(crate) fn is_attached(&self) -> bool {
        let file = self.open.as_ref().and_then(|open| open.file.as_ref());
        file.is_some_and(|file| file.mode() == FileMode::Program)
    }

    pub(crate) fn has_hidden_change(&self) -> bool {
        self.disk.has_hidden_change()
    }

    pub(crate) fn is_closed_cleanly(&self) -> bool {
        let record = self.disk.read_record().ok().and_then(Stored::intact);
        let is_closed = record.is_some_and(|it| matches!(it.phase, Phase::Closed(..)));
        self.open.is_none() && self.disk.has_sentinel() && is_closed
    }

    pub(super) fn is_edited(&self) -> bool {
        local::is_edited(&self.disk)
    }

    /// Returns whether the power has failed. The parent must then halt the whole node.
    pub(crate) fn has_lost_power(&self) -> bool {
        self.power == Power::Off
    }

    /// Returns whether the file is marked as a standby replica. Valid from `Input::Start` on.
    pub(crate) fn is_standby(&self) -> bool {
        self.disk.is_standby()
    }

    fn replica(&mut self) -> &mut OpenReplica {
        self.open.as_mut().expect("the replica is open")
    }

    fn is_scrub_due(&mut self) -> bool {
        let is_overdue = self.polls_since_scrub >= 4 * SCRUB_EVERY;
        let is_due = self.scrubs && (self.disk.rng.below(SCRUB_EVERY) == 0 || is_overdue);
        self.polls_since_scrub = if is_due { 0 } else { self.polls_since_scrub + 1 };
        is_due
    }

    fn probe(&mut self, ticket: u64) {
        let is_full = self.disk.io().is_err();
        self.emit(match &self.open {
            _ if is_full => DatabaseEvent::Full { ticket },
            Some(it) if it.machine.replication().is_isolated() => {
                DatabaseEvent::Isolated { ticket }
            }
            _ => DatabaseEvent::Done { ticket, result: Ok(()) },
        });
    }

    fn hold(&mut self, held: Held) {
        self.outputs.push(Output::Send(self.cx.me, DatabaseMessage::Durable(held)));
    }

    /// Emits an event once all earlier writes are durable.
    fn emit(&mut self, event: DatabaseEvent) {
        self.hold(Held::Emit(event));
    }

    fn on_command(&mut self, command: DatabaseCommand) {
        match command {
            DatabaseCommand::Open { copies } => {
                if self.copies.replace(copies) != Some(copies) {
                    (self.is_stopped, self.has_failed, self.reopen_at) = (false, false, None);
                    self.request_close();
                }
            }
            DatabaseCommand::Close { stopped } => self.close(stopped),
            DatabaseCommand::Peers(peers) => self.peers = peers,
            DatabaseCommand::Register(registered) => {
                if self.registered.as_ref().is_none_or(|it| it.revision <= registered.revision) {
                    self.registered = Some(registered.clone());
                }
                self.submit(ReplicaCommand::Copy(Command::Registered(registered)));
            }
            DatabaseCommand::Perform { ticket, operation } => {
                self.perform(Caller::Supervisor(ticket), operation);
            }
            DatabaseCommand::Cancel { ticket } => {
                self.operations.remove(&Caller::Supervisor(ticket));
                self.transfer.take_if(|transfer| transfer.is_standby && transfer.ticket == ticket);
            }
            DatabaseCommand::Position { ticket } => {
                let open = self.open.as_ref();
                let position = open.and_then(|open| open.machine.in_sync_position(self.cx.me));
                self.emit(DatabaseEvent::Position { ticket, position });
            }
            DatabaseCommand::Probe { ticket } => self.probe(ticket),
            DatabaseCommand::Write { ticket, row } => self.program.writes.push_back((ticket, row)),
            DatabaseCommand::ProgramExited => self.on_program_exit(),
            DatabaseCommand::ReleaseStandby { ticket } if !self.is_standby() => {
                self.emit(DatabaseEvent::Done { ticket, result: Ok(()) });
            }
            DatabaseCommand::OpenStandby { .. } | DatabaseCommand::ReleaseStandby { .. } => {
                self.deferred.push_back(command);
            }
            DatabaseCommand::InspectStandby { ticket, reads_pages } => {
                let inspected = self.inspect_standby(reads_pages);
                self.answer_standby(ticket, inspected);
            }
            DatabaseCommand::DescribeStandby { ticket } => self.answer_standby(ticket, Ok(())),
            DatabaseCommand::FetchStandby { ticket, from } => self.fetch_standby(ticket, from),
            DatabaseCommand::ApplyStandby { ticket, to, is_lost } => {
                let applied = self.apply_standby(to, is_lost);
                self.answer_standby(ticket, applied);
            }
            DatabaseCommand::CloseStandby => self.close_standby(),
            DatabaseCommand::Install(..) => {
                self.is_paused = true;
                self.deferred.push_back(command);
                self.request_close();
            }
            DatabaseCommand::PrepareRestore(new, token) => {
                self.pending_restore = Some((new, token));
            }
            DatabaseCommand::Resume => self.is_paused = false,
            DatabaseCommand::Fault(fault) => self.inject(fault),
            DatabaseCommand::FailPower => self.power = Power::Failing,
        }
    }

    fn inject(&mut self, fault: FileFault) {
        if fault == FileFault::Wipe {
            self.close_standby();
            if self.open.is_some() {
                self.on_closed(Err("the directory was emptied".to_owned()));
            }
        }
        // Only a closed replica reads its log and its record again.
        let is_open = self.open.is_some() || self.standby.is_some();
        match fault {
            FileFault::RevertLog | FileFault::DamageState(_) if is_open => {}
            FileFault::RevertDirectory(_) if is_open || self.openings > 0 => {}
            FileFault::WriteByHand(_) if self.program.is_in_gate => {}
            FileFault::DeclareMigration { row, fails } if !is_open => {
                // After an I/O error, the replica's record must leave the choice to the operator.
                let _ = self.migrate(row, fails);
            }
            _ => self.disk.inject(fault),
        }
    }

    fn migrate(&mut self, row: u32, fails: bool) -> Result<(), String> {
        let Ok(migration) = local::begin_migration(&mut self.disk)? else { return Ok(()) };
        let copy = self.disk.contents().expect("it has been verified");
        self.disk.commit_offline(row);
        match fails {
            true => local::undo_migration(&mut self.disk, migration, &copy),
            false => local::finish_migration(&mut self.disk, migration),
        }
    }

    fn on_durable(&mut self, held: Held) {
        let session = self.open.as_ref().map(|open| open.session);
        match held {
            Held::Emit(event) => self.outputs.push(Output::Emit(event)),
            Held::Event(of, event) if Some(of) == session => self.replica().progress.apply(event),
            Held::Step(of, caller, step) if Some(of) == session => self.advance(caller, step),
            Held::JobDone(of, status) if Some(of) == session => {
                let open = self.replica();
                (open.is_blocked, open.file_status) = (false, status);
            }
            Held::Fetched(of, ticket, history) if Some(of) == session => {
                self.on_fetched(ticket, history);
            }
            Held::Event(..) | Held::Step(..) | Held::JobDone(..) | Held::Fetched(..) => {}
        }
    }

    fn on_tick(&mut self) {
        let now = self.cx.now;
        self.reopen_at.take_if(|at| *at <= now);
        if self.transfer.as_ref().is_some_and(|transfer| transfer.deadline <= now) {
            self.end_transfer(None);
        }
        if self.open.as_ref().and_then(|open| open.machine.deadline()).is_some_and(|at| at <= now) {
            self.step_machine(Input::Tick);
        }
        self.wake_operations();
        self.maintain_connections();
        self.run_file_thread();
    }
}

impl Machine for SimulatedDatabase {
    type Message = DatabaseMessage;
    type Record = DiskRecord;
    type Command = DatabaseCommand;
    type Event = DatabaseEvent;

    fn restore(&mut self, record: DiskRecord) {
        self.disk.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        (self.cx, self.disk.rng) = (cx, Rng::new(cx.entropy));
        match input {
            Input::Start => {}
            Input::Command(command) => self.on_command(command),
            Input::Message { message: DatabaseMessage::Durable(held), .. } => self.on_durable(held),
            Input::Message { from, message } => self.on_message(from, message),
            Input::Link { peer, up } => self.on_link(peer, up),
            Input::Tick => self.on_tick(),
        }
        self.open_if_due();
        self.poll_operations();
        self.run_program();
        self.start_fetch();
        self.schedule_job();
        self.publish();
        let (mut journal, rng) = (self.disk.take_journal(), &mut self.disk.rng);
        if self.power == Power::Failing && journal.len() >= INTERRUPTED_WRITES && rng.below(2) == 0
        {
            journal.truncate(1 + rng.below(journal.len() as u64 - 1) as usize);
            self.outputs.clear();
            self.power = Power::Off;
        }
        journal.into_iter().for_each(|record| fx.persist(record));
        for output in self.outputs.drain(..) {
            match output {
                Output::Send(to, message) => fx.send(to, message),
                Output::SendNow(to, message) => fx.send_now(to, message),
                Output::Emit(event) => fx.emit_now(event),
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        let open = self.open.iter();
        let open =
            open.flat_map(|it| [it.machine.deadline(), it.job_at, it.poll_at, Some(it.dial_at)]);
        let own = [self.reopen_at, self.transfer.as_ref().map(|transfer| transfer.deadline)];
        open.chain(own).chain(self.operations.values().map(Pending::deadline)).fold(None, earliest)
    }

    fn check(&self) {
        if let Some(open) = &self.open {
            open.machine.check();
            assert!(self.standby.is_none(), "the file is open twice");
        }
    }
}
