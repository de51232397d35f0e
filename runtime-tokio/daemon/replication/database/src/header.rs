//! The 100-byte header of an SQLite database.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::checksum::PAGE_SIZES;
use crate::error::{Error, IoContext};

pub(crate) const MAGIC: &[u8; 16] = b"SQLite format 3\0";
/// The value of both file format version bytes in WAL mode.
const WAL: u8 = 2;

/// The fields of a database's header that this crate uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DatabaseHeader {
    pub(crate) page_size: u32,
    /// The number of pages, if the header has a valid count.
    pages: Option<u32>,
}

impl DatabaseHeader {
    /// Reads the header, and rejects a database whose commits cannot be captured.
    pub(crate) fn read(file: &File, path: &Path) -> Result<DatabaseHeader, Error> {
        let mut bytes = [0; 100];
        match file.read_exact_at(&mut bytes, 0) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                let length = file.metadata().doing("read", path)?.len();
                let missing = length == 0;
                let path = path.to_owned();
                return Err(if missing { Error::Missing(path) } else { Error::NotADatabase(path) });
            }
            read => read.doing("read", path)?,
        }
        if bytes[..16] != MAGIC[..] {
            return Err(Error::NotADatabase(path.to_owned()));
        }
        if bytes[18] != WAL || bytes[19] != WAL {
            return Err(Error::NotWal(path.to_owned()));
        }
        // A page size of 65,536 does not fit in two bytes, and is stored as 1.
        let page_size = match u16::from_be_bytes([bytes[16], bytes[17]]) {
            1 => 65_536,
            size => u32::from(size),
        };
        if !PAGE_SIZES.contains(&page_size) || !page_size.is_power_of_two() {
            let what = format!("its header has an invalid page size of {page_size} bytes");
            return Err(Error::Damaged { path: path.to_owned(), what });
        }
        let word = |at: usize| u32::from_be_bytes([0, 1, 2, 3].map(|byte| bytes[at + byte]));
        // Old SQLite versions do not maintain the page count. It is valid only if its version
        // matches the change counter.
        let pages = Some(word(28)).filter(|pages| *pages > 0 && word(24) == word(92));
        Ok(DatabaseHeader { page_size, pages })
    }

    /// Returns whether a file of `length` bytes is too short for its pages.
    pub(crate) fn is_truncated(&self, length: u64) -> bool {
        self.pages.is_some_and(|pages| u64::from(pages) * u64::from(self.page_size) > length)
    }

    /// Returns the number of pages in the database file, ignoring the WAL. The file may be longer
    /// if space was preallocated.
    pub(crate) fn pages(&self, length: u64) -> u32 {
        let file_pages = (length / u64::from(self.page_size)) as u32;
        self.pages.map_or(file_pages, |pages| pages.min(file_pages))
    }
}
