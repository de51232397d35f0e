//! A simulated process in a rollout: a node that counts votes, or a transport between nodes and
//! maintainers.
//!
//! Transports are separate processes so that network and disk faults affect them too. A node polls
//! each transport, which replies according to its configured behaviour.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{Cx, Effect, Effects, Input, Machine, NodeId, Time, earliest};
use quorate_core::quorum::nostr::{self, Draft, PublicKey};
use quorate_core::quorum::report::{Report, SignedReport, Status};
use quorate_core::quorum::{self, Quorum, Refusal, signal};

use super::keys::MaintainerKey;
use super::reference::RolloutChecker;
use crate::memo::{remembered_forgery, remembered_identity};

/// Interval at which a node polls its transports.
const ASK_EVERY_US: u64 = 2_000_000;
/// Number of unanswered polls after which a transport counts as disconnected.
const CUT_OFF_AFTER: u32 = 3;
/// Maximum number of reports per reply, as Nostr relays cap their results.
const PAGE: usize = 100;

/// The behaviour of a transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TransportBehaviour {
    /// Retains everything, as a store does.
    Store,
    /// A correct Nostr relay, which retains each author's newest vote.
    Good,
    /// Retains each author's first vote.
    KeepsOlder,
    /// Retains each author's most recently received vote.
    KeepsLast,
    /// Hides the votes of about half of the authors.
    Withholds,
    /// Returns everything that it has received, twice and in reverse order.
    Repeats,
    /// Returns everything, together with forged variants.
    Forges,
    /// Loses about half of the reports.
    Loses,
}

/// All faulty behaviours.
pub(super) const FAULTY_BEHAVIOURS: [TransportBehaviour; 6] = [
    TransportBehaviour::KeepsOlder,
    TransportBehaviour::KeepsLast,
    TransportBehaviour::Withholds,
    TransportBehaviour::Repeats,
    TransportBehaviour::Forges,
    TransportBehaviour::Loses,
];

/// A node or a transport.
#[derive(Clone, Debug)]
pub enum FleetProcess {
    /// A node that counts votes, runs releases and reports.
    Node(Box<Node>),
    /// A transport for votes and reports.
    Carrier(Box<Transport>),
}

/// A message between a node and a transport.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TransportMessage {
    /// Requests all votes, and the reports from this offset on.
    Ask(u32),
    /// The votes, the reports, and the reports' offsets.
    Answer(Vec<Bytes>, Vec<Bytes>, Range<u32>),
    /// Publishes an event to a transport.
    Put(Bytes),
}

/// A record of a node or a transport.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum FleetRecord {
    /// A node's record.
    Node(quorum::Record),
    /// An event stored by a transport.
    Carried(Bytes),
}

/// A command for a node or a transport.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum FleetCommand {
    /// A command for a node.
    Node(quorum::Command),
    /// A command that a node must refuse for this reason.
    Odd(Refusal, quorum::Command),
    /// An event for a transport to store.
    Put(Bytes),
}

/// A rollout node with its checker and its polling state.
#[derive(Clone, Debug)]
pub struct Node {
    pub(super) quorum: Quorum,
    /// The step checker.
    pub(super) seen: RolloutChecker,
    carriers: Vec<NodeId>,
    /// The transport that acts as the node's store, if any. It delivers reports without an
    /// envelope.
    store: Option<NodeId>,
    ask_at: Option<Time>,
    /// The offset of the next page of reports, by transport.
    next: BTreeMap<NodeId, u32>,
    /// The number of unanswered polls, by transport.
    asked: BTreeMap<NodeId, u32>,
    /// Transports whose backfill is incomplete.
    unheard: BTreeSet<NodeId>,
    envelope: MaintainerKey,
}

/// A simulated transport.
#[derive(Clone, Debug)]
pub struct Transport {
    manners: TransportBehaviour,
    signals: Vec<nostr::Event>,
    reports: Vec<Bytes>,
    /// The key used for forgeries.
    stranger: MaintainerKey,
}

impl FleetProcess {
    pub(super) fn node(
        (quorum, seen): (Quorum, RolloutChecker),
        carriers: Vec<NodeId>,
        store: Option<NodeId>,
        envelope: MaintainerKey,
    ) -> FleetProcess {
        let (next, requests) = (BTreeMap::new(), BTreeMap::new());
        let unheard = carriers.iter().copied().collect();
        FleetProcess::Node(Box::new(Node {
            quorum,
            seen,
            carriers,
            store,
            ask_at: None,
            next,
            asked: requests,
            unheard,
            envelope,
        }))
    }

    pub(super) fn carrier(manners: TransportBehaviour, stranger: MaintainerKey) -> FleetProcess {
        let (signals, reports) = (Vec::new(), Vec::new());
        FleetProcess::Carrier(Box::new(Transport { manners, signals, reports, stranger }))
    }

    /// Returns the rollout state machine, if this is a node.
    #[must_use]
    pub fn quorum(&self) -> Option<&Quorum> {
        match self {
            FleetProcess::Node(node) => Some(&node.quorum),
            FleetProcess::Carrier(_) => None,
        }
    }

    /// Returns the step checker, if this is a node.
    pub(super) fn seen(&self) -> Option<&RolloutChecker> {
        match self {
            FleetProcess::Node(node) => Some(&node.seen),
            FleetProcess::Carrier(_) => None,
        }
    }
}

impl Transport {
    /// Returns the transport's behaviour and its numbers of votes and reports.
    pub(super) fn load(&self) -> (TransportBehaviour, usize, usize) {
        (self.manners, self.signals.len(), self.reports.len())
    }
}

impl Node {
    fn ask(&mut self, cx: Cx, fx: &mut dyn Effects<FleetProcess>) {
        for carrier in &self.carriers {
            *self.asked.entry(*carrier).or_default() += 1;
            fx.send_now(
                *carrier,
                TransportMessage::Ask(self.next.get(carrier).copied().unwrap_or(0)),
            );
        }
        self.ask_at = Some(cx.now.after_us(ASK_EVERY_US));
    }

    fn step(&mut self, cx: Cx, input: Input<Quorum>, fx: &mut dyn Effects<FleetProcess>) {
        self.seen.on_input(cx, &input);
        let mut effects: Vec<Effect<Quorum>> = Vec::new();
        self.quorum.handle(cx, input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Persist(record) => {
                    self.seen.writes(&record);
                    fx.persist(FleetRecord::Node(record));
                }
                Effect::Emit { event, .. } => self.on_event(event, fx),
                _ => unreachable!("a rollout sends no messages"),
            }
        }
        self.seen.after_step(&self.quorum);
    }

    /// Forwards an event, and sends a publication to every transport.
    fn on_event(&mut self, event: quorum::Event, fx: &mut dyn Effects<FleetProcess>) {
        self.seen.on_event(&event);
        match &event {
            quorum::Event::Publish(publication) => {
                let draft = publication.draft(publication.signed.report.at);
                let text = Bytes::from(self.envelope.wrap(draft).to_json());
                for to in self.carriers.iter() {
                    fx.send(*to, TransportMessage::Put(text.clone()));
                }
            }
            // Earlier reports were discarded, so read them again.
            quorum::Event::Quorum(..) => self.next.clear(),
            _ => {}
        }
        fx.emit(event);
    }

    /// Delivers invalid input, and checks that the node counts the refusal and is otherwise
    /// unchanged.
    fn refuse(
        &mut self,
        cx: Cx,
        why: Refusal,
        command: quorum::Command,
        fx: &mut dyn Effects<FleetProcess>,
    ) {
        let before = (self.quorum.refusals().get(why), self.quorum.kept().clone());
        let text = format!("{command:?}");
        self.step(cx, Input::Command(command), fx);
        // In a burst of votes, verification of some is deferred.
        let waits = matches!(why, Refusal::WrongId | Refusal::BadSignature);
        let refused = waits || self.quorum.refusals().get(why) == before.0 + 1;
        if !refused || *self.quorum.kept() != before.1 {
            self.seen.wrong(format!("invalid input must be refused and change nothing: expected refusal `{why}` for {text}"));
        }
    }

    fn answer(
        &mut self,
        cx: Cx,
        fx: &mut dyn Effects<FleetProcess>,
        from: NodeId,
        message: TransportMessage,
    ) {
        let TransportMessage::Answer(signals, reports, page) = message else { return };
        let is_cut = |count: &u32| *count > CUT_OFF_AFTER;
        if self.asked.get(&from).is_some_and(is_cut) {
            let cut = self.asked.iter().filter(|(_, count)| is_cut(count)).map(|(node, _)| *node);
            self.unheard.extend(cut);
            self.step(cx, Input::Command(quorum::Command::Listen), fx);
        }
        self.asked.insert(from, 0);
        // Advance the offset first, because handling the reply may reset it.
        let next = self.next.entry(from).or_default();
        *next = if *next == page.start { page.end } else { *next };
        let of_store = self.store == Some(from);
        let report = |text: &Bytes| SignedReport::parse(&nostr::Event::from_json(text).ok()?).ok();
        let to_command = |text: Bytes| match report(&text).filter(|_| of_store) {
            Some(report) => quorum::Command::Reported(report),
            None => quorum::Command::Carried(text),
        };
        let signals = signals.into_iter().map(quorum::Command::Carried);
        for command in signals.chain(reports.into_iter().map(to_command)) {
            self.step(cx, Input::Command(command), fx);
        }
        if self.unheard.remove(&from) && self.unheard.is_empty() {
            self.step(cx, Input::Command(quorum::Command::HeardOut), fx);
        }
    }
}

impl Transport {
    fn put(&mut self, text: Bytes) {
        let Ok(event) = nostr::Event::from_json(&text) else { return };
        if event.kind != signal::KIND {
            let lost = self.manners == TransportBehaviour::Loses && event.id.0[0].is_multiple_of(2);
            if !lost && !self.reports.contains(&text) {
                self.reports.push(text);
            }
            return;
        }
        let older = self.signals.iter().position(|existing| existing.pubkey == event.pubkey);
        let rank = |event: &nostr::Event| (event.created_at, std::cmp::Reverse(event.id));
        match (self.manners, older) {
            (
                TransportBehaviour::Good
                | TransportBehaviour::Withholds
                | TransportBehaviour::Loses,
                Some(at),
            ) => {
                if rank(&event) > rank(&self.signals[at]) {
                    self.signals[at] = event;
                }
            }
            (TransportBehaviour::KeepsOlder, Some(_)) => {}
            (TransportBehaviour::KeepsLast, Some(at)) => self.signals[at] = event,
            _ if self.signals.contains(&event) => {}
            _ => self.signals.push(event),
        }
    }

    fn answer(&self, from: u32) -> TransportMessage {
        let json = |event: &nostr::Event| Bytes::from(event.to_json());
        let is_visible = |event: &&nostr::Event| {
            self.manners != TransportBehaviour::Withholds || event.pubkey.0[31].is_multiple_of(2)
        };
        let mut signals: Vec<Bytes> = self.signals.iter().filter(is_visible).map(json).collect();
        let page = self.reports.iter().skip(from as usize).take(PAGE);
        let mut reports: Vec<Bytes> = page.cloned().collect();
        let next = from + reports.len() as u32;
        match self.manners {
            TransportBehaviour::Repeats => {
                signals.extend_from_within(..);
                signals.reverse();
                reports.extend_from_within(..);
                reports.reverse();
            }
            TransportBehaviour::Forges => {
                let authors: SortedSet<_> = self.signals.iter().map(|event| event.pubkey).collect();
                let forged = |event: &nostr::Event| self.forged(event, &authors);
                signals.splice(0..0, self.signals.iter().flat_map(forged));
                let forged: Vec<Bytes> =
                    reports.iter().filter_map(|text| self.forged_report(text)).collect();
                reports.splice(0..0, forged);
            }
            _ => {}
        }
        TransportMessage::Answer(signals, reports, from..next)
    }

    /// Forges a later copy of a vote in the name of each author.
    fn forged(&self, event: &nostr::Event, authors: &SortedSet<PublicKey>) -> Vec<Bytes> {
        let signed = remembered_forgery(&self.stranger.secret, &event.id, || {
            let nostr::Event { created_at, kind, tags, content, .. } = event.clone();
            Draft { created_at: created_at + 1, kind, tags, content: content + "!" }
        });
        let forge = |author: &PublicKey| {
            let mut forged = signed.clone();
            forged.pubkey = *author;
            // The id is correct for the claimed author, so only the signature is wrong.
            forged.id = forged.hash();
            Bytes::from(forged.to_json())
        };
        authors.iter().map(forge).collect()
    }

    /// Forges a report with the opposite status and the same timestamp.
    fn forged_report(&self, text: &Bytes) -> Option<Bytes> {
        let event = nostr::Event::from_json(text).ok()?;
        let SignedReport { report, signature } = SignedReport::parse(&event).ok()?;
        let forged = remembered_forgery(&self.stranger.secret, &event.id, || {
            let status = match report.status {
                Status::Success => Status::Failure("forged".to_owned()),
                Status::Failure(_) => Status::Success,
            };
            let forged = SignedReport { report: Report { status, ..report }, signature };
            forged.draft(&self.stranger.public())
        });
        Some(forged.to_json().into())
    }
}

/// Forges a success report for each of `nodes`.
pub(super) fn claims(proposal: &signal::Proposal, nodes: &[NodeId], at: u64) -> Vec<Bytes> {
    let liar = remembered_identity([250; 32]);
    let key = MaintainerKey::of(251);
    let claim = |node: &NodeId| {
        let signed = Report::new(proposal, *node, Status::Success, at).sign(&liar);
        Bytes::from(key.wrap(signed.draft(&key.public())).to_json())
    };
    nodes.iter().map(claim).collect()
}

impl Machine for FleetProcess {
    type Message = TransportMessage;
    type Record = FleetRecord;
    type Command = FleetCommand;
    type Event = quorum::Event;

    fn restore(&mut self, record: FleetRecord) {
        match (self, record) {
            (FleetProcess::Node(node), FleetRecord::Node(record)) => {
                node.seen.restores(&record);
                node.quorum.restore(record);
            }
            (FleetProcess::Carrier(carrier), FleetRecord::Carried(text)) => carrier.put(text),
            _ => {}
        }
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        if let FleetProcess::Node(node) = self {
            node.seen.forget_marks();
        }
        match self {
            FleetProcess::Node(node) => match input {
                Input::Start => {
                    node.step(cx, Input::Start, fx);
                    node.ask(cx, fx);
                }
                Input::Message { from, message } => node.answer(cx, fx, from, message),
                Input::Command(FleetCommand::Node(command)) => {
                    node.step(cx, Input::Command(command), fx);
                }
                Input::Tick => {
                    let due = |at: Option<Time>| at.is_some_and(|at| at <= cx.now);
                    if due(node.ask_at) {
                        node.ask(cx, fx);
                    }
                    if due(node.quorum.deadline()) {
                        node.step(cx, Input::Tick, fx);
                    }
                }
                Input::Command(FleetCommand::Odd(why, command)) => {
                    node.refuse(cx, why, command, fx);
                }
                Input::Command(FleetCommand::Put(_)) | Input::Link { .. } => {}
            },
            FleetProcess::Carrier(carrier) => match input {
                Input::Message { message: TransportMessage::Put(text), .. }
                | Input::Command(FleetCommand::Put(text)) => {
                    fx.persist(FleetRecord::Carried(text.clone()));
                    carrier.put(text);
                }
                Input::Message { from, message: TransportMessage::Ask(at) } => {
                    fx.send(from, carrier.answer(at));
                }
                _ => {}
            },
        }
    }

    fn deadline(&self) -> Option<Time> {
        match self {
            FleetProcess::Node(node) => earliest(node.ask_at, node.quorum.deadline()),
            FleetProcess::Carrier(_) => None,
        }
    }

    fn check(&self) {
        if let FleetProcess::Node(node) = self {
            node.quorum.check();
        }
    }
}
