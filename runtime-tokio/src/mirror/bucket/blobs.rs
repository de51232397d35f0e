//! A mirrored store's blobs in the bucket. Mirrors that share the bucket store each blob once.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use quorate_content::layout::{
    BLOCK_GROUPS, GROUP_BYTES, MAX_CONTENT_BYTES, Part, RUN_GROUPS, Shape, hashes,
};
use quorate_mirror::bucket::SharedBlobs;
use quorate_mirror::inventory::Item;
use quorate_store::hash::Hash;

use super::{Bucket, Fetched, Reply, decode};
use crate::node::content::blob_store::parse_hash;

pub(super) fn inventory_name(store: &Hash, mirror: &str) -> String {
    format!("inventories/{store}/{mirror}")
}

fn blob_name(store: &Hash, content: &Hash, bytes: u64) -> String {
    format!("blobs/{store}/{content}-{bytes}")
}

fn block_name(store: &Hash, content: &Hash, block: u32) -> String {
    format!("blocks/{store}/{content}/{block}")
}

/// Iterates over the parts with the bytes of a block.
fn runs(shape: Shape, block: u32) -> impl Iterator<Item = Part> {
    let groups = shape.groups_of(block);
    let run = move |first: u32| Part::Bytes { first, count: RUN_GROUPS.min(groups.end - first) };
    shape.groups_of(block).step_by(RUN_GROUPS as usize).map(run)
}

/// Reads the parts of a store's blobs from the bucket. It keeps the last blocks, because readers ask
/// for 64 kB at a time.
#[derive(Debug, Default)]
pub(in crate::mirror) struct BlockCache {
    /// The most recently used blocks, newest last: blob, index, and the object.
    blocks: Vec<(Hash, u32, Bytes)>,
}

/// Maximum number of cached blocks of one store. Each has 16 MiB.
const CACHED_BLOCKS: usize = 4;

impl Bucket {
    /// Returns the mirrors that keep a store, starting with this one whether or not it does.
    pub(in crate::mirror) async fn mirrors(&self, store: &Hash) -> io::Result<Vec<String>> {
        let (me, all) = (self.me.to_string(), self.list(&format!("inventories/{store}")).await?);
        let others = all.into_iter().filter(|mirror| *mirror != me && parse_hash(mirror).is_some());
        Ok([me.clone()].into_iter().chain(others).collect())
    }

    /// Returns a mirror's inventory of a store, unless it is missing or damaged.
    pub(in crate::mirror) async fn inventory(
        &self,
        store: &Hash,
        mirror: &str,
    ) -> io::Result<Option<Vec<Item>>> {
        Ok(self.get(&inventory_name(store, mirror), decode).await?.intact())
    }

    pub(in crate::mirror) async fn own_inventory(&self, store: &Hash) -> io::Result<Vec<Item>> {
        Ok(self.inventory(store, &self.me.to_string()).await?.unwrap_or_default())
    }

    pub(in crate::mirror) async fn put_inventory(
        &self,
        store: &Hash,
        encoded: Vec<u8>,
    ) -> io::Result<()> {
        self.put(&inventory_name(store, &self.me.to_string()), encoded).await
    }

    /// Returns the blobs that other mirrors keep.
    pub(in crate::mirror) async fn blobs_of_others(&self, store: &Hash) -> io::Result<SharedBlobs> {
        let mut shared = SharedBlobs::default();
        for mirror in self.mirrors(store).await?.into_iter().skip(1) {
            shared.add(self.inventory(store, &mirror).await?.as_deref());
        }
        Ok(shared)
    }

    /// Returns the length of each complete blob of a store.
    pub(in crate::mirror) async fn blobs(&self, store: &Hash) -> io::Result<BTreeMap<Hash, u64>> {
        let parse = |name: &String| {
            let (content, bytes) = name.split_once('-')?;
            let bytes =
                bytes.parse().ok().filter(|bytes| (1..=MAX_CONTENT_BYTES).contains(bytes))?;
            Some((parse_hash(content)?, bytes))
        };
        Ok(self.list(&format!("blobs/{store}")).await?.iter().filter_map(parse).collect())
    }

    /// `read` returns a verified part of the blob.
    pub(in crate::mirror) async fn upload_blob<'a>(
        &self,
        (store, content, shape): (&Hash, &Hash, Shape),
        read: &(dyn Fn(Part) -> Reply<'a, Bytes> + Sync),
    ) -> io::Result<()> {
        for block in 0..shape.blocks() {
            let mut object = read(Part::Groups(block)).await?.to_vec();
            for run in runs(shape, block) {
                object.extend_from_slice(&read(run).await?);
            }
            self.put(&block_name(store, content, block), object).await?;
        }
        let hashes = read(Part::Blocks).await?.to_vec();
        self.put(&blob_name(store, content, shape.bytes()), hashes).await
    }

    pub(in crate::mirror) async fn delete_blob(
        &self,
        store: &Hash,
        content: &Hash,
        bytes: u64,
    ) -> io::Result<()> {
        self.delete(&blob_name(store, content, bytes)).await?;
        for block in 0..Shape::new(bytes).blocks() {
            self.delete(&block_name(store, content, block)).await?;
        }
        Ok(())
    }

    /// Reads and verifies a part of a blob. Returns `None` if an object is missing or damaged.
    pub(in crate::mirror) async fn read_blob(
        &self,
        cache: &mut BlockCache,
        (store, content, shape): (&Hash, &Hash, Shape),
        part: Part,
    ) -> io::Result<Option<Bytes>> {
        let blob = (store, content, shape);
        let (first, count) = match part {
            Part::Blocks => return self.block_hashes(blob).await,
            Part::Groups(block) => {
                let object = self.block(cache, blob, block).await?;
                return Ok(object.map(|object| object.slice(..shape.groups_of(block).len() * 32)));
            }
            Part::Bytes { first, count } => (first, count),
        };
        let mut bytes = Vec::new();
        for group in first..first + count {
            let block = group / BLOCK_GROUPS;
            let Some(object) = self.block(cache, blob, block).await? else { return Ok(None) };
            let from = shape.groups_of(block).len() * 32
                + (group % BLOCK_GROUPS) as usize * GROUP_BYTES as usize;
            bytes.extend_from_slice(&object[from..object.len().min(from + GROUP_BYTES as usize)]);
        }
        Ok(Some(bytes.into()))
    }

    /// Reads a whole blob, and returns whether it is there and intact.
    pub(in crate::mirror) async fn has_blob(
        &self,
        blob: (&Hash, &Hash, Shape),
    ) -> io::Result<bool> {
        for block in 0..blob.2.blocks() {
            if self.block(&mut BlockCache::default(), blob, block).await?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn block_hashes(
        &self,
        (store, content, shape): (&Hash, &Hash, Shape),
    ) -> io::Result<Option<Bytes>> {
        let verify = |list: Bytes| shape.shows(Part::Blocks, &[*content], &list).then_some(list);
        Ok(self.get(&blob_name(store, content, shape.bytes()), verify).await?.intact())
    }

    /// Returns the verified object of a block.
    async fn block(
        &self,
        cache: &mut BlockCache,
        blob: (&Hash, &Hash, Shape),
        block: u32,
    ) -> io::Result<Option<Bytes>> {
        let (store, content, shape) = blob;
        let cached = cache.blocks.iter().position(|(of, at, _)| (of, *at) == (content, block));
        let object = match cached {
            Some(at) => cache.blocks.remove(at).2,
            None => {
                let Some(list) = self.block_hashes(blob).await? else { return Ok(None) };
                let expected = hashes(&list)[block as usize];
                let verify =
                    |object: Bytes| is_block(shape, block, expected, &object).then_some(object);
                let Fetched::Intact(object) =
                    self.get(&block_name(store, content, block), verify).await?
                else {
                    return Ok(None);
                };
                object
            }
        };
        if cache.blocks.len() >= CACHED_BLOCKS {
            cache.blocks.remove(0);
        }
        cache.blocks.push((*content, block, object.clone()));
        Ok(Some(object))
    }
}

/// Returns whether `object` has the group hashes and the bytes of the block with the hash `expected`.
fn is_block(shape: Shape, block: u32, expected: Hash, object: &[u8]) -> bool {
    let groups = shape.groups_of(block);
    let Some((list, bytes)) = object.split_at_checked(groups.len() * 32) else { return false };
    let length: usize = runs(shape, block).filter_map(|run| shape.length(run)).sum();
    let found =
        groups.zip(bytes.chunks(GROUP_BYTES as usize)).map(|(at, bytes)| shape.group(at, bytes));
    bytes.len() == length
        && shape.shows(Part::Groups(block), &[expected], list)
        && found.eq(hashes(list))
}
