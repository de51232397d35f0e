//! One registry executes [every kind of request](super::workload), without a cluster. A request then
//! costs so little that each is followed by reads, [watches](super::watchers) and snapshots.
//!
//! Properties: every result is that of a sequential store. The history is kept for its time and up
//! to its size. A snapshot restores the same registry, and a damaged one is refused.

use bytes::Bytes;
use quorate_app_scenarios::fuzz::{Case, Functions, Mark, repeated};
use quorate_core::registry::kv::{self, CHOSEN_LEASES, Keys, Rank, Select};
use quorate_core::registry::{
    Act, Command, Level, MAX_HISTORY_BYTES, Origin, Proposal, Refusal, Registry,
};
use quorate_sim::{Plan, Rng, ensure, require, violated};

use super::model::{Model, Part, Verdict};
use super::watchers::Watchers;
use super::workload::{Client, ELECTION};
use crate::scenario::{Named, scenarios};

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "cluster", Functions;
    ranges_alone "one registry executes any ranges and transactions, with streams of watches, a short history and snapshots"
        ["history trimmed", "watch event", "watch progress", "watch compacted"];
};

const SEQUENTIAL: &str = "a request's result is that of a sequential store";

/// An upper bound on what one generated request adds to the history.
const MAX_ENTRY_BYTES: u64 = 256 << 10;

struct Store {
    registry: Registry,
    model: Model,
    client: Client,
    now_ms: u64,
    /// The time of each revision.
    times_ms: Vec<u64>,
}

fn apply(registry: &mut Registry, at_ms: u64, act: Act) -> Option<Result<kv::Reply, kv::Error>> {
    registry.execute(registry.index() + 1, &Proposal { at_ms, origin: Origin::default(), act })
}

fn check_result(
    expected: &Verdict,
    actual: Result<Vec<kv::Outcome>, kv::Error>,
) -> Result<(), String> {
    match (expected, actual) {
        (Ok(parts), Ok(outcomes)) => {
            require(SEQUENTIAL, parts, &outcomes.into_iter().map(Part::from).collect())
        }
        (Ok(_), Err(why)) => Err(violated(SEQUENTIAL, "it succeeds", format!("refused: {why}"))),
        (Err(why), Ok(_)) => {
            Err(violated(SEQUENTIAL, format!("it is refused, because {why}"), "it succeeded"))
        }
        (Err(_), Err(_)) => Ok(()),
    }
}

impl Store {
    fn execute(&mut self, command: kv::Command) -> Result<(), String> {
        // A leader does not propose a command above the cluster's level.
        if Command::Kv(command.clone().into()).level() > self.registry.level() {
            return Ok(());
        }

        let expected = self.model.apply(&command);
        if let kv::Command::Txn(txn) = &command
            && txn.is_read_only()
        {
            check_result(&expected, self.registry.read_txn(txn).map(|it| it.outcomes))?;
        }
        let act = Act::Command(Command::Kv(command.into()));
        let result = apply(&mut self.registry, self.now_ms, act).ok_or("a request has a result")?;
        if self.model.is_dense && result == Err(Refusal::Full.into()) {
            ensure(
                self.registry.is_full(),
                "a refusal for lack of space raises the alarm",
                "an alarm",
                "none",
            )?;
        }
        if let Ok(reply) = &result {
            require("a reply has the registry's revision", &self.model.revision, &reply.revision)?;
        }
        check_result(&expected, result.map(|it| it.outcomes))
    }

    fn change(&mut self, rng: &mut Rng) -> Result<(), String> {
        self.now_ms += rng.below(2_000) >> rng.below(6);
        self.client.seen = self.model.revision;
        match rng.below(60) {
            0 => {
                let lease = CHOSEN_LEASES + 1 + rng.below(2);
                self.model.revoke(lease);
                apply(&mut self.registry, self.now_ms, Act::Command(Command::Revoke { lease }));
            }
            1 => {
                let bytes = Some(self.registry.size().1 + rng.any(&[0, 100, 1 << 20, 1 << 20]));
                let history_bytes = Some(rng.any(&[5_000, 1 << 30, 1 << 30]));
                let history_ms = Some(rng.any(&[3_000, 1 << 30]));
                self.execute(kv::Command::SetQuota { bytes, history_bytes, history_ms })?;
            }
            2..8 => {
                self.model.pass();
                apply(&mut self.registry, self.now_ms, Act::Beat { renewals: Vec::new() });
            }
            _ => {
                let command = self.client.command(rng);
                self.execute(command)?;
            }
        }
        self.times_ms.resize(self.model.revision as usize + 1, self.now_ms);
        require("only a change takes a revision", &self.model.revision, &self.registry.revision())
    }

    /// `before` is the size of the history before the last entry.
    fn check_history(&mut self, before: u64, mark: Mark<'_>) -> Result<(), String> {
        let dropped = self.registry.oldest().saturating_sub(1);
        if dropped < self.model.compacted || dropped <= self.model.trimmed {
            return Ok(());
        }
        mark("history trimmed");
        self.model.trimmed = dropped;
        if self.registry.quota().history_bytes < 1 << 30 {
            return Ok(());
        }
        // A revision that has expired stays so when the quota is raised.
        let age_ms = self.now_ms - self.times_ms[dropped as usize];
        ensure(
            age_ms > 3_000,
            "the history is kept for its time, if it fits",
            "3 s or more",
            format_args!("{age_ms} ms"),
        )?;
        let kept = MAX_HISTORY_BYTES::get();
        ensure(
            before + MAX_ENTRY_BYTES > kept,
            "the newest part of the history is kept at any age",
            kept,
            before,
        )
    }

    fn check_history_size(&mut self) -> Result<(), String> {
        for _ in 0..self.model.revision {
            apply(&mut self.registry, self.now_ms, Act::Beat { renewals: Vec::new() });
        }
        let quota = self.registry.quota().history_bytes;
        let bytes = self.registry.history_bytes();
        ensure(bytes <= quota, "the history shrinks to its quota", quota, bytes)
    }

    fn check_reads(&mut self, rng: &mut Rng) -> Result<(), String> {
        let select: Select = self.client.any(rng);
        let expected = self.model.select(&select, self.model.revision).map(|part| vec![part]);
        let read = self.registry.select(select);
        check_result(&expected, read.map(|it| vec![kv::Outcome::Select(it.into())]))?;

        let mut all = self.model.items(&Keys::Range { start: Bytes::new(), end: None }, u64::MAX);
        let prefix: Bytes = self.client.any(rng);
        let expected = all.iter().filter(|it| it.key.starts_with(&prefix)).cloned().collect();
        require(
            "a prefix selects the keys that begin with it",
            &expected,
            &self.model.items(&Keys::prefix(prefix), u64::MAX),
        )?;

        all.retain(|it| it.key.strip_prefix(ELECTION).is_some_and(|rest| rest.starts_with(b"/")));
        all.sort_by_key(|it| it.create_revision);
        let promise = "an election's candidates lead in the order of their creation";
        require(promise, &all.first().cloned(), &self.registry.first_candidate(ELECTION))?;
        let Some(own) = rng.pick(&all) else { return Ok(()) };
        let older = all.iter().rev().filter(|it| it.create_revision < own.create_revision);
        let rank = older
            .max_by_key(|it| it.create_revision)
            .map_or(Rank::First, |it| Rank::Behind(it.key.clone()));
        require(promise, &rank, &self.registry.rank(ELECTION, &own.key, own.create_revision))?;
        require(
            promise,
            &Rank::Gone,
            &self.registry.rank(ELECTION, &own.key, own.create_revision - 1),
        )
    }

    fn check_snapshot(&mut self, rng: &mut Rng) -> Result<(), String> {
        // The model has no locks, so they are added to a copy.
        let mut copy = self.registry.clone();
        let mut client = Client { keys: 1, ..self.client };
        for _ in 0..rng.any(&[0, 20]) {
            apply(&mut copy, self.now_ms, Act::Command(client.any(rng)));
        }
        let mut bytes = copy.encode().to_vec();
        require(
            "a snapshot restores the same registry",
            &Ok(&copy),
            &Registry::decode(&bytes).as_ref(),
        )?;
        let at = rng.below(bytes.len() as u64) as usize;
        if rng.one_in(2) {
            bytes.truncate(at);
        } else {
            bytes[at] ^= 1 << rng.below(8);
        }
        let is_safe = Registry::decode(&bytes).ok().is_none_or(|it| it == copy);
        ensure(is_safe, "a damaged snapshot is refused", "an error", "another registry")
    }
}

fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let mut registry = Registry::default();
    let reserved = Command::Put {
        key: ".quorate/x".into(),
        value: "x".into(),
        lease: None,
        previous: None,
        fence: None,
    };
    apply(&mut registry, 0, Act::Command(reserved));
    registry.raise(2, rng.any(&[Level::V3, Level::V4, Level::V5]));
    let mut model = Model::of(registry.items(), 2);
    model.is_dense = registry.level() >= Level::V4;
    model.trimmed = 1;
    let client = Client { keys: 4 << rng.below(4), seen: 0, last_key: 0 };
    let mut store = Store { registry, model, client, now_ms: 0, times_ms: Vec::new() };
    let mut watchers = Watchers::new(&store.registry);
    for _ in 0..200 {
        let history_bytes = store.registry.history_bytes();
        store.change(rng)?;
        store.check_history(history_bytes, mark)?;
        store.check_reads(rng)?;
        watchers.act(&store.registry, &mut store.client, rng)?;
        watchers.read(&store.model, rng, mark)?;
        if rng.one_in(20) {
            store.check_snapshot(rng)?;
        }
    }
    store.check_history_size()
}

fn ranges_alone(seed: u64) -> (Functions, Plan<Case>) {
    repeated(seed, check, 1)
}
