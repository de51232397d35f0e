//! Verifies the files of a folder, and removes the states that damage has made unreachable.

use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use quorate_platform::fs::{self, File};

use crate::checksum::VERIFY_BYTES;
use crate::error::{Error, IoContext};
use crate::folder::Folder;
use crate::ltx::Decoder;
use crate::plan::ChangeFile;

/// One pass over the files of a folder, which may be written to meanwhile.
#[derive(Debug)]
pub struct FolderCheck {
    remaining: Vec<ChangeFile>,
    open: Option<(PathBuf, Decoder<BufReader<File>>)>,
}

impl FolderCheck {
    /// Starts a pass. Fails with [`Error::BadChange`] if a file is missing.
    pub fn new(folder: &Folder) -> Result<FolderCheck, Error> {
        let mut remaining = folder.items()?;
        if gap_after(&remaining).is_some() {
            // The listing may have overlapped with a compaction.
            remaining = folder.items()?;
        }
        if let Some(last) = gap_after(&remaining) {
            let what = format!("change {} is missing", last + 1);
            return Err(Error::BadChange { path: folder.path().to_owned(), what });
        }
        Ok(FolderCheck { remaining, open: None })
    }

    /// Verifies about a megabyte of pages, and returns their size, or `None` after the last file.
    /// Fails with [`Error::BadChange`] for a damaged file, and then continues with the next.
    pub fn step(&mut self) -> Result<Option<u64>, Error> {
        let mut bytes = 0;
        let mut data = Vec::new();
        while bytes < u64::from(VERIFY_BYTES) {
            let Some((path, mut change)) = self.open.take() else {
                let Some(ChangeFile { path, .. }) = self.remaining.pop() else { break };
                match fs::open(&path).and_then(|file| Decoder::new(BufReader::new(file))) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(bad_change(&path, error)),
                    Ok(change) => self.open = Some((path, change)),
                }
                continue;
            };
            if change.page(&mut data).map_err(|error| bad_change(&path, error))?.is_some() {
                bytes += data.len() as u64;
                self.open = Some((path, change));
            }
        }
        Ok((bytes > 0).then_some(bytes))
    }
}

fn bad_change(path: &Path, error: io::Error) -> Error {
    match error.kind() == io::ErrorKind::InvalidData || crate::is_unreadable(&error) {
        true => Error::BadChange { path: path.to_owned(), what: error.to_string() },
        false => Error::Io { doing: "read", path: path.to_owned(), error },
    }
}

/// Returns the last state before the first one that is missing, if later ones follow.
fn gap_after(items: &[ChangeFile]) -> Option<u64> {
    let span =
        |item: &ChangeFile| (if item.first == 1 { item.last } else { item.first }, item.last);
    let mut spans: Vec<(u64, u64)> = items.iter().map(span).collect();
    spans.sort_unstable();
    let earliest = items.iter().filter(|item| item.first == 1).map(|item| item.last).min();
    let mut reached = earliest.unwrap_or(0);
    for (first, last) in spans {
        if first > reached + 1 {
            return Some(reached);
        }
        reached = reached.max(last);
    }
    None
}

impl Folder {
    /// Returns whether the state after `state` is missing, although later ones exist.
    pub fn has_gap_after(&self, state: u64) -> Result<bool, Error> {
        // One listing may overlap with a compaction.
        let look = || self.items().map(|items| gap_after(&items) == Some(state));
        Ok(look()? && look()?)
    }

    /// Removes the `damaged` files, and then as many others as leaves the states without a gap:
    /// those before the next snapshot, or else those after the gap.
    pub fn discard(&self, damaged: &[PathBuf]) -> Result<(), Error> {
        let remove = |item: &ChangeFile| {
            let removed = fs::remove_file(&item.path).or_else(|_| fs::remove_dir_all(&item.path));
            removed.doing("remove", &item.path)
        };
        self.items()?.iter().filter(|item| damaged.contains(&item.path)).try_for_each(remove)?;
        loop {
            let items = self.items()?;
            let Some(last) = gap_after(&items) else { return Ok(()) };
            let snapshot = items.iter().find(|item| item.first == 1 && item.last > last);
            let is_cut_off = |item: &&ChangeFile| match snapshot {
                Some(snapshot) => item.last <= snapshot.last && *item != snapshot,
                None => item.last > last,
            };
            items.iter().filter(is_cut_off).try_for_each(remove)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ltx::{Encoder, Header};

    /// Returns the states that remain after a bit has flipped in one of seven files.
    fn states_after_damage(index: usize) -> Vec<u64> {
        let directory = tempfile::tempdir().unwrap();
        let folder = Folder::open(directory.path()).unwrap();
        let write = |(first, last)| {
            let header = Header { page_size: 512, pages: 1, first, last, at_ms: 0, checksum: 0 };
            let fill = |out| {
                let mut encoder = Encoder::new(out, header)?;
                encoder.page(1, &[7; 512])?;
                encoder.finish()
            };
            folder.write(0, &header, fill).unwrap()
        };
        let files = [(1, 1), (2, 2), (3, 3), (1, 3), (4, 4), (5, 5), (6, 6)].map(write);
        assert_eq!(FolderCheck::new(&folder).unwrap().step().unwrap(), Some(7 * 512));
        let mut bytes = fs::read(&files[index]).unwrap();
        bytes[120] ^= 1;
        fs::write(&files[index], bytes).unwrap();
        let Err(Error::BadChange { path, .. }) = FolderCheck::new(&folder).unwrap().step() else {
            panic!("the damage was not found");
        };
        fs::remove_file(&path).unwrap();
        assert_eq!(folder.has_gap_after(4).unwrap(), index == 5);
        fs::write(&path, "damaged").unwrap();
        folder.discard(&[path]).unwrap();
        assert!(FolderCheck::new(&folder).unwrap().step().is_ok());
        folder.states().unwrap().into_iter().map(|(number, _)| number).collect()
    }

    #[test]
    fn damage_leaves_states_without_a_gap() {
        assert_eq!(states_after_damage(1), [3, 4, 5, 6]);
        assert_eq!(states_after_damage(3), [1, 2, 3, 4, 5, 6]);
        assert_eq!(states_after_damage(5), [1, 2, 3, 4]);
    }
}
