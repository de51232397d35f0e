//! The probe with which the supervisor notices that a replica's disks have stopped.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use quorate_core::apps::definition::Definition;
use quorate_core::supervisor::Output;
use quorate_platform::fs;
use tokio::time::sleep;
use tracing::debug;

use super::errors::Result;
use super::replica::LocalReplica;
use super::{Database, Open, blocking, path_of};

/// A disk with fewer free bytes cannot take an ordinary commit.
const FULL_BELOW_BYTES: u128 = 64 << 10;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns whether the disk that has `directory` has fewer free bytes than this.
pub(super) fn has_less_space(directory: &Path, bytes: u128) -> bool {
    // Some network file systems report no size at all.
    let disk = statvfs(directory).ok().filter(|disk| disk.blocks() > 0);
    disk.is_some_and(|it| {
        u128::from(it.blocks_available()) * u128::from(it.fragment_size()) < bytes
    })
}

/// Only an I/O error counts. The directory may also be missing, or closed to this user.
fn takes_writes(directory: &Path) -> bool {
    let Err(error) = fs::write_through(directory) else { return true };
    debug!(directory = %directory.display(), %error, "cannot probe the disk");
    error.raw_os_error() != Some(nix::libc::EIO)
}

impl Database {
    /// Performs a [`Task::Probe`](quorate_core::supervisor::Task::Probe). The future does not keep
    /// the replica open. A file archive's probe also covers the `definition`'s directories.
    pub fn probe(
        &self,
        definition: Option<&Definition>,
    ) -> impl Future<Output = Result<Output>> + Send + use<> {
        let spec = self.spec.clone();
        let open = self.open.clone();
        let files =
            definition.iter().filter(|it| it.is_archive(&spec.name)).flat_map(|it| &it.files);
        let files = files.map(|it| path_of(&self.node_context.folder, &spec.app, it));
        let own = spec.path.parent().into_iter().chain([spec.folder.as_path()]).map(Path::to_owned);
        let directories: Arc<[PathBuf]> = own.chain(files).collect();

        async move {
            // A disk that fails every write makes no more progress than one that hangs.
            loop {
                let directories = Arc::clone(&directories);
                if blocking(move || Ok(directories.iter().all(|it| takes_writes(it)))).await? {
                    break;
                }
                sleep(RETRY_DELAY).await;
            }

            let is_full = move || {
                Ok(spec.path.parent().is_some_and(|it| has_less_space(it, FULL_BELOW_BYTES)))
            };
            if blocking(is_full).await? {
                return Ok(Output::Full);
            }

            let Some(Ok(open)) = open.borrow().clone() else { return Ok(Output::Done) };
            let is_isolated = match open {
                Open::Database(database) => database.is_isolated().await,
                Open::Volume(volume) => volume.is_isolated().await,
            };
            Ok(if is_isolated { Output::Isolated } else { Output::Done })
        }
    }
}
