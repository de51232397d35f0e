//! The file that collects the segments of a [draft](quorate_database::Draft), each after its length.
//!
//! It outlives a transfer, and the next one requests only the pages that are missing once these segments
//! are applied. So they must be applied before any fetched change.

use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_database::{PacedFile, Pages};
use quorate_platform::fs::{self, File};

use super::damage::is_damage;
use super::mark;

/// Maximum size of a segment, in bytes.
pub(super) const MAX_SEGMENT_BYTES: u32 = 4 << 20;
/// Age at which the file of an abandoned transfer is removed.
const MAX_AGE: Duration = Duration::from_secs(3_600);

pub(super) fn path(folder: &Path) -> PathBuf {
    folder.join("staged")
}

/// Reads the next segment. Returns `false` at the end.
pub(super) fn read_segment(file: &mut impl Read, segment: &mut Vec<u8>) -> io::Result<bool> {
    let mut length = [0; 4];
    match file.read_exact(&mut length) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
        read => read?,
    }
    segment.clear();
    file.take(u32::from_le_bytes(length).min(MAX_SEGMENT_BYTES).into()).read_to_end(segment)?;
    Ok(true)
}

pub(super) fn remove_if_abandoned(folder: &Path) -> io::Result<()> {
    let modified = fs::metadata(path(folder)).and_then(|file| file.modified());
    match modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > MAX_AGE)) {
        true => mark::remove(&path(folder)),
        false => Ok(()),
    }
}

/// The file, open for more segments.
#[derive(Debug)]
pub(super) struct Staged {
    path: PathBuf,
    file: Option<PacedFile>,
    /// The size of the segments so far. Invariant: it counts only whole segments, with their lengths.
    pub(super) bytes: u64,
}

impl Staged {
    /// Applies the intact segments of earlier transfers to `pages`, and drops the rest.
    pub(super) fn resume(folder: &Path, pages: &mut Pages) -> io::Result<Staged> {
        let path = path(folder);
        let mut file = match fs::open_with(File::options().read(true).write(true), &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_damage(&error, &path) => {
                return mark::remove(&path).map(|()| Staged { path, file: None, bytes: 0 });
            }
            file => file?,
        };

        // A cancelled transfer may still be writing its last segment.
        file.lock()?;
        let mut reader = BufReader::new(&file);
        let mut segment = Vec::new();
        let mut bytes = 0;
        while read_segment(&mut reader, &mut segment).unwrap_or(false)
            && pages.apply(&segment[..]).is_ok()
        {
            bytes += 4 + segment.len() as u64;
        }

        // Whatever follows the last whole segment is dropped.
        file.set_len(bytes)?;
        file.set_modified(std::time::SystemTime::now())?;
        file.seek(SeekFrom::End(0))?;
        Ok(Staged { path, file: Some(PacedFile::new(file)), bytes })
    }

    pub(super) fn append(mut self, segment: &[u8]) -> io::Result<Staged> {
        let mut file = match self.file.take() {
            Some(file) => file,
            None => {
                let file = fs::create_new(&self.path)?;
                file.lock()?;
                PacedFile::new(file)
            }
        };
        file.write_all(&(segment.len() as u32).to_le_bytes())?;
        file.write_all(segment)?;
        Ok(Staged { file: Some(file), bytes: self.bytes + 4 + segment.len() as u64, ..self })
    }

    /// Makes the segments durable.
    pub(super) fn finish(self) -> io::Result<()> {
        self.file.map_or(Ok(()), |file| file.finish().map(drop))
    }
}
