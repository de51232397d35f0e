//! LAN discovery: a node that is missing peers sends a multicast query, and a few nodes answer.
//!
//! **Overview.** On a LAN, one packet reaches every node. A node that is missing peers queries for
//! members of its mesh, and members answer with their listening port. The risk is the number of
//! answers: a thousand nodes that each answer every query cause a packet storm, as has happened
//! elsewhere (32,000 packets per second in one library's issue tracker). Every node therefore
//! listens to the others and suppresses redundant packets:
//!
//! - *A node that receives a query for its own mesh postpones its own query*, since it also
//!   receives the answers.
//! - *A node waits for a random delay before answering*, and does not answer once [`ENOUGH`] others
//!   have. A few addresses are enough, because members exchange the remaining addresses directly.
//! - *A node that is itself missing peers waits less*, so that two halves of a split mesh find each
//!   other through the nodes that are searching.
//! - *Queries back off* while no new peer is found, from intervals of [`FIRST_MS`] to [`LAST_MS`].
//!
//! This is the Trickle algorithm (Levis et al., NSDI 2004; RFC 6206), applied to both queries and
//! answers.
//!
//! **Packets** contain a [`tag`] and a port. The tag is a hash of the store id and the day, so
//! outsiders can neither identify the mesh nor track it across days. An advertised address does not
//! prove a node's identity. The dialling node verifies that in the handshake, and false
//! advertisements cost only a limited number of connection attempts.
//!
//! [`Lan`] does no I/O. Its owner reports received packets with [`Lan::hear`], and sends the
//! packets that [`Lan::due`] returns.

use alloc::format;
use alloc::string::String;

use quorate_machine::{Time, WallTime};
use quorate_store::hash::Hash;

/// Initial query interval, in milliseconds. The first query is sent within this time and the second
/// about as long after it. The interval then doubles with each query.
pub const FIRST_MS: u64 = 1_000;
/// Maximum interval between queries, in milliseconds.
pub const LAST_MS: u64 = 300_000;
/// Maximum random delay before an answer, in milliseconds. It is halved on nodes that are
/// themselves missing peers.
pub const SPREAD_MS: u64 = 400;
/// Number of answers to a query after which other nodes suppress theirs.
pub const ENOUGH: u32 = 3;
/// Time after sending or suppressing an answer during which a node answers no further queries, in
/// milliseconds.
pub const QUIET_MS: u64 = 1_000;

const DAY_MS: u64 = 86_400_000;

/// A packet that is multicast on the LAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LanPacket {
    /// A query for members of this mesh.
    Who,
    /// An answer: the sender is a member and listens on the given port.
    Here,
}

/// The timers that decide when to send LAN discovery queries and answers.
#[derive(Clone, Debug, Default)]
pub struct Lan {
    /// The time of the next query and the interval after it, in milliseconds. `None` while no peer
    /// is missing.
    next_query: Option<(Time, u64)>,
    /// When to answer, unless enough other nodes answer first.
    answer_at: Option<Time>,
    /// The number of answers received since the last query.
    answers: u32,
    quiet_until: Time,
}

impl Lan {
    /// Sets whether this node is missing peers and should send queries. `chance` is a random
    /// number.
    pub fn lacks(&mut self, is_lacking: bool, now: Time, chance: u64) {
        match (is_lacking, self.next_query) {
            (true, None) => self.next_query = Some((now.after_ms(chance % FIRST_MS), FIRST_MS)),
            (false, Some(_)) => self.next_query = None,
            _ => {}
        }
    }

    /// Handles a packet from another node of the same mesh.
    pub fn hear(&mut self, packet: LanPacket, now: Time, chance: u64) {
        match packet {
            LanPacket::Who => {
                // Postpone the next query as if this node had sent this one.
                self.postpone_query(now, chance);
                if self.answer_at.is_none() && now >= self.quiet_until {
                    let within = if self.next_query.is_some() { SPREAD_MS / 2 } else { SPREAD_MS };
                    self.answer_at = Some(now.after_us(pause_us(1_000 * within, chance)));
                    self.answers = 0;
                }
            }
            LanPacket::Here => {
                // An answer implies a query, even if this node did not receive it.
                if let Some((at, pause_ms)) = &mut self.next_query {
                    *at = (*at).max(now.after_ms(QUIET_MS + chance % *pause_ms));
                }
                self.answers = self.answers.saturating_add(1);
                bug!(everybody_answers => return);
                if self.answers >= ENOUGH && self.answer_at.take().is_some() {
                    self.quiet_until = now.after_ms(QUIET_MS);
                }
            }
        }
    }

    /// Returns the packet to send now, if any.
    pub fn due(&mut self, now: Time, chance: u64) -> Option<LanPacket> {
        if self.answer_at.is_some_and(|at| at <= now) {
            self.answer_at = None;
            self.quiet_until = now.after_ms(QUIET_MS);
            return Some(LanPacket::Here);
        }
        if self.next_query.is_some_and(|(at, _)| at <= now) {
            self.postpone_query(now, chance);
            return Some(LanPacket::Who);
        }
        None
    }

    /// Returns when the next packet is due, unless a received packet changes that.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        quorate_machine::earliest(self.answer_at, self.next_query.map(|(at, _)| at))
    }

    fn postpone_query(&mut self, now: Time, chance: u64) {
        if let Some((at, pause_ms)) = &mut self.next_query {
            *at = now.after_ms(*pause_ms + chance % *pause_ms);
            // The cap is halved because jitter can double the interval.
            *pause_ms = u64::min(LAST_MS / 2, 2 * *pause_ms);
        }
    }
}

/// Returns a random delay of at most `within`. Half of all delays fall in the last tenth of the
/// range, a quarter in the tenth before it, and so on. The earliest answers of a thousand nodes are
/// then as far apart as those of ten (Nonnenmacher and Biersack, "Scalable feedback for large
/// groups", 1999), so the other nodes receive them in time to suppress their own.
fn pause_us(within: u64, chance: u64) -> u64 {
    let tenth = within / 10;
    let early = u64::from(chance.leading_zeros());
    within.saturating_sub(tenth * early + chance % tenth)
}

/// Returns the tag by which nodes of one mesh recognize each other on a given day, as 32
/// hexadecimal digits.
#[must_use]
pub fn tag(store: &Hash, day: u64) -> String {
    let mut of = alloc::vec::Vec::from(&b"quorate: a mesh on a LAN"[..]);
    of.extend_from_slice(&store.0);
    of.extend_from_slice(&day.to_le_bytes());
    format!("{}", Hash::of(&of)).chars().take(32).collect()
}

/// Returns the days whose tags are accepted: today, yesterday and tomorrow, to allow for clock
/// skew.
#[must_use]
pub fn days(now: WallTime) -> [u64; 3] {
    let today = now.0 / DAY_MS;
    [today, today.saturating_sub(1), today + 1]
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use rand_chacha::ChaCha8Rng;
    use rand_core::{Rng, SeedableRng};

    use super::*;

    /// Nodes on a simulated LAN with sub-millisecond latency and 10 % packet loss per receiver.
    struct SimulatedLan {
        nodes: Vec<Lan>,
        /// Packets in flight: arrival time, sender and content.
        packets: Vec<(Time, usize, LanPacket)>,
        rng: ChaCha8Rng,
        sent: Vec<(Time, usize, LanPacket)>,
    }

    impl SimulatedLan {
        fn new(nodes: usize, seed: u64) -> SimulatedLan {
            let nodes = alloc::vec![Lan::default(); nodes];
            let rng = ChaCha8Rng::seed_from_u64(seed);
            SimulatedLan { nodes, packets: Vec::new(), rng, sent: Vec::new() }
        }

        fn run(&mut self, until: Time) {
            loop {
                let node = (0..self.nodes.len()).min_by_key(|at| self.due(*at)).expect("some");
                let packet = self.packets.iter().map(|(at, ..)| *at).min();
                let Some(now) = quorate_machine::earliest(packet, self.nodes[node].deadline())
                    .filter(|now| *now <= until)
                else {
                    return;
                };
                if packet == Some(now) {
                    let at = self
                        .packets
                        .iter()
                        .position(|(at, ..)| *at == now)
                        .expect("a packet is due now");
                    let (_, from, payload) = self.packets.swap_remove(at);
                    for to in (0..self.nodes.len()).filter(|to| *to != from) {
                        let (is_lost, chance) =
                            (self.rng.next_u64().is_multiple_of(10), self.rng.next_u64());
                        if !is_lost {
                            self.nodes[to].hear(payload, now, chance);
                        }
                    }
                } else if let Some(payload) = self.nodes[node].due(now, self.rng.next_u64()) {
                    self.sent.push((now, node, payload));
                    let late_us = 100 + self.rng.next_u64() % 400;
                    self.packets.push((now.after_us(late_us), node, payload));
                }
            }
        }

        fn due(&self, node: usize) -> Time {
            self.nodes[node].deadline().unwrap_or(Time(u64::MAX))
        }

        fn start_searching(&mut self, nodes: impl IntoIterator<Item = usize>, now: Time) {
            for node in nodes {
                let chance = self.rng.next_u64();
                self.nodes[node].lacks(true, now, chance);
            }
        }

        /// Returns the maximum number of packets sent within any one second.
        fn busiest(&self) -> usize {
            let within = |at: &Time| {
                let soon = at.after_ms(1_000);
                self.sent.iter().filter(|(sent_at, ..)| sent_at >= at && *sent_at < soon).count()
            };
            self.sent.iter().map(|(at, ..)| within(at)).max().unwrap_or(0)
        }
    }

    #[test]
    fn a_thousand_simultaneous_starts_cause_no_packet_storm() {
        for seed in 0..8 {
            let mut cable = SimulatedLan::new(1_000, seed);
            cable.start_searching(0..1_000, Time::ZERO);
            cable.run(Time(60_000_000));
            let count_sent =
                |wanted| cable.sent.iter().filter(|(.., packet)| *packet == wanted).count();
            assert!(cable.busiest() <= 10, "seed {seed}: {} packets in a second", cable.busiest());
            assert!(
                count_sent(LanPacket::Who) >= 3 && count_sent(LanPacket::Here) >= 6,
                "seed {seed}: {:?}",
                cable.sent
            );
        }
    }

    #[test]
    fn a_late_node_is_answered_promptly_and_backs_off() {
        for seed in 0..50 {
            let mut cable = SimulatedLan::new(20, seed);
            let came = Time(5_000_000);
            cable.start_searching([7], came);
            cable.run(Time(3_600_000_000));
            let queries =
                cable.sent.iter().filter(|(.., packet)| *packet == LanPacket::Who).count();
            let answered = cable
                .sent
                .iter()
                .find(|(.., packet)| *packet == LanPacket::Here)
                .expect("somebody");
            assert!(answered.0 <= came.after_ms(2 * FIRST_MS + SPREAD_MS), "seed {seed}");
            assert!((9..40).contains(&queries), "seed {seed}: {queries} queries in an hour");
            let by_others = cable
                .sent
                .iter()
                .all(|(_, node, packet)| (*node == 7) == (*packet == LanPacket::Who));
            assert!(by_others, "seed {seed}");
        }
    }

    #[test]
    fn queries_stop_when_no_peer_is_missing() {
        let mut lan = Lan::default();
        lan.lacks(true, Time::ZERO, 7);
        assert_eq!(lan.due(Time(7_000), 1), Some(LanPacket::Who));
        lan.lacks(false, Time(8_000), 7);
        assert_eq!((lan.deadline(), lan.due(Time(u64::MAX), 1)), (None, None));
    }

    #[test]
    fn tags_change_daily_and_are_accepted_on_adjacent_days() {
        let store = Hash::of(b"a store");
        let (one, next) = (days(WallTime(10 * DAY_MS - 1)), days(WallTime(10 * DAY_MS + 1)));
        assert_ne!(tag(&store, one[0]), tag(&store, next[0]));
        assert!(next.contains(&one[0]) && one.contains(&next[0]));
        assert!(tag(&store, 1).len() == 32 && tag(&Hash::ZERO, 1) != tag(&store, 1));
    }
}
