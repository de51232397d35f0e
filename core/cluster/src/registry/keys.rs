//! Keys and values: put, delete, transactions, lists.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedSet;

use super::command::{Change, Compare, Fence, Op, Refusal, Relation, Subject};
use super::query::{Item, Outcome, Reply};
use super::{ApplyContext, MAX_ITEM_BYTES, MAX_ITEMS, Name, Registry, ensure, page};

/// A key's value and metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct Value {
    pub(super) value: Bytes,
    pub(super) create_revision: u64,
    pub(super) mod_revision: u64,
    pub(super) version: u64,
    pub(super) lease: Option<u64>,
}

impl Value {
    pub(super) fn item(&self, key: &Bytes) -> Item {
        Item {
            key: key.clone(),
            value: self.value.clone(),
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            lease: self.lease,
        }
    }
}

impl Registry {
    /// Checks that a write's fencing token, if it has one, belongs to the lock's current holder.
    pub(super) fn check_fence(&self, fence: Option<&Fence>) -> Result<(), Refusal> {
        let Some(Fence { name, token }) = fence else { return Ok(()) };
        let current = self.holder(name).map(|holder| holder.token);
        bug!(older_tokens_pass => if current.is_some_and(|current| current >= *token) { return Ok(()) });
        if current == Some(*token) { Ok(()) } else { Err(Refusal::StaleToken { current }) }
    }

    pub(super) fn check_previous(&self, key: &Bytes, previous: Option<u64>) -> Result<(), Refusal> {
        let current = self.keys.get(key).map_or(0, |value| value.mod_revision);
        bug!(deleted_key_matches_any_revision => if current == 0 { return Ok(()) });
        match previous {
            Some(previous) if previous != current => Err(Refusal::StaleRevision { current }),
            _ => Ok(()),
        }
    }

    /// Sets a key's value and returns its new version. On an error nothing has changed.
    pub(super) fn put(
        &mut self,
        turn: &mut ApplyContext,
        key: &Bytes,
        value: &Bytes,
        lease: Option<u64>,
    ) -> Result<u64, Refusal> {
        let limits = self.limits();
        if key.is_empty() || key.len() > limits.key_bytes {
            return Err(Refusal::BadKey);
        }
        if value.len() > limits.value_bytes {
            return Err(Refusal::BadValue);
        }
        let before = self.keys.get(key);
        let freed = before.map_or(0, |before| key.len() + before.value.len());
        let bytes = self.bytes - freed as u64 + (key.len() + value.len()) as u64;
        let lease_before = before.and_then(|before| before.lease);
        bug!(key_keeps_its_old_lease => let lease = lease.or(lease_before));
        // The quota may have been lowered, and a write that frees space is still allowed.
        let is_over_quota = bytes > self.quota_for(key) && bytes > self.bytes;
        if is_over_quota || (before.is_none() && self.keys.len() >= limits.keys) {
            return Err(Refusal::Full);
        }
        if let Some(id) = lease
            && lease_before != lease
        {
            let lease = self.leases.get(&id).ok_or(Refusal::UnknownLease)?;
            if lease.attachment_count() >= limits.per_lease {
                return Err(Refusal::TooManyPerLease);
            }
        }
        let value = self.successor(before, value.clone(), lease);
        let version = value.version;
        self.store(turn, key, value);
        Ok(version)
    }

    /// Returns the version that a put creates after `before`.
    pub(super) fn successor(
        &self,
        before: Option<&Value>,
        value: Bytes,
        lease: Option<u64>,
    ) -> Value {
        let (create_revision, version) = before
            .map_or((self.revision, 1), |before| (before.create_revision, before.version + 1));
        Value { value, create_revision, mod_revision: self.revision, version, lease }
    }

    /// Writes a value that has passed all checks.
    pub(super) fn store(&mut self, turn: &mut ApplyContext, key: &Bytes, value: Value) {
        let lease = value.lease;
        self.bytes += (key.len() + value.value.len()) as u64;
        turn.changes.push(Change::Put(value.item(key)));
        let before = self.keys.insert(key.clone(), value);
        self.bytes -= before.as_ref().map_or(0, |before| key.len() + before.value.len()) as u64;
        let lease_before = before.as_ref().and_then(|before| before.lease);
        if lease_before != lease {
            self.detach(key, lease_before);
            if let Some(lease) = lease.and_then(|id| self.leases.get_mut(&id)) {
                lease.keys.insert(key.clone(), ());
            }
        }
        self.supersede(key, before);
    }

    /// Deletes a key and returns whether it existed.
    pub(super) fn delete(&mut self, turn: &mut ApplyContext, key: &Bytes) -> bool {
        let Some(before) = self.keys.remove(key) else { return false };
        self.bytes -= (key.len() + before.value.len()) as u64;
        self.detach(key, before.lease);
        turn.changes.push(Change::Deleted { key: key.clone() });
        self.supersede(key, Some(before));
        true
    }

    /// Detaches a key from its lease.
    fn detach(&mut self, key: &Bytes, lease: Option<u64>) {
        if let Some(lease) = lease.and_then(|id| self.leases.get_mut(&id)) {
            lease.keys.remove(key);
        }
    }

    /// Runs one branch of a transaction atomically.
    pub(super) fn txn(
        &mut self,
        turn: &mut ApplyContext,
        compare: &[Compare],
        then: &[Op],
        otherwise: &[Op],
    ) -> Result<Reply, Refusal> {
        let limits = self.limits();
        if [compare.len(), then.len(), otherwise.len()].into_iter().any(|len| len > limits.ops) {
            return Err(Refusal::TooManyOps);
        }
        writes_once(then)?;
        writes_once(otherwise)?;
        let succeeded = compare.iter().all(|compare| self.evaluate(compare));
        let (before, changes) = (self.clone(), turn.changes.len());
        let steps = if succeeded { then } else { otherwise };
        let outcomes: Result<Vec<Outcome>, Refusal> =
            steps.iter().map(|op| self.apply_op(turn, op)).collect();
        let got = |outcome: &Outcome| match outcome {
            Outcome::Got(Some(item)) => item.key.len() + item.value.len(),
            _ => 0,
        };
        let fits =
            |outcomes: &Vec<Outcome>| outcomes.iter().map(got).sum::<usize>() <= limits.read_bytes;
        match outcomes.and_then(|o| if fits(&o) { Ok(o) } else { Err(Refusal::ReadsTooMuch) }) {
            Ok(outcomes) => Ok(Reply::Txn { revision: self.revision, held: succeeded, outcomes }),
            Err(refusal) => {
                bug!(refused_transaction_leaves_its_first_steps => return Err(refusal));
                *self = before;
                turn.changes.truncate(changes);
                Err(refusal)
            }
        }
    }

    fn apply_op(&mut self, turn: &mut ApplyContext, op: &Op) -> Result<Outcome, Refusal> {
        Ok(match op {
            Op::Put { key, value, lease } => {
                Outcome::Put { version: self.put(turn, key, value, *lease)? }
            }
            Op::Delete { key } => Outcome::Deleted { existed: self.delete(turn, key) },
            Op::Get { key } => Outcome::Got(self.item(key)),
        })
    }

    fn evaluate(&self, Compare { key, subject, relation }: &Compare) -> bool {
        let value = self.keys.get(key);
        let ordering = match subject {
            Subject::CreateRevision(than) => value.map_or(0, |v| v.create_revision).cmp(than),
            Subject::ModRevision(than) => value.map_or(0, |v| v.mod_revision).cmp(than),
            Subject::Version(than) => value.map_or(0, |v| v.version).cmp(than),
            Subject::Value(than) => match value {
                Some(value) => value.value.cmp(than),
                // A missing key is unequal to every value.
                None => return *relation == Relation::NotEqual,
            },
        };
        relation.holds(ordering)
    }

    pub(super) fn item(&self, key: &Bytes) -> Option<Item> {
        self.keys.get(key).map(|value| value.item(key))
    }

    /// Every key with its value, in key order.
    pub fn items(&self) -> impl Iterator<Item = Item> {
        self.keys.iter().map(|(key, value)| value.item(key))
    }

    pub(super) fn list(
        &self,
        prefix: &Bytes,
        after: Option<&Bytes>,
        limit: u32,
        keys_only: bool,
    ) -> Reply {
        let limit = MAX_ITEMS::get().min(limit as usize);
        let (mut items, mut bytes, mut more) = (Vec::new(), 0, false);
        for (key, value) in page(&self.keys, prefix, after) {
            let mut item = value.item(key);
            if keys_only {
                item.value = Bytes::new();
            }
            bytes += item.key.len() + item.value.len();
            if items.len() == limit || (bytes > MAX_ITEM_BYTES::get() && !items.is_empty()) {
                more = true;
                bug!(cut_lists_seem_whole => more = items.len() == limit);
                break;
            }
            items.push(item);
        }
        Reply::Items { revision: self.revision, items, more }
    }

    pub(super) fn validate_keys(&self) -> Result<(), &'static str> {
        let keys = self.keys.iter().map(|(key, value)| key.len() + value.value.len());
        let names = self.names.iter().flat_map(|(name, Name { holder, queue })| {
            let values = holder.iter().map(|holder| &holder.value);
            values.chain(queue.iter().map(|c| &c.value)).map(move |value| name.len() + value.len())
        });
        let bytes = keys.chain(names).sum::<usize>() as u64;
        ensure(self.bytes == bytes, "the byte count of keys, lock names and values is wrong")?;
        let limits = self.limits();
        ensure(
            self.keys.len() <= limits.keys && self.bytes <= self.level.limits().bytes,
            "there are too many keys or bytes",
        )?;
        for (key, value) in &self.keys {
            let Value { create_revision, mod_revision, version, .. } = *value;
            ensure(mod_revision <= self.revision, "a key's revision is above the registry's")?;
            // A key is written at most once per revision.
            let most = mod_revision.checked_sub(create_revision).map(|more| more + 1);
            ensure(
                most.is_some_and(|most| version <= most),
                "a key's version is too high for its revisions",
            )?;
            let lease = value.lease.map(|id| self.leases.get(&id));
            let hangs = lease.is_none_or(|lease| lease.is_some_and(|l| l.keys.contains_key(key)));
            ensure(hangs, "a key's lease does not exist or does not list the key")?;
        }
        Ok(())
    }
}

/// Checks that no key is written twice, since a transaction has a single revision.
fn writes_once(ops: &[Op]) -> Result<(), Refusal> {
    let mut written = SortedSet::new();
    let mut first = |op: &Op| match op {
        Op::Put { key, .. } | Op::Delete { key } => written.insert(key.clone()),
        Op::Get { .. } => true,
    };
    if ops.iter().all(&mut first) { Ok(()) } else { Err(Refusal::DuplicateKey) }
}
