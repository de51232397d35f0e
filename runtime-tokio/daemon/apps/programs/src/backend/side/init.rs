//! The first process of a command's container or unit. It treats the command as the watchdog treats one
//! of its own. When it exits, the kernel or systemd kills whatever is left.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, ExitCode, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use quorate_platform::process::{adopt_orphans, children};

use super::link::{Launch, Order, Report, Sender, read_piece, receive};
use crate::backend::{process, wrapper};
use crate::command::{LEFT_BEHIND, signal_tree};

/// The first argument of this process.
pub(crate) const INIT: &str = "--command-init";
/// The status of a command that cannot be executed.
const NOT_EXECUTED: u8 = 127;

pub(crate) fn run() -> ExitCode {
    match serve() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "quorate: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the command, and returns only once the proxy has hung up. An engine may discard the output that
/// is in transit when a container exits.
fn serve() -> io::Result<()> {
    let reports = Sender::new(Box::new(File::from(io::stdout().as_fd().try_clone_to_owned()?)));
    let mut orders = io::stdin();
    let Order::Launch(launch) = receive(&mut orders)? else {
        return Err(io::Error::other("the first order is not a command"));
    };
    let Some(mut child) = start(&launch, &reports)? else {
        return io::copy(&mut orders, &mut io::sink()).map(drop);
    };
    let leader = Pid::from_raw(child.id().cast_signed());
    let (input, pieces) = sync_channel(1);
    let stdin = child.stdin.take().expect("it is piped");
    let confirmations = reports.clone();
    // These fail if the command closes its input, or if the proxy is gone.
    thread::Builder::new().spawn(move || feed(stdin, &pieces, &confirmations))?;
    thread::Builder::new().spawn(move || follow(child, leader, &reports))?;
    while let Ok(order) = receive(&mut orders) {
        match order {
            Order::Input(piece) => drop(input.try_send(piece)),
            Order::Terminate => signal_tree(leader, Signal::SIGTERM),
            Order::Launch(_) => {}
        }
    }
    // The command must not take this for the end of its input.
    signal_tree(leader, Signal::SIGKILL);
    Ok(())
}

/// Starts the command, or reports why not.
fn start(launch: &Launch, reports: &Sender) -> io::Result<Option<Child>> {
    let Some((program, args)) = launch.run.split_first() else {
        return Err(io::Error::other("the command is empty"));
    };
    if let Err(why) = wrapper::enter(|name| launch.env.get(name).cloned(), launch.is_unit) {
        return reports.send(&Report::Refused(why.to_string())).map(|()| None);
    }
    adopt_orphans()?;
    reports.send(&Report::Launching)?;
    let mut command = Command::new(program);
    command.args(args).envs(&launch.env).process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    match command.spawn() {
        Ok(child) => Ok(Some(child)),
        Err(error) => {
            let line = process::explain_failure(&command, &error) + "\n";
            reports.send(&Report::Stderr(line.into_bytes()))?;
            reports.send(&Report::Exited(NOT_EXECUTED)).map(|()| None)
        }
    }
}

fn feed(mut stdin: ChildStdin, pieces: &Receiver<Vec<u8>>, reports: &Sender) -> io::Result<()> {
    for piece in pieces.iter().take_while(|piece| !piece.is_empty()) {
        stdin.write_all(&piece)?;
        reports.send(&Report::Consumed)?;
    }
    Ok(())
}

/// Reports the command's output, and then its exit.
fn follow(mut child: Child, leader: Pid, reports: &Sender) -> io::Result<()> {
    let stdout = child.stdout.take().expect("it is piped");
    let stderr = child.stderr.take().expect("it is piped");
    let (exit, has_left_some) = thread::scope(|scope| {
        scope.spawn(|| forward(stdout, Report::Stdout, reports));
        scope.spawn(|| forward(stderr, Report::Stderr, reports));
        (wait_for(leader), kill_remaining())
    });
    let status = match exit {
        Ok(WaitStatus::Exited(_, code)) => {
            if has_left_some {
                reports.send(&Report::Stderr(LEFT_BEHIND.into()))?;
            }
            code
        }
        Ok(WaitStatus::Signaled(_, signal, _)) => 128 + signal as i32,
        // A real-time signal has no name, which makes it an error.
        _ => i32::from(u8::MAX),
    };
    reports.send(&Report::Exited(u8::try_from(status).unwrap_or(u8::MAX)))
}

fn forward(mut pipe: impl Read, wrap: fn(Vec<u8>) -> Report, reports: &Sender) -> io::Result<()> {
    loop {
        let piece = read_piece(&mut pipe)?;
        if piece.is_empty() {
            return Ok(());
        }
        reports.send(&wrap(piece))?;
    }
}

/// Reaps children until `leader` is among them.
fn wait_for(leader: Pid) -> nix::Result<WaitStatus> {
    loop {
        match waitpid(None, None) {
            Ok(status) if status.pid() != Some(leader) => {}
            Err(Errno::EINTR) => {}
            result => return result,
        }
    }
}

/// Kills the processes that the command has left behind. Returns whether there were any.
fn kill_remaining() -> bool {
    let mut has_found_some = false;
    loop {
        while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok_and(|it| it.pid().is_some()) {}
        let left = children();
        if left.is_empty() {
            return has_found_some;
        }
        has_found_some = true;
        // One that has changed its user cannot be signalled, and ends with the container or unit.
        let signalled = left.into_iter().filter(|it| kill(*it, Signal::SIGKILL).is_ok());
        if signalled.count() == 0 {
            return true;
        }
        // An interruption only brings the next round forward.
        let _ = waitpid(None, None);
    }
}
