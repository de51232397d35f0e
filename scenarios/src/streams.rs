//! Streams multiplexed over one connection, as a [`System`] for the simulator.
//!
//! Two nodes communicate over a low-bandwidth or high-latency link, or one node with an upload
//! limit communicates with three. Votes are small and urgent. Updates and pairs of bulk transfers
//! (pages) run alongside them, and some streams are never read.
//!
//! - A reader gets exactly the bytes that were written.
//! - A vote waits only for the data that is already being sent.
//! - Two equal transfers that start together finish at about the same time.
//! - A high-latency link is used as fully as a low-latency one.
//! - An unread stream is stopped by flow control and blocks no other.
//! - An upload limit is never exceeded, is used fully, and is shared fairly between peers.
//! - A waiting traffic class gets its share, regardless of earlier traffic.
//! - Each end learns when the other abandons a stream. At the end no stream remains, and both ends'
//!   byte counts agree.
//! - A peer loses the connection exactly when it violates the protocol's [`rules`].

use quorate_core::machine::sorted::SortedMap;
use quorate_core::mux::{BATCH_BYTES, FIRST_BYTES};
use quorate_sim::pairs::{Move, paired};
use quorate_sim::{
    HostCx, Kind, Loss, NetworkConditions, Plan, Ratio, Rng, SimTime, Span, System, View, joined,
    marks, ms, secs,
};

use crate::scenario::{Named, scenarios};

use wire::HEAD_BYTES;
pub use wire::{StreamEvent, StreamMessage, TrafficKind, Wire};

mod rules;
mod wire;

pub(crate) static SCENARIOS: [Named; 6] = scenarios! { "streams", Streams;
    streams_thin "votes, updates and bulk transfers on a low-bandwidth link, some of them never read" ["vote", "twins", "unread"];
    streams_far "bulk transfers over a high-latency link" ["twins"];
    streams_paced "bulk transfers through a router whose slow link the sender cannot see" ["vote", "twins"];
    streams_lost "either end of a connection crashes and restarts" ["lost", "vote"];
    streams_upload "one node with an upload limit, and three peers" ["twins", "vote", "unread"];
    streams_pairs "every pair of stream operations and connection faults" *joined![SPOKEN, HEARD];
};

marks! {
    /// Returns the coverage mark for a kind of message.
    spoken(TrafficKind) in SPOKEN {
        TrafficKind::Vote => "sent: vote",
        TrafficKind::News => "sent: update",
        TrafficKind::Pages => "sent: pages",
        TrafficKind::Unread => "unread",
        TrafficKind::Spurned => "sent: abandoned by the reader",
        TrafficKind::Dropped => "sent: abandoned by the writer",
        TrafficKind::Question | TrafficKind::Answer => "sent: request",
        TrafficKind::Rude => "sent: protocol violation",
    }
    /// Returns the coverage mark for an event.
    heard(StreamEvent) in HEARD {
        StreamEvent::All(..) => "received: complete",
        StreamEvent::Lost => "received: connection lost",
        StreamEvent::Gone(_) => "received: reader gone",
        StreamEvent::Cut => "received: writer gone",
        ;
        StreamEvent::Wrong(_) => "fails the run",
    }
}

/// A message that has been sent but not yet received.
#[derive(Clone, Debug)]
struct InFlightMessage {
    from: usize,
    to: usize,
    say: StreamMessage,
    since: SimTime,
}

/// Streams under test.
#[derive(Clone, Debug)]
pub struct Streams {
    network: NetworkConditions,
    /// Delivery deadlines for a vote (`vote_us`) and for a bulk transfer (`pages_us`).
    vote_us: u64,
    pages_us: u64,
    /// Whether bulk transfers start at random times, rather than only as planned.
    pages_any_time: bool,
    /// The first node's total upload limit, if any.
    upload_bytes_per_s: Option<u64>,
    /// Whether the link always has its nominal speed.
    is_sound: bool,
    /// Whether only pacing keeps a sender from filling the link's queue.
    is_paced: bool,
    nodes: usize,
    saying: SortedMap<u64, InFlightMessage>,
    next: u64,
}

impl Streams {
    fn new(latency_us: Span, bytes_per_ms: u64, pages_us: u64) -> Streams {
        let network = NetworkConditions { latency_us, bytes_per_ms, ..NetworkConditions::CALM };
        // A vote may wait for the batch being sent and the next one, in addition to its own
        // transfer time.
        let batch_us = BATCH_BYTES as u64 * 1_000 / bytes_per_ms;
        let vote_us = latency_us.max + 3 * batch_us + ms(5);
        Streams {
            network,
            vote_us,
            pages_us,
            pages_any_time: true,
            upload_bytes_per_s: None,
            is_sound: true,
            is_paced: false,
            nodes: 2,
            saying: SortedMap::new(),
            next: 0,
        }
    }

    fn plan(&self, active: SimTime) -> Plan<TrafficKind> {
        let mut plan = Plan::calm(active);
        plan.swarm.network = self.network;
        plan
    }

    fn late(&self, now: SimTime) -> Option<String> {
        let late = self.saying.values().find(|it| {
            let within_us = match it.say.speech {
                TrafficKind::Vote => self.vote_us,
                TrafficKind::Pages => self.pages_us,
                _ => u64::MAX,
            };
            now.0 - it.since.0 > within_us
        });
        late.map(|it| format!("votes and bulk transfers must arrive within their deadline: {:?} from node {} has not", it.say, it.from))
    }
}

impl System for Streams {
    type Machine = Wire;
    type Op = TrafficKind;

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn boot(&self, node: usize) -> Wire {
        let bytes_per_ms = self.network.bytes_per_ms * if self.is_paced { 100 } else { 1 };
        Wire::new(bytes_per_ms, self.upload_bytes_per_s.filter(|_| node == 0), self.is_paced)
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, TrafficKind)> {
        let (mut ops, mut at) = (Vec::new(), ms(200));
        while at < active.0 {
            let speech = match rng.below(80) {
                0 if self.pages_any_time => TrafficKind::Pages,
                1 => TrafficKind::Unread,
                2 if self.pages_any_time => {
                    [TrafficKind::Spurned, TrafficKind::Dropped][rng.below(2) as usize]
                }
                3..5 => TrafficKind::Question,
                5..30 => TrafficKind::News,
                _ => TrafficKind::Vote,
            };
            ops.push((SimTime(at), rng.below(self.nodes as u64) as usize, speech));
            at += rng.below(ms(if self.is_sound { 40 } else { 400 }));
        }
        ops
    }

    fn op(&mut self, node: usize, speech: TrafficKind, cx: &mut HostCx<'_, Self>) {
        if let Some(late) = self.late(cx.now()) {
            return cx.fail(late);
        }
        // The topology is a star around the first node.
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
            TrafficKind::Pages if self.upload_bytes_per_s.is_some() => (2, UPLOAD_PAGES_BYTES),
            TrafficKind::Vote => (1, HEAD_BYTES + 50),
            TrafficKind::News => (1, HEAD_BYTES + cx.rng().below(4_000)),
            // Both transfers together take at most two seconds on an otherwise idle link.
            TrafficKind::Pages if !self.pages_any_time => (2, second_bytes),
            TrafficKind::Pages => (2, second_bytes / 2 + cx.rng().below(second_bytes / 2)),
            TrafficKind::Unread | TrafficKind::Spurned => (1, 2 * FIRST_BYTES),
            TrafficKind::Dropped => (1, HEAD_BYTES + cx.rng().below(FIRST_BYTES)),
            TrafficKind::Question | TrafficKind::Answer
                if !self.pages_any_time && self.is_sound =>
            {
                (1, HEAD_BYTES)
            }
            TrafficKind::Question | TrafficKind::Answer => {
                (1, HEAD_BYTES + (cx.rng().below(2 * FIRST_BYTES) >> cx.rng().below(18)))
            }
            TrafficKind::Rude => return try_rules(node, first, cx),
        };
        for to in [first, second].into_iter().take(count) {
            self.next += 1;
            let message = StreamMessage { to: cx.view().id(to), speech, number: self.next, bytes };
            if !matches!(speech, TrafficKind::Unread | TrafficKind::Dropped) {
                let since = cx.now();
                self.saying.insert(
                    self.next,
                    InFlightMessage { from: node, to, say: message.clone(), since },
                );
            }
            cx.command(message);
        }
    }

    fn event(&mut self, _: usize, event: StreamEvent, cx: &mut HostCx<'_, Self>) {
        cx.mark(heard(&event));
        let (number, bytes) = match event {
            StreamEvent::Cut => return,
            StreamEvent::Gone(number) => {
                if self
                    .saying
                    .remove(&number)
                    .is_some_and(|it| it.say.speech != TrafficKind::Spurned)
                {
                    cx.fail(format!(
                        "a write may fail only if the reader abandoned the stream: that of \
                         message {number} failed while it was being read"
                    ));
                }
                return;
            }
            StreamEvent::All(number, bytes) => (number, bytes),
            StreamEvent::Lost => return self.saying.clear(),
            StreamEvent::Wrong(number) => {
                return cx.fail(format!(
                    "a reader must get exactly what was written: message {number} differs"
                ));
            }
        };
        let Some(it) = self.saying.remove(&number) else { return };
        if bytes != it.say.bytes {
            return cx.fail(format!(
                "a message must arrive completely: received {bytes} bytes of {:?}",
                it.say
            ));
        }
        let took_us = cx.now().0 - it.since.0;
        match it.say.speech {
            TrafficKind::Vote if took_us > self.vote_us => {
                cx.fail(format!(
                    "a vote must not queue behind other traffic: one took {took_us} us"
                ));
            }
            TrafficKind::Vote => cx.mark("vote"),
            TrafficKind::Pages if took_us > self.pages_us => {
                cx.fail(format!("a bulk transfer must use the available bandwidth: {bytes} bytes took {took_us} us"));
            }
            TrafficKind::Pages => {
                // The two transfers of a pair have consecutive numbers.
                let is_twin = |other: &u64| {
                    self.saying.get(other).is_some_and(|twin| {
                        (twin.since, twin.from, twin.say.speech)
                            == (it.since, it.from, TrafficKind::Pages)
                    })
                };
                if let Some(twin) = [number + 1, number - 1].into_iter().find(is_twin) {
                    cx.mark("twins");
                    let reader = self.saying[&twin].to;
                    let read = cx.view().machine(reader).map_or(0, |wire| wire.read_of(twin));
                    // Allows for the first and last batches, which one transfer has to itself.
                    let ends_bytes = if self.nodes == 2 { 3 * BATCH_BYTES as u64 } else { 0 };
                    // Where the streams' windows set the rate, one may double a round trip earlier.
                    let lead_bytes = bytes / if self.is_paced { 2 } else { 20 };
                    if read + lead_bytes + ends_bytes < bytes {
                        cx.fail(format!(
                            "two equal transfers must share the link fairly: one is complete, and \
                             the other has delivered only {read} bytes"
                        ));
                    }
                }
            }
            _ => {}
        }
    }

    fn crashed(&mut self, _: usize, _: Loss, cx: &mut HostCx<'_, Self>) {
        // A real sender would resend on a new connection.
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
            Some(it) => Err(format!(
                "every message must arrive: {:?} from node {} has not",
                it.say, it.from
            )),
            None => (1..self.nodes).try_for_each(|peer| are_done(peer, view)),
        }
    }
}

/// Checks that no stream remains between the first node and `peer`, and that their byte counts
/// agree.
fn are_done(peer: usize, view: &View<'_, Streams>) -> Result<(), String> {
    let end = |of: usize, to: usize| view.machine(of)?.lines.get(&view.id(to));
    let (Some(one), Some(other)) = (end(0, peer), end(peer, 0)) else {
        return Err(format!("every peer must end connected to node 0: node {peer} is not"));
    };
    if !one.is_tidy() || !other.is_tidy() {
        return Err(format!(
            "finished streams must be released: some remain on the connection to node {peer}"
        ));
    }
    let (one, other) = (one.carried, other.carried);
    if (one.sent, one.received) != (other.received, other.sent) {
        return Err(format!(
            "both ends must count the same bytes sent and received: one has {one:?}, the other {other:?}"
        ));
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

fn streams_thin(_: u64) -> (Streams, Plan<TrafficKind>) {
    let system = Streams::new(Span::new(1_000, 10_000), 250, secs(40));
    let plan = system.plan(SimTime::secs(10));
    (system, plan)
}

fn streams_far(_: u64) -> (Streams, Plan<TrafficKind>) {
    // If the windows did not grow, the two transfers would take over six seconds.
    let mut system = Streams::new(Span::new(90_000, 100_000), 2_000, secs(5));
    system.pages_any_time = false;
    let plan = system.plan(SimTime::secs(3)).op(SimTime::ms(500), 0, TrafficKind::Pages);
    (system, plan)
}

fn streams_paced(seed: u64) -> (Streams, Plan<TrafficKind>) {
    let mut rng = Rng::stream(seed, "streams paced", 0);
    let latency_us = ms(300) >> rng.below(9);
    let bytes_per_ms = 625 + rng.below(625);
    // The window needs some round trips to grow.
    let pages_us = secs(3) + 24 * latency_us;
    let mut system = Streams::new(Span::new(latency_us, latency_us), bytes_per_ms, pages_us);
    system.vote_us = 3 * latency_us + ms(250);
    system.pages_any_time = false;
    system.is_paced = true;
    let mut plan = system.plan(SimTime::secs(6)).op(SimTime::secs(2), 0, TrafficKind::Pages);
    // Without this, the network has no bandwidth limit.
    plan.swarm.on = Ratio::ALWAYS;
    (system, plan)
}

fn streams_lost(seed: u64) -> (Streams, Plan<TrafficKind>) {
    let mut rng = Rng::stream(seed, "streams lost", 0);
    let system = Streams::new(Span::new(1_000, 10_000), 250, secs(40));
    let mut plan = system.plan(SimTime::secs(10));
    for at in [2_000, 5_000, 8_000] {
        let fault = quorate_sim::Fault::crash(rng.below(2) as usize).lasting(ms(300));
        plan = plan.fault(SimTime::ms(at + rng.below(1_000)), fault);
    }
    (system, plan)
}

/// Bytes sent to each of two peers, which must receive them at about the same rate.
const UPLOAD_PAGES_BYTES: u64 = 1 << 20;

fn streams_upload(_: u64) -> (Streams, Plan<TrafficKind>) {
    let bytes_per_s = 500_000;
    // Time for both transfers, with a margin for updates.
    let pages_us = secs((2 * UPLOAD_PAGES_BYTES).div_ceil(bytes_per_s)) * 5 / 4;
    let mut system = Streams::new(Span::new(1_000, 10_000), 800, pages_us);
    (system.nodes, system.upload_bytes_per_s) = (4, Some(bytes_per_s));
    system.pages_any_time = false;
    let plan = system.plan(SimTime::secs(12));
    let plan = plan.op(SimTime::ms(500), 0, TrafficKind::Pages).op(
        SimTime::ms(6_500),
        0,
        TrafficKind::Pages,
    );
    (system, plan)
}

static MOVES: &[Move<Streams>] = &[
    |_, turn| turn.op(0, turn.node, TrafficKind::Pages),
    |_, turn| turn.op(0, turn.node, TrafficKind::Unread),
    |_, turn| turn.op(0, turn.node, TrafficKind::Spurned),
    |_, turn| turn.op(0, turn.node, TrafficKind::Dropped),
    |_, turn| (0..10).for_each(|n| turn.op(n, turn.node, TrafficKind::Question)),
    |_, turn| (0..3).for_each(|n| turn.op(ms(100 * n), turn.node, TrafficKind::Rude)),
];

fn streams_pairs(seed: u64) -> (Streams, Plan<TrafficKind>) {
    let mut system = Streams::new(Span::new(1_000, 10_000), 250, u64::MAX);
    (system.vote_us, system.pages_any_time, system.is_sound) = (u64::MAX, false, false);
    system.upload_bytes_per_s = seed.is_multiple_of(5).then_some(200_000);
    let mut plan = system.plan(SimTime::secs(12));
    // A connection is reliable and ordered until it ends, so loss and reordering are excluded.
    let kinds = [Kind::SlowLink, Kind::Clog, Kind::Reset, Kind::Crash, Kind::Pause, Kind::SlowNode];
    plan.swarm.timed = Plan::<TrafficKind>::new(plan.active).swarm.timed;
    plan.swarm.timed.retain(|timed| kinds.contains(&timed.kind));
    plan.swarm.on = Ratio::NEVER;
    let plan = paired(seed, &mut system, plan, MOVES, SimTime::secs(1));
    (system, plan)
}
