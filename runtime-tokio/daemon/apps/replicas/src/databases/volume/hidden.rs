//! Keeps a new volume from hiding the files at its path on any node.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use quorate_core::apps::data::new_volume::{Obstacle, obstacle};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::values::Name;
use quorate_core::procedures::Registry;
use quorate_platform::fs;
use tokio::time::{Instant, sleep};

use super::{OpenVolume, Result, VolumeError, blocking};
use crate::databases::path_of;

/// Time that the other nodes get to look at a new volume's path, before the start fails.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
const CHECK_POLL: Duration = Duration::from_millis(100);

pub(super) fn has_files(directory: &Path) -> bool {
    fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some())
}

impl OpenVolume {
    /// Returns the application's definition in the registry.
    pub(super) async fn latest_definition(&self) -> Result<Option<Definition>> {
        let app = Registry::new(self.node_context.node.cluster()).heard_app(&self.spec.app).await;
        Ok(app?.map(|app| app.definition))
    }

    /// Returns whether this node has files at each volume's path, unless that is unknown now.
    pub(super) async fn look_for_files(&self) -> Option<BTreeMap<String, bool>> {
        drop(self.mounts.while_unmounted()?);
        let definition = self.latest_definition().await.ok()??;
        // The node must not touch its own mounts.
        let _unmounted = self.mounts.while_unmounted()?;
        let apps = self.node_context.folder.clone();
        let look = move || {
            let on_machine =
                definition.volume.values().filter(|it| !definition.is_inside_container(it));
            let look =
                |path: &String| (path.clone(), has_files(&path_of(&apps, &definition.name, path)));
            Ok(on_machine.map(|volume| look(&volume.path)).collect())
        };
        blocking(look).await.ok()
    }

    /// Fails if the new volume `name` would hide files on another node.
    pub(super) async fn check_hides_nothing(
        &self,
        definition: &Definition,
        name: &Name,
    ) -> Result<()> {
        let volume = &definition.volume[name];
        if definition.is_inside_container(volume) {
            return Ok(());
        }

        let node = &self.node_context.node;
        let app = &definition.name;
        let until = Instant::now() + CHECK_TIMEOUT;
        loop {
            let view = Registry::new(node.cluster()).heard().await;
            let view = view?;
            let why = match obstacle(&view, app, &volume.path, node.id()) {
                None => return Ok(()),
                Some(Obstacle::Files(other)) => format!(
                    "the new volume `{name}` would hide the files at its path on node {}. Run `quorate app stop \
                     {app}`, and there `quorate app volume import {app} --volume {name}`, or move them away",
                    other.short()
                ),
                Some(Obstacle::Unchecked(other)) if Instant::now() >= until => format!(
                    "node {} has not said whether the new volume `{name}` would hide files there: check its status",
                    other.short()
                ),
                Some(_) => {
                    sleep(CHECK_POLL).await;
                    continue;
                }
            };
            return Err(VolumeError::Helper(why));
        }
    }
}
