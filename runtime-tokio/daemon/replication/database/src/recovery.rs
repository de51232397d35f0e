//! Recovery of the WAL of a database that no program has open: determines which frames are
//! committed, and checkpoints them.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use quorate_platform::fs::{self, File};

use crate::error::{Error, IoContext};
use crate::folder::sync_parent;
use crate::header::DatabaseHeader;
use crate::index;
use crate::locks::{self, LockOp, lock};
use crate::log::{self, Batch, Evidence, Source, WalPosition};
use crate::open_file::{Opened, sidecar};
use crate::writeback::Pacer;

/// A WAL that programs have left behind.
pub(crate) struct LeftoverWal {
    pub(crate) file: File,
    pub(crate) start: WalPosition,
    /// Evidence from the leftover WAL index. SQLite's own recovery ignores the index, and so drops
    /// commits with blank frames.
    pub(crate) evidence: Evidence,
    /// Whether the index shows that this WAL was checkpointed completely and has restarted.
    is_superseded: bool,
}

impl LeftoverWal {
    /// Opens the WAL of the database at `path`. Returns `None` if there is no valid WAL with this
    /// page size.
    pub(crate) fn open(path: &Path, page_size: u32) -> io::Result<Option<LeftoverWal>> {
        let Some(Opened { file, .. }) = Opened::open(&sidecar(path, "-wal"), false)? else {
            return Ok(None);
        };
        let Some(start) = log::start(&file)?.filter(|start| start.page_size() == page_size) else {
            return Ok(None);
        };
        let index = Opened::open(&sidecar(path, "-shm"), false)?;
        let header = index.map_or(Ok(None), |index| index::header(&index.file))?;
        let evidence =
            header.filter(|(state, _)| state.log == start.log).map(|(_, evidence)| evidence);
        let is_superseded =
            header.is_some_and(|(state, _)| log::is_superseded(start.log, state.log));
        Ok(Some(LeftoverWal { file, start, evidence: evidence.unwrap_or_default(), is_superseded }))
    }

    /// Returns whether a checkpoint should apply this WAL. Replaying part of an already
    /// checkpointed WAL would corrupt the database.
    pub(crate) fn applies(&self) -> bool {
        !self.is_superseded
    }
}

/// Checkpoints and removes the WAL, as SQLite does when it closes a database. The caller must lock
/// programs out.
pub(crate) fn checkpoint_wal(file: &File, path: &Path, header: DatabaseHeader) -> io::Result<()> {
    checkpoint_pages(file, path, header).map(drop)
}

/// Like [`checkpoint_wal`], and returns the numbers of the pages that it has written.
pub(crate) fn checkpoint_pages(
    file: &File,
    path: &Path,
    header: DatabaseHeader,
) -> io::Result<Vec<u32>> {
    let page_size = u64::from(header.page_size);
    let mut written = Vec::new();
    if let Some(left) = LeftoverWal::open(path, header.page_size)?.filter(LeftoverWal::applies) {
        let mut batch = Batch::new(left.start);
        log::gather(&left.file, &mut batch, None, left.evidence)?;
        let mut data = vec![0; header.page_size as usize];
        let mut pacer = Pacer::default();
        for (number, (_, source)) in &batch.pages {
            match source {
                Source::Held(bytes) => data.copy_from_slice(bytes),
                Source::Frame(frame) => log::page(&left.file, *frame, &mut data)?,
                Source::File => unreachable!("a batch's pages come from the WAL"),
            }
            file.write_all_at(&data, u64::from(number - 1) * page_size)?;
            pacer.wrote(file, data.len())?;
            written.push(*number);
        }
        if let Some(pages) = batch.size {
            file.set_len(u64::from(pages) * page_size)?;
        }
    }
    // Preallocated space (`SQLITE_FCNTL_CHUNK_SIZE`) is not part of the database. A bad header is
    // reported by its next reader.
    if let Ok(header) = DatabaseHeader::read(file, path) {
        let length = file.metadata()?.len();
        let used = u64::from(header.pages(length)) * page_size;
        if used < length && used > 0 && !header.is_truncated(length) {
            file.set_len(used)?;
        }
    }
    file.sync_all()?;
    remove_wal(path)?;
    sync_parent(path).map(|()| written)
}

/// Removes the WAL and the WAL index of a fully checkpointed database.
pub(crate) fn remove_wal(path: &Path) -> io::Result<()> {
    for end in ["-wal", "-shm"] {
        match fs::remove_file(sidecar(path, end)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Checkpoints the WAL if no program has the database open and SQLite's recovery would drop commits
/// with blank frames from it.
pub(crate) fn rescue(path: &Path) -> Result<(), Error> {
    // The caller reports a file that is not a database.
    let Ok(Some(Opened { file, .. })) = Opened::open(path, true) else { return Ok(()) };
    let Ok(header) = DatabaseHeader::read(&file, path) else { return Ok(()) };
    let is_needed = || -> io::Result<bool> {
        let Some(left) = LeftoverWal::open(path, header.page_size)? else { return Ok(false) };
        let mut is_needed = false;
        log::walk(&left.file, left.start, None, left.evidence, |frame| {
            is_needed |= frame.end.is_beyond_recovery();
        })?;
        Ok(is_needed)
    };
    let checkpoint = || {
        let is_unused = !locks::is_held(&file, &locks::ALL)?;
        if is_unused && is_needed()? && lock(&file, LockOp::Own, &locks::ALL)? {
            return checkpoint_wal(&file, path, header);
        }
        Ok(())
    };
    let done = checkpoint().doing("checkpoint the WAL into", path);
    locks::free(&file);
    done
}
