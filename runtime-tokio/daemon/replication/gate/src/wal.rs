//! The layout of SQLite's files, as far as the gate needs it to recognize a commit.
//!
//! A frame takes two writes. SQLite before 3.55 writes its header first, and later versions its page.
//! Whichever comes second completes the frame. Until then, the other half is left over from an earlier one.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// Size of the WAL's header. Frames follow it, each a header and a page.
pub(crate) const HEADER_BYTES: usize = 32;
pub(crate) const FRAME_HEADER_BYTES: usize = 24;
/// The checksum of a frame for which SQLite has not computed one.
const BLANK: [u8; 8] = [0; 8];
/// The salts of a blank commit frame whose page may be missing. A capture stops at them, and SQLite
/// reads salts only in a recovery, which drops blank frames anyway.
const WITHHELD: [u8; 8] = *b"withheld";

/// The page number, the database's size if the frame ends a commit, the salts, and the checksum.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FrameHeader(pub(crate) [u8; FRAME_HEADER_BYTES]);

impl FrameHeader {
    /// Reads the header at `offset`. Returns `None` if no frame starts there.
    pub(crate) fn read(wal: &File, page_size: u32, offset: u64) -> io::Result<Option<FrameHeader>> {
        if !is_frame_start(page_size, offset) {
            return Ok(None);
        }
        Ok(read(wal, offset)?.map(FrameHeader))
    }

    pub(crate) fn is_commit(&self) -> bool {
        self.0[4..8] != [0; 4]
    }

    pub(crate) fn is_blank(&self) -> bool {
        self.0[16..] == BLANK
    }

    pub(crate) fn is_blank_commit(&self) -> bool {
        self.is_commit() && self.is_blank()
    }

    /// Writes this header at `offset`, so that no capture accepts the frame before [`release`].
    pub(crate) fn withhold(mut self, wal: &File, offset: u64) -> io::Result<()> {
        self.0[8..16].copy_from_slice(&WITHHELD);
        wal.write_all_at(&self.0, offset)
    }

    pub(crate) fn is_withheld(&self) -> bool {
        self.0[8..16] == WITHHELD
    }

    /// Returns whether this header was written since the WAL's last restart, which changes the salts.
    pub(crate) fn is_current(&self, wal: &File) -> io::Result<bool> {
        Ok(read::<8>(wal, 16)?.is_some_and(|salts| self.0[8..16] == salts))
    }

    /// Returns whether writing this header at `offset` completes a commit, because the page that its
    /// checksum covers is already there.
    pub(crate) fn completes_commit(
        &self,
        wal: &File,
        page_size: u32,
        offset: u64,
    ) -> io::Result<bool> {
        if !self.is_commit() || self.is_blank() || !is_frame_start(page_size, offset) {
            return Ok(false);
        }
        // Both the WAL's header and a frame's end with the checksum from which the next frame continues.
        let previous_end =
            if offset == HEADER_BYTES as u64 { offset } else { offset - u64::from(page_size) };
        let Some(magic) = read::<4>(wal, 0)? else { return Ok(false) };
        let Some(previous) = read::<8>(wal, previous_end - 8)? else { return Ok(false) };
        let mut covered = vec![0; 8 + page_size as usize];
        covered[..8].copy_from_slice(&self.0[..8]);
        if !fill(wal, &mut covered[8..], offset + FRAME_HEADER_BYTES as u64)? {
            return Ok(false);
        }
        // After a blank frame only the WAL index has that checksum. Blocking too often is harmless.
        Ok(previous == BLANK || checksum(previous, &covered, magic[3] & 1 == 1) == self.0[16..])
    }
}

/// Gives the withheld frame at `offset` the salts that SQLite wrote.
pub(crate) fn release(wal: &File, offset: u64) -> io::Result<()> {
    wal.write_all_at(&[0; 8], offset + 8)
}

pub(crate) fn is_frame_start(page_size: u32, offset: u64) -> bool {
    let frame = FRAME_HEADER_BYTES as u64 + u64::from(page_size);
    offset.checked_sub(HEADER_BYTES as u64).is_some_and(|at| at % frame == 0)
}

/// Continues a stored checksum over `bytes`, which are read as pairs of 32-bit words.
fn checksum(previous: [u8; 8], bytes: &[u8], is_big_endian: bool) -> [u8; 8] {
    let word = if is_big_endian { u32::from_be_bytes } else { u32::from_le_bytes };
    let previous = u64::from_be_bytes(previous);
    let mut first = (previous >> 32) as u32;
    let mut second = previous as u32;
    for &[a, b, c, d, e, f, g, h] in bytes.as_chunks().0 {
        first = first.wrapping_add(word([a, b, c, d])).wrapping_add(second);
        second = second.wrapping_add(word([e, f, g, h])).wrapping_add(first);
    }
    (u64::from(first) << 32 | u64::from(second)).to_be_bytes()
}

/// Reads `N` bytes at `offset`. Returns `None` if the file is too short.
pub(crate) fn read<const N: usize>(file: &File, offset: u64) -> io::Result<Option<[u8; N]>> {
    let mut bytes = [0; N];
    Ok(fill(file, &mut bytes, offset)?.then_some(bytes))
}

/// Returns `false` if the file is too short.
fn fill(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<bool> {
    match file.read_exact_at(bytes, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| true),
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
