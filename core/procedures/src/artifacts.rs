//! Selects the artifacts that an application no longer needs.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::deploy::retained;
use quorate_apps::program::artifact::{key_prefix, obsolete};
use quorate_apps::values::Name;
use quorate_cluster::client::{ClusterError, Connection};

use crate::Registry;

/// Returns the keys to delete among the `stored` artifacts, each of which comes with the time of its upload.
/// They must be listed before this call, or one that a deploy has just brought would look unused.
pub async fn unneeded<'a, C: Connection>(
    registry: &Registry<C>,
    name: &Name,
    stored: &'a [(String, u64)],
) -> Result<Vec<&'a str>, ClusterError> {
    if stored.is_empty() {
        return Ok(Vec::new());
    }
    let view = registry.view().await?;
    let prefix = key_prefix(name);
    let digests = retained(&view, name).into_iter().filter_map(|it| it.artifact_digest());
    let needed = Vec::from_iter(digests.map(|digest| format!("{prefix}{digest}")));
    Ok(obsolete(stored, &needed, registry.cluster().wall().0))
}
