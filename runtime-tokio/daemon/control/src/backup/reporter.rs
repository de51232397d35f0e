//! Records a writer's progress in the registry. It has a loop of its own, because the writer may wait for
//! the location for ever.

use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_core::apps::values::Name;
use quorate_core::procedures::backup::coverage::{self, Progress, REPORT_INTERVAL_MS};
use quorate_core::procedures::backup::plan::Plan;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::handles::NodeHandles;

/// Delay before a write to the registry is repeated.
const RETRY: Duration = Duration::from_secs(2);

/// Records `progress` with the data of `app`, or else with the cluster's part, until it is dropped.
pub(super) async fn run(
    handles: &NodeHandles,
    plan: &Plan,
    app: Option<&Name>,
    mut progress: watch::Receiver<Progress>,
) {
    let registry = Registry::new(handles.node.cluster());
    let kind = |it: &Progress| (it.current_ms.is_some(), it.error.is_some());
    loop {
        let latest = progress.borrow().clone();
        if let Err(error) = coverage::record(&registry, plan, app, &latest).await {
            debug!(%error, "cannot record the progress of a backup now");
            sleep(RETRY).await;
            continue;
        }

        let change = async { drop(progress.wait_for(|it| kind(it) != kind(&latest)).await) };
        let _ = timeout(Duration::from_millis(REPORT_INTERVAL_MS), change).await;
    }
}
