//! Looks up mounts in the kernel's table, which touches none of them.

use std::path::Path;

use quorate_platform::mounts::{self, Mount, TABLE};

use super::{Result, failed};

/// Returns the mounts, the oldest first.
pub(super) fn read() -> Result<Vec<Mount>> {
    mounts::read().map_err(failed("read", TABLE.as_ref()))
}

/// Returns the mount at `target`, whose path must have no links.
pub(super) fn find(target: &Path) -> Result<Option<Mount>> {
    Ok(read()?.into_iter().rfind(|mount| mount.target == target))
}

/// Returns whether anything may be mounted below `directory`, whose path must have no links.
#[must_use]
pub fn has_mounts(directory: &Path) -> bool {
    read().map_or(true, |all| all.iter().any(|mount| mount.target.starts_with(directory)))
}
