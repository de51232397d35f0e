//! Runs [continuous shipping](shipping) for the applications whose primary is this node.

use std::collections::BTreeMap;
use std::ops::DerefMut;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_app_host::{Baseline, Database};
use quorate_backup::{Increment, IncrementWriter};
use quorate_core::apps::definition::snapshots::Snapshots;
use quorate_core::apps::record::{App, State};
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::proof::Positions;
use quorate_core::procedures::backup::coverage::Progress;
use quorate_core::procedures::backup::plan::Plan;
use quorate_core::procedures::backup::shipping::{
    self, Change, Primary, Shared, Snapshot, Warning,
};
use quorate_platform::fs::write_through;
use quorate_runtime_tokio::task;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::reporter;
use super::save::defect;
use super::setting::Setting;
use super::snapshots::{self, Destination, failure};
use crate::date::now_ms;
use crate::handles::{NodeHandles, blocking};
use crate::protocol::backup::CreatedDoc;
use crate::protocol::{Code, Failure};

/// Interval at which the applications and their settings are looked up.
const TICK: Duration = Duration::from_secs(1);
/// Interval between status reports. Each is a write to the registry.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Time after which a folder that has not completed a write is reported.
const HUNG_AFTER: Duration = Duration::from_secs(15);

/// Ships the applications that are ready on this node to the locations in their definitions.
pub(super) async fn run(handles: &Arc<NodeHandles>) {
    let (Some(apps), mut tasks) = (&handles.apps, BTreeMap::new()) else { return };
    let (registry, mut finishing) = (Registry::new(handles.node.cluster()), JoinSet::new());
    loop {
        sleep(TICK).await;
        let mut earlier = std::mem::take(&mut tasks);
        for (name, report) in apps.here() {
            let databases =
                if report.state == State::Ready { apps.databases(&name) } else { Vec::new() };
            if databases.is_empty() {
                continue;
            }
            let Ok(Some(App { definition, .. })) = registry.heard_app(&name).await else {
                tasks.extend(earlier.remove_entry(&name));
                continue;
            };
            let Some(settings) = definition.snapshots.clone() else {
                databases.iter().for_each(|it| it.report_snapshot(None, ""));
                continue;
            };
            let task = earlier.remove(&name).filter(|(known, _)| *known == definition);
            let task = task.unwrap_or_else(|| {
                let shipper = Shipper::new(Arc::clone(handles), name.clone(), settings);
                (definition, AbortOnDropHandle::new(task::spawn(shipper.run())))
            });
            tasks.insert(name, task);
        }
        while finishing.try_join_next().is_some() {}
        for name in earlier.into_keys() {
            finishing.spawn(task::boxed(finish(Arc::clone(handles), name)));
        }
    }
}

/// Ships an application to the cluster's location, until it is dropped.
pub(super) async fn to_setting(
    handles: Arc<NodeHandles>,
    name: Name,
    plan: &Plan,
    setting: Setting,
) {
    let (progress, published) = watch::channel(Progress::default());
    let mut shipper = Shipper::new(Arc::clone(&handles), name.clone(), snapshots::rules(&setting));
    shipper.of_cluster = Some((setting, progress));
    tokio::join!(Box::pin(shipper.run()), reporter::run(&handles, plan, Some(&name), published));
}

/// Takes a last snapshot once an application has stopped, since no other primary will.
async fn finish(handles: Arc<NodeHandles>, name: Name) {
    let registry = Registry::new(handles.node.cluster());
    let is_open = || handles.apps.as_ref().is_some_and(|apps| !apps.databases(&name).is_empty());
    while let Ok(Some(app)) = registry.heard_app(&name).await
        && app.stopped
        && app.definition.snapshots.is_some()
    {
        if !is_open() {
            if let Err(error) = snapshots::create(&handles, &name, true).await {
                warn!(app = %name, %error, "the snapshot of the stopped application has failed");
            }
            return;
        }
        sleep(TICK).await;
    }
}

struct Shipper {
    handles: Arc<NodeHandles>,
    name: Name,
    settings: Snapshots,
    /// The cluster's setting and the receiver of the progress, unless it ships to the definition's location.
    of_cluster: Option<(Setting, watch::Sender<Progress>)>,
    started: Instant,
    shared: Mutex<Shared<Shipper>>,
    /// Whether the folder that receives the snapshots has stopped answering.
    is_hung: AtomicBool,
}

impl Shipper {
    fn new(handles: Arc<NodeHandles>, name: Name, settings: Snapshots) -> Shipper {
        Shipper {
            handles,
            name,
            settings,
            of_cluster: None,
            started: Instant::now(),
            shared: Mutex::default(),
            is_hung: AtomicBool::new(false),
        }
    }

    async fn run(self) {
        let snapshots = shipping::take_snapshots(&self);
        tokio::join!(snapshots, shipping::ship_increments(&self), self.probe(), self.report());
    }

    /// Notices a folder that hangs, as on a lost NFS server. Requests to an object store time out instead.
    async fn probe(&self) {
        // The simulated disk never hangs.
        while self.settings.to.starts_with('/') && !cfg!(madsim) {
            let folder = PathBuf::from(&self.settings.to);
            let mut probe = pin!(blocking(move || write_through(&folder)));
            // Shipping reports the errors.
            if timeout(HUNG_AFTER, &mut probe).await.is_err() {
                self.is_hung.store(true, Ordering::Relaxed);
                drop(probe.await);
                self.is_hung.store(false, Ordering::Relaxed);
            }
            sleep(REPORT_INTERVAL).await;
        }
    }

    /// Has a loop of its own, because the others may wait for the location for ever.
    async fn report(&self) {
        let mut reported = None;
        let mut reported_at = Instant::now();
        loop {
            let report = self.shared().take_report();
            let hung = || format!("snapshots are not stored, because {} hangs", self.settings.to);
            let mut warning = self.is_hung.load(Ordering::Relaxed).then(hung).or(report.warning);
            if let Some((_, progress)) = &self.of_cluster {
                progress.send_replace(Progress { current_ms: report.current_ms, error: warning });
            } else if report.is_new
                || warning != reported
                || reported_at.elapsed() >= REPORT_INTERVAL
            {
                reported.clone_from(&warning);
                reported_at = Instant::now();
                for database in self.replicas() {
                    database
                        .report_snapshot(report.current_ms, &warning.take().unwrap_or_default());
                }
            }
            sleep(TICK / 4).await;
        }
    }
}

impl Primary for Shipper {
    type Error = Failure;
    type Replicas = Vec<Database>;
    type Baseline = Baseline;
    type Receipt = (Destination, CreatedDoc);
    type Writer = IncrementWriter;

    fn settings(&self) -> &Snapshots {
        &self.settings
    }

    fn shared(&self) -> impl DerefMut<Target = Shared<Shipper>> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn monotonic_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn wall_ms(&self) -> u64 {
        now_ms()
    }

    async fn sleep(&self, ms: u64) {
        sleep(Duration::from_millis(ms)).await;
    }

    fn last_scrub_ms(&self) -> Option<u64> {
        self.handles.scrubber.as_ref()?.state().status.last?.finished_ms
    }

    fn warn(&self, warning: Warning<'_>) {
        let app = &self.name;
        match warning {
            Warning::SnapshotFailed(error) => warn!(%app, error, "a snapshot has failed"),
            Warning::SnapshotDamaged => {
                warn!(%app, "the latest snapshot is damaged or incomplete: taking another");
            }
        }
    }

    fn replicas(&self) -> Vec<Database> {
        self.handles.apps.as_ref().map_or_default(|apps| apps.databases(&self.name))
    }

    async fn positions(&self, replicas: &Vec<Database>) -> Option<Positions> {
        Database::positions(replicas).await
    }

    async fn change(
        &self,
        replicas: &Vec<Database>,
        name: &Name,
        since: Baseline,
        max_bytes: u64,
    ) -> Result<Change<Baseline>, Failure> {
        let Some(database) = replicas.iter().find(|it| it.name() == name) else {
            return Ok(Change::Closed);
        };
        let change = database.increment(since, max_bytes).await;
        let change = change.map_err(|why| Failure::new(Code::Failed, why))?;
        Ok(change.map_or(Change::Unavailable, |(pages, now)| Change::Pages(pages.into(), now)))
    }

    async fn store_snapshot(&self) -> Result<Snapshot<Shipper>, Failure> {
        let setting = self.of_cluster.as_ref().map(|(setting, _)| setting);
        let (destination, created, baselines) =
            snapshots::store(&self.handles, &self.name, setting, true).await?;
        Ok(Snapshot {
            created_ms: created.backup.created_ms,
            bytes: created.backup.bytes,
            is_complete: created.backup.complete,
            baselines,
            receipt: (destination, created),
        })
    }

    async fn prune(&self, (destination, mut created): Self::Receipt) -> Option<String> {
        destination.prune(&mut created).await;
        defect(&created)
    }

    async fn append_to(&self, receipt: &Self::Receipt) -> Result<IncrementWriter, Failure> {
        let (destination, created) = receipt;
        destination.open().await?.append_to(&created.backup.id).await.map_err(failure)
    }

    async fn exists(&self, writer: &IncrementWriter, last: u64) -> Result<bool, Failure> {
        writer.exists(last).await.map_err(failure)
    }

    async fn put(
        &self,
        writer: &IncrementWriter,
        number: u64,
        increment: &shipping::Increment,
    ) -> Result<(), Failure> {
        let increment = Increment { at_ms: increment.at_ms, changes: increment.changes.clone() };
        writer.put(number, &increment).await.map_err(failure)
    }
}
