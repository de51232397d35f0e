//! The checksums of an extracted artifact, with which the scrubber finds damage in its files.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_core::apps::program::artifact::{is_disposable, is_placeholder};
use quorate_database::{evict_part, is_unreadable};

/// The size of every piece but a file's last, and the bytes after which a step ends.
const PIECE_BYTES: u64 = 1 << 20;
/// Maximum number of pieces in a step.
const STEP_PIECES: usize = 64;
/// Maximum size and number of pieces of an artifact that is read before each start.
const START_BYTES: u64 = 64 << 20;
const START_PIECES: usize = 2_000;

#[derive(Debug)]
struct Piece {
    /// Relative to the artifact.
    path: PathBuf,
    modified: SystemTime,
    offset: u64,
    length: u64,
    hash: blake3::Hash,
}

/// The pieces of all files. The artifact's own limits bound their number.
#[derive(Debug, Default)]
pub struct Checksums(Vec<Piece>);

/// The result of one bounded part of a pass.
#[derive(Debug, Default)]
pub struct Step {
    pub bytes: u64,
    pub next: Option<u64>,
    pub damaged: Option<PathBuf>,
}

impl Checksums {
    /// Reads the artifact that has just been extracted into `root`.
    pub fn of(root: &Path) -> io::Result<Checksums> {
        let mut pieces = Vec::new();
        let mut left = vec![PathBuf::new()];
        while let Some(directory) = left.pop() {
            for entry in fs::read_dir(root.join(&directory))? {
                let entry = entry?;
                let file = entry.metadata()?;
                let path = directory.join(entry.file_name());
                if !file.is_file() {
                    left.extend(file.is_dir().then_some(path));
                    continue;
                }
                let modified = file.modified()?;
                for offset in (0..file.len()).step_by(PIECE_BYTES as usize) {
                    let length = PIECE_BYTES.min(file.len() - offset);
                    let hash = hash(&entry.path(), offset, length)?;
                    pieces.push(Piece { path: path.clone(), modified, offset, length, hash });
                }
            }
        }
        Ok(Checksums(pieces))
    }

    /// Returns whether the artifact is damaged, if it is small enough to be read without delaying a start.
    pub fn is_evidently_damaged(&self, root: &Path) -> bool {
        self.0.len() <= START_PIECES
            && self.0.iter().map(|it| it.length).sum::<u64>() <= START_BYTES
            && self.0.iter().any(|piece| piece.differs(&root.join(&piece.path), false))
    }

    /// Verifies some pieces, from the one with the number `index` on. Damage ends the pass.
    ///
    /// `repaired` is the file for whose loss the artifact was last extracted again. If that is gone once
    /// more, the program deletes files of its own, and a restart would not help.
    pub fn verify(&self, root: &Path, index: u64, repaired: Option<&Path>) -> Step {
        let deletes = repaired.is_some_and(|it| it.starts_with(root) && is_gone(it));
        let mut step = Step::default();
        for (at, piece) in self.0.iter().enumerate().skip(index as usize).take(STEP_PIECES) {
            let path = root.join(&piece.path);
            if piece.differs(&path, true) || !deletes && piece.is_needed() && is_gone(&path) {
                return Step { next: None, damaged: Some(path), ..step };
            }
            step.bytes += piece.length;
            step.next = Some(at as u64 + 1);
            if step.bytes >= PIECE_BYTES {
                break;
            }
        }
        step
    }
}

impl Piece {
    fn is_needed(&self) -> bool {
        let mut names = self.path.iter().map(|it| it.to_string_lossy());
        !names.any(|name| is_disposable(&name) || is_placeholder(&name))
    }

    /// A file with a new time is reported as the program's own write instead.
    fn differs(&self, path: &Path, skips_cache: bool) -> bool {
        let is_unwritten = || {
            let file = path.symlink_metadata();
            file.is_ok_and(|it| it.is_file() && it.modified().ok() == Some(self.modified))
        };
        if !is_unwritten() {
            return false;
        }
        if skips_cache {
            evict_part(path, self.offset);
        }
        let differs = match hash(path, self.offset, self.length) {
            Ok(hash) => hash != self.hash,
            Err(error) => error.kind() == io::ErrorKind::UnexpectedEof || is_unreadable(&error),
        };
        differs && is_unwritten()
    }
}

/// Returns whether a file was deleted or emptied.
pub fn is_gone(path: &Path) -> bool {
    match path.symlink_metadata() {
        Ok(file) => file.len() == 0,
        Err(error) => error.kind() == io::ErrorKind::NotFound || is_unreadable(&error),
    }
}

fn hash(path: &Path, offset: u64, length: u64) -> io::Result<blake3::Hash> {
    let mut data = vec![0; length as usize];
    quorate_platform::fs::open(path)?.read_exact_at(&mut data, offset)?;
    Ok(blake3::hash(&data))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_file_is_damage_unless_it_is_lost_again_after_its_repair() {
        let home = tempfile::tempdir().unwrap();
        let page = home.path().join("page");
        fs::write(&page, "text").unwrap();
        let checksums = Checksums::of(home.path()).unwrap();
        let damaged = |repaired| checksums.verify(home.path(), 0, repaired).damaged;
        assert_eq!(damaged(None), None);
        fs::write(&page, "").unwrap();
        assert_eq!(damaged(None).as_ref(), Some(&page));
        fs::remove_file(&page).unwrap();
        assert_eq!(damaged(None).as_ref(), Some(&page));
        assert_eq!(damaged(Some(&page)), None);
    }
}
