//! The simulated network: connections between nodes, and the delivery of messages.
//!
//! **Connections.** Two nodes that the topology allows connect some time after both are running and
//! neither direction is cut. Each connection has an *epoch*, and each end is notified of it after
//! its own delay. A connection ends when either end is notified that it is down, or when either
//! process crashes. No more messages of that epoch arrive, and the other end is notified if it is
//! reachable. An end that was never notified (because its peer lost power, or a cut went
//! undetected) gets `down` immediately followed by `up` when the next connection is established,
//! like a real host that sees a newer connection from the same peer. Notifications at each end
//! strictly alternate between `up` and `down`.
//!
//! **Cuts** block one direction (a *lane*) between two nodes, for both new messages and those in
//! flight. Whether and when the receiver detects a cut is random. If it does not, the connection
//! survives the cut and only the messages are lost.
//!
//! **Messages** on a lane arrive in order, unless one is randomly selected for reordering. Loss,
//! duplication and latency are random for each message. *Stale* delivery is an exception to the
//! epoch rule: with that probability, a message from an ended connection arrives in a later one, as
//! can happen through a relay or over datagrams. It is off by default.
//!
//! *Replays* are duplicates that arrive much later, in the same connection or, if the conditions
//! allow it, in a later one. A *corrupt* message had bits flipped in transit, and
//! [`System::corrupt`](crate::System::corrupt) determines what the machine receives. Usually the
//! transport's checksum detects the corruption and the connection closes. A *clogged* lane queues
//! its messages until the clog ends.
//!
//! A message from a node to itself bypasses the network and arrives one microsecond later.
//!
//! **Large clusters** have millions of node pairs. If [hosts dial their
//! connections](crate::System::dials), state is stored only for the pairs that are used.

use std::sync::Arc;

use quorate_machine::sorted::SortedMap;
use serde::{Deserialize, Serialize};

use crate::latency::{Distribution, Regions};
use crate::prng::{Ratio, Rng, Span, Streams};

/// Maximum time that a message waits for bandwidth before it is dropped, in microseconds.
const SEND_QUEUE_US: u64 = 5_000_000;

/// Maximum latency of a message, in microseconds, however slow its link. No real connection would
/// survive longer delays, and they would extend a fault's effects long past its end.
const MAX_LATENCY_US: u64 = 20_000_000;

/// Flag in a message's epoch that identifies it as a replay on arrival.
pub(crate) const REPLAY: u32 = 1 << 31;
/// The reason for dropping a message that is sent while its link is down. Its length is part of
/// the trace hash.
const NO_LINK: &str = "no link";

/// The network's baseline behaviour, apart from scheduled faults. It is constant during a run's
/// active phase. Durations are in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NetworkConditions {
    /// Range of message latencies.
    pub latency_us: Span,
    /// Distribution of latencies within that range.
    pub distribution: Distribution,
    /// Probability that a message's latency is multiplied by `tail_factor`.
    pub tail: Ratio,
    /// Latency factor for messages in the slow tail.
    pub tail_factor: u32,
    /// Probability that a message is lost.
    pub loss: Ratio,
    /// Probability that a message is duplicated.
    pub duplicate: Ratio,
    /// Probability that a message is exempt from in-order delivery.
    pub reorder: Ratio,
    /// Probability that a message of an ended connection is delivered in a later one.
    pub stale: Ratio,
    /// Probability that a message is delivered again much later.
    pub replay: Ratio,
    /// Range of delays before such a replay.
    pub replay_after_us: Span,
    /// Whether a replay may arrive in a later connection than the original.
    pub replay_later_links: bool,
    /// Probability that a message is corrupted.
    pub corrupt: Ratio,
    /// Bandwidth of each direction between two nodes, or zero for unlimited; see
    /// [`System::size`](crate::System::size). Messages queue for up to five seconds.
    pub bytes_per_ms: u64,
    /// Probability that a node detects a link on which it no longer receives anything, and is
    /// notified that the link is down.
    pub notice: Ratio,
    /// Range of delays before that notification.
    pub notice_after_us: Span,
    /// Range of times that two reachable nodes take to connect.
    pub connect_after_us: Span,
    /// Range of delays before reconnecting after one end closed the link.
    pub reconnect_after_us: Span,
}

impl NetworkConditions {
    /// A network without faults, with a latency of 1 to 10 ms.
    pub const CALM: NetworkConditions = NetworkConditions {
        latency_us: Span::new(1_000, 10_000),
        distribution: Distribution::Uniform,
        tail: Ratio::NEVER,
        tail_factor: 1,
        loss: Ratio::NEVER,
        duplicate: Ratio::NEVER,
        reorder: Ratio::NEVER,
        stale: Ratio::NEVER,
        replay: Ratio::NEVER,
        replay_after_us: Span::new(1_000_000, 30_000_000),
        replay_later_links: false,
        corrupt: Ratio::NEVER,
        bytes_per_ms: 0,
        notice: Ratio::ALWAYS,
        notice_after_us: Span::new(50_000, 2_000_000),
        connect_after_us: Span::new(1_000, 50_000),
        reconnect_after_us: Span::new(10_000, 500_000),
    };

    /// Returns conditions with the same latencies and no faults.
    #[must_use]
    pub fn healed(self) -> NetworkConditions {
        let NetworkConditions { latency_us, connect_after_us, reconnect_after_us, .. } = self;
        NetworkConditions {
            latency_us,
            distribution: self.distribution,
            connect_after_us,
            reconnect_after_us,
            ..NetworkConditions::CALM
        }
    }
}

/// One direction between two nodes.
#[derive(Clone, Debug)]
struct Lane {
    /// Number of active cuts.
    cuts: u32,
    /// Number of active clogs.
    clogs: u32,
    /// Factor by which latency is multiplied.
    slowness: u32,
    /// The connection epoch last reported to the sender; zero if the link was reported down.
    notified_epoch: u32,
    /// Arrival time of the last in-order message.
    last_arrival: u64,
    /// With limited bandwidth, the time at which all queued messages will have been transmitted.
    busy_until: u64,
    /// Random stream for messages. Link notifications use `news`, so that adding a cut does not
    /// change any message's random values.
    rng: Rng,
    link_rng: Rng,
}

/// The connection state of two nodes, stored with the lower index first.
#[derive(Clone, Debug)]
struct Pair {
    allowed: bool,
    alive: bool,
    connecting: bool,
    epoch: u32,
}

/// The network's decision for a message that is being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    /// The message arrives at `at`, and possibly again as a duplicate or a replay.
    Arrives { epoch: u32, at: u64, again: Option<u64>, replay: Option<u64> },
    /// The message is dropped for the given reason. The reason's length is part of the trace hash,
    /// so rewording one changes the traces of existing capsules.
    Dropped(&'static str),
}

/// The network's decision for a message that reaches its destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// The message is delivered to the machine.
    Accepted,
    /// The machine is first notified that the link is up, and then receives the message.
    UpFirst,
    /// The message is dropped for the given reason.
    Dropped(&'static str),
}

#[derive(Clone, Debug)]
pub(crate) struct Network {
    nodes: usize,
    lanes: Vec<Lane>,
    pairs: Vec<Pair>,
    /// For sparse storage, the index in `lanes` and `pairs` of each used direction. Index 0 is a
    /// default entry that all unused ones share.
    sparse_indices: Option<SortedMap<u32, u32>>,
    streams: [Streams; 2],
    pub(crate) conditions: NetworkConditions,
    /// The nodes' regions, if latency depends on them.
    regions: Option<Arc<Regions>>,
}

impl Network {
    pub(crate) fn new(
        seed: u64,
        nodes: usize,
        allowed: impl Fn(usize, usize) -> bool,
        conditions: NetworkConditions,
        regions: Option<Arc<Regions>>,
    ) -> Network {
        let streams = Network::streams(seed);
        let lanes = (0..nodes * nodes).map(|index| Lane::new(index, streams));
        let pairs = (0..nodes * nodes).map(|index| {
            let (a, b) = (index / nodes, index % nodes);
            let allowed = a < b && (allowed(a, b) || allowed(b, a));
            Pair { allowed, alive: false, connecting: false, epoch: 0 }
        });
        let (lanes, pairs) = (lanes.collect(), pairs.collect());
        Network { nodes, lanes, pairs, sparse_indices: None, streams, conditions, regions }
    }

    /// Creates a network for hosts that dial: any pair can connect, and pairs are stored only when
    /// used.
    pub(crate) fn dialled(
        seed: u64,
        nodes: usize,
        conditions: NetworkConditions,
        regions: Option<Arc<Regions>>,
    ) -> Network {
        let network = Network::new(seed, 1, |_, _| false, conditions, regions);
        Network { nodes, sparse_indices: Some(SortedMap::new()), ..network }
    }

    /// Returns the index of a lane, which is also the index of the pair if `from < to`.
    #[inline]
    fn at(&self, from: usize, to: usize) -> usize {
        let index = from * self.nodes + to;
        match &self.sparse_indices {
            None => index,
            Some(indices) => indices.get(&(index as u32)).map_or(0, |at| *at as usize),
        }
    }

    /// Like `at`, but allocates the entry if it does not exist.
    #[inline]
    fn allocate(&mut self, from: usize, to: usize) -> usize {
        let index = from * self.nodes + to;
        let Some(indices) = &mut self.sparse_indices else { return index };
        let next = self.lanes.len();
        let at = *indices.entry(index as u32).or_insert(next as u32) as usize;
        if at == next {
            self.lanes.push(Lane::new(index, self.streams));
            self.pairs.push(Pair { allowed: from < to, alive: false, connecting: false, epoch: 0 });
        }
        at
    }

    /// Returns whether a lane has its own entry.
    fn is_used(&self, from: usize, to: usize) -> bool {
        self.sparse_indices.is_none() || self.at(from, to) > 0
    }

    #[inline]
    fn lane(&mut self, from: usize, to: usize) -> &mut Lane {
        let at = self.allocate(from, to);
        &mut self.lanes[at]
    }

    #[inline]
    fn pair(&mut self, a: usize, b: usize) -> &mut Pair {
        let at = self.allocate(a.min(b), a.max(b));
        &mut self.pairs[at]
    }

    /// Decides whether and when a message of `bytes` bytes arrives.
    #[inline]
    pub(crate) fn send(&mut self, from: usize, to: usize, now: u64, bytes: u64) -> SendOutcome {
        let (pair, lane) = (self.at(from.min(to), from.max(to)), self.at(from, to));
        let conditions = &self.conditions;
        let span = match &self.regions {
            None => conditions.latency_us,
            Some(regions) => regions.latency_us(from, to),
        };
        let (alive, epoch) = (self.pairs[pair].alive, self.pairs[pair].epoch);
        let lane = &mut self.lanes[lane];
        if !alive || lane.notified_epoch != epoch {
            return SendOutcome::Dropped(NO_LINK);
        }
        if lane.cuts > 0 {
            return SendOutcome::Dropped("cut");
        }
        if lane.rng.chance(conditions.loss) {
            return SendOutcome::Dropped("lost");
        }
        let Some(left) = lane.transmitted_at(now, bytes, conditions.bytes_per_ms) else {
            return SendOutcome::Dropped("queue full");
        };
        let mut at = left + lane.latency(conditions, span);
        if !lane.rng.chance(conditions.reorder) {
            at = at.max(lane.last_arrival);
            lane.last_arrival = at;
        }
        let again = lane
            .rng
            .chance(conditions.duplicate)
            .then(|| at + lane.latency(conditions, span) * (1 + lane.rng.below(8)));
        let replay = lane
            .rng
            .chance(conditions.replay)
            .then(|| at.saturating_add(lane.rng.within(conditions.replay_after_us)));
        SendOutcome::Arrives { epoch, at, again, replay }
    }

    /// Decides whether to deliver a message of `epoch` that has reached `to`.
    #[inline]
    pub(crate) fn arrive(&mut self, from: usize, to: usize, epoch: u32) -> Arrival {
        let pair = &self.pairs[self.at(from.min(to), from.max(to))];
        let (alive, current) = (pair.alive, pair.epoch);
        if self.lanes[self.at(from, to)].cuts > 0 {
            return Arrival::Dropped("cut");
        }
        if !alive {
            return Arrival::Dropped("link ended");
        }
        if current != epoch && !self.replays(epoch, current) {
            let stale = self.conditions.stale;
            if !self.lane(from, to).rng.chance(stale) {
                return Arrival::Dropped("older link");
            }
        }
        if self.lanes[self.at(to, from)].notified_epoch == current {
            Arrival::Accepted
        } else {
            Arrival::UpFirst
        }
    }

    /// Returns whether `epoch` belongs to a replay that may be delivered. Replays stop with the
    /// heal phase.
    #[cold]
    fn replays(&self, epoch: u32, current: u32) -> bool {
        let NetworkConditions { replay, replay_later_links, .. } = self.conditions;
        let recorded = epoch & REPLAY != 0 && replay != Ratio::NEVER;
        recorded && (replay_later_links || epoch & !REPLAY == current)
    }

    /// Decides whether an arriving message is corrupted. If so, returns a random value that selects
    /// the corruption.
    #[inline]
    pub(crate) fn corrupts(&mut self, from: usize, to: usize) -> Option<u64> {
        let corrupt = self.conditions.corrupt;
        if corrupt.numerator == 0 {
            return None;
        }
        let rng = &mut self.lane(from, to).rng;
        rng.chance(corrupt).then(|| rng.next_u64())
    }

    /// Returns whether the lane is clogged.
    #[inline]
    pub(crate) fn clogged(&self, from: usize, to: usize) -> bool {
        self.lanes[self.at(from, to)].clogs > 0
    }

    pub(crate) fn clog(&mut self, from: usize, to: usize) {
        self.lane(from, to).clogs += 1;
    }

    /// Ends one clog. Returns whether the lane is now open.
    pub(crate) fn unclog(&mut self, from: usize, to: usize) -> bool {
        let lane = self.lane(from, to);
        lane.clogs = lane.clogs.saturating_sub(1);
        lane.clogs == 0
    }

    /// Samples the one-way delay of a link notification, in microseconds.
    pub(crate) fn latency(&mut self, from: usize, to: usize) -> u64 {
        let NetworkConditions { latency_us, distribution, .. } = self.conditions;
        let regions = self.regions.as_ref();
        let span = regions.map_or(latency_us, |regions| regions.latency_us(from, to));
        let lane = self.lane(from, to);
        distribution.draw(span, &mut lane.link_rng) * u64::from(lane.slowness)
    }

    /// Replaces every lane's random streams with ones derived from `seed`.
    pub(crate) fn reseed(&mut self, seed: u64) {
        self.streams = Network::streams(seed);
        let [rng, news] = self.streams;
        let mut reseed = |index: u64, at: usize| {
            (self.lanes[at].rng, self.lanes[at].link_rng) = (rng.of(index), news.of(index));
        };
        match &self.sparse_indices {
            None => (0..self.nodes * self.nodes).for_each(|at| reseed(at as u64, at)),
            Some(indices) => indices.iter().for_each(|(at, to)| reseed((*at).into(), *to as usize)),
        }
    }

    /// Returns the families of random streams for messages and for link notifications.
    fn streams(seed: u64) -> [Streams; 2] {
        ["lane", "news"].map(|purpose| Streams::new(seed, purpose))
    }

    /// Samples a value of `span` from the lane's notification stream.
    pub(crate) fn draw(&mut self, from: usize, to: usize, span: Span) -> u64 {
        self.lane(from, to).link_rng.within(span)
    }

    /// Returns the epoch of the connection to `peer` last reported to `node`; zero if it was
    /// reported down.
    pub(crate) fn notified_epoch(&self, node: usize, peer: usize) -> u32 {
        self.lanes[self.at(node, peer)].notified_epoch
    }

    pub(crate) fn set_notified_epoch(&mut self, node: usize, peer: usize, epoch: u32) {
        if epoch != 0 || self.is_used(node, peer) {
            self.lane(node, peer).notified_epoch = epoch;
        }
    }

    /// Returns a pair's current epoch and whether its connection is alive.
    pub(crate) fn connection(&self, a: usize, b: usize) -> (u32, bool) {
        let pair = &self.pairs[self.at(a.min(b), a.max(b))];
        (pair.epoch, pair.alive)
    }

    /// Returns whether the lane from `from` to `to` is not cut.
    pub(crate) fn open(&self, from: usize, to: usize) -> bool {
        self.lanes[self.at(from, to)].cuts == 0
    }

    /// Marks the pair as connecting if it can connect and is not already doing so. Returns whether
    /// it did.
    pub(crate) fn begin_connecting(&mut self, a: usize, b: usize) -> bool {
        let open = a != b && self.open(a, b) && self.open(b, a);
        let pair = self.pair(a, b);
        let begins = open && pair.allowed && !pair.alive && !pair.connecting;
        pair.connecting |= begins;
        begins
    }

    /// Completes a connection attempt. Returns the new epoch if both nodes are `running` and can
    /// still connect.
    pub(crate) fn finish_connecting(&mut self, a: usize, b: usize, running: bool) -> Option<u32> {
        let open = self.open(a, b) && self.open(b, a);
        let pair = self.pair(a, b);
        pair.connecting = false;
        if !running || !open || pair.alive {
            return None;
        }
        pair.alive = true;
        pair.epoch += 1;
        let epoch = pair.epoch;
        for (from, to) in [(a, b), (b, a)] {
            // Discard the send queue of the previous connection.
            let lane = self.lane(from, to);
            (lane.last_arrival, lane.busy_until) = (0, 0);
        }
        Some(epoch)
    }

    /// Ends the pair's connection without notifying either end. Returns whether it was alive.
    pub(crate) fn end(&mut self, a: usize, b: usize) -> bool {
        self.is_used(a.min(b), a.max(b)) && std::mem::replace(&mut self.pair(a, b).alive, false)
    }

    /// Decides whether `node` detects that `peer` has gone silent. If so, returns the delay in
    /// microseconds.
    pub(crate) fn detection_delay(&mut self, node: usize, peer: usize) -> Option<u64> {
        let NetworkConditions { notice, notice_after_us, .. } = self.conditions;
        let news = &mut self.lane(node, peer).link_rng;
        news.chance(notice).then(|| news.within(notice_after_us))
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.lane(from, to).cuts += 1;
    }

    pub(crate) fn uncut(&mut self, from: usize, to: usize) {
        let lane = self.lane(from, to);
        lane.cuts = lane.cuts.saturating_sub(1);
    }

    pub(crate) fn slow(&mut self, from: usize, to: usize, slowness: u32) {
        self.lane(from, to).slowness = slowness.max(1);
    }

    /// Ends every cut, clog and slowdown among `nodes`.
    pub(crate) fn heal(&mut self, nodes: &[usize]) {
        if nodes.len() == self.nodes {
            return self.lanes.iter_mut().for_each(Lane::heal);
        }
        for &from in nodes {
            for &to in nodes {
                self.lane(from, to).heal();
            }
        }
    }
}

impl Lane {
    fn new(index: usize, [rng, news]: [Streams; 2]) -> Lane {
        Lane {
            cuts: 0,
            clogs: 0,
            slowness: 1,
            notified_epoch: 0,
            last_arrival: 0,
            busy_until: 0,
            rng: rng.of(index as u64),
            link_rng: news.of(index as u64),
        }
    }

    fn heal(&mut self) {
        (self.cuts, self.clogs, self.slowness) = (0, 0, 1);
    }

    /// Returns the time at which a message of `bytes` bytes has been transmitted, or `None` if the
    /// send queue is full.
    #[inline]
    fn transmitted_at(&mut self, now: u64, bytes: u64, bytes_per_ms: u64) -> Option<u64> {
        if bytes_per_ms == 0 {
            return Some(now);
        }
        let begins = now.max(self.busy_until);
        if begins - now > SEND_QUEUE_US {
            return None;
        }
        self.busy_until = begins + bytes * 1_000 * u64::from(self.slowness) / bytes_per_ms;
        Some(self.busy_until)
    }

    #[inline]
    fn latency(&mut self, conditions: &NetworkConditions, span: Span) -> u64 {
        let drawn = conditions.distribution.draw(span, &mut self.rng);
        let mut latency = drawn * u64::from(self.slowness);
        if self.rng.chance(conditions.tail) {
            latency *= u64::from(conditions.tail_factor);
        }
        latency.min(MAX_LATENCY_US)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connected(conditions: NetworkConditions) -> Network {
        let mut network = Network::new(1, 2, |_, _| true, conditions, None);
        assert!(network.begin_connecting(0, 1));
        assert!(!network.begin_connecting(0, 1), "only one connection attempt at a time");
        assert_eq!(network.finish_connecting(0, 1, true), Some(1));
        network.set_notified_epoch(0, 1, 1);
        network.set_notified_epoch(1, 0, 1);
        network
    }

    fn arrivals(network: &mut Network, count: u64) -> Vec<u64> {
        let mut arrivals = Vec::new();
        for now in 0..count {
            if let SendOutcome::Arrives { at, again, .. } = network.send(0, 1, now * 100, 64) {
                arrivals.push(at);
                arrivals.extend(again);
            }
        }
        arrivals
    }

    #[test]
    fn order_is_kept_unless_reordering_is_drawn() {
        assert!(arrivals(&mut connected(NetworkConditions::CALM), 1_000).is_sorted());
        let reorder = Ratio::per_mille(100);
        let conditions = NetworkConditions { reorder, ..NetworkConditions::CALM };
        assert!(!arrivals(&mut connected(conditions), 1_000).is_sorted());
    }

    #[test]
    fn loss_and_duplication_follow_their_ratios() {
        let loss = NetworkConditions { loss: Ratio::per_mille(300), ..NetworkConditions::CALM };
        let left = arrivals(&mut connected(loss), 10_000).len();
        assert!((6_700..7_300).contains(&left), "{left}");
        let duplicate = Ratio::per_mille(200);
        let twice = NetworkConditions { duplicate, ..NetworkConditions::CALM };
        let more = arrivals(&mut connected(twice), 10_000).len();
        assert!((11_700..12_300).contains(&more), "{more}");
    }

    #[test]
    fn a_slow_link_and_a_heavy_tail_take_longer() {
        let flat = NetworkConditions { latency_us: Span::only(1_000), ..NetworkConditions::CALM };
        let mut network = connected(flat);
        network.slow(0, 1, 20);
        assert_eq!((network.latency(0, 1), network.latency(1, 0)), (20_000, 1_000));
        let tail = NetworkConditions { tail: Ratio::new(1, 2), tail_factor: 50, ..flat };
        let mut network = connected(tail);
        let slow = (0..1_000)
            .filter(|_| network.lane(0, 1).latency(&tail, tail.latency_us) == 50_000)
            .count();
        assert!((400..600).contains(&slow));
    }

    #[test]
    fn messages_of_an_ended_connection_do_not_arrive_unless_stale_ones_may() {
        let mut network = connected(NetworkConditions::CALM);
        assert!(network.end(0, 1));
        assert_eq!(network.arrive(0, 1, 1), Arrival::Dropped("link ended"));
        assert_eq!(network.send(0, 1, 0, 64), SendOutcome::Dropped(NO_LINK));
        network.begin_connecting(0, 1);
        assert_eq!(network.finish_connecting(0, 1, true), Some(2));
        assert_eq!(network.arrive(0, 1, 1), Arrival::Dropped("older link"));
        assert_eq!(network.arrive(0, 1, 2), Arrival::UpFirst);
        assert_eq!(
            network.send(0, 1, 0, 64),
            SendOutcome::Dropped(NO_LINK),
            "the sender has not been notified of the new connection yet"
        );
        network.conditions.stale = Ratio::ALWAYS;
        assert_eq!(network.arrive(0, 1, 1), Arrival::UpFirst);
    }

    #[test]
    fn limited_bandwidth_queues_and_then_drops() {
        let latency_us = Span::only(1_000);
        let mut network = connected(NetworkConditions {
            latency_us,
            bytes_per_ms: 100,
            ..NetworkConditions::CALM
        });
        for n in 1..=6 {
            let SendOutcome::Arrives { at, .. } = network.send(0, 1, 0, 100_000) else {
                panic!("queued")
            };
            assert_eq!(at, n * 1_000_000 + 1_000);
        }
        assert_eq!(network.send(0, 1, 0, 1), SendOutcome::Dropped("queue full"));
        assert!(
            matches!(network.send(1, 0, 0, 1), SendOutcome::Arrives { .. }),
            "the opposite direction has its own queue"
        );
        assert!(network.end(0, 1) && network.begin_connecting(0, 1));
        network.finish_connecting(0, 1, true);
        network.set_notified_epoch(0, 1, 2);
        let SendOutcome::Arrives { at, .. } = network.send(0, 1, 0, 100) else {
            panic!("the new connection dropped the message")
        };
        assert_eq!(at, 2_000, "a new connection has a queue of its own");
    }

    #[test]
    fn cuts_overlap_and_are_one_way() {
        let mut network = connected(NetworkConditions::CALM);
        network.cut(0, 1);
        network.cut(0, 1);
        assert_eq!(network.send(0, 1, 0, 64), SendOutcome::Dropped("cut"));
        assert!(matches!(network.send(1, 0, 0, 64), SendOutcome::Arrives { .. }));
        network.uncut(0, 1);
        assert!(!network.open(0, 1));
        network.uncut(0, 1);
        assert!(network.open(0, 1));
    }
}
