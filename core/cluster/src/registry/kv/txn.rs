//! Nested transactions over ranges.
//!
//! All comparisons see the state before the first operation. Every check, including those of reads,
//! precedes the first write and runs on every node, so a refusal needs no rollback and no node can
//! disagree about it.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedSet;

use super::{
    Branch, Compare, Error, Keys, MAX_KEY_BYTES, MAX_VALUE_BYTES, Op, Operand, PendingRead, Put,
    RESERVED_PREFIX, Reply, Select, Txn,
};
use crate::registry::command::kv::PART_BYTES;
use crate::registry::keys::Value;
use crate::registry::{ApplyContext, Item, MAX_OPS, Refusal, Registry};

/// The result of one part of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Outcome {
    /// Whether all comparisons of a branch were true. The outcomes of its operations follow.
    Branch(bool),
    /// A read, which the caller still has to run.
    Select(Box<PendingRead>),
    /// A put, with the item that it replaced.
    Put(Option<Item>),
    /// A deletion.
    Deleted {
        /// The number of deleted keys.
        count: u64,
        /// The deleted items, if they were requested.
        previous: Vec<Item>,
    },
}

/// The keys that some operations may put, and the ranges that they may delete.
#[derive(Default)]
struct Writes<'a> {
    puts: SortedSet<&'a Bytes>,
    deletes: Vec<&'a Keys>,
}

impl Writes<'_> {
    fn conflicts_with(&self, key: &Bytes) -> bool {
        self.puts.contains(key) || self.deletes.iter().any(|keys| keys.contains(key))
    }
}

impl Txn {
    /// Creates a transaction without conditions.
    #[must_use]
    pub fn of(then: Vec<Op>) -> Txn {
        Txn { root: Branch { then, ..Branch::default() }, ..Txn::default() }
    }

    /// Adds a nested branch, and returns the operation that runs it.
    pub fn nest(&mut self, branch: Branch) -> Op {
        self.nested.push(branch);
        Op::Nested(self.nested.len() as u32 - 1)
    }

    /// Iterates over the operations of all branches.
    pub fn ops(&self) -> impl Iterator<Item = &Op> {
        self.branches().flat_map(|branch| branch.then.iter().chain(&branch.otherwise))
    }

    /// Iterates over the outermost branch and the nested ones.
    pub fn branches(&self) -> impl Iterator<Item = &Branch> {
        [&self.root].into_iter().chain(&self.nested)
    }

    /// Returns whether no branch writes.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.ops().all(|op| matches!(op, Op::Select(_) | Op::Nested(_)))
    }

    pub(in crate::registry) fn bytes(&self) -> usize {
        let compared =
            self.branches().flat_map(|branch| &branch.compare).map(|it| match &it.operand {
                Operand::Value(value) => it.keys.bytes() + value.len(),
                _ => it.keys.bytes(),
            });
        let ops = self.ops().map(|op| match op {
            Op::Select(Select { keys, .. }) | Op::Delete { keys, .. } => keys.bytes(),
            Op::Put(put) => put.key.len() + put.value.as_ref().map_or(0, Bytes::len),
            Op::Nested(_) => 0,
        });
        let fence = self.fence.iter().map(|fence| fence.name.len());
        let parts = compared.chain(ops).chain(fence).chain(self.branches().map(|_| 0));
        parts.map(|bytes| PART_BYTES + bytes).sum()
    }

    /// Checks what does not depend on the registry's state.
    ///
    /// # Errors
    ///
    /// A limit is exceeded, a key is reserved or could be written twice, or the nesting is invalid.
    pub fn validate(&self) -> Result<(), Error> {
        self.check_shape(&self.root, MAX_OPS, &mut SortedSet::new())?;
        self.writes(&self.root.then)?;
        self.writes(&self.root.otherwise)?;
        Ok(())
    }

    /// A nested branch may have as many operations as the branches above it have left unused.
    fn check_shape(
        &self,
        branch: &Branch,
        max_ops: usize,
        seen: &mut SortedSet<u32>,
    ) -> Result<(), Error> {
        let Branch { compare, then, otherwise } = branch;
        let widest = compare.len().max(then.len()).max(otherwise.len());
        let unused = max_ops.checked_sub(widest).ok_or(Refusal::TooManyOps)?;
        then.iter().chain(otherwise).try_for_each(|op| match op {
            Op::Put(Put { key, value, .. }) => check_put(key, value.as_deref().unwrap_or_default()),
            Op::Nested(index) => {
                let nested = self.nested.get(*index as usize).filter(|_| seen.insert(*index));
                self.check_shape(nested.ok_or(Error::Malformed)?, unused, seen)
            }
            Op::Select(_) | Op::Delete { .. } => Ok(()),
        })
    }

    /// Refuses a key that is put twice, or put and deleted. Like etcd, it overlooks deletions
    /// without an end, and those nested after a nested put. Clients may rely on that, and it is safe.
    fn writes<'a>(&'a self, ops: &'a [Op]) -> Result<Writes<'a>, Refusal> {
        let bounded = |op: &'a Op| match op {
            Op::Delete { keys: Keys::Range { end: None, .. }, .. } => None,
            Op::Delete { keys, .. } => Some(keys),
            _ => None,
        };
        let mut all =
            Writes { deletes: ops.iter().filter_map(bounded).collect(), ..Writes::default() };
        for op in ops {
            let Op::Nested(index) = op else { continue };
            let branch = &self.nested[*index as usize];
            let sides = [self.writes(&branch.then)?, self.writes(&branch.otherwise)?];
            if sides.iter().flat_map(|side| &side.puts).any(|key| all.conflicts_with(key)) {
                return Err(Refusal::DuplicateKey);
            }
            for Writes { puts, deletes } in sides {
                all.puts.extend(puts);
                all.deletes.extend(deletes);
            }
        }
        for op in ops {
            let Op::Put(Put { key, .. }) = op else { continue };
            if all.conflicts_with(key) {
                return Err(Refusal::DuplicateKey);
            }
            all.puts.insert(key);
        }
        Ok(all)
    }
}

pub(super) fn check_put(key: &[u8], value: &[u8]) -> Result<(), Error> {
    match () {
        () if !(1..=MAX_KEY_BYTES).contains(&key.len()) => Err(Refusal::BadKey.into()),
        () if value.len() > MAX_VALUE_BYTES => Err(Refusal::BadValue.into()),
        () if key.starts_with(RESERVED_PREFIX) => Err(Error::Reserved),
        () => Ok(()),
    }
}

/// One step of a transaction, once its comparisons have been evaluated.
enum Planned<'a> {
    Branch(bool),
    Select(&'a Select),
    Put(&'a Put),
    Delete(&'a Keys, bool),
}

impl Registry {
    /// Executes a [read-only](Txn::is_read_only) transaction, which needs no log entry.
    ///
    /// # Errors
    ///
    /// The transaction is invalid or can write, or it reads a revision that is not retained.
    pub fn read_txn(&self, txn: &Txn) -> Result<Reply, Error> {
        let outcome = |step| match step {
            Planned::Branch(held) => Ok(Outcome::Branch(held)),
            Planned::Select(select) => Ok(Outcome::Select(Box::new(self.select(select.clone())?))),
            Planned::Put(_) | Planned::Delete(..) => Err(Error::Malformed),
        };
        let outcomes = self.plan_txn(txn)?.into_iter().map(outcome).collect::<Result<_, _>>()?;
        Ok(Reply { revision: self.revision, outcomes })
    }

    pub(super) fn execute_txn(
        &mut self,
        turn: &mut ApplyContext,
        txn: &Txn,
    ) -> Result<Vec<Outcome>, Error> {
        let plan = self.plan_txn(txn)?;
        self.check_plan(&plan)?;
        let mut outcomes = Vec::with_capacity(plan.len());
        for step in plan {
            outcomes.push(match step {
                Planned::Branch(held) => Outcome::Branch(held),
                Planned::Select(_) if !turn.is_local => continue,
                Planned::Select(select) => {
                    Outcome::Select(Box::new(self.pending_read(select.clone(), true)))
                }
                Planned::Put(put) => self.execute_put(turn, put),
                Planned::Delete(keys, previous) => {
                    self.delete_range(turn, keys, previous && turn.is_local)
                }
            });
        }
        Ok(outcomes)
    }

    fn plan_txn<'a>(&self, txn: &'a Txn) -> Result<Vec<Planned<'a>>, Error> {
        txn.validate()?;
        self.check_fence(txn.fence.as_ref())?;
        let mut plan = Vec::new();
        self.plan_branch(txn, &txn.root, &mut plan);
        Ok(plan)
    }

    fn plan_branch<'a>(&self, txn: &'a Txn, branch: &'a Branch, plan: &mut Vec<Planned<'a>>) {
        let held = branch.compare.iter().all(|compare| self.holds(compare));
        plan.push(Planned::Branch(held));
        for op in if held { &branch.then } else { &branch.otherwise } {
            match op {
                Op::Select(select) => plan.push(Planned::Select(select)),
                Op::Put(put) => plan.push(Planned::Put(put)),
                Op::Delete { keys, previous } => plan.push(Planned::Delete(keys, *previous)),
                Op::Nested(index) => self.plan_branch(txn, &txn.nested[*index as usize], plan),
            }
        }
    }

    fn holds(&self, Compare { keys, relation, operand }: &Compare) -> bool {
        let holds = |value: &Value| {
            let signed = |own: u64, other: &i64| i128::from(own).cmp(&i128::from(*other));
            relation.holds(match operand {
                Operand::Version(other) => signed(value.version, other),
                Operand::Created(other) => signed(value.create_revision, other),
                Operand::Modified(other) => signed(value.mod_revision, other),
                Operand::Value(other) => value.value.cmp(other),
                Operand::Lease(other) => value.lease.unwrap_or(0).cmp(other),
            })
        };
        let mut values = keys.spans().flat_map(|span| self.keys.range(span)).peekable();
        match values.peek() {
            Some(_) => values.all(|(_, value)| holds(value)),
            None => !matches!(operand, Operand::Value(_)) && holds(&Value::default()),
        }
    }

    fn check_plan(&self, plan: &[Planned<'_>]) -> Result<(), Error> {
        let mut puts = Vec::new();
        for step in plan {
            let Planned::Put(Put { key, value, lease, keeps_lease }) = step else { continue };
            let existing = || self.keys.get(key).ok_or(Error::KeyNotFound);
            let bytes = value
                .as_ref()
                .map_or_else(|| existing().map(|it| it.value.len()), |it| Ok(it.len()))?;
            let lease = if *keeps_lease { existing()?.lease } else { *lease };
            if lease.is_some_and(|id| !self.leases.contains_key(&id)) {
                return Err(Refusal::UnknownLease.into());
            }
            puts.push((key, bytes, lease));
        }
        self.check_capacity(puts.into_iter())?;
        plan.iter().try_for_each(|step| match step {
            // The entry itself has taken a revision, which its sender cannot have seen.
            Planned::Select(Select { revision: Some(at), .. }) if *at >= self.revision => {
                Err(Error::FutureRevision { current: self.revision - 1 })
            }
            Planned::Select(Select { revision: Some(at), .. }) => self.check_revision(*at),
            _ => Ok(()),
        })
    }

    fn execute_put(&mut self, turn: &mut ApplyContext, put: &Put) -> Outcome {
        let before = self.keys.get(&put.key);
        let value = put.value.as_ref().or(before.map(|it| &it.value)).cloned().unwrap_or_default();
        let lease = if put.keeps_lease { before.and_then(|it| it.lease) } else { put.lease };
        let previous = before.filter(|_| turn.is_local).map(|it| it.item(&put.key));
        self.store(turn, &put.key, self.successor(before, value, lease));
        Outcome::Put(previous)
    }

    fn delete_range(&mut self, turn: &mut ApplyContext, keys: &Keys, wants_items: bool) -> Outcome {
        let found = || keys.spans().flat_map(|span| self.keys.range(span));
        let previous =
            found().take_while(|_| wants_items).map(|(key, value)| value.item(key)).collect();
        let doomed: Vec<Bytes> = found().map(|(key, _)| key.clone()).collect();
        for key in &doomed {
            self.delete(turn, key);
        }
        Outcome::Deleted { count: doomed.len() as u64, previous }
    }
}
