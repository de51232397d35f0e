//! Runs the three nodes of `quorate dev` as child processes, and applies faults to them.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use quorate_control::dev::{LOCK, request};
use quorate_control::operations::node::{Isolate, Status};
use quorate_control::owner::sign_in_link;
use quorate_control::protocol::dev::{DevNodeDoc, DevNodeState, DevRequest};
use quorate_control::protocol::{Failure, Membership, Nothing};
use quorate_control::session::Session;
use quorate_control::{lines, socket};
use quorate_core::hash::Hash;
use quorate_platform::PORTABLE;
use quorate_runtime_tokio::host::secret;
use tokio::io::BufReader;
use tokio::net::UnixListener;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::sample;
use crate::cli::output::{Output, note};
use crate::cli::remote::console::create_code;
use crate::cli::signals::{listen, listen_unless_ignored, next};

pub(in crate::cli) const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// Time limit for a node to start and join, and to stop.
const NODE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for a client to send its request.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a start or a stop is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const USAGE: &str = "
Open a node's console:       quorate dev n2 console
Run any command on a node:   quorate dev n1 reg put colour green
Inject faults:               quorate dev kill|pause|partition n1
Undo them:                   quorate dev heal
Stop with Ctrl-C or `quorate dev stop`. The data is kept; `quorate dev --fresh` starts empty.
";

struct DevNode {
    name: &'static str,
    data: PathBuf,
    listen: String,
    http: String,
    seeds: String,
    child: Option<Child>,
    paused: bool,
    partitioned: bool,
}

/// Runs the cluster until the process is interrupted, or asked to stop.
pub(super) async fn run(
    dir: &Path,
    fresh: bool,
    has_sample: bool,
    port: u16,
    output: &mut Output,
) -> Result<(), Failure> {
    let mut interrupt = listen(Signal::SIGINT).map_err(at(dir))?;
    let mut terminate = listen(Signal::SIGTERM).map_err(at(dir))?;
    let mut hang_up = listen_unless_ignored(Signal::SIGHUP).map_err(at(dir))?;
    let _lock = prepare(dir, fresh)?;
    let listener = socket::listen(dir).map_err(at(dir))?;
    let address = |offset: u16| format!("127.0.0.1:{}", port + offset);
    let node = |(name, number)| DevNode {
        name,
        data: dir.join(name),
        listen: address(number),
        http: address(10 + number),
        seeds: [1, 2, 3].map(address).join(","),
        child: None,
        paused: false,
        partitioned: false,
    };
    let mut nodes: Vec<DevNode> = NAMES.into_iter().zip(1..).map(node).collect();
    let result = tokio::select! {
        result = serve(&mut nodes, &listener, has_sample, output) => result,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        () = next(&mut hang_up) => Ok(()),
    };
    drop(listener);
    for node in &mut nodes {
        node.signal(Signal::SIGTERM);
        node.signal(Signal::SIGCONT);
    }
    for node in &mut nodes {
        if let Some(child) = &mut node.child
            && timeout(NODE_TIMEOUT, child.wait()).await.is_err()
        {
            let seconds = NODE_TIMEOUT.as_secs();
            note(&format!("warning: {} did not stop within {seconds} s, and is killed", node.name));
            node.kill().await;
        }
    }
    result
}

/// Stops the cluster in `dir`, and returns once another can start there.
pub(super) async fn stop(dir: &Path, output: &mut Output) -> Result<(), Failure> {
    let mut nodes = request(dir, &DevRequest::Stop).await?;
    let lock = File::open(dir.join(LOCK)).map_err(at(dir))?;
    while let Err(error) = lock.try_lock() {
        match error {
            TryLockError::WouldBlock => sleep(POLL_INTERVAL).await,
            TryLockError::Error(error) => return Err(at(dir)(error)),
        }
    }
    for node in &mut nodes {
        node.state = DevNodeState::Stopped;
        node.pid = None;
    }
    show(&nodes, output)
}

fn at(path: &Path) -> impl Fn(io::Error) -> Failure + '_ {
    move |error| Failure::failed(format!("{}: {error}", path.display()))
}

/// Creates and locks the directory, with a new secret in it.
fn prepare(dir: &Path, fresh: bool) -> Result<File, Failure> {
    let refused = |why: &str| Failure::refused(format!("{} {why}", dir.display()));
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(at(dir))?;
    if !dir.join(LOCK).exists() && fs::read_dir(dir).map_err(at(dir))?.next().is_some() {
        return Err(refused("is not empty, and was not created by `quorate dev`: change --dir"));
    }
    let lock = File::create(dir.join(LOCK)).map_err(at(dir))?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => {
            refused("is in use by another `quorate dev`: run `quorate dev stop` first")
        }
        TryLockError::Error(error) => at(dir)(error),
    })?;
    for data in NAMES.map(|name| dir.join(name)) {
        if socket::connect(&data).is_ok_and(|stream| stream.is_some()) {
            return Err(refused("has nodes that are still running: stop these `quorate up` first"));
        }
        if fresh && data.exists() {
            fs::remove_dir_all(&data).map_err(at(&data))?;
        }
    }
    // A temporary file is readable by its owner only.
    let file = tempfile::NamedTempFile::new_in(dir).map_err(at(dir))?;
    fs::write(&file, Hash(secret()).to_string()).map_err(at(dir))?;
    file.persist(dir.join("secret")).map_err(|error| at(dir)(error.error))?;
    Ok(lock)
}

async fn serve(
    nodes: &mut [DevNode],
    listener: &UnixListener,
    has_sample: bool,
    output: &mut Output,
) -> Result<(), Failure> {
    show(&apply(nodes, DevRequest::Heal).await?, output)?;
    if has_sample {
        sample::apply(&nodes[0].data).await?;
    }
    if !output.is_json() {
        // Anything but a terminal may be a log that others read.
        if output.is_terminal() {
            let (url, code) = create_code(&nodes[0].data, None).await?;
            let link = sign_in_link(&url, &code);
            output.raw(format!("\nThe console of n1:           {link}\n").as_bytes())?;
        }
        output.raw(if has_sample { sample::USAGE } else { "" }.as_bytes())?;
        output.raw(USAGE.as_bytes())?;
    }
    loop {
        let Ok((stream, _)) = listener.accept().await else { continue };
        let mut stream = BufReader::new(stream);
        if let Ok(Ok(Some(operation))) = timeout(CLIENT_TIMEOUT, lines::read(&mut stream)).await {
            let is_last = matches!(operation, DevRequest::Stop);
            // The client may have been interrupted.
            let _ = lines::write(&mut stream, &apply(nodes, operation).await).await;
            if is_last {
                return Ok(());
            }
        }
    }
}

async fn apply(nodes: &mut [DevNode], operation: DevRequest) -> Result<Vec<DevNodeDoc>, Failure> {
    if operation.node().is_some_and(|name| !NAMES.contains(&name)) {
        return Err(Failure::not_found("the nodes are n1, n2 and n3"));
    }
    nodes.iter_mut().for_each(DevNode::reap);
    let mut started = Vec::new();
    for node in nodes.iter_mut() {
        match &operation {
            DevRequest::Kill(name) if name == node.name => node.kill().await,
            DevRequest::Start(name) if name == node.name => started.extend(node.start()?),
            DevRequest::Pause(name) if name == node.name => node.pause(true)?,
            DevRequest::Resume(name) if name == node.name => node.pause(false)?,
            DevRequest::Partition(name) if name == node.name => node.partition(true).await?,
            DevRequest::Heal => {
                started.extend(node.start()?);
                node.pause(false)?;
                if node.partitioned {
                    node.partition(false).await?;
                }
            }
            _ => {}
        }
    }
    let until = Instant::now() + NODE_TIMEOUT;
    // After `heal`, every node must also be connected to both others.
    let links = if matches!(operation, DevRequest::Heal) { 2 } else { 0 };
    if links > 0 {
        started = NAMES.into();
    }
    while !started.is_empty() {
        sleep(POLL_INTERVAL).await;
        for node in nodes.iter_mut() {
            if started.contains(&node.name) && node.is_ready(links, until).await? {
                started.retain(|name| *name != node.name);
            }
        }
    }
    Ok(nodes.iter().map(DevNode::document).collect())
}

pub(super) fn show(nodes: &[DevNodeDoc], output: &mut Output) -> Result<(), Failure> {
    for node in nodes {
        let DevNodeDoc { name, http, data, .. } = node;
        let state = node.state.as_str();
        let line = match output.is_json() {
            true => serde_json::to_string(node).unwrap_or_default(),
            false => format!("{name}  {state:<11}  {http}  --data {}", data.display()),
        };
        output.raw(format!("{line}\n").as_bytes())?;
    }
    Ok(())
}

impl DevNode {
    fn log(&self) -> PathBuf {
        self.data.with_extension("log")
    }

    /// Starts the node unless it is running, and then returns its name.
    fn start(&mut self) -> Result<Option<&'static str>, Failure> {
        if self.child.is_some() {
            return Ok(None);
        }
        let log = self.log();
        let file = File::options().create(true).append(true).open(&log).map_err(at(&log))?;
        let mut command = Command::new(std::env::current_exe().map_err(at(&self.data))?);
        // The user's settings are for the ordinary node.
        for (name, _) in std::env::vars_os() {
            let is_kept = name == PORTABLE || name == quorate_app_host::own_user::OPT_OUT;
            if name.as_encoded_bytes().starts_with(b"QUORATE_") && !is_kept {
                command.env_remove(name);
            }
        }
        command.arg("--data").arg(&self.data).args(["up", "--apps", "--bootstrap", "3"]);
        command.args(["--join", &self.seeds, "--listen", &self.listen, "--http", &self.http]);
        command.args(["--node-name", self.name, "--secret-file"]);
        command.arg(self.data.with_file_name("secret")).kill_on_drop(true);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(file);
        self.child = Some(command.spawn().map_err(at(&self.data))?);
        Ok(Some(self.name))
    }

    /// Whether the node has joined, and has this many links. Fails if it has exited, or after
    /// `until`.
    async fn is_ready(&mut self, links: u64, until: Instant) -> Result<bool, Failure> {
        self.reap();
        if self.child.is_none() || Instant::now() >= until {
            let log = fs::read_to_string(self.log()).unwrap_or_default();
            let last = log.lines().last().unwrap_or_default().trim_start_matches("quorate: ");
            let message = format!("{} did not start: {last} ({})", self.name, self.log().display());
            return Err(Failure::failed(message));
        }
        let Ok(mut session) = self.session().await else { return Ok(false) };
        let Ok(status) = session.call(Status { quick: true }).await else { return Ok(false) };
        // A node that was removed from the mesh has no links, and neither have others to it.
        let has_removed = status.members.iter().any(|member| member.state != Membership::Active);
        let is_removed = status.reaches_nobody || status.standing == Membership::Removed;
        Ok(is_removed || (status.joining.is_none() && (status.links >= links || has_removed)))
    }

    async fn session(&self) -> Result<Session, Failure> {
        Session::open(&self.data, true).await
    }

    /// Notices if the process has exited.
    fn reap(&mut self) {
        if self.child.as_mut().is_some_and(|child| !matches!(child.try_wait(), Ok(None))) {
            (self.child, self.paused, self.partitioned) = (None, false, false);
        }
    }

    async fn kill(&mut self) {
        if let Some(child) = &mut self.child {
            // It may have just exited.
            let _ = child.kill().await;
        }
        self.reap();
    }

    fn signal(&self, signal: Signal) {
        if let Some(pid) = self.child.as_ref().and_then(Child::id) {
            // It may have just exited.
            let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
        }
    }

    fn refused(&self, state: &str, command: &str) -> Failure {
        let name = self.name;
        Failure::refused(format!("{name} is {state}: run `quorate dev {command} {name}`"))
    }

    fn pause(&mut self, paused: bool) -> Result<(), Failure> {
        if self.child.is_none() {
            return Err(self.refused("stopped", "start"));
        }
        self.signal(if paused { Signal::SIGSTOP } else { Signal::SIGCONT });
        self.paused = paused;
        Ok(())
    }

    async fn partition(&mut self, isolated: bool) -> Result<(), Failure> {
        match (&self.child, self.paused) {
            (None, _) => return Err(self.refused("stopped", "start")),
            (_, true) => return Err(self.refused("paused", "resume")),
            _ => self.session().await?.last::<Nothing>(Isolate { isolated }).await?,
        };
        self.partitioned = isolated;
        Ok(())
    }

    fn document(&self) -> DevNodeDoc {
        let state = match &self.child {
            None => DevNodeState::Stopped,
            Some(_) if self.paused => DevNodeState::Paused,
            Some(_) if self.partitioned => DevNodeState::Partitioned,
            Some(_) => DevNodeState::Running,
        };
        let mut doc = DevNodeDoc::default();
        self.name.clone_into(&mut doc.name);
        doc.state = state;
        doc.pid = self.child.as_ref().and_then(Child::id);
        doc.listens.clone_from(&self.listen);
        doc.http = format!("http://{}", self.http);
        doc.data.clone_from(&self.data);
        doc
    }
}
