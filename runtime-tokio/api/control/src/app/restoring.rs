//! Marks an application in the registry while a restore replaces its databases one by
//! one, so that no node starts it from a mix of restored and current ones.

use quorate_core::apps::record::RESTORING;
use quorate_core::apps::record::deployment::restoring_key;
use quorate_core::apps::words::Name;
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Read, WriteOptions, Written};

use crate::protocol::app::AppDoc;

/// Returns the application that a key of the registry marks, if it is a mark.
pub(crate) fn marked_by(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.strip_prefix(RESTORING.as_bytes())?).ok()
}

/// One restore's mark. It outlasts this value, and the node.
#[derive(Debug)]
pub(crate) struct Mark {
    cluster: Cluster,
    name: Name,
    written: Written,
}

impl Mark {
    pub(crate) async fn set(cluster: &Cluster, name: &Name) -> Result<Mark, ClusterError> {
        let written = cluster.put(restoring_key(name), "", WriteOptions::default()).await?;
        Ok(Mark { cluster: cluster.clone(), name: name.clone(), written })
    }

    /// Sets the mark if a restore of `count` databases could leave them mixed.
    pub(crate) async fn if_several(
        cluster: &Cluster,
        name: &Name,
        count: usize,
    ) -> Result<Option<Mark>, ClusterError> {
        if count > 1 { Mark::set(cluster, name).await.map(Some) } else { Ok(None) }
    }

    /// Ends a restore that has replaced every database. Fails if another restore has begun since.
    pub(crate) async fn finish(self) -> Result<(), ClusterError> {
        let previous = Some(self.written.revision);
        let options = WriteOptions { previous, ..WriteOptions::default() };
        self.cluster.delete(restoring_key(&self.name), options).await.map(drop)
    }

    /// Ends a restore that has replaced nothing. The mark stays if an earlier restore had left it.
    pub(crate) async fn abandon(self) -> Result<(), ClusterError> {
        if self.written.version == 1 { self.finish().await } else { Ok(()) }
    }
}

/// Removes the mark of an application that is being removed.
pub(crate) async fn unmark(cluster: &Cluster, name: &Name) -> Result<(), ClusterError> {
    cluster.delete(restoring_key(name), WriteOptions::default()).await.map(drop)
}

pub(crate) async fn is_marked(cluster: &Cluster, name: &Name) -> Result<bool, ClusterError> {
    Ok(cluster.get(restoring_key(name), Read::Linearizable).await?.1.is_some())
}

pub(crate) fn explanation(name: &str) -> String {
    format!(
        "a restore is unfinished, so its databases may be from different times. If it was \
         interrupted, run `quorate app restore {name} --at TIME` or `quorate backup restore LOCATION --app {name}` again"
    )
}

/// Adds a warning to the status of a marked application, in place of the advice to start it.
pub(super) async fn annotate(cluster: &Cluster, app: &mut AppDoc) {
    if let Ok((_, Some(_))) = cluster.get(format!("{RESTORING}{}", app.name), Read::Local).await {
        (app.why, app.help) = (None, None);
        app.warnings.push(explanation(&app.name));
    }
}
