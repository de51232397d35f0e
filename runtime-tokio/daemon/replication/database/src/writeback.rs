//! Keeps long writes from piling up in the page cache.
//!
//! One fsync of a whole database delays every other fsync on the disk for seconds, including those
//! of the cluster's log.

use std::io::{self, Write};
use std::path::Path;

use quorate_platform::fs::File;

/// Maximum number of bytes that are written between two fsyncs.
const MAX_UNSYNCED_BYTES: usize = 8 << 20;

/// Counts the bytes written to a file since its last fsync.
#[derive(Debug, Default)]
pub(crate) struct Pacer(usize);

impl Pacer {
    pub(crate) fn wrote(&mut self, file: &File, bytes: usize) -> io::Result<()> {
        self.0 += bytes;
        if self.0 >= MAX_UNSYNCED_BYTES {
            self.0 = 0;
            file.sync_data()?;
        }
        Ok(())
    }
}

/// A file that is fsynced every few megabytes while it is written.
#[derive(Debug)]
pub struct PacedFile {
    file: File,
    pacer: Pacer,
}

impl PacedFile {
    /// Wraps a file.
    #[must_use]
    pub fn new(file: File) -> PacedFile {
        PacedFile { file, pacer: Pacer::default() }
    }

    /// Fsyncs the rest, and returns the file.
    pub fn finish(self) -> io::Result<File> {
        self.file.sync_all().map(|()| self.file)
    }

    pub(crate) fn file(&self) -> &File {
        &self.file
    }
}

impl Write for PacedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.pacer.wrote(&self.file, written).map(|()| written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Copies the rest of `from` to `to` durably.
pub(crate) fn copy(from: &File, to: File) -> io::Result<File> {
    let mut to = PacedFile::new(to);
    io::copy(&mut io::BufReader::with_capacity(1 << 18, from), &mut to)?;
    to.finish()
}

/// Asks the kernel to drop the part of a file that one step of a verification reads, from `offset`
/// on. If it does not, the cached bytes are verified.
pub fn evict_part(path: &Path, offset: u64) {
    #[cfg(target_os = "linux")]
    if let (Ok(file), Ok(offset)) = (quorate_platform::fs::open(path), offset.try_into()) {
        use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

        let length = nix::libc::off_t::from(crate::checksum::VERIFY_BYTES);
        let _ = posix_fadvise(&file, offset, length, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = (path, offset);
}
