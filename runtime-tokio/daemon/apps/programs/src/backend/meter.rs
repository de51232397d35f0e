//! Asks systemd or the container engine where a program's processes are, and what they use.

use std::path::{Path, PathBuf};

use hyper::Method;
use quorate_core::apps::definition::Definition;
use quorate_platform::proc;
use serde_json::Value as Json;

use super::container::Container;
use super::errors::{ContainerError, UnitError};
use super::unit::Unit;

/// What a group of processes uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Totals {
    /// The processor time so far.
    pub cpu_ms: u64,
    /// The memory in use.
    pub memory_bytes: u64,
}

/// Where systemd's hierarchy is mounted: on a system with cgroup v2, with both versions, and with v1.
const HIERARCHIES: [&str; 3] =
    ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"];

/// Returns the directory of a unit's cgroup, if it has one now.
pub async fn unit_group(name: &str, definition: &Definition) -> Result<Option<PathBuf>, UnitError> {
    let group = Unit::new(name, definition).property("ControlGroup").await?;
    let Some(group) = group.strip_prefix('/') else { return Ok(None) };
    Ok(HIERARCHIES.iter().map(|root| Path::new(root).join(group)).find(|it| it.is_dir()))
}

/// Returns the first process of a program's container, if it runs and this process can see it. Under
/// `ProtectProc=`, or in a container of its own, it cannot.
pub async fn container_process(definition: &Definition) -> Result<Option<i32>, ContainerError> {
    let process = ask(definition, "/json").await?["State"]["Pid"].as_i64();
    let is_first = |process: &i32| {
        let ids = proc::status(process).and_then(|status| status.nspid);
        ids.is_some_and(|ids| ids.last() == Some(&1))
    };
    Ok(process.and_then(|it| i32::try_from(it).ok()).filter(is_first))
}

/// Returns the engine's figures for a program's container, if it has any.
pub async fn container_totals(definition: &Definition) -> Result<Option<Totals>, ContainerError> {
    Ok(totals(&ask(definition, "/stats?stream=false&one-shot=true").await?))
}

async fn ask(definition: &Definition, what: &str) -> Result<Json, ContainerError> {
    let container = Container::new(definition)?;
    let response = container.engine.request(Method::GET, &container.path(what), None).await?;
    if !response.status.is_success() {
        return Err(response.error().await.into());
    }
    Ok(response.json().await?)
}

fn totals(stats: &Json) -> Option<Totals> {
    let cpu_ns = stats["cpu_stats"]["cpu_usage"]["total_usage"].as_u64()?;
    let memory = &stats["memory_stats"];
    let bytes = memory["usage"].as_u64().filter(|bytes| *bytes > 0)?;
    // `docker stats` also leaves out the idle page cache. The names are those of cgroup v1 and v2.
    let idle =
        ["total_inactive_file", "inactive_file"].iter().find_map(|it| memory["stats"][it].as_u64());
    let memory_bytes = bytes.saturating_sub(idle.unwrap_or(0));
    Some(Totals { cpu_ms: cpu_ns / 1_000_000, memory_bytes })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_idle_page_cache_is_left_out_and_a_missing_figure_is_not_zero() {
        let with = |memory| {
            totals(
                &json!({ "cpu_stats": { "cpu_usage": { "total_usage": 7_000_000 } }, "memory_stats": memory }),
            )
        };
        assert_eq!(
            with(json!({ "usage": 900, "stats": { "inactive_file": 200 } })),
            Some(Totals { cpu_ms: 7, memory_bytes: 700 })
        );
        assert_eq!(with(json!({ "usage": 900 })), Some(Totals { cpu_ms: 7, memory_bytes: 900 }));
        assert_eq!(with(json!({ "usage": 0 })), None);
        assert_eq!(with(json!({})), None);
    }
}
