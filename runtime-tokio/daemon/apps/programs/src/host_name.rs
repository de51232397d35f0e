//! Gives a program the `hostname` of its definition.
//!
//! Each command gets its own UTS and mount namespaces just before it is executed, with an `/etc/hosts` in
//! which the name resolves. A user other than root also needs a user namespace, in which it keeps its ID.
//!
//! One mechanism thus serves programs, hooks, checks and units, while the watchdog keeps the
//! machine's view. `LD_PRELOAD` would miss static programs.

#[cfg(target_os = "linux")]
mod namespaces;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::command::RUNNER;
use crate::environment;

/// The environment variable that has the name.
pub const VARIABLE: &str = "QUORATE_HOSTNAME";

/// Files with these endings are often named after the host, but have no data.
const DISPOSABLE: [&str; 5] = [".err", ".lock", ".log", ".pid", ".sock"];

/// Why a program cannot have its host name.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HostNameError {
    /// A system call has failed.
    #[error(
        "`hostname` needs root or user namespaces, outside a sandbox such as the packaged unit's ({0}: {1}): \
         allow them, or remove `hostname`"
    )]
    Denied(&'static str, io::Error),
    /// The system has no namespaces.
    #[error("`hostname` needs Linux: remove it")]
    Unsupported,
    /// A trial has failed with this message.
    #[error("{0}")]
    Trial(String),
    /// The trial could not be started.
    #[error("cannot find out whether `hostname` works here: {0}")]
    NoTrial(#[from] io::Error),
}

/// Gives this process and its descendants the host name `name`. It must have only one thread.
pub(crate) fn enter(name: &str) -> Result<(), HostNameError> {
    #[cfg(target_os = "linux")]
    if !quorate_platform::is_portable() {
        return namespaces::enter(name);
    }
    let _ = name;
    Err(HostNameError::Unsupported)
}

/// Checks that the programs that this process starts could have a host name. `binary` is the
/// watchdog's. Blocks.
///
/// # Errors
///
/// Fails if they could not.
pub fn check(binary: &Path) -> Result<(), HostNameError> {
    // Simulated programs have no namespaces.
    if cfg!(madsim) {
        return Ok(());
    }
    let mut command = Command::new(binary);
    command.args([RUNNER, "", "/", "/bin/sh", "-c", ":"]).stdin(Stdio::null());
    environment::pass(&mut command, [(VARIABLE, "trial")]);
    let trial = command.output()?;
    match trial.status.success() {
        true => Ok(()),
        false if trial.stderr.is_empty() => Err(io::Error::other(trial.status.to_string()).into()),
        false => Err(HostNameError::Trial(String::from_utf8_lossy(&trial.stderr).trim().into())),
    }
}

/// Finds replicated paths that are named after this machine.
#[derive(Clone, Debug)]
pub(crate) struct HostNameCheck(String);

impl HostNameCheck {
    /// Returns `None` if the program that its watchdog starts with `env` has a name of its own.
    pub(crate) fn of(env: &BTreeMap<String, String>) -> Option<HostNameCheck> {
        let is_fixed = env.contains_key(VARIABLE);
        let name = quorate_platform::host_name().filter(|it| !is_fixed && it != "localhost")?;
        Some(HostNameCheck(name))
    }

    /// Returns the warning for `path`, which is relative to a replicated directory.
    pub(crate) fn warning(&self, path: &Path) -> Option<String> {
        let HostNameCheck(name) = self;
        let text = path.to_string_lossy();
        // After a dot, it is an extension, or part of the unique name of a message in a maildir.
        let is_word = |(at, _): (usize, &str)| {
            !text[..at].ends_with(|it: char| it.is_alphanumeric() || it == '.')
                && !text[at + name.len()..].starts_with(char::is_alphanumeric)
        };
        let has_data = !DISPOSABLE.iter().any(|ending| text.ends_with(ending));
        (has_data && text.match_indices(name.as_str()).any(is_word)).then(|| {
            format!(
                "`{}` has this machine's host name in it, so on another node the program may not find its \
                 data: set `hostname = \"{name}\"`, or an earlier name under which it has data",
                text.escape_debug()
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_name_in_a_path_with_data_is_reported() {
        let warns = |path: &str| HostNameCheck("db".into()).warning(Path::new(path)).is_some();
        for path in ["queues/broker@db/1.idx", "db", "db-bin.000001", "main.db/node_db.wal"] {
            assert!(warns(path), "{path}");
        }
        for path in ["main.db", "db2/x", "mongodb", "db.pid", "cur/17.M3P9.db,S=80"] {
            assert!(!warns(path), "{path}");
        }
        assert!(HostNameCheck::of(&[(VARIABLE.to_owned(), "db".to_owned())].into()).is_none());
    }
}
