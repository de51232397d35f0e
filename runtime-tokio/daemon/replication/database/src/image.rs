//! The state of a database as changes are applied: its page checksums, and optionally a file with
//! the pages.

use std::io::{self, BufReader};
use std::os::unix::fs::FileExt;
use std::path::Path;

use quorate_platform::fs::{self, File};
use quorate_replication::Position;

use crate::checksum::{Sums, lock_page, page_sum};
use crate::error::{Error, IoContext};
use crate::ltx::{Decoder, Header};
use crate::writeback::Pacer;

/// A database's page checksums, and optionally the pages themselves.
#[derive(Debug, Default)]
pub(crate) struct Image {
    pub(crate) file: Option<File>,
    pub(crate) page_size: u32,
    pub(crate) sums: Sums,
    /// The last change that was applied.
    pub(crate) txid: u64,
    pub(crate) pacer: Pacer,
}

impl Image {
    /// Creates an empty image whose pages are written to `file`.
    pub(crate) fn new(file: Option<File>) -> Image {
        Image { file, ..Image::default() }
    }

    /// Returns the image's position.
    pub(crate) fn position(&self) -> Position {
        Position { txid: self.txid, checksum: self.sums.total() }
    }

    /// Applies the change in the file `path`. `whose` is the database path to name in errors.
    pub(crate) fn apply(&mut self, path: &Path, whose: &Path) -> Result<Header, Error> {
        let bad = |error: std::io::Error| Error::BadChange {
            path: path.to_owned(),
            what: error.to_string(),
        };
        let file = fs::open(path).doing("open", path)?;
        let mut change = Decoder::new(BufReader::with_capacity(1 << 16, file)).map_err(bad)?;
        let header = change.header();
        if header.is_whole() {
            self.page_size = header.page_size;
        }
        if header.page_size != self.page_size || header.first > self.txid + 1 {
            let what = format!("it does not follow change {}", self.txid);
            return Err(Error::BadChange { path: path.to_owned(), what });
        }
        let mut data = Vec::new();
        while let Some(number) = change.page(&mut data).map_err(bad)? {
            self.put(number, &data).doing("write", whose)?;
        }
        self.resize(header.pages).doing("write", whose)?;
        self.txid = header.last;
        if header.checksum != 0 && header.checksum != self.sums.total() {
            return Err(Error::Differs { path: whose.to_owned(), txid: header.last });
        }
        Ok(header)
    }

    /// Sets a page.
    pub(crate) fn put(&mut self, number: u32, data: &[u8]) -> std::io::Result<()> {
        if let Some(file) = &self.file {
            file.write_all_at(data, u64::from(number - 1) * u64::from(self.page_size))?;
            self.pacer.wrote(file, data.len())?;
        }
        self.sums.set(number, page_sum(number, data));
        Ok(())
    }

    /// Truncates or extends the image to `pages` pages.
    pub(crate) fn resize(&mut self, pages: u32) -> std::io::Result<()> {
        if let Some(file) = &self.file {
            file.set_len(u64::from(pages) * u64::from(self.page_size))?;
        }
        self.sums.resize(pages);
        Ok(())
    }

    /// Reads all pages of the file and recomputes their checksums.
    pub(crate) fn read(&mut self, page_size: u32, pages: u32) -> std::io::Result<()> {
        self.page_size = page_size;
        self.sums = Sums::default();
        self.sums.resize(pages);
        self.reread(1..=pages)
    }

    /// Recomputes the checksums of those of these pages that the image has.
    pub(crate) fn reread(&mut self, numbers: impl Iterator<Item = u32>) -> std::io::Result<()> {
        let page_size = self.page_size;
        let pages = self.sums.len();
        let file = self.file.as_ref().expect("the image has a file");
        let mut data = vec![0; page_size as usize];
        for number in numbers.filter(|it| *it <= pages && *it != lock_page(page_size)) {
            file.read_exact_at(&mut data, u64::from(number - 1) * u64::from(page_size))?;
            self.sums.set(number, page_sum(number, &data));
        }
        Ok(())
    }
}

/// Reads a page of the database file. A page beyond the end of the file reads as zeros.
pub(crate) fn file_page(file: &File, number: u32, data: &mut [u8]) -> io::Result<()> {
    let at = u64::from(number - 1) * data.len() as u64;
    match file.read_exact_at(data, at) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => data.fill(0),
        read => return read,
    }
    Ok(())
}
