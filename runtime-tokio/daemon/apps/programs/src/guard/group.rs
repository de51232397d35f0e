//! A program's cgroup, through which the kernel tracks all of the program's processes.
//!
//! The watchdog and the backup watchdog kill all descendants of a program. If both are killed at
//! the same moment, only the program itself dies with them. So if this node may create cgroups,
//! each program starts in its own, whose path is stored in the application's directory (`group`).
//! The node then kills everything in that cgroup, immediately if it is running, or else at its next
//! start.
//!
//! Root may create cgroups, and so may a user with a delegated subtree (`Delegate=yes` in a unit).
//! Only resource limits need a cgroup.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use quorate_core::apps::definition::process::Limits;
use quorate_platform::{mounts, proc};
use tokio::time::sleep;

use crate::backend::limits::{self, LimitsError};
use crate::migrate;

/// The file in an application's directory that contains the path of its cgroup.
const PATH_FILE: &str = "group";
/// Interval between checks that all processes have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns the cgroup of this process, or `None` if no cgroup v2 hierarchy is mounted.
fn own() -> Option<PathBuf> {
    if quorate_platform::is_portable() {
        return None;
    }

    let group = proc::cgroups(proc::OWN).into_iter().find(|group| group.hierarchy == 0)?;
    let mut hierarchies = mounts::read().ok()?.into_iter().filter(|mount| mount.kind == "cgroup2");
    hierarchies.find_map(|mount| {
        let below = Path::new(&group.pathname).strip_prefix(&mount.root).ok()?;
        Some(mount.target.join(below))
    })
}

/// Creates a cgroup for the application in `folder`, if permitted. Fails if `limits` need one.
pub(super) fn create(folder: &Path, limits: Limits) -> Result<Option<PathBuf>, LimitsError> {
    if limits.is_empty() {
        return Ok(own().and_then(|own| create_in(&own, folder)));
    }
    let parent = limits::parent_for(own(), limits)?;

    let group = create_in(&parent, folder).ok_or_else(|| LimitsError::Create(parent.clone()))?;
    limits::apply(&group, limits).map_err(|error| LimitsError::Apply(parent, error))?;
    Ok(Some(group))
}

/// Returns the name of the cgroup for the application in `folder`.
fn name(folder: &Path) -> Option<String> {
    use std::os::unix::fs::MetadataExt;

    let folder = folder.canonicalize().ok()?;
    // Several nodes on one machine may run applications with the same name, and on separate file
    // systems their directories may have the same inode number.
    let metadata = fs::metadata(&folder).ok()?;
    let app = folder.file_name()?.to_str()?;
    Some(format!("quorate-{app}-{}-{}", metadata.ino(), metadata.dev()))
}

/// Returns the application's cgroup. A path that is damaged, or was copied from another node's
/// directory, is not used.
fn find(folder: &Path) -> Option<PathBuf> {
    let name = name(folder)?;
    let names = [name.as_str(), migrate::group_name(&name)];
    let is_ours = |group: &PathBuf| group.is_dir() && names.iter().any(|it| group.ends_with(it));
    let noted = fs::read_to_string(folder.join(PATH_FILE)).ok().map(PathBuf::from);
    noted.filter(is_ours).or_else(|| Some(own()?.join(&name)))
}

fn create_in(parent: &Path, folder: &Path) -> Option<PathBuf> {
    let group = parent.join(name(folder)?);
    match fs::create_dir(&group) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return None,
        _ => {}
    }
    fs::write(folder.join(PATH_FILE), group.to_str()?).ok()?;
    Some(group)
}

/// Moves a process, and so all of its future descendants, into a cgroup.
pub(super) fn add(group: &Path, process: Pid) -> io::Result<()> {
    fs::write(group.join("cgroup.procs"), process.to_string())
}

/// Kills all processes in the cgroup of the application in `folder`, if it has one, and removes the
/// cgroup.
pub async fn kill_all(folder: &Path) {
    let note = folder.join(PATH_FILE);
    let Some(group) = find(folder) else { return };
    let is_there = || fs::read_to_string(group.join("cgroup.events"));
    while is_there().is_ok_and(|events| events.contains("populated 1")) {
        // Since Linux 5.14, `cgroup.kill` kills all processes at once, including those in child
        // cgroups.
        if fs::write(group.join("cgroup.kill"), "1").is_err() {
            let left = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
            if left.is_empty() {
                break;
            }
            for id in left.lines().filter_map(|id| id.parse().ok()) {
                let _ = kill(Pid::from_raw(id), Signal::SIGKILL);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    let _ = fs::remove_dir(group);
    let _ = fs::remove_file(note);
}
