//! On-disk blob storage: a directory with two files per blob.
//!
//! ```text
//! content/HASH           the blob's bytes; encrypted if the store is encrypted
//! content/HASH.groups    the hash of each 16 KiB group of those bytes
//! content/HASH.part      a partial download; verified again when the fetch resumes
//! content/new-N          a blob that the running process is writing
//! ```
//!
//! The file without an extension is created last, by a rename after all data is durable, so a file
//! with that name is complete even after a crash. Every read is verified against its hash to detect
//! disk corruption.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use quorate_content::layout::{BLOCK_GROUPS, GROUP_BYTES, MAX_CONTENT_BYTES, Part, Shape, hashes};
use quorate_machine::NodeId;
use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_store::hash::Hash;
use quorate_store::reference::Reference;
use quorate_store::tree;
use tokio::sync::mpsc;
use tracing::warn;

use crate::disk::{files, promised};
pub use partial::PartialBlob;
pub use writer::BlobWriter;

mod partial;
mod scrub;
mod writer;

/// Name of the blob directory inside a data directory.
pub const DIR: &str = "content";
/// Free disk space, in bytes, that blobs must leave for the record log, without which the node
/// cannot run.
pub const MIN_FREE_BYTES: u64 = 128 << 20;
/// Maximum number of blobs cached as open files for readers.
const MAX_OPEN: usize = 16;
/// Number of groups written between two checks of free disk space.
const SPACE_CHECK_GROUPS: u32 = BLOCK_GROUPS;
const GROUPS: &str = "groups";
const PART: &str = "part";
const NEW: &str = "new-";

/// The blob store: a store's blobs on this node's disk.
#[derive(Debug)]
pub struct BlobStore {
    dir: PathBuf,
    index: Mutex<BlobIndex>,
    next_new: AtomicU64,
    lacking: AtomicU64,
    /// The missing blobs whose last fetch failed.
    unavailable: Mutex<SortedSet<Hash>>,
    /// On a mirror, the task that answers peers' reads, since the blob may be in a bucket.
    server: OnceLock<mpsc::UnboundedSender<PeerRead>>,
    /// The blob and the group at which a read last failed.
    suspect: Mutex<Option<(Hash, u32)>>,
}

/// A peer's request for a part of a blob.
pub(crate) type PeerRead = (NodeId, Hash, Part);

#[derive(Debug, Default)]
struct BlobIndex {
    /// Size in bytes of each complete blob.
    stored: BTreeMap<Hash, u64>,
    /// Pin count of each pinned blob. A pinned blob is retained even if nothing refers to it.
    pinned: SortedMap<Hash, usize>,
    /// The blobs that were last listed as unpinned, and have not been pinned since.
    collectable: SortedSet<Hash>,
    /// The most recently read blobs, newest last.
    open: Vec<(Hash, Arc<StoredBlob>)>,
    /// Blobs that are being fetched.
    growing: SortedMap<Hash, Arc<PartialBlob>>,
}

impl BlobStore {
    /// Opens the blob store in the data directory `home`, and removes unfinished writes left by an
    /// earlier process.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be read.
    pub fn open(home: &Path) -> io::Result<BlobStore> {
        let dir = home.join(DIR);
        let mut index = BlobIndex::default();
        let found = match fs::read_dir(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            found => Some(found?),
        };
        for file in found.into_iter().flatten() {
            let file = file?;
            let Ok(name) = file.file_name().into_string() else { continue };
            if name.starts_with(NEW) {
                files::remove(&file.path())?;
            } else if let Some(content) = parse_hash(&name) {
                index.stored.insert(content, file.metadata()?.len());
            }
        }
        Ok(BlobStore {
            dir,
            index: Mutex::new(index),
            next_new: AtomicU64::new(0),
            lacking: AtomicU64::new(0),
            unavailable: Mutex::default(),
            server: OnceLock::new(),
            suspect: Mutex::default(),
        })
    }

    fn index(&self) -> MutexGuard<'_, BlobIndex> {
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn path(&self, content: &Hash, ending: &str) -> PathBuf {
        self.dir.join(content.to_string()).with_extension(ending)
    }

    /// Sends all reads of peers to the returned receiver from now on. The state machine limits how
    /// many are outstanding.
    pub(crate) fn take_over_reads(&self) -> mpsc::UnboundedReceiver<PeerRead> {
        let (sender, receiver) = mpsc::unbounded_channel();
        assert!(self.server.set(sender).is_ok(), "one task answers the reads");
        receiver
    }

    /// Passes a read on, and returns `true`, if another task has taken the reads over.
    pub(crate) fn delegate(&self, read: PeerRead) -> bool {
        self.server.get().is_some_and(|server| server.send(read).is_ok())
    }

    /// Returns the hash and size in bytes of every complete blob.
    #[must_use]
    pub fn kept(&self) -> BTreeMap<Hash, u64> {
        self.index().stored.clone()
    }

    /// Returns the number of complete blobs and their total size in bytes.
    #[must_use]
    pub fn total(&self) -> (usize, u64) {
        let index = self.index();
        (index.stored.len(), index.stored.values().sum())
    }

    /// Returns the number of blobs that the store refers to but that are missing locally, as of the
    /// last check.
    #[must_use]
    pub fn lacking(&self) -> u64 {
        self.lacking.load(Ordering::Relaxed)
    }

    /// Returns the number of missing blobs whose last fetch failed because no node provided them.
    #[must_use]
    pub fn in_vain(&self) -> u64 {
        self.unavailable().len() as u64
    }

    /// Returns whether the last fetch of a missing blob failed.
    #[must_use]
    pub fn is_unavailable(&self, content: &Hash) -> bool {
        self.unavailable().contains(content)
    }

    fn unavailable(&self) -> MutexGuard<'_, SortedSet<Hash>> {
        self.unavailable.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_missing(&self, count: usize, unavailable: SortedSet<Hash>) {
        self.lacking.store(count as u64, Ordering::Relaxed);
        *self.unavailable() = unavailable;
    }

    /// Returns whether no blob is stored or being fetched.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let index = self.index();
        index.stored.is_empty() && index.growing.is_empty()
    }

    /// Returns whether the complete blob is stored locally.
    #[must_use]
    pub fn has(&self, content: &Hash) -> bool {
        self.index().stored.contains_key(content)
    }

    /// Prevents the blob from being deleted until the returned pin is dropped, even if nothing
    /// refers to it.
    pub fn pin(self: &Arc<BlobStore>, content: Hash) -> Pin {
        let mut index = self.index();
        *index.pinned.entry(content).or_default() += 1;
        index.collectable.remove(&content);
        Pin { blob_store: Arc::clone(self), content }
    }

    /// Returns the blobs that are not pinned, and may therefore be deleted if nothing refers to
    /// them.
    #[must_use]
    pub fn unpinned(&self) -> Vec<Hash> {
        let index = &mut *self.index();
        let unpinned = index.stored.keys().filter(|content| !index.pinned.contains_key(content));
        index.collectable = unpinned.copied().collect();
        index.collectable.iter().copied().collect()
    }

    /// Deletes a blob unless it was pinned after the last call of [`unpinned`](Self::unpinned), in
    /// which case a new entry may refer to it. Returns whether it was deleted.
    pub(crate) fn collect(&self, content: &Hash) -> io::Result<bool> {
        let mut index = self.index();
        if !index.collectable.remove(content) {
            return Ok(false);
        }
        self.remove_from(&mut index, content).map(|()| true)
    }

    /// Deletes a blob. Readers that have it open can continue reading.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn remove(&self, content: &Hash) -> io::Result<()> {
        self.remove_from(&mut self.index(), content)
    }

    fn remove_from(&self, index: &mut BlobIndex, content: &Hash) -> io::Result<()> {
        index.stored.remove(content);
        index.open.retain(|(open, _)| open != content);
        files::remove(&self.dir.join(content.to_string()))?;
        files::remove(&self.path(content, GROUPS))
    }

    /// Deletes abandoned partial downloads, except those for which `wanted` returns true.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn remove_parts(&self, wanted: impl Fn(&Hash) -> bool) -> io::Result<()> {
        let found = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            found => found?,
        };
        for file in found {
            let path = file?.path();
            let name = path.file_stem().and_then(|name| name.to_str()).and_then(parse_hash);
            let Some(content) = name.filter(|_| path.extension().is_some()) else { continue };
            let index = self.index();
            let is_used =
                index.stored.contains_key(&content) || index.growing.contains_key(&content);
            if !is_used && !wanted(&content) {
                files::remove(&path)?;
            }
        }
        Ok(())
    }

    /// Opens a blob, or returns `None` if it is not stored locally.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if the blob's stored hashes are corrupt.
    pub fn find(&self, content: &Hash) -> io::Result<Option<Arc<StoredBlob>>> {
        let mut index = self.index();
        let Some(bytes) = index.stored.get(content).copied() else { return Ok(None) };
        let found = match index.open.iter().position(|(open, _)| open == content) {
            Some(at) => index.open.remove(at).1,
            None => {
                drop(index);
                let blob = Arc::new(StoredBlob::open(&self.dir, content, bytes)?);
                index = self.index();
                blob
            }
        };
        if index.open.len() >= MAX_OPEN {
            index.open.remove(0);
        }
        index.open.push((*content, Arc::clone(&found)));
        Ok(Some(found))
    }

    /// Returns the partial download of a blob, if a fetch is in progress.
    #[must_use]
    pub fn growing(&self, content: &Hash) -> Option<Arc<PartialBlob>> {
        self.index().growing.get(content).cloned()
    }

    /// Checks that the disk has space for `bytes` bytes plus the reserve for the record log, beyond what
    /// volumes have been promised.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::StorageFull`] if it does not.
    pub fn has_room(&self, bytes: u64) -> io::Result<()> {
        self.make_dir()?;
        let needed = bytes.saturating_add(MIN_FREE_BYTES);
        if files::free_bytes(&self.dir)? < needed {
            return Err(io::ErrorKind::StorageFull.into());
        }
        promised::check(&self.dir, needed)
    }

    fn make_dir(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)
    }

    /// Renames a blob's two durable files to their final names.
    fn install(&self, (file, groups): (&Path, &Path), content: Hash, bytes: u64) -> io::Result<()> {
        let mut index = self.index();
        fs::rename(groups, self.path(&content, GROUPS))?;
        fs::rename(file, self.dir.join(content.to_string()))?;
        files::sync_dir(&self.dir)?;
        index.stored.insert(content, bytes);
        index.growing.remove(&content);
        // The files may have replaced a corrupt copy.
        index.open.retain(|(open, _)| *open != content);
        Ok(())
    }
}

/// Parses a file name as a blob hash.
pub(crate) fn parse_hash(name: &str) -> Option<Hash> {
    // Reuse the strict parser of references, which also contain a hash as text.
    Reference::read(format!("quorate-content-1:{name}:1").as_bytes()).map(|one| one.content)
}

/// A guard that prevents a blob from being deleted.
#[derive(Debug)]
pub struct Pin {
    blob_store: Arc<BlobStore>,
    content: Hash,
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut index = self.blob_store.index();
        if let Some(pins) = index.pinned.get_mut(&self.content) {
            *pins -= 1;
            if *pins == 0 {
                index.pinned.remove(&self.content);
            }
        }
    }
}

/// An open, locally stored blob.
#[derive(Debug)]
pub struct StoredBlob {
    shape: Shape,
    file: File,
    groups: File,
    blocks: Vec<Hash>,
}

impl StoredBlob {
    fn open(dir: &Path, content: &Hash, bytes: u64) -> io::Result<StoredBlob> {
        if !(1..=MAX_CONTENT_BYTES).contains(&bytes) {
            return Err(damaged());
        }
        let shape = Shape::new(bytes);
        let file = File::open(dir.join(content.to_string()))?;
        let groups = File::open(dir.join(content.to_string()).with_extension(GROUPS))?;
        let mut blob = StoredBlob { shape, file, groups, blocks: Vec::new() };
        for block in 0..shape.blocks() {
            let groups = blob.hashes(shape.groups_of(block))?;
            blob.blocks.push(shape.block(&groups));
        }
        if tree::join_all(&blob.blocks, true) != *content {
            return Err(damaged());
        }
        Ok(blob)
    }

    /// Returns how the blob is divided into parts.
    #[must_use]
    pub fn shape(&self) -> Shape {
        self.shape
    }

    fn hashes(&self, groups: std::ops::Range<u32>) -> io::Result<Vec<Hash>> {
        let mut list = vec![0; groups.len() * 32];
        self.groups.read_exact_at(&mut list, u64::from(groups.start) * 32)?;
        Ok(hashes(&list))
    }

    /// Reads and verifies one part of the blob.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if the stored data is corrupt.
    pub fn read(&self, part: Part) -> io::Result<Bytes> {
        let list = |hashes: &[Hash]| hashes.iter().flat_map(|hash| hash.0).collect::<Vec<u8>>();
        let Some(length) = self.shape.length(part) else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the blob has no such part"));
        };
        match part {
            Part::Blocks => Ok(list(&self.blocks).into()),
            Part::Groups(block) => Ok(list(&self.hashes(self.shape.groups_of(block))?).into()),
            Part::Bytes { first, count } => {
                let mut bytes = vec![0; length];
                self.file.read_exact_at(&mut bytes, u64::from(first) * GROUP_BYTES)?;
                let expected = self.hashes(first..first + count)?;
                let is_it = self.shape.shows(part, &expected, &bytes);
                if is_it { Ok(bytes.into()) } else { Err(damaged()) }
            }
        }
    }
}

fn damaged() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the stored blob does not match its hash: the disk is corrupt",
    )
}

/// Reads a part to send to a peer. A corrupt part is reported as missing, so that the peer can try
/// another provider.
pub(crate) fn read_for_peer(blob_store: &BlobStore, content: &Hash, part: Part) -> Option<Bytes> {
    match blob_store.find(content).and_then(|blob| blob.map(|blob| blob.read(part)).transpose()) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => None,
        Err(error) => {
            warn!(%content, %error, "cannot read a part of a blob");
            blob_store
                .suspect(*content, if let Part::Bytes { first, .. } = part { first } else { 0 });
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;

    use super::*;

    fn some_bytes(count: usize) -> Vec<u8> {
        (0..count as u64).map(|at| (at.wrapping_mul(0x9e37_79b9) >> 13) as u8).collect()
    }

    fn put(blob_store: &Arc<BlobStore>, bytes: &[u8], key: Option<[u8; 32]>) -> (Reference, Pin) {
        let mut deposit = BlobWriter::begin(Arc::clone(blob_store), key).unwrap();
        bytes.chunks(100_001).for_each(|some| deposit.write(some).unwrap());
        deposit.finish().unwrap()
    }

    #[test]
    fn only_finished_blobs_survive_a_restart() {
        let home = tempfile::tempdir().unwrap();
        let blob_store = Arc::new(BlobStore::open(home.path()).unwrap());
        for length in [1, 16_384, 16_385, 16 << 20, (16 << 20) + 1, 20_000_000] {
            let bytes = some_bytes(length);
            let (reference, _) = put(&blob_store, &bytes, None);
            assert_eq!((reference.content, reference.bytes), (Hash::of(&bytes), length as u64));
            let blob = blob_store.find(&reference.content).unwrap().unwrap();
            let last = blob.shape().groups() - 1;
            let part = blob.read(Part::Bytes { first: last, count: 1 }).unwrap();
            assert_eq!(part, bytes[last as usize * 16_384..]);
            blob.read(Part::Blocks).unwrap();
        }
        drop(BlobWriter::begin(Arc::clone(&blob_store), None).unwrap());
        // Simulate a process that was killed while writing a blob.
        fs::write(home.path().join(DIR).join("new-7"), "half").unwrap();
        let reopened = BlobStore::open(home.path()).unwrap();
        assert_eq!(reopened.kept(), blob_store.kept());
        let files = fs::read_dir(home.path().join(DIR)).unwrap().count();
        assert_eq!(files, 2 * reopened.kept().len());
    }

    #[test]
    fn an_encrypted_blob_is_readable_only_with_its_reference() {
        let home = tempfile::tempdir().unwrap();
        let blob_store = Arc::new(BlobStore::open(home.path()).unwrap());
        let bytes = some_bytes(300_000);
        let (reference, _pin) = put(&blob_store, &bytes, Some([7; 32]));
        assert_ne!(reference.content, Hash::of(&bytes));
        let blob = blob_store.find(&reference.content).unwrap().unwrap();
        let mut part = blob.read(Part::Bytes { first: 3, count: 2 }).unwrap().to_vec();
        assert_ne!(part, bytes[3 * 16_384..5 * 16_384]);
        reference.cipher(3, &mut part);
        assert_eq!(part, bytes[3 * 16_384..5 * 16_384]);
    }

    #[test]
    fn disk_corruption_is_detected() {
        let home = tempfile::tempdir().unwrap();
        let blob_store = Arc::new(BlobStore::open(home.path()).unwrap());
        let (reference, _pin) = put(&blob_store, &some_bytes(300_000), None);
        let path = home.path().join(DIR).join(reference.content.to_string());
        let file = OpenOptions::new().write(true).open(path).unwrap();
        file.write_all_at(b"other", 100_000).unwrap();
        let read =
            |first| read_for_peer(&blob_store, &reference.content, Part::Bytes { first, count: 1 });
        assert!(read(0).is_some());
        assert_eq!(read(6), None);
    }
}
