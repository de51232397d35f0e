//! The hosts, and the operator's terminal on each.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Weak;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::os::{KILLED, Process};
use tokio::time::{Instant, sleep, timeout};

use crate::addresses;
use crate::catalogue::arguments;
use crate::ledger::{Contents, Ledger};
use crate::plan::{CLUSTER, Fault, Features, HOSTS, Host, Plan, REMOTE};
use crate::report::{Property, fail, require, say};
use crate::shop::Shop;
use crate::subscribers::Events;

/// The operator interrupts a command after this time.
pub const PATIENCE: Duration = Duration::from_secs(20);
/// Time within which a system that reports no problem must work.
const SETTLE_TIME: Duration = Duration::from_secs(60);

/// Returns the file that has the join token of a rebuilt host.
pub fn token_file(host: Host) -> String {
    format!("{}.token", HOSTS[host])
}

pub fn address(host: Host) -> IpAddr {
    [10, 0, 0, host as u8 + 1].into()
}

pub fn host_of(machine: IpAddr) -> Host {
    (0..HOSTS.len()).find(|host| address(*host) == machine).expect("the machine is a host")
}

/// The result of a command.
#[derive(Debug)]
pub struct Output {
    pub code: u8,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    pub fn is_ok(&self) -> bool {
        self.code == 0
    }

    /// Returns whether the command reports that it has changed nothing.
    pub fn is_refused(&self) -> bool {
        (2..=4).contains(&self.code)
    }

    pub fn documents(&self) -> Vec<Value> {
        self.stdout.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    pub fn document(&self) -> Value {
        self.documents().pop().unwrap_or_default()
    }
}

#[derive(Default)]
pub struct Machine {
    pub node: Option<Process>,
    pub id: String,
    pub is_off: bool,
    pub is_paused: bool,
    /// Whether the host has an empty disk, and has not joined the mesh again yet.
    pub is_empty: bool,
    /// Counts the faults that have hit this host.
    pub faults: u64,
}

/// A partition of the ring `carts`.
#[derive(Default)]
pub struct Partition {
    /// The host of the program that owns it, while that program runs.
    pub owner: Weak<Host>,
    pub token: u64,
}

/// What the last complete backup must contain.
#[derive(Clone, Default)]
pub struct Backup {
    pub id: String,
    pub finished: Option<Instant>,
    pub stores: BTreeMap<String, Contents>,
    pub registry: Contents,
    /// The orders of `shop`, if they are known.
    pub orders: Option<BTreeSet<i64>>,
}

/// What the operator has done since the last recovery.
#[derive(Default)]
pub struct Notes {
    /// Whether a disk was lost or a voter removed. A second such event could lose data legitimately.
    pub has_lost_redundancy: bool,
    /// Counts the commands on members and on `shop`. Their effects can be checked only if no other overlaps.
    pub commands: u64,
    pub is_busy: u64,
    /// The number of faults before the last recovery.
    pub faults_before: u64,
    /// Whether a command on members or on `shop` had an unknown outcome, and may still take effect.
    pub is_uncertain: bool,
    /// Whether `shop` may be unable to run because of a mistake, such as a wrong path or two drained nodes.
    pub has_mistake: bool,
    /// The nodes that may be cordoned or drained.
    pub cordoned: BTreeSet<Host>,
    /// The hosts that may have founded another cluster, which the recovery dissolves.
    pub own_clusters: BTreeSet<Host>,
    /// The ids of nodes that will never return.
    pub lost_nodes: BTreeSet<String>,
    /// The last restore from a backup, in case it has to be repeated.
    pub last_restore: Option<(Host, String)>,
    /// Whether that restore may have asked for the definition's file, because its artifact is gone.
    pub may_lack_artifact: bool,
    /// The `user_version` that the database must have after a restore.
    pub origin: Option<i64>,
}

#[derive(Default)]
pub struct World {
    pub has_shop: bool,
    pub features: Features,
    pub hosts: Vec<Host>,
    pub machines: RefCell<[Machine; HOSTS.len()]>,
    cut_links: RefCell<BTreeSet<(Host, Host)>>,
    counter: Cell<u64>,
    /// Kept, because building it would take longer than most commands.
    parser: RefCell<clap::Command>,
    pub stores: RefCell<BTreeMap<String, Ledger>>,
    pub registry: RefCell<Ledger>,
    pub shop: RefCell<Shop>,
    /// Held by the watchdog of `shop` on each host.
    pub watchdog_locks: [tokio::sync::Mutex<()>; HOSTS.len()],
    pub events: RefCell<Events>,
    pub partitions: RefCell<BTreeMap<String, Partition>>,
    pub backup: RefCell<Option<Backup>>,
    pub notes: RefCell<Notes>,
}

impl World {
    pub fn new(plan: &Plan) -> World {
        let hosts = CLUSTER.into_iter().chain(plan.remote.then_some(REMOTE)).collect();
        let stores = RefCell::new([("main".to_owned(), Ledger::default())].into());
        World {
            has_shop: plan.shop,
            features: plan.features,
            hosts,
            stores,
            parser: RefCell::new(quorate::commands()),
            ..World::default()
        }
    }

    pub fn has_remote(&self) -> bool {
        self.hosts.contains(&REMOTE)
    }

    /// Returns whether the guarantees still hold after one more loss, and counts that loss.
    pub fn may_lose_redundancy(&self) -> bool {
        !std::mem::replace(&mut self.notes.borrow_mut().has_lost_redundancy, true)
    }

    pub fn unique(&self) -> u64 {
        self.counter.replace(self.counter.get() + 1) + 1
    }

    pub fn id(&self, host: Host) -> String {
        self.machines.borrow()[host].id.clone()
    }

    /// Starts a command in the background.
    pub fn spawn(&self, host: Host, line: &str) -> Process {
        let mut line = format!("quorate --data {} {line}", HOSTS[host]);
        for host in &self.hosts {
            line = line.replace(&format!("@{}", HOSTS[*host]), &self.id(*host));
        }
        let matches = self.parser.borrow_mut().try_get_matches_from_mut(arguments(&line));
        let matches = matches.unwrap_or_else(|error| panic!("`{line}`: {error}"));
        Process::start(HOSTS[host], address(host), quorate::simulate(matches))
    }

    /// Runs a command without showing it in the transcript.
    pub async fn look(&self, host: Host, line: &str) -> Output {
        self.execute(host, line, Vec::new(), PATIENCE).await
    }

    /// Types a command.
    pub async fn run(&self, host: Host, line: &str) -> Output {
        self.run_with(host, line, Vec::new(), PATIENCE).await
    }

    /// Repeats a command on a healthy system until it succeeds.
    pub async fn must(&self, host: Host, line: &str) -> Output {
        let mut last = None;
        insist(async || match last.insert(self.run(host, line).await) {
            output if output.is_ok() => Ok(()),
            output => Err(format!("`{line}` must succeed on {}: {}", HOSTS[host], output.stderr)),
        })
        .await;
        last.expect("the command has run")
    }

    /// Waits until `shop` runs, and returns its host.
    pub async fn primary(&self) -> Host {
        let running = || self.shop.borrow().running.keys().next().copied();
        insist(async || running().map(drop).ok_or("shop must run".into())).await;
        running().expect("shop runs")
    }

    /// Stops a node as its service manager would.
    pub async fn stop(&self, host: Host) {
        self.inject(host, Fault::Terminate);
        let has_stopped = eventually(SETTLE_TIME, async || self.node(host).is_none()).await;
        require!(Recovery, has_stopped, "the node on {} does not stop", HOSTS[host]);
    }

    /// Starts a node, and waits until it runs or has exited.
    pub async fn boot(&self, host: Host, command: &str) {
        self.start_with(host, command);
        eventually(SETTLE_TIME, async || self.has_started(host) || self.node(host).is_none()).await;
    }

    pub async fn run_with(
        &self,
        host: Host,
        line: &str,
        input: Vec<u8>,
        patience: Duration,
    ) -> Output {
        let shown: Vec<String> = arguments(line).map(|word| abbreviate(&word)).collect();
        let shown = shown.join(" ").replace(" --json", "");
        say(format_args!("{}$ quorate {shown}", HOSTS[host]));
        let output = self.execute(host, line, input, patience).await;
        let error = serde_json::from_str::<Value>(&output.stderr).unwrap_or_default();
        let error = error["error"].as_str().unwrap_or(output.stderr.trim());
        if !output.is_ok() {
            say(format_args!("    {} `{shown}` exits with {}: {error}", HOSTS[host], output.code));
        }
        output
    }

    async fn execute(&self, host: Host, line: &str, input: Vec<u8>, patience: Duration) -> Output {
        if self.machines.borrow()[host].is_off {
            return Output {
                code: 4,
                stdout: String::new(),
                stderr: "(the machine is off)".to_owned(),
            };
        }
        if self.machines.borrow()[host].is_empty && line != "id" && !self.has_started(host) {
            return Output {
                code: 4,
                stdout: String::new(),
                stderr: "(the node has not started yet)".to_owned(),
            };
        }
        let process = self.spawn(host, line);
        *process.state.borrow_mut().stdin.get_mut() = input;
        if timeout(patience, process.wait()).await.is_err() {
            process.signal(Signal::SIGINT as i32);
            let _ = timeout(PATIENCE, process.wait()).await;
            process.kill();
        }
        let (code, state) = (process.wait().await, process.state.take());
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let output = Output { code, stdout: text(&state.stdout), stderr: text(&state.stderr) };
        tracing::debug!(host = HOSTS[host], line, code, output.stdout, "a command ends");
        let is_silent = output.stdout.is_empty() && output.stderr.is_empty();
        require!(
            Effect,
            !is_silent || [0, 130, KILLED].contains(&code),
            "`{line}` exits with {code} and prints nothing"
        );
        output
    }

    /// Returns the node's process, if it is running.
    pub fn node(&self, host: Host) -> Option<Process> {
        self.machines.borrow()[host].node.clone().filter(|node| node.code().is_none())
    }

    /// Returns whether the node is running, and has printed its banner.
    pub fn has_started(&self, host: Host) -> bool {
        self.node(host).is_some_and(|node| !node.state.borrow().stdout.is_empty())
    }

    /// Starts a host and its node with the usual command, or resumes the node.
    pub fn start(&self, host: Host) {
        let options = match host {
            REMOTE => "mirror serve --quota 1GB --bootstrap 1 --join 10.0.0.4",
            _ => "up --bootstrap 3 --join 10.0.0.1,10.0.0.2,10.0.0.3",
        };
        let token = token_file(host);
        let has_token =
            self.machines.borrow()[host].is_empty && std::fs::exists(&token).is_ok_and(|it| it);
        let secret = if has_token { token.as_str() } else { "secret" };
        self.start_with(
            host,
            &format!("{options} --secret-file {secret} --node-name {}", HOSTS[host]),
        );
    }

    /// Returns whether a rebuilt host's node has exited with the advice to create a join token.
    pub fn needs_token(&self, host: Host) -> bool {
        let machines = self.machines.borrow();
        let exited = machines[host].node.as_ref().filter(|node| node.code().is_some());
        let stderr =
            exited.map(|it| String::from_utf8_lossy(&it.state.borrow().stderr).into_owned());
        machines[host].is_empty && stderr.is_some_and(|it| it.contains("join-token create"))
    }

    pub fn start_with(&self, host: Host, command: &str) {
        let was_paused = std::mem::take(&mut self.machines.borrow_mut()[host].is_paused);
        if let Some(node) = self.node(host) {
            if was_paused {
                say(format_args!("{}$ kill -CONT quorate", HOSTS[host]));
                node.resume();
            }
            return;
        }
        self.check_exit(host);
        say(format_args!("{}$ quorate {command} --apps &", HOSTS[host]));
        let address = address(host);
        let serves_etcd = self.features.etcd && CLUSTER.contains(&host);
        let etcd = if serves_etcd {
            format!(" --etcd {} --etcd-auth none", addresses::ETCD)
        } else {
            String::new()
        };
        let ingress = if self.features.ingress { addresses::INGRESS_OPTIONS } else { "" };
        let timing =
            if self.features.slow_elections { " --min-election-timeout 1600ms" } else { "" };
        let node = self.spawn(
            host,
            &format!(
                "{command}{etcd}{ingress}{timing} --apps --listen {address}:4470 --http {}",
                addresses::HTTP
            ),
        );
        let mut machines = self.machines.borrow_mut();
        (machines[host].node, machines[host].is_off) = (Some(node), false);
        drop(machines);
        self.update_links();
    }

    /// Fails if the node has exited by itself, unless a command had its directory open, or it needs a join token.
    fn check_exit(&self, host: Host) {
        let needs_token = self.needs_token(host);
        let Some(node) = self.machines.borrow_mut()[host].node.take() else { return };
        let stderr = String::from_utf8_lossy(&node.state.borrow().stderr).into_owned();
        let has_failed = !matches!(node.code(), Some(0 | KILLED));
        if has_failed {
            say(format_args!("    {} `up` has exited: {}", HOSTS[host], stderr.trim()));
        }
        let is_expected = !has_failed || needs_token || stderr.contains("in use");
        require!(
            Recovery,
            is_expected,
            "the node on {} exited with {:?}: {stderr}",
            HOSTS[host],
            node.code()
        );
    }

    pub fn inject(&self, host: Host, fault: Fault) {
        let (name, node) = (HOSTS[host], self.node(host));
        let is_paused = self.machines.borrow()[host].is_paused;
        // A signal during startup ends the process with `exit`, which a simulated one cannot call.
        let has_started = self.has_started(host);
        let mut cut = self.cut_links.borrow().clone();
        match (fault, node) {
            (Fault::Start, _) => return self.start(host),
            (Fault::Terminate, Some(node)) if has_started && !is_paused => {
                say(format_args!("{name}$ kill quorate"));
                node.signal(Signal::SIGTERM as i32);
            }
            (Fault::Kill | Fault::Terminate, Some(node)) => {
                say(format_args!("{name}$ kill -9 quorate"));
                node.kill();
            }
            (Fault::Pause, Some(node)) => {
                say(format_args!("{name}$ kill -STOP quorate"));
                self.machines.borrow_mut()[host].is_paused = true;
                node.pause();
            }
            (Fault::Kill | Fault::Terminate | Fault::Pause, None) => return,
            (Fault::PowerOff, _) => {
                say(format_args!("# {name} loses power"));
                self.machines.borrow_mut()[host].is_off = true;
                Process::on(address(host)).iter().for_each(Process::kill);
            }
            (Fault::CrashProgram, _) => {
                self.shop.borrow().running.values().for_each(|it| it.crash.notify_one())
            }
            (Fault::Isolate, _) => {
                say(format_args!("# {name} is cut off"));
                cut.extend(self.hosts.iter().map(|other| (host, *other)));
            }
            (Fault::CutLink(other), _) => {
                say(format_args!("# the link between {name} and {} is cut", HOSTS[other]));
                cut.insert((host, other));
            }
            (Fault::Heal, _) if cut.is_empty() => return,
            (Fault::Heal, _) => {
                say("# the network heals");
                cut.clear();
            }
        }
        self.machines.borrow_mut()[host].faults += 1;
        self.cut_links.replace(cut);
        self.update_links();
    }

    fn update_links(&self) {
        let (machines, cut) = (self.machines.borrow(), self.cut_links.borrow());
        let is_cut = |a: Host, b: Host| machines[a].is_off || cut.contains(&(a, b));
        let pairs = self.hosts.iter().flat_map(|a| self.hosts.iter().map(move |b| (*a, *b)));
        let blocked = pairs.filter(|(a, b)| a != b && (is_cut(*a, *b) || is_cut(*b, *a)));
        tokio::links::block(blocked.map(|(a, b)| (address(a), address(b))).collect());
    }

    /// Returns whether every node runs and reaches every other.
    pub fn is_calm(&self) -> bool {
        let runs =
            |host: &Host| self.node(*host).is_some() && !self.machines.borrow()[*host].is_paused;
        self.cut_links.borrow().is_empty() && self.hosts.iter().all(runs)
    }

    /// Returns a number that changes with every fault.
    pub fn faults(&self) -> u64 {
        self.machines.borrow().iter().map(|machine| machine.faults).sum()
    }

    /// Reads a host's id, which creates its node if the directory is empty.
    pub async fn learn_id(&self, host: Host) {
        let id = self.look(host, "id").await.stdout.trim().to_owned();
        assert_eq!(id.len(), 64, "`id` prints an id");
        self.machines.borrow_mut()[host].id = id;
    }
}

/// Shortens tickets and ids, and quotes an argument that has spaces.
fn abbreviate(word: &str) -> String {
    match word.len() {
        _ if word.contains(' ') => format!("'{word}'"),
        64 => word[..10].to_owned(),
        65.. => "TICKET".to_owned(),
        _ => word.to_owned(),
    }
}

/// Waits until a condition holds, and returns whether it did in time.
pub async fn eventually(limit: Duration, mut condition: impl AsyncFnMut() -> bool) -> bool {
    let (deadline, mut pause) = (Instant::now() + limit, Duration::from_millis(100));
    while !condition().await {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(pause).await;
        pause = (pause * 2).min(Duration::from_secs(3));
    }
    true
}

/// Repeats a check of a healthy system until it passes. Ends the run if that takes too long.
pub async fn insist(mut check: impl AsyncFnMut() -> Result<(), String>) {
    let mut result = Ok(());
    eventually(SETTLE_TIME, async || {
        result = check().await;
        result.is_ok()
    })
    .await;
    result.unwrap_or_else(|why| fail(Property::Recovery, why));
}
