//! The checksums of an extracted artifact, with which the scrubber finds damage in its files.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_database::{evict_part, is_unreadable};

/// The size of every piece but a file's last, and the bytes after which a step ends.
const PIECE_BYTES: u64 = 1 << 20;
/// Maximum number of pieces in a step.
const STEP_PIECES: usize = 64;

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
pub(crate) struct Checksums(Vec<Piece>);

/// The result of one bounded part of a pass.
#[derive(Debug, Default)]
pub(crate) struct Step {
    pub(crate) bytes: u64,
    pub(crate) next: Option<u64>,
    pub(crate) damaged: Option<PathBuf>,
}

impl Checksums {
    /// Reads the artifact that has just been extracted into `root`.
    pub(crate) fn of(root: &Path) -> io::Result<Checksums> {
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

    /// Verifies some pieces, from the one with the number `index` on. Damage ends the pass.
    pub(crate) fn verify(&self, root: &Path, index: u64) -> Step {
        let mut step = Step::default();
        for (at, piece) in self.0.iter().enumerate().skip(index as usize).take(STEP_PIECES) {
            let path = root.join(&piece.path);
            if piece.is_damaged(&path) {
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
    /// A file that is gone or has a new time may be the program's own work, and is left to the census.
    fn is_damaged(&self, path: &Path) -> bool {
        let is_unwritten = || {
            let file = path.symlink_metadata();
            file.is_ok_and(|it| it.is_file() && it.modified().ok() == Some(self.modified))
        };
        if !is_unwritten() {
            return false;
        }
        evict_part(path, self.offset);
        let differs = match hash(path, self.offset, self.length) {
            Ok(hash) => hash != self.hash,
            Err(error) => error.kind() == io::ErrorKind::UnexpectedEof || is_unreadable(&error),
        };
        differs && is_unwritten()
    }
}

fn hash(path: &Path, offset: u64, length: u64) -> io::Result<blake3::Hash> {
    let mut data = vec![0; length as usize];
    quorate_platform::fs::open(path)?.read_exact_at(&mut data, offset)?;
    Ok(blake3::hash(&data))
}
