//! The changed program as a process of its own, which runs a seed with a mutant awake whenever it is asked to.
//!
//! A mutant may loop for ever, take all memory or end the process, so whoever asks looks after it, and starts another.

use std::env;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, ExitCode, Stdio};
use std::sync::LazyLock;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use quorate_machine::mutant;
use quorate_sim::Origin;
use quorate_sim::trial::{Keep, Named, Start};
use serde::{Deserialize, Serialize};

use crate::Program;

/// Makes a program a worker.
const WORKER: &str = "QUORATE_MUTATE_WORKER";
/// How a run fails that is not waited for any longer.
const LATE: &str = "it did not end";
/// A run that takes more memory than this has failed.
pub(super) const MEMORY_MAX: u64 = 2 << 30;
/// How often a run's memory is looked at.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(100);

/// What is to be run.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Order {
    /// Its place in the program's table.
    pub(super) scenario: usize,
    pub(super) seed: u64,
    /// Which mutant is awake; with none, those that the run comes by are noted.
    pub(super) mutant: Option<u32>,
    /// What is told of the run besides how it ends.
    #[serde(default)]
    pub(super) tell: Tell,
}

/// What somebody wants to know of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Tell {
    /// The mutants that it came by.
    #[default]
    Reached,
    /// Those of them that this process has not told before.
    NewlyReached,
    /// Its events.
    Trace,
}

/// What came of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) trace_hash: u64,
    pub(super) failure: Option<String>,
    /// Of processor time.
    pub(super) took_us: u64,
    /// The mutants that it came by, if none was awake.
    pub(super) reached: Vec<u32>,
    /// Its events, if they were asked for.
    pub(super) trace: Vec<String>,
}

impl Answer {
    pub(super) fn is_late(&self) -> bool {
        self.failure.as_deref() == Some(LATE)
    }
}

/// Does what it is told until nobody tells it anything, if this process was started for that.
pub(crate) fn serve(program: &Program) -> Option<ExitCode> {
    env::var_os(WORKER)?;
    let origin = program.origin();
    let mut told = vec![false; mutant::MUTANTS_MAX as usize + 1];
    for line in io::stdin().lock().lines().map_while(Result::ok) {
        let Ok(order) = serde_json::from_str::<Order>(&line) else { break };
        let Some(scenario) = program.scenarios().get(order.scenario) else { break };
        let mut answer = run(&origin, scenario, order);
        if order.tell == Tell::NewlyReached {
            answer.reached.retain(|id| !std::mem::replace(&mut told[*id as usize], true));
        }
        let answer = serde_json::to_string(&answer).unwrap_or_default();
        if writeln!(io::stdout(), "{answer}").is_err() {
            break;
        }
    }
    Some(ExitCode::SUCCESS)
}

fn run(origin: &Origin, scenario: &Named, order: Order) -> Answer {
    match order.mutant {
        Some(id) => mutant::wake(id),
        None => mutant::listen(),
    }
    let begun = processor_time();
    let keep = if order.tell == Tell::Trace { Keep::Events } else { Keep::Outcome };
    let replay = scenario.trial.replay(origin, &Start::Seed(order.seed), keep);
    let took_us = u64::try_from((processor_time() - begun).as_micros()).unwrap_or(u64::MAX);
    mutant::wake(0);
    let reached = if order.mutant.is_none() { mutant::reached().collect() } else { Vec::new() };
    match replay {
        Ok(replay) => Answer {
            trace_hash: replay.outcome.trace_hash,
            failure: replay.outcome.result.err().map(|failure| failure.to_string()),
            took_us,
            reached,
            trace: replay.outcome.trace.iter().flatten().map(ToString::to_string).collect(),
        },
        Err(why) => {
            Answer { failure: Some(why.to_string()), took_us, reached, ..Answer::default() }
        }
    }
}

/// A worker, from the side of who asks.
#[derive(Debug)]
pub(super) struct Worker<'a> {
    program: &'a Path,
    running: Option<Running>,
}

#[derive(Debug)]
struct Running {
    process: Child,
    orders: ChildStdin,
    answers: Receiver<String>,
}

impl Worker<'_> {
    pub(super) fn new(program: &Path) -> Worker<'_> {
        Worker { program, running: None }
    }

    /// Has a seed run. A mutant that keeps it from ending within `limit` is found by that.
    pub(super) fn ask(&mut self, order: Order, limit: Duration) -> io::Result<Answer> {
        let mut running = match self.running.take() {
            Some(running) => running,
            None => start(self.program)?,
        };
        let begun = Instant::now();
        let text = serde_json::to_string(&order)?;
        let mut why = "it ended the process";
        if writeln!(running.orders, "{text}").is_ok() {
            loop {
                match running.answers.recv_timeout(LOOK_EVERY) {
                    Ok(line) => {
                        self.running = Some(running);
                        return Ok(serde_json::from_str(&line)?);
                    }
                    Err(RecvTimeoutError::Disconnected) => break,
                    Err(RecvTimeoutError::Timeout) if begun.elapsed() >= limit => {
                        why = LATE;
                        break;
                    }
                    Err(RecvTimeoutError::Timeout) => {
                        if memory(running.process.id()) > MEMORY_MAX {
                            why = "it took more than 2 GiB of memory";
                            break;
                        }
                    }
                }
            }
        }
        running.end();
        let took_us = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
        Ok(Answer { failure: Some(why.to_owned()), took_us, ..Answer::default() })
    }
}

impl Drop for Worker<'_> {
    fn drop(&mut self) {
        if let Some(running) = self.running.take() {
            running.end();
        }
    }
}

impl Running {
    fn end(mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn start(program: &Path) -> io::Result<Running> {
    let mut process = Command::new(program)
        .env(WORKER, "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let missing = || io::Error::other("a process without its pipes");
    let orders = process.stdin.take().ok_or_else(missing)?;
    let said = process.stdout.take().ok_or_else(missing)?;
    let (told, answers) = channel();
    thread::spawn(move || {
        for line in BufReader::new(said).lines().map_while(Result::ok) {
            if told.send(line).is_err() {
                return;
            }
        }
    });
    Ok(Running { process, orders, answers })
}

/// How much processor time this thread has had, where the system tells it as Linux does; otherwise the time that has
/// passed. What is tried then depends less on what else the machine does.
fn processor_time() -> Duration {
    static BEGUN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let told = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let ns = told.split(' ').next().and_then(|ns| ns.parse().ok());
    ns.map_or_else(|| BEGUN.elapsed(), Duration::from_nanos)
}

/// How much memory a process has, where the system tells it as Linux does.
pub(super) fn memory(process: u32) -> u64 {
    let told = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let line = told.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    number.unwrap_or(0) * 1024
}
