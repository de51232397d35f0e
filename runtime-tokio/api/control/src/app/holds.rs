//! Keeps the reason for which a full restore has left an application stopped. Without it, the status
//! would advise a start, which may serve old data.

use quorate_core::apps::words::Name;
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Read, WriteOptions};

use crate::protocol::app::{AppAsk, AppDoc};

/// Returns the registry's key whose value is the reason, with what to do.
pub(crate) fn key(app: &str) -> String {
    format!(".quorate/held/{app}")
}

/// Returns the application whose hold an operator settles with this request.
pub(super) fn settled_by(request: &AppAsk) -> Option<Name> {
    match request {
        AppAsk::Start { name }
        | AppAsk::Restart { name }
        | AppAsk::Remove { name }
        | AppAsk::Restore { name, yes: true, .. } => Some(name.clone()),
        AppAsk::Deploy { definition, dry_run: false, .. }
        | AppAsk::DeployStack { definition, dry_run: false, .. } => Some(definition.name.clone()),
        _ => None,
    }
}

pub(super) async fn release(cluster: &Cluster, app: &Name) -> Result<(), ClusterError> {
    // Few applications have one, so the others are spared the write.
    if cluster.get(key(app.as_str()), Read::Local).await?.1.is_some() {
        cluster.delete(key(app.as_str()), WriteOptions::default()).await?;
    }
    Ok(())
}

/// Adds the reason to the status as a warning, in place of the advice to start the application.
pub(super) async fn annotate(cluster: &Cluster, app: &mut AppDoc) {
    if app.state == "stopped"
        && let Ok((_, Some(item))) = cluster.get(key(&app.name), Read::Local).await
    {
        app.why = Some("the restore of a backup has left it stopped".to_owned());
        app.help = None;
        app.warnings.push(String::from_utf8_lossy(&item.value).into_owned());
    }
}
