//! The bytes of open files: a value in the store, or a draft that replaces it on `close` or `fsync`.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{Seek, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use quorate_core::reference::Reference;

use crate::Result;
use crate::store::{Prefetch, Store};

/// Maximum number of bytes that are read from a blob at a time.
const WINDOW_BYTES: u64 = 2 << 20;
/// Number of ranges that are fetched in the background while a blob is read sequentially.
const PREFETCHES: usize = 3;
/// Number of blobs whose last range is cached.
const MAX_WINDOWS: usize = 16;
/// Maximum size of a file that is stored in an entry. A larger one becomes a blob.
pub(crate) const MAX_INLINE_BYTES: usize = 128 << 10;

pub(crate) enum Contents {
    /// The file's bytes, or a reference to a blob.
    Stored(Vec<u8>),
    /// An unnamed file in the store's directory.
    Draft(File),
}

struct Window {
    reference: Vec<u8>,
    start: u64,
    bytes: Vec<u8>,
    /// The ranges of `WINDOW_BYTES` that follow `bytes`, in order.
    next: VecDeque<Prefetch>,
}

impl Window {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    fn contains(&self, range: &Range<u64>) -> bool {
        self.start <= range.start && range.end <= self.end()
    }

    /// Moves on to the next prefetched range if `wanted` reaches into it.
    fn advance(&mut self, store: &Store, wanted: &Range<u64>) {
        let end = self.end();
        if !(self.start..end + WINDOW_BYTES).contains(&wanted.start) || wanted.end <= end {
            return;
        }
        match self.next.pop_front().and_then(|next| store.finish(next)) {
            Some(bytes) if wanted.start >= end => (self.start, self.bytes) = (end, bytes),
            Some(bytes) => {
                self.bytes.drain(..(wanted.start - self.start) as usize);
                self.bytes.extend_from_slice(&bytes);
                self.start = wanted.start;
            }
            None => self.next.clear(),
        }
    }

    /// Tops up the prefetches, once the window has its full size.
    fn prefetch(&mut self, store: &Store, size: u64) {
        while self.bytes.len() as u64 >= WINDOW_BYTES && self.next.len() < PREFETCHES {
            let start = self.end() + self.next.len() as u64 * WINDOW_BYTES;
            if start >= size {
                return;
            }
            let range = start..size.min(start + WINDOW_BYTES);
            self.next.push_back(store.prefetch(&self.reference, range));
        }
    }
}

/// The last range of each blob that was read recently, oldest first.
#[derive(Default)]
pub(crate) struct ReadAhead(VecDeque<Window>);

impl ReadAhead {
    /// Returns `length` bytes that are within the blob, whose size is `size`.
    fn read(
        &mut self,
        store: &mut Store,
        (reference, size): (&[u8], u64),
        offset: u64,
        length: u64,
    ) -> Result<&[u8]> {
        let known = self.0.iter().position(|window| window.reference == reference);
        let mut known = known.and_then(|index| self.0.remove(index));
        let wanted = offset..offset + length;
        known.iter_mut().for_each(|window| window.advance(store, &wanted));
        let mut window = match known {
            Some(window) if window.contains(&wanted) => window,
            known => {
                // The window doubles while reads are sequential.
                let last = known.filter(|it| (it.start..=it.end()).contains(&offset));
                let ahead = last.map_or(0, |it| WINDOW_BYTES.min(2 * it.bytes.len() as u64));
                let range = offset..size.min(offset + length.max(ahead));
                let bytes = store.read_blob(reference, range)?;
                Window {
                    reference: reference.to_vec(),
                    start: offset,
                    bytes,
                    next: VecDeque::new(),
                }
            }
        };
        window.prefetch(store, size);
        if self.0.len() == MAX_WINDOWS {
            self.0.pop_front();
        }
        self.0.push_back(window);
        let window = self.0.back().expect("it was just added");
        Ok(&window.bytes[(offset - window.start) as usize..][..length as usize])
    }
}

impl Contents {
    /// Passes `length` bytes that are within the file to `receive`.
    pub(crate) fn read(
        &self,
        (store, ahead): (&mut Store, &mut ReadAhead),
        (offset, length): (u64, u64),
        receive: impl FnOnce(&[u8]),
    ) -> Result<()> {
        match self {
            _ if length == 0 => receive(&[]),
            Contents::Stored(value) => match Reference::read(value) {
                Some(blob) => receive(ahead.read(store, (value, blob.bytes), offset, length)?),
                None => receive(&value[offset as usize..][..length as usize]),
            },
            Contents::Draft(file) => {
                let mut bytes = vec![0; length as usize];
                file.read_exact_at(&mut bytes, offset)?;
                receive(&bytes);
            }
        }
        Ok(())
    }

    /// Returns the draft. A new one starts with at most `keep` bytes of the stored value.
    pub(crate) fn draft(&mut self, store: &mut Store, keep: u64) -> Result<&File> {
        if let Contents::Stored(value) = self {
            let mut file = tempfile::tempfile_in(store.data())?;
            match Reference::read(value).map(|blob| blob.bytes.min(keep)) {
                Some(end) => {
                    for start in (0..end).step_by(WINDOW_BYTES as usize) {
                        let range = start..end.min(start + WINDOW_BYTES);
                        file.write_all(&store.read_blob(value, range)?)?;
                    }
                }
                None => file.write_all(&value[..keep.min(value.len() as u64) as usize])?,
            }
            *self = Contents::Draft(file);
        }
        let Contents::Draft(file) = self else { unreachable!("the draft was just made") };
        Ok(file)
    }
}

/// Returns the bytes of a draft, unless they must be stored as a blob.
pub(crate) fn inline(draft: &File, size: u64) -> Result<Option<Vec<u8>>> {
    if size > MAX_INLINE_BYTES as u64 {
        return Ok(None);
    }
    let mut bytes = vec![0; size as usize];
    draft.read_exact_at(&mut bytes, 0)?;
    // Such bytes would be read back as the blob that they name.
    Ok(Reference::read(&bytes).is_none().then_some(bytes))
}

/// Returns a handle that reads a draft from its start.
pub(crate) fn reader(draft: &File) -> std::io::Result<File> {
    let mut reader = draft.try_clone()?;
    reader.rewind()?;
    Ok(reader)
}
