//! The limit on open files. This process raises its own soft limit to the maximum, but starts child
//! processes with the original limit. Programs that use `select`, or that close every possible file
//! descriptor, depend on the usual limit.

use std::io;
use std::sync::{Mutex, PoisonError};

use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};
use quorate_platform::limits::max_open_files;

/// The soft limit with which this process was started. Set when the limit is raised.
static ORIGINAL_LIMIT: Mutex<Option<rlim_t>> = Mutex::new(None);

/// Raises this process's soft limit on open files as far as the system allows.
///
/// # Errors
///
/// Fails if the system call fails, in which case the limit is unchanged.
pub fn raise() -> io::Result<()> {
    let mut usual = ORIGINAL_LIMIT.lock().unwrap_or_else(PoisonError::into_inner);
    let (soft, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, max_open_files(soft, most), most)?;
    usual.get_or_insert(soft);
    Ok(())
}

/// Returns whether this process is using at least three quarters of its file descriptors, so that
/// other work may soon fail.
pub(crate) fn are_scarce() -> bool {
    let Ok((soft, _)) = getrlimit(Resource::RLIMIT_NOFILE) else { return false };
    let open = std::fs::read_dir("/dev/fd").map_or(0, Iterator::count) as rlim_t;
    open >= soft - soft / 4
}

/// Calls `start`, which spawns a child process, with the original soft limit in effect. Files that
/// are already open stay open. During the call, opening a file beyond that limit fails as it would
/// in any process with too many open files.
pub fn with_the_usual_limit<T>(start: impl FnOnce() -> T) -> T {
    let usual = ORIGINAL_LIMIT.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(soft) = *usual else { return start() };
    let limits = getrlimit(Resource::RLIMIT_NOFILE);
    if let Ok((_, most)) = limits {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, soft, most);
    }
    let started = start();
    if let Ok((now, most)) = limits {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, now, most);
    }
    started
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_child_process_gets_the_original_limit() {
        let limit = || getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        let (before, most) = limit();
        raise().unwrap();
        assert_eq!(limit(), (max_open_files(before, most), most));
        let mut command = Command::new("sh");
        let output = with_the_usual_limit(|| command.args(["-c", "ulimit -Sn"]).output()).unwrap();
        let output = String::from_utf8(output.stdout).unwrap();
        assert!(output.trim() == before.to_string() || output.trim() == "unlimited", "{output}");
        assert_eq!(limit(), (max_open_files(before, most), most));
    }
}
