//! Tracks whether a node's journal is up to date, and handles one that cannot be read.
//!
//! A corrupt or missing journal is equivalent to a rolled-back one: the node has lost its votes and
//! acknowledged entries. The stores do not depend on the journal. It is therefore quarantined and
//! replaced by an empty one, and the node stops participating in its cluster, as
//! [`data_dir`](super) describes, while everything else keeps running.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use tracing::warn;

use super::{DataDirError, JOURNAL_DIR, OLD_JOURNAL_FILE, exists, io_at, replace};
use crate::disk::files;
use crate::disk::journal::Journal;
use crate::disk::storage::{Storage, StorageError};

/// Metadata value in the record log once a journal exists.
const BEGUN: &[u8] = b"begun";
/// Marker file that exists from the journal's first record until the next startup records `BEGUN`.
/// The thread that writes the journal has no access to the record log.
const STARTED_FILE: &str = "journal.started";
/// Metadata value in the record log after the journal was lost, until a new one is started.
const LOST: &[u8] = b"lost";

/// Contents of the marker file for a journal that may be a copy. `LOST_NOTE` is for a lost journal.
const COPY_NOTE: &[u8] = b"the journal may be an old copy; see quorate doctor\n";
const LOST_NOTE: &[u8] = b"the journal was damaged, or gone; see quorate doctor\n";

/// Why the journal is not trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DistrustReason {
    /// The whole directory, including the journal, may be an old copy.
    Copy,
    /// The journal was unreadable or missing. This implies nothing about the rest of the directory.
    Lost,
}

/// Whether the journal may be missing votes or entries that the node acknowledged. The flag is
/// stored in a marker file, so it survives restarts. The node also sets it if it detects a rollback
/// while running, and clears it when it is added to a cluster again.
#[derive(Clone, Debug, Default)]
pub struct OldJournal {
    /// Path of the marker file, or `None` for a node without persistent state.
    file: Option<PathBuf>,
    note: Option<DistrustReason>,
}

impl OldJournal {
    pub(crate) fn of(path: &Path) -> Result<OldJournal, DataDirError> {
        let file = path.join(OLD_JOURNAL_FILE);
        let note = match fs::read(&file) {
            Ok(contents) if contents == LOST_NOTE => Some(DistrustReason::Lost),
            Ok(_) => Some(DistrustReason::Copy),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(io_at(&file, error)),
        };
        Ok(OldJournal { file: Some(file), note })
    }

    /// Returns the journal's directory, or `None` for a node without persistent state.
    pub(crate) fn journal_dir(&self) -> Option<PathBuf> {
        self.file.as_ref().map(|file| file.with_file_name(JOURNAL_DIR))
    }

    /// Returns whether the journal may be out of date.
    #[must_use]
    pub fn is_noted(&self) -> bool {
        self.note.is_some()
    }

    /// Returns whether the journal is untrusted because the whole directory may be an old copy.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        self.note == Some(DistrustReason::Copy)
    }

    /// Records that the journal may be an old copy.
    pub(crate) fn note(&mut self) -> Result<(), DataDirError> {
        self.note_as(DistrustReason::Copy)
    }

    fn note_as(&mut self, note: DistrustReason) -> Result<(), DataDirError> {
        if self.is_copy() || self.note == Some(note) {
            return Ok(());
        }
        let contents = if note == DistrustReason::Copy { COPY_NOTE } else { LOST_NOTE };
        self.file.as_ref().map_or(Ok(()), |file| replace(file, contents))?;
        self.note = Some(note);
        Ok(())
    }

    /// Marks the journal as up to date again.
    pub(crate) fn clear(&mut self) -> Result<(), DataDirError> {
        self.note = None;
        let Some(file) = &self.file else { return Ok(()) };
        files::remove(file)
            .and_then(|()| files::sync_parent_dir(file))
            .map_err(|error| io_at(file, error))
    }

    /// Opens the journal of the directory at `path`. The record log notes that a journal exists, so
    /// that a missing one is detected.
    pub(crate) fn open(&mut self, path: &Path, log: &Storage) -> Result<Journal, DataDirError> {
        let dir = path.join(JOURNAL_DIR);
        let marker = path.join(STARTED_FILE);
        let mut journal = match Journal::open(&dir) {
            Err(StorageError::Journal { file, offset, position }) => {
                // Record the loss first: whatever happens next, this node has lost its consensus
                // state.
                self.note_as(DistrustReason::Lost)?;
                let quarantine_path = quarantine(&dir).map_err(|error| io_at(&dir, error))?;
                warn!(
                    file, offset, position, aside = %quarantine_path.display(),
                    "the journal is corrupt and was quarantined: this node has lost its consensus state"
                );
                log.set_meta(JOURNAL_DIR, LOST)?;
                Journal::open(&dir)?
            }
            journal => journal?,
        };
        let is_noted = log.meta(JOURNAL_DIR)?.is_some_and(|value| value == BEGUN);
        let is_marked = exists(&marker)?;
        match journal.segments() > 0 {
            false if is_noted || is_marked => {
                self.note_as(DistrustReason::Lost)?;
                warn!(
                    journal = %dir.display(),
                    "the journal is missing: this node has lost its consensus state"
                );
                log.set_meta(JOURNAL_DIR, LOST)?;
            }
            true if !is_noted => log.set_meta(JOURNAL_DIR, BEGUN)?,
            _ => {}
        }
        if is_marked {
            files::remove(&marker)
                .and_then(|()| files::sync_parent_dir(&marker))
                .map_err(|error| io_at(&marker, error))?;
        }
        if journal.segments() == 0 {
            journal.mark_next_append(marker);
        }
        Ok(journal)
    }
}

/// Quarantines the journal in `dir` by renaming it, and returns the new path. Picks an unused name,
/// so that earlier ones remain available for inspection.
fn quarantine(dir: &Path) -> io::Result<PathBuf> {
    let names = (1_u32..).map(|n| dir.with_extension(format!("damaged-{n}")));
    for quarantine_path in names {
        if !quarantine_path.try_exists()? {
            fs::rename(dir, &quarantine_path)?;
            files::sync_parent_dir(dir)?;
            return Ok(quarantine_path);
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

#[cfg(test)]
mod tests {
    use super::super::{DataDir, trust_journal};
    use super::*;

    /// Opens a directory. Also returns whether its journal is untrusted, whether it is a copy, and
    /// its number of segments.
    fn opened(path: &Path) -> (DataDir, (bool, bool, usize)) {
        let opened = DataDir::open(path, true).unwrap();
        let old = &opened.old_journal;
        let state = (old.is_noted(), old.is_copy(), opened.journal.segments());
        (opened, state)
    }

    fn vote(path: &Path) {
        let (mut data, _) = opened(path);
        for n in 0..3 {
            let next = data.journal.next_position();
            data.journal.append(&[(next, format!("vote {n}").into())]).unwrap();
        }
    }

    fn damage(path: &Path) {
        let file = fs::read_dir(path.join(JOURNAL_DIR)).unwrap().next().unwrap().unwrap().path();
        let mut bytes = fs::read(&file).unwrap();
        let at = bytes.windows(6).position(|six| six == b"vote 1").unwrap();
        bytes[at] ^= 1;
        fs::write(&file, bytes).unwrap();
    }

    #[test]
    fn a_corrupt_or_missing_journal_does_not_affect_the_store() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("node");
        let (data, state) = opened(&path);
        assert_eq!(state, (false, false, 0));
        data.storage.append(&[(0, "a record".into())]).unwrap();
        drop(data);
        let lose: [fn(&Path); 3] =
            [damage, damage, |path| fs::remove_dir_all(path.join(JOURNAL_DIR)).unwrap()];
        for lose in lose {
            vote(&path);
            assert_eq!(opened(&path).1, (false, false, 1));
            lose(&path);
            for _ in 0..2 {
                let (data, state) = opened(&path);
                assert_eq!(state, (true, false, 0), "the marker should survive restarts");
                assert_eq!((data.suspect, data.storage.next_position()), (false, 1));
            }
            trust_journal(&path).unwrap();
            assert_eq!(opened(&path).1, (false, false, 0));
        }
        for n in [1, 2] {
            let quarantine_path = temp.path().join(format!("node/journal.damaged-{n}"));
            assert!(
                quarantine_path.exists(),
                "the corrupt journal should be retained for inspection"
            );
        }
    }

    #[test]
    fn a_journal_that_is_lost_before_the_first_restart_is_missed() {
        let temp = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            vote(temp.path());
            fs::remove_dir_all(temp.path().join(JOURNAL_DIR)).unwrap();
            assert_eq!(opened(temp.path()).1, (true, false, 0));
            trust_journal(temp.path()).unwrap();
            assert_eq!(opened(temp.path()).1, (false, false, 0));
        }
    }

    #[test]
    fn a_copy_of_a_directory_without_a_journal_is_a_copy() {
        let temp = tempfile::tempdir().unwrap();
        vote(temp.path());
        damage(temp.path());
        let (mut data, _) = opened(temp.path());
        data.old_journal.note().unwrap();
        drop(data);
        assert_eq!(opened(temp.path()).1, (true, true, 0));
    }
}
