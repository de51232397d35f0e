//! Repository locks, which announce a running backup or prune. They only avoid conflicts: see
//! `quorate_repository`. Holders refresh their locks by rewriting them.

use std::time::Duration;

use quorate_repository::Role;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::backend::Backend;
use crate::error::Error;
use crate::layout::{LOCKS, Object};
use crate::nonce;

const REFRESH_EVERY: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(crate) struct Lock {
    backend: Backend,
    pub(crate) name: String,
    refresher: AbortOnDropHandle<()>,
}

impl Lock {
    pub(crate) async fn take(backend: &Backend, role: Role) -> Result<Lock, Error> {
        let name = role.lock(&nonce());
        write(backend, &name).await?;
        let refresher = tokio::spawn(refresh(backend.clone(), name.clone()));
        let refresher = AbortOnDropHandle::new(refresher);
        Ok(Lock { backend: backend.clone(), name, refresher })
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

async fn refresh(backend: Backend, name: String) {
    loop {
        sleep(REFRESH_EVERY).await;
        // A lock that expires can only make a backup fail, and the next refresh may succeed.
        let _ = write(&backend, &name).await;
    }
}
