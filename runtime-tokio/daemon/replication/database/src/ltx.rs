//! The file format of a change: LTX 3, which Litestream reads and writes.
//!
//! A file consists of a header, the changed pages in ascending order, a page index, and a checksum
//! over everything. Litestream requires the format's two *database* checksums to be absent. We
//! store ours in the field for the ID of the node that wrote the file, which Litestream neither
//! reads nor preserves. A reader therefore knows which state a file leads to, and can verify that
//! it reached that state.
//!
//! A page is an LZ4 frame, which every Litestream 0.5 reads, or a bare LZ4 block, which needs
//! 0.5.16. Files use frames. Messages use blocks, which are shorter and are the only form that
//! earlier versions of Quorate read. The decoder accepts both.

use std::io::{self, Read, Write};

use crc_fast::Digest;
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};
use twox_hash::XxHash32;

use crate::checksum::{PAGE_SIZES, SET, lock_page, new_digest};

const MAGIC: &[u8; 4] = b"LTX1";
/// Size of the header, in bytes.
pub const HEADER: usize = 100;
/// Header flag: the format's database checksum fields are unused.
const NO_CHECKSUM: u32 = 1 << 1;
/// Page flag: the page header is followed by the compressed size.
const SIZED: u16 = 1;
const TRAILER: usize = 16;
/// The header of an LZ4 frame with independent blocks of up to 64 KiB and a content checksum, which Litestream expects.
const LZ4_FRAME: [u8; 7] = [0x04, 0x22, 0x4d, 0x18, 0x64, 0x40, 0xa7];
/// Flag in the size field of an LZ4 frame's block: the block is stored uncompressed.
const LZ4_STORED: u32 = 1 << 31;

/// How pages are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packing {
    /// LZ4 frames, for files in a folder.
    Frames,
    /// Bare LZ4 blocks, for messages to other nodes.
    Blocks,
}

/// Returns the end mark and the content checksum of the LZ4 frame around `data`.
fn lz4_footer(data: &[u8]) -> [u8; 8] {
    (u64::from(XxHash32::oneshot(0, data)) << 32).to_le_bytes()
}

/// The header of a change, which describes the state that it leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The page size, in bytes.
    pub page_size: u32,
    /// The number of pages in the database after the change.
    pub pages: u32,
    /// The first transaction ID that the change covers. A change that starts at 1 contains all
    /// pages.
    pub first: u64,
    /// The last transaction ID that the change covers.
    pub last: u64,
    /// The capture time of the last transaction, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The checksum of the database after the change, or zero if the file's writer did not record
    /// it.
    pub checksum: u64,
}

impl Header {
    /// Returns whether the change contains the whole database, and so depends on no earlier change.
    #[must_use]
    pub const fn is_whole(&self) -> bool {
        self.first == 1
    }

    fn bytes(&self) -> [u8; HEADER] {
        let mut bytes = [0; HEADER];
        bytes[..4].copy_from_slice(MAGIC);
        let mut put = |at: usize, value: &[u8]| bytes[at..at + value.len()].copy_from_slice(value);
        put(4, &NO_CHECKSUM.to_be_bytes());
        put(8, &self.page_size.to_be_bytes());
        put(12, &self.pages.to_be_bytes());
        put(16, &self.first.to_be_bytes());
        put(24, &self.last.to_be_bytes());
        put(32, &self.at_ms.to_be_bytes());
        put(72, &self.checksum.to_be_bytes());
        bytes
    }

    fn parse(bytes: &[u8; HEADER]) -> io::Result<Header> {
        let word = |at: usize| u32::from_be_bytes([0, 1, 2, 3].map(|byte| bytes[at + byte]));
        let long = |at: usize| u64::from(word(at)) << 32 | u64::from(word(at + 4));
        let header = Header {
            page_size: word(8),
            pages: word(12),
            first: long(16),
            last: long(24),
            at_ms: long(32),
            checksum: Some(long(72)).filter(|sum| sum & SET != 0).unwrap_or(0),
        };
        let page_size = header.page_size;
        let is_sound = PAGE_SIZES.contains(&page_size) && page_size.is_power_of_two();
        if bytes[..4] != MAGIC[..] {
            return Err(bad("it is not an LTX file"));
        }
        if !is_sound || header.first == 0 || header.first > header.last {
            return Err(bad("its header is invalid"));
        }
        Ok(header)
    }
}

fn bad(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

/// Writes a change.
pub struct Encoder<W> {
    out: W,
    header: Header,
    packing: Packing,
    digest: Digest,
    written: u64,
    last: u32,
    index: Vec<u8>,
    packed: Vec<u8>,
}

impl<W: Write> Encoder<W> {
    /// Creates an encoder and writes the header.
    pub fn new(out: W, header: Header) -> io::Result<Encoder<W>> {
        Encoder::with(out, header, Packing::Frames)
    }

    pub(crate) fn with(out: W, header: Header, packing: Packing) -> io::Result<Encoder<W>> {
        let packed = vec![0; get_maximum_output_size(header.page_size as usize)];
        let (digest, index) = (new_digest(), Vec::new());
        let mut encoder =
            Encoder { out, header, packing, digest, written: 0, last: 0, index, packed };
        encoder.put(&header.bytes())?;
        Ok(encoder)
    }

    /// Writes bytes that the file's checksum covers verbatim.
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.write_all(bytes)?;
        self.digest.update(bytes);
        self.written += bytes.len() as u64;
        Ok(())
    }

    /// Adds a page. Pages must be added in ascending order.
    pub fn page(&mut self, number: u32, data: &[u8]) -> io::Result<()> {
        let Header { page_size, pages, .. } = self.header;
        assert!(number > self.last && number <= pages && number != lock_page(page_size));
        assert_eq!(data.len(), page_size as usize, "the data must be exactly one page");
        let size = compress_into(data, &mut self.packed).map_err(|error| bad(error.to_string()))?;
        let begin = self.written;
        self.put(&number.to_be_bytes())?;
        match self.packing {
            Packing::Blocks => {
                self.put(&SIZED.to_be_bytes())?;
                self.put(&(size as u32).to_be_bytes())?;
                self.out.write_all(&self.packed[..size])?;
                self.written += size as u64;
            }
            Packing::Frames => {
                self.put(&[0; 2])?;
                let (block, flag) =
                    if size < data.len() { (&self.packed[..size], 0) } else { (data, LZ4_STORED) };
                let size = (block.len() as u32 | flag).to_le_bytes();
                for part in [&LZ4_FRAME[..], &size[..], block, &lz4_footer(data)[..]] {
                    self.out.write_all(part)?;
                    self.written += part.len() as u64;
                }
            }
        }
        // The checksum covers the uncompressed page.
        self.digest.update(data);
        for value in [u64::from(number), begin, self.written - begin] {
            push_varint(&mut self.index, value);
        }
        self.last = number;
        Ok(())
    }

    /// Writes the page index and the trailer, and returns the output.
    pub fn finish(mut self) -> io::Result<W> {
        self.put(&[0; 6])?;
        let mut index = std::mem::take(&mut self.index);
        push_varint(&mut index, 0);
        let size = index.len() as u64;
        index.extend(size.to_be_bytes());
        index.extend([0; 8]);
        self.put(&index)?;
        let sum = self.digest.finalize() | SET;
        self.out.write_all(&sum.to_be_bytes())?;
        Ok(self.out)
    }
}

impl<W> std::fmt::Debug for Encoder<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Encoder").field("header", &self.header).finish_non_exhaustive()
    }
}

fn push_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Reads a change.
pub struct Decoder<R> {
    input: R,
    header: Header,
    digest: Digest,
    last: u32,
    packed: Vec<u8>,
}

impl<R: Read> Decoder<R> {
    /// Reads the header.
    pub fn new(mut input: R) -> io::Result<Decoder<R>> {
        let mut bytes = [0; HEADER];
        input.read_exact(&mut bytes).map_err(map_truncated)?;
        let header = Header::parse(&bytes)?;
        let mut digest = new_digest();
        digest.update(&bytes);
        Ok(Decoder { input, header, digest, last: 0, packed: Vec::new() })
    }

    /// Returns the change's header.
    pub fn header(&self) -> Header {
        self.header
    }

    /// Reads the next page into `data` and returns its number. Returns `None` at the end, once the
    /// file's checksum has been verified. Until then the pages may be corrupt.
    pub fn page(&mut self, data: &mut Vec<u8>) -> io::Result<Option<u32>> {
        let mut header = [0; 6];
        self.take(&mut header)?;
        if header == [0; 6] {
            return self.end().map(|()| None);
        }
        let number = u32::from_be_bytes([header[0], header[1], header[2], header[3]]);
        let is_framed = header[4..] == [0; 2];
        let (size, is_stored) = if is_framed {
            let [frame @ .., a, b, c, d] = self.unsummed::<11>()?;
            let size = u32::from_le_bytes([a, b, c, d]);
            if frame != LZ4_FRAME {
                return Err(bad(format!(
                    "page {number} is damaged, or compressed in an unknown way"
                )));
            }
            (size & !LZ4_STORED, size & LZ4_STORED != 0)
        } else {
            let mut size = [0; 4];
            self.take(&mut size)?;
            (u32::from_be_bytes(size), false)
        };
        let (size, page_size) = (size as usize, self.header.page_size as usize);
        let in_order = number > self.last && number <= self.header.pages;
        let is_known = is_framed || header[4..] == SIZED.to_be_bytes();
        if !in_order || !is_known || size > get_maximum_output_size(page_size) {
            return Err(bad(format!("it is damaged at page {number}")));
        }
        self.packed.resize(size, 0);
        self.input.read_exact(&mut self.packed).map_err(map_truncated)?;
        let unpacked = if is_stored {
            data.clone_from(&self.packed);
            Some(size)
        } else {
            data.resize(page_size, 0);
            decompress_into(&self.packed, data).ok()
        };
        if unpacked != Some(page_size) || is_framed && self.unsummed::<8>()? != lz4_footer(data) {
            return Err(bad(format!("page {number} is damaged")));
        }
        self.digest.update(data);
        self.last = number;
        Ok(Some(number))
    }

    /// Reads bytes of an LZ4 frame, which the file's checksum does not cover.
    fn unsummed<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes).map_err(map_truncated)?;
        Ok(bytes)
    }

    fn take(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.input.read_exact(bytes).map_err(map_truncated)?;
        self.digest.update(bytes);
        Ok(())
    }

    /// Reads the page index and the trailer. The index serves random access, so here it is only
    /// included in the checksum.
    fn end(&mut self) -> io::Result<()> {
        let most = 32 * u64::from(self.header.pages) + 64;
        let mut rest = Vec::new();
        (&mut self.input).take(most).read_to_end(&mut rest)?;
        let Some(at) = rest.len().checked_sub(8).filter(|at| at + 8 > TRAILER) else {
            return Err(map_truncated(io::ErrorKind::UnexpectedEof.into()));
        };
        self.digest.update(&rest[..at]);
        let digest = std::mem::replace(&mut self.digest, new_digest());
        if (digest.finalize() | SET).to_be_bytes() != rest[at..] {
            return Err(bad("its checksum is wrong"));
        }
        Ok(())
    }
}

impl<R> std::fmt::Debug for Decoder<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Decoder").field("header", &self.header).finish_non_exhaustive()
    }
}

fn map_truncated(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => bad("it is truncated"),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: Header =
        Header { page_size: 512, pages: 300, first: 3, last: 4, at_ms: 5, checksum: SET | 6 };

    fn file(packing: Packing) -> Vec<u8> {
        let mut encoder = Encoder::with(Vec::new(), HEAD, packing).unwrap();
        for number in [1, 2, 299] {
            let data: Vec<u8> = (0..512_u32).map(|at| ((at * at * number) >> 3) as u8).collect();
            encoder.page(number, &data).unwrap();
        }
        encoder.finish().unwrap()
    }

    fn read(bytes: &[u8]) -> io::Result<Vec<u32>> {
        let mut decoder = Decoder::new(bytes)?;
        assert_eq!(decoder.header().page_size, 512);
        let (mut pages, mut data) = (Vec::new(), Vec::new());
        while let Some(number) = decoder.page(&mut data)? {
            pages.push(number);
        }
        Ok(pages)
    }

    #[test]
    fn a_change_round_trips() {
        for whole in [Packing::Frames, Packing::Blocks].map(file) {
            assert_eq!(read(&whole).unwrap(), [1, 2, 299]);
            assert_eq!(Decoder::new(&whole[..]).unwrap().header(), HEAD);
        }
    }

    #[test]
    fn files_have_no_page_flags_and_messages_keep_theirs() {
        assert_eq!(file(Packing::Frames)[HEADER + 4..][..6], [0, 0, 0x04, 0x22, 0x4d, 0x18]);
        assert_eq!(file(Packing::Blocks)[HEADER + 4..][..2], [0, 1]);
    }

    #[test]
    fn a_page_that_does_not_compress_fits_one_block() {
        let noise = (0..16_384_u32).flat_map(|at| XxHash32::oneshot(at, &[]).to_le_bytes());
        let (page, mut data) = (noise.collect::<Vec<u8>>(), Vec::new());
        let mut encoder = Encoder::new(Vec::new(), Header { page_size: 65_536, ..HEAD }).unwrap();
        encoder.page(1, &page).unwrap();
        let whole = encoder.finish().unwrap();
        assert_eq!(whole[HEADER + 13..][..4], (LZ4_STORED | 65_536).to_le_bytes());
        assert_eq!(Decoder::new(&whole[..]).unwrap().page(&mut data).unwrap(), Some(1));
        assert_eq!(data, page);
    }

    #[test]
    fn corruption_and_truncation_are_detected() {
        for whole in [Packing::Frames, Packing::Blocks].map(file) {
            for at in 0..whole.len() {
                let mut bad = whole.clone();
                bad[at] ^= 0x10;
                // Skip the page size bytes, because `read` asserts their value.
                if !(8..12).contains(&at) {
                    assert!(read(&bad).is_err(), "byte {at}");
                }
                assert!(read(&whole[..at]).is_err(), "cut at {at}");
            }
        }
    }
}
