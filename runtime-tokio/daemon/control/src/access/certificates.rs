//! Detects changed certificate files, and tells `doctor` if the etcd listener could not reload them.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use crate::protocol::CheckDoc;

static RELOAD_ERROR: Mutex<Option<String>> = Mutex::new(None);

/// Differs whenever a path leads to other contents. The modification time does not suffice, because
/// some tools preserve it or give all files the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileVersion {
    device: u64,
    inode: u64,
    changed: (i64, i64),
}

impl FileVersion {
    /// Returns the version of the file at `path`, or `None` if there is none to read.
    #[must_use]
    pub fn of(path: &Path) -> Option<FileVersion> {
        let file = path.metadata().ok()?;
        let changed = (file.ctime(), file.ctime_nsec());
        Some(FileVersion { device: file.dev(), inode: file.ino(), changed })
    }
}

/// Records what went wrong in the latest attempt to reload the files.
pub fn note_reload(error: Option<&str>) {
    *RELOAD_ERROR.lock().unwrap_or_else(PoisonError::into_inner) = error.map(str::to_owned);
}

pub(crate) fn examine() -> Option<CheckDoc> {
    let finding = RELOAD_ERROR.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
    Some(CheckDoc::fail("tls", finding))
}
