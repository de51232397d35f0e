//! Continuous shipping: a primary takes snapshots of its application, and appends the changed pages
//! to the latest one. Neither waits for the other, and no commit waits for them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_app_host::Database;
use quorate_app_host::registry::Registry;
use quorate_backup::{Increment, IncrementWriter};
use quorate_core::apps::record::{App, State};
use quorate_core::apps::snapshots::{ChainSize, MAX_INCREMENT_BYTES, Snapshots};
use quorate_core::apps::words::Name;
use quorate_core::apps::zone::proof::Positions;
use quorate_platform::fs::write_through;
use quorate_runtime_tokio::task;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::save::defect;
use super::snapshots::{self, Checksums, failure};
use crate::date::now_ms;
use crate::hosted::{Hosted, blocking};
use crate::protocol::{Code, Failure};

/// Interval at which the applications and their settings are looked up.
const TICK: Duration = Duration::from_secs(1);
/// Maximum delay before a failed snapshot is retried.
const RETRY: Duration = Duration::from_secs(30);
/// Interval between status reports. Each is a write to the registry.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum interval between checks that the location still has the snapshot.
const VERIFY_INTERVAL: Duration = Duration::from_secs(60);
/// Time after which a folder that has not completed a write is reported.
const HUNG_AFTER: Duration = Duration::from_secs(15);

/// Ships the applications that are ready on this node.
pub(super) async fn run(hosted: &Arc<Hosted>) {
    let (Some(apps), mut tasks) = (&hosted.apps, BTreeMap::new()) else { return };
    let (registry, mut finishing) = (Registry::new(hosted.node.cluster()), JoinSet::new());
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
                let (hosted, name) = (Arc::clone(hosted), name.clone());
                let shipper = Shipper { hosted, name, settings, shared: Mutex::default() };
                (definition, AbortOnDropHandle::new(task::spawn(shipper.run())))
            });
            tasks.insert(name, task);
        }
        while finishing.try_join_next().is_some() {}
        for name in earlier.into_keys() {
            finishing.spawn(task::boxed(finish(Arc::clone(hosted), name)));
        }
    }
}

/// Takes a last snapshot once an application has stopped, since no other primary will.
async fn finish(hosted: Arc<Hosted>, name: Name) {
    let registry = Registry::new(hosted.node.cluster());
    let is_open = || hosted.apps.as_ref().is_some_and(|apps| !apps.databases(&name).is_empty());
    while let Ok(Some(app)) = registry.heard_app(&name).await
        && app.stopped
        && app.definition.snapshots.is_some()
    {
        if !is_open() {
            if let Err(error) = snapshots::create(&hosted, &name, true).await {
                warn!(app = %name, %error, "the snapshot of the stopped application has failed");
            }
            return;
        }
        sleep(TICK).await;
    }
}

/// A snapshot and its increments.
struct Chain {
    writer: IncrementWriter,
    size: ChainSize,
    /// The state after the last increment, including a pending one. `None` if none can follow.
    checksums: Option<Checksums>,
    /// The replicas' positions just before that state was read.
    positions: Option<Positions>,
    /// An increment that may not be stored yet.
    pending: Option<Increment>,
    /// The time up to which the location has every commit.
    current_ms: u64,
}

/// What the loops of a [`Shipper`] tell each other.
#[derive(Default)]
struct Shared {
    /// A new snapshot, to which the next increments belong.
    chain: Option<Chain>,
    /// Whether the current snapshot is gone, or is not worth continuing.
    needs_snapshot: bool,
    snapshot_error: Option<String>,
    ship_error: Option<String>,
    /// Whether the folder that receives the snapshots has stopped answering.
    is_hung: bool,
    /// The time up to which the location has every commit.
    current_ms: Option<u64>,
    /// Whether that time has to be reported at once.
    is_new: bool,
}

struct Shipper {
    hosted: Arc<Hosted>,
    name: Name,
    settings: Snapshots,
    shared: Mutex<Shared>,
}

impl Shipper {
    async fn run(self) {
        tokio::join!(self.take_snapshots(), self.ship_increments(), self.probe(), self.report());
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns handles that must not be kept, because they keep the replicas open.
    fn databases(&self) -> Vec<Database> {
        self.hosted.apps.as_ref().map(|apps| apps.databases(&self.name)).unwrap_or_default()
    }

    async fn take_snapshots(&self) {
        let every = Duration::from_millis(self.settings.every.0);
        loop {
            let (began, positions) = (Instant::now(), Database::positions(&self.databases()).await);
            let error = match self.take_snapshot(positions.clone()).await {
                Ok(defect) => defect,
                Err(why) => Some(format!("the last snapshot has failed: {why}")),
            };
            self.shared().snapshot_error.clone_from(&error);
            if let Some(error) = error {
                warn!(app = %self.name, error, "a snapshot has failed");
                sleep(every.min(RETRY).max(began.elapsed())).await;
                continue;
            }
            // Snapshots take at most half of the time.
            sleep(began.elapsed()).await;
            while !self.shared().needs_snapshot
                && (began.elapsed() < every
                    || Database::positions(&self.databases()).await == positions)
            {
                sleep(TICK).await;
            }
        }
    }

    /// Returns a warning if the snapshot is incomplete or its retention has failed.
    async fn take_snapshot(&self, positions: Option<Positions>) -> Result<Option<String>, Failure> {
        let stored = snapshots::store(&self.hosted, &self.name, true).await;
        let (destination, mut created, checksums) = stored?;
        let backup = &created.backup;
        if backup.complete {
            let chain = Chain {
                writer: destination.open().await?.append_to(&backup.id).await.map_err(failure)?,
                size: ChainSize { snapshot_bytes: backup.bytes, ..ChainSize::default() },
                checksums,
                positions,
                pending: None,
                current_ms: backup.created_ms,
            };
            let mut shared = self.shared();
            (shared.chain, shared.needs_snapshot) = (Some(chain), false);
        }
        destination.prune(&mut created).await;
        Ok(defect(&created))
    }

    async fn ship_increments(&self) {
        let Snapshots { every, ship, .. } = self.settings;
        let interval = if ship.0 == 0 { TICK } else { Duration::from_millis(ship.0) };
        let verify_interval = VERIFY_INTERVAL.min(Duration::from_millis(every.0));
        let (mut chain, mut checked_at, mut due_at) = (None, Instant::now(), Instant::now());
        let mut ship_error = None;
        let last_scrub = || self.hosted.scrubber.as_ref()?.state().status.last?.finished_ms;
        let mut scrubbed_ms = last_scrub();
        loop {
            let began = Instant::now();
            let new = self.shared().chain.take();
            let is_new = new.is_some();
            (chain, ship_error) = (new.or(chain), ship_error.filter(|_| !is_new));
            if let Some(chain) = chain.as_mut().filter(|_| began >= due_at) {
                let was_scrubbed = std::mem::replace(&mut scrubbed_ms, last_scrub()) != scrubbed_ms;
                let verify = was_scrubbed || checked_at.elapsed() >= verify_interval;
                checked_at = if verify { began } else { checked_at };
                let shipped = self.ship(chain, verify).await;
                ship_error = shipped.err().map(|why| format!("changes are not shipped: {why}"));
                due_at = began + interval;
            }
            {
                let mut shared = self.shared();
                shared.ship_error.clone_from(&ship_error);
                shared.current_ms = chain.as_ref().map(|chain| chain.current_ms);
                shared.is_new |= is_new;
            }
            sleep(interval.min(TICK).saturating_sub(began.elapsed()).max(interval.min(TICK) / 4))
                .await;
        }
    }

    /// Notices a folder that hangs, as on a lost NFS server. Requests to an object store time out instead.
    async fn probe(&self) {
        // The simulated disk never hangs.
        while self.settings.to.starts_with('/') && !cfg!(madsim) {
            let folder = PathBuf::from(&self.settings.to);
            let mut probe = pin!(blocking(move || write_through(&folder)));
            // Shipping reports the errors.
            if timeout(HUNG_AFTER, &mut probe).await.is_err() {
                self.shared().is_hung = true;
                drop(probe.await);
                self.shared().is_hung = false;
            }
            sleep(REPORT_INTERVAL).await;
        }
    }

    /// Has a loop of its own, because the others may wait for the location for ever.
    async fn report(&self) {
        let mut reported = None;
        let mut reported_at = Instant::now();
        loop {
            let (mut warning, current_ms, is_new) = {
                let mut shared = self.shared();
                let hung = shared.is_hung.then(|| {
                    format!("snapshots are not stored, because {} hangs", self.settings.to)
                });
                let warning = hung.or(shared.snapshot_error.clone()).or(shared.ship_error.clone());
                (warning, shared.current_ms, std::mem::take(&mut shared.is_new))
            };
            if is_new || warning != reported || reported_at.elapsed() >= REPORT_INTERVAL {
                reported.clone_from(&warning);
                reported_at = Instant::now();
                for database in self.databases() {
                    database.report_snapshot(current_ms, &warning.take().unwrap_or_default());
                }
            }
            sleep(TICK / 4).await;
        }
    }

    /// Stores what has changed since the last call. `verify` also checks that the earlier data is
    /// still at its location, which someone may have emptied.
    async fn ship(&self, chain: &mut Chain, verify: bool) -> Result<(), Failure> {
        if verify && !chain.writer.exists(chain.size.increments).await.map_err(failure)? {
            warn!(app = %self.name, "the latest snapshot is damaged or incomplete: taking another");
            (chain.checksums, chain.positions, chain.pending) = (None, None, None);
            self.request_snapshot();
        }
        if chain.pending.is_none() {
            chain.pending = self.next_increment(chain).await?;
        }
        let Some(increment) = &chain.pending else { return Ok(()) };
        if let Err(error) = chain.writer.put(chain.size.increments + 1, increment).await {
            // The location may have been deleted.
            self.request_snapshot();
            return Err(failure(error));
        }
        chain.size.increments += 1;
        chain.size.increment_bytes += increment.bytes();
        (chain.current_ms, chain.pending) = (increment.at_ms, None);
        if chain.size.needs_snapshot() {
            self.request_snapshot();
        }
        Ok(())
    }

    fn request_snapshot(&self) {
        let mut shared = self.shared();
        shared.needs_snapshot |= shared.chain.is_none();
    }

    async fn next_increment(&self, chain: &mut Chain) -> Result<Option<Increment>, Failure> {
        let (at_ms, databases) = (now_ms(), self.databases());
        // Without positions, a replica may be missing commits.
        let Some(positions) = Database::positions(&databases).await else { return Ok(None) };
        if chain.positions.as_ref() == Some(&positions) {
            chain.current_ms = at_ms;
            return Ok(None);
        }
        if self.settings.ship.0 == 0 {
            return Ok(None);
        }
        let Some(mut checksums) = chain.checksums.clone() else {
            self.request_snapshot();
            return Ok(None);
        };
        let (mut increment, mut has_changed) = (Increment { at_ms, changes: Vec::new() }, false);
        for (name, baseline) in &mut checksums {
            // A later database may have changed since its position was read, and rows of an earlier
            // one may refer to that change.
            let before = chain.positions.as_ref().and_then(|it| it.get(name));
            has_changed |= before != positions.get(name);
            if !has_changed {
                continue;
            }
            let Some(database) = databases.iter().find(|it| it.name() == name) else {
                return Ok(None);
            };
            let room = MAX_INCREMENT_BYTES.saturating_sub(increment.bytes());
            let change = database.increment(baseline.clone(), room).await;
            let Some((change, now)) = change.map_err(|why| Failure::new(Code::Failed, why))? else {
                chain.checksums = None;
                self.request_snapshot();
                return Ok(None);
            };
            if !change.is_empty() {
                increment.changes.push((name.to_string(), change.into()));
            }
            *baseline = now;
        }
        (chain.checksums, chain.positions) = (Some(checksums), Some(positions));
        Ok(Some(increment).filter(|it| !it.changes.is_empty()))
    }
}
