//! A sequential model of etcd: revisions, transactions, leases and compaction.

use bytes::Bytes;
use quorate_core::etcd::api::{
    Call, Compare, Failure, Header, KeyEvent, Op, Outcome, Response, Txn,
};
use quorate_core::machine::NodeId;
use quorate_core::machine::cow::CowMap;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::kv::Keys;
use quorate_core::registry::{Item, Refusal, Relation, Subject};
use quorate_sim::{SimTime, secs};

/// etcd's default limit on the operations of a transaction, including the levels above it.
const MAX_OPS: usize = 128;

pub(super) type State = CowMap<Bytes, Item>;

#[derive(Clone, Debug)]
pub(super) struct Store {
    pub(super) revision: u64,
    pub(super) term: u64,
    pub(super) compacted: u64,
    /// The keys after each revision that changed some.
    states: CowMap<u64, State>,
    pub(super) events: Vec<KeyEvent>,
    /// The TTL and the deadline of each lease.
    pub(super) leases: SortedMap<u64, (u64, SimTime)>,
    /// The leases that a call has revoked.
    pub(super) revoked: Vec<u64>,
    /// The node and the time of each call that took a revision.
    pub(super) writers: SortedMap<u64, (NodeId, SimTime)>,
    pub(super) full_until: SimTime,
}

fn select<'a>(state: &'a State, keys: &'a Keys) -> impl Iterator<Item = &'a Item> {
    state.values().filter(|item| keys.contains(&item.key))
}

fn holds(state: &State, Compare { keys, subject, relation }: &Compare) -> bool {
    let is_true = |item: Option<&Item>| {
        let ordering = match subject {
            Subject::CreateRevision(it) => item.map_or(0, |item| item.create_revision).cmp(it),
            Subject::ModRevision(it) => item.map_or(0, |item| item.mod_revision).cmp(it),
            Subject::Version(it) => item.map_or(0, |item| item.version).cmp(it),
            Subject::Value(it) => match item {
                Some(item) => item.value.cmp(it),
                None => return false,
            },
        };
        match relation {
            Relation::Equal => ordering.is_eq(),
            Relation::NotEqual => ordering.is_ne(),
            Relation::Less => ordering.is_lt(),
            Relation::Greater => ordering.is_gt(),
        }
    };
    match select(state, keys).next() {
        Some(_) => select(state, keys).all(|item| is_true(Some(item))),
        None => is_true(None),
    }
}

fn fits(txn: &Txn, max_ops: usize) -> bool {
    let left = max_ops.checked_sub(txn.compare.len().max(txn.then.len()).max(txn.otherwise.len()));
    let mut ops = txn.then.iter().chain(&txn.otherwise);
    left.is_some_and(|left| ops.all(|op| !matches!(op, Op::Txn(nested) if !fits(nested, left))))
}

impl Store {
    pub(super) fn new() -> Store {
        let (states, events, leases, writers) = Default::default();
        Store {
            revision: 1,
            term: 1,
            compacted: 0,
            states,
            events,
            leases,
            revoked: Vec::new(),
            writers,
            full_until: SimTime(0),
        }
    }

    pub(super) fn header(&self) -> Header {
        Header { cluster: 1, revision: self.revision, term: self.term }
    }

    pub(super) fn state(&self, revision: u64) -> State {
        self.states.floor(&revision).map_or_default(|(_, state)| state.clone())
    }

    /// A new leader gives every lease its full TTL.
    pub(super) fn elect(&mut self, now: SimTime) {
        self.term += 1;
        for (ttl_s, deadline) in self.leases.values_mut() {
            *deadline = SimTime(now.0 + secs(*ttl_s));
        }
    }

    pub(super) fn expire(&mut self, now: SimTime) {
        while let Some((&lease, _)) = self.leases.iter().find(|(_, (_, at))| *at <= now) {
            self.revoke(lease);
        }
    }

    fn revoke(&mut self, lease: u64) {
        self.leases.remove(&lease);
        let mut state = self.state(self.revision);
        state.retain(|_, item| item.lease != Some(lease));
        self.commit(state);
    }

    /// Takes a revision if anything has changed.
    fn commit(&mut self, state: State) {
        let (before, revision, count) =
            (self.state(self.revision), self.revision + 1, self.events.len());
        let deleted = before.keys().filter(|key| !state.contains_key(*key));
        let written = state.values().filter(|item| item.mod_revision == revision).map(|it| &it.key);
        let event =
            |key: &Bytes| KeyEvent { revision, key: key.clone(), item: state.get(key).cloned() };
        self.events.extend(deleted.chain(written).map(event));
        if self.events.len() > count {
            self.revision = revision;
            self.states.insert(revision, state);
        }
    }

    /// Comparisons see the state before the transaction, and reads see its earlier writes.
    fn run(&self, txn: &Txn, state: &mut State) -> Result<(bool, Vec<Outcome>), Failure> {
        let before = self.state(self.revision);
        let held = txn.compare.iter().all(|compare| holds(&before, compare));
        let apply = |op: &Op| match op.clone() {
            Op::Get { revision, .. } if (1..self.compacted).contains(&revision) => {
                Err(Failure::Compacted)
            }
            Op::Get { keys, limit, revision } => {
                let state = if revision == 0 { state.clone() } else { self.state(revision) };
                let limit = if limit == 0 { usize::MAX } else { limit as usize };
                Ok(Outcome::Items(select(&state, &keys).take(limit).cloned().collect()))
            }
            Op::Put { lease: Some(lease), .. } if !self.leases.contains_key(&lease) => {
                Err(Failure::Refused(Refusal::UnknownLease))
            }
            Op::Put { key, value, lease } => {
                let mod_revision = self.revision + 1;
                let (create_revision, version) = state
                    .get(&key)
                    .map_or((mod_revision, 1), |it| (it.create_revision, it.version + 1));
                state.insert(
                    key.clone(),
                    Item { key, value, create_revision, mod_revision, version, lease },
                );
                Ok(Outcome::Put(version))
            }
            Op::Delete(key) => Ok(Outcome::Deleted(state.remove(&key).is_some())),
            Op::Txn(nested) => self.run(&nested, state).map(|(held, all)| Outcome::Txn(held, all)),
        };
        let ops = if held { &txn.then } else { &txn.otherwise };
        Ok((held, ops.iter().map(apply).collect::<Result<_, _>>()?))
    }

    /// Executes any call but a watch.
    pub(super) fn execute(
        &mut self,
        call: &Call,
        node: NodeId,
        now: SimTime,
    ) -> Result<Response, Failure> {
        let unknown = Failure::Refused(Refusal::UnknownLease);
        let revision = self.revision + 1;
        match call {
            Call::Txn(txn) if !fits(txn, MAX_OPS) => {
                return Err(Failure::Refused(Refusal::TooManyOps));
            }
            Call::Txn(txn) => {
                let mut state = self.state(self.revision);
                let (held, outcomes) = self.run(txn, &mut state)?;
                if now < self.full_until && state.values().any(|it| it.mod_revision == revision) {
                    return Err(Failure::Refused(Refusal::Full));
                }
                self.commit(state);
                self.writers.extend((self.revision == revision).then_some((revision, (node, now))));
                return Ok(Response::Txn { header: self.header(), held, outcomes });
            }
            Call::Grant { lease, ttl_s } => {
                self.leases.entry(*lease).or_insert((*ttl_s, SimTime(now.0 + secs(*ttl_s))));
            }
            Call::KeepAlive(lease) => {
                let (ttl_s, deadline) = self.leases.get_mut(lease).ok_or(unknown)?;
                *deadline = SimTime(now.0 + secs(*ttl_s));
            }
            Call::Revoke(lease) if self.leases.contains_key(lease) => {
                self.revoke(*lease);
                self.revoked.push(*lease);
                self.writers.extend((self.revision == revision).then_some((revision, (node, now))));
            }
            Call::Revoke(_) | Call::Watch(_) => return Err(unknown),
        }
        Ok(Response::Lease(self.header()))
    }
}
