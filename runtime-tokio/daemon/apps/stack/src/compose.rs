//! Finds and runs Compose.
//!
//! Its binary is run directly, and not through `docker`, which a machine with Podman does not have.

use std::env;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};

use crate::error::{Error, failed};

const BINARY: &str = "docker-compose";
/// The directories in which Docker's client looks for plugins, after the user's own.
const PLUGIN_DIRECTORIES: [&str; 4] = [
    "/usr/local/lib/docker/cli-plugins",
    "/usr/local/libexec/docker/cli-plugins",
    "/usr/lib/docker/cli-plugins",
    "/usr/libexec/docker/cli-plugins",
];
/// Maximum number of Compose's last lines that a message quotes.
const MAX_QUOTED_LINES: usize = 5;

/// An installation of Compose.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Compose(PathBuf);

/// What a run of Compose has printed.
pub(crate) struct Printed {
    pub(crate) output: Vec<u8>,
    pub(crate) warnings: Vec<String>,
}

impl Compose {
    /// Returns the first binary that is not Compose 1.
    ///
    /// # Errors
    ///
    /// Fails if there is none.
    pub fn find() -> Result<Compose, Error> {
        let configuration = env::var_os("DOCKER_CONFIG").map(PathBuf::from);
        let configuration = configuration.or_else(|| Some(env::home_dir()?.join(".docker")));
        let own = configuration.map(|it| it.join("cli-plugins"));
        let plugins = own.into_iter().chain(PLUGIN_DIRECTORIES.map(PathBuf::from));
        let mut plugins = plugins.map(|it| it.join(BINARY));
        let on_path = || {
            let path = env::var_os("PATH").unwrap_or_default();
            let all: Vec<PathBuf> = env::split_paths(&path).map(|it| it.join(BINARY)).collect();
            all.into_iter().find(|it| it.is_absolute() && it.is_file() && is_recent(it))
        };
        plugins.find(|it| it.is_file()).or_else(on_path).map(Compose).ok_or(Error::NoCompose)
    }

    /// Returns a command without arguments, which has the user's environment.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.0);
        command.args(["--ansi", "never"]);
        command
    }

    /// Returns a command for the project `name` on the engine at `socket`. Neither the node's variables
    /// nor a `.env` affect it.
    #[must_use]
    pub fn on_engine(&self, socket: &Path, name: &str) -> Command {
        let mut command = self.command();
        command.env_clear().current_dir("/");
        command.envs(env::vars_os().filter(|(name, _)| name == "PATH" || name == "HOME"));
        command.env("DOCKER_HOST", format!("unix://{}", socket.display()));
        command.args(["--env-file", "/dev/null", "--project-name", name]);
        command
    }

    /// Checks that this Compose accepts a rendered file, which a later version may have read.
    ///
    /// # Errors
    ///
    /// Fails with Compose's message.
    pub fn validate(&self, socket: &Path, name: &str, file: &[u8]) -> Result<(), Error> {
        let mut command = self.on_engine(socket, name);
        command.args(["--file", "-", "config", "--quiet"]);
        run(command, file).map(drop)
    }

    /// Returns the reason for a failure from what Compose has printed to its standard error.
    #[must_use]
    pub fn explain(errors: &[u8]) -> String {
        let errors = String::from_utf8_lossy(errors);
        // Reports of progress are indented, and so are the details of some errors.
        let is_progress = |line: &str| {
            let kinds = [" Container ", " Network ", " Volume ", " Image "];
            kinds.iter().any(|kind| line.starts_with(kind))
        };
        let lines = errors.lines().filter(|it| !is_progress(it) && warning(it).is_none());
        let lines: Vec<&str> = lines.map(str::trim).filter(|it| !it.is_empty()).collect();
        lines[lines.len().saturating_sub(MAX_QUOTED_LINES)..].join(" ")
    }
}

fn is_recent(binary: &Path) -> bool {
    // Asking takes a tenth of a second, which a failover should not wait for.
    static RECENT: Mutex<Option<PathBuf>> = Mutex::new(None);
    let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    if recent.as_deref() != Some(binary) {
        let printed =
            Command::new(binary).args(["version", "--short"]).stdin(Stdio::null()).output();
        let is_recent =
            printed.is_ok_and(|it| it.status.success() && !it.stdout.starts_with(b"1."));
        *recent = is_recent.then(|| binary.to_owned()).or(recent.take());
    }
    recent.as_deref() == Some(binary)
}

/// Runs Compose with `input`, which it reads to the end before it prints much.
pub(crate) fn run(mut command: Command, input: &[u8]) -> Result<Printed, Error> {
    let program = PathBuf::from(command.get_program());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed("run", &program))?;
    // If it has exited early, its status and message say why.
    let _ = child.stdin.take().expect("it is a pipe").write_all(input);
    let printed = child.wait_with_output().map_err(failed("run", &program))?;
    if !printed.status.success() {
        let why = Compose::explain(&printed.stderr);
        // Compose quotes the value in a dotenv file that it cannot parse.
        let quote = why.find('"').filter(|_| why.contains("failed to read "));
        return Err(Error::Refused(why[..quote.unwrap_or(why.len())].trim_end().to_owned()));
    }
    let warnings = String::from_utf8_lossy(&printed.stderr).lines().filter_map(warning).collect();
    Ok(Printed { output: printed.stdout, warnings })
}

/// Reads a line such as `time="…" level=warning msg="…"`.
fn warning(line: &str) -> Option<String> {
    let (_, quoted) = line.split_once("level=warning msg=")?;
    Some(serde_json::from_str(quoted).unwrap_or_else(|_| quoted.to_owned()))
}
