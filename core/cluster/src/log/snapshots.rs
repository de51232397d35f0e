//! Replacing entries with a snapshot, in memory and in the journal.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::entry::{Ballot, Members, Position};
use super::message::{Checkpoint, Record, Snapshot};
use super::{Log, LogStep};

impl Log {
    /// Returns the state machine's part of the latest snapshot.
    pub(crate) fn snapshot_data(&self) -> Bytes {
        self.snapshot.as_ref().map_or_default(|snapshot| snapshot.data.clone())
    }

    /// Replaces the state machine's part of the latest snapshot with another encoding of it.
    pub(crate) fn replace_snapshot_data(&mut self, data: Bytes) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.data = data;
        }
    }

    /// Returns a record with all durable state of the log.
    pub(crate) fn checkpoint(&self) -> Record {
        let snapshot = self.snapshot.clone().unwrap_or_else(|| Snapshot {
            at: Position::ZERO,
            members: Members::default(),
            data: Bytes::new(),
        });
        let (tail, promised) = (self.entries.pages(), self.promised);
        bug!(checkpoint_without_tail => let tail = Vec::new());
        bug!(checkpoint_without_promise => let promised = Ballot::ZERO);
        Record::Snapshot(Box::new(Checkpoint { snapshot, promised, tail }))
    }

    /// Discards a partly received snapshot.
    pub(crate) fn drop_incoming_snapshot(&mut self) {
        self.incoming = None;
    }

    /// Installs a snapshot and persists it together with all other durable state of the log.
    pub(super) fn persist_snapshot(&mut self, step: &mut LogStep<'_>, snapshot: Snapshot) {
        self.install_snapshot(snapshot);
        step.fx.persist(self.checkpoint());
    }

    /// Replaces the entries that a snapshot covers with the snapshot, in memory.
    fn install_snapshot(&mut self, snapshot: Snapshot) {
        let at = snapshot.at;
        // Later entries are kept only if they continue the snapshot's log.
        let agrees = self.entries.ballot(at.index) == Some(at.ballot);
        if self.entries.last_index() > at.index && agrees {
            self.entries.compact(at.index);
        } else {
            self.entries.reset(at, snapshot.members.clone());
        }

        self.commit = self.commit.max(at.index);
        self.snapshot = Some(snapshot);
    }

    pub(super) fn compact(&mut self, step: &mut LogStep<'_>, index: u64, data: Bytes) {
        if index > self.emitted || index <= self.entries.base().index {
            return;
        }

        let Some(ballot) = self.entries.ballot(index) else { return };
        let members = self.entries.members_at(index).clone();
        bug!(snapshot_of_earlier_members =>
            let members = self.entries.members_at(self.entries.base().index).clone());

        let snapshot = Snapshot { at: Position { ballot, index }, members, data };
        self.persist_snapshot(step, snapshot);
    }
}
