//! The files of one database on one node, and the records that change them.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_core::machine::sorted::SortedMap;
use quorate_core::replication::local::{Phase, ReplicaRecord, Stored};
use quorate_core::replication::{InSync, Record};

use super::pages::{Delta, Page, Pages};

/// A database file, with its WAL and its sentinel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct File {
    pub(super) inode: u64,
    pub(super) modified: u64,
    pub(super) pages: Pages,
    /// The last commit, until it is checkpointed.
    pub(super) wal: Delta,
    pub(super) has_sentinel: bool,
    /// Whether the last write was a `cp`.
    pub(super) is_overwritten: bool,
}

impl File {
    /// Returns the database as a program sees it.
    pub(super) fn contents(&self) -> Pages {
        self.pages.with(&self.wal)
    }

    pub(super) fn stamp(&self) -> (u64, u64) {
        (self.inode, self.modified)
    }

    /// Returns the length, and the version of the schema, for which the database's origin stands.
    pub(super) fn metadata(&self) -> (u64, u32) {
        match *self.pages.0[0] {
            [schema, rows] => (1 + 4 * u64::from(rows), schema),
            _ => (u64::from(!self.pages.is_empty()), 0),
        }
    }

    pub(super) fn checkpoint(&mut self) {
        if !self.wal.is_empty() {
            (self.pages, self.wal) = (self.contents(), Delta::new());
            (self.modified, self.is_overwritten) = (self.modified + 1, false);
        }
    }

    pub(super) fn put(&mut self, index: usize, page: Page) {
        self.pages.0[index] = page;
        self.modified += 1;
    }
}

/// One of the two state directories of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Owner {
    #[default]
    Replica,
    Standby,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Directory {
    /// `None` if it is missing.
    pub(super) record: Option<Stored<ReplicaRecord>>,
    /// If the directory is marked as a copy, the in-sync set at that time.
    pub(super) copied: Option<InSync>,
    /// The number of the last change and the pages, by resulting checksum.
    pub(super) fetched: SortedMap<u64, (u64, Delta)>,
    pub(super) log: Option<SortedMap<u64, Record>>,
    pub(super) next_position: u64,
    pub(super) is_log_damaged: bool,
    /// The log as it was when it last had [`BACKUP_POSITION`] records.
    backup: Option<SortedMap<u64, Record>>,
}

const BACKUP_POSITION: u64 = 8;

impl Directory {
    /// Goes back to the backup of the log, if the database shows that it is outdated. Otherwise no
    /// replica could tell, as when its whole disk is rolled back.
    fn revert_log(&mut self) {
        let mark = match &self.record {
            Some(Stored::Intact(record)) => record.phase.mark(),
            _ => None,
        };
        let reached = mark.map_or(self.next_position / 2, |it| it.applied);
        if self.log.is_some() && self.backup.is_some() && reached > BACKUP_POSITION {
            (self.log, self.next_position) = (self.backup.clone(), BACKUP_POSITION);
        }
    }
}

/// An atomic write to the disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum DiskRecord {
    File(Option<File>),
    Page(usize, Page),
    Quarantine(Pages),
    PruneOldest,
    Record(Owner, Box<Option<Stored<ReplicaRecord>>>),
    /// Puts the machine's last snapshot back, and marks the directory as a copy.
    RevertDirectory(InSync),
    UnmarkCopy,
    Fetched(Owner, u64, Option<(u64, Delta)>),
    CreateLog,
    Append(Record),
    Forget(Vec<u64>),
    RemoveLog,
    DamageLog,
    RevertLog,
    MarkStandby,
    RemoveDirectory(Owner),
    Wipe,
    Unmount,
    Mount,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Storage {
    pub(super) file: Option<File>,
    pub(super) unmounted: Option<File>,
    pub(super) quarantined: VecDeque<Pages>,
    /// Quarantined files that were deleted to stay within the limit.
    pub(super) pruned: Vec<Pages>,
    /// Indexed by [`Owner`].
    pub(super) directories: [Directory; 2],
    /// Whether the standby replica's directory exists.
    pub(super) is_standby: bool,
    /// The replica's files as a snapshot of the machine has them.
    snapshot: Option<Arc<(Option<File>, Directory)>>,
    /// How often the replica's record has been written.
    record_writes: u32,
}

impl Storage {
    /// Takes snapshots ever more rarely, so that some are old, and of each clean close.
    fn snapshot_if_due(&mut self) {
        let own = &self.directories[Owner::Replica as usize];
        let is_closed = matches!(&own.record, Some(Stored::Intact(it)) if matches!(it.phase, Phase::Closed(..)));
        self.record_writes += 1;
        if is_closed || self.record_writes.is_power_of_two() {
            self.snapshot = Some(Arc::new((self.file.clone(), own.clone())));
        }
    }

    fn revert_directory(&mut self, set: InSync) {
        if let Some(snapshot) = self.snapshot.as_deref().filter(|_| !self.is_standby) {
            self.file.clone_from(&snapshot.0);
            self.unmounted = None;
            let copy = Directory { copied: Some(set), ..snapshot.1.clone() };
            self.directories[Owner::Replica as usize] = copy;
        }
    }

    pub(super) fn apply(&mut self, record: DiskRecord) {
        let directories = &mut self.directories;
        let own = &mut directories[Owner::Replica as usize];
        match record {
            DiskRecord::File(file) => {
                self.unmounted.take_if(|_| file.is_some());
                self.file = file;
            }
            DiskRecord::Unmount => self.unmounted = self.file.take(),
            DiskRecord::Mount => self.file = self.unmounted.take(),
            DiskRecord::Page(index, page) => {
                self.file.as_mut().expect("a file is created durably").put(index, page);
            }
            DiskRecord::Quarantine(pages) => self.quarantined.push_back(pages),
            DiskRecord::PruneOldest => self.pruned.extend(self.quarantined.pop_front()),
            DiskRecord::Record(owner, record) => {
                directories[owner as usize].record = *record;
                if owner == Owner::Replica {
                    self.snapshot_if_due();
                }
            }
            DiskRecord::RevertDirectory(set) => self.revert_directory(set),
            DiskRecord::UnmarkCopy => own.copied = None,
            DiskRecord::Fetched(owner, checksum, Some(pages)) => {
                directories[owner as usize].fetched.insert(checksum, pages);
            }
            DiskRecord::Fetched(owner, checksum, None) => {
                directories[owner as usize].fetched.remove(&checksum);
            }
            DiskRecord::CreateLog => {
                (own.log, own.next_position) = (Some(SortedMap::new()), 0);
                (own.is_log_damaged, own.backup) = (false, None);
            }
            DiskRecord::DamageLog => own.is_log_damaged = true,
            DiskRecord::RevertLog => own.revert_log(),
            DiskRecord::Append(record) => {
                own.log.as_mut().expect("the log is open").insert(own.next_position, record);
                own.next_position += 1;
                if own.next_position == BACKUP_POSITION {
                    own.backup.clone_from(&own.log);
                }
            }
            DiskRecord::Forget(positions) => {
                let log = own.log.as_mut().expect("the log is open");
                log.retain(|position, _| positions.binary_search(position).is_err());
            }
            DiskRecord::RemoveLog => own.log = None,
            DiskRecord::MarkStandby => self.is_standby = true,
            DiskRecord::RemoveDirectory(owner) => {
                directories[owner as usize] = Directory::default();
                self.is_standby &= owner != Owner::Standby;
                self.snapshot = None;
            }
            DiskRecord::Wipe => *self = Storage::default(),
        }
    }
}
