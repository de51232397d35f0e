//! Reports the [mark](quorate_core::procedures::restore_marker) of an unfinished restore.

use quorate_core::apps::record::{RESTORING, View};
pub(crate) use quorate_core::procedures::explain_unfinished_restore as explanation;
use quorate_runtime_tokio::node::cluster::{Cluster, Read};

use crate::protocol::app::AppDoc;

/// Returns the application that a key of the registry marks, if it is a mark.
pub(crate) fn marked_by(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.strip_prefix(RESTORING.as_bytes())?).ok()
}

/// Adds warnings about the steps that remain after a restore. If a start could serve wrong data, the
/// advice to start the application is removed.
pub(crate) async fn annotate(cluster: &Cluster, view: &View, app: &mut AppDoc) {
    super::holds::annotate(cluster, app).await;
    super::secrets::annotate(cluster, view, app).await;
    if let Ok((_, Some(_))) = cluster.get(format!("{RESTORING}{}", app.name), Read::Local).await {
        (app.why, app.help) = (None, None);
        app.warnings.push(explanation(&app.name));
    }
}
