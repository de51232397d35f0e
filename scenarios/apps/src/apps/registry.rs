//! The cluster's registry without the consensus log: commands are applied immediately.

use quorate_core::apps::lifecycle::agent::Entry;
use quorate_core::apps::ring::registry::{Write, Written};
use quorate_core::machine::NodeId;
use quorate_core::registry::{
    Act, Change, Command, Fence, Item, Op, Origin, Proposal, Query, Refusal, Registry, Reply,
};
use quorate_core::ring;
use quorate_sim::SimTime;

/// A registry, with the clock that the consensus log would provide.
#[derive(Clone, Debug, Default)]
pub(super) struct SimRegistry {
    registry: Registry,
    index: u64,
    clock_ms: u64,
    looked: SimTime,
}

impl SimRegistry {
    /// Advances the registry's clock, if the cluster has a leader (`led`).
    pub(super) fn advance_clock(&mut self, now: SimTime, led: bool) {
        let passed_us = now.0 - self.looked.0;
        if passed_us < 1_000 {
            return;
        }
        self.looked = SimTime(now.0 - passed_us % 1_000);
        if led {
            self.clock_ms += passed_us / 1_000;
            if self.registry.next_deadline_ms().is_some_and(|deadline| deadline <= self.clock_ms) {
                self.renew(Vec::new());
            }
        }
    }

    pub(super) fn renew(&mut self, renewals: Vec<u64>) {
        let _ = self.apply(Act::Beat { renewals });
    }

    fn apply(&mut self, act: Act) -> Result<Reply, Refusal> {
        self.index += 1;
        let proposal = Proposal { at_ms: self.clock_ms, origin: Origin::default(), act };
        self.registry.apply(self.index, &proposal)
    }

    pub(super) fn ask(&mut self, command: Command) -> Result<Reply, Refusal> {
        self.apply(Act::Command(command))
    }

    pub(super) fn grant(&mut self, ttl_ms: u64, node: NodeId) -> u64 {
        match self.ask(Command::Grant { ttl_ms, node }) {
            Ok(Reply::Granted { lease, .. }) => lease,
            other => panic!("the registry must grant a lease: found {other:?}"),
        }
    }

    pub(super) fn is_lease_valid(&self, lease: u64) -> bool {
        self.registry.query(&Query::Lease { lease }).is_ok()
    }

    /// Returns the lease and fencing token of a lock's holder.
    pub(super) fn holder(&self, name: &str) -> Option<(u64, u64)> {
        let query = Query::Name { name: name.as_bytes().to_vec().into() };
        match self.registry.query(&query) {
            Ok(Reply::Name { name, .. }) => name.holder.map(|holder| (holder.lease, holder.token)),
            _ => None,
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<Vec<u8>> {
        match self.registry.query(&Query::Get { key: key.as_bytes().to_vec().into() }) {
            Ok(Reply::Value { item, .. }) => item.map(|item| item.value.to_vec()),
            _ => None,
        }
    }

    pub(super) fn put(&mut self, key: &str, value: Vec<u8>, lease: Option<u64>) {
        let (key, value) = (key.as_bytes().to_vec().into(), value.into());
        let put = Command::Put { key, value, lease, previous: None, fence: None };
        // If the lease has just expired, the put fails and the host repeats it soon.
        let _ = self.ask(put);
    }

    pub(super) fn delete(&mut self, key: &str) {
        let key = key.as_bytes().to_vec().into();
        let _ = self.ask(Command::Delete { key, previous: None, fence: None });
    }

    /// Puts and deletes keys under `fence`. Returns whether the fencing token was still valid.
    pub(super) fn write(&mut self, fence: Fence, all: Vec<(String, Option<Vec<u8>>)>) -> bool {
        let op = |(key, value): (String, Option<Vec<u8>>)| {
            let key = key.into_bytes().into();
            match value {
                Some(value) => Op::Put { key, value: value.into(), lease: None },
                None => Op::Delete { key },
            }
        };
        let then = all.into_iter().map(op).collect();
        let txn =
            Command::Txn { compare: Vec::new(), then, otherwise: Vec::new(), fence: Some(fence) };
        self.ask(txn).is_ok()
    }

    /// Applies a ring's write under `fence`. Returns the result if the fencing token was still
    /// valid.
    pub(super) fn change(&mut self, fence: Fence, lease: u64, write: Write) -> Option<Written> {
        self.ask(ring::transaction(write, fence, lease)).ok().and_then(ring::written)
    }

    pub(super) fn revision(&self) -> u64 {
        self.registry.revision()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        self.registry.items().map(|Item { key, value, .. }| (key.to_vec(), value.to_vec()))
    }

    /// Returns the revision of the latest change.
    pub(super) fn changed(&self) -> u64 {
        let since = self.registry.changes(self.registry.oldest());
        since.ok().and_then(Iterator::last).map_or(0, |(revision, _)| revision)
    }

    /// Returns the changes after `revision`, or `None` if they have been compacted.
    pub(super) fn since(&self, revision: u64) -> Option<Vec<Entry>> {
        Some(self.since_each(revision)?.into_iter().map(|(_, entry)| entry).collect())
    }

    /// Like `since`, with the revision of each change.
    pub(super) fn since_each(&self, revision: u64) -> Option<Vec<(u64, Entry)>> {
        let entry = |change: &Change| match change {
            Change::Put(item) => Some((item.key.to_vec(), Some(item.value.to_vec()))),
            Change::Deleted { key } => Some((key.to_vec(), None)),
            Change::Name { .. } => None,
        };
        let changes = self.registry.changes(revision + 1).ok()?;
        let each = changes.flat_map(|(at, changes)| {
            changes.iter().filter_map(entry).map(move |entry| (at, entry))
        });
        Some(each.collect())
    }
}
