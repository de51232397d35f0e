//! Finds the processes of a stack's containers without the engine, by their cgroups.
//!
//! The list of a process's cgroups names their parent under both versions of cgroups and both of the
//! engines' drivers. It also covers a container that the engine has not reported yet.

use nix::sys::signal::{Signal, kill as send};
use nix::unistd::Pid;
use quorate_platform::proc;

/// Returns the name of a stack's cgroup. systemd would take a hyphen for a level of the hierarchy.
fn group(stack: &str) -> String {
    format!("quorate_{:.24}", blake3::hash(stack.as_bytes()).to_hex().as_str())
}

/// Returns the `cgroup_parent` of a stack's containers, for an engine with this driver.
pub(super) fn parent(stack: &str, driver: &str) -> String {
    if driver == "systemd" {
        format!("{}.slice", group(stack))
    } else {
        format!("/{}", group(stack))
    }
}

/// Returns the live processes of a stack's containers.
pub(super) fn find(stack: &str) -> Vec<Pid> {
    in_group(&group(stack))
}

/// Returns the live processes of the cgroups that have `group` in their path, as a container's has its ID.
pub(super) fn in_group(group: &str) -> Vec<Pid> {
    let is_member = |process: &i32| {
        let mut paths = proc::cgroups(process).into_iter().map(|it| it.pathname);
        // Podman's monitor must live to record the container's exit.
        paths.any(|path| path.contains(group) && !path.contains("conmon"))
            && has_live_thread(*process)
    };
    proc::processes().filter(is_member).map(Pid::from_raw).collect()
}

/// A hung engine does not reap its zombies, and a process whose first thread has exited looks like one.
fn has_live_thread(process: i32) -> bool {
    // A container's first process stays in its exit until the engine has reaped those of `exec`. It
    // has given up its memory by then.
    proc::threads(process).any(|thread| thread.vsize != 0)
}

/// Kills them, and returns whether there were any.
pub(super) fn kill(stack: &str) -> bool {
    let all = find(stack);
    // One may have exited since.
    all.iter().for_each(|process| _ = send(*process, Signal::SIGKILL));
    !all.is_empty()
}
