//! The free space that volumes have been promised: what their file systems have allocated, but not written.
//!
//! A volume whose write finds the disk full can only fail with an I/O error. So whatever else stores much
//! on that disk asks here first.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::files;

/// The promised bytes by device number. It has one entry for each disk that has had a volume.
static PROMISED: Mutex<BTreeMap<u64, u64>> = Mutex::new(BTreeMap::new());

/// Records how many of the free bytes of a disk are promised.
pub fn set(device: u64, bytes: u64) {
    promised().insert(device, bytes);
}

/// Checks that `bytes` can be stored on the disk of `path` without taking promised space.
///
/// # Errors
///
/// Returns [`io::ErrorKind::StorageFull`] if they cannot.
pub fn check(path: &Path, bytes: u64) -> io::Result<()> {
    let device = path.metadata()?.dev();
    let Some(owed) = promised().get(&device).copied().filter(|it| *it > 0) else { return Ok(()) };
    if files::free_bytes(path)? >= bytes.saturating_add(owed) {
        return Ok(());
    }

    let owed = quorate_units::format_size(owed);
    let why = format!("volumes have allocated {owed} of the disk's free space: free some more");
    Err(io::Error::new(io::ErrorKind::StorageFull, why))
}

fn promised() -> MutexGuard<'static, BTreeMap<u64, u64>> {
    PROMISED.lock().unwrap_or_else(PoisonError::into_inner)
}
