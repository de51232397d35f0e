//! Keeps a node's own `backup` setting from ending silently with that node. The cluster learns of the
//! schedule, and takes it over where that is safe.

use std::time::Duration;

use quorate_backup::Location;
use quorate_core::apps::values::Id;
use quorate_core::procedures::backup::{coverage, plan};
use quorate_runtime_tokio::node::cluster::Read;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use super::probe;
use super::setting::{self, KeyText, Setting};
use super::support::{backups, cluster_failure, failure, refused};
use crate::backup_state::Schedule;
use crate::handles::NodeHandles;
use crate::protocol::Failure;

/// Interval at which the cluster's record of the schedule is compared with it.
const INTERVAL: Duration = Duration::from_secs(5);
/// Delay before a takeover is tried again, such as during an upgrade.
const RETRY: Duration = Duration::from_secs(300);

pub(super) async fn run(handles: &NodeHandles) {
    let Ok(backups) = backups(handles) else { return };
    let mut not_before = Instant::now();
    loop {
        sleep(INTERVAL).await;
        let Some(schedule) = backups.schedule() else {
            // Removing the setting is an answer, unlike losing the node.
            match coverage::announce(&handles.node.cluster(), None).await {
                Ok(()) => return,
                Err(_) => continue,
            }
        };
        // Until the first backup, the node's own check speaks for it.
        let Some(last_ms) = backups.status().last_scheduled_ms else { continue };
        if announce(handles, schedule, last_ms).await.is_err() || Instant::now() < not_before {
            continue;
        }

        if let Err(error) = Box::pin(adopt(handles, schedule)).await {
            debug!(%error, "the cluster cannot take over this node's backups now");
        }
        not_before = Instant::now() + RETRY;
    }
}

async fn announce(handles: &NodeHandles, schedule: &Schedule, last_ms: u64) -> Result<(), Failure> {
    let own = coverage::Schedule {
        mesh: setting::mesh(handles).await?,
        node: Id(handles.node.id()),
        location: schedule.location.to_string(),
        every_ms: schedule.every.as_millis() as u64,
        last_ms,
    };
    let announced = coverage::announce(&handles.node.cluster(), Some(&own)).await;
    announced.map_err(|error| cluster_failure(handles, &error))
}

/// Makes the schedule the cluster's setting, if it has a bucket and a passphrase. A folder may be on this
/// machine, and nobody would know a generated key.
async fn adopt(handles: &NodeHandles, schedule: &Schedule) -> Result<(), Failure> {
    let key = schedule.passphrase.as_ref().and_then(|it| str::from_utf8(it.expose()).ok());
    let (Location::Bucket { .. }, Some(key)) = (&schedule.location, key) else { return Ok(()) };
    let revision = plan::revision(&handles.node.cluster()).await;
    let revision = revision.map_err(|error| cluster_failure(handles, &error))?;
    if setting::plan(handles, Read::Linearizable).await?.is_some() {
        return Ok(());
    }

    let setting = Setting::from_environment(&schedule.location, KeyText(key.to_owned()))?;
    // This may be the empty replacement of a lost cluster, or a copy of one that still runs.
    if !setting.open_cluster().await?.ids().await.map_err(failure)?.is_empty() {
        return Err(refused("the location has the backups of a cluster already"));
    }
    if let Some(node) = probe::everywhere(handles, &setting).await?.silent.first() {
        return Err(refused(format!("{node} is down, or runs an earlier version")));
    }

    setting::store_at(handles, &setting, revision).await?;
    info!(
        location = setting.location,
        "backups are now a setting of the cluster, with the passphrase as their recovery key: remove \
         `backup` from this node's settings"
    );
    Ok(())
}
