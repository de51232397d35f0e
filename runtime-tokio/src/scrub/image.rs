//! Scrubs an index snapshot. It is derived from the log, so a damaged one is only removed.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use super::step::{Cursor, Step};
use crate::disk::damage::{self, Finding, Repair};
use crate::disk::files;

/// The CRC-32 of any bytes that are followed by their own.
const RESIDUE: u32 = 0x2144_df1c;

pub(super) fn step(path: &Path, cursor: &Cursor, budget: u64) -> io::Result<Step> {
    let problem = match verify(path, cursor, budget) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Step::default()),
        Err(error) if damage::is_unreadable(&error) => error.to_string(),
        verified => return verified,
    };
    damage::clear_obstacle(path)?;
    files::remove(path)?;
    let remedy = "removed: the node builds its index from the log";
    Ok(Step {
        findings: vec![Finding::new(path, &problem, Repair::Done, remedy)],
        ..Step::default()
    })
}

/// The cursor's item identifies the file, and has the checksum of the bytes before its offset.
fn verify(path: &Path, cursor: &Cursor, budget: u64) -> io::Result<Step> {
    let file = File::open(path)?;
    let found = file.metadata()?;
    let identity = format!("{}.{}.{}:", found.ino(), found.mtime(), found.mtime_nsec());
    let (start, sum) = match cursor.item.strip_prefix(&identity).and_then(|sum| sum.parse().ok()) {
        Some(sum) if cursor.offset <= found.len() => (cursor.offset, sum),
        // A newer snapshot has replaced the one that was being read, and could do so again.
        _ if cursor.offset > 0 => return Ok(Step::default()),
        _ => (0, 0),
    };
    let end = found.len().min(start.saturating_add(budget));
    let mut bytes = vec![0; (end - start) as usize];
    files::evict(&file, start..end);
    file.read_exact_at(&mut bytes, start)?;
    let mut hasher = crc32fast::Hasher::new_with_initial(sum);
    hasher.update(&bytes);
    let sum = hasher.finalize();
    if end == found.len() && sum != RESIDUE {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it does not match its checksum"));
    }
    let next =
        (end < found.len()).then(|| Cursor { item: format!("{identity}{sum}"), offset: end });
    Ok(Step { bytes: end - start, next, ..Step::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_damaged_snapshot_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (path, mut bytes) = (dir.path().join("log.image"), vec![7; 1_000]);
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        for is_intact in [true, false] {
            bytes[500] ^= u8::from(!is_intact);
            std::fs::write(&path, &bytes).unwrap();
            let (mut next, mut findings) = (Some(Cursor::default()), 0);
            while let Some(cursor) = next {
                let done = step(&path, &cursor, 300).unwrap();
                (next, findings) = (done.next, findings + done.findings.len());
            }
            assert_eq!((path.exists(), findings), (is_intact, usize::from(!is_intact)));
        }
    }
}
