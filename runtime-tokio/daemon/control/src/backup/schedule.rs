//! Scheduled backups.

use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_backup::{Location, Repository, Writer};
use quorate_core::apps::data::paths::replicates;
use quorate_core::procedures::backup::duty;
use quorate_runtime_tokio::node::cluster::Read;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::marker::Marker;
use super::save::{self, defect};
use super::setting::{self, Setting};
use super::support::{backups, cluster_failure, failure, has_user_keys};
use super::wanted::Scope;
use super::{following, half_restored, snapshots};
use crate::backup_state::Schedule;
use crate::cluster::incomplete;
use crate::date::now_ms;
use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::protocol::backup::CreatedDoc;
use crate::protocol::{Code, Failure};

/// How often the wall clock is compared with the schedule.
const TICK: Duration = Duration::from_secs(1);
/// Delay before the first retry of a failed backup. The delay doubles with each further failure, up
/// to the backup interval.
const FIRST_RETRY: Duration = Duration::from_secs(30);
/// How often a folder is checked for its backups between two runs.
const PRESENCE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for asking the leader whether the registry is whole.
const STATE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run(handles: &NodeHandles) {
    let Ok(backups) = backups(handles) else { return };
    let Some(schedule) = backups.schedule() else { return };
    let (mut retry, mut not_before) = (FIRST_RETRY, Instant::now());
    let mut check_at = Instant::now();
    loop {
        sleep(TICK).await;
        if check_at <= Instant::now() {
            note_presence(handles, schedule).await;
            check_at = Instant::now() + PRESENCE_INTERVAL;
        }
        // Use the absolute difference, so that a clock that was once ahead does not suspend the
        // schedule.
        let age = backups.status().last_scheduled_ms.map(|last| now_ms().abs_diff(last));
        let is_due = age.is_none_or(|age| Duration::from_millis(age) >= schedule.every);
        if !is_due || Instant::now() < not_before || awaits_data(handles).await.unwrap_or(false) {
            continue;
        }
        if run_now(handles).await.is_ok_and(|created| created.backup.complete) {
            retry = FIRST_RETRY;
        } else {
            not_before = Instant::now() + retry.min(schedule.every);
            retry = retry.saturating_mul(2).min(schedule.every);
        }
    }
}

/// Shows in the status that the folder has lost its backups, without waiting for the next run.
/// It does not take the backup lock, because a restore is refused while that is held.
async fn note_presence(handles: &NodeHandles, schedule: &Schedule) {
    const PREFIX: &str = "the backups are missing";
    let Ok(backups) = backups(handles) else { return };
    let error = check_mounted(handles, schedule).await.err().map(|why| format!("{PREFIX}: {why}"));
    let shown = backups.status().error;
    // The error of a run stays until the next one.
    if shown != error && shown.is_none_or(|it| it.starts_with(PREFIX)) {
        backups.update(|status| status.error = error);
    }
}

/// Returns whether the node is still empty, or its first data is still arriving. A rebuilt machine has
/// the backup schedule of the lost one, and must not back up its empty state.
pub(super) async fn awaits_data(handles: &NodeHandles) -> Result<bool, Failure> {
    if Marker::read(&handles.data)?.is_some() {
        return Ok(true);
    }
    let in_cluster = handles.node.quick_status().await.map_err(node_failure)?.in_cluster;
    // Once it has begun, the schedule keeps saving the other parts, in backups that are marked.
    if backups(handles)?.status().last_scheduled_ms.is_none() {
        let cluster = handles.node.cluster().with_timeout(STATE_TIMEOUT);
        // Without a quorum, the export decides from this node's copy.
        let is_loading = in_cluster && matches!(incomplete::latest(&cluster).await, Ok(Some(_)));
        if is_loading || half_restored::is_marked(&handles.node).await? {
            return Ok(true);
        }
    }
    let has_stores = handles.stores.as_ref().is_some_and(|stores| !stores.kept().is_empty());
    Ok(!in_cluster && !has_stores && !has_user_keys(&handles.node).await?)
}

/// Creates a backup with the schedule's settings, and records the result.
pub(crate) async fn run_now(handles: &NodeHandles) -> Result<CreatedDoc, Failure> {
    let backups = backups(handles)?;
    let Some(schedule) = backups.schedule() else {
        let in_cluster = handles.node.quick_status().await.map_err(node_failure)?.in_cluster;
        if in_cluster && let Some(setting) = setting::current(handles).await? {
            return Box::pin(create_in_setting(handles, &setting)).await;
        }
        let message = "this node has no `backup` setting: specify a file, a folder or s3://BUCKET/PREFIX, \
                       or run `quorate backup enable LOCATION`";
        return Err(Failure::new(Code::Usage, message));
    };
    let _busy = backups.busy().lock().await;
    let created = create(handles, schedule).await;
    let error = match &created {
        Ok(created) => defect(created),
        Err(failure) => Some(format!("the backup failed: {failure}")),
    };
    match (&error, &created) {
        (None, Ok(created)) => {
            info!(id = created.backup.id, location = created.location, "backup created");
        }
        _ => warn!(error = error.as_deref(), "a scheduled backup needs attention"),
    }
    backups.update(|status| {
        if let Some(created) = created.as_ref().ok().filter(|created| created.backup.complete) {
            status.last = Some(created.into());
            status.last_scheduled_ms = Some(created.backup.created_ms);
        }
        status.failures += u64::from(error.is_some());
        status.error = error;
    });
    created
}

async fn create(handles: &NodeHandles, schedule: &Schedule) -> Result<CreatedDoc, Failure> {
    check_mounted(handles, schedule).await?;
    check_not_replicated(handles, &schedule.location).await?;
    let writer = Writer::create(&schedule.location, schedule.passphrase.clone(), false).await;
    let saver = save::take(handles, writer.map_err(failure)?, Scope::Everything).await?;
    saver.finish(true, Some(schedule.retention)).await
}

/// Stores a snapshot of each application and a backup of the rest at the cluster's location. They are
/// manual ones, which retention does not thin out.
async fn create_in_setting(
    handles: &NodeHandles,
    setting: &Setting,
) -> Result<CreatedDoc, Failure> {
    let view = snapshots::view(handles).await?;
    let withheld = duty::withheld(&handles.node.cluster(), Read::Linearizable).await;
    let withheld = withheld.map_err(|error| cluster_failure(handles, &error))?;
    let mut names: Vec<_> = view.apps().map(|(name, _)| name.clone()).collect();
    names.retain(|name| duty::has_data(&view, name) && !withheld.contains(name));

    let (_, mut created) = following::store_cluster(handles, setting, false).await?;
    for name in &names {
        match snapshots::store(handles, name, Some(setting), false).await {
            Ok((_, CreatedDoc { backup, location, .. }, _)) => {
                created
                    .backup
                    .notes
                    .push(format!("the data of `{name}` is in {} in {location}", backup.id));
                created.backup.missing.extend(backup.missing);
            }
            Err(why) => created.backup.missing.push(format!("the data of `{name}`: {why}")),
        }
    }
    created.backup.complete = created.backup.missing.is_empty();
    Ok(created)
}

/// Refuses a folder whose earlier backups are gone, because its disk is probably not mounted.
async fn check_mounted(
    handles: &NodeHandles,
    Schedule { location, .. }: &Schedule,
) -> Result<(), Failure> {
    if !matches!(location, Location::Folder(_))
        || backups(handles)?.status().last_scheduled_ms.is_none()
    {
        return Ok(());
    }
    let repository = Repository::open(location, None).await.map_err(failure)?;
    if !repository.ids().await.map_err(failure)?.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{location} has none of the earlier backups: mount its disk. If they were deleted on purpose, \
         start again with `quorate backup create {location}`"
    );
    Err(Failure::new(Code::Storage, message))
}

/// Refuses a location in an application's directories, where each backup would contain the earlier ones.
pub(crate) async fn check_not_replicated(
    handles: &NodeHandles,
    location: &Location,
) -> Result<(), Failure> {
    let (Location::File(path) | Location::Folder(path)) = location else { return Ok(()) };
    // Without a registry, the backup has no application either.
    let Ok(view) = Registry::new(handles.node.cluster()).heard().await else { return Ok(()) };
    let mut apps = view.apps().filter(|(name, _)| {
        handles.apps.as_ref().is_some_and(|apps| !apps.databases(name).is_empty())
    });
    let path = path.to_string_lossy();
    let Some((name, _)) = apps.find(|(_, app)| replicates(&app.definition, &path)) else {
        return Ok(());
    };
    let message = format!(
        "{location} is inside the `files` of `{name}`, so each backup would contain the earlier ones: \
         choose another place, or `exclude` it"
    );
    Err(Failure::new(Code::Usage, message))
}
