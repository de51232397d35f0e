//! Runs a shell script on a server, as root.

use std::fs::{DirBuilder, File};
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::str::FromStr;
use std::{env, fmt};

use quorate_control::protocol::{Code, Failure};
use quorate_platform::sys::{self, IsTerminal};
use serde::{Deserialize, Serialize};

/// The first argument with which this binary is the helper.
pub(in crate::cli) const HELPER: &str = "--remote-helper";
/// The script that runs the server's binary as the helper, with the script's arguments.
pub(super) const HELPER_SCRIPT: &str = r#"exec quorate --remote-helper "$@""#;
/// The line after which the output is the script's. A login shell may print anything before it.
const BEGIN: &str = "quorate-remote-begin";
/// `sudo` drops the variable that has the server's own address.
const AS_ROOT: &str = r#"set -- env SSH_CONNECTION="$SSH_CONNECTION" "$@"; [ "$(id -u)" = 0 ] || set -- sudo -n -- "$@"; exec "$@""#;
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const OPTIONS: [&str; 6] = [
    "ConnectTimeout=10",
    "ServerAliveInterval=5",
    "ServerAliveCountMax=3",
    "Compression=yes",
    "ClearAllForwardings=yes",
    "RemoteCommand=none",
];
/// The exit code of `ssh` itself.
const SSH_FAILED: i32 = 255;
/// Maximum length of the directory of the shared connections, in bytes. `ssh` adds 34 to it, and a socket's
/// path can have 103.
const MAX_DIRECTORY_BYTES: usize = 69;
/// Maximum size of what a login prints, and of a script's result, in bytes.
const MAX_OUTPUT_BYTES: u64 = 16 << 20;
/// Maximum number of a script's last lines that a failure quotes.
const MAX_QUOTED_LINES: usize = 6;

/// Whatever `ssh` takes as a destination: `USER@HOST`, an `ssh://` URL, or a name in its configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(in crate::cli) struct Destination(String);

#[derive(Debug, thiserror::Error)]
pub(in crate::cli) enum DestinationError {
    #[error("{0:?} is not an SSH destination such as root@a.example.com")]
    Malformed(String),
    #[error("`ssh` takes a port only in a URL: write ssh://{0}")]
    PortWithoutUrl(String),
}

impl TryFrom<String> for Destination {
    type Error = DestinationError;

    fn try_from(text: String) -> Result<Destination, DestinationError> {
        let is_allowed = |it: char| it.is_alphanumeric() || "@.-_:/[]%+".contains(it);
        if text.is_empty() || text.starts_with('-') || !text.chars().all(is_allowed) {
            return Err(DestinationError::Malformed(text));
        }
        if let Some((_, port)) = text.split_once(':').filter(|_| !text.contains("://"))
            && port.parse::<u16>().is_ok()
        {
            return Err(DestinationError::PortWithoutUrl(text));
        }
        Ok(Destination(text))
    }
}

impl FromStr for Destination {
    type Err = DestinationError;

    fn from_str(text: &str) -> Result<Destination, DestinationError> {
        text.to_owned().try_into()
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A script that is running on a server. Dropping this closes its input.
pub(in crate::cli) struct Channel {
    pub(in crate::cli) input: Option<ChildStdin>,
    pub(in crate::cli) output: BufReader<ChildStdout>,
    server: Destination,
    child: Child,
    /// A pipe would stay open for as long as the shared connection does.
    errors: File,
}

/// Quotes a word for a POSIX shell, and for fish, in whose single quotes a backslash is special.
fn quote(word: &str) -> String {
    let escape = |it: char| match it {
        '\'' | '\\' => format!("'\\{it}'"),
        it => it.to_string(),
    };
    format!("'{}'", word.chars().map(escape).collect::<String>())
}

/// Returns the private directory for the sockets of shared connections, if there can be one.
fn shared_directory() -> Option<PathBuf> {
    let runtime = env::var_os("XDG_RUNTIME_DIR").map(|it| PathBuf::from(it).join("quorate"));
    let cache = env::home_dir().map(|it| it.join(".cache/quorate"));
    // `ssh` would interpret these characters.
    let fits =
        |text: &str| text.len() <= MAX_DIRECTORY_BYTES && !text.contains(['%', ' ', '"', '$']);
    let mut all = runtime.into_iter().chain(cache).filter(|it| it.to_str().is_some_and(fits));
    all.find(|it| DirBuilder::new().recursive(true).mode(0o700).create(it).is_ok())
}

impl Destination {
    /// Returns the part between the user and the port.
    pub(in crate::cli) fn host(&self) -> &str {
        let rest = self.0.trim_start_matches("ssh://");
        let rest = rest.rsplit_once('@').map_or(rest, |(_, host)| host);
        if self.0.starts_with("ssh://") {
            rest.rsplit_once(':').map_or(rest, |it| it.0)
        } else {
            rest
        }
    }

    /// Returns all settings with which `ssh` would connect.
    fn settings(&self) -> Option<String> {
        let printed = Command::new("ssh").args(["-G", "--", &self.0]).stdin(Stdio::null()).output();
        String::from_utf8(printed.ok().filter(|it| it.status.success())?.stdout).ok()
    }

    /// Returns the host name to which `ssh` would connect.
    pub(in crate::cli) fn resolved_host(&self) -> Option<String> {
        self.settings()?.lines().find_map(|it| it.strip_prefix("hostname ")).map(str::to_owned)
    }

    fn ssh(&self) -> Command {
        let mut command = Command::new("ssh");
        command.arg("-T").args(OPTIONS.iter().flat_map(|it| ["-o", it]));
        // A login takes about ten round trips, and a command needs several connections.
        if let Some((directory, settings)) = shared_directory().zip(self.settings()) {
            // `%C` would be the same for two machines with one private address behind different jump hosts.
            let name = &blake3::hash(settings.as_bytes()).to_hex()[..16];
            let path = format!("ControlPath={}/{name}", directory.display());
            command.args(["-o", "ControlMaster=auto", "-o", "ControlPersist=120", "-o", &path]);
        }
        command
    }

    /// Lets the user answer the questions of `ssh`, if that could remedy `failure`. Later connections share
    /// this one.
    pub(super) fn log_in(&self, failure: &Failure) -> bool {
        if !failure.detail.contains_key("login") || !sys::stderr().is_terminal() {
            return false;
        }
        let mut command = self.ssh();
        command.args(["--", &self.0, "true"]).stdin(Stdio::null()).stdout(Stdio::null());
        command.status().is_ok_and(|it| it.success())
    }

    /// Starts `script` with `arguments` as its `$1` and so on, and asks no questions.
    pub(super) fn start_silently(
        &self,
        script: &str,
        arguments: &[&str],
    ) -> Result<Channel, Failure> {
        let script = format!("export PATH={PATH} LC_ALL=C; echo; echo {BEGIN}; {script}");
        let words = ["-c", AS_ROOT, "sh", "sh", "-c", &script, "sh"];
        let words: Vec<String> = words.iter().chain(arguments).map(|it| quote(it)).collect();
        let no_file = |error| Failure::failed(format!("cannot create a temporary file: {error}"));
        let errors = tempfile::tempfile().map_err(no_file)?;
        let mut command = self.ssh();
        command.args([
            "-o",
            "BatchMode=yes",
            "--",
            &self.0,
            &format!("exec sh {}", words.join(" ")),
        ]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(errors.try_clone().map_err(no_file)?);
        // A command that handles Ctrl-C still needs its node, for example to release a lock.
        let mut child = command.process_group(0).spawn().map_err(|error| {
            Failure::unreachable(format!("cannot run `ssh`: {error}. Install OpenSSH's client"))
        })?;
        let input = child.stdin.take();
        let output = BufReader::new(child.stdout.take().expect("it is a pipe"));
        let mut channel = Channel { input, output, server: self.clone(), child, errors };
        let mut lines = (&mut channel.output).take(MAX_OUTPUT_BYTES).split(b'\n');
        if lines.any(|line| line.is_ok_and(|it| it == BEGIN.as_bytes())) {
            return Ok(channel);
        }
        Err(channel.failure())
    }

    /// Starts `script` with `arguments` as its `$1` and so on.
    pub(in crate::cli) fn start(
        &self,
        script: &str,
        arguments: &[&str],
    ) -> Result<Channel, Failure> {
        match self.start_silently(script, arguments) {
            Err(failure) if self.log_in(&failure) => self.start_silently(script, arguments),
            started => started,
        }
    }

    /// Runs a script that reads all of `input` before it prints much, and returns its output.
    pub(in crate::cli) fn run(
        &self,
        script: &str,
        arguments: &[&str],
        input: &mut dyn Read,
    ) -> Result<String, Failure> {
        let mut channel = self.start(script, arguments)?;
        let copied = forward(input, channel.writer());
        let output = channel.finish()?;
        copied
            .map_err(|error| Failure::failed(format!("cannot send a file to {self}: {error}")))?;
        Ok(output)
    }
}

impl Channel {
    pub(in crate::cli) fn writer(&mut self) -> &mut ChildStdin {
        self.input.as_mut().expect("the input is open")
    }

    /// Returns the script's next line.
    pub(in crate::cli) fn line(&mut self) -> Result<String, Failure> {
        let mut line = String::new();
        match (&mut self.output).take(MAX_OUTPUT_BYTES).read_line(&mut line) {
            Ok(_) if line.pop() == Some('\n') => Ok(line),
            _ => Err(self.failure()),
        }
    }

    /// Closes the script's input, and returns the rest of its output if it succeeds.
    pub(in crate::cli) fn finish(&mut self) -> Result<String, Failure> {
        self.input = None;
        let mut output = Vec::new();
        let read = (&mut self.output).take(MAX_OUTPUT_BYTES).read_to_end(&mut output);
        if !read.is_ok_and(|bytes| (bytes as u64) < MAX_OUTPUT_BYTES) {
            // It would wait for a reader.
            let _ = self.child.kill();
        }
        match self.child.wait().ok().and_then(|it| it.code()) {
            Some(0) => Ok(String::from_utf8_lossy(&output).into_owned()),
            code => Err(self.explain(code)),
        }
    }

    /// Waits for a script whose output has ended early, and returns its error.
    pub(in crate::cli) fn failure(&mut self) -> Failure {
        let early = format!("{}: the command has ended early", self.server);
        self.finish().err().unwrap_or(Failure::failed(early))
    }

    fn explain(&mut self, code: Option<i32>) -> Failure {
        let server = &self.server;
        let mut errors = Vec::new();
        // The exit code is reported in any case.
        let _ = self.errors.rewind().and_then(|()| self.errors.read_to_end(&mut errors));
        let errors = String::from_utf8_lossy(&errors);
        let lines: Vec<&str> = errors.lines().map(str::trim).filter(|it| !it.is_empty()).collect();
        let last = lines.last().map_or("", |it| it.trim_end_matches('.'));
        let has = |text: &str| errors.contains(text);
        let unreachable = |why: &str| Failure::unreachable(format!("{server}: {why}"));
        match code {
            Some(SSH_FAILED) if has("HOST IDENTIFICATION HAS CHANGED") => unreachable(&format!(
                "its host key has changed. If the machine was reinstalled, run `ssh-keygen -R {}`",
                server.host()
            )),
            Some(SSH_FAILED) if has("Host key verification failed") => unreachable(&format!(
                "its host key is unknown: run `ssh {server}` once, and check the fingerprint"
            ))
            .with("login", true),
            Some(SSH_FAILED) if has("Permission denied") => unreachable(&format!(
                "it refuses the login: add your key with `ssh-copy-id {server}`"
            ))
            .with("login", true),
            Some(SSH_FAILED) | None => {
                let why = if last.is_empty() { "the connection was lost" } else { last };
                unreachable(&format!("{why}. Check that `ssh {server}` works, and try again"))
            }
            _ if last.starts_with("sudo:") || last.ends_with("sudo: not found") => unreachable(
                &format!("{last}. Log in as root, or let this user run `sudo` without a password"),
            ),
            _ if last.ends_with("quorate: not found") => {
                unreachable(&format!("Quorate is not installed: run `quorate setup {server}`"))
            }
            _ if has(&format!("'{HELPER}'")) => unreachable(
                "its Quorate is too old for remote commands from this machine: upgrade it",
            ),
            Some(code) => {
                let quoted = lines[lines.len().saturating_sub(MAX_QUOTED_LINES)..].join(" ");
                let code =
                    if code == Code::Unreachable as i32 { Code::Unreachable } else { Code::Failed };
                Failure::new(code, format!("{server}: {}", quoted.trim_start_matches("quorate: ")))
            }
        }
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        // It may have exited. A script that is still running sees the end of its input, and cleans up.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Copies each piece as soon as it arrives. `io::copy` may splice, which blocks a pipe's reader meanwhile.
pub(in crate::cli) fn forward(from: &mut dyn Read, to: &mut dyn Write) -> io::Result<()> {
    let mut piece = vec![0; 64 << 10];
    loop {
        match from.read(&mut piece) {
            Ok(0) => return Ok(()),
            Ok(length) => to.write_all(&piece[..length])?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_stay_text() {
        let word = "a b'c\\d\"$(touch x)`y`;\n*";
        let script = format!("printf %s {}", quote(word));
        let printed = Command::new("sh").args(["-c", &script]).output().unwrap();
        assert_eq!(String::from_utf8(printed.stdout).unwrap(), word);
        for wrong in ["-oProxyCommand=x", "a b", "a;b", "$(a)", ""] {
            assert!(wrong.parse::<Destination>().is_err(), "{wrong}");
        }
        assert_eq!("ssh://ada@a.example:2222".parse::<Destination>().unwrap().host(), "a.example");
    }
}
