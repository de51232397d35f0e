//! The process backend: the watchdog's child executes the program directly.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};

use super::REFUSED;

/// Reports to the watchdog that the program will not be executed, and why.
pub(crate) fn refuse(why: &str) -> ExitCode {
    if let Ok(status_fd) = io::stdin().as_fd().try_clone_to_owned() {
        let _ = File::from(status_fd).write_all(b"no");
    }
    let _ = writeln!(io::stderr(), "{why}");
    ExitCode::from(REFUSED as u8)
}

/// Replaces this process with the program. Returns only if `exec` fails.
pub(super) fn exec_program(mut program: Command) -> ExitCode {
    // This descriptor is closed on `exec`, which signals success to the watchdog. A failure is
    // written to it.
    let status_fd = io::stdin().as_fd().try_clone_to_owned();
    let error = program.stdin(Stdio::null()).exec();
    if let Ok(status_fd) = status_fd {
        let _ = File::from(status_fd).write_all(b"no");
    }
    // Stderr goes to the program's output file.
    let _ = writeln!(io::stderr(), "cannot run `{}`: {error}", program.get_program().display());
    ExitCode::from(127)
}
