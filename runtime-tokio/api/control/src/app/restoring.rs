//! Marks an application in the registry while a restore replaces its databases one by
//! one, so that no node starts it from a mix of restored and current ones.

use quorate_core::apps::words::Name;
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Read, WriteOptions};

use crate::protocol::app::AppDoc;

const PREFIX: &str = ".quorate/restoring/";

fn key(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// Returns the application that a key of the registry marks, if it is a mark.
pub(crate) fn marked_by(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.strip_prefix(PREFIX.as_bytes())?).ok()
}

pub(crate) async fn mark(cluster: &Cluster, name: &Name) -> Result<(), ClusterError> {
    cluster.put(key(name.as_str()), "", WriteOptions::default()).await.map(drop)
}

pub(crate) async fn unmark(cluster: &Cluster, name: &Name) -> Result<(), ClusterError> {
    cluster.delete(key(name.as_str()), WriteOptions::default()).await.map(drop)
}

pub(crate) async fn is_marked(cluster: &Cluster, name: &Name) -> Result<bool, ClusterError> {
    Ok(cluster.get(key(name.as_str()), Read::Linearizable).await?.1.is_some())
}

pub(crate) fn explanation(name: &str) -> String {
    format!(
        "a restore is unfinished, so its databases may be from different times. If it was \
         interrupted, run `quorate app restore {name} --at TIME` or `quorate backup restore LOCATION --app {name}` again"
    )
}

/// Adds a warning to the status of a marked application, in place of the advice to start it.
pub(super) async fn annotate(cluster: &Cluster, app: &mut AppDoc) {
    if let Ok((_, Some(_))) = cluster.get(key(&app.name), Read::Local).await {
        (app.why, app.help) = (None, None);
        app.warnings.push(explanation(&app.name));
    }
}
