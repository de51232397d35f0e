//! Runs a program as another user. The watchdog looks the user up and gives it the databases, and
//! its child then switches to that user.

use std::env;
use std::ffi::CString;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{
    DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, fchown,
};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::fcntl::OFlag;
use nix::unistd::{AccessFlags, Gid, Uid, access, geteuid, setgid, setuid};
use serde::{Deserialize, Serialize};
use tokio::net::UnixDatagram;

use super::{Spec, boot_ns};
use crate::backend::{ACCOUNT, find_user};

/// A user of this machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Account {
    name: String,
    uid: u32,
    gid: u32,
    home: PathBuf,
    /// The databases that the user must be able to write.
    databases: Vec<PathBuf>,
}

impl Account {
    /// Looks up the user in `spec`, and makes it the owner of the program's files. Returns `None` if
    /// the program runs as the node's user.
    pub(super) fn prepare(spec: &Spec) -> Result<Option<Account>, String> {
        spec.confined_user.iter().try_for_each(|user| check_unprivileged(user))?;
        let Some(name) = &spec.user else { return Ok(None) };
        let user = find_user(name)?;
        if user.uid == geteuid() {
            return Ok(None);
        }
        if !geteuid().is_root() {
            return Err(format!("only a node that runs as root can start it as the user `{name}`"));
        }
        let (uid, gid, databases) = (user.uid.as_raw(), user.gid.as_raw(), spec.databases.clone());
        let account = Account { name: user.name, uid, gid, home: user.dir, databases };
        give(spec, (uid, gid))?;
        Ok(Some(account))
    }

    /// Makes the watchdog's child switch to this user.
    pub(super) fn pass_to(&self, command: &mut Command) -> io::Result<()> {
        /// The node's credentials for its collector and its backups.
        const SECRETS: [&str; 6] = [
            "QUORATE_BACKUP_PASSPHRASE",
            "OTEL_EXPORTER_OTLP_HEADERS",
            "OTEL_EXPORTER_OTLP_TRACES_HEADERS",
            "AWS_ACCESS_KEY_ID",
            "AWS_SECRET_ACCESS_KEY",
            "AWS_SESSION_TOKEN",
        ];
        for name in SECRETS {
            command.env_remove(name);
        }
        command.env(ACCOUNT, serde_json::to_string(self)?);
        command.env("HOME", &self.home).env("USER", &self.name).env("LOGNAME", &self.name);
        Ok(())
    }
}

fn check_unprivileged(user: &str) -> Result<(), String> {
    let name = user.split_once(':').map_or(user, |(name, _)| name);
    let uid = name.parse().map(Uid::from_raw).or_else(|_| find_user(name).map(|it| it.uid))?;
    if uid.is_root() || uid == geteuid() {
        return Err(format!(
            "it cannot be confined, because the user `{name}` controls the node: set another `user`"
        ));
    }
    Ok(())
}

/// Changes the owner of the program's databases and replicated directories, but not of the
/// directories' contents. The user may have put links there.
pub(super) fn give(spec: &Spec, (uid, gid): (u32, u32)) -> Result<(), String> {
    let failed =
        |path: &Path, error| format!("cannot give {} to the user {uid}: {error}", path.display());
    for (_, path) in spec.files.iter().flat_map(|files| &files.directories) {
        let directory = quorate_files::create_directory(path)?;
        if directory.metadata().is_ok_and(|it| it.uid() == 0) {
            let open = format!("/proc/self/fd/{}", directory.as_raw_fd());
            chown(open, Some(uid), Some(gid)).map_err(|error| failed(path, error))?;
        }
    }
    let give_one = |path: &Path| {
        let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
        let file = match File::options().read(true).custom_flags(flags.bits()).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        match file.metadata()? {
            it if it.uid() == uid => Ok(()),
            it if !it.is_dir() && it.nlink() > 1 => {
                Err(io::Error::other("it has other hard links"))
            }
            _ => fchown(&file, Some(uid), Some(gid)),
        }
    };
    spec.owned.iter().try_for_each(|path| give_one(path).map_err(|error| failed(path, error)))
}

/// Switches this process to the user that the watchdog has passed, if any. That clears the
/// parent-death signal.
pub(super) fn switch() -> Result<(), String> {
    let Ok(account) = env::var(ACCOUNT) else { return Ok(()) };
    switch_to(serde_json::from_str(&account).map_err(|error| error.to_string())?)
}

/// Switches this process to `user`, if there is one, in order to execute `command`.
pub(super) fn assume(user: Option<String>, command: &mut Command) -> Result<(), String> {
    let Some(account) = Account::prepare(&Spec { user, ..Spec::default() })? else { return Ok(()) };
    account.pass_to(command).map_err(|error| error.to_string())?;
    command.env_remove(ACCOUNT);
    switch_to(account)
}

fn switch_to(Account { name, uid, gid, databases, .. }: Account) -> Result<(), String> {
    let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
    let switched = set_groups(&name, gid).and_then(|()| setgid(gid)).and_then(|()| setuid(uid));
    switched.map_err(|error| format!("cannot switch to the user `{name}`: {error}"))?;
    // SQLite creates the WAL next to the database, and would only report "unable to open".
    for directory in databases.iter().filter_map(|database| database.parent()) {
        let is_closed = |path: &&Path| access(*path, AccessFlags::X_OK).is_err();
        if let Some(closed) = directory.ancestors().filter(is_closed).last() {
            let closed = closed.display();
            return Err(format!(
                "the user `{name}` cannot enter {closed} to reach its database: run `chmod o+x {closed}`, or change `path`"
            ));
        }
        if access(directory, AccessFlags::W_OK).is_err() {
            let directory = directory.display();
            return Err(format!(
                "the user `{name}` cannot write to the directory of its database: run `chown {name} {directory}`"
            ));
        }
    }
    Ok(())
}

#[cfg(target_os = "linux")]
fn set_groups(name: &str, gid: Gid) -> nix::Result<()> {
    nix::unistd::initgroups(&CString::new(name).map_err(|_| nix::Error::EINVAL)?, gid)
}

#[cfg(not(target_os = "linux"))]
fn set_groups(name: &str, _: Gid) -> nix::Result<()> {
    CString::new(name).map_err(|_| nix::Error::EINVAL).and(Err(nix::Error::ENOSYS))
}

/// The path of a socket that only one user may write to, outside the node's private directory. It
/// is removed when this is dropped.
#[derive(Debug)]
pub(super) struct UserSocket(pub(super) PathBuf);

impl UserSocket {
    pub(super) fn bind(account: &Account) -> io::Result<(UserSocket, UnixDatagram)> {
        let directory = format!("/tmp/quorate-notify-{}-{}", std::process::id(), boot_ns());
        DirBuilder::new().mode(0o700).create(&directory)?;
        let path = UserSocket(Path::new(&directory).join("notify"));
        let socket = UnixDatagram::bind(&path.0)?;
        fs::set_permissions(&path.0, Permissions::from_mode(0o600))?;
        chown(&path.0, Some(account.uid), None)?;
        fs::set_permissions(&directory, Permissions::from_mode(0o711))?;
        Ok((path, socket))
    }
}

impl Drop for UserSocket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
        let _ = self.0.parent().map(fs::remove_dir);
    }
}
