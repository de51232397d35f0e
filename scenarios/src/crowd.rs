//! A crowd: more nodes than can all be linked, each with the neighbours that its overlay has found.
//!
//! The nodes are [light](member::Member), and their hosts connect only where the overlay asks for it. What must hold:
//!
//! - in the end everybody who runs holds the same, all are in one piece, and nobody has many neighbours;
//! - where a scenario asks for it, an entry is with everybody who was there when it was written at a given time;
//! - entries are sent hardly more often than they have to be, and those of busy authors come about as soon as they can;
//! - neighbours do not come and go all the time;
//! - who has what is known to all ([`providing`]);
//! - no table grows beyond its limit, whoever lies ([`Machine::check`](quorate_core::machine::Machine::check)).
//!
//! Each step of overlay, spread and providers is judged by the [reference](mod@reference). Each of them is also driven
//! [`alone`], against a model of all that it does.

mod alone;
mod figures;
mod kinds;
mod member;
mod plans;
mod providing;
mod reference;
mod talk;
mod targets;

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::contact::Contact;
use quorate_core::detector::Status;
use quorate_core::machine::NodeId;
use quorate_core::spread::{MAX_WORD, Word};
use quorate_core::{overlay, providers};
use quorate_sim::{HostCx, Loss, SimTime, System, View, ms};
use serde::{Deserialize, Serialize};

use alone::Alone;
pub use figures::Figures;
pub use member::Member;
pub(crate) use plans::SCENARIOS;
use providing::{Offer, Offers};
pub(crate) use talk::{Ask, Gives, Talk, Told};
pub use targets::{Phase, thousands};

/// So many addresses a newcomer is given at most.
const HOSTS_TOLD: usize = 3;
/// A node that has run for so long has found its neighbours, in microseconds.
const SETTLED_US: u64 = 45_000_000;

/// So many neighbours a node has soon, whatever has become of others.
const ENOUGH: usize = overlay::LINKS / 2;

/// A crowd under test.
#[derive(Clone, Debug)]
pub struct Crowd {
    nodes: usize,
    /// So many members there are; not all of them need be in the crowd.
    pub members: usize,
    /// Of some of whom newcomers know.
    hosts: Vec<usize>,
    /// So many payloads may be sent for a thousand that are new to whoever gets them, from the last `Op::Count` on.
    pub payloads_per_mille: Option<u64>,
    /// So often a neighbour may come or go at each node in a minute, from the last `Op::Count` on.
    pub changes_a_minute: Option<u64>,
    /// So often somebody may be told of a thousand entries that are new to whoever gets them, from the last
    /// `Op::Count` on.
    pub words_per_mille: Option<u64>,
    /// Whether nodes watch their neighbours themselves: then nobody may be found silent but those named here.
    pub silent: Option<BTreeSet<usize>>,
    /// Whether nobody says so where a node is dialled that is gone.
    pub dials_in_silence: bool,
    /// Who lies; nobody has to hold what they say that they wrote.
    pub liars: BTreeSet<usize>,
    /// Whether nodes announce what they have.
    pub announces: bool,
    offers: Offers,
    /// Since when each node has run.
    since: Vec<SimTime>,
    written: BTreeMap<usize, (u64, SimTime)>,
    /// Within so many milliseconds nine of ten arrivals are, from the last `Op::Count` on.
    pub mostly_ms: Option<u64>,
    figures: Figures,
}

/// What happens in one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Op {
    /// The node writes an entry.
    Write,
    /// By now its last one is with everybody who was there when it was written.
    Everywhere,
    /// It begins a flood, to compare with.
    Flood,
    /// From now on it loses so many of a thousand messages that spread entries, and does not sync unless they are none.
    Lose(u16),
    /// It tells its neighbours of the next entry of this author, before that is written.
    Foretell(u16),
    /// It tells of entries sooner than others, and pushes none.
    Tease,
    /// Counts anew from here on.
    Count,
    /// It tells its neighbours of so many entries that nobody wrote.
    Invent(u16),
    /// It asks all its neighbours to part from it, as if it had far too many.
    Rebuff,
    /// It sends nobody what it says that it holds.
    Withhold,
    /// It sends the first of the entries that it is asked for, and no other.
    Stint,
    /// It needs this node now.
    Visit(u8),
    /// It takes this node for no member, until it hears of it again.
    Forget(u8),
    /// It takes the mesh for a large one, or not.
    Large(bool),
    /// By now nobody counts on a link to it.
    Left,
    /// By now it has enough neighbours.
    Linked,
    /// Of who has what.
    Offer(Offer),
    /// One machine is driven alone, beside the crowd.
    Alone(Alone),
}

impl Crowd {
    /// A crowd of `nodes`, who know at first of some of the first so many of them.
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
            written: BTreeMap::new(),
            mostly_ms: None,
            figures: Figures::default(),
        }
    }

    /// What was measured since the last `Op::Count`.
    #[must_use]
    pub fn figures(&self, view: &View<'_, Crowd>) -> Figures {
        let mut figures = self.figures.clone();
        figures.read(view);
        figures
    }

    /// Whether `author`'s entries up to `height`, written at `at`, are with all who were there.
    fn is_everywhere(&self, author: usize, view: &View<'_, Crowd>) -> Result<(), String> {
        let Some((height, at)) = self.written.get(&author) else { return Ok(()) };
        let id = view.id(author);
        let lacks = |(node, member): (usize, &Member)| {
            let settled = self.since[node].after_us(SETTLED_US) <= *at;
            (settled && member.height(&id) < *height).then_some(node)
        };
        let lacking: Vec<usize> = view.machines().filter_map(lacks).collect();
        if lacking.is_empty() {
            return Ok(());
        }
        let (count, some) = (lacking.len(), &lacking[..lacking.len().min(5)]);
        Err(format!(
            "{count} nodes lack entry {height} of node {author}, which was written at {at}: {some:?}…"
        ))
    }

    /// Links lead from each node to all others.
    fn check_links(view: &View<'_, Crowd>) -> Result<(), String> {
        let Some((first, _)) = view.machines().next() else { return Ok(()) };
        let (mut reached, mut left) = (BTreeSet::from([first]), vec![first]);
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
            return Err(format!("of {running} nodes {} are in one piece", reached.len()));
        }
        Ok(())
    }

    fn contact(node: usize, id: NodeId) -> Contact {
        Contact { node: id, address: format!("node-{node}") }
    }
}

/// A node tells its neighbours of so many entries that nobody wrote.
fn invent(count: u16, cx: &mut HostCx<'_, Crowd>) {
    let invented = |n: u16| {
        let mut author = [0xee; 32];
        author[..8].copy_from_slice(&(u64::from(n) << 16 | cx.node() as u64).to_be_bytes());
        (NodeId(author), 1 + u64::from(n))
    };
    let heights: Vec<(NodeId, u64)> = (0..count).map(invented).collect();
    for heights in heights.chunks(MAX_WORD) {
        cx.command(Ask::Say(Talk::Word(Word(heights.to_vec()))));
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
        member.news.members = self.members;
        member.providers = self.announces.then(|| Box::new(providing::light(self.id(node))));
        member
    }

    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        cx.mark(plans::pairs::done(&op));
        let other = |other: u8| usize::from(other) % self.nodes;
        match op {
            Op::Visit(peer) => {
                let contact = Self::contact(other(peer), self.id(other(peer)));
                cx.command(Ask::Overlay(overlay::Command::Visit(contact)));
            }
            Op::Forget(peer) => {
                cx.command(Ask::Overlay(overlay::Command::Forget(self.id(other(peer)))));
                cx.command(Ask::Providers(providers::Command::Forget(self.id(other(peer)))));
            }
            Op::Large(large) => drop(cx.command(Ask::Overlay(overlay::Command::Large(large)))),
            Op::Alone(alone) => alone.run(cx),
            Op::Write => drop(cx.command(Ask::Write)),
            Op::Everywhere => {
                if let Err(reason) = self.is_everywhere(node, &cx.view()) {
                    cx.fail(reason);
                }
            }
            Op::Flood => {
                self.figures.flood_begins(cx.now());
                cx.command(Ask::Flood);
            }
            Op::Lose(per_mille) => drop(cx.command(Ask::Lose(per_mille))),
            Op::Foretell(author) => {
                let author = usize::from(author) % self.nodes;
                let next = self.written.get(&author).map_or(0, |(height, _)| *height) + 1;
                cx.command(Ask::Say(Talk::Word(Word(vec![(cx.view().id(author), next)]))));
            }
            Op::Tease => drop(cx.command(Ask::Give(Gives::Unpushed))),
            Op::Count => self.figures = Figures::begin(&cx.view()),
            Op::Invent(count) => {
                self.liars.insert(node);
                invent(count, cx);
            }
            Op::Rebuff => {
                let part = overlay::Message::Part { full: true };
                cx.command(Ask::Say(Talk::Overlay(part)));
            }
            Op::Withhold => {
                self.liars.insert(node);
                cx.command(Ask::Give(Gives::Nothing));
            }
            Op::Stint => drop(cx.command(Ask::Give(Gives::One))),
            Op::Left => {
                let (view, id) = (cx.view(), cx.view().id(node));
                let linked = view.machines().find(|(_, member)| member.counts_on(&id));
                if let Some((other, _)) = linked {
                    cx.fail(format!("node {other} still counts on its link to node {node}"));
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
                    cx.fail(format!("node {node} has {links} neighbours"));
                }
            }
        }
    }

    fn commanded(command: &Ask, view: &View<'_, Self>) {
        match command {
            Ask::Overlay(command) => view.mark(kinds::steered(command)),
            Ask::Providers(command) => view.mark(kinds::offered(command)),
            _ => {}
        }
    }

    fn event(&mut self, node: usize, event: Told, cx: &mut HostCx<'_, Self>) {
        match event {
            Told::Dial(peer) => {
                if !cx.dial(peer) && !self.dials_in_silence {
                    let unreached = overlay::Command::Unreached(peer);
                    cx.command_after(ms(20), Ask::Overlay(unreached));
                }
            }
            Told::Release(peer) => cx.disconnect(peer),
            Told::Sought(content) => {
                cx.command(Ask::Providers(providers::Command::Has(content, self.nodes)));
            }
            Told::Silent(peer, status) => {
                let Some(other) = cx.view().index(peer) else { return };
                if self.silent.as_ref().is_some_and(|silent| !silent.contains(&other)) {
                    cx.fail(format!("node {node} finds that node {other} is {status:?}"));
                }
                if status == Status::Dead {
                    cx.mark("taken for dead");
                    cx.disconnect(peer);
                }
            }
            Told::Held(author, places, from) => {
                let Some(author) = cx.view().index(author) else { return };
                if author == node {
                    self.written.insert(node, (places.1, cx.now()));
                    self.figures.written(node, places.1, cx.now());
                } else if let Some(from) = cx.view().index(from)
                    && cx.view().deaths(node) == 0
                {
                    self.figures.arrived(author, places, (from, node), cx.now());
                }
            }
            Told::Flooded => self.figures.flooded(cx.now()),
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
            cx.command(Ask::Providers(providers::Command::Place(
                providing::NETWORK,
                Some(me.clone()),
            )));
        }
        cx.command(Ask::Overlay(overlay::Command::Address(Some(me))));
        for n in 0..HOSTS_TOLD.min(self.hosts.len()) {
            let host = self.hosts[(node + n) % self.hosts.len()];
            let contact = Self::contact(host, cx.view().id(host));
            cx.command(Ask::Overlay(overlay::Command::Met(contact)));
        }
    }

    fn mentions(&self, _op: &Op) -> Vec<usize> {
        Vec::new()
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        Self::check_links(view)?;
        let links = view.machines().map(|(_, member)| member.overlay.links().count()).max();
        if links.is_some_and(|links| links > overlay::MAX_LINKS) {
            return Err(format!("a node has {links:?} neighbours"));
        }
        for (author, (height, _)) in self.written.iter().filter(|(by, _)| !self.liars.contains(by))
        {
            let id = view.id(*author);
            let lacks = view.machines().find(|(_, member)| member.height(&id) < *height);
            if let Some((node, _)) = lacks {
                return Err(format!("node {node} lacks entries of node {author}"));
            }
        }
        if view.machines().any(|(_, member)| member.gaps.counters().asked > 0) {
            view.mark("entry asked for");
        }
        if view.machines().any(|(_, member)| member.gaps.counters().unfilled > 0) {
            view.mark("nobody had it");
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
            return Err(format!("{per_mille} payloads were sent for a thousand that were new"));
        }
        let words = figures.words_per_mille();
        if self.words_per_mille.is_some_and(|most| words > most) {
            return Err(format!("somebody was told {words} times of a thousand that were new"));
        }
        let mostly_ms = figures.arrived_ms(900);
        if self.mostly_ms.is_some_and(|most| mostly_ms > most) {
            return Err(format!("a tenth of all entries has come after {mostly_ms} ms or later"));
        }
        let changes = figures.changes_a_minute();
        if self.changes_a_minute.is_some_and(|most| changes > most) {
            return Err(format!("{changes} neighbours came or went at each node in a minute"));
        }
        Ok(())
    }
}
