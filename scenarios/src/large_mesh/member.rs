//! A lightweight node: the production overlay, gossip and gap-filling state machines, with each
//! chain reduced to its height.
//!
//! The node has no store, signatures or other protocols, so thousands can run in one thread. In
//! place of sync, it periodically sends its version vector to a neighbour.

use std::collections::{BTreeMap, VecDeque};

use quorate_core::cow::CowMap;
use quorate_core::detector::{self, Detector};
use quorate_core::gap::{self, Gaps};
use quorate_core::gossip::{self, Due, Gossip, Word, tree};
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{Cx, Effects, Input, Lift, Machine, Never, NodeId, Time, earliest};
use quorate_core::overlay::{self, Overlay};
use quorate_core::providers::{self, Providers};

use super::messages::{MemberCommand, MemberEvent, MemberMessage, ServePolicy};

/// Interval at which a node sends its version vector to a neighbour, in milliseconds.
const SYNC_MS: u64 = 30_000;

/// A lightweight node of a large mesh.
#[derive(Clone, Debug, Default)]
pub struct Member {
    /// The overlay, which chooses neighbours.
    pub overlay: Overlay,
    /// The gossip state machine.
    pub spread: Gossip,
    /// The state machine that requests missing entries.
    pub gaps: Gaps,
    /// The stored height of each author's chain.
    held: CowMap<NodeId, u64>,
    /// Authors whose full ids this node has seen. A real node knows all members.
    named: CowMap<NodeId, ()>,
    /// Ranges of entries that arrived out of order: the last sequence number, by author and first.
    early: BTreeMap<(NodeId, u64), u64>,
    /// The failure detector. Without one, the node relies on the transport.
    detector: Option<Detector>,
    /// Number of entries received, including duplicates.
    pub payloads: u64,
    /// Number of IHAVE announcements received.
    pub words: u64,
    /// Wire size of the gossip messages received, in bytes.
    pub bytes: u64,
    /// Number of gossip messages dropped per thousand. Sync is disabled unless this is zero.
    loses: u16,
    /// Number of the last flood received.
    flooded: u32,
    /// The provider state machine, if the scenario uses announcements.
    pub providers: Option<Box<Providers>>,
    /// Number of announcements received from a node other than their origin.
    pub announced: u64,
    kept: SortedSet<Hash>,
    gives: ServePolicy,
    sync_at: Option<Time>,
}

enum ChildEvent {
    Overlay(overlay::Event),
    Gap(gap::Event),
    Detector(detector::Event),
    Providers(providers::Event),
}

struct MemberStep<'a> {
    cx: Cx,
    fx: &'a mut dyn Effects<Member>,
    bus: VecDeque<ChildEvent>,
}

fn never<T>(record: Never) -> T {
    match record {}
}

impl Member {
    /// Creates a node that runs a failure detector instead of relying on the transport.
    #[must_use]
    pub fn watchful() -> Member {
        Member { detector: Some(Detector::new()), ..Member::default() }
    }

    /// Returns whether the node is linked to `peer` and, if it has a failure detector, has had a
    /// response on that link.
    #[must_use]
    pub fn counts_on(&self, peer: &NodeId) -> bool {
        let answers = |detector: &Detector| detector.rtt_us(*peer).is_some();
        self.overlay.is_linked(peer) && self.detector.as_ref().is_none_or(answers)
    }

    /// Returns the stored height of `author`'s chain.
    #[must_use]
    pub fn height(&self, author: &NodeId) -> u64 {
        self.held.get(author).copied().unwrap_or(0)
    }

    fn feed_overlay(&mut self, step: &mut MemberStep<'_>, input: Input<Overlay>) {
        let (message, record, event) = (MemberMessage::Overlay, never, ChildEvent::Overlay);
        let mut lift = Lift { fx: step.fx, bus: &mut step.bus, message, record, event };
        self.overlay.handle(step.cx, input, &mut lift);
    }

    fn feed_gap(&mut self, step: &mut MemberStep<'_>, input: Input<Gaps>) {
        let (message, record, event) = (MemberMessage::Gap, never, ChildEvent::Gap);
        let mut lift = Lift { fx: step.fx, bus: &mut step.bus, message, record, event };
        self.gaps.handle(step.cx, input, &mut lift);
    }

    fn feed_detector(&mut self, step: &mut MemberStep<'_>, input: Input<Detector>) {
        let (message, record, event) = (MemberMessage::Detector, never, ChildEvent::Detector);
        let mut lift = Lift { fx: step.fx, bus: &mut step.bus, message, record, event };
        if let Some(detector) = &mut self.detector {
            detector.handle(step.cx, input, &mut lift);
        }
    }

    fn feed_providers(&mut self, step: &mut MemberStep<'_>, input: Input<Providers>) {
        let (message, record, event) = (MemberMessage::Providers, never, ChildEvent::Providers);
        let mut lift = Lift { fx: step.fx, bus: &mut step.bus, message, record, event };
        if let Some(providers) = &mut self.providers {
            providers.handle(step.cx, input, &mut lift);
        }
    }

    /// Records that `author`'s chain has grown to `height`, and gossips the new entries.
    fn on_chain_grown(
        &mut self,
        step: &mut MemberStep<'_>,
        author: NodeId,
        height: u64,
        from: NodeId,
    ) {
        let first = self.held.insert(author, height).unwrap_or(0) + 1;
        self.learn(author);
        let children = self.spread.pass_on((author, height), from, true, step.cx);
        if self.gives == ServePolicy::All {
            let entries = MemberMessage::Entries(author, first, height);
            children.into_iter().for_each(|peer| step.fx.send(peer, entries.clone()));
        }
        if self.gives == ServePolicy::Unpushed {
            let children = |peer: &NodeId| self.spread.standing(peer).child_of > 0;
            for peer in self.overlay.links().filter(|peer| !children(peer)) {
                step.fx.send(peer, MemberMessage::Word(Word(vec![(author, height)])));
            }
        }
        self.feed_gap(step, Input::Command(gap::Command::Filled { author, through: height }));
        step.fx.emit(MemberEvent::Held(author, (first, height), from));
    }

    fn learn(&mut self, author: NodeId) {
        if !self.named.contains_key(&author) {
            self.named.insert(author, ());
        }
    }

    fn write(&mut self, step: &mut MemberStep<'_>) {
        let me = step.cx.me;
        let height = self.height(&me) + 1;
        step.fx.persist((me, height));
        self.held.insert(me, height);
        self.overlay
            .links()
            .for_each(|peer| step.fx.send(peer, MemberMessage::Entries(me, height, height)));
        step.fx.emit(MemberEvent::Held(me, (height, height), me));
    }

    fn flood(&mut self, step: &mut MemberStep<'_>, number: u32) {
        if number > self.flooded {
            self.flooded = number;
            self.overlay.links().for_each(|peer| step.fx.send(peer, MemberMessage::Flood(number)));
            step.fx.emit(MemberEvent::Flooded);
        }
    }

    fn entries(
        &mut self,
        step: &mut MemberStep<'_>,
        peer: NodeId,
        author: NodeId,
        from: u64,
        to: u64,
    ) {
        self.payloads += to + 1 - from;
        let height = self.height(&author);
        if to > height && from <= height + 1 {
            let mut to = to;
            while let Some((_, last)) =
                self.early.extract_if((author, 0)..=(author, to + 1), |_, _| true).next()
            {
                to = to.max(last);
            }
            self.on_chain_grown(step, author, to, peer);
        } else if to > height {
            // As with orphans, only the entries before the first buffered one count as missing.
            self.early.insert((author, from), to);
            let waits = self.early.range((author, 0)..).next().map_or(from, |((_, at), _)| *at);
            self.request_missing(step, author, waits - 1, peer);
        }
    }

    fn on_ihave(&mut self, step: &mut MemberStep<'_>, by: NodeId, author: NodeId, height: u64) {
        self.words += 1;
        self.learn(author);
        if self.spread.told(by, (author, height), self.height(&author), step.cx.now) {
            self.ask(step, author, height, by);
        }
    }

    fn ask(&mut self, step: &mut MemberStep<'_>, author: NodeId, to: u64, by: NodeId) {
        let from = self.height(&author) + 1;
        self.feed_gap(step, Input::Command(gap::Command::Told { author, from, to, by }));
    }

    fn request_missing(
        &mut self,
        step: &mut MemberStep<'_>,
        author: NodeId,
        to: u64,
        shown_by: NodeId,
    ) {
        self.learn(author);
        let from = self.height(&author) + 1;
        if from <= to {
            let missing = gap::Command::Missing { author, from, to, shown_by };
            self.feed_gap(step, Input::Command(missing));
        }
    }

    fn message(&mut self, step: &mut MemberStep<'_>, from: NodeId, message: MemberMessage) {
        if let Some(bytes) = message.spreading_bytes() {
            if step.cx.entropy % 1_000 < u64::from(self.loses) {
                return;
            }
            self.bytes += bytes;
        }
        if !matches!(message, MemberMessage::Detector(_)) {
            self.feed_detector(step, Input::Command(detector::Command::Heard(from)));
        }
        match message {
            MemberMessage::Detector(message) => {
                self.feed_detector(step, Input::Message { from, message });
            }
            MemberMessage::Overlay(overlay::Message::Part { full: false })
                if self.spread.relies_on(&from) => {}
            MemberMessage::Overlay(message) => {
                self.feed_overlay(step, Input::Message { from, message });
            }
            MemberMessage::Gap(message) => self.feed_gap(step, Input::Message { from, message }),
            MemberMessage::Providers(message) => {
                self.announced += u64::from(
                    matches!(&message, providers::Message::Told { announcement, .. } if announcement.node != from),
                );
                self.feed_providers(step, Input::Message { from, message });
            }
            MemberMessage::Entries(author, first, last) => {
                self.entries(step, from, author, first, last);
            }
            MemberMessage::Word(Word(heights)) => {
                heights.into_iter().for_each(|(author, to)| self.on_ihave(step, from, author, to));
            }
            MemberMessage::Tree(tree::Message::Brief(heights)) => {
                for (prefix, to) in heights {
                    let first = |key: &NodeId| self.named.range(*key..).next().map(|(id, ())| *id);
                    let author = gossip::author_of(&prefix, first);
                    author.into_iter().for_each(|author| self.on_ihave(step, from, author, to));
                }
            }
            MemberMessage::Tree(tree::Message::Graft(author)) => {
                self.spread.branch(from, &author, true);
            }
            MemberMessage::Tree(tree::Message::Prune(author)) => {
                self.spread.branch(from, &author, false);
            }
            MemberMessage::Flood(number) => self.flood(step, number),
            MemberMessage::Heights(heights) => {
                heights
                    .into_iter()
                    .for_each(|(author, to)| self.request_missing(step, author, to, from));
            }
        }
    }

    fn drain(&mut self, step: &mut MemberStep<'_>) {
        self.drain_bus(step);
        for due in self.spread.due(step.cx.now) {
            match due {
                Due::Word(peer, ihave) => step.fx.send(peer, MemberMessage::Word(ihave)),
                Due::Tree(peer, message) => step.fx.send(peer, MemberMessage::Tree(message)),
                Due::Ask { author, to, by } => self.ask(step, author, to, by),
            }
        }
        self.drain_bus(step);
    }

    fn drain_bus(&mut self, step: &mut MemberStep<'_>) {
        while let Some(child_event) = step.bus.pop_front() {
            match child_event {
                ChildEvent::Overlay(overlay::Event::Dial(contact)) => {
                    step.fx.emit(MemberEvent::Dial(contact.node));
                }
                ChildEvent::Overlay(overlay::Event::Release(peer)) => {
                    step.fx.emit(MemberEvent::Release(peer));
                }
                ChildEvent::Overlay(overlay::Event::Measured(peer, rtt_us)) => {
                    self.spread.measured(&peer, rtt_us);
                }
                ChildEvent::Gap(gap::Event::Wanted { peer, author, from, to })
                    if self.gives != ServePolicy::Nothing =>
                {
                    let most = if self.gives == ServePolicy::One { from } else { to };
                    let to = most.min(self.height(&author));
                    if from <= to {
                        step.fx.send(peer, MemberMessage::Entries(author, from, to));
                    } else {
                        let nothing = gap::Command::NotHeld { peer, author, from };
                        self.feed_gap(step, Input::Command(nothing));
                    }
                }
                ChildEvent::Detector(detector::Event::Suspect { peer }) => {
                    step.fx.emit(MemberEvent::Silent(peer, detector::Status::Suspect));
                }
                ChildEvent::Detector(detector::Event::Dead { peer }) => {
                    step.fx.emit(MemberEvent::Silent(peer, detector::Status::Dead));
                }
                ChildEvent::Providers(providers::Event::Sought(content))
                    if self.kept.contains(&content) =>
                {
                    step.fx.emit(MemberEvent::Sought(content));
                }
                ChildEvent::Detector(_)
                | ChildEvent::Providers(_)
                | ChildEvent::Gap(gap::Event::Wanted { .. })
                | ChildEvent::Overlay(overlay::Event::Undial(_)) => {}
                ChildEvent::Gap(
                    gap::Event::InVain { author } | gap::Event::Unfilled { author, .. },
                ) => {
                    self.spread.in_vain(&author, step.cx.now);
                }
            }
        }
    }

    /// Sends the version vector to a random neighbour.
    fn sync(&mut self, step: &mut MemberStep<'_>) {
        self.sync_at = Some(step.cx.now.after_ms(SYNC_MS));
        let links: Vec<NodeId> = self.overlay.links().collect();
        let at = step.cx.entropy.checked_rem(links.len() as u64).unwrap_or(0);
        links.get(at as usize).into_iter().for_each(|peer| self.send_version_vector(step, *peer));
    }

    fn send_version_vector(&self, step: &mut MemberStep<'_>, peer: NodeId) {
        if !self.held.is_empty() && self.loses == 0 {
            let all = self.held.iter().map(|(author, height)| (*author, *height)).collect();
            step.fx.send(peer, MemberMessage::Heights(all));
        }
    }

    fn link(&mut self, step: &mut MemberStep<'_>, peer: NodeId, up: bool) {
        if up {
            self.spread.open(peer);
            self.send_version_vector(step, peer);
        } else {
            self.spread.close(&peer);
        }
        self.feed_overlay(step, Input::Link { peer, up });
        self.feed_gap(step, Input::Link { peer, up });
        self.feed_detector(step, Input::Link { peer, up });
        self.feed_providers(step, Input::Link { peer, up });
    }

    fn announces_at(&self) -> Option<Time> {
        self.providers.as_ref().and_then(|providers| providers.deadline())
    }

    fn watches_until(&self) -> Option<Time> {
        self.detector.as_ref().and_then(Detector::deadline)
    }
}

impl Machine for Member {
    type Message = MemberMessage;
    /// The height of the node's own chain, persisted so that no sequence number is reused.
    type Record = (NodeId, u64);
    type Command = MemberCommand;
    type Event = MemberEvent;

    fn restore(&mut self, (me, height): (NodeId, u64)) {
        self.held.insert(me, height);
    }

    fn handle(&mut self, cx: Cx, input: Input<Member>, fx: &mut dyn Effects<Member>) {
        let step = &mut MemberStep { cx, fx, bus: VecDeque::new() };
        match input {
            Input::Start => {
                self.feed_overlay(step, Input::Start);
                self.feed_gap(step, Input::Start);
                self.feed_overlay(step, Input::Command(overlay::Command::Large(true)));
                self.sync_at = Some(cx.now.after_ms(cx.entropy % SYNC_MS));
            }
            Input::Message { from, message } => self.message(step, from, message),
            Input::Command(MemberCommand::Write) => self.write(step),
            Input::Command(MemberCommand::Flood) => self.flood(step, self.flooded + 1),
            Input::Command(MemberCommand::Lose(per_mille)) => self.loses = per_mille,
            Input::Command(MemberCommand::Overlay(command)) => {
                self.feed_overlay(step, Input::Command(command));
            }
            Input::Command(MemberCommand::Say(talk)) => {
                self.overlay.links().for_each(|peer| step.fx.send(peer, talk.clone()));
            }
            Input::Command(MemberCommand::Give(gives)) => self.gives = gives,
            Input::Command(MemberCommand::Keep(content, true)) => drop(self.kept.insert(content)),
            Input::Command(MemberCommand::Keep(content, false)) => drop(self.kept.remove(&content)),
            Input::Command(MemberCommand::Providers(command)) => {
                self.feed_providers(step, Input::Command(command));
            }
            Input::Link { peer, up } => self.link(step, peer, up),
            Input::Tick => {
                let due = |deadline: Option<Time>| deadline.is_some_and(|at| at <= cx.now);
                if due(self.overlay.deadline()) {
                    self.feed_overlay(step, Input::Tick);
                }
                if due(self.gaps.deadline()) {
                    self.feed_gap(step, Input::Tick);
                }
                if due(self.watches_until()) {
                    self.feed_detector(step, Input::Tick);
                }
                if due(self.announces_at()) {
                    self.feed_providers(step, Input::Tick);
                }
                if due(self.sync_at) {
                    self.sync(step);
                }
            }
        }
        self.drain(step);
    }

    fn deadline(&self) -> Option<Time> {
        let asks = earliest(self.gaps.deadline(), self.spread.deadline());
        let others = earliest(self.overlay.deadline(), self.watches_until());
        earliest(earliest(others, asks), earliest(self.sync_at, self.announces_at()))
    }

    fn check(&self) {
        self.overlay.check();
        self.spread.check();
        self.gaps.check();
        self.providers.iter().for_each(|providers| providers.check());
        self.detector.iter().for_each(Machine::check);
    }
}
