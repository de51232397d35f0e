//! The probe with which the supervisor notices that a replica's disks have stopped.

use std::fs::FileTimes;
use std::io;
use std::path::Path;
use std::time::SystemTime;

use nix::sys::statvfs::statvfs;
use quorate_core::supervisor::Output;
use quorate_platform::fs;
use tracing::debug;

use super::{Database, blocking};

/// A disk with fewer free bytes cannot take an ordinary commit.
const FULL_BELOW_BYTES: u128 = 64 << 10;

/// Returns whether the disk that has `directory` has fewer free bytes than this.
pub(super) fn has_less_space(directory: &Path, bytes: u128) -> bool {
    // Some network file systems report no size at all.
    let disk = statvfs(directory).ok().filter(|disk| disk.blocks() > 0);
    disk.is_some_and(|it| {
        u128::from(it.blocks_available()) * u128::from(it.fragment_size()) < bytes
    })
}

/// Waits for a write to the disk that has `directory`, without changing its contents.
fn write_through(directory: &Path) -> io::Result<()> {
    let directory = fs::open(directory)?;
    let touched = directory.set_times(FileTimes::new().set_accessed(SystemTime::now()));
    directory.sync_all().and(touched)
}

impl Database {
    /// Performs a [`Task::Probe`](quorate_core::supervisor::Task::Probe). The future does not keep
    /// the replica open.
    pub(crate) fn probe(&self) -> impl Future<Output = Result<Output, String>> + Send + use<> {
        let (spec, open) = (self.spec.clone(), self.open.clone());
        async move {
            let write = move || {
                for directory in spec.path.parent().into_iter().chain([spec.folder.as_path()]) {
                    if let Err(error) = write_through(directory) {
                        debug!(directory = %directory.display(), %error, "cannot probe the disk");
                    }
                }
                Ok(spec.path.parent().is_some_and(|it| has_less_space(it, FULL_BELOW_BYTES)))
            };
            if blocking(write).await? {
                return Ok(Output::Full);
            }
            let Some(Ok(open)) = open.borrow().clone() else { return Ok(Output::Done) };
            let is_isolated = open.handle.query(|it, _| it.replication().is_isolated()).await;
            Ok(if is_isolated == Ok(true) { Output::Isolated } else { Output::Done })
        }
    }
}
