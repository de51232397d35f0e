//! Runs a program as another user. The watchdog looks the user up and gives it the databases, and
//! its child then switches to that user.

mod path_access;

use std::env;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown, fchown, lchown};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::errno::Errno;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{AccessFlags, access, geteuid};
use quorate_core::apps::program::own_user;
use quorate_platform::fs::{self, File};
use quorate_platform::users;
use serde::{Deserialize, Serialize};

use super::Spec;
use crate::backend::errors::UserError;
use crate::backend::{ACCOUNT, find_user};
use crate::{environment, host_name};

/// Why a program cannot run as its user.
#[derive(Debug, thiserror::Error)]
pub(super) enum AccountError {
    #[error(transparent)]
    User(#[from] UserError),
    #[error(transparent)]
    HostName(#[from] host_name::HostNameError),
    #[error(transparent)]
    Passed(#[from] serde_json::Error),
    #[error(
        "only a node that runs as root can start it as the user `{0}`, and root must own that \
         node's data directory"
    )]
    NeedsRoot(String),
    #[error("cannot look up the groups of `{0}`: {1}")]
    Groups(String, io::Error),
    #[error("cannot look up the user that the node runs as: {0}")]
    OwnUser(io::Error),
    #[error(
        "cannot open the way to its files for the user `{0}` ({1}): set `user = \"root\"` to do without"
    )]
    Passage(String, io::Error),
    #[error(
        "it runs as its own user `{0}`, who has no access to {1}: run `chmod o+rX {1}`, or set \
         `user = \"root\"`"
    )]
    Unreadable(String, PathBuf),
    #[error("cannot admit the user {0} to the application's directory: {1}")]
    Admit(u32, io::Error),
    /// The message of [`quorate_files::create_directory`].
    #[error("{0}")]
    Directory(String),
    #[error("cannot give {0} to the user {1}: {2}")]
    Give(PathBuf, u32, io::Error),
    #[error("cannot give its standard streams to the user `{0}`: {1}")]
    Streams(String, io::Error),
    #[error("cannot switch to the user `{0}`: {1}")]
    Switch(String, io::Error),
    #[error("cannot find its `dir`: {0}")]
    NoDir(io::Error),
    #[error(
        "the user `{0}` cannot write to the directory of its database: run `chown {0} {1}`, or set `user = \"root\"`"
    )]
    ReadOnly(String, PathBuf),
    #[error(
        "the user `{0}` cannot enter {1} to reach {2}: run `chmod o+x {1}`, change the path, or set \
         `user = \"root\"`"
    )]
    Closed(String, PathBuf, &'static str),
}

/// A user of this machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Account {
    name: String,
    pub(super) uid: u32,
    gid: u32,
    groups: Vec<u32>,
    home: PathBuf,
    /// The databases that the user must be able to write.
    databases: Vec<PathBuf>,
    /// The replicated directories that the user must be able to reach.
    directories: Vec<PathBuf>,
    /// Whether the user must be able to reach the working directory, which root has entered for it.
    #[serde(default)]
    is_confined: bool,
}

impl Account {
    /// Looks up the user in `spec`, and makes it the owner of the program's files. Returns `None` if
    /// the program runs as the node's user.
    pub(super) fn prepare(spec: &Spec) -> Result<Option<Account>, AccountError> {
        let Some(account) = Account::find(spec.user.as_deref())? else {
            return admit_owner(spec).map(|()| None);
        };
        give(spec, (account.uid, account.gid))?;
        let directories = spec.files.iter().flat_map(|files| &files.directories);
        let directories = directories.map(|(_, path)| path).chain(&spec.volumes).cloned().collect();
        let is_confined = spec.is_confined;
        Ok(Some(Account { databases: spec.databases.clone(), directories, is_confined, ..account }))
    }

    fn find(name: Option<&str>) -> Result<Option<Account>, AccountError> {
        let Some(name) = name else { return Ok(None) };
        let users::Account { name, uid, gid, home, .. } = find_user(name)?;
        if uid == geteuid().as_raw() {
            return Ok(None);
        }
        if !geteuid().is_root() {
            return Err(AccountError::NeedsRoot(name));
        }
        let groups = users::groups_of(&name, gid)
            .map_err(|error| AccountError::Groups(name.clone(), error))?;
        Ok(Some(Account {
            name,
            uid,
            gid,
            groups,
            home,
            databases: Vec::new(),
            directories: Vec::new(),
            is_confined: false,
        }))
    }

    /// Makes the watchdog's child switch to this user.
    pub(super) fn pass_to(&self, command: &mut Command) -> io::Result<()> {
        command.env(ACCOUNT, serde_json::to_string(self)?);
        Ok(())
    }

    /// Returns the account that the watchdog has passed to this process, if any.
    pub(super) fn passed() -> Result<Option<Account>, AccountError> {
        let Ok(account) = env::var(ACCOUNT) else { return Ok(None) };
        Ok(serde_json::from_str(&account)?)
    }
}

/// Lets the owner of the program's files reach them. A program that starts as root may give them to
/// another user, and then switch to that user itself.
fn admit_owner(spec: &Spec) -> Result<(), AccountError> {
    if !geteuid().is_root() {
        return Ok(());
    }
    let directories = spec.files.iter().flat_map(|files| &files.directories).map(|(_, path)| path);
    let paths = spec.databases.iter().chain(directories).chain(&spec.volumes).map(PathBuf::as_path);
    let mut found = [Path::new("files")].into_iter().chain(paths).flat_map(Path::symlink_metadata);
    let Some(file) = found.find(|file| file.uid() != 0) else { return Ok(()) };
    let admitted = fs::open(".").and_then(|own| users::admit(&own, file.uid(), file.gid()));
    admitted.map_err(|error| AccountError::Admit(file.uid(), error))
}

/// Changes the owner of the program's databases and replicated directories. The user may have put links
/// there, so the directories' contents change only when an application's own user takes them over from root.
pub(super) fn give(spec: &Spec, (uid, gid): (u32, u32)) -> Result<(), AccountError> {
    let failed = |path: &Path, error| AccountError::Give(path.to_owned(), uid, error);
    // The working directory is the application's own.
    let admitted = fs::open(".").and_then(|own| users::admit(&own, uid, gid));
    admitted.map_err(|error| failed(Path::new("the application's directory"), error))?;
    for (_, path) in spec.files.iter().flat_map(|files| &files.directories) {
        let directory = quorate_files::create_directory(path).map_err(AccountError::Directory)?;
        if let Some(found) = directory.metadata().ok().filter(|it| it.uid() == 0) {
            let open = format!("/proc/self/fd/{}", directory.as_raw_fd());
            if own_user::IDS.contains(&uid) {
                give_contents(open.as_ref(), &found, (uid, gid))
                    .and_then(|()| close_to_others(open.as_ref(), &found))
                    .map_err(|error| failed(path, error))?;
            }
            chown(open, Some(uid), new_group(&found, gid)).map_err(|error| failed(path, error))?;
        }
    }
    let give_one = |path: &Path| {
        let file = match fs::open_no_follow(File::options().read(true), path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        match file.metadata()? {
            it if it.uid() == uid => Ok(()),
            it if !it.is_dir() && it.nlink() > 1 => {
                Err(io::Error::other("it has other hard links"))
            }
            it => fchown(&file, Some(uid), new_group(&it, gid)),
        }
    };
    spec.owned.iter().try_for_each(|path| give_one(path).map_err(|error| failed(path, error)))
}

/// Other applications have users too, and the files that are there already may be readable by all.
fn close_to_others(directory: &Path, own: &fs::Metadata) -> io::Result<()> {
    fs::set_permissions(directory, fs::Permissions::from_mode(own.mode() & !0o007))
}

/// Gives away root's files in `directory`. Each directory changes after its contents, and only root can write
/// to it until then, so nobody can redirect the walk.
fn give_contents(directory: &Path, own: &fs::Metadata, (uid, gid): (u32, u32)) -> io::Result<()> {
    let others_write = if own.gid() == 0 { 0o002 } else { 0o022 };
    if own.mode() & others_write != 0 {
        return Ok(());
    }
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let found = path.symlink_metadata()?;
        // A file with other hard links also lies elsewhere.
        if found.uid() != 0 || found.dev() != own.dev() || (!found.is_dir() && found.nlink() > 1) {
            continue;
        }
        if found.is_dir() {
            give_contents(&path, &found, (uid, gid))?;
        }
        lchown(&path, Some(uid), (found.gid() == 0).then_some(gid))?;
    }
    Ok(())
}

/// A file whose group is not its owner's was shared on purpose, and keeps that group.
fn new_group(file: &fs::Metadata, gid: u32) -> Option<u32> {
    let owners = find_user(&file.uid().to_string()).map_or(file.uid(), |owner| owner.gid);
    (file.gid() == owners).then_some(gid)
}

/// Switches this process to `user`, if there is one, in order to execute `command`.
pub(super) fn assume(user: Option<&str>, command: &mut Command) -> Result<(), AccountError> {
    switch(Account::find(user)?, command)
}

/// Switches this process to `account`, if there is one, and gives `command` its environment and
/// its host name. Switching clears the parent-death signal.
pub(super) fn switch(account: Option<Account>, command: &mut Command) -> Result<(), AccountError> {
    if let Some(name) = environment::passed(host_name::VARIABLE) {
        host_name::enter(&name)?;
    }
    environment::apply(command);
    let Some(Account { name, uid, gid, groups, home, databases, directories, is_confined }) =
        account
    else {
        return environment::describe_own_user(command).map_err(AccountError::OwnUser);
    };
    // Programs open `/dev/stdout` and the like again, which only the pipe's owner may do.
    for stream in [io::stdin().as_fd(), io::stdout().as_fd(), io::stderr().as_fd()] {
        let given = stream.try_clone_to_owned().map(File::from).and_then(|file| {
            let is_pipe = file.metadata()?.file_type().is_fifo();
            if is_pipe { fchown(&file, Some(uid), None) } else { Ok(()) }
        });
        given.map_err(|error| AccountError::Streams(name.clone(), error))?;
    }
    if own_user::IDS.contains(&uid) {
        switch_to_own(&name, (uid, gid), &groups, command)?;
    } else {
        let switched = users::switch_to(uid, gid, &groups);
        switched.map_err(|error| AccountError::Switch(name.clone(), error))?;
    }
    let defaults =
        [("HOME", home.as_os_str()), ("USER", name.as_ref()), ("LOGNAME", name.as_ref())];
    for (variable, value) in defaults {
        if command.get_envs().all(|(defined, _)| defined != variable) {
            command.env(variable, value);
        }
    }
    if is_confined {
        let current = env::current_dir().map_err(AccountError::NoDir)?;
        check_passage(&name, &current, "its `dir`")?;
    }
    for parent in directories.iter().filter_map(|directory| directory.parent()) {
        check_passage(&name, parent, "its data")?;
    }
    // SQLite creates the WAL next to the database, and would only report "unable to open".
    for directory in databases.iter().filter_map(|database| database.parent()) {
        check_passage(&name, directory, "its database")?;
        if access(directory, AccessFlags::W_OK).is_err() {
            return Err(AccountError::ReadOnly(name, directory.to_owned()));
        }
    }
    Ok(())
}

/// Switches to an application's own user. Nobody has prepared the machine for that user, so it keeps two
/// things that root had: the way to the paths of `command`, and the ports below 1024.
fn switch_to_own(
    name: &str,
    (uid, gid): (u32, u32),
    groups: &[u32],
    command: &Command,
) -> Result<(), AccountError> {
    let current = env::current_dir().map_err(AccountError::NoDir)?;
    path_access::open(command, &current)
        .map_err(|error| AccountError::Passage(name.into(), error))?;
    let switched = users::switch_keeping_ports(uid, gid, groups);
    switched.map_err(|error| AccountError::Switch(name.into(), error))?;

    // What it creates, such as a database in a shared directory, is closed to other applications.
    umask(Mode::S_IWGRP | Mode::S_IRWXO);

    // A file can be renamed between a relative and an absolute path only if both are in the same mount.
    check_passage(name, &current, "its `dir`")?;
    env::set_current_dir(&current).map_err(AccountError::NoDir)?;

    // The program would only report "permission denied", which puzzles whoever started the node as root.
    let program = Some(command.get_program()).filter(|it| it.as_encoded_bytes().contains(&b'/'));
    let script = command.get_args().find(|it| !it.as_encoded_bytes().starts_with(b"-"));
    let is_denied = |path: &PathBuf| {
        let rights = [AccessFlags::R_OK, AccessFlags::X_OK];
        rights.into_iter().all(|right| access(path, right) == Err(Errno::EACCES))
    };
    let denied = program.into_iter().chain(script).map(|it| current.join(it)).find(is_denied);
    denied.map_or(Ok(()), |path| Err(AccountError::Unreadable(name.into(), path)))
}

/// Checks that this process, which runs as the user `name`, can enter `directory` to reach `what`.
fn check_passage(name: &str, directory: &Path, what: &'static str) -> Result<(), AccountError> {
    let is_closed = |path: &&Path| access(*path, AccessFlags::X_OK).is_err();
    let Some(closed) = directory.ancestors().filter(is_closed).last() else { return Ok(()) };
    Err(AccountError::Closed(name.to_owned(), closed.to_owned(), what))
}
