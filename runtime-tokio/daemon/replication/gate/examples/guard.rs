//! Runs a program, and blocks each of its commits until a backup folder has it:
//!
//! ```text
//! cargo run -p quorate-gate --example guard -- FILE FOLDER PROGRAM [ARGUMENT…]
//! ```
//!
//! The database must exist and be in WAL mode. If this process dies, all later commits of the
//! program fail.

use std::process::{Child, Command, ExitCode};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use quorate_database::{Capture, Error, Folder, Reach};
use quorate_gate::{CommitGate, Databases};

const USAGE: &str = "usage: guard FILE FOLDER PROGRAM [ARGUMENT…]";
/// Interval at which the WAL is polled between the program's commits, so that SQLite can restart it.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

fn main() -> Result<ExitCode, String> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [file, folder, program, args @ ..] = &args[..] else { return Err(USAGE.to_owned()) };
    let folder = Folder::open(folder.as_ref()).map_err(|error| error.to_string())?;
    let capture = Capture::open(file.as_ref(), &folder).map_err(|error| error.to_string())?;
    let start = || Command::new(program).args(args).spawn();
    let databases = Databases::open(&[file.into()]).map_err(|error| error.to_string())?;
    let (mut gate, child) =
        CommitGate::around(databases, start).map_err(|error| error.to_string())?;
    let child = child.map_err(|error| format!("cannot start {program}: {error}"))?;
    let capture = Mutex::new(capture);
    let kept = thread::scope(|scope| {
        let looks = scope.spawn(|| poll_until_exit(child, &capture, &folder));
        let kept = hold(&mut gate, &capture, &folder);
        // Without the gate the program's commits fail, so it exits.
        drop(gate);
        let ended = looks.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        kept.and(ended)
    });
    kept.map_err(|error| error.to_string())
}

/// Saves each commit, and then lets it proceed.
fn hold(
    gate: &mut CommitGate,
    capture: &Mutex<Capture>,
    folder: &Folder,
) -> Result<ExitCode, Error> {
    while let Ok(Some(held)) = gate.next() {
        if held.database().is_some() {
            let mut capture = capture.lock().expect("no thread panics while holding the capture");
            while let Some(change) = capture.poll(Reach::Written)? {
                folder.add(&change)?;
            }
        }
        held.go_on();
    }
    Ok(ExitCode::SUCCESS)
}

/// Polls the WAL until the program has exited.
fn poll_until_exit(
    mut child: Child,
    capture: &Mutex<Capture>,
    folder: &Folder,
) -> Result<ExitCode, Error> {
    loop {
        let ended = child.try_wait().ok().flatten();
        capture.lock().expect("no thread panics while holding the capture").save(folder)?;
        if let Some(status) = ended {
            return Ok(status.code().map_or(ExitCode::FAILURE, |code| ExitCode::from(code as u8)));
        }
        thread::park_timeout(POLL_INTERVAL);
    }
}
