//! Encrypted stores: decrypting entries whose key arrives late, and distributing keys to members
//! that are missing them.

use quorate_machine::Time;
use quorate_store::entry::Entry;
use quorate_store::store::Store;

use super::{HAND_OUT_MAX_MS, HAND_OUT_MS, MAX_READS, Node, Notice, ReadPurpose, Step, WriteFence};

/// The state of late decryption and of key distribution.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct LateKeys {
    /// Whether a read of entries to decrypt is in progress.
    decrypting: bool,
    /// When to check whether a member is missing a key.
    pub(super) hand_out_at: Option<Time>,
}

impl Node {
    /// Starts decrypting stored entries whose key has just arrived.
    pub(super) fn start_decryption(&mut self, step: &mut Step<'_>) {
        if !self.late_keys.decrypting
            && self.is_opening()
            && self.reads.in_progress.len() < MAX_READS::get()
        {
            self.decrypt_next_page(step);
        }
    }

    /// Returns whether stored entries may be waiting to be decrypted with a key that arrived after
    /// them.
    #[must_use]
    pub fn is_opening(&self) -> bool {
        self.late_keys.decrypting || self.store.as_ref().is_some_and(Store::is_opening)
    }

    /// Restarts decryption from the beginning, because the entries being read have moved.
    pub(super) fn restart_decryption(&mut self) {
        self.late_keys.decrypting = false;
        self.store.as_mut().into_iter().for_each(Store::open_anew);
    }

    /// Asks the host for the next page of entries to decrypt. Paging keeps each step short.
    fn decrypt_next_page(&mut self, step: &mut Step<'_>) {
        let positions = self.store.as_mut().map_or_default(Store::next_to_open);
        self.late_keys.decrypting =
            !positions.is_empty() && self.read(step, positions, ReadPurpose::Sealed);
        if !self.late_keys.decrypting {
            step.notice(Notice::Unsealed);
        }
    }

    /// Decrypts entries that were read back from the log after their key arrived.
    pub(super) fn decrypt_entries(&mut self, step: &mut Step<'_>, entries: &[Entry]) {
        let mut outcomes = alloc::vec::Vec::new();
        if let Some(store) = &mut self.store {
            store.open(entries, &mut outcomes);
            bug!(late_openings_are_not_watched => outcomes.clear());
        }
        let me = self.id();
        self.apply_outcomes(step, outcomes, me);
        self.reevaluate_after_decryption();
        self.decrypt_next_page(step);
    }

    /// Schedules a check for members without a key, after a change that could cause that. All
    /// members notice the change at once and only one needs to act, so the delay is random and
    /// grows with the number of members.
    pub(super) fn watch_keys(&mut self, step: &mut Step<'_>) {
        let me = self.id();
        let Some(store) = &mut self.store else { return };
        if self.mirror_mode || !store.take_keys_moved() || !store.membership().is_active(&me) {
            return;
        }
        let members = store.membership().iter().count() as u64;
        let span_ms = (HAND_OUT_MS * members).min(HAND_OUT_MAX_MS);
        let random = rand_core::Rng::next_u64(&mut step.cx.random("hand out"));
        let soon = step.cx.now.after_ms(HAND_OUT_MS + random % span_ms);
        self.late_keys.hand_out_at.get_or_insert(soon);
    }

    /// Distributes the keys that this node has to the members that are missing them.
    pub(super) fn hand_out(&mut self, step: &mut Step<'_>) {
        self.late_keys.hand_out_at = None;
        let me = self.id();
        let identity = self.config.identity.clone();
        let mut outcomes = alloc::vec::Vec::new();
        let done = match &mut self.store {
            Some(store) if self.own.fence == WriteFence::Whole => {
                store.hand_out(&identity, step.cx.wall, &mut outcomes).is_ok()
            }
            _ => false,
        };
        if !done && self.is_member() {
            self.late_keys.hand_out_at = Some(step.cx.now.after_ms(HAND_OUT_MAX_MS));
        }
        self.publish_own_entry(step, outcomes, me);
    }
}
