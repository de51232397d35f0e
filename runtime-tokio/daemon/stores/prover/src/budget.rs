//! The memory limit that the trees of a node share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::ProverError;

/// The trees may use the machine's memory divided by this number.
const MEMORY_DIVISOR: u64 = 8;
/// The limit if the size of the machine's memory is unknown.
const FALLBACK_LIMIT_BYTES: u64 = 1 << 30;

#[derive(Debug, Default)]
pub(crate) struct Budget {
    /// `None` selects the default, which is looked up only when a tree is built.
    pub(crate) limit_bytes: Option<u64>,
    used_bytes: Arc<AtomicU64>,
}

/// One tree's share of the budget. Dropping it returns the share.
#[derive(Debug)]
pub(crate) struct Reservation {
    limit_bytes: u64,
    used_bytes: Arc<AtomicU64>,
    bytes: u64,
}

impl Budget {
    pub(crate) fn new(limit_bytes: u64) -> Budget {
        Budget { limit_bytes: Some(limit_bytes), ..Budget::default() }
    }

    pub(crate) fn reserve(&self) -> Reservation {
        let default = || Some(quorate_platform::limits::memory_bytes()? / MEMORY_DIVISOR);
        let limit_bytes = self.limit_bytes.or_else(default).unwrap_or(FALLBACK_LIMIT_BYTES);
        Reservation { limit_bytes, used_bytes: Arc::clone(&self.used_bytes), bytes: 0 }
    }
}

impl Reservation {
    /// Records the tree's size. After an error the caller must drop the tree.
    pub(crate) fn resize(&mut self, bytes: u64) -> Result<(), ProverError> {
        let before = std::mem::replace(&mut self.bytes, bytes);
        let change = bytes.wrapping_sub(before);
        let total = self.used_bytes.fetch_add(change, Ordering::Relaxed).wrapping_add(change);
        if bytes > before && total > self.limit_bytes {
            return Err(ProverError::MemoryLimit { limit_bytes: self.limit_bytes });
        }
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.used_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
