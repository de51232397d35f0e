//! The simulated host of a mirror: stores, measures, reads and removes data.

use quorate_core::entry::{Entry, Link};
use quorate_core::hash::Hash;
use quorate_core::mirror::accounting::NEW_STORE_BYTES;
use quorate_core::mirror::audit::EntryPosition;
use quorate_core::mirror::{Body, Command};
use quorate_sim::{HostCx, SimTime, ms};

use super::{ENTRY_BYTES, LATEST, LOOK_US, LossBehaviour, Mirrors, ProcessCommand, STARVES_US};

impl Mirrors {
    /// Returns the total size of the stores on a mirror's disk.
    pub(super) fn disk_bytes(&self, mirror: usize) -> u64 {
        self.disks.iter().filter(|((at, _), _)| *at == mirror).map(|(_, copy)| copy.bytes).sum()
    }

    /// Copies newly available entries to a mirror's disk, and reports each store's size.
    pub(super) fn look(&mut self, mirror: usize, cx: &mut HostCx<'_, Self>) {
        let stores: Vec<Hash> =
            self.disks.keys().filter(|(at, _)| *at == mirror).map(|(_, store)| *store).collect();
        for store in stores {
            let owner = self.owner_of(&store);
            // A liar's invented store has unlimited data.
            let length = owner.map_or(u64::MAX, |owner| self.chain(owner).len() as u64);
            let linked = owner.is_none_or(|owner| {
                let members = self.owners().filter(|of| self.keeper(*of) == self.keeper(owner));
                members.into_iter().any(|member| cx.view().linked(mirror, member))
            });
            let room = self.terms.quota_bytes.saturating_sub(self.disk_bytes(mirror));
            let promised_entries = Self::entries_for(mirror, &store, &cx.view());
            let Some(copy) = self.disks.get_mut(&(mirror, store)) else { continue };
            if copy.aside {
                continue;
            }
            if linked && copy.limit_bytes.min(copy.bytes + room) >= NEW_STORE_BYTES {
                let most = copy.limit_bytes.min(copy.bytes + room);
                let fits = most.saturating_sub(NEW_STORE_BYTES) / ENTRY_BYTES;
                copy.entries = length.min(copy.entries + 8).min(fits).max(copy.entries);
                copy.bytes = NEW_STORE_BYTES + copy.entries * ENTRY_BYTES;
            }
            // A liar may have spent its quota on invented stores.
            let honest = owner.is_some_and(|owner| !self.excused.contains(&owner));
            let lacks = linked && honest && copy.entries < length.min(promised_entries);
            let (bytes, active) = (copy.bytes, linked);
            let promised = self
                .promises
                .iter()
                .any(|((at, of, _), until)| (*at, *of) == (mirror, store) && *until > cx.now());
            if !lacks || !promised {
                self.lacking.remove(&(mirror, store));
            } else if *self.lacking.entry((mirror, store)).or_insert(cx.now())
                < SimTime(cx.now().0.saturating_sub(STARVES_US))
            {
                cx.fail(format!(
                    "an owner within its quota must get space within 20 s: mirror {mirror} still \
                     has none for store {store:?}"
                ));
            }
            cx.command(ProcessCommand::Reception(Command::Measured { store, bytes, active }));
        }
        cx.command_after(LOOK_US, ProcessCommand::Look);
    }

    /// Returns whether a mirror has lost the entry with this sequence number.
    pub(super) fn is_lost(&self, mirror: usize, seq: u64) -> bool {
        let percent = self.lost.get(&mirror).copied().unwrap_or(0);
        seq * 37 % 100 < u64::from(percent)
    }

    /// Answers a mirror's request to read entries for an audit.
    pub(super) fn read(
        &self,
        mirror: usize,
        ticket: u64,
        store: &Hash,
        positions: &[EntryPosition],
        cx: &mut HostCx<'_, Self>,
    ) {
        let chain = self.owner_of(store).map_or(&[][..], |owner| self.chain(owner));
        let stored = self.disks.get(&(mirror, *store)).map_or(0, |copy| copy.entries);
        let lost =
            |position: &EntryPosition| position.seq > stored || self.is_lost(mirror, position.seq);
        if positions.iter().any(lost) && self.manner == LossBehaviour::Silent {
            return;
        }
        let entry = |position: &EntryPosition| {
            let served = if !lost(position) {
                Some(position.seq)
            } else if self.manner == LossBehaviour::Substitutes {
                (1..=stored).find(|seq| !lost(&EntryPosition { seq: *seq, ..*position }))
            } else {
                None
            };
            chain.get(served? as usize - 1).map(|entry| entry.bytes().clone())
        };
        let entries = positions.iter().map(entry).collect();
        cx.command_after(ms(5), ProcessCommand::Reception(Command::Entries { ticket, entries }));
    }

    /// Answers a mirror's request to describe a store.
    pub(super) fn survey(
        &self,
        mirror: usize,
        ticket: u64,
        store: &Hash,
        cx: &mut HostCx<'_, Self>,
    ) {
        let entries = self.disks.get(&(mirror, *store)).map_or(0, |copy| copy.entries);
        let chain = self.owner_of(store).map_or(&[][..], |owner| self.chain(owner));
        let tip = (entries as usize).checked_sub(1).and_then(|last| chain.get(last));
        let tips: Vec<Link> = tip.map(Entry::link).into_iter().collect();
        let command = Command::Described { ticket, tips, entries };
        cx.command_after(ms(2), ProcessCommand::Reception(command));
    }

    /// Removes a store from a disk, and checks that it is not leased and that the removal is
    /// durable.
    pub(super) fn remove(&mut self, mirror: usize, store: Hash, cx: &mut HostCx<'_, Self>) {
        let promised = self
            .promises
            .iter()
            .find(|((at, of, _), until)| (*at, *of) == (mirror, store) && **until > cx.now());
        if let Some(((.., owner), until)) = promised {
            cx.fail(format!(
                "a leased store must not be removed: mirror {mirror} removed {store:?}, promised \
                 to {owner:?} until {until}"
            ));
        }
        let (view, removal) = (cx.view(), Body::Gone(store));
        let written = (0..view.durable(mirror)).rev().take(LATEST);
        let mut written = written.filter_map(|position| view.log(mirror).get(position));
        if !written.any(|record| record.body == removal) {
            cx.fail(format!(
                "a store's removal must be durable before its files are deleted: mirror {mirror} \
                 deleted {store:?} first"
            ));
        }
        cx.mark("removed");
        self.disks.remove(&(mirror, store));
    }
}
