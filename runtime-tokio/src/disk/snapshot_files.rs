//! The [files of the registry's snapshots](quorate_cluster::cluster::files). They are in the journal's
//! directory, so whatever copies or quarantines the journal takes them along.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;

use quorate_cluster::cluster::Command;
use quorate_cluster::cluster::files::{
    BlockSink, FileJob, FileName, SnapshotDisk, read_blocks, verify_blocks,
};
use tracing::warn;

use super::files;

const SUFFIX: &str = ".snapshot";

/// A file is synced after this many bytes, and freed in steps of `TRUNCATE_BYTES`. On a shared file
/// system, the journal's fsync may have to wait for either.
const SYNC_BYTES: u64 = 4 << 20;
const TRUNCATE_BYTES: u64 = 32 << 20;

/// Maximum number of blocks that are read before they are needed. Most have 1 MiB.
const READ_AHEAD_BLOCKS: usize = 16;

/// The snapshot files of one node. Clones share the cancellation.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotFiles {
    /// `None` for a node without persistent state.
    dir: Option<PathBuf>,
    is_cancelled: Arc<AtomicBool>,
}

impl SnapshotFiles {
    pub(crate) fn new(dir: Option<PathBuf>) -> SnapshotFiles {
        SnapshotFiles { dir, ..SnapshotFiles::default() }
    }

    pub(crate) fn is_persistent(&self) -> bool {
        self.dir.is_some()
    }

    /// Makes all further operations fail.
    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Runs a job, and blocks until it has ended.
    pub(crate) fn run(mut self, job: FileJob) -> Command {
        if cfg!(madsim) || !job.is_compaction() {
            return job.run(&mut self);
        }
        // A priority cannot be raised again, so the job gets a thread of its own.
        let compaction = thread::spawn(move || {
            quorate_platform::process::lower_thread_priority();
            job.run(&mut self)
        });
        compaction.join().unwrap_or_else(|panic| resume_unwind(panic))
    }

    pub(crate) fn path_of(&self, name: FileName) -> Option<PathBuf> {
        Some(self.dir.as_ref()?.join(format!("{name:?}{SUFFIX}")))
    }

    /// Runs [`verify_blocks`] on what is on the disk, rather than in the page cache.
    pub(crate) fn verify(
        &mut self,
        name: FileName,
        range: Range<u64>,
        max_bytes: u64,
    ) -> Option<u64> {
        if range.start == 0 {
            self.with_path("read", name, |path| files::drop_cached(path))?;
        }
        verify_blocks(self, name, range, max_bytes)
    }

    /// Links the snapshot files of the directory `from` into this one. One that cannot be linked is
    /// reported, and later counts as lost.
    pub(crate) fn link_from(&self, from: &Path) {
        let mut source = SnapshotFiles::new(Some(from.to_owned()));
        for name in source.list() {
            let Some(original) = source.path_of(name) else { continue };
            self.with_path("link", name, |path| {
                fs::hard_link(&original, path)?;
                files::sync_parent_dir(path)
            });
        }
    }

    /// Runs an operation on a file, and logs its failure.
    fn with_path<T>(
        &self,
        verb: &str,
        name: FileName,
        run: impl FnOnce(&PathBuf) -> io::Result<T>,
    ) -> Option<T> {
        let path = self.path_of(name).filter(|_| !self.is_cancelled.load(Ordering::Relaxed))?;
        let report = |error: &io::Error| warn!(file = %path.display(), %error, "cannot {verb} a snapshot file");
        run(&path).inspect_err(report).ok()
    }
}

impl SnapshotDisk for SnapshotFiles {
    fn list(&mut self) -> Vec<FileName> {
        let parse = |entry: fs::DirEntry| {
            let number = u64::from_str_radix(entry.file_name().to_str()?.strip_suffix(SUFFIX)?, 16);
            Some(FileName(number.ok()?.to_be_bytes()))
        };
        self.dir.iter().flat_map(fs::read_dir).flatten().flatten().filter_map(parse).collect()
    }

    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Option<()> {
        self.with_path("write", name, |path| {
            // A restore writes its file before the journal has a record.
            if let Some(dir) = path.parent().filter(|dir| offset == 0 && !dir.exists()) {
                fs::create_dir_all(dir)?;
                files::sync_parent_dir(dir)?;
            }
            let file = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o600)
                .open(path)?;
            file.write_all_at(bytes, offset)?;
            let is_due = offset / SYNC_BYTES != (offset + bytes.len() as u64) / SYNC_BYTES;
            if is_due { file.sync_data() } else { Ok(()) }
        })
    }

    fn sync(&mut self, name: FileName) -> Option<()> {
        self.with_path("sync", name, |path| {
            File::open(path)?.sync_all()?;
            files::sync_parent_dir(path)?;
            // The file is rarely read again, and a check should see what is on the disk.
            files::drop_cached(path)
        })
    }

    fn read(&mut self, name: FileName, offset: u64, length: usize) -> Option<Vec<u8>> {
        self.with_path("read", name, |path| {
            let mut bytes = vec![0; length];
            File::open(path)?.read_exact_at(&mut bytes, offset).map(|()| bytes)
        })
    }

    fn scan(&mut self, name: FileName, bytes: u64, load: BlockSink<'_>) -> Option<()> {
        if cfg!(madsim) {
            return read_blocks(self, name, bytes, load);
        }
        thread::scope(|scope| {
            let (sender, blocks) = mpsc::sync_channel(READ_AHEAD_BLOCKS);
            let reader =
                scope.spawn(move || read_blocks(self, name, bytes, &mut |it| sender.send(it).ok()));
            let loaded = blocks.into_iter().try_for_each(load);
            reader.join().unwrap_or_else(|panic| resume_unwind(panic)).and(loaded)
        })
    }

    fn remove(&mut self, name: FileName) {
        self.with_path("delete", name, |path| {
            let Ok(file) = OpenOptions::new().write(true).open(path) else {
                return files::remove(path);
            };
            fs::remove_file(path)?;
            // A copy of the directory may be made of hard links.
            let metadata = file.metadata()?;
            let steps = if std::os::unix::fs::MetadataExt::nlink(&metadata) == 0 {
                metadata.len() / TRUNCATE_BYTES
            } else {
                0
            };
            (0..steps).rev().try_for_each(|step| file.set_len(step * TRUNCATE_BYTES))
        });
    }
}
