//! Waits until an application is ready after a start, a restart or a move.

use std::time::Duration;

use quorate_core::apps::record::{State, View};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use tokio::time::{Instant, sleep};

use crate::app::status::app_status;
use crate::app::{Apps, POLL_INTERVAL, WAIT_MAX, missing, node_names, requested};
use crate::declaration::prelude::*;
use crate::protocol::Code;
use crate::protocol::app::{AppDoc, AppState, DoneDoc, Outcome};

pub(super) const DECLARATION: Declaration = declare::<AwaitReady>();

/// Waits until every instance is ready with the current definition, one of them on `node`, for as long as the
/// application makes progress.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AwaitReady {
    pub(super) name: Name,
    pub(super) node: Option<String>,
}

impl Operation for AwaitReady {
    const FAMILY: Family = Family::App;
    const NAME: &str = "await_ready";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let apps = Apps::new(context);
        let name = &self.name;
        let node = requested(apps.handles, self.node).await?;
        let names = node_names(apps.handles).await?;

        let mut pause = POLL_INTERVAL.0;
        let mut seen = String::new();
        let mut changed_at = Instant::now();
        loop {
            let view = apps.view_after_change().await?;
            let app = view.app(name).ok_or_else(|| missing(name))?;
            let status = app_status(&view, &names, name, app);
            if is_ready(&status, node) {
                return replies.send(DoneDoc::new(name, Outcome::Ready, None)).await;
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
    status.state == AppState::Ready && is_there && ready().all(|it| it.current)
}

/// Returns whether `node`, or else the application, has given up. A failure from before a restart
/// does not count.
fn has_failed(status: &AppDoc, node: Option<NodeId>) -> bool {
    let mut failed = status.instances.iter().filter(|it| it.current && it.state == State::Failed);
    match node {
        Some(node) => failed.any(|it| it.node == node.to_string()),
        None => status.state != AppState::Ready && failed.next().is_some(),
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
