//! Enforces a program's resource limits with the controllers of cgroup v2.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use quorate_core::apps::definition::process::Limits;

/// The child cgroup to which the node's processes move, because a cgroup that has processes cannot
/// pass controllers on.
const NODE_GROUP: &str = "quorate-node";
/// Maximum number of attempts to empty a cgroup whose processes keep forking.
const MAX_ATTEMPTS: usize = 10;
/// The period over which CPU time is limited, in microseconds.
pub(crate) const CPU_PERIOD_US: u64 = 100_000;

const DELEGATE: &str = "under systemd, add `Delegate=yes` and `ProtectControlGroups=no` to the \
    node's unit; or remove the limits";

/// Why the limits cannot be enforced.
#[derive(Debug, thiserror::Error)]
pub enum LimitsError {
    #[error(
        "`limits.{0}` cannot be enforced, because this machine has no {0} controller of cgroup \
         v2: enable that (`systemd.unified_cgroup_hierarchy=1`), or remove the limit"
    )]
    NoController(&'static str),
    #[error("`limits` cannot be enforced, because the node's cgroup is unknown: {DELEGATE}")]
    UnknownGroup,
    #[error(
        "`limits` cannot be enforced, because the node's cgroup has no {0} controller: {DELEGATE}"
    )]
    NotDelegated(&'static str),
    #[error("`limits` cannot be enforced, because {0} cannot be changed ({1}): {DELEGATE}")]
    Enable(PathBuf, io::Error),
    #[error("`limits` cannot be enforced in {0}: cannot create a cgroup")]
    Create(PathBuf),
    #[error("`limits` cannot be enforced in {0}: {1}")]
    Apply(PathBuf, io::Error),
}

fn controllers(limits: Limits) -> impl Iterator<Item = &'static str> {
    [limits.memory.map(|_| "memory"), limits.cpu.map(|_| "cpu")].into_iter().flatten()
}

/// Returns a controller that `limits` needs and `group` does not have.
fn missing(group: &Path, limits: Limits) -> Option<&'static str> {
    let available = fs::read_to_string(group.join("cgroup.controllers")).unwrap_or_default();
    controllers(limits).find(|name| !available.split_whitespace().any(|it| it == *name))
}

/// Fails if this machine cannot enforce `limits`. systemd and container engines would ignore them.
pub(crate) fn check_machine(limits: Limits) -> Result<(), LimitsError> {
    missing(Path::new("/sys/fs/cgroup"), limits)
        .map_or(Ok(()), |name| Err(LimitsError::NoController(name)))
}

/// Returns a cgroup whose children can have `limits`. `own` is the cgroup of this process.
pub(crate) fn parent_for(own: Option<PathBuf>, limits: Limits) -> Result<PathBuf, LimitsError> {
    check_machine(limits)?;
    let mut parent = own.ok_or(LimitsError::UnknownGroup)?;
    if parent.ends_with(NODE_GROUP) {
        parent.pop();
    }
    if let Some(name) = missing(&parent, limits) {
        return Err(LimitsError::NotDelegated(name));
    }
    enable(&parent, limits).map_err(|error| LimitsError::Enable(parent.clone(), error))?;
    Ok(parent)
}

fn enable(parent: &Path, limits: Limits) -> io::Result<()> {
    let request: Vec<String> = controllers(limits).map(|name| format!("+{name}")).collect();
    let node = parent.join(NODE_GROUP);
    // Only the root cgroup has no type. It may have both processes and controllers.
    let is_root = !parent.join("cgroup.type").exists();
    for _ in 0..MAX_ATTEMPTS {
        if !is_root {
            fs::create_dir_all(&node)?;
            for process in fs::read_to_string(parent.join("cgroup.procs"))?.lines() {
                // The process may have exited.
                let _ = fs::write(node.join("cgroup.procs"), process);
            }
        }
        match fs::write(parent.join("cgroup.subtree_control"), request.join(" ")) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
            enabled => return enabled,
        }
    }
    Err(io::ErrorKind::ResourceBusy.into())
}

/// Sets the limits of `group`.
pub(crate) fn apply(group: &Path, limits: Limits) -> io::Result<()> {
    if let Some(memory) = limits.memory {
        fs::write(group.join("memory.max"), memory.bytes().to_string())?;
        // A kernel that does not account for swap has no such file.
        let swap = group.join("memory.swap.max");
        if swap.exists() {
            fs::write(swap, "0")?;
        }
    }
    if let Some(cpu) = limits.cpu {
        let quota_us = cpu.percent() * CPU_PERIOD_US / 100;
        fs::write(group.join("cpu.max"), format!("{quota_us} {CPU_PERIOD_US}"))?;
    }
    Ok(())
}
