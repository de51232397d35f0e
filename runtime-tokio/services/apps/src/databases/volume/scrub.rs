//! Verifies a volume's image and history, and reports the damage that its replica finds.

use quorate_volume::{BLOCK_BYTES, Error, File, Outcome};

use super::{OpenVolume, Result, lock};

/// What a scrub and the report have seen.
#[derive(Debug, Default)]
pub(super) struct Pass {
    /// The restore point and the offset at which the history's scrub continues.
    history: (u64, u64),
    /// The number of repairs that have been reported.
    repaired: u64,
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
            _ => Err(super::VolumeError::NotInSync),
        }
    }

    pub(in crate::databases) async fn scrub_history(
        &self,
        index: u64,
    ) -> Result<(u64, Option<u64>)> {
        let cursor = if index == 0 { (0, 0) } else { lock(&self.scrub).history };
        match self.call_store(move |store, files| Ok(store.scrub_history(files, cursor))).await? {
            Ok((bytes, next)) => {
                lock(&self.scrub).history = next.unwrap_or_default();
                Ok((bytes, next.map(|_| index + 1)))
            }
            Err(Error::Damaged(file)) => {
                let what =
                    "it does not match its checksums, so the restore points up to it are removed";
                self.damage.found(&self.volume.files().path(file), what);
                Ok((0, None))
            }
            Err(error) => Err(quorate_volume_host::Failure::from(error).into()),
        }
    }

    /// Records the replica's findings in the node's list. Returns the number of unrepaired blocks.
    pub(super) async fn note_damage(&self) -> Result<u64> {
        let last_id = self.damage.last_id();
        let (damage, exists) = self.query(|replica| (replica.damage(), replica.exists())).await?;
        let has_repaired =
            std::mem::replace(&mut lock(&self.scrub).repaired, damage.repaired) < damage.repaired;
        if damage.unrepaired > 0 || has_repaired {
            self.damage.found(
                &self.volume.files().path(File::Image),
                "blocks do not match their checksums",
            );
        } else if exists {
            self.damage.repaired(last_id);
        }
        Ok(damage.unrepaired)
    }
}
