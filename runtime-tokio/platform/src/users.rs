//! The users of this machine, and the rights that this process gives up or hands out.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use nix::unistd::{Gid, Uid, User, geteuid, setgid, setuid};

use crate::{fs, tool};

/// A user account.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Account {
    /// The login name.
    pub name: String,
    /// The user's id.
    pub uid: u32,
    /// The id of its primary group.
    pub gid: u32,
    /// Its home directory.
    pub home: std::path::PathBuf,
}

/// Looks up a user by name or id.
///
/// # Errors
///
/// Fails if the user database cannot be read.
pub fn find(name: &str) -> io::Result<Option<Account>> {
    let found = match (User::from_name(name)?, name.parse()) {
        (None, Ok(id)) => User::from_uid(Uid::from_raw(id))?,
        (found, _) => found,
    };
    let Some(User { name, uid, gid, dir, .. }) = found else { return Ok(ask_getent(name)) };
    Ok(Some(Account { name, uid: uid.as_raw(), gid: gid.as_raw(), home: dir }))
}

/// A statically linked binary reads only `/etc/passwd` itself.
fn ask_getent(name: &str) -> Option<Account> {
    let line = tool::output(&["/usr/bin/getent"], &["passwd", "--", name])?;
    let [name, _, uid, gid, _, home, _] = line.split(':').collect::<Vec<_>>()[..] else {
        return None;
    };
    Some(Account {
        name: name.into(),
        uid: uid.parse().ok()?,
        gid: gid.parse().ok()?,
        home: home.into(),
    })
}

/// Makes this process run as another user for good, with the groups that `name` belongs to.
///
/// # Errors
///
/// Fails unless this process runs as root on Linux.
pub fn switch_to(name: &str, uid: u32, gid: u32) -> io::Result<()> {
    set_groups(name, Gid::from_raw(gid))?;
    setgid(Gid::from_raw(gid))?;
    Ok(setuid(Uid::from_raw(uid))?)
}

#[cfg(target_os = "linux")]
fn set_groups(name: &str, gid: Gid) -> io::Result<()> {
    Ok(nix::unistd::initgroups(&std::ffi::CString::new(name)?, gid)?)
}

#[cfg(not(target_os = "linux"))]
fn set_groups(_: &str, _: Gid) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// If this process runs as root and the data directory `data` belongs to another user, switches to
/// that user and returns its name. Files that root created there would stop that user's node.
///
/// A directory that already has files of root is used by a node that runs as root, and is left to it.
/// See [`is_shared_with_root`].
///
/// # Errors
///
/// Fails if the directory cannot be inspected, or the switch fails.
pub fn act_as_owner(data: &Path) -> io::Result<Option<String>> {
    if !geteuid().is_root() || !cfg!(target_os = "linux") {
        return Ok(None);
    }
    let directory = match fs::metadata(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        directory => directory?,
    };
    if directory.uid() == 0 || is_shared_with_root(data) {
        return Ok(None);
    }
    let id = directory.uid().to_string();
    let (name, gid) = find(&id)?.map_or((id, directory.gid()), |it| (it.name, it.gid));
    switch_to(&name, directory.uid(), gid)?;
    if let Err(error) = fs::metadata(data) {
        let message = format!(
            "`{name}` cannot reach it ({error}). Run the command where the node runs, such as in its \
             container, or let that user enter the directories above"
        );
        return Err(io::Error::new(error.kind(), message));
    }
    Ok(Some(name))
}

/// Returns whether the data directory `data` belongs to another user than root, but has root's files.
#[must_use]
pub fn is_shared_with_root(data: &Path) -> bool {
    let is_roots = |name: &&str| data.join(name).symlink_metadata().is_ok_and(|it| it.uid() == 0);
    let written = ["identity.key", "log.redb", "instance", "journal", "apps"];
    fs::metadata(data).is_ok_and(|it| it.uid() != 0) && written.iter().any(is_roots)
}

/// Lets one user pass through a private directory, without listing it.
///
/// # Errors
///
/// Fails if the directory's permissions cannot be changed.
pub fn admit(directory: &File, uid: u32, gid: u32) -> io::Result<()> {
    if set_acl(directory, uid).is_ok() {
        return Ok(());
    }
    // Without access control lists, the user's group is the closest.
    fchown(directory, None, Some(gid))?;
    directory.set_permissions(Permissions::from_mode(0o710))
}

/// Sets the access control list `u::rwx,u:UID:--x,g::---,m::--x,o::---`.
#[cfg(target_os = "linux")]
fn set_acl(directory: &File, uid: u32) -> io::Result<()> {
    const VERSION: u32 = 2;
    const NO_ID: u32 = u32::MAX;
    let entries: [(u16, u16, u32); 5] =
        [(0x01, 7, NO_ID), (0x02, 1, uid), (0x04, 0, NO_ID), (0x10, 1, NO_ID), (0x20, 0, NO_ID)];
    let mut list = VERSION.to_le_bytes().to_vec();
    for (tag, rights, id) in entries {
        list.extend(tag.to_le_bytes());
        list.extend(rights.to_le_bytes());
        list.extend(id.to_le_bytes());
    }
    let flags = rustix::fs::XattrFlags::empty();
    Ok(rustix::fs::fsetxattr(directory, "system.posix_acl_access", &list, flags)?)
}

#[cfg(not(target_os = "linux"))]
fn set_acl(_: &File, _: u32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
