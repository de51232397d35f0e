//! A mesh of nodes and their clients, as a [`System`] for the simulator.
//!
//! The mesh keeps what an outsider can know: which writes were acknowledged, what a watcher was told,
//! who lies. From that it says what must hold after every step, and what must hold in the end:
//!
//! - nothing acknowledged is ever missing from its author's own chain;
//! - in the end, every honest member reads the same, holds the same chains, waits for nothing, and has
//!   every acknowledged write whose author's chain was not cut;
//! - who watched has been told exactly what there is to read;
//! - whoever was met is dialled where it listens;
//! - and what else people count on: see `promises`, `standing`, and the conduct of an [`Actor`].

mod beside;
mod checks;
mod clients;
mod deadlines;
mod deeds;
mod dialling;
mod draw;
mod files;
mod first_reads;
mod holds;
mod hosts;
mod images;
mod ledger;
mod left;
mod long;
mod marks;
mod model;
mod probe;
mod promises;
mod prompt;
mod readers;
mod script;
mod simpler;
mod standing;
mod state;
mod watchers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::cow::CowVec;
use quorate_core::entry::Link;
use quorate_core::identity::Identity;
use quorate_core::machine::NodeId;
use quorate_core::node::{Body, Config, Contact, Event, Node, Record, StoreRecord};
use quorate_core::store::{Change, Founding};
use quorate_sim::{HostCx, Loss, Rng, SimTime, System, View};

use crate::actor::{Actor, Ask};
use crate::memo::{check_what_was_signed, remembered, remembered_identity};
use crate::quiet::Quiet;
use beside::Beside;
pub use beside::Call;
use deadlines::Deadlines;
pub use deeds::Deed;
pub(crate) use draw::operation as drawn_write;
use files::Files;
pub use files::Flaw;
use first_reads::FirstReads;
use images::Images;
use ledger::Ledger;
use long::Long;
pub(crate) use marks::DONE;
use prompt::Prompt;
use readers::Reader;
pub use script::{Expect, Op};
use simpler::simpler;
use state::state;
pub use watchers::Keys;
use watchers::Watchers;

/// How many watches clients begin at random, and how often others ask what changed.
const WATCHES: u32 = 2;
const READS: u32 = 6;

/// What makes an operation of some kind.
type Draw<'a> = &'a dyn Fn(&mut Rng) -> Op;

/// A mesh under test.
#[derive(Clone, Debug)]
pub struct Mesh {
    nodes: usize,
    /// Random operations, and on how many keys.
    pub ops: u32,
    /// How many keys the random operations write to.
    pub keys: u64,
    /// How many values come besides whose length is that of a limit.
    pub fills: u32,
    /// How many things operators and hosts do besides.
    pub deeds: u32,
    /// How many things that change nothing of who may write: files are carried, history is kept, and so on.
    pub chores: u32,
    /// From when on they come.
    pub ops_from: SimTime,
    /// Whether a restart makes the host suspect its disk.
    pub suspicious: bool,
    /// Whether what is left of a half written record is found damaged, rather than cut off.
    pub torn_is_damage: bool,
    /// From how many other members on some speak for all, and how many, if not as by default.
    pub few: Option<(usize, usize)>,
    /// Nodes of the first version.
    pub older: BTreeSet<usize>,
    /// Whether nodes are linked only where their hosts dial, and not every two of them.
    pub dials: bool,
    /// Whether tickets say where members listen. Nobody may go, then.
    pub addressed: bool,
    /// Whether a host leaves it to whom its node has refused to close the link, so that this one hears why.
    pub lingers: bool,
    /// Members whose nodes only keep the store, as a mirror's does.
    pub keepers: BTreeSet<usize>,
    /// Who lies; liars need not end equal.
    pub liars: BTreeSet<usize>,
    /// What must hold in the end.
    pub expect: Expect,
    /// Nodes that never start.
    absent: BTreeSet<usize>,
    founding: Founding,
    identities: Arc<[Identity]>,
    /// All that was written, for whoever works out what is to be read.
    ledger: Ledger,
    /// Whether anybody has lied.
    lied: bool,
    /// The last acknowledged write of each node, and all of them.
    last: Vec<Option<Link>>,
    acknowledged: CowVec<Link>,
    durable: Vec<u64>,
    /// How long each node's own chain was after its last step in this life.
    own_heights: Vec<Option<u64>>,
    /// Nodes that have lost what was durable.
    lossy: BTreeSet<usize>,
    /// Who was removed elsewhere, and where its chain ends, as whoever heard it first has said.
    expelled: BTreeMap<usize, u64>,
    /// Each guest that has a ticket, who has invited it, and at which place.
    redeemed: BTreeSet<(usize, usize, u64)>,
    /// Who was to be admitted as a mirror.
    mirrored: BTreeSet<usize>,
    /// Whether anybody was asked to remove somebody.
    removes: bool,
    tickets: u64,
    imported: u32,
    /// How many strangers have come, and how much a node knew before, as text.
    visitors: u64,
    remembers: BTreeMap<usize, usize>,
    /// Up to where each node's copy of each other's chain was found to be durable at that other, since
    /// the other died last: node by node.
    revealed: Vec<u64>,
    /// How long each node's log was when that was looked at.
    looked: Vec<Option<u64>>,
    watchers: Watchers,
    readers: BTreeMap<u8, Reader>,
    /// Whom each node's host keeps dialling, and where.
    dialled: Vec<BTreeSet<Contact>>,
    /// What must happen soon.
    prompt: Prompt,
    first_reads: FirstReads,
    deadlines: Deadlines,
    images: Images,
    files: Files,
    /// For up to how many milliseconds each host reads its log, where that is slow.
    crawls: BTreeMap<usize, u16>,
    long: Long,
    quiet: Quiet,
    /// The cluster that the nodes also are, if they are one.
    beside: Option<Beside>,
}

impl Mesh {
    /// A mesh of `nodes`, the first of which founds it and invites the others.
    #[must_use]
    pub fn new(nodes: usize) -> Mesh {
        let identities: Arc<[Identity]> = (0..nodes).map(identity).collect();
        let founding = Founding { founder: identities[0].id(), nonce: [7; 16] };
        Mesh {
            nodes,
            ops: 60,
            keys: 8,
            fills: 1,
            deeds: 0,
            chores: 0,
            ops_from: SimTime::secs(3),
            suspicious: false,
            torn_is_damage: false,
            few: None,
            older: BTreeSet::new(),
            dials: false,
            addressed: false,
            lingers: false,
            keepers: BTreeSet::new(),
            liars: BTreeSet::new(),
            expect: Expect::default(),
            absent: BTreeSet::new(),
            founding,
            identities,
            ledger: Ledger::default(),
            lied: false,
            last: vec![None; nodes],
            acknowledged: CowVec::new(),
            durable: vec![0; nodes],
            own_heights: vec![None; nodes],
            lossy: BTreeSet::new(),
            expelled: BTreeMap::new(),
            redeemed: BTreeSet::new(),
            mirrored: BTreeSet::new(),
            removes: false,
            tickets: 0,
            imported: 0,
            visitors: 0,
            remembers: BTreeMap::new(),
            revealed: vec![0; nodes * nodes],
            looked: vec![None; nodes],
            watchers: Watchers::default(),
            readers: BTreeMap::new(),
            dialled: vec![BTreeSet::new(); nodes],
            prompt: Prompt::default(),
            first_reads: FirstReads::default(),
            deadlines: Deadlines::default(),
            images: Images::default(),
            files: Files::default(),
            crawls: BTreeMap::new(),
            long: Long::default(),
            quiet: Quiet::default(),
            beside: None,
        }
    }

    /// A mesh all of whose nodes are a cluster as well.
    #[must_use]
    pub fn with_cluster(nodes: usize) -> Mesh {
        Mesh { beside: Some(Beside::new(nodes)), ..Mesh::new(nodes) }
    }

    /// One more node, which nobody has invited; before the run begins.
    pub(crate) fn one_more(&mut self) -> usize {
        let Mesh { ops, keys, fills, deeds, ops_from, .. } = *self;
        let (expect, liars) = (self.expect.clone(), self.liars.clone());
        let more = Mesh::new(self.nodes + 1);
        *self = Mesh { ops, keys, fills, deeds, ops_from, expect, liars, ..more };
        self.nodes - 1
    }

    /// The change that admits `guest`.
    pub(crate) fn invitation(&self, guest: usize) -> Change {
        Change::Invite { node: self.identities[guest].id() }
    }

    /// The change that removes `member`.
    pub(crate) fn removal(&self, member: usize) -> Change {
        Change::Remove { node: self.identities[member].id() }
    }

    /// The change that admits `mirror` as one.
    pub(crate) fn mirroring(&self, mirror: usize) -> Change {
        Change::Mirror { node: self.identities[mirror].id() }
    }

    /// The number of a node, for people.
    #[must_use]
    pub fn name(&self, id: &NodeId) -> Option<String> {
        let node = self.identities.iter().position(|identity| identity.id() == *id)?;
        let role = if self.liars.contains(&node) { " (liar)" } else { "" };
        Some(format!("node {node}{role}"))
    }
}

/// Whether it is what [`System::rot`] leaves of a record.
fn is_rotten(record: &Record) -> bool {
    record.entry().is_some_and(|entry| entry.is_empty())
}

fn identity(node: usize) -> Identity {
    let mut seed = [0x51; 32];
    seed[..8].copy_from_slice(&(node as u64).to_le_bytes());
    remembered_identity(seed)
}

impl System for Mesh {
    type Machine = Actor;
    type Op = Op;

    fn nodes(&self) -> usize {
        self.nodes
    }

    fn id(&self, node: usize) -> NodeId {
        self.identities[node].id()
    }

    fn dials(&self) -> bool {
        self.dials
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        state(self, node, view)
    }

    fn boot(&self, number: usize) -> Actor {
        let identity = self.identities[number].clone();
        let suspect = self.suspicious && self.durable[number] > 0;
        let address = Some(format!("node-{number}"));
        let config = Config { identity, verify: remembered, address, suspect };
        let mut node = Node::new(config);
        if self.beside.is_some() {
            node.configure_cluster(beside::config(number));
        }
        let few = self.few.filter(|_| !self.older.contains(&number));
        if let Some((small, speakers)) = few {
            node.count_few(small, speakers);
        }
        let keeps = self.keepers.contains(&number) || self.expect.mirrors.contains(&number);
        let mut actor = match (self.older.contains(&number), keeps) {
            (true, _) => Actor::older(node),
            (false, true) => Actor::keeper(node),
            (false, false) => Actor::new(node),
        };
        let setup = &mut actor.conduct.setup;
        (setup.suspect, setup.few) = (suspect, few.unwrap_or(setup.few));
        actor
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Op)> {
        let span = active.0.saturating_sub(self.ops_from.0).max(1);
        // Now and then all write to a few.
        let keys = if rng.below(4) == 0 { 1 + rng.below(2) } else { self.keys };
        let nodes = self.nodes;
        let clients = if self.ops > 0 { [self.fills, WATCHES, READS] } else { [0; 3] };
        let kinds: [(u32, Draw<'_>); 6] = [
            (self.ops, &|rng| draw::operation(keys, rng)),
            (clients[0], &draw::filling),
            (clients[1], &|rng| draw::watch(keys, rng)),
            (clients[2], &draw::reading),
            (self.deeds, &|rng| Op::Operate(Deed::drawn(nodes, rng))),
            (self.chores, &|rng| Op::Operate(Deed::chore(nodes, rng))),
        ];
        let mut ops = Vec::new();
        for (count, draw) in kinds {
            for _ in 0..count {
                let at = SimTime(self.ops_from.0 + rng.below(span));
                ops.push((at, rng.below(nodes as u64) as usize, draw(rng)));
            }
        }
        ops
    }

    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        cx.mark(marks::done(&op));
        self.act(node, op, cx);
    }

    fn commanded(ask: &Ask, view: &View<'_, Self>) {
        if let Ask::Node(command) = ask {
            view.mark(marks::asked(command));
        }
    }

    fn event(&mut self, node: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        self.told_host(node, event, cx);
    }

    fn crashed(&mut self, node: usize, loss: Loss, cx: &mut HostCx<'_, Self>) {
        self.died(node, loss, cx);
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        self.runs_again(node, cx);
    }

    /// What is left of a damaged record once the host has found that its checksum is wrong.
    fn rot(&self, record: &Record, _entropy: u64) -> Option<Record> {
        let Record::Store(record) = record else { return None };
        let Body::Entry(_) = &record.body else { return None };
        Some(Record::Store(StoreRecord { body: Body::Entry(Bytes::new()), ..record.clone() }))
    }

    /// A log of transactions cuts a torn tail off; one of records that stand alone finds it damaged.
    fn torn(&self, record: &Record, entropy: u64) -> Option<Record> {
        if self.torn_is_damage { self.rot(record, entropy) } else { None }
    }

    /// Whoever never comes owes nothing. Without the founder there is no mesh.
    fn leave_out(&mut self, node: usize) -> bool {
        if node == 0 {
            return false;
        }
        self.absent.insert(node);
        if self.expect.forked == Some(node) {
            self.expect.forked = None;
        }
        true
    }

    fn mentions(&self, op: &Op) -> Vec<usize> {
        op.mentions()
    }

    fn simpler(&self, op: &Op) -> Vec<Op> {
        simpler(op)
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        self.check_step(node, view)
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        self.check_end(view)
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        check_what_was_signed();
        self.check_model(view)?;
        self.honest(view).into_iter().try_for_each(|node| self.check_image(node, view))?;
        self.check_left(view)
    }
}
