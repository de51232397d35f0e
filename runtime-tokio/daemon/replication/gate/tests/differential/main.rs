//! Random SQL workloads under replication: gate, capture and replica, wired as in a node.
//!
//! A seed chooses the schema, the statements of each worker, and the faults; the scheduler chooses how the workers interleave.
//! `SEEDS=FIRST..END` selects the seeds, and `SQLITE_LIBRARY` the SQLite.
//! `cargo xtask test sqlite` runs several versions.
#![cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;
use std::{env, fs, thread};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use quorate_database::{Capture, Gathered, Reach, Replica, goes_on_from};
use quorate_gate::{CommitGate, Databases};

/// Number of steps (transactions, checkpoints and so on) per seed, divided among its workers.
const STEPS: u64 = 90;
/// Interval at which a node polls between commits.
const POLL: Duration = Duration::from_millis(10);
/// The `synchronous` settings. With `ANY`, each connection chooses one.
const SYNCHRONOUS: [&str; 4] = ["FULL", "NORMAL", "OFF", "ANY"];

fn workload(command: &str, database: &Path) -> Command {
    let mut python = Command::new("python3");
    python.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/differential/sql_client.py"));
    python.arg(command).arg(database).stdin(Stdio::piped()).stdout(Stdio::piped());
    python
}

fn output(command: &mut Command) -> String {
    let output = command.stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "{command:?} failed");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// A primary's capture and another node's replica.
struct Pair {
    capture: Capture,
    replica: Replica,
    replica_path: PathBuf,
    changes: u64,
}

impl Pair {
    fn new(database: &Path, replica_path: PathBuf) -> Pair {
        let primary = Replica::take(database).unwrap().unwrap();
        let mut replica = Replica::open(&replica_path, 0).unwrap();
        let mut pages =
            Gathered::begin(database, replica.pages(), tempfile::tempfile().unwrap()).unwrap();
        primary.complete(&mut pages, 1).unwrap();
        replica.apply(&pages.write(Vec::new()).unwrap()[..]).unwrap();
        Pair { capture: Capture::follow(primary, 1).unwrap(), replica, replica_path, changes: 0 }
    }

    /// Applies the captured changes to the replica. Returns whether there were any.
    fn replicate(&mut self, reach: Reach) -> bool {
        let before = self.changes;
        while let Some(change) = self.capture.poll(reach).unwrap() {
            self.replica.apply(&change.write(0, Vec::new()).unwrap()[..]).unwrap();
            assert_eq!(self.replica.checksum(), change.position().checksum);
            self.changes += 1;
        }
        self.changes > before
    }

    fn poll(&mut self) {
        let before = self.capture.counts();
        let (found, after) = (self.replicate(Reach::Committed), self.capture.counts());
        assert!(
            !found,
            "a commit was published before it was replicated: {before:?}, then {after:?}"
        );
    }
}

/// Answers the workers' commits. With `faults`, some fail after they were replicated, and one worker
/// is killed during a commit.
fn hold(mut gate: CommitGate, pair: &Mutex<Pair>, seed: u64, faults: bool) {
    let mut syncs = 0;
    while let Some(held) = gate.next().unwrap() {
        if held.database().is_none() {
            held.go_on();
            continue;
        }
        let mut pair = pair.lock().unwrap();
        pair.poll();
        pair.replicate(Reach::Written);
        syncs += 1;
        if faults && syncs == 30 + seed % 50 {
            kill(Pid::from_raw(held.thread().cast_signed()), Signal::SIGKILL).unwrap();
        } else if faults && syncs % (5 + seed % 7) == 0 {
            held.refuse();
        } else {
            held.go_on();
        }
    }
}

/// Gives a worker the snapshots of the replica that it requests, until it exits.
fn serve(mut worker: Child, snapshot: &Path, pair: &Mutex<Pair>, faults: bool) {
    let mut input = worker.stdin.take().unwrap();
    for line in BufReader::new(worker.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        if line == "snapshot" {
            let pair = pair.lock().unwrap();
            fs::copy(&pair.replica_path, snapshot).unwrap();
            writeln!(input, "{}", snapshot.display()).unwrap();
        } else {
            assert!(faults && line == "disk I/O error", "a statement failed: {line}");
        }
    }
    let status = worker.wait().unwrap();
    assert!(status.success() || faults && status.code().is_none(), "a worker failed: {status}");
}

fn run(seed: u64) {
    // Use tmpfs if possible: the test depends only on when an fsync happens, not on its effect.
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let database = folder.path().join("main.db");
    let (workers, faults) = (1 + seed % 3, seed % 2 == 1);
    let version = output(workload("create", &database).arg(seed.to_string()));
    let synchronous = SYNCHRONOUS[((seed + seed / 4) % 4) as usize];
    println!("seed {seed}: SQLite {version}, {synchronous}, {workers} workers, faults: {faults}");
    let pair = Mutex::new(Pair::new(&database, folder.path().join("replica.db")));
    let start = |name: u64| {
        let arguments = [seed, name, STEPS / workers].map(|number| number.to_string());
        workload("work", &database).args(arguments).arg(synchronous).spawn().unwrap()
    };
    let databases = Databases::open(std::slice::from_ref(&database)).unwrap();
    let start_all = || (0..workers).map(start).collect::<Vec<_>>();
    let (gate, children) = CommitGate::around(databases, start_all).unwrap();
    thread::scope(|scope| {
        let pair = &pair;
        let holding = scope.spawn(move || hold(gate, pair, seed, faults));
        for child in children {
            let snapshot = folder.path().join(format!("snapshot-{}.db", child.id()));
            scope.spawn(move || serve(child, &snapshot, pair, faults));
        }
        while !holding.is_finished() {
            pair.lock().unwrap().poll();
            thread::park_timeout(POLL);
        }
    });

    // A final commit decides the outcome of any commit that failed.
    let mut pair = pair.into_inner().unwrap();
    let original = output(&mut workload("finish", &database));
    assert!(pair.replicate(Reach::Committed));
    let Pair { capture, replica, replica_path, changes } = pair;
    let counts = capture.counts();
    println!("    {changes} changes, {counts:?}");
    assert!(changes > 5);
    assert!(faults || counts.compared == 0, "the capture lost track of the WAL");

    // The primary crashes, and recovers the same database.
    drop(capture);
    assert!(goes_on_from(&database, &[replica.checksum()]).unwrap());
    drop((Replica::take(&database).unwrap(), replica));
    assert!(fs::read(&database).unwrap() == fs::read(&replica_path).unwrap(), "the files differ");
    assert_eq!(output(&mut workload("digest", &replica_path)), original);
}

#[test]
fn the_replica_has_every_acknowledged_commit_and_equals_the_original() {
    let seeds = env::var("SEEDS").unwrap_or_else(|_| "0..4".to_owned());
    let (first, end) = seeds.split_once("..").expect("SEEDS is FIRST..END");
    (first.parse().unwrap()..end.parse().unwrap()).for_each(run);
}
