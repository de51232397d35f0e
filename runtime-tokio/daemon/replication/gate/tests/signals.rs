//! Tests that signals do not make a blocked fsync fail. This is a separate test binary because it
//! waits for any child.
#![cfg(all(target_os = "linux", target_arch = "x86_64"))]

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};
use std::{fs, thread};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::WaitStatus;
use nix::unistd::Pid;
use quorate_gate::{Gate, Restarter, try_wait_any};

/// A script that fsyncs once without retrying, as SQLite does. Its handler has no `SA_RESTART`, and
/// writes a byte for each signal.
const PROGRAM: &str = "
import ctypes, os, signal, sys, tempfile
signal.signal(signal.SIGUSR1, lambda *_: None)
os.set_blocking(1, False)
signal.set_wakeup_fd(1)
libc, file = ctypes.CDLL(None), tempfile.TemporaryFile()
sys.stdin.readline()
os._exit(libc.fdatasync(file.fileno()) and 1)
";

#[test]
fn a_sync_outlasts_signals_and_job_control() {
    let mut python = Command::new("python3");
    python.args(["-c", PROGRAM]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let (gate, mut child) = Gate::around(|| python.spawn().unwrap()).unwrap();
    let id = Pid::from_raw(child.id().cast_signed());
    Restarter::new().unwrap().cover(child.id()).unwrap();
    writeln!(child.stdin.take().unwrap()).unwrap();
    // SIGUSR1 is signal 10, so each byte written is a line feed.
    let (sender, handled) = channel();
    let output = BufReader::new(child.stdout.take().unwrap());
    thread::spawn(move || output.lines().try_for_each(|_| sender.send(())));

    let until = |what: &str, is_so: &dyn Fn() -> bool| {
        let started_at = Instant::now();
        while !is_so() {
            assert_eq!(
                try_wait_any(),
                Ok(WaitStatus::StillAlive),
                "the program exited before {what}"
            );
            assert!(
                started_at.elapsed() < Duration::from_secs(60),
                "timed out waiting until {what}"
            );
            thread::park_timeout(Duration::from_millis(1));
        }
    };
    let read = |name: &str| fs::read_to_string(format!("/proc/{id}/{name}")).unwrap();
    let is_syncing = || read("syscall").starts_with("75 ") && read("status").contains("State:\tS");
    // The listener has not received the fsync yet, so each signal interrupts it.
    for _ in 0..3 {
        until("it syncs", &is_syncing);
        kill(id, Signal::SIGUSR1).unwrap();
        until("it handles the signal", &|| handled.try_recv().is_ok());
    }
    kill(id, Signal::SIGSTOP).unwrap();
    until("it stops", &|| read("status").contains("State:\tt"));
    kill(id, Signal::SIGCONT).unwrap();
    until("it syncs again", &is_syncing);
    gate.next().unwrap().unwrap().go_on();
    assert!(child.wait().unwrap().success());
}
