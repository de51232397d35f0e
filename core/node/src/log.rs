//! Bookkeeping for the record log: the next position, and the records that are obsolete.

use alloc::vec::Vec;

use quorate_machine::WallTime;
use quorate_store::store::Store;

use super::{Body, Event, Node, Record, Step, StoreRecord};

/// The state of the store's record log.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Log {
    /// The position of the next record.
    pub(super) logged: u64,
    /// The timestamp of the last record.
    pub(super) last_wall: WallTime,
    /// Whether the last step wrote a record.
    pub(super) moved: bool,
    /// The position of the record that identifies the store and its base checkpoint.
    pub(super) founded_at: u64,
    /// The positions of obsolete records, which the host may delete.
    pub(super) obsolete: Vec<u64>,
    /// Number of records found to be corrupt.
    pub(super) damaged: u64,
    /// The positions at which replay found the log damaged.
    pub(super) holes: Vec<u64>,
}

impl Node {
    /// Appends a record.
    pub(super) fn persist(&mut self, step: &mut Step<'_>, position: u64, body: Body) {
        assert_eq!(
            position, self.log.logged,
            "records are written in the order of their positions"
        );
        self.log.logged += 1;
        self.log.last_wall = step.cx.wall;
        let record = StoreRecord { position, wall: step.cx.wall, body };
        step.fx.persist(Record::Store(record));
    }

    /// Allocates the position for a record that the store itself does not produce.
    pub(super) fn next_position(&mut self) -> u64 {
        self.store.as_mut().map_or(self.log.logged, Store::take_position)
    }

    /// Notifies the host of the records that it may delete.
    pub(super) fn release_obsolete_records(&mut self, step: &mut Step<'_>) {
        // Never delete the last record, because it determines the next position after a restart.
        let last = self.log.logged.saturating_sub(1);
        let (keep, forget): (Vec<u64>, Vec<u64>) =
            self.log.obsolete.drain(..).partition(|position| *position == last);
        self.log.obsolete = keep;
        let needed = |it: u64| self.checkpoints.retained_lists.need(it);
        let forget = forget.into_iter().filter(|it| !needed(*it));
        forget.for_each(|position| step.fx.emit(Event::Forget(position)));
    }
}
