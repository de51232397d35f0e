//! A simulated watchdog and its program, which commits orders to its database.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use quorate_platform::clock::boot_ns;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream as Socket;
use tokio::os::Process;
use tokio::time::{Instant, sleep, sleep_until};

use crate::plan::{HOSTS, Host, REMOTE};
use crate::report::{require, say};
use crate::sqlite::Connection;
use crate::world::{World, host_of};

const COMMIT_INTERVAL: Duration = Duration::from_millis(700);
const STOP_TIME: Duration = Duration::from_millis(150);

/// What the programs of `shop` have done.
#[derive(Default)]
pub struct Shop {
    /// The running programs, and the request to crash each.
    pub running: BTreeMap<Host, Rc<tokio::sync::Notify>>,
    pub starts: u64,
    /// Whether the last program had the mistyped path.
    pub has_moved: bool,
    /// The host of the last acknowledged commit, and the number of all of them.
    pub last_writer: Host,
    pub commits: u64,
    pub acknowledged: BTreeSet<i64>,
    /// Whether a command has announced a loss since the last recovery.
    pub is_excused: bool,
    /// The contents and the `user_version` of the database of each running program.
    pub databases: BTreeMap<Host, (BTreeSet<i64>, i64)>,
}

impl Shop {
    /// Starts again from the database of the only running program.
    pub fn reset(&mut self) {
        let (orders, _) = self.databases.values().next().expect("a program runs");
        self.acknowledged = orders.clone();
        self.is_excused = false;
    }
}

/// Removes a program from the [`Shop`] when its process ends.
struct Running(Rc<World>, Host);

impl Drop for Running {
    fn drop(&mut self) {
        let mut shop = self.0.shop.borrow_mut();
        shop.running.remove(&self.1);
        shop.databases.remove(&self.1);
        say(format_args!("# shop ends on {}", HOSTS[self.1]));
    }
}

/// Lets nodes start watchdogs. No other program exists.
pub fn install(world: Rc<World>) {
    tokio::os::set_exec(Rc::new(move |command, socket| {
        let machine = Process::current().machine;
        let watchdog = watchdog(Rc::clone(&world), host_of(machine), socket);
        let is_watchdog = command.get_args().next()? == "--guard";
        is_watchdog.then(|| Process::start("watchdog", machine, watchdog))
    }));
}

struct Program {
    world: Rc<World>,
    host: Host,
    database: Connection,
    /// The order whose commit waits for the node.
    pending: Option<i64>,
    _running: Running,
}

impl Program {
    fn start(
        world: &Rc<World>,
        host: Host,
        path: &str,
        crash: &Rc<tokio::sync::Notify>,
    ) -> Result<Program, String> {
        let mut database = Connection::open(path);
        // A database that the node has created is empty.
        let has_table = !database.query("SELECT 1 FROM sqlite_schema")?.is_empty();
        let orders = if has_table { database.query("SELECT id FROM orders")? } else { Vec::new() };
        let orders = BTreeSet::from_iter(orders);
        let origin = database.query("PRAGMA user_version")?[0];
        let (name, mut shop) = (HOSTS[host], world.shop.borrow_mut());
        say(format_args!("# shop starts on {name} with {} orders", orders.len()));
        if !shop.is_excused {
            let lost: Vec<_> = shop.acknowledged.difference(&orders).collect();
            require!(
                Durability,
                lost.is_empty(),
                "shop starts on {name} without the orders {lost:?}"
            );
        }
        for other in shop.running.keys() {
            let is_split = shop.is_excused && (*other == REMOTE) != (host == REMOTE);
            require!(
                Exclusion,
                is_split,
                "shop starts on {name} while it runs on {}",
                HOSTS[*other]
            );
        }
        shop.running.insert(host, Rc::clone(crash));
        shop.databases.insert(host, (orders, origin));
        (shop.starts, shop.has_moved) = (shop.starts + 1, path.ends_with("mian.db"));
        let _running = Running(Rc::clone(world), host);
        Ok(Program { world: Rc::clone(world), host, database, pending: None, _running })
    }

    /// Writes an order. Returns its id if the commit now waits for the node.
    fn commit(&mut self) -> Option<i64> {
        let order = self.world.unique() as i64;
        let _ = self.database.query("CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY)");
        self.pending = self
            .database
            .query(&format!("INSERT INTO orders VALUES ({order})"))
            .inspect_err(|error| tracing::info!(error, "shop cannot insert"))
            .ok()
            .map(|_| order);
        self.pending
    }

    fn answer(&mut self, is_replicated: bool) {
        tracing::debug!(is_replicated, "shop's commit is answered");
        let mut shop = self.world.shop.borrow_mut();
        if let Some(order) = self.pending.take().filter(|_| is_replicated) {
            shop.acknowledged.insert(order);
            shop.databases.entry(self.host).or_default().0.insert(order);
            (shop.last_writer, shop.commits) = (self.host, shop.commits + 1);
        }
    }
}

async fn watchdog(world: Rc<World>, host: Host, socket: Socket) -> u8 {
    let (commands, mut events) = socket.into_split();
    let mut commands = BufReader::new(commands).lines();
    let mut send =
        async |event: Value| drop(events.write_all(format!("{event}\n").as_bytes()).await);
    let parse = |line: String| serde_json::from_str::<Value>(&line).expect("a command is JSON");
    let Ok(Some(start)) = commands.next_line().await else { return 1 };
    let spec = parse(start)["start"].take();
    let instant = |ns: u64| Instant::now() + Duration::from_nanos(ns.saturating_sub(boot_ns()));
    let mut deadline = spec["until"].as_u64().map(instant);
    // The real watchdog waits for its predecessor's file lock.
    while spec["env"]["QUORATE_APP"] == "shop" && world.shop.borrow().running.contains_key(&host) {
        sleep(STOP_TIME).await;
    }
    let crash = Rc::default();
    let started = match (spec["run"][0].as_str(), spec["env"]["QUORATE_DATABASE_MAIN"].as_str()) {
        _ if deadline.is_some_and(|deadline| deadline <= Instant::now()) => {
            Err("its lease has expired".to_owned())
        }
        (Some("shop"), Some(path)) => Program::start(&world, host, path, &crash).map(Some),
        (Some("web"), _) => Ok(None),
        _ => Err("cannot run the program: no such file".to_owned()),
    };
    let mut program = match started {
        Ok(program) => program,
        Err(why) => {
            send(json!({ "ended": why })).await;
            return 0;
        }
    };
    // No real process has this id, so the node's signals reach nothing.
    send(json!({ "started": i32::MAX })).await;
    let (mut next_commit, mut stop_at, mut has_node) = (Instant::now(), None, true);
    let how = loop {
        let is_idle = program.as_ref().is_some_and(|program| program.pending.is_none());
        tokio::select! {
            biased;
            () = sleep_until(deadline.unwrap_or(next_commit)), if deadline.is_some() => break "its lease has expired",
            () = crash.notified() => break "it was killed by signal 11",
            line = commands.next_line(), if has_node => {
                let command = line.ok().flatten().map(parse).unwrap_or_default();
                has_node = !command.is_null();
                deadline = command["until"].as_u64().map(instant).or(deadline);
                if let Some(program) = program.as_mut().filter(|_| command["synced"].is_array() || !has_node) {
                    program.answer(command["synced"][1] == true);
                }
                if command == "kill" {
                    break "it was killed";
                } else if command == "stop" || !has_node {
                    stop_at.get_or_insert(Instant::now() + STOP_TIME);
                }
            }
            () = sleep_until(stop_at.unwrap_or(next_commit)), if stop_at.is_some() && (is_idle || program.is_none()) => {
                program.take().into_iter().for_each(|program| program.database.close());
                break "it exited with code 0";
            }
            () = sleep_until(next_commit), if is_idle && has_node => {
                next_commit = Instant::now() + COMMIT_INTERVAL;
                if let Some(order) = program.as_mut().and_then(Program::commit) {
                    send(json!({ "syncs": [order, 0] })).await;
                }
            }
        }
    };
    drop(program);
    send(json!({ "ended": how })).await;
    0
}
