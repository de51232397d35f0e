//! Failure detection: classifies each connected peer as alive, suspect or dead.
//!
//! **Overview.** Any message from a peer shows that it is alive. Each peer is also pinged once per
//! second, so that silence is meaningful. The length of silence that counts as a failure depends on
//! that peer's usual round-trip time. No detector can classify every crashed peer and every slow
//! peer correctly (Chandra and Toueg, 1996). This one avoids false alarms about slow peers, at the
//! cost of taking seconds to declare a peer dead.
//!
//! **The timeout** is TCP's (Jacobson and Karels; RFC 6298): the smoothed round-trip time plus four
//! times its smoothed deviation. A peer that always takes two seconds gets a timeout above two
//! seconds, and a peer that slows down increases its own deviation. The phi-accrual detector
//! (Hayashibara and others, 2004) would turn the same history into a probability, but it assumes a
//! known distribution of delays, which faults do not follow. Like TigerBeetle's `fault_detector`,
//! we prefer a simple rule that works well enough everywhere to the optimal rule for an unverified
//! model.
//!
//! **Suspicion before death** comes from SWIM (Das, Gupta and Motivala, 2002), which reduces false
//! alarms "by modifying the protocol to allow group members to suspect a process before declaring
//! it as failed". A suspected peer is still pinged, and any message from it clears the suspicion.
//! Unlike in SWIM, every node judges only its own links, since a mesh has one link for each pair of
//! peers. There are no indirect probes, and verdicts are not gossiped.
//!
//! ```text
//! Alive ──silent for 2 intervals + timeout──▶ Suspect ──4 timeouts, at least 5 s──▶ Dead
//!   ▲                                            │                                   │
//!   └───────────────────────── anything arrives ─┴───────────────────────────────────┘
//! ```
//!
//! **Local health** follows Lifeguard (Dadgar, Phillips and Currey, 2017): most false alarms come
//! from a detector that is itself running slowly. A tick that arrives long after its deadline means
//! that this process was paused, and that its peers' messages are still in the socket buffers. The
//! pause is not counted as silence of any peer, and no peer's status worsens until there has been
//! time to read those messages.
//!
//! **Clocks.** A pong carries the peer's wall clock. Together with half the round-trip time, this
//! gives the peer's clock offset, which is used only for a warning. No decision here depends on
//! wall clocks.

use alloc::collections::VecDeque;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, WallTime, earliest};
use rand_core::Rng;
use serde::{Deserialize, Serialize};

/// Maximum number of monitored peers. Further links are reported with [`Event::Unwatched`].
pub const MAX_PEERS: usize = 1024;
/// Interval between pings to a peer, in milliseconds. One small message per second in each
/// direction is negligible, and detects a crash within seconds. Jitter shortens the actual interval
/// by up to an eighth, so that links that came up together do not stay synchronized.
pub const INTERVAL_MS: u64 = 1_000;
/// Interval between pings to a dead peer whose link is still up, in milliseconds.
pub const DEAD_INTERVAL_MS: u64 = 5_000;
/// A peer becomes suspect after being silent for this many ping intervals plus one timeout. The
/// value is 2 so that a single lost message causes no suspicion.
pub const SUSPECT_INTERVALS: u64 = 2;
/// Timeout for a peer whose round-trip time has not been measured yet, in milliseconds. This is the
/// former, longer initial value mentioned in RFC 6298, which allows for the first reply on a slow
/// link.
pub const INITIAL_TIMEOUT_MS: u64 = 3_000;
/// Minimum timeout, in milliseconds. With less, scheduling delays on a busy machine would look like
/// failures.
pub const MIN_TIMEOUT_MS: u64 = 200;
/// Maximum timeout, in milliseconds. A peer that takes longer to reply is unusable.
pub const MAX_TIMEOUT_MS: u64 = 15_000;
/// Number of timeouts after which a silent suspect is declared dead.
pub const DEATH_TIMEOUTS: u64 = 4;
/// Minimum time before a suspect is declared dead, in milliseconds. It covers a stop-the-world
/// pause, the reboot of a switch, or a briefly closed laptop.
pub const MIN_DEATH_MS: u64 = 5_000;
/// Lateness of a tick, in milliseconds, from which this process is considered to have been paused.
/// It is far above the scheduling delay on a loaded machine, and below the shortest silence that
/// causes suspicion.
pub const PAUSE_MS: u64 = 500;
/// Maximum number of outstanding pings per peer. At one ping per second, this covers
/// [`MAX_TIMEOUT_MS`].
pub const MAX_PROBES: usize = 16;
/// Number of clock samples retained per peer, as in NTP. The sample with the shortest round trip is
/// used.
pub const CLOCK_SAMPLES: usize = 8;

/// RFC 6298's G, "a clock granularity of G seconds".
const GRANULARITY_US: u64 = 1_000;

/// A failure detector message between peers. It does not depend on durable state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// A liveness probe.
    Ping {
        /// A random value, so that the reply cannot be sent in advance.
        nonce: u64,
    },
    /// The reply to a ping.
    Pong {
        /// The ping's nonce.
        nonce: u64,
        /// The replying node's wall clock.
        wall: WallTime,
    },
}

/// A command from the parent machine to the detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// A message of another protocol has arrived from this peer, which shows that it is alive.
    Heard(NodeId),
}

/// An event that the detector emits to its parent machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A peer's link came up, or a message arrived from a suspected or dead peer.
    Alive {
        /// The peer.
        peer: NodeId,
    },
    /// A peer has been silent for longer than its round-trip time explains.
    Suspect {
        /// The peer.
        peer: NodeId,
    },
    /// A peer has been silent long enough to be removed from the routing tables. Always follows
    /// `Suspect`.
    Dead {
        /// The peer.
        peer: NodeId,
    },
    /// A link came up but is not monitored, because [`MAX_PEERS`] peers already are.
    Unwatched {
        /// The peer.
        peer: NodeId,
    },
}

/// The detector's verdict on a monitored peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Status {
    /// Messages from the peer arrive as often as expected.
    Alive,
    /// The peer is silent, but may only be slow.
    Suspect,
    /// The peer is considered to have failed.
    Dead,
}

/// The failure detector's counters since the start, over all peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Counters {
    /// Pings sent.
    pub sent: u64,
    /// Pings after which nothing arrived from the peer until the next one was due.
    pub missed: u64,
    /// Times that a peer became suspect.
    pub suspected: u64,
}

/// The failure detector of one node. See the [module documentation](self).
///
/// A peer is monitored from `Link { up: true }` to `Link { up: false }`. When its link goes down,
/// the detector drops it without an event, since the parent already knows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Detector {
    peers: SortedMap<NodeId, MonitoredPeer>,
    /// The ping interval, in milliseconds.
    interval_ms: u64,
    /// A lower bound on the earliest deadline of any peer. Messages do not update it, because an
    /// early tick is cheaper than scanning all peers for every message.
    next: Option<Time>,
    /// The time of the last step.
    last_step: Time,
    /// End of the grace period after a local pause. No peer's status worsens before it.
    grace_until: Time,
    counters: Counters,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct MonitoredPeer {
    interval_ms: u64,
    status: Status,
    /// When `status` last changed.
    since: Time,
    /// When the last message arrived from the peer.
    last_received: Time,
    ping_at: Time,
    /// The nonces and send times of unanswered pings, oldest first.
    probes: VecDeque<(u64, Time)>,
    rtt: Option<RoundTrip>,
    clock: ClockFilter,
}

impl Default for Detector {
    fn default() -> Self {
        Self::new()
    }
}

impl Detector {
    /// Creates a detector that monitors no peers.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            peers: SortedMap::new(),
            interval_ms: INTERVAL_MS,
            next: None,
            last_step: Time::ZERO,
            grace_until: Time::ZERO,
            counters: Counters { sent: 0, missed: 0, suspected: 0 },
        }
    }

    /// Sets a ping interval longer than [`INTERVAL_MS`], which delays detection accordingly.
    /// Intended for large numbers of non-critical links.
    pub fn ask_every(&mut self, interval_ms: u64) {
        assert!(
            interval_ms >= INTERVAL_MS,
            "a ping interval below INTERVAL_MS would only measure network delays"
        );
        self.interval_ms = interval_ms;
    }

    /// Returns the status of `peer`, or `None` if it is not monitored.
    #[must_use]
    pub fn status(&self, peer: NodeId) -> Option<Status> {
        self.peers.get(&peer).map(|peer| peer.status)
    }

    /// Returns the smoothed round-trip time to `peer` in microseconds, once it has been measured.
    #[must_use]
    pub fn rtt_us(&self, peer: NodeId) -> Option<u64> {
        Some(self.peers.get(&peer)?.rtt?.smoothed_us)
    }

    /// Returns the current reply timeout for `peer`, in microseconds.
    #[must_use]
    pub fn timeout_us(&self, peer: NodeId) -> Option<u64> {
        self.peers.get(&peer).map(MonitoredPeer::timeout_us)
    }

    /// Returns how far the wall clock of `peer` is ahead of this node's, in milliseconds, once
    /// measured. The value is negative if it is behind. The error is at most half the shortest of
    /// the last [`CLOCK_SAMPLES`] round trips, provided that the peer is honest and neither clock
    /// has just been set.
    #[must_use]
    pub fn clock_offset_ms(&self, peer: NodeId) -> Option<i64> {
        self.peers.get(&peer)?.clock.offset_ms()
    }

    /// Returns the monitored peers with their statuses.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, Status)> {
        self.peers.iter().map(|(id, peer)| (*id, peer.status))
    }

    /// Returns the counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.counters
    }

    fn link_up(&mut self, cx: Cx, id: NodeId, fx: &mut dyn Effects<Self>) {
        if self.peers.contains_key(&id) {
            // This is a new connection, so pings sent on the old one will not be answered.
            self.mark_alive(cx, id, fx);
        } else if self.peers.len() < MAX_PEERS {
            self.peers.insert(id, MonitoredPeer::new(cx.now, self.interval_ms));
            fx.emit(Event::Alive { peer: id });
        } else {
            fx.emit(Event::Unwatched { peer: id });
            return;
        }
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.probes.clear();
            self.counters.sent += 1;
            peer.ping(cx, id, &mut cx.random("detector"), fx);
            self.next = earliest(self.next, Some(peer.due(self.grace_until)));
        }
    }

    fn mark_alive(&mut self, cx: Cx, id: NodeId, fx: &mut dyn Effects<Self>) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.last_received = cx.now;
        if peer.status != Status::Alive {
            peer.become_status(cx.now, Status::Alive);
            peer.ping_at = peer.ping_at.min(cx.now.after_ms(INTERVAL_MS));
            self.next = earliest(self.next, Some(peer.due(self.grace_until)));
            fx.emit(Event::Alive { peer: id });
        }
    }

    fn on_pong(&mut self, cx: Cx, id: NodeId, nonce: u64, wall: WallTime) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        // "RTT samples MUST NOT be made using segments that were retransmitted (and thus for which
        // it is ambiguous whether the reply was for the first instance of the packet or a later
        // instance)" (RFC 6298, 3). Every ping has its own nonce, so even a very late pong is
        // unambiguous and yields a valid sample. Duplicate and unsolicited pongs count only as
        // signs of life.
        let Some(at) = peer.probes.iter().position(|(probe_nonce, _)| *probe_nonce == nonce) else {
            return;
        };
        let (_, sent) = peer.probes[at];
        peer.probes.drain(..=at);
        let sample_us = cx.now.since_us(sent);
        match &mut peer.rtt {
            None => peer.rtt = Some(RoundTrip::first(sample_us)),
            Some(rtt) => rtt.next(sample_us),
        }
        peer.clock.sample(sample_us, wall, cx.wall);
    }

    fn tick(&mut self, cx: Cx, fx: &mut dyn Effects<Self>) {
        let mut random = cx.random("detector");
        self.next = None;
        for (id, peer) in &mut self.peers {
            if peer.worsens_at(self.grace_until).is_some_and(|at| at <= cx.now) {
                if peer.status == Status::Alive {
                    peer.become_status(cx.now, Status::Suspect);
                    self.counters.suspected += 1;
                    fx.emit(Event::Suspect { peer: *id });
                } else {
                    peer.become_status(cx.now, Status::Dead);
                    fx.emit(Event::Dead { peer: *id });
                }
            }
            if peer.ping_at <= cx.now {
                self.counters.missed += u64::from(peer.is_silent_since_ping());
                self.counters.sent += 1;
                peer.ping(cx, *id, &mut random, fx);
            }
            self.next = earliest(self.next, Some(peer.due(self.grace_until)));
        }
        assert!(self.next.is_none_or(|next| next > cx.now), "a tick must advance the deadline");
    }

    /// Detects a pause of this process and excludes its duration from every peer's silence.
    fn detect_pause(&mut self, now: Time) {
        let late_us = self.next.map_or(0, |due| now.since_us(due.max(self.last_step)));
        self.last_step = now;
        bug!(own_sleep_is_held_against_others => return);
        if late_us < PAUSE_MS * 1_000 {
            return;
        }
        self.grace_until = now.after_ms(INTERVAL_MS);
        for peer in self.peers.values_mut() {
            peer.last_received = peer.last_received.after_us(late_us).min(now);
            peer.since = peer.since.after_us(late_us).min(now);
            // The pongs waited in the socket buffers during the pause, so they would measure the
            // pause rather than the peer.
            peer.probes.clear();
        }
    }
}

impl Machine for Detector {
    type Message = Message;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        self.detect_pause(cx.now);
        match input {
            Input::Start => {}
            Input::Message { from, message } => {
                // Process the pong before `heard`, so that a timeout raised by a late pong applies
                // immediately.
                match message {
                    Message::Ping { nonce } => {
                        fx.send_now(from, Message::Pong { nonce, wall: cx.wall });
                    }
                    Message::Pong { nonce, wall } => self.on_pong(cx, from, nonce, wall),
                }
                self.mark_alive(cx, from, fx);
            }
            Input::Command(Command::Heard(peer)) => self.mark_alive(cx, peer, fx),
            Input::Link { peer, up: true } => self.link_up(cx, peer, fx),
            Input::Link { peer, up: false } => {
                self.peers.remove(&peer);
                if self.peers.is_empty() {
                    self.next = None;
                }
            }
            Input::Tick => self.tick(cx, fx),
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.next
    }

    fn check(&self) {
        assert!(self.peers.len() <= MAX_PEERS);
        assert_eq!(self.next.is_none(), self.peers.is_empty());
        for (id, peer) in &self.peers {
            assert!(peer.probes.len() <= MAX_PROBES);
            assert!(
                self.next <= Some(peer.due(self.grace_until)),
                "the deadline does not cover {id:?}"
            );
            assert!(peer.last_received <= self.last_step && peer.since <= self.last_step);
        }
    }
}

impl MonitoredPeer {
    fn new(now: Time, interval_ms: u64) -> Self {
        Self {
            interval_ms,
            status: Status::Alive,
            since: now,
            last_received: now,
            ping_at: now,
            probes: VecDeque::new(),
            rtt: None,
            clock: ClockFilter::default(),
        }
    }

    fn become_status(&mut self, now: Time, status: Status) {
        self.status = status;
        self.since = now;
    }

    /// Returns whether nothing has arrived since the last ping. On a link that is merely slow, the
    /// replies to earlier pings do.
    fn is_silent_since_ping(&self) -> bool {
        self.probes.back().is_some_and(|(_, sent)| *sent >= self.last_received)
    }

    fn timeout_us(&self) -> u64 {
        let timeout_us = self.rtt.map_or(INITIAL_TIMEOUT_MS * 1_000, RoundTrip::timeout_us);
        timeout_us.clamp(MIN_TIMEOUT_MS * 1_000, MAX_TIMEOUT_MS * 1_000)
    }

    /// Returns when the peer's status worsens unless a message arrives.
    fn worsens_at(&self, grace_until: Time) -> Option<Time> {
        let timeout_us = self.timeout_us();
        let at = match self.status {
            Status::Alive => self
                .last_received
                .after_ms(SUSPECT_INTERVALS * self.interval_ms)
                .after_us(timeout_us),
            Status::Suspect => {
                self.since.after_us((DEATH_TIMEOUTS * timeout_us).max(MIN_DEATH_MS * 1_000))
            }
            Status::Dead => return None,
        };
        Some(at.max(grace_until))
    }

    /// Returns the time of this peer's next ping or status change.
    fn due(&self, grace_until: Time) -> Time {
        self.worsens_at(grace_until).map_or(self.ping_at, |at| at.min(self.ping_at))
    }

    fn ping(&mut self, cx: Cx, id: NodeId, random: &mut impl Rng, fx: &mut dyn Effects<Detector>) {
        let nonce = random.next_u64();
        if self.probes.len() == MAX_PROBES {
            self.probes.pop_front();
        }
        self.probes.push_back((nonce, cx.now));
        bug!(asked_means_alive => self.last_received = cx.now);
        let dead_ms = if self.status == Status::Dead { DEAD_INTERVAL_MS } else { 0 };
        let interval_ms = self.interval_ms.max(dead_ms);
        let sooner_ms = u64::from(random.next_u32()) % (interval_ms / 8);
        self.ping_at = cx.now.after_ms(interval_ms - sooner_ms);
        fx.send_now(id, Message::Ping { nonce });
    }
}

/// The round-trip time estimator of RFC 6298, section 2, in whole microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RoundTrip {
    smoothed_us: u64,
    deviation_us: u64,
}

impl RoundTrip {
    /// "When the first RTT measurement R is made, the host MUST set SRTT <- R, RTTVAR <- R/2".
    const fn first(sample_us: u64) -> Self {
        Self { smoothed_us: sample_us, deviation_us: sample_us / 2 }
    }

    fn next(&mut self, sample_us: u64) {
        let Self { smoothed_us, deviation_us } = *self;
        // "RTTVAR <- (1 - beta) * RTTVAR + beta * |SRTT - R'|", beta = 1/4
        self.deviation_us = deviation_us - deviation_us / 4 + smoothed_us.abs_diff(sample_us) / 4;
        // "SRTT <- (1 - alpha) * SRTT + alpha * R'", alpha = 1/8
        self.smoothed_us = smoothed_us - smoothed_us / 8 + sample_us / 8;
    }

    /// "RTO <- SRTT + max (G, K*RTTVAR)", K = 4. There is no backoff, because the ping interval
    /// does not depend on the timeout and pings are never retransmitted.
    fn timeout_us(self) -> u64 {
        self.smoothed_us + GRANULARITY_US.max(4 * self.deviation_us)
    }
}

/// NTP's clock filter, which "uses a sliding window of eight samples and picks out the sample with
/// the least expected error". A sample's error is at most half its round-trip time.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct ClockFilter {
    /// A ring buffer of round-trip times (microseconds) and clock offsets (milliseconds).
    samples: [Option<(u64, i64)>; CLOCK_SAMPLES],
    next: usize,
}

impl ClockFilter {
    fn sample(&mut self, rtt_us: u64, theirs: WallTime, ours: WallTime) {
        bug!(best_clock_sample_stays => {
            if self.samples.iter().flatten().any(|(rtt, _)| *rtt <= rtt_us) { return }
        });
        // Assume that the pong was sent half a round trip ago.
        let theirs_ms = theirs.0.saturating_add(rtt_us / 2_000);
        let offset_ms = i128::from(theirs_ms) - i128::from(ours.0);
        let offset_ms = offset_ms.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
        self.samples[self.next] = Some((rtt_us, offset_ms));
        self.next = (self.next + 1) % CLOCK_SAMPLES;
    }

    fn offset_ms(&self) -> Option<i64> {
        let best = self.samples.iter().flatten().min_by_key(|(rtt_us, _)| *rtt_us)?;
        Some(best.1)
    }
}

#[cfg(test)]
mod tests;
