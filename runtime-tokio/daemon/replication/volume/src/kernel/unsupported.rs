//! Stands for `kernel` on systems other than Linux, where no node has a volume.

use std::fs::File;
use std::io::{self, ErrorKind::Unsupported};
use std::ops::Range;
use std::path::Path;

/// Does nothing.
pub fn abort(_: &Path) {}

pub(crate) fn become_io_flusher() {}

pub(crate) fn punch(_: &File, _: Range<u64>) -> io::Result<()> {
    Err(Unsupported.into())
}

pub(crate) fn allocate(_: &File, _: Range<u64>) -> io::Result<()> {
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
