//! The standby replica of another zone's volumes. It is an ordinary replica without peers, which copies
//! the blocks that differ in each round.
//!
//! ```text
//! DATA/apps/NAME/zone/volume-image/copied   the primary zone's positions that the image may have
//! DATA/apps/NAME/quarantine/volumes-MS.img  the image from before a copy undid this zone's own writes
//! ```

use std::path::PathBuf;
use std::time::Duration;

use quorate_core::apps::zone::standby::LocalFile;
use quorate_core::machine::NodeId;
use quorate_core::replication::Position;
use quorate_platform::fs;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::net::streams::Stream;
use quorate_volume::Replica;
use quorate_volume_host::{Failure, archive};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Borrowed, OpenVolume, Result, VolumeError, blocking, failed};
use crate::databases::{Database, mark};

/// The file with the positions.
const COPIED: &str = "copied";
/// Minimum interval between two copies. Each costs the source a checkpoint and a restore point.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Time that the primary zone gets to supply damaged blocks.
const REPAIR_TIME: Duration = Duration::from_secs(2);

/// An open standby replica.
#[derive(Debug)]
pub(crate) struct StandbyVolume {
    borrowed: Borrowed,
    /// The directory that marks it as one.
    marker: PathBuf,
    /// The last two copies, because a crash may come between recording one and adopting it.
    /// Invariant: a copy is stored in the file [`COPIED`] before the replica adopts it.
    copied: Vec<Position>,
    /// Its state after the last call.
    pub(crate) state: LocalFile,
    next_copy: Instant,
}

impl OpenVolume {
    /// Serves another zone's standby replica until it disconnects.
    pub(in crate::databases) async fn serve_zone(&self, stream: Stream) {
        // The other zone reports the failure.
        drop(self.link_zone(stream).1.await);
    }
}

impl StandbyVolume {
    /// Opens the replica behind the closed handle `database`. The directory `marker` must exist.
    pub(crate) async fn open(database: &Database, marker: PathBuf) -> Result<StandbyVolume> {
        let copied = mark::read_json(&marker, COPIED).map_err(failed("read", &marker))?;
        let mut standby = StandbyVolume {
            borrowed: database.borrow_volume().await?,
            marker,
            copied: copied.unwrap_or_default(),
            state: LocalFile { changes: None, checksum: 0 },
            next_copy: Instant::now(),
        };
        standby.inspect().await.map(|()| standby)
    }

    fn volume(&self) -> Result<OpenVolume> {
        self.borrowed.handle.volume()
    }

    /// Returns the copy that has these contents.
    fn copy_with(&self, checksum: u64) -> Option<Position> {
        self.copied.iter().copied().rfind(|copy| copy.checksum == checksum)
    }

    /// Updates `state`. A replica with damaged blocks is incomplete, so that the next round repairs it.
    pub(crate) async fn inspect(&mut self) -> Result<()> {
        let volume = self.volume()?;
        let checksum = volume.position().await.map(|position| position.checksum);
        let is_intact = volume.note_damage().await? == 0;
        let copy = checksum.and_then(|checksum| self.copy_with(checksum)).filter(|_| is_intact);
        self.state =
            LocalFile { changes: copy.map(|copy| copy.txid), checksum: checksum.unwrap_or(0) };
        Ok(())
    }

    /// Waits until the next copy may begin.
    pub(crate) async fn pace(&mut self) {
        sleep_until(self.next_copy).await;
        self.next_copy = Instant::now() + MIN_INTERVAL;
    }

    /// Receives what differs from the replica at the other end of `stream`, and returns its position.
    pub(crate) async fn fetch(&self, stream: Stream) -> Result<Position> {
        let volume = self.volume()?;
        let (source, link) = volume.link_zone(stream);
        tokio::select! {
            biased;
            copied = copy(&volume, source) => copied,
            error = link => Err(VolumeError::Zone(error)),
        }
    }

    /// Adopts the fetched data. If that undoes writes of this zone's own (`is_lost`), it first saves the
    /// image, and returns the path.
    pub(crate) async fn apply(&mut self, to: Position, is_lost: bool) -> Result<Option<PathBuf>> {
        let volume = self.volume()?;
        let before = volume.position().await.map(|position| self.copy_with(position.checksum));
        let saved = match before {
            Some(None) if is_lost => Some(quarantine(&volume).await?),
            _ => None,
        };

        self.copied = before.flatten().into_iter().chain([to]).collect();
        let marker = self.marker.clone();
        let copied = self.copied.clone();
        blocking(move || {
            mark::write_json(&marker, COPIED, &copied).map_err(failed("write to", &marker))
        })
        .await?;

        volume.until_loaded(Replica::adopt_copy).await?;
        self.inspect().await.map(|()| saved)
    }

    /// Verifies some blocks from `index` on. Returns the bytes read, and where to continue.
    pub(crate) async fn scrub(&self, index: u64) -> Result<(u64, Option<u64>)> {
        self.volume()?.scrub_image(index).await
    }
}

async fn copy(volume: &OpenVolume, source: NodeId) -> Result<Position> {
    let request = move |replica: &mut Replica, io: &mut quorate_volume::Io<'_>| {
        replica.request_repairs_from(io, source);
        Ok(replica.damage().unrepaired)
    };
    if volume.call(request).await? > 0 {
        sleep(REPAIR_TIME).await;
    }
    volume.until_loaded(move |replica, io| replica.copy_from(io, source)).await?;
    Ok(volume.query(Replica::copied).await?.ok_or(Failure::Stopped)?)
}

async fn quarantine(volume: &OpenVolume) -> Result<PathBuf> {
    let (view, _) = volume.snapshot().await?;
    let directory = volume.node_context.folder.join(volume.spec.app.as_str()).join("quarantine");
    let path = directory.join(format!("volumes-{}.img", wall().0));
    blocking(move || {
        fs::create_private_dir_all(&directory).map_err(failed("create", &directory))?;
        let image = fs::create_new(&path).map_err(failed("create", &path))?;
        // A later round tries again, and would fill the disk with fragments.
        archive::write_image(&view, &image).inspect_err(|_| drop(fs::remove_file(&path)))?;
        let sync = |path: &std::path::Path| fs::open(path)?.sync_all();
        path.ancestors().take(3).try_for_each(sync).map_err(failed("sync", &path))?;
        Ok(path)
    })
    .await
}
