//! Gathers the pages in which another replica differs, while the database stays in use.
//!
//! Reading and compressing a large database takes a long time, and commits wait for the thread that
//! captures them. So the differing pages are first read from the file alone, without a consistent
//! view. The thread that knows the checksums of one consistent state then rereads the few pages
//! that changed in the meantime. The remaining work does not involve that thread.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

use crate::checksum::{Pages, Sums, lock_page, page_sum};
use crate::folder::now_ms;
use crate::header::DatabaseHeader;
use crate::image::file_page;
use crate::ltx::{self, Encoder, Packing};
use crate::open_file::Opened;
use crate::writeback::Pacer;

/// The location of a compressed page in the temporary file, and the page's checksum.
#[derive(Clone, Copy, Debug)]
struct PageSlot {
    at: u64,
    size: u32,
    sum: u64,
}

/// Pages collected for transfer to another replica.
#[derive(Debug)]
pub struct Gathered {
    theirs: Pages,
    page_size: u32,
    /// The temporary file that holds the compressed pages consecutively.
    scratch: File,
    pacer: Pacer,
    end: u64,
    slots: BTreeMap<u32, PageSlot>,
    packed: Vec<u8>,
    /// Describes the state that the pages lead to, once they are completed.
    header: Option<ltx::Header>,
    /// The page checksums of that state.
    now: Pages,
}

impl Gathered {
    /// Reads the pages of the database at `path` that currently differ from `theirs` into the empty
    /// file `scratch`.
    pub fn begin(path: &Path, theirs: Pages, scratch: File) -> io::Result<Gathered> {
        Gathered::among(path, theirs, None, scratch)
    }

    /// Like `begin`, but skips reading the pages whose current checksums in `now` already match.
    pub fn among(
        path: &Path,
        theirs: Pages,
        now: Option<&Pages>,
        scratch: File,
    ) -> io::Result<Gathered> {
        let (slots, packed, now_there) = (BTreeMap::new(), Vec::new(), Pages::default());
        let mut gathered = Gathered {
            theirs,
            page_size: 0,
            scratch,
            pacer: Pacer::default(),
            end: 0,
            slots,
            packed,
            header: None,
            now: now_there,
        };
        let Some(database) = Opened::open(path, false)? else { return Ok(gathered) };
        // An unreadable header may still be in the WAL, from which completion will read it.
        let Ok(header) = DatabaseHeader::read(&database.file, path) else { return Ok(gathered) };
        gathered.page_size = header.page_size;
        let pages = header.pages(database.file.metadata()?.len());
        let mut data = vec![0; header.page_size as usize];
        for number in (1..=pages).filter(|number| *number != lock_page(header.page_size)) {
            let current = now.filter(|now| now.size == header.page_size);
            let current = current.and_then(|now| now.sums.get(number as usize - 1));
            if current.is_some_and(|sum| !gathered.differs(number, *sum)) {
                continue;
            }
            file_page(&database.file, number, &mut data)?;
            let sum = page_sum(number, &data);
            if gathered.differs(number, sum) {
                gathered.store(number, sum, &data)?;
            }
        }
        Ok(gathered)
    }

    fn differs(&self, number: u32, sum: u64) -> bool {
        let their_sum = self.theirs.sums.get(number as usize - 1);
        self.theirs.size != self.page_size || their_sum != Some(&sum)
    }

    fn store(&mut self, number: u32, sum: u64, data: &[u8]) -> io::Result<()> {
        self.packed.resize(get_maximum_output_size(data.len()), 0);
        let size = compress_into(data, &mut self.packed).map_err(io::Error::other)?;
        self.scratch.write_all_at(&self.packed[..size], self.end)?;
        self.slots.insert(number, PageSlot { at: self.end, size: size as u32, sum });
        self.end += size as u64;
        self.pacer.wrote(&self.scratch, size)
    }

    /// Updates the pages to the state after change `txid`, which has the checksums `sums`. `page`
    /// reads the pages that are missing or outdated.
    pub(crate) fn complete(
        &mut self,
        (page_size, sums): (u32, &Sums),
        txid: u64,
        mut page: impl FnMut(u32, &mut Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        if self.page_size != page_size {
            self.slots.clear();
            self.page_size = page_size;
        }
        let mut data = Vec::new();
        for number in (1..=sums.len()).filter(|number| *number != lock_page(page_size)) {
            let sum = sums.get(number);
            if !self.differs(number, sum) {
                self.slots.remove(&number);
            } else if self.slots.get(&number).is_none_or(|slot| slot.sum != sum) {
                page(number, &mut data)?;
                self.store(number, sum, &data)?;
            }
        }
        drop(self.slots.split_off(&(sums.len() + 1)));
        self.now = Pages { size: page_size, sums: sums.all().to_vec() };
        self.header = Some(ltx::Header {
            page_size,
            pages: sums.len(),
            first: if self.theirs.size == page_size { txid.max(1) } else { 1 },
            last: txid.max(1),
            at_ms: now_ms(),
            checksum: sums.total(),
        });
        Ok(())
    }

    /// Returns the page checksums of the completed state.
    #[must_use]
    pub fn pages(&self) -> &Pages {
        &self.now
    }

    /// Returns the compressed size of the pages, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.slots.values().map(|slot| u64::from(slot.size)).sum()
    }

    /// Renumbers the change to follow `last`, for a caller with its own numbering. Returns its
    /// header and the resulting checksums.
    pub(crate) fn renumber(&mut self, last: u64) -> io::Result<(ltx::Header, Pages)> {
        let incomplete = || io::Error::other("the gathered pages have not been completed");
        let header = self.header.as_mut().ok_or_else(incomplete)?;
        let is_whole = self.theirs.size != header.page_size;
        (header.first, header.last) = (if is_whole { 1 } else { last + 1 }, last + 1);
        Ok((*header, self.now.clone()))
    }

    /// Encodes the change that leads from the other replica's state to the completed state.
    pub fn write<W: Write>(&self, out: W) -> io::Result<W> {
        self.encode(out, Packing::Blocks)
    }

    /// Like `write`, in the encoding for a folder.
    pub(crate) fn write_file<W: Write>(&self, out: W) -> io::Result<W> {
        self.encode(out, Packing::Frames)
    }

    fn encode<W: Write>(&self, out: W, packing: Packing) -> io::Result<W> {
        let header = self
            .header
            .ok_or_else(|| io::Error::other("the gathered pages have not been completed"))?;
        let mut encoder = Encoder::with(out, header, packing)?;
        let (mut packed, mut data) = (Vec::new(), vec![0; header.page_size as usize]);
        for (number, slot) in &self.slots {
            packed.resize(slot.size as usize, 0);
            self.scratch.read_exact_at(&mut packed, slot.at)?;
            decompress_into(&packed, &mut data).map_err(io::Error::other)?;
            encoder.page(*number, &data)?;
        }
        encoder.finish()
    }
}
