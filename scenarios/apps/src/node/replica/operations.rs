//! Executes the steps of operations, and the program's commits through the commit gate.

use std::collections::VecDeque;

use quorate_core::machine::Time;
use quorate_core::replication::local::{Operation, Step, Wait, may_restore};

use super::file::Job;
use super::interface::{Caller, DatabaseEvent, Held};
use super::{Output, SimulatedDatabase};

/// Duration of [`Step::Sleep`], in milliseconds.
const SLEEP_MS: u64 = 100;

/// What a running operation waits for.
#[derive(Clone, Debug)]
pub(super) enum Pending {
    Opening(Operation),
    /// The disk or the file thread.
    Reply,
    Sleep(Time, Step),
    Progress(Wait),
}

impl Pending {
    pub(super) fn deadline(&self) -> Option<Time> {
        if let Pending::Sleep(until, _) = self { Some(*until) } else { None }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Program {
    /// The tickets and rows of the pending commits.
    pub(super) writes: VecDeque<(u64, u32)>,
    /// Whether the first of them is in the gate.
    pub(super) is_in_gate: bool,
    has_failed: bool,
    /// The number of commits that have entered the gate.
    commits: u64,
}

impl SimulatedDatabase {
    pub(super) fn perform(&mut self, caller: Caller, operation: Operation) {
        self.operations.insert(caller, Pending::Reply);
        if self.open.is_some() {
            self.advance(caller, operation.start());
        } else if operation.waits_until_open() && self.copies.is_some() && self.reopen_at.is_none()
        {
            self.operations.insert(caller, Pending::Opening(operation));
        } else {
            self.finish(caller, Err("the replica is not open".to_owned()));
        }
    }

    /// Executes steps until one has to wait, unless the operation was cancelled.
    pub(super) fn advance(&mut self, caller: Caller, mut step: Step) {
        if !self.operations.contains_key(&caller) {
            return;
        }
        let pending = loop {
            step = match step {
                Step::Query(query) => {
                    let open = self.replica();
                    let held = Held::Step(open.session, caller, query.answer(&open.machine));
                    self.hold(held);
                    break Pending::Reply;
                }
                Step::File(job) => {
                    self.replica().jobs.push_back(Job::Step(caller, job));
                    break Pending::Reply;
                }
                Step::Command(command, next) => {
                    self.submit(command);
                    *next
                }
                Step::Sleep(next) => break Pending::Sleep(self.cx.now.after_ms(SLEEP_MS), *next),
                Step::Wait(wait) => break Pending::Progress(wait),
                Step::Restore => {
                    let current = self.replica().machine.replication().writes_under();
                    match self.pending_restore.take() {
                        Some((new, token)) if may_restore(Some(token), current) => {
                            self.outputs.push(Output::Emit(DatabaseEvent::Restoring(new.clone())));
                            self.replica().jobs.push_back(Job::Put(caller, new));
                            break Pending::Reply;
                        }
                        _ => Step::Done(Ok(())),
                    }
                }
                Step::Done(result) => return self.finish(caller, result),
            };
        };
        self.operations.insert(caller, pending);
    }

    pub(super) fn wake_operations(&mut self) {
        for (caller, pending) in self.operations.clone() {
            if let Pending::Sleep(until, step) = pending
                && until <= self.cx.now
            {
                self.advance(caller, step);
            }
        }
    }

    pub(super) fn poll_operations(&mut self) {
        for (caller, pending) in self.operations.clone() {
            match pending {
                Pending::Opening(operation) => self.perform(caller, operation),
                Pending::Progress(wait) => {
                    if let Some(result) = wait.poll(&self.replica().progress) {
                        self.finish(caller, result);
                    }
                }
                Pending::Reply | Pending::Sleep(..) => {}
            }
        }
    }

    /// Ends all operations, because the replica has closed.
    pub(super) fn fail_operations(&mut self, why: Option<&str>) {
        for (caller, pending) in self.operations.clone() {
            let why = match pending {
                Pending::Progress(wait) => wait.interrupted(),
                _ => why.unwrap_or("the replica was closed").to_owned(),
            };
            self.finish(caller, Err(why));
        }
    }

    fn finish(&mut self, caller: Caller, result: Result<(), String>) {
        self.operations.remove(&caller);
        match caller {
            Caller::Supervisor(ticket) => {
                // The supervisor must not see a status that is older than the result.
                self.publish();
                self.outputs.push(Output::Emit(DatabaseEvent::Done { ticket, result }));
            }
            Caller::Gate(_) => self.end_commit(result.is_ok()),
        }
    }

    fn end_commit(&mut self, ok: bool) {
        let (ticket, _) = self.program.writes.pop_front().expect("a commit is pending");
        (self.program.is_in_gate, self.program.has_failed) = (false, !ok);
        if ok {
            // The gate lets the program's own fsync proceed.
            self.disk.sync_file();
        }
        self.emit(DatabaseEvent::Committed { ticket, ok });
    }

    pub(super) fn run_program(&mut self) {
        while let (false, Some(&(_, row))) = (self.program.is_in_gate, self.program.writes.front())
        {
            // The simulated WAL has room for one commit.
            if self.disk.has_uncaptured_manual_write() {
                return;
            }
            if self.program.has_failed || !self.disk.program_writes(row) {
                self.end_commit(false);
            } else {
                self.program.is_in_gate = true;
                self.program.commits += 1;
                self.perform(Caller::Gate(self.program.commits), Operation::Commit);
            }
        }
    }

    pub(super) fn on_program_exit(&mut self) {
        self.operations.remove(&Caller::Gate(self.program.commits));
        while !self.program.writes.is_empty() {
            self.end_commit(false);
        }
        self.program.has_failed = false;
        self.disk.program_exits();
    }
}
