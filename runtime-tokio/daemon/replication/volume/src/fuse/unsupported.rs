//! Stands for `fuse` on systems other than Linux, where no node has a volume.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::device::Device;

/// Fails.
pub fn serve(_: Arc<dyn Device>, _: &Path) -> io::Result<PathBuf> {
    Err(io::ErrorKind::Unsupported.into())
}
