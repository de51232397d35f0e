//! A mesh of nodes and their clients, as a [`System`] for the simulator.
//!
//! The system tracks what an outside observer can know: which writes were acknowledged, what each
//! watcher received, and which nodes are malicious. From that it checks, after each step and at the
//! end:
//!
//! - No acknowledged write is ever missing from its author's chain.
//! - At the end all honest members have the same state and chains, have nothing pending, and have
//!   every acknowledged write whose author's chain was not truncated.
//! - Each watcher has received exactly the store's contents.
//! - Every known contact is dialled at its address.
//! - The further guarantees in `guarantees` and `status`, and the step checks of an [`Actor`].

mod blobs;
mod checks;
mod clients;
mod colocated_cluster;
mod deadlines;
mod dialling;
mod draw;
mod files;
mod first_reads;
mod guarantees;
mod hosts;
mod index_snapshots;
mod invariants;
mod ledger;
mod marks;
mod model;
mod operator_actions;
mod probe;
mod promptness;
mod readers;
mod retained_state;
mod script;
mod simpler;
mod state;
mod status;
mod watchers;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::cow::CowVec;
use quorate_core::entry::Link;
use quorate_core::identity::Identity;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::node::{Body, Config, Contact, Event, Node, Record, StoreRecord};
use quorate_core::store::{Change, Founding};
use quorate_sim::{HostCx, Loss, Rng, SimTime, System, View};

use crate::actor::{Actor, ActorCommand};
use crate::idle::IdleCheck;
use crate::memo::{check_what_was_signed, remembered, remembered_identity};
use blobs::MeshBlobs;
pub use colocated_cluster::ClusterCall;
use colocated_cluster::MeshCluster;
use deadlines::Deadlines;
pub(crate) use draw::operation as drawn_write;
use files::Files;
pub use files::Flaw;
use first_reads::FirstReads;
use index_snapshots::IndexSnapshots;
use ledger::Ledger;
pub(crate) use marks::DONE;
pub use operator_actions::OperatorAction;
use promptness::Promptness;
use readers::BookmarkClient;
pub use script::{Expect, Op};
use simpler::simpler;
use state::state;
pub use watchers::Keys;
use watchers::Watchers;

/// Number of random watches (`WATCHES`) and of random reads of the changes since a bookmark
/// (`READS`).
const WATCHES: u32 = 2;
const READS: u32 = 6;

/// A generator of random operations of one kind.
type Draw<'a> = &'a dyn Fn(&mut Rng) -> Op;

/// A mesh under test.
#[derive(Clone, Debug)]
pub struct Mesh {
    nodes: usize,
    /// Number of random writes.
    pub ops: u32,
    /// How many keys the random operations write to.
    pub keys: u64,
    /// Number of additional writes whose size is near a limit.
    pub fills: u32,
    /// Number of random operator and host actions.
    pub deeds: u32,
    /// Number of random maintenance actions that leave all nodes writable, such as loading
    /// snapshots and setting retention.
    pub chores: u32,
    /// Start time of the random operations.
    pub ops_from: SimTime,
    /// Whether a host suspects a disk rollback after each restart.
    pub suspicious: bool,
    /// Whether a torn record appears as damaged rather than being truncated.
    pub torn_is_damage: bool,
    /// Overrides the number of other members at which a mesh is large, and the size of the sample
    /// that then replaces "all members".
    pub few: Option<(usize, usize)>,
    /// Whether links exist only where hosts dial them, rather than between all pairs.
    pub dials: bool,
    /// Whether invitation tickets include members' addresses. No member may leave if they do.
    pub addressed: bool,
    /// Whether a host lets a refused peer close the link, so that the peer receives the reason.
    pub lingers: bool,
    /// Members that run in mirror mode and only store entries.
    pub keepers: BTreeSet<usize>,
    /// Malicious nodes, which need not converge.
    pub liars: BTreeSet<usize>,
    /// The scenario's additional expectations.
    pub expect: Expect,
    /// Nodes that never start.
    absent: BTreeSet<usize>,
    founding: Founding,
    identities: Arc<[Identity]>,
    /// The history of all writes, which is the model's input.
    ledger: Ledger,
    /// Whether any node has sent a lie.
    lied: bool,
    /// The last acknowledged write of each node (`last`), and all acknowledged writes.
    last: Vec<Option<Link>>,
    acknowledged: CowVec<Link>,
    durable: Vec<u64>,
    /// Length of each node's own chain after its last step in this incarnation.
    own_heights: Vec<Option<u64>>,
    /// Nodes that have lost durable data.
    lossy: BTreeSet<usize>,
    /// Expelled members, with the final sequence number given by the first expulsion.
    expelled: SortedMap<usize, u64>,
    /// The redeemed invitation tickets: invitee, inviter and the invitation's sequence number.
    redeemed: SortedSet<(usize, usize, u64)>,
    /// Nodes that an operation tried to admit as mirrors.
    mirrored: BTreeSet<usize>,
    /// Whether any removal was requested.
    removes: bool,
    tickets: u64,
    imported: u32,
    /// Number of unauthenticated peers so far (`visitors`), and each node's baseline `Debug` length
    /// (`remembers`).
    visitors: u64,
    remembers: SortedMap<usize, usize>,
    /// For each node and author, the sequence number up to which the node's entries were found
    /// durable at the author since the author's last crash. Indexed by node, then author.
    revealed: Vec<u64>,
    /// Length of each node's log when `revealed` was last updated.
    looked: Vec<Option<u64>>,
    watchers: Watchers,
    readers: SortedMap<u8, BookmarkClient>,
    /// The contacts that each node's host keeps dialling.
    dialled: Vec<SortedSet<Contact>>,
    /// State of the promptness checks.
    prompt: Promptness,
    first_reads: FirstReads,
    deadlines: Deadlines,
    images: IndexSnapshots,
    files: Files,
    /// Maximum log read latency of each slow host, in milliseconds.
    crawls: SortedMap<usize, u16>,
    long: MeshBlobs,
    quiet: IdleCheck,
    /// The cluster that the nodes also form, if any.
    beside: Option<MeshCluster>,
}

impl Mesh {
    /// Creates a mesh of `nodes` nodes. The first founds the store and invites the others.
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
            expelled: SortedMap::new(),
            redeemed: SortedSet::new(),
            mirrored: BTreeSet::new(),
            removes: false,
            tickets: 0,
            imported: 0,
            visitors: 0,
            remembers: SortedMap::new(),
            revealed: vec![0; nodes * nodes],
            looked: vec![None; nodes],
            watchers: Watchers::default(),
            readers: SortedMap::new(),
            dialled: vec![SortedSet::new(); nodes],
            prompt: Promptness::default(),
            first_reads: FirstReads::default(),
            deadlines: Deadlines::default(),
            images: IndexSnapshots::default(),
            files: Files::default(),
            crawls: SortedMap::new(),
            long: MeshBlobs::default(),
            quiet: IdleCheck::default(),
            beside: None,
        }
    }

    /// Creates a mesh whose nodes also form a cluster.
    #[must_use]
    pub fn with_cluster(nodes: usize) -> Mesh {
        Mesh { beside: Some(MeshCluster::new(nodes)), ..Mesh::new(nodes) }
    }

    /// Adds an uninvited node and returns its number. Must be called before the run starts.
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

    /// The change that admits `mirror` as a mirror.
    pub(crate) fn mirroring(&self, mirror: usize) -> Change {
        Change::Mirror { node: self.identities[mirror].id() }
    }

    /// Returns a node's name for reports, such as `node 2`.
    #[must_use]
    pub fn name(&self, id: &NodeId) -> Option<String> {
        let node = self.identities.iter().position(|identity| identity.id() == *id)?;
        let role = if self.liars.contains(&node) { " (liar)" } else { "" };
        Some(format!("node {node}{role}"))
    }
}

/// Returns whether `record` was damaged by [`System::rot`].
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
            node.configure_cluster(colocated_cluster::config(number));
            node.rise_on_request();
        }
        if let Some((small, speakers)) = self.few {
            node.count_few(small, speakers);
        }
        let keeps = self.keepers.contains(&number) || self.expect.mirrors.contains(&number);
        let mut actor = if keeps { Actor::mirror(node) } else { Actor::new(node) };
        actor.checker.is_fenced = suspect;
        actor
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Op)> {
        let span = active.0.saturating_sub(self.ops_from.0).max(1);
        // Some seeds concentrate all writes on one or two keys.
        let keys = if rng.below(4) == 0 { 1 + rng.below(2) } else { self.keys };
        let nodes = self.nodes;
        let clients = if self.ops > 0 { [self.fills, WATCHES, READS] } else { [0; 3] };
        let kinds: [(u32, Draw<'_>); 6] = [
            (self.ops, &|rng| draw::operation(keys, rng)),
            (clients[0], &draw::filling),
            (clients[1], &|rng| draw::watch(keys, rng)),
            (clients[2], &draw::reading),
            (self.deeds, &|rng| Op::Operate(OperatorAction::drawn(nodes, rng))),
            (self.chores, &|rng| Op::Operate(OperatorAction::chore(nodes, rng))),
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

    fn commanded(input: &ActorCommand, view: &View<'_, Self>) {
        if let ActorCommand::Node(command) = input {
            view.mark(marks::asked(command));
        }
    }

    fn event(&mut self, node: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        self.on_event(node, event, cx);
    }

    fn crashed(&mut self, node: usize, loss: Loss, cx: &mut HostCx<'_, Self>) {
        self.on_crash(node, loss, cx);
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        self.on_restart(node, cx);
    }

    /// Returns a damaged record as the host passes it on after a checksum failure.
    fn rot(&self, record: &Record, _entropy: u64) -> Option<Record> {
        let Record::Store(record) = record else { return None };
        let Body::Entry(_) = &record.body else { return None };
        Some(Record::Store(StoreRecord { body: Body::Entry(Bytes::new()), ..record.clone() }))
    }

    /// A transactional log truncates a torn tail, whereas a log of independent records reports it
    /// as damaged.
    fn torn(&self, record: &Record, entropy: u64) -> Option<Record> {
        if self.torn_is_damage { self.rot(record, entropy) } else { None }
    }

    /// A node that never starts is exempt from all checks. The founder cannot be left out.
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
        self.check_retained_state(view)
    }
}
