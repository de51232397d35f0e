//! A real owner and a real mirror, whose hosts answer at once: leases on secondary stores, the
//! accounting of blobs, [reads](demand), and [whom the mirror admits](admission).

use std::collections::BTreeMap;

use quorate_app_scenarios::fuzz::{Case, Functions, Mark, repeated};
use quorate_core::entry::Link;
use quorate_core::hash::Hash;
use quorate_core::identity::Identity;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Input, Machine, NodeId, Recorded, Time, WallTime};
use quorate_core::mirror::accounting::{Accounting, NEW_STORE_BYTES, Terms, Trust};
use quorate_core::mirror::audit::Verdict;
use quorate_core::mirror::statement::Signed;
use quorate_core::mirror::{Command, Config, Event, Mirror, Record, Selection, Using};
use quorate_core::store::Founding;
use quorate_sim::{Plan, Rng, ensure, require};

use crate::memo::{remembered, remembered_identity};
use crate::scenario::{Named, scenarios};

mod admission;
mod demand;
mod evidence;

pub(crate) static SCENARIOS: [Named; 2] = scenarios! { "mirrors", Functions;
    mirror_notices "an operator evicts stores again and again, and either end gets messages of the wrong kind" [];
    mirror_stores "a mirror keeps an owner's secondary stores and blobs, rotates its key, shares its bucket and is replaced" ["blobs refused", "over quota"];
};

const UNIT: u64 = NEW_STORE_BYTES;
const TERMS: Terms = Terms {
    quota_bytes: 100 * UNIT,
    owner_quota_bytes: 20 * UNIT,
    lease_ms: LEASE_MS,
    grace_ms: 100,
};
const LEASE_MS: u64 = 60_000;
/// The secondary stores. Store 0 is the main one.
const STORES: core::ops::Range<u8> = 1..4;

fn identity(n: u8) -> Identity {
    remembered_identity([n; 32])
}

fn founding(n: u8) -> Founding {
    Founding { founder: NodeId([0; 32]), nonce: [n; 16] }
}

fn boot(at: usize) -> Mirror {
    let terms = (at == 1).then_some(TERMS);
    Mirror::new(Config {
        identity: identity(1 + at as u8),
        verify: remembered,
        terms,
        audit_every_ms: 1 << 40,
    })
}

fn store(n: u8) -> Hash {
    founding(n).store()
}

/// An owner (machine 0) and its mirror (machine 1), whose hosts answer at once.
struct Pair {
    machines: [Mirror; 2],
    ids: [NodeId; 2],
    now: Time,
    steps: u64,
    is_linked: bool,
    /// The audits that wait for the owner's host.
    audits: Vec<u64>,
    /// The size limit of each store's log.
    limits: SortedMap<Hash, u64>,
    records: [Vec<Record>; 2],
}

impl Pair {
    fn new() -> Pair {
        let machines = [0, 1].map(boot);
        let ids = [1, 2].map(|n| identity(n).id());
        let (audits, limits, records) = Default::default();
        let mut pair = Pair {
            machines,
            ids,
            now: Time::ZERO,
            steps: 0,
            is_linked: false,
            audits,
            limits,
            records,
        };
        (0..2).for_each(|at| pair.restart(at));
        pair
    }

    fn restart(&mut self, at: usize) {
        if self.is_linked {
            self.link(false);
        }
        self.machines[at] = boot(at);
        self.records[at].iter().for_each(|record| self.machines[at].restore(record.clone()));
        self.step(at, Input::Start);
        let own = Command::Own { founding: founding(0), contacts: Vec::new(), entries: 1 };
        self.command(at, if at == 0 { own } else { Command::Surveyed });
    }

    fn trusted() -> Pair {
        let mut pair = Pair::new();
        let trust = Some(Trust { quota_bytes: None });
        pair.command(1, Command::Trust { node: pair.ids[0], trust });
        pair.use_mirror(None);
        pair
    }

    fn use_mirror(&mut self, token: Option<Signed>) {
        let (mirror, address) = (self.ids[1], "mirror:4470".into());
        let using = Using { mirror, address, token, priority: 4, leaving: false };
        self.link(true);
        self.command(0, Command::Use(Box::new(using)));
    }

    fn step(&mut self, at: usize, input: Input<Mirror>) {
        self.steps += 1;
        let wall = WallTime(1_000 + self.now.0 / 1_000);
        let cx = Cx { me: self.ids[at], now: self.now, wall, entropy: self.steps };
        let Recorded { events, sent, records, .. } =
            Recorded::step(&mut self.machines[at], cx, input);
        self.machines[at].check();
        self.records[at].extend(records);
        for event in events {
            match event {
                Event::Describe { ticket, owner, .. } => {
                    let tips = vec![Link { author: owner, seq: 1, hash: Hash::ZERO }];
                    self.command(1, Command::Described { ticket, tips, entries: 1 });
                }
                Event::Keep { founding, limit_bytes, .. } => {
                    self.limits.insert(founding.store(), limit_bytes);
                }
                Event::Limit { store, limit_bytes } => drop(self.limits.insert(store, limit_bytes)),
                Event::Forget(position) => self.records[at].retain(|it| it.position != position),
                Event::Compare { ticket, .. } => self.audits.push(ticket),
                _ => {}
            }
        }
        if self.is_linked {
            let from = self.ids[at];
            sent.into_iter()
                .for_each(|(_, message)| self.step(1 - at, Input::Message { from, message }));
        }
    }

    fn command(&mut self, at: usize, command: Command) {
        self.step(at, Input::Command(command));
    }

    fn link(&mut self, up: bool) {
        self.is_linked = up;
        [1, 0].into_iter().for_each(|at| self.step(at, Input::Link { peer: self.ids[1 - at], up }));
    }

    fn advance(&mut self, ms: u64) {
        let end = self.now.after_ms(ms);
        let due =
            |pair: &Pair| (0..2).filter_map(|at| Some((pair.machines[at].deadline()?, at))).min();
        while let Some((when, at)) = due(self).filter(|(when, _)| *when <= end) {
            self.now = when.max(self.now);
            self.step(at, Input::Tick);
        }
        self.now = end;
    }

    /// Selects random secondary stores. Returns the priority of each store that the mirror must keep.
    fn select(&mut self, rng: &mut Rng) -> SortedMap<u8, u8> {
        let priorities = [None, Some(None), Some(Some(1)), Some(Some(2))];
        let chosen: BTreeMap<_, _> =
            STORES.filter_map(|n| Some((n, rng.any(&priorities)?))).collect();
        let named = chosen.iter().map(|(n, priority)| (store(*n), *priority)).collect();
        let all = rng.one_in(4);
        self.command(0, Command::Select { mirror: self.ids[1], stores: Selection { all, named } });
        self.report();
        let kept = (0..STORES.end).filter(|n| *n == 0 || all || chosen.contains_key(n));
        kept.map(|n| (n, chosen.get(&n).copied().flatten().unwrap_or(4))).collect()
    }

    /// Reports the secondary stores, as the owner's host does.
    fn report(&mut self) {
        let mirror = self.ids[1];
        for n in STORES {
            let is_selected = self.machines[0].selection(&mirror).contains(&store(n));
            let mirrors = is_selected.then_some(mirror).into_iter().collect();
            let (founding, contacts) = (founding(n), Vec::new());
            self.command(0, Command::Secondary { founding, contacts, entries: 1, mirrors });
        }
    }

    fn accounting(&self) -> &Accounting {
        self.machines[1].accounting().expect("a mirror has accounts")
    }

    /// Returns the priority of each leased store.
    fn leased(&self) -> SortedMap<u8, u8> {
        let priority = |n| Some((n, self.accounting().get(&store(n))?.owners().next()?.1.priority));
        (0..STORES.end).filter_map(priority).collect()
    }
}

fn check_selection(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let mut pair = Pair::trusted();
    let mut expected = SortedMap::new();
    for _ in 0..=rng.below(4) {
        pair.link(rng.one_in(2));
        expected = pair.select(rng);
        pair.advance(rng.below(2 * LEASE_MS) >> rng.below(3));
    }
    pair.link(true);
    for _ in 0..3 {
        require(
            "a mirror keeps exactly the selected stores, with their priorities",
            &expected,
            &pair.leased(),
        )?;
        let listed = 1 + pair.machines[0].secondary_sides().count();
        require("an owner lists exactly the stores that it mirrors", &expected.len(), &listed)?;
        if rng.one_in(3) {
            pair.restart(rng.below(2) as usize);
            pair.report();
            pair.link(true);
        }
        pair.advance(LEASE_MS / 2);
    }
    let lost = store(rng.below(STORES.end.into()) as u8);
    pair.audits.clear();
    pair.command(0, Command::Audit(None));
    require("an audit covers every store", &expected.len(), &pair.audits.len())?;
    for ticket in pair.audits.clone() {
        if pair.machines[0].audited(ticket) == Some((pair.ids[1], lost)) {
            pair.command(0, Command::BlobsMissing(ticket));
        }
    }
    let owner = &pair.machines[0];
    for (of, side) in owner.sides().map(|side| (store(0), side)).chain(owner.secondary_sides()) {
        let failures = (side.verdict == Some(Verdict::Failed), side.audits.get(&Verdict::Failed));
        let expected = (of == lost, (of == lost).then_some(&1));
        require("missing blobs fail only the audit of their store", &expected, &failures)?;
    }
    // The journal is lost, but the stores are still on the disk.
    let mut emptied = Pair::new();
    emptied.command(1, Command::Found { founding: founding(1), bytes: UNIT });
    let kept = emptied.accounting().get(&store(1)).map(|it| it.bytes);
    require("a mirror keeps the stores that it finds", &Some(UNIT), &kept)?;
    let admitted = [pair.ids[1], NodeId([9; 32])].into_iter().filter(|it| owner.admits(it));
    require("an owner admits only its mirrors", &vec![pair.ids[1]], &admitted.collect())?;
    check_leaving(pair, rng)
}

fn check_leaving(mut pair: Pair, rng: &mut Rng) -> Result<(), String> {
    let is_reachable = rng.one_in(2);
    if !is_reachable {
        pair.link(false);
        pair.command(0, Command::Leave(pair.ids[1]));
        let mirrors = pair.machines[0].sides().count();
        require("an unreachable mirror is given up only by a second command", &1, &mirrors)?;
    }
    pair.command(0, Command::Leave(pair.ids[1]));
    if is_reachable {
        require("leaving a mirror ends every lease", &SortedMap::new(), &pair.leased())?;
    }
    let listed = pair.machines[0].sides().count() + pair.machines[0].secondary_sides().count();
    require("an owner forgets a mirror that it has left", &0, &listed)
}

fn check_promptness(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let mut pair = Pair::trusted();
    pair.select(rng);
    let priorities = pair.select(rng);
    require("a new selection takes effect at once", &priorities, &pair.leased())?;
    // This mirror refuses the owner.
    let mut pair = Pair::new();
    pair.use_mirror(None);
    pair.link(false);
    pair.command(0, Command::Leave(pair.ids[1]));
    let mirrors = pair.machines[0].sides().count();
    require("an owner does not wait for a mirror that never had its store", &0, &mirrors)
}

fn check_quota(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let mut pair = Pair::trusted();
    let stores: Vec<Hash> = pair.select(rng).keys().map(|n| store(*n)).collect();
    let mut logs = vec![UNIT; stores.len()];
    let mut blobs = vec![0; stores.len()];
    let quota = TERMS.owner_quota_bytes;
    for &store in &stores {
        pair.command(1, Command::Measured { store, bytes: UNIT, active: false });
    }
    for _ in 0..40 {
        let at = rng.below(stores.len() as u64) as usize;
        let store = stores[at];
        let bytes = rng.below(15 * UNIT);
        if rng.one_in(2) {
            let after = logs.iter().chain(&blobs).sum::<u64>() - blobs[at] + bytes;
            pair.command(1, Command::Blobs { store, bytes, is_request: true });
            let granted = pair.machines[1].blob_bytes(&store);
            let must_fit = bytes <= blobs[at] || after <= quota / 2;
            let is_refused = !must_fit && (after + UNIT > quota || granted != bytes);
            mark(if is_refused { "blobs refused" } else { "blobs accepted" });
            blobs[at] = if is_refused { blobs[at] } else { bytes };
            require("blobs are accepted if they leave room for entries", &blobs[at], &granted)?;
        } else {
            // The host measures a store before it lets the log grow to the limit.
            pair.command(1, Command::Measured { store, bytes: logs[at], active: true });
            logs[at] = bytes.min(pair.limits[&store]);
            let measured = Command::Measured { store, bytes: logs[at], active: true };
            let founding = pair.accounting().get(&store).ok_or("a leased store is kept")?.founding;
            pair.command(1, rng.any(&[measured, Command::Found { founding, bytes: logs[at] }]));
        }
        let used: u64 = logs.iter().chain(&blobs).sum();
        let charged = pair.accounting().account(&pair.ids[0]).map(|it| it.charged_bytes);
        require("an owner is charged for its logs and its blobs", &Some(used), &charged)?;
        ensure(used <= quota, "an owner never exceeds its quota", quota, used)?;
    }
    Ok(())
}

fn mirror_notices(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, admission::check_notices, 2)
}

fn mirror_stores(seed: u64) -> (Functions, Plan<Case>) {
    let check = |rng: &mut Rng, mark: Mark<'_>| {
        let all = [
            check_selection,
            check_quota,
            admission::check_keys,
            admission::check_grants,
            admission::check_eviction,
            evidence::check,
            check_promptness,
            demand::check,
        ];
        all.into_iter().try_for_each(|check| check(rng, mark))
    };
    repeated(seed, check, 8)
}
