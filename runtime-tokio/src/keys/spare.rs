//! The spare copy of the key file, `spare/identity`.
//!
//! No peer has a node's key, and version 1 of the key file has no checksum: one flipped bit makes it
//! the key of another node. The spare is always of version 2, and is protected like the key file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use zeroize::Zeroizing;

use super::file::{KeyFile, KeyFileError, NAME, SPARE};
use crate::disk::damage::{self, Finding, Repair};
use crate::disk::files;
use crate::disk::storage::FILE_NAME;

/// Two seeds that differ in fewer bytes than this are not independent.
const UNRELATED_BYTES: usize = 24;

/// Restores the key file in `dir` from its spare if it is damaged, and otherwise updates the spare.
/// `is_bound` says that the directory can belong to no other node, so that even a valid key of
/// another one is damage. Only with `may_create` does a directory get its first spare.
pub(crate) fn reconcile(dir: &Path, is_bound: bool, may_create: bool) -> io::Result<()> {
    let (path, spare_path) = (dir.join(NAME), dir.join(SPARE));
    let has_spare = spare_path.symlink_metadata().is_ok();
    if !has_spare && !may_create {
        return Ok(());
    }
    let lock = File::open(dir)?;
    lock.lock()?;
    let device = lock.metadata()?.dev();
    let is_elsewhere = |key: fs::Metadata| {
        (key.is_symlink() && path.is_file()) || (key.is_file() && key.dev() != device)
    };
    // A key that is linked or mounted here is meant to stay off this disk.
    if path.symlink_metadata().is_ok_and(is_elsewhere) {
        return files::remove(&spare_path);
    }
    let bytes = Zeroizing::new(fs::read(&spare_path).unwrap_or_default());
    let spare = KeyFile::decode(&bytes).filter(|spare| spare.encode() == *bytes);
    let (problem, spare) = match (KeyFile::read(&path), spare) {
        (Ok(key), None) => {
            damage::clear_obstacle(&spare_path)?;
            key.write_spare(dir)?;
            if has_spare {
                let problem = "it does not match its checksum";
                Finding::new(&spare_path, problem, Repair::Done, "copied again").report();
            }
            return Ok(());
        }
        (Ok(key), Some(spare)) if key.node() == spare.node() => match key.is_older_than(&spare) {
            true => ("it lacks the newest key", spare),
            false if key.encode() == *bytes => return Ok(()),
            false => return key.write_spare(dir),
        },
        (Ok(key), Some(spare)) if is_corruption_of(&key, &spare) => {
            ("its bits have changed", spare)
        }
        (Ok(_), Some(spare)) if is_bound => {
            damage::preserve(&path)?;
            ("it was replaced by the key of another node", spare)
        }
        // The operator has put a saved key into the directory of a node that was never used.
        (Ok(key), Some(_)) => {
            return damage::preserve(&spare_path).and_then(|()| key.write_spare(dir));
        }
        (Err(KeyFileError::Exposed(_)), _) if path.is_file() => return Ok(()),
        (Err(_), None) => return Ok(()),
        (Err(KeyFileError::Io(error)), Some(spare)) if error.kind() == io::ErrorKind::NotFound => {
            if !dir.join(FILE_NAME).try_exists()? {
                // The directory was emptied for a new node.
                return damage::set_aside(&spare_path);
            }
            ("it was deleted", spare)
        }
        (Err(KeyFileError::Io(error)), _) if !damage::is_unreadable(&error) => return Err(error),
        (Err(_), Some(spare)) => ("it is unreadable, or is not a key file", spare),
    };
    // What is left of the key is not kept: it would outlast a later `key protect`.
    damage::clear_obstacle(&path)?;
    spare.write(&path)?;
    Finding::new(&path, problem, Repair::Done, "restored from its spare copy").report();
    Ok(())
}

/// Returns whether `key` is what a disk has made of the key in `spare`.
fn is_corruption_of(key: &KeyFile, spare: &KeyFile) -> bool {
    let Some((seed, original)) = key.first_seed().zip(spare.first_seed()) else { return false };
    let differing = seed.iter().zip(original.iter()).filter(|(one, other)| one != other).count();
    differing < UNRELATED_BYTES || seed.iter().all(|byte| *byte == seed[0])
}

#[cfg(test)]
mod tests {
    use quorate_machine::WallTime;

    use super::super::file::rotate;
    use super::*;

    fn seed(salt: u8) -> Vec<u8> {
        (0..32).map(|at| at * 3 + salt).collect()
    }

    fn directory() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        files::replace(&dir.path().join(NAME), |_| Ok(seed(1))).unwrap();
        fs::write(dir.path().join(FILE_NAME), "").unwrap();
        reconcile(dir.path(), false, true).unwrap();
        dir
    }

    #[test]
    fn a_damaged_key_is_restored() {
        let dir = directory();
        let (path, mut flipped) = (dir.path().join(NAME), seed(1));
        flipped[5] ^= 1;
        for damaged in [Some(flipped), Some(vec![0; 32]), Some(vec![1; 16]), None] {
            damaged.map_or_else(|| fs::remove_file(&path), |it| fs::write(&path, it)).unwrap();
            reconcile(dir.path(), false, false).unwrap();
            assert_eq!(fs::read(&path).unwrap(), seed(1));
        }
        rotate(dir.path(), WallTime(5)).unwrap();
        let rotated = fs::read(&path).unwrap();
        fs::write(&path, seed(1)).unwrap();
        reconcile(dir.path(), false, false).unwrap();
        assert_eq!(fs::read(&path).unwrap(), rotated);
    }

    #[test]
    fn another_key_is_accepted_only_by_a_node_without_peers() {
        for (is_bound, expected) in [(false, 2), (true, 1)] {
            let dir = directory();
            fs::write(dir.path().join(NAME), seed(2)).unwrap();
            for is_bound in [is_bound, true] {
                reconcile(dir.path(), is_bound, false).unwrap();
                assert_eq!(fs::read(dir.path().join(NAME)).unwrap(), seed(expected));
            }
        }
    }
}
