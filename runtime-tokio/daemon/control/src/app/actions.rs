//! Starts, stops, restarts or moves an application.

use quorate_core::apps::values::Name;
use quorate_core::procedures::lifecycle::{self, Action};
use quorate_core::procedures::start;

use super::Apps;
use crate::protocol::Failure;
use crate::protocol::app::{DoneDoc, Outcome};

impl Apps<'_> {
    /// Starts an application. With `force`, it accepts data that may be outdated.
    pub(crate) async fn start(&self, name: &Name, force: bool) -> Result<DoneDoc, Failure> {
        let cluster = self.registry.cluster();
        let failed = |error| self.failed(name.as_str(), &error);
        if force && start::hold(cluster, name).await.map_err(failed)?.is_some() {
            self.check_not_restoring(name).await?;
            start::set_hold(cluster, name, None).await.map_err(failed)?;
            if self.registry.app(name).await.map_err(failed)?.0.is_none() {
                let note = "it was removed, and starts on its restored data when you deploy it";
                return Ok(DoneDoc::new(name, Outcome::Unchanged, Some(note.to_owned())));
            }
        }
        self.perform(name, Action::Start).await
    }

    /// Records the action, which the nodes then carry out.
    pub(crate) async fn perform(&self, name: &Name, action: Action) -> Result<DoneDoc, Failure> {
        let performed = lifecycle::perform(&self.registry, name, action).await;
        let was_stopped = performed.map_err(|error| self.procedure_failed(name, error))?;

        let (done, note) = match action {
            Action::Start => (
                Outcome::Starts,
                (!was_stopped).then_some(
                    "the application was not stopped: use `quorate app restart` to restart it",
                ),
            ),
            Action::Restart => (
                Outcome::Restarts,
                was_stopped.then_some("the application was stopped and is now starting"),
            ),
            Action::Move(_) => (
                Outcome::Moves,
                was_stopped.then_some(
                    "the application is stopped; it will run on that node when it is started",
                ),
            ),
            Action::Stop => {
                (Outcome::Stops, was_stopped.then_some("the application was already stopped"))
            }
        };
        Ok(DoneDoc::new(name, done, note.map(ToOwned::to_owned)))
    }
}
