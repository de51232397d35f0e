//! The pages that another copy lacks, gathered while the database goes on.
//!
//! To read and pack a large database takes long, and commits wait for whoever reads it along. So first all that differs is
//! read from the file alone, as it is just then. Who knows the checksums of one moment puts right what has changed since, which
//! is little, and is free again. The rest is done without it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

use crate::folder::now_ms;
use crate::header::Header;
use crate::image::file_page;
use crate::ltx::{self, Encoder, Packing};
use crate::opened::Opened;
use crate::sums::{Pages, Sums, lock_page, page_sum};

/// Where a page is kept, packed, and its checksum.
#[derive(Clone, Copy, Debug)]
struct Place {
    at: u64,
    size: u32,
    sum: u64,
}

/// Pages on their way to another copy.
#[derive(Debug)]
pub struct Gathered {
    theirs: Pages,
    page_size: u32,
    /// Has the pages, one behind the other.
    kept: File,
    end: u64,
    places: BTreeMap<u32, Place>,
    packed: Vec<u8>,
    /// What they lead to, once that is known.
    header: Option<ltx::Header>,
    /// The same as checksums.
    now: Pages,
}

impl Gathered {
    /// Reads what the database at `path` has beyond `theirs`, as it is just now, into the empty file `kept`.
    pub fn begin(path: &Path, theirs: Pages, kept: File) -> io::Result<Gathered> {
        Gathered::among(path, theirs, None, kept)
    }

    /// The same for who knows what the pages are `now`: those that are alike are not read.
    pub fn among(
        path: &Path,
        theirs: Pages,
        now: Option<&Pages>,
        kept: File,
    ) -> io::Result<Gathered> {
        let (places, packed, now_there) = (BTreeMap::new(), Vec::new(), Pages::default());
        let mut gathered = Gathered {
            theirs,
            page_size: 0,
            kept,
            end: 0,
            places,
            packed,
            header: None,
            now: now_there,
        };
        let Some(database) = Opened::open(path, false)? else { return Ok(gathered) };
        // What cannot be read yet may be in the log, whose reader knows.
        let Ok(header) = Header::read(&database.file, path) else { return Ok(gathered) };
        gathered.page_size = header.page_size;
        let pages = header.pages(database.file.metadata()?.len());
        let mut data = vec![0; header.page_size as usize];
        for number in (1..=pages).filter(|number| *number != lock_page(header.page_size)) {
            let known = now.filter(|now| now.size == header.page_size);
            let known = known.and_then(|now| now.sums.get(number as usize - 1));
            if known.is_some_and(|sum| !gathered.lacks(number, *sum)) {
                continue;
            }
            file_page(&database.file, number, &mut data)?;
            let sum = page_sum(number, &data);
            if gathered.lacks(number, sum) {
                gathered.keep(number, sum, &data)?;
            }
        }
        Ok(gathered)
    }

    fn lacks(&self, number: u32, sum: u64) -> bool {
        let there = self.theirs.sums.get(number as usize - 1);
        self.theirs.size != self.page_size || there != Some(&sum)
    }

    fn keep(&mut self, number: u32, sum: u64, data: &[u8]) -> io::Result<()> {
        self.packed.resize(get_maximum_output_size(data.len()), 0);
        let size = compress_into(data, &mut self.packed).map_err(io::Error::other)?;
        self.kept.write_all_at(&self.packed[..size], self.end)?;
        self.places.insert(number, Place { at: self.end, size: size as u32, sum });
        self.end += size as u64;
        Ok(())
    }

    /// Makes it the state after change `txid`, whose checksums these are; `page` reads what is not here yet.
    pub(crate) fn complete(
        &mut self,
        (page_size, sums): (u32, &Sums),
        txid: u64,
        mut page: impl FnMut(u32, &mut Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        if self.page_size != page_size {
            self.places.clear();
            self.page_size = page_size;
        }
        let mut data = Vec::new();
        for number in (1..=sums.len()).filter(|number| *number != lock_page(page_size)) {
            let sum = sums.get(number);
            if !self.lacks(number, sum) {
                self.places.remove(&number);
            } else if self.places.get(&number).is_none_or(|place| place.sum != sum) {
                page(number, &mut data)?;
                self.keep(number, sum, &data)?;
            }
        }
        drop(self.places.split_off(&(sums.len() + 1)));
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

    /// What it leads to, for who counts changes in his own way: this is the one after `last`.
    pub(crate) fn follow(&mut self, last: u64) -> io::Result<(ltx::Header, Pages)> {
        let nobody = || io::Error::other("nobody has completed it");
        let header = self.header.as_mut().ok_or_else(nobody)?;
        let is_whole = self.theirs.size != header.page_size;
        (header.first, header.last) = (if is_whole { 1 } else { last + 1 }, last + 1);
        Ok((*header, self.now.clone()))
    }

    /// Writes a change that leads from the other copy to the state that it was made.
    pub fn write<W: Write>(&self, out: W) -> io::Result<W> {
        self.encode(out, Packing::Blocks)
    }

    /// The same for a folder.
    pub(crate) fn write_file<W: Write>(&self, out: W) -> io::Result<W> {
        self.encode(out, Packing::Frames)
    }

    fn encode<W: Write>(&self, out: W, packing: Packing) -> io::Result<W> {
        let header = self.header.ok_or_else(|| io::Error::other("nobody has completed it"))?;
        let mut encoder = Encoder::with(out, header, packing)?;
        let (mut packed, mut data) = (Vec::new(), vec![0; header.page_size as usize]);
        for (number, place) in &self.places {
            packed.resize(place.size as usize, 0);
            self.kept.read_exact_at(&mut packed, place.at)?;
            decompress_into(&packed, &mut data).map_err(io::Error::other)?;
            encoder.page(*number, &data)?;
        }
        encoder.finish()
    }
}
