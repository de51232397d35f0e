//! Bookkeeping for a replica's log: which records the file needs, and which can be deleted.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use quorate_machine::bug;

use crate::{Position, Record};

/// Number of checksums retained in `ReplicaLog::known`.
const KNOWN_CHECKSUMS: usize = 2;

/// What a host knows about the records in a replica's log.
#[derive(Clone, Debug)]
pub struct ReplicaLog {
    /// All records before this position were applied to the file when the replica was opened.
    applied: u64,
    /// Positions of the records still in the log.
    logged: VecDeque<u64>,
    /// The position of the latest record that supersedes all earlier ones.
    snapshot_at: u64,
    /// A snapshot that directly follows a commit. It supersedes nothing until the next change,
    /// because a power failure may undo the commit in the file, and the log must then redo it.
    pending_snapshot: Option<u64>,
    /// Whether the last record is a commit.
    follows_commit: bool,
    /// The position of the last change.
    last_change: Option<u64>,
    /// The position of the next record.
    pub(super) next: u64,
    /// The database's checksums after the latest changes. A power failure may undo a program's
    /// last change.
    pub(super) known: VecDeque<u64>,
}

impl ReplicaLog {
    pub(super) fn new(applied: u64, start: Position) -> ReplicaLog {
        let (logged, known) = (VecDeque::new(), VecDeque::new());
        let mut log = ReplicaLog {
            applied,
            logged,
            snapshot_at: 0,
            pending_snapshot: None,
            follows_commit: false,
            last_change: None,
            next: 0,
            known,
        };
        log.record_checksum(start);
        log
    }

    fn record_checksum(&mut self, Position { txid, checksum }: Position) {
        if txid > 0 && self.known.back() != Some(&checksum) {
            self.known.push_back(checksum);
            if self.known.len() > KNOWN_CHECKSUMS {
                self.known.pop_front();
            }
        }
    }

    /// Notes a record that is being replayed or persisted. Returns whether the host must queue it
    /// for the file.
    pub fn record(&mut self, position: u64, record: &Record) -> bool {
        self.logged.push_back(position);
        self.next = position + 1;
        let follows_commit =
            core::mem::replace(&mut self.follows_commit, matches!(record, Record::Change(_)));
        match record {
            Record::Kept(state) => {
                let reached = state.history.stand().position;
                self.record_checksum(reached);
                self.pending_snapshot = (follows_commit && reached.txid > 0).then_some(position);
                bug!(snapshot_drops_the_last_commit => self.pending_snapshot = None);
                if self.pending_snapshot.is_none() {
                    self.snapshot_at = position;
                }
                false
            }
            Record::Promised(_) | Record::Lost => false,
            Record::Change(change) | Record::Replaced { change, .. } => {
                self.record_checksum(change.stand.position);
                self.last_change = Some(position);
                self.snapshot_at = self.pending_snapshot.take().unwrap_or(self.snapshot_at);
                position >= self.applied
            }
        }
    }

    /// Returns whether a file with this checksum can be the result of all records before `applied`.
    /// It cannot if the log or the file is an older copy.
    pub(super) fn leads_to(&self, applied: u64, checksum: u64) -> bool {
        let has_more = self.last_change >= Some(applied);
        applied <= self.next && (has_more || self.known.back().is_none_or(|it| *it == checksum))
    }

    /// Returns the positions of the records to delete, given that all records before `applied` are
    /// durable in the file.
    pub fn trim(&mut self, applied: u64) -> Vec<u64> {
        let before = applied.min(self.snapshot_at);
        let count = self.logged.partition_point(|position| *position < before);
        self.logged.drain(..count).collect()
    }
}
