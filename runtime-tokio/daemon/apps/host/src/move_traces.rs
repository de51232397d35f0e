//! Traces of failovers, switchovers and starts.
//!
//! The node that takes over times the steps of the activation. Only the
//! [timeline](crate::timeline) knows what the instance has replaced and how long the application
//! was down, so the trace is exported once the move appears there.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_core::apps::activation::Step;
use quorate_core::apps::lifecycle::agent;
use quorate_core::apps::placement::timeline::{Move, MoveKind};
use quorate_core::apps::record::State;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::replication::local::Operation;
use quorate_core::supervisor::{Command, Event, Task};
use quorate_runtime_tokio::trace::Tracer;
use tokio::sync::watch;

use crate::timeline::Moves;

/// Maximum number of steps in one trace. Only an activation that keeps failing has more.
const MAX_PHASES: usize = 64;

/// The latest activation of each application on this node.
#[derive(Debug, Default)]
pub(crate) struct Activations(SortedMap<Name, Activation>);

#[derive(Debug, Default)]
struct Activation {
    phases: Vec<Phase>,
    /// When the instance became ready, which identifies its move.
    ready_ms: Option<u64>,
}

#[derive(Debug)]
struct Phase {
    id: PhaseId,
    name: &'static str,
    database: Option<Name>,
    start: SystemTime,
    /// When the step ended, and whether it succeeded.
    end: Option<(SystemTime, bool)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PhaseId {
    Run(u64),
    Task(u64),
}

impl Activations {
    /// Observes an effect of the supervisor.
    pub(crate) fn on_event(&mut self, event: &Event, now: SystemTime) {
        match event {
            Event::Agent(agent::Event::Do { app, run, step, .. }) => {
                self.begin(app, (PhaseId::Run(*run), step_name(*step), None), now);
            }
            Event::Task { ticket, app, task: Task::Database(database, operation) } => {
                let name = match operation {
                    Operation::Lead(_) => "take over database",
                    Operation::CatchUp => "catch up database",
                    Operation::AwaitCopies(_) => "await replicas",
                    Operation::Attach(_) => "attach database",
                    Operation::Flush | Operation::Detach | Operation::Commit => return,
                };
                self.begin(app, (PhaseId::Task(*ticket), name, Some(database.clone())), now);
            }
            Event::Agent(agent::Event::Report { app, report }) => {
                self.on_report(app, report.as_ref().map(|it| (it.state, it.since_ms)));
            }
            _ => {}
        }
    }

    /// Observes an input of the supervisor.
    pub(crate) fn on_command(&mut self, command: &Command, now: SystemTime) {
        let (of, id, is_ok) = match command {
            Command::Agent(agent::Command::Ended { app, run, result }) => {
                (Some(app), PhaseId::Run(*run), result.is_ok())
            }
            Command::Done { ticket, result } => (None, PhaseId::Task(*ticket), result.is_ok()),
            _ => return,
        };
        let activations = self.0.iter_mut().filter(|(app, _)| of.is_none_or(|of| of == *app));
        if let Some(phase) = activations.flat_map(|(_, it)| &mut it.phases).find(|it| it.id == id) {
            phase.end.get_or_insert((now, is_ok));
        }
    }

    fn begin(
        &mut self,
        app: &Name,
        (id, name, database): (PhaseId, &'static str, Option<Name>),
        start: SystemTime,
    ) {
        let activation = self.0.entry(app.clone()).or_default();
        if activation.ready_ms.is_some() {
            *activation = Activation::default();
        }
        if activation.phases.len() < MAX_PHASES {
            activation.phases.push(Phase { id, name, database, start, end: None });
        }
    }

    fn on_report(&mut self, app: &Name, report: Option<(State, u64)>) {
        match (report, self.0.get_mut(app)) {
            (Some((State::Ready, since_ms)), Some(activation)) => {
                activation.ready_ms.get_or_insert(since_ms);
            }
            (None | Some((State::StandingBy | State::Failed, _)), _) => drop(self.0.remove(app)),
            _ => {}
        }
    }
}

/// Exports a trace for each move to this node, until the timeline stops.
pub(crate) async fn export(
    tracer: Tracer,
    me: NodeId,
    activations: watch::Sender<Activations>,
    mut moves: Moves,
) {
    while moves.changed().await {
        activations.send_modify(|Activations(all)| {
            all.retain(|app, activation| {
                let is_its = |it: &Move| it.to.0 == me && Some(it.at_ms) == activation.ready_ms;
                let found = moves.of(app).into_iter().find(is_its);
                found.inspect(|found| export_move(tracer, app, found, &activation.phases)).is_none()
            });
        });
    }
}

fn export_move(tracer: Tracer, app: &Name, moved: &Move, phases: &[Phase]) {
    let Some(root) = tracer.rare_event(moved.kind.as_str()) else { return };
    let mut root = root.text("quorate.app", app).text("quorate.to", moved.to.0);
    if let Some(from) = moved.from {
        root = root.text("quorate.from", from.0);
    }
    let at = |ms| UNIX_EPOCH + Duration::from_millis(ms);
    let ends = phases.iter().filter_map(|phase| Some(phase.end?.0));
    let ready = ends.fold(at(moved.at_ms), SystemTime::max);
    let began = phases.first().map_or(ready, |phase| phase.start);
    let down = at(moved.at_ms.saturating_sub(moved.duration_ms)).min(began);
    match moved.kind {
        // One log entry expires the lease and grants the lock, so these cannot be told apart.
        MoveKind::Failover => root.child("detect failure and elect").end_between(down, began),
        MoveKind::Switchover => root.child("stop previous instance").end_between(down, began),
        _ => {}
    }
    for (index, phase) in phases.iter().enumerate() {
        // A step that was cancelled has no result.
        let next = phases.get(index + 1).map_or(ready, |next| next.start);
        let (end, is_ok) = phase.end.unwrap_or((next, false));
        let mut span = root.child(phase.name).error((!is_ok).then_some("the step failed"));
        if let Some(database) = &phase.database {
            span = span.text("quorate.database", database);
        }
        span.end_between(phase.start, end);
    }
    root.end_between(down, ready);
}

fn step_name(step: Step) -> &'static str {
    match step {
        Step::Seal | Step::CatchUp | Step::Replicate => step.doing(),
        Step::Prepare => "prepare artifact and secrets",
        Step::Start => "start program",
        Step::Services => "start services",
        Step::Ready => "await readiness",
        Step::Address => "assign virtual IP",
        Step::Publish => "register services",
        Step::Own => "join ring",
    }
}
