//! Partial downloads of blobs. The bytes received so far are available to readers and to a resumed
//! fetch.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quorate_content::layout::{BLOCK_GROUPS, GROUP_BYTES, Part, Shape};
use quorate_store::hash::Hash;

use super::{BlobStore, GROUPS, PART};

/// A blob that is being fetched. Bytes that were received earlier, possibly by a previous process,
/// are reused if they pass verification.
#[derive(Debug)]
pub struct PartialBlob {
    blob_store: Arc<BlobStore>,
    content: Hash,
    shape: Shape,
    file: File,
    groups: File,
    /// Length in bytes of the prefix that has been received and verified.
    checked: AtomicU64,
}

impl PartialBlob {
    /// Starts or resumes the download of a blob.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if the disk is full.
    pub fn begin(
        blob_store: Arc<BlobStore>,
        content: Hash,
        shape: Shape,
    ) -> io::Result<Arc<PartialBlob>> {
        let open = |path: &Path| {
            let mut options = OpenOptions::new();
            options.read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
        };
        blob_store.make_dir()?;
        let (file, groups) =
            (open(&blob_store.path(&content, PART))?, open(&blob_store.path(&content, GROUPS))?);
        blob_store.has_room(shape.bytes().saturating_sub(file.metadata()?.len()))?;
        let checked = AtomicU64::new(0);
        let growing = Arc::new(PartialBlob {
            blob_store: Arc::clone(&blob_store),
            content,
            shape,
            file,
            groups,
            checked,
        });
        blob_store.index().growing.insert(content, Arc::clone(&growing));
        Ok(growing)
    }

    /// Returns a part if it was already downloaded and matches the `expected` hashes.
    #[must_use]
    pub fn recall(&self, part: Part, expected: &[Hash]) -> Option<Bytes> {
        let Part::Bytes { first, .. } = part else { return None };
        let mut bytes = vec![0; self.shape.length(part)?];
        self.file.read_exact_at(&mut bytes, u64::from(first) * GROUP_BYTES).ok()?;
        self.shape.shows(part, expected, &bytes).then(|| bytes.into())
    }

    /// Writes verified bytes, which must arrive in order. At the start of a block, also writes the
    /// hashes of its groups.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if the disk is full.
    pub fn write(&self, at: u64, bytes: &[u8], groups: &[Hash]) -> io::Result<()> {
        let group = (at / GROUP_BYTES) as u32;
        if group.is_multiple_of(BLOCK_GROUPS) {
            self.blob_store.has_room(0)?;
            let list: Vec<u8> = groups.iter().flat_map(|hash| hash.0).collect();
            self.groups.write_all_at(&list, u64::from(group) * 32)?;
        }
        self.file.write_all_at(bytes, at)?;
        self.checked.store(at + bytes.len() as u64, Ordering::Release);
        Ok(())
    }

    /// Reads up to `most` verified bytes at offset `at`. Returns an empty vector if they have not
    /// arrived yet.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn read(&self, at: u64, most: usize) -> io::Result<Vec<u8>> {
        let here = self.checked.load(Ordering::Acquire).saturating_sub(at);
        let mut bytes = vec![0; here.min(most as u64) as usize];
        self.file.read_exact_at(&mut bytes, at)?;
        Ok(bytes)
    }

    /// Makes the fully downloaded blob durable and adds it to the blob store.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn finish(&self) -> io::Result<()> {
        self.file.set_len(self.shape.bytes())?;
        self.file.sync_all()?;
        self.groups.sync_all()?;
        let (file, groups) = (
            self.blob_store.path(&self.content, PART),
            self.blob_store.path(&self.content, GROUPS),
        );
        self.blob_store.install((&file, &groups), self.content, self.shape.bytes())
    }

    /// Stops the download. The partial file stays on disk so that a later fetch can resume.
    pub fn pause(&self) {
        self.blob_store.index().growing.remove(&self.content);
    }
}
