//! Reads what Linux's `/proc` says about processes, with the parsers of `procfs-core`.
//!
//! A `process` is an ID or [`OWN`]. There is no result if it has ended, if this user may not inspect
//! it, or if the system has no `/proc`.

use std::fmt::Display;
use std::fs;
use std::path::Path;

use procfs_core::process::SmapsRollup;
use procfs_core::{FromRead, ProcessCGroups};

pub use procfs_core::ProcessCGroup;
pub use procfs_core::process::{Io, Stat, Status};

/// This process. Its ID would name another one in a `/proc` of an outer PID namespace.
pub const OWN: &str = "self";

/// Returns the IDs of all visible processes.
pub fn processes() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns a process's state, parent and counters.
pub fn stat(process: impl Display) -> Option<Stat> {
    parse(format!("/proc/{process}/stat"))
}

/// Returns the same for each of its threads.
pub fn threads(process: impl Display) -> impl Iterator<Item = Stat> {
    let tasks = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    tasks.filter_map(|task| parse(task.path().join("stat")))
}

/// Returns the clock ticks of the children that a process has waited for.
#[must_use]
pub fn exited_ticks(stat: &Stat) -> u64 {
    u64::try_from(stat.cutime + stat.cstime).unwrap_or(0)
}

/// Returns a process's credentials, signal masks and restrictions.
pub fn status(process: impl Display) -> Option<Status> {
    parse(format!("/proc/{process}/status"))
}

/// Returns how much a process has read and written.
pub fn io(process: impl Display) -> Option<Io> {
    parse(format!("/proc/{process}/io"))
}

/// Returns a process's cgroup in each hierarchy.
pub fn cgroups(process: impl Display) -> Vec<ProcessCGroup> {
    parse(format!("/proc/{process}/cgroup")).map_or_default(|ProcessCGroups(all)| all)
}

/// Returns a process's resident memory, with each page divided among the processes that share it.
pub fn proportional_bytes(process: impl Display) -> Option<u64> {
    let totals: SmapsRollup = parse(format!("/proc/{process}/smaps_rollup"))?;
    totals.memory_map_rollup.iter().next()?.extension.map.get("Pss").copied()
}

fn parse<T: FromRead>(file: impl AsRef<Path>) -> Option<T> {
    // The parsers reject a file that is not UTF-8, and the kernel cuts a process's name at any byte.
    let bytes = fs::read(file).ok()?;
    T::from_read(String::from_utf8_lossy(&bytes).as_bytes()).ok()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_have_any_bytes() {
        let named = std::thread::spawn(|| {
            nix::sys::prctl::set_name(c"a) Z (:\n\xc3").unwrap();
            (stat("thread-self").unwrap(), status("thread-self").unwrap())
        });

        let (stat, status) = named.join().unwrap();
        assert_eq!((stat.state, stat.ppid), ('R', status.ppid));
    }

    #[test]
    fn the_files_of_this_kernel_are_understood() {
        let own = stat(OWN).unwrap().pid;

        assert!(processes().any(|process| process == own));
        assert!(threads(OWN).any(|thread| thread.pid == own));
        assert!(proportional_bytes(OWN).is_some_and(|bytes| bytes > 0));
        assert_eq!(io(OWN).is_some(), Path::new("/proc/self/io").exists());
    }
}
