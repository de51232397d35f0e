//! A model of the registry, following `docs/protocols/registry.md` and the documentation of each
//! command, reply and refusal. Given the committed entries, it computes each reply, the watch
//! updates and the resulting state.
//!
//! The model shares types with `core/cluster`, but no logic. It is slow and simple: it stores no
//! derived state, tries each command on a copy, and rescans everything.

use bytes::Bytes;
use quorate_core::cow::CowMap;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::{
    Act, Candidate, Change, Command, Compare, Fence, Holder, Item, MAX_BYTES, MAX_CANDIDATES,
    MAX_ITEM_BYTES, MAX_KEY_BYTES, MAX_KEYS, MAX_LEASES, MAX_NAMES, MAX_OPS, MAX_PER_LEASE,
    MAX_TTL_MS, MAX_VALUE_BYTES, MIN_TTL_MS, NameView, Op, Outcome, Proposal, Refusal, Registry,
    Relation, Reply, SteppingDown, Subject,
};

use super::history::HistoryModel;

/// The model's state after an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RegistryModel {
    pub(super) revision: u64,
    pub(super) clock_ms: u64,
    pub(super) keys: CowMap<Bytes, Item>,
    pub(super) leases: CowMap<u64, Lease>,
    pub(super) names: CowMap<Bytes, NameView>,
    pub(super) told: HistoryModel,
}

/// A lease. Its keys and locks refer to it, not the reverse.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) node: NodeId,
    pub(super) ttl_ms: u64,
    pub(super) ends_ms: u64,
}

/// The changes accumulated while one entry is applied.
#[derive(Clone, Debug, Default)]
struct EntryEffects {
    changes: Vec<Change>,
    /// Locks without a holder, each with the node that the last holder was asked to yield to.
    free: SortedMap<Bytes, Option<NodeId>>,
}

impl RegistryModel {
    /// Applies the entry at `revision`, and returns its result and its changes.
    pub(crate) fn apply(
        &mut self,
        revision: u64,
        proposal: &Proposal,
    ) -> (Result<Reply, Refusal>, Vec<Change>) {
        let mut turn = EntryEffects::default();
        self.revision = revision;
        let moves = proposal.at_ms > self.clock_ms;
        self.clock_ms = self.clock_ms.max(proposal.at_ms);
        if let Act::Beat { renewals } = &proposal.act {
            for id in renewals {
                if let Some(lease) = self.leases.get_mut(id) {
                    lease.ends_ms = self.clock_ms + lease.ttl_ms;
                }
            }
        }
        if moves {
            self.time_passes(&mut turn);
        }
        let result = match &proposal.act {
            Act::Beat { .. } | Act::Aspire { .. } => Ok(Reply::Done { revision }),
            // A refused command changes nothing.
            Act::Command(command) => {
                let (mut after, mut then) = (self.clone(), turn.clone());
                let result = after.command(command, &mut then);
                if result.is_ok() {
                    (*self, turn) = (after, then);
                }
                result
            }
        };
        self.grant_names(&mut turn);
        let result = match (&proposal.act, result) {
            // A campaign's result is known only after free locks have been granted.
            (Act::Command(Command::Campaign { name, lease, .. }), Ok(_)) => {
                Ok(self.campaign_reply(name, *lease))
            }
            (_, result) => result,
        };
        self.told.happened(revision, &turn.changes);
        (result, turn.changes)
    }

    /// Applies an entry that carries no command.
    pub(crate) fn pass(&mut self, revision: u64) {
        self.revision = revision;
    }

    /// Checks that a registry retains the expected history.
    ///
    /// # Errors
    /// Describes the first missing, extra or different revision.
    pub(crate) fn compare_history(&self, registry: &Registry) -> Result<(), String> {
        self.told.compare(registry)
    }

    /// Returns the index of the last entry.
    #[must_use]
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Ends the leases and step-down periods that the log's clock has passed.
    fn time_passes(&mut self, turn: &mut EntryEffects) {
        let over = |ends_ms: u64| ends_ms <= self.clock_ms;
        let leases: Vec<u64> =
            self.leases.iter().filter(|(_, it)| over(it.ends_ms)).map(|(id, _)| *id).collect();
        let step_down = |it: &&NameView| {
            let step_down = it.holder.as_ref().and_then(|holder| holder.stepping_down);
            step_down.is_some_and(|step_down| over(step_down.deadline_ms))
        };
        let lost: Vec<Bytes> =
            self.names.values().filter(step_down).map(|it| it.name.clone()).collect();
        lost.iter().for_each(|name| self.free(name, turn));
        leases.iter().for_each(|id| self.end(*id, turn));
    }

    /// Ends a lease, with its keys, locks and queue positions.
    fn end(&mut self, id: u64, turn: &mut EntryEffects) {
        self.leases.remove(&id);
        let hang = |item: &&Item| item.lease == Some(id);
        let keys: Vec<Bytes> = self.keys.values().filter(hang).map(|it| it.key.clone()).collect();
        for key in keys {
            self.keys.remove(&key);
            turn.changes.push(Change::Deleted { key });
        }
        for name in self.names_of(id) {
            self.leave(&name, id);
            if self.holder(&name).is_some_and(|holder| holder.lease == id) {
                self.free(&name, turn);
            }
        }
    }

    /// Frees a lock until the end of the entry.
    fn free(&mut self, name: &Bytes, turn: &mut EntryEffects) {
        let Some(view) = self.names.get_mut(name) else { return };
        let Some(holder) = view.holder.take() else { return };
        turn.free.insert(name.clone(), holder.stepping_down.and_then(|step_down| step_down.to));
        self.forget_if_unwanted(name);
    }

    /// Removes a lease from a lock's queue.
    fn leave(&mut self, name: &Bytes, lease: u64) {
        if let Some(view) = self.names.get_mut(name) {
            view.queue.retain(|candidate| candidate.lease != lease);
        }
        self.forget_if_unwanted(name);
    }

    /// Removes a lock that has no holder and no candidates.
    fn forget_if_unwanted(&mut self, name: &Bytes) {
        let unwanted = |view: &NameView| view.holder.is_none() && view.queue.is_empty();
        if self.names.get(name).is_some_and(unwanted) {
            self.names.remove(name);
        }
    }

    /// Grants each free lock to a candidate of the requested node, or else to the first in the
    /// queue.
    fn grant_names(&mut self, turn: &mut EntryEffects) {
        for (name, to) in std::mem::take(&mut turn.free) {
            let mut holder = None;
            if let Some(view) = self.names.get_mut(&name) {
                let named = view.queue.iter().position(|candidate| Some(candidate.node) == to);
                let Candidate { node, lease, priority, value, .. } =
                    view.queue.remove(named.unwrap_or(0));
                let (token, stepping_down) = (self.revision, None);
                holder = Some(Holder { node, lease, token, priority, value, stepping_down });
                view.holder.clone_from(&holder);
            }
            turn.changes.push(Change::Name { name, holder });
        }
    }

    fn command(&mut self, command: &Command, turn: &mut EntryEffects) -> Result<Reply, Refusal> {
        let revision = self.revision;
        match command {
            Command::Put { key, value, lease, previous, fence } => {
                self.holds_still(fence.as_ref())?;
                self.is_still(key, *previous)?;
                let version = self.put(key, value, *lease, turn)?;
                Ok(Reply::Written { revision, version })
            }
            Command::Delete { key, previous, fence } => {
                self.holds_still(fence.as_ref())?;
                self.is_still(key, *previous)?;
                Ok(Reply::Deleted { revision, existed: self.delete(key, turn) })
            }
            Command::Txn { compare, then, otherwise, fence } => {
                self.holds_still(fence.as_ref())?;
                self.transact(compare, then, otherwise, turn)
            }
            Command::Grant { ttl_ms, node } => {
                unless((MIN_TTL_MS..=MAX_TTL_MS).contains(ttl_ms), Refusal::BadTtl)?;
                unless(self.leases.len() < MAX_LEASES, Refusal::TooManyLeases)?;
                let (node, ttl_ms, ends_ms) = (*node, *ttl_ms, self.clock_ms + ttl_ms);
                self.leases.insert(revision, Lease { node, ttl_ms, ends_ms });
                Ok(Reply::Granted { lease: revision, ttl_ms })
            }
            Command::Revoke { lease } => {
                unless(self.leases.contains_key(lease), Refusal::UnknownLease)?;
                self.end(*lease, turn);
                Ok(Reply::Done { revision })
            }
            Command::Campaign { name, lease, priority, value } => {
                self.campaign(name, *lease, *priority, value, turn)
            }
            Command::Withdraw { name, lease } => self.withdraw(name, *lease),
            Command::Release { name, token } => {
                let view = self.names.get(name).ok_or(Refusal::UnknownName)?;
                let current = view.holder.as_ref().map(|holder| holder.token);
                unless(current == Some(*token), Refusal::StaleToken { current })?;
                self.free(name, turn);
                Ok(Reply::Done { revision })
            }
            Command::StepDown { name, to } => self.step_down(name, *to, turn),
            Command::Kv(_) => Err(Refusal::Undecodable),
        }
    }

    /// Checks that a fenced write carries the current holder's token.
    fn holds_still(&self, fence: Option<&Fence>) -> Result<(), Refusal> {
        let Some(Fence { name, token }) = fence else { return Ok(()) };
        let current = self.holder(name).map(|holder| holder.token);
        unless(current == Some(*token), Refusal::StaleToken { current })
    }

    /// Checks that a conditional write names the key's latest revision.
    fn is_still(&self, key: &Bytes, previous: Option<u64>) -> Result<(), Refusal> {
        let current = self.keys.get(key).map_or(0, |item| item.mod_revision);
        unless(previous.is_none_or(|it| it == current), Refusal::StaleRevision { current })
    }

    fn put(
        &mut self,
        key: &Bytes,
        value: &Bytes,
        lease: Option<u64>,
        turn: &mut EntryEffects,
    ) -> Result<u64, Refusal> {
        unless((1..=MAX_KEY_BYTES).contains(&key.len()), Refusal::BadKey)?;
        unless(value.len() <= MAX_VALUE_BYTES, Refusal::BadValue)?;
        let before = self.keys.get(key);
        let item = Item {
            key: key.clone(),
            value: value.clone(),
            create_revision: before.map_or(self.revision, |before| before.create_revision),
            mod_revision: self.revision,
            version: before.map_or(0, |before| before.version) + 1,
            lease,
        };
        let version = item.version;
        self.keys.insert(key.clone(), item.clone());
        unless(self.keys.len() <= MAX_KEYS && self.bytes() <= MAX_BYTES, Refusal::Full)?;
        if let Some(lease) = lease {
            unless(self.leases.contains_key(&lease), Refusal::UnknownLease)?;
            unless(self.attached_count(lease) <= MAX_PER_LEASE, Refusal::TooManyPerLease)?;
        }
        turn.changes.push(Change::Put(item));
        Ok(version)
    }

    fn delete(&mut self, key: &Bytes, turn: &mut EntryEffects) -> bool {
        let existed = self.keys.remove(key).is_some();
        turn.changes.extend(existed.then(|| Change::Deleted { key: key.clone() }));
        existed
    }

    fn transact(
        &mut self,
        compare: &[Compare],
        then: &[Op],
        otherwise: &[Op],
        turn: &mut EntryEffects,
    ) -> Result<Reply, Refusal> {
        let most = compare.len().max(then.len()).max(otherwise.len());
        unless(most <= MAX_OPS, Refusal::TooManyOps)?;
        unless(writes_each_once(then) && writes_each_once(otherwise), Refusal::DuplicateKey)?;
        let succeeded = compare.iter().all(|compare| self.compares(compare));
        let (mut outcomes, mut read) = (Vec::new(), 0);
        for op in if succeeded { then } else { otherwise } {
            outcomes.push(match op {
                Op::Put { key, value, lease } => {
                    Outcome::Put { version: self.put(key, value, *lease, turn)? }
                }
                Op::Delete { key } => Outcome::Deleted { existed: self.delete(key, turn) },
                Op::Get { key } => {
                    let item = self.keys.get(key).cloned();
                    read += item.as_ref().map_or(0, size);
                    Outcome::Got(item)
                }
            });
        }
        unless(read <= MAX_ITEM_BYTES, Refusal::ReadsTooMuch)?;
        Ok(Reply::Txn { revision: self.revision, held: succeeded, outcomes })
    }

    fn compares(&self, Compare { key, subject, relation }: &Compare) -> bool {
        let item = self.keys.get(key);
        let number =
            |of: fn(&Item) -> u64, than: &u64| relates(&item.map_or(0, of), *relation, than);
        match subject {
            Subject::CreateRevision(than) => number(|item| item.create_revision, than),
            Subject::ModRevision(than) => number(|item| item.mod_revision, than),
            Subject::Version(than) => number(|item| item.version, than),
            Subject::Value(than) => match item {
                Some(item) => relates(&item.value, *relation, than),
                None => *relation == Relation::NotEqual,
            },
        }
    }

    fn campaign(
        &mut self,
        name: &Bytes,
        lease: u64,
        priority: u8,
        value: &Bytes,
        turn: &mut EntryEffects,
    ) -> Result<Reply, Refusal> {
        unless((1..=MAX_KEY_BYTES).contains(&name.len()), Refusal::BadName)?;
        unless(value.len() <= MAX_KEY_BYTES, Refusal::BadValue)?;
        let node = self.leases.get(&lease).ok_or(Refusal::UnknownLease)?.node;
        let done = Ok(Reply::Done { revision: self.revision });
        if self.names_of(lease).contains(name) {
            return done;
        }
        let (since, value) = (self.revision, value.clone());
        let new = || NameView { name: name.clone(), holder: None, queue: Vec::new() };
        let view = self.names.get_or_insert_with(name.clone(), new);
        view.queue.push(Candidate { node, lease, since, priority, value });
        // Order by priority, highest first, and then by arrival.
        view.queue.sort_by_key(|it| (u8::MAX - it.priority, it.since));
        let (waiting, free) = (view.queue.len(), view.holder.is_none());
        unless(self.attached_count(lease) <= MAX_PER_LEASE, Refusal::TooManyPerLease)?;
        unless(waiting <= MAX_CANDIDATES, Refusal::TooManyCandidates)?;
        // A lock that has expired in this entry still counts.
        let expired = turn.free.keys().filter(|it| !self.names.contains_key(*it)).count();
        unless(self.names.len() + expired <= MAX_NAMES, Refusal::TooManyNames)?;
        unless(self.bytes() <= MAX_BYTES, Refusal::Full)?;
        if free {
            turn.free.entry(name.clone()).or_default();
        }
        done
    }

    /// Returns the reply to a campaign: granted or queued.
    fn campaign_reply(&self, name: &Bytes, lease: u64) -> Reply {
        let view =
            &self.names.get(name).expect("a lock should exist right after a campaign for it");
        let holder = view.holder.as_ref().expect("a lock with candidates should have a holder");
        if holder.lease == lease {
            return Reply::Held { token: holder.token };
        }
        let before = view.queue.iter().take_while(|candidate| candidate.lease != lease).count();
        Reply::Queued { revision: self.revision, before: before as u32, token: holder.token }
    }

    fn withdraw(&mut self, name: &Bytes, lease: u64) -> Result<Reply, Refusal> {
        let view = self.names.get(name).ok_or(Refusal::UnknownName)?;
        if let Some(holder) = view.holder.as_ref().filter(|holder| holder.lease == lease) {
            return Err(Refusal::Holds { token: holder.token });
        }
        let waits = view.queue.iter().any(|candidate| candidate.lease == lease);
        unless(waits, Refusal::NotACandidate)?;
        self.leave(name, lease);
        Ok(Reply::Done { revision: self.revision })
    }

    fn step_down(
        &mut self,
        name: &Bytes,
        to: Option<NodeId>,
        turn: &mut EntryEffects,
    ) -> Result<Reply, Refusal> {
        let clock_ms = self.clock_ms;
        let view = self.names.get_mut(name).ok_or(Refusal::UnknownName)?;
        let waits = |to: NodeId| view.queue.iter().any(|candidate| candidate.node == to);
        unless(to.is_none_or(waits), Refusal::NoSuchCandidate)?;
        let holder = view.holder.as_mut().ok_or(Refusal::UnknownName)?;
        let (token, lease) = (holder.token, self.leases.get(&holder.lease));
        // A repeated request does not extend the deadline.
        let first = holder.stepping_down.map(|before| before.deadline_ms);
        let deadline_ms = first.unwrap_or_else(|| clock_ms + lease.map_or(0, |lease| lease.ttl_ms));
        holder.stepping_down = Some(SteppingDown { to, deadline_ms });
        let holder = Some(holder.clone());
        turn.changes.push(Change::Name { name: name.clone(), holder });
        let within_ms = deadline_ms - clock_ms;
        Ok(Reply::SteppingDown { revision: self.revision, token, within_ms })
    }

    /// Returns each held lock with its lease and fencing token.
    pub(crate) fn holders(&self) -> impl Iterator<Item = (&Bytes, u64, u64)> {
        let holder_of = |view: &NameView| view.holder.as_ref().map(|it| (it.lease, it.token));
        self.names.iter().filter_map(move |(name, view)| {
            holder_of(view).map(|(lease, token)| (name, lease, token))
        })
    }

    pub(super) fn holder(&self, name: &Bytes) -> Option<&Holder> {
        self.names.get(name)?.holder.as_ref()
    }

    /// Returns the locks that a lease holds or is queued for.
    pub(super) fn names_of(&self, lease: u64) -> Vec<Bytes> {
        let leases = |view: &NameView| {
            let waiting = view.queue.iter().map(|candidate| candidate.lease);
            waiting.chain(view.holder.iter().map(|holder| holder.lease)).any(|it| it == lease)
        };
        self.names.values().filter(|view| leases(view)).map(|view| view.name.clone()).collect()
    }

    pub(super) fn keys_of(&self, lease: u64) -> usize {
        self.keys.values().filter(|item| item.lease == Some(lease)).count()
    }

    /// Returns the number of keys and locks attached to a lease.
    fn attached_count(&self, lease: u64) -> usize {
        self.keys_of(lease) + self.names_of(lease).len()
    }

    /// Returns the total size of keys and values, plus a lock's name and value for each holder and
    /// candidate.
    pub(super) fn bytes(&self) -> u64 {
        let keys = self.keys.values().map(size);
        let names = self.names.values().flat_map(|NameView { name, holder, queue }| {
            let values = holder.iter().map(|it| &it.value).chain(queue.iter().map(|it| &it.value));
            values.map(|value| name.len() + value.len())
        });
        keys.chain(names).sum::<usize>() as u64
    }
}

/// Returns the size of a key and its value, in bytes.
pub(super) fn size(item: &Item) -> usize {
    item.key.len() + item.value.len()
}

fn unless(holds: bool, refusal: Refusal) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(refusal) }
}

fn relates<T: Ord>(one: &T, relation: Relation, other: &T) -> bool {
    match relation {
        Relation::Equal => one == other,
        Relation::NotEqual => one != other,
        Relation::Less => one < other,
        Relation::Greater => one > other,
    }
}

fn writes_each_once(ops: &[Op]) -> bool {
    let written = |op: &Op| match op {
        Op::Put { key, .. } | Op::Delete { key } => Some(key.clone()),
        Op::Get { .. } => None,
    };
    let mut keys: Vec<Bytes> = ops.iter().filter_map(written).collect();
    keys.sort_unstable();
    keys.is_sorted_by(|one, next| one < next)
}
