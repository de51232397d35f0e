//! Recognizes large files that are only appended to, so that an fsync reads only their end.
//!
//! Whoever has written to a file since it was last read has either closed it, which is notified, or
//! still has it open. If all of those had it open with `O_WRONLY | O_APPEND`, which allows no memory
//! mapping, its earlier part is unchanged. Not reading that part also keeps damage in it away from the replicas.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path;
use std::sync::Arc;

use nix::libc::{O_ACCMODE, O_APPEND, O_WRONLY};
use nix::unistd::{Whence, lseek};
use quorate_replication::files::{Chunk, Entry, Path, Stamp};

use crate::archive::CHUNK_BYTES;
use crate::root::{Location, stamp};
use crate::verify::is_mapped;
use crate::writers;

/// Size from which a file has whole chunks that need not be read again, in bytes.
pub(crate) const MIN_BYTES: u64 = 2 * CHUNK_BYTES as u64;
/// Maximum number of files that are kept open. Others are read in full.
const MAX_LOGS: usize = 64;

#[derive(Debug)]
struct Log {
    /// It stays open, because opening it would be notified like a new writer.
    file: Arc<File>,
    /// Whether all its writers append. `None` if it has been opened since they were found.
    is_appended: Option<bool>,
    /// Its stamp when that was last true.
    appended: Option<Stamp>,
    /// Whether its writers were searched after the last poll. One that closed it in between was missed.
    is_unconfirmed: bool,
}

impl Log {
    /// Returns whether those who have opened it since, such as a backup, have only read.
    fn was_only_read(&self) -> bool {
        self.is_appended.is_none()
            && self.file.metadata().is_ok_and(|it| Some(stamp(&it)) == self.appended)
    }
}

/// The large files that have grown while they were open.
#[derive(Debug, Default)]
pub(crate) struct Logs(BTreeMap<Path, Log>);

impl Logs {
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    pub(crate) fn note_open(&mut self, path: &[u8]) {
        if let Some(log) = self.0.get_mut(path) {
            log.is_appended = None;
        }
    }

    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    pub(crate) fn note_write(&mut self, path: &[u8]) {
        if let Some(log) = self.0.get_mut(path).filter(|log| log.is_appended != Some(true)) {
            log.appended = None;
        }
    }

    pub(crate) fn note_close(&mut self, path: &[u8]) {
        if self.0.get(path).is_some_and(|log| log.is_unconfirmed) {
            self.0.remove(path);
        }
    }

    pub(crate) fn note_poll(&mut self) {
        self.0.values_mut().for_each(|log| log.is_unconfirmed = false);
    }

    /// Returns whether the file's writers all append, and nobody else has written since they were found.
    pub(crate) fn has_only_appenders(&self, path: &[u8]) -> bool {
        self.0.get(path).is_some_and(|log| log.is_appended == Some(true) || log.was_only_read())
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.0.keys()
    }

    pub(crate) fn close(&mut self, paths: &[Path]) {
        paths.iter().for_each(|path| drop(self.0.remove(path)));
    }

    /// Returns the file, and those of the `archived` chunks that it still begins with. Its writers must
    /// be known, and each `open` must be notified.
    pub(crate) fn unchanged<'a>(
        &mut self,
        at: &Location,
        path: &[u8],
        archived: &'a Entry,
    ) -> io::Result<Option<(Arc<File>, &'a [Chunk])>> {
        if !self.0.contains_key(path) && self.0.len() < MAX_LOGS {
            self.0.insert(
                path.to_vec(),
                Log {
                    file: at.open()?.into(),
                    is_appended: None,
                    appended: None,
                    is_unconfirmed: false,
                },
            );
        }
        let Some(log) = self.0.get_mut(path) else { return Ok(None) };
        let id = archived.stamp.file;
        let now = stamp(&log.file.metadata()?);
        log.is_unconfirmed |= log.is_appended.is_none() && !log.was_only_read();
        let is_log = match log.is_appended {
            Some(is_appended) => is_appended,
            // A write through a mapping need not change the stamp.
            None if log.was_only_read() && !is_mapped(&log.file)? => true,
            // A mapping can outlive its descriptor, so mappings are searched second.
            None => *log.is_appended.insert(is_appended(&at.path, id) && !is_mapped(&log.file)?),
        };
        if now.file != id || !is_log {
            return Ok(None);
        }
        log.appended = Some(now);
        // Even an appending writer can punch a hole.
        let first_hole = lseek(&*log.file, 0, Whence::SeekHole).map_or(0, i64::unsigned_abs);
        if first_hole < archived.stamp.length {
            return Ok(None);
        }
        let whole = archived.stamp.length as usize / CHUNK_BYTES;
        let Some(chunks) = archived.chunks().get(..whole) else { return Ok(None) };
        // It may have been truncated, and have grown again.
        let mut data = vec![0; CHUNK_BYTES];
        let is_same = [0, whole - 1].into_iter().all(|index| {
            let read = log.file.read_exact_at(&mut data, (index * CHUNK_BYTES) as u64);
            read.is_ok() && blake3::hash(&data) == chunks[index]
        });
        Ok(is_same.then(|| (Arc::clone(&log.file), chunks)))
    }
}

/// The file must have one name.
fn is_appended(path: &path::Path, id: (u64, u64)) -> bool {
    let mut found = writers::find(|name| {
        name.file_name() == path.file_name() || name.to_string_lossy().ends_with(" (deleted)")
    });
    found.retain(|writer| writer.file == id);
    let only_appends = |flags| flags & (O_ACCMODE | O_APPEND) == O_WRONLY | O_APPEND;
    !found.is_empty() && found.iter().all(|writer| only_appends(writer.flags))
}
