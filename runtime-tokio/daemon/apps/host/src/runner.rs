//! The host of the [supervisor](quorate_core::supervisor): feeds it inputs and performs its effects.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::activation::Step;
use quorate_core::apps::activation::stop::Progress;
use quorate_core::apps::data::replicas::may_extract;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::lifecycle::agent;
use quorate_core::apps::record::State;
use quorate_core::apps::ring::Order;
use quorate_core::apps::values::Name;
use quorate_core::client::Response;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Events, Input, Machine, NodeId};
use quorate_core::supervisor::{
    Command, Config, Event, Notice, Output, Supervisor, Task, ZoneReply,
};
use quorate_platform::clock::boot_ns;
use quorate_programs::quoted;
use quorate_programs::sandbox;
use quorate_replica_host::databases::errors::DatabaseError;
use quorate_replica_host::databases::{Database, Databases, NodeContext};
use quorate_replica_host::zones::{self, IncomingRequest, Standbys};
use quorate_runtime_tokio::clock::Clock;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::net::streams::Streams;
use quorate_runtime_tokio::node::port::Calls;
use quorate_runtime_tokio::node::presence::{EphemeralKeys, KeyRequest};
use quorate_runtime_tokio::task;
use quorate_runtime_tokio::trace;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::Apps;
use crate::instances::{Instances, Refusal};
use crate::local_state::LocalState;
use crate::partitions::Partitions;
use crate::retained::KeptContainers;
use crate::services::offers::Offers;
use crate::services::prometheus::host_and_port;
use crate::steps::Steps;
use crate::support::advertise_features;
use crate::undo::{OpenParts, Preparations};

/// Capacity of each of the runner's queues.
const QUEUE: usize = 1_024;
/// Interval at which the peers' addresses are read while an application has zones.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Time for the last answers to other zones to leave the machine at shutdown.
const LINGER: Duration = Duration::from_millis(50);

/// The application, ticket and result of a finished task.
type Finished = (Name, u64, Result<Output, TaskError>);

/// Why a task of the supervisor has failed.
#[derive(Debug, thiserror::Error)]
enum TaskError {
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    Zone(#[from] std::io::Error),
    /// The reason of the node that was to stage the application.
    #[error("{0}")]
    Stage(String),
}

struct Receivers {
    programs: mpsc::Receiver<agent::Command>,
    keys: mpsc::UnboundedReceiver<KeyRequest>,
    /// The applications whose replicas have a new status.
    replicas: mpsc::Receiver<Name>,
    finished: mpsc::Receiver<Finished>,
}

pub(crate) struct Runner {
    me: NodeId,
    node_context: NodeContext,
    streams: Streams,
    supervisor: Supervisor,
    pub(crate) local: LocalState,
    receivers: Receivers,
    calls: Calls,
    steps: Steps,
    containers: KeptContainers,
    databases: Databases,
    standbys: Standbys,
    partitions: Partitions,
    preparations: Preparations,
    /// For each lock that is held, its program's deadline on the [`boot_ns`] clock.
    deadlines: SortedMap<Name, watch::Sender<Option<u64>>>,
    tasks: SortedMap<u64, AbortOnDropHandle<()>>,
    finished: mpsc::Sender<Finished>,
    last_id: u64,
    publications: SortedMap<u64, oneshot::Sender<()>>,
    requests: SortedMap<u64, IncomingRequest>,
    has_stopped: bool,
    /// Whether replicas were opened since the supervisor last learned the size of the cluster.
    is_size_due: bool,
}

impl Runner {
    pub(crate) fn new(node_context: NodeContext, streams: Streams, guard: PathBuf) -> Runner {
        let NodeContext { node, folder, .. } = &node_context;
        let ((program_tx, programs), (keys_tx, keys)) =
            (mpsc::channel(QUEUE), EphemeralKeys::new());
        let ((replica_tx, replicas), (finished_tx, finished)) =
            (mpsc::channel(QUEUE), mpsc::channel(QUEUE));
        let offers = Offers::new(node.clone(), keys_tx.clone());
        advertise_features(node.id(), &keys_tx);
        let databases = Databases::new(node_context.clone(), keys_tx, replica_tx);
        let standbys = Standbys::new(node_context.clone(), streams.clone());
        let config =
            Config { replicates: !quorate_platform::is_portable(), standby: standbys.marked() };
        let partitions =
            Partitions::start(node.clone(), streams.clone(), folder.clone(), program_tx.clone());
        let images = node_context.images.clone();
        let steps = Steps::new(node.clone(), images, folder.clone(), guard, program_tx, offers);
        Runner {
            me: node.id(),
            streams,
            supervisor: Supervisor::new(node.id(), config),
            local: LocalState {
                clock: Clock::start(),
                reports: watch::Sender::default(),
                zone_leases: watch::Sender::default(),
                databases: databases.subscribe(),
                standbys: standbys.subscribe(),
                tokens: steps.tokens.clone(),
                provisions: steps.provisions.clone(),
                serving: steps.serving.clone(),
                force: CancellationToken::new(),
                activations: watch::Sender::default(),
            },
            receivers: Receivers { programs, keys, replicas, finished },
            calls: Calls::new(node.cluster()),
            steps,
            containers: KeptContainers::new(node, folder),
            partitions,
            preparations: Preparations::default(),
            databases,
            standbys,
            deadlines: SortedMap::new(),
            tasks: SortedMap::new(),
            finished: finished_tx,
            last_id: 0,
            publications: SortedMap::new(),
            requests: SortedMap::new(),
            has_stopped: false,
            is_size_due: false,
            node_context,
        }
    }

    /// Runs until `stop` is cancelled and all applications have then stopped gracefully.
    #[allow(clippy::too_many_lines, reason = "one loop over all of its inputs")]
    pub(crate) async fn serve(
        mut self,
        url: impl Future<Output = Option<String>>,
        stop: CancellationToken,
    ) {
        self.steps.kill_leftovers().await;
        self.steps.url = url.await;
        let node = self.node_context.node.clone();
        let Ok(mut membership) = node.cluster().life().await else { return };
        membership.mark_changed();
        let (mut zone_requests, _listener) = zones::listen(&self.streams);
        let (mut is_stopping, mut has_node) = (false, true);
        let read_addresses = |delay| {
            let node = node.clone();
            async move {
                sleep(delay).await;
                zones::addresses(&node).await
            }
        };
        let mut addresses = Box::pin(read_addresses(Duration::ZERO));
        let mut is_forced = false;
        self.step(Input::Start);
        while !self.has_stopped {
            let (clock, deadline) = (self.local.clock, self.supervisor.deadline());
            let command = tokio::select! {
                () = stop.cancelled(), if !is_stopping => {
                    is_stopping = true;
                    Command::Stop
                }
                () = self.local.force.cancelled(), if !is_forced => {
                    is_forced = true;
                    Command::ForceStop
                }
                response = self.calls.next(), if has_node => {
                    // Without the node the leases expire, which stops the programs.
                    has_node = response.is_ok();
                    let Ok(response) = response else { continue };
                    Command::Response(response)
                }
                Ok(()) = membership.changed() => Command::Membership(membership.borrow().cluster),
                status = async { node.cluster().status().await }, if self.is_size_due => {
                    self.is_size_due = false;
                    let Ok(status) = status else { continue };
                    Command::ClusterSize(status.members.len())
                }
                Some(command) = self.receivers.programs.recv() => Command::Agent(sandbox::explain(command)),
                Some(request) = self.receivers.keys.recv() => match request {
                    KeyRequest::Set(key, value) => Command::Publish(key, value),
                    KeyRequest::Await(keys, reply) => {
                        self.last_id += 1;
                        self.publications.insert(self.last_id, reply);
                        Command::AwaitPublished { id: self.last_id, keys }
                    }
                    KeyRequest::End => continue,
                },
                Some(app) = self.receivers.replicas.recv() => {
                    self.report_replicas(&app);
                    continue;
                }
                Some((app, ticket, result)) = self.receivers.finished.recv() => {
                    self.tasks.remove(&ticket);
                    self.report_replicas(&app);
                    Command::Done { ticket, result: result.map_err(|error| error.to_string()) }
                }
                Some((from, request, incoming)) = zone_requests.recv() => {
                    self.last_id += 1;
                    self.requests.insert(self.last_id, incoming);
                    Command::Request { id: self.last_id, from, request }
                }
                read = &mut addresses, if self.supervisor.has_zones() => {
                    addresses.set(read_addresses(ADDRESS_INTERVAL));
                    Command::Addresses(read)
                }
                () = clock.until(deadline.unwrap_or_default()), if deadline.is_some() => {
                    self.step(Input::Tick);
                    continue;
                }
            };
            self.step(Input::Command(command));
        }
        if self.supervisor.has_zones() {
            sleep(LINGER).await;
        }
    }

    fn report_replicas(&mut self, app: &Name) {
        for (database, status) in self.databases.new_statuses(app) {
            self.step(Input::Command(Command::Replica { app: app.clone(), database, status }));
        }
    }

    fn observe(&mut self, command: &agent::Command) {
        match command {
            agent::Command::Asked { app, answer, .. } => {
                self.steps.offers.on_health_check(app, answer.as_ref().err());
            }
            agent::Command::Stopping { app, progress: Progress::Killed, .. } => {
                warn!(%app, "the application did not stop in time and is being killed");
            }
            agent::Command::Stopping { app, progress: Progress::Unsaved(why), .. } => {
                warn!(%app, why, "the application's last data has not reached the replicas");
            }
            _ => {}
        }
    }

    fn step(&mut self, input: Input<Supervisor>) {
        if let Input::Command(Command::Agent(command)) = &input {
            self.observe(command);
        }
        let may_change_services = matches!(
            input,
            Input::Command(Command::Agent(_) | Command::Response(Response::Watched(..)))
        );
        let is_response = matches!(input, Input::Command(Command::Response(_)));
        let cx = Cx { me: self.me, now: self.local.clock.now(), wall: wall(), entropy: 0 };
        if let (Some(tracer), Input::Command(command)) = (trace::tracer(), &input) {
            self.local.activations.send_modify(|all| all.on_command(command, tracer.now()));
        }
        let mut events = Events::<Supervisor>::default();
        self.supervisor.handle(cx, input, &mut events);
        if is_response {
            self.partitions.observe(self.supervisor.view());
            self.containers.observe(self.supervisor.view());
        }
        events.0.into_iter().for_each(|event| self.perform(event));
        if may_change_services {
            let view = self.supervisor.view();
            self.steps.offers.reconcile(view);
            self.steps.serving.reconcile(view, &self.node_context.node, &self.steps.provisions);
            self.databases.abandon_leftovers(view);
            self.databases.follow_tiers(view);
            self.preparations.reconcile(view, &self.node_context.node, &self.databases);
            let reports = self.local.reports.borrow();
            let standbys = reports.iter().filter(|(_, it)| it.state == State::StandingBy);
            let standbys = standbys.filter_map(|(name, _)| Some(&view.app(name)?.definition));
            let mut standbys: Vec<_> = standbys.collect();
            self.steps.inspect(&standbys);
            standbys.retain(|it| may_extract(view, &it.name, self.me));
            self.steps.extract(&standbys);
        }
    }

    fn perform(&mut self, event: Event) {
        if let Some(tracer) = trace::tracer() {
            self.local.activations.send_modify(|all| all.on_event(&event, tracer.now()));
        }
        match event {
            Event::Call(call) => self.calls.perform(call),
            Event::Agent(event) => self.perform_for_program(event),
            Event::Deadline(app, None) => drop(self.deadlines.remove(&app)),
            Event::Deadline(app, Some(deadline)) => {
                // The boot clock is read first, so any delay only makes the deadline earlier.
                let boot = boot_ns();
                let left_ns = deadline.since_us(self.local.clock.now()).saturating_mul(1_000);
                self.deadlines
                    .entry(app)
                    .or_default()
                    .send_replace(Some(boot.saturating_add(left_ns)));
            }
            Event::ZoneLease(app, lease) => self.local.zone_leases.send_modify(|all| {
                match lease {
                    Some(lease) => all.insert(app, lease),
                    None => all.remove(&app),
                };
            }),
            Event::Open(definition) => {
                self.is_size_due = true;
                self.databases.open(&definition);
            }
            Event::UseVolumes(definition) => {
                let image = definition
                    .volume_image()
                    .and_then(|it| self.databases.get(&definition.name, it));
                image.inspect(|it| it.set_definition(Arc::clone(&definition)));
            }
            Event::Close { app, stopped } => self.databases.close(&app, stopped),
            Event::Context(app, database, context) => {
                self.databases.get(&app, &database).inspect(|it| it.set_context(context));
            }
            Event::Register(app, database, set) => {
                self.databases.get(&app, &database).inspect(|it| it.register(set));
            }
            Event::Task { ticket, app, task } => self.start(ticket, app, task),
            Event::Cancel(ticket) => drop(self.tasks.remove(&ticket)),
            Event::SaveStandby(app, report) => self.standbys.save(&app, report),
            Event::Chown(app, ownership) => self.standbys.chown(&app, ownership),
            Event::CloseStandby(app) => self.standbys.close(&app),
            Event::Reply(id, reply) => {
                let Some(incoming) = self.requests.remove(&id) else { return };
                match reply {
                    ZoneReply::Send(response, trailer) => incoming.respond(*response, trailer),
                    ZoneReply::Tunnel(host, port) => incoming.tunnel(host_and_port(&host, port)),
                    ZoneReply::Pages(app, database) => {
                        self.databases
                            .get(&app, &database)
                            .inspect(|it| incoming.send_pages((*it).clone()));
                    }
                }
            }
            Event::Published(id) => drop(self.publications.remove(&id)),
            Event::Notice(app, notice) => log_notice(&app, &notice),
            Event::Stopped => self.has_stopped = true,
        }
    }

    fn start(&mut self, ticket: u64, app: Name, task: Task) {
        let work: std::pin::Pin<Box<dyn Future<Output = Result<Output, TaskError>> + Send>> =
            match task {
                Task::Database(name, operation) => {
                    let parts = OpenParts::of(&self.node_context.node, &self.databases, &app);
                    Box::pin(async move {
                        parts.perform(&name, operation).await?;
                        Ok(Output::Done)
                    })
                }
                Task::Probe(name) => match self.databases.get(&app, &name) {
                    Some(database) => {
                        let defined = self.supervisor.view().app(&app);
                        let probe = database.probe(defined.map(|it| &it.definition));
                        Box::pin(async { Ok(probe.await?) })
                    }
                    None => Box::pin(async { Ok(Output::Done) }),
                },
                Task::Positions => {
                    let databases = self.databases.of(&app);
                    Box::pin(
                        async move { Ok(Output::Positions(Database::positions(&databases).await)) },
                    )
                }
                Task::Send(gate, request) => {
                    let sent = zones::send(self.streams.clone(), gate, request);
                    Box::pin(async { Ok(sent.await?) })
                }
                Task::Stage(node, definition) => {
                    Box::pin(stage(self.instances(), node, definition))
                }
                task => {
                    let done = self.standbys.start(&app, task);
                    Box::pin(async { Ok(done.await?) })
                }
            };
        let finished = self.finished.clone();
        let run = async move { drop(finished.send((app, ticket, work.await)).await) };
        self.tasks.insert(ticket, AbortOnDropHandle::new(task::spawn(run)));
    }

    /// Returns a handle to this node's applications.
    pub(crate) fn apps(&self) -> Apps {
        Apps {
            node: self.node_context.node.clone(),
            streams: self.streams.clone(),
            local: self.local.clone(),
            node_context: self.node_context.clone(),
        }
    }

    fn instances(&self) -> Instances {
        Instances::client(self.node_context.node.clone(), self.streams.clone(), Some(self.apps()))
    }

    fn perform_for_program(&mut self, event: agent::Event) {
        match event {
            agent::Event::Report { app, report } => {
                if let Some(report) = &report {
                    let why = (!report.why.is_empty()).then(|| quoted::conceal(&report.why));
                    let stop = report.details.as_ref().map(|it| it.stop.as_str());
                    let stop = stop.filter(|it| !it.is_empty());
                    info!(%app, state = ?report.state, token = report.token, why, stop, "application");
                    if report.state == State::Ready {
                        // An application that started without services may have been given one
                        // while running.
                        drop(self.steps.offers.publish(&app));
                        self.steps.serve(&app);
                    }
                }
                self.local.reports.send_modify(|reports| match report {
                    Some(report) => drop(reports.insert(app, report)),
                    None => drop(reports.remove(&app)),
                });
            }
            agent::Event::Do { app, run, step, token, definition } => {
                let until = self.deadlines.get(&app).map(watch::Sender::subscribe);
                if step == Step::Start && definition.images().next().is_some() {
                    self.containers.on_start(&app, token);
                }
                let databases = self.databases.of(&app);
                self.steps.note_version(self.supervisor.view(), &definition);
                match step {
                    Step::Ready if definition.stack.is_some() => {
                        let trial = self.supervisor.view().trial_time(&definition);
                        self.steps.wait_for_services(run, definition, trial);
                    }
                    Step::Ready => {
                        let trial = self.supervisor.view().trial_time(&definition);
                        self.steps.wait_until_ready(&app, (run, token), definition, trial);
                    }
                    Step::Services => {
                        let view = self.supervisor.view();
                        let deploy = view.trial_time(&definition).and(view.active_deploy(&app));
                        self.steps.start_services(
                            (run, token),
                            definition,
                            databases,
                            deploy.map(|it| it.number),
                        );
                    }
                    _ => self.steps.begin(&app, (run, step, token), &definition, until, databases),
                }
            }
            agent::Event::Undo { app, run, step } => {
                if step == Step::Start {
                    self.partitions.cancel(&app);
                }
                self.steps.undo(&app, run, step);
            }
            agent::Event::Hook { app, invocation } => {
                let token = self.local.reports.borrow().get(&app).and_then(|it| it.token);
                if let Some(app) = self.supervisor.view().app(&app) {
                    self.steps.run_hook(&app.definition, token.unwrap_or(0), invocation);
                }
            }
            agent::Event::Cancel { app, run } => self.steps.cancel(&app, run),
            agent::Event::Halt { app, .. } => {
                warn!(%app, "the application did not stop in time and is being killed");
                self.steps.halt(&app);
            }
            agent::Event::Ring { app, order: Order::Tell(line) } => self.steps.tell(&app, &line),
            agent::Event::Ring { app, order: Order::Prepare { run, directory, source } } => {
                self.partitions.prepare(app, run, directory, source);
            }
            other => unreachable!("the supervisor handles {other:?} itself"),
        }
    }
}

async fn stage(
    instances: Instances,
    node: NodeId,
    definition: Arc<Definition>,
) -> Result<Output, TaskError> {
    let stage = async {
        if definition.needs_namespaces() {
            instances.check_host_names(node).await?;
        }
        instances.stage(node, &definition).await
    };
    match stage.await {
        Ok(()) => Ok(Output::Done),
        Err(Refusal::Failed(why)) => Err(TaskError::Stage(why)),
        Err(refusal) => Ok(Output::Unreachable(refusal.to_string())),
    }
}

fn log_notice(app: &Name, notice: &Notice) {
    let text = quoted::conceal(&notice.to_string());
    if notice.is_warning() {
        warn!(%app, "{text}");
    } else {
        info!(%app, "{text}");
    }
}
