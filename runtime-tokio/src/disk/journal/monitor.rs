//! Verifies the files of a journal that is in use.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::disk::Directory;
use super::seal::SealFile;
use super::segment::{self, HEADER_BYTES, RECORD_HEADER_BYTES};
use crate::disk::damage::is_unreadable;
use crate::disk::files;

/// What the writer of a journal shares with its scrubber.
#[derive(Debug)]
pub(crate) struct Monitor {
    dir: PathBuf,
    seal: Mutex<SealFile>,
    layout: Mutex<Layout>,
}

#[derive(Debug, Default)]
pub(super) struct Layout {
    /// The first position of each segment that is not being deleted.
    pub(super) segments: Vec<u64>,
    /// The position after the last durable record.
    pub(super) next: u64,
    /// Whether the next group must start a segment, so that a damaged one can be deleted.
    pub(super) needs_segment: bool,
}

/// A record's place in a journal. An offset of zero is the start of the segment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Place {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    pub(crate) position: u64,
}

/// The result of verifying part of a segment.
#[derive(Debug)]
pub(crate) struct Verified {
    pub(crate) next: Place,
    pub(crate) bytes: u64,
    pub(crate) damaged: Option<PathBuf>,
}

impl Monitor {
    pub(crate) fn new(dir: PathBuf, seal: SealFile) -> Monitor {
        Monitor { dir, seal: Mutex::new(seal), layout: Mutex::default() }
    }

    pub(super) fn seal(&self) -> MutexGuard<'_, SealFile> {
        self.seal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn layout(&self) -> MutexGuard<'_, Layout> {
        self.layout.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the path of the seal file if it was damaged, in which case it is written again.
    pub(crate) fn verify_seal(&self) -> Option<PathBuf> {
        let mut seal = self.seal();
        let verified = seal.verify().inspect_err(|error| {
            tracing::warn!(%error, "cannot write the journal's seal again");
        });
        (!verified.unwrap_or(false)).then(|| seal.path().to_owned())
    }

    /// Verifies about `max_bytes` of records from `from` on. Returns `None` at the journal's end.
    /// After damage, the next group starts a new segment.
    pub(crate) fn verify(&self, from: Place, max_bytes: u64) -> Option<Verified> {
        let (first, end) = {
            let layout = self.layout();
            let mut later = layout.segments.iter().copied().filter(|first| *first >= from.segment);
            (later.next()?, later.next().unwrap_or(layout.next))
        };
        let start = Place { segment: first, offset: 0, position: first };
        let from = if from.segment == first && from.offset > 0 { from } else { start };
        let path = Directory::new(&self.dir).path_of(first);
        let next_segment = Place { segment: first + 1, ..Place::default() };
        Some(match verify_records(&path, from, end, max_bytes) {
            Ok(reached) => {
                let next = if reached.position < end { reached } else { next_segment };
                Verified { next, bytes: reached.offset - from.offset, damaged: None }
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound && !is_unreadable(&error) => {
                tracing::warn!(%error, file = %path.display(), "cannot scrub this file");
                Verified { next: next_segment, bytes: 0, damaged: None }
            }
            Err(_) => {
                let mut layout = self.layout();
                // The segment may have been trimmed in the meantime.
                let is_damaged = layout.segments.contains(&first);
                layout.needs_segment |= is_damaged;
                Verified { next: next_segment, bytes: 0, damaged: is_damaged.then_some(path) }
            }
        })
    }
}

/// Reads a segment from the disk, from `from` up to the position `end` or for about `max_bytes`.
fn verify_records(path: &Path, from: Place, end: u64, max_bytes: u64) -> io::Result<Place> {
    let require = |is_valid: bool| is_valid.then_some(()).ok_or(io::ErrorKind::InvalidData);
    let mut reader = BufReader::new(File::open(path)?);
    let file_bytes = reader.get_ref().metadata()?.len();
    let mut place = from;
    if from.offset == 0 {
        files::drop_cached(path)?;
        let mut header = [0; HEADER_BYTES];
        reader.read_exact(&mut header)?;
        require(header == segment::header(from.segment))?;
        place.offset = HEADER_BYTES as u64;
    } else {
        reader.seek(SeekFrom::Start(from.offset))?;
    }
    let mut record = Vec::new();
    while place.position < end && place.offset - from.offset < max_bytes.max(1) {
        record.resize(RECORD_HEADER_BYTES, 0);
        reader.read_exact(&mut record)?;
        let length = segment::stored_length(&record);
        require(place.offset + length <= file_bytes)?;
        record.resize(length as usize, 0);
        reader.read_exact(&mut record[RECORD_HEADER_BYTES..])?;
        require(segment::is_record(&record, place.position))?;
        place.offset += length;
        place.position += 1;
    }
    Ok(place)
}
