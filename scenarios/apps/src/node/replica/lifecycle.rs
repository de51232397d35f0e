//! Opens the replica, steps its state machine, publishes its status, and closes it.

use std::collections::{BTreeMap, VecDeque};

use quorate_core::machine::{Effects, Input, Machine, NodeId};
use quorate_core::replication::local::{
    self, Disk, Loaded, Prepared, ReplicaCommand, ReplicaEvent, ReplicaFile, ReplicaLog,
    ReplicaMachine, ReplicaProgress, ReportFlags, Status,
};
use quorate_core::replication::{Command, Config, Message, Record};

use super::file::Job;
use super::interface::{DatabaseCommand, DatabaseEvent, DatabaseMessage, Held};
use super::{OpenReplica, Output, SimulatedDatabase};
use crate::node::disk::SimulatedDisk;

/// Delay before a failed replica is reopened, in milliseconds.
const REOPEN_DELAY_MS: u64 = 1_000;

/// Receives the effects of the replica's state machine.
struct Edge<'a> {
    me: NodeId,
    session: u64,
    disk: &'a mut SimulatedDisk,
    log: &'a mut ReplicaLog,
    progress: &'a mut ReplicaProgress,
    jobs: &'a mut VecDeque<Job>,
    links: &'a BTreeMap<NodeId, u64>,
    outputs: &'a mut Vec<Output>,
}

impl Edge<'_> {
    fn wrap(&self, to: NodeId, message: Message) -> Option<DatabaseMessage> {
        let session = self.session;
        self.links.contains_key(&to).then_some(DatabaseMessage::Copy { session, message })
    }
}

impl Effects<ReplicaMachine> for Edge<'_> {
    fn persist(&mut self, record: Record) {
        let position = self.disk.append(record.clone());
        if self.log.record(position, &record) {
            self.jobs.push_back(Job::Record(position, record));
        }
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.outputs.extend(self.wrap(to, message).map(|it| Output::Send(to, it)));
    }

    fn send_now(&mut self, to: NodeId, message: Message) {
        self.outputs.extend(self.wrap(to, message).map(|it| Output::SendNow(to, it)));
    }

    fn emit(&mut self, event: ReplicaEvent) {
        let held = DatabaseMessage::Durable(Held::Event(self.session, event));
        self.outputs.push(Output::Send(self.me, held));
    }

    fn emit_now(&mut self, event: ReplicaEvent) {
        self.progress.apply(event);
    }
}

impl SimulatedDatabase {
    /// Steps the state machine, if the replica is open.
    pub(super) fn step_machine(&mut self, input: Input<ReplicaMachine>) {
        let Some(OpenReplica { session, machine, log, progress, jobs, links, .. }) = &mut self.open
        else {
            return;
        };
        let (me, session, disk, outputs) =
            (self.cx.me, *session, &mut self.disk, &mut self.outputs);
        let mut edge = Edge { me, session, disk, log, progress, jobs, links, outputs };
        machine.handle(self.cx, input, &mut edge);
    }

    pub(super) fn submit(&mut self, command: ReplicaCommand) {
        self.step_machine(Input::Command(command));
    }

    /// Executes the commands that need the replica closed, and then opens it if it should be open.
    pub(super) fn open_if_due(&mut self) {
        if self.open.is_some() {
            return;
        }
        while let Some(command) = self.deferred.pop_front() {
            match command {
                DatabaseCommand::OpenStandby { ticket } => {
                    let opened = self.open_standby();
                    self.answer_standby(ticket, opened);
                }
                DatabaseCommand::ReleaseStandby { ticket } => {
                    let result = self.release_standby();
                    self.emit(DatabaseEvent::Done { ticket, result });
                }
                DatabaseCommand::Install(pages, token) => {
                    // The operator repeats a restore that has failed.
                    while let Err(why) = local::install(&mut self.disk, &pages, token) {
                        assert!(why.contains("I/O error"), "a restore must succeed: {why}");
                        let _ = self.disk.io();
                    }
                    self.emit(DatabaseEvent::Installed);
                }
                other => unreachable!("{other:?} is never deferred"),
            }
        }
        if let (Some(copies), None, None) = (self.copies, self.reopen_at, &self.standby)
            && !self.is_paused
            && let Err(why) = self.open_replica(copies)
        {
            self.on_closed(Err(why));
        }
    }

    fn open_replica(&mut self, copies: usize) -> Result<(), String> {
        self.disk.io()?;
        let config = Config { copies, ..Config::default() };
        let circumstances = self.disk.circumstances(self.cx.me)?;
        let Prepared::Ready(loaded, loss) = local::prepare(&mut self.disk, config, circumstances)?
        else {
            self.emit(DatabaseEvent::Refused);
            return Err("the file does not match its seal".to_owned());
        };
        self.disk.unmark_copy();
        if loss.is_some() {
            self.emit(DatabaseEvent::Damaged);
        }
        let Loaded { mut machine, mut log, mark } = *loaded;
        let mut redo = Vec::new();
        for (position, record) in self.disk.open_log() {
            if log.record(position, &record) {
                redo.push((position, record.clone()));
            }
            machine.restore(record);
        }
        let file = ReplicaFile::new(self.cx.me, copies, &self.disk);
        let (session, file_status) = (self.disk.rng.next_u64(), file.status().clone());
        self.hold(Held::JobDone(session, file_status.clone()));
        self.openings += 1;
        self.open = Some(OpenReplica {
            session,
            machine,
            log,
            progress: ReplicaProgress::default(),
            file: Some(file),
            notified: file_status.clone(),
            awaited: 0,
            file_status,
            jobs: [Job::Open(mark, redo)].into(),
            job_at: None,
            is_blocked: true,
            is_closing: false,
            poll_at: None,
            dial_at: self.cx.now.after_ms(1),
            links: BTreeMap::new(),
            last_fetch: None,
            is_fetching: false,
        });
        self.step_machine(Input::Start);
        if let Some(registered) = self.registered.clone() {
            self.submit(ReplicaCommand::Copy(Command::Registered(registered)));
        }
        Ok(())
    }

    pub(super) fn request_close(&mut self) {
        if let Some(open) = self.open.as_mut().filter(|open| !open.is_closing) {
            open.is_closing = true;
            open.jobs.push_back(Job::Close { stopped: self.is_stopped });
            self.submit(ReplicaCommand::Close);
        }
    }

    pub(super) fn close(&mut self, stopped: bool) {
        (self.copies, self.is_stopped, self.pending_restore) = (None, stopped, None);
        self.request_close();
        if self.reopen_at.take().is_some() {
            self.give_up();
        }
    }

    /// Stops reopening a failed replica.
    fn give_up(&mut self) {
        self.set_report(None);
        if self.is_stopped
            && let Err(why) =
                local::note_stop_after_failure(&mut self.disk, self.cx.me, self.registered.as_ref())
        {
            self.emit(DatabaseEvent::Failed(why));
        }
    }

    /// Drops the replica after it has been closed cleanly, or has failed.
    pub(super) fn on_closed(&mut self, result: Result<(), String>) {
        if let Some(open) = self.open.take() {
            let peers = open.links.into_keys();
            self.outputs.extend(peers.map(|peer| Output::Send(peer, DatabaseMessage::Goodbye)));
        }
        self.disk.release();
        self.transfer = None;
        self.fail_operations(result.as_ref().err().map(String::as_str));
        let Err(why) = result else { return self.set_report(None) };
        self.emit(DatabaseEvent::Failed(why));
        if self.copies.is_none() {
            return self.give_up();
        }
        (self.has_failed, self.reopen_at) = (true, Some(self.cx.now.after_ms(REOPEN_DELAY_MS)));
        let edited = self.is_edited();
        self.set_report(Some(ReportFlags { failed: true, edited, ..ReportFlags::default() }));
    }

    fn set_report(&mut self, report: Option<ReportFlags>) {
        if std::mem::replace(&mut self.report, report) != report {
            self.emit(DatabaseEvent::Report(report));
        }
    }

    pub(super) fn publish(&mut self) {
        let (me, open) = (self.cx.me, self.open.as_ref().filter(|open| !open.is_closing));
        let status = open.map(|it| Status::of(self.openings, &it.progress, &it.file_status));
        // The report of a failure stays in place until the file has been read.
        let report = open.filter(|open| !self.has_failed || open.file_status.read).map(|open| {
            let set = open.machine.replication().registered().in_sync.as_ref();
            let is_member = set.is_some_and(|set| set.members.contains(&me));
            ReportFlags::of(&open.file_status, is_member, open.machine.is_trusted(me))
        });
        if status != self.status {
            self.status.clone_from(&status);
            self.outputs.push(Output::Emit(DatabaseEvent::Status(status)));
        }
        if report.is_some() {
            self.set_report(report);
        }
    }
}
