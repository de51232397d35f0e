//! Serializes the work on each image or artifact, while that on others goes ahead.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::Mutex as AsyncMutex;

/// A lock for each digest. One that nobody holds or awaits is forgotten.
#[derive(Debug, Default)]
pub struct DigestLocks(Mutex<BTreeMap<String, Weak<AsyncMutex<()>>>>);

impl DigestLocks {
    /// Returns the lock of `digest`, without taking it.
    pub fn get(&self, digest: &str) -> Arc<AsyncMutex<()>> {
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(digest).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(digest.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_held_lock_blocks_only_its_digest() {
        let locks = DigestLocks::default();
        let held = locks.get("old").try_lock_owned().unwrap();
        assert!(locks.get("new").try_lock_owned().is_ok());
        assert!(locks.get("old").try_lock_owned().is_err());
        drop(held);
        assert!(locks.get("old").try_lock_owned().is_ok());
    }
}
