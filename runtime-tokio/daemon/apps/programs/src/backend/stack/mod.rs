//! Runs a [stack](quorate_core::apps::stack) through Compose.
//!
//! The proxy process does not start the services. It only `watch`es whichever containers the stack has:
//! it forwards their `output`, restarts them, and reports their states to the node. They are created by
//! `up`, one of the `commands` that the watchdog runs beside the proxy, and so only under the lease. A deploy
//! runs `up` again.
//!
//! All containers are below one cgroup, by which their `processes` are killed if the engine hangs. They
//! are [kept](super::retained) after a `stop`, but give up their `names` and `networks` meanwhile.
//!
//! ```text
//! DATA/apps/NAME/secrets/.plan           what `up` is to start, from the node
//! DATA/apps/NAME/secrets/.compose.json   the file that `up` gives to Compose
//! DATA/apps/NAME/secrets/.lease          a link into the volume, without which no container starts
//! DATA/apps/NAME/stack.lock              locked while containers are changed; has the ID of the last plan
//! ```

pub mod commands;
mod containers;
mod events;
mod mount_sources;
mod names;
mod networks;
mod output;
mod processes;
pub mod requirements;
mod stop;
pub mod survey;
pub mod takeover;
mod up;
mod watch;

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::stack::health::Container;
use quorate_core::apps::stack::plan::Question;
use quorate_core::apps::values::Name;
use quorate_platform::fs;
use quorate_stack::{Compose, Image, LEASE_LINK, Project, Site};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use self::watch::Watcher;
use super::engine::{Engine, EngineError};
use super::images::{self, ImageError};
use super::retained::Record;
use super::{BackendError, ExternalWorkload, REFUSED};
use crate::private::SECRETS;

/// The beginning of the notification that carries a [`Snapshot`].
pub(crate) const SNAPSHOT: &str = "X_CONTAINERS=";
const PLAN_FILE: &str = ".plan";
const LOCK_FILE: &str = "stack.lock";
/// Time that the engine gets to clean up after containers whose processes are dead. They cannot start without
/// the lease, so the rest can wait for the stack's next start on this node.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between two rounds of killing, and between two attempts to get the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why an operation on a stack has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StackError {
    /// The engine cannot be reached, or has refused a request.
    #[error("{0}")]
    Engine(String),
    /// The project cannot be used.
    #[error(transparent)]
    Project(#[from] quorate_stack::Error),
    /// Compose has failed, with this message.
    #[error("Compose has failed: {0}")]
    Compose(String),
    /// An action on a file has failed.
    #[error("cannot {0} {1}: {2}")]
    Io(&'static str, PathBuf, io::Error),
    /// The containers' processes cannot be found.
    #[error(
        "the node cannot find the containers' processes, so it could not stop them if the engine hung: \
         enable the engine's cgroups, and run the node outside a container"
    )]
    Hidden,
    /// A service has changed a file since the deploy compared it, or the stack was not running then.
    #[error("{}", Question::refusal(.0))]
    Questions(Vec<Question>),
    /// The files with which this path begins are not on this machine.
    #[error(
        "{0} was to be copied from the node that has it, and this one does not: start the stack on that \
         node, or deploy with `--without {0}`"
    )]
    NotCopied(String),
    /// The machine does not meet a requirement.
    #[error(transparent)]
    Unmet(#[from] requirements::Unmet),
    /// The project of this name runs without Quorate.
    #[error(
        "the project `{0}` runs under plain Compose on that machine: to move it in with its data, run \
         `quorate deploy --take-over` there; to begin without that data, stop it first"
    )]
    RunsOutside(String),
    /// The project to take over has no data on this machine.
    #[error(
        "the project `{0}` has neither containers nor volumes on this node: run the command on the node \
         where Compose runs it, in its directory and with its COMPOSE_PROJECT_NAME"
    )]
    NotHere(String),
    /// A take-over has not copied the data.
    #[error(
        "its take-over was interrupted: run `quorate app stop`, and `quorate deploy --take-over` again"
    )]
    NotTakenOver,
    /// It runs under this other name.
    #[error(
        "Compose runs this project as `{0}`: run the command again with COMPOSE_PROJECT_NAME={0}"
    )]
    OtherName(String),
}

impl From<EngineError> for StackError {
    fn from(error: EngineError) -> StackError {
        StackError::Engine(error.to_string())
    }
}

impl From<ImageError> for StackError {
    fn from(error: ImageError) -> StackError {
        StackError::Engine(error.to_string())
    }
}

type Result<T> = std::result::Result<T, StackError>;

/// Returns the function that describes a failure to do `action` to `path`.
fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StackError + use<> {
    let path = path.to_owned();
    move |error| StackError::Io(action, path, error)
}

/// The version that the services are to have.
#[derive(Serialize, Deserialize)]
pub struct Plan {
    /// The agent's operation that starts them.
    pub id: u64,
    /// Whether a deploy is trying it, so that a failure brings a working version back.
    pub is_on_trial: bool,
    /// The number of that deploy.
    pub deploy: Option<u64>,
    pub stack: quorate_core::apps::stack::Stack,
    pub project: Project,
    pub compose: Compose,
    /// Where the artifact is extracted, if there is one.
    pub artifact: Option<PathBuf>,
    /// Where the volume is mounted.
    pub volume: PathBuf,
}

impl Plan {
    /// `folder` is the application's directory.
    pub fn write(&self, folder: &Path) -> Result<()> {
        let plan =
            serde_json::to_vec(self).map_err(|error| failed("encode", folder)(error.into()))?;
        write_secret(folder, PLAN_FILE, &plan, 0o600).map(drop)
    }

    fn read(folder: &Path) -> Result<Plan> {
        let path = folder.join(SECRETS).join(PLAN_FILE);
        let plan = fs::read(&path).and_then(|it| Ok(serde_json::from_slice::<Plan>(&it)?));
        let mut plan = plan.map_err(failed("read", &path))?;
        plan.project.link_containers();
        Ok(plan)
    }
}

/// Replaces a file in the directory that is deleted when the stack stops. Returns its path.
fn write_secret(folder: &Path, name: &str, contents: &[u8], mode: u32) -> Result<PathBuf> {
    let directory = folder.join(SECRETS);
    let path = directory.join(name);
    let draft = directory.join(format!(".draft-{}", std::process::id()));
    let write = || {
        fs::create_private_dir_all(&directory)?;
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
        file.write_all(contents)?;
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(mode))?;
        fs::rename(&draft, &path)
    };
    write().map_err(failed("write", &path)).map(|()| path)
}

/// A stack's containers at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The ID of the plan whose `up` had ended before that moment, or 0 while one is running.
    pub settled: u64,
    pub containers: Vec<Container>,
    /// Where to find those that run, by ID.
    pub running: BTreeMap<String, Running>,
}

/// A container that runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    pub service: String,
    /// Its first process.
    pub process: i32,
    /// Its address on each of its networks.
    pub(crate) addresses: Vec<IpAddr>,
}

impl Snapshot {
    /// Returns the addresses of one of a service's containers. Different `turns` spread the load.
    pub fn addresses(&self, service: &str, turn: usize) -> Vec<IpAddr> {
        let all = || self.running.values().filter(|it| it.service == service);
        all().nth(turn % all().count().max(1)).map_or_default(|it| it.addresses.clone())
    }
}

/// Returns the name under which a service's output is kept, beside that of the jobs.
#[must_use]
pub fn output_name(service: &str) -> Name {
    let name = format!("service-{:.16}", blake3::hash(service.as_bytes()).to_hex().as_str());
    name.parse().expect("it has only letters, digits and a hyphen")
}

/// One node's instance of a stack.
#[derive(Clone, Debug)]
pub struct Stack {
    /// The project's name on the engine.
    name: String,
    node: String,
    /// The application's directory.
    folder: PathBuf,
    engine: Engine,
}

impl Stack {
    /// `node` is the node's ID, which keeps the stacks of several nodes on one machine apart.
    pub fn new(app: &Name, node: &str, folder: &Path) -> Result<Stack> {
        let name = format!("quorate-{app}-{node:.10}");
        let engine = Engine::find()?;
        Ok(Stack { name, node: node.to_owned(), folder: folder.to_owned(), engine })
    }

    /// `definition` must have the program's complete environment.
    pub(super) fn of(definition: &Definition, folder: &Path) -> Result<Stack> {
        let node = definition.env.get("QUORATE_NODE").map_or("", String::as_str);
        Stack::new(&definition.name, node, folder)
    }

    fn compose(&self, compose: &Compose) -> tokio::process::Command {
        let mut command =
            tokio::process::Command::from(compose.on_engine(&self.engine.socket, &self.name));
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Runs Compose, and returns its reason if it fails.
    async fn run(&self, mut command: tokio::process::Command) -> Result<()> {
        let printed = command.output().await.map_err(failed("run", "Compose".as_ref()))?;
        let why = || Compose::explain(&printed.stderr).replace(&format!("{}-", self.name), "");
        printed.status.success().then_some(()).ok_or_else(|| StackError::Compose(why()))
    }

    /// Returns the lock under which containers are changed, unless another process has it.
    fn try_lock(&self) -> Result<Option<File>> {
        let path = self.folder.join(LOCK_FILE);
        let file = fs::open_with(
            File::options().read(true).write(true).create(true).truncate(false),
            &path,
        );
        let file = file.map_err(failed("open", &path))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(failed("lock", &path)(error)),
        }
    }

    async fn lock(&self) -> Result<File> {
        loop {
            match self.try_lock()? {
                Some(lock) => return Ok(lock),
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns what the engine has for each service's image.
    async fn images(
        &self,
        stack: &quorate_core::apps::stack::Stack,
    ) -> Result<BTreeMap<String, Image>> {
        let mut all = BTreeMap::new();
        for (name, service) in &stack.services {
            let found = images::find(&service.image, &self.node).await?;
            let found = found.ok_or_else(|| ImageError::Missing(service.image.clone()))?;
            all.insert(name.clone(), Image { volumes: found.volumes(), name: found.name });
        }
        Ok(all)
    }

    /// Checks that this machine has what a version needs, without starting it.
    pub async fn inspect(
        &self,
        stack: &quorate_core::apps::stack::Stack,
        project: &Project,
    ) -> Result<()> {
        self.images(stack).await?;
        self.check_needs(project).await?;
        find_compose().await.map(drop)
    }

    /// Checks that this machine's Compose accepts the project.
    pub async fn validate(&self, project: &Project) -> Result<()> {
        let folder = &self.folder;
        let images = BTreeMap::new();
        let site = Site {
            name: &self.name,
            volume: folder,
            secrets: folder,
            cgroup: "none",
            images: &images,
        };
        let file = project.render(&site).file;
        let this = self.clone();
        blocking(move || Ok(Compose::find()?.validate(&this.engine.socket, &this.name, &file)?))
            .await
    }

    fn lease_link(&self) -> PathBuf {
        self.folder.join(SECRETS).join(LEASE_LINK)
    }

    /// Kills the processes of all containers, and makes sure that none starts again.
    pub(super) async fn kill(&self) {
        // The node may have deleted it with the secrets.
        let _ = std::fs::remove_file(self.lease_link());
        let keep_killing = async {
            loop {
                processes::kill(&self.name);
                sleep(POLL_INTERVAL).await;
            }
        };
        let release = async {
            while !self.release().await.unwrap_or(false) {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = keep_killing => {}
            // All processes have exited, whether or not the engine has answered.
            _ = timeout(REMOVAL_TIMEOUT, release) => {}
        }
        while processes::kill(&self.name) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Frees all that a stopped stack does not keep, so that plain Compose could run its project. Returns
    /// `false` while the engine has not noticed the exit of a container.
    async fn release(&self) -> Result<bool> {
        let all = self.containers().await?;
        if all.iter().any(containers::Inspected::is_running) {
            return Ok(false);
        }
        self.remove_except(&all).await?;
        self.release_names(&all).await?;
        self.remove_networks().await.map(|()| true)
    }
}

pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    spawn_blocking(work).await.map_err(|error| StackError::Compose(error.to_string()))?
}

pub async fn find_compose() -> Result<Compose> {
    blocking(|| Ok(Compose::find()?)).await
}

/// A stack as its proxy process sees it.
pub(super) struct Proxied<'a> {
    stack: Stack,
    definition: &'a Definition,
    watcher: Watcher,
    record: Option<Record>,
}

impl<'a> Proxied<'a> {
    pub(super) fn new(stack: Stack, definition: &'a Definition) -> Proxied<'a> {
        Proxied { watcher: Watcher::new(stack.clone()), stack, definition, record: None }
    }
}

impl ExternalWorkload for Proxied<'_> {
    async fn start(
        &mut self,
        begins: impl Fn() -> io::Result<()>,
    ) -> std::result::Result<(), BackendError> {
        begins()?;
        let record = self.record.insert(Record::lock(&self.stack.folder).await?);
        // The IDs of plans begin again when the node does.
        self.stack.lock().await?.set_len(0)?;
        processes::kill(&self.stack.name);
        if !record.is_current() {
            self.stack.remove_all().await?;
        }
        record.begin(self.definition)?;
        // A power cut leaves no time to clean up.
        while !self.stack.release().await? {
            processes::kill(&self.stack.name);
            sleep(POLL_INTERVAL).await;
        }
        Ok(self.watcher.inherit().await?)
    }

    async fn ended(&mut self) -> u8 {
        let why = self.watcher.run().await;
        self.watcher.drain_output().await;
        // Stderr goes to the program's output file.
        let _ = writeln!(io::stderr(), "{why}");
        REFUSED as u8
    }

    async fn stop(&mut self) -> std::result::Result<(), BackendError> {
        let stop = async {
            let _lock = self.stack.lock().await?;
            self.stack.stop_containers(self.stack.containers().await?).await
        };
        let stopped = stop.await;
        self.watcher.drain_output().await;
        Ok(stopped?)
    }

    async fn discard(&mut self) {
        self.stack.kill().await;
    }

    async fn kill(&mut self) {
        self.stack.kill().await;
    }
}
