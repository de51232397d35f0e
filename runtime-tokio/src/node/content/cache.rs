//! Cache of recently read parts of remote blobs. A client that reads a blob in ranges, as browsers
//! do, then fetches the verification hashes only once.
//!
//! Parts are keyed by the blob's hash, so a cached part is never stale. A part is evicted after
//! [`TTL`], or when the cache is full. Eviction follows SIEVE (Zhang et al., "SIEVE is Simpler
//! than LRU", 2024): a part survives if it was requested again since the hand last passed it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use quorate_content::layout::Part;
use quorate_machine::sorted::SortedMap;
use quorate_store::hash::Hash;
use tokio::time::{Instant, sleep};

use crate::task;

/// Capacity of the cache, in bytes.
const MAX_BYTES: usize = 32 << 20;
/// Upper bound on the memory overhead of a cached part, in bytes.
const PART_BYTES: usize = 256;
/// Time to live of a cached part.
const TTL: Duration = Duration::from_secs(300);

/// Cache key: the blob's hash, the blob's length, and the part.
type CacheKey = (Hash, u64, Part);

/// Cache of recently read blob parts. Clones share the same cache.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cache(Arc<Mutex<CachedParts>>);

#[derive(Debug, Default)]
struct CachedParts {
    by_name: SortedMap<CacheKey, Cached>,
    /// The keys of `by_name`, in insertion order.
    by_age: SortedMap<u64, CacheKey>,
    count: u64,
    bytes: usize,
    /// The SIEVE hand: where the search for the next part to evict starts.
    hand: u64,
}

#[derive(Debug)]
struct Cached {
    bytes: Bytes,
    number: u64,
    since: Instant,
    /// Whether the part was requested since the hand last passed it.
    visited: bool,
}

impl Cache {
    pub(crate) fn get(&self, name: &CacheKey) -> Option<Bytes> {
        let mut parts = self.lock();
        let cached = parts.by_name.get_mut(name)?;
        cached.visited = true;
        Some(cached.bytes.clone())
    }

    pub(crate) fn put(&self, name: CacheKey, bytes: Bytes) {
        let mut parts = self.lock();
        if parts.by_age.is_empty() {
            task::spawn(evict_expired(Arc::downgrade(&self.0)));
        }
        parts.put(name, bytes);
    }

    fn lock(&self) -> MutexGuard<'_, CachedParts> {
        lock(&self.0)
    }
}

impl CachedParts {
    fn put(&mut self, name: CacheKey, bytes: Bytes) {
        if self.by_name.contains_key(&name) {
            return;
        }
        self.count += 1;
        self.bytes += PART_BYTES + bytes.len();
        self.by_age.insert(self.count, name);
        let (number, since) = (self.count, Instant::now());
        self.by_name.insert(name, Cached { bytes, number, since, visited: false });
        while self.bytes > MAX_BYTES {
            self.evict_one();
        }
    }

    fn evict_one(&mut self) {
        loop {
            let next = self.by_age.range(self.hand..).next().or_else(|| self.by_age.iter().next());
            let Some((&number, name)) = next else { return };
            self.hand = number + 1;
            let cached =
                self.by_name.get_mut(name).expect("both cache indexes contain the same parts");
            if !std::mem::take(&mut cached.visited) {
                return self.remove(number);
            }
        }
    }

    fn remove(&mut self, number: u64) {
        let cached = self.by_age.remove(&number).and_then(|name| self.by_name.remove(&name));
        self.bytes -= cached.map_or(0, |cached| PART_BYTES + cached.bytes.len());
    }
}

/// Periodically evicts expired parts. Returns when the cache is empty or dropped.
async fn evict_expired(parts: Weak<Mutex<CachedParts>>) {
    loop {
        sleep(TTL / 10).await;
        let Some(parts) = parts.upgrade() else { return };
        let mut parts = lock(&parts);
        let old = parts.by_name.values().filter(|cached| cached.since.elapsed() >= TTL);
        for number in old.map(|cached| cached.number).collect::<Vec<_>>() {
            parts.remove(number);
        }
        if parts.by_age.is_empty() {
            return;
        }
    }
}

fn lock(parts: &Mutex<CachedParts>) -> MutexGuard<'_, CachedParts> {
    parts.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    fn name(n: u32) -> CacheKey {
        (Hash::ZERO, 1 << 30, Part::Groups(n))
    }

    #[tokio::test(start_paused = true)]
    async fn requested_parts_survive_eviction_until_they_expire() {
        let (cache, part) = (Cache::default(), Bytes::from(vec![7; 64 << 10]));
        for n in 0..2_000 {
            cache.put(name(n), part.clone());
            assert_eq!(cache.get(&name(0)), Some(part.clone()), "{n}");
            assert!(cache.lock().bytes <= MAX_BYTES);
        }
        assert_eq!(cache.get(&name(1)), None);
        let cached = cache.lock().by_name.len();
        assert!(cached > 500 && cached == cache.lock().by_age.len(), "{cached}");
        sleep(TTL + TTL / 5).await;
        assert!(cache.get(&name(0)).is_none() && cache.lock().bytes == 0);
        cache.put(name(0), part.clone());
        sleep(TTL / 2).await;
        assert!(cache.get(&name(0)).is_some());
        sleep(TTL).await;
        assert!(cache.get(&name(0)).is_none());
    }
}
