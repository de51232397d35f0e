//! Ties a node's lifetime to the exported objects that refer to it.

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_core::machine::NodeId;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::config::Settings;
use crate::demand::Mode;
use crate::engine::Engine;
use crate::error::{QuorateError, Result};
use crate::sync;

/// The data directories of this process's nodes. The file lock cannot detect a second node, because
/// an idle node does not hold it.
static CLAIMED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// Time for which a claimed directory is waited for, and the interval between attempts.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const RELEASE_POLL: Duration = Duration::from_millis(20);

#[derive(Debug)]
struct Claim(PathBuf);

impl Claim {
    /// Waits for a node that was dropped, or whose opening was cancelled, to release the directory.
    async fn wait_for(directory: &Path) -> Result<Claim> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            match Claim::new(directory) {
                Err(QuorateError::InUse(_)) if Instant::now() < deadline => {
                    sleep(RELEASE_POLL).await;
                }
                result => return result,
            }
        }
    }

    fn new(directory: &Path) -> Result<Claim> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        let path = created.and_then(|()| directory.canonicalize());
        let path = path.map_err(|error| QuorateError::file(directory, &error))?;
        if !CLAIMED.lock().unwrap_or_else(PoisonError::into_inner).insert(path.clone()) {
            return Err(QuorateError::InUse(format!(
                "{} is already open in this process: share that node, or shut it down first",
                path.display()
            )));
        }
        Ok(Claim(path))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        CLAIMED.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.0);
    }
}

/// Shared by a node's exported objects. Dropping it shuts the node down in the background.
#[derive(Debug)]
pub(crate) struct Owner {
    pub(crate) engine: Arc<Engine>,
    pub(crate) id: NodeId,
    /// Cancelled once the directory can be opened again.
    released: CancellationToken,
}

impl Owner {
    pub(crate) async fn open(settings: Settings) -> Result<Arc<Owner>> {
        let claim = Claim::wait_for(&settings.directory).await?;
        let engine = Engine::new(settings);
        let id = engine.acquire(Mode::Local).await?.main.node.id();
        let released = CancellationToken::new();
        let (supervised, release) = (Arc::clone(&engine), released.clone().drop_guard());
        tokio::spawn(async move {
            supervised.supervise().await;
            drop(claim);
            drop(release);
        });
        tokio::spawn(sync::in_background(Arc::clone(&engine)));
        Ok(Arc::new(Owner { engine, id, released }))
    }

    pub(crate) async fn shut_down(&self) {
        self.engine.demand.send_modify(|demand| demand.closed = true);
        self.released.cancelled().await;
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.engine.demand.send_modify(|demand| demand.closed = true);
    }
}
