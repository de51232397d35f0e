//! The scenario `fleet`: releases of every kind in any order, all outcomes, operator actions and
//! invalid input, under every fault from which a fleet must recover. It must reach every command,
//! event and refusal.

use quorate_core::quorum::Refusal;
use quorate_sim::{Plan, Rng, SimTime, secs};

use super::pairs::fleet_pairs;
use super::plans::{bad_manners, patient, some};
use super::{Fleet, FleetOp, MAINTAINERS, Release, RunOutcome, coverage};
use crate::scenario::{Drawn, Named};

pub(crate) static SCENARIOS: [Named; 2] = [
    Named {
        name: "fleet",
        system: "fleet",
        about: "all kinds of release, operator action and fault, with well-behaved and faulty transports",
        marks: coverage::EVERY,
        trial: &(fleet as Drawn<Fleet>),
    },
    Named {
        name: "fleet_pairs",
        system: "fleet",
        about: "every pair of faults, invalid inputs, and maintainer and operator actions",
        marks: coverage::PAIRED,
        trial: &(fleet_pairs as Drawn<Fleet>),
    },
];

/// Duration of the active phase, in seconds.
const ACTIVE_S: u64 = 80;
/// Number of releases proposed.
const RELEASES: u64 = 12;
/// Number of actions by operators, builders and forgers.
const WORDS: u64 = 20;
/// Number of refusal reasons that each seed tests.
const REFUSALS: u64 = 10;
/// Number of signers: the maintainers and their possible successors.
const SIGNERS: u64 = 8;

/// Versions in ascending order, in the formats that people use.
const VERSIONS: [&str; 12] = [
    "0.9.0",
    "1.0.0-rc.1",
    "v1.0.0",
    "1.0.0+linux",
    "1.0.1",
    "1.1.0",
    "1.2.0",
    "2.0.0-rc.1",
    "2.0.0",
    "2.0.1",
    "3.0.0",
    "10.0.0",
];

const FATES: [RunOutcome; 8] = [
    RunOutcome::Runs,
    RunOutcome::Runs,
    RunOutcome::Runs,
    RunOutcome::Fails,
    RunOutcome::TimesOut,
    RunOutcome::CannotBegin,
    RunOutcome::IsNotThere,
    RunOutcome::StopsItsNode,
];

fn one<T: Copy>(rng: &mut Rng, of: &[T]) -> T {
    *rng.pick(of).expect("the list of choices should not be empty")
}

/// Returns a fleet of random size with random valid settings.
fn settings(seed: u64) -> (Fleet, Rng) {
    let (mut fleet, mut rng) = some(seed, "fleet");
    fleet.nodes = if rng.below(4) == 0 { 1 + rng.below(3) as usize } else { fleet.nodes };
    fleet.clusters = 1 + rng.below(3) as usize;
    fleet.carriers.push(bad_manners(&mut rng));
    fleet.quorum = one(&mut rng, &[3, 3, 3, 2, 2, 1, u32::from(MAINTAINERS)]);
    fleet.policy.enough_percent = one(&mut rng, &[0, 0, 50, 90, 100]);
    fleet.policy.failures_max = rng.below(4) as u32;
    fleet.policy.soak_us = one(&mut rng, &[0, 0, secs(4)]);
    fleet.lifetime_s = one(&mut rng, &[30 * 86_400, 30 * 86_400, 60]);
    fleet.frozen_after_s = one(&mut rng, &[86_400, 25]);
    fleet.installed = (rng.below(2) == 0).then(|| ("1.0.0".to_owned(), 1));
    if rng.below(4) == 0 {
        fleet.tampered.insert(rng.below(fleet.nodes as u64) as usize);
    }
    for hash in 1..=6 {
        fleet.fates.insert(hash, one(&mut rng, &FATES));
    }
    if seed % 3 == 2 {
        // Slow fetches let other inputs arrive during a fetch.
        fleet.fetch_us = secs(8);
    }
    (fleet, rng)
}

/// Returns a random release for time `at_s`. Versions usually increase over time.
fn release(rng: &mut Rng, at_s: u64) -> Release {
    let newest = at_s * VERSIONS.len() as u64 / ACTIVE_S;
    let version = |at: u64| VERSIONS[(at as usize).min(VERSIONS.len() - 1)];
    let about = (newest + rng.below(4)).saturating_sub(2);
    let mut release = Release::new(version(about), 1 + rng.below(6) as u8);
    match rng.below(8) {
        0 => release.elsewhere = true,
        1 => release.required_by_s = Some((at_s + one(rng, &[5, 20, 500])).saturating_sub(10)),
        2 | 3 => release.rollback_of = Some(version(about + rng.below(4)).to_owned()),
        _ => {}
    }
    release
}

/// Has some maintainers sign within two seconds, usually at every transport. Some have wrong
/// clocks.
fn propose(
    fleet: &Fleet,
    mut plan: Plan<FleetOp>,
    rng: &mut Rng,
    at_s: u64,
    what: &Release,
) -> Plan<FleetOp> {
    let quorum = u64::from(fleet.quorum);
    let count = one(rng, &[1, quorum - 1, quorum, quorum, quorum + 1, SIGNERS]);
    let first = rng.below(SIGNERS);
    for maintainer in (0..count).map(|n| ((first + n) % SIGNERS) as u8) {
        let off_s = if rng.below(12) == 0 { one(rng, &[-100, 600, 899, 905, 920]) } else { 0 };
        let lasts_s = (rng.below(8) == 0).then(|| 10 + rng.below(40) as u32);
        let at = SimTime::ms(at_s * 1_000 + rng.below(2_000));
        let only = (rng.below(6) == 0).then(|| fleet.nodes + rng.below(3) as usize);
        let act =
            FleetOp::Sign { maintainer, what: what.clone(), at_s: at_s as i64 + off_s, lasts_s };
        for carrier in fleet.carriers().filter(|carrier| only.is_none_or(|only| only == *carrier)) {
            plan = plan.op(at, carrier, act.clone());
        }
    }
    plan
}

/// Returns a random action by a party other than a maintainer, and the node where it happens.
fn word(fleet: &Fleet, rng: &mut Rng, releases: &[Release]) -> (usize, FleetOp) {
    let node = rng.below(fleet.nodes as u64) as usize;
    let other = rng.below(fleet.nodes as u64) as usize;
    let carrier = fleet.nodes + rng.below(3) as usize;
    let release =
        rng.pick(releases).expect("at least one release should have been proposed").clone();
    match rng.below(12) {
        0 => (node, FleetOp::Hold(true)),
        1..=3 => (node, FleetOp::Hold(false)),
        4 => (node, FleetOp::Away(other, true)),
        5 => (node, FleetOp::Away(other, false)),
        6..=8 => (node, FleetOp::Retry(release)),
        9 => (node, FleetOp::Fate(release.hash, one(rng, &FATES))),
        10 => (carrier, FleetOp::Claim(release)),
        _ => (carrier, FleetOp::Again),
    }
}

fn fleet(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (fleet, mut rng) = settings(seed);
    let mut plan = patient(Plan::new(SimTime::secs(ACTIVE_S)));
    let mut releases = Vec::new();
    for _ in 0..RELEASES {
        let at_s = 1 + rng.below(ACTIVE_S - 5);
        let what = release(&mut rng, at_s);
        plan = propose(&fleet, plan, &mut rng, at_s, &what);
        if rng.below(4) == 0 {
            // Other maintainers vote for a different artifact under the same version.
            let other = Release { hash: 1 + what.hash % 6, ..what.clone() };
            plan = propose(&fleet, plan, &mut rng, at_s, &other);
        }
        releases.push(what);
    }
    for _ in 0..WORDS {
        let (node, act) = word(&fleet, &mut rng, &releases);
        plan = plan.op(SimTime::ms(2_000 + rng.below((ACTIVE_S - 3) * 1_000)), node, act);
    }
    for number in (0..REFUSALS).map(|n| (seed * REFUSALS + n) % Refusal::ALL.len() as u64) {
        let node = rng.below(fleet.nodes as u64) as usize;
        let at = SimTime::ms(5_000 + rng.below((ACTIVE_S - 5) * 1_000));
        plan = plan.op(at, node, FleetOp::Odd(Refusal::ALL[number as usize]));
    }
    if rng.below(3) == 0 {
        for maintainer in 0..MAINTAINERS {
            let act = FleetOp::TakeBack { maintainer, at_s: ACTIVE_S as i64 - 8 };
            plan = plan.op(SimTime::secs(ACTIVE_S - 8), fleet.nodes, act);
        }
    }
    let plan = end(&fleet, plan, &mut rng);
    let plan = hesitations(&fleet, plan, &mut rng);
    (fleet, plan)
}

/// Adds a slow backfill on one node, and has some nodes mark another as away and then back.
fn hesitations(fleet: &Fleet, mut plan: Plan<FleetOp>, rng: &mut Rng) -> Plan<FleetOp> {
    let (node, from_ms) = (rng.below(fleet.nodes as u64) as usize, rng.below(ACTIVE_S * 500));
    for nth in 0..rng.below(5) {
        plan = plan.op(SimTime::ms(from_ms + nth * 20_000), node, FleetOp::Listen);
    }
    let (other, from_ms) = (rng.below(fleet.nodes as u64) as usize, rng.below(ACTIVE_S * 1_000));
    let back_ms = from_ms + 1 + (rng.below(20_000) >> rng.below(8));
    for node in (0..fleet.nodes).filter(|_| rng.below(2) == 0) {
        plan = plan.op(SimTime::ms(from_ms), node, FleetOp::Away(other, true));
        plan = plan.op(SimTime::ms(back_ms), node, FleetOp::Away(other, false));
    }
    plan
}

/// Adds the ending: possibly a maintainer succession, a resend of all votes after the faults end,
/// and often a resume with a working release.
fn end(fleet: &Fleet, mut plan: Plan<FleetOp>, rng: &mut Rng) -> Plan<FleetOp> {
    let (changes, goes_on) = (rng.below(4) == 0, rng.below(2) == 0);
    let last = Release::new("99.0.0", 99);
    for node in 0..fleet.nodes {
        let heirs = FleetOp::Succeed(vec![0, 3, 4, 5]);
        if changes {
            let at = SimTime::ms(20_000 + rng.below(20_000));
            plan = plan.op(at, node, heirs.clone()).op(SimTime::secs(ACTIVE_S + 1), node, heirs);
        }
        if goes_on {
            plan = plan.op(SimTime::secs(ACTIVE_S + 3), node, FleetOp::Hold(false));
        }
    }
    if goes_on {
        plan = propose(fleet, plan, rng, ACTIVE_S - 4, &last);
    }
    plan.op(SimTime::secs(ACTIVE_S + 2), fleet.nodes, FleetOp::Again)
}
