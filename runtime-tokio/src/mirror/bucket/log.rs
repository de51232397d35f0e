//! Copies a mirrored store's record log to the bucket, and restores it from there.
//!
//! New records are appended as segments. After pruning, or once there are many small segments, the
//! whole log is uploaded again. The head object is replaced last, so it always lists a whole log.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use quorate_machine::sorted::SortedSet;
use quorate_mirror::bucket::{LogExtent, Upload, UploadedLog};
use quorate_node::Node as Machine;
use quorate_store::hash::Hash;
use quorate_store::store::Founding;
use redb::backends::FileBackend;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tracing::info;

use super::{Bucket, Fetched, decode, encode};
use crate::disk::files;
use crate::disk::storage::{FILE_NAME, Storage};
use crate::node::Node;
use crate::node::content::blob_store::parse_hash;

/// Size in bytes from which a segment is closed.
const SEGMENT_BYTES: usize = 4 << 20;
/// Number of records that are read from the log at a time.
const READ_RECORDS: u64 = 64;
/// Page cache size while a log is restored, in bytes.
const RESTORE_CACHE_BYTES: usize = 16 << 20;

type Records = Vec<(u64, Bytes)>;

/// A mirror's log of one store, as it is in the bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::mirror) struct Head {
    founding: Founding,
    state: LogExtent,
    /// The hash of the last record.
    last: Hash,
    segments: Vec<Hash>,
    bytes: u64,
}

fn log_extent(machine: &Machine) -> LogExtent {
    let chains = machine.store().into_iter().flat_map(|store| store.chains().iter());
    let written = chains.map(|chain| chain.held()).sum();
    LogExtent { next: machine.next_record(), base: machine.rests_on(), written }
}

fn head_name(mirror: &str, store: &Hash) -> String {
    format!("mirrors/{mirror}/{store}")
}

fn segment_dir(mirror: &str, store: &Hash) -> String {
    format!("segments/{store}/{mirror}")
}

impl Bucket {
    /// Returns the stores that this mirror has in the bucket.
    pub(in crate::mirror) async fn stores(&self) -> io::Result<Vec<Hash>> {
        let names = self.list(&format!("mirrors/{}", self.me)).await?;
        Ok(names.iter().filter_map(|name| parse_hash(name)).collect())
    }

    /// Returns the genesis record of one of this mirror's stores.
    pub(in crate::mirror) async fn founding(&self, store: &Hash) -> io::Result<Option<Founding>> {
        Ok(self.head(&self.me.to_string(), store).await?.map(|head| head.founding))
    }

    async fn head(&self, mirror: &str, store: &Hash) -> io::Result<Option<Head>> {
        let verify = |bytes| decode(bytes).filter(|head: &Head| head.founding.store() == *store);
        Ok(self.get(&head_name(mirror, store), verify).await?.intact())
    }

    /// Reads this mirror's copy of a log, and deletes its head if a segment is damaged or missing. The
    /// next upload then writes all of it.
    pub(in crate::mirror) async fn discard_damaged_log(&self, store: &Hash) -> io::Result<()> {
        let me = self.me.to_string();
        let Some(head) = self.head(&me, store).await? else { return Ok(()) };
        for segment in &head.segments {
            let verify = |bytes: Bytes| (Hash::of(&bytes) == *segment).then_some(());
            let name = format!("{}/{segment}", segment_dir(&me, store));
            if self.get(&name, verify).await?.intact().is_none() {
                return self.delete(&head_name(&me, store)).await;
            }
        }
        Ok(())
    }

    pub(super) async fn delete_log(&self, store: &Hash) -> io::Result<()> {
        self.delete_segments(store, &[]).await?;
        self.delete(&head_name(&self.me.to_string(), store)).await
    }

    async fn delete_segments(&self, store: &Hash, except: &[Hash]) -> io::Result<()> {
        let dir = segment_dir(&self.me.to_string(), store);
        for name in self.list(&dir).await? {
            if parse_hash(&name).is_some_and(|segment| !except.contains(&segment)) {
                self.delete(&format!("{dir}/{name}")).await?;
            }
        }
        Ok(())
    }

    /// Creates the log in `dir` from this mirror's copy in the bucket, or else from another
    /// mirror's. Does nothing if there is none.
    pub(in crate::mirror) async fn restore(&self, store: &Hash, dir: &Path) -> io::Result<()> {
        let mut best: Option<(usize, String, Head)> = None;
        for mirror in self.mirrors(store).await? {
            let Some(head) = self.head(&mirror, store).await? else { continue };
            let restored = self.download(&mirror, &head, dir).await?;
            if restored == head.segments.len() {
                info!(%store, from = mirror, "restored a store from the bucket");
                return install(dir);
            }
            best = best.filter(|(most, ..)| *most >= restored).or(Some((restored, mirror, head)));
        }
        // A log that ends at a damaged segment is valid. The members supply the rest.
        let Some((_, mirror, head)) = best else { return Ok(()) };
        self.download(&mirror, &head, dir).await?;
        install(dir)
    }

    /// Writes a log's segments to a temporary log, up to a damaged one. Returns how many it wrote.
    async fn download(&self, mirror: &str, head: &Head, dir: &Path) -> io::Result<usize> {
        let temporary = dir.join(RESTORING);
        let open = move || {
            let _ = fs::remove_dir_all(&temporary);
            fs::create_dir(&temporary)?;
            Storage::open_on(&temporary, RESTORE_CACHE_BYTES, |file| Ok(FileBackend::new(file)))
                .map_err(io::Error::other)
        };
        let storage = Arc::new(spawn_blocking(open).await.map_err(io::Error::other)??);
        let segments = segment_dir(mirror, &head.founding.store());
        for (done, segment) in head.segments.iter().enumerate() {
            let (storage, next) = (Arc::clone(&storage), storage.next_position());
            let verify = |bytes: Bytes| {
                let records: Records = (Hash::of(&bytes) == *segment).then(|| decode(bytes))??;
                let follows = records.first().is_some_and(|(position, _)| *position >= next);
                (follows && records.is_sorted_by(|a, b| a.0 < b.0)).then_some(records)
            };
            let Fetched::Intact(records) =
                self.get(&format!("{segments}/{segment}"), verify).await?
            else {
                return Ok(done);
            };
            let appended = spawn_blocking(move || storage.append(&records)).await;
            appended.map_err(io::Error::other)?.map_err(io::Error::other)?;
        }
        Ok(head.segments.len())
    }

    /// Uploads the records of `node` that the bucket does not have. `head` caches the head object
    /// between calls.
    pub(in crate::mirror) async fn upload_log(
        &self,
        node: &Node,
        founding: Founding,
        head: &mut Option<Head>,
    ) -> io::Result<()> {
        let (store, me) = (founding.store(), self.me.to_string());
        let state = node.query(log_extent).await.map_err(io::Error::other)?;
        if head.is_none() {
            let found = self.head(&me, &store).await?;
            let stored: SortedSet<_> = self
                .list(&segment_dir(&me, &store))
                .await?
                .iter()
                .filter_map(|name| parse_hash(name))
                .collect();
            // A log that has lost a segment is uploaded again.
            *head = found.filter(|head| head.segments.iter().all(|it| stored.contains(it)));
        }
        let mut new = Head {
            founding,
            state: LogExtent::default(),
            last: Hash::ZERO,
            segments: Vec::new(),
            bytes: 0,
        };
        if let Some(old) = head.as_ref() {
            match plan(node, old, state).await? {
                Upload::Skip => return Ok(()),
                Upload::Append => new = old.clone(),
                Upload::Replace => {}
            }
        }
        let is_rewritten = new.segments.is_empty();
        self.upload_segments(node, &mut new, state.next).await?;
        if node.query(log_extent).await.map_err(io::Error::other)?.base != state.base {
            return Err(io::Error::other("the store was pruned during its upload"));
        }
        new.state = state;
        // If this fails, it is unknown which head the bucket has.
        *head = None;
        self.put(&head_name(&me, &store), encode(&new)).await?;
        let segments = &head.insert(new).segments;
        if is_rewritten { self.delete_segments(&store, segments).await } else { Ok(()) }
    }

    async fn upload_segments(&self, node: &Node, head: &mut Head, end: u64) -> io::Result<()> {
        let dir = segment_dir(&self.me.to_string(), &head.founding.store());
        let (mut records, mut bytes) = (Records::new(), 0);
        for first in (head.state.next..end).step_by(READ_RECORDS as usize) {
            let positions = first..end.min(first + READ_RECORDS);
            let found =
                node.records(positions.clone().collect()).await.map_err(io::Error::other)?;
            for (position, record) in
                positions.clone().zip(found).filter_map(|(at, it)| Some((at, it?)))
            {
                bytes += record.len();
                records.push((position, record));
            }
            if let Some((_, last)) =
                records.last().filter(|_| bytes >= SEGMENT_BYTES || positions.end == end)
            {
                let object = encode(&records);
                let segment = Hash::of(&object);
                self.put(&format!("{dir}/{segment}"), object).await?;
                head.segments.push(segment);
                (head.last, head.bytes) = (Hash::of(last), head.bytes + bytes as u64);
                (records, bytes) = (Records::new(), 0);
            }
        }
        Ok(())
    }
}

/// Name of the directory in which a log is restored.
const RESTORING: &str = "restoring";

/// Moves a restored log into place.
fn install(dir: &Path) -> io::Result<()> {
    fs::rename(dir.join(RESTORING).join(FILE_NAME), dir.join(FILE_NAME))?;
    files::sync_dir(dir)?;
    fs::remove_dir_all(dir.join(RESTORING))
}

async fn plan(node: &Node, head: &Head, local: LogExtent) -> io::Result<Upload> {
    let Head { state: extent, last, bytes, .. } = *head;
    let found =
        node.records(vec![extent.next.saturating_sub(1)]).await.map_err(io::Error::other)?;
    let local_last = found.first().and_then(|record| Some(Hash::of(record.as_ref()?)));
    Ok(UploadedLog { extent, last, segments: head.segments.len(), bytes }.plan(local, local_last))
}
