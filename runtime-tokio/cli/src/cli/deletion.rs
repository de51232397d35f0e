//! Notices that a running node's data directory was deleted or replaced.
//!
//! Writes to the open files still succeed then, so the node would go on voting and acknowledging
//! writes that no disk keeps.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use quorate_control::protocol::Failure;
use quorate_runtime_tokio::disk::storage;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A single miss may be a file that the node itself is replacing.
const MISSES_MAX: u32 = 2;

/// Waits until `data` or its record log is gone, and returns the failure with which to stop.
pub(super) async fn watch(data: &Path) -> Failure {
    let inode = || fs::metadata(data).map(|directory| (directory.dev(), directory.ino())).ok();
    let (original, log, mut misses) = (inode(), data.join(storage::FILE_NAME), 0);
    while misses < MISSES_MAX {
        sleep(CHECK_INTERVAL).await;
        let is_deleted = fs::metadata(&log).is_err_and(|error| error.kind() == ErrorKind::NotFound);
        let is_replaced = original.zip(inode()).is_some_and(|(then, now)| then != now);
        misses = if is_deleted || is_replaced { misses + 1 } else { 0 };
    }
    let message = format!(
        "{} was deleted, moved or replaced while the node was running. Put it back and run \
         `quorate up`; if it is lost, treat it as a lost disk and replace this node",
        log.display()
    );
    Failure::failed(message)
}
