//! Large meshes: more nodes than can be fully connected, each linked to the neighbours that its
//! overlay has found.
//!
//! The nodes are [lightweight](member::Member), and their hosts connect only when the overlay
//! requests it. Properties:
//!
//! - at the end all running nodes have the same entries, the overlay is connected, and no node has
//!   too many neighbours;
//! - where a scenario checks it, an entry reaches by a deadline every node that was running when it
//!   was written;
//! - few redundant payloads are sent, and entries of busy authors arrive with nearly minimal
//!   latency;
//! - neighbour churn is bounded;
//! - every node can find the providers of a blob ([`providing`]);
//! - no table exceeds its limit, even with dishonest peers
//!   ([`Machine::check`](quorate_core::machine::Machine::check)).
//!
//! The overlay and provider state machines also get [arbitrary input](fuzz).

mod benchmark;
mod coverage;
mod figures;
mod fuzz;
mod member;
mod messages;
mod plans;
mod providing;

use std::collections::BTreeSet;

use quorate_core::contact::Contact;
use quorate_core::detector::Status;
use quorate_core::gossip::{MAX_WORD, Word};
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::{overlay, providers};
use quorate_sim::{HostCx, Loss, SimTime, System, View, ms};
use serde::{Deserialize, Serialize};

pub use benchmark::{Phase, thousands};
pub use figures::Figures;
use fuzz::Alone;
pub use member::Member;
pub(crate) use messages::{MemberCommand, MemberEvent, MemberMessage, ServePolicy};
pub(crate) use plans::SCENARIOS;
use providing::{Offer, Offers};

/// Maximum number of bootstrap addresses that a starting node is given.
const BOOTSTRAP_CONTACTS: usize = 3;
/// Uptime after which a node must have found its neighbours, in microseconds.
const ESTABLISHED_US: u64 = 45_000_000;

/// Number of neighbours that a node must regain promptly after any failure of others.
const ENOUGH: usize = overlay::LINKS / 2;

/// A large mesh under test.
#[derive(Clone, Debug)]
pub struct Crowd {
    nodes: usize,
    /// Number of members of the mesh, which may exceed the number of simulated nodes.
    pub members: usize,
    /// The bootstrap nodes. A starting node is given some of them.
    hosts: Vec<usize>,
    /// Maximum number of payloads sent per thousand first deliveries, since the last `Op::Count`.
    pub payloads_per_mille: Option<u64>,
    /// Maximum number of neighbour changes per node per minute, since the last `Op::Count`.
    pub changes_a_minute: Option<u64>,
    /// Maximum number of IHAVE announcements per thousand first deliveries, since the last
    /// `Op::Count`.
    pub words_per_mille: Option<u64>,
    /// If set, nodes run their own failure detector, and may suspect only the nodes listed here.
    pub silent: Option<BTreeSet<usize>>,
    /// Whether dialling a dead node times out instead of failing immediately.
    pub dials_in_silence: bool,
    /// The dishonest nodes. Their entries need not reach the others.
    pub liars: BTreeSet<usize>,
    /// Whether nodes announce the blobs that they provide.
    pub announces: bool,
    offers: Offers,
    /// When each node last started.
    since: Vec<SimTime>,
    written: SortedMap<usize, (u64, SimTime)>,
    /// Maximum 90th percentile of delivery latency in milliseconds, since the last `Op::Count`.
    pub mostly_ms: Option<u64>,
    figures: Figures,
}

/// An operation or check at one node of a large mesh.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Op {
    /// Writes an entry.
    Write,
    /// Checks that the node's last entry has reached every node that was established when it was
    /// written.
    Everywhere,
    /// Starts a flood, as a baseline for latency.
    Flood,
    /// Drops this many of every thousand gossip messages from now on. Sync is disabled unless the
    /// number is zero.
    Lose(u16),
    /// Sends an IHAVE for the given author's next entry before it is written.
    Foretell(u16),
    /// Makes the node announce entries before others do, without ever pushing them.
    Tease,
    /// Resets the measurements.
    Count,
    /// Sends IHAVEs for this many entries that do not exist.
    Invent(u16),
    /// Sends `Part` to all neighbours, claiming a full active view.
    Rebuff,
    /// Makes the node withhold the entries that it announces.
    Withhold,
    /// Makes the node answer each request with only its first entry.
    Stint,
    /// Makes the node connect to the given node immediately.
    Visit(u8),
    /// Makes the node forget the given node until it learns of it again.
    Forget(u8),
    /// Switches the node's large-mesh mode on or off.
    Large(bool),
    /// Checks that no node still has a link to this one.
    Left,
    /// Checks that the node has enough neighbours.
    Linked,
    /// An operation or check of the provider protocol.
    Offer(Offer),
    /// Fuzzes one state machine in isolation, independently of the mesh.
    Alone(Alone),
}

impl Crowd {
    /// Creates a mesh of `nodes` nodes, the first `hosts` of which are bootstrap nodes.
    #[must_use]
    pub fn new(nodes: usize, hosts: usize) -> Crowd {
        Crowd {
            nodes,
            members: nodes,
            hosts: (0..hosts).collect(),
            payloads_per_mille: None,
            changes_a_minute: None,
            words_per_mille: None,
            silent: None,
            dials_in_silence: false,
            liars: BTreeSet::new(),
            announces: false,
            offers: Offers::default(),
            since: vec![SimTime::ZERO; nodes],
            written: SortedMap::new(),
            mostly_ms: None,
            figures: Figures::default(),
        }
    }

    /// Returns the measurements since the last `Op::Count`.
    #[must_use]
    pub fn figures(&self, view: &View<'_, Crowd>) -> Figures {
        let mut figures = self.figures.clone();
        figures.read(view);
        figures
    }

    /// Checks that the latest entry of `author` has reached every node that was established when it
    /// was written.
    fn is_everywhere(&self, author: usize, view: &View<'_, Crowd>) -> Result<(), String> {
        let Some((height, at)) = self.written.get(&author) else { return Ok(()) };
        let id = view.id(author);
        let lacks = |(node, member): (usize, &Member)| {
            let is_established = self.since[node].after_us(ESTABLISHED_US) <= *at;
            (is_established && member.height(&id) < *height).then_some(node)
        };
        let lacking: Vec<usize> = view.machines().filter_map(lacks).collect();
        if lacking.is_empty() {
            return Ok(());
        }
        let (count, some) = (lacking.len(), &lacking[..lacking.len().min(5)]);
        Err(format!(
            "an entry must reach all established nodes in time: {count} nodes are missing entry {height} of node {author}, written at {at}, including {some:?}"
        ))
    }

    /// Checks that the overlay is connected.
    fn check_links(view: &View<'_, Crowd>) -> Result<(), String> {
        let Some((first, _)) = view.machines().next() else { return Ok(()) };
        let (mut reached, mut left) = (SortedSet::from([first]), vec![first]);
        while let Some(node) = left.pop() {
            let Some(member) = view.machine(node) else { continue };
            let id = view.id(node);
            for other in member.overlay.links().filter_map(|peer| view.index(peer)) {
                let mutual = view.machine(other).is_some_and(|it| it.overlay.is_linked(&id));
                if mutual && reached.insert(other) {
                    left.push(other);
                }
            }
        }
        let running = view.machines().count();
        if reached.len() < running {
            return Err(format!(
                "the overlay must end up connected: of {running} running nodes, only {} are reachable",
                reached.len()
            ));
        }
        Ok(())
    }

    fn contact(node: usize, id: NodeId) -> Contact {
        Contact { node: id, address: format!("node-{node}") }
    }
}

/// Makes a node send IHAVEs for `count` entries that do not exist.
fn invent(count: u16, cx: &mut HostCx<'_, Crowd>) {
    let invented = |n: u16| {
        let mut author = [0xee; 32];
        author[..8].copy_from_slice(&(u64::from(n) << 16 | cx.node() as u64).to_be_bytes());
        (NodeId(author), 1 + u64::from(n))
    };
    let heights: Vec<(NodeId, u64)> = (0..count).map(invented).collect();
    for heights in heights.chunks(MAX_WORD) {
        cx.command(MemberCommand::Say(MemberMessage::Word(Word(heights.to_vec()))));
    }
}

impl System for Crowd {
    type Machine = Member;
    type Op = Op;

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn dials(&self) -> bool {
        true
    }

    fn boot(&self, node: usize) -> Member {
        let mut member = if self.silent.is_some() { Member::watchful() } else { Member::default() };
        member.spread.counted(self.members);
        member.providers = self.announces.then(|| Box::new(providing::light(self.id(node))));
        member
    }

    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        cx.mark(plans::pairs::done(&op));
        let other = |other: u8| usize::from(other) % self.nodes;
        match op {
            Op::Visit(peer) => {
                let contact = Self::contact(other(peer), self.id(other(peer)));
                cx.command(MemberCommand::Overlay(overlay::Command::Visit(contact)));
            }
            Op::Forget(peer) => {
                cx.command(MemberCommand::Overlay(overlay::Command::Forget(self.id(other(peer)))));
                cx.command(MemberCommand::Providers(providers::Command::Forget(
                    self.id(other(peer)),
                )));
            }
            Op::Large(large) => {
                cx.command(MemberCommand::Overlay(overlay::Command::Large(large)));
            }
            Op::Alone(alone) => alone.run(cx),
            Op::Write => drop(cx.command(MemberCommand::Write)),
            Op::Everywhere => {
                if let Err(reason) = self.is_everywhere(node, &cx.view()) {
                    cx.fail(reason);
                }
            }
            Op::Flood => {
                self.figures.flood_begins(cx.now());
                cx.command(MemberCommand::Flood);
            }
            Op::Lose(per_mille) => drop(cx.command(MemberCommand::Lose(per_mille))),
            Op::Foretell(author) => {
                let author = usize::from(author) % self.nodes;
                let next = self.written.get(&author).map_or(0, |(height, _)| *height) + 1;
                cx.command(MemberCommand::Say(MemberMessage::Word(Word(vec![(
                    cx.view().id(author),
                    next,
                )]))));
            }
            Op::Tease => drop(cx.command(MemberCommand::Give(ServePolicy::Unpushed))),
            Op::Count => self.figures = Figures::begin(&cx.view()),
            Op::Invent(count) => {
                self.liars.insert(node);
                invent(count, cx);
            }
            Op::Rebuff => {
                let part = overlay::Message::Part { full: true };
                cx.command(MemberCommand::Say(MemberMessage::Overlay(part)));
            }
            Op::Withhold => {
                self.liars.insert(node);
                cx.command(MemberCommand::Give(ServePolicy::Nothing));
            }
            Op::Stint => drop(cx.command(MemberCommand::Give(ServePolicy::One))),
            Op::Left => {
                let (view, id) = (cx.view(), cx.view().id(node));
                let linked = view.machines().find(|(_, member)| member.counts_on(&id));
                if let Some((other, _)) = linked {
                    cx.fail(format!("neighbours must notice a node's departure in time: node {other} still has a link to node {node}"));
                }
            }
            Op::Offer(offer) => {
                if let Err(reason) = self.offers.op(node, offer, cx) {
                    cx.fail(reason);
                }
            }
            Op::Linked => {
                let member = cx.view().machine(node);
                let links = member.map_or(ENOUGH, |member| member.overlay.links().count());
                if links < ENOUGH {
                    cx.fail(format!("a node must regain its minimum number of neighbours in time: node {node} has only {links}"));
                }
            }
        }
    }

    fn commanded(command: &MemberCommand, view: &View<'_, Self>) {
        match command {
            MemberCommand::Overlay(command) => view.mark(coverage::steered(command)),
            MemberCommand::Providers(command) => view.mark(coverage::offered(command)),
            _ => {}
        }
    }

    fn event(&mut self, node: usize, event: MemberEvent, cx: &mut HostCx<'_, Self>) {
        match event {
            MemberEvent::Dial(peer) => {
                if !cx.dial(peer) && !self.dials_in_silence {
                    let unreached = overlay::Command::Unreached(peer);
                    cx.command_after(ms(20), MemberCommand::Overlay(unreached));
                }
            }
            MemberEvent::Release(peer) => cx.disconnect(peer),
            MemberEvent::Sought(content) => {
                cx.command(MemberCommand::Providers(providers::Command::Has(content, self.nodes)));
            }
            MemberEvent::Silent(peer, status) => {
                let Some(other) = cx.view().index(peer) else { return };
                if self.silent.as_ref().is_some_and(|silent| !silent.contains(&other)) {
                    cx.fail(format!("the failure detector must not suspect a healthy node: node {node} considers node {other} {status:?}"));
                }
                if status == Status::Dead {
                    cx.mark("peer declared dead");
                    cx.disconnect(peer);
                }
            }
            MemberEvent::Held(author, range, from) => {
                let Some(author) = cx.view().index(author) else { return };
                if author == node {
                    self.written.insert(node, (range.1, cx.now()));
                    self.figures.written(node, range.1, cx.now());
                } else if let Some(from) = cx.view().index(from)
                    && cx.view().deaths(node) == 0
                {
                    self.figures.arrived(author, range, (from, node), cx.now());
                }
            }
            MemberEvent::Flooded => self.figures.flooded(cx.now()),
        }
    }

    fn crashed(&mut self, node: usize, _loss: Loss, cx: &mut HostCx<'_, Self>) {
        self.offers.died(node);
        cx.mark("died");
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        self.since[node] = cx.now();
        let me = Self::contact(node, cx.view().id(node)).address;
        if self.announces {
            cx.command(MemberCommand::Providers(providers::Command::Place(
                providing::NETWORK,
                Some(me.clone()),
            )));
        }
        cx.command(MemberCommand::Overlay(overlay::Command::Address(Some(me))));
        for n in 0..BOOTSTRAP_CONTACTS.min(self.hosts.len()) {
            let host = self.hosts[(node + n) % self.hosts.len()];
            let contact = Self::contact(host, cx.view().id(host));
            cx.command(MemberCommand::Overlay(overlay::Command::Met(contact)));
        }
    }

    fn mentions(&self, _op: &Op) -> Vec<usize> {
        Vec::new()
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        Self::check_links(view)?;
        let links = view.machines().map(|(_, member)| member.overlay.links().count()).max();
        if links.is_some_and(|links| links > overlay::MAX_LINKS) {
            return Err(format!(
                "a node must end up with at most MAX_LINKS neighbours: found {links:?}"
            ));
        }
        for (author, (height, _)) in self.written.iter().filter(|(by, _)| !self.liars.contains(by))
        {
            let id = view.id(*author);
            let lacks = view.machines().find(|(_, member)| member.height(&id) < *height);
            if let Some((node, _)) = lacks {
                return Err(format!(
                    "every node must end up with all entries: node {node} is missing entries of node {author}"
                ));
            }
        }
        if view.machines().any(|(_, member)| member.gaps.counters().asked > 0) {
            view.mark("entry asked for");
        }
        if view.machines().any(|(_, member)| member.gaps.counters().unfilled > 0) {
            view.mark("no peer had the requested entry");
        }
        let has_parent = |(_, member): (usize, &Member)| {
            member.overlay.links().any(|peer| member.spread.standing(&peer).parent_of > 0)
        };
        if view.machines().any(has_parent) {
            view.mark("tree grown");
        }
        self.offers.are_known(view)
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let figures = self.figures(view);
        let per_mille = figures.payloads_per_mille();
        if self.payloads_per_mille.is_some_and(|most| per_mille > most) {
            return Err(format!(
                "redundant payloads must stay within the scenario's limit: found {per_mille} payloads per 1000 deliveries"
            ));
        }
        let words = figures.words_per_mille();
        if self.words_per_mille.is_some_and(|most| words > most) {
            return Err(format!(
                "IHAVE traffic must stay within the scenario's limit: found {words} announcements per 1000 deliveries"
            ));
        }
        let mostly_ms = figures.arrived_ms(900);
        if self.mostly_ms.is_some_and(|most| mostly_ms > most) {
            return Err(format!(
                "delivery latency must stay within the scenario's limit: the 90th percentile is {mostly_ms} ms"
            ));
        }
        let changes = figures.changes_a_minute();
        if self.changes_a_minute.is_some_and(|most| changes > most) {
            return Err(format!(
                "neighbour churn must stay within the scenario's limit: found {changes} changes per node per minute"
            ));
        }
        Ok(())
    }
}
