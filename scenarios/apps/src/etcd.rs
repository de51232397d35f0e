//! Three nodes keep their registry in etcd ([`quorate_core::etcd`]), which node 0 models.
//!
//! Properties:
//! - No two nodes believe at once that they hold a lock, and fencing tokens increase.
//! - A request has the result that Quorate's own registry gives in the same state, and is ordered
//!   after those that finished before it.
//! - A write takes effect at most once, and never if it was refused or unavailable. One with an
//!   unknown outcome does not take effect after a later write of its node.
//! - A watch reports each change once and in order, or ends as compacted.
//! - In the end every lock with candidates has a holder, and every local copy is current.

mod process;
mod server;
mod store;

use bytes::Bytes;
use quorate_core::client::{Call, Response, Stage};
use quorate_core::cluster::{ClientRequest, Error, Read, Request, State, WatchUpdate};
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::{
    self, Act, Change, Compare, Fence, Item, Origin, Proposal, Query, Refusal, Registry, Relation,
    Reply, Subject, Target,
};
use quorate_sim::trial::Named;
use quorate_sim::{HostCx, Loss, Plan, Ratio, Rng, SimTime, System, View, mismatch, ms, scenarios};
use serde::{Deserialize, Serialize};

use process::{Command, Event, LOCKS, Process};
use server::Server;

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "etcd", Etcd;
    etcd_backend "keys, locks and watches in an etcd that loses responses, changes its leader and compacts"
        ["held", "stepping down", "old token refused", "outcome unknown", "failed write took effect", "watch compacted", "renewed by a deposed leader"];
};

const NODES: usize = 4;
const ETCD: usize = 0;
const KEYS: &[u8] = b"keys/";
/// The id of each node's watch. Tickets are above it.
const WATCH: u64 = 0;

/// An operation of a client, or an incident in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Op {
    Write,
    /// Writes with the token that this node last had for a lock.
    WriteFenced(usize),
    Read,
    Watch,
    Campaign(usize, u8),
    Leave(usize),
    StepDown(usize),
    /// Changes etcd's leader. The old one answers renewals for this many milliseconds.
    Elect(u64),
    Compact,
}

#[derive(Clone, Debug)]
struct Asked {
    /// The node and its incarnation.
    process: (usize, u32),
    request: Request,
    /// The highest revision that a client had seen when it was made.
    floor: u64,
    /// Its answer, and the first ticket after that.
    answer: Option<(Result<Reply, Error>, u64)>,
}

#[derive(Clone, Debug)]
pub(crate) struct Etcd {
    server: Server,
    asked: SortedMap<u64, Asked>,
    seen: u64,
    /// The next revision that each node's watch must report.
    watches: [Option<u64>; NODES],
    tokens: [[u64; LOCKS.len()]; NODES],
}

fn require<T: PartialEq + std::fmt::Debug>(
    rule: &str,
    expected: &T,
    found: &T,
) -> Result<(), String> {
    if expected == found { Ok(()) } else { Err(mismatch(rule, expected, found)) }
}

fn user_item(item: &Item) -> Option<Item> {
    item.key.starts_with(KEYS).then(|| Item { key: item.key.slice(KEYS.len()..), ..item.clone() })
}

/// Returns a random write whose values are `ticket`.
fn any_write(rng: &mut Rng, ticket: u64, seen: u64) -> registry::Command {
    let key = |rng: &mut Rng| Bytes::from(vec![b'a' + rng.below(4) as u8]);
    let value = |ticket: u64| Bytes::from(ticket.to_be_bytes().to_vec());
    let previous = (rng.below(4) == 0).then(|| seen.saturating_sub(rng.below(4)) * rng.below(2));
    let ops = |rng: &mut Rng| {
        let op = |_| match (rng.below(3), key(rng)) {
            (0, key) => registry::Op::Delete { key },
            (1, key) => registry::Op::Get { key },
            (_, key) => registry::Op::Put { key, value: value(ticket), lease: None },
        };
        (0..2).map(op).collect()
    };
    let compare = |rng: &mut Rng| {
        let relations = [Relation::Equal, Relation::NotEqual, Relation::NotEqual, Relation::Less];
        let subject = match rng.below(4) {
            0 => Subject::ModRevision(seen),
            1 => Subject::Version(rng.below(3)),
            _ => Subject::Value(value(ticket.saturating_sub(rng.below(4)))),
        };
        Compare { key: key(rng), subject, relation: relations[rng.below(4) as usize] }
    };
    match rng.below(5) {
        0 => registry::Command::Delete { key: key(rng), previous, fence: None },
        1 | 2 => registry::Command::Put {
            key: key(rng),
            value: value(ticket),
            lease: None,
            previous,
            fence: None,
        },
        _ => {
            let compare = (0..rng.below(4)).map(|_| compare(rng)).collect();
            registry::Command::Txn { compare, then: ops(rng), otherwise: ops(rng), fence: None }
        }
    }
}

impl Etcd {
    fn ask(&mut self, request: Request, cx: &mut HostCx<'_, Self>) {
        let (ticket, node) = (self.next_ticket(), cx.node());
        let (process, timeout_ms) = ((node, cx.view().deaths(node)), 300 << cx.rng().below(4));
        self.asked.insert(
            ticket,
            Asked { process, request: request.clone(), floor: self.seen, answer: None },
        );
        cx.command(Command::Client(Call::Ask(ClientRequest { ticket, timeout_ms, request })));
    }

    fn next_ticket(&self) -> u64 {
        self.asked.len() as u64 + 1
    }

    /// Returns Quorate's own registry with the keys that etcd had at `revision`.
    fn registry(&self, revision: u64) -> Registry {
        let state = self.server.store.state(revision);
        let state = State::from_items(state.values().filter_map(user_item), revision);
        state.expect("etcd's keys are a valid registry").registry().clone()
    }

    /// Returns the results that Quorate's own registry gives for a write that etcd answered at
    /// `revision`: if it took that revision, and if it changed nothing.
    fn expected(&self, command: &registry::Command, revision: u64) -> [Result<Reply, Refusal>; 2] {
        let proposal =
            Proposal { at_ms: 0, origin: Origin::default(), act: Act::Command(command.clone()) };
        [revision - 1, revision].map(|before| {
            let mut result = self.registry(before).apply(before + 1, &proposal);
            if let Ok(Reply::Deleted { revision: at, .. } | Reply::Txn { revision: at, .. }) =
                &mut result
            {
                *at = revision;
            }
            result
        })
    }

    fn check_answer(
        &mut self,
        ticket: u64,
        result: &Result<Reply, Error>,
        cx: &HostCx<'_, Self>,
    ) -> Result<(), String> {
        let next_ticket = self.next_ticket();
        let asked = self.asked.get_mut(&ticket).ok_or("an answer must have a request")?;
        require(
            "a request must be answered once",
            &None,
            &asked.answer.replace((result.clone(), next_ticket)),
        )?;
        let Asked { request, floor, .. } = asked.clone();
        let rule = "the result must be that of Quorate's own registry";
        let revision = match (result, &request) {
            (
                Ok(reply @ (Reply::Value { revision, .. } | Reply::Items { revision, .. })),
                Request::Query { query, read },
            ) => {
                require(rule, &self.registry(*revision).query(query).as_ref(), &Ok(reply))?;
                if *read == Read::Local {
                    return Ok(());
                }
                *revision
            }
            (
                Ok(Reply::Written { revision, .. }),
                Request::Change(registry::Command::Put { fence: Some(fence), .. }),
            ) => {
                let state = self.server.store.state(*revision);
                let token = state
                    .get(&[b"holders/", &fence.name[..]].concat()[..])
                    .map(|it| it.mod_revision);
                require("a fenced write needs the holder's token", &token, &Some(fence.token))?;
                *revision
            }
            (
                Ok(
                    reply @ (Reply::Written { revision, .. }
                    | Reply::Deleted { revision, .. }
                    | Reply::Txn { revision, .. }),
                ),
                Request::Change(command),
            ) => {
                let expected = self.expected(command, *revision);
                if !expected.contains(&Ok(reply.clone())) {
                    return Err(mismatch(rule, &expected, reply));
                }
                *revision
            }
            (other, _) => {
                match other {
                    Ok(Reply::SteppingDown { .. }) => cx.mark("stepping down"),
                    Err(Error::Refused(Refusal::StaleToken { .. })) => cx.mark("old token refused"),
                    Err(Error::Unknown(_)) => cx.mark("outcome unknown"),
                    _ => {}
                }
                return Ok(());
            }
        };
        self.seen = self.seen.max(revision);
        require(
            "a request must follow those that finished before it",
            &revision.max(floor),
            &revision,
        )
    }

    fn check_update(&mut self, update: WatchUpdate, cx: &HostCx<'_, Self>) -> Result<(), String> {
        let next = &mut self.watches[cx.node()];
        match update {
            WatchUpdate::Began { from } => *next = Some(from),
            WatchUpdate::Changed { revision, changes } => {
                let from = next.replace(revision + 1).ok_or("a watch must begin first")?;
                let events = self.server.store.events.iter();
                let events = events.filter(|it| {
                    (from..=revision).contains(&it.revision) && it.key.starts_with(KEYS)
                });
                let expected = events.map(|it| match it.item.as_ref().and_then(user_item) {
                    Some(item) => Change::Put(item),
                    None => Change::Deleted { key: it.key.slice(KEYS.len()..) },
                });
                require("a watch must report each change in order", &expected.collect(), &changes)?;
            }
            WatchUpdate::Compacted { .. } | WatchUpdate::Ended(_) => {
                cx.mark("watch compacted");
                *next = None;
            }
        }
        Ok(())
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

    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        let ticket = self.next_ticket();
        let request = match op {
            Op::Write => Request::Change(any_write(cx.rng(), ticket, self.seen)),
            Op::WriteFenced(lock) => {
                let fence =
                    Some(Fence { name: LOCKS[lock].into(), token: self.tokens[node][lock] });
                let (key, value) = ("fenced".into(), ticket.to_be_bytes().to_vec().into());
                Request::Change(registry::Command::Put {
                    key,
                    value,
                    lease: None,
                    previous: None,
                    fence,
                })
            }
            Op::Read => {
                let after = (cx.rng().below(2) == 0).then(|| "a".into());
                let query = Query::List {
                    prefix: "".into(),
                    after,
                    limit: 3,
                    keys_only: ticket.is_multiple_of(2),
                };
                Request::Query {
                    query,
                    read: if ticket.is_multiple_of(3) { Read::Local } else { Read::Linearizable },
                }
            }
            Op::StepDown(lock) => {
                let to: Option<NodeId> = (cx.rng().below(2) == 0).then(|| self.id(node));
                Request::Change(registry::Command::StepDown { name: LOCKS[lock].into(), to })
            }
            Op::Watch if self.watches[node].is_some() => return,
            Op::Watch => {
                let call =
                    Call::Watch { watch: WATCH, target: Target::Prefix("".into()), from: None };
                cx.command(Command::Client(call));
                return;
            }
            Op::Campaign(lock, priority) => {
                cx.command(Command::Campaign(lock, priority));
                return;
            }
            Op::Leave(lock) => {
                cx.command(Command::Leave(lock));
                return;
            }
            Op::Elect(overlap_ms) => return self.server.elect(cx.now(), ms(overlap_ms)),
            Op::Compact => {
                // Another program has written outside the prefix.
                self.server.store.revision += 1;
                return self.server.store.compacted = self.server.store.revision;
            }
        };
        self.ask(request, cx);
    }

    fn event(&mut self, _: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        let checked = match event {
            Event::Client(Response::Answer(ticket, result)) => {
                self.check_answer(ticket, &result, cx)
            }
            Event::Client(Response::Watched(_, update)) => self.check_update(update, cx),
            event => return self.server.on_event(event, cx),
        };
        checked.unwrap_or_else(|why| cx.fail(why));
    }

    fn crashed(&mut self, node: usize, _: Loss, _: &mut HostCx<'_, Self>) {
        self.watches[node] = None;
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
            for (lock, candidate) in process.candidates.iter().enumerate() {
                let has_holder =
                    state.contains_key(&[b"holders/", LOCKS[lock].as_bytes()].concat()[..]);
                let is_waiting =
                    candidate.as_ref().is_some_and(|it| !matches!(it.stage(), Stage::Granted(_)));
                if is_waiting && !has_holder {
                    return Err(format!(
                        "a free lock must be granted: node {node} waits for {lock}"
                    ));
                }
            }
        }
        let request = state.keys().find(|key| key.starts_with(b"stepdowns/"));
        require("a holder that does not step down must be evicted", &None, &request)
    }

    fn finished(&mut self, _: &View<'_, Self>) -> Result<(), String> {
        self.check_effects()
    }
}

fn etcd_backend(seed: u64) -> (Etcd, Plan<Op>) {
    let (mut rng, mut plan) = (Rng::stream(seed, "etcd", 0), Plan::new(SimTime::secs(20)));
    // A lost, reordered or corrupt message ends a connection, so few are enough.
    let (network, rarely) = (&mut plan.swarm.network, Ratio::per_mille(5));
    (network.loss, network.reorder, network.corrupt) = (rarely, rarely, Ratio::NEVER);
    // A new etcd process must not accept the beginning of an old connection.
    (network.duplicate, network.replay, network.bytes_per_ms) = (Ratio::NEVER, Ratio::NEVER, 0);
    plan.poll_us = ms(500);
    for _ in 0..300 {
        let (lock, node) =
            (rng.below(LOCKS.len() as u64) as usize, 1 + rng.below(NODES as u64 - 1) as usize);
        let op = match rng.below(100) {
            0..2 => Op::Elect(rng.below(3_000)),
            2..5 => Op::Compact,
            5..9 => Op::StepDown(lock),
            9..17 => Op::Leave(lock),
            17..35 => Op::Campaign(lock, rng.below(2) as u8),
            35..42 => Op::Watch,
            42..52 => Op::WriteFenced(lock),
            52..65 => Op::Read,
            _ => Op::Write,
        };
        let at = SimTime(rng.below(plan.active.0));
        plan = plan.op(at, node, op);
    }
    let (asked, watches, tokens) = Default::default();
    (Etcd { server: Server::new(), asked, seen: 0, watches, tokens }, plan)
}
