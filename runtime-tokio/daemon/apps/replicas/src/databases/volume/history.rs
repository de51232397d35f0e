//! Records a volume's restore points with the times for which they are valid, and removes old ones.

use std::time::Duration;

use quorate_core::apps::definition::history::Tiers;
use quorate_core::apps::record::Synced;
use quorate_core::apps::values::Id;
use quorate_core::machine::Time;
use quorate_core::replication::timeline::State;
use quorate_platform::clock::boot_ns;
use quorate_platform::fs;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::node::cluster::Read;
use quorate_volume::account::Decision;
use quorate_volume::retention::{Pressure, Retention};
use quorate_volume_host::View;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{OpenVolume, Result, VolumeError, blocking, failed, lock};
use crate::databases::replica::is_listed;
use crate::databases::{history, timelines};

/// Interval at which the history is trimmed while the disk has space.
const MAINTAIN_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a replica that is out of sync checks whether it is back.
const IN_SYNC_POLL: Duration = Duration::from_millis(250);

/// Returns the limits of a history with these `tiers`.
pub(super) fn retention(tiers: Tiers) -> Retention {
    let mut retention = Retention::default();
    retention.seconds_ms = tiers.seconds.map(|it| it.0);
    retention.minutes_ms = tiers.minutes.map(|it| it.0);
    retention
}

impl OpenVolume {
    /// Trims the history until the replica fails.
    pub(super) async fn maintain(&self) -> Result<()> {
        let mut due = Instant::now();
        let mut was_tight = false;
        loop {
            let Decision { pressure, is_tight, .. } = self.decision().await?;
            was_tight |= is_tight;
            if pressure.thin_above.is_some() || Instant::now() >= due {
                if self.trim_history(pressure, was_tight).await? {
                    continue;
                }
                (due, was_tight) = (Instant::now() + MAINTAIN_INTERVAL, is_tight);
            }
            sleep(self.share.interval()).await;
        }
    }

    /// Returns whether there is more to do.
    async fn trim_history(&self, pressure: Pressure, was_tight: bool) -> Result<bool> {
        // Unlike a database's compaction, this goes on without the registry, because it also keeps the disk
        // from filling.
        let release_ms = history::release_point_ms(&self.node_context, &self.spec).await;

        let mut retention = retention(self.context.borrow().tiers);
        retention.now_ms = wall().0;
        retention.keep_ms = self.spec.retention.as_millis() as u64;
        retention.exact_ms = release_ms.ok().flatten();
        retention.pressure = pressure;

        let (has_more, oldest_ms) = self
            .call_store(move |store, files| {
                let has_more = store.maintain(files, Time(boot_ns() / 1_000), &retention)?;
                Ok((has_more, store.points().next().map(|oldest| oldest.at_ms)))
            })
            .await?;
        lock(&self.share.reach).on_oldest(oldest_ms, was_tight, &retention);
        Ok(has_more)
    }

    /// Records restore points for as long as the replica is open.
    pub(super) async fn record_history(&self) {
        if self.spec.retention.is_zero() {
            return std::future::pending().await;
        }

        let mut last_error = String::new();
        let mut is_paired = false;
        loop {
            // A row may refer to a file that is still in the page cache.
            let synced = if is_paired { self.sync_if_mounted().await } else { Ok(()) };
            let recorded = match synced {
                Ok(()) => self.check().await,
                Err(error) => Err(error),
            };
            let is_in_sync = !matches!(recorded, Err(VolumeError::NotInSync));
            let is_idle = matches!(recorded, Ok(true));

            let why = recorded.err().filter(|_| is_in_sync).map(|it| it.to_string());
            if let Some(why) = why.as_ref().filter(|why| **why != last_error) {
                warn!(app = %self.spec.app, why, "cannot record the volumes' history");
            }
            last_error = why.unwrap_or_default();

            sleep(if is_in_sync { timelines::pause(is_idle) } else { IN_SYNC_POLL }).await;
            let referring = self.context.borrow().referring.clone();
            is_paired = is_in_sync && !referring.is_empty();
            if is_paired {
                history::record_rows(&self.node_context.restore_points, &referring).await;
            }
        }
    }

    /// Checks that the replica has every acknowledged write. This needs a linearizable read of the
    /// registry, because a partitioned node cannot know it.
    pub(super) async fn check_in_sync(&self) -> Result<()> {
        let node = &self.node_context.node;
        let read = node.cluster().get(self.spec.key(), Read::Linearizable).await;
        let (_, item) = read?;
        let set = item.and_then(|item| serde_json::from_slice::<Synced>(&item.value).ok());
        // Before the first start, nothing has been acknowledged.
        let is_member = set.is_none_or(|set| set.members.contains(&Id(node.id())));
        (is_member && self.position().await.is_some()).then_some(()).ok_or(VolumeError::NotInSync)
    }

    /// Records the current state in the history, with what a program on this node has written so far.
    pub(in crate::databases) async fn record_point_now(&self) -> Result<()> {
        self.sync_if_mounted().await?;
        self.record_point().await
    }

    pub(super) async fn sync_if_mounted(&self) -> Result<()> {
        let Some(barrier) = self.mounts.barrier() else { return Ok(()) };
        barrier.sync().await
    }

    pub(super) async fn record_point(&self) -> Result<()> {
        self.check().await.map(drop)
    }

    /// Records a restore point, and returns whether the replica has been idle since the last.
    async fn check(&self) -> Result<bool> {
        let mut recorder = self.recorder.lock().await;
        let me = self.node_context.node.id();
        let is_member = move |replica: &quorate_volume::Replica| is_listed(replica.machine(), me);

        // The replica's own copy of the set spares the registry most reads of one that is out of sync.
        if !self.query(is_member).await? || self.check_in_sync().await.is_err() {
            recorder.on_out_of_sync();
            return Err(VolumeError::NotInSync);
        }

        let position = self.position().await.ok_or(VolumeError::NotInSync)?;
        let (_, point) = self.snapshot().await?;
        let check = recorder.check(Time(boot_ns() / 1_000), wall(), point.number, position);

        let folder = self.spec.history_dir.clone();
        blocking(move || fs::create_dir_all(&folder).map_err(failed("create", &folder))).await?;
        Ok(self.node_context.timelines.observe(&self.spec.history_dir, check, false).await?)
    }

    /// Returns the restore point for a time, or else the time of the earliest one.
    pub(in crate::databases) async fn point_at(
        &self,
        at_ms: u64,
    ) -> Result<std::result::Result<State, Option<u64>>> {
        let points = |store: &mut quorate_volume::Store| -> Vec<State> {
            store.points().map(|point| (point.number, point.at_ms)).collect()
        };
        let states = self.call_store(move |store, _| Ok(points(store))).await?;
        let folder = self.spec.history_dir.clone();
        let timeline = blocking(move || Ok(timelines::read(&folder, 0)?)).await?;
        // The interval's first point may be gone, and a later one must not stand for its time.
        let found = timeline.state_at(&states, at_ms).filter(|(_, taken_ms)| *taken_ms <= at_ms);
        Ok(found.ok_or(states.first().map(|(_, taken_ms)| *taken_ms)))
    }

    /// Returns a view of the state at a time, and when that was recorded.
    pub(super) async fn view_at(&self, at_ms: u64) -> Result<(View, u64)> {
        let (point, taken_ms) = self.point_at(at_ms).await?.map_err(|_| VolumeError::NoState)?;
        let view = View::new(self.volume.clone());
        blocking(move || Ok(view.open(point).map(|()| (view, taken_ms))?)).await
    }
}
