//! Programs and their watchdogs, and what must hold whenever one starts.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::apps::activation::Step;
use quorate_core::apps::activation::stop::Progress;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::lifecycle::agent::{Command, Event};
use quorate_core::apps::record::{Key, Report};
use quorate_core::apps::values::{Mode, Name};
use quorate_core::machine::Time;
use quorate_core::supervisor;

use super::{Action, Node, World, id};

/// The environment variable of a version that crashes at once.
pub(in crate::supervisors) const BROKEN: &str = "BROKEN";
/// Interval between a program's commits, in milliseconds.
const COMMIT_MS: u64 = 400;
const STOPPED: &str = "stopped";

#[derive(Debug)]
pub(in crate::supervisors) struct Program {
    /// The operation that started it.
    pub(in crate::supervisors) run: u64,
    pub(in crate::supervisors) definition: Arc<Definition>,
    /// The operation that waits for its exit.
    pub(in crate::supervisors) stopped_by: Option<u64>,
    has_lock: bool,
}

#[derive(Debug, Default)]
pub(in crate::supervisors) struct Programs {
    pub(in crate::supervisors) running: BTreeMap<Name, Program>,
    pub(in crate::supervisors) deadlines: BTreeMap<Name, Time>,
    /// The additional time that a program takes to start, in milliseconds.
    pub(in crate::supervisors) start_ms: u64,
    /// The additional time that a program takes to exit, in milliseconds.
    pub(in crate::supervisors) stop_ms: u64,
    pub(in crate::supervisors) starts: u64,
    pub(in crate::supervisors) kills: u64,
    /// The status that the host was last given for each application.
    pub(in crate::supervisors) reports: BTreeMap<Name, Option<Report>>,
}

impl Programs {
    pub(super) fn clear(&mut self) {
        self.running.clear();
        self.deadlines.clear();
        self.reports.clear();
    }
}

impl World {
    pub(in crate::supervisors) fn runs_on(&self, node: usize) -> bool {
        self.nodes[node].programs.running.contains_key(&self.app)
    }

    pub(in crate::supervisors) fn crash_program(&mut self, node: usize) {
        let app = self.app.clone();
        if let Some(program) = self.nodes[node].programs.running.get(&app) {
            self.exit(node, &app, program.run, "crashed");
        }
    }

    fn tell_agent(&mut self, after_ms: u64, node: usize, command: Command) {
        self.schedule(after_ms, node, Action::Tell(0, supervisor::Command::Agent(command)));
    }

    pub(super) fn on_agent_event(&mut self, node: usize, event: Event) {
        let delay_ms = 1 + self.rng.below(30);
        match event {
            Event::Do { app, run, step: Step::Seal | Step::CatchUp | Step::Replicate, .. } => {
                let promise = "the supervisor performs the steps of databases itself";
                self.demand(node, self.nodes[node].cannot_replicate, promise);
                let result = Err("this platform has no replication".to_owned());
                self.tell_agent(0, node, Command::Ended { app, run, result });
            }
            Event::Do { app, run, step, token, definition } => {
                let mut delay_ms = delay_ms;
                if step == Step::Start {
                    self.spawn(node, run, token != 0, definition);
                    delay_ms += self.nodes[node].programs.start_ms;
                }
                self.tell_agent(delay_ms, node, Command::Ended { app, run, result: Ok(()) });
            }
            Event::Undo { app, run, step } => {
                let Programs { running, stop_ms, .. } = &mut self.nodes[node].programs;
                let Some(program) = running.get_mut(&app).filter(|_| step == Step::Start) else {
                    return self.tell_agent(0, node, Command::Ended { app, run, result: Ok(()) });
                };
                program.stopped_by = Some(run);
                let exit = Action::Exit(app.clone(), program.run, STOPPED);
                let exit_ms = delay_ms + *stop_ms;
                self.schedule(exit_ms, node, exit);
                self.note(node, format!("{app} signalled"));
                self.tell_agent(
                    0,
                    node,
                    Command::Stopping { app, run, progress: Progress::Exiting },
                );
            }
            Event::Halt { app, run } => {
                if let Some(program) = self.nodes[node].programs.running.get(&app) {
                    let started_by = program.run;
                    let progress = Progress::Killed;
                    self.tell_agent(0, node, Command::Stopping { app: app.clone(), run, progress });
                    self.exit(node, &app, started_by, "killed");
                }
            }
            Event::Report { app, report } => {
                self.nodes[node].programs.reports.insert(app, report);
            }
            Event::Hook { app, invocation } => {
                self.tell_agent(0, node, Command::HookEnded { app, invocation, result: Ok(()) });
            }
            _ => {}
        }
    }

    fn spawn(&mut self, node: usize, run: u64, has_lock: bool, definition: Arc<Definition>) {
        let app = definition.name.clone();
        self.note(node, format!("{app} started"));
        if has_lock && definition.mode == Mode::Singleton {
            self.check_start(node, &definition);
        }
        if definition.env.contains_key(BROKEN) {
            self.schedule(100, node, Action::Exit(app.clone(), run, "crashed"));
        }
        let site = &mut self.sites[self.nodes[node].zone];
        site.busy_until = site.busy_until.max(self.now).after_ms(site.start_cost_ms);

        let programs = &mut self.nodes[node].programs;
        programs.starts += 1;
        let program = Program { run, definition, stopped_by: None, has_lock };
        let is_first = programs.running.insert(app, program).is_none();
        self.demand(node, is_first, "a program is not started twice on one node");
    }

    fn check_start(&mut self, node: usize, definition: &Definition) {
        let host = &self.nodes[node];
        let site = &self.sites[host.zone];
        let is_rival = |other: &Node| {
            other.programs.running.get(&definition.name).is_some_and(|it| it.has_lock)
                && (other.zone == host.zone || !self.ledger.may_overlap)
        };
        let mut databases = definition.database.keys();
        let is_complete =
            |database: &Name| self.ledger.is_complete(database, host.disk.head(database), u64::MAX);
        let is_attached = |database| host.replicas.get(database).is_some_and(|it| it.is_attached);
        let deadline = host.programs.deadlines.get(&definition.name);
        let promises = [
            (!self.nodes.iter().any(is_rival), "at most one program runs"),
            (deadline.is_some_and(|at| self.now < *at), "a singleton starts under its lease"),
            (databases.clone().all(is_attached), "a program starts with every file attached"),
            (
                self.ledger.may_lose || databases.all(is_complete),
                "a program starts with every acknowledged commit",
            ),
            (!host.disk.is_corrupt, "a handover does not continue from a corrupt replica"),
            (
                host.disk.has_volumes != definition.volume.is_empty(),
                "volumes are named before their program starts, if it has any",
            ),
            (
                !site.view.deployments().restoring.contains(&self.app),
                "no program starts during a restore of several databases",
            ),
        ];
        promises.into_iter().for_each(|(holds, promise)| self.demand(node, holds, promise));
        if std::mem::take(&mut self.ledger.may_lose) {
            for database in definition.database.keys() {
                self.ledger.continue_from(database, self.nodes[node].disk.head(database));
            }
        }
    }

    pub(super) fn exit(&mut self, node: usize, app: &Name, run: u64, why: &'static str) {
        let programs = &mut self.nodes[node].programs;
        if programs.running.get(app).is_none_or(|it| it.run != run) {
            return;
        }
        programs.kills += u64::from(why.starts_with("killed"));
        let program = programs.running.remove(app).expect("it has just been found");
        self.note(node, format!("{app} {why}"));
        if why == STOPPED && program.definition.max_lag.is_some() {
            self.commit_locally(node);
        }
        let app = app.clone();
        let command = match program.stopped_by {
            Some(run) => Command::Ended { app, run, result: Ok(()) },
            None => Command::Broke { app, run, why: why.to_owned() },
        };
        self.tell_agent(0, node, command);
    }

    pub(super) fn set_deadline(&mut self, node: usize, app: Name, until: Option<Time>) {
        let until = until.map(|at| self.nodes[node].global(at));
        let Programs { running, deadlines, .. } = &mut self.nodes[node].programs;
        let is_running = running.get(&app).is_some_and(|it| it.has_lock);
        let previous = match until {
            Some(at) => deadlines.insert(app.clone(), at),
            None => deadlines.remove(&app),
        };
        self.demand(node, previous != until, "only a change of a program's deadline is reported");
        self.demand(node, until.is_some() || !is_running, "a running singleton has a deadline");
        let Some(at) = until else { return };
        let view = &self.sites[self.nodes[node].zone].view;
        let is_overtime = previous < until
            && view.app(&app).is_some_and(|it| self.now.after_ms(it.definition.ttl.0) < at);
        let is_recorded = view.stops(&app).any(|(of, _)| of == id(node));
        self.demand(node, !is_overtime || is_recorded, "only a recorded stop outlasts its lease");
        let zone_lease = self.nodes[node].zone_lease.filter(|_| app == self.app);
        let promise = "a program's deadline is within the lease from the other zones";
        self.demand(node, zone_lease.is_none_or(|end| at <= end), promise);
        self.schedule_at(at, node, Action::Watchdog(app));
    }

    pub(super) fn run_watchdog(&mut self, node: usize, app: &Name) {
        let programs = &self.nodes[node].programs;
        if programs.deadlines.get(app).is_some_and(|at| *at <= self.now)
            && let Some(program) = programs.running.get(app).filter(|it| it.has_lock)
        {
            self.exit(node, app, program.run, "killed by its watchdog");
        }
    }

    /// Checks the release of the lock `name`.
    pub(super) fn on_release(&mut self, node: usize, name: &[u8]) {
        if name == Key::App(self.app.clone()).text().as_bytes() {
            let host = &self.nodes[node];
            let is_attached = host.replicas.values().any(|it| it.is_attached) && !host.disk.is_hung;
            let promise =
                "a lock is released after its program has exited and its files are detached";
            self.demand(node, !self.runs_on(node) && !is_attached, promise);
        }
    }

    pub(super) fn work(&mut self, node: usize) {
        self.maintain(node);
        if self.runs_on(node) && !self.ledger.is_idle {
            self.commit(node);
        }
        self.schedule(COMMIT_MS, node, Action::Work);
    }
}
