//! Enforces and reports the [hold](quorate_core::procedures::start) of an application whose restored data may be outdated.

use quorate_core::apps::values::Name;
use quorate_core::procedures::start::{self, hold_key};
use quorate_runtime_tokio::node::cluster::{Cluster, Read};

use super::Apps;
use crate::protocol::Failure;
use crate::protocol::app::{AppDoc, AppState};

impl Apps<'_> {
    /// Precedes a change that makes a stopped or removed application run.
    pub(crate) async fn admit_start(&self, name: &Name) -> Result<(), Failure> {
        start::admit(&self.registry, name).await.map_err(|error| self.procedure_failed(name, error))
    }
}

/// Adds the reason to the status as a warning, in place of the advice to start the application.
pub(crate) async fn annotate(cluster: &Cluster, app: &mut AppDoc) {
    if app.state == AppState::Stopped
        && let Ok((_, Some(item))) = cluster.get(hold_key(&app.name), Read::Local).await
    {
        app.why = Some("the restore of a backup has left it stopped".to_owned());
        app.help = None;
        app.warnings.push(String::from_utf8_lossy(&item.value).into_owned());
    }
}
