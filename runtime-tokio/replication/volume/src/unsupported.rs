//! Stands for `kernel` and `fuse` on systems other than Linux, where no node has a volume.

use std::fs::File;
use std::io::{self, ErrorKind::Unsupported};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::device::Device;

/// Does nothing.
pub fn abort(_: &Path) {}

/// Fails.
pub fn serve(_: Arc<dyn Device>, _: &Path) -> io::Result<PathBuf> {
    Err(Unsupported.into())
}

pub(crate) fn become_io_flusher() {}

pub(crate) fn punch(_: &File, _: Range<u64>) -> io::Result<()> {
    Err(Unsupported.into())
}

pub(crate) fn evict(_: &File, _: Range<u64>) {}

pub(crate) fn sync_file_system(_: &File) -> io::Result<()> {
    Err(Unsupported.into())
}

pub(crate) fn bind(_: &Path, _: &Path) -> io::Result<()> {
    Err(Unsupported.into())
}

pub(crate) fn unmount(_: &Path) -> io::Result<()> {
    Err(Unsupported.into())
}

pub(crate) fn keep_mounts_private() -> io::Result<()> {
    Err(Unsupported.into())
}
