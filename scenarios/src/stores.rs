//! Stores without nodes, as a [`System`] for the simulator. States that are rare in a mesh are
//! common here.
//!
//! A few stores receive each other's entries, proofs and checkpoints in any order, or not at all,
//! and run every store operation. There is no final convergence check, because the
//! [reference](mod@reference) model checks every step:
//!
//! - A write produces [the requested entry](writes), or is refused for the right reason.
//! - An entry is [applied, held as an orphan or dropped](ingestion) exactly when it must be.
//! - All [reads] follow from the stored entries, also after a start from the log or an index
//!   snapshot.
//! - The log contains exactly the applied entries and the orphans.
//! - [Checkpoints](pruning), [watches](watchers), [bookmarks and invitations](bookmarks_and_invitations) and the
//!   [limits] are as documented.

mod bookmarks_and_invitations;
mod changes;
mod draw;
mod forks;
mod ingestion;
mod limits;
mod marks;
mod observed;
mod pruning;
mod reads;
mod reference;
mod store_machine;
mod watchers;
mod writes;

use std::fmt;
use std::sync::Arc;

use quorate_core::identity::Identity;
use quorate_core::machine::sorted::SortedSet;
use quorate_sim::pairs::{Move, Turn, paired};
use quorate_sim::{HostCx, Plan, Ratio, Rng, SimTime, System, ms, secs};
use serde::{Deserialize, Serialize};

use crate::memo::remembered_identity;
use crate::scenario::{Named, scenarios};

use bookmarks_and_invitations::Reader;
use draw::{KEYS, StoresConfig};
use observed::Stable;
use store_machine::{Record, StoreCommand, StoreMachine};

pub(crate) static SCENARIOS: [Named; 3] = scenarios! { "store", Stores;
    stores "stores run random operations and receive each other's entries in any order" *marks::ALL;
    store_pairs "every pair of store operations, amid writes" *marks::DONE;
    store_limits "a store reaches and exceeds one of its documented limits" limits::MARKS;
};

/// A kind of operation on a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
enum Kind {
    Invite,
    Write,
    Bulk,
    State,
    Seal,
    HandOut,
    Fetch,
    Gather,
    Forge,
    Clock,
    Expel,
    Draw,
    Restart,
    Damage,
    Wipe,
    Prune,
    Rest,
    Watch,
    Flood,
    Follow,
    Show,
    Limit,
}

/// For each kind of operation, its weight when enabled, and in how many runs out of four it is
/// enabled.
const OFTEN: [(Kind, usize, u64); 21] = [
    (Kind::Invite, 1, 2),
    (Kind::Write, 30, 4),
    (Kind::Bulk, 4, 1),
    (Kind::State, 8, 3),
    (Kind::Seal, 5, 2),
    (Kind::HandOut, 4, 3),
    (Kind::Fetch, 20, 4),
    (Kind::Gather, 8, 4),
    (Kind::Forge, 12, 2),
    (Kind::Clock, 4, 2),
    (Kind::Expel, 1, 1),
    (Kind::Draw, 4, 3),
    (Kind::Restart, 5, 3),
    (Kind::Damage, 2, 1),
    (Kind::Wipe, 1, 1),
    (Kind::Prune, 4, 3),
    (Kind::Rest, 6, 4),
    (Kind::Watch, 5, 2),
    (Kind::Flood, 1, 1),
    (Kind::Follow, 8, 2),
    (Kind::Show, 2, 2),
];

/// Extra weights, each set used in a quarter of the runs, to reach states that need several
/// operations of one kind.
const THEMES: [&[(Kind, usize)]; 4] = [
    &[(Kind::Write, 20), (Kind::Bulk, 4), (Kind::Follow, 6)],
    &[(Kind::State, 40), (Kind::Forge, 10), (Kind::Expel, 2)],
    &[
        (Kind::Seal, 12),
        (Kind::HandOut, 12),
        (Kind::Invite, 8),
        (Kind::State, 8),
        (Kind::Write, 20),
        (Kind::Prune, 3),
        (Kind::Restart, 4),
    ],
    &[(Kind::Forge, 40), (Kind::Follow, 10)],
];

fn is_about_keys(seed: u64) -> bool {
    THEMES[seed as usize % THEMES.len()][0].0 == Kind::Seal
}

/// An operation: its kind, and the seed for its parameters.
#[derive(Clone, Copy, Hash, Serialize, Deserialize)]
struct Op {
    kind: Kind,
    seed: u64,
}

impl fmt::Debug for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}({})", self.kind, self.seed)
    }
}

/// Stores under test.
#[derive(Clone, Debug)]
struct Stores {
    habits: Arc<StoresConfig>,
    stable: Vec<Arc<Stable>>,
    readers: [Option<Reader>; 2],
}

impl System for Stores {
    type Machine = StoreMachine;
    type Op = Op;

    /// The workload stays below these, or fills them exactly.
    const FIXED_LIMITS: &[&str] = &["MAX_CHANGES", "MAX_PENDING"];

    fn nodes(&self) -> usize {
        self.habits.nodes
    }

    fn boot(&self, node: usize) -> StoreMachine {
        StoreMachine::new(Arc::clone(&self.habits), node)
    }

    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        let (view, rng) = (cx.view(), &mut Rng::new(op.seed));
        let Some(machine) = view.machine(node) else { return };
        view.mark(marks::done(&op.kind));
        let mut orders = Vec::new();
        match op.kind {
            Kind::Fetch | Kind::Gather => {
                let peers =
                    view.machines().filter(|(peer, _)| *peer != node && view.open(*peer, node));
                let mut peers: Vec<&StoreMachine> = peers.map(|(_, peer)| peer).collect();
                rng.shuffle(&mut peers);
                peers.truncate(if op.kind == Kind::Fetch { 1 } else { usize::MAX });
                orders.extend(
                    peers
                        .into_iter()
                        .filter_map(|peer| handed(peer, machine, op.kind == Kind::Gather, rng)),
                );
            }
            Kind::Prune => {
                let stable = machine.propose(rng, &view).map(Arc::new);
                self.stable.extend(stable.clone());
                orders.extend(stable.map(StoreCommand::Rest));
            }
            Kind::Rest => {
                let stable =
                    if rng.one_in(3) { rng.pick(&self.stable) } else { self.stable.last() };
                orders.extend(stable.cloned().map(StoreCommand::Rest));
            }
            Kind::Follow => {
                let reader = &mut self.readers[rng.below(2) as usize];
                *reader = machine.follow(reader.take(), rng, &view);
            }
            Kind::Show => machine.show(rng, &view),
            Kind::Limit => {
                let (mark, tries) = limits::LIMITS[op.seed as usize % limits::LIMITS.len()];
                tries(rng);
                view.mark(mark);
            }
            _ => orders.push(StoreCommand::Do(op)),
        }
        for order in orders {
            cx.command(order);
        }
    }

    fn event(&mut self, _: usize, reached: SortedSet<&'static str>, cx: &mut HostCx<'_, Self>) {
        reached.into_iter().for_each(|mark| cx.mark(mark));
    }
}

/// Returns an order that delivers the records of `peer` that `machine` is missing: all of them, or a
/// reordered subset with some duplicates.
fn handed(
    peer: &StoreMachine,
    machine: &StoreMachine,
    is_all: bool,
    rng: &mut Rng,
) -> Option<StoreCommand> {
    let (mut entries, mut proofs) = (Vec::new(), Vec::new());
    let loses = !is_all && rng.one_in(2);
    for (_, record) in peer.log.values() {
        match record {
            _ if loses && rng.one_in(4) => {}
            Record::Entry(plain)
                if !machine.store.has(&plain.entry) || (!is_all && rng.one_in(16)) =>
            {
                entries.push(Arc::clone(plain));
            }
            Record::Proof(proof) => proofs.push(proof.clone()),
            _ => {}
        }
    }
    match rng.below(4) {
        0 if !is_all => rng.shuffle(&mut entries),
        1 if !is_all => entries.sort_by_key(|plain| plain.at()),
        _ => {}
    }
    (!entries.is_empty() || !proofs.is_empty()).then_some(StoreCommand::Take {
        from: peer.reference.me,
        entries,
        proofs,
    })
}

/// A sequence of timed operations under construction.
struct Script {
    ops: Vec<(SimTime, usize, Op)>,
    at: SimTime,
    rng: Rng,
}

impl Script {
    /// Returns the stores, and a script in which earlier members invite nearly all of them and one
    /// identity without a store.
    fn begun(seed: u64) -> (Stores, Script) {
        let mut rng = Rng::stream(seed, "stores", 0);
        let (nodes, keys) = (
            (2 + rng.below(3) as usize).max(3 * usize::from(is_about_keys(seed))),
            rng.any(&[1, 2, 3, 5, KEYS.len()]),
        );
        let mut identities: Vec<Identity> = (1..=6).map(|n| remembered_identity([n; 32])).collect();
        rng.shuffle(&mut identities);
        identities.truncate(nodes + 2);
        let ids = identities.iter().map(Identity::id).collect();
        let mut script = Script { ops: Vec::new(), at: SimTime::secs(1), rng };
        let mut invited = vec![0];
        for guest in 1..=nodes {
            let by = script.rng.any(&invited);
            let comes_late = is_about_keys(seed) && guest == nodes - 1;
            if !comes_late && !script.rng.one_in(10) {
                invited.push(guest);
                script.then(by, Kind::Gather);
                script.at = script.at.after_us(ms(1));
                let seed = 2 * guest as u64 + u64::from(guest == nodes - 1 && script.rng.one_in(8));
                script.ops.push((script.at, by, Op { kind: Kind::Invite, seed }));
            }
        }
        (0..nodes).for_each(|node| script.then(node, Kind::Gather));
        let habits = Arc::new(StoresConfig { identities, ids, nodes, keys });
        (Stores { habits, stable: Vec::new(), readers: [None, None] }, script)
    }

    fn then(&mut self, node: usize, kind: Kind) {
        self.at = self.at.after_us(self.rng.any(&[100, 100, ms(2), ms(100)]));
        self.ops.push((self.at, node, Op { kind, seed: self.rng.next_u64() }));
    }

    /// Appends `count` random operations of these kinds, often several in a row at one node.
    fn append_random(&mut self, count: usize, nodes: usize, kinds: &[Kind], pauses: bool) {
        let mut node = 0;
        for _ in 0..count {
            if pauses && self.rng.one_in(20) {
                self.at = self.at.after_us(secs(self.rng.any(&[5, 200, 310, 590])));
            }
            node = if self.rng.one_in(3) { node } else { self.rng.below(nodes as u64) as usize };
            let kind = self.rng.any(kinds);
            self.then(node, kind);
        }
    }

    fn plan(self, plan: impl Fn(SimTime) -> Plan<Op>) -> Plan<Op> {
        let plan = plan(self.at.after_us(secs(1)));
        self.ops.into_iter().fold(plan, |plan, (at, node, op)| plan.op(at, node, op))
    }
}

fn stores(seed: u64) -> (Stores, Plan<Op>) {
    let (system, mut script) = Script::begun(seed);
    let done = OFTEN.iter().filter(|(.., runs)| script.rng.below(4) < *runs);
    let theme = THEMES[seed as usize % THEMES.len()].iter().copied();
    let often = done.map(|(kind, often, _)| (*kind, *often)).chain(theme);
    let kinds: Vec<Kind> =
        often.flat_map(|(kind, often)| std::iter::repeat_n(kind, often)).collect();
    // Delays invitations so that a late member of an encrypted store has history to decrypt.
    let waits = |kind: &Kind| {
        is_about_keys(seed) && matches!(kind, Kind::Invite | Kind::State | Kind::Prune)
    };
    let early: Vec<Kind> = kinds.iter().copied().filter(|kind| !waits(kind)).collect();
    script.append_random(40, system.nodes(), &early, true);
    script.append_random(100, system.nodes(), &kinds, true);
    // Lets the remaining orphans expire.
    script.at = script.at.after_us(secs(600));
    script.append_random(10, system.nodes(), &kinds, false);
    (system, script.plan(Plan::calm))
}

fn store_limits(seed: u64) -> (Stores, Plan<Op>) {
    let plan = Plan::calm(SimTime::secs(2)).op(SimTime::secs(1), 0, Op { kind: Kind::Limit, seed });
    (Script::begun(seed).0, plan)
}

/// Repeats one kind of operation a few times, because its parameters are random.
fn again<const KIND: usize>(_: &mut Stores, turn: &mut Turn<'_, Op>) {
    let (kind, often, _) = OFTEN[KIND];
    for time in 0..often.min(3) as u64 {
        let seed = turn.rng.next_u64();
        turn.op(ms(time), turn.node, Op { kind, seed });
    }
}

static MOVES: [Move<Stores>; OFTEN.len()] = [
    again::<0>,
    again::<1>,
    again::<2>,
    again::<3>,
    again::<4>,
    again::<5>,
    again::<6>,
    again::<7>,
    again::<8>,
    again::<9>,
    again::<10>,
    again::<11>,
    again::<12>,
    again::<13>,
    again::<14>,
    again::<15>,
    again::<16>,
    again::<17>,
    again::<18>,
    again::<19>,
    again::<20>,
];

fn store_pairs(seed: u64) -> (Stores, Plan<Op>) {
    use quorate_sim::Kind::{Crash, Partition, Pause, WallJump};
    let (mut system, mut script) = Script::begun(seed);
    let (nodes, usual) =
        (system.nodes(), [Kind::Write, Kind::Write, Kind::Write, Kind::Fetch, Kind::Gather]);
    // Half of the runs encrypt the store, and half prune it.
    for kind in [Kind::Seal, Kind::Prune] {
        if script.rng.one_in(2) {
            script.then(0, kind);
        }
        script.append_random(10, nodes, &usual, false);
    }
    let at = script.at;
    for _ in 0..10 {
        script.at = script.at.after_us(ms(700));
        script.append_random(2, nodes, &usual, false);
    }
    let mut plan = script.plan(Plan::new);
    plan.swarm.on = Ratio::NEVER;
    plan.swarm.timed.retain(|timed| matches!(timed.kind, Crash | Partition | Pause | WallJump));
    let plan = paired(seed, &mut system, plan, &MOVES, at);
    (system, plan)
}
