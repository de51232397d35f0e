//! Notices a disk that hangs or is very slow, so that a report names it instead of waiting for it.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::{Store, visit_secondary};
use crate::handles::{NodeHandles, blocking};
use crate::protocol::{Code, Failure};

/// The wait for the disk from which it counts towards [`DISK_TIMEOUT`] during a report, and the pause
/// between two measurements.
const SLOW_WAIT: Duration = Duration::from_millis(500);
const DISK_TIMEOUT: Duration = Duration::from_secs(4);

/// Fails if the node's disk hangs, since a report would wait for it.
pub async fn check_disk(handles: &NodeHandles) -> Result<(), Failure> {
    if !handles.running {
        return Ok(());
    }
    // A mirror writes nothing to its own store.
    let of_mirror = async {
        let Some(mirror) = &handles.mirror else { return true };
        timeout(DISK_TIMEOUT, mirror.look(|_| ())).await.is_ok()
    };
    if tokio::join!(handles.node.is_disk_responsive(DISK_TIMEOUT), of_mirror) == (true, true) {
        return Ok(());
    }
    let message = format!(
        "this node has waited {} s for its disk, which hangs or is overloaded: check the device, \
         and ask another node about the cluster",
        DISK_TIMEOUT.as_secs()
    );
    Err(Failure::new(Code::TimedOut, message))
}

/// Fails if the blobs have a volume of their own, which hangs or fails.
async fn check_volumes(handles: &NodeHandles, stores: Vec<PathBuf>) -> Result<(), Failure> {
    // A probe that hangs occupies a thread, so there is only one.
    static PROBE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let data = handles.data.clone();
    let probe = async {
        let guard = PROBE.lock().await;
        let write = move || {
            let _guard = guard;
            let device = |path: &Path| Some(path.metadata().ok()?.dev());
            let contents = stores.iter().chain([&data]).map(|store| store.join("content"));
            let mut apart =
                contents.filter(|it| device(it).is_some_and(|it| Some(it) != device(&data)));
            apart.try_for_each(|it| quorate_platform::fs::write_through(&it))
        };
        blocking(write).await
    };
    // The simulated node has one disk.
    if cfg!(madsim) {
        return Ok(());
    }
    let (code, what) = match timeout(DISK_TIMEOUT, probe).await {
        // Only its owner may touch a folder, and a full disk has a check of its own.
        Ok(Err(error))
            if !matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::StorageFull) =>
        {
            (Code::Storage, format!("fails ({error})"))
        }
        Ok(_) => return Ok(()),
        Err(_) => (Code::TimedOut, "hangs or is overloaded".to_owned()),
    };
    let data = handles.data.display();
    let message = format!("the volume of `content` in {data} {what}: check the device");
    Err(Failure::new(code, message))
}

/// Like [`check_disk`], and also fails if a secondary store's disk or another volume hangs.
pub async fn check_all_disks(handles: &NodeHandles) -> Result<(), Failure> {
    check_disk(handles).await?;
    if !handles.running {
        return Ok(());
    }
    let check =
        |store: Store| async move { Ok((check_disk(&store.handles).await, store.handles.data)) };
    let mut stores = Vec::new();
    for (name, visited) in visit_secondary(handles, check).await? {
        // A store that is not open has a check of its own.
        let Ok((checked, data)) = visited else { continue };
        checked.map_err(|it| Failure::new(it.code, format!("store `{name}`: {}", it.message)))?;
        stores.push(data);
    }
    check_volumes(handles, stores).await
}

/// Returns the result of `report`, or fails once the disks have held it up for too long. A report makes
/// dozens of queries, each of which waits for an fsync.
pub async fn unless_disk_stalls<T>(
    handles: &NodeHandles,
    report: impl Future<Output = T>,
) -> Result<T, Failure> {
    check_all_disks(handles).await?;
    tokio::select! {
        biased;
        report = report => Ok(report),
        failure = stall(handles) => Err(failure),
    }
}

async fn stall(handles: &NodeHandles) -> Failure {
    let mut waited = Duration::ZERO;
    loop {
        sleep(SLOW_WAIT).await;
        let began = Instant::now();
        if let Err(failure) = check_all_disks(handles).await {
            return failure;
        }
        let took = began.elapsed();
        waited += if took >= SLOW_WAIT { took } else { Duration::ZERO };
        if waited >= DISK_TIMEOUT {
            let message = format!(
                "this node's disk is very slow, and took {:.1} s for a write: check the device, and ask another node about the cluster",
                took.as_secs_f64()
            );
            return Failure::new(Code::TimedOut, message);
        }
    }
}
