//! A sequential store that keeps a full copy of every revision, and executes any request.

use bytes::Bytes;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::registry::kv::{
    self, Branch, CHOSEN_LEASES, Command, Compare, Keys, MAX_REVISION, Op, Operand, Outcome, Put,
    RESERVED_PREFIX, Select, SortBy, Txn,
};
use quorate_core::registry::{Item, MAX_OPS, Relation};

/// What a client sees of one part of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Held(bool),
    Read { count: u64, more: bool, items: Vec<Item> },
    Replaced(Option<Item>),
    Deleted(u64, Vec<Item>),
}

/// The result of a command, or the reason why it must be refused.
pub(super) type Verdict = Result<Vec<Part>, &'static str>;

/// A change as a watch reports it: the revision, the key, the new item and the previous one.
pub(super) type KeyChange = (u64, Bytes, Option<Item>, Option<Item>);

type State = SortedMap<Bytes, Item>;

impl From<Outcome> for Part {
    fn from(outcome: Outcome) -> Part {
        match outcome {
            Outcome::Branch(held) => Part::Held(held),
            Outcome::Select(read) => {
                let items = read.run();
                Part::Read { count: items.count, more: items.more, items: items.collect() }
            }
            Outcome::Put(previous) => Part::Replaced(previous),
            Outcome::Deleted { count, previous } => Part::Deleted(count, previous),
            other => unimplemented_by_the_model(&other),
        }
    }
}

fn unimplemented_by_the_model(what: &dyn std::fmt::Debug) -> ! {
    panic!("the sequential store must know every request and result: add {what:?}")
}

fn refuse(condition: bool, why: &'static str) -> Result<(), &'static str> {
    if condition { Err(why) } else { Ok(()) }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    /// The last log entry that the model has applied.
    pub(super) index: u64,
    pub(super) revision: u64,
    /// Whether only changes take a revision.
    pub(super) is_dense: bool,
    /// The oldest revision that can be read.
    pub(super) compacted: u64,
    /// The oldest revision that the history's quota has left.
    pub(super) trimmed: u64,
    quota_bytes: Option<u64>,
    leases: SortedSet<u64>,
    states: SortedMap<u64, State>,
    changes: Vec<KeyChange>,
}

/// The writes of one command, which count only if it succeeds.
struct Draft<'a> {
    model: &'a Model,
    state: State,
    changes: Vec<(Bytes, Option<Item>)>,
    growth: u64,
    parts: Vec<Part>,
}

fn contains(keys: &Keys, key: &Bytes) -> bool {
    let is_within = match keys {
        Keys::One(one) => one == key,
        Keys::Range { start, end: None } => start <= key,
        Keys::Range { start, end: Some(end) } => (start..end).contains(&key),
    };
    is_within && !key.starts_with(RESERVED_PREFIX)
}

fn within(state: &State, keys: &Keys) -> Vec<Item> {
    state.values().filter(|item| contains(keys, &item.key)).cloned().collect()
}

fn read(state: &State, select: &Select) -> Part {
    let Select { keys, revision: _, limit, sort_by, descending, created, modified } = select;
    let mut items = within(state, keys);
    let count = items.len() as u64;
    items.retain(|it| created.contains(&it.create_revision) && modified.contains(&it.mod_revision));
    let attribute = |item: &Item| match sort_by {
        SortBy::Key => (0, item.key.clone()),
        SortBy::Version => (item.version, Bytes::new()),
        SortBy::Created => (item.create_revision, Bytes::new()),
        SortBy::Modified => (item.mod_revision, Bytes::new()),
        SortBy::Value => (0, item.value.clone()),
    };
    items.sort_by(|a, b| {
        let (low, high) = if *descending { (b, a) } else { (a, b) };
        attribute(low).cmp(&attribute(high))
    });
    let more = limit.is_some_and(|limit| items.len() as u64 > limit);
    items.truncate(limit.map_or(usize::MAX, |limit| limit as usize));
    Part::Read { count, more, items }
}

fn holds(state: &State, Compare { keys, relation, operand }: &Compare) -> bool {
    let holds = |item: Option<&Item>| {
        let number =
            |own: fn(&Item) -> u64, other: i128| i128::from(item.map_or(0, own)).cmp(&other);
        let ordering = match (operand, item) {
            (Operand::Version(other), _) => number(|it| it.version, (*other).into()),
            (Operand::Created(other), _) => number(|it| it.create_revision, (*other).into()),
            (Operand::Modified(other), _) => number(|it| it.mod_revision, (*other).into()),
            (Operand::Lease(other), _) => number(|it| it.lease.unwrap_or(0), (*other).into()),
            (Operand::Value(other), Some(item)) => item.value.cmp(other),
            (Operand::Value(_), None) => return false,
        };
        match relation {
            Relation::Less => ordering.is_lt(),
            Relation::Equal => ordering.is_eq(),
            Relation::NotEqual => ordering.is_ne(),
            Relation::Greater => ordering.is_gt(),
        }
    };
    let items = within(state, keys);
    if items.is_empty() { holds(None) } else { items.iter().all(|item| holds(Some(item))) }
}

/// Returns whether a transaction has any flaw for which it may be refused unseen. etcd's rules
/// overlook some of them.
fn is_flawed(txn: &Txn) -> bool {
    let puts = txn.ops().filter_map(|op| if let Op::Put(put) = op { Some(&put.key) } else { None });
    let writes = |key: &Bytes, op: &Op| match op {
        Op::Put(put) => put.key == *key,
        Op::Delete { keys, .. } => contains(keys, key),
        _ => false,
    };
    let uses = |index: usize| txn.ops().filter(|op| **op == Op::Nested(index as u32)).count();
    let is_missing = |op: &Op| matches!(op, Op::Nested(at) if *at as usize >= txn.nested.len());
    let is_bad = |key| !is_valid(key) || txn.ops().filter(|op| writes(key, op)).count() > 1;
    puts.into_iter().any(is_bad)
        || txn.ops().any(is_missing)
        || (0..txn.nested.len()).any(|index| uses(index) > 1)
        || txn.ops().count() + txn.branches().map(|it| it.compare.len()).sum::<usize>() > MAX_OPS
}

fn is_valid(key: &Bytes) -> bool {
    !key.is_empty() && !key.starts_with(RESERVED_PREFIX)
}

impl Draft<'_> {
    fn store(&mut self, item: Item) -> Result<(), &'static str> {
        let has_lease = item.lease.is_none_or(|id| self.model.leases.contains(&id));
        refuse(!is_valid(&item.key) || !has_lease, "its key is invalid, or its lease is unknown")?;
        let bytes = |item: &Item| (item.key.len() + item.value.len()) as u64;
        let before = self.model.state(u64::MAX);
        self.growth += bytes(&item).saturating_sub(before.get(&item.key).map_or(0, bytes));
        let total = before.values().map(bytes).sum::<u64>() + self.growth;
        let is_full = self.growth > 0 && self.model.quota_bytes.is_some_and(|most| total > most);
        refuse(is_full, "it exceeds the quota")?;
        self.changes.push((item.key.clone(), Some(item.clone())));
        self.state.insert(item.key.clone(), item);
        Ok(())
    }

    fn delete(&mut self, keys: &Keys) -> Vec<Item> {
        let items = within(&self.state, keys);
        self.state.retain(|key, _| !contains(keys, key));
        self.changes.extend(items.iter().map(|item| (item.key.clone(), None)));
        items
    }

    fn put(&mut self, Put { key, value, lease, keeps_lease }: &Put) -> Result<Part, &'static str> {
        refuse(
            self.changes.iter().any(|it| it.0 == *key && it.1.is_some()),
            "it puts a key twice",
        )?;
        let is_new = !self.model.state(u64::MAX).contains_key(key);
        refuse(is_new && (value.is_none() || *keeps_lease), "it keeps a part of a missing key")?;
        let (old, revision) = (self.state.get(key).cloned(), self.model.revision);
        self.store(Item {
            key: key.clone(),
            value: value.clone().or(old.clone().map(|it| it.value)).unwrap_or_default(),
            create_revision: old.as_ref().map_or(revision, |it| it.create_revision),
            mod_revision: revision,
            version: old.as_ref().map_or(1, |it| it.version + 1),
            lease: if *keeps_lease { old.as_ref().and_then(|it| it.lease) } else { *lease },
        })?;
        Ok(Part::Replaced(old))
    }

    fn run(&mut self, txn: &Txn, branch: &Branch) -> Result<(), &'static str> {
        let Branch { compare, then, otherwise } = branch;
        refuse(compare.len() > MAX_OPS, "it has too many comparisons")?;
        let held = compare.iter().all(|it| holds(self.model.state(u64::MAX), it));
        self.parts.push(Part::Held(held));
        let ops = if held { then } else { otherwise };
        let deletes = |op: &Op, key| match op {
            Op::Delete { keys: Keys::Range { end: None, .. }, .. } => false,
            Op::Delete { keys, .. } => contains(keys, key),
            _ => false,
        };
        for op in ops {
            let part = match op {
                Op::Select(select) if select.revision.is_none() => read(&self.state, select),
                Op::Select(select) => self.model.select(select, self.model.revision - 1)?,
                Op::Put(put) if ops.iter().any(|op| deletes(op, &put.key)) => {
                    return Err("it puts and deletes a key");
                }
                Op::Put(put) => self.put(put)?,
                Op::Delete { keys, previous } => {
                    let items = self.delete(keys);
                    Part::Deleted(items.len() as u64, if *previous { items } else { Vec::new() })
                }
                Op::Nested(index) => {
                    self.run(txn, &txn.nested[*index as usize])?;
                    continue;
                }
            };
            self.parts.push(part);
        }
        Ok(())
    }

    fn import(&mut self, items: &[Item], deleted: &[Bytes]) -> Result<(), &'static str> {
        refuse(!items.is_sorted_by(|a, b| a.key < b.key), "its keys are out of order")?;
        deleted.iter().for_each(|key| drop(self.delete(&Keys::One(key.clone()))));
        items.iter().try_for_each(|item| {
            let is_past = (item.create_revision..self.model.revision).contains(&item.mod_revision);
            refuse(!is_past || item.create_revision == 0, "its revisions are impossible")?;
            let writes = 1..=item.mod_revision - item.create_revision + 1;
            refuse(!writes.contains(&item.version), "its version is impossible")?;
            self.store(item.clone())
        })
    }
}

impl Model {
    fn state(&self, revision: u64) -> &State {
        static EMPTY: State = State::new();
        self.states.range(..=revision).next_back().map_or(&EMPTY, |(_, state)| state)
    }

    pub(super) fn items(&self, keys: &Keys, revision: u64) -> Vec<Item> {
        within(self.state(revision), keys)
    }

    /// Reads from a store whose newest revision is `newest`.
    pub(super) fn select(&self, select: &Select, newest: u64) -> Result<Part, &'static str> {
        let at = select.revision.unwrap_or(newest);
        refuse(
            !(self.compacted.max(self.trimmed)..=newest).contains(&at),
            "it reads a revision that is not retained",
        )?;
        Ok(self.read_at(select, at))
    }

    pub(super) fn read_at(&self, select: &Select, revision: u64) -> Part {
        read(self.state(revision), select)
    }

    pub(super) fn changes(&self, keys: &Keys, from: u64) -> impl Iterator<Item = KeyChange> {
        self.changes.iter().filter(move |it| it.0 >= from && contains(keys, &it.1)).cloned()
    }

    /// Returns the store that has these keys at `revision`.
    pub(super) fn of(items: impl Iterator<Item = Item>, revision: u64) -> Model {
        let states = [(0, items.map(|it| (it.key.clone(), it)).collect())].into_iter().collect();
        Model { index: revision, revision, states, ..Model::default() }
    }

    /// Applies an entry that ends a lease.
    pub(super) fn revoke(&mut self, lease: u64) {
        self.leases.remove(&lease);
        let leased = self.state(u64::MAX).values().filter(|it| it.lease == Some(lease));
        let delete = |it: &Item| Op::Delete { keys: Keys::One(it.key.clone()), previous: false };
        let deletion = Command::Txn(Txn::of(leased.map(delete).collect()));
        self.apply(&deletion).expect("a lease has few keys");
    }

    /// Applies an entry without a command.
    pub(super) fn pass(&mut self) {
        self.index += 1;
        self.revision += u64::from(!self.is_dense);
    }

    /// Applies the command of the next entry.
    pub(super) fn apply(&mut self, command: &Command) -> Verdict {
        self.index += 1;
        self.revision += 1;
        let changes = self.changes.len();
        let verdict = self.execute(command);
        let starts_history = matches!(command, Command::Import { .. } | Command::Advance(_));
        if self.is_dense && self.changes.len() == changes && !starts_history {
            self.states.remove(&self.revision);
            self.revision -= 1;
        }
        verdict
    }

    fn execute(&mut self, command: &Command) -> Verdict {
        let (revision, state) = (self.revision, self.state(u64::MAX).clone());
        let (changes, parts) = Default::default();
        let mut draft = Draft { model: self, state, changes, growth: 0, parts };
        match command {
            Command::Txn(txn @ Txn { root, nested: _, fence }) => {
                refuse(txn.validate().is_err() && is_flawed(txn), "it is invalid")?;
                refuse(fence.is_some(), "nobody holds its lock")?;
                draft.run(txn, root)?;
            }
            Command::Import { items, deleted } => draft.import(items, deleted)?,
            other => return self.configure(other).map(|()| Vec::new()),
        }
        let Draft { state, changes, parts, .. } = draft;
        for (key, item) in changes {
            let is_created = item.as_ref().is_some_and(|it| it.version == 1);
            let previous = self.state(u64::MAX).get(&key).filter(|_| !is_created).cloned();
            self.changes.push((revision, key, item, previous));
        }
        self.states.insert(revision, state);
        if let Command::Import { .. } = command {
            self.compacted = revision;
        }
        Ok(parts)
    }

    fn configure(&mut self, command: &kv::Command) -> Result<(), &'static str> {
        match *command {
            Command::Compact(floor) => {
                let is_newer = floor > self.compacted || self.compacted == 0;
                refuse(!is_newer || floor >= self.revision, "its revision is not retained")?;
                self.compacted = floor;
            }
            Command::Grant { lease, ttl_ms, node: _ } => {
                let is_granted = lease > CHOSEN_LEASES && ttl_ms > 0 && self.leases.insert(lease);
                refuse(!is_granted, "its lease exists, or is invalid")?;
            }
            Command::SetQuota { bytes, .. } => self.quota_bytes = bytes.or(self.quota_bytes),
            Command::Advance(revision) => {
                refuse(revision >= MAX_REVISION, "its revision is too high")?;
                self.revision = self.revision.max(revision);
                self.compacted = self.revision;
            }
            _ => unimplemented_by_the_model(command),
        }
        Ok(())
    }
}
