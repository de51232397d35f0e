//! Notices that a replica's disk or links have stopped making progress.
//!
//! Lease renewals need neither, so such a primary would keep its lock while no commit completes.
//! A commit that hangs in the kernel never reaches the node, which is why the disk is probed.

use quorate_apps::values::Name;
use quorate_machine::Time;

use crate::io::Io;
use crate::message::{Output, Task};

/// Probes start at the multiples of this interval, in milliseconds, so that one write serves all replicas on a disk.
const INTERVAL_MS: u64 = 3_000;
/// A disk is stalled once a probe has taken this many seconds.
const STALLED_SECONDS: u32 = 10;
/// A disk is dead once a probe has taken this many seconds.
const DEAD_SECONDS: u32 = 120;
/// A primary is isolated once this many consecutive probes have found it so.
const ISOLATED_PROBES: u32 = 4;
/// A disk is full once this many consecutive probes have found it so.
const FULL_PROBES: u32 = 3;
/// A disk is slow once `SLOW_PROBES` consecutive probes have each taken this many seconds.
const SLOW_SECONDS: u32 = 2;
const SLOW_PROBES: u32 = 3;

const FULL: &str = "its disk is full, so commits fail there: free some space";
const SLOW: &str = "its disk takes seconds for each write: check the device, or drain the node";

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Probe {
    /// The running probe.
    ticket: Option<u64>,
    /// When the next probe starts, or the running one has taken another second.
    due: Option<Time>,
    /// Counted one at a time, so that a pause of the whole process counts as one.
    seconds: u32,
    isolated_probes: u32,
    full_probes: u32,
    slow_probes: u32,
}

impl Probe {
    pub(crate) fn is_stalled(&self) -> bool {
        self.seconds >= STALLED_SECONDS
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.seconds >= DEAD_SECONDS
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.isolated_probes >= ISOLATED_PROBES
    }

    pub(crate) fn is_full(&self) -> bool {
        self.full_probes >= FULL_PROBES
    }

    /// Waits twice as long as the warning, by when standbys on equally slow disks have withdrawn.
    pub(crate) fn is_too_slow(&self) -> bool {
        self.slow_probes >= 2 * SLOW_PROBES
    }

    /// Returns the warning for a full or slow disk.
    pub(crate) fn warning(&self) -> Option<&'static str> {
        let slow = (self.slow_probes >= SLOW_PROBES).then_some(SLOW);
        self.is_full().then_some(FULL).or(slow)
    }

    pub(crate) fn poll(&mut self, io: &mut Io<'_>, database: &Name) {
        if let Some(result) = self.ticket.and_then(|ticket| io.result(ticket)) {
            // An error is progress too, and the replica reports its own.
            let is_isolated = result == Ok(Output::Isolated);
            let isolated_probes = if is_isolated { self.isolated_probes + 1 } else { 0 };
            let full_probes = if result == Ok(Output::Full) { self.full_probes + 1 } else { 0 };
            let slow_probes = if self.seconds >= SLOW_SECONDS { self.slow_probes + 1 } else { 0 };
            *self = Probe { isolated_probes, full_probes, slow_probes, ..Probe::default() };
        }
        let due = *self.due.get_or_insert_with(|| {
            let latest = io.after_ms(INTERVAL_MS);
            Time(latest.0 - latest.0 % (INTERVAL_MS * 1_000))
        });
        if self.is_dead() || !io.reached(due) {
            return;
        }
        match self.ticket {
            None => self.ticket = Some(io.start(Task::Probe(database.clone()))),
            Some(_) => self.seconds += 1,
        }
        self.due = Some(io.after_ms(1_000));
    }
}
