//! Runs real `quorate` processes in temporary directories, on ports assigned by the OS.
#![allow(dead_code, reason = "each test file uses a part")]

#[path = "conditions.rs"]
pub(crate) mod conditions;
#[path = "secondary.rs"]
mod secondary;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde_json::Value as Json;
use tokio::net::TcpSocket;

/// Timeout for a polled condition.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The data directory of the node that last had each address of the HTTP API or of Consul's.
static LISTENERS: Mutex<BTreeMap<String, PathBuf>> = Mutex::new(BTreeMap::new());

/// Returns the header line with the token of the owner of the node at `address`. It is empty for any
/// other address.
pub(crate) fn owner_header(address: &str) -> String {
    let data = LISTENERS.lock().unwrap().get(address).cloned();
    // A node with only Consul's API has no `http.headers`, and a rotation outdates `owner.token`.
    let read = |file: &str| std::fs::read_to_string(data.as_ref()?.join(file)).ok();
    let found = read("http.headers")
        .and_then(|headers| headers.lines().next().map(str::to_owned))
        .or_else(|| Some(format!("Authorization: Bearer {}", read("owner.token")?.trim())));
    found.map_or_default(|header| format!("{header}\r\n"))
}

/// Returns the pause after a poll that `began` then. Without it, polling would take most of the
/// processor time.
pub(crate) fn pause_after(began: Instant) -> Duration {
    (3 * began.elapsed()).clamp(Duration::from_millis(10), Duration::from_millis(200))
}

thread_local! {
    /// The number of registries that this test has begun.
    static REGISTRIES: Cell<u32> = const { Cell::new(0) };
}

/// Returns the registry of this test's next nodes, if `QUORATE_TEST_ETCD` names an etcd server for
/// them: see `tests/interop/etcd/test_backend.py`.
pub(crate) fn external_registry() -> Option<String> {
    let (server, test) = (std::env::var("QUORATE_TEST_ETCD").ok()?, std::thread::current());
    Some(format!("etcd://{server}/{}/{}", test.name()?, REGISTRIES.get()))
}

/// Keeps the test's later nodes out of the cluster of the earlier ones.
pub(crate) fn begin_registry() {
    REGISTRIES.set(REGISTRIES.get() + 1);
}

/// Starts the first node of a new cluster.
pub(crate) fn founder() -> TestNode {
    begin_registry();
    TestNode::up()
}

/// Builds a `quorate` command that is isolated from the caller's environment.
pub(crate) fn quorate<S: AsRef<OsStr>>(data: &Path, args: &[S]) -> Command {
    asked(heeding(binary()), data, args)
}

pub(crate) fn asked<S: AsRef<OsStr>>(mut command: Command, data: &Path, args: &[S]) -> Command {
    command.env_remove("RUST_LOG").env_remove("QUORATE_DATA").env("NO_COLOR", "1");
    // HTTP is off by default; the tests that need it enable it on a free port.
    command.env("QUORATE_HTTP", "off").env("QUORATE_APPS", "true");
    // Tests count entries and compare digests, which a write in the background would disturb.
    command.env("QUORATE_NO_AUTO_NAME", "true");
    // The tests' programs write to the tests' own directories. `apps::confinement` has the default.
    command.env("QUORATE_NO_APP_USERS", "true");
    command
        .arg("--data")
        .arg(data)
        .args(secondary::options(data, args))
        .args(args)
        .stdin(Stdio::null());
    command
}

/// Builds a command with default handling of SIGHUP, SIGINT and SIGQUIT. Under `nohup` or in a
/// background job, it would otherwise inherit them as ignored.
pub(crate) fn heeding(program: impl AsRef<OsStr>) -> Command {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    if ignored.is_none_or(|mask| mask & 0b111 == 0) {
        return Command::new(program);
    }
    let mut command = Command::new("env");
    command.arg("--default-signal=HUP,INT,QUIT").arg(program);
    command
}

/// Returns the binary to test: `QUORATE` if set (for long runs and other workspaces), or else the
/// one built with these tests.
fn binary() -> OsString {
    let built = || option_env!("CARGO_BIN_EXE_quorate").map(OsString::from);
    let named = conditions::previous_binary().or_else(|| std::env::var_os("QUORATE"));
    named.or_else(built).expect("QUORATE names the binary to be tested")
}

/// Returns a command's program and arguments, without the `env` wrapper that resets signals.
pub(crate) fn words(command: &Command) -> Vec<OsString> {
    let all = [command.get_program()].into_iter().chain(command.get_args());
    let wrapped = command.get_program() == "env";
    all.skip(if wrapped { 2 } else { 0 }).map(OsStr::to_owned).collect()
}

/// Exit code and output of a finished command.
#[derive(Debug)]
pub(crate) struct Done {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Done {
    pub(crate) fn of(output: &Output) -> Done {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let code = output.status.code().unwrap_or(-1);
        Done { code, out: text(&output.stdout), err: text(&output.stderr) }
    }

    /// Asserts success and returns stdout.
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.out
    }

    /// Asserts that the command failed with `code` and a one-line error. Returns stderr.
    pub(crate) fn refused(self, code: i32) -> String {
        assert_eq!(self.code, code, "{self:?}");
        assert_eq!(self.err.lines().count(), 1, "an error must be one line: {self:?}");
        assert!(!self.err.contains("panicked"), "{self:?}");
        self.err
    }
}

impl Done {
    /// Asserts that the command exited with `code` and printed nothing.
    pub(crate) fn ended_silently(self, code: i32) {
        assert_eq!((self.code, &self.out[..], &self.err[..]), (code, "", ""));
    }
}

/// A test node: a temporary data directory and the process that runs on it, if any.
#[derive(Debug)]
pub(crate) struct TestNode {
    pub(crate) data: PathBuf,
    pub(crate) id: String,
    up: Option<RunningNode>,
    home: tempfile::TempDir,
    registry: Option<String>,
}

#[derive(Debug)]
struct RunningNode {
    child: Child,
    listens: String,
    /// The JSON document that the node printed at startup.
    banner: Json,
    /// Keeps other tests from the port between this process and the next.
    reserved: Option<TcpSocket>,
}

/// Returns a free address, and the socket that reserves it. A bound socket that is not listening
/// refuses connections, and still lets the node bind.
fn reserve_port() -> (String, Option<TcpSocket>) {
    let address: SocketAddr = conditions::any_port().parse().unwrap();
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let socket = socket.unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).unwrap();
    (socket.local_addr().unwrap().to_string(), Some(socket))
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl TestNode {
    /// Creates a node without starting it.
    pub(crate) fn new() -> TestNode {
        let home = tempfile::tempdir().unwrap();
        let data = home.path().join("data");
        let made = Done::of(&quorate(&data, &["id"]).output().unwrap());
        let id = made.ok().trim().to_owned();
        TestNode { data, id, up: None, home, registry: external_registry() }
    }

    /// Creates and starts a node, in this test's [condition](conditions).
    pub(crate) fn up() -> TestNode {
        conditions::start_nodes(1, |_| {}).remove(0)
    }

    /// Copies the data directory as a backup program would. The copy is not started.
    pub(crate) fn copy(&self) -> TestNode {
        let home = tempfile::tempdir().unwrap();
        let data = home.path().join("data");
        let done = Command::new("cp").arg("-a").arg(&self.data).arg(&data).status().unwrap();
        assert!(done.success());
        TestNode { data, id: self.id.clone(), up: None, home, registry: self.registry.clone() }
    }

    /// Starts the node, on its previous port if it has run before.
    pub(crate) fn start(&mut self) {
        self.start_as(|up| up);
    }

    /// Starts the node with additional arguments.
    pub(crate) fn start_with(&mut self, args: &[&str]) {
        self.start_as(|mut up| {
            up.args(args);
            up
        });
    }

    /// Starts the node with the command that `made` derives from the default one.
    pub(crate) fn start_as(&mut self, made: impl FnOnce(Command) -> Command) {
        let earlier = self.up.take().map(|mut up| (up.listens.clone(), up.reserved.take()));
        let (listen, reserved) = earlier.unwrap_or_else(reserve_port);
        let mut child =
            made(asked(heeding(binary()), &self.data, &["up", "--json", "--listen", &listen]))
                .envs(self.registry.iter().map(|url| ("QUORATE_REGISTRY", url)))
                .stdout(Stdio::piped())
                .stderr(File::create(self.log_file()).unwrap())
                .spawn()
                .unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "the node did not start: {}", self.log());
        let banner: Json = serde_json::from_str(&line).unwrap();
        let listens = banner["listens"].as_str().unwrap().to_owned();
        for address in ["http", "consul"].into_iter().filter_map(|name| banner[name].as_str()) {
            LISTENERS.lock().unwrap().insert(address.to_owned(), self.data.clone());
        }
        self.up = Some(RunningNode { child, listens, banner, reserved });
    }

    /// Returns the node's log since its last start.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.log_file()).unwrap()
    }

    fn log_file(&self) -> PathBuf {
        self.home.path().join("log")
    }

    /// Kills the node with SIGKILL.
    pub(crate) fn kill(&mut self) {
        let up = self.up.as_mut().expect("the node must have been started");
        up.child.kill().unwrap();
        up.child.wait().unwrap();
    }

    /// Waits for the node to exit and returns its exit code.
    pub(crate) fn ended(&mut self) -> i32 {
        let up = self.up.as_mut().expect("the node must have been started");
        up.child.wait().unwrap().code().unwrap_or(-1)
    }

    /// Returns the node's listen address for peers.
    pub(crate) fn listens(&self) -> String {
        self.up.as_ref().expect("the node must have been started").listens.clone()
    }

    /// Returns the node's HTTP address.
    pub(crate) fn http(&self) -> String {
        self.told("http")
    }

    /// Returns the address of the listener `what` from the node's startup output.
    pub(crate) fn told(&self, what: &str) -> String {
        let up = self.up.as_ref().expect("the node must have been started");
        up.banner[what].as_str().expect("it was started with an address for it").to_owned()
    }

    /// Returns the node's process id.
    pub(crate) fn pid(&self) -> u32 {
        self.up.as_ref().expect("the node must have been started").child.id()
    }

    /// Sends SIGTERM, waits for the node to exit, and returns its exit code.
    pub(crate) fn terminate(&mut self) -> i32 {
        let up = self.up.as_mut().expect("the node must have been started");
        let pid = up.child.id().to_string();
        assert!(Command::new("kill").args(["-TERM", &pid]).status().unwrap().success());
        self.ended()
    }

    /// Runs a command on this node's data directory.
    pub(crate) fn run<S: AsRef<OsStr>>(&self, args: &[S]) -> Done {
        let words: Vec<&str> = args.iter().filter_map(|word| word.as_ref().to_str()).collect();
        // With etcd, a node joins by starting.
        match words[..] {
            ["cluster", "init", ..] if self.registry.is_some() => self.await_member(&self.id),
            ["cluster", "add", .., id] if self.registry.is_some() => self.await_member(id),
            _ => Done::of(&quorate(&self.data, args).output().unwrap()),
        }
    }

    /// Runs `quorate backup` with a passphrase.
    pub(crate) fn backup(&self, args: &[&str]) -> Done {
        Done::of(&self.backup_command(args).output().unwrap())
    }

    pub(crate) fn backup_command(&self, args: &[&str]) -> Command {
        let mut command = quorate(&self.data, &[&["backup"], args].concat());
        command.env("QUORATE_BACKUP_PASSPHRASE", "correct horse");
        command
    }

    fn await_member(&self, id: &str) -> Done {
        let until = Instant::now() + PATIENCE;
        loop {
            let status = self.run(&["cluster", "status", "--json"]);
            let members = serde_json::from_str::<Json>(&status.out).unwrap()["members"].take();
            if members
                .as_array()
                .unwrap()
                .iter()
                .any(|it| it["node"].as_str().unwrap().starts_with(id) && it["reachable"] == true)
            {
                return status;
            }
            assert!(Instant::now() < until, "{id} did not register: {status:?}");
        }
    }

    /// Runs a command with `input` on stdin.
    pub(crate) fn run_with(&self, args: &[&str], input: &[u8]) -> Done {
        let mut command = quorate(&self.data, args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // A command that fails early may not read its input.
        let _ = child.stdin.take().unwrap().write_all(input);
        Done::of(&child.wait_with_output().unwrap())
    }

    /// Returns the node's status, whether or not it is running.
    pub(crate) fn status(&self) -> Json {
        let status =
            self.status_of_running(false).ok().filter(|status| status["reply"] == "status");
        status
            .unwrap_or_else(|| serde_json::from_str(&self.run(&["status", "--json"]).ok()).unwrap())
    }

    /// Returns the number of entries, without the digest and the checks that a full status waits for.
    pub(crate) fn entries(&self) -> u64 {
        self.status_of_running(true).unwrap()["entries"].as_u64().unwrap()
    }

    /// Reads the status directly from the control socket, so that polling is cheap.
    fn status_of_running(&self, quick: bool) -> std::io::Result<Json> {
        if secondary::is_used() {
            return Ok(serde_json::from_str(&self.run(&["status", "--json"]).out)?);
        }
        let mut socket = UnixStream::connect(self.data.join("control.sock"))?;
        socket.set_read_timeout(Some(PATIENCE))?;
        writeln!(socket, "{}", serde_json::json!({ "request": "status", "quick": quick }))?;
        let mut line = String::new();
        BufReader::new(socket).read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    }

    /// Polls until the node's status satisfies `wanted`, and returns that status.
    pub(crate) async fn until(&self, what: &str, wanted: impl Fn(&Json) -> bool) -> Json {
        let until = Instant::now() + PATIENCE;
        loop {
            let began = Instant::now();
            let status = self.status();
            if wanted(&status) {
                return status;
            }
            assert!(
                Instant::now() < until,
                "timed out waiting until {what}; last status: {status:#}"
            );
            tokio::time::sleep(pause_after(began)).await;
        }
    }

    /// Waits until `quorate sync` succeeds.
    pub(crate) async fn synced(&self) {
        self.until("in sync", |_| self.run(&["sync"]).code == 0).await;
    }

    /// Invites `other` and joins it to this node's mesh.
    pub(crate) fn admit(&self, other: &TestNode) {
        let ticket = self.run(&["invite", &other.id]).ok();
        other.run(&["join", ticket.trim()]).ok();
    }
}

/// Returns `count` JSON lines that resemble a package list, with random descriptions that resist
/// compression.
pub(crate) fn packages(count: usize) -> String {
    const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+-";
    let mut number = 1_u64;
    let mut letter = || {
        number = number.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        char::from(LETTERS[(number >> 58) as usize])
    };
    let line = |n: usize| {
        let (version, section) = (n % 97, ["libs", "net", "admin", "doc"][n % 4]);
        let description: String = (0..300).map(|_| letter()).collect();
        format!(
            "{{\"key\":\"package-{n:06}\",\"version\":\"1.{version}-2\",\"section\":\"{section}\",\
             \"description\":\"{description}\"}}\n"
        )
    };
    (0..count).map(line).collect()
}

/// Like `packages`, with different versions in each round, because an import skips unchanged rows.
pub(crate) fn newer_packages(count: usize, round: usize) -> String {
    packages(count).replace("\"version\":\"1.", &format!("\"version\":\"{}.", round + 2))
}
