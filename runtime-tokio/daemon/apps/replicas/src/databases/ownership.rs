//! Owner and mode of a database and of the directories that the node creates for it.
//!
//! A program may run as a different user than the node. The primary reports its owner and mode, and
//! each replica stores and applies them, so that the program can open the file after a failover.

use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use quorate_core::apps::program::own_user;
use quorate_core::apps::record::FileOwner;
use quorate_platform::fs::{self, File, Metadata, Permissions};
use quorate_platform::users;
use tracing::warn;

use super::mark::{self, CREATED, OWNERSHIP};

/// Maximum number of a database's parent directories whose ownership is reported.
const MAX_DIRECTORIES: usize = 4;

const USERS: &str = "/etc/passwd";
const GROUPS: &str = "/etc/group";

/// Returns the names and IDs in `/etc/passwd` or `/etc/group`.
fn accounts(table: &str) -> Vec<(String, u32)> {
    let entry = |line: &str| {
        let mut fields = line.split(':');
        Some((fields.next()?.to_owned(), fields.nth(1)?.parse().ok()?))
    };
    fs::read_to_string(table).unwrap_or_default().lines().filter_map(entry).collect()
}

/// Returns the name of a user or group ID, or else the number. Names are preferred because other
/// machines may number their accounts differently.
fn name_of(table: &str, id: u32) -> String {
    let account = accounts(table).into_iter().find(|(_, account)| *account == id);
    account.map_or_else(|| id.to_string(), |(name, _)| name)
}

fn id_of(table: &str, name: Option<&str>) -> io::Result<Option<u32>> {
    let Some(name) = name else { return Ok(None) };
    // This machine may not have created that account yet, or may use the node's own in its place.
    if let Some(id) = own_user::id_of(name) {
        return Ok(users::can_become(id).then_some(id));
    }
    let account = accounts(table).into_iter().find(|(account, _)| account == name);
    let id = account.map(|(_, id)| id).or_else(|| name.parse().ok());
    id.map(Some).ok_or_else(|| io::Error::other(format!("{table} has no `{name}`")))
}

/// Returns the permission bits to propagate. Set-user-ID is never included, and set-group-ID only
/// for directories. The owner always keeps its access, so that one damaged mode cannot lock every replica.
fn mode(file: &Metadata, mode: u32) -> u32 {
    if file.is_dir() { mode & 0o3777 | 0o700 } else { mode & 0o777 | 0o600 }
}

/// Returns the ownership of a database and its parent directories, or nothing if the database does
/// not exist. `folder` must belong to the node's user.
pub(super) fn describe(folder: &Path, path: &Path) -> Vec<FileOwner> {
    let Ok(own) = fs::metadata(folder) else { return Vec::new() };
    let owner = |path: &Path| {
        let file = fs::metadata(path).ok()?;
        Some(FileOwner {
            user: (file.uid() != own.uid()).then(|| name_of(USERS, file.uid())),
            group: (file.gid() != own.gid()).then(|| name_of(GROUPS, file.gid())),
            mode: mode(&file, file.mode()),
        })
    };
    path.ancestors().take(1 + MAX_DIRECTORIES).map_while(owner).collect()
}

/// Opens `path` without following a symbolic link, because the program's user may be able to write
/// to the directory.
fn open(path: &Path) -> io::Result<File> {
    fs::open_no_follow(File::options().read(true), path)
}

/// Sets the owner and mode of a file or directory.
///
/// # Errors
///
/// Fails if this machine has no such user or group, or if the node may not change the owner. The
/// mode is still set in these cases.
pub fn apply_ownership(path: &Path, owner: &FileOwner) -> io::Result<()> {
    let file = open(path)?;
    file.set_permissions(Permissions::from_mode(mode(&file.metadata()?, owner.mode)))?;
    fchown(&file, id_of(USERS, owner.user.as_deref())?, id_of(GROUPS, owner.group.as_deref())?)
}

/// Copies the mode of `from` to `to`, and also the owner if the node's user is permitted to.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let from = fs::metadata(from)?;
    let to = open(to)?;
    to.set_permissions(Permissions::from_mode(mode(&from, from.mode())))?;
    let _ = fchown(&to, Some(from.uid()), Some(from.gid()))
        .or_else(|_| fchown(&to, None, Some(from.gid())));
    Ok(())
}

/// Returns the ownership that the primary last reported.
pub(super) fn remembered(folder: &Path) -> Vec<FileOwner> {
    mark::read_json(folder, OWNERSHIP).ok().flatten().unwrap_or_default()
}

pub(super) fn remember(folder: &Path, ownership: &[FileOwner]) -> io::Result<()> {
    mark::write_json(folder, OWNERSHIP, &ownership)
}

/// Applies the ownership that the primary last reported to the database, and to the parent
/// directories that this node created.
pub(super) fn apply_remembered(folder: &Path, database: &Path) {
    let created = created(folder);
    for (path, owner) in database.ancestors().zip(remembered(folder)) {
        let is_ours = path == database || created.iter().any(|created| created == path);
        if is_ours
            && path.exists()
            && let Err(error) = apply_ownership(path, &owner)
        {
            warn!(file = %path.display(), %error, "cannot give the replica the same owner as the primary");
        }
    }
}

/// Returns the directories that this node has created for its database.
pub(super) fn created(folder: &Path) -> Vec<PathBuf> {
    mark::read_json(folder, CREATED).ok().flatten().unwrap_or_default()
}

/// Creates the missing parent directories of a database, and records them.
pub(super) fn create_directories(folder: &Path, database: &Path) -> io::Result<()> {
    let missing = database.ancestors().skip(1).take_while(|above| !above.exists());
    let mut all: Vec<PathBuf> = missing.map(Path::to_owned).collect();
    let Some(innermost) = all.first().cloned() else { return Ok(()) };
    let before = created(folder).into_iter().filter(|it| database.starts_with(it) && it.exists());
    all.extend(before);
    mark::write_json(folder, CREATED, &all)?;
    quorate_programs::private::create_passable(&innermost).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot create {}: {error}", innermost.display()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_database_and_directories_of_our_own_are_changed() {
        let home = tempfile::tempdir().unwrap();
        let (folder, path) = (home.path(), home.path().join("theirs/ours/main.db"));
        fs::create_dir_all(folder.join("theirs")).unwrap();
        let before = describe(folder, &folder.join("theirs"))[0].mode;
        create_directories(folder, &path).unwrap();
        fs::write(&path, "").unwrap();
        let owner = |mode| FileOwner { user: None, group: None, mode };
        remember(folder, &[owner(0o4660), owner(0o2770), owner(0o711)]).unwrap();
        apply_remembered(folder, &path);
        assert_eq!(describe(folder, &path)[..3], [owner(0o660), owner(0o2770), owner(before)]);

        remember(folder, &[owner(0)]).unwrap();
        apply_remembered(folder, &path);
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);

        let link = folder.join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert!(apply_ownership(&link, &owner(0o666)).is_err());
    }
}
