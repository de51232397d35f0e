//! The users of this machine, and the rights that this process gives up or hands out.

mod creation;

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use nix::unistd::{Gid, Group, Uid, User, getegid, geteuid, setgid, setuid};
#[cfg(target_os = "linux")]
use rustix::thread::{self, CapabilitySet, CapabilitySets};

use crate::{fs, tool};
pub use creation::{can_become, can_create, create};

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

/// Returns the user of this process, who need not be in the user database.
#[must_use]
pub fn current() -> Account {
    let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
    let unlisted = || Account { name: uid.to_string(), uid, gid, home: "/".into() };
    find(&uid.to_string()).ok().flatten().unwrap_or_else(unlisted)
}

/// Looks up a group by name or id, and returns both.
#[must_use]
pub fn find_group(name: &str) -> Option<(String, u32)> {
    let by_id = || Group::from_gid(Gid::from_raw(name.parse().ok()?)).ok()?;
    if let Some(group) = Group::from_name(name).ok().flatten().or_else(by_id) {
        return Some((group.name, group.gid.as_raw()));
    }
    let line = getent("group", name)?;
    let [name, _, gid, _] = line.split(':').collect::<Vec<_>>()[..] else { return None };
    Some((name.into(), gid.parse().ok()?))
}

/// Asks the name service, such as LDAP. A statically linked binary reads only the files in `/etc` itself.
fn getent(database: &str, key: &str) -> Option<String> {
    tool::output(&["/usr/bin/getent"], &[database, "--", key])
}

fn ask_getent(name: &str) -> Option<Account> {
    let line = getent("passwd", name)?;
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

/// Returns all groups of the user `name`, whose primary group is `gid`.
///
/// # Errors
///
/// Fails if the group database cannot be read, and on systems other than Linux.
pub fn groups_of(name: &str, gid: u32) -> io::Result<Vec<u32>> {
    let mut groups = known_groups(name, Gid::from_raw(gid))?;
    if cfg!(target_feature = "crt-static") {
        let line = getent("initgroups", name).unwrap_or_default();
        let ids = line.strip_prefix(name).unwrap_or_default().split_whitespace();
        groups.extend(ids.filter_map(|id| id.parse::<u32>().ok()));
    }
    groups.sort_unstable();
    groups.dedup();
    Ok(groups)
}

/// Makes this process run as another user for good.
///
/// # Errors
///
/// Fails unless this process runs as root on Linux.
pub fn switch_to(uid: u32, gid: u32, groups: &[u32]) -> io::Result<()> {
    set_groups(&groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
    setgid(Gid::from_raw(gid))?;
    Ok(setuid(Uid::from_raw(uid))?)
}

/// Like [`switch_to`], but this process and the programs that it executes can still bind ports below 1024.
///
/// # Errors
///
/// Fails unless this process runs as root on Linux.
#[cfg(target_os = "linux")]
pub fn switch_keeping_ports(uid: u32, gid: u32, groups: &[u32]) -> io::Result<()> {
    let ports = CapabilitySet::NET_BIND_SERVICE;
    if !thread::capabilities(None)?.permitted.contains(ports) {
        return switch_to(uid, gid, groups);
    }

    thread::set_keep_capabilities(true)?;
    switch_to(uid, gid, groups)?;
    let kept = CapabilitySets { effective: ports, permitted: ports, inheritable: ports };
    thread::set_capabilities(None, kept)?;
    // Some sandboxes have no ambient set, and most programs need no such port.
    let _ = thread::configure_capability_in_ambient_set(ports, true);
    Ok(())
}

#[cfg(not(target_os = "linux"))]
pub use self::switch_to as switch_keeping_ports;

/// Returns whether this process may create mounts.
#[cfg(target_os = "linux")]
#[must_use]
pub fn can_mount() -> bool {
    thread::capabilities(None).is_ok_and(|it| it.effective.contains(CapabilitySet::SYS_ADMIN))
}

/// Returns whether this process may create mounts.
#[cfg(not(target_os = "linux"))]
#[must_use]
pub fn can_mount() -> bool {
    false
}

#[cfg(target_os = "linux")]
fn known_groups(name: &str, gid: Gid) -> io::Result<Vec<u32>> {
    let groups = nix::unistd::getgrouplist(&std::ffi::CString::new(name)?, gid)?;
    Ok(groups.into_iter().map(Gid::as_raw).collect())
}

#[cfg(target_os = "linux")]
fn set_groups(groups: &[Gid]) -> io::Result<()> {
    Ok(nix::unistd::setgroups(groups)?)
}

#[cfg(not(target_os = "linux"))]
fn known_groups(_: &str, _: Gid) -> io::Result<Vec<u32>> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
fn set_groups(_: &[Gid]) -> io::Result<()> {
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
    switch_to(directory.uid(), gid, &groups_of(&name, gid)?)?;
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
