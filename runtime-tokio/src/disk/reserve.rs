//! The files of the [reserve](quorate_node::reserve), and how a write that finds the disk full gets their space.
//!
//! Space that is freed goes to whichever process asks first. So blocks change hands without being freed
//! wherever that is possible:
//!
//! - A new file is one of the reserve's, renamed. The journal starts a new segment for that.
//! - A record log keeps the blocks of its next growth allocated.
//!
//! Any other write gets a file deleted and is [tried again](retry). That is also all that a file system
//! can do which overwrites nothing in place.
//!
//! A write finds the reserve by its path. Only `quorate up` creates one, and only the files in
//! [`OWN_FOLDERS`] can use it: those of applications, secondary stores and mirrored stores cannot.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::sys::statvfs::statvfs;
pub use quorate_node::reserve::Purpose;
use quorate_node::reserve::{Level, Stock};
use tokio::sync::Notify;
use tracing::debug;

use super::{damage, files};

/// Name of the reserve's directory in the data directory.
const DIR: &str = "reserve";

/// The folders of a data directory whose files may use the reserve.
const OWN_FOLDERS: [&str; 7] =
    ["", "journal", "spare", "reception", "reception/spare", "rollout", "rollout/spare"];

/// How much of a record log's file is kept allocated at most, in bytes. A larger one has free pages
/// that were written before.
pub(super) const MAX_AHEAD_BYTES: u64 = 4 << 20;
/// What is allocated for a record log beyond its next doubling, in bytes.
const MARGIN_BYTES: u64 = 256 << 10;

/// Locked while a file is added or used, so that none is used twice or before it is whole.
static TURN: Mutex<()> = Mutex::new(());
/// Notified when a file has been used, which shows that a disk is full.
pub(crate) static USED: Notify = Notify::const_new();

/// The reserve of a data directory.
#[derive(Clone, Debug)]
pub struct Reserve {
    data: PathBuf,
}

impl Reserve {
    /// Refers to the reserve in the data directory `data`. It is empty if there is none.
    #[must_use]
    pub fn in_directory(data: &Path) -> Reserve {
        Reserve { data: data.to_owned() }
    }

    /// Returns the reserve that the file at `path` may use, which is on the same disk.
    pub(super) fn of(path: &Path) -> Option<Reserve> {
        let folder = path.parent()?;
        let device = folder.join(".").metadata().ok()?.dev();
        let owning = OWN_FOLDERS.map(Path::new).into_iter().filter(|own| folder.ends_with(own));
        let homes = owning.filter_map(|own| folder.ancestors().nth(own.components().count()));
        homes.map(Reserve::in_directory).find(|reserve| reserve.is_on(device))
    }

    /// Returns whether it exists, on the disk with this device number.
    #[must_use]
    pub fn is_on(&self, device: u64) -> bool {
        self.dir().symlink_metadata().is_ok_and(|it| it.is_dir() && it.dev() == device)
    }

    /// Returns the space that is left in it, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.stock().total_bytes()
    }

    /// Measures the disk.
    pub(crate) fn level(&self) -> io::Result<Level> {
        let disk = statvfs(&self.data)?;
        #[allow(clippy::useless_conversion, reason = "the integer types differ between platforms")]
        let total = u64::from(disk.blocks()).saturating_mul(u64::from(disk.fragment_size()));
        Ok(Level { total, free: files::free_bytes(&self.data)?, held: self.stock() })
    }

    /// Removes the files that do not have their space, as after a crash or in a copy of the directory.
    pub(crate) fn sweep(&self) {
        let _turn = turn();
        for (purpose, path) in self.files() {
            let is_whole = |it: fs::Metadata| {
                is_own(&it) && it.len() == purpose.file_bytes() && it.blocks() * 512 >= it.len()
            };
            if !path.symlink_metadata().is_ok_and(is_whole) {
                discard(&path);
            }
        }
    }

    /// Adds `missing` files, and allocates what the record logs will need.
    pub(crate) fn fill(&self, missing: Stock) -> io::Result<()> {
        let dir = self.dir();
        if !dir.symlink_metadata().is_ok_and(|it| it.is_dir()) {
            files::remove(&dir)?;
            DirBuilder::new().mode(0o700).create(&dir)?;
        }

        for (purpose, count) in Purpose::ALL.into_iter().zip(missing.0) {
            let paths =
                (0..u64::MAX).map(|number| dir.join(format!("{}{number}", prefix(purpose))));
            for path in paths.filter(|it| it.symlink_metadata().is_err()).take(count as usize) {
                let _turn = turn();
                create(&path, purpose.file_bytes()).inspect_err(|_| discard(&path))?;
            }
        }

        for folder in OWN_FOLDERS {
            allocate_ahead(&self.data.join(folder).join("log.redb"));
        }
        Ok(())
    }

    /// Returns whether a file for `purpose` is left.
    pub(super) fn has(&self, purpose: Purpose) -> bool {
        self.files().any(|(it, _)| it == purpose)
    }

    /// Has `write` prepare one of the files, and then puts it at `path` durably. Returns `None` if none is left.
    pub(super) fn take(
        &self,
        purpose: Purpose,
        path: &Path,
        write: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<Option<File>> {
        let _turn = turn();
        let is_usable = |(it, path): &(Purpose, PathBuf)| {
            *it == purpose && path.symlink_metadata().is_ok_and(|it| is_own(&it))
        };
        let Some((_, source)) = self.files().find(is_usable) else { return Ok(None) };
        debug!(file = %path.display(), "the disk is full: taking a file from the reserve");
        USED.notify_one();

        let file = File::options().write(true).open(&source)?;
        write(&file).and_then(|()| file.sync_all()).inspect_err(|_| discard(&source))?;
        fs::rename(&source, path)?;
        // If the old name returned after a power failure, the file could be used again.
        files::sync_dir(&self.dir())?;
        files::sync_parent_dir(path)?;
        Ok(Some(file))
    }

    /// Frees the space of one file. Returns whether one was left.
    fn release(&self, purpose: Purpose) -> bool {
        let _turn = turn();
        USED.notify_one();
        self.files().any(|(it, path)| it == purpose && fs::remove_file(path).is_ok())
    }

    fn dir(&self) -> PathBuf {
        self.data.join(DIR)
    }

    fn files(&self) -> impl Iterator<Item = (Purpose, PathBuf)> {
        fs::read_dir(self.dir()).into_iter().flatten().flatten().filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let purpose = Purpose::ALL.into_iter().find(|it| name.starts_with(prefix(*it)))?;
            Some((purpose, entry.path()))
        })
    }

    fn stock(&self) -> Stock {
        let purposes: Vec<Purpose> = self.files().map(|(purpose, _)| purpose).collect();
        Stock(
            Purpose::ALL.map(|purpose| purposes.iter().filter(|it| **it == purpose).count() as u64),
        )
    }
}

/// Runs `write`, which changes the file at `path`. For as long as that finds the disk full, frees a file
/// of the reserve and runs it again.
///
/// # Errors
///
/// Returns the last error of `write`.
pub fn retry<T>(
    path: &Path,
    purpose: Purpose,
    mut write: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    loop {
        let result = write();
        let is_full = result.as_ref().is_err_and(files::is_disk_full);
        if !is_full || !Reserve::of(path).is_some_and(|reserve| reserve.release(purpose)) {
            return result;
        }
    }
}

/// Handles the `error` of an attempt to write the small file at `path`. If the disk is full, atomically and
/// durably replaces the file with one of the reserve, which only its owner can read. `contents` receives that.
///
/// # Errors
///
/// Returns `error` if it has another cause, or if no file is left.
pub fn rescue(
    path: &Path,
    error: io::Error,
    contents: impl FnOnce(&File) -> io::Result<Vec<u8>>,
) -> io::Result<()> {
    let Some(reserve) = Reserve::of(path).filter(|_| files::is_disk_full(&error)) else {
        return Err(error);
    };
    let write = |file: &File| {
        let bytes = contents(file)?;
        file.write_all_at(&bytes, 0)?;
        file.set_len(bytes.len() as u64)
    };
    reserve.take(Purpose::Note, path, write)?.map(drop).ok_or(error)
}

/// Allocates the blocks that a record log has after its next growth, which doubles it. Without them, its
/// writes depend on [`retry`].
pub(super) fn allocate_ahead(log: &Path) {
    let Some(found) = log.symlink_metadata().ok().filter(fs::Metadata::is_file) else { return };
    let bytes = (2 * found.len() + MARGIN_BYTES).min(MAX_AHEAD_BYTES);
    if found.blocks() * 512 < bytes {
        let _ = File::options().write(true).open(log).and_then(|it| files::allocate(&it, 0..bytes));
    }
}

fn turn() -> MutexGuard<'static, ()> {
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn prefix(purpose: Purpose) -> &'static str {
    match purpose {
        Purpose::Journal => "journal-",
        Purpose::Store => "store-",
        Purpose::Note => "note-",
    }
}

/// A copy of the directory may be made of hard links.
fn is_own(file: &fs::Metadata) -> bool {
    file.is_file() && file.nlink() == 1
}

fn discard(path: &Path) {
    if let Err(error) = damage::clear_obstacle(path).and_then(|_| files::remove(path)) {
        debug!(file = %path.display(), %error, "cannot remove a file of the reserve");
    }
}

fn create(path: &Path, bytes: u64) -> io::Result<()> {
    let file = files::create(path)?;
    if files::allocate(&file, 0..bytes)? && file.metadata()?.blocks() * 512 >= bytes {
        return file.set_len(bytes);
    }

    // Zeros would take no space on a file system that compresses.
    let mut noise = vec![0; bytes as usize];
    getrandom::fill(&mut noise).expect("the operating system's random number generator failed");
    file.write_all_at(&noise, 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> io::Error {
        io::ErrorKind::StorageFull.into()
    }

    fn filled(stock: [u64; 3]) -> (tempfile::TempDir, Reserve) {
        let data = tempfile::tempdir().unwrap();
        let reserve = Reserve::in_directory(data.path());
        reserve.fill(Stock(stock)).unwrap();
        (data, reserve)
    }

    #[test]
    fn a_write_uses_only_the_files_of_its_purpose_and_only_in_the_nodes_own_folders() {
        let (data, reserve) = filled([1, 2, 1]);
        let attempts = |folder: &str| {
            let (folder, mut attempts) = (data.path().join(folder), 0);
            fs::create_dir_all(&folder).unwrap();
            let write = || {
                attempts += 1;
                Err::<(), _>(full())
            };
            retry(&folder.join("log.redb"), Purpose::Store, write).unwrap_err();
            attempts
        };

        assert_eq!(attempts("apps/shop/database/main"), 1);
        assert_eq!(attempts("reception/spare"), 3);
        assert_eq!(reserve.stock().0, [1, 0, 1]);
    }

    #[test]
    fn a_small_file_is_replaced_until_none_is_left() {
        let (data, _) = filled([0, 0, 1]);
        let path = data.path().join("address");
        let write = |error, text: &str| rescue(&path, error, |_| Ok(text.into()));

        write(io::ErrorKind::PermissionDenied.into(), "zero").unwrap_err();
        write(full(), "one").unwrap();
        assert_eq!(write(full(), "two").unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(fs::read_to_string(&path).unwrap(), "one");
    }

    #[test]
    fn files_without_space_of_their_own_do_not_count() {
        let (data, reserve) = filled([3, 0, 0]);
        let file = |number: u8| reserve.dir().join(format!("journal-{number}"));
        File::create(file(0)).unwrap().set_len(Purpose::Journal.file_bytes()).unwrap();
        fs::hard_link(file(1), data.path().join("copy")).unwrap();

        reserve.sweep();
        assert!(!file(0).exists() && !file(1).exists());
    }
}
