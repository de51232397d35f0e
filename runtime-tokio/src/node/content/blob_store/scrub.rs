//! Verifying stored blobs, and finding the intact parts of a damaged one.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::sync::{Arc, PoisonError};

use quorate_content::layout::{GROUP_BYTES, Part, RUN_GROUPS};
use quorate_store::hash::Hash;

use super::{BlobStore, BlobWriter, GROUPS, PART, StoredBlob};
use crate::disk::files;

/// Size of the pieces in which a blob is copied, in bytes.
const COPY_BYTES: usize = 1 << 20;

impl StoredBlob {
    /// Opens the blob that is now in the directory `dir`, and verifies its list of hashes.
    pub(crate) fn open_on_disk(dir: &Path, content: &Hash) -> io::Result<StoredBlob> {
        let path = dir.join(content.to_string());
        files::drop_cached(&path.with_extension(GROUPS))?;
        StoredBlob::open(dir, content, fs::metadata(path)?.len())
    }

    /// Verifies about `budget` bytes on the disk, from the group `first` on. Returns their number,
    /// and the group at which to continue, if any.
    pub(crate) fn verify(&self, mut first: u32, budget: u64) -> io::Result<(u64, Option<u32>)> {
        let (groups, mut bytes) = (self.shape.groups(), 0);
        first -= first % RUN_GROUPS;
        let start = u64::from(first) * GROUP_BYTES;
        files::evict(&self.file, start..start.saturating_add(budget));
        while first < groups && bytes < budget {
            let count = RUN_GROUPS.min(groups - first);
            bytes += self.read(Part::Bytes { first, count })?.len() as u64;
            first += count;
        }
        Ok((bytes, (first < groups).then_some(first)))
    }
}

impl BlobStore {
    /// Notes that a read of `content` has failed at `group`, so that the scrubber looks there.
    pub(crate) fn suspect(&self, content: Hash, group: u32) {
        *self.suspect.lock().unwrap_or_else(PoisonError::into_inner) = Some((content, group));
    }

    pub(crate) fn take_suspect(&self) -> Option<(Hash, u32)> {
        self.suspect.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Repairs a damaged blob of `bytes` bytes if only its list of hashes is, and returns whether it
    /// did. Otherwise offers its intact parts to the next fetch.
    pub(crate) fn salvage(self: &Arc<BlobStore>, content: &Hash, bytes: u64) -> io::Result<bool> {
        let (path, partial) = (self.dir.join(content.to_string()), self.path(content, PART));
        let Ok(found) = fs::metadata(&path) else { return Ok(false) };
        if partial.try_exists()? || self.has_room(found.len()).is_err() {
            return Ok(false);
        }
        let may_be_intact =
            found.len() == bytes && StoredBlob::open(&self.dir, content, bytes).is_err();
        if may_be_intact && self.deposit_again(&path).is_ok_and(|it| it == *content) {
            return Ok(true);
        }
        // The copy ends at an unreadable sector. The fetch verifies what there is.
        let _ = fs::copy(&path, &partial);
        Ok(false)
    }

    /// Stores the file at `path` as a new blob. If that is another one, it is collected later.
    fn deposit_again(self: &Arc<BlobStore>, path: &Path) -> io::Result<Hash> {
        let (mut file, mut piece) = (File::open(path)?, vec![0; COPY_BYTES]);
        let mut deposit = BlobWriter::begin(Arc::clone(self), None)?;
        loop {
            match file.read(&mut piece)? {
                0 => return Ok(deposit.finish()?.0.content),
                length => deposit.write(&piece[..length])?,
            }
        }
    }
}
