//! The overlay: whom a node stays linked to where there are too many members to be linked to all.
//!
//! **Intuition.** News goes through a mesh of ten thousand in a few hops if each node has a handful of neighbours, chosen
//! at random: such a graph is in one piece, and stays so when many of its nodes die at once. So each node keeps
//! [`LINKS`] links or a few more, and knows [`SPARES`] others, who cost it nothing. A neighbour that is lost is replaced by
//! one of those.
//!
//! The two views, a small one of links and a large one that is shuffled with others, are those of HyParView (Leitão, Pereira
//! and Rodrigues, "HyParView: a membership protocol for reliable gossip-based broadcast", 2007). Where we depart from it:
//!
//! - **A connection is a link.** Both ends see it come and go, so neither can count on a neighbour that has forgotten it.
//! - **Nobody is thrown out.** There a full node makes room by dropping a neighbour, who then asks another urgently, who
//!   drops one: that can go on in circles. Here a node looks for neighbours while it has fewer than [`LINKS`], takes
//!   whoever comes, and with more than it needs asks one whether *it* can do without: who has no more than it needs keeps
//!   the link. Only a node with more than [`MAX_LINKS`] asks urgently, and then half of [`LINKS`] are enough to agree.
//! - **Every node visits another now and then**, drawn by chance, and then parts with one: not with one of its [`NEAREST`],
//!   and otherwise by chance. So some neighbours are near (as in GoCast: Tang, Chang and Ward, 2005), for entries that
//!   stay in a region, and the others come from all over the mesh, however it began: with near ones alone, regions
//!   would part. Visits are frequent at first where too few neighbours are near ([`QUICK_ROUND_MS`]), and who has few such
//!   does not let one go. They become rarer while nobody is lost ([`ROUND_MS`], [`MAX_ROUND_MS`]).
//! - **Who is silent is remembered**, and visited again. A mesh that was cut in two has two whole overlays afterwards: such
//!   visits make them one.
//! - **No random walks.** Who is known comes by [`Message::Shuffle`] from all over the mesh; a newcomer dials some of those
//!   whom its first neighbour names.
//!
//! **A death is a fact of one link.** Whoever watches a link (the [failure detector](crate::detector), the transport) says
//! that it is down. That is told to nobody: where verdicts are spread, a few sick nodes have hundreds declared dead.
//!
//! In a small mesh ([`Command::Large`] says which it is) this machine only remembers who is there. Nothing of it is kept over
//! a restart: the parent tells whom it remembers ([`Command::Met`]).

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;

use crate::contact::Contact;
use crate::handshake::MAX_ADDRESS;

pub use message::Message;

mod message;
mod spares;
#[cfg(test)]
mod tests;

use spares::Spares;

/// A node looks for neighbours while it has fewer.
pub const LINKS: usize = 8;
/// With more it asks some to part from it whom it would rather keep.
pub const MAX_LINKS: usize = 16;
/// So many of the nearest neighbours are kept.
pub const NEAREST: usize = 4;
/// A neighbour is near if it answers sooner than this.
pub const NEAR_MS: u64 = 20;
/// Others that are remembered, at most.
pub const SPARES: usize = 128;
/// Contacts in one message, at most.
pub const MAX_CONTACTS: usize = 16;
/// How long after the last change a node first visits another, ± 25 %; half as long again each time,
pub const ROUND_MS: u64 = 10_000;
/// up to this.
pub const MAX_ROUND_MS: u64 = 480_000;
/// Until [`NEAREST`] neighbours are near, a node that has begun visits another after so long,
pub const QUICK_ROUND_MS: u64 = 1_000;
/// so many times in all: perhaps nobody is.
pub const QUICK_ROUNDS: u32 = 32;
/// How often a node with too many links asks to part, ± 25 %.
pub const PART_MS: u64 = 1_000;
/// A node that is dialled has to be there after so long.
pub const DIAL_MS: u64 = 10_000;
/// Who has not answered after so long is waited for still, and another is dialled besides: of many that are known
/// some are gone, and where they were nobody says so. A packet that was lost is repeated by then.
pub const HOPE_MS: u64 = 1_500;
/// Who was asked to part, and whose link is gone, is [released](Event::Release) only after so long: what has ended
/// the link may be the next connection of a peer that has started anew, which is not to be hung up on.
pub const BACK_MS: u64 = 1;
/// Nodes that are dialled at a time, at most.
pub const MAX_DIALLED: usize = 3 * LINKS;

/// What the parent tells.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Whether there are too many members to be linked to all.
    Large(bool),
    /// Where this node listens, if it does.
    Address(Option<String>),
    /// A member listens here.
    Met(Contact),
    /// A member listens here that is needed now: it is dialled, however many neighbours there are.
    Visit(Contact),
    /// It is no member.
    Forget(NodeId),
    /// It was dialled in vain.
    Unreached(NodeId),
    /// There is a connection to it, on which no link is yet.
    Comes(NodeId),
}

/// What the parent is told.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Link up with this node.
    Dial(Contact),
    /// Dial this node no more, unless asked to again: it was not there in time, or its link was lost.
    Undial(NodeId),
    /// The same, and both can do without a link: end it, if it is up.
    Release(NodeId),
    /// This neighbour has answered after so many microseconds.
    Measured(NodeId, u64),
}

/// The overlay as one node sees it. See the [module documentation](self).
#[derive(Clone, Debug, Default)]
pub struct Overlay {
    large: bool,
    address: Option<String>,
    links: BTreeMap<NodeId, Neighbour>,
    spares: Spares,
    /// Who is dialled, and until when.
    dialled: BTreeMap<NodeId, Time>,
    /// Whose links are gone that were asked to part, and when they are released.
    parted: BTreeMap<NodeId, Time>,
    round_ms: u64,
    /// How many of [`QUICK_ROUNDS`] there were; all, once enough neighbours were near.
    quick_rounds: u32,
    round_at: Option<Time>,
    /// When to ask again whether others can do without, while there are far too many links.
    part_at: Option<Time>,
    /// No later than anything is due.
    next: Option<Time>,
    changes: u64,
}

#[derive(Clone, Debug, Default)]
struct Neighbour {
    /// Where it listens, if that is known.
    address: Option<String>,
    /// How long it last took to answer.
    rtt_us: Option<u64>,
    /// When it was last asked whom it knows, and whether it has answered.
    asked: Option<Time>,
    answered: bool,
    /// How often in a row it was dialled in vain before. That counts on until it has answered: it may only be there to refuse.
    silent: u32,
    /// Whether it was asked to part, lately.
    parting: bool,
}

impl Neighbour {
    fn is_near(&self) -> bool {
        self.rtt_us.is_some_and(|rtt_us| rtt_us < 1_000 * NEAR_MS)
    }
}

/// What a step works with.
struct Scope<'a> {
    cx: Cx,
    /// Made when the first is asked for.
    random: Option<ChaCha8Rng>,
    fx: &'a mut dyn Effects<Overlay>,
}

impl Scope<'_> {
    /// A number below `end`, which is not zero.
    fn below(&mut self, end: usize) -> usize {
        let random = self.random.get_or_insert_with(|| self.cx.random("overlay"));
        (random.next_u64() % end as u64) as usize
    }

    fn after_about(&mut self, ms: u64) -> Time {
        let us = ms * 1_000;
        self.cx.now.after_us(us * 3 / 4 + self.below(us as usize / 2) as u64)
    }
}

impl Overlay {
    /// Who is linked.
    pub fn links(&self) -> impl Iterator<Item = NodeId> {
        self.links.keys().copied()
    }

    /// Whether `peer` is.
    #[must_use]
    pub fn is_linked(&self, peer: &NodeId) -> bool {
        self.links.contains_key(peer)
    }

    /// Whether there are too many members to be linked to all.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.large
    }

    /// How many others are remembered.
    #[must_use]
    pub fn spares(&self) -> usize {
        self.spares.len()
    }

    /// How often a neighbour came or went.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    fn grow(&mut self, scope: &mut Scope<'_>, large: bool) {
        if large == self.large {
            return;
        }
        self.large = large;
        (self.round_at, self.part_at) = (None, None);
        if large {
            let linked: Vec<NodeId> = self.links.keys().copied().collect();
            linked.into_iter().for_each(|peer| self.shuffle(scope, peer));
            self.stir(scope);
            self.part_soon_if_full(scope);
        } else {
            self.dialled.clear();
            self.parted.clear();
        }
    }

    /// Something has changed: visits are frequent again.
    fn stir(&mut self, scope: &mut Scope<'_>) {
        self.round_ms = ROUND_MS;
        self.round_at = earliest(self.round_at, Some(scope.after_about(ROUND_MS)));
    }

    fn up(&mut self, scope: &mut Scope<'_>, peer: NodeId) {
        self.dialled.remove(&peer);
        self.parted.remove(&peer);
        let (silent, address) = (self.spares.silences(&peer), self.spares.take(&peer));
        self.links.insert(peer, Neighbour { address, silent, ..Neighbour::default() });
        self.changes += 1;
        if self.large {
            self.shuffle(scope, peer);
            self.part_soon_if_full(scope);
        }
    }

    fn part_soon_if_full(&mut self, scope: &mut Scope<'_>) {
        if self.links.len() > MAX_LINKS && self.part_at.is_none() {
            self.part_at = Some(scope.after_about(PART_MS));
        }
    }

    fn down(&mut self, scope: &mut Scope<'_>, peer: NodeId) {
        let Some(neighbour) = self.links.get(&peer) else { return };
        let parting = neighbour.parting;
        let before = if neighbour.rtt_us.is_none() { neighbour.silent } else { 0 };
        self.leave(scope, peer);
        if !self.large {
            return;
        }
        if parting && bug!(who_comes_back_is_released) {
            return scope.fx.emit(Event::Release(peer));
        }
        if parting {
            self.parted.insert(peer, scope.cx.now.after_ms(BACK_MS));
            return;
        }
        // It may be dead, or cut off.
        self.spares.was_silent(&peer, before);
        self.spares.silent(&peer, scope.cx.now);
        scope.fx.emit(Event::Undial(peer));
        self.stir(scope);
    }

    /// `peer` is no neighbour any more, and one of those to turn to.
    fn leave(&mut self, scope: &mut Scope<'_>, peer: NodeId) {
        let neighbour = self.links.remove(&peer);
        self.changes += 1;
        if let Some(address) = neighbour.and_then(|it| it.address) {
            self.spares.hear(Contact { node: peer, address }, |end| scope.below(end));
        }
    }

    /// Some whom this node knows, and itself, for `peer`.
    fn some_contacts(&self, scope: &mut Scope<'_>, peer: NodeId) -> Vec<Contact> {
        let links = self.links.iter().filter_map(|(node, it)| Some((node, it.address.as_ref()?)));
        let known = links.chain(self.spares.alive()).filter(|(node, _)| **node != peer);
        let mut known: Vec<(&NodeId, &String)> = known.collect();
        for at in 0..known.len().min(MAX_CONTACTS - 1) {
            let other = at + scope.below(known.len() - at);
            known.swap(at, other);
        }
        let me = self.address.as_ref().map(|address| (&scope.cx.me, address));
        let some = known.into_iter().take(MAX_CONTACTS - 1).chain(me);
        some.map(|(node, address)| Contact { node: *node, address: address.clone() }).collect()
    }

    fn heard_of(&mut self, scope: &mut Scope<'_>, contact: Contact) {
        if contact.address.is_empty() || contact.address.len() > MAX_ADDRESS {
            return;
        }
        if let Some(neighbour) = self.links.get_mut(&contact.node) {
            neighbour.address = Some(contact.address);
        } else if contact.node != scope.cx.me {
            self.spares.hear(contact, |end| scope.below(end));
        }
    }

    fn shuffle(&mut self, scope: &mut Scope<'_>, peer: NodeId) {
        let contacts = self.some_contacts(scope, peer);
        if let Some(neighbour) = self.links.get_mut(&peer) {
            (neighbour.asked, neighbour.answered) = (Some(scope.cx.now), false);
            scope.fx.send_now(peer, Message::Shuffle { contacts });
        }
    }

    fn message(&mut self, scope: &mut Scope<'_>, from: NodeId, message: Message) {
        if !self.links.contains_key(&from) {
            return;
        }
        match message {
            Message::Shuffle { contacts } => {
                let mine = self.some_contacts(scope, from);
                scope.fx.send_now(from, Message::Shuffled { contacts: mine });
                contacts.into_iter().take(MAX_CONTACTS).for_each(|it| self.heard_of(scope, it));
            }
            Message::Shuffled { contacts } => {
                contacts.into_iter().take(MAX_CONTACTS).for_each(|it| self.heard_of(scope, it));
                let Some(neighbour) = self.links.get_mut(&from) else { return };
                let first = neighbour.rtt_us.is_none();
                if !core::mem::replace(&mut neighbour.answered, true) {
                    neighbour.rtt_us = neighbour.asked.map(|at| scope.cx.now.since_us(at));
                    if let Some(rtt_us) = neighbour.rtt_us {
                        scope.fx.emit(Event::Measured(from, rtt_us));
                    }
                }
                // Of far too many some are asked now and then, not some for each that comes.
                if first && self.large && self.links.len() <= MAX_LINKS {
                    self.part(scope);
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

    /// Asks one neighbour whether it can do without, if there are more than enough; or as many as there are too many.
    fn part(&mut self, scope: &mut Scope<'_>) {
        let full = self.links.len() > MAX_LINKS;
        self.part_at = full.then(|| scope.after_about(PART_MS));
        if self.links.len() <= LINKS || bug!(links_are_never_given_up) {
            return;
        }
        let mut by_distance: Vec<(u64, NodeId)> =
            self.links.iter().map(|(peer, it)| (it.rtt_us.unwrap_or(u64::MAX), *peer)).collect();
        by_distance.sort_unstable();
        let mut others = by_distance.split_off(NEAREST);
        for _ in 0..self.links.len().saturating_sub(MAX_LINKS).max(1) {
            let (_, peer) = others.swap_remove(scope.below(others.len()));
            if bug!(neighbours_are_thrown_out) {
                self.leave(scope, peer);
                scope.fx.emit(Event::Release(peer));
                continue;
            }
            self.links.entry(peer).and_modify(|it| it.parting = true);
            scope.fx.send(peer, Message::Part { full });
        }
    }

    /// Until when there is hope that those who are dialled become neighbours.
    fn hopes(&self) -> impl Iterator<Item = Time> {
        let held_up_ms = if bug!(the_gone_hold_up_others) { 0 } else { DIAL_MS - HOPE_MS };
        self.dialled.values().map(move |until| Time(until.0 - 1_000 * held_up_ms))
    }

    /// Whether there are too few neighbours, and too few to come.
    fn seeks(&self, now: Time) -> bool {
        let soon = self.hopes().filter(|until| *until > now).count();
        self.large && self.links.len() + soon < LINKS && self.dialled.len() < MAX_DIALLED
    }

    /// Dials others while there are too few neighbours.
    fn seek(&mut self, scope: &mut Scope<'_>) {
        while self.seeks(scope.cx.now) {
            let now = scope.cx.now;
            let Some(peer) = self.spares.ready(now, |end| scope.below(end)) else { return };
            self.dial(scope, peer);
        }
    }

    fn dial(&mut self, scope: &mut Scope<'_>, peer: NodeId) {
        if let Some(contact) = self.spares.contact(&peer) {
            self.dial_at(scope, contact);
        }
    }

    fn visit(&mut self, scope: &mut Scope<'_>, contact: Contact) {
        let is_there =
            self.links.contains_key(&contact.node) || self.dialled.contains_key(&contact.node);
        bug!(visits_only_with_room => if self.links.len() >= LINKS { return });
        if self.large && !is_there && self.dialled.len() < MAX_DIALLED {
            self.dial_at(scope, contact);
        }
    }

    fn dial_at(&mut self, scope: &mut Scope<'_>, contact: Contact) {
        let (peer, until) = (contact.node, scope.cx.now.after_ms(DIAL_MS));
        self.spares.rest(&peer, until);
        self.dialled.insert(peer, until);
        scope.fx.emit(Event::Dial(contact));
    }

    fn unreached(&mut self, scope: &mut Scope<'_>, peer: NodeId) {
        if self.dialled.remove(&peer).is_some() {
            self.spares.silent(&peer, scope.cx.now);
            scope.fx.emit(Event::Undial(peer));
        }
    }

    /// How many neighbours are near.
    fn near(&self) -> usize {
        self.links.values().filter(|it| it.is_near()).count()
    }

    /// Asks the neighbour that was asked longest ago whom it knows, and visits somebody.
    fn round(&mut self, scope: &mut Scope<'_>) {
        if self.near() < NEAREST
            && self.quick_rounds < QUICK_ROUNDS
            && !bug!(near_ones_are_not_sought)
        {
            self.quick_rounds += 1;
            self.round_at = Some(scope.after_about(QUICK_ROUND_MS));
        } else {
            self.quick_rounds = QUICK_ROUNDS;
            // Between quick ones there is no time for an answer.
            self.links.values_mut().for_each(|it| it.parting = false);
            self.round_ms = (self.round_ms * 3 / 2).min(MAX_ROUND_MS);
            self.round_at = Some(scope.after_about(self.round_ms));
        }
        let next = self.links.iter().min_by_key(|(_, it)| it.asked).map(|(peer, _)| *peer);
        next.into_iter().for_each(|peer| self.shuffle(scope, peer));
        let visited = self.spares.to_visit(scope.cx.now, |end| scope.below(end));
        visited.filter(|_| self.dialled.is_empty()).into_iter().for_each(|it| self.dial(scope, it));
    }

    fn tick(&mut self, scope: &mut Scope<'_>) {
        let now = scope.cx.now;
        let late = self.dialled.iter().filter(|(_, until)| **until <= now);
        let late: Vec<NodeId> = late.map(|(peer, _)| *peer).collect();
        late.into_iter().for_each(|peer| self.unreached(scope, peer));
        let released = self.parted.extract_if(.., |_, at| *at <= now);
        released.for_each(|(peer, _)| scope.fx.emit(Event::Release(peer)));
        if self.round_at.is_some_and(|at| at <= now) {
            self.round(scope);
        }
        if self.part_at.is_some_and(|at| at <= now) {
            self.part(scope);
        }
    }

    fn due(&self, now: Time) -> Option<Time> {
        // Who has too few neighbours tries whoever has rested.
        let rested = if self.seeks(now) { self.spares.rested(now) } else { None };
        let few = self.large && self.links.len() < LINKS;
        let hope = self.hopes().filter(|until| few && *until > now).min();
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
        let scope = &mut Scope { cx, random: None, fx };
        match input {
            Input::Start => {}
            Input::Message { from, message } => self.message(scope, from, message),
            Input::Command(Command::Large(large)) => self.grow(scope, large),
            Input::Command(Command::Address(address)) => self.address = address,
            Input::Command(Command::Met(contact)) => self.heard_of(scope, contact),
            Input::Command(Command::Visit(contact)) => self.visit(scope, contact),
            Input::Command(Command::Forget(peer)) => {
                self.dialled.remove(&peer);
                self.spares.take(&peer);
            }
            Input::Command(Command::Unreached(peer)) => self.unreached(scope, peer),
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
        assert!(self.dialled.len() <= MAX_DIALLED, "{} are dialled at once", self.dialled.len());
        assert!(self.dialled.keys().all(|peer| !self.links.contains_key(peer)));
        self.spares.check();
    }
}
