//! Reads what is left of a damaged log, and builds the log that replaces it.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_machine::sorted::SortedMap;
use redb::backends::FileBackend;

use super::pages::Pages;
use super::wal::{self, WalDisk, WalFile};
use super::{CHECKSUM_BYTES, FILE_NAME, Storage, StorageError, io_error, pack};
use crate::disk::{damage, files};

/// The directory in which a replacement is built.
const BUILDING: &str = "log.salvage";
/// The extensions of the files that belong to the log's own file.
const SIBLINGS: [&str; 2] = ["image", "wal"];
/// Bytes per commit of a replacement, and the size of its page cache.
const BATCH_BYTES: usize = 8 << 20;

impl StorageError {
    /// Returns whether the log itself is damaged, so that opening it again cannot succeed.
    #[doc(hidden)]
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged(_) | Self::Corrupted(_) | Self::Misplaced { .. })
    }

    /// Like [`is_damage`](Self::is_damage), for an error from opening the log. That writes little,
    /// so an I/O error too is blamed on the file.
    pub(crate) fn is_unusable(&self) -> bool {
        self.is_damage() || matches!(self, Self::Io(error) if damage::is_unreadable(error))
    }
}

/// Passes each intact record of the closed log in `folder` to `keep`, in order. Records that were
/// deleted recently may be among them.
pub(crate) fn salvage(folder: &Path, keep: &mut dyn FnMut(u64, Bytes)) {
    let wal = WalFile::log_in(folder).read().ok().flatten().unwrap_or_default();
    let mut recent: SortedMap<u64, Bytes> = wal::all_records(&wal);
    let mut next = 0;
    let mut pass_on = |position: u64, stored: &[u8]| {
        if let Some(record) = pack::unpack(stored).filter(|_| position >= next) {
            next = position.saturating_add(1);
            keep(position, record);
        }
    };
    if let Ok(file) = File::open(folder.join(FILE_NAME)) {
        let (mut pages, mut is_empty) = (Pages::new(file, false), true);
        for previous in [false, true] {
            let Some(table) = pages.table(previous).filter(|_| is_empty) else { continue };
            pages.walk(table, 0, u64::MAX, &mut |position, stored| {
                while let Some(at) = recent.keys().next().copied().filter(|at| *at < position) {
                    pass_on(at, &recent.remove(&at).unwrap_or_default());
                }
                is_empty = false;
                pass_on(position, &stored[CHECKSUM_BYTES..]);
            });
        }
    }
    recent.iter().for_each(|(position, stored)| pass_on(*position, stored));
}

/// Keeps the files of the log in `folder` for inspection.
pub(crate) fn preserve(folder: &Path) -> Result<(), StorageError> {
    let file = folder.join(FILE_NAME);
    damage::preserve(&file.with_extension("wal"))
        .and_then(|()| damage::preserve(&file))
        .map_err(io_error)
}

/// A new log, which has no effect until it is installed.
#[derive(Debug)]
pub(crate) struct Replacement {
    storage: Storage,
    folder: PathBuf,
    batch: Vec<(u64, Bytes)>,
    batch_bytes: usize,
    error: Option<StorageError>,
}

impl Replacement {
    /// Begins a replacement for the log in `folder`. `packs` says whether to compress records.
    pub(crate) fn begin(folder: &Path, packs: bool) -> Result<Replacement, StorageError> {
        let building = folder.join(BUILDING);
        match fs::remove_dir_all(&building) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(io_error(error)),
            _ => {
                DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(&building)
                    .map_err(io_error)?;
            }
        }
        let mut storage =
            Storage::open_on(&building, BATCH_BYTES, |file| Ok(FileBackend::new(file)))?;
        storage.packs = packs;
        let folder = folder.to_owned();
        Ok(Replacement { storage, folder, batch: Vec::new(), batch_bytes: 0, error: None })
    }

    /// Adds a record after the earlier ones. [`install`](Self::install) reports any error.
    pub(crate) fn push(&mut self, position: u64, record: Bytes) {
        self.batch_bytes += record.len();
        self.batch.push((position, record));
        if self.batch_bytes >= BATCH_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        if self.error.is_none() {
            self.error = self.storage.append(&batch).err();
        }
    }

    /// Completes the new log, whose next position is `next`. Then calls `retire`, and puts it in the
    /// place of the old one. A crash leaves either of them complete.
    pub(crate) fn install(
        mut self,
        next: u64,
        retire: impl FnOnce(&Path) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.flush();
        let Replacement { storage, folder, error, .. } = self;
        let built = error.map_or_else(|| storage.cut(next), Err);
        drop(storage);
        let (building, file) = (folder.join(BUILDING), folder.join(FILE_NAME));
        let rename = || {
            let [image, wal] = SIBLINGS.map(|extension| file.with_extension(extension));
            // The old index would claim entries that the new log lacks.
            damage::clear_obstacle(&image)?;
            files::remove(&image)?;
            files::sync_dir(&folder)?;
            fs::set_permissions(building.join(FILE_NAME), Permissions::from_mode(0o600))?;
            fs::rename(building.join(FILE_NAME), &file)?;
            files::sync_dir(&folder)?;
            files::remove(&wal)
        };
        let installed =
            built.and_then(|()| retire(&folder)).and_then(|()| rename().map_err(io_error));
        installed.and(fs::remove_dir_all(&building).map_err(io_error))
    }
}
