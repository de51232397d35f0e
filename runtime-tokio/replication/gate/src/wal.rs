//! The layout of SQLite's files, as far as the gate needs it to recognize a commit.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// Size of the WAL's header. Frames follow it, each a header and a page.
pub(crate) const HEADER_BYTES: usize = 32;
pub(crate) const FRAME_HEADER_BYTES: usize = 24;

/// The page number, the database's size if the frame ends a commit, the salts, and the checksum.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FrameHeader(pub(crate) [u8; FRAME_HEADER_BYTES]);

impl FrameHeader {
    /// Reads the header at `offset`. Returns `None` if no frame starts there.
    pub(crate) fn read(wal: &File, page_size: u32, offset: u64) -> io::Result<Option<FrameHeader>> {
        let frame = FRAME_HEADER_BYTES as u64 + u64::from(page_size);
        if offset.checked_sub(HEADER_BYTES as u64).is_none_or(|at| at % frame != 0) {
            return Ok(None);
        }
        Ok(read(wal, offset)?.map(FrameHeader))
    }

    pub(crate) fn is_commit(&self) -> bool {
        self.0[4..8] != [0; 4]
    }

    /// Returns whether writing this header over `old` only supplies its missing checksum.
    pub(crate) fn completes(&self, old: &FrameHeader) -> bool {
        let is_blank = |header: &FrameHeader| header.0[16..] == [0; 8];
        self.0[..8] == old.0[..8] && is_blank(old) && !is_blank(self)
    }
}

/// Reads `N` bytes at `offset`. Returns `None` if the file is too short.
pub(crate) fn read<const N: usize>(file: &File, offset: u64) -> io::Result<Option<[u8; N]>> {
    let mut bytes = [0; N];
    match file.read_exact_at(&mut bytes, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(|()| Some(bytes)),
    }
}

/// Returns a database's page size, which cannot change in WAL mode.
pub(crate) fn page_size(database: &File) -> io::Result<u32> {
    // A page size of 65,536 does not fit in two bytes, and is stored as 1.
    match read(database, 16)?.map(u16::from_be_bytes) {
        Some(1) => Ok(65_536),
        Some(size) if size >= 512 && size.is_power_of_two() => Ok(size.into()),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "it is not an SQLite database")),
    }
}
