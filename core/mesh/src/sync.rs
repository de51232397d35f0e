//! Sync (anti-entropy): two nodes find out which entries of a store each is missing, at a cost
//! proportional to the difference.
//!
//! A [`Frontier`] (a version vector with one tip per author) fully describes what a node has, and
//! two nodes that reconnect usually differ in few tips. A session therefore first compares digests
//! of the frontiers. If they are equal, it ends after one round trip and about fifty bytes.
//! Otherwise the responder sends cells of a rateless IBLT over its tips (see [`crate::iblt`]), from
//! which the initiator decodes *which* tips differ, however many there are. The two sides then
//! exchange their tips for just those chains. This state machine only finds differences. Its parent
//! transfers the entries.
//!
//! The message sequence depends on the two frontiers (I is the initiator, R the responder):
//!
//! ```text
//! equal           I: Offer          R: Same
//! similar         I: Offer          R: Cells      (I: More  R: Cells)...
//!                 I: Differ         R: Wants
//! R's is small    I: Offer          R: Whole      I: Differ   R: Wants
//! I's is small    I: Offer          R: Ask        I: Tell     R: Wants
//! decoding fails  I: Offer  ...     I: Fetch      R: Whole    I: Differ  R: Wants
//! ```
//!
//! A frontier is small if it has at most [`SMALL_FRONTIER`] chains, or [`MUCH_SMALLER`] times fewer
//! than the other. Its tips are then cheaper than cells, so the side with fewer tips sends them
//! directly. Long lists are sent in pages, each of which is answered before the next is sent.
//!
//! The responder gets [`Event::Differs`] for every chain that differs. The initiator gets it for
//! the chains in which the responder is missing entries or cannot tell (equal heights with
//! different hashes, which is a fork). It need not learn of the others, because the responder sends
//! those entries unprompted. After `Whole`, the initiator gets all differing chains. The side that
//! is ahead sends the entries. A node that finds that the shorter tip is not on the longer chain
//! has found a fork.
//!
//! The two sides strictly alternate, and every message carries the session's nonce and a sequence
//! number (`turn`). Duplicated, delayed and reordered messages are thus detected and ignored, and a
//! lost message causes a timeout. Failed sessions are retried with exponential backoff per peer,
//! and sessions with different peers are independent. Each connected peer is offered a session
//! every [`ANTI_ENTROPY_MS`], ± 25 %, unless it has offered one itself, since a session informs
//! both sides.
//!
//! In Yang, Gilad and Alizadeh, "Practical Rateless Set Reconciliation" (SIGCOMM 2024), cells are
//! streamed until the receiver stops the sender. Here they are requested in batches, sized by an
//! estimate from the first cells, because a node has many peers and must bound the data in flight
//! to each.
//!
//! No cursor is kept for a peer. It would save one message, but be wrong after either node's disk
//! is restored.

use alloc::vec::Vec;
use core::{fmt, mem};

use quorate_machine::sorted::SortedMap;
use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};
use quorate_store::frontier::{Frontier, Tip};
use quorate_store::hash::Hash;
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;

mod message;
mod session;
#[cfg(test)]
mod tests;

pub use message::{
    Body, MAX_CELLS_PER_MESSAGE, MAX_IDS_PER_MESSAGE, MAX_TIPS_PER_MESSAGE, Message, Nonce,
    TIP_BYTES, Want, WireTip,
};
use session::{Initiator, Next, Responder, Step};

/// Interval at which each connected peer is offered a session, in milliseconds, ± 25 %.
pub const ANTI_ENTROPY_MS: u64 = 30_000;
/// Time without a message after which a session fails, in milliseconds.
pub const SESSION_TIMEOUT_MS: u64 = 10_000;
/// Delay between a nudge or a new link and the offer of a session, in milliseconds, ± 25 %.
pub const NUDGE_MS: u64 = 400;
/// Delay before the first retry, in milliseconds, ± 25 %. It doubles with each failure.
pub const BACKOFF_MIN_MS: u64 = 1_000;
/// Maximum delay between two retries, in milliseconds, ± 25 %.
pub const BACKOFF_MAX_MS: u64 = 120_000;
/// Minimum interval between two offers to one peer, in milliseconds. Incoming offers less than a
/// quarter of this apart are ignored.
pub const OFFER_GAP_MS: u64 = 1_000;
/// Maximum number of tracked peers, connected or not. Links beyond it are ignored.
pub const MAX_PEERS: usize = 1_024;
/// Maximum number of round trips in a session.
pub const MAX_TURNS: u32 = 1_024;
/// Number of cells in the first batch. In 98 % of sessions this decodes twenty differing tips,
/// which is ten advanced chains.
pub const FIRST_CELLS: u32 = 48;
quorate_machine::limit!(pub FIRST_CELLS: u32, 4..=16);
/// A frontier with at most this many chains is sent as plain tips instead of cells.
pub const SMALL_FRONTIER: u64 = 16;
quorate_machine::limit!(pub SMALL_FRONTIER: u64, 0..=3);
/// A frontier this many times smaller than the peer's is sent as plain tips instead of cells.
pub const MUCH_SMALLER: u64 = 4;

/// A command from the parent machine to sync.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Updates the local frontier with a chain's new tip.
    Advance(Tip),
    /// Starts a session with a peer now, regardless of any backoff.
    Start {
        /// The peer. If it is not connected, the session fails immediately.
        peer: NodeId,
    },
    /// Syncs soon with all connected peers, except those whose last session failed.
    Nudge,
}

/// An event that sync emits to its parent machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Both frontiers are equal.
    Same {
        /// The peer.
        peer: NodeId,
    },
    /// Reports differing chains for the parent to act on. Emitted at least once per session with
    /// differences, and once per page of a long session.
    Differs {
        /// The peer.
        peer: NodeId,
        /// The chains, at most [`MAX_TIPS_PER_MESSAGE`]. Empty if the peer handles all differences.
        chains: Vec<Chain>,
    },
    /// A session that this node started has ended. The peer now knows which of its entries this
    /// node is missing, and starts sending them.
    Shown {
        /// The peer.
        peer: NodeId,
        /// Whether the peer may have entries that this node is missing.
        behind: bool,
    },
    /// A session failed and will be retried.
    Failed {
        /// The peer.
        peer: NodeId,
        /// The cause of the failure.
        reason: Reason,
    },
}

/// A chain whose tips differ between two nodes, as of the start of the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Chain {
    /// The chain's author. If `mine` is `None`, this is only the peer's claim.
    pub author: NodeId,
    /// This node's tip, or `None` if it has nothing of the chain.
    pub mine: Option<Tip>,
    /// The tip that the peer reports, or `None` if it has nothing of the chain.
    pub theirs: Option<WireTip>,
}

impl Chain {
    fn new(author: NodeId, mine: Option<Tip>, theirs: Option<WireTip>) -> Chain {
        let mine = mine.filter(|tip| !tip.is_absent());
        Chain { author, mine, theirs: theirs.and_then(WireTip::present) }
    }
}

/// The reason why a session failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum Reason {
    /// No message arrived for [`SESSION_TIMEOUT_MS`].
    Timeout,
    /// The peer violated the protocol.
    Misbehaved,
    /// The link is down.
    Unlinked,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::Timeout => "the peer did not answer in time",
            Reason::Misbehaved => "the peer violated the sync protocol",
            Reason::Unlinked => "there is no connection to the peer",
        })
    }
}

/// The outcome of the last session with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum Outcome {
    /// The frontiers were equal.
    Same,
    /// Differences were found and reported.
    Differed,
    /// The session failed.
    Failed(Reason),
}

/// The sync status and counters for one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Status {
    /// Whether the peer is connected.
    pub linked: bool,
    /// The outcome and end time of the last session.
    pub last: Option<(Outcome, Time)>,
    /// Failures since the last success.
    pub failures: u32,
    /// Sessions that this node started.
    pub started: u64,
    /// Sessions, started by either side, that found equal frontiers.
    pub same: u64,
    /// Sessions, started by either side, that found differences.
    pub differed: u64,
    /// Sessions, started by either side, that failed.
    pub failed: u64,
}

/// Reconciles this node's frontier of one store with those of its peers. See the [module](self).
///
/// It has no durable state: after [`Input::Start`] the parent supplies the current tips with
/// [`Command::Advance`].
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Sync {
    frontier: Frontier,
    peers: SortedMap<NodeId, SyncPeer>,
}

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct SyncPeer {
    id: NodeId,
    status: Status,
    /// When to send the next offer, if connected.
    due: Time,
    /// Whether a nudge or start arrived during this node's session, so that another session must
    /// follow it.
    again: bool,
    offered_at: Option<Time>,
    /// The last offer accepted from the peer, so that a duplicate does not open a second session.
    served: Option<(Nonce, Time)>,
    ours: Option<Session<Initiator>>,
    theirs: Option<Session<Responder>>,
}

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct Session<Side> {
    nonce: Nonce,
    turn: u32,
    expires: Time,
    /// Whether any difference was reported.
    reported: bool,
    side: Side,
}

/// Context for handling one input.
struct SyncContext<'a> {
    cx: Cx,
    /// Created lazily, because most steps need no randomness.
    random: Option<ChaCha8Rng>,
    fx: &'a mut dyn Effects<Sync>,
}

impl SyncContext<'_> {
    fn random(&mut self) -> &mut ChaCha8Rng {
        self.random.get_or_insert_with(|| self.cx.random("sync"))
    }

    /// Returns the time `ms` from now, ± 25 %, so that nodes that happen to act simultaneously do
    /// not stay synchronized.
    fn after_jittered(&mut self, ms: u64) -> Time {
        let us = ms * 1_000;
        self.cx.now.after_us(us * 3 / 4 + self.random().next_u64() % (us / 2 + 1))
    }

    fn nonce(&mut self) -> Nonce {
        Nonce(self.random().next_u64().to_le_bytes())
    }
}

impl Sync {
    /// Returns this node's frontier.
    #[must_use]
    pub fn frontier(&self) -> &Frontier {
        &self.frontier
    }

    /// Returns the sync status of each peer.
    pub fn status(&self) -> impl Iterator<Item = (NodeId, Status)> {
        self.peers.iter().map(|(id, peer)| (*id, peer.status))
    }

    fn link(&mut self, scope: &mut SyncContext<'_>, id: NodeId, up: bool) {
        if up {
            if !self.peers.contains_key(&id) && self.peers.len() >= MAX_PEERS {
                let evicted = self.peers.iter().find(|(_, peer)| !peer.status.linked);
                let Some((&evicted, _)) = evicted else { return };
                self.peers.remove(&evicted);
            }
            let peer = self.peers.entry(id).or_insert_with(|| SyncPeer::new(id));
            peer.status.linked = true;
            // The peer may have restarted just after its last offer, so do not rate-limit its next
            // one.
            peer.served = None;
            peer.due = scope.after_jittered(NUDGE_MS);
        } else if let Some(peer) = self.peers.get_mut(&id) {
            let (ours, theirs) = (peer.ours.take(), peer.theirs.take());
            if ours.is_some() || theirs.is_some() {
                peer.fail(scope, Reason::Unlinked);
            }
            peer.status.linked = false;
        }
    }

    fn start(&mut self, scope: &mut SyncContext<'_>, id: NodeId) {
        let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.status.linked) else {
            scope.fx.emit(Event::Failed { peer: id, reason: Reason::Unlinked });
            return;
        };
        peer.again |= peer.ours.is_some();
        peer.due = scope.cx.now;
        peer.offer_if_due(scope, &mut self.frontier);
    }

    fn nudge(&mut self, scope: &mut SyncContext<'_>) {
        for peer in self.peers.values_mut().filter(|peer| peer.status.failures == 0) {
            peer.again |= peer.ours.is_some();
            peer.due = peer.due.min(scope.after_jittered(NUDGE_MS));
        }
    }

    fn tick(&mut self, scope: &mut SyncContext<'_>) {
        let now = scope.cx.now;
        for peer in self.peers.values_mut().filter(|peer| peer.status.linked) {
            let ours = peer.ours.take_if(|session| session.expires <= now).is_some();
            let theirs = peer.theirs.take_if(|session| session.expires <= now).is_some();
            if ours || theirs {
                peer.fail(scope, Reason::Timeout);
            }
            peer.offer_if_due(scope, &mut self.frontier);
        }
    }

    fn message(&mut self, scope: &mut SyncContext<'_>, from: NodeId, message: Message) {
        let Some(peer) = self.peers.get_mut(&from).filter(|peer| peer.status.linked) else {
            return;
        };
        match message.body {
            Body::Offer { digest, chains } if message.turn == 0 => {
                peer.on_offer(scope, &mut self.frontier, message.session, digest, chains);
            }
            ref body if body.is_request() => peer.on_request(scope, message),
            _ => peer.on_answer(scope, message),
        }
    }
}

impl SyncPeer {
    fn new(id: NodeId) -> SyncPeer {
        SyncPeer {
            id,
            status: Status::default(),
            due: Time::ZERO,
            again: false,
            offered_at: None,
            served: None,
            ours: None,
            theirs: None,
        }
    }

    fn offer_if_due(&mut self, scope: &mut SyncContext<'_>, frontier: &mut Frontier) {
        if self.ours.is_some() || self.due > scope.cx.now {
            return;
        }
        if let Some(at) = self.offered_at {
            self.due = at.after_ms(OFFER_GAP_MS);
            if self.due > scope.cx.now {
                return;
            }
        }
        let session = scope.nonce();
        let (side, body) = Initiator::open(session, frontier);
        self.ours = Some(Session::new(session, scope.cx.now, side));
        self.offered_at = Some(scope.cx.now);
        self.status.started += 1;
        scope.fx.send(self.id, Message { session, turn: 0, body });
    }

    fn on_offer(
        &mut self,
        scope: &mut SyncContext<'_>,
        frontier: &mut Frontier,
        session: Nonce,
        digest: Hash,
        chains: u64,
    ) {
        let now = scope.cx.now;
        if let Some((last, at)) = self.served
            && (last == session || now.since_us(at) < OFFER_GAP_MS * 1_000 / 4)
        {
            return;
        }
        self.served = Some((session, now));
        self.due = scope.after_jittered(ANTI_ENTROPY_MS);
        let (side, step) = Responder::open(frontier, session, scope.nonce(), digest, chains);
        // The peer has abandoned any session that is still open, so this one replaces it.
        self.theirs = self.advance(scope, Session::new(session, now, side), step);
    }

    fn on_request(&mut self, scope: &mut SyncContext<'_>, message: Message) {
        let Some(mut session) = self.theirs.take_if(|session| {
            session.nonce == message.session && session.turn + 1 == message.turn
        }) else {
            return;
        };
        session.turn += 1;
        let step = session
            .admit(message.body)
            .map_or(Next::Misbehaved.into(), |body| session.side.step(body));
        self.theirs = self.advance(scope, session, step);
    }

    fn on_answer(&mut self, scope: &mut SyncContext<'_>, message: Message) {
        let Some(mut session) = self
            .ours
            .take_if(|session| session.nonce == message.session && session.turn == message.turn)
        else {
            return;
        };
        session.turn += 1;
        let step = session
            .admit(message.body)
            .map_or(Next::Misbehaved.into(), |body| session.side.step(body));
        let behind = session.side.is_behind();
        self.ours = self.advance(scope, session, step);
        if self.ours.is_none() && self.status.failures == 0 {
            if matches!(self.status.last, Some((Outcome::Differed, _))) {
                scope.fx.emit(Event::Shown { peer: self.id, behind });
            }
            let ms = if mem::take(&mut self.again) { NUDGE_MS } else { ANTI_ENTROPY_MS };
            self.due = scope.after_jittered(ms);
        }
    }

    /// Performs a session step. Returns the session if it continues.
    fn advance<Side>(
        &mut self,
        scope: &mut SyncContext<'_>,
        mut session: Session<Side>,
        step: Step,
    ) -> Option<Session<Side>> {
        let peer = self.id;
        for chains in step.chains.chunks(MAX_TIPS_PER_MESSAGE::get()) {
            session.reported = true;
            scope.fx.emit(Event::Differs { peer, chains: chains.to_vec() });
        }
        let mut send = |body| {
            let (session, turn) = (session.nonce, session.turn);
            scope.fx.send(peer, Message { session, turn, body });
        };
        let outcome = match step.next {
            Next::Send(body) => {
                send(body);
                session.expires = scope.cx.now.after_ms(SESSION_TIMEOUT_MS);
                return Some(session);
            }
            Next::Misbehaved => {
                self.fail(scope, Reason::Misbehaved);
                return None;
            }
            Next::End { last, outcome } => {
                last.into_iter().for_each(send);
                outcome
            }
        };
        self.status.failures = 0;
        self.status.last = Some((outcome, scope.cx.now));
        if outcome == Outcome::Same {
            self.status.same += 1;
            scope.fx.emit(Event::Same { peer });
        } else {
            self.status.differed += 1;
            if !session.reported {
                scope.fx.emit(Event::Differs { peer, chains: Vec::new() });
            }
        }
        None
    }

    fn fail(&mut self, scope: &mut SyncContext<'_>, reason: Reason) {
        let doublings = self.status.failures.min(16);
        let backoff_ms = (BACKOFF_MIN_MS << doublings).min(BACKOFF_MAX_MS);
        bug!(backoff_without_bound => let backoff_ms = BACKOFF_MIN_MS << doublings);
        self.due = scope.after_jittered(backoff_ms);
        self.again = false;
        self.status.failures = self.status.failures.saturating_add(1);
        self.status.failed += 1;
        self.status.last = Some((Outcome::Failed(reason), scope.cx.now));
        scope.fx.emit(Event::Failed { peer: self.id, reason });
    }
}

impl<Side> Session<Side> {
    fn new(nonce: Nonce, now: Time, side: Side) -> Session<Side> {
        let expires = now.after_ms(SESSION_TIMEOUT_MS);
        Session { nonce, turn: 0, expires, reported: false, side }
    }

    /// Returns the body if it and the session are within their limits.
    fn admit(&self, body: Body) -> Option<Body> {
        (self.turn <= MAX_TURNS && body.is_bounded()).then_some(body)
    }
}

impl Machine for Sync {
    type Message = Message;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Sync>, fx: &mut dyn Effects<Sync>) {
        // Fast path: this command is frequent and needs no randomness.
        if let Input::Command(Command::Advance(tip)) = input {
            self.frontier.set(tip);
            return;
        }
        let scope = &mut SyncContext { cx, random: None, fx };
        match input {
            Input::Start | Input::Command(Command::Advance(_)) => {}
            Input::Message { from, message } => self.message(scope, from, message),
            Input::Command(Command::Start { peer }) => self.start(scope, peer),
            Input::Command(Command::Nudge) => self.nudge(scope),
            Input::Link { peer, up } => self.link(scope, peer, up),
            Input::Tick => self.tick(scope),
        }
    }

    fn deadline(&self) -> Option<Time> {
        let linked = self.peers.values().filter(|peer| peer.status.linked);
        linked.fold(None, |soonest, peer| {
            let ours = peer.ours.as_ref().map_or(peer.due, |session| session.expires);
            let theirs = peer.theirs.as_ref().map(|session| session.expires);
            earliest(soonest, earliest(Some(ours), theirs))
        })
    }

    fn check(&self) {
        assert!(self.peers.len() <= MAX_PEERS, "{} peers", self.peers.len());
        for (id, peer) in &self.peers {
            let busy = peer.ours.is_some() || peer.theirs.is_some();
            assert!(peer.status.linked || !busy, "a session with {id:?} outlives its link");
        }
    }
}
