//! Peer-to-peer protocols, as a [`System`] for the simulator. Each protocol runs alone on a *bench*
//! with simulated peers, so that no other protocol can mask or repair its faults.
//!
//! Each operation is one random action of the peers, the parent state machine or the clock, and
//! every resulting step is checked against the manual: [`handshake`], [`sync`], [`transfer`],
//! [`bisection`], [`tickets`], and the [`connections`] of a complete node.

mod bisection;
mod chains;
mod connections;
mod environment;
mod handshake;
mod sync;
mod tickets;
mod transfer;

use quorate_sim::pairs::{self, Move, paired};
use quorate_sim::{HostCx, Kind, Loss, Plan, Ratio, Rng, SimTime, System, joined, ms};
use serde::{Deserialize, Serialize};

use crate::registry::Nothing;
use crate::scenario::{Named, scenarios};
use connections::{ConnectionBench, TURNS, Turn};
use environment::BenchEnv;
use handshake::HandshakeBench;
use sync::SyncBench;

pub(crate) static SCENARIOS: [Named; 7] = scenarios! { "exchange", Exchanges;
    exchange_greetings "a handshake with peers of any version that answer late, twice or never" *handshake::MARKS;
    exchange_sessions "sync with version vectors of all sizes, and lost, duplicated and invented messages" *sync::MARKS;
    exchange_frontiers "sync with version vectors that need more than one message" *sync::VAST_MARKS;
    exchange_pages "transfers of small and large entries over fast and slow links" *transfer::MARKS;
    exchange_forms "bisection for forks at any position, and invitation tickets as users copy them" *joined![tickets::MARKS, &["found a fork in three messages"]];
    exchange_links "a new node among members, invitees and unauthenticated peers that connect, disconnect, move and misbehave" *connections::MARKS;
    exchange_pairs "every pair of operations on a node's connections, combined with crashes" *connections::TURNED;
};

/// An operation on the bench. The number seeds all its random choices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Act {
    /// A random action.
    Any(u64),
    /// A specific action on a node's connections.
    Links(Turn, u64),
}

/// A bench and its environment. The first operation sets up the bench, because setup runs steps
/// that may fail.
#[derive(Clone, Debug)]
pub(crate) struct Exchanges {
    desk: BenchEnv,
    set_up: fn(&mut BenchEnv) -> PeerBench,
    bench: Option<PeerBench>,
    seed: u64,
}

#[derive(Clone, Debug)]
enum PeerBench {
    Greetings(Box<HandshakeBench>),
    Sessions(Box<SyncBench>),
    Frontiers,
    Pages,
    Forms,
    Links(Box<ConnectionBench>),
}

impl System for Exchanges {
    type Machine = Nothing;
    type Op = Act;

    fn nodes(&self) -> usize {
        1
    }

    fn boot(&self, _: usize) -> Nothing {
        Nothing
    }

    fn op(&mut self, _: usize, act: Act, cx: &mut HostCx<'_, Self>) {
        let env = &mut self.desk;
        let bench = self.bench.get_or_insert_with(|| (self.set_up)(env));
        let (turn, chance) = match act {
            Act::Any(chance) => (None, chance),
            Act::Links(turn, chance) => (Some(turn), chance),
        };
        env.rng = Rng::new(chance);
        match bench {
            PeerBench::Greetings(it) => it.act(env),
            PeerBench::Sessions(it) => it.act(env),
            PeerBench::Frontiers => SyncBench::new(env).vast(env, self.seed),
            PeerBench::Pages => transfer::act(env),
            PeerBench::Forms => {
                bisection::act(env);
                tickets::act(env);
            }
            PeerBench::Links(it) => it.act(env, turn),
        }
        std::mem::take(&mut env.marks).into_iter().for_each(|mark| cx.mark(mark));
    }

    fn crashed(&mut self, _: usize, _: Loss, _: &mut HostCx<'_, Self>) {
        if let Some(PeerBench::Links(it)) = &mut self.bench {
            it.restart(&mut self.desk);
        }
    }
}

/// Returns a plan of `acts` random operations, one millisecond apart. The bench has its own clock.
fn drawn(seed: u64, acts: u64, set_up: fn(&mut BenchEnv) -> PeerBench) -> (Exchanges, Plan<Act>) {
    let mut rng = Rng::stream(seed, "acts", 0);
    let plan = Plan::calm(SimTime::ms(acts + 1));
    let plan =
        (1..=acts).fold(plan, |plan, n| plan.op(SimTime::ms(n), 0, Act::Any(rng.next_u64())));
    (Exchanges { desk: BenchEnv::new(seed), set_up, bench: None, seed }, plan)
}

fn exchange_greetings(seed: u64) -> (Exchanges, Plan<Act>) {
    drawn(seed, 1_000, |env| PeerBench::Greetings(HandshakeBench::new(env).into()))
}

fn exchange_sessions(seed: u64) -> (Exchanges, Plan<Act>) {
    drawn(seed, 500, |env| PeerBench::Sessions(SyncBench::new(env).into()))
}

fn exchange_frontiers(seed: u64) -> (Exchanges, Plan<Act>) {
    drawn(seed, 1, |_| PeerBench::Frontiers)
}

fn exchange_pages(seed: u64) -> (Exchanges, Plan<Act>) {
    drawn(seed, 4, |_| PeerBench::Pages)
}

fn exchange_forms(seed: u64) -> (Exchanges, Plan<Act>) {
    drawn(seed, 20, |_| PeerBench::Forms)
}

fn exchange_links(seed: u64) -> (Exchanges, Plan<Act>) {
    drawn(seed, 200, |env| {
        let floods = u64::from(env.one_in(2));
        PeerBench::Links(ConnectionBench::new(env, floods).into())
    })
}

/// Schedules the `N`th of [`TURNS`] twice, because many bugs appear only on repetition.
fn turn<const N: usize>(_: &mut Exchanges, turn: &mut pairs::Turn<'_, Act>) {
    for after_us in [0, 1] {
        let chance = turn.rng.next_u64();
        turn.op(after_us, 0, Act::Links(TURNS[N].0, chance));
    }
}

macro_rules! moves {
    ($($n:literal)*) => { [$(turn::<$n>),*] };
}

static MOVES: [Move<Exchanges>; TURNS.len()] =
    moves!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22);

/// Runs a few random operations, then the pair, then more operations that expose its effects.
fn exchange_pairs(seed: u64) -> (Exchanges, Plan<Act>) {
    let (mut system, mut plan) =
        drawn(seed, 0, |env| PeerBench::Links(ConnectionBench::new(env, 0).into()));
    let mut rng = Rng::stream(seed, "around", 0);
    let (before, after) = (rng.below(30), SimTime::secs(20));
    for at in (0..before).map(SimTime::ms).chain((0..20).map(|n| after.after_us(ms(n)))) {
        plan = plan.op(at.after_us(1), 0, Act::Any(rng.next_u64()));
    }
    (plan.active, plan.swarm) = (SimTime::secs(21), Plan::<Act>::new(after).swarm);
    plan.swarm.on = Ratio::NEVER;
    plan.swarm.timed.retain(|timed| matches!(timed.kind, Kind::Crash | Kind::CrashLoop));
    let plan = paired(seed, &mut system, plan, &MOVES, SimTime::secs(1));
    (system, plan)
}
