//! Recognises the files of a data directory. `quorate-sim` compiles this file too, so it uses only `std`.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

/// Maximum number of symbolic links to follow.
const MAX_LINKS: usize = 40;
/// A directory that contains one of these files is a data directory.
const MARKERS: [&str; 2] = ["identity.key", "log.redb"];
/// The files and folders that Quorate keeps in a data directory. Users may keep others there.
/// This list and the next are generated from `../data-directory.toml`.
const NAMES: &[&str] = &[
    "access-logs",
    "address",
    "apps",
    "audit",
    "backup.json",
    "closed",
    "content",
    "control.sock",
    "damaged",
    "enrolling",
    "etcd-revision",
    "etcd-revision.new",
    "founded",
    "http.headers",
    "identity.key",
    "identity.new",
    "instance",
    "instance.new",
    "journal",
    "maintainer.nsec",
    "mirrored",
    "old-journal",
    "owner.token",
    "panic.capsule",
    "peer-keys",
    "quorate.toml",
    "reception",
    "reserve",
    "restored",
    "restoring.json",
    "rollout",
    "scrub.json",
    "services.json",
    "shell_history",
    "sources",
    "sources.new",
    "spare",
    "stores",
    "unnamed",
];
/// The prefixes of further such names.
const PREFIXES: &[&str] = &["backup-tmp-", "journal.", "log."];

/// Fails if `path`, which need not exist, leads to or into one of a data directory's own files.
///
/// # Errors
///
/// The error names the file and its data directory.
pub fn check(path: &Path) -> io::Result<()> {
    let mut links_left = MAX_LINKS;
    follow(&mut PathBuf::new(), &std::path::absolute(path)?, &mut links_left)
}

/// Walks `path` from the directory `at`. Every step is checked, because a data directory's own
/// entry may itself be a symbolic link to another disk.
fn follow(at: &mut PathBuf, path: &Path, links_left: &mut usize) -> io::Result<()> {
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => drop(at.pop()),
            Component::RootDir | Component::Prefix(_) => at.push(component),
            Component::Normal(name) if is_own(at, name) => {
                return Err(io::Error::other(format!(
                    "`{}` belongs to the data directory {}: choose another path",
                    name.display(),
                    at.display()
                )));
            }
            Component::Normal(name) => match fs::read_link(at.join(name)) {
                Ok(_) if *links_left == 0 => {
                    return Err(io::Error::other("too many levels of symbolic links"));
                }
                Ok(target) => {
                    *links_left -= 1;
                    follow(at, &target, links_left)?;
                }
                Err(_) => at.push(name),
            },
        }
    }
    Ok(())
}

fn is_own(dir: &Path, name: &OsStr) -> bool {
    // Some file systems ignore case.
    let name = name.to_string_lossy().to_lowercase();
    (NAMES.contains(&name.as_str()) || PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
        && MARKERS.iter().any(|marker| fs::symlink_metadata(dir.join(marker)).is_ok())
}
