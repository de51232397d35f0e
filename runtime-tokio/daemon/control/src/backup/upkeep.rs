//! Carries out this node's [duties](duty) while the cluster's backups are on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::State;
use quorate_core::apps::values::Name;
use quorate_core::procedures::backup::coverage;
use quorate_core::procedures::backup::duty::{self, Duty, LOCK, UNREADY_GRACE_MS};
use quorate_core::procedures::backup::plan::Plan;
use quorate_runtime_tokio::node::cluster::{ClusterError, Read};
use quorate_runtime_tokio::task;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::following::{self, Subject};
use super::setting::{self, Setting};
use super::shipping;
use crate::handles::NodeHandles;

/// Interval at which the setting and the applications are looked up.
const TICK: Duration = Duration::from_secs(2);
/// The time after which a dead writer of the cluster's part is replaced.
const LOCK_TTL: Duration = Duration::from_secs(15);
/// The time after which a node queues for the lock again.
const LOCK_WAIT: Duration = Duration::from_secs(3_600);

type Task = AbortOnDropHandle<()>;

/// The work for one setting. Dropping it ends that.
struct Work {
    enabled: Arc<(Plan, Setting)>,
    of_cluster: Option<Task>,
    of_apps: BTreeMap<Name, (Duty, Definition, Task)>,
}

pub(super) async fn run(handles: &Arc<NodeHandles>) {
    let mut work: Option<Work> = None;
    loop {
        sleep(TICK).await;
        // A node that cannot read the setting has no duties. If nobody can, the silence is reported.
        let Ok(Some(enabled)) = setting::with_plan(handles, Read::Local).await else {
            work = None;
            continue;
        };

        work.take_if(|it| *it.enabled != enabled);
        let new =
            || Work { enabled: Arc::new(enabled), of_cluster: None, of_apps: BTreeMap::new() };
        if let Err(error) = work.get_or_insert_with(new).assign(handles).await {
            debug!(%error, "cannot look up what to back up now");
        }
    }
}

impl Work {
    async fn assign(&mut self, handles: &Arc<NodeHandles>) -> Result<(), ClusterError> {
        let registry = Registry::new(handles.node.cluster());
        let view = registry.heard().await?;
        let withheld = duty::withheld(registry.cluster(), Read::Local).await?;

        if handles.apps.is_none() && !duty::falls_to_all(&view) {
            self.of_cluster = None;
        } else if self.of_cluster.is_none() {
            let work = keep_cluster(Arc::clone(handles), Arc::clone(&self.enabled));
            self.of_cluster = Some(AbortOnDropHandle::new(task::spawn(work)));
        }

        let Some(apps) = &handles.apps else { return Ok(()) };
        let ready = apps.here().into_iter().filter(|(_, report)| report.state == State::Ready);
        let ready: Vec<Name> = ready.map(|(name, _)| name).collect();
        let mut earlier = std::mem::take(&mut self.of_apps);
        for (name, app) in view.apps().filter(|(name, _)| !withheld.contains(*name)) {
            let Some(due) = duty::of(&view, name, handles.node.id(), ready.contains(name)) else {
                continue;
            };
            let same = earlier.remove(name).filter(|it| it.0 == due && it.1 == app.definition);
            let assigned = same.unwrap_or_else(|| {
                let enabled = Arc::clone(&self.enabled);
                let work = keep_app(Arc::clone(handles), enabled, name.clone(), due);
                (due, app.definition.clone(), AbortOnDropHandle::new(task::spawn(work)))
            });
            self.of_apps.insert(name.clone(), assigned);
        }
        Ok(())
    }
}

/// Backs up the cluster's part whenever this node has the lock. After a failure it is the next node's turn.
async fn keep_cluster(handles: Arc<NodeHandles>, enabled: Arc<(Plan, Setting)>) {
    let (plan, setting) = &*enabled;
    loop {
        if let Ok(guard) = handles.node.cluster().lock(LOCK, LOCK_TTL, LOCK_WAIT).await {
            tokio::select! {
                _ = guard.lost() => {}
                () = following::run(&handles, plan, setting, Subject::Cluster) => {}
                () = forget_removed(&handles) => {}
            }
            // Otherwise it expires.
            let _ = guard.release().await;
        }
        sleep(TICK).await;
    }
}

async fn forget_removed(handles: &NodeHandles) {
    let registry = Registry::new(handles.node.cluster());
    loop {
        if let Err(error) = coverage::forget_removed(&registry).await {
            debug!(%error, "cannot delete the records of removed applications now");
        }
        sleep(TICK).await;
    }
}

async fn keep_app(
    handles: Arc<NodeHandles>,
    enabled: Arc<(Plan, Setting)>,
    name: Name,
    duty: Duty,
) {
    let (plan, setting) = &*enabled;
    let subject = match duty {
        Duty::Ship => return shipping::to_setting(handles, name, plan, setting.clone()).await,
        Duty::Stopped => Subject::Stopped(&name),
        Duty::Unready => {
            sleep(Duration::from_millis(UNREADY_GRACE_MS)).await;
            Subject::Unready(&name)
        }
    };
    loop {
        following::run(&handles, plan, setting, subject).await;
    }
}
