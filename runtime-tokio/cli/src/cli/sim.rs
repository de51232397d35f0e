//! `quorate sim`: runs `quorate-sim`, a separate binary installed next to this one.

use std::env::consts::EXE_SUFFIX;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::ExitCode;

use tokio::process::Command;

use quorate_control::protocol::Failure;

const PROGRAM: &str = "quorate-sim";

/// Runs the simulator on the same terminal and returns its exit code.
pub(super) async fn run(args: &[OsString], json: bool) -> Result<ExitCode, Failure> {
    let mut command = Command::new(program());
    command.args(json.then_some("--json")).args(args).kill_on_drop(true);
    let failed = |error: std::io::Error| {
        let message = match error.kind() {
            ErrorKind::NotFound => format!(
                "the simulator is a separate program, `{PROGRAM}`: repeat your `cargo install` \
                 command with the package `quorate-scenarios-cli`"
            ),
            _ => format!("cannot run {PROGRAM}: {error}"),
        };
        Failure::failed(message)
    };
    let mut child = command.spawn().map_err(failed)?;
    // Ctrl-C reaches both processes. Ignore it here and let the simulator handle it.
    let ended = loop {
        tokio::select! {
            ended = child.wait() => break ended.map_err(failed)?,
            _ = tokio::signal::ctrl_c() => {}
        }
    };
    // A process that is killed by a signal has no exit code.
    Ok(ended
        .code()
        .and_then(|code| u8::try_from(code).ok())
        .map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Returns the simulator next to this binary if it exists, and otherwise its bare name for a PATH
/// lookup.
fn program() -> PathBuf {
    let name = format!("{PROGRAM}{EXE_SUFFIX}");
    let sibling = std::env::current_exe().ok().map(|this| this.with_file_name(&name));
    sibling.filter(|program| program.is_file()).unwrap_or_else(|| name.into())
}
