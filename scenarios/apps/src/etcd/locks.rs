//! Reads the locks from etcd's keys, by their documented layout, and checks each of their changes.

use std::cmp::Reverse;
use std::mem::discriminant;

use bytes::Bytes;
use quorate_core::apps::values::Id;
use quorate_core::cluster::{Error, Request};
use quorate_core::etcd::api::KeyEvent;
use quorate_core::registry::{Candidate, Command, Holder, Item, NameView, SteppingDown};
use quorate_sim::{View, ensure, ms, require};
use serde::Deserialize;

use super::process::LOCKS;
use super::store::Store;
use super::workload::MANUAL;
use super::{Asked, Etcd, NODES, held};

#[derive(Default, Deserialize)]
#[serde(default)]
struct Record {
    node: Option<Id>,
    priority: u8,
    token: u64,
    ttl_ms: u64,
}

/// Returns a record, and the value that follows it.
fn parse(item: &Item) -> (Record, Bytes) {
    let end = item.value.iter().position(|byte| *byte == b'\n').expect("a record is one line");
    (
        serde_json::from_slice(&item.value[..end]).expect("a record is JSON"),
        item.value.slice(end + 1..),
    )
}

fn candidate(item: &Item) -> Candidate {
    let (Record { node, priority, .. }, value) = parse(item);
    let node = node.expect("a candidate has a node").0;
    let lease = item.lease.expect("a candidate ends with its lease");
    Candidate { node, lease, since: item.mod_revision, priority, value }
}

impl Store {
    fn get(&self, family: &str, name: &[u8], revision: u64) -> Option<Item> {
        self.state(revision).get(&[family.as_bytes(), name].concat()[..]).cloned()
    }

    /// Returns the TTL of a lease that exists, in milliseconds.
    pub(super) fn ttl_ms(&self, lease: u64, revision: u64) -> Option<u64> {
        Some(parse(&self.get("leases/", lease.to_string().as_bytes(), revision)?).0.ttl_ms)
    }

    fn step_down(&self, name: &[u8], revision: u64) -> Option<Record> {
        Some(parse(&self.get("stepdowns/", name, revision)?).0)
    }

    pub(super) fn lock(&self, name: &[u8], revision: u64) -> NameView {
        let prefix = format!("queues/{}/{}/", name.len(), name.escape_ascii());
        let state = self.state(revision);
        let queued = state.values().filter(|it| it.key.starts_with(prefix.as_bytes()));
        let mut queue: Vec<Candidate> = queued.map(candidate).collect();
        queue.sort_by_key(|it| (Reverse(it.priority), it.since));
        let holder = self.get("holders/", name, revision).map(|item| {
            let Candidate { node, lease, since: token, priority, value } = candidate(&item);
            let request = self.step_down(name, revision).filter(|it| it.token == token);
            let stepping_down =
                request.map(|it| SteppingDown { to: it.node.map(|id| id.0), deadline_ms: 0 });
            Holder { node, lease, token, priority, value, stepping_down }
        });
        NameView { name: name.to_vec().into(), holder, queue }
    }
}

impl Etcd {
    pub(super) fn check_lock_change(
        &self,
        event: &KeyEvent,
        view: &View<'_, Etcd>,
    ) -> Result<(), String> {
        if let Some(name) = event.key.strip_prefix(b"stepdowns/").filter(|_| event.item.is_some()) {
            return self.check_step_down(name, event, view);
        }
        let Some(name) = event.key.strip_prefix(b"holders/") else { return Ok(()) };
        let store = &self.server.store;
        let before = store.lock(name, event.revision - 1);
        if let Some(winner) = event.item.as_ref().map(candidate) {
            let to = store.step_down(name, event.revision - 1).and_then(|it| it.node);
            let best =
                before.queue.iter().find(|it| Some(Id(it.node)) == to).or(before.queue.first());
            let best = best.map(|it| Candidate { since: event.revision, ..it.clone() });
            require(
                "a lock goes to the named successor, or else by priority and arrival",
                best.as_ref().unwrap_or(&winner),
                &winner,
            )?;
        }
        let Some(Holder { token, lease, .. }) = before.holder else { return Ok(()) };
        if let Some(lock) = LOCKS.iter().position(|it| it.as_bytes() == name) {
            let believer = (1..NODES).find(|node| held(view, *node, lock) == Some(token));
            return require(
                "a lock is never taken from a node that believes it holds it",
                &None,
                &believer,
            );
        }
        let release = Request::Change(Command::Release { name: MANUAL.into(), token });
        let is_released = self.asked.values().any(|it| it.request == release);
        let Some(ttl_ms) = store.ttl_ms(lease, event.revision).filter(|_| !is_released) else {
            return Ok(());
        };
        let request = store.get("stepdowns/", name, event.revision - 1);
        let waited_us =
            request.map_or(0, |it| view.now().0 - store.writers[&it.create_revision].1.0);
        // The evicting node's clock may be 5 % fast.
        ensure(
            waited_us >= ms(ttl_ms) * 95 / 100,
            "a holder has its TTL to step down",
            format_args!("{ttl_ms} ms"),
            format_args!("it was evicted after {} ms", waited_us / 1_000),
        )
    }

    /// Returns the revision of a change to a lock or lease that only this request can have made.
    pub(super) fn effect_of(&self, ticket: u64, view: &View<'_, Etcd>) -> Option<u64> {
        let store = &self.server.store;
        let Asked { request: Request::Change(command), process, floor, .. } = &self.asked[&ticket]
        else {
            return None;
        };
        let is_rival = |it: &&Asked| {
            let is_alike = matches!(&it.request, Request::Change(other) if discriminant(other) == discriminant(command));
            let may_write = it.answer.as_ref().is_none_or(|(result, later)| {
                *later > ticket || matches!(result, Err(Error::Unknown(_)))
            });
            it.process.0 == process.0 && is_alike && may_write
        };
        let is_effect = |event: &KeyEvent| match command {
            Command::Revoke { lease } => event.key == format!("leases/{lease}"),
            Command::StepDown { name, .. } => {
                event.key.strip_prefix(b"stepdowns/") == Some(name) && event.item.is_some()
            }
            Command::Withdraw { name, lease } => {
                let has_won =
                    store.lock(name, event.revision).holder.is_some_and(|it| it.lease == *lease);
                let is_removed = event.key.ends_with(format!("{MANUAL}/{lease}").as_bytes())
                    && event.item.is_none();
                is_removed && !has_won && store.ttl_ms(*lease, event.revision).is_some()
            }
            Command::Release { name, token } => {
                let holder = store.lock(name, event.revision - 1).holder;
                let holder = holder.filter(|it| it.token == *token && it.stepping_down.is_none());
                let is_alive =
                    holder.is_some_and(|it| store.ttl_ms(it.lease, event.revision).is_some());
                is_alive && event.key.strip_prefix(b"holders/") == Some(name)
            }
            _ => false,
        };
        let is_own = |it: &&KeyEvent| {
            store.writers.get(&it.revision).is_some_and(|it| it.0 == view.id(process.0))
        };
        let events = store.events.iter().rev().take_while(|it| it.revision > *floor);
        let effect = events.filter(is_own).find(|it| is_effect(it))?;
        (self.asked.values().filter(is_rival).count() == 1).then_some(effect.revision)
    }

    fn check_step_down(
        &self,
        name: &[u8],
        event: &KeyEvent,
        view: &View<'_, Etcd>,
    ) -> Result<(), String> {
        let store = &self.server.store;
        let writer = |revision: u64| store.writers.get(&revision).and_then(|it| view.index(it.0));
        let is_own = |it: &&Asked| {
            let is_step_down = matches!(&it.request, Request::Change(Command::StepDown { name: of, .. }) if of == name);
            is_step_down && Some(it.process.0) == writer(event.revision)
        };
        // Only the requests from the oldest one that may still write can account for these writes.
        let may_write = |it: &Asked| matches!(it.answer, None | Some((Err(Error::Unknown(_)), _)));
        let oldest = self.asked.iter().find(|(_, it)| is_own(it) && may_write(it));
        let (ticket, oldest) = oldest.ok_or("a holder is asked to step down only on request")?;
        let overlaps = |it: &&Asked| it.answer.as_ref().is_none_or(|(_, later)| later > ticket);
        let requests = self.asked.values().filter(is_own).filter(overlaps).count();
        let writes = store.events.iter().filter(|it| {
            it.revision > oldest.floor
                && it.key == event.key
                && writer(it.revision) == writer(event.revision)
        });
        let mut tokens: Vec<u64> =
            writes.filter_map(|it| Some(parse(it.item.as_ref()?).0.token)).collect();
        tokens.dedup();
        ensure(
            tokens.len() <= requests,
            "a request to step down concerns one holder",
            format_args!("at most {requests} holders are asked"),
            format_args!("those with the tokens {tokens:?}"),
        )
    }
}
