//! Opens, reads, writes and saves files.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use fuser::Errno;
use quorate_core::reference::MAX_CONTENT_BYTES;
use tracing::warn;

use crate::Result;
use crate::contents::{self, Contents, ReadAhead};
use crate::inodes::Inodes;
use crate::metadata::{digest, nanoseconds};
use crate::store::{Changes, Store};
use crate::versions;
use crate::view::{self, Location, Role};

/// The directory, in the store's, for drafts that the node did not accept.
const UNSAVED: &str = "unsaved";
/// Maximum number of opens that the kernel is repeating at a time.
const MAX_RETRIES: usize = 64;

/// An open that found a newer value than its inode's. The kernel looks the path up again and repeats
/// the open once, which must then succeed even if the value has changed again.
pub(crate) struct Retry {
    pub(crate) location: Location,
    /// The inode and the value that each lookup since then has found.
    pub(crate) found: BTreeMap<u64, Vec<u8>>,
}

impl Retry {
    /// The kernel makes two lookups, and other programs' may come between them.
    const MAX_LOOKUPS: usize = 8;

    pub(crate) fn awaits(&self, location: &Location) -> bool {
        self.location == *location && self.found.len() < Retry::MAX_LOOKUPS
    }
}

/// The state of a mount.
pub(crate) struct Files {
    pub(crate) store: Store,
    pub(crate) inodes: Inodes,
    pub(crate) ahead: ReadAhead,
    pub(crate) retries: VecDeque<Retry>,
}

pub(crate) fn now_ns() -> i64 {
    nanoseconds(SystemTime::now())
}

impl Files {
    /// Returns the inode's value, if it is current. `ESTALE` makes the kernel start a [`Retry`].
    pub(crate) fn current_value(&mut self, number: u64) -> Result<Vec<u8>> {
        let retry = self.retries.iter().position(|retry| retry.found.contains_key(&number));
        let found = retry.and_then(|index| self.retries.remove(index)?.found.remove(&number));
        let inode = self.inodes.get(number)?;
        let Some(location) = inode.location.clone() else {
            return inode.last_value.clone().or(found).ok_or(Errno::ESTALE);
        };
        let entry = view::load(&mut self.store, &location)?.filter(|entry| inode.shows(entry));
        if let Some(value) = entry.map(|entry| entry.value).or(found) {
            return Ok(value);
        }
        if self.retries.len() == MAX_RETRIES {
            self.retries.pop_front();
        }
        self.retries.push_back(Retry { location, found: BTreeMap::new() });
        Err(Errno::ESTALE)
    }

    pub(crate) fn open(&mut self, number: u64, writes: bool) -> Result<()> {
        let inode = self.inodes.get(number)?;
        if writes && inode.stat.is_read_only {
            return Err(Errno::EACCES);
        }
        let is_local = inode.contents.is_some() && (inode.is_dirty || inode.location.is_none());
        if !is_local {
            let value = self.current_value(number)?;
            self.inodes.get(number)?.contents.get_or_insert(Contents::Stored(value));
        }
        let inode = self.inodes.get(number)?;
        (inode.handles, inode.writers) = (inode.handles + 1, inode.writers + u64::from(writes));
        Ok(())
    }

    pub(crate) fn read(
        &mut self,
        number: u64,
        (offset, length): (u64, u64),
        receive: impl FnOnce(&[u8]),
    ) -> Result<()> {
        let inode = self.inodes.get(number)?;
        let length = length.min(inode.stat.size.saturating_sub(offset));
        let contents = inode.contents.as_ref().ok_or(Errno::EBADF)?;
        contents.read((&mut self.store, &mut self.ahead), (offset, length), receive)
    }

    /// Changes the draft of an open file, of which only the first `keep` bytes matter.
    fn change(
        &mut self,
        number: u64,
        keep: u64,
        change: impl FnOnce(&File) -> io::Result<()>,
    ) -> Result<()> {
        let inode = self.inodes.get(number)?;
        let draft = inode.contents.as_mut().ok_or(Errno::EBADF)?.draft(&mut self.store, keep)?;
        let changed = change(draft);
        // A write that fails may have been partly made.
        (inode.is_dirty, inode.stat.metadata.modified_ns) = (true, now_ns());
        inode.stat.size = draft.metadata()?.len();
        Ok(changed?)
    }

    pub(crate) fn write(&mut self, number: u64, offset: u64, bytes: &[u8]) -> Result<()> {
        if offset.saturating_add(bytes.len() as u64) > MAX_CONTENT_BYTES {
            return Err(Errno::EFBIG);
        }
        self.change(number, u64::MAX, |draft| draft.write_all_at(bytes, offset))
    }

    pub(crate) fn truncate(&mut self, number: u64, size: u64) -> Result<()> {
        if size > MAX_CONTENT_BYTES {
            return Err(Errno::EFBIG);
        }
        self.change(number, size, |draft| draft.set_len(size))
    }

    /// Extends a file to at least `size`. No space is reserved.
    pub(crate) fn extend(&mut self, number: u64, size: u64) -> Result<()> {
        if size > self.inodes.get(number)?.stat.size { self.truncate(number, size) } else { Ok(()) }
    }

    /// Makes an open file's changes durable on the node.
    pub(crate) fn save(&mut self, number: u64) -> Result<()> {
        let inode = self.inodes.get(number)?;
        let (true, Some(location), Some(Contents::Draft(draft))) =
            (inode.is_dirty, &inode.location, &inode.contents)
        else {
            return Ok(());
        };
        let (key, mut changes) = (&location.key, Changes::new());
        let mut metadata = inode.stat.metadata.clone();
        if let Some(stored) = view::load(&mut self.store, location)? {
            if !inode.has_new_mode && !stored.stat.is_read_only && !stored.stat.metadata.is_symlink
            {
                metadata.mode = stored.stat.metadata.mode;
            }
            versions::keep_conflicting(&mut self.store, location)?;
            if !inode.shows(&stored) {
                versions::keep_overwritten(&mut self.store, stored)?;
            }
        }
        if let Some(bytes) = contents::inline(draft, inode.stat.size)? {
            metadata.digest = digest(&bytes);
            changes.insert(key.clone(), Some(bytes));
        } else {
            let reference = self.store.write_blob(key, contents::reader(draft)?)?;
            metadata.digest = reference.map_or_default(|it| digest(&it));
        }
        metadata.put(key, &mut changes);
        self.store.write(changes)?;
        (inode.stat.metadata, inode.is_dirty, inode.has_new_mode) = (metadata, false, false);
        Ok(())
    }

    /// Closes a handle. The last one saves what remains, such as changes through `mmap`.
    pub(crate) fn release(&mut self, number: u64, is_writer: bool) -> Result<()> {
        let inode = self.inodes.get(number)?;
        (inode.handles, inode.writers) = (inode.handles - 1, inode.writers - u64::from(is_writer));
        if inode.handles > 0 {
            return Ok(());
        }
        let saved = self.save(number);
        let inode = self.inodes.get(number)?;
        if let (Err(_), Some(location), Some(Contents::Draft(draft))) =
            (saved, &inode.location, &inode.contents)
        {
            let path = String::from_utf8_lossy(&location.key);
            match keep_unsaved(self.store.data(), &path, draft) {
                Ok(copy) => warn!("{path:?} was not saved: its contents are in {}", copy.display()),
                Err(error) => warn!("{path:?} was not saved, and cannot be kept: {error}"),
            }
            // The kernel's cache has bytes that the store lacks.
            inode.stat.metadata.digest.clear();
        }
        (inode.contents, inode.is_dirty) = (None, false);
        self.inodes.forget(number, 0);
        saved
    }

    pub(crate) fn set_metadata(
        &mut self,
        number: u64,
        mode: Option<u16>,
        modified_ns: Option<i64>,
    ) -> Result<()> {
        let inode = self.inodes.get(number)?;
        if inode.stat.is_read_only {
            return Err(Errno::EPERM);
        }
        let mut metadata = inode.stat.metadata.clone();
        metadata.mode = mode.unwrap_or(metadata.mode);
        metadata.modified_ns = modified_ns.unwrap_or(metadata.modified_ns);
        let before = &inode.stat.metadata;
        let is_new = (before.mode, before.modified_ns) != (metadata.mode, metadata.modified_ns);
        // A draft's metadata is saved with it.
        if let Some(location) = inode.location.as_ref().filter(|_| is_new && !inode.is_dirty) {
            let (key, mut changes) = (&location.key, Changes::new());
            // The marker takes the metadata along when the directory is renamed or deleted.
            if location.role == Role::Directory && !key.is_empty() && self.store.get(key)?.is_none()
            {
                changes.insert(key.clone(), Some(Vec::new()));
            }
            metadata.put(key, &mut changes);
            self.store.write(changes)?;
        }
        inode.has_new_mode |= mode.is_some() && inode.is_dirty;
        inode.stat.metadata = metadata;
        Ok(())
    }
}

/// Copies a draft to a new file, and returns its path.
fn keep_unsaved(data: &Path, path: &str, draft: &File) -> io::Result<PathBuf> {
    let directory = data.join(UNSAVED);
    DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    let name = path.rsplit('/').next().unwrap_or_default().replace('\0', "");
    let suffix = format!("-{}", &name[..name.floor_char_boundary(200)]);
    let mut copy = tempfile::Builder::new().prefix("").suffix(&suffix).tempfile_in(&directory)?;
    io::copy(&mut contents::reader(draft)?, &mut copy)?;
    let (file, path) = copy.keep()?;
    file.sync_all().and_then(|()| File::open(directory)?.sync_all()).map(|()| path)
}
