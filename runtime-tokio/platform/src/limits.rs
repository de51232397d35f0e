//! Memory, processor time and open files.

use std::fs;
use std::io;
use std::os::fd::RawFd;
use std::path::Path;
use std::time::Duration;

use nix::libc::STDERR_FILENO;
use nix::sys::resource::{Resource, getrlimit, rlim_t};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::close;

use crate::is_portable;
use crate::proc::{self, ProcessCGroup};

/// `OPEN_MAX` on macOS, which may reject a higher soft limit even if the hard limit is infinite.
const PORTABLE_MAX_OPEN_FILES: rlim_t = 10_240;

/// Returns the highest soft limit on open files that can be set, given the current limits.
#[must_use]
pub fn max_open_files(soft: rlim_t, hard: rlim_t) -> rlim_t {
    if is_portable() { hard.min(PORTABLE_MAX_OPEN_FILES).max(soft) } else { hard }
}

/// Returns this process's current limit on open files.
#[must_use]
pub fn open_files_limit() -> Option<rlim_t> {
    getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft)
}

/// Returns the memory available to this process, in bytes: the lowest of the machine's total, the
/// limits of its cgroups and of their parents, and its limit on data.
#[must_use]
pub fn memory_bytes() -> Option<u64> {
    if is_portable() {
        return physical_bytes();
    }
    let total = read_bytes("/proc/meminfo", "MemTotal:")?;
    let groups = proc::cgroups(proc::OWN);
    let data = getrlimit(Resource::RLIMIT_DATA).ok().map(|(soft, _)| soft);
    let limits = [cgroup_limit(Path::new("/sys/fs/cgroup"), &groups), data];
    Some(limits.into_iter().flatten().fold(total, u64::min))
}

/// Returns the lowest memory limit of a process's cgroups.
fn cgroup_limit(mount: &Path, groups: &[ProcessCGroup]) -> Option<u64> {
    let lowest = |group: &ProcessCGroup| {
        let (hierarchy, file) = match &group.controllers[..] {
            [] => (mount.to_owned(), "memory.max"),
            all if all.iter().any(|it| it == "memory") => {
                (mount.join("memory"), "memory.limit_in_bytes")
            }
            _ => return None,
        };
        // In a container, the top of the hierarchy is its own group.
        let limit = |group: &Path| {
            let text = fs::read_to_string(hierarchy.join(group).join(file)).ok()?;
            text.trim().parse::<u64>().ok()
        };
        Path::new(group.pathname.trim_start_matches('/')).ancestors().filter_map(limit).min()
    };
    groups.iter().filter_map(lowest).min()
}

/// Returns the resident memory of this process, in bytes. The portable variant does not know it.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    if is_portable() { None } else { read_bytes("/proc/self/status", "VmRSS:") }
}

/// Returns the processor time that this process has used.
#[must_use]
pub fn processor_time() -> Option<Duration> {
    clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).ok().map(Duration::from)
}

/// Returns the number of this process's open file descriptors.
#[must_use]
pub fn open_files() -> Option<usize> {
    list_open_files().ok().map(Iterator::count)
}

/// Closes all files but the standard streams. Call it before this process opens any of its own.
///
/// # Errors
///
/// Fails if they cannot be listed.
pub fn close_inherited_files() -> io::Result<()> {
    let names = list_open_files()?.map(|entry| Ok(entry?.file_name()));
    let names = names.collect::<io::Result<Vec<_>>>()?;
    let numbers = names.iter().filter_map(|name| name.to_str()?.parse::<RawFd>().ok());
    // One of them was the listing's own, and is closed already.
    numbers.filter(|number| *number > STDERR_FILENO).for_each(|number| _ = close(number));
    Ok(())
}

fn list_open_files() -> io::Result<fs::ReadDir> {
    fs::read_dir(if is_portable() { "/dev/fd" } else { "/proc/self/fd" })
}

/// Needs only the one line. `procfs-core` requires many others, which an emulated `/proc` may lack.
fn read_bytes(file: &str, label: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(label))?;
    Some(value.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
}

#[cfg(target_os = "linux")]
fn physical_bytes() -> Option<u64> {
    nix::sys::sysinfo::sysinfo().ok().map(|system| system.ram_total())
}

#[cfg(not(target_os = "linux"))]
fn physical_bytes() -> Option<u64> {
    crate::tool::output(&["/usr/sbin/sysctl"], &["-n", "hw.memsize"])?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use procfs_core::{FromRead, ProcessCGroups};

    use super::*;

    #[test]
    fn the_limit_of_a_parent_or_of_cgroup_v1_counts() {
        let mount = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("a.slice/memory.max", "500\n"),
            ("a.slice/b.service/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "300\n"),
        ] {
            let path = mount.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, limit).unwrap();
        }

        let limit = |groups: &str| {
            cgroup_limit(mount.path(), &ProcessCGroups::from_read(groups.as_bytes()).unwrap().0)
        };
        assert_eq!(limit("0::/a.slice/b.service\n"), Some(500));
        assert_eq!(limit("5:cpu:/\n4:memory:/docker/1f\n"), Some(300));
        assert_eq!(limit("0::/other\n"), None);
    }
}
