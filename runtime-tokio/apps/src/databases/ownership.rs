//! Owner and mode of a database and of the directories that the node creates for it.
//!
//! A program may run as another user than the node. The primary reports what it has, and each replica remembers and applies
//! that, so that the program can open the file after a failover.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use quorate_core::apps::record::FileOwner;
use tracing::warn;

use super::mark::{self, CREATED, OWNERSHIP};

/// How many directories above a database are described.
const MAX_DIRECTORIES: usize = 4;

const USERS: &str = "/etc/passwd";
const GROUPS: &str = "/etc/group";

/// The names and ids in `/etc/passwd` or `/etc/group`.
fn accounts(table: &str) -> Vec<(String, u32)> {
    let entry = |line: &str| {
        let mut fields = line.split(':');
        Some((fields.next()?.to_owned(), fields.nth(1)?.parse().ok()?))
    };
    fs::read_to_string(table).unwrap_or_default().lines().filter_map(entry).collect()
}

/// An id as other machines should read it: by name if it has one, since they may number their accounts differently.
fn name_of(table: &str, id: u32) -> String {
    let known = accounts(table).into_iter().find(|(_, known)| *known == id);
    known.map_or_else(|| id.to_string(), |(name, _)| name)
}

fn id_of(table: &str, name: Option<&str>) -> io::Result<Option<u32>> {
    let Some(name) = name else { return Ok(None) };
    let known = accounts(table).into_iter().find(|(known, _)| known == name);
    let id = known.map(|(_, id)| id).or_else(|| name.parse().ok());
    id.map(Some).ok_or_else(|| io::Error::other(format!("{table} has no `{name}`")))
}

/// The permission bits of a file. Set-user-id is never passed on, and set-group-id only for directories.
fn mode(file: &Metadata, mode: u32) -> u32 {
    mode & if file.is_dir() { 0o3777 } else { 0o777 }
}

/// Describes a database and the directories above it; nothing if it does not exist. `folder` belongs to the node's user.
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

/// The program's user may be able to write to the directory, so links are not followed.
fn open(path: &Path) -> io::Result<File> {
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    File::options().read(true).custom_flags(flags.bits()).open(path)
}

/// Gives a file or directory an owner and a mode.
///
/// # Errors
///
/// This machine has no such user or group, or the node may not give files away. The mode is set all the same.
pub fn apply_ownership(path: &Path, owner: &FileOwner) -> io::Result<()> {
    let file = open(path)?;
    file.set_permissions(Permissions::from_mode(mode(&file.metadata()?, owner.mode)))?;
    fchown(&file, id_of(USERS, owner.user.as_deref())?, id_of(GROUPS, owner.group.as_deref())?)
}

/// Gives `to` the mode of `from`, and its owner as far as the node's user may.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let (from, to) = (fs::metadata(from)?, open(to)?);
    to.set_permissions(Permissions::from_mode(mode(&from, from.mode())))?;
    let _ = fchown(&to, Some(from.uid()), Some(from.gid()))
        .or_else(|_| fchown(&to, None, Some(from.gid())));
    Ok(())
}

/// What was last seen on the primary.
pub(super) fn remembered(folder: &Path) -> Vec<FileOwner> {
    mark::read_json(folder, OWNERSHIP).ok().flatten().unwrap_or_default()
}

pub(super) fn remember(folder: &Path, ownership: &[FileOwner]) -> io::Result<()> {
    mark::write_json(folder, OWNERSHIP, &ownership)
}

/// Applies what was last seen on the primary to the database, and to those of its directories that this node has created.
pub(super) fn apply_remembered(folder: &Path, database: &Path) {
    let created = created(folder);
    for (path, owner) in database.ancestors().zip(remembered(folder)) {
        let is_ours = path == database || created.iter().any(|created| created == path);
        if is_ours
            && path.exists()
            && let Err(error) = apply_ownership(path, &owner)
        {
            warn!(file = %path.display(), %error, "a replica cannot have the owner that the primary has");
        }
    }
}

fn created(folder: &Path) -> Vec<PathBuf> {
    mark::read_json(folder, CREATED).ok().flatten().unwrap_or_default()
}

/// Creates the missing directories above a database, and remembers them.
pub(super) fn create_directories(folder: &Path, database: &Path) -> io::Result<()> {
    let missing = database.ancestors().skip(1).take_while(|above| !above.exists());
    let mut all: Vec<PathBuf> = missing.map(Path::to_owned).collect();
    let Some(innermost) = all.first().cloned() else { return Ok(()) };
    let before = created(folder).into_iter().filter(|it| database.starts_with(it) && it.exists());
    all.extend(before);
    mark::write_json(folder, CREATED, &all)?;
    fs::create_dir_all(&innermost).map_err(|error| {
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
        fs::create_dir(folder.join("theirs")).unwrap();
        let before = describe(folder, &folder.join("theirs"))[0].mode;
        create_directories(folder, &path).unwrap();
        fs::write(&path, "").unwrap();
        let owner = |mode| FileOwner { user: None, group: None, mode };
        remember(folder, &[owner(0o4660), owner(0o2770), owner(0o711)]).unwrap();
        apply_remembered(folder, &path);
        assert_eq!(describe(folder, &path)[..3], [owner(0o660), owner(0o2770), owner(before)]);

        let link = folder.join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert!(apply_ownership(&link, &owner(0o666)).is_err());
    }
}
