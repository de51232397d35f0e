//! What this node has written down: where the next record goes, and which are not needed any more.

use alloc::vec::Vec;

use quorate_machine::WallTime;
use quorate_store::store::Store;

use super::{Body, Event, Node, Record, Step, StoreRecord};

/// What is known of the store's log.
#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    /// The position after that of the last record.
    pub(super) logged: u64,
    /// When that was written.
    pub(super) last_wall: WallTime,
    /// Whether there was one in the last step.
    pub(super) moved: bool,
    /// The position of the record that says which store this is, and what it rests on.
    pub(super) founded_at: u64,
    /// The records that are not needed any more.
    pub(super) forgotten: Vec<u64>,
    /// How many records were found to hold something else than was written.
    pub(super) damaged: u64,
    /// Where the log was found damaged when it was read.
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

    /// The position of the next record that is not the store's own.
    pub(super) fn next_position(&mut self) -> u64 {
        self.store.as_mut().map_or(self.log.logged, Store::take_position)
    }

    /// Tells the host which records may go.
    pub(super) fn forget(&mut self, step: &mut Step<'_>) {
        // The last record stays: after a restart it is what tells where the next one goes.
        let last = self.log.logged.saturating_sub(1);
        let (keep, forget): (Vec<u64>, Vec<u64>) =
            self.log.forgotten.drain(..).partition(|position| *position == last);
        self.log.forgotten = keep;
        let needed =
            |it: u64| self.checkpoints.parts.need(it) && !bug!(listed_entries_are_forgotten);
        let forget = forget.into_iter().filter(|it| !needed(*it));
        forget.for_each(|position| step.fx.emit(Event::Forget(position)));
    }
}
