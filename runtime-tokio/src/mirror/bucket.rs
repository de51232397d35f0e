//! A mirror's stores in an object store, which several mirrors can share.
//!
//! ```text
//! admissions/MIRROR           the owners that this mirror admits, and its tokens
//! leases/MIRROR               its leases
//! mirrors/MIRROR/STORE        the store's genesis record, and the list of this mirror's segments
//! segments/STORE/MIRROR/HASH  consecutive records of this mirror's log
//! inventories/STORE/MIRROR    the blobs that this mirror keeps
//! blobs/STORE/HASH-BYTES      a blob's block hashes; written last, so the blob is complete
//! blocks/STORE/HASH/N         a block's group hashes, and its bytes
//! ```
//!
//! Each object has one writer, or the same contents whoever writes it, so no locks or conditional
//! writes are needed. Each is verified when it is read, by a checksum or by the blob's hash.

pub(super) mod blobs;
mod folder;
mod grants;
pub(super) mod log;

use std::fmt::Debug;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_store::hash::Hash;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::warn;

pub use folder::Folder;

/// The format version of the objects that [`encode`] writes.
const FORMAT: u8 = 1;
/// Number of times that an object is fetched before it counts as damaged.
const READ_ATTEMPTS: usize = 3;

/// Interval between checks for pending uploads at shutdown, and how many are made.
const DRAIN_POLLS: (Duration, u32) = (Duration::from_millis(100), 200);

/// A request that moves at most `SMALL_BYTES` shows as a failure while it takes longer than this.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);
const SMALL_BYTES: usize = 64 << 10;

/// The result of a request to an [`ObjectStore`].
pub type Reply<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// An object store, such as an S3 bucket. Names have `/` as their separator. An implementation
/// retries throttled and failed requests for a limited time.
pub trait ObjectStore: Debug + Send + Sync {
    /// Returns the store's location, for messages.
    fn location(&self) -> String;
    /// Reads an object, or returns `None` if it does not exist.
    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Option<Bytes>>;
    /// Writes an object, atomically and durably.
    fn put<'a>(&'a self, name: &'a str, object: Vec<u8>) -> Reply<'a, ()>;
    /// Deletes an object, if it exists.
    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()>;
    /// Returns the last part of the name of each object directly in `directory`.
    fn list<'a>(&'a self, directory: &'a str) -> Reply<'a, Vec<String>>;
}

/// The state of a mirror's bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketStatus {
    /// The bucket's location.
    pub location: String,
    /// The number of open stores with entries or blobs that are not in the bucket yet.
    pub behind: u64,
    /// The number of requests that have failed since startup, after their retries.
    pub failures: u64,
    /// The number of damaged objects found since startup.
    pub damaged: u64,
    /// The error of the last request, if it failed.
    pub error: Option<String>,
}

/// One mirror's view of an object store.
#[derive(Debug)]
pub(super) struct Bucket {
    objects: Arc<dyn ObjectStore>,
    me: NodeId,
    behind: AtomicU64,
    failures: AtomicU64,
    damaged: AtomicU64,
    error: Mutex<Option<String>>,
}

/// Counts a store as behind for as long as it exists.
#[derive(Debug)]
pub(super) struct Behind(Arc<Bucket>);

impl Drop for Behind {
    fn drop(&mut self) {
        self.0.behind.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Bucket {
    /// Waits briefly for the pending uploads, so that a mirror that was shut down can be replaced.
    pub(super) async fn drain(&self) {
        for _ in 0..DRAIN_POLLS.1 {
            tokio::time::sleep(DRAIN_POLLS.0).await;
            match self.status() {
                BucketStatus { behind: 0, .. } => return,
                BucketStatus { error: Some(_), .. } => break,
                _ => {}
            }
        }
        warn!("some data is not in the bucket yet: keep this disk, and start the mirror again");
    }

    pub(super) fn new(objects: Arc<dyn ObjectStore>, me: NodeId) -> Arc<Bucket> {
        let (behind, failures, damaged, error) = Default::default();
        Arc::new(Bucket { objects, me, behind, failures, damaged, error })
    }

    pub(super) fn status(&self) -> BucketStatus {
        BucketStatus {
            location: self.objects.location(),
            behind: self.behind.load(Ordering::Relaxed),
            failures: self.failures.load(Ordering::Relaxed),
            damaged: self.damaged.load(Ordering::Relaxed),
            error: self.error.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        }
    }

    pub(super) fn fall_behind(self: &Arc<Bucket>) -> Behind {
        self.behind.fetch_add(1, Ordering::Relaxed);
        Behind(Arc::clone(self))
    }

    /// Records the outcome of a request for the status.
    fn record<T>(&self, result: io::Result<T>) -> io::Result<T> {
        let error = result.as_ref().err().map(ToString::to_string);
        let mut last = self.error.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(error) = &error {
            self.failures.fetch_add(1, Ordering::Relaxed);
            if last.is_none() {
                warn!(error, "the bucket has failed: new data stays on this disk until it is back");
            }
        }
        *last = error;
        result
    }

    /// Awaits a request that should be quick. Its retries would hide a hung bucket for much longer.
    async fn small_request<T>(&self, mut reply: Reply<'_, T>) -> io::Result<T> {
        if let Ok(result) = tokio::time::timeout(OVERDUE_AFTER, &mut reply).await {
            return self.record(result);
        }
        let overdue = format!("no answer for {} s", OVERDUE_AFTER.as_secs());
        self.error.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| {
            warn!("the bucket does not answer: new data stays on this disk until it is back");
            overdue
        });
        self.record(reply.await)
    }

    async fn put(&self, name: &str, object: Vec<u8>) -> io::Result<()> {
        match object.len() <= SMALL_BYTES {
            true => self.small_request(self.objects.put(name, object)).await,
            false => self.record(self.objects.put(name, object).await),
        }
    }

    async fn delete(&self, name: &str) -> io::Result<()> {
        self.small_request(self.objects.delete(name)).await
    }

    async fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        self.record(self.objects.list(directory).await)
    }

    /// Reads an object, and converts it with `verify`, which returns `None` if it is damaged.
    async fn get<T>(
        &self,
        name: &str,
        verify: impl Fn(Bytes) -> Option<T>,
    ) -> io::Result<Fetched<T>> {
        for _ in 0..READ_ATTEMPTS {
            match self.record(self.objects.get(name).await)?.map(&verify) {
                None => return Ok(Fetched::Missing),
                Some(Some(value)) => return Ok(Fetched::Intact(value)),
                Some(None) => {}
            }
        }
        self.damaged.fetch_add(1, Ordering::Relaxed);
        warn!(
            name,
            "an object in the bucket is damaged: its data is fetched from the members again"
        );
        Ok(Fetched::Damaged)
    }

    /// Deletes this mirror's copy of a store, and the blobs that no other mirror keeps.
    pub(super) async fn remove(&self, store: &Hash) -> io::Result<()> {
        self.delete(&blobs::inventory_name(store, &self.me.to_string())).await?;
        let kept = self.blobs_of_others(store).await?;
        for (content, bytes) in self.blobs(store).await? {
            if kept.may_delete(&content) {
                self.delete_blob(store, &content, bytes).await?;
            }
        }
        self.delete_log(store).await
    }
}

/// The result of reading an object.
enum Fetched<T> {
    Intact(T),
    Missing,
    Damaged,
}

impl<T> Fetched<T> {
    fn intact(self) -> Option<T> {
        match self {
            Fetched::Intact(value) => Some(value),
            Fetched::Missing | Fetched::Damaged => None,
        }
    }
}

/// Encodes a value with a format version and a checksum, for an object or a file.
pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    postcard::to_extend(value, &mut bytes).expect("serializing to a Vec cannot fail");
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// Decodes the output of [`encode`]. Returns `None` if it is damaged.
pub(super) fn decode<T: DeserializeOwned>(bytes: impl AsRef<[u8]>) -> Option<T> {
    let (body, checksum) = bytes.as_ref().split_last_chunk()?;
    let value =
        body.strip_prefix(&[FORMAT]).filter(|_| crc32fast::hash(body).to_le_bytes() == *checksum);
    postcard::from_bytes(value?).ok()
}

#[cfg(test)]
mod tests;
