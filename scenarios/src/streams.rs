//! Streams that share a connection, as a [`System`] for the simulator.
//!
//! Two nodes talk over a line that is thin, or long; or one talks with three, and may send no more than so much to all
//! together. Votes are short and waited for; news and pages come beside them, pages by two at once; and some of what is
//! said nobody reads.
//!
//! - What is read is what was written, byte by byte, and all of it.
//! - A vote waits for no more than what is leaving, whatever else is to be said.
//! - Of two that write as much at the same time, neither is done long before the other.
//! - A long line is used as well as a short one.
//! - What nobody reads stops by itself, and holds up nobody.
//! - An upload limit is kept at any time, used whenever there is something to send, and shared fairly between peers.
//! - A class that waits has its share, whatever was said before.
//! - Whoever has a stream hears that the other end has left it; in the end none is left, and both ends have counted the same.
//! - Who breaks the [`rules`] loses the connection, and nobody else.
//!
//! One end, and an upload limit, are also driven [`alone`].

use std::collections::BTreeMap;

use quorate_core::mux::{BATCH_BYTES, FIRST_BYTES};
use quorate_sim::pairs::{Move, paired};
use quorate_sim::{
    HostCx, Kind, Loss, NetworkConditions, Plan, Ratio, Rng, SimTime, Span, System, View, joined,
    marks, ms, secs,
};

use crate::scenario::{Named, scenarios};

use alone::streams_alone;
use wire::HEAD_BYTES;
pub use wire::{Heard, Say, Speech, Wire};

mod alone;
mod rules;
mod wire;

pub(crate) static SCENARIOS: [Named; 6] = scenarios! { "streams", Streams;
    streams_thin "votes, news and pages on a thin line, some of which nobody reads" ["vote", "twins", "unread"];
    streams_far "pages over a long line" ["twins"];
    streams_lost "either end dies, and begins anew" ["lost", "vote"];
    streams_upload "one node with an upload limit, and three peers" ["twins", "vote", "unread"];
    streams_pairs "every way to use a stream with every other, and with each fault that a connection can have" *joined![SPOKEN, HEARD];
    streams_alone "one end and one upload limit are told anything in any order, and each step is held against a model" *alone::MARKS;
};

marks! {
    /// What is said.
    spoken(Speech) in SPOKEN {
        Speech::Vote => "said: vote",
        Speech::News => "said: news",
        Speech::Pages => "said: pages",
        Speech::Unread => "unread",
        Speech::Spurned => "said: spurned",
        Speech::Dropped => "said: dropped",
        Speech::Question | Speech::Answer => "said: question",
        Speech::Rude => "said: rude",
        ;
        Speech::Alone => "has no line to meet a fault on",
    }
    /// What comes of it.
    heard(Heard) in HEARD {
        Heard::All(..) => "heard: all",
        Heard::Lost => "heard: lost",
        Heard::Gone(_) => "heard: gone",
        Heard::Cut => "heard: cut",
        ;
        Heard::Wrong(_) => "fails the run",
    }
}

/// What was said and not heard yet.
#[derive(Clone, Debug)]
struct Speaking {
    from: usize,
    to: usize,
    say: Say,
    since: SimTime,
}

/// Streams under test.
#[derive(Clone, Debug)]
pub struct Streams {
    network: NetworkConditions,
    /// Within which time a vote is heard, and pages.
    vote_us: u64,
    pages_us: u64,
    /// Whether pages are said now and then, or only as planned.
    pages_any_time: bool,
    /// What the first node may send to all others together.
    upload_bytes_per_s: Option<u64>,
    /// Whether the line is as quick as it says, all the time.
    is_sound: bool,
    nodes: usize,
    saying: BTreeMap<u64, Speaking>,
    next: u64,
}

impl Streams {
    fn new(latency_us: Span, bytes_per_ms: u64, pages_us: u64) -> Streams {
        let network = NetworkConditions { latency_us, bytes_per_ms, ..NetworkConditions::CALM };
        // What is leaving, what was gathered next, and what the line itself takes.
        let batch_us = BATCH_BYTES as u64 * 1_000 / bytes_per_ms;
        let vote_us = latency_us.max + 3 * batch_us + ms(5);
        Streams {
            network,
            vote_us,
            pages_us,
            pages_any_time: true,
            upload_bytes_per_s: None,
            is_sound: true,
            nodes: 2,
            saying: BTreeMap::new(),
            next: 0,
        }
    }

    fn plan(&self, active: SimTime) -> Plan<Speech> {
        let mut plan = Plan::calm(active);
        plan.swarm.network = self.network;
        plan
    }

    fn late(&self, now: SimTime) -> Option<String> {
        let late = self.saying.values().find(|it| {
            let within_us = match it.say.speech {
                Speech::Vote => self.vote_us,
                Speech::Pages => self.pages_us,
                _ => u64::MAX,
            };
            now.0 - it.since.0 > within_us
        });
        late.map(|it| format!("{:?} of node {} is not heard in time", it.say, it.from))
    }
}

impl System for Streams {
    type Machine = Wire;
    type Op = Speech;

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn boot(&self, node: usize) -> Wire {
        Wire::new(self.network.bytes_per_ms, self.upload_bytes_per_s.filter(|_| node == 0))
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Speech)> {
        let (mut ops, mut at) = (Vec::new(), ms(200));
        while at < active.0 {
            let speech = match rng.below(80) {
                0 if self.pages_any_time => Speech::Pages,
                1 => Speech::Unread,
                2 if self.pages_any_time => {
                    [Speech::Spurned, Speech::Dropped][rng.below(2) as usize]
                }
                3..5 => Speech::Question,
                5..30 => Speech::News,
                _ => Speech::Vote,
            };
            ops.push((SimTime(at), rng.below(self.nodes as u64) as usize, speech));
            at += rng.below(ms(if self.is_sound { 40 } else { 400 }));
        }
        ops
    }

    fn op(&mut self, node: usize, speech: Speech, cx: &mut HostCx<'_, Self>) {
        if let Some(late) = self.late(cx.now()) {
            return cx.fail(late);
        }
        // The first speaks with all others, and they with it alone.
        let others = self.nodes as u64 - 1;
        let first = if node == 0 { 1 + cx.rng().below(others) as usize } else { 0 };
        let second = if node == 0 { 1 + first % others as usize } else { 0 };
        let linked = |to| cx.view().linked(node, to) && cx.view().linked(to, node);
        if !linked(first) || !linked(second) {
            return;
        }
        cx.mark(spoken(&speech));
        let second_bytes = self.upload_bytes_per_s.unwrap_or(self.network.bytes_per_ms * 1_000);
        let (count, bytes) = match speech {
            Speech::Pages if self.upload_bytes_per_s.is_some() => (2, UPLOAD_PAGES_BYTES),
            Speech::Vote => (1, HEAD_BYTES + 50),
            Speech::News => (1, HEAD_BYTES + cx.rng().below(4_000)),
            // Two seconds at most for both, if they had the line to themselves.
            Speech::Pages if !self.pages_any_time => (2, second_bytes),
            Speech::Pages => (2, second_bytes / 2 + cx.rng().below(second_bytes / 2)),
            Speech::Unread | Speech::Spurned => (1, 2 * FIRST_BYTES),
            Speech::Dropped => (1, HEAD_BYTES + cx.rng().below(FIRST_BYTES)),
            Speech::Question | Speech::Answer if !self.pages_any_time && self.is_sound => {
                (1, HEAD_BYTES)
            }
            Speech::Question | Speech::Answer => {
                (1, HEAD_BYTES + (cx.rng().below(2 * FIRST_BYTES) >> cx.rng().below(18)))
            }
            Speech::Alone => return alone::run(cx),
            Speech::Rude => return try_rules(node, first, cx),
        };
        for to in [first, second].into_iter().take(count) {
            self.next += 1;
            let say = Say { to: cx.view().id(to), speech, number: self.next, bytes };
            if !matches!(speech, Speech::Unread | Speech::Dropped) {
                let since = cx.now();
                self.saying.insert(self.next, Speaking { from: node, to, say: say.clone(), since });
            }
            cx.command(say);
        }
    }

    fn event(&mut self, _: usize, event: Heard, cx: &mut HostCx<'_, Self>) {
        cx.mark(heard(&event));
        let (number, bytes) = match event {
            Heard::Cut => return,
            Heard::Gone(number) => {
                if self.saying.remove(&number).is_some_and(|it| it.say.speech != Speech::Spurned) {
                    cx.fail(format!("{number} is read, and its writer told otherwise"));
                }
                return;
            }
            Heard::All(number, bytes) => (number, bytes),
            Heard::Lost => return self.saying.clear(),
            Heard::Wrong(number) => return cx.fail(format!("{number} is not what was said")),
        };
        let Some(it) = self.saying.remove(&number) else { return };
        if bytes != it.say.bytes {
            return cx.fail(format!("{bytes} bytes of {:?} are heard", it.say));
        }
        let took_us = cx.now().0 - it.since.0;
        match it.say.speech {
            Speech::Vote if took_us > self.vote_us => {
                cx.fail(format!("a vote was heard after {took_us} us"));
            }
            Speech::Vote => cx.mark("vote"),
            Speech::Pages if took_us > self.pages_us => {
                cx.fail(format!("{bytes} bytes took {took_us} us"));
            }
            Speech::Pages => {
                // They are numbered one after the other.
                let is_twin = |other: &u64| {
                    self.saying.get(other).is_some_and(|twin| {
                        (twin.since, twin.from, twin.say.speech)
                            == (it.since, it.from, Speech::Pages)
                    })
                };
                if let Some(twin) = [number + 1, number - 1].into_iter().find(is_twin) {
                    cx.mark("twins");
                    let reader = self.saying[&twin].to;
                    let read = cx.view().machine(reader).map_or(0, |wire| wire.read_of(twin));
                    // The first has a batch for itself, and so has what comes last.
                    let ends_bytes = if self.nodes == 2 { 3 * BATCH_BYTES as u64 } else { 0 };
                    if read + bytes / 20 + ends_bytes < bytes {
                        cx.fail(format!(
                            "of two, one is heard whole, and {read} bytes of the other"
                        ));
                    }
                }
            }
            _ => {}
        }
    }

    fn crashed(&mut self, _: usize, _: Loss, cx: &mut HostCx<'_, Self>) {
        // Whoever said it would say it again on another line.
        if !self.saying.is_empty() {
            cx.mark("lost");
        }
        self.saying.clear();
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        if let Some(late) = self.late(view.now()) {
            return Err(late);
        }
        match self.saying.values().next() {
            Some(it) => Err(format!("{:?} of node {} is not heard yet", it.say, it.from)),
            None => (1..self.nodes).try_for_each(|peer| are_done(peer, view)),
        }
    }
}

/// Nothing is left on the line between the first node and this one, and each has got what the other has sent.
fn are_done(peer: usize, view: &View<'_, Streams>) -> Result<(), String> {
    let end = |of: usize, to: usize| view.machine(of)?.lines.get(&view.id(to));
    let (Some(one), Some(other)) = (end(0, peer), end(peer, 0)) else {
        return Err(format!("node {peer} has no line"));
    };
    if !one.is_tidy() || !other.is_tidy() {
        return Err(format!("streams are left on the line to node {peer}"));
    }
    let (one, other) = (one.carried, other.carried);
    if (one.sent, one.received) != (other.received, other.sent) {
        return Err(format!("one end has carried {one:?}, and the other {other:?}"));
    }
    Ok(())
}

fn try_rules(node: usize, peer: usize, cx: &mut HostCx<'_, Streams>) {
    let (mut rng, view) = (Rng::new(cx.rng().next_u64()), cx.view());
    let Some(line) = view.machine(node).and_then(|wire| wire.lines.get(&view.id(peer))) else {
        return;
    };
    if let Err(reason) = rules::try_rules(&line.mux, &mut rng) {
        cx.fail(reason);
    }
}

fn streams_thin(_: u64) -> (Streams, Plan<Speech>) {
    let system = Streams::new(Span::new(1_000, 10_000), 250, secs(40));
    let plan = system.plan(SimTime::secs(10));
    (system, plan)
}

fn streams_far(_: u64) -> (Streams, Plan<Speech>) {
    // With no more on their way than at first, both would take over six seconds.
    let mut system = Streams::new(Span::new(90_000, 100_000), 2_000, secs(5));
    system.pages_any_time = false;
    let plan = system.plan(SimTime::secs(3)).op(SimTime::ms(500), 0, Speech::Pages);
    (system, plan)
}

fn streams_lost(seed: u64) -> (Streams, Plan<Speech>) {
    let mut rng = Rng::stream(seed, "streams lost", 0);
    let system = Streams::new(Span::new(1_000, 10_000), 250, secs(40));
    let mut plan = system.plan(SimTime::secs(10));
    for at in [2_000, 5_000, 8_000] {
        let fault = quorate_sim::Fault::crash(rng.below(2) as usize).lasting(ms(300));
        plan = plan.fault(SimTime::ms(at + rng.below(1_000)), fault);
    }
    (system, plan)
}

/// So much is sent to each of two peers, which then have had about the same.
const UPLOAD_PAGES_BYTES: u64 = 1 << 20;

fn streams_upload(_: u64) -> (Streams, Plan<Speech>) {
    let bytes_per_s = 500_000;
    // Both together, beside news.
    let pages_us = secs((2 * UPLOAD_PAGES_BYTES).div_ceil(bytes_per_s)) * 5 / 4;
    let mut system = Streams::new(Span::new(1_000, 10_000), 800, pages_us);
    (system.nodes, system.upload_bytes_per_s) = (4, Some(bytes_per_s));
    system.pages_any_time = false;
    let plan = system.plan(SimTime::secs(12));
    let plan = plan.op(SimTime::ms(500), 0, Speech::Pages).op(SimTime::ms(6_500), 0, Speech::Pages);
    (system, plan)
}

static MOVES: &[Move<Streams>] = &[
    |_, turn| turn.op(0, turn.node, Speech::Pages),
    |_, turn| turn.op(0, turn.node, Speech::Unread),
    |_, turn| turn.op(0, turn.node, Speech::Spurned),
    |_, turn| turn.op(0, turn.node, Speech::Dropped),
    |_, turn| (0..10).for_each(|n| turn.op(n, turn.node, Speech::Question)),
    |_, turn| (0..3).for_each(|n| turn.op(ms(100 * n), turn.node, Speech::Rude)),
];

fn streams_pairs(seed: u64) -> (Streams, Plan<Speech>) {
    let mut system = Streams::new(Span::new(1_000, 10_000), 250, u64::MAX);
    (system.vote_us, system.pages_any_time, system.is_sound) = (u64::MAX, false, false);
    system.upload_bytes_per_s = seed.is_multiple_of(5).then_some(200_000);
    let mut plan = system.plan(SimTime::secs(12));
    // A connection loses nothing unless it ends, and keeps the order.
    let kinds = [Kind::SlowLink, Kind::Clog, Kind::Reset, Kind::Crash, Kind::Pause, Kind::SlowNode];
    plan.swarm.timed = Plan::<Speech>::new(plan.active).swarm.timed;
    plan.swarm.timed.retain(|timed| kinds.contains(&timed.kind));
    plan.swarm.on = Ratio::NEVER;
    let plan = paired(seed, &mut system, plan, MOVES, SimTime::secs(1));
    (system, plan)
}
