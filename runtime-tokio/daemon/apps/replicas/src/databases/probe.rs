//! The probe with which the supervisor notices that a replica's disks have stopped.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use quorate_core::apps::definition::Definition;
use quorate_core::supervisor::Output;
use quorate_platform::fs;
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::errors::Result;
use super::replica::LocalReplica;
use super::{Database, Open, blocking, path_of};

/// A disk with fewer free bytes cannot take an ordinary commit.
const FULL_BELOW_BYTES: u128 = 64 << 10;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A write also counts for the probes that begin this much later. The supervisor starts them together.
const SHARED_FOR: Duration = Duration::from_millis(500);

/// Returns whether the disk that has `directory` has fewer free bytes than this.
pub(super) fn has_less_space(directory: &Path, bytes: u128) -> bool {
    // Some network file systems report no size at all.
    let disk = statvfs(directory).ok().filter(|disk| disk.blocks() > 0);
    disk.is_some_and(|it| {
        u128::from(it.blocks_available()) * u128::from(it.fragment_size()) < bytes
    })
}

/// When a disk's last successful write began. It is locked during a write, which other probes thus wait for.
type LastWrite = tokio::sync::Mutex<Option<Instant>>;

/// The probes of a node's disks, by device number. There is an entry for each disk that has had a replica.
#[derive(Clone, Debug, Default)]
pub struct Probes(Arc<Mutex<BTreeMap<u64, Arc<LastWrite>>>>);

impl Probes {
    /// Waits for a write to the disk of `directory` that is recent enough for a probe that `began` then.
    async fn write(&self, directory: &Path, began: Instant) -> Result<io::Result<()>> {
        let path = directory.to_owned();
        let device = match blocking(move || Ok(fs::metadata(path))).await? {
            Ok(found) => found.dev(),
            Err(error) => return Ok(Err(error)),
        };
        let disk = Arc::clone(
            self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(device).or_default(),
        );

        let mut last_write = disk.lock().await;
        if last_write.is_some_and(|at| began <= at + SHARED_FOR) {
            return Ok(Ok(()));
        }

        let (path, now) = (directory.to_owned(), Instant::now());
        let written = blocking(move || Ok(fs::write_through(&path))).await?;
        *last_write = written.is_ok().then_some(now);
        Ok(written)
    }

    /// Only an I/O error counts. A directory may also be missing, or closed to this user.
    async fn take_writes(&self, directories: &[PathBuf]) -> Result<bool> {
        let began = Instant::now();
        for directory in directories {
            let Err(error) = self.write(directory, began).await? else { continue };
            debug!(directory = %directory.display(), %error, "cannot probe the disk");
            if error.raw_os_error() == Some(nix::libc::EIO) {
                return Ok(false);
            }
        }
        Ok(true)
    }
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
        let directories: Vec<PathBuf> = own.chain(files).collect();
        let probes = self.node_context.probes.clone();

        async move {
            // A disk that fails every write makes no more progress than one that hangs.
            while !probes.take_writes(&directories).await? {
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

#[cfg(test)]
mod tests {
    use std::fs::FileTimes;
    use std::time::SystemTime;

    use super::*;

    /// Returns whether a probe that `began` then writes to `directory` itself.
    async fn writes_to(probes: &Probes, directory: &Path, began: Instant) -> bool {
        let never = SystemTime::UNIX_EPOCH;
        fs::open(directory).unwrap().set_times(FileTimes::new().set_accessed(never)).unwrap();
        probes.write(directory, began).await.unwrap().unwrap();
        fs::metadata(directory).unwrap().accessed().unwrap() != never
    }

    #[tokio::test]
    async fn the_probes_of_one_round_share_a_write() {
        let [shop, blog] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (probes, round) = (Probes::default(), Instant::now());

        assert!(probes.write(&shop.path().join("missing"), round).await.unwrap().is_err());
        assert!(writes_to(&probes, shop.path(), round).await);
        assert!(!writes_to(&probes, blog.path(), round).await);
        assert!(writes_to(&probes, blog.path(), Instant::now() + 2 * SHARED_FOR).await);
    }
}
