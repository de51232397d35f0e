//! A mesh with a secondary store, as a [`System`] for the simulator. Both stores are real nodes.
//!
//! - No chain ever forks, whatever is restored or lost.
//! - An acknowledged write survives. The exceptions are those that no other member had when their
//!   author was removed or lost its disk, and those that it made after its removal.
//! - In the end every member can write, and all have expelled a removed member at the same entry.
//! - Every member ends up writing with its newest key, and the chains of its other keys are closed.
//!   A revocation gives up the writes of the revoked keys.
//! - A mirror ends up with the same valid entries and keys, even if a member without authority reports
//!   false expulsions.

use quorate_app_scenarios::server::{
    APPROVES, Damage, ENDS_CHAIN, Event, MAIN, RECOVERS, Request, SECONDARY, Server, has,
};
use quorate_core::entry::Link;
use quorate_core::identity::Identity;
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::node::{Contact, Message};
use quorate_core::store::{Change, Founding, Store};
use quorate_sim::{Fault, HostCx, Plan, Rng, SimTime, System, View, ms, secs};
use serde::{Deserialize, Serialize};

use crate::memo::{remembered, remembered_identity};
use crate::scenario::{Named, scenarios};

pub(crate) static SCENARIOS: [Named; 3] = scenarios! { "secondary stores", SecondaryStore;
    secondary_restored "a member of a secondary store loses its disk or is rolled back while the others are down" [RECOVERS, WROTE];
    secondary_removed "a node that lags in a secondary store removes a member that is writing to it" [ENDS_CHAIN, WROTE];
    secondary_keys "members of a secondary store rotate their keys, and one has its key revoked and a new one approved" [APPROVES, ENDS_CHAIN, WROTE];
};

const WROTE: &str = "wrote to the secondary store";

/// An action of a client or an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Op {
    /// Invites all other nodes to the mesh.
    Invite,
    /// Creates the secondary store.
    Create,
    /// Writes to the secondary store.
    Put,
    /// Removes this node from the mesh.
    Remove(usize),
    /// Admits the mirror to this store.
    AdmitMirror(usize),
    /// Tells the mirror, falsely, that all other members were expelled.
    Slander,
    /// Rotates the node's key.
    Rotate,
    /// Revokes this node's keys in the mesh.
    Revoke(usize),
    /// Approves this node's newest key in the mesh.
    Approve(usize),
    BackUp,
    /// Stops the node. The damage takes effect when it has crashed.
    Damage(Damage),
}

#[derive(Clone, Debug)]
pub(crate) struct SecondaryStore {
    identities: Vec<Identity>,
    /// If there is a mirror, the member that uses it. The mirror is the last node.
    owner: Option<usize>,
    /// The time that a read from the secondary store's log takes.
    read_us: u64,
    /// The acknowledged writes that must survive.
    promised: Vec<Link>,
    removed: Option<usize>,
    damaged: Option<usize>,
    /// The keys that their node had when it was revoked.
    revoked: Vec<NodeId>,
}

fn store<'a>(view: &View<'a, SecondaryStore>, node: usize) -> Option<&'a Store> {
    view.machine(node)?.nodes[SECONDARY].as_ref()?.store()
}

impl SecondaryStore {
    /// Returns the number of nodes that were invited as members.
    fn members(&self) -> usize {
        self.identities.len() - usize::from(self.owner.is_some())
    }

    /// Adds a mirror, which `owner` admits at any time, to half of the runs.
    fn add_mirror(&mut self, rng: &mut Rng, owner: usize, plan: Plan<Op>) -> Plan<Op> {
        if rng.below(2) == 0 {
            return plan;
        }
        let mirror = self.identities.len();
        self.identities.push(remembered_identity([200; 32]));
        self.owner = Some(owner);
        let crash = Fault::crash(mirror).lasting(ms(1 + rng.below(6_000)));
        plan.op(SimTime::ms(600), 0, Op::AdmitMirror(MAIN))
            .op(
                SimTime::ms([5_000, 5_000, 15_900][rng.below(3) as usize]),
                owner,
                Op::AdmitMirror(SECONDARY),
            )
            .fault(SimTime::ms(9_000 + rng.below(6_900)), crash)
    }

    /// Checks the mirror against a member's `store`, if that has admitted it.
    fn check_mirror(&self, store: &Store, view: &View<'_, Self>) -> Result<(), String> {
        let mirror = self.members();
        if self.owner.is_none() || !store.membership().may_hold(&self.id(mirror)) {
            return Ok(());
        }
        let mirrored = self::store(view, mirror).ok_or("the mirror must open the store")?;
        for (key, _) in store.membership().authors() {
            let [expected, found] = [store, mirrored].map(|it| match it.tip(key) {
                tip if tip.closed => format!("is shut out after {} entries", tip.height),
                tip => format!("has access and {} entries", tip.height),
            });
            if expected != found {
                return Err(format!(
                    "a mirror must exclude exactly the removed members and revoked keys: {key:?} {expected} on a member, but {found} on the mirror"
                ));
            }
        }
        Ok(())
    }

    fn rotate(&mut self, node: usize) -> Identity {
        let identity = &mut self.identities[node];
        let new = remembered_identity([(16 * identity.keys().count() + node) as u8; 32]);
        *identity = identity.rotate(new, WallTime::ZERO).expect("the key is new");
        identity.clone()
    }

    fn revoke(&mut self, member: usize, main: &Store) -> Vec<Change> {
        self.revoked.extend(self.identities[member].keys().map(Identity::id));
        let keys = main.revocations(&self.id(member), None).into_iter();
        keys.map(|(key, height)| Change::Revoke { key, height }).collect()
    }

    /// Checks that `store` lets every remaining member write with its newest key, and with no other.
    fn check_keys(&self, store: &Store) -> Result<(), String> {
        let members = store.membership();
        for node in (0..self.members()).filter(|node| Some(*node) != self.removed) {
            let is_open = |key: &NodeId| members.author(key).is_some_and(|it| it.limit.is_none());
            let open: Vec<NodeId> = members.keys_of(&self.id(node)).filter(is_open).collect();
            let newest = self.identities[node].newest().id();
            if open != [newest] || !members.is_current(&newest) {
                return Err(format!(
                    "only a member's newest key must write: node {node} has {newest:?}, and {open:?} can"
                ));
            }
        }
        Ok(())
    }

    /// Gives up the writes of `author` that no other member has.
    fn give_up_unreplicated(&mut self, author: usize, view: &View<'_, Self>) {
        let others = (0..self.members()).filter(|node| *node != author);
        let others: Vec<&Store> = others.filter_map(|node| store(view, node)).collect();
        self.promised.retain(|write| {
            write.author != view.id(author) || others.iter().any(|store| has(store, write))
        });
    }
}

impl System for SecondaryStore {
    type Machine = Server;
    type Op = Op;

    fn nodes(&self) -> usize {
        self.identities.len()
    }

    fn id(&self, node: usize) -> NodeId {
        self.identities[node].id()
    }

    fn boot(&self, node: usize) -> Server {
        let others = (0..self.members()).filter(|other| *other != node).map(|other| self.id(other));
        let seeds = others.map(|node| Contact { node, address: format!("node-{node:?}") });
        let mesh = Founding { founder: self.id(0), nonce: [1; 16] };
        let server = Server::new(self.identities[node].clone(), remembered, mesh, seeds.collect());
        match self.owner {
            Some(owner) if node == self.members() => server.mirroring_for(self.id(owner)),
            _ => server,
        }
    }

    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        let request = match op {
            Op::Invite => {
                let invite = |guest| Change::Invite { node: self.id(guest) };
                Request::Write(MAIN, (1..self.members()).map(invite).collect())
            }
            Op::Create => Request::Create,
            Op::Put => {
                let (key, value) = (format!("k{node}").into(), cx.now().0.to_string().into());
                Request::Write(SECONDARY, vec![Change::Put { key, value }])
            }
            Op::Remove(member) => {
                self.removed = Some(member);
                self.give_up_unreplicated(member, &cx.view());
                Request::Write(MAIN, vec![Change::Remove { node: self.id(member) }])
            }
            Op::AdmitMirror(store) => {
                Request::Write(store, vec![Change::Mirror { node: self.id(self.members()) }])
            }
            Op::Slander => {
                let others = (0..self.members()).filter(|other| *other != node);
                let ends = others.map(|other| (self.id(other), 0)).collect();
                Request::Forge(self.id(self.members()), Message::Expel(ends))
            }
            Op::Rotate => Request::Keys(self.rotate(node)),
            Op::Revoke(member) | Op::Approve(member) => {
                let view = cx.view();
                let Some(main) = view.machine(node).and_then(|it| it.writable(MAIN)) else {
                    return;
                };
                let changes = match op {
                    Op::Revoke(_) => self.revoke(member, main),
                    _ => main.approval(&self.identities[member].key_chain()),
                };
                Request::Write(MAIN, changes)
            }
            Op::BackUp => Request::BackUp,
            Op::Damage(damage) => {
                self.damaged = Some(node);
                self.give_up_unreplicated(node, &cx.view());
                Request::Damage(damage)
            }
        };
        cx.command(request);
    }

    fn mentions(&self, op: &Op) -> Vec<usize> {
        match op {
            Op::Remove(member) | Op::Revoke(member) | Op::Approve(member) => vec![*member],
            _ => Vec::new(),
        }
    }

    fn event(&mut self, node: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        match event {
            Event::Read(store, bodies) => {
                let after_us = if store == SECONDARY { self.read_us } else { 0 };
                cx.command_after(after_us, Request::Node(store, bodies));
            }
            Event::Acknowledged(MAIN, _) | Event::Cluster(_) => {}
            Event::Acknowledged(..) if [self.removed, self.damaged].contains(&Some(node)) => {}
            Event::Acknowledged(_, write) => {
                cx.mark(WROTE);
                self.promised.push(write);
            }
            Event::Forked(author) => {
                cx.fail(format!("a chain must never fork, but that of {author:?} did"));
            }
            Event::Mark(mark) => cx.mark(mark),
        }
    }

    fn restarted(&mut self, node: usize, _: &mut HostCx<'_, Self>) {
        self.damaged.take_if(|damaged| *damaged == node);
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let mut ends = SortedSet::new();
        for node in (0..self.members()).filter(|node| Some(*node) != self.removed) {
            let store = view.machine(node).and_then(|server| server.writable(SECONDARY));
            let store = store.ok_or_else(|| {
                format!("every member must be able to write to the store: node {node} cannot")
            })?;
            self.check_keys(store)?;
            self.check_mirror(store, view)?;
            let mut stores = view.machine(node).into_iter().flat_map(|it| &it.nodes).flatten();
            let doubted = stores.find_map(|it| it.mirrors_missing_expulsions().next());
            quorate_sim::require("every mirror confirms an expulsion", &None, &doubted)?;
            let mut promised = self.promised.iter().filter(|it| !self.revoked.contains(&it.author));
            if let Some(lost) = promised.find(|write| !has(store, write)) {
                return Err(format!(
                    "an acknowledged write must survive: node {node} is missing {lost:?}"
                ));
            }
            ends.extend(self.removed.map(|it| store.membership().expelled_at(&self.id(it))));
        }
        if ends.len() > 1 || ends.contains(&None) {
            return Err(format!(
                "all must expel a removed member at the same entry: found {ends:?}"
            ));
        }
        Ok(())
    }
}

/// Creates a mesh whose nodes write to the store of `founder` for `active_ms`.
fn writing(
    rng: &mut Rng,
    nodes: usize,
    founder: usize,
    active_ms: u64,
) -> (SecondaryStore, Plan<Op>) {
    let identities = (0..nodes).map(|node| remembered_identity([node as u8 + 1; 32])).collect();
    let system = SecondaryStore {
        identities,
        owner: None,
        read_us: 0,
        promised: Vec::new(),
        removed: None,
        damaged: None,
        revoked: Vec::new(),
    };
    let mut plan = Plan::calm(SimTime::ms(active_ms));
    plan.settle_us = secs(90);
    plan = plan.op(SimTime::ms(500), 0, Op::Invite).op(SimTime::secs(2), founder, Op::Create);
    for _ in 0..16 * nodes {
        let at = SimTime::ms(3_000 + rng.below(active_ms - 3_000));
        plan = plan.op(at, rng.below(nodes as u64) as usize, Op::Put);
    }
    (system, plan)
}

fn secondary_restored(seed: u64) -> (SecondaryStore, Plan<Op>) {
    let rng = &mut Rng::stream(seed, "secondary", 0);
    let nodes = 2 + rng.below(2) as usize;
    let [founder, victim] = [(); 2].map(|()| rng.below(nodes as u64) as usize);
    let (system, mut plan) = writing(rng, nodes, founder, 18_000);
    let damage = [Damage::RolledBack, Damage::DiskLost, Damage::StoreLost][(seed % 3) as usize];
    plan = plan.op(SimTime::ms(1_000 + rng.below(7_000)), victim, Op::BackUp).op(
        SimTime::secs(9),
        victim,
        Op::Damage(damage),
    );
    for node in 0..nodes {
        let down_ms = if node == victim { 500 } else { 1 + rng.below(7_000) };
        plan = plan.fault(SimTime::ms(9_500), Fault::crash(node).lasting(ms(down_ms)));
    }
    (system, plan)
}

fn secondary_removed(seed: u64) -> (SecondaryStore, Plan<Op>) {
    let rng = &mut Rng::stream(seed, "secondary", 0);
    let nodes = 3 + rng.below(2) as usize;
    let (founder, victim) = (rng.below(nodes as u64), 1 + rng.below(nodes as u64 - 1));
    let (mut system, plan) = writing(rng, nodes, founder as usize, 16_000);
    system.read_us = ms(rng.below(900));
    let plan = plan.fault(SimTime::secs(8), Fault::crash(0).lasting(secs(4))).op(
        SimTime::ms(12_010 + rng.below(600)),
        0,
        Op::Remove(victim as usize),
    );
    let owner = rng.below(nodes as u64);
    let mut plan = system.add_mirror(rng, owner as usize, plan);
    if system.owner.is_some() && ![founder, owner].contains(&victim) {
        plan = plan.op(SimTime::ms(6_000 + rng.below(7_000)), victim as usize, Op::Slander);
    }
    (system, plan)
}

fn secondary_keys(seed: u64) -> (SecondaryStore, Plan<Op>) {
    let rng = &mut Rng::stream(seed, "secondary", 0);
    let nodes = 3 + rng.below(2);
    let (founder, victim) = (rng.below(nodes) as usize, 1 + rng.below(nodes - 1) as usize);
    let (mut system, mut plan) = writing(rng, nodes as usize, founder, 16_000);
    system.read_us = ms(rng.below(300));
    // Some nodes rotate before the store exists, and are invited with their current key.
    for _ in 0..=rng.below(3) {
        let within_ms = [1_900, 7_000][rng.below(2) as usize];
        plan = plan.op(SimTime::ms(rng.below(within_ms)), rng.below(nodes) as usize, Op::Rotate);
    }
    let bystander = 1 + victim % (nodes as usize - 1);
    let crash = Fault::crash(bystander).lasting(ms(1 + rng.below(7_000)));
    plan = plan.fault(SimTime::ms(8_000 + rng.below(4_000)), crash);
    if rng.below(4) > 0 {
        let rotated_ms = 9_001 + rng.below(4_000);
        plan = plan
            .op(SimTime::secs(9), 0, Op::Revoke(victim))
            .op(SimTime::ms(rotated_ms), victim, Op::Rotate)
            .op(SimTime::ms(rotated_ms + 1 + rng.below(2_900)), 0, Op::Approve(victim));
    }
    let owner = rng.below(nodes) as usize;
    let plan = system.add_mirror(rng, owner, plan);
    (system, plan)
}
