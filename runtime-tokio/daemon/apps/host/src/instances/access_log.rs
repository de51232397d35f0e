//! Stores an application's access log, as lines of JSON in two files of bounded size.
//!
//! A request only appends to a [`Buffer`], so a slow or full disk never delays it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

/// The directory of the access logs, in the data directory.
pub const DIR: &str = "access-logs";
/// Maximum size of each of an application's two files, in bytes.
pub(super) const MAX_FILE_BYTES: u64 = 16 << 20;
/// Maximum size of an application's entries that wait for the disk, in bytes.
const MAX_BUFFER_BYTES: usize = 8 << 20;
/// Size of one read, in bytes.
const READ_BYTES: u64 = 64 << 10;

const NEWER: &str = "access.log";
const OLDER: &str = "access.log.1";

/// The entries that are not written yet.
#[derive(Debug, Default)]
pub struct Buffer {
    lines: Mutex<Vec<u8>>,
    /// The number of entries that were lost, because the disk was too slow or has failed.
    pub dropped: AtomicU64,
}

impl Buffer {
    /// Adds an entry.
    pub fn push(&self, entry: &impl Serialize) {
        let mut lines = self.lines();
        if lines.len() >= MAX_BUFFER_BYTES {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        serde_json::to_writer(&mut *lines, entry).expect("an entry has only text and numbers");
        lines.push(b'\n');
    }

    /// Returns whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.lines().is_empty()
    }

    /// Moves the entries to the files in `folder`. This blocks.
    pub fn write(&self, folder: &Path) -> io::Result<()> {
        let lines = std::mem::take(&mut *self.lines());
        append(folder, &lines).inspect_err(|_| {
            let count = lines.split_inclusive(|byte| *byte == b'\n').count();
            self.dropped.fetch_add(count as u64, Ordering::Relaxed);
        })
    }

    fn lines(&self) -> MutexGuard<'_, Vec<u8>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn append(folder: &Path, lines: &[u8]) -> io::Result<()> {
    quorate_platform::fs::create_private_dir_all(folder)?;
    let path = folder.join(NEWER);
    if fs::metadata(&path).is_ok_and(|it| it.len() + lines.len() as u64 > MAX_FILE_BYTES) {
        fs::rename(&path, folder.join(OLDER))?;
    }
    let mut file = File::options().create(true).read(true).append(true).mode(0o600).open(path)?;
    // A crash or a full disk may have left half a line, which must not swallow the next one.
    let mut last = *b"\n";
    if let Some(at) = file.metadata()?.len().checked_sub(1) {
        file.read_exact_at(&mut last, at)?;
    }
    if last != *b"\n" {
        file.write_all(b"\n")?;
    }
    file.write_all(lines)
}

/// The end of a log.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Tail {
    /// The entries in JSON, oldest first.
    pub lines: Vec<String>,
    /// Whether they follow the requested entry without a gap.
    pub is_continuation: bool,
}

/// Returns up to `count` of the last entries, and only those that follow the entry `after`. The work
/// depends on the size of the result, and not on that of the files.
pub(super) fn read(folder: &Path, count: usize, after: Option<&str>) -> io::Result<Tail> {
    let mut tail = Tail::default();
    let mut take = |line: &[u8]| {
        tail.is_continuation = after.is_some_and(|it| it.as_bytes() == line);
        let is_wanted = !tail.is_continuation && tail.lines.len() < count;
        if is_wanted {
            tail.lines.push(String::from_utf8_lossy(line).into_owned());
        }
        is_wanted
    };
    // If the log is rotated between these two calls, both open the same file.
    let newer = open(&folder.join(NEWER))?;
    let older = open(&folder.join(OLDER))?;
    let mut files: Vec<(File, fs::Metadata)> = newer.into_iter().chain(older).collect();
    files.dedup_by_key(|(_, metadata)| std::os::unix::fs::MetadataExt::ino(metadata));
    for (file, metadata) in files {
        if !read_backwards(&file, metadata.len(), &mut take)? {
            break;
        }
    }
    tail.lines.reverse();
    Ok(tail)
}

fn open(path: &Path) -> io::Result<Option<(File, fs::Metadata)>> {
    match File::open(path) {
        Ok(file) => file.metadata().map(|metadata| Some((file, metadata))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Passes the complete lines before `end` to `take`, the last first. Returns false as soon as that does.
fn read_backwards(
    file: &File,
    mut end: u64,
    take: &mut impl FnMut(&[u8]) -> bool,
) -> io::Result<bool> {
    // The end of a line whose beginning is in an earlier block.
    let mut rest = Vec::new();
    while end > 0 {
        let start = end.saturating_sub(READ_BYTES);
        let mut block = vec![0; (end - start) as usize];
        file.read_exact_at(&mut block, start)?;
        block.append(&mut rest);
        let mut lines = block.split_inclusive(|byte| *byte == b'\n');
        if start > 0 {
            // No entry is this long, so a damaged file cannot make the rest grow.
            rest.extend(
                lines.next().filter(|it| it.len() as u64 <= READ_BYTES).unwrap_or_default(),
            );
        }
        if !lines.rev().filter_map(|line| line.strip_suffix(b"\n")).all(&mut *take) {
            return Ok(false);
        }
        end = start;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(folder: &Path, entries: impl Iterator<Item = String>) {
        let buffer = Buffer::default();
        entries.for_each(|entry| buffer.push(&entry));
        buffer.write(folder).unwrap();
    }

    #[test]
    fn a_follower_gets_each_entry_once_across_rotations_and_learns_of_a_gap() {
        let temp = tempfile::tempdir().unwrap();
        let entry = |number: usize| format!("{number:01000}");
        let mut last = None::<String>;
        for batch in 0..6 {
            let numbers = batch * 6_000..(batch + 1) * 6_000;
            write(temp.path(), numbers.clone().map(entry));
            let mut tail = read(temp.path(), usize::MAX, last.as_deref()).unwrap();
            assert!(tail.lines.iter().cloned().eq(numbers.map(|it| format!("{:?}", entry(it)))));
            assert_eq!(tail.is_continuation, batch > 0);
            last = tail.lines.pop();
        }
        let rotated_away = format!("{:?}", entry(0));
        assert!(!read(temp.path(), usize::MAX, Some(&rotated_away)).unwrap().is_continuation);
        let sizes =
            fs::read_dir(temp.path()).unwrap().map(|it| it.unwrap().metadata().unwrap().len());
        assert!(sizes.sum::<u64>() <= 2 * MAX_FILE_BYTES);
    }

    #[test]
    fn half_a_line_is_not_read_and_does_not_swallow_the_next() {
        let temp = tempfile::tempdir().unwrap();
        fs::write(temp.path().join(NEWER), "\"one\"\n\"tw").unwrap();
        assert_eq!(read(temp.path(), 9, None).unwrap().lines, ["\"one\""]);
        write(temp.path(), ["three".to_owned()].into_iter());
        assert_eq!(read(temp.path(), 1, None).unwrap().lines, ["\"three\""]);
    }
}
