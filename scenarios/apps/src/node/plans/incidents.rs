//! The incidents that consist of several faults and commands.

use quorate_sim::{Fault, Plan, Rng, SimTime, ms, secs};

use super::{SET_UP, Script};
use crate::node::disk::pages::PAGES;
use crate::node::sites::WITNESS;
use crate::node::system::{Damage, Op};

/// Maximum time between the start of a graceful shutdown and the end of the process, in
/// microseconds.
const SHUTDOWN_US: u64 = secs(5);

/// The application is stopped and migrated on one of three nodes, where a page rots before it starts.
pub(super) fn corrupt_migration(plan: Plan<Op>, rng: &mut Rng) -> Plan<Op> {
    let (at, node) = (SET_UP.after_us(rng.below(secs(2))), rng.below(3) as usize);
    let rot = Op::Damage(0, Damage::Corrupt(rng.below(PAGES as u64) as usize));
    let steps = [(0, Op::Stop), (3_000, Op::Migrate), (3_100, rot), (3_200, Op::Start)];
    steps
        .into_iter()
        .fold(plan, |plan, (after_ms, op)| plan.op(at.after_us(ms(after_ms)), node, op))
}

impl Script<'_> {
    pub(super) fn stop_and_start(&mut self, at: SimTime, node: usize, lasts_us: u64) {
        let (stopped, start) = (at.after_us(lasts_us * 2 / 5), at.after_us(lasts_us / 2));
        self.op(at, node, Op::Stop);
        self.op(start, node, Op::Start);
        if self.sites.sizes.len() > 1 {
            return;
        }
        if self.below(2) == 0 {
            return self.op(stopped, node, Op::Migrate);
        }
        for node in 0..self.sites.nodes() {
            self.op(stopped, node, Op::Unmount);
            let mount = start.after_us(self.duration(secs(4)));
            self.op(mount, node, Op::Mount);
        }
    }

    pub(super) fn interrupt_switchover(&mut self, at: SimTime, node: usize, cuts: bool) {
        self.op(at, node, Op::Promote { is_confirmed: true, lossless: true });
        let (later, zone) = (at.after_us(self.duration(secs(2))), self.sites.zone_of(node));
        if !cuts || zone == WITNESS {
            return self.op(later, node, Op::Interrupt);
        }
        let (lasts_us, lossless) = (secs(8) + self.duration(secs(12)), self.below(4) == 0);
        if self.below(4) == 0 {
            self.cut(later, (zone, 1 - zone), lasts_us);
        } else {
            for node in self.sites.members(zone) {
                self.op(at, node, Op::CutAtHandover(lasts_us / 1_000));
            }
        }
        self.promote(later.after_us(secs(2)), 1 - zone, lossless);
    }

    /// The first primary is cut off from its zone. Once it shows as down, the operator switches over.
    pub(super) fn evacuate(&mut self) {
        let rest: Vec<_> = self.sites.members(0).skip(1).collect();
        if !rest.is_empty() {
            let at = SET_UP.after_us(self.duration(secs(5)));
            self.separate(at, (&[0], &rest), secs(15));
            let noticed = at.after_us(secs(5) + self.duration(secs(3)));
            self.promote(noticed, 1, true);
        }
    }

    pub(super) fn promote_corrupt_zone(&mut self, at: SimTime, zone: usize) {
        let database = self.below(self.sites.databases.len());
        self.op(at, self.victims[zone], Op::Damage(database, Damage::Corrupt(PAGES - 1)));
        let at = at.after_us(self.duration(secs(4)));
        self.promote(at, zone, true);
    }

    pub(super) fn rolling_outage(&mut self, mut at: SimTime, lasts_us: u64) {
        let (victim, database) = (self.victims[0], self.below(self.sites.databases.len()));
        self.op(at, victim, Op::Damage(database, Damage::Corrupt(PAGES - 1)));
        let others = (0..self.sites.nodes()).rev().filter(|node| *node != victim);
        for (node, down_us) in others.zip([secs(2), secs(3) + lasts_us]) {
            self.fault(at, Fault::crash(node).lasting(down_us));
            at = at.after_us(down_us);
        }
    }

    pub(super) fn total_loss(&mut self, at: SimTime) {
        for node in 0..self.sites.nodes() {
            self.outage(at, node, false, ms(1));
        }
        let database = self.below(self.sites.databases.len());
        self.op(at.after_us(1), 0, Op::LoseAll(database));
    }

    pub(super) fn torn_write(&mut self, at: SimTime, node: usize) {
        let crash = at.after_us(secs(2));
        if crash < self.plan.active {
            self.op(at, node, Op::FailPower);
            self.outage(crash, node, false, 0);
        }
    }

    /// An operator in haste promotes again, here or in the other zone, without waiting.
    pub(super) fn promote(&mut self, mut at: SimTime, mut zone: usize, lossless: bool) {
        for _ in 0..[1, 1, 2, 3][self.below(4)] {
            let node = self.node_of(zone);
            self.op(at, node, Op::Promote { is_confirmed: true, lossless });
            (at, zone) = (at.after_us(self.duration(secs(3))), self.below(WITNESS));
        }
    }

    pub(super) fn damage(&mut self, at: SimTime, node: usize) {
        let (database, page) = (self.below(self.sites.databases.len()), self.below(PAGES));
        let kinds = [
            Damage::Delete,
            Damage::OlderCopy,
            Damage::PreviousCopy,
            Damage::Foreign,
            Damage::Wipe,
            Damage::WipeAndForeign,
            Damage::Corrupt(page),
            Damage::Corrupt(PAGES - 1),
        ];
        let damage = kinds[self.below(kinds.len())];
        // Files are often tampered with while their node is down.
        if self.below(3) == 0 {
            let down_us = ms(1) + self.duration(secs(4));
            self.fault(at, Fault::crash(node).lasting(down_us));
        }
        self.op(at.after_us(1), node, Op::Damage(database, damage));
        // The repair may be interrupted.
        if self.below(4) == 0 {
            let at = at.after_us(self.rng.below(secs(3)));
            self.torn_write(at, node);
        }
    }

    pub(super) fn outage(&mut self, mut at: SimTime, node: usize, is_graceful: bool, down_us: u64) {
        if is_graceful && at.after_us(SHUTDOWN_US) < self.plan.active {
            self.op(at, node, Op::Shutdown);
            at = at.after_us(1 + self.rng.below(SHUTDOWN_US));
        }
        let down_us = down_us + self.duration(secs(2));
        self.fault(at, Fault::crash(node).lasting(down_us));
    }
}
