//! Verifies a volume's image and history, and reports the damage that its replica finds.

use std::time::Duration;

use quorate_volume::{BLOCK_BYTES, Error, File, Outcome};
use tokio::time::{Instant, sleep};

use super::{OpenVolume, Result, VolumeError, lock};
use crate::databases::Database;
use crate::databases::damage::DamageReporter;

/// Maximum number of bytes, and the maximum time, of one step in a stopped application's replica.
const CLOSED_STEP_BYTES: u64 = 32 << 20;
const CLOSED_STEP_TIME: Duration = Duration::from_secs(1);
/// Pause before the verification of a busy replica continues.
const RETRY: Duration = Duration::from_millis(500);

/// A restore point, and an offset in its file.
type Cursor = (u64, u64);

/// What a scrub and the report have seen.
#[derive(Debug, Default)]
pub(super) struct Pass {
    /// Where the history's scrub continues.
    history: Cursor,
    /// The number of repairs that have been reported, as the replica counts them in this opening.
    repaired: u64,
    /// Whether the image has damage that was found before this opening, so that the replica does not know it.
    has_earlier_damage: bool,
}

impl Pass {
    pub(super) fn new(damage: &DamageReporter) -> Pass {
        let is_image = |file: &std::path::Path| file.ends_with(File::Image.to_string());
        let has_earlier_damage = damage.unrepaired().iter().any(|it| is_image(&it.file));
        Pass { has_earlier_damage, ..Pass::default() }
    }
}

impl OpenVolume {
    /// Verifies some blocks from `index` on. Returns the bytes read, and where to continue.
    pub(in crate::databases) async fn scrub_image(&self, index: u64) -> Result<(u64, Option<u64>)> {
        let next =
            self.query(move |replica| replica.next_scrubbed(u32::try_from(index).ok()?)).await?;
        let Some(blocks) = next else { return Ok((0, None)) };
        let [start, end] =
            [blocks.start, blocks.end].map(|block| u64::from(block) * BLOCK_BYTES as u64);

        let files = self.volume.files().clone();
        // This also brings the blocks back into the cache, so that commits do not wait for the disk.
        super::blocking(move || {
            Ok(files.reload(start..end).map_err(quorate_volume_host::Failure::from)?)
        })
        .await?;

        let following = u64::from(blocks.end);
        let outcome = self.call(|replica, io| replica.scrub(io, blocks)).await?;
        self.note_damage().await?;
        match outcome {
            Outcome::Done => Ok((end - start, Some(following))),
            _ => Err(VolumeError::NotInSync),
        }
    }

    pub(in crate::databases) async fn scrub_history(
        &self,
        index: u64,
    ) -> Result<(u64, Option<u64>)> {
        let cursor = if index == 0 { (0, 0) } else { lock(&self.scrub).history };
        let (bytes, next) = self.scrub_history_at(cursor).await?;
        lock(&self.scrub).history = next.unwrap_or_default();
        Ok((bytes, next.map(|_| index + 1)))
    }

    async fn scrub_history_at(&self, cursor: Cursor) -> Result<(u64, Option<Cursor>)> {
        match self.call_store(move |store, files| Ok(store.scrub_history(files, cursor))).await? {
            Ok(progress) => Ok(progress),
            Err(Error::Damaged(file)) => {
                let what =
                    "it does not match its checksums, so the restore points up to it are removed";
                self.damage.found(&self.volume.files().path(file), what);
                Ok((0, None))
            }
            Err(error) => Err(quorate_volume_host::Failure::from(error).into()),
        }
    }

    /// Repeats `scrub` for one step, or until it finds damage.
    async fn closed_step<C, F: Future<Output = Result<(u64, Option<C>)>>>(
        &self,
        mut cursor: C,
        scrub: impl Fn(C) -> F,
    ) -> Result<(u64, Option<C>)> {
        let deadline = Instant::now() + CLOSED_STEP_TIME;
        let mut total = 0;
        loop {
            let (bytes, next) = scrub(cursor).await?;
            total += bytes;
            match next.filter(|_| self.damage.unrepaired().is_empty()) {
                Some(next) if total < CLOSED_STEP_BYTES && Instant::now() < deadline => {
                    cursor = next;
                }
                next => return Ok((total, next)),
            }
        }
    }

    /// Finds the damage from before this opening again, which starts its repair. It returns only if the
    /// replica fails.
    pub(super) async fn find_earlier_damage(&self) -> Result<()> {
        let mut next = lock(&self.scrub).has_earlier_damage.then_some(0);
        while let Some(index) = next {
            match self.scrub_image(index).await {
                Ok((_, following)) => next = following,
                Err(VolumeError::NotInSync) => sleep(RETRY).await,
                Err(error) => return Err(error),
            }
        }
        lock(&self.scrub).has_earlier_damage = false;
        std::future::pending().await
    }

    /// Records the replica's findings in the node's list. Returns the number of unrepaired blocks.
    pub(super) async fn note_damage(&self) -> Result<u64> {
        let last_id = self.damage.last_id();
        let knows_all = !lock(&self.scrub).has_earlier_damage;
        let (damage, exists) = self.query(|replica| (replica.damage(), replica.exists())).await?;

        let has_repaired =
            std::mem::replace(&mut lock(&self.scrub).repaired, damage.repaired) < damage.repaired;
        if damage.unrepaired > 0 || has_repaired {
            self.damage.found(
                &self.volume.files().path(File::Image),
                "blocks do not match their checksums",
            );
        } else if exists && knows_all {
            self.damage.repaired(last_id);
        }
        Ok(damage.unrepaired)
    }
}

/// The replica of a stopped application is open only during a step, so that it delays no start for long.
/// Repairing needs the other replicas, so damage is only reported.
impl Database {
    pub(in crate::databases) async fn scrub_closed_image(
        &self,
        index: u64,
        is_relied_on: bool,
    ) -> Result<(u64, Option<u64>)> {
        let borrowed = self.borrow_volume().await?;
        let volume = &borrowed.volume;
        if is_relied_on && volume.position().await.is_none() {
            let what = "it is missing, damaged or was changed by hand";
            volume.damage.found(&volume.volume.files().path(File::Image), what);
        }
        volume.closed_step(index, |index| volume.scrub_image(index)).await
    }

    pub(in crate::databases) async fn scrub_closed_history(
        &self,
        cursor: Cursor,
    ) -> Result<(u64, Option<Cursor>)> {
        let borrowed = self.borrow_volume().await?;
        let volume = &borrowed.volume;
        volume.closed_step(cursor, |cursor| volume.scrub_history_at(cursor)).await
    }
}
