//! Repository locks, which announce a running backup or prune. They only avoid conflicts: see
//! `quorate_repository`. Holders refresh their locks by rewriting them.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use quorate_repository::{LOCK_EXPIRES_MS, Role};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::backend::Backend;
use crate::error::Error;
use crate::layout::{LOCKS, Object};
use crate::nonce;

const REFRESH_EVERY: Duration = Duration::from_secs(15);
const EXPIRES_AFTER: Duration = Duration::from_millis(LOCK_EXPIRES_MS);

#[derive(Debug)]
pub(crate) struct Lock {
    backend: Backend,
    pub(crate) name: String,
    /// When the last successful refresh began; `None` once the lock may have expired.
    refreshed: Arc<Mutex<Option<SystemTime>>>,
    refresher: AbortOnDropHandle<()>,
}

impl Lock {
    pub(crate) async fn take(backend: &Backend, role: Role) -> Result<Lock, Error> {
        let name = role.lock(&nonce());
        let refreshed = Arc::new(Mutex::new(Some(SystemTime::now())));
        write(backend, &name).await?;
        let refresher =
            tokio::spawn(refresh(backend.clone(), name.clone(), Arc::clone(&refreshed)));
        let refresher = AbortOnDropHandle::new(refresher);
        Ok(Lock { backend: backend.clone(), name, refreshed, refresher })
    }

    /// Returns whether the lock was refreshed so recently that no other process can consider it
    /// expired.
    pub(crate) fn is_held(&self) -> bool {
        self.refreshed.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(is_recent)
    }

    /// Rewrites the lock, and then lists all of them.
    pub(crate) async fn survey(&self) -> Result<Vec<Object>, Error> {
        write(&self.backend, &self.name).await?;
        self.backend.list(LOCKS).await
    }

    pub(crate) async fn exists(&self) -> Result<bool, Error> {
        Ok(self.backend.get(&format!("{LOCKS}/{}", self.name)).await?.is_some())
    }

    /// Removes the lock. If that fails, the lock expires later.
    pub(crate) async fn release(self) {
        self.refresher.abort();
        let _ = self.backend.delete(&format!("{LOCKS}/{}", self.name)).await;
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Remove the lock of a failed backup, so that it does not delay the next cleanup.
        if let Backend::Folder(folder) = &self.backend {
            let _ = folder.delete(&format!("{LOCKS}/{}", self.name));
        }
    }
}

async fn write(backend: &Backend, name: &str) -> Result<(), Error> {
    // An empty file fits on a full disk. Some S3 servers keep the timestamp of an object whose contents are unchanged.
    let is_local = matches!(backend, Backend::Folder(_));
    let contents = if is_local { Vec::new() } else { nonce().into_bytes() };
    backend.put(&format!("{LOCKS}/{name}"), contents).await
}

/// Returns whether a refresh is recent enough. Uses the wall clock, which keeps running while the
/// machine is suspended.
fn is_recent(refreshed: SystemTime) -> bool {
    refreshed.elapsed().is_ok_and(|age| age < EXPIRES_AFTER / 2)
}

async fn refresh(backend: Backend, name: String, refreshed: Arc<Mutex<Option<SystemTime>>>) {
    loop {
        sleep(REFRESH_EVERY).await;
        let started = SystemTime::now();
        if write(&backend, &name).await.is_ok() {
            let mut refreshed = refreshed.lock().unwrap_or_else(PoisonError::into_inner);
            *refreshed = refreshed.is_some_and(is_recent).then_some(started);
        }
    }
}
