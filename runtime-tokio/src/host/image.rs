//! The index snapshot file. It holds the state that a machine has derived from the record log, so
//! that startup reads only the snapshot and the records after it.
//!
//! ```text
//! "quorIMG" and a version | the machine's pages | CRC-32 of the preceding bytes, little-endian u32
//! ```
//!
//! The state machine defines the contents and checks that they belong to this log. A snapshot that
//! is missing, torn, corrupt or rejected by the machine is ignored, and the whole log is replayed.
//! Nothing therefore waits for a snapshot. A separate thread writes one from a cheap copy of the
//! state once the log has grown substantially, and fsyncs in small steps because other writers
//! share the disk. A snapshot is also written at shutdown, unless there is little log to replay.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tokio::task::JoinHandle;

use crate::disk::files;
use crate::disk::storage::Storage;
use crate::host::delegate::SnapshotWriter;

/// File signature. The last byte is the format version.
const MAGIC: [u8; 8] = *b"quorIMG\x01";
const SUM_BYTES: usize = 4;

/// Minimum growth of the record log between two snapshots, in bytes.
const DUE_BYTES: u64 = 4 << 20;
/// A new snapshot also requires the log to have grown by the size of the last snapshot divided by
/// this number.
const DUE_SIZE_DIVISOR: u64 = 2;
/// Minimum growth of the log, in bytes, for a snapshot at shutdown. Replaying this amount takes
/// tens of milliseconds.
const SHUTDOWN_DUE_BYTES: u64 = 1 << 20;

/// Number of bytes written between two fsyncs.
const SYNC_BYTES: usize = 1 << 20;
/// Disk space that writing a snapshot must leave free, in bytes.
const SPARE_BYTES: u64 = 64 << 20;

/// Schedules index snapshots and tracks the one in progress.
#[derive(Debug, Default)]
pub(crate) struct IndexSnapshots {
    /// Path of the snapshot file, or `None` if snapshots are disabled.
    path: Option<PathBuf>,
    /// Size of the last snapshot, in bytes.
    bytes: u64,
    /// Bytes of log that startup would replay after the last snapshot.
    since_bytes: u64,
    /// The value of `since_bytes` when the pending or in-progress snapshot was taken.
    taken_bytes: u64,
    /// A snapshot to write once all records below this position are durable.
    waiting: Option<(u64, PendingSnapshot)>,
    drawing: Option<JoinHandle<io::Result<u64>>>,
}

/// A snapshot that has been taken but not yet written.
struct PendingSnapshot(SnapshotWriter);

impl std::fmt::Debug for PendingSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Waiting")
    }
}

impl IndexSnapshots {
    /// Creates the schedule for `storage`. `bytes` is the size of its last snapshot, and
    /// `since_bytes` is the amount of log replayed after it.
    pub(crate) fn of(storage: &Storage, bytes: u64, since_bytes: u64) -> IndexSnapshots {
        IndexSnapshots {
            path: storage.sibling_path("image"),
            bytes,
            since_bytes,
            ..IndexSnapshots::default()
        }
    }

    /// Records that the log has grown by `bytes`.
    pub(crate) fn on_log_growth(&mut self, bytes: usize) {
        self.since_bytes += bytes as u64;
    }

    /// Returns whether a new snapshot is due. The threshold is lower at shutdown (`last`).
    pub(crate) fn is_due(&self, last: bool) -> bool {
        let worth =
            if last { SHUTDOWN_DUE_BYTES } else { DUE_BYTES.max(self.bytes / DUE_SIZE_DIVISOR) };
        let idle = self.waiting.is_none() && self.drawing.is_none();
        idle && self.path.is_some() && self.since_bytes >= worth
    }

    /// Schedules `draw` to write a snapshot once all records below `next` are durable. If `draw` is
    /// `None`, postpones the snapshot until the log has grown again.
    pub(crate) fn take(&mut self, next: u64, draw: Option<SnapshotWriter>) {
        self.taken_bytes = std::mem::take(&mut self.since_bytes);
        self.waiting = draw.map(|draw| (next, PendingSnapshot(draw)));
    }

    /// Starts writing the pending snapshot if the records that it covers are durable.
    pub(crate) fn start(&mut self, durable: u64) {
        let ready = self.waiting.take_if(|(next, _)| *next <= durable);
        if let (Some((_, PendingSnapshot(draw))), Some(path)) = (ready, &self.path) {
            let (path, about_bytes) = (path.clone(), self.bytes + self.taken_bytes);
            self.drawing =
                Some(tokio::task::spawn_blocking(move || write(&path, about_bytes, draw)));
        }
    }

    pub(crate) fn drawing(&mut self) -> &mut Option<JoinHandle<io::Result<u64>>> {
        &mut self.drawing
    }

    /// Records the result of writing a snapshot. After a failure, the next attempt waits until the
    /// log has grown again.
    pub(crate) fn on_written(&mut self, result: &io::Result<u64>) {
        self.drawing = None;
        if let Ok(bytes) = result {
            self.bytes = *bytes;
        }
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.drawing.is_some()
    }

    /// Deletes the snapshot and disables new ones, because the log has a corrupt record. The next
    /// startup must replay the whole log to find the missing records.
    pub(crate) fn disable(&mut self) {
        self.waiting = None;
        if let Some(path) = self.path.take() {
            let _ = files::remove(&path);
        }
    }
}

/// Returns the state machine's data from the index snapshot of `storage`, if the file exists and is
/// intact.
pub(crate) fn read(storage: &Storage) -> Option<Bytes> {
    let bytes = fs::read(storage.sibling_path("image")?).ok()?;
    let (image, sum) = bytes.split_last_chunk::<SUM_BYTES>()?;
    let sound = image.starts_with(&MAGIC) && crc32fast::hash(image).to_le_bytes() == *sum;
    let end = image.len();
    sound.then(|| Bytes::from(bytes).slice(MAGIC.len()..end))
}

/// Atomically writes a snapshot whose estimated size is `about_bytes`. Returns its actual size in
/// bytes.
fn write(path: &Path, about_bytes: u64, draw: SnapshotWriter) -> io::Result<u64> {
    if files::free_bytes(path.parent().unwrap_or(path))? < about_bytes + SPARE_BYTES {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let temp_path = path.with_extension("image-new");
    files::remove(&temp_path)?;
    let written = write_to(files::create(&temp_path)?, draw);
    if written.is_err() {
        let _ = files::remove(&temp_path);
    }
    let bytes = written?;
    fs::rename(&temp_path, path)?;
    files::sync_parent_dir(path)?;
    Ok(bytes)
}

fn write_to(mut file: File, draw: SnapshotWriter) -> io::Result<u64> {
    let (mut hasher, mut bytes, mut unsynced) = (crc32fast::Hasher::new(), 0, 0);
    let mut add = |page: &[u8]| {
        hasher.update(page);
        bytes += page.len() as u64;
        unsynced += page.len();
        file.write_all(page)?;
        if unsynced >= SYNC_BYTES {
            unsynced = 0;
            file.sync_data()?;
        }
        Ok(())
    };
    let mut done: io::Result<()> = add(&MAGIC);
    draw(&mut |page| {
        done = add(page);
        done.is_ok()
    });
    done?;
    let sum = hasher.finalize().to_le_bytes();
    file.write_all(&sum)?;
    file.sync_all()?;
    Ok(bytes + SUM_BYTES as u64)
}
