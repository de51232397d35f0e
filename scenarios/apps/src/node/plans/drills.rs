//! Zones on a healthy network meet one incident at a time. Under random faults almost any outage is
//! excusable. Here the program must fail over to the documented zone in the documented time.

use quorate_core::apps::zone::witness::Terms;
use quorate_sim::{Fault, Plan, Rng, SimTime, ms, secs};

use super::{Script, regions, updates};
use crate::node::sites::{Sites, WITNESS, name};
use crate::node::system::{Assumptions, Deployment, Expectation, Op};

struct Drills<'a> {
    script: Script<'a>,
    at: SimTime,
    primary: usize,
}

impl Drills<'_> {
    fn has_witness(&self) -> bool {
        self.script.sites.sizes.len() > WITNESS
    }

    fn is_fail_safe(&self) -> bool {
        !self.has_witness() && self.script.sites.zones.is_some()
    }

    /// Gives a command on the last node of a zone, at least `after_s` after the previous one.
    fn op(&mut self, after_s: u64, zone: usize, op: Op) {
        self.at = self.at.after_us(secs(after_s) + self.script.rng.below(ms(300)));
        self.script.op(self.at, self.script.sites.members(zone).end - 1, op);
    }

    fn expect(&mut self, within_s: u64, zone: usize, expectation: Expectation) {
        self.op(within_s, zone, Op::Expect(expectation));
    }

    /// Crashes, pauses or isolates a zone, and returns when that ends.
    fn lose(&mut self, zone: usize, lasts_us: u64) -> SimTime {
        let sites = self.script.sites;
        let cut_us = self.script.rng.any(&[1, lasts_us + secs(4)]);
        let kind = self.script.below(3);
        let others: Vec<usize> =
            (0..sites.nodes()).filter(|it| sites.zone_of(*it) != zone).collect();
        for node in sites.members(zone) {
            let faults = [
                Fault::crash(node),
                Fault::Pause { node, lasts_us },
                Fault::split(&[node], &others),
            ];
            self.script.fault(self.at.after_us(1), faults[kind].clone().lasting(lasts_us));
            // A site's machines may return before its uplink does.
            self.script.fault(self.at.after_us(1), faults[2].clone().lasting(cut_us));
        }
        self.at.after_us(lasts_us)
    }

    fn stop_and_start(&mut self) {
        self.op(0, self.primary, Op::Stop);
        self.expect(3, self.primary, Expectation::Stopped);
        self.op(0, self.primary, Op::Start);
        self.expect(5, self.primary, Expectation::Started);
    }

    fn switch_over(&mut self) {
        let members = self.script.sites.members(self.primary);
        // A zone is reached through any of its nodes.
        if members.len() > 1 && self.script.rng.one_in(2) {
            self.script.fault(self.at.after_us(1), Fault::crash(members.start).lasting(secs(25)));
            self.expect(12, self.primary, Expectation::Running);
        }
        self.primary = 1 - self.primary;
        let lossless = self.script.rng.one_in(2);
        self.op(0, self.primary, Op::Promote { is_confirmed: true, lossless });
        self.expect(15, self.primary, Expectation::HandedOver);
    }

    fn lose_another_zone(&mut self) {
        let is_witness = self.has_witness() && self.script.rng.one_in(2);
        self.lose(if is_witness { WITNESS } else { 1 - self.primary }, secs(13));
        let expected =
            if self.is_fail_safe() { Expectation::Stopped } else { Expectation::Running };
        self.expect(12, self.primary, expected);
        self.expect(18, self.primary, Expectation::Running);
    }

    fn lose_the_primary(&mut self) {
        let lost = self.primary;
        self.primary = 1 - lost;
        let back = self.lose(lost, secs(if self.has_witness() { 20 } else { 38 }));
        if !self.has_witness() {
            self.expect(12, self.primary, Expectation::Unlisted);
            self.op(0, self.primary, Op::Promote { is_confirmed: true, lossless: false });
        }
        self.expect(if self.has_witness() { 18 } else { 24 }, self.primary, Expectation::Running);
        self.at = back;
        self.expect(18, lost, Expectation::Stopped);
    }

    /// These incidents leave no healthy deployment behind.
    fn finish(&mut self) {
        let members = self.script.sites.members(self.primary);
        let standby = 1 - self.primary;
        match self.script.below(3) {
            0 if self.has_witness() && members.len() == 1 => {
                let deleted = self.script.below(self.script.sites.databases.len());
                let deleted = self.script.rng.one_in(2).then_some(deleted);
                self.op(0, self.primary, Op::FailDisk(deleted));
                self.expect(45, standby, Expectation::Running);
            }
            1 if self.has_witness() => {
                self.op(0, self.primary, Op::Stop);
                self.expect(2, standby, Expectation::Stopped);
                self.lose(self.primary, secs(20));
                self.expect(18, standby, Expectation::Stopped);
            }
            // A shutdown waits for only two seconds, which is too short for a distant zone.
            2 if self.script.plan.regions.is_none() => {
                for node in members {
                    self.script.op(self.at.after_us(1), node, Op::Shutdown);
                    self.script
                        .fault(self.at.after_us(secs(10)), Fault::crash(node).lasting(secs(1)));
                }
                self.expect(10, standby, Expectation::EveryCommit);
            }
            _ if self.has_witness() && self.script.sites.zones.is_none() => {
                self.op(0, WITNESS, Op::Remove);
                self.expect(4, self.primary, Expectation::Running);
                self.lose(WITNESS, secs(10));
                self.lose(standby, secs(10));
                self.expect(9, self.primary, Expectation::Running);
            }
            _ => {
                self.op(0, standby, Op::Remove);
                self.expect(12, self.primary, Expectation::Running);
                self.expect(0, standby, Expectation::Released);
            }
        }
    }
}

pub(super) fn node_drills(seed: u64) -> (Deployment, Plan<Op>) {
    let mut rng = Rng::stream(seed, "drills", 0);
    let mut sizes = rng.any(&[[1, 1], [1, 1], [1, 1], [3, 1], [1, 3]]).to_vec();
    sizes.extend(rng.one_in(2).then_some(1));
    let mut sites = Sites { sizes, pool: None, hooks: None, ..updates::sites(false) };
    // A hung disk takes ten seconds to notice, which count as lag.
    sites.terms.lag = Terms::default().lag;
    sites.databases.extend(rng.one_in(2).then(|| name("more")));
    if rng.one_in(2) {
        sites.add_federation();
    }
    let mut plan =
        Plan { settle_us: secs(180), poll_us: ms(250), ..Plan::calm(SimTime::secs(999)) };
    plan.regions = rng.one_in(2).then(|| regions(&sites, &mut rng));
    let script = Script { sites: &sites, incidents: Vec::new(), victims: Vec::new(), rng, plan };
    let mut drills = Drills { script, at: SimTime::secs(10), primary: 0 };
    let all = [
        Drills::stop_and_start,
        Drills::switch_over,
        Drills::lose_another_zone,
        Drills::lose_the_primary,
    ];
    for _ in 0..drills.script.below(3) {
        drills.script.rng.any(&all)(&mut drills);
    }
    drills.finish();
    let plan = Plan { active: drills.at.after_us(secs(2)), ..drills.script.plan };
    let assumptions = Assumptions { is_calm: true, steady_clocks: true, ..Assumptions::default() };
    (Deployment::new(sites, assumptions), plan)
}
