//! One application on this node. It joins the agent's steps with the lock, the databases and the
//! zones, in the order that keeps a single writer:
//!
//! 1. The databases are open only while they are not standby replicas of another zone's.
//! 2. The node campaigns only while they may become primaries.
//! 3. The program starts only with every file attached, and is stopped when one no longer is.
//! 4. The databases stay open until the program has exited, and its last commits are replicated.
//! 5. The files are detached before the lock is released.
//! 6. No program starts while a restore has replaced only some of the databases.

use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_apps::activation::Step;
use quorate_apps::activation::stop::Progress;
use quorate_apps::definition::Definition;
use quorate_apps::lifecycle::agent::{self, Office};
use quorate_apps::record::Key;
use quorate_apps::ring::registry::RingKey;
use quorate_apps::ring::{Order, RingInput};
use quorate_apps::values::Name;
use quorate_cluster::client::Campaign;
use quorate_cluster::cluster::Request;
use quorate_cluster::registry::Fence;
use quorate_machine::Time;
use quorate_machine::sorted::SortedMap;
use quorate_replication::Registered;
use quorate_replication::local::Operation;

use crate::databases::{Databases, Detached, are_wanted};
use crate::deploys::Deploys;
use crate::election::{Conditions, Departures, Election};
use crate::io::{Io, Shared};
use crate::message::{Event, Task};
use crate::ring;
use crate::stop_extension::{self, AwaitedStop};
use crate::stops::StopRecords;
use crate::zones::Zones;

/// Maximum time that a primary whose lease is ending waits for the replicas to store its last commit,
/// in milliseconds. Any other stop has already waited for that, without a limit.
const FLUSH_TIMEOUT_MS: u64 = 500;
/// Timeout for taking the databases back, and then for releasing the lock, in milliseconds. After
/// it, the lock expires with its lease.
const LEAVE_TIMEOUT_MS: u64 = 1_000;
/// Timeout of a ring's registry writes, in milliseconds.
const RING_TIMEOUT_MS: u64 = 1_000;

#[derive(Clone, Debug)]
pub(crate) struct Application {
    election: Option<Election>,
    departures: Departures,
    /// The deadline that the host was last given.
    deadline: Option<Time>,
    pub(crate) databases: Option<Databases>,
    /// Invariant: the `databases` are open while there is one.
    step: Option<DatabaseStep>,
    /// Invariant: the `databases` are open while there is one.
    program: Option<Program>,
    /// Whether the last program had a `max_lag`.
    may_lag: bool,
    /// Invariant: the `election`, and so the lock, is kept while the files are being detached.
    leaving: Option<Leaving>,
    /// The tickets of a ring's writes, with the runs that requested them.
    ring_writes: Vec<(u64, u64)>,
    deploys: Deploys,
    stops: StopRecords,
    pub(crate) zones: Zones,
}

/// An activation step, or the undo of one, that performs operations on the databases in turn.
#[derive(Clone, Debug)]
struct DatabaseStep {
    run: u64,
    /// The operations that remain, starting with the one in progress.
    operations: VecDeque<(Name, Operation)>,
    /// Invariant: it belongs to the first of the `operations`, so there is one.
    ticket: Option<u64>,
    purpose: Purpose,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Step(Step),
    /// The undo of [`Step::Replicate`] in a planned stop.
    Flush,
}

/// A program that has databases and may be running.
#[derive(Clone, Copy, Debug)]
enum Program {
    Starting(u64),
    Running(u64),
    /// The agent has been notified that the program must stop.
    Broken,
    /// The operation with this id stops it.
    Stopping(u64),
}

#[derive(Clone, Debug)]
enum Leaving {
    /// For each database, the operation in progress and whether it is the last one.
    Detaching {
        since: Time,
        operations: Vec<(Name, u64, bool)>,
    },
    Releasing(Time),
}

impl Application {
    pub(crate) fn new(now: Time, is_standby: bool) -> Application {
        Application {
            election: None,
            departures: Departures::default(),
            deadline: None,
            databases: None,
            step: None,
            program: None,
            may_lag: false,
            leaving: None,
            ring_writes: Vec::new(),
            deploys: Deploys::default(),
            stops: StopRecords::default(),
            zones: Zones::new(now, is_standby),
        }
    }

    /// Returns whether this node holds or is releasing the lock, or is in its queue.
    pub(crate) fn has_candidates(&self) -> bool {
        self.election.is_some() || self.leaving.is_some() || !self.departures.is_empty()
    }

    /// Returns whether the value is as good as new.
    pub(crate) fn is_idle(&self) -> bool {
        let is_busy = self.databases.is_some() || !self.ring_writes.is_empty();
        !self.has_candidates() && !is_busy && self.zones.is_idle() && self.stops.is_idle()
    }

    /// Returns whether the registry has yet to learn how a stop ended.
    pub(crate) fn is_recording_a_stop(&self) -> bool {
        !self.stops.is_idle()
    }

    /// Asserts what holds between polls.
    pub(crate) fn check_invariants(&self) {
        let is_open = self.databases.is_some();
        invariant!(is_open || self.program.is_none(), "the databases outlast their program");
        if let Some(step) = &self.step {
            invariant!(is_open, "a step ends when its databases are closed");
            invariant!(
                step.ticket.is_none() || !step.operations.is_empty(),
                "an operation is listed until it has ended"
            );
        }

        match &self.election {
            Some(election) => election.check_invariants(),
            None => invariant!(
                !matches!(self.leaving, Some(Leaving::Detaching { .. })),
                "the files are detached before the lock is released"
            ),
        }
    }

    /// Observes a command on its way to the agent.
    pub(crate) fn observe(&mut self, command: &agent::Command) {
        let agent::Command::Ended { run, result, .. } = command else { return };
        match self.program {
            Some(Program::Starting(start)) if start == *run && result.is_ok() => {
                self.program = Some(Program::Running(start));
            }
            Some(Program::Stopping(stop)) if stop == *run => self.program = None,
            _ => {}
        }
    }

    /// Handles one of the agent's events about this application.
    pub(crate) fn on_event(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        event: agent::Event,
    ) {
        match event {
            agent::Event::Campaign { name, priority, ttl_ms, .. } => {
                assert!(self.election.is_none(), "the agent campaigns before it has left");
                let campaign = Campaign { priority, ..Campaign::new(name.text().into(), ttl_ms) };
                self.election = Some(Election::new(campaign));
            }
            agent::Event::Leave { .. } => self.leave(io),
            agent::Event::RecordStop { node, stop, .. } => self.stops.set(io, node, stop),
            agent::Event::Undo { run, step: Step::Replicate, .. }
                if self.stops.is_stopping() && self.databases.is_some() =>
            {
                self.begin_flush(io, shared, run);
            }
            agent::Event::Halt { run, .. }
                if self.step.as_ref().is_some_and(|step| step.run == run) =>
            {
                self.cancel_step(io);
                self.end_flush(io, shared, run, Err("the stop was cut short".into()));
            }
            agent::Event::Do { run, step, token, ref definition, .. }
                if shared.replicates && !definition.database.is_empty() =>
            {
                match self.begin_step(io, (run, step, token), definition) {
                    Ok(true) => {}
                    Ok(false) => io.events.push(Event::Agent(event)),
                    Err(why) => shared.to_agent.push_back(ended(io, run, Err(why.to_string()))),
                }
            }
            agent::Event::Ring { order: Order::Ask { run, seat: token, write }, .. } => {
                let Some(lease) = self.election.as_ref().and_then(Election::lease) else {
                    return shared.to_agent.push_back(ring_answer(io, run, None));
                };
                let name = Key::Ring(io.app.clone(), RingKey::Seat(io.me())).text().into();
                let txn = ring::transaction(write, Fence { name, token }, lease);
                self.ring_writes.push((io.port.ask(Request::Change(txn), RING_TIMEOUT_MS), run));
            }
            event => {
                match event {
                    agent::Event::Undo { run, step, .. } => {
                        self.cancel_step(io);
                        if step == Step::Start && self.program.is_some() {
                            self.program = Some(Program::Stopping(run));
                        }
                    }
                    agent::Event::Cancel { run, .. }
                        if self.step.as_ref().is_some_and(|step| step.run == run) =>
                    {
                        self.cancel_step(io);
                    }
                    _ => {}
                }
                io.events.push(Event::Agent(event));
            }
        }
    }

    /// Starts a step of a program that has databases. Returns whether it is a database step, which
    /// the host need not know of.
    fn begin_step(
        &mut self,
        io: &mut Io<'_>,
        (run, step, token): (u64, Step, u64),
        definition: &Arc<Definition>,
    ) -> Result<bool, Detached> {
        let operations = match step {
            Step::Seal => &[Operation::Lead(token)][..],
            Step::CatchUp => &[Operation::CatchUp],
            // Without enough replicas the first commit would wait, perhaps for minutes, and
            // programs treat that as a failure.
            Step::Replicate => &[Operation::AwaitCopies(token), Operation::Attach(token)],
            Step::Start => &[],
            Step::Prepare
            | Step::Services
            | Step::Ready
            | Step::Address
            | Step::Publish
            | Step::Own => return Ok(false),
        };

        self.cancel_step(io);
        let databases = self.databases.as_ref();
        let databases = databases.filter(|open| open.definition.database == definition.database);
        let databases = databases.ok_or(Detached::NotOpen)?;

        if step == Step::Start {
            databases.check_attached()?;
            self.program = Some(Program::Starting(run));
            self.may_lag = definition.max_lag.is_some() || !definition.volume.is_empty();
            return Ok(false);
        }

        if step == Step::Replicate && !definition.volume.is_empty() {
            io.events.push(Event::UseVolumes(Arc::clone(definition)));
        }
        let on_each =
            |name: &Name| operations.iter().map(|it| (name.clone(), *it)).collect::<Vec<_>>();
        let operations = databases.names().flat_map(on_each).collect();
        let purpose = Purpose::Step(step);
        self.step = Some(DatabaseStep { run, operations, ticket: None, purpose });
        Ok(true)
    }

    /// Waits until the replicas have the program's last commits. With `max_lag` they may be far behind.
    fn begin_flush(&mut self, io: &mut Io<'_>, shared: &mut Shared<'_>, run: u64) {
        self.cancel_step(io);
        let names = self.databases.iter().flat_map(Databases::names);
        let operations = names.map(|name| (name.clone(), Operation::Flush)).collect();
        self.step = Some(DatabaseStep { run, operations, ticket: None, purpose: Purpose::Flush });
        shared.to_agent.push_back(stopping(io, run, Progress::Saving));
    }

    fn end_flush(
        &self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        run: u64,
        result: Result<(), String>,
    ) {
        // Without a lag, the replicas had each commit before it was acknowledged.
        if let Err(why) = result
            && self.may_lag
        {
            shared.to_agent.push_back(stopping(io, run, Progress::Unsaved(why)));
        }
        shared.to_agent.push_back(ended(io, run, Ok(())));
    }

    fn cancel_step(&mut self, io: &mut Io<'_>) {
        if let Some(DatabaseStep { ticket: Some(ticket), .. }) = self.step.take() {
            io.cancel(ticket);
        }
    }

    /// A program that is killed before its fsync leaves a commit that recovery will apply. It is
    /// flushed while this node is still the primary, so that all replicas end up equal.
    fn leave(&mut self, io: &mut Io<'_>) {
        self.cancel_step(io);
        self.program = None;
        let Some(election) = &mut self.election else { return };
        election.end();

        let names = self.databases.iter().flat_map(Databases::names);
        let flush = |name: &Name| {
            (name.clone(), io.start(Task::Database(name.clone(), Operation::Flush)), false)
        };
        let operations = names.map(flush).collect();
        self.leaving = Some(Leaving::Detaching { since: io.now(), operations });
    }

    /// `sets` are the application's in-sync sets in the mirror of the registry.
    pub(crate) fn poll(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        sets: Option<&SortedMap<Name, Registered>>,
    ) {
        self.reconcile_databases(io, shared);
        if let Some(databases) = &mut self.databases {
            databases.poll(io, shared, sets);
        }

        // The election depends on what the databases and the zones have just learned.
        self.zones.poll(io, shared, self.databases.as_ref(), self.deadline.is_some());
        self.poll_election(io, shared);
        self.poll_step(io, shared);

        // A program whose commits can no longer be acknowledged must stop.
        if let (Some(Program::Running(run)), Some(databases)) = (self.program, &self.databases)
            && let Err(detached) = databases.check_attached()
        {
            let why = detached.to_string();
            self.program = Some(Program::Broken);
            shared.to_agent.push_back(agent::Command::Broke { app: io.app.clone(), run, why });
        }

        self.deploys.poll(io, shared);
        self.stops.poll(io);
        self.departures.poll(io.port);
        self.poll_leaving(io, shared);

        self.ring_writes.retain(|(ticket, run)| {
            let Some(answer) = io.port.answer(*ticket) else { return true };
            shared.to_agent.push_back(ring_answer(io, *run, answer.ok().and_then(ring::written)));
            false
        });
    }

    fn reconcile_databases(&mut self, io: &mut Io<'_>, shared: &mut Shared<'_>) {
        if self.program.is_some() || self.stops.is_stopping() {
            return;
        }

        let app = shared.view.app(io.app);
        let is_wanted = shared.replicates
            && !self.zones.is_standby()
            && are_wanted(shared.view, io.app, io.me());
        let is_outdated = |open: &mut Databases| {
            let Some(app) = app.filter(|app| app.definition.database != open.definition.database)
            else {
                return !is_wanted;
            };
            // The earlier program may commit to the earlier databases until it has exited.
            let mut others = shared.view.reports(io.app).filter(|(node, _)| *node != io.me());
            self.zones.is_standby()
                || !others.any(|(_, it)| it.token.is_some() && it.build < app.build)
        };

        if let Some(open) = self.databases.take_if(is_outdated) {
            let stopped = !is_wanted && app.is_none_or(|app| app.stopped);
            io.events.push(Event::Close { app: io.app.clone(), stopped });
            for database in open.names() {
                let report = Key::Copy(io.app.clone(), database.clone(), io.me());
                shared.presence.set(report.text(), None);
            }
            if let Some(DatabaseStep { run, .. }) = self.step {
                self.cancel_step(io);
                let why = "its databases were closed on this node".into();
                shared.to_agent.push_back(ended(io, run, Err(why)));
            }
        }

        if let Some(app) = app.filter(|_| is_wanted && self.databases.is_none()) {
            self.databases = Some(Databases::open(io, &app.definition));
        }
    }

    fn poll_election(&mut self, io: &mut Io<'_>, shared: &mut Shared<'_>) {
        let mut news = None;
        if let Some(election) = &mut self.election {
            // Unsupported databases never open. Do not wait for them, so that the first step reports why.
            let app = shared.view.app(io.app).filter(|_| shared.replicates);
            let needs_none = app.is_none_or(|app| app.definition.database.is_empty());
            let conditions = Conditions {
                is_promotable: self.databases.as_ref().map_or(needs_none, Databases::is_promotable),
                must_yield: self
                    .databases
                    .as_ref()
                    .is_some_and(|it| it.must_yield(io, shared.view, self.stops.is_stopping())),
                is_zone_confirmed: self.zones.is_confirmed(),
                zone_lease: self.zones.lease(),
                has_overtime: self.program.is_none_or(|it| matches!(it, Program::Stopping(_)))
                    && self.stops.is_recorded(io.me())
                    && stop_extension::is_honoured(shared.view, io.app, io.me()),
                awaits_turn: shared.awaits_turn,
                awaited_stop: AwaitedStop::of(shared.view, io.app, io.me()),
            };
            news = election.poll(io, conditions, &mut self.departures);
        }

        // The host learns the deadline before the agent learns that it may start the program.
        let deadline = self.election.as_ref().and_then(|election| election.deadline);
        if core::mem::replace(&mut self.deadline, deadline) != deadline {
            io.events.push(Event::Deadline(io.app.clone(), deadline));
        }
        shared.to_agent.extend(news.map(|news| office(io, news)));
    }

    fn poll_step(&mut self, io: &mut Io<'_>, shared: &mut Shared<'_>) {
        let Some(step) = &mut self.step else { return };
        let mut result = Ok(());
        if let Some(ticket) = step.ticket {
            let Some(finished) = io.result(ticket) else { return };
            step.ticket = None;
            result = finished.map(drop);
            if let (Some((name, Operation::Attach(_))), Some(databases), Ok(())) =
                (step.operations.pop_front(), &mut self.databases, &result)
            {
                databases.on_attached(&name);
            }
        }

        match step.operations.front().cloned().filter(|_| result.is_ok()) {
            Some((name, operation)) => {
                step.ticket = Some(io.start(Task::Database(name, operation)));
            }
            None => {
                let DatabaseStep { run, purpose, .. } = *step;
                // Attaching a file applies its pending restore, so the wait comes after that. The
                // replicas receive the new files meanwhile, and then the restore removes its mark.
                let is_restoring = shared.view.deployments().restoring.contains(io.app);
                bug!(program_starts_during_a_restore => let is_restoring = false);
                if is_restoring && purpose == Purpose::Step(Step::Replicate) && result.is_ok() {
                    return;
                }

                self.step = None;
                match purpose {
                    Purpose::Flush => self.end_flush(io, shared, run, result),
                    Purpose::Step(_) => shared.to_agent.push_back(ended(io, run, result)),
                }
            }
        }
    }

    fn poll_leaving(&mut self, io: &mut Io<'_>, shared: &mut Shared<'_>) {
        match &mut self.leaving {
            Some(Leaving::Detaching { since, operations }) => {
                operations.retain_mut(|(name, ticket, is_last)| {
                    let is_done = io.result(*ticket).is_some();
                    if !*is_last && (is_done || io.reached(since.after_ms(FLUSH_TIMEOUT_MS))) {
                        io.cancel(*ticket);
                        let detach = Task::Database(name.clone(), Operation::Detach);
                        *ticket = io.start(detach);
                        *is_last = true;
                        return true;
                    }
                    !is_done
                });

                if operations.is_empty() || io.reached(since.after_ms(LEAVE_TIMEOUT_MS)) {
                    let election = self.election.take().expect("only an election is left");
                    // The withdrawal of a queued candidate continues in the background.
                    let wait_ms = if election.deadline.is_some() { LEAVE_TIMEOUT_MS } else { 0 };
                    if let Some(candidate) = election.into_candidate() {
                        self.departures.add(io.port, candidate);
                    }
                    self.leaving = Some(Leaving::Releasing(io.after_ms(wait_ms)));
                }
            }
            Some(Leaving::Releasing(until)) if self.departures.is_empty() || io.reached(*until) => {
                self.leaving = None;
                shared.to_agent.push_back(office(io, Office::Left));
            }
            Some(Leaving::Releasing(_)) | None => {}
        }
    }
}

fn ended(io: &Io<'_>, run: u64, result: Result<(), String>) -> agent::Command {
    agent::Command::Ended { app: io.app.clone(), run, result }
}

fn stopping(io: &Io<'_>, run: u64, progress: Progress) -> agent::Command {
    agent::Command::Stopping { app: io.app.clone(), run, progress }
}

fn office(io: &Io<'_>, news: Office) -> agent::Command {
    agent::Command::Office { app: io.app.clone(), news }
}

fn ring_answer(
    io: &Io<'_>,
    run: u64,
    written: Option<quorate_apps::ring::registry::Written>,
) -> agent::Command {
    agent::Command::Ring { app: io.app.clone(), news: RingInput::Answered { run, written } }
}
