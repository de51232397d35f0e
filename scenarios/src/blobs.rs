//! Blob transfer, as a [`System`] for the simulator.
//!
//! Some nodes, the providers, store all blobs, and one of them may send corrupt data. The other
//! nodes read blobs or ranges of them as hosts do: in order, with read-ahead. Readers start two at
//! a time, and some give up.
//!
//! - A reader gets exactly the bytes that it requested.
//! - A reader finishes in time while one honest provider is reachable, even if others lie, crash or
//!   stop responding.
//! - A part is in flight to a node only once, however many readers there wait for it.
//! - No fetch state remains at the end.
//!
//! Each step of each node is checked against the [reference](mod@reference) model. [`reads`] covers
//! blobs that are too large to simulate.

mod checked_node;
mod kinds;
mod operations;
mod pairs;
mod reads;
mod reference;
mod test_blobs;

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use quorate_core::content::layout::{BLOCK_GROUPS, GROUP_BYTES, Part, RUN_GROUPS};
use quorate_core::content::reading::{AHEAD, Reading};
use quorate_core::content::{Command, Event, Why};
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_sim::{Fault, HostCx, Loss, Plan, Ratio, Rng, SimTime, Span, System, View, ms, secs};

use crate::scenario::{Named, scenarios};

use checked_node::CheckedBlobNode;
pub use operations::Act;
use operations::ProviderFault;
use pairs::content_pairs;
use test_blobs::{BLOCK_BYTES, USUAL, material};

pub(crate) static SCENARIOS: [Named; 9] = scenarios! { "content", Contents;
    content "blob transfer between providers and readers under all faults" ["read", "tried again"];
    content_liars "one provider sends corrupt data" ["read", "found out"];
    content_providers "providers crash, are partitioned or stop responding, one at a time" ["read", "given up"];
    content_parts "both providers have lost different parts of the blobs" ["read", "lost a part"];
    content_far "the only provider is behind a high-latency link that readers keep busy" ["read"];
    content_trickles "a part takes 30 s to arrive, while the host reports progress" ["read"];
    content_interrupted "the only provider is behind a high-latency link and restarts once" ["read"];
    content_pairs "every pair of faults and operations, with more providers than are used at once, up to every limit" *kinds::EVERY;
    content_reads "any range of a blob of any length is read, from parts that arrive in any order" [];
};

/// Delay before a reader retries when no provider was found.
const AGAIN_US: u64 = ms(1_000);

/// A client that reads a blob.
#[derive(Clone, Debug)]
struct BlobReader {
    node: usize,
    content: usize,
    left: Range<u64>,
    reading: Reading,
    /// Byte offset at which the reader gives up.
    patience: Option<u64>,
    /// Whether the read justifies opening additional links.
    afar: bool,
    since: SimTime,
}

/// The blob transfer system under test.
#[derive(Clone, Debug)]
pub struct Contents {
    nodes: usize,
    /// Number of providers. They are the first nodes and store all blobs.
    providers: usize,
    /// The provider that sends corrupt data, if any.
    liar: Option<usize>,
    /// Whether the providers have lost alternating runs of groups: the first provider the first
    /// run, and so on.
    damaged: bool,
    /// Time within which a reader must finish.
    within_us: Option<u64>,
    /// Whether a provider is always available, so that no read may fail.
    steady: bool,
    /// Whether that provider restarts occasionally.
    links_break: bool,
    /// Number of blobs (`contents`), and a cyclic bitmask of those stored by all providers but the
    /// last (`held`).
    contents: usize,
    held: u64,
    /// Providers that have temporarily removed all blobs.
    removed: BTreeSet<usize>,
    /// Providers that have misbehaved, each with its current fault.
    ills: SortedMap<usize, Option<ProviderFault>>,
    /// No random reader starts after this time.
    reads_until: Option<SimTime>,
    readers: SortedMap<u64, BlobReader>,
    next: u64,
    /// Parts in flight.
    sent: SortedSet<(usize, NodeId, Hash, Part)>,
    /// When each node last detected corrupt data for each blob.
    found_out: SortedMap<(usize, Hash), SimTime>,
}

impl Contents {
    fn new(nodes: usize, keepers: usize) -> Contents {
        Contents {
            nodes,
            providers: keepers,
            liar: None,
            damaged: false,
            within_us: None,
            steady: false,
            links_break: false,
            contents: USUAL,
            held: u64::MAX,
            removed: BTreeSet::new(),
            ills: SortedMap::new(),
            reads_until: None,
            readers: SortedMap::new(),
            next: 0,
            sent: SortedSet::new(),
            found_out: SortedMap::new(),
        }
    }

    /// Requests as many parts as the reader's window allows, after `after_us`.
    fn ask(&mut self, reader: u64, after_us: u64, cx: &mut HostCx<'_, Contents>) {
        let Some(it) = self.readers.get_mut(&reader) else { return };
        let material = material(it.content);
        let parts: Vec<_> = std::iter::from_fn(|| it.reading.ask()).collect();
        // The extra request is for the next list of hashes.
        if parts.len() > AHEAD::get() + 1 {
            return cx.fail(format!(
                "read-ahead must be bounded: reader {reader} requests {} parts at once",
                parts.len()
            ));
        }
        for (part, expected) in parts {
            let (content, bytes) = (material.hash, material.shape.bytes());
            cx.command_after(after_us, Command::Want { reader, content, bytes, part, expected });
            if it.afar {
                cx.command_after(after_us, Command::Afar(content));
            }
        }
    }

    /// Reads a part for a peer, as a host would.
    fn serve(&mut self, peer: NodeId, content: Hash, part: Part, cx: &mut HostCx<'_, Contents>) {
        let node = cx.node();
        // If links break, a part may be requested again before the first response is lost.
        let is_new = self.sent.insert((node, peer, content, part));
        if !is_new && (self.liar.is_some() || self.steady && !self.links_break) {
            return cx.fail(format!(
                "a part must be in flight to a node only once: {part:?} is sent to {peer:?} twice"
            ));
        }
        let found = (0..self.contents).map(material).find(|material| material.hash == content);
        let mut bytes = found.map(|material| material.part(part));
        if self.liar == Some(node) {
            bytes = bytes.map(|bytes| bytes.iter().map(|byte| byte ^ 1).collect());
        }
        if let Some(Some(ill)) = self.ills.get(&node) {
            bytes = bytes.and_then(|bytes| ill.spoil(part, &bytes));
        }
        if let Part::Bytes { first, .. } = part
            && self.damaged
            && (first / RUN_GROUPS) as usize % self.providers == node
        {
            bytes = None;
            cx.mark("lost a part");
        }
        let takes_us = cx.rng().below(ms(5));
        cx.command_after(takes_us, Command::Read { peer, content, part, bytes });
    }

    /// Delivers a part to a reader, which consumes the available bytes and requests more.
    fn take(&mut self, reader: u64, part: Part, bytes: Bytes, cx: &mut HostCx<'_, Contents>) {
        let Some(it) = self.readers.get_mut(&reader) else { return };
        if bytes != material(it.content).part(part) {
            return cx.fail(format!("a reader must get the blob's true bytes: reader {reader} got wrong data for {part:?}"));
        }
        it.reading.put(part, bytes);
        while let Some((at, bytes)) = it.reading.take() {
            let end = at + bytes.len() as u64;
            if bytes[..] != material(it.content).bytes[at as usize..end as usize] {
                return cx.fail(format!("a reader must get the blob's true bytes: reader {reader} got wrong data at byte {at}"));
            }
            // The data continues at the reader's position, and no unneeded group is fetched.
            if it.left.start.checked_sub(at).is_none_or(|before| before >= GROUP_BYTES)
                || end >= it.left.end + GROUP_BYTES
            {
                return cx.fail(format!(
                    "a reader must get its range in order and no unneeded group: reader {reader} \
                     got bytes {at}..{end} while needing {:?}",
                    it.left
                ));
            }
            let mut blocks = material(it.content).groups.chunks(BLOCK_GROUPS as usize);
            if blocks.nth((at / BLOCK_BYTES) as usize) != Some(it.reading.groups_at(at)) {
                return cx.fail(format!(
                    "a reader must have the hashes of the data that it gets: reader {reader} \
                         has wrong hashes for byte {at}"
                ));
            }
            it.left.start = end;
        }
        if it.reading.is_done() != it.left.is_empty() {
            return cx.fail(format!("a read must be done exactly when no bytes remain: reader {reader} disagrees, with bytes {:?} remaining", it.left));
        }
        let taken = it.patience.is_some_and(|give_up_at| it.left.start >= give_up_at);
        if it.reading.is_done() || taken {
            cx.mark(if it.reading.is_done() { "read" } else { "given up" });
            self.readers.remove(&reader);
            cx.command(Command::Leave(reader));
        } else {
            self.ask(reader, 0, cx);
        }
    }

    fn late(&self, now: SimTime) -> Option<String> {
        let within_us = self.within_us?;
        let late = self.readers.iter().find(|(_, it)| now.0 - it.since.0 > within_us);
        late.map(|(reader, it)| {
            format!(
                "a read must finish in time: reader {reader} at node {} still waits for bytes {:?}",
                it.node, it.left
            )
        })
    }
}

impl System for Contents {
    type Machine = CheckedBlobNode;
    type Op = Act;

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn boot(&self, _: usize) -> CheckedBlobNode {
        CheckedBlobNode::default()
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Act)> {
        let mut ops = Vec::new();
        let mut at = ms(500);
        // A read that starts while no provider is connected would fail.
        while at < self.reads_until.unwrap_or(active).0 && !self.links_break {
            let node = self.providers + rng.below((self.nodes - self.providers) as u64) as usize;
            let content = rng.below(USUAL as u64) as usize;
            let give_up_at = if rng.chance(Ratio::new(1, 3)) { 1 + rng.below(1 << 20) } else { 0 };
            ops.push((
                SimTime(at),
                node,
                Act::Read { content, from: rng.below(100), patience: give_up_at },
            ));
            at += rng.below(ms(600));
        }
        ops
    }

    fn op(&mut self, node: usize, act: Act, cx: &mut HostCx<'_, Self>) {
        cx.mark(kinds::done(&act));
        if let Some(late) = self.late(cx.now()) {
            return cx.fail(late);
        }
        self.act(node, act, cx);
    }

    fn commanded(command: &Command, view: &View<'_, Self>) {
        view.mark(kinds::asked(command));
    }

    fn mentions(&self, act: &Act) -> Vec<usize> {
        if let Act::Hears(peer) = act { vec![*peer] } else { Vec::new() }
    }

    fn event(&mut self, node: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        cx.mark(kinds::said(&event));
        match event {
            Event::Read { peer, content, part } => self.serve(peer, content, part, cx),
            Event::Got { readers, part, bytes } => {
                let me = cx.view().id(node);
                self.sent.retain(|(_, to, _, sent)| (*to, *sent) != (me, part));
                readers.into_iter().for_each(|reader| self.take(reader, part, bytes.clone(), cx));
            }
            Event::Failed { .. } if self.steady => {
                cx.fail("a read must not fail while a provider is available: it failed");
            }
            Event::Failed { readers, why: Why::Busy } => {
                for reader in readers {
                    self.readers.remove(&reader);
                    cx.command(Command::Leave(reader));
                }
            }
            Event::Failed { readers, .. } => {
                for reader in readers {
                    if let Some(it) = self.readers.get_mut(&reader) {
                        let material = material(it.content);
                        it.reading = Reading::new(material.hash, material.shape, it.left.clone());
                        self.ask(reader, AGAIN_US, cx);
                    }
                }
            }
            Event::Seek { .. } => {}
            Event::Wrong { peer, .. }
                if cx.view().index(peer).is_some_and(|it| self.ills.contains_key(&it)) => {}
            Event::Wrong { peer, content } => {
                let (me, liar) = (cx.view().id(node), cx.view().index(peer));
                self.sent.retain(|(from, to, ..)| Some(*from) != liar || *to != me);
                let before = self.found_out.insert((node, content), cx.now());
                if liar != self.liar {
                    cx.fail(format!(
                        "only a provider that sends corrupt data may be blamed: {peer:?} is honest"
                    ));
                } else if before.is_some_and(|before| cx.now().0 - before.0 < secs(1)) {
                    cx.fail(format!(
                        "a provider that sent corrupt data must not be reused at once: {peer:?} \
                         was asked for the same blob within 1 s"
                    ));
                }
            }
        }
    }

    fn crashed(&mut self, node: usize, _: Loss, cx: &mut HostCx<'_, Self>) {
        let id = cx.view().id(node);
        self.readers.retain(|_, it| it.node != node);
        self.sent.retain(|(from, to, ..)| *from != node && *to != id);
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        self.tell_kept(node, cx);
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        if let Some((node, _)) = view.machines().find(|(_, it)| it.content.fetches() > 0) {
            return Err(format!("no fetch may remain at the end: node {node} still has one"));
        }
        match self.readers.iter().next() {
            Some((reader, it)) => Err(format!(
                "every read must finish: reader {reader} at node {} is still waiting",
                it.node
            )),
            None => Ok(()),
        }
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let reads = self.readers.values().filter(|it| it.node == node).count();
        let fetches = view.machine(node).map_or(0, |it| it.content.fetches());
        vec![("readers", reads.to_string()), ("fetches", fetches.to_string())]
    }
}

fn content(seed: u64) -> (Contents, Plan<Act>) {
    let mut rng = Rng::stream(seed, "content", 0);
    let keepers = 1 + rng.below(3) as usize;
    let mut system = Contents::new(keepers + 2, keepers);
    system.damaged = keepers > 1 && rng.below(2) == 0;
    (system, Plan::new(SimTime::secs(15)))
}

fn content_liars(seed: u64) -> (Contents, Plan<Act>) {
    let mut rng = Rng::stream(seed, "content liars", 0);
    let mut system = Contents::new(4, 2);
    system.liar = Some(rng.below(2) as usize);
    system.within_us = Some(secs(5));
    (system, Plan::calm(SimTime::secs(10)))
}

fn content_parts(_: u64) -> (Contents, Plan<Act>) {
    let mut system = Contents::new(4, 2);
    (system.damaged, system.within_us) = (true, Some(secs(5)));
    (system, Plan::calm(SimTime::secs(60)))
}

/// A slow provider must not be treated as unresponsive.
fn content_far(_: u64) -> (Contents, Plan<Act>) {
    let mut system = Contents::new(2, 1);
    system.steady = true;
    let mut plan = Plan::calm(SimTime::secs(20));
    (plan.swarm.network.latency_us, plan.settle_us) = (Span::new(ms(700), ms(900)), secs(120));
    (system, plan.op(SimTime::ms(400), 1, Act::Read { content: 3, from: 0, patience: 0 }))
}

/// A part that arrives byte by byte must not time out.
fn content_trickles(seed: u64) -> (Contents, Plan<Act>) {
    let (mut system, mut plan) = content_far(seed);
    // This also prevents other readers from starting.
    (system.links_break, plan.active) = (true, SimTime::secs(45));
    let from_ms = 4_000 + Rng::stream(seed, "content trickles", 0).below(2_000);
    plan =
        plan.fault(SimTime::ms(from_ms), Fault::Clog { lanes: vec![(0, 1)], lasts_us: secs(30) });
    for second in 0..30 {
        plan = plan.op(SimTime::ms(from_ms + 1_000 * second), 1, Act::Hears(0));
    }
    (system, plan)
}

fn content_interrupted(seed: u64) -> (Contents, Plan<Act>) {
    let (mut system, plan) = content_far(seed);
    let mut rng = Rng::stream(seed, "content interrupted", 0);
    system.links_break = true;
    let crash = Fault::crash(0).lasting(ms(200 + rng.below(5_000)));
    (system, plan.fault(SimTime::ms(6_000 + rng.below(3_000)), crash))
}

/// Each provider in turn is unavailable, briefly or for longer than readers wait, but never both at
/// once.
fn content_providers(seed: u64) -> (Contents, Plan<Act>) {
    let mut rng = Rng::stream(seed, "content providers", 0);
    let mut system = Contents::new(4, 2);
    system.within_us = Some(secs(20));
    let (failed, other) = if rng.below(2) == 0 { (0, 1) } else { (1, 0) };
    let readers = [(failed, 2), (failed, 3)];
    let mut plan = Plan::calm(SimTime::secs(60));
    let fault = match rng.below(3) {
        0 => Fault::crash(failed).lasting(secs(50)),
        1 => Fault::Clog { lanes: readers.to_vec(), lasts_us: secs(50) },
        _ => Fault::cut_pairs(&readers).lasting(secs(50)),
    };
    plan = plan.fault(SimTime::ms(2_000 + rng.below(3_000)), fault);
    plan = plan.fault(SimTime::ms(56_000), Fault::crash(other).lasting(ms(500)));
    (system, plan)
}

fn content_reads(_: u64) -> (Contents, Plan<Act>) {
    (Contents::new(1, 0), Plan::calm(SimTime::ms(200)).op(SimTime::ms(100), 0, Act::Ranges))
}
