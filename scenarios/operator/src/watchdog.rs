//! A simulated watchdog. It speaks the real one's protocol with the node, and runs its program as a future.

use std::future::pending;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use quorate_platform::clock::boot_ns;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpStream as Socket;
use tokio::os::Process;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::archiver::{Archiver, Request};
use crate::gate::{Commands, EXITED, Gate, Order};
use crate::plan::Host;
use crate::program::Program;
use crate::world::{World, host_of};

/// Time that a program takes to stop.
const STOP_TIME: Duration = Duration::from_millis(150);

/// Lets nodes start watchdogs. No other program exists.
pub fn install(world: Rc<World>) {
    tokio::os::set_exec(Rc::new(move |command, socket| {
        let node = Process::current();
        let (machine, watchdog) = (node.machine, watchdog(Rc::clone(&world), node, socket));
        let is_watchdog = command.get_args().next()? == "--guard";
        is_watchdog.then(|| Process::start("watchdog", machine, watchdog))
    }));
}

async fn watchdog(world: Rc<World>, node: Process, socket: Socket) -> u8 {
    let (lines, events) = socket.into_split();
    let mut lines = BufReader::new(lines).lines();
    let parse = |line: String| serde_json::from_str::<Value>(&line).expect("a command is JSON");
    let Ok(Some(start)) = lines.next_line().await else { return 1 };
    let (spec, host) = (parse(start)["start"].take(), host_of(node.machine));
    let instant = |ns: u64| Instant::now() + Duration::from_nanos(ns.saturating_sub(boot_ns()));
    let mut deadline = spec["until"].as_u64().map(instant);
    let (commands, receiver) = watch::channel(Commands::default());
    let mut gate = Gate::new(events, receiver);
    let how = {
        let mut program = pin!(run(&world, (host, node), &spec, &mut gate));
        loop {
            let has_node = !commands.borrow().is_disconnected;
            let expiry = async {
                match deadline {
                    Some(deadline) if deadline <= Instant::now() => {}
                    Some(deadline) => sleep_until(deadline).await,
                    None => pending().await,
                }
            };
            let command = tokio::select! {
                biased;
                () = expiry => break "its lease has expired".to_owned(),
                line = lines.next_line(), if has_node => line.ok().flatten().map(parse).unwrap_or_default(),
                how = &mut program => break how.map_or_else(|why| why, str::to_owned),
            };
            if command == "kill" {
                break "it was killed".to_owned();
            }
            deadline = command["until"].as_u64().map(instant).or(deadline);
            commands.send_modify(|it| {
                it.is_disconnected = command.is_null();
                if let Some(number) = command["synced"][0].as_u64() {
                    it.synced = it.synced.max((number, command["synced"][1] == true));
                }
                it.orders.extend(command["run"][0].as_u64().map(Order::Run));
                it.orders.extend((command == "begin").then_some(Order::Begin));
                it.orders.extend((command == "capture").then_some(Order::Capture));
                if command == "stop" || it.is_disconnected {
                    it.stop_at.get_or_insert(Instant::now() + STOP_TIME);
                }
            });
        }
    };
    gate.send(json!({ "ended": how })).await;
    0
}

/// Runs the program in `spec`, and returns how it ended.
async fn run(
    world: &Rc<World>,
    (host, node): (Host, Process),
    spec: &Value,
    gate: &mut Gate,
) -> Result<&'static str, String> {
    if spec["run"][0] == "web" {
        gate.started().await;
        gate.next().await;
        return Ok(EXITED);
    }
    if let Some(socket) = spec["env"]["QUORATE_RING"].as_str() {
        gate.started().await;
        return tokio::select! {
            biased;
            _ = gate.next() => Ok(EXITED),
            ended = crate::ring::run_program(world, host, socket) => ended.map(|()| EXITED).map_err(|error| error.to_string()),
        };
    }
    // The real watchdog waits for its predecessor's file lock.
    let _lock = world.watchdog_locks[host].lock().await;
    let mut archiver = match serde_json::from_value(spec["files"].clone()).expect("a valid spec") {
        Some(config) => Some(Archiver::start(config, gate).await?),
        None => None,
    };
    if spec["hold"] == true {
        crate::deploys::hold(world, host, &spec["env"], gate).await?;
    }
    if spec["run"][0] != "shop" {
        return Err("cannot run the program: no such file".to_owned());
    }
    let program = Program::start(world, (host, node), &spec["env"])?;
    gate.started().await;
    let how = program.run(gate, &mut archiver).await?;
    if let Some(archiver) = archiver.as_mut().filter(|_| gate.has_node()) {
        archiver.perform(Request::Stop, gate).await?;
    }
    Ok(how)
}
