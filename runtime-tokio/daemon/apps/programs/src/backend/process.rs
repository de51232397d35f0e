//! The process backend: the watchdog's child executes the program directly.

use std::env;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use super::REFUSED;
use crate::executable::{self, Defect};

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

/// Returns why `command` could not be executed. The kernel reports a missing interpreter as if the
/// script were missing.
pub(crate) fn explain_failure(command: &Command, error: &io::Error) -> String {
    let program = Path::new(command.get_program());
    let own_path = command.get_envs().find(|(name, _)| *name == "PATH").and_then(|(_, it)| it);
    let search = own_path.map(Into::into).or_else(|| env::var_os("PATH")).unwrap_or_default();
    let file: Option<PathBuf> = match program.components().count() {
        1 => env::split_paths(&search).map(|it| it.join(program)).find(|it| it.is_file()),
        _ => Some(program.to_owned()),
    };
    let why = match file.map(|it| executable::check(&it)) {
        Some(Err(Defect::NoInterpreter(path))) => format!("its interpreter {path} is missing"),
        Some(Err(defect @ (Defect::CarriageReturn | Defect::OtherPlatform(_)))) => {
            format!("it {defect}")
        }
        _ => error.to_string(),
    };
    format!("cannot run `{}`: {why}", program.display())
}
