//! Lets an application's own user reach the paths that its definition names, although they are below
//! a private directory such as `/root` or the data directory.
//!
//! No permission changes. In a mount namespace of the command's own, each private directory on the way
//! is covered by one that everyone can pass, and that has only the entries that lead to those paths.
//! The entries keep their own permissions.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use quorate_core::apps::program::own_user::IDS;

use crate::environment;

/// Maximum number of symbolic links in one path, as in the kernel.
const MAX_LINKS: usize = 40;
/// The first names nothing that the program needs, and the second may quote the program.
const IGNORED_VARIABLES: [&str; 2] = ["QUORATE_DATA", "QUORATE_REASON"];

/// The entries that are needed of each private directory. A directory sorts before those inside it.
type Passages = BTreeMap<PathBuf, BTreeSet<OsString>>;

/// Opens the way to the paths of `command`, which starts in `directory`. This process must still be root.
pub(super) fn open(command: &Command, directory: &Path) -> io::Result<()> {
    let data = environment::passed("QUORATE_DATA");
    let apps = data.and_then(|it| fs::canonicalize(Path::new(&it).join("apps")).ok());

    let mut passages = Passages::new();
    for path in named_paths(command, directory) {
        // The program itself reports a path that does not exist.
        let _ = trace(&path, apps.as_deref(), &mut passages);
    }
    if passages.is_empty() { Ok(()) } else { cover(&passages) }
}

/// Returns everything in the command's words and variables that may be a path.
fn named_paths(command: &Command, directory: &Path) -> BTreeSet<PathBuf> {
    let program = command.get_program();
    let words = [program].into_iter().chain(command.get_args());
    let mut paths: BTreeSet<PathBuf> = words.flat_map(parts).map(|it| directory.join(it)).collect();
    paths.insert(directory.to_owned());

    for (name, value) in command.get_envs() {
        let Some(value) = value.filter(|_| IGNORED_VARIABLES.iter().all(|it| name != *it)) else {
            continue;
        };
        paths.extend(parts(value).filter(|it| it.is_absolute()).map(Path::to_owned));
        // What is found there may be a link to another place.
        if name == "PATH" {
            paths.extend(env::split_paths(value).map(|it| directory.join(it).join(program)));
        }
    }
    paths
}

/// Returns a word, and its parts if it is a list, an option with a value, or a line for a shell.
fn parts(word: &OsStr) -> impl Iterator<Item = &Path> {
    let parts = word.as_bytes().split(|byte| b" \n:;='\"".contains(byte));
    parts.map(OsStr::from_bytes).chain([word]).map(Path::new)
}

/// Follows an absolute path as the kernel would, and notes each private directory that it passes.
fn trace(path: &Path, apps: Option<&Path>, passages: &mut Passages) -> io::Result<()> {
    let reversed = |path: &Path| path.iter().rev().map(OsStr::to_owned).collect::<Vec<_>>();
    let (mut at, mut left, mut links) = (PathBuf::new(), reversed(path), 0);
    while let Some(name) = left.pop() {
        // The applications' directories admit their own users, and nobody else. `/dev/stdout` leads
        // through a private directory in `/proc`, which will be the user's.
        if Some(at.as_path()) == apps || at.starts_with("/proc") {
            break;
        }
        if name == ".." {
            at.pop();
            continue;
        }

        let next = at.join(&name);
        let entry = next.symlink_metadata()?;
        if name != "/" && name != "." && at.metadata()?.mode() & 0o001 == 0 {
            passages.entry(at.clone()).or_default().insert(name);
        }

        // A program must not extend its view with links of its own.
        if IDS.contains(&entry.uid()) || links == MAX_LINKS {
            break;
        }
        if entry.is_symlink() {
            links += 1;
            left.extend(reversed(&next.read_link()?));
        } else {
            at = next;
        }
    }
    Ok(())
}

#[cfg(target_os = "linux")]
fn cover(passages: &Passages) -> io::Result<()> {
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::{OpenOptionsExt, symlink};

    use nix::errno::Errno;
    use nix::fcntl::OFlag;
    use nix::mount::{MsFlags, mount};
    use nix::sched::{CloneFlags, unshare};

    const NONE: Option<&str> = None;

    match unshare(CloneFlags::CLONE_NEWNS) {
        // The program may not need these paths. If it does, a later check names the directory.
        Err(Errno::EPERM) => return Ok(()),
        created => created?,
    }
    // The machine's later mounts still arrive, and these do not leave.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;

    let mut options = fs::File::options();
    options.read(true).custom_flags((OFlag::O_PATH | OFlag::O_NOFOLLOW).bits());
    for (directory, names) in passages {
        let hold = |name: &OsString| {
            let path = directory.join(name);
            options.open(&path).map(|entry| (entry, path.read_link().ok(), path))
        };
        let entries = names.iter().map(hold).collect::<io::Result<Vec<_>>>()?;

        mount(Some("tmpfs"), directory, Some("tmpfs"), MsFlags::empty(), Some("mode=711"))?;
        for (entry, link, path) in entries {
            if let Some(target) = link {
                symlink(target, &path)?;
                continue;
            }
            if entry.metadata()?.is_dir() {
                fs::create_dir(&path)?;
            } else {
                fs::write(&path, "")?;
            }
            let source = format!("/proc/self/fd/{}", entry.as_raw_fd());
            mount(Some(source.as_str()), &path, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)?;
        }
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn cover(_: &Passages) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn only_the_way_to_a_named_path_is_opened() {
        let home = tempfile::tempdir().unwrap();
        let root = home.path().canonicalize().unwrap();
        for directory in ["private/tool/bin", "private/keys", "data/apps/other/files"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        for directory in ["private", "data", "data/apps/other"] {
            fs::set_permissions(root.join(directory), fs::Permissions::from_mode(0o700)).unwrap();
        }
        symlink("private/tool", root.join("link")).unwrap();

        let mut command = Command::new("sh");
        command.args(["--tools=link/bin", "data/apps/other/files"]);
        command.env("QUORATE_REASON", root.join("private/keys"));
        let mut passages = Passages::new();
        for path in named_paths(&command, &root) {
            let _ = trace(&path, Some(&root.join("data/apps")), &mut passages);
        }

        let needed = |directory: &str| passages.get(&root.join(directory)).cloned();
        assert_eq!(needed("private"), Some(BTreeSet::from(["tool".into()])));
        assert_eq!(needed("data"), Some(BTreeSet::from(["apps".into()])));
        assert_eq!(needed("data/apps/other"), None);
    }
}
