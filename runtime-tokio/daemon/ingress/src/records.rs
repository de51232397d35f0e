//! Samples the applications' counters, and keeps their access logs on disk.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_app_host::instances::traffic::INTERVAL_MS;
use quorate_runtime_tokio::host::wall;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use crate::Shared;

/// Interval at which new entries are written to disk.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// How long the log of an application that has none any more is kept after its last entry.
const ORPHAN_AGE: Duration = Duration::from_secs(3_600);
/// Interval at which such logs are looked for.
const ORPHAN_INTERVAL: Duration = Duration::from_secs(600);

/// Samples the counters, writes the logs, and answers the other nodes' requests for both.
pub(crate) async fn maintain(shared: &Shared) {
    let sample = async {
        loop {
            // Every ingress samples at the same times, so that the samples can be added.
            let now_ms = wall().0;
            let at_ms = (now_ms + INTERVAL_MS / 10).next_multiple_of(INTERVAL_MS);
            sleep(Duration::from_millis(at_ms - now_ms)).await;
            shared.instances.traffic.apps().values().for_each(|it| it.take_sample(at_ms));
        }
    };
    let Some(directory) = &shared.access_logs else { return sample.await };
    let write = async {
        let mut has_failed = false;
        loop {
            sleep(WRITE_INTERVAL).await;
            let Some(written) = write_logs(shared).await else { continue };
            if let Some(error) = written.as_ref().err().filter(|_| !has_failed) {
                warn!(%error, "cannot write an access log, whose entries are lost until the disk works");
            }
            has_failed = written.is_err();
        }
    };
    let forget = async {
        loop {
            sleep(ORPHAN_INTERVAL).await;
            let routes = shared.routes.borrow().apps.clone();
            let is_kept = move |name: &str| {
                routes.values().any(|it| it.has_access_log && it.app.as_str() == name)
            };
            let directory = directory.clone();
            if let Ok(Err(error)) =
                spawn_blocking(move || remove_orphans(&directory, is_kept)).await
            {
                warn!(%error, "cannot delete the access log of a removed application");
            }
        }
    };
    tokio::join!(sample, write, forget, shared.instances.serve_ingress(directory.clone()));
}

/// Writes the new entries of all applications. Returns `None` if there are none.
pub(crate) async fn write_logs(shared: &Shared) -> Option<io::Result<()>> {
    let directory = shared.access_logs.as_ref()?;
    let pending: Vec<_> = {
        let all = shared.instances.traffic.apps();
        let changed = all.iter().filter(|(_, it)| !it.log.is_empty());
        changed.map(|(app, it)| (directory.join(app.as_str()), Arc::clone(it))).collect()
    };
    if pending.is_empty() {
        return None;
    }
    // One failure must not keep the other logs from being written.
    let write =
        move || pending.iter().map(|(folder, it)| it.log.write(folder)).fold(Ok(()), Result::and);
    Some(spawn_blocking(write).await.unwrap_or_else(|error| Err(io::Error::other(error))))
}

fn remove_orphans(directory: &Path, is_kept: impl Fn(&str) -> bool) -> io::Result<()> {
    if !directory.try_exists()? {
        return Ok(());
    }
    for folder in std::fs::read_dir(directory)? {
        let folder = folder?;
        if is_kept(&folder.file_name().to_string_lossy()) {
            continue;
        }
        let mut is_old = true;
        for file in std::fs::read_dir(folder.path())? {
            is_old &= file?.metadata()?.modified()?.elapsed().is_ok_and(|age| age > ORPHAN_AGE);
        }
        if is_old {
            std::fs::remove_dir_all(folder.path())?;
        }
    }
    Ok(())
}
