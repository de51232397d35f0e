//! Gap filling: fetches entries that are known to exist because a received entry or tip depends on
//! them.
//!
//! A store detects a gap when it receives an entry whose predecessor is missing, or a tip whose
//! chain is incomplete. The peer that revealed the gap most likely has the missing entries, so it
//! gets the first request. If it does not reply or does not have them, other peers are tried one at
//! a time, until one fills the gap or the retry limit is reached. The gap is then abandoned.
//! Periodic anti-entropy (see [`crate::sync`]) finds it again once a peer can fill it.
//!
//! The cases:
//!
//! * *The peer sends the entries.* The store reports its progress ([`Command::Filled`]), which
//!   restarts the timeout. A range too long for one request continues with the same peer.
//! * *The peer sends only some entries.* The next peer is tried, and this one is tried again only
//!   after all others that revealed the gap, because it may not have the rest.
//! * *The peer does not have the entries* ([`Message::NotHeld`]). The next peer is tried
//!   immediately.
//! * *The peer is silent or sends other entries.* The next peer is tried after [`ANSWER_MS`], so a
//!   dishonest peer only causes a delay.
//! * *The peer's link goes down.* The next peer is tried immediately.
//! * *A round has ended.* A round tries at most [`MAX_PEERS_A_ROUND`] peers: first those that
//!   revealed the gap, then others at random. Another round follows after a pause. Timeouts double
//!   with each round, with ± 25 % jitter.
//! * *Another peer reveals the gap.* It is tried immediately if no request is in flight, or only one
//!   to a random peer that has sent nothing yet. That peer may be dead, or have nothing.
//! * *More entries of the same author are missing.* The gap grows, and still has only one request
//!   in flight.
//! * *The entries are known only from peers' announcements* ([`Command::Told`]). Only those peers
//!   are tried, once each, and only for the entries that they announced. Other peers that have the
//!   entries will announce them too, and a false announcement costs one request.
//!
//! This is the usual retransmission scheme, with one request in flight, exponential backoff and
//! jitter (Floyd and others, "A Reliable Multicast Framework for Light-weight Sessions and
//! Application Level Framing", 1995), except that requests go to one peer at a time instead of to a
//! group.
//!
//! The entries themselves do not pass through this module. [`Event::Wanted`] instructs the parent
//! to send entries, and received entries go to the store.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time};
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;
use serde::{Deserialize, Serialize};

/// Reply timeout in the first round, in milliseconds. It doubles with each round.
pub const ANSWER_MS: u64 = 1_000;
/// Number of rounds after which a gap is abandoned.
pub const MAX_ROUNDS: u32 = 5;
/// Maximum number of peers tried in one round.
pub const MAX_PEERS_A_ROUND: usize = 8;
/// Maximum number of entries in one request.
pub const MAX_RANGE: u64 = 4_096;
quorate_machine::limit!(pub MAX_RANGE: u64, 2..=32);
/// Maximum number of gaps, with one gap per author. Further gaps are abandoned immediately.
pub const MAX_GAPS: usize = 1_024;
quorate_machine::limit!(pub MAX_GAPS: usize, 1..=8);
/// Maximum number of peers remembered as having revealed a gap, which equals the number tried in
/// one round.
pub const MAX_SHOWN_BY: usize = MAX_PEERS_A_ROUND;

/// A gap-filling message between peers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Requests a range of entries from one author's chain.
    Want {
        /// The chain's author.
        author: NodeId,
        /// The first requested sequence number.
        from: u64,
        /// The last requested sequence number.
        to: u64,
    },
    /// The sender has none of the requested entries.
    NotHeld {
        /// The author from the request.
        author: NodeId,
        /// The first sequence number from the request.
        from: u64,
    },
}

/// A command from the parent machine to the gap filler.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Reports that entries `from..=to` are missing. The range is merged with any existing gap of
    /// that author, and an empty range is ignored.
    Missing {
        /// The chain's author.
        author: NodeId,
        /// The first missing sequence number.
        from: u64,
        /// The last missing sequence number.
        to: u64,
        /// The peer that sent an entry or tip that depends on the missing entries.
        shown_by: NodeId,
    },
    /// Reports that a peer has announced entries `from..=to`, which this node does not have.
    Told {
        /// The chain's author.
        author: NodeId,
        /// The first missing sequence number.
        from: u64,
        /// The last sequence number that the peer has.
        to: u64,
        /// The announcing peer.
        by: NodeId,
    },
    /// Reports that the author's chain is complete up to `through`.
    Filled {
        /// The chain's author.
        author: NodeId,
        /// The sequence number up to which the chain is complete.
        through: u64,
    },
    /// Reports that a peer replied to the parent that it has none of the requested entries.
    Nothing {
        /// The peer.
        peer: NodeId,
        /// The chain's author.
        author: NodeId,
    },
    /// Replies to [`Event::Wanted`] that this node has none of the requested entries.
    NotHeld {
        /// The requesting peer.
        peer: NodeId,
        /// The author from the request.
        author: NodeId,
        /// The first sequence number from the request.
        from: u64,
    },
}

/// An event that the gap filler emits to its parent machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A peer requests entries. The parent sends those that it has, or replies with
    /// [`Command::NotHeld`].
    Wanted {
        /// The requesting peer.
        peer: NodeId,
        /// The chain's author, as given by the peer.
        author: NodeId,
        /// The first requested sequence number, at least 1.
        from: u64,
        /// The last requested sequence number. The range has at most [`MAX_RANGE`] entries.
        to: u64,
    },
    /// Announced entries could not be fetched: no announcing peer delivered them, or there are
    /// already [`MAX_GAPS`] gaps.
    InVain {
        /// The chain's author.
        author: NodeId,
    },
    /// A gap has been abandoned: no peer filled it, or there are already [`MAX_GAPS`] gaps.
    Unfilled {
        /// The chain's author.
        author: NodeId,
        /// The first sequence number that is still missing.
        from: u64,
        /// The last missing sequence number.
        to: u64,
    },
}

/// Gap-filling counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Requests sent.
    pub asked: u64,
    /// Gaps closed.
    pub filled: u64,
    /// Gaps abandoned.
    pub unfilled: u64,
}

/// The gap filler for one store. See the [module](self). It has no durable state: after a restart
/// the parent reports the missing entries again.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Gaps {
    gaps: SortedMap<NodeId, Gap>,
    linked: BTreeSet<NodeId>,
    counters: Counters,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Gap {
    from: u64,
    to: u64,
    /// Whether the only evidence for the missing entries is peers' announcements.
    announced_only: bool,
    /// The peers that revealed the gap, which are tried first and in this order. A peer that did
    /// not deliver everything moves to the end.
    shown_by: Vec<NodeId>,
    /// For each peer that only announced entries, the highest sequence number that it announced.
    heights: BTreeMap<NodeId, u64>,
    /// The request in flight.
    in_flight: Option<RangeRequest>,
    /// The peers tried in this round.
    tried: BTreeSet<NodeId>,
    round: u32,
    /// The deadline for the reply, or the start of the next round.
    due: Time,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct RangeRequest {
    peer: NodeId,
    from: u64,
    to: u64,
    /// Whether there is no sign yet that the peer has the entries: it was picked at random.
    is_guess: bool,
}

impl Gaps {
    /// Returns each gap as (author, first missing sequence number, last missing sequence number,
    /// peer with the request in flight).
    pub fn gaps(&self) -> impl Iterator<Item = (NodeId, u64, u64, Option<NodeId>)> {
        self.gaps.iter().map(|(author, gap)| {
            (*author, gap.from, gap.to, gap.in_flight.map(|request| request.peer))
        })
    }

    /// Returns the counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.counters
    }

    fn on_missing(
        &mut self,
        scope: &mut GapContext<'_>,
        author: NodeId,
        range: (u64, u64),
        by: NodeId,
        announced_only: bool,
    ) {
        let (from, to) = (range.0.max(1), range.1);
        if from > to {
            return;
        }
        if let Some(gap) = self.gaps.get_mut(&author) {
            gap.from = gap.from.min(from);
            gap.to = gap.to.max(to);
            gap.announced_only &= announced_only;
            let is_new = !gap.shown_by.contains(&by);
            gap.add_source(by, announced_only.then_some(to));
            // A repeated claim must not bypass the backoff.
            if is_new && self.linked.contains(&by) && gap.make_way_for(by) {
                self.request_from(scope, author, by, false);
            }
            return;
        }
        if self.gaps.len() == MAX_GAPS::get() {
            return self.abandon(scope, author, (from, to), announced_only);
        }
        let gap = Gap {
            from,
            to,
            announced_only,
            shown_by: [by].into(),
            heights: announced_only.then_some((by, to)).into_iter().collect(),
            in_flight: None,
            tried: BTreeSet::new(),
            round: 0,
            due: scope.cx.now,
        };
        self.gaps.insert(author, gap);
        self.request_from_next(scope, author);
    }

    fn on_filled(&mut self, scope: &mut GapContext<'_>, author: NodeId, through: u64) {
        let Some(gap) = self.gaps.get_mut(&author).filter(|gap| gap.from <= through) else {
            return;
        };
        bug!(a_part_is_taken_for_all => let through = gap.to);
        if through >= gap.to {
            self.gaps.remove(&author);
            self.counters.filled += 1;
            return;
        }
        gap.from = through + 1;
        gap.round = 0;
        gap.tried.clear();
        gap.shown_by.retain(|peer| gap.heights.get(peer).is_none_or(|height| *height > through));
        let told_of = gap.in_flight.and_then(|request| gap.heights.get(&request.peer));
        let is_spent = told_of.is_some_and(|height| *height <= through);
        gap.heights.retain(|_, height| *height > through);
        match gap.in_flight {
            // This peer has sent all that it announced, and other peers have announced more.
            Some(_) if is_spent => self.request_from_next(scope, author),
            // The requested range is complete, so request the next one from the same peer.
            Some(request) if through >= request.to => {
                self.request_from(scope, author, request.peer, false);
            }
            // The peer is still sending, or the entries came from another peer.
            Some(request) => {
                gap.in_flight = Some(RangeRequest { is_guess: false, ..request });
                gap.tried.insert(request.peer);
                gap.due = scope.after_jittered(ANSWER_MS);
            }
            None => gap.due = gap.due.min(scope.after_jittered(ANSWER_MS)),
        }
    }

    /// Moves on to the next peer if `peer` has the request in flight and has none of its entries.
    fn on_not_held(
        &mut self,
        scope: &mut GapContext<'_>,
        peer: NodeId,
        author: NodeId,
        from: Option<u64>,
    ) {
        let request = self.gaps.get(&author).and_then(|gap| gap.in_flight);
        if request
            .is_some_and(|request| request.peer == peer && from.is_none_or(|f| f == request.from))
        {
            self.request_from_next(scope, author);
        }
    }

    /// Sends the request to the next peer of this round. After the last peer, waits for the next
    /// round or abandons the gap.
    fn request_from_next(&mut self, scope: &mut GapContext<'_>, author: NodeId) {
        let Some(gap) = self.gaps.get_mut(&author) else { return };
        if let Some(RangeRequest { peer, .. }) = gap.in_flight {
            gap.deprioritize(peer);
        }
        if let Some(peer) = gap.next_peer(&self.linked, scope.random()) {
            let is_guess = !gap.shown_by.contains(&peer);
            self.request_from(scope, author, peer, is_guess);
            return;
        }
        gap.in_flight = None;
        gap.tried.clear();
        gap.round += 1;
        gap.due = scope.after_jittered(ANSWER_MS << gap.round);
        if gap.round == MAX_ROUNDS || gap.announced_only {
            let (range, announced_only) = ((gap.from, gap.to), gap.announced_only);
            self.gaps.remove(&author);
            self.abandon(scope, author, range, announced_only);
        }
    }

    fn abandon(
        &mut self,
        scope: &mut GapContext<'_>,
        author: NodeId,
        (from, to): (u64, u64),
        announced_only: bool,
    ) {
        self.counters.unfilled += 1;
        scope.fx.emit(if announced_only {
            Event::InVain { author }
        } else {
            Event::Unfilled { author, from, to }
        });
    }

    fn request_from(
        &mut self,
        scope: &mut GapContext<'_>,
        author: NodeId,
        peer: NodeId,
        is_guess: bool,
    ) {
        let Some(gap) = self.gaps.get_mut(&author) else { return };
        let peer_height = gap.heights.get(&peer).copied().unwrap_or(gap.to);
        let (from, to) = (gap.from, peer_height.min(gap.from.saturating_add(MAX_RANGE::get() - 1)));
        gap.in_flight = Some(RangeRequest { peer, from, to, is_guess });
        gap.tried.insert(peer);
        gap.due = scope.after_jittered(ANSWER_MS << gap.round);
        self.counters.asked += 1;
        scope.fx.send(peer, Message::Want { author, from, to });
    }

    fn link(&mut self, scope: &mut GapContext<'_>, peer: NodeId, up: bool) {
        if up {
            self.linked.insert(peer);
            // The new peer may be able to fill gaps that are waiting for their next round.
            for gap in self.gaps.values_mut().filter(|gap| gap.in_flight.is_none()) {
                gap.due = gap.due.min(scope.after_jittered(ANSWER_MS));
            }
        } else {
            self.linked.remove(&peer);
            let asking = |gap: &Gap| gap.in_flight.is_some_and(|request| request.peer == peer);
            for author in self.authors(asking) {
                self.request_from_next(scope, author);
            }
        }
    }

    fn message(&mut self, scope: &mut GapContext<'_>, peer: NodeId, message: &Message) {
        if !self.linked.contains(&peer) {
            return;
        }
        match *message {
            Message::Want { author, from, to } => {
                let from = from.max(1);
                let last = from.saturating_add(MAX_RANGE::get() - 1);
                bug!(huge_numbers_overflow => let last = from + MAX_RANGE::get() - 1);
                let to = to.min(last);
                if from <= to {
                    scope.fx.emit(Event::Wanted { peer, author, from, to });
                }
            }
            Message::NotHeld { author, from } => self.on_not_held(scope, peer, author, Some(from)),
        }
    }

    fn authors(&self, of: impl Fn(&Gap) -> bool) -> Vec<NodeId> {
        self.gaps.iter().filter(|(_, gap)| of(gap)).map(|(author, _)| *author).collect()
    }
}

impl Gap {
    /// Records that `by` revealed the gap. With `height`, it only announced entries up to that
    /// sequence number, and no later ones are requested from it.
    fn add_source(&mut self, by: NodeId, height: Option<u64>) {
        if !self.shown_by.contains(&by) {
            if self.shown_by.len() == MAX_SHOWN_BY {
                // Evict a peer that has already been tried, since it is the least promising. If
                // there is none, there are enough peers to try.
                let index = self.shown_by.iter().rposition(|peer| self.tried.contains(peer));
                let Some(index) = index else { return };
                self.heights.remove(&self.shown_by.remove(index));
            }
            self.shown_by.push(by);
        }
        match height.filter(|height| *height >= self.from) {
            Some(height) => self.heights.insert(by, height),
            None => self.heights.remove(&by),
        };
    }

    /// Returns whether to request the entries now from `source`, which has just revealed the gap.
    /// A guess that it supersedes does not count as tried, because it has not had its full time.
    fn make_way_for(&mut self, source: NodeId) -> bool {
        match &mut self.in_flight {
            Some(request) if request.peer == source => {
                request.is_guess = false;
                false
            }
            _ if !self.shown_by.contains(&source) => false,
            Some(request) => request.is_guess && self.tried.remove(&request.peer),
            None => true,
        }
    }

    /// Moves `peer` to the end of the preferred peers, because it did not deliver all requested
    /// entries.
    fn deprioritize(&mut self, peer: NodeId) {
        bug!(who_sent_a_part_comes_first => return);
        if let Some(at) = self.shown_by.iter().position(|source| *source == peer) {
            self.shown_by[at..].rotate_left(1);
        }
    }

    /// Picks a peer not yet tried in this round: one that revealed the gap if possible, and
    /// otherwise a random one.
    fn next_peer(&self, linked: &BTreeSet<NodeId>, random: &mut ChaCha8Rng) -> Option<NodeId> {
        if self.tried.len() >= MAX_PEERS_A_ROUND {
            return None;
        }
        let may_ask = |peer: &&NodeId| linked.contains(*peer) && !self.tried.contains(*peer);
        if let Some(peer) = self.shown_by.iter().find(may_ask) {
            return Some(*peer);
        }
        if self.announced_only {
            return None;
        }
        let others: Vec<&NodeId> = linked.iter().filter(may_ask).collect();
        let count = others.len() as u64;
        let at = random.next_u64().checked_rem(count)?;
        others.get(usize::try_from(at).ok()?).map(|peer| **peer)
    }
}

/// Context for handling one input.
struct GapContext<'a> {
    cx: Cx,
    /// Created lazily, because most steps need no randomness.
    random: Option<ChaCha8Rng>,
    fx: &'a mut dyn Effects<Gaps>,
}

impl GapContext<'_> {
    fn random(&mut self) -> &mut ChaCha8Rng {
        self.random.get_or_insert_with(|| self.cx.random("gap"))
    }

    /// Returns the time `ms` from now, ± 25 %, so that nodes that lost the same message do not
    /// retry simultaneously.
    fn after_jittered(&mut self, ms: u64) -> Time {
        let us = ms * 1_000;
        self.cx.now.after_us(us * 3 / 4 + self.random().next_u64() % (us / 2 + 1))
    }
}

impl Machine for Gaps {
    type Message = Message;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Gaps>, fx: &mut dyn Effects<Gaps>) {
        // Fast path for most inputs: chains grow all the time, and gaps are rare.
        if let Input::Command(Command::Filled { author, .. }) = &input
            && !self.gaps.contains_key(author)
        {
            return;
        }
        let scope = &mut GapContext { cx, random: None, fx };
        match input {
            Input::Start => {}
            Input::Message { from, message } => self.message(scope, from, &message),
            Input::Command(Command::Missing { author, from, to, shown_by }) => {
                self.on_missing(scope, author, (from, to), shown_by, false);
            }
            Input::Command(Command::Told { author, from, to, by }) => {
                self.on_missing(scope, author, (from, to), by, true);
            }
            Input::Command(Command::Filled { author, through }) => {
                self.on_filled(scope, author, through);
            }
            Input::Command(Command::Nothing { peer, author }) => {
                self.on_not_held(scope, peer, author, None);
            }
            Input::Command(Command::NotHeld { peer, author, from }) => {
                scope.fx.send(peer, Message::NotHeld { author, from });
            }
            Input::Link { peer, up } => self.link(scope, peer, up),
            Input::Tick => {
                for author in self.authors(|gap| gap.due <= cx.now) {
                    self.request_from_next(scope, author);
                }
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.gaps.values().map(|gap| gap.due).min()
    }

    fn check(&self) {
        assert!(self.gaps.len() <= MAX_GAPS::get(), "{} gaps", self.gaps.len());
        for (author, gap) in &self.gaps {
            assert!(0 < gap.from && gap.from <= gap.to, "the gap of {author:?} is empty");
            assert!(gap.tried.len() <= MAX_PEERS_A_ROUND && gap.round < MAX_ROUNDS);
            assert!(gap.heights.keys().all(|peer| gap.shown_by.contains(peer)));
            let asked = gap.in_flight.is_none_or(|asked| self.linked.contains(&asked.peer));
            assert!(asked, "the gap of {author:?} is requested from a disconnected peer");
        }
    }
}

#[cfg(test)]
mod tests;
