//! Members read an owner's stores over weeks, which raises their priorities on the mirror.

use quorate_app_scenarios::fuzz::Mark;
use quorate_core::machine::{Cx, Input, Machine, Recorded, Time, WallTime};
use quorate_core::mirror::accounting::{Accounting, Terms, Trust};
use quorate_core::mirror::{Body, Command, Config, Event, Message, Mirror, Record};
use quorate_sim::{Rng, ensure, require};

use super::{STORES, TERMS, UNIT, founding, identity, store};
use crate::memo::remembered;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// A mirror whose one owner has leased each store for longer than the run.
struct Host {
    mirror: Mirror,
    limit: u8,
    now: Time,
    records: Vec<Record>,
}

fn boot(limit: u8) -> Mirror {
    let terms = Some(Terms { lease_ms: 100_000 * DAY_MS, ..TERMS });
    let config =
        Config { identity: identity(2), verify: remembered, terms, audit_every_ms: 1 << 40 };
    Mirror::new(config).with_read_priority(limit)
}

impl Host {
    fn new(limit: u8, priorities: &[u8]) -> Host {
        let mut host = Host { mirror: boot(limit), limit, now: Time::ZERO, records: Vec::new() };
        host.restart();
        let from = identity(1).id();
        host.command(Command::Trust { node: from, trust: Some(Trust { quota_bytes: None }) });
        for (n, &priority) in (0..).zip(priorities) {
            let founding = founding(n);
            let message =
                Message::Ask { serial: 1, founding, contacts: Vec::new(), priority, token: None };
            host.step(Input::Message { from, message });
        }
        host
    }

    fn restart(&mut self) {
        self.mirror = boot(self.limit);
        self.records.iter().for_each(|record| self.mirror.restore(record.clone()));
        self.step(Input::Start);
        self.command(Command::Surveyed);
    }

    fn step(&mut self, input: Input<Mirror>) {
        let cx = Cx { me: identity(2).id(), now: self.now, wall: WallTime(1_000), entropy: 0 };
        let Recorded { events, records, .. } = Recorded::step(&mut self.mirror, cx, input);
        self.mirror.check();
        self.records.extend(records);
        self.records.retain(|it| !events.contains(&Event::Forget(it.position)));
    }

    fn command(&mut self, command: Command) {
        self.step(Input::Command(command));
    }

    fn advance(&mut self, ms: u64) {
        self.now = self.now.after_ms(ms);
        self.step(Input::Tick);
    }

    fn accounting(&self) -> &Accounting {
        self.mirror.accounting().expect("a mirror has accounts")
    }

    fn priority(&self, n: u8) -> u8 {
        let lease = self.accounting().get(&store(n)).and_then(|it| it.owners().next());
        self.accounting().priority(&store(n), &lease.expect("the store is leased").1)
    }

    fn priorities(&self) -> Vec<u8> {
        (0..STORES.end).map(|n| self.priority(n)).collect()
    }

    /// Returns what each store may still take, and what the owner is charged.
    fn space(&self) -> Vec<u64> {
        let accounting = self.accounting();
        let stores = (0..STORES.end).map(store);
        let limits = stores.flat_map(|it| [accounting.limit_bytes(&it), accounting.blob_room(&it)]);
        limits
            .chain(accounting.accounts().flat_map(|(_, it)| [it.quota_bytes, it.charged_bytes]))
            .collect()
    }
}

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let limit = rng.any(&[0, 1, 2, 3, 5, 255]);
    let own: Vec<u8> = (0..STORES.end).map(|_| rng.any(&[0, 0, 1, 2, 3, 254])).collect();
    let mut host = Host::new(limit, &own);
    let space = host.space();
    for _ in 0..=rng.below(12) {
        let n = rng.below(STORES.end.into()) as u8;
        let before = host.priority(n);
        for _ in 0..=rng.below(3) {
            host.command(Command::Served(store(n)));
        }
        let raised = before.saturating_add(1).min(limit).max(own[usize::from(n)]);
        require(
            "an hour with reads raises a store by one, up to the limit",
            &raised,
            &host.priority(n),
        )?;
        require("reads change no quota", &space, &host.space())?;
        host.advance(rng.any(&[HOUR_MS, HOUR_MS, 20 * HOUR_MS, 2 * DAY_MS]));
        if rng.one_in(4) {
            let before = host.priorities();
            host.restart();
            require("a restart keeps the priorities", &before, &host.priorities())?;
        }
    }
    check_evictions(&host, &own)?;
    if rng.one_in(2) {
        return check_decay(host, &own);
    }
    host.limit = 0;
    host.restart();
    let left = host.records.iter().filter(|it| matches!(it.body, Body::Demand { .. })).count();
    require("without a limit, no record of reads remains", &(0, own), &(left, host.priorities()))
}

fn check_evictions(host: &Host, own: &[u8]) -> Result<(), String> {
    let mut accounting = host.accounting().clone();
    (0..STORES.end).for_each(|n| accounting.measure(&store(n), UNIT));
    require("reads evict nothing of an owner within its quota", &0, &accounting.plan(0).len())?;
    (0..STORES.end).for_each(|n| accounting.measure(&store(n), TERMS.owner_quota_bytes + 1));
    let number = |hash| (0..STORES.end).find(|n| store(*n) == hash);
    let order: Vec<u8> = accounting.plan(0).iter().filter_map(|it| number(it.store)).collect();
    require("reads save no store that exceeds the quota", &own.len(), &order.len())?;
    let raised: Vec<u8> = order.iter().map(|n| host.priority(*n)).collect();
    ensure(
        raised.is_sorted(),
        "raised stores go later",
        "ascending priorities",
        format!("{raised:?}"),
    )?;
    // All that rank below the limit count as one.
    let rank = |n: &u8| Some(own[usize::from(*n)]).filter(|it| *it >= host.limit);
    let ranks: Vec<Option<u8>> = order.iter().map(rank).collect();
    let promise = "reads displace no store that is ranked at the limit or above";
    ensure(ranks.is_sorted(), promise, "ascending ranks", format!("{ranks:?}"))
}

fn check_decay(mut host: Host, own: &[u8]) -> Result<(), String> {
    // No store was read in more hours than this.
    for _ in 0..host.limit.min(12) {
        let before = host.priorities();
        host.advance(DAY_MS);
        let after = host.priorities();
        let is_gradual = before
            .iter()
            .zip(&after)
            .all(|(old, new)| (0..=1).contains(&(i16::from(*old) - i16::from(*new))));
        ensure(
            is_gradual,
            "a day lowers a store by at most one",
            format!("{before:?}"),
            format!("{after:?}"),
        )?;
    }
    require(
        "without reads, every store returns to its owner's priority",
        &own.to_vec(),
        &host.priorities(),
    )
}
