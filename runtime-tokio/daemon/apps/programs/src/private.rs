//! Keeps each application's directory private. A program with its own user is admitted to its
//! directory only, so opening the data directory to one program discloses nothing of the others.

use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use quorate_core::apps::program::own_user;
use quorate_platform::fs::{self, Permissions};
use quorate_platform::users::Account;
use tracing::warn;

/// The directory of the secrets' files, in an application's directory.
pub const SECRETS: &str = "secrets";
/// The mode bits of users who are neither the owner nor admitted.
const OTHERS: u32 = 0o007;
/// The mode bits that let everyone pass through a directory.
const PASSAGE: u32 = 0o011;

/// Creates an application's directory, unless it exists.
pub fn create(directory: &Path) -> io::Result<()> {
    directory.parent().map_or(Ok(()), create_passable)?;
    fs::create_private_dir_all(directory)
}

/// Creates a directory and its missing parents, which a program's user can pass through whatever the
/// node's umask.
pub fn create_passable(directory: &Path) -> io::Result<()> {
    let is_missing = |it: &&Path| !it.as_os_str().is_empty() && !it.exists();
    let missing: Vec<&Path> = directory.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(directory)?;
    missing.into_iter().try_for_each(|created| {
        let created = fs::open_no_follow(fs::File::options().read(true), created)?;
        let mode = created.metadata()?.permissions().mode();
        created.set_permissions(Permissions::from_mode(mode | PASSAGE))
    })
}

/// A user cannot pass through these directories.
#[derive(Debug, thiserror::Error)]
#[error(
    "the user `{0}` cannot reach its artifact, secrets or volumes in the node's data directory: run `chmod o+x {1}`"
)]
pub struct Closed(String, String);

/// Checks that `user` can pass through the directories above `apps`.
pub fn check_passable(apps: &Path, user: &Account) -> Result<(), Closed> {
    // Such a user gets a passage of its own when a command starts.
    if own_user::IDS.contains(&user.uid) {
        return Ok(());
    }
    // A group's permission may be an access control list that admits the user.
    let is_closed = |it: fs::Metadata| it.uid() != user.uid && it.mode() & PASSAGE == 0;
    let closed = apps.ancestors().skip(1).filter(|it| it.metadata().is_ok_and(is_closed));
    let closed: Vec<String> = closed.map(|it| it.display().to_string()).collect();
    if closed.is_empty() { Ok(()) } else { Err(Closed(user.name.clone(), closed.join(" "))) }
}

/// Closes the directories in `apps` that an earlier version or a restore has left open.
/// `apps` itself can be passed through, whatever the node's umask.
pub fn close_all(apps: &Path) {
    let mode = fs::metadata(apps).map_or(PASSAGE, |it| it.permissions().mode());
    if mode & PASSAGE != PASSAGE
        && let Err(error) = fs::set_permissions(apps, Permissions::from_mode(mode | PASSAGE))
    {
        warn!(directory = %apps.display(), %error, "cannot let programs enter the directory");
    }
    for entry in fs::read_dir(apps).into_iter().flatten().flatten() {
        let path = entry.path();
        let is_open = |it: fs::Metadata| it.is_dir() && it.permissions().mode() & OTHERS != 0;
        if fs::metadata(&path).is_ok_and(is_open)
            && let Err(error) = fs::set_permissions(&path, Permissions::from_mode(0o700))
        {
            warn!(directory = %path.display(), %error, "cannot make the directory private");
        }
    }
}
