//! What a node keeps beside its journal, and what crashes and damage do to all of it.

use quorate_core::cluster::Seal;
use quorate_core::log::Ballot;
use quorate_sim::{Damage, DamageKind, HostCx, Loss, System};

use crate::coordination::ranges::process::Disk;

/// Half of all damage to a journal is within this many records of its end.
const RECENT_RECORDS: u64 = 20;

/// What may come with a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failures {
    Kills,
    /// The seal goes back to its last fsync.
    PowerLosses,
    /// Damage to the journal also takes the seal, as when a whole disk is rolled back.
    Rollbacks,
}

#[derive(Clone, Debug)]
pub(super) struct Storage {
    pub(super) files: Disk,
    /// The seal as written and as synced, each with the journal's length.
    written: (Seal, u64),
    synced: (Seal, u64),
    /// Whether this process has written the seal.
    is_open: bool,
    /// Damage that the journal will show at the next start.
    pub(super) journal_damage: Option<Damage>,
    /// Whether the host suspects a rollback.
    pub(super) is_suspect: bool,
    /// The highest promise that has been durable.
    pub(super) promised: Ballot,
}

impl Default for Storage {
    fn default() -> Storage {
        Storage {
            files: Disk::default(),
            written: (Seal::EMPTY, 0),
            synced: (Seal::EMPTY, 0),
            is_open: false,
            journal_damage: None,
            is_suspect: false,
            promised: Ballot::ZERO,
        }
    }
}

impl Storage {
    pub(super) fn seal(&self) -> Seal {
        self.written.0
    }

    fn must_sync(&self, seal: &Seal) -> bool {
        !self.is_open || seal.must_sync_after(&self.written.0)
    }

    pub(super) fn store_seal(&mut self, seal: Seal, length: u64) {
        if self.must_sync(&seal) {
            self.synced = (seal, length);
        }
        (self.written, self.is_open) = ((seal, length), true);
    }

    pub(super) fn store_seal_ahead(&mut self, seal: Seal) {
        if self.must_sync(&seal) {
            self.store_seal(seal, self.written.1);
        }
    }

    pub(super) fn damage(&mut self, damage: Damage) {
        match damage.pick >> 63 {
            0 => self.journal_damage = Some(damage),
            _ => self.files.damage(damage),
        }
    }

    /// Applies a crash and the damage before it, and examines the journal as a starting host does.
    pub(super) fn crash<S: System>(
        &mut self,
        loss: Loss,
        failures: Failures,
        cx: &mut HostCx<'_, S>,
    ) {
        self.files.crash(cx.rng());
        let is_power_loss = failures == Failures::PowerLosses && cx.rng().below(2) == 0;
        let (mut seal, mut sealed) = match is_power_loss {
            true => (self.synced.0.after_power_loss(), self.synced.1),
            false => self.written,
        };
        let mut is_torn = loss.torn.is_some();
        let length = cx.view().log(cx.node()).len();
        if let Some(damage) = self.journal_damage.take().filter(|_| length > 0) {
            let reach = if damage.pick & 1 == 0 { RECENT_RECORDS.min(length) } else { length };
            let at = length - 1 - (damage.pick >> 1) % reach;
            let lost = match damage.kind {
                DamageKind::Delete if damage.pick & 2 == 0 => 0..length,
                // The first segment. A host's segments end between steps.
                DamageKind::Delete => 0..self.written.1.min(length),
                // Beyond the seal, only a visible tear can be detected.
                _ if is_power_loss && at >= sealed => length - 1..length,
                _ => at..length,
            };
            is_torn |= lost.end == length;
            cx.destroy(lost);
            if failures == Failures::Rollbacks {
                (seal, sealed) = (Seal::EMPTY, 0);
                (self.is_suspect, self.promised) = (true, Ballot::ZERO);
            }
        }
        let length = cx.view().log(cx.node()).len();
        if length < sealed && seal.is_member() {
            seal = seal.after_damage();
        } else if is_torn {
            seal = seal.after_torn_tail();
        }
        self.written = (seal, sealed.min(length));
        (self.synced, self.is_open) = (self.written, false);
    }
}
