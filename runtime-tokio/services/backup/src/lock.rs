//! Repository locks, which keep garbage collection from deleting chunks that a running backup
//! relies on.
//!
//! Each side writes its lock and then lists the others, so at least one sees the other. A collector
//! that sees any lock gives up; a backup that sees a collector waits. Holders refresh their locks
//! by rewriting them. Ages are measured only by the storage's clock, so the lock of a killed
//! process expires regardless of the machines' clocks.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::backend::Backend;
use crate::error::Error;
use crate::layout::LOCKS;
use crate::nonce;

pub(crate) const WRITE: &str = "write-";
pub(crate) const COLLECT: &str = "collect-";

const REFRESH_EVERY: Duration = Duration::from_secs(15);
const EXPIRES_AFTER: Duration = Duration::from_secs(120);
const POLL_EVERY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Lock {
    backend: Backend,
    name: String,
    /// When the last successful refresh began; `None` once the lock may have expired.
    refreshed: Arc<Mutex<Option<SystemTime>>>,
    refresher: AbortOnDropHandle<()>,
}

impl Lock {
    pub(crate) async fn take(backend: &Backend, kind: &str) -> Result<Lock, Error> {
        let name = format!("{kind}{}", nonce());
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

    /// Returns the names of the other live locks, and removes expired ones.
    pub(crate) async fn others(&self) -> Result<Vec<String>, Error> {
        write(&self.backend, &self.name).await?;
        let locks = self.backend.list(LOCKS).await?;
        let own = locks.iter().find(|lock| lock.name == self.name);
        let now_ms = own.map(|own| own.modified_ms).ok_or_else(|| {
            Error::Storage("the storage does not list an object that was just written".into())
        })?;
        let mut live = Vec::new();
        for lock in locks {
            if lock.name == self.name
                || ![WRITE, COLLECT].iter().any(|kind| lock.name.starts_with(kind))
            {
                continue;
            }
            if Duration::from_millis(now_ms.abs_diff(lock.modified_ms)) < EXPIRES_AFTER {
                live.push(lock.name);
            } else {
                // The credentials may not allow deletions.
                let _ = self.backend.delete(&format!("{LOCKS}/{}", lock.name)).await;
            }
        }
        Ok(live)
    }

    pub(crate) async fn exists(&self) -> Result<bool, Error> {
        Ok(self.backend.get(&format!("{LOCKS}/{}", self.name)).await?.is_some())
    }

    pub(crate) async fn wait_for_collectors(&self) -> Result<(), Error> {
        while self.others().await?.iter().any(|name| name.starts_with(COLLECT)) {
            sleep(POLL_EVERY).await;
        }
        Ok(())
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
