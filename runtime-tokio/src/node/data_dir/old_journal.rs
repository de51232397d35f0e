//! The files with which [`quorate_cluster::journal`] tracks whether a node's journal is up to date.
//!
//! A node that cannot trust its journal is suspended, as [`data_dir`](super) describes. The stores do
//! not depend on the journal, and keep running.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_cluster::cluster::{Record, Seal};
use quorate_cluster::journal::{self, DistrustReason, End, Fault, Files, Finding, Found, Salvage};
use tracing::warn;

use super::{DataDirError, JOURNAL_DIR, OLD_JOURNAL_FILE, exists, io_at, remove_durably, replace};
use crate::disk::files;
use crate::disk::journal::{Directory, Journal, Monitor, SealFile, salvage};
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
        DistrustReason::is_original(self.note, self.has_original_seal())
    }

    fn has_original_seal(&self) -> bool {
        self.sealed.as_ref().is_some_and(|(found, _)| found.is_original)
    }

    /// Records that the journal may be an old copy.
    pub(crate) fn note(&mut self) -> Result<(), DataDirError> {
        self.note_as(DistrustReason::of_old_directory(self.has_original_seal()))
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
        let (seal_file, mut found) = SealFile::open(path.join(SEAL_FILE));
        let dir = path.join(JOURNAL_DIR);
        let mut files = JournalFiles { old: self, log, dir, seal_file, aside: PathBuf::new() };
        let mut journal = journal::open(&mut files, &mut found)?;
        let marker = path.join(STARTED_FILE);
        if exists(&marker)? {
            remove_durably(&marker)?;
        }
        if journal.segments() == 0 {
            journal.mark_next_append(marker);
        }
        let monitor = Arc::new(Monitor::new(files.dir, files.seal_file));
        journal.set_monitor(Arc::clone(&monitor));
        self.sealed = Some((found, monitor));
        Ok(journal)
    }
}

struct JournalFiles<'a> {
    old: &'a mut OldJournal,
    log: &'a Storage,
    dir: PathBuf,
    seal_file: SealFile,
    /// Where the journal was quarantined, if it was.
    aside: PathBuf,
}

impl JournalFiles<'_> {
    fn is_begun(&self) -> Result<bool, DataDirError> {
        Ok(self.log.meta(JOURNAL_DIR)?.is_some_and(|value| value == BEGUN))
    }
}

impl Files for JournalFiles<'_> {
    type Journal = Journal;
    type Error = DataDirError;

    fn open(&mut self, if_torn: Option<(u64, Seal)>) -> Result<Journal, DataDirError> {
        let store = &mut || if_torn.map_or(Ok(()), |(next, seal)| self.seal_file.write(next, seal));
        Ok(Journal::open_noting(&self.dir, store)?)
    }

    fn fault(error: &DataDirError) -> Option<Fault> {
        use io::ErrorKind::{IsADirectory, NotADirectory, NotFound, PermissionDenied};
        use nix::errno::Errno;
        match error {
            DataDirError::Storage(StorageError::Journal { .. }) => Some(Fault::Corrupt),
            DataDirError::Storage(StorageError::Io(error)) => {
                let errno = error.raw_os_error().map(Errno::from_raw);
                let is_damage = matches!(
                    error.kind(),
                    IsADirectory | NotADirectory | NotFound | PermissionDenied
                ) || matches!(errno, Some(Errno::EIO | Errno::EBADMSG));
                is_damage.then_some(Fault::Inaccessible)
            }
            _ => None,
        }
    }

    fn end(journal: &Journal) -> End {
        End {
            next: journal.next_position(),
            is_ragged: journal.has_ragged_end(),
            has_segments: journal.segments() > 0,
        }
    }

    fn salvage(&mut self, sealed: u64) -> Salvage {
        let begins =
            |record: &Bytes| postcard::from_bytes(record).is_ok_and(|it: Record| it.begins());
        Salvage::of(salvage(&Directory::new(&self.dir), sealed), begins)
    }

    fn quarantine(&mut self) -> Result<(), DataDirError> {
        self.aside = quarantine(&self.dir).map_err(|error| io_at(&self.dir, error))?;
        Ok(())
    }

    fn begin(
        &mut self,
        journal: &mut Journal,
        first: u64,
        records: Vec<Bytes>,
    ) -> Result<(), DataDirError> {
        journal.begin_at(first);
        if !records.is_empty() {
            journal.append(&(first..).zip(records).collect::<Vec<_>>())?;
            SnapshotFiles::new(Some(self.dir.clone())).link_from(&self.aside);
        }
        Ok(())
    }

    fn store_seal(&mut self, next: u64, seal: Seal) -> Result<(), DataDirError> {
        let written = self.seal_file.write(next, seal);
        written.map_err(|error| io_at(&self.dir.with_file_name(SEAL_FILE), error))
    }

    fn distrust(&mut self) -> Result<(), DataDirError> {
        self.old.note_as(DistrustReason::Lost)
    }

    fn is_expected(&mut self) -> Result<bool, DataDirError> {
        Ok(self.is_begun()? || exists(&self.dir.with_file_name(STARTED_FILE))?)
    }

    fn set_expected(&mut self, is_expected: bool) -> Result<(), DataDirError> {
        if is_expected && self.is_begun()? {
            return Ok(());
        }
        Ok(self.log.set_meta(JOURNAL_DIR, if is_expected { BEGUN } else { LOST })?)
    }

    fn report(&mut self, finding: Finding<'_, DataDirError>) {
        let journal = self.dir.display();
        let aside = self.aside.display();
        match finding {
            Finding::CopiedSeal => {
                let file = self.dir.with_file_name(SEAL_FILE);
                warn!(file = %file.display(), "the journal's seal is a copy, so the journal may be old");
            }
            Finding::LostEnd { records, acknowledged } => {
                warn!(records, acknowledged, "the journal has lost its end");
            }
            Finding::Damaged(error) => {
                warn!(%journal, cause = %cause(error), "the journal is damaged");
            }
            Finding::Salvaged(usable_records) => {
                warn!(%aside, usable_records, "quarantined the damaged journal");
            }
            Finding::Discarded(error) => warn!(
                cause = %cause(error), %aside,
                "the journal is corrupt and was quarantined: this node has lost its consensus state"
            ),
            Finding::Missing => {
                warn!(%journal, "the journal is missing: this node has lost its consensus state");
            }
        }
    }
}

/// Describes damage without the error's own advice, which is for a journal without a seal.
fn cause(error: &DataDirError) -> String {
    match error {
        DataDirError::Storage(StorageError::Journal { file, offset, .. }) => {
            format!("{file} at offset {offset}")
        }
        other => other.to_string(),
    }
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
        damage_record(path, b"vote 1");
    }

    fn damage_record(path: &Path, record: &[u8]) {
        let file = fs::read_dir(path.join(JOURNAL_DIR)).unwrap().next().unwrap().unwrap().path();
        let mut bytes = fs::read(&file).unwrap();
        let at = bytes.windows(6).position(|six| six == record).unwrap();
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
    fn a_torn_tail_is_not_erased_before_the_seal_records_it() {
        let temp = tempfile::tempdir().unwrap();
        vote(temp.path());
        damage_record(temp.path(), b"vote 2");
        let seal = temp.path().join(SEAL_FILE);
        fs::create_dir_all(seal.join("obstacle")).unwrap();
        assert!(DataDir::open(temp.path(), false).is_err());
        fs::remove_dir_all(seal).unwrap();
        assert_eq!(opened(temp.path()).0.old_journal.seal(), Some(Seal::EMPTY.after_torn_tail()));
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
