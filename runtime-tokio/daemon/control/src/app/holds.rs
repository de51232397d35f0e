//! Reports and ends the [hold](quorate_core::procedures::start) of an application whose restored data may be outdated.

use quorate_core::apps::values::Name;
use quorate_core::procedures::lifecycle::Action;
use quorate_core::procedures::start::{self, hold_key};
use quorate_runtime_tokio::node::cluster::{Cluster, Read};

use super::Apps;
use crate::protocol::Failure;
use crate::protocol::app::AppDoc;

impl Apps<'_> {
    /// Starts an application. With `force`, it accepts data that may be outdated.
    pub(super) async fn start(&self, name: &Name, force: bool) -> Result<(), Failure> {
        let cluster = self.registry.cluster();
        let failed = |error| self.failed(name.as_str(), &error);
        if force && start::hold(cluster, name).await.map_err(failed)?.is_some() {
            self.check_not_restoring(name).await?;
            start::set_hold(cluster, name, None).await.map_err(failed)?;
            if self.registry.app(name).await.map_err(failed)?.0.is_none() {
                let note = "it was removed, and starts on its restored data when you deploy it";
                return self.done(name, "unchanged", Some(note.to_owned())).await;
            }
        }
        self.perform(name, Action::Start).await
    }

    /// Precedes a change that makes a stopped or removed application run.
    pub(super) async fn admit_start(&self, name: &Name) -> Result<(), Failure> {
        start::admit(&self.registry, name).await.map_err(|error| self.procedure_failed(name, error))
    }
}

/// Adds the reason to the status as a warning, in place of the advice to start the application.
pub(super) async fn annotate(cluster: &Cluster, app: &mut AppDoc) {
    if app.state == "stopped"
        && let Ok((_, Some(item))) = cluster.get(hold_key(&app.name), Read::Local).await
    {
        app.why = Some("the restore of a backup has left it stopped".to_owned());
        app.help = None;
        app.warnings.push(String::from_utf8_lossy(&item.value).into_owned());
    }
}
