//! The primitive operations that the production file logic uses.

use bytes::Bytes;
use quorate_core::replication::Position;
use quorate_core::replication::local::{
    Disk, FileError, FileErrorKind, Fingerprint, MAX_BLOCKING_VERIFY_BYTES, Probe, Reach,
    ReplicaRecord, StandbyDisk, Stored, replay_log,
};
use quorate_core::replication::quarantine::{Added, MAX_DATABASES, select_pruned};

use super::pages::{PAGES, Pages, decode, encode, page_sum, total};
use super::storage::{DiskRecord, File, Owner};
use super::{Handle, LAST_PART, PATH, RECORD_PROBE, SimulatedDisk, error};
/// One change in this many is too large for a message.
const LARGE_EVERY: u64 = 40;

impl SimulatedDisk {
    pub(crate) fn has_log(&self) -> bool {
        self.directory().log.is_some()
    }

    pub(crate) fn has_wal(&self) -> bool {
        self.file().is_ok_and(|file| !file.wal.is_empty())
    }

    pub(crate) fn has_sentinel(&self) -> bool {
        self.file().is_ok_and(|file| file.has_sentinel)
    }

    pub(crate) fn is_standby(&self) -> bool {
        self.storage.is_standby
    }

    fn file(&self) -> Result<&File, FileError> {
        self.storage.file.as_ref().ok_or_else(|| error(FileErrorKind::Missing, "does not exist"))
    }

    fn check_unlocked(&self) -> Result<(), FileError> {
        assert!(self.handle.is_none(), "the file is already open");
        match self.file().is_ok_and(|file| self.program == Some(file.inode)) {
            true => Err(error(FileErrorKind::Locked, "is locked: a program has it open")),
            false => Ok(()),
        }
    }

    fn unlocked_database(&self) -> Result<&File, FileError> {
        self.check_unlocked()?;
        let file = Some(self.file()?).filter(|file| file.pages.has_header());
        file.ok_or_else(|| error(FileErrorKind::NotADatabase, "is not a database"))
    }

    fn nonempty_contents(&self) -> Option<Pages> {
        self.contents().filter(|pages| !pages.is_empty())
    }

    fn read_file(&mut self) -> Result<(), FileError> {
        let file = self.file()?;
        if self.medium.has_bad_sectors && file.pages.is_corrupt() {
            return Err(error(FileErrorKind::Damaged, "has an unreadable page"));
        }
        let (sums, stamp) = (file.pages.sums(), Some(file.stamp()));
        self.handle = Some(Handle { sums, has_pages: true, stamp, ..Handle::default() });
        Ok(())
    }

    /// Durably modifies the file at the path, if there is one.
    fn modify(&mut self, change: impl FnOnce(&mut File)) {
        if let Some(file) = &mut self.storage.file {
            change(file);
            self.sync_file();
        }
    }
}

impl Disk for SimulatedDisk {
    /// Other files never change, so their contents can stand for them.
    type Name = Pages;

    fn probe(&self, probe: Probe) -> Result<bool, FileError> {
        self.check_probe(Some(probe))?;
        Ok(match probe {
            Probe::Log => self.has_log(),
            Probe::Database => self.storage.file.is_some(),
            Probe::Wal => self.has_wal(),
            Probe::Sentinel => self.has_sentinel(),
            Probe::WriteAfterClose => {
                self.file().is_ok_and(|file| file.is_overwritten && file.wal.is_empty())
            }
        })
    }

    fn read_record(&self) -> Result<Stored<ReplicaRecord>, String> {
        self.check_lookup(|index| index == RECORD_PROBE)?;
        Ok(self.directory().record.clone().unwrap_or(Stored::Missing))
    }

    fn write_record(&mut self, record: &ReplicaRecord) -> Result<(), String> {
        self.io()?;
        self.sync(DiskRecord::Record(self.owner, Box::new(Some(Stored::Intact(record.clone())))));
        // The fsync of the directory can fail after the rename.
        Ok(self.io()?)
    }

    fn discard_log(&mut self) -> Result<(), String> {
        self.io()?;
        // The listing of the directory can fail too.
        self.check_working()?;
        let (directory, owner) = (self.directory(), self.owner);
        let fetched = directory.fetched.keys().map(|sum| DiskRecord::Fetched(owner, *sum, None));
        let removals: Vec<_> = fetched.chain([DiskRecord::RemoveLog]).collect();
        removals.into_iter().for_each(|removal| self.remove_lazily(removal));
        self.sync(DiskRecord::CreateLog);
        Ok(())
    }

    fn path(&self) -> String {
        PATH.to_owned()
    }

    fn location(&self) -> Option<String> {
        self.setting.location.map(str::to_owned)
    }

    fn fingerprint(&self) -> Result<Fingerprint, FileError> {
        self.check_probe(Some(Probe::Database))?;
        let file = self.file()?;
        let (length, schema) = if self.medium.has_metadata { file.metadata() } else { (0, 0) };
        let version = (length, file.modified);
        Ok(Fingerprint { identity: (file.inode, 0), version, counters: [0, schema] })
    }

    fn goes_on_from(&self, checksums: &[u64]) -> Result<Option<u64>, FileError> {
        self.check_working()?;
        let file = self.unlocked_database()?;
        let (first, last) = (file.pages.checksum(), file.contents().checksum());
        Ok((checksums.contains(&first) || checksums.contains(&last)).then_some(last))
    }

    fn checksum_at_rest(&self) -> Result<Option<u64>, FileError> {
        self.check_working()?;
        Ok(Some(self.file()?.pages.checksum()))
    }

    fn move_wal(&mut self) -> Result<(), String> {
        self.io()?;
        self.modify(|file| file.wal.clear());
        self.remove_sentinel()
    }

    fn create_sentinel(&mut self) -> Result<(), String> {
        self.io()?;
        self.modify(|file| (file.has_sentinel, file.is_overwritten) = (true, false));
        Ok(())
    }

    fn remove_sentinel(&mut self) -> Result<(), String> {
        self.io()?;
        self.modify(|file| file.has_sentinel = false);
        Ok(())
    }

    fn create_directories(&mut self) -> Result<(), String> {
        self.io()?;
        self.details.has_made_directories = true;
        Ok(())
    }

    fn apply_ownership(&mut self) {
        self.details.has_wrong_owner = false;
    }

    fn copy_ownership(&mut self, _: &Pages) -> Result<(), String> {
        self.details.is_owner_copied = true;
        Ok(())
    }

    fn open(&mut self, page_size: u32) -> Result<(), String> {
        self.has_found_damage = false;
        self.io()?;
        self.check_unlocked()?;
        if page_size > 0 && self.storage.file.is_some() {
            self.read_file().inspect_err(|_| self.has_found_damage = true)?;
        } else {
            self.relink(Some(Pages::default()));
            self.details.has_wrong_owner = true;
            self.handle = Some(Handle { stamp: Some(self.file()?.stamp()), ..Handle::default() });
        }
        Ok(())
    }

    fn take(&mut self) -> Result<bool, FileError> {
        self.io()?;
        if self.nonempty_contents().is_none() {
            return Ok(false);
        }
        if !self.unlocked_database()?.wal.is_empty() {
            self.modify(File::checkpoint);
        }
        self.details.whole_reads += 1;
        self.read_file().map(|()| true)
    }

    fn take_captured(&mut self) -> Result<bool, FileError> {
        let recent = self.file().map_or_default(|file| file.wal.clone());
        let whole_reads = self.details.whole_reads;
        let is_taken = self.take()?;
        self.details.whole_reads = whole_reads;
        if let Some((handle, known)) = self.handle.as_mut().zip(self.released) {
            let unread = (0..PAGES).filter(|index| !recent.contains_key(index));
            unread.for_each(|index| handle.sums[index] = known[index]);
        }
        Ok(is_taken)
    }

    fn release(&mut self) {
        self.released = self.handle.take().and_then(|it| it.followed.and(Some(it.sums)));
    }

    fn length(&self) -> u64 {
        MAX_BLOCKING_VERIFY_BYTES + u64::from(self.medium.is_large)
    }

    fn skip_verification(&mut self) {
        self.handle_mut().skips_verification = true;
    }

    fn has_found_damage(&self) -> bool {
        self.has_found_damage
    }

    fn checksum(&self) -> u64 {
        total(&self.handle().sums)
    }

    fn page_size(&self) -> u32 {
        u32::from(self.handle().has_pages)
    }

    fn is_untouched(&self) -> bool {
        self.handle().stamp.is_none_or(|synced| self.file().ok().map(File::stamp) == Some(synced))
    }

    fn verify(&mut self) -> Result<(), FileError> {
        self.io()?;
        self.details.whole_reads += 1;
        match self.open_file().pages.sums() == self.handle().sums {
            true => Ok(()),
            false => Err(error(FileErrorKind::Changed, "has changed")),
        }
    }

    fn find_corruption(&self) -> Option<String> {
        self.open_file().pages.is_corrupt().then(|| "a page is corrupt".to_owned())
    }

    fn scrub(&mut self, index: u64) -> Result<(u64, Option<u64>), FileError> {
        self.io()?;
        // Only the last step reads a large file, so that damage is found as late as possible.
        if self.medium.is_large && index < LAST_PART {
            return Ok((0, Some(index + 1)));
        }
        self.details.whole_reads += 1;
        self.gather(&[u64::MAX; PAGES]).map(|pages| (pages.len() as u64, None))
    }

    fn apply(&mut self, body: &[u8]) -> Result<(), String> {
        self.write_pages(decode(body))
    }

    fn fsync(&mut self) -> Result<(), String> {
        self.io()?;
        self.sync_file();
        Ok(())
    }

    fn fetched(&self) -> Result<Option<u64>, String> {
        Ok(self.directory().fetched.keys().next().copied())
    }

    fn apply_fetched(&mut self, checksum: u64) -> Result<u64, String> {
        let fetched = self.directory().fetched.get(&checksum).cloned();
        let (txid, pages) = fetched.ok_or("the fetched pages do not exist")?;
        self.write_pages(pages)?;
        Ok(txid)
    }

    fn remove_fetched(&mut self, checksum: u64) -> Result<(), String> {
        self.io()?;
        self.remove_lazily(DiskRecord::Fetched(self.owner, checksum, None));
        Ok(())
    }

    fn follow(&mut self, txid: u64) -> Result<(), FileError> {
        self.io()?;
        let is_trusted = self.handle().skips_verification && self.is_untouched();
        self.details.whole_reads += u64::from(!is_trusted);
        let sums = self.handle.take().expect("the file is open").sums;
        self.sync_file();
        if self.unlocked_database()?.contents().sums() != sums && !is_trusted {
            return Err(error(FileErrorKind::Changed, "has changed"));
        }
        self.handle = Some(Handle { sums, followed: Some(txid), ..Handle::default() });
        Ok(())
    }

    fn capture(&mut self, reach: Reach) -> Result<Option<(Position, Bytes)>, FileError> {
        self.io()?;
        if self.handle().unlinked.is_some() {
            return Err(error(FileErrorKind::Other, "was removed or replaced"));
        }
        // The simulated program fsyncs every commit, so none is visible before it is captured.
        let (wal, sums) = (self.open_file().wal.clone(), self.handle().sums);
        let is_visible = std::mem::take(&mut self.handle_mut().has_manual_write);
        if reach == Reach::Committed && !is_visible
            || wal.iter().all(|(at, page)| sums[*at] == page_sum(page))
        {
            return Ok(None);
        }
        let handle = self.handle_mut();
        wal.iter().for_each(|(index, page)| handle.sums[*index] = page_sum(page));
        handle.followed = handle.followed.map(|txid| txid + 1);
        let every = if self.medium.has_large_commits { 3 } else { LARGE_EVERY };
        let body = if self.rng.below(every) == 0 { Vec::new() } else { encode(&wal) };
        Ok(Some((self.captured(), body.into())))
    }

    fn captured(&self) -> Position {
        let txid = self.handle().followed.expect("the file is followed");
        Position { txid, checksum: self.checksum() }
    }

    fn fsync_wal(&mut self) -> Result<(), String> {
        self.io()?;
        self.sync_file();
        Ok(())
    }

    fn quarantine_copy(&mut self) -> Result<Pages, String> {
        self.io()?;
        let pages = self.file()?.pages.clone();
        if !self.storage.quarantined.contains(&pages) {
            self.sync(DiskRecord::Quarantine(pages.clone()));
        }
        Ok(pages)
    }

    fn quarantine_existing(&mut self) -> Result<Option<Pages>, String> {
        self.io()?;
        let Some(old) = self.nonempty_contents() else { return Ok(None) };
        self.sync(DiskRecord::Quarantine(old.clone()));
        self.relink(None);
        Ok(Some(old))
    }

    fn replace(&mut self, new: &Pages) -> Result<Option<Pages>, String> {
        self.io()?;
        let old = self.nonempty_contents();
        if let Some(old) = &old {
            self.sync(DiskRecord::Quarantine(old.clone()));
        }
        self.relink(Some(new.clone()));
        self.details.has_wrong_owner = !std::mem::take(&mut self.details.is_owner_copied);
        Ok(old)
    }

    fn prune_quarantined(&mut self) {
        let all = (0..self.storage.quarantined.len()).map(|at| (Added::At(at), at));
        for _ in select_pruned(all, MAX_DATABASES) {
            self.record(DiskRecord::PruneOldest);
        }
    }
}

impl StandbyDisk for SimulatedDisk {
    fn probe_standby(&self) -> Result<bool, String> {
        self.check_probe(None)?;
        Ok(self.is_standby())
    }

    fn mark_standby(&mut self) -> Result<(), String> {
        self.io()?;
        self.sync(DiskRecord::MarkStandby);
        Ok(())
    }

    fn unmark_standby(&mut self) -> Result<(), String> {
        self.io()?;
        self.sync(DiskRecord::RemoveDirectory(Owner::Standby));
        Ok(())
    }

    fn replay_own_replica(&mut self) -> Result<(), String> {
        self.owner = Owner::Replica;
        let is_intact = self.has_log() && !self.is_log_damaged();
        let log = if is_intact { self.open_log() } else { Vec::new() };
        let replayed = replay_log(self, log.into_iter().map(Ok));
        self.owner = Owner::Standby;
        replayed
    }

    fn discard_own_replica(&mut self) -> Result<(), String> {
        self.io()?;
        self.sync(DiskRecord::RemoveDirectory(Owner::Replica));
        Ok(())
    }
}
