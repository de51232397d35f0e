//! Looks at what this machine has of the volumes, paths and images that a new version of a stack names.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use quorate_core::apps::stack::plan::{Found, Kind, Plan};

use super::containers::{self, escape, get};
use super::{Result, blocking};
use crate::backend::engine::Engine;
use crate::backend::images;

/// Returns the `VOLUME` paths of those of `wanted` that the node with this ID has.
pub async fn image_volumes(wanted: &[String], node: &str) -> Result<BTreeMap<String, Vec<String>>> {
    let mut all = BTreeMap::new();
    for image in wanted {
        all.extend(images::find(image, node).await?.map(|it| (image.clone(), it.volumes())));
    }
    Ok(all)
}

/// Returns what this machine has of the data in `plan`.
pub async fn data(plan: &Plan) -> Result<Found> {
    let mut has_containers = false;
    let mut paths = BTreeMap::new();
    let machines = plan.mounted().filter(|(_, it)| it.kind == Kind::Machine);
    paths.extend(machines.map(|(_, it)| (it.name.clone(), it.name.clone())));

    // A machine without an engine has no volumes.
    if let Ok(engine) = Engine::find() {
        has_containers = !containers::of_project(&engine, &plan.project).await?.is_empty();
        let replicated = plan.mounted().map(|(_, it)| it).filter(|it| it.is_replicated());
        for data in replicated.filter(|it| matches!(it.kind, Kind::Volume | Kind::External)) {
            let (name, below) = data.name.split_once('/').unwrap_or((&data.name, ""));
            let volume = get(&engine, &format!("/volumes/{}", escape(name))).await?;
            let path = volume["Mountpoint"].as_str().map(|it| format!("{it}/{below}"));
            paths.extend(path.map(|it| (data.name.clone(), it)));
        }
    }

    blocking(move || {
        let separate = paths.keys().filter(|it| it.starts_with('/') && is_on_own_disk(it.as_ref()));
        let on_own_disk = separate.cloned().collect();
        paths.retain(|_, path| is_occupied(path.as_ref()));
        Ok(Found { occupied: paths, on_own_disk, has_containers })
    })
    .await
}

/// Returns whether a path has anything, or may have.
pub(super) fn is_occupied(path: &Path) -> bool {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => !fs::read_dir(path).is_ok_and(|mut it| it.next().is_none()),
        Ok(found) => !found.is_file() || found.len() > 0,
        Err(error) => ![ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()),
    }
}

/// An empty directory on a large disk or a file server is there to be used.
fn is_on_own_disk(path: &Path) -> bool {
    let device =
        |path: &Path| path.ancestors().find_map(|it| it.metadata().ok()).map(|it| it.dev());
    device(path) != device("/".as_ref())
}
