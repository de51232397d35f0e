//! Tracks whether a node's journal is up to date, and handles one that cannot be read.
//!
//! A member's seal shows whether its journal has lost records. A journal that cannot be opened is
//! quarantined, and replaced by its usable records. The state machine then repairs it from its peers.
//!
//! Without a seal, a corrupt or missing journal is equivalent to a rolled-back one: the node does
//! not know what it has promised. It starts with an empty journal and is suspended, as
//! [`data_dir`](super) describes. The stores do not depend on the journal, and keep running.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_cluster::cluster::{Record, Seal};
use tracing::warn;

use super::{DataDirError, JOURNAL_DIR, OLD_JOURNAL_FILE, exists, io_at, remove_durably, replace};
use crate::disk::files;
use crate::disk::journal::{Directory, Found, Journal, Monitor, SealFile, salvage};
use crate::disk::snapshot_files::SnapshotFiles;
use crate::disk::storage::{Storage, StorageError};

/// Metadata value in the record log once a journal exists.
const BEGUN: &[u8] = b"begun";
/// Marker file that exists from the journal's first record until the next startup records `BEGUN`.
/// The thread that writes the journal has no access to the record log.
const STARTED_FILE: &str = "journal.started";
const SEAL_FILE: &str = "journal.seal";
/// Metadata value in the record log after the journal was lost, until a new one is started.
const LOST: &[u8] = b"lost";

/// Contents of the marker file for each [`DistrustReason`].
const COPY_NOTE: &[u8] = b"the journal may be an old copy; see quorate doctor\n";
const ROLLBACK_NOTE: &[u8] = b"the disk may have been rolled back; see quorate doctor\n";
const LOST_NOTE: &[u8] = b"the journal was damaged, or gone; see quorate doctor\n";

/// Why the journal is not trusted, from the least to the most serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DistrustReason {
    /// The journal was unreadable or missing. This implies nothing about the rest of the directory.
    Lost,
    /// The whole directory may be old, but the seal is the original file.
    Rollback,
    /// The whole directory may be a copy of one that is still in use.
    Copy,
}

/// Whether the journal may be missing votes or entries that the node acknowledged. The flag is
/// stored in a marker file, so it survives restarts. The node also sets it if it detects a rollback
/// while running, and clears it when it is added to a cluster again.
#[derive(Clone, Debug, Default)]
pub struct OldJournal {
    /// Path of the marker file, or `None` for a node without persistent state.
    file: Option<PathBuf>,
    note: Option<DistrustReason>,
    /// Set once the journal is open.
    sealed: Option<(Found, Arc<Monitor>)>,
}

/// Accepts the journal's seal in the data directory at `path`, even if it is a copy.
pub(super) fn accept_seal(path: &Path) -> Result<(), DataDirError> {
    let seal = path.join(SEAL_FILE);
    SealFile::accept_copy(seal.clone()).map_err(|error| io_at(&seal, error))
}

impl OldJournal {
    pub(crate) fn of(path: &Path) -> Result<OldJournal, DataDirError> {
        let file = path.join(OLD_JOURNAL_FILE);
        let note = match fs::read(&file) {
            Ok(contents) if contents == LOST_NOTE => Some(DistrustReason::Lost),
            Ok(contents) if contents == ROLLBACK_NOTE => Some(DistrustReason::Rollback),
            Ok(_) => Some(DistrustReason::Copy),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(io_at(&file, error)),
        };
        Ok(OldJournal { file: Some(file), note, sealed: None })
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
        self.note >= Some(DistrustReason::Rollback)
    }

    /// Returns the journal's seal at startup, marked with any damage found in the journal.
    pub(crate) fn seal(&self) -> Option<Seal> {
        self.sealed.as_ref().map(|(found, _)| found.seal)
    }

    pub(crate) fn monitor(&self) -> Option<Arc<Monitor>> {
        self.sealed.as_ref().map(|(_, monitor)| Arc::clone(monitor))
    }

    /// Returns whether the directory is known not to be a copy of another.
    pub(crate) fn is_original(&self) -> bool {
        match self.note {
            Some(reason) => reason != DistrustReason::Copy,
            None => self.has_original_seal(),
        }
    }

    fn has_original_seal(&self) -> bool {
        self.sealed.as_ref().is_some_and(|(found, _)| found.is_original)
    }

    /// Records that the journal may be an old copy.
    pub(crate) fn note(&mut self) -> Result<(), DataDirError> {
        let is_original = self.has_original_seal();
        self.note_as(if is_original { DistrustReason::Rollback } else { DistrustReason::Copy })
    }

    fn note_as(&mut self, note: DistrustReason) -> Result<(), DataDirError> {
        if self.note >= Some(note) {
            return Ok(());
        }
        let contents = match note {
            DistrustReason::Lost => LOST_NOTE,
            DistrustReason::Rollback => ROLLBACK_NOTE,
            DistrustReason::Copy => COPY_NOTE,
        };
        self.file.as_ref().map_or(Ok(()), |file| replace(file, contents))?;
        self.note = Some(note);
        Ok(())
    }

    /// Marks the journal as up to date again.
    pub(crate) fn clear(&mut self) -> Result<(), DataDirError> {
        self.note = None;
        self.file.as_deref().map_or(Ok(()), remove_durably)
    }

    /// Opens the journal of the directory at `path`. The record log notes that a journal exists, so
    /// that a missing one is detected.
    pub(crate) fn open(&mut self, path: &Path, log: &Storage) -> Result<Journal, DataDirError> {
        let dir = path.join(JOURNAL_DIR);
        let marker = path.join(STARTED_FILE);
        let seal_path = path.join(SEAL_FILE);
        let (mut seal_file, mut found) = SealFile::open(seal_path.clone());
        // A copy of the seal agrees with a copy of the journal, however old both are.
        if !found.is_original && !found.is_accepted && found.seal.has_other_copies() {
            warn!(file = %seal_path.display(), "the journal's seal is a copy, so the journal may be old");
            self.note_as(DistrustReason::Lost)?;
        }
        let mut store =
            |next, seal| seal_file.write(next, seal).map_err(|error| io_at(&seal_path, error));
        let mut journal = match Journal::open(&dir) {
            Ok(journal) => check_end(journal, &mut found, &mut store)?,
            Err(error) if is_repairable(&error, &found.seal) => {
                warn!(journal = %dir.display(), cause = %cause(&error), "the journal is damaged");
                replace_damaged(&dir, &mut found, &mut store)?
            }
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
            Err(error) => return Err(error.into()),
        };
        let is_noted = log.meta(JOURNAL_DIR)?.is_some_and(|value| value == BEGUN);
        let is_marked = exists(&marker)?;
        match journal.segments() > 0 {
            false if (is_noted || is_marked) && !found.seal.is_member() => {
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
            remove_durably(&marker)?;
        }
        if journal.segments() == 0 {
            journal.mark_next_append(marker);
        }
        let monitor = Arc::new(Monitor::new(dir, seal_file));
        journal.set_monitor(Arc::clone(&monitor));
        self.sealed = Some((found, monitor));
        Ok(journal)
    }
}

/// Makes a seal durable, with the journal's length.
type StoreSeal<'a> = &'a mut dyn FnMut(u64, Seal) -> Result<(), DataDirError>;

/// Compares the end of a readable journal with its seal, and notes the result in the seal.
fn check_end(
    mut journal: Journal,
    found: &mut Found,
    store: StoreSeal<'_>,
) -> Result<Journal, DataDirError> {
    let before = found.seal;
    if before.is_member() && journal.next_position() < found.next {
        let (records, acknowledged) = (journal.next_position(), found.next);
        warn!(records, acknowledged, "the journal has lost its end");
        found.seal = before.after_damage();
    } else if journal.has_ragged_end() {
        found.seal = before.after_torn_tail();
    }
    if journal.segments() == 0 && before.is_member() {
        journal.begin_at(found.next.max(journal.next_position()));
    }
    if found.seal != before {
        store(journal.next_position(), found.seal)?;
    }
    Ok(journal)
}

/// Returns whether `error` means that the journal is damaged, and a replacement is better than none.
fn is_repairable(error: &StorageError, seal: &Seal) -> bool {
    use io::ErrorKind::{IsADirectory, NotADirectory, NotFound, PermissionDenied};
    use nix::errno::Errno;
    match error {
        StorageError::Journal { .. } => seal.is_member(),
        // The only copy stays where it is, in case it becomes readable again.
        StorageError::Io(error) if seal.has_other_copies() => {
            let errno = error.raw_os_error().map(Errno::from_raw);
            matches!(error.kind(), IsADirectory | NotADirectory | NotFound | PermissionDenied)
                || matches!(errno, Some(Errno::EIO | Errno::EBADMSG))
        }
        _ => false,
    }
}

/// Describes damage without the error's own advice, which is for a journal without a seal.
fn cause(error: &StorageError) -> String {
    match error {
        StorageError::Journal { file, offset, .. } => format!("{file} at offset {offset}"),
        other => other.to_string(),
    }
}

/// Quarantines the journal in `dir`, and starts a new one with its usable records.
fn replace_damaged(
    dir: &Path,
    found: &mut Found,
    store: StoreSeal<'_>,
) -> Result<Journal, DataDirError> {
    let begins = |record: &Bytes| postcard::from_bytes(record).is_ok_and(|it: Record| it.begins());
    let salvaged = salvage(&Directory::new(dir), found.next, begins);
    let seal = if salvaged.is_beyond_seal { found.seal.after_power_loss() } else { found.seal };
    found.seal = seal.after_damage();
    // Record the loss first, since the new journal does not show it.
    store(found.next, found.seal)?;
    let quarantine_path = quarantine(dir).map_err(|error| io_at(dir, error))?;
    let mut journal = Journal::open(dir)?;
    journal.begin_at(found.next);
    let records: Vec<(u64, Bytes)> = (found.next..).zip(salvaged.records).collect();
    journal.append(&records)?;
    if !records.is_empty() {
        SnapshotFiles::new(Some(dir.to_owned())).link_from(&quarantine_path);
    }
    warn!(aside = %quarantine_path.display(), usable_records = records.len(), "quarantined the damaged journal");
    Ok(journal)
}

/// Quarantines the journal in `dir` by renaming it, and returns the new path. Picks an unused name,
/// so that earlier ones remain available for inspection.
fn quarantine(dir: &Path) -> io::Result<PathBuf> {
    if has_own_disk(dir) {
        return quarantine_inside(dir);
    }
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

/// Returns whether `dir` is a mount point or a link to a directory, which must stay where it is.
fn has_own_disk(dir: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().filter(|it| it.is_dir()).map(|it| it.dev());
    device(dir).is_some() && (dir.is_symlink() || device(dir) != dir.parent().and_then(device))
}

/// Moves the files of `dir` into a new subdirectory. The loss is already recorded, so after a crash the
/// remaining files count as a damaged journal again.
fn quarantine_inside(dir: &Path) -> io::Result<PathBuf> {
    let mut names = (1_u32..).map(|n| dir.join(format!("damaged-{n}")));
    let aside = names.find(|it| !it.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
    let entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    fs::create_dir(&aside)?;
    for name in entries.iter().map(fs::DirEntry::file_name) {
        if name != "lost+found" && !name.as_encoded_bytes().starts_with(b"damaged-") {
            fs::rename(dir.join(&name), aside.join(&name))?;
        }
    }
    files::sync_parent_dir(&aside)?;
    Ok(aside)
}

/// Returns whether the node in the data directory `path` once had a journal, and has lost it.
#[doc(hidden)]
#[must_use]
pub fn has_lost_journal(path: &Path) -> bool {
    fs::read(path.join(OLD_JOURNAL_FILE)).is_ok_and(|note| note == LOST_NOTE)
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
    fn a_linked_journal_stays_on_its_disk_when_it_is_quarantined() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("node");
        let disk = temp.path().join("disk");
        vote(&path);
        fs::rename(path.join(JOURNAL_DIR), &disk).unwrap();
        std::os::unix::fs::symlink(&disk, path.join(JOURNAL_DIR)).unwrap();
        damage(&path);
        assert_eq!(opened(&path).1, (true, false, 0));
        assert_eq!(fs::read_dir(disk.join("damaged-1")).unwrap().count(), 1);
        trust_journal(&path).unwrap();
        vote(&path);
        assert_eq!(opened(&path).1, (false, false, 1));
        assert_eq!(fs::read_link(path.join(JOURNAL_DIR)).unwrap(), disk);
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
