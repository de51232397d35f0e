//! The overlay: chooses each node's neighbours in a mesh too large to be fully connected.
//!
//! **Overview.** Gossip crosses a mesh of ten thousand nodes in a few hops if each node has a
//! handful of random neighbours. Such a graph is connected, and stays connected when many nodes
//! fail at once. Each node therefore maintains [`LINKS`] or slightly more links (its *active
//! view*), and remembers up to [`SPARES`] other nodes without connecting to them (its *passive
//! view*). A lost neighbour is replaced from the passive view.
//!
//! The small active view and the larger, shuffled passive view come from HyParView (Leitão, Pereira
//! and Rodrigues, "HyParView: a membership protocol for reliable gossip-based broadcast", 2007).
//! The differences are:
//!
//! - **A link is a connection.** Both ends see it open and close, so a node never relies on a
//!   neighbour that has dropped it.
//! - **No forced eviction.** In HyParView a full node drops a neighbour, which sends a
//!   high-priority request to another node, which drops a neighbour in turn, possibly in a cycle.
//!   Here a node searches for neighbours while it has fewer than [`LINKS`], and accepts every
//!   incoming link. With more links than it needs, it offers one neighbour to close their link, and
//!   that neighbour agrees only if it also has more than it needs. Only a node with more than
//!   [`MAX_LINKS`] makes an urgent request, which a neighbour grants if it has more than half of
//!   [`LINKS`].
//! - **Periodic visits.** Every node occasionally connects to a random node (a *visit*), and then
//!   offers to close a random link other than those to its [`NEAREST`] neighbours. Some neighbours
//!   are thus near (as in GoCast: Tang, Chang and Ward, 2005), which helps entries that stay within
//!   a region. The others are spread over the whole mesh regardless of how it started, because with
//!   only near neighbours the regions would become disconnected. Visits are frequent at first if
//!   too few neighbours are near ([`QUICK_ROUND_MS`]), and a node with few near neighbours does not
//!   give one up. Visits become rarer while no neighbour is lost ([`ROUND_MS`], [`MAX_ROUND_MS`]).
//! - **Unresponsive nodes are remembered** and visited again. After a partition each side has its
//!   own complete overlay, and these visits merge the two.
//! - **No random walks.** [`Message::Shuffle`] brings contacts from all over the mesh, and a new
//!   node dials some of the contacts from its first neighbour.
//!
//! **Failures are local to a link.** The [failure detector](crate::detector) or the transport
//! reports that a link is down, and this is not gossiped. In systems that gossip such verdicts, a
//! few unhealthy nodes can get hundreds declared dead.
//!
//! In a small mesh (see [`Command::Large`]) this state machine only records contacts. It has no
//! durable state: after a restart the parent supplies the contacts that it has stored
//! ([`Command::Met`]).

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;

use crate::contact::Contact;
use crate::handshake::MAX_ADDRESS;

pub use message::Message;

mod message;
mod passive_view;
#[cfg(test)]
mod tests;

use passive_view::PassiveView;

/// Target size of the active view. A node searches for neighbours while it has fewer links than
/// this.
pub const LINKS: usize = 8;
/// Number of links above which a node urgently requests neighbours to disconnect, even ones that it
/// would otherwise retain.
pub const MAX_LINKS: usize = 16;
/// Number of lowest-latency neighbours that a node never offers to disconnect from.
pub const NEAREST: usize = 4;
/// Round-trip time below which a neighbour counts as near, in milliseconds.
pub const NEAR_MS: u64 = 20;
/// Maximum size of the passive view: the known nodes that are not neighbours.
pub const SPARES: usize = 128;
/// Maximum number of contacts in one message.
pub const MAX_CONTACTS: usize = 16;
/// Delay from the last change of the overlay to the first visit, in milliseconds, ± 25 %. It grows
/// by half with each visit.
pub const ROUND_MS: u64 = 10_000;
/// Maximum interval between visits, in milliseconds.
pub const MAX_ROUND_MS: u64 = 480_000;
/// Interval between visits after startup until [`NEAREST`] neighbours are near, in milliseconds.
pub const QUICK_ROUND_MS: u64 = 1_000;
/// Maximum number of visits at the startup interval, since there may be no near nodes at all.
pub const QUICK_ROUNDS: u32 = 32;
/// Interval at which a node with too many links requests neighbours to disconnect, in milliseconds,
/// ± 25 %.
pub const PART_MS: u64 = 1_000;
/// Timeout for dialling a node, in milliseconds.
pub const DIAL_MS: u64 = 10_000;
/// Delay before another candidate is dialled in parallel with an unanswered one, in milliseconds.
/// Some known nodes are gone, and their addresses return no error. The delay is long enough for a
/// lost packet to be retransmitted.
pub const HOPE_MS: u64 = 1_500;
/// Delay before a neighbour that was requested to disconnect is [released](Event::Release) after
/// its link goes down, in milliseconds. The link may have been replaced by a new connection from
/// the restarted peer, which must not be closed.
pub const BACK_MS: u64 = 1;
/// Maximum number of nodes being dialled at once.
pub const MAX_DIALLED: usize = 3 * LINKS;

/// A command from the parent machine to the overlay.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Sets whether the mesh is too large to be fully connected.
    Large(bool),
    /// Sets this node's listening address, if it has one.
    Address(Option<String>),
    /// Adds a member's address to the known contacts.
    Met(Contact),
    /// Dials a member that is needed now, regardless of the number of neighbours.
    Visit(Contact),
    /// Removes a node that is not a member from the known contacts.
    Forget(NodeId),
    /// Reports that dialling the node failed.
    Unreached(NodeId),
    /// Reports a connection to the node whose link is not up yet.
    Comes(NodeId),
}

/// An event that the overlay emits to its parent machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// The parent should connect to this node.
    Dial(Contact),
    /// The parent should stop dialling this node until further notice: the dial timed out, or the
    /// link was lost.
    Undial(NodeId),
    /// Neither end needs the link. The parent should stop dialling this node, and close the link if
    /// it is up.
    Release(NodeId),
    /// Reports the round-trip time to this neighbour, in microseconds.
    Measured(NodeId, u64),
}

/// The overlay as one node sees it. See the [module documentation](self).
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Overlay {
    large: bool,
    address: Option<String>,
    links: SortedMap<NodeId, Neighbour>,
    spares: PassiveView,
    /// The nodes being dialled, each with its dial deadline.
    dialled: SortedMap<NodeId, Time>,
    /// Neighbours that were requested to disconnect and whose links are down, each with the time to
    /// release it.
    parted: SortedMap<NodeId, Time>,
    round_ms: u64,
    /// The number of quick visits made. Set to [`QUICK_ROUNDS`] once enough neighbours are near.
    quick_rounds: u32,
    round_at: Option<Time>,
    /// When to request disconnects again while there are more than [`MAX_LINKS`] links.
    part_at: Option<Time>,
    /// A lower bound on the next deadline.
    next: Option<Time>,
    changes: u64,
}

#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
struct Neighbour {
    /// The neighbour's listening address, if known.
    address: Option<String>,
    /// The last measured round-trip time.
    rtt_us: Option<u64>,
    /// When the last shuffle was sent to the neighbour. `answered` is whether it has replied.
    shuffled_at: Option<Time>,
    answered: bool,
    /// The number of consecutive failed dials before this link. It is not reset until the neighbour
    /// replies, because the node may have connected only to refuse.
    failed_dials: u32,
    /// Whether the neighbour was recently requested to disconnect.
    parting: bool,
}

impl Neighbour {
    fn is_near(&self) -> bool {
        self.rtt_us.is_some_and(|rtt_us| rtt_us < 1_000 * NEAR_MS)
    }
}

/// Context for handling one input.
struct OverlayContext<'a> {
    cx: Cx,
    /// Created lazily, when first needed.
    random: Option<ChaCha8Rng>,
    fx: &'a mut dyn Effects<Overlay>,
}

impl OverlayContext<'_> {
    /// Returns a random number below `end`, which must not be zero.
    fn below(&mut self, end: usize) -> usize {
        let random = self.random.get_or_insert_with(|| self.cx.random("overlay"));
        (random.next_u64() % end as u64) as usize
    }

    fn after_jittered(&mut self, ms: u64) -> Time {
        let us = ms * 1_000;
        self.cx.now.after_us(us * 3 / 4 + self.below(us as usize / 2) as u64)
    }
}

impl Overlay {
    /// Returns the neighbours.
    pub fn links(&self) -> impl Iterator<Item = NodeId> {
        self.links.keys().copied()
    }

    /// Returns whether `peer` is a neighbour.
    #[must_use]
    pub fn is_linked(&self, peer: &NodeId) -> bool {
        self.links.contains_key(peer)
    }

    /// Returns whether the mesh is too large to be fully connected.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.large
    }

    /// Returns the size of the passive view.
    #[must_use]
    pub fn spares(&self) -> usize {
        self.spares.len()
    }

    /// Returns how many times a neighbour was added or removed.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    fn set_large(&mut self, scope: &mut OverlayContext<'_>, large: bool) {
        if large == self.large {
            return;
        }
        self.large = large;
        (self.round_at, self.part_at) = (None, None);
        if large {
            let linked: Vec<NodeId> = self.links.keys().copied().collect();
            linked.into_iter().for_each(|peer| self.shuffle(scope, peer));
            self.reset_visit_interval(scope);
            self.part_soon_if_full(scope);
        } else {
            self.dialled.clear();
            self.parted.clear();
        }
    }

    /// Resets the visit interval after a change of the overlay.
    fn reset_visit_interval(&mut self, scope: &mut OverlayContext<'_>) {
        self.round_ms = ROUND_MS;
        self.round_at = earliest(self.round_at, Some(scope.after_jittered(ROUND_MS)));
    }

    fn up(&mut self, scope: &mut OverlayContext<'_>, peer: NodeId) {
        self.dialled.remove(&peer);
        self.parted.remove(&peer);
        let (silent, address) = (self.spares.failure_count(&peer), self.spares.take(&peer));
        self.links
            .insert(peer, Neighbour { address, failed_dials: silent, ..Neighbour::default() });
        self.changes += 1;
        if self.large {
            self.shuffle(scope, peer);
            self.part_soon_if_full(scope);
        }
    }

    fn part_soon_if_full(&mut self, scope: &mut OverlayContext<'_>) {
        if self.links.len() > MAX_LINKS && self.part_at.is_none() {
            self.part_at = Some(scope.after_jittered(PART_MS));
        }
    }

    fn down(&mut self, scope: &mut OverlayContext<'_>, peer: NodeId) {
        let Some(neighbour) = self.links.get(&peer) else { return };
        let parting = neighbour.parting;
        let before = if neighbour.rtt_us.is_none() { neighbour.failed_dials } else { 0 };
        self.leave(scope, peer);
        if !self.large {
            return;
        }
        if parting {
            bug!(who_comes_back_is_released => return scope.fx.emit(Event::Release(peer)));
            self.parted.insert(peer, scope.cx.now.after_ms(BACK_MS));
            return;
        }
        // The peer may be dead or partitioned.
        self.spares.set_failure_count(&peer, before);
        self.spares.record_failure(&peer, scope.cx.now);
        scope.fx.emit(Event::Undial(peer));
        self.reset_visit_interval(scope);
    }

    /// Moves `peer` from the active view to the passive view.
    fn leave(&mut self, scope: &mut OverlayContext<'_>, peer: NodeId) {
        let neighbour = self.links.remove(&peer);
        self.changes += 1;
        if let Some(address) = neighbour.and_then(|it| it.address) {
            self.spares.insert(Contact { node: peer, address }, |end| scope.below(end));
        }
    }

    /// Returns a random sample of known contacts, plus this node's own, to send to `peer`.
    fn some_contacts(&self, scope: &mut OverlayContext<'_>, peer: NodeId) -> Vec<Contact> {
        let links = self.links.iter().filter_map(|(node, it)| Some((node, it.address.as_ref()?)));
        let candidates = links.chain(self.spares.alive()).filter(|(node, _)| **node != peer);
        let mut candidates: Vec<(&NodeId, &String)> = candidates.collect();
        for at in 0..candidates.len().min(MAX_CONTACTS - 1) {
            let other = at + scope.below(candidates.len() - at);
            candidates.swap(at, other);
        }
        let me = self.address.as_ref().map(|address| (&scope.cx.me, address));
        let some = candidates.into_iter().take(MAX_CONTACTS - 1).chain(me);
        some.map(|(node, address)| Contact { node: *node, address: address.clone() }).collect()
    }

    fn add_contact(&mut self, scope: &mut OverlayContext<'_>, contact: Contact) {
        if contact.address.is_empty() || contact.address.len() > MAX_ADDRESS {
            return;
        }
        if let Some(neighbour) = self.links.get_mut(&contact.node) {
            neighbour.address = Some(contact.address);
        } else if contact.node != scope.cx.me {
            self.spares.insert(contact, |end| scope.below(end));
        }
    }

    fn shuffle(&mut self, scope: &mut OverlayContext<'_>, peer: NodeId) {
        let contacts = self.some_contacts(scope, peer);
        if let Some(neighbour) = self.links.get_mut(&peer) {
            (neighbour.shuffled_at, neighbour.answered) = (Some(scope.cx.now), false);
            scope.fx.send_now(peer, Message::Shuffle { contacts });
        }
    }

    fn message(&mut self, scope: &mut OverlayContext<'_>, from: NodeId, message: Message) {
        if !self.links.contains_key(&from) {
            return;
        }
        match message {
            Message::Shuffle { contacts } => {
                let mine = self.some_contacts(scope, from);
                scope.fx.send_now(from, Message::Shuffled { contacts: mine });
                contacts.into_iter().take(MAX_CONTACTS).for_each(|it| self.add_contact(scope, it));
            }
            Message::Shuffled { contacts } => {
                contacts.into_iter().take(MAX_CONTACTS).for_each(|it| self.add_contact(scope, it));
                let Some(neighbour) = self.links.get_mut(&from) else { return };
                let first = neighbour.rtt_us.is_none();
                if !core::mem::replace(&mut neighbour.answered, true) {
                    neighbour.rtt_us = neighbour.shuffled_at.map(|at| scope.cx.now.since_us(at));
                    if let Some(rtt_us) = neighbour.rtt_us {
                        scope.fx.emit(Event::Measured(from, rtt_us));
                    }
                }
                // Above `MAX_LINKS`, disconnect requests are sent on a timer rather than for each
                // new neighbour.
                if first && self.large && self.links.len() <= MAX_LINKS {
                    self.request_disconnects(scope);
                }
            }
            Message::Part { full } => {
                let enough = if full { LINKS / 2 } else { LINKS };
                let is_dear = !full && self.links[&from].is_near() && self.near() <= NEAREST;
                if self.large && self.links.len() > enough && !is_dear {
                    self.leave(scope, from);
                    scope.fx.emit(Event::Release(from));
                }
            }
        }
    }

    /// Requests one neighbour to disconnect if there are more than [`LINKS`], or as many as exceed
    /// [`MAX_LINKS`].
    fn request_disconnects(&mut self, scope: &mut OverlayContext<'_>) {
        let full = self.links.len() > MAX_LINKS;
        self.part_at = full.then(|| scope.after_jittered(PART_MS));
        bug!(links_are_never_given_up => return);
        if self.links.len() <= LINKS {
            return;
        }
        let mut by_distance: Vec<(u64, NodeId)> =
            self.links.iter().map(|(peer, it)| (it.rtt_us.unwrap_or(u64::MAX), *peer)).collect();
        by_distance.sort_unstable();
        let mut others = by_distance.split_off(NEAREST);
        for _ in 0..self.links.len().saturating_sub(MAX_LINKS).max(1) {
            let (_, peer) = others.swap_remove(scope.below(others.len()));
            bug!(neighbours_are_thrown_out => {
                self.leave(scope, peer);
                scope.fx.emit(Event::Release(peer));
                continue;
            });
            self.links.entry(peer).and_modify(|it| it.parting = true);
            scope.fx.send(peer, Message::Part { full });
        }
    }

    /// Returns, for each node being dialled, the time until which it counts as a prospective
    /// neighbour.
    fn prospective_until(&self) -> impl Iterator<Item = Time> {
        let held_up_ms = DIAL_MS - HOPE_MS;
        bug!(the_gone_hold_up_others => let held_up_ms = 0);
        self.dialled.values().map(move |until| Time(until.0 - 1_000 * held_up_ms))
    }

    /// Returns whether to dial another node, because there are too few current and prospective
    /// neighbours.
    fn needs_neighbours(&self, now: Time) -> bool {
        let soon = self.prospective_until().filter(|until| *until > now).count();
        self.large && self.links.len() + soon < LINKS && self.dialled.len() < MAX_DIALLED
    }

    /// Dials nodes from the passive view while there are too few neighbours.
    fn seek(&mut self, scope: &mut OverlayContext<'_>) {
        while self.needs_neighbours(scope.cx.now) {
            let now = scope.cx.now;
            let Some(peer) = self.spares.ready(now, |end| scope.below(end)) else { return };
            self.dial(scope, peer);
        }
    }

    fn dial(&mut self, scope: &mut OverlayContext<'_>, peer: NodeId) {
        if let Some(contact) = self.spares.contact(&peer) {
            self.dial_at(scope, contact);
        }
    }

    fn visit(&mut self, scope: &mut OverlayContext<'_>, contact: Contact) {
        let is_there =
            self.links.contains_key(&contact.node) || self.dialled.contains_key(&contact.node);
        bug!(visits_only_with_room => if self.links.len() >= LINKS { return });
        if self.large && !is_there && self.dialled.len() < MAX_DIALLED {
            self.dial_at(scope, contact);
        }
    }

    fn dial_at(&mut self, scope: &mut OverlayContext<'_>, contact: Contact) {
        let (peer, until) = (contact.node, scope.cx.now.after_ms(DIAL_MS));
        self.spares.back_off_until(&peer, until);
        self.dialled.insert(peer, until);
        scope.fx.emit(Event::Dial(contact));
    }

    fn on_dial_failed(&mut self, scope: &mut OverlayContext<'_>, peer: NodeId) {
        if self.dialled.remove(&peer).is_some() {
            self.spares.record_failure(&peer, scope.cx.now);
            scope.fx.emit(Event::Undial(peer));
        }
    }

    /// Returns the number of near neighbours.
    fn near(&self) -> usize {
        self.links.values().filter(|it| it.is_near()).count()
    }

    /// Shuffles with the neighbour whose last shuffle is oldest, and visits another node.
    fn round(&mut self, scope: &mut OverlayContext<'_>) {
        if self.near() < NEAREST && self.quick_rounds < QUICK_ROUNDS {
            self.quick_rounds += 1;
            self.round_at = Some(scope.after_jittered(QUICK_ROUND_MS));
        } else {
            self.quick_rounds = QUICK_ROUNDS;
            // Only normal rounds clear disconnect requests, because quick rounds leave no time for
            // a reply.
            self.links.values_mut().for_each(|it| it.parting = false);
            self.round_ms = (self.round_ms * 3 / 2).min(MAX_ROUND_MS);
            self.round_at = Some(scope.after_jittered(self.round_ms));
        }
        let next = self.links.iter().min_by_key(|(_, it)| it.shuffled_at).map(|(peer, _)| *peer);
        next.into_iter().for_each(|peer| self.shuffle(scope, peer));
        let visited = self.spares.to_visit(scope.cx.now, |end| scope.below(end));
        visited.filter(|_| self.dialled.is_empty()).into_iter().for_each(|it| self.dial(scope, it));
    }

    fn tick(&mut self, scope: &mut OverlayContext<'_>) {
        let now = scope.cx.now;
        let late = self.dialled.iter().filter(|(_, until)| **until <= now);
        let late: Vec<NodeId> = late.map(|(peer, _)| *peer).collect();
        late.into_iter().for_each(|peer| self.on_dial_failed(scope, peer));
        let released = self.parted.extract_if(|_, at| *at <= now);
        released.for_each(|(peer, _)| scope.fx.emit(Event::Release(peer)));
        if self.round_at.is_some_and(|at| at <= now) {
            self.round(scope);
        }
        if self.part_at.is_some_and(|at| at <= now) {
            self.request_disconnects(scope);
        }
    }

    fn due(&self, now: Time) -> Option<Time> {
        // A node with too few neighbours wakes when the next candidate's backoff ends.
        let rested =
            if self.needs_neighbours(now) { self.spares.next_backoff_end(now) } else { None };
        let few = self.large && self.links.len() < LINKS;
        let hope = self.prospective_until().filter(|until| few && *until > now).min();
        let dialled = self.dialled.values().copied().min();
        let parted = self.parted.values().copied().min();
        let due = [self.round_at, self.part_at, parted, rested, hope, dialled];
        due.into_iter().fold(None, earliest)
    }
}

impl Machine for Overlay {
    type Message = Message;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let scope = &mut OverlayContext { cx, random: None, fx };
        match input {
            Input::Start => {}
            Input::Message { from, message } => self.message(scope, from, message),
            Input::Command(Command::Large(large)) => self.set_large(scope, large),
            Input::Command(Command::Address(address)) => self.address = address,
            Input::Command(Command::Met(contact)) => self.add_contact(scope, contact),
            Input::Command(Command::Visit(contact)) => self.visit(scope, contact),
            Input::Command(Command::Forget(peer)) => {
                self.dialled.remove(&peer);
                self.spares.take(&peer);
            }
            Input::Command(Command::Unreached(peer)) => self.on_dial_failed(scope, peer),
            Input::Command(Command::Comes(peer)) => drop(self.parted.remove(&peer)),
            Input::Link { peer, up: true } => self.up(scope, peer),
            Input::Link { peer, up: false } => self.down(scope, peer),
            Input::Tick => self.tick(scope),
        }
        self.seek(scope);
        self.next = self.due(cx.now);
    }

    fn deadline(&self) -> Option<Time> {
        self.next
    }

    fn check(&self) {
        assert!(
            self.dialled.len() <= MAX_DIALLED,
            "{} nodes are being dialled at once",
            self.dialled.len()
        );
        assert!(self.dialled.keys().all(|peer| !self.links.contains_key(peer)));
        self.spares.check();
    }
}
