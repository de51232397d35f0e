//! Has the nodes fetch an artifact before its definition is applied, and deletes those that are not needed.

use quorate_app_host::instances::{Instances, Refusal};
use quorate_core::apps::artifact::{key_prefix, obsolete};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::placement::explain;
use quorate_core::apps::record::{App, Key, View, encode};
use quorate_core::apps::words::Name;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::read::Keys;
use quorate_runtime_tokio::task;
use tokio::task::JoinSet;
use tracing::warn;

use super::{Apps, node_names};
use crate::date::now_ms;
use crate::protocol::Failure;

impl Apps<'_> {
    pub(super) fn instances(&self) -> Result<&Instances, Failure> {
        let message = "applications belong to the main store of a running node";
        self.hosted.instances.as_ref().ok_or_else(|| Failure::refused(message))
    }

    /// Refuses an artifact, a new command or a host name that an eligible node cannot run. The old version is not touched
    /// before this has succeeded, and the new one then starts without waiting for its files.
    pub(super) async fn stage(&self, definition: &Definition) -> Result<(), Failure> {
        if let Some(artifact) = &definition.artifact
            && definition.artifact_digest().is_none()
        {
            let message = format!(
                "the artifact `{artifact}` is not uploaded: apply the file with `quorate app apply`"
            );
            return Err(Failure::usage(message));
        }
        let name = &definition.name;
        let view = self.view().await?;
        let needs_staging = definition.needs_staging(view.app(name));
        let had_namespaces = view.app(name).is_some_and(|app| app.definition.needs_namespaces());
        let needs_trial = definition.needs_namespaces() && !had_namespaces;
        if !needs_staging && !needs_trial {
            return Ok(());
        }
        let unverified =
            self.registry.unverified().await.map_err(|error| self.failed(name.as_str(), &error))?;
        definition
            .check_supported(&view, &unverified)
            .map_err(|wrong| Failure::refused(wrong.to_string()))?;
        let mut all = JoinSet::new();
        for node in eligible_nodes(view, definition) {
            let instances = self.instances()?.clone();
            let definition = definition.clone();
            let check = async move {
                if needs_trial {
                    instances.check_host_names(node).await?;
                }
                if needs_staging { instances.stage(node, &definition).await } else { Ok(()) }
            };
            all.spawn(task::boxed(async move { (node, check.await) }));
        }
        let results = all.join_all().await;
        // A node that has just failed fetches it when it returns.
        let has_one = results.iter().any(|(_, result)| result.is_ok());
        let is_fatal =
            |why: &&Refusal| (needs_staging && !has_one) || matches!(why, Refusal::Failed(_));
        let failure = results
            .iter()
            .find_map(|(node, result)| Some((node, result.as_ref().err().filter(is_fatal)?)));
        let Some((node, why)) = failure else { return Ok(()) };
        let node = node_names(self.hosted).await?.node(*node);
        Err(Failure::refused(format!(
            "`{name}` was not changed, because it cannot run on {node}: {why}"
        )))
    }

    /// Deletes the artifacts that an application no longer needs.
    pub(super) async fn prune_artifacts(&self, name: &Name) {
        let prefix = key_prefix(name);
        let prune = async {
            let keys = Keys { prefix: prefix.clone().into_bytes(), from: None, to: None };
            let snapshot = self.hosted.node.snapshot().await?;
            let stored = snapshot.page(&keys, None).await?;
            if stored.is_empty() {
                return Ok(());
            }
            let view = self.view().await?;
            let current = view.app(name).map(|app| &app.definition);
            let kept = current.into_iter().chain(view.update(name).map(|update| &update.previous));
            let kept: Vec<String> =
                kept.filter_map(|it| Some(format!("{prefix}{}", it.artifact_digest()?))).collect();
            let mut uploads = Vec::new();
            for item in stored {
                let heads = snapshot.heads(&item.key).await?;
                let at_ms = heads.iter().map(|it| it.written.0).max().unwrap_or_default();
                uploads.push((String::from_utf8_lossy(&item.key).into_owned(), at_ms));
            }
            for key in obsolete(&uploads, &kept, now_ms()) {
                self.hosted.node.delete(key.as_bytes()).await?;
            }
            Ok::<(), Failure>(())
        };
        if let Err(error) = prune.await {
            warn!(app = %name, %error, "cannot delete old artifacts; the next deploy tries again");
        }
    }
}

/// Returns the nodes that could run `definition` if it were applied.
pub(super) fn eligible_nodes(mut view: View, definition: &Definition) -> Vec<NodeId> {
    view.assume_idle_nodes_are_up();
    let mut definition = definition.clone();
    // The applications that it follows may move.
    definition.place.beside.clear();
    let name = definition.name.clone();
    // A build that no node has failed.
    let app = App { definition, build: u64::MAX, stopped: false, moved: None, zone: None };
    view.take(Key::App(name.clone()).text().as_bytes(), Some(&encode(&app)));
    explain(&view, &name).iter().filter(|it| it.score.is_some()).map(|it| it.node).collect()
}
