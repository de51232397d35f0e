//! The probe with which the supervisor notices that a replica's disks have stopped.

use std::fs::{File, FileTimes};
use std::io;
use std::path::Path;
use std::time::SystemTime;

use quorate_core::supervisor::Output;
use tracing::debug;

use super::{Database, blocking};

/// Waits for a write to the disk that has `directory`, without changing its contents.
fn write_through(directory: &Path) -> io::Result<()> {
    let directory = File::open(directory)?;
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
                Ok(())
            };
            blocking(write).await?;
            let Some(Ok(open)) = open.borrow().clone() else { return Ok(Output::Done) };
            let is_isolated = open.handle.query(|it, _| it.replication().is_isolated()).await;
            Ok(if is_isolated == Ok(true) { Output::Isolated } else { Output::Done })
        }
    }
}
