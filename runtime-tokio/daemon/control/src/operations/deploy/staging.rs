//! Has the nodes fetch an artifact before its definition is applied.

use quorate_app_host::instances::Refusal;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::{Kind, eligible_nodes};
use quorate_runtime_tokio::task;
use tokio::task::JoinSet;

use crate::app::{Apps, node_names};
use crate::protocol::Failure;

/// Refuses an artifact, a new command or a host name that an eligible node cannot run. The old version is not touched
/// before this has succeeded, and the new one then starts without waiting for its files.
pub(super) async fn stage(
    apps: &Apps<'_>,
    definition: &Definition,
    kind: Kind,
) -> Result<(), Failure> {
    let name = &definition.name;
    let view = apps.view().await?;
    // Pinning has just provided any other image. An earlier one may have been deleted by hand.
    let has_old_image = kind == Kind::Rollback
        && definition.image.is_some()
        && view.app(name).is_some_and(|app| app.definition.image != definition.image);
    let needs_staging = has_old_image || definition.needs_staging(view.app(name));
    let had_namespaces = view.app(name).is_some_and(|app| app.definition.needs_namespaces());
    let needs_trial = definition.needs_namespaces() && !had_namespaces;
    if !needs_staging && !needs_trial {
        return Ok(());
    }
    let unverified =
        apps.registry.unverified().await.map_err(|error| apps.failed(name.as_str(), &error))?;
    definition
        .check_supported(&view, &unverified)
        .map_err(|wrong| Failure::refused(wrong.to_string()))?;
    let mut all = JoinSet::new();
    for node in eligible_nodes(view, definition) {
        let instances = apps.instances()?.clone();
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
    let node = node_names(apps.handles).await?.node(*node);
    Err(Failure::refused(format!(
        "`{name}` was not changed, because it cannot run on {node}: {why}"
    )))
}
