//! The account of a node's disk: what each volume may store there, and when its history gives way.
//!
//! An open volume is charged for what its file system has allocated, written or not, and for its journal
//! and logs. A closed one keeps what it has allocated. Whatever else is on the disk is lost free space.
//! The rest, beyond a reserve, is divided among the open volumes, and growing ones get more. Their history
//! counts as free, because it gives way at once. That of a closed one gives way too, but later.
//!
//! A share is used by a primary that may be on another node. So space that an offer has once included
//! goes to another volume only after the [other replicas](crate::promise) have confirmed a lower one.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::capacity::journal_bytes;
use crate::patch::MAX_VOLUME_BYTES;
use crate::promise::{Mounted, Offer, Terms};
use crate::retention::Pressure;

/// Bounds of the space that volumes leave to the rest of the node, in bytes.
const RESERVE_BYTES: (u64, u64) = (48 << 20, 2 << 30);
/// Bounds of the space that history leaves beyond that, in bytes. Writes use it while history is removed.
const LEAD_BYTES: (u64, u64) = (32 << 20, 2 << 30);
/// What a replica's two logs grow to, in bytes.
const LOGS_BYTES: u64 = 32 << 20;
/// How much deleted data an image may have until its next checkpoint, in bytes.
const DELETED_BYTES: u64 = 64 << 20;
/// The unit in which allocated bytes are recorded, so that the record rarely changes.
const RECORD_BYTES: u64 = 16 << 20;
/// The recent growth that every volume is assumed to have, in bytes.
const IDLE_BYTES: u64 = 1 << 20;

/// What a volume has on the disk, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    /// What its image takes.
    pub image: u64,
    /// What its logs and checksums take.
    pub logs: u64,
    /// What its restore points take.
    pub history: u64,
    /// The last [`Decision::to_record`] that was stored.
    pub recorded: u64,
}

/// A measurement of the disk, in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading<K> {
    /// Its size.
    pub total: u64,
    /// Its free space.
    pub free: u64,
    /// What the node has allocated for its own logs. It is the part of the reserve that is not free.
    pub reserved: u64,
    /// Every volume on it, open or not.
    pub volumes: BTreeMap<K, Holding>,
}

/// What the account has decided for an open volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Decision {
    /// What its file system may allocate now.
    pub offer: Offer,
    /// What it could allocate if no other volume grew, in bytes. It is rounded down to 7 bits, so that it
    /// rarely changes.
    pub room: u64,
    /// What its file system is taken to have allocated, in bytes.
    pub allocated: u64,
    /// The allocated bytes that must be remembered while it is closed, or 0 if the image has them.
    pub to_record: u64,
    /// Whether other volumes still hold most of its share.
    pub is_waiting: bool,
    /// Whether history gives way, or soon will.
    pub is_tight: bool,
    /// How far its history must give way.
    pub pressure: Pressure,
    /// What it was found to have.
    pub holding: Holding,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    decision: Decision,
    /// The file system's figures, while a replica reports them.
    mounted: Option<Mounted>,
    /// The allocated bytes that it is charged for. They follow the reports, unless those exceed what was
    /// promised and do not fit: a disk owes nothing to a replica that the primary does without.
    charged: Option<u64>,
    /// What it has allocated lately. It fades with each reading.
    growth: u64,
    /// The highest offer that a primary may still act on. Invariant: at least the current one.
    promised: u64,
    /// While a confirmation is awaited, the highest offer with the current serial.
    /// Invariant: between the current offer and `promised`.
    peak: Option<u64>,
}

/// An open volume's part in one reading, in bytes.
#[derive(Clone, Copy, Debug)]
struct Charge {
    /// What its file system can have without taking more of the disk than it is charged for.
    base: u64,
    /// What it takes beside that.
    overhead: u64,
    /// How much more its `size` lets it use.
    wanted: u64,
    growth: u64,
}

/// The account of one disk. `K` names a volume.
#[derive(Clone, Debug)]
pub struct Account<K> {
    /// One entry for each replica that the host has open.
    open: BTreeMap<K, Entry>,
    /// The size to which the history of each closed replica must be cut, if it is larger.
    closed_budgets: BTreeMap<K, u64>,
    unwritten: u64,
}

impl<K> Default for Account<K> {
    fn default() -> Self {
        Account { open: BTreeMap::new(), closed_budgets: BTreeMap::new(), unwritten: 0 }
    }
}

impl<K: Clone + Ord> Account<K> {
    /// Adds a volume whose replica has been opened. It is offered nothing before the next reading.
    pub fn on_opened(&mut self, volume: K) {
        self.closed_budgets.remove(&volume);
        self.open.insert(volume, Entry::default());
    }

    /// Ends the offers to a volume whose replica has been closed, and with it its connections.
    pub fn on_closed(&mut self, volume: &K) {
        self.open.remove(volume);
    }

    /// Returns the decision for a volume as of the last reading.
    #[must_use]
    pub fn decision(&self, volume: &K) -> Decision {
        self.open.get(volume).map_or_default(|entry| entry.decision)
    }

    /// Returns the closed volumes whose history must give way, each with the bytes that it may keep.
    #[must_use]
    pub fn closed_budgets(&self) -> &BTreeMap<K, u64> {
        &self.closed_budgets
    }

    /// Returns the free space that file systems have allocated, in bytes. No other file may take it.
    #[must_use]
    pub fn unwritten_bytes(&self) -> u64 {
        self.unwritten
    }

    /// Records what a volume's replicas have answered.
    pub fn on_terms(&mut self, volume: &K, terms: &Terms) {
        let Some(entry) = self.open.get_mut(volume) else { return };
        let earlier = core::mem::replace(&mut entry.mounted, terms.mounted);
        if let Some(Mounted { allocated, .. }) = terms.mounted {
            let grown = earlier.map_or(0, |it| allocated.saturating_sub(it.allocated));
            entry.growth = entry.growth.saturating_add(grown);
            if allocated <= entry.promised.max(entry.charged.unwrap_or(0)) {
                entry.charged = Some(allocated);
            }
        }

        if terms.confirmed == Some(entry.decision.offer.serial) {
            entry.promised = entry.peak.take().unwrap_or(entry.promised);
        }
    }

    /// Decides anew for all volumes.
    pub fn on_reading(&mut self, reading: &Reading<K>) {
        let reserve = (reading.total / 20).clamp(RESERVE_BYTES.0, RESERVE_BYTES.1);
        let reserve = reserve.saturating_sub(reading.reserved);
        let mut assets = reading.free;
        let mut debts = reserve;

        for (_, closed) in reading.volumes.iter().filter(|(it, _)| !self.open.contains_key(it)) {
            debts += closed.recorded.min(MAX_VOLUME_BYTES).saturating_sub(closed.image);
        }

        self.unwritten = debts - reserve;

        let mut charges = Vec::new();
        for (volume, entry) in &mut self.open {
            let holding = reading.volumes.get(volume).copied().unwrap_or_default();
            entry.decision.holding = holding;
            entry.growth -= entry.growth.div_ceil(16);
            let charge = entry.charge(reading.total);
            assets += holding.image + holding.logs + holding.history;
            debts += charge.base + charge.overhead;
            charges.push(charge);
        }

        for (entry, charge) in self.open.values_mut().zip(&mut charges) {
            let Some(Mounted { allocated, .. }) = entry.mounted else { continue };
            if allocated <= charge.base + assets.saturating_sub(debts) {
                debts -= charge.base + charge.overhead;
                entry.charged = Some(allocated);
                *charge = entry.charge(reading.total);
                debts += charge.base + charge.overhead;
            } else {
                charge.wanted = 0;
            }
        }

        let unwritten =
            |it: &Entry| it.decision.allocated.saturating_sub(it.decision.holding.image);
        self.unwritten += self.open.values().map(unwritten).sum::<u64>();

        let (pool, deficit) = (assets.saturating_sub(debts), debts.saturating_sub(assets));
        self.make_offers(&charges, pool, deficit, reserve);
        self.press_histories(reading, reserve);
    }

    /// `pool` is the space that nothing is charged for, and `deficit` what the disk lacks instead.
    fn make_offers(&mut self, charges: &[Charge], pool: u64, deficit: u64, reserve: u64) {
        let unused = |(entry, it): (&Entry, &Charge)| entry.promised.saturating_sub(it.base);
        let unused: u64 = self.open.values().zip(charges).map(unused).sum();
        let mut unpromised = pool.saturating_sub(unused);
        let overpromised = unused.saturating_sub(pool);
        // Other files take promised space all the time, and the reserve covers a little of that.
        let mut is_wanted = unused > pool + reserve / 4;

        let shares = divide(pool, charges);
        for ((entry, charge), share) in self.open.values_mut().zip(charges).zip(shares) {
            let target = (charge.base + share).saturating_sub(deficit);
            // What was allocated without a promise may be deleted by now, and promised to another volume.
            let held = entry.promised.max(charge.base.saturating_sub(overpromised));
            let bytes = target.min(held + unpromised);
            unpromised -= bytes.saturating_sub(held);
            is_wanted |= target - bytes > share / 8;

            entry.promised = entry.promised.max(bytes);
            entry.peak = entry.peak.map(|peak| peak.max(bytes));
            entry.decision.offer.bytes = bytes;
            entry.decision.is_waiting = target - bytes > share / 2;
            entry.decision.room = round_down((charge.base + pool).saturating_sub(deficit));
        }

        // A confirmation costs the primary a commit, so it is requested only for space that is needed.
        for Entry { decision: Decision { offer, .. }, promised, peak, .. } in self.open.values_mut()
        {
            if is_wanted && peak.is_none() && offer.bytes < *promised {
                offer.serial += 1;
                *peak = Some(offer.bytes);
            }
            invariant!(
                (offer.bytes..=*promised).contains(&peak.unwrap_or(*promised)),
                "a promise covers every offer that may be in use"
            );
        }
    }

    /// Takes the space that the disk needs from the largest histories.
    fn press_histories(&mut self, reading: &Reading<K>, reserve: u64) {
        let lead = (reading.total / 32).clamp(LEAD_BYTES.0, LEAD_BYTES.1);
        let lack = |leads: u64| (reserve + leads * lead).saturating_sub(reading.free);
        let mut sizes: Vec<u64> =
            self.open.values().map(|it| it.decision.holding.history).collect();
        sizes.sort_unstable();
        let thin_above = level(&sizes, lack(3));

        // A closed history cannot be thinned out.
        let closed = || reading.volumes.iter().filter(|(it, _)| !self.open.contains_key(it));
        sizes.extend(closed().map(|(_, it)| it.history));
        sizes.sort_unstable();
        let most = level(&sizes, lack(1));
        // The largest may be unable to give way, so the reserve is restored by all.
        let budget = |history: u64| {
            most.map(|it| if lack(0) > 0 { it.min(history.saturating_sub(lack(0))) } else { it })
        };

        let cut = |(volume, it): (&K, &Holding)| {
            Some((volume.clone(), budget(it.history).filter(|bytes| *bytes < it.history)?))
        };
        self.closed_budgets = closed().filter_map(cut).collect();

        let merge_bytes = Some(reading.free.saturating_sub(reserve + lead));
        for Entry { decision, .. } in self.open.values_mut() {
            let shorten_above = budget(decision.holding.history);
            decision.pressure = Pressure { thin_above, shorten_above, merge_bytes };
            decision.is_tight = lack(4) > 0;
        }
    }
}

impl Entry {
    fn charge(&mut self, total: u64) -> Charge {
        let holding = self.decision.holding;
        let size = self.mounted.and_then(|it| it.size);
        let journal = journal_bytes(total.min(size.unwrap_or(u64::MAX)));
        let known = self.charged.unwrap_or(holding.recorded).min(MAX_VOLUME_BYTES);
        // An import, or a primary of 0.3.0, fills the image without a report.
        let allocated = match self.mounted {
            Some(_) => known,
            None => known.max(holding.image.saturating_sub(journal)),
        };

        // What the files take beyond that is inode tables and checksums, which deleting does not free.
        let stored = holding.image + holding.logs;
        let overhead = (journal + LOGS_BYTES).max(stored.saturating_sub(allocated + DELETED_BYTES));
        let base = allocated.max(stored.saturating_sub(overhead));

        self.decision.allocated = allocated;
        self.decision.to_record =
            if known > holding.image { known.next_multiple_of(RECORD_BYTES) } else { 0 };

        let wanted = size.unwrap_or(u64::MAX).min(MAX_VOLUME_BYTES).saturating_sub(base);
        Charge { base, overhead, wanted, growth: self.growth.min(MAX_VOLUME_BYTES) + IDLE_BYTES }
    }
}

/// Divides half of `pool` evenly, and half by growth. What a volume cannot use goes to the others.
fn divide(mut pool: u64, charges: &[Charge]) -> Vec<u64> {
    let growth: u128 = charges.iter().map(|it| u128::from(it.growth)).sum();
    let weight = |it: &Charge| growth + charges.len() as u128 * u128::from(it.growth);
    let mut weights: u128 = charges.iter().map(weight).sum();

    let mut order: Vec<(usize, &Charge)> = charges.iter().enumerate().collect();
    order.sort_by_key(|(_, it)| it.wanted);
    let mut shares = alloc::vec![0; charges.len()];
    for (index, charge) in order {
        shares[index] = charge.wanted.min((u128::from(pool) * weight(charge) / weights) as u64);
        pool -= shares[index];
        weights -= weight(charge);
    }
    shares
}

/// Returns the size to which the largest of the ascending `sizes` must be cut to free `lack` bytes.
fn level(sizes: &[u64], lack: u64) -> Option<u64> {
    if lack == 0 {
        return None;
    }

    let mut left = sizes.iter().sum::<u64>().saturating_sub(lack);
    for (index, size) in sizes.iter().enumerate() {
        let even = left / (sizes.len() - index) as u64;
        if *size >= even {
            return Some(even);
        }
        left -= size;
    }
    Some(0)
}

fn round_down(bytes: u64) -> u64 {
    let shift = (u64::BITS - bytes.leading_zeros()).saturating_sub(7);
    (bytes >> shift << shift).min(MAX_VOLUME_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    fn pressures(free: u64, histories: [u64; 2]) -> [Pressure; 2] {
        let holding = |history| Holding { history, ..Holding::default() };
        let volumes = histories.map(holding).into_iter().enumerate().collect();
        let mut account = Account::default();
        (0..2).for_each(|volume| account.on_opened(volume));
        account.on_reading(&Reading { total: 700 * MB, free, reserved: 0, volumes });
        [0, 1].map(|volume| account.decision(&volume).pressure)
    }

    #[test]
    fn the_nodes_own_reserve_takes_nothing_from_the_volumes() {
        let decision = |reserved| {
            let mut account = Account::default();
            account.on_opened(0);
            let (total, free) = (700 * MB, 500 * MB - reserved);
            account.on_reading(&Reading { total, free, reserved, volumes: BTreeMap::new() });
            account.decision(&0)
        };
        assert_eq!(decision(10 * MB), decision(0));
    }

    #[test]
    fn the_largest_history_thins_out_and_then_gets_shorter() {
        let histories = [400 * MB, 10 * MB];
        let [roomy, _] = pressures(200 * MB, histories);
        assert_eq!((roomy.thin_above, roomy.shorten_above), (None, None));
        let [tight, _] = pressures(120 * MB, histories);
        assert!(tight.thin_above.unwrap() < 400 * MB && tight.shorten_above.is_none());
        let [large, small] = pressures(60 * MB, histories);
        assert!((370 * MB..400 * MB).contains(&large.shorten_above.unwrap()));
        assert!(small.shorten_above.unwrap() > 10 * MB);
    }
}
