//! Why a container or a unit cannot run.

use std::io;
use std::path::PathBuf;

use super::engine::EngineError;
use super::images::ImageError;
use super::wrapper::WrapperError;
use crate::{command, private};

/// Why a container cannot be started or checked.
#[derive(Debug, thiserror::Error)]
pub enum ContainerError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Wrapper(#[from] WrapperError),
    #[error(
        "there is no device {0} on this machine: attach it, or use `place` to choose the nodes \
         that have it"
    )]
    NoDevice(String),
    #[error("there is no network `{0}` on this machine: run `docker network create {0}`")]
    NoNetwork(String),
    #[error("`limits` cannot be enforced by this container engine: `docker info` shows why")]
    Limits,
    #[error(
        "the container `{0}` has the same image and starts automatically (`--restart={1}`), so \
         the application could run twice: remove it with `docker rm -f {0}`, or, if it is \
         unrelated, give this application its own image with `docker tag`"
    )]
    OtherStarter(String, String),
    #[error("there is no image `{0}` on this machine: run `docker pull {0}`, or build it there")]
    NoImage(String),
    #[error("cannot create a container from `{0}`: {1}")]
    Create(String, EngineError),
    #[error("cannot start the container of `{0}`: {1}")]
    Start(String, EngineError),
    #[error("cannot attach to its container: {0}")]
    Attach(io::Error),
    #[error("the image has no command: set `args`")]
    NoCommand,
    #[error("`mounts` has the file {0}: mount its directory instead")]
    DatabaseMounted(PathBuf),
    #[error(transparent)]
    Libraries(io::Error),
    #[error("the image has no `HEALTHCHECK`: use `run` or `probe` instead")]
    NoHealthCheck,
    #[error(transparent)]
    Unhealthy(command::Failure),
}

/// Why a unit cannot be started or stopped.
#[derive(Debug, thiserror::Error)]
pub enum UnitError {
    #[error(transparent)]
    User(#[from] UserError),
    #[error(transparent)]
    Closed(#[from] private::Closed),
    #[error(transparent)]
    Wrapper(#[from] WrapperError),
    #[error("units require systemd, but `systemctl` cannot be run on this machine: {0}")]
    NoSystemd(io::Error),
    /// The arguments, and the first line of its stderr.
    #[error("`systemctl {0}`: {1}")]
    Systemctl(String, String),
    #[error("the node must run as root to manage systemd units: {0}: {1}")]
    NeedsRoot(PathBuf, io::Error),
    #[error("there is no unit `{0}` on this machine: check with `systemctl cat {0}`")]
    Missing(String),
    #[error(
        "`{0}` starts automatically at boot, so it could run twice: run `systemctl disable {0}` \
         to let Quorate start it"
    )]
    Enabled(String),
    #[error(
        "`{other}` also starts `{name}`, so it could run twice: run `systemctl disable --now \
         {other}` to let Quorate start it"
    )]
    Triggered { other: String, name: String },
    #[error(
        "`{other}` starts `{name}` too ({property}={other}), and it could run twice: remove that \
         dependency (for Quadlet, the [Install] section), then run `systemctl daemon-reload`"
    )]
    Dependency { other: String, name: String, property: &'static str },
    #[error("cannot admit the user `{0}` to its secrets: {1}")]
    Admit(String, io::Error),
    #[error("before systemd {0}, `secret_files` does not work with `DynamicUser=`: set `user`")]
    NoCredentials(u32),
    #[error("`{0}={1}` cannot get the commit gate or a `hostname`: remove its `@` or `|`")]
    Prefix(&'static str, String),
    #[error("a unit cannot run `{0}`: move Quorate to a plainer path")]
    BinaryPath(String),
    #[error(
        "a command of the unit's `{0}=` would bypass the commit gate or `hostname`: give each \
         command a line of its own, and do not set it in a drop-in whose name sorts after \
         `quorate.conf`"
    )]
    NotWrapped(String),
    #[error("cannot write {0}: {1}")]
    Write(PathBuf, io::Error),
    #[error("{0} See `journalctl --unit {1}`")]
    OneOff(Box<UnitError>, String),
}

/// Why a user of this machine was not found.
#[derive(Debug, thiserror::Error)]
pub enum UserError {
    #[error("cannot look up the user `{0}`: {1}")]
    Lookup(String, io::Error),
    #[error(
        "cannot create the application's user `{0}` on this machine ({1}): fix that, or set `user`"
    )]
    Create(String, io::Error),
    #[error(
        "there is no user `{0}` on this machine: create it with `useradd --system {account}`, \
         or change `user`",
        account = useradd_arguments(.0)
    )]
    Missing(String),
}

fn useradd_arguments(user: &str) -> String {
    user.parse::<u32>().map_or(user.to_owned(), |id| format!("--uid {id} NAME"))
}
