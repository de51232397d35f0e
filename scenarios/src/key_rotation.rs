//! Key rotation, revocation and approval in a mesh of real nodes, as a [`System`] for the simulator.
//!
//! - A node that rotates its key keeps its ID, its depth, its writes, its counters and its access to
//!   an encrypted store. A rotation that a crash interrupts completes.
//! - After a revocation and an approval, a node whose keys were stolen writes again.
//! - What the thief signs above the cut counts nowhere.
//! - The thief cannot decrypt what a member writes once that member knows of the change. If a fork
//!   proof is involved, this is checked only once all members have it, because entries cannot cite a
//!   proof.
//! - All nodes reach the same state, also from their log, an index snapshot or a peer's snapshot.
//! - A peer without key rotation is reported, and is refused once an entry is about keys.
//!
//! A run has three [stages](Stage), each of which must converge.

mod checks;
mod module;
mod operator;
mod process;
mod thief;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::checkpoint::Mark;
use quorate_core::entry::{Link, Newcomers};
use quorate_core::identity::Identity;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::node::{Command, Config, Event, Node, Notice, Record};
use quorate_core::store::{Change, Founding, Store};
use quorate_sim::{HostCx, Kind, Plan, Ratio, Rng, SimTime, Span, System, View, ms, secs};
use serde::{Deserialize, Serialize};

use crate::memo::{remembered, remembered_identity};
use crate::scenario::{Named, scenarios};
use operator::Recovery;
use process::{Process, Report, Request};
use thief::{Forgery, Thief};

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "key rotation", KeyRotation;
    key_rotation "nodes rotate their keys under partitions and crashes, and recover from a thief who keeps signing"
        [INTERRUPTED, APPROVED, FOUNDER_APPROVED, FORKED, UNDONE, KEPT_SECRET, RESUMED];
};

const INTERRUPTED: &str = "rotated while down";
const APPROVED: &str = "a member's new key was approved";
const FOUNDER_APPROVED: &str = "the founder's new key was approved";
const FORKED: &str = "a stolen key forked";
const UNDONE: &str = "a thief's write was undone";
const KEPT_SECRET: &str = "a write was kept from the thief";
const RESUMED: &str = "started from an index snapshot";

/// Nodes below this number are members from the start. Node 0 is the founder.
const ORIGINAL: usize = 4;
/// The member that may leave or be removed.
const DEPARTING: usize = 2;
const JOINER: usize = 4;
const MIRROR: usize = 5;
const ACTIVE_MS: u64 = 8_000;
/// The counter to which each write adds one.
const COUNTER: &str = "count";

/// An action of a client, an operator or the thief.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Op {
    Write,
    Rotate,
    Prune,
    /// Takes an index snapshot.
    Image,
    /// The thief signs an entry, and this node passes all of the thief's entries to the given one.
    Forge(Forgery, usize),
}

/// How the operators respond to a theft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Response {
    /// The victim rotates its key. The thief signs nothing until a checkpoint has made that final.
    Rotate,
    /// The keys are revoked where the revoking member's copy of their chains ends.
    Revoke,
    /// The keys are revoked as of the time of the theft.
    RevokeSince,
}

#[derive(Clone, Copy, Debug)]
struct Theft {
    victim: usize,
    at: SimTime,
    noticed_at: SimTime,
    response: Response,
}

/// The choices that a seed makes about the mesh.
#[derive(Clone, Copy, Debug)]
struct Setup {
    /// Varies the keys, and so their order.
    salt: u8,
    encryption: Option<Newcomers>,
    /// The member that invites node 3.
    inviter: usize,
    /// The member that invites the late joiner.
    sponsor: usize,
    /// When it does so, or `None` for after the last checkpoint.
    joins_at: Option<SimTime>,
    /// When node [`DEPARTING`] is removed, and by which node.
    departure: Option<(SimTime, usize)>,
    has_mirror: bool,
    theft: Option<Theft>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    /// Faults, rotations, the theft and the recovery.
    Recovering,
    /// The founder prunes everything up to these marks.
    Pruning { marks: Vec<Mark>, is_proposed: bool },
    /// Every member writes once more, and so does the thief.
    Closing { has_written: BTreeSet<usize> },
}

/// A client's write.
#[derive(Clone, Copy, Debug)]
struct Write {
    node: usize,
    /// The entry, once it is acknowledged.
    link: Option<Link>,
    must_survive: bool,
    /// Whether the writer knew that none of the thief's keys is current.
    is_secret: bool,
    is_closing: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct KeyRotation {
    setup: Setup,
    /// The nodes' key files, which are always durable.
    identities: Vec<Identity>,
    stage: Stage,
    /// The clients' writes. The index is the request ID, and part of the key.
    writes: Vec<Write>,
    thief: Option<Thief>,
    recovery: Recovery,
    /// Every entry that was ever durable, if the thief has anything to decrypt.
    entries: SortedSet<Bytes>,
    /// The number of each node's records that were searched for entries.
    searched: SortedMap<usize, u64>,
    image: Option<(usize, Bytes)>,
}

fn store<'a>(view: &View<'a, KeyRotation>, node: usize) -> Option<&'a Store> {
    view.machine(node)?.node.store()
}

/// Returns the key pair with this number. Each node has sixteen numbers.
fn key_pair(salt: u8, number: usize) -> Identity {
    let mut seed = [salt; 32];
    seed[0] = number as u8;
    // Some nodes move their key into a module at their first rotation.
    if number % 32 == 1 { module::identity(seed) } else { remembered_identity(seed) }
}

/// Returns the changes of a write: a key of its own, a shared key, and an addition to the counter.
fn changes(name: String) -> Vec<Change> {
    let value = Bytes::from(name);
    vec![
        Change::Put { key: value.clone(), value: value.clone() },
        Change::Put { key: "last".into(), value },
        Change::Add { key: COUNTER.into(), delta: 1 },
    ]
}

fn ask(command: Command, cx: &mut HostCx<'_, KeyRotation>) -> bool {
    cx.command(Request::Node(command))
}

impl KeyRotation {
    fn founding(&self) -> Founding {
        Founding { founder: self.id(0), nonce: [1; 16] }
    }

    fn knows_original_members(&self, store: &Store) -> bool {
        (0..ORIGINAL).all(|node| store.membership().get(&self.id(node)).is_some())
    }

    /// Gives `node` a new key. It is durable before the node learns of it.
    fn rotate(&mut self, node: usize) -> Identity {
        let identity = &mut self.identities[node];
        let new = key_pair(self.setup.salt, 16 * node + identity.keys().count());
        *identity = identity.rotate(new, WallTime::ZERO).expect("the key is new");
        identity.clone()
    }

    fn write(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let Some(store) = store(&cx.view(), node) else { return };
        if self.knows_original_members(store) {
            let is_secret = self.thief.as_ref().is_some_and(|thief| thief.is_shut_out(store));
            // A removed node may never learn of anything.
            let has_departed = node == DEPARTING && self.setup.departure.is_some();
            let is_closing = matches!(self.stage, Stage::Closing { .. }) && !has_departed;
            let ticket = self.writes.len() as u64;
            self.writes.push(Write {
                node,
                link: None,
                must_survive: false,
                is_secret,
                is_closing,
            });
            ask(Command::Write { ticket, changes: changes(format!("w{ticket}")) }, cx);
        }
    }

    fn acknowledged(&mut self, node: usize, ticket: u64, link: Link) {
        let is_removed =
            node == DEPARTING && self.setup.departure.is_some_and(|(_, by)| by != node);
        let is_safe = self.thief.is_none() || self.is_safe(node, &link.author);
        if let Some(write) = self.writes.get_mut(ticket as usize) {
            (write.link, write.must_survive) = (Some(link), is_safe && !is_removed);
        }
    }

    fn on_node_event(&mut self, node: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        match event {
            Event::Written { ticket, result: Ok(link) } => self.acknowledged(node, ticket, link),
            Event::Read { ticket, positions } => {
                let bodies = positions.iter().map(|at| cx.read(*at)?.entry()).collect();
                cx.command_after(20, Request::Node(Command::Bodies { ticket, bodies }));
            }
            Event::Forget(position) => cx.forget(position),
            Event::Replace(record) => cx.replace(record.position, Record::Store(record)),
            Event::Disconnect { peer, .. } => cx.disconnect(peer),
            Event::Pruning { ticket: operator::LAST_PRUNING, result: Ok(_) } => {
                if let Stage::Pruning { is_proposed, .. } = &mut self.stage {
                    *is_proposed = true;
                }
            }
            Event::Notice(Notice::Forked(fork)) => {
                cx.mark(FORKED);
                if !self.thief.as_ref().is_some_and(|thief| thief.has_key(&fork.author)) {
                    cx.fail(format!("only a stolen key may fork: {:?} did", fork.author));
                }
            }
            Event::Notice(Notice::CheckpointDiffers(_)) => {
                cx.fail("nodes must compute the same snapshot: a node reported a difference");
            }
            _ => {}
        }
    }
}

impl System for KeyRotation {
    type Machine = Process;
    type Op = Op;

    fn nodes(&self) -> usize {
        self.identities.len()
    }

    fn id(&self, node: usize) -> NodeId {
        self.identities[node].id()
    }

    fn dials(&self) -> bool {
        true
    }

    fn boot(&self, node: usize) -> Process {
        let (identity, verify) = (self.identities[node].clone(), remembered);
        let mut machine = Node::new(Config { identity, verify, address: None, suspect: false });
        if node == MIRROR {
            machine.keep_only();
        }
        Process { node: machine }
    }

    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        match op {
            Op::Write => self.write(node, cx),
            Op::Rotate if self.awaits_approval(node) => {}
            Op::Rotate => {
                if !ask(Command::Keys(self.rotate(node)), cx) {
                    cx.mark(INTERRUPTED);
                }
            }
            // A checkpoint is final, even if it covers a removal that the thief has signed.
            Op::Prune if self.thief.as_ref().is_some_and(|thief| thief.has_removed) => {}
            Op::Prune => operator::prune(0, cx),
            Op::Image => {
                let image = cx.view().machine(node).and_then(|it| checks::image_of(&it.node));
                self.image = image.map(|image| (node, image));
            }
            Op::Forge(..) if self.setup.theft.is_some_and(|it| it.response == Response::Rotate) => {
            }
            Op::Forge(forgery, to) => self.forge(forgery, to, cx),
        }
    }

    fn mentions(&self, op: &Op) -> Vec<usize> {
        match *op {
            Op::Forge(Forgery::Remove(member), to) => vec![member, to],
            Op::Forge(_, to) => vec![to],
            _ => Vec::new(),
        }
    }

    fn event(&mut self, node: usize, report: Report, cx: &mut HostCx<'_, Self>) {
        match report {
            Report::Node(event) => self.on_node_event(node, event, cx),
            Report::Poll => self.operate(node, cx),
        }
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        self.join(node, cx);
        cx.command_after(ms(10), Request::Poll);
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let Some(store) = store(view, node) else { return Vec::new() };
        let chains = store.membership().authors().map(|(key, member)| {
            format!("{key:?} {:?} #{} {:?}", member.state, store.tip(key).height, member.limit)
        });
        vec![
            ("key", format!("{:?}", store.own_key())),
            ("chains", chains.collect::<Vec<_>>().join(", ")),
            ("encryption", format!("{:?}", store.sealing())),
        ]
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        self.collect_entries(node, view);
        Ok(())
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        self.check_converged(view)?;
        self.stage = match &self.stage {
            Stage::Recovering => {
                self.check_forgeries(view)?;
                if let Some((node, image)) = &self.image {
                    self.check_restart(*node, image, view)?;
                }
                let marks = store(view, 0).map_or_default(Store::marks);
                Stage::Pruning { marks, is_proposed: false }
            }
            Stage::Pruning { .. } => Stage::Closing { has_written: BTreeSet::new() },
            Stage::Closing { .. } => return Ok(()),
        };
        Err("the next stage must converge: it has only just begun".to_owned())
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        self.check_forgeries(view)?;
        self.check_secrets(view)?;
        let node = self.setup.sponsor;
        let image = view.machine(node).and_then(|it| checks::image_of(&it.node));
        self.check_restart(node, &image.unwrap_or_default(), view)
    }
}

fn draw_setup(rng: &mut Rng) -> Setup {
    let mut below = |limit: u64| rng.below(limit) as usize;
    let during = |from_ms: u64, offset_ms: usize| SimTime::ms(from_ms + offset_ms as u64);
    let (victim, stolen_ms) = ([0, 1, 3][below(3)], 1_000 + below(3_500) as u64);
    let response = match below(5) {
        0 => Response::Rotate,
        // Only a fork proof cuts the founder's chain, and it must lie below the thief's rotations.
        1 | 2 if victim != 0 => Response::Revoke,
        _ => Response::RevokeSince,
    };
    let (at, noticed_at) = (SimTime::ms(stolen_ms), during(stolen_ms, below(3_000)));
    let theft = (below(4) > 0).then_some(Theft { victim, at, noticed_at, response });
    let is_founder_robbed = theft.is_some() && victim == 0;
    let remover = if is_founder_robbed { DEPARTING } else { [0, DEPARTING][below(2)] };
    let has_mirror = below(if theft.is_some() { 5 } else { 2 }) == 0;
    Setup {
        salt: below(16) as u8,
        encryption: [None, None, Some(Newcomers::ReadAll), Some(Newcomers::ReadFromNow)][below(4)],
        inviter: below(2),
        sponsor: [0, 1, 3][below(3)],
        joins_at: (below(2) == 0).then(|| during(2_000, below(6_000))),
        departure: (below(4) == 0).then(|| (during(2_000, below(6_000)), remover)),
        has_mirror,
        theft,
    }
}

fn key_rotation(seed: u64) -> (KeyRotation, Plan<Op>) {
    let rng = &mut Rng::stream(seed, "key rotation", 0);
    let setup = draw_setup(rng);
    let mut plan = Plan::new(SimTime::ms(ACTIVE_MS));
    (plan.settle_us, plan.poll_us) = (secs(240), ms(100));
    let swarm = &mut plan.swarm;
    let kinds = [Kind::Partition, Kind::OneWayCut, Kind::Isolation, Kind::Crash, Kind::SlowDisk];
    swarm.timed.retain(|timed| kinds.contains(&timed.kind));
    swarm.timed.iter_mut().for_each(|timed| timed.gap_us = Span::new(secs(2), secs(8)));
    // A revocation as of a certain time relies on the clocks.
    (swarm.wall_offset_us, swarm.drift_ppm) = (0, 0);
    (swarm.network.loss, swarm.network.bytes_per_ms) = (Ratio::per_mille(50), 0);
    for (op, least, more) in
        [(Op::Write, 6, 8), (Op::Rotate, 1, 3), (Op::Prune, 0, 3), (Op::Image, 1, 1)]
    {
        for _ in 0..least + rng.below(more) {
            let node = rng.below(JOINER as u64 + 1) as usize;
            plan = plan.op(SimTime::ms(rng.below(ACTIVE_MS)), node, op);
        }
    }
    if let Some(theft) = setup.theft {
        let near = |rng: &mut Rng| SimTime(theft.at.0 + ms(rng.below(3_500)));
        if rng.below(2) == 0 {
            plan = plan.op(SimTime(near(rng).0 - secs(1)), theft.victim, Op::Rotate);
        }
        for _ in 0..rng.below(6) {
            let forgery = match rng.below(6) {
                0 => Forgery::Invite,
                1 => Forgery::Rotate,
                // A removal below the cut would be valid.
                2 if theft.response == Response::RevokeSince => {
                    Forgery::Remove(2 + rng.below(2) as usize)
                }
                _ => Forgery::Write,
            };
            let (from, step) = (rng.below(4) as usize, 1 + rng.below(3) as usize);
            plan = plan.op(near(rng), from, Op::Forge(forgery, (from + step) % ORIGINAL));
        }
    }
    let nodes = MIRROR + usize::from(setup.has_mirror);
    let system = KeyRotation {
        setup,
        identities: (0..nodes).map(|node| key_pair(setup.salt, 16 * node)).collect(),
        stage: Stage::Recovering,
        writes: Vec::new(),
        thief: None,
        recovery: Recovery::default(),
        entries: SortedSet::new(),
        searched: SortedMap::new(),
        image: None,
    };
    (system, plan)
}
