//! Content that is fetched from whoever has it, as a [`System`] for the simulator.
//!
//! Some nodes have all content on their disks, and one of them may send something else than it has. Others read it, a part or
//! all, as hosts do: in order, and some way ahead. Readers come two at a time, and some give up.
//!
//! - What a reader is given is what it asked for, byte by byte.
//! - Who reads on is done in time, as long as somebody honest has it and is there: whoever lies, dies or falls silent.
//! - A part is on its way to a node once, however many readers wait for it there.
//! - In the end nothing is remembered of what was fetched.
//!
//! Each step of each node is judged by the [reference](mod@reference). A node is also driven [`alone`].

mod acts;
mod alone;
mod judged;
mod kinds;
mod material;
mod pairs;
mod reference;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use quorate_core::content::reading::{AHEAD, Reading};
use quorate_core::content::shape::{BLOCK_GROUPS, GROUP_BYTES, Part, RUN_GROUPS};
use quorate_core::content::{Command, Event, Why};
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_sim::{Fault, HostCx, Loss, Plan, Ratio, Rng, SimTime, Span, System, View, ms, secs};

use crate::scenario::{Named, scenarios};

pub use acts::Act;
use acts::Ill;
use judged::Judged;
use material::{BLOCK_BYTES, USUAL, material};
use pairs::content_pairs;

pub(crate) static SCENARIOS: [Named; 9] = scenarios! { "content", Contents;
    content "everything at once around content that some have and others read" ["read", "tried again"];
    content_liars "one of those who have it sends something else" ["read", "found out"];
    content_providers "those who have it die, are cut off or fall silent, one at a time" ["read", "given up"];
    content_parts "both who have it have lost parts, each others" ["read", "lost a part"];
    content_far "the only one who has it is behind a long line that readers keep busy" ["read"];
    content_trickles "a part takes half a minute, and the host says that it is still coming" ["read"];
    content_interrupted "the same, and the only one who has it is away for a moment" ["read"];
    content_pairs "every fault and every act with every other, among more peers than are asked at once, up to every limit" *kinds::EVERY;
    content_alone "one node is told anything in any order, and each step is held against a model; readings of any length" *alone::MARKS;
};

/// After nobody was found, a reader asks again so much later.
const AGAIN_US: u64 = ms(1_000);

/// Somebody who reads.
#[derive(Clone, Debug)]
struct Reader {
    node: usize,
    content: usize,
    left: Range<u64>,
    reading: Reading,
    /// After so many bytes it gives up.
    patience: Option<u64>,
    /// Whether further links are worth while for it.
    afar: bool,
    since: SimTime,
}

/// Content under test.
#[derive(Clone, Debug)]
pub struct Contents {
    nodes: usize,
    /// So many of the first nodes have all of it.
    keepers: usize,
    /// One that sends something else.
    liar: Option<usize>,
    /// Whether each of them has lost every other run of groups: the first of all the first, and so on.
    damaged: bool,
    /// Within which time a reader must be done.
    within_us: Option<u64>,
    /// Whether somebody has it and answers all the time, so that nobody is told otherwise.
    steady: bool,
    /// Whether that one starts anew now and then.
    links_break: bool,
    /// How many contents there are, and which of them all keepers but the last have: a bit for each, in turns.
    contents: usize,
    held: u64,
    /// Who has removed all for now.
    removed: BTreeSet<usize>,
    /// Who has been ill, and how it is now.
    ills: BTreeMap<usize, Option<Ill>>,
    /// No reader begins unplanned after that.
    reads_until: Option<SimTime>,
    readers: BTreeMap<u64, Reader>,
    next: u64,
    /// What is on its way.
    sent: BTreeSet<(usize, NodeId, Hash, Part)>,
    /// When a node found out last that it was lied to about some content.
    found_out: BTreeMap<(usize, Hash), SimTime>,
}

impl Contents {
    fn new(nodes: usize, keepers: usize) -> Contents {
        Contents {
            nodes,
            keepers,
            liar: None,
            damaged: false,
            within_us: None,
            steady: false,
            links_break: false,
            contents: USUAL,
            held: u64::MAX,
            removed: BTreeSet::new(),
            ills: BTreeMap::new(),
            reads_until: None,
            readers: BTreeMap::new(),
            next: 0,
            sent: BTreeSet::new(),
            found_out: BTreeMap::new(),
        }
    }

    /// A reader asks for what it can, so much later.
    fn ask(&mut self, reader: u64, after_us: u64, cx: &mut HostCx<'_, Contents>) {
        let Some(it) = self.readers.get_mut(&reader) else { return };
        let material = material(it.content);
        let parts: Vec<_> = std::iter::from_fn(|| it.reading.ask()).collect();
        // And the next list of hashes.
        if parts.len() > AHEAD + 1 {
            return cx.fail(format!("reader {reader} asks for {} parts at once", parts.len()));
        }
        for (part, expected) in parts {
            let (content, bytes) = (material.hash, material.shape.bytes());
            cx.command_after(after_us, Command::Want { reader, content, bytes, part, expected });
            if it.afar {
                cx.command_after(after_us, Command::Afar(content));
            }
        }
    }

    /// A host reads a part for a peer.
    fn serve(&mut self, peer: NodeId, content: Hash, part: Part, cx: &mut HostCx<'_, Contents>) {
        let node = cx.node();
        // Where links break, the same may be asked for anew before the first answer is lost.
        let is_new = self.sent.insert((node, peer, content, part));
        if !is_new && (self.liar.is_some() || self.steady && !self.links_break) {
            return cx.fail(format!("{part:?} is on its way to {peer:?} twice"));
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
            && (first / RUN_GROUPS) as usize % self.keepers == node
        {
            bytes = None;
            cx.mark("lost a part");
        }
        let takes_us = cx.rng().below(ms(5));
        cx.command_after(takes_us, Command::Read { peer, content, part, bytes });
    }

    /// A part came for a reader, which takes what is there and goes on.
    fn take(&mut self, reader: u64, part: Part, bytes: Bytes, cx: &mut HostCx<'_, Contents>) {
        let Some(it) = self.readers.get_mut(&reader) else { return };
        if bytes != material(it.content).part(part) {
            return cx.fail(format!("reader {reader} is given something else for {part:?}"));
        }
        it.reading.put(part, bytes);
        while let Some((at, bytes)) = it.reading.take() {
            let end = at + bytes.len() as u64;
            if bytes[..] != material(it.content).bytes[at as usize..end as usize] {
                return cx.fail(format!("reader {reader} is given something else at {at}"));
            }
            // It goes on where it was, and no group is fetched of which it wants nothing.
            if it.left.start.checked_sub(at).is_none_or(|before| before >= GROUP_BYTES)
                || end >= it.left.end + GROUP_BYTES
            {
                return cx.fail(format!("reader {reader} is given {at}..{end} of {:?}", it.left));
            }
            let mut blocks = material(it.content).groups.chunks(BLOCK_GROUPS as usize);
            if blocks.nth((at / BLOCK_BYTES) as usize) != Some(it.reading.groups_at(at)) {
                return cx
                    .fail(format!("reader {reader} has not got the hashes of what is at {at}"));
            }
            it.left.start = end;
        }
        if it.reading.is_done() != it.left.is_empty() {
            return cx.fail(format!("reader {reader} is done, or not, and lacks {:?}", it.left));
        }
        let taken = it.patience.is_some_and(|patience| it.left.start >= patience);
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
            format!("reader {reader} at node {} waits for {:?}", it.node, it.left)
        })
    }
}

impl System for Contents {
    type Machine = Judged;
    type Op = Act;

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn boot(&self, _: usize) -> Judged {
        Judged::default()
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Act)> {
        let mut ops = Vec::new();
        let mut at = ms(500);
        // Who begins to read while nobody is there is told so.
        while at < self.reads_until.unwrap_or(active).0 && !self.links_break {
            let node = self.keepers + rng.below((self.nodes - self.keepers) as u64) as usize;
            let content = rng.below(USUAL as u64) as usize;
            let patience = if rng.chance(Ratio::new(1, 3)) { 1 + rng.below(1 << 20) } else { 0 };
            ops.push((SimTime(at), node, Act::Read { content, from: rng.below(100), patience }));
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
            Event::Failed { .. } if self.steady => cx.fail("nobody is said to have what is coming"),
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
                    cx.fail(format!("{peer:?} is said to lie, and does not"));
                } else if before.is_some_and(|before| cx.now().0 - before.0 < secs(1)) {
                    cx.fail(format!("{peer:?} has lied, and is asked for the same again"));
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
            return Err(format!("node {node} still fetches something"));
        }
        match self.readers.iter().next() {
            Some((reader, it)) => Err(format!("reader {reader} at node {} still waits", it.node)),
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

/// Slow is not silent.
fn content_far(_: u64) -> (Contents, Plan<Act>) {
    let mut system = Contents::new(2, 1);
    system.steady = true;
    let mut plan = Plan::calm(SimTime::secs(20));
    (plan.swarm.network.latency_us, plan.settle_us) = (Span::new(ms(700), ms(900)), secs(120));
    (system, plan.op(SimTime::ms(400), 1, Act::Read { content: 3, from: 0, patience: 0 }))
}

/// Nor is what comes byte by byte.
fn content_trickles(seed: u64) -> (Contents, Plan<Act>) {
    let (mut system, mut plan) = content_far(seed);
    // No other reader begins.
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

/// One after the other is gone for a while, or for good as far as readers can tell; never both.
fn content_providers(seed: u64) -> (Contents, Plan<Act>) {
    let mut rng = Rng::stream(seed, "content providers", 0);
    let mut system = Contents::new(4, 2);
    system.within_us = Some(secs(20));
    let (gone, other) = if rng.below(2) == 0 { (0, 1) } else { (1, 0) };
    let readers = [(gone, 2), (gone, 3)];
    let mut plan = Plan::calm(SimTime::secs(60));
    let fault = match rng.below(3) {
        0 => Fault::crash(gone).lasting(secs(50)),
        1 => Fault::Clog { lanes: readers.to_vec(), lasts_us: secs(50) },
        _ => Fault::cut_pairs(&readers).lasting(secs(50)),
    };
    plan = plan.fault(SimTime::ms(2_000 + rng.below(3_000)), fault);
    plan = plan.fault(SimTime::ms(56_000), Fault::crash(other).lasting(ms(500)));
    (system, plan)
}

fn content_alone(_: u64) -> (Contents, Plan<Act>) {
    (Contents::new(1, 0), Plan::calm(SimTime::ms(200)).op(SimTime::ms(100), 0, Act::Alone))
}
