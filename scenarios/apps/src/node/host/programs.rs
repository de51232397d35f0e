//! Simulated processes and their watchdog. A process takes time to start and to stop, may ignore
//! the request to stop, and dies with its node.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_core::apps::activation::Step;
use quorate_core::apps::activation::stop::Progress;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::hooks::{Hook, Invocation, RETRY_MS};
use quorate_core::apps::lifecycle::agent;
use quorate_core::apps::record::State;
use quorate_core::apps::service;
use quorate_core::apps::values::Name;
use quorate_core::machine::{Time, earliest};
use quorate_core::supervisor::Command;
use quorate_sim::violated;

use super::saves::{Action, Watchdog};
use super::{Fx, Node, NodeEvent, Work};
use crate::node::replica::DatabaseCommand;
use crate::node::sites::{CRASH_AFTER, HANGS};

/// Maximum time that a process takes to start, to become ready, or to stop, in microseconds.
const DELAY_US: u64 = 400_000;
/// One process in this many ignores the request to stop.
const HANGS_EVERY: u64 = 3;
/// The time that a version which hangs takes to become ready, in milliseconds.
const HANG_MS: u64 = 3_600_000;
/// Maximum time that `before_move` takes, in microseconds.
const HOOK_US: u64 = 2_000_000;

#[derive(Clone, Debug)]
pub(super) struct Process {
    pid: u64,
    /// The agent's operation that started it.
    started_by: u64,
    /// The operation that waits for its start or its readiness, and when that ends.
    starting: Option<(u64, Time)>,
    /// The operation that waits for its exit, and when it exits unless it hangs.
    stopping: Option<(u64, Option<Time>)>,
    /// When the watchdog kills it.
    until: Option<Time>,
    /// The row whose commit it is waiting for.
    row: Option<u32>,
    definition: Arc<Definition>,
    /// When it crashes, if its version is broken.
    crashes: Option<Time>,
    /// When its failed `after_move` is due again.
    announces: Option<Time>,
    /// Its runs of `before_move`, oldest first, with their ends and results.
    consents: Vec<(Time, Invocation, Result<(), String>)>,
    /// Why it may not be moved: the state of its latest `before_move`.
    objection: Option<&'static str>,
    /// Idle for a pool, whose stop the agent times.
    watchdog: Watchdog,
}

impl Process {
    pub(super) fn deadline(&self) -> Option<Time> {
        let ready = self.starting.filter(|_| !self.watchdog.is_importing()).map(|(_, at)| at);
        let exit = self.stopping.and_then(|(_, at)| at);
        let hook = self.consents.first().map(|(at, ..)| *at);
        let watchdog = self.watchdog.deadline();
        [ready, exit, self.until, self.crashes, hook].into_iter().fold(watchdog, earliest)
    }
}

impl Node {
    /// Returns the process id of an application's program, if it runs at `now` by this node's clock.
    pub(in crate::node) fn process(&self, app: &Name, now: Time) -> Option<u64> {
        let process = self.processes.get(app)?;
        process.until.is_none_or(|until| now < until).then_some(process.pid)
    }

    /// Returns the id and the definition of an application's process, unless it is starting or stopping.
    pub(in crate::node) fn serving(&self, app: &Name) -> Option<(u64, &Definition)> {
        let is_serving = |it: &&Process| it.starting.is_none() && it.stopping.is_none();
        self.processes.get(app).filter(is_serving).map(|it| (it.pid, &*it.definition))
    }

    pub(super) fn set_deadline(&mut self, until: Option<Time>) {
        self.lock = until;
        if let Some(process) = self.processes.get_mut(&self.sites.singleton) {
            process.until = until.or(process.until);
        }
    }

    pub(super) fn on_agent_event(&mut self, event: agent::Event, fx: Fx<'_>) {
        let at = self.cx.now.after_us(1 + (self.rng.below(DELAY_US) >> self.rng.below(6)));
        match event {
            agent::Event::Do { run, step: Step::Start, definition, .. } => {
                self.spawn(definition, run, at, fx);
            }
            agent::Event::Do { app, run, definition, .. } => {
                let at = if definition.env.contains_key(HANGS) { at.after_ms(HANG_MS) } else { at };
                if let Some(process) = self.processes.get_mut(&app) {
                    process.starting = Some((run, at));
                }
            }
            agent::Event::Undo { app, run, step } => {
                if self.begin_undo(&app).is_some() && step == Step::Start {
                    let exit = (self.rng.below(HANGS_EVERY) != 0).then_some(at);
                    let process = self.processes.get_mut(&app).expect("it has just been found");
                    (process.starting, process.stopping) = (None, Some((run, exit)));
                    if app == self.sites.singleton {
                        self.stop_singleton(run, exit.is_none(), fx);
                    }
                } else {
                    self.tell(Command::Agent(agent::Command::Ended { app, run, result: Ok(()) }));
                }
            }
            agent::Event::Hook { app, invocation } => {
                let result = if self.rng.below(3) == 0 { Err("busy".to_owned()) } else { Ok(()) };
                match (self.processes.get_mut(&app), invocation.hook) {
                    (Some(process), Hook::AfterMove) => {
                        process.announces = result.is_err().then(|| self.cx.now.after_ms(RETRY_MS));
                    }
                    (Some(process), Hook::BeforeMove) if self.sites.only_moves => {
                        process.objection = Some("the hook was still running");
                        let ends = at.after_us(self.rng.below(HOOK_US));
                        return process.consents.push((ends, invocation, result));
                    }
                    _ => {}
                }
                self.tell(Command::Agent(agent::Command::HookEnded { app, invocation, result }));
            }
            agent::Event::Report { app, report } if self.sites.zones.is_some() => {
                self.publish_service(&app, report.is_some_and(|it| it.state == State::Ready));
            }
            agent::Event::Halt { app, run } => {
                let process = self.processes.get(&app).filter(|_| app == self.sites.singleton);
                if process.is_some_and(|it| !it.watchdog.has_exited()) {
                    self.report_stop(run, Progress::Killed);
                }
                let saves = self.sites.saves.is_some();
                self.exit(
                    &app,
                    if saves { "stop cut short" } else { "program killed on stop" },
                    fx,
                );
            }
            _ => {}
        }
    }

    fn stop_singleton(&mut self, run: u64, hangs: bool, fx: Fx<'_>) {
        let process = self.processes.get_mut(&self.sites.singleton).expect("it is being stopped");
        let limit = (self.cx.now, process.definition.stop_within.0);
        process.watchdog.on_signal(limit.0, limit.1);
        if process.watchdog.is_importing() {
            return self.exit(&self.sites.singleton.clone(), "import cancelled", fx);
        }
        if let Some(saves) = self.sites.saves {
            process.stopping = Some((run, None));
            let rows = process.watchdog.begin_save(limit, (hangs, saves), &mut self.rng);
            fx.emit_now(NodeEvent::Saving(rows));
        }
        self.report_stop(run, Progress::Exiting);
    }

    fn report_stop(&mut self, run: u64, progress: Progress) {
        let app = self.sites.singleton.clone();
        self.tell(Command::Agent(agent::Command::Stopping { app, run, progress }));
    }

    pub(super) fn advance_watchdog(&mut self, fx: Fx<'_>) {
        let app = self.sites.singleton.clone();
        while let Some(process) = self.processes.get_mut(&app)
            && let Some(action) = process.watchdog.poll(self.cx.now, &mut self.rng)
        {
            let pid = process.pid;
            match (action, process.stopping) {
                (Action::Write(row, takes_ms), _) => {
                    self.hang_disk(takes_ms);
                    self.commit(pid, 0, row, fx);
                }
                (Action::Congest(ms), _) => {
                    self.congested_until = self.cx.now.after_ms(ms);
                    self.hang_disk(ms);
                }
                (Action::Report(progress), Some((run, _))) => self.report_stop(run, progress),
                (Action::Report(_), None) => unreachable!("only a stop has reports"),
                (Action::Begin, _) => {
                    process.starting =
                        process.starting.map(|(run, _)| (run, self.cx.now.after_ms(1)));
                    fx.emit_now(NodeEvent::Started(pid));
                }
                (Action::Exit(why), _) => self.exit(&app, why, fx),
            }
        }
    }

    fn begin_undo(&mut self, app: &Name) -> Option<&mut Process> {
        let process = self.processes.get_mut(app)?;
        let is_moved = self.sites.only_moves && *app == self.sites.singleton;
        if let Some(objection) =
            process.objection.filter(|_| is_moved && process.starting.is_none())
        {
            let promise = "a planned move waits until `before_move` has succeeded";
            let actual = format!("it was stopped although {objection}");
            panic!("{}", violated(promise, "the program keeps running", actual));
        }
        process.announces = None;
        Some(process)
    }

    /// Everything that is due must have happened.
    pub(super) fn check_hooks(&self) {
        assert!(
            self.find(|it| it.announces.is_some_and(|at| at < self.cx.now)).is_none(),
            "a failed `after_move` must be retried while its program runs: expected another run, but none came"
        );
    }

    fn publish_service(&mut self, app: &Name, is_ready: bool) {
        let node = self.cx.me;
        let record = format!(
            r#"{{"node":"{node}","address":"host","service":{{"port":80}},"state":"passing"}}"#
        );
        self.tell(Command::Publish(
            service::key(app, &service::id_of(app, node)),
            is_ready.then(|| record.into()),
        ));
    }

    fn spawn(&mut self, definition: Arc<Definition>, run: u64, at: Time, fx: Fx<'_>) {
        let app = definition.name.clone();
        let crashes =
            definition.env.get(CRASH_AFTER).map(|ms| at.after_ms(ms.parse().expect("a number")));
        let (pid, is_singleton) = (self.rng.next_u64(), app == self.sites.singleton);
        let until = is_singleton.then(|| self.lock.expect("a singleton starts under its lock"));
        let starting = Some((run, at));
        let mut files = VecDeque::new();
        if is_singleton {
            // A commit that seemed to fail may have been replicated.
            let saved: Vec<u32> = self.databases[0].rows().into_iter().collect();
            files.extend(self.unsaved.drain(..).filter(|row| !saved.contains(row)));
            self.work.push_back(Work::Watchdog);
        }
        let has_begun = files.is_empty();
        let process = Process {
            pid,
            started_by: run,
            starting,
            stopping: None,
            until,
            row: None,
            definition,
            crashes,
            announces: None,
            consents: Vec::new(),
            objection: Some("the hook had not run"),
            watchdog: Watchdog::new(files),
        };
        let earlier = self.processes.insert(app, process);
        assert!(earlier.is_none(), "a program must not be started twice on one node");
        if is_singleton && has_begun && until > Some(self.cx.now) {
            fx.emit_now(NodeEvent::Started(pid));
        }
    }

    fn exit(&mut self, app: &Name, why: &'static str, fx: Fx<'_>) {
        let Some(process) = self.processes.remove(app) else { return };
        if *app == self.sites.singleton {
            self.tell_databases(&DatabaseCommand::ProgramExited, fx);
            self.unsaved = process.watchdog.files;
            if let Some((run, _)) = process.stopping.filter(|_| !self.unsaved.is_empty()) {
                self.report_stop(run, Progress::Unsaved(why.to_owned()));
            }
        }
        fx.emit_now(NodeEvent::Exited(app.clone(), why));
        let (app, why) = (app.clone(), why.to_owned());
        self.tell(Command::Agent(match (process.stopping, process.starting) {
            (Some((run, _)), _) => agent::Command::Ended { app, run, result: Ok(()) },
            (_, Some((run, _))) if run == process.started_by => {
                agent::Command::Ended { app, run, result: Err(why) }
            }
            _ => agent::Command::Broke { app, run: process.started_by, why },
        }));
    }

    fn find(&self, wanted: impl Fn(&Process) -> bool) -> Option<Name> {
        self.processes.iter().find(|(_, process)| wanted(process)).map(|(app, _)| app.clone())
    }

    pub(super) fn crash_process(&mut self, pid: u64, fx: Fx<'_>) {
        if let Some(app) = self.find(|process| process.pid == pid) {
            self.exit(&app, "program crashed", fx);
        }
    }

    pub(super) fn run_watchdog(&mut self, fx: Fx<'_>) {
        if let Some(app) = self.find(|it| it.until.is_some_and(|until| until <= self.cx.now)) {
            self.exit(&app, "program killed by its watchdog", fx);
        }
    }

    pub(super) fn advance_processes(&mut self, fx: Fx<'_>) {
        let now = self.cx.now;
        if let Some(app) = self.find(|it| matches!(it.stopping, Some((_, Some(at))) if at <= now)) {
            self.exit(&app, "program stopped", fx);
        }
        if let Some(app) = self.find(|it| it.crashes.is_some_and(|at| at <= now)) {
            self.exit(&app, "broken version crashed", fx);
        }
        if let Some(process) = self.processes.get_mut(&self.sites.singleton)
            && process.consents.first().is_some_and(|(at, ..)| *at <= now)
        {
            let (_, invocation, result) = process.consents.remove(0);
            if process.consents.is_empty() {
                process.objection = result.is_err().then_some("the hook had failed");
            }
            let app = self.sites.singleton.clone();
            self.tell(Command::Agent(agent::Command::HookEnded { app, invocation, result }));
        }
        self.advance_watchdog(fx);
        let mut begun = self.processes.iter_mut().filter(|(_, it)| !it.watchdog.is_importing());
        let started = begun.find_map(|(app, process)| {
            Some((process.starting.take_if(|(_, at)| *at <= now)?.0, app.clone()))
        });
        if let Some((run, app)) = started {
            self.tell(Command::Agent(agent::Command::Ended { app, run, result: Ok(()) }));
        }
    }

    pub(super) fn write(&mut self, pid: u64, database: usize, row: u32, fx: Fx<'_>) {
        if self.find(|it| it.pid == pid && it.watchdog.is_serving()).is_some() {
            self.commit(pid, database, row, fx);
        }
    }

    fn commit(&mut self, pid: u64, database: usize, row: u32, fx: Fx<'_>) {
        if let Some(process) = self.processes.values_mut().find(|process| process.pid == pid) {
            process.row = Some(row);
            process.watchdog.on_commit(self.cx.now);
            self.tell_database(database, DatabaseCommand::Write { ticket: row.into(), row }, fx);
        }
    }

    /// A commit is acknowledged only if its process is still there to see it succeed.
    pub(super) fn on_committed(&mut self, row: u32, ok: bool, fx: Fx<'_>) {
        let Some(process) = self.processes.values_mut().find(|it| it.row == Some(row)) else {
            return;
        };
        if !process.watchdog.on_committed(ok, self.cx.now) {
            fx.emit_now(NodeEvent::Committed { pid: process.pid, row, ok });
        }
        self.work.push_back(Work::Watchdog);
    }
}
