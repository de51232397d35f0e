//! Performs the steps that start and stop an instance.
//!
//! [`backend`] runs the program as a process, a unit or a container. Each action before its start
//! or after its readiness is a separate step, in the order defined by
//! [`quorate_core::apps::activation`].

mod stack;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::activation::Step;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::confinement::Grant;
use quorate_core::apps::definition::hooks::{Hook, Invocation};
use quorate_core::apps::definition::process::Limits;
use quorate_core::apps::lifecycle::agent::Command;
use quorate_core::apps::program::artifact::expand_value;
use quorate_core::apps::program::own_user::id_of;
use quorate_core::apps::record::{Key, View};
use quorate_core::apps::ring::protocol::ToProgram;
use quorate_core::apps::ring::registry::RingKey;
use quorate_core::apps::values::{Mode, Name, Ready, Span};
use quorate_core::machine::bug;
use quorate_core::machine::sorted::SortedMap;
use quorate_programs::address::VirtualIps;
use quorate_programs::artifact::{placeholders, writes};
use quorate_programs::checks::Checker;
use quorate_programs::guard::{Spec, group};
use quorate_programs::images::Images;
use quorate_programs::private;
use quorate_programs::probe::Probe;
use quorate_programs::{backend, command, environment, host_name, quoted};
use quorate_replica_host::databases::{Database, directories, path_of, variables, volume};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::task;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::inspection::Inspector;
use crate::jobs;
use crate::program::Program;
use crate::provision::Provisions;
use crate::ring::{RingSocket, address};
use crate::services::offers::Offers;
use crate::serving::Serving;
use crate::standby_files::keep_extracted;
use crate::support::check_platform;
use crate::tokens::Tokens;

/// Interval between readiness checks while a program is starting.
const READINESS_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum interval between reports of why a readiness check fails. Each change is a registry
/// write.
const REPORT_EVERY: Duration = Duration::from_millis(500);
/// Timeout for killing the processes that a previous run of the node left behind for one
/// application.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for a program to notice that its port is taken and exit. Until then, the other
/// process would pass its health check.
const PORT_CONFLICT_WAIT: Duration = Duration::from_secs(2);
const PORT_TAKEN: &str =
    "another process was already listening on its port: stop that process, or choose another port";

/// The steps in progress and the running programs.
#[derive(Debug)]
pub(crate) struct Steps {
    node: Node,
    /// The node's data directory, through which a program finds its node.
    data: PathBuf,
    folder: PathBuf,
    guard: PathBuf,
    tell: mpsc::Sender<Command>,
    /// Each application's program, with the run that started it.
    programs: SortedMap<Name, (u64, Program)>,
    /// The latest start of each stack's services.
    services: SortedMap<Name, stack::Services>,
    /// The sockets on which ring programs receive their partition assignments.
    ring_sockets: SortedMap<Name, RingSocket>,
    /// The task of each application's current step, with the run that it belongs to.
    runs: SortedMap<Name, (u64, AbortOnDropHandle<()>)>,
    /// The tasks that wait for each program to exit.
    waits: SortedMap<Name, AbortOnDropHandle<()>>,
    /// The programs' entries in the service catalogue.
    pub(crate) offers: Offers,
    addresses: SortedMap<Name, VirtualIps>,
    pub(crate) tokens: Tokens,
    pub(crate) provisions: Provisions,
    pub(crate) serving: Serving,
    /// The definition with which each program was started.
    started: SortedMap<Name, Arc<Definition>>,
    /// Whether the version of the current step [predates the refusals](View::predates_refusals).
    predates_refusals: bool,
    /// The URL of the node's HTTP API.
    pub(crate) url: Option<String>,
    hooks: SortedMap<(Name, Hook), AbortOnDropHandle<()>>,
    /// The applications for which this node is a standby, with the definition that is being inspected.
    inspections: SortedMap<Name, (Definition, AbortOnDropHandle<()>)>,
    /// Those of them whose file archive is being extracted.
    extractions: SortedMap<Name, (Definition, AbortOnDropHandle<()>)>,
}

impl Steps {
    pub(crate) fn new(
        node: Node,
        images: Images,
        folder: PathBuf,
        guard: PathBuf,
        command_tx: mpsc::Sender<Command>,
        offers: Offers,
    ) -> Steps {
        let data = folder.parent().map_or_default(Path::to_path_buf);
        let (programs, runs, waits) = (SortedMap::new(), SortedMap::new(), SortedMap::new());
        let (lines, addresses) = (SortedMap::new(), SortedMap::new());
        Steps {
            provisions: Provisions::new(node.clone(), images, folder.clone(), guard.clone()),
            serving: Serving::default(),
            started: SortedMap::new(),
            predates_refusals: false,
            node,
            data,
            folder,
            guard,
            tell: command_tx,
            programs,
            services: SortedMap::new(),
            ring_sockets: lines,
            runs,
            waits,
            offers,
            addresses,
            tokens: Tokens::default(),
            url: None,
            hooks: SortedMap::new(),
            inspections: SortedMap::new(),
            extractions: SortedMap::new(),
        }
    }

    /// Kills the processes that a previous run of this node left without a watchdog, because they
    /// have no lease.
    pub(crate) async fn kill_leftovers(&self) {
        private::close_all(&self.folder);
        if !cfg!(madsim) {
            volume::clean_up_all(&self.guard, &self.folder).await;
        }
        for folder in backend::unsupervised_apps(&self.folder) {
            if let Some(app) = folder.file_name().and_then(|name| name.to_str()?.parse().ok()) {
                self.provisions.remove_secret_files(&app);
            }
            let ended = async {
                group::kill_all(&folder).await;
                if let Some(ending) = backend::orphan_kill_command(&self.guard, &folder) {
                    let mut ending = tokio::process::Command::from(ending);
                    let _ = ending.kill_on_drop(true).status().await;
                }
            };
            if timeout(CLEANUP_TIMEOUT, ended).await.is_err() {
                warn!(folder = %folder.display(), "cannot kill the leftover processes of an application in time");
            }
        }
    }

    /// Keeps checking that these programs, and no others, could start on this node.
    pub(crate) fn inspect(&mut self, standing_by: &[&Definition]) {
        self.inspections.retain(|_, (definition, _)| standing_by.contains(&&*definition));
        // Simulated programs are not files.
        for &definition in standing_by.iter().filter(|_| !cfg!(madsim)) {
            self.inspections.entry(definition.name.clone()).or_insert_with(|| {
                let inspector = Inspector {
                    definition: definition.clone(),
                    folder: self.folder.clone(),
                    me: self.node.id(),
                    provisions: self.provisions.clone(),
                };
                let task = task::spawn(inspector.repeat(self.tell.clone()));
                (definition.clone(), AbortOnDropHandle::new(task))
            });
        }
    }

    /// Keeps the directories of these programs, and no others, close to their archives.
    pub(crate) fn extract(&mut self, due: &[&Definition]) {
        self.extractions.retain(|_, (definition, _)| due.contains(&&*definition));
        for &definition in due.iter().filter(|_| !cfg!(madsim)) {
            if !self.extractions.contains_key(&definition.name)
                && let Some(config) = directories(&self.folder, self.node.id(), definition)
            {
                // The files' owner must exist first. The inspection reports a failure.
                if let Some(user) = definition.user.as_deref().filter(|it| id_of(it).is_some()) {
                    let _ = backend::find_user(user);
                }
                let task = AbortOnDropHandle::new(task::spawn(keep_extracted(config)));
                self.extractions.insert(definition.name.clone(), (definition.clone(), task));
            }
        }
    }

    /// Starts a step. `until` gives the deadline of a singleton's lease.
    pub(crate) fn begin(
        &mut self,
        app: &Name,
        (run, step, token): (u64, Step, u64),
        definition: &Arc<Definition>,
        until: Option<watch::Receiver<Option<u64>>>,
        databases: Vec<Database>,
    ) {
        if let Err(why) = check_platform(definition) {
            return self.spawn(app, run, async move { Err(why) });
        }
        match step {
            Step::Prepare => {
                let provisions = self.provisions.clone();
                let definition = Arc::clone(definition);
                let prepare = async move { provisions.prepare(&definition).await };
                self.spawn(app, run, async { prepare.await.map_err(|error| error.to_string()) });
            }
            Step::Start => {
                self.started.insert(app.clone(), Arc::clone(definition));
                self.offers.begin(app, definition);
                if let Some(grant) = Grant::of(app, definition.confine.as_ref()) {
                    self.tokens.issue(grant);
                }
                self.start(app, (run, token), definition, until, databases);
            }
            Step::Ready => unreachable!("the runner calls `wait_until_ready`"),
            Step::Services => unreachable!("the runner calls `start_services`"),
            Step::Seal | Step::CatchUp | Step::Replicate => {
                unreachable!("the supervisor performs the database steps")
            }
            Step::Own => {
                let Some(connected) = self.ring_sockets.get(app).map(RingSocket::connected) else {
                    return;
                };
                let (command_tx, app) = (self.tell.clone(), app.clone());
                // Use a separate task, because the entry in `runs` must keep health-checking the
                // program.
                task::spawn(async move {
                    if connected.await {
                        let _ = command_tx.send(Command::Ended { app, run, result: Ok(()) }).await;
                    }
                });
            }
            Step::Publish => {
                let published = self.offers.publish(app);
                let (command_tx, name) = (self.tell.clone(), app.clone());
                // Use a separate task, so that the health checks keep running. It finishes quickly.
                drop(task::spawn(async move {
                    published.await;
                    let _ =
                        command_tx.send(Command::Ended { app: name, run, result: Ok(()) }).await;
                }));
            }
            Step::Address => {
                let Some(until) = until else { return };
                let (folder, command_tx) = (self.folder.join(app.as_str()), self.tell.clone());
                let of = (app.clone(), run);
                let addresses =
                    VirtualIps::acquire(of, &definition.address, folder, until, command_tx);
                self.addresses.insert(app.clone(), addresses);
            }
        }
    }

    fn start(
        &mut self,
        app: &Name,
        (run, token): (u64, u64),
        definition: &Definition,
        until: Option<watch::Receiver<Option<u64>>>,
        mut databases: Vec<Database>,
    ) {
        let mut located = self.provisions.locate(definition);
        if let Err(error) = self.provisions.write_secret_files(&mut located) {
            let why = format!("cannot write the files of its secrets: {error}");
            return self.spawn(app, run, async move { Err(why) });
        }
        let host_path = |name: &Name| volume::host_path(&self.folder, definition, name);
        located.mount_volumes(|name| host_path(name).to_string_lossy().into_owned());
        let mut spec = self.spec(self.environment(token, definition), &located);
        let image = databases.extract_if(.., |it| it.is_volume()).next();
        spec.volumes = definition.volume.keys().map(host_path).collect();
        spec.device = image.as_ref().map(|_| volume::device_directory(&self.folder, app));
        let archive = databases.extract_if(.., |it| definition.is_archive(it.name())).next();
        spec.files = directories(&self.folder, self.node.id(), definition);
        spec.placeholders =
            self.provisions.directory(definition).as_deref().map(placeholders::directory);
        spec.databases = databases.iter().map(|it| it.path().to_owned()).collect();
        spec.owned = databases.iter().flat_map(Database::owned_paths).collect();
        // The archive may have been the first to need a directory that it shares with a database.
        let is_shared = |path: &PathBuf| spec.databases.iter().any(|it| it.starts_with(path));
        spec.owned.extend(archive.iter().flat_map(Database::owned_paths).filter(is_shared));
        spec.owned.extend(self.provisions.secret_files(definition));
        databases.extend(archive);
        let folder = self.folder.join(app.as_str());
        if definition.user.is_some() {
            private::close_all(&self.folder);
        }
        if definition.mode == Mode::Ring {
            let address = address(self.node.address(), &definition.ready);
            match RingSocket::open(&folder, (app.clone(), run), address, self.tell.clone()) {
                Ok(line) => {
                    spec.env.insert("QUORATE_RING".to_owned(), line.path().to_owned());
                    self.ring_sockets.insert(app.clone(), line);
                }
                Err(error) => {
                    let why = format!("cannot open its ring socket: {error}");
                    return self.spawn(app, run, async move { Err(why) });
                }
            }
        }
        let has_probe = matches!(definition.ready, Ready::Tcp(_) | Ready::Http { .. });
        let probe = (has_probe && definition.stack.is_none())
            .then(|| Probe::of_app(definition, self.node.address()));
        let migrated = databases.iter().chain(&image).filter(|_| !located.release.is_empty());
        let migrated = migrated.cloned().collect();
        let barrier = image.as_ref().and_then(Database::barrier);
        if image.is_some() && barrier.is_none() {
            return self.spawn(app, run, async { Err("its volumes are no longer mounted".into()) });
        }
        let started =
            Program::start(&self.guard, &folder, spec, until, (databases, barrier), probe);
        let program = match started {
            Ok(program) => program,
            Err(error) => {
                let why = format!("cannot start its watchdog: {error}");
                return self.spawn(app, run, async move { Err(why) });
            }
        };
        self.programs.insert(app.clone(), (run, program.clone()));
        self.follow(program, (run, token), definition, migrated);
    }

    /// Runs the release command, which may change the databases `migrated`, and reports the program's
    /// start and its end.
    fn follow(
        &mut self,
        program: Program,
        (run, token): (u64, u64),
        definition: &Definition,
        migrated: Vec<Database>,
    ) {
        let app = &definition.name;
        let command_tx = self.tell.clone();
        let name = app.clone();
        let has_services = definition.stack.is_some();
        let release =
            if has_services { Vec::new() } else { self.provisions.locate(definition).release };
        let services = has_services
            .then(|| stack::report_services(program.clone(), app.clone(), run, self.tell.clone()));
        let node = self.node.clone();
        let provisions = self.provisions.clone();
        let released = Definition::clone(definition);
        // A stack runs from copies in its volume.
        let artifact =
            self.provisions.directory(definition).filter(|_| !cfg!(madsim) && !has_services);
        let with_target = |it: &str| (it.into(), path_of(&self.folder, app, it));
        let links = definition.linked_paths().map(with_target).collect();
        let search =
            artifact.clone().map(|it| writes::report(app.clone(), it, links, self.tell.clone()));
        let wait = async move {
            let _search = search.map(|it| AbortOnDropHandle::new(task::spawn(it)));
            let _services = services.map(|it| AbortOnDropHandle::new(task::spawn(it)));
            let start = async {
                // These handles must not keep the replicas open afterwards.
                let databases = migrated;
                if !release.is_empty() {
                    program.held().await.map_err(|error| error.to_string())?;
                    let held = jobs::Held {
                        node: &node,
                        program: &program,
                        definition: &released,
                        run: release,
                        databases: &databases,
                        token,
                        companions: Vec::new(),
                    };
                    held.release(None).await.map_err(|error| error.to_string())?;
                    program.begin().await;
                }
                program.started().await.map_err(|error| error.to_string())
            };
            let result = start.await;
            let runs = result.is_ok();
            let _ = command_tx.send(Command::Ended { app: name.clone(), run, result }).await;
            if runs {
                let why = tokio::select! {
                    biased;
                    why = program.ended() => why,
                    () = provisions.until_damaged(artifact) => "its artifact is damaged".to_owned(),
                };
                let _ = command_tx.send(Command::Broke { app: name, run, why }).await;
            }
        };
        self.waits.insert(app.clone(), AbortOnDropHandle::new(task::spawn(wait)));
    }

    /// Returns a program's complete environment.
    fn environment(&self, token: u64, definition: &Definition) -> BTreeMap<String, String> {
        let defined = self.provisions.defined_variables(definition);
        let (app, mut env) = (&definition.name, defined.clone());
        let mut set = |name: &str, value: String| drop(env.insert(name.to_owned(), value));
        set("QUORATE_APP", app.to_string());
        set("QUORATE_NODE", self.node.id().to_string());
        if let Some(name) = &definition.hostname {
            set(host_name::VARIABLE, name.clone());
            // Scripts prefer this variable.
            set("HOSTNAME", defined.get("HOSTNAME").unwrap_or(name).clone());
        }
        if let Some(data) = self.data.to_str() {
            set("QUORATE_DATA", data.to_owned());
        }
        self.url.iter().for_each(|url| set("QUORATE_URL", url.clone()));
        self.tokens.of(app).into_iter().for_each(|token| set("QUORATE_ACCESS_TOKEN", token));
        if let Some(data) = &definition.partition_data {
            set(
                "QUORATE_PARTITIONS",
                path_of(&self.folder, app, &data.path).to_string_lossy().into_owned(),
            );
        }
        if token > 0 {
            let name = match definition.mode {
                Mode::Ring => Key::Ring(app.clone(), RingKey::Seat(self.node.id())),
                Mode::Singleton | Mode::Pool => Key::App(app.clone()),
            };
            set("QUORATE_NAME", name.text());
            set("QUORATE_TOKEN", token.to_string());
        }
        for (name, value) in variables(&self.folder, definition)
            .into_iter()
            .chain(self.provisions.variables(definition))
        {
            set(&name, value);
        }
        // The node's own variables and secrets have replaced any others of the same name.
        for (name, value) in &defined {
            if env.get(name) == Some(value) {
                env.insert(name.clone(), expand_value(value, &env));
            }
        }
        env
    }

    /// Runs a hook on behalf of the program that has the fencing token `token`.
    pub(crate) fn run_hook(&mut self, definition: &Definition, token: u64, invocation: Invocation) {
        // A hook belongs to the running version, whose artifact is on this node.
        let running = self.started.get(&definition.name).and_then(|it| it.artifact.clone());
        let definition =
            &Definition { artifact: running.or(definition.artifact.clone()), ..definition.clone() };
        let located = self.provisions.locate(definition);
        let hooks = located.hooks.clone().unwrap_or_default();
        let hook = invocation.hook;
        let mut command = command::prepare(&self.guard, &located, hooks.command(hook));
        environment::pass(&mut command, self.environment(token, definition));
        let details = [
            ("QUORATE_REASON", quoted::reveal(&invocation.reason)),
            ("QUORATE_FROM", invocation.from.to_string()),
            ("QUORATE_TO", invocation.to.map_or_default(|it| it.to_string())),
        ];
        environment::pass(&mut command, details);
        let (app, agent) = (definition.name.clone(), self.tell.clone());
        let secrets = self.provisions.redactor(&app);
        let work = async move {
            let result = command::run(command, hooks.within, &secrets).await;
            let result = result.map_err(|failure| failure.message);
            info!(%app, hook = hook.key(), error = result.as_ref().err().map(|why| quoted::conceal(why)), "a hook has run");
            let _ = agent.send(Command::HookEnded { app, invocation, result }).await;
        };
        self.hooks
            .insert((definition.name.clone(), hook), AbortOnDropHandle::new(task::spawn(work)));
    }

    /// Notes the version to which the next step belongs.
    pub(crate) fn note_version(&mut self, view: &View, definition: &Definition) {
        self.predates_refusals = view.predates_refusals(definition);
    }

    fn spec(&self, env: BTreeMap<String, String>, definition: &Definition) -> Spec {
        let folder = self.folder.join(definition.name.as_str());
        let (run, env) = backend::command(definition, env, &folder);
        let outside = backend::uses_proxy(&env);
        Spec {
            run,
            env,
            dir: definition.dir.clone().filter(|_| !outside),
            hold: !definition.release.is_empty() && definition.stack.is_none(),
            notify: outside || definition.ready == Ready::Notify,
            stop_ms: definition.stop_within.0,
            max_lag_ms: definition.max_lag.map_or(0, |lag| lag.0),
            predates_refusals: self.predates_refusals,
            is_confined: definition.confine.is_some(),
            // A proxy process passes these to its unit or container.
            user: definition.user.clone().filter(|_| !outside),
            limits: if outside { Limits::default() } else { definition.limits },
            stop_signal: definition.stop_signal.filter(|_| !outside),
            secrets: self.provisions.redactor(&definition.name),
            ..Spec::default()
        }
    }

    /// Waits until the program is ready. If it has a network health check, keeps running that as a
    /// liveness check. During a deploy's `trial`, a site must answer requests even without such a check.
    pub(crate) fn wait_until_ready(
        &mut self,
        app: &Name,
        (run, token): (u64, u64),
        definition: Arc<Definition>,
        trial: Option<Span>,
    ) {
        let Some((start, program)) = self.programs.get(app).cloned() else { return };
        let (command_tx, name) = (self.tell.clone(), app.clone());
        let check = definition.check;
        let [every, within] = [check.every, check.within].map(|span| Duration::from_millis(span.0));
        let mut probe = Probe::of_app(&definition, self.node.address());
        let first = if trial.is_some() { Probe::of_trial } else { Probe::of_app };
        let mut first = first(&definition, self.node.address());
        let complete = Definition {
            env: self.environment(token, &definition),
            ..self.provisions.locate(&definition)
        };
        let secrets = self.provisions.redactor(app);
        let mut checkers = Checker::all(complete, &self.guard, self.node.address(), &secrets);
        let services = self.offers.checks(app);
        let care = async move {
            let checked =
                |answer| command_tx.send(Command::Asked { app: name.clone(), run: start, answer });
            let readiness = &definition.ready;
            let outside = definition.run.is_empty();
            if outside || *readiness == Ready::Notify {
                // An exit of the program is reported by another task.
                if program.ready().await.is_err() {
                    return;
                }
            }
            if program.port_was_taken() {
                sleep(PORT_CONFLICT_WAIT).await;
                // The ingress would send the application's requests to the other process.
                if definition.http.is_some() && !outside {
                    let result = Err(PORT_TAKEN.to_owned());
                    return drop(command_tx.send(Command::Ended { app: name, run, result }).await);
                }
            }
            let mut reported = None::<Instant>;
            while let Err(cause) = first.check_with_ports(definition.program_ports(), within).await
            {
                if reported.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
                    reported = Some(Instant::now());
                    let _ = checked(Err(cause.to_string())).await;
                }
                sleep(READINESS_INTERVAL).await;
            }
            for checker in &mut checkers {
                checker.until_passing(start, &command_tx).await;
            }
            if reported.is_some() || !checkers.is_empty() {
                let _ = checked(Ok(())).await;
            }
            let _ =
                command_tx.send(Command::Ended { app: name.clone(), run, result: Ok(()) }).await;
            let repeat = |it: Checker| {
                let checking = it.repeat(start, command_tx.clone(), services.clone());
                AbortOnDropHandle::new(task::spawn(checking))
            };
            let _checks: Vec<_> = checkers.into_iter().map(repeat).collect();
            if matches!(readiness, Ready::Started | Ready::Notify) {
                return std::future::pending().await;
            }
            let trial_end = Instant::now() + Duration::from_millis(trial.map_or(0, |it| it.0));
            // A failed check prolongs the trial.
            let mut is_failing = false;
            loop {
                sleep(every).await;
                let is_on_trial = is_failing || Instant::now() < trial_end;
                let answer = if is_on_trial { &mut first } else { &mut probe }.check(within).await;
                is_failing = is_on_trial && answer.is_err();
                if checked(answer.map_err(|error| error.to_string())).await.is_err() {
                    return;
                }
            }
        };
        self.runs.insert(app.clone(), (run, AbortOnDropHandle::new(task::spawn(care))));
    }

    /// Lets the ingress, jobs and commands reach a program that is ready.
    pub(crate) fn serve(&self, app: &Name) {
        if let (Some(definition), Some((_, program))) =
            (self.started.get(app), self.programs.get(app))
        {
            self.serving.begin(Arc::clone(definition), program.clone(), self.node.id());
        }
    }

    /// Sends a partition assignment to a ring's program.
    pub(crate) fn tell(&self, app: &Name, message: &ToProgram) {
        if let Some(line) = self.ring_sockets.get(app) {
            line.tell(message);
        }
    }

    fn spawn(
        &mut self,
        app: &Name,
        run: u64,
        work: impl Future<Output = Result<(), String>> + Send + 'static,
    ) {
        let (command_tx, name) = (self.tell.clone(), app.clone());
        let work = async move {
            let result = work.await;
            let _ = command_tx.send(Command::Ended { app: name, run, result }).await;
        };
        self.runs.insert(app.clone(), (run, AbortOnDropHandle::new(task::spawn(work))));
    }

    /// Undoes a step.
    pub(crate) fn undo(&mut self, app: &Name, run: u64, step: Step) {
        self.runs.remove(app);
        // A late hook could undo the work of the next node's.
        self.hooks.retain(|(of, hook), _| of != app || *hook == Hook::Misplaced);
        let program = self.programs.get(app).filter(|_| step == Step::Start).cloned();
        // Withdraw the program's services, whichever step is undone.
        let withdrawn = self.offers.withdraw(app);
        let addresses = if step == Step::Address { self.addresses.remove(app) } else { None };
        // Keep the socket open until the program has exited, because it may still send lines.
        let line = if step == Step::Start { self.ring_sockets.remove(app) } else { None };
        let (tokens, name) = (self.tokens.clone(), app.clone());
        let drained = self.serving.drain(app);
        let agent = self.tell.clone();
        let provisions = self.provisions.clone();
        self.spawn(app, run, async move {
            withdrawn.await;
            drained.await;
            if let Some(addresses) = addresses {
                addresses.leave().await;
            }
            if let Some((_, program)) = program {
                program.stop_and_report(&name, run, &agent).await;
                provisions.remove_secret_files(&name);
                bug!(token_outlives_its_program => return Ok(()));
                tokens.revoke(&name);
            }
            drop(line);
            Ok(())
        });
    }

    /// Cancels a step that is in progress.
    pub(crate) fn cancel(&mut self, app: &Name, run: u64) {
        if self.runs.get(app).is_some_and(|(running, _)| *running == run) {
            self.runs.remove(app);
        }
    }

    /// Kills a program that is being stopped.
    pub(crate) fn halt(&mut self, app: &Name) {
        if let Some((_, program)) = self.programs.get(app) {
            program.kill();
        }
    }
}
