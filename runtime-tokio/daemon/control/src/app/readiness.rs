//! Waits until an application is ready after a start, a restart or a move.

use std::time::Duration;

use quorate_core::apps::record::{State, View};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use tokio::time::{Instant, sleep};

use super::status::app_status;
use super::{Apps, POLL_INTERVAL, WAIT_MAX, missing, node_names, requested};
use crate::protocol::app::AppDoc;
use crate::protocol::{Code, Failure};

impl Apps<'_> {
    /// Waits for as long as the application makes progress. `node` must have one of its instances.
    pub(super) async fn await_ready(
        &self,
        name: &Name,
        node: Option<String>,
    ) -> Result<(), Failure> {
        let node = requested(self.handles, node).await?;
        let names = node_names(self.handles).await?;
        let mut pause = POLL_INTERVAL.0;
        let mut seen = String::new();
        let mut changed_at = Instant::now();
        loop {
            let view = self.view_after_change().await?;
            let app = view.app(name).ok_or_else(|| missing(name))?;
            let status = app_status(&view, &names, name, app);
            if is_ready(&status, node) {
                return self.done(name, "ready", None).await;
            }
            if !app.runs() || has_failed(&status, node) {
                return Err(Failure::failed(describe(&status)));
            }
            let latest = progress(&view, name, &status);
            if latest != seen {
                seen = latest;
                changed_at = Instant::now();
            }
            let limit = WAIT_MAX + Duration::from_millis(app.definition.start_within.0);
            if changed_at.elapsed() >= limit {
                return Err(Failure::new(Code::TimedOut, describe(&status)));
            }
            sleep(pause).await;
            pause = (pause * 2).min(POLL_INTERVAL.1);
        }
    }
}

fn is_ready(status: &AppDoc, node: Option<NodeId>) -> bool {
    let ready = || status.instances.iter().filter(|it| it.state == State::Ready);
    let is_there = node.is_none_or(|node| ready().any(|it| it.node == node.to_string()));
    status.state == "ready" && is_there && ready().all(|it| it.current)
}

/// Returns whether `node`, or else the application, has given up. A failure from before a restart
/// does not count.
fn has_failed(status: &AppDoc, node: Option<NodeId>) -> bool {
    let mut failed = status.instances.iter().filter(|it| it.current && it.state == State::Failed);
    match node {
        Some(node) => failed.any(|it| it.node == node.to_string()),
        None => status.state != "ready" && failed.next().is_some(),
    }
}

/// Returns a text that changes when an instance becomes ready, or a stop or a copy advances.
fn progress(view: &View, name: &Name, status: &AppDoc) -> String {
    let ready = status.instances.iter().filter(|it| it.current && it.state == State::Ready).count();
    let details = view.reports(name).filter_map(|(_, report)| report.details.as_ref());
    details.fold(ready.to_string(), |all, it| all + &it.transfer + &it.stop)
}

fn describe(status: &AppDoc) -> String {
    let name = &status.name;
    let why = status.why.as_deref().unwrap_or("the request has not taken effect");
    format!("`{name}` is not ready as requested: {why}. See `quorate app status {name}`")
}
