//! The steps that start a stack's services, and wait until they work.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::ingress::Destination;
use quorate_core::apps::definition::release::undo::Companion;
use quorate_core::apps::lifecycle::agent::Command;
use quorate_core::apps::stack::health::{Judge, Verdict, services};
use quorate_core::apps::stack::{OUTPUT_NAME, VOLUME};
use quorate_core::apps::values::{Name, Span};
use quorate_programs::backend::stack::commands::{RELEASE, UP};
use quorate_programs::backend::stack::{Plan, Snapshot, find_compose};
use quorate_programs::guard::Exit;
use quorate_programs::guard::commands::{SideCommand, Streams};
use quorate_programs::probe::{Probe, ProbeError};
use quorate_replica_host::databases::{Database, volume};
use quorate_runtime_tokio::{Node, task};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{READINESS_INTERVAL, REPORT_EVERY, Steps};
use crate::jobs::{self, ReleaseError};
use crate::program::commands::CommandError;
use crate::program::{Program, ProgramEnded};
use crate::provision::{ProvisionError, Provisions};

/// How long a web service that replaces a working one may accept connections without answering properly.
const MAX_ERROR_TIME: Duration = Duration::from_secs(20);

/// Why a stack's services were not started.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error(transparent)]
    Provision(#[from] ProvisionError),
    #[error(transparent)]
    Plan(#[from] crate::StackError),
    #[error(transparent)]
    Program(#[from] ProgramEnded),
    #[error(transparent)]
    Release(#[from] ReleaseError),
    #[error(transparent)]
    Port(#[from] crate::program::ports::PortError),
    #[error("the process that starts its services {0}")]
    Failed(Exit),
    /// The watchdog's message.
    #[error("{0}")]
    NotStarted(String),
}

/// Why a stack does not work.
#[derive(Debug, thiserror::Error)]
enum Unhealthy {
    /// The reason in a [`Verdict`].
    #[error("{0}")]
    Containers(String),
    #[error(transparent)]
    Probe(#[from] ProbeError),
    #[error("port {0} did not answer in time")]
    Timeout(u16),
    #[error(transparent)]
    Program(#[from] ProgramEnded),
}

/// One start of a stack's services.
#[derive(Clone, Debug)]
pub(super) struct Services {
    run: u64,
    /// The containers from before it.
    earlier: BTreeSet<String>,
}

/// What starts the services.
struct Start {
    node: Node,
    provisions: Provisions,
    program: Program,
    definition: Arc<Definition>,
    databases: Vec<Database>,
    run: u64,
    token: u64,
    /// Whether the program was started with another version.
    is_replacement: bool,
    /// The number of the deploy that is trying this version.
    deploy: Option<u64>,
}

impl Steps {
    /// Starts or replaces the services. `deploy` is the number of the deploy that is trying them.
    pub(crate) fn start_services(
        &mut self,
        (run, token): (u64, u64),
        definition: Arc<Definition>,
        databases: Vec<Database>,
        deploy: Option<u64>,
    ) {
        let app = definition.name.clone();
        let Some((_, program)) = self.programs.get(&app).cloned() else { return };
        let earlier = program.containers().containers.iter().map(|it| it.id.clone()).collect();
        self.services.insert(app.clone(), Services { run, earlier });
        let started = self.started.insert(app.clone(), Arc::clone(&definition));
        let start = Start {
            node: self.node.clone(),
            provisions: self.provisions.clone(),
            program,
            is_replacement: started.is_none_or(|it| !Arc::ptr_eq(&it, &definition)),
            definition,
            databases,
            run,
            token,
            deploy,
        };
        let provisions = self.provisions.clone();
        let name = app.clone();
        let work = async move {
            start.perform().await.map_err(|why| provisions.redactor(&name).line(&why.to_string()))
        };
        self.spawn(&app, run, work);
    }

    /// Waits until the stack may serve, and then keeps checking it.
    pub(crate) fn wait_for_services(
        &mut self,
        run: u64,
        definition: Arc<Definition>,
        trial: Option<Span>,
    ) {
        let app = definition.name.clone();
        let Some((start, program)) = self.programs.get(&app).cloned() else { return };
        let Some(services) = self.services.get(&app).cloned() else { return };
        let web = definition.stack.as_ref().and_then(|it| it.web.clone());
        let has_predecessor = trial.is_some() && !services.earlier.is_empty();
        let judge = Judge::of_start(web, trial.is_some(), services.earlier);
        let agent = self.tell.clone();
        let mut checks =
            Checks { program, definition, judge, agent, start, services: services.run };
        let care = async move {
            let result =
                checks.until_ready(has_predecessor).await.map_err(|error| error.to_string());
            let is_ready = result.is_ok();
            checks.tell(Command::Ended { app: checks.definition.name.clone(), run, result }).await;
            if is_ready {
                checks.repeat(trial).await;
            }
        };
        self.runs.insert(app, (run, AbortOnDropHandle::new(task::spawn(care))));
    }
}

impl Start {
    async fn perform(&self) -> Result<(), StartError> {
        let Start { provisions, program, definition, .. } = self;
        if self.is_replacement {
            provisions.prepare(definition).await?;
        }
        let companions = self.write_plan().await?;
        // The proxy first cleans up after an earlier run.
        program.ready().await?;
        self.release(companions).await?;
        let command = SideCommand {
            run: vec![UP.to_owned()],
            streams: Streams::Recorded(OUTPUT_NAME.to_owned()),
        };
        // The volume's barrier is not awaited, because nothing has been acknowledged yet.
        match async { program.run(command).await?.exited().await }.await {
            Ok(Exit::Code(0)) => Ok(program.check_published(definition, self.deploy).await?),
            Ok(exit) => Err(StartError::Failed(exit)),
            Err(CommandError::NotStarted(why)) => Err(StartError::NotStarted(why)),
            Err(CommandError::ProgramStopped) => {
                Err(ProgramEnded::Exited(program.ended().await).into())
            }
        }
    }

    /// Returns the services that run beside the release command.
    async fn write_plan(&self) -> Result<Vec<Companion>, StartError> {
        let Start { provisions, definition, .. } = self;
        let stack = definition.stack.clone().expect("only a stack has this step");
        let name: Name = VOLUME.parse().expect("it is a valid name");
        let plan = Plan {
            id: self.run,
            is_on_trial: self.deploy.is_some(),
            deploy: self.deploy,
            project: provisions.open_project(&stack).await?,
            stack,
            compose: find_compose().await?,
            artifact: provisions.directory(definition),
            volume: volume::host_path(&provisions.folder, definition, &name),
        };
        self.program.publish(&definition.name, &plan.project.published);
        let folder = provisions.folder.join(definition.name.as_str());
        let companions =
            definition.release.first().map_or_default(|it| plan.project.companions(it));
        quorate_programs::backend::stack::blocking(move || plan.write(&folder)).await?;
        Ok(companions)
    }

    /// Runs the release command if it is due. A deploy gets a restore point in either case.
    async fn release(&self, mut companions: Vec<Companion>) -> Result<(), ReleaseError> {
        let Start { node, program, definition, databases, .. } = self;
        companions.iter_mut().for_each(|it| program.hold_clients(it));
        let run = [RELEASE.to_owned()].into_iter().chain(definition.release.clone()).collect();
        let held =
            jobs::Held { node, program, definition, run, databases, token: self.token, companions };
        held.release(self.deploy).await?;
        program.admit_clients();
        Ok(())
    }
}

/// Passes the status of the services on to the agent, until the program has ended.
pub(super) async fn report_services(
    program: Program,
    app: Name,
    run: u64,
    agent: mpsc::Sender<Command>,
) {
    let mut seen = Arc::<Snapshot>::default();
    while let Ok(snapshot) = program.containers_after(&seen).await {
        // The agent may have shut down.
        let _ = agent
            .send(Command::Services {
                app: app.clone(),
                run,
                services: services(&snapshot.containers),
            })
            .await;
        seen = snapshot;
    }
}

/// The health checks of a stack whose services have been started.
struct Checks {
    program: Program,
    definition: Arc<Definition>,
    judge: Judge,
    agent: mpsc::Sender<Command>,
    /// The operations that have started the program, and its services.
    start: u64,
    services: u64,
}

impl Checks {
    async fn tell(&self, command: Command) {
        // The agent may have shut down.
        let _ = self.agent.send(command).await;
    }

    async fn answer(&self, answer: Result<(), Unhealthy>) {
        let answer = answer.map_err(|error| error.to_string());
        self.tell(Command::Asked { app: self.definition.name.clone(), run: self.start, answer })
            .await;
    }

    fn within(&self) -> Duration {
        Duration::from_millis(self.definition.check.within.0)
    }

    /// Checks that something listens at a destination of the ingress.
    async fn connect(&self, to: &Destination) -> Result<(), Unhealthy> {
        let Some((service, port)) = self.definition.locate(to) else { return Ok(()) };
        let probe = self.program.aim(Probe::of_app(&self.definition, None), service);
        let connected = timeout(self.within(), probe.connect_tcp(port)).await;
        connected.map_err(|_| Unhealthy::Timeout(port))??;
        Ok(())
    }

    /// With `is_strict`, a site must answer a request even if it has no check of its own.
    async fn probe(&self, is_strict: bool) -> Result<(), Unhealthy> {
        let probe = if is_strict { Probe::of_trial } else { Probe::of_app };
        let web = self.definition.stack.as_ref().and_then(|it| it.web.as_ref());
        let mut probe = self.program.aim(probe(&self.definition, None), web);
        Ok(probe.check(self.within()).await?)
    }

    /// A web service answers with errors while its database recovers, so each start asks for a page.
    async fn until_ready(&mut self, has_predecessor: bool) -> Result<(), Unhealthy> {
        let mut snapshot = self.program.containers();
        while snapshot.settled != self.services {
            snapshot = self.program.containers_after(&snapshot).await?;
        }
        let mut reported = None::<Instant>;
        let mut failing_since = None;
        loop {
            let result = match self.judge.at_start(&self.program.containers().containers) {
                Verdict::Broken(why) => return Err(Unhealthy::Containers(why)),
                Verdict::Pending(why) => Err(Unhealthy::Containers(why)),
                _ => self.check_ports().await,
            };
            let is_listening = result.is_ok();
            let Err(why) = (if is_listening { self.probe(true).await } else { result }) else {
                break;
            };
            failing_since = is_listening.then(|| failing_since.unwrap_or_else(Instant::now));
            if has_predecessor
                && failing_since.is_some_and(|it: Instant| it.elapsed() >= MAX_ERROR_TIME)
            {
                return Err(why);
            }
            if reported.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
                reported = Some(Instant::now());
                self.answer(Err(why)).await;
            }
            sleep(READINESS_INTERVAL).await;
        }
        self.answer(Ok(())).await;
        Ok(())
    }

    async fn check_ports(&self) -> Result<(), Unhealthy> {
        for to in self.definition.destinations() {
            self.connect(&to).await?;
        }
        Ok(())
    }

    /// A failed check during a deploy's `trial` begins that again.
    async fn repeat(&mut self, trial: Option<Span>) {
        let every = Duration::from_millis(self.definition.check.every.0);
        // The placer begins its own count a little later.
        let trial = trial.map(|it| Duration::from_millis(it.0) + REPORT_EVERY);
        let mut trial_end = trial.map(|it| Instant::now() + it);
        loop {
            let left = trial_end.map(|end| end.saturating_duration_since(Instant::now()));
            let snapshot = self.program.containers();
            let mut is_due = true;
            tokio::select! {
                () = sleep(every) => {}
                Ok(_) = self.program.containers_after(&snapshot), if left.is_some() => is_due = false,
            }
            let containers = self.program.containers();
            let answer = match trial_end.map(|_| self.judge.on_trial(&containers.containers)) {
                Some(Verdict::Broken(why)) => {
                    let app = self.definition.name.clone();
                    return self.tell(Command::Broke { app, run: self.services, why }).await;
                }
                Some(Verdict::Pending(why)) => Err(Unhealthy::Containers(why)),
                _ if !is_due => continue,
                _ => self.probe(trial_end.is_some()).await,
            };
            trial_end = match trial_end {
                Some(_) if answer.is_err() => trial.map(|it| Instant::now() + it + every),
                end => end.filter(|end| Instant::now() < *end),
            };
            let has_failed = answer.is_err();
            self.answer(answer).await;
            // One crash changes the containers several times, and must count as one failed check.
            if has_failed && !is_due {
                sleep(every).await;
            }
        }
    }
}
