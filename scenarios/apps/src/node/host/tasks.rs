//! Executes the supervisor's tasks on the databases, and passes on what the databases report.

use quorate_core::apps::record::{CopyReport, Key, encode};
use quorate_core::apps::zone::proof::Positions;
use quorate_core::apps::zone::standby::Files;
use quorate_core::replication::local::ReportFlags;
use quorate_core::supervisor::{Command, Output, Task};

use super::{Fx, Node, NodeEvent};
use crate::node::replica::{DatabaseCommand, DatabaseEvent};
use crate::node::sites::UNFETCHABLE;

const SLOW_PROBE_MS: u64 = 2_500;
/// Maximum time that a node takes to fetch a version, in microseconds.
const STAGE_US: u64 = 800_000;

/// A task that needs an answer from several databases.
#[derive(Clone, Debug)]
pub(super) struct Gathering {
    remaining: usize,
    result: Result<Output, String>,
}

impl Node {
    pub(super) fn start_task(&mut self, ticket: u64, task: Task, fx: Fx<'_>) {
        let (output, command) = match task {
            Task::Send(gate, request) => {
                return self.send_request((ticket, false), gate.node.0, request, fx);
            }
            Task::Fetch(gate, request) => {
                return self.send_request((ticket, true), gate.node.0, request, fx);
            }
            Task::Database(name, operation) => {
                let perform = DatabaseCommand::Perform { ticket, operation };
                self.tasks.insert(ticket, Gathering { remaining: 1, result: Ok(Output::Done) });
                return self.tell_database(self.sites.database_index(&name), perform, fx);
            }
            Task::Stage(node, definition) => {
                let result = match node == self.cx.me || self.links.contains(&node) {
                    false => Ok(Output::Unreachable("no connection".to_owned())),
                    true if definition.env.contains_key(UNFETCHABLE) => {
                        Err("no such file".to_owned())
                    }
                    true => Ok(Output::Done),
                };
                let at = self.cx.now.after_us(1 + self.rng.below(STAGE_US));
                return drop(self.stages.insert(ticket, (at, result)));
            }
            Task::Probe(name) => {
                if self.has_slow_disk {
                    self.hang_disk(SLOW_PROBE_MS);
                }
                self.tasks.insert(ticket, Gathering { remaining: 1, result: Ok(Output::Done) });
                let index = self.sites.database_index(&name);
                return self.tell_database(index, DatabaseCommand::Probe { ticket }, fx);
            }
            Task::Apply { database, to, is_lost } => {
                self.gather(ticket, Output::Files(Files::new(), None));
                for index in 0..self.databases.len() {
                    let command = match self.sites.databases[index] == database {
                        true => DatabaseCommand::ApplyStandby { ticket, to, is_lost },
                        false => DatabaseCommand::DescribeStandby { ticket },
                    };
                    self.tell_database(index, command, fx);
                }
                return;
            }
            Task::Positions => {
                (Output::Positions(Some(Positions::new())), DatabaseCommand::Position { ticket })
            }
            Task::OpenStandby(_) => {
                let saved = self.saved_report.as_deref().cloned();
                (Output::Standby(saved, Files::new()), DatabaseCommand::OpenStandby { ticket })
            }
            Task::InspectStandby | Task::VerifyStandby => {
                let reads_pages = task == Task::VerifyStandby;
                if reads_pages {
                    self.on_completing_handover();
                }
                let inspect = DatabaseCommand::InspectStandby { ticket, reads_pages };
                (Output::Files(Files::new(), None), inspect)
            }
            Task::ReleaseStandby(_) => {
                self.save_report(None, fx);
                (Output::Done, DatabaseCommand::ReleaseStandby { ticket })
            }
        };
        self.gather(ticket, output);
        self.tell_databases(&command, fx);
    }

    pub(super) fn finish_stages(&mut self, fx: Fx<'_>) {
        let due = self.stages.iter().filter(|(_, (at, _))| *at <= self.cx.now);
        for ticket in due.map(|(ticket, _)| *ticket).collect::<Vec<_>>() {
            let (_, result) = self.stages.remove(&ticket).expect("it has just been found");
            self.finish_task(ticket, result, fx);
        }
    }

    fn gather(&mut self, ticket: u64, empty: Output) {
        self.tasks.insert(ticket, Gathering { remaining: self.databases.len(), result: Ok(empty) });
    }

    pub(super) fn cancel_task(&mut self, ticket: u64, fx: Fx<'_>) {
        self.tasks.remove(&ticket);
        self.stages.remove(&ticket);
        self.outgoing.retain(|_, request| request.ticket != ticket);
        self.tell_databases(&DatabaseCommand::Cancel { ticket }, fx);
    }

    pub(super) fn finish_task(&mut self, ticket: u64, result: Result<Output, String>, fx: Fx<'_>) {
        self.answer(ticket, |ticket| Command::Done { ticket, result }, fx);
    }

    /// Adds one database's answer to a task's output, and finishes the task after the last one.
    fn collect(
        &mut self,
        ticket: u64,
        add: impl FnOnce(&mut Output) -> Result<(), String>,
        fx: Fx<'_>,
    ) {
        let Some(mut task) = self.tasks.remove(&ticket) else { return };
        task.result = task.result.and_then(|mut output| add(&mut output).map(|()| output));
        task.remaining -= 1;
        if task.remaining == 0 {
            return self.finish_task(ticket, task.result, fx);
        }
        self.tasks.insert(ticket, task);
    }

    pub(super) fn on_database_event(&mut self, index: usize, event: DatabaseEvent, fx: Fx<'_>) {
        let (app, database) = (self.sites.singleton.clone(), self.sites.databases[index].clone());
        match event {
            DatabaseEvent::Status(status) => self.tell(Command::Replica { app, database, status }),
            DatabaseEvent::Report(flags) => {
                let report = flags.map(|ReportFlags { reading, edited, lost, absent, failed }| {
                    CopyReport { reading, edited, lost, absent, failed, ..CopyReport::default() }
                });
                let key = Key::Copy(app, database, self.cx.me).text();
                self.tell(Command::Publish(key, report.as_ref().map(encode)));
            }
            DatabaseEvent::Done { ticket, result } => self.collect(ticket, |_| result, fx),
            DatabaseEvent::Isolated { ticket } | DatabaseEvent::Full { ticket } => {
                let is_full = matches!(event, DatabaseEvent::Full { .. });
                let add = |output: &mut Output| {
                    *output = if is_full { Output::Full } else { Output::Isolated };
                    Ok(())
                };
                self.collect(ticket, add, fx);
            }
            DatabaseEvent::Position { ticket, position } => {
                let add = |output: &mut Output| {
                    match (&mut *output, position) {
                        (Output::Positions(Some(all)), Some(it)) => {
                            all.insert(database, (it.txid, it.checksum));
                        }
                        _ => *output = Output::Positions(None),
                    }
                    Ok(())
                };
                self.collect(ticket, add, fx);
            }
            DatabaseEvent::Standby { ticket, result } => {
                let add = |output: &mut Output| -> Result<(), String> {
                    if let Output::Standby(_, files) | Output::Files(files, _) = output {
                        files.insert(database, result?);
                    }
                    Ok(())
                };
                self.collect(ticket, add, fx);
            }
            DatabaseEvent::Fetched { ticket, result } => {
                self.finish_task(ticket, result.map(Output::Fetched), fx);
            }
            DatabaseEvent::Committed { ticket, ok } => self.on_committed(ticket as u32, ok, fx),
            DatabaseEvent::Installed => self.on_installed(fx),
            DatabaseEvent::Restoring(pages) => fx.emit_now(NodeEvent::Restoring(index, pages)),
            DatabaseEvent::Damaged => fx.emit_now(NodeEvent::ReplicaDamaged),
            DatabaseEvent::Refused => fx.emit_now(NodeEvent::ReplicaRefused),
            DatabaseEvent::Failed(why) => fx.emit_now(NodeEvent::ReplicaFailed(index, why)),
        }
    }
}
