//! Three nodes keep their registry in etcd ([`quorate_core::etcd`]), which node 0 models.
//!
//! Properties:
//! - No two nodes believe at once that they hold a lock, and fencing tokens increase.
//! - A request has the result that Quorate's own registry gives in the same state, and is ordered
//!   after those that finished before it.
//! - A write takes effect at most once, and never if it was refused or unavailable. One with an
//!   unknown outcome does not take effect after a later write of its node.
//! - A lease lasts for its TTL. A lock goes to its best candidate, and is taken from a holder only
//!   a TTL after it was asked to step down. One such request concerns one holder.
//! - A watch reports each change once and in order, or ends as compacted. A cancelled one is silent.
//! - A node does not use an etcd that has lost an acknowledged write.
//! - In the end every request is answered, every lock with candidates has a holder, and every local
//!   copy and watch is current.

mod answers;
mod locks;
mod process;
mod server;
mod store;
mod workload;

use quorate_core::client::{Call, Response, Stage};
use quorate_core::cluster::{ClientRequest, Error, Request, WatchUpdate};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::{Change, Item, Reply, Target};
use quorate_sim::trial::Named;
use quorate_sim::{
    HostCx, Loss, Plan, Ratio, Rng, SimTime, System, View, ensure, ms, require, scenarios, secs,
};
use serde::{Deserialize, Serialize};

use process::{Command, Event, LOCKS, Process};
use server::Server;
use workload::{Client, NAMES};

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "etcd", Etcd;
    etcd_backend "keys, locks and watches in an etcd that loses responses, changes its leader and compacts"
        ["held", "stepping down", "old token refused", "outcome unknown", "failed write took effect", "watch compacted", "renewed by a deposed leader"];
};

const NODES: usize = 4;
const ETCD: usize = 0;
const KEYS: &[u8] = b"keys/";
/// The number of watch ids of each node.
const WATCHES: u64 = 3;
const ACTIVE: SimTime = SimTime::secs(20);
/// Time after the faults from which every request must get a result, in microseconds.
const RECOVERY_US: u64 = secs(20);

/// An operation of a client, or an incident in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Op {
    /// Makes a request that is generated from its type.
    Ask,
    Watch(u64),
    Campaign(usize, u8),
    Leave(usize),
    /// Changes etcd's leader. The old one answers renewals for this many milliseconds.
    Elect(u64),
    Compact,
    /// etcd serves no watch for this many milliseconds. At a multiple of eight, it silently drops them.
    Lag(u64),
    /// etcd's database is full for this many milliseconds.
    Fill(u64),
}

#[derive(Clone, Debug)]
struct Asked {
    /// The node and its incarnation.
    process: (usize, u32),
    request: Request,
    at: SimTime,
    /// etcd's revision when it was made.
    floor: u64,
    /// Its answer, and the first ticket after that.
    answer: Option<(Result<Reply, Error>, u64)>,
}

#[derive(Clone, Debug)]
pub(crate) struct Etcd {
    server: Server,
    asked: SortedMap<u64, Asked>,
    client: Client,
    /// Whether nothing fails in this run.
    is_healthy: bool,
    cancels_watches: bool,
    /// By node and id, each watch and the next revision that it must report.
    watches: SortedMap<(usize, u64), (Target, Option<u64>)>,
    tokens: [[u64; LOCKS.len()]; NODES],
}

fn user_item(item: &Item) -> Option<Item> {
    item.key.starts_with(KEYS).then(|| Item { key: item.key.slice(KEYS.len()..), ..item.clone() })
}

impl Etcd {
    fn ask(&mut self, cx: &mut HostCx<'_, Self>) {
        let ticket = self.next_ticket();
        let floor = self.server.store.revision;
        let request = self.client.request(ticket, self.server.store.state(floor), cx.rng());
        let timeout_ms = if self.is_healthy || cx.view().healed().is_some() {
            5_000
        } else {
            cx.rng().any(&[300, 1_200, 5_000, 5_000])
        };
        let process = (cx.node(), cx.view().deaths(cx.node()));
        let asked = Asked { process, request: request.clone(), at: cx.now(), floor, answer: None };
        if cx.command(Command::Client(Call::Ask(ClientRequest { ticket, timeout_ms, request }))) {
            self.asked.insert(ticket, asked);
        }
    }

    fn next_ticket(&self) -> u64 {
        self.asked.len() as u64 + WATCHES
    }

    fn watch(&mut self, watch: u64, cx: &mut HostCx<'_, Self>) {
        if self.watches.contains_key(&(cx.node(), watch)) {
            if self.cancels_watches {
                cx.command(Command::Client(Call::Unwatch(watch)));
                self.watches.remove(&(cx.node(), watch));
            }
            return;
        }
        let target: Target = self.client.any(cx.rng());
        let from = (self.server.store.revision + 4).saturating_sub(cx.rng().below(20));
        let from = cx.rng().one_in(2).then_some(from);
        if cx.command(Command::Client(Call::Watch { watch, target: target.clone(), from })) {
            self.watches.insert((cx.node(), watch), (target, from));
        }
    }

    /// Returns the first update that a watch must report from a revision on.
    fn next_update(&self, target: &Target, from: u64) -> Option<WatchUpdate> {
        let store = &self.server.store;
        let events = &store.events[store.events.partition_point(|it| it.revision < from)..];
        events.chunk_by(|a, b| a.revision == b.revision).find_map(|events| {
            let revision = events[0].revision;
            let keys = events.iter().filter(|it| it.key.starts_with(KEYS)).map(|it| {
                let deleted = Change::Deleted { key: it.key.slice(KEYS.len()..) };
                it.item.as_ref().and_then(user_item).map_or(deleted, Change::Put)
            });
            let has_locks = matches!(target, Target::Name(_) | Target::Names(_));
            let locks = NAMES.iter().filter(|_| has_locks).filter_map(|name| {
                let holder = store.lock(name.as_bytes(), revision).holder;
                let has_changed = holder != store.lock(name.as_bytes(), revision - 1).holder;
                has_changed.then(|| Change::Name { name: (*name).into(), holder })
            });
            let changes: Vec<Change> = keys.chain(locks).filter(|it| target.matches(it)).collect();
            (!changes.is_empty()).then_some(WatchUpdate::Changed { revision, changes })
        })
    }

    fn check_update(
        &mut self,
        watch: u64,
        update: WatchUpdate,
        cx: &mut HostCx<'_, Self>,
    ) -> Result<(), String> {
        let (target, next) =
            self.watches.remove(&(cx.node(), watch)).ok_or("an ended watch reports nothing")?;
        let next = match update {
            WatchUpdate::Began { from } => {
                require("a watch begins at its revision", &next.unwrap_or(from), &from)?;
                from
            }
            WatchUpdate::Changed { revision, .. } => {
                let expected = next.and_then(|from| self.next_update(&target, from));
                require("a watch reports each change once and in order", &expected, &Some(update))?;
                let delay_us = cx.rng().below(ms(2_000)) >> cx.rng().below(4);
                cx.command_after(delay_us, Command::Taken(watch));
                revision + 1
            }
            WatchUpdate::Compacted { .. } | WatchUpdate::Ended(_) => {
                cx.mark("watch compacted");
                return Ok(());
            }
        };
        self.watches.insert((cx.node(), watch), (target, Some(next)));
        Ok(())
    }

    fn on_server_event(&mut self, event: Event, cx: &mut HostCx<'_, Self>) -> Result<(), String> {
        let before = self.server.store.revision;
        self.server.on_event(event, cx);
        let store = &self.server.store;
        let events = store.events.iter().rev().take_while(|it| it.revision > before);
        events.into_iter().try_for_each(|event| self.check_lock_change(event, &cx.view()))
    }

    /// Compares the answers with the revisions at which each ticket's values were written.
    fn check_effects(&self) -> Result<(), String> {
        let mut written = SortedMap::new();
        for item in self.server.store.events.iter().filter_map(|it| user_item(it.item.as_ref()?)) {
            let ticket =
                u64::from_be_bytes(*item.value.first_chunk().ok_or("a value has its ticket")?);
            let first = *written.entry(ticket).or_insert(item.mod_revision);
            require("a write must take effect at most once", &first, &item.mod_revision)?;
        }
        for (ticket, revision) in &written {
            match &self.asked[ticket] {
                Asked { answer: Some((Err(Error::Unknown(_)), later)), process, .. } => {
                    let own = written
                        .range(later..)
                        .filter(|(it, _)| self.asked[*it].process == *process);
                    let overtaking = own.into_iter().find(|(_, at)| *at < revision);
                    require(
                        "a write that was given up must not follow a later one",
                        &None,
                        &overtaking,
                    )?;
                }
                Asked { answer: Some((Err(error), _)), .. } => {
                    return Err(format!(
                        "a failed write must not take effect: {ticket} got `{error}`"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns the token of a lock that `node` believes it holds now.
fn held(view: &View<'_, Etcd>, node: usize, lock: usize) -> Option<u64> {
    let candidate = view.machine(node)?.node.as_ref()?.candidates[lock].as_ref()?;
    let Stage::Granted(token) = candidate.stage() else { return None };
    candidate.clone().guard()?.check(view.monotonic(node)).ok().map(|()| token)
}

impl System for Etcd {
    type Machine = Process;
    type Op = Op;

    fn nodes(&self) -> usize {
        NODES
    }

    fn boot(&self, node: usize) -> Process {
        if node == ETCD { Process::default() } else { Process::node(self.id(node), self.id(ETCD)) }
    }

    fn op(&mut self, _: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        match op {
            Op::Ask => self.ask(cx),
            Op::Watch(watch) => self.watch(watch, cx),
            Op::Campaign(lock, priority) => drop(cx.command(Command::Campaign(lock, priority))),
            Op::Leave(lock) => drop(cx.command(Command::Leave(lock))),
            Op::Elect(overlap_ms) => self.server.elect(cx.now(), ms(overlap_ms)),
            Op::Lag(lasts_ms) if lasts_ms.is_multiple_of(8) => self.server.watches.clear(),
            Op::Lag(lasts_ms) => self.server.lags_until = cx.now().after_us(ms(lasts_ms)),
            Op::Fill(lasts_ms) => self.server.store.full_until = cx.now().after_us(ms(lasts_ms)),
            Op::Compact => {
                // Another program has written outside the prefix.
                self.server.store.revision += 1;
                self.server.store.compacted = self.server.store.revision;
            }
        }
    }

    fn event(&mut self, _: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        let checked = match event {
            Event::Client(Response::Answer(ticket, result)) => {
                self.check_answer(ticket, &result, cx)
            }
            Event::Client(Response::Watched(watch, update)) => self.check_update(watch, update, cx),
            event => self.on_server_event(event, cx),
        };
        checked.unwrap_or_else(|why| cx.fail(why));
    }

    fn crashed(&mut self, node: usize, _: Loss, _: &mut HostCx<'_, Self>) {
        self.watches.retain(|(owner, _), _| *owner != node);
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        if node == ETCD {
            self.server.restart(cx);
        }
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        for lock in 0..LOCKS.len() {
            let Some(token) = held(view, node, lock) else { continue };
            view.mark("held");
            let others = (1..NODES).filter(|other| *other != node);
            let rival = others.clone().find(|other| held(view, *other, lock).is_some());
            require("a lock must have one holder", &None, &rival)?;
            let highest = others
                .map(|other| self.tokens[other][lock] + 1)
                .fold(self.tokens[node][lock], u64::max);
            require("fencing tokens must increase", &highest.max(token), &token)?;
            self.tokens[node][lock] = token;
        }
        Ok(())
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let state = self.server.store.state(u64::MAX);
        let expected: Vec<Item> = state.values().filter_map(user_item).collect();
        for (node, process) in view.machines() {
            let Some(process) = &process.node else { continue };
            require("etcd must be usable", &None, &process.backend.problem())?;
            require("a local copy must be current", &expected, &process.backend.items().collect())?;
            let report = process.backend.report();
            require(
                "events report etcd's availability",
                &(report.cluster, true),
                &process.reported,
            )?;
            let calls = process.calls.len();
            ensure(calls <= 2, "every call ends or is cancelled", "a watch and a probe", calls)?;
            let unlisted = (1..NODES).find(|node| !report.nodes.contains(&view.id(*node)));
            require("every running node is listed", &None, &unlisted)?;
            let bytes = state.values().map(|it| (it.key.len() + it.value.len()) as u64).sum();
            require(
                "a node reports the registry's keys and size",
                &(expected.len(), bytes),
                &(report.keys, report.bytes),
            )?;
            require(
                "a local copy keeps up with compactions",
                &self.server.store.revision,
                &report.revision,
            )?;
            // A node may start before etcd does.
            let is_steady = !self.is_healthy || report.reconnects <= 1;
            ensure(
                is_steady,
                "a node stays with a healthy member",
                "at most one reconnection",
                report.reconnects,
            )?;
            let is_open =
                |it: &&Asked| it.process == (node, view.deaths(node)) && it.answer.is_none();
            let open = self.asked.values().find(is_open).map(|it| &it.request);
            require("every request is answered", &None, &open)?;
        }
        for lock in NAMES.map(|name| self.server.store.lock(name.as_bytes(), u64::MAX)) {
            let is_granted = lock.holder.is_some() || lock.queue.is_empty();
            ensure(is_granted, "a free lock is granted", "a holder", "only candidates")?;
        }
        for (target, next) in self.watches.values() {
            let missing = self.next_update(target, next.ok_or("a watch begins")?);
            require("a watch reports each change once and in order", &missing, &None)?;
        }
        let request = state.keys().find(|key| key.starts_with(b"stepdowns/"));
        require("a holder that does not step down must be evicted", &None, &request)
    }

    fn finished(&mut self, _: &View<'_, Self>) -> Result<(), String> {
        self.check_effects()
    }
}

fn etcd_backend(seed: u64) -> (Etcd, Plan<Op>) {
    let mut rng = Rng::stream(seed, "etcd", 0);
    let mut plan = Plan::new(ACTIVE);
    plan.swarm.on = Ratio::new(rng.any(&[0, 1, 2, 4]), 8);
    // A lost, reordered or corrupt message ends a connection, so few are enough.
    let (network, rarely) = (&mut plan.swarm.network, Ratio::per_mille(5));
    (network.loss, network.reorder, network.corrupt) = (rarely, rarely, Ratio::NEVER);
    // A new etcd process must not accept the beginning of an old connection.
    (network.duplicate, network.replay, network.bytes_per_ms) = (Ratio::NEVER, Ratio::NEVER, 0);
    let is_healthy = seed % 8 == 7;
    if is_healthy {
        plan = Plan::calm(ACTIVE);
    }
    plan.poll_us = ms(500);
    let incidents = 4 << rng.below(4);
    let mut at = SimTime(0);
    for _ in 0..400 {
        let lock = rng.below(LOCKS.len() as u64) as usize;
        let op = match rng.below(200) {
            drawn if drawn < incidents && !is_healthy => {
                let lasts_ms = rng.below(3_000);
                rng.any(&[
                    Op::Elect(lasts_ms),
                    Op::Compact,
                    Op::Compact,
                    Op::Lag(lasts_ms),
                    Op::Fill(lasts_ms / 8),
                ])
            }
            40..48 => Op::Leave(lock),
            48..70 => Op::Campaign(lock, rng.below(2) as u8),
            70..80 => Op::Watch(rng.below(WATCHES)),
            _ => Op::Ask,
        };
        // Requests come in bursts, so that they conflict.
        at = if rng.one_in(3) {
            SimTime(rng.below(plan.active.0))
        } else {
            at.after_us(rng.below(ms(20)))
        };
        plan = plan.op(at, 1 + rng.below(NODES as u64 - 1) as usize, op);
    }
    for node in (1..NODES).filter(|_| seed.is_multiple_of(4)) {
        plan = plan.op(ACTIVE.after_us(RECOVERY_US), node, Op::Ask);
    }
    let client = Client::new(&mut rng, seed % 8 == 5);
    let (asked, watches, tokens) = Default::default();
    (
        Etcd {
            server: Server::new((!is_healthy).then(|| rng.any(&[4, 10, 40])), seed % 16 == 13),
            asked,
            client,
            is_healthy,
            cancels_watches: seed % 8 == 3,
            watches,
            tokens,
        },
        plan,
    )
}
