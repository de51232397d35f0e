//! Checks linearizability: whether some sequential order of all operations respects real time and
//! explains every response.
//!
//! The definition is from Herlihy and Wing (*Linearizability*, 1990). The search is that of Wing
//! and Gong (*Testing and verifying concurrent objects*, 1993), with Lowe's memoization (*Testing
//! for linearizability*, 2017). It scans the history, and at each invocation tries to linearize
//! that operation. If the model returns the response that the client received, the operation is
//! removed and the scan restarts. If the scan reaches the *response* of an operation that is not
//! linearized yet, the last choice was wrong, and the search backtracks. Two sequences of choices
//! that removed the same operations and produced the same model state have the same continuations,
//! so each such pair is explored once.
//!
//! An open operation has no response, so it may be linearized at any later point or never. This
//! makes histories with faults expensive: twenty open operations have a million subsets that may
//! have taken effect. Two rules prune the search. First, an open operation is tried only after the
//! answered ones, and only if it changes the state. Second, a branch is skipped if an earlier
//! branch reached the same point with a subset of its open operations, because that branch can do
//! everything that this one can.
//!
//! Linearizability is *local*: a history of many objects is linearizable if and only if each
//! object's history is (Herlihy and Wing; used as an optimization by Horn and Kroening, *Faster
//! linearizability checking via P-compositionality*, 2015). The history is therefore split by
//! [`Model::key`] first.
//!
//! The problem is NP-complete (Gibbons and Korach, 1997), so the work is bounded. Reaching the
//! bound returns [`Verdict::Unknown`], never a pass.
//!
//! **Counterexamples.** Linearizability is prefix-closed, so binary search finds the first response
//! at which the history stops being linearizable. The checker then looks for the shortest window
//! that ends at this response and has no valid order from *any* of the object states seen during
//! the search. Such a window is a self-contained counterexample, typically two or three operations
//! out of thousands. If there is none, the window starts at the beginning of the history.

use core::fmt::{self, Debug};
use core::hash::{Hash, Hasher};
use core::marker::PhantomData;

use quorate_machine::sorted::SortedMap;

use super::{Completion, History, Model, OpId, Operation, Verdict};
use crate::trace::TraceHasher;
use crate::violation::{report, show};

/// A work limit that suffices for thousands of operations from a dozen concurrent clients, and
/// takes at most a few seconds.
pub const WORK_MAX: u64 = 5_000_000;

/// A counterexample to linearizability: operations that have no valid order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window<K, C, R> {
    /// The object that the operations access.
    pub key: K,
    /// The operations, in invocation order. The window ends at the culprit's response, so
    /// operations that completed later appear as open.
    pub operations: Vec<Operation<C, R>>,
    /// The first operation whose response no order can explain.
    pub culprit: OpId,
    /// Position in the history at which the window begins. Operations invoked earlier may have
    /// taken effect before the window.
    pub begin: u64,
    /// Whether the window starts at the beginning of the history. If so, it is a counterexample
    /// only for the object's initial state.
    pub from_start: bool,
}

impl<K: Debug, C: Debug, R: Debug> fmt::Display for Window<K, C, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = if self.from_start { "the initial state" } else { "some earlier state" };
        let key = show(&self.key);
        f.write_str(&report(
            &"linearizability: operations must appear to take effect atomically, in real-time order",
            &format!("a valid order of the operations below on key {key}, starting from {start}"),
            &format!("no order of them explains the response to #{}", self.culprit.0),
        ))?;
        for operation in &self.operations {
            let Operation { id: OpId(id), client, node, call, at, .. } = operation;
            write!(f, "\n  #{id} client {client} at node {node}, {at}: {} -> ", show(call))?;
            match &operation.completion {
                Completion::Answered { at, response, .. } => {
                    write!(f, "{} at {at}", show(response))?;
                }
                Completion::Failed => f.write_str("failed")?,
                Completion::Open => f.write_str("no response")?,
            }
            if operation.invoked < self.begin {
                f.write_str(" (may have taken effect before this window)")?;
            }
            if operation.id == self.culprit {
                f.write_str("  <- cannot be explained")?;
            }
        }
        Ok(())
    }
}

type OperationOf<M> = Operation<<M as Model>::Call, <M as Model>::Response>;

/// The [`Window`] type for the model `M`.
pub type WindowOf<M> = Window<<M as Model>::Key, <M as Model>::Call, <M as Model>::Response>;

/// Checks whether `history` is linearizable for objects with the initial state `start`. Applies the
/// model at most `work_max` times per key.
#[must_use]
pub fn check<M: Model>(
    start: &M,
    history: &History<M::Call, M::Response>,
    work_max: u64,
) -> Verdict<WindowOf<M>> {
    let mut keys: SortedMap<M::Key, Vec<OperationOf<M>>> = SortedMap::new();
    for operation in history.operations() {
        if operation.completion != Completion::Failed {
            keys.entry(M::key(&operation.call)).or_default().push(operation);
        }
    }
    let mut unknown = false;
    for (key, operations) in &keys {
        let items = items_between(operations, 0, u64::MAX);
        match OrderSearch::new(&items, work_max).run([start]) {
            SearchResult::Order => {}
            SearchResult::WorkRanOut => unknown = true,
            SearchResult::Nothing => {
                return Verdict::Violated(shortest_window(
                    start,
                    key.clone(),
                    operations,
                    work_max,
                ));
            }
        }
    }
    if unknown { Verdict::Unknown { work: work_max } } else { Verdict::Holds }
}

/// An operation, as represented in the search.
struct Item<'a, M: Model> {
    call: &'a M::Call,
    /// The response that the model must return; `None` if any response is acceptable.
    response: Option<&'a M::Response>,
    invoked: u64,
    /// Position in the history by which the operation must take effect; `None` if it is optional.
    answered: Option<u64>,
}

/// Returns the operations that overlap the history positions `begin..=end`. Those invoked before
/// `begin` or not answered by `end` are optional.
fn items_between<M: Model>(
    operations: &[OperationOf<M>],
    begin: u64,
    end: u64,
) -> Vec<Item<'_, M>> {
    let within = operations.iter().filter(|op| op.invoked <= end && op.answered() >= begin);
    let item = |op: &'_ OperationOf<M>| (op.invoked, op.answered());
    within
        .map(|op| {
            let (invoked, answered) = item(op);
            let response = match &op.completion {
                Completion::Answered { order, response, .. } if *order <= end => Some(response),
                _ => None,
            };
            let answered = (response.is_some() && invoked >= begin).then_some(answered);
            Item { call: &op.call, response, invoked, answered }
        })
        .collect()
}

/// Returns the shortest counterexample that ends at the first unexplainable response.
fn shortest_window<M: Model>(
    start: &M,
    key: M::Key,
    operations: &[OperationOf<M>],
    work_max: u64,
) -> WindowOf<M> {
    let mut answers: Vec<(u64, OpId)> = operations
        .iter()
        .filter(|op| matches!(op.completion, Completion::Answered { .. }))
        .map(|op| (op.answered(), op.id))
        .collect();
    answers.sort_unstable();
    let fails = |begin: u64, end: u64, starts: &[M]| {
        let items = items_between(operations, begin, end);
        OrderSearch::new(&items, work_max).run(starts) == SearchResult::Nothing
    };
    let from = [start.clone()];
    let first = answers.partition_point(|&(order, _)| !fails(0, order, &from));
    // The full history is not linearizable, so some response is the first to fail. If the work
    // limit hid it, use the last response.
    let (end, culprit) = answers[first.min(answers.len() - 1)];

    let items = items_between(operations, 0, end);
    let mut search = OrderSearch::new(&items, work_max);
    let _ = search.run([start]);
    let mut states: Vec<M> = from.to_vec();
    states.extend(search.memo.into_values().flatten().map(|(_, state)| state));
    let states = distinct(states);
    let begins = operations.iter().rev().map(|op| op.invoked).filter(|&begin| begin <= end);
    let begin = begins.take(WINDOW_MAX).find(|&begin| fails(begin, end, &states));
    let (begin, from_start) = (begin.unwrap_or(0), begin.is_none());

    let within = operations.iter().filter(|op| op.invoked <= end && op.answered() >= begin);
    let clipped = within.cloned().map(|op| {
        let later = op.answered() > end;
        Operation { completion: if later { Completion::Open } else { op.completion }, ..op }
    });
    Window { key, operations: clipped.collect(), culprit, begin, from_start }
}

/// Maximum number of operations that the search for a short window looks back.
const WINDOW_MAX: usize = 200;

fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = TraceHasher::new(0);
    value.hash(&mut hasher);
    hasher.finish()
}

fn distinct<M: Eq + Hash>(states: Vec<M>) -> Vec<M> {
    let mut by_hash: SortedMap<u64, Vec<M>> = SortedMap::new();
    for state in states {
        let same = by_hash.entry(hash_of(&state)).or_default();
        if !same.contains(&state) {
            same.push(state);
        }
    }
    by_hash.into_values().flatten().collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SearchResult {
    Order,
    Nothing,
    WorkRanOut,
}

/// An invocation or a response in the search's linked list.
#[derive(Clone, Copy)]
struct Entry {
    item: usize,
    response: bool,
    before: usize,
    after: usize,
}

/// The visited search states: each is a set of linearized operations and the resulting model state.
type Memo<M> = SortedMap<u64, Vec<(Box<[u64]>, M)>>;

struct OrderSearch<'a, M: Model> {
    items: &'a [Item<'a, M>],
    /// A doubly linked list stored in a vector. The first and last entries are sentinels.
    entries: Vec<Entry>,
    /// For each item, the index in `entries` of its invocation and, if it is required, of its
    /// response.
    entry_indices: Vec<(usize, Option<usize>)>,
    taken: Box<[u64]>,
    /// Bit set of the items that must take effect.
    required: Box<[u64]>,
    memo: Memo<M>,
    work_left: u64,
}

impl<'a, M: Model> OrderSearch<'a, M> {
    fn new(items: &'a [Item<'a, M>], work_max: u64) -> OrderSearch<'a, M> {
        let mut events: Vec<(u64, usize, bool)> = Vec::with_capacity(2 * items.len());
        for (item, Item { invoked, answered, .. }) in items.iter().enumerate() {
            events.push((*invoked, item, false));
            events.extend(answered.map(|answered| (answered, item, true)));
        }
        events.sort_unstable();
        let mut entry_indices = vec![(0, None); items.len()];
        let end = Entry { item: usize::MAX, response: true, before: 0, after: 1 };
        let mut entries = vec![end];
        for (at, &(_, item, response)) in (1..).zip(&events) {
            entries.push(Entry { item, response, before: at - 1, after: at + 1 });
            if response {
                entry_indices[item].1 = Some(at);
            } else {
                entry_indices[item].0 = at;
            }
        }
        entries.push(Entry { before: events.len(), ..end });
        let taken = vec![0; items.len().div_ceil(64)].into_boxed_slice();
        let mut required = taken.clone();
        for (item, _) in items.iter().enumerate().filter(|(_, item)| item.answered.is_some()) {
            required[item / 64] |= 1 << (item % 64);
        }
        let (memo, work_left) = (SortedMap::new(), work_max);
        OrderSearch { items, entries, entry_indices, taken, required, memo, work_left }
    }

    /// Searches for a valid order from each of the initial states `starts`.
    fn run<'s>(&mut self, starts: impl IntoIterator<Item = &'s M>) -> SearchResult
    where
        M: 's,
    {
        for start in starts {
            let found = self.from(start.clone());
            if found != SearchResult::Nothing {
                return found;
            }
        }
        SearchResult::Nothing
    }

    fn from(&mut self, start: M) -> SearchResult {
        let mut state = start;
        let mut missing = self.items.iter().filter(|item| item.answered.is_some()).count();
        let mut stack: Vec<(usize, M)> = Vec::new();
        let mut at = self.entries[0].after;
        // Try the required operations first, then the optional ones.
        let mut optional = false;
        while missing > 0 {
            let Entry { item, response, after, .. } = self.entries[at];
            if response && !optional {
                (optional, at) = (true, self.entries[0].after);
                continue;
            }
            if response {
                let Some((item, before)) = stack.pop() else { return SearchResult::Nothing };
                state = before;
                self.put_back(item);
                optional = self.items[item].answered.is_none();
                missing += usize::from(!optional);
                at = self.entries[self.entry_indices[item].0].after;
                continue;
            }
            if optional == self.items[item].answered.is_some() {
                at = after;
                continue;
            }
            if self.work_left == 0 {
                return SearchResult::WorkRanOut;
            }
            self.work_left -= 1;
            let mut next = state.clone();
            let answer = next.apply(self.items[item].call);
            let explained = self.items[item].response.is_none_or(|response| *response == answer);
            // Skip an optional operation that overwrites the effect of the optional one just before
            // it.
            let wasted = |(item, before): &(usize, M)| {
                self.items[*item].answered.is_none() && {
                    let mut alone = before.clone();
                    let _ = alone.apply(self.items[self.entries[at].item].call);
                    alone == next
                }
            };
            let idle = optional && (next == state || stack.last().is_some_and(wasted));
            if explained && !idle && self.is_new(item, &next) {
                stack.push((item, std::mem::replace(&mut state, next)));
                self.take_out(item);
                missing -= usize::from(!optional);
                (optional, at) = (false, self.entries[0].after);
            } else {
                at = after;
            }
        }
        SearchResult::Order
    }

    /// Returns whether linearizing `item` reaches a new search state, and records that state. A
    /// state is not new if it was reached before with a subset of the optional operations.
    fn is_new(&mut self, item: usize, state: &M) -> bool {
        self.taken[item / 64] ^= 1 << (item % 64);
        let required = || self.taken.iter().zip(&self.required).map(|(taken, must)| taken & must);
        let mut hasher = TraceHasher::new(0);
        required().for_each(|word| hasher.write_u64(word));
        state.hash(&mut hasher);
        let seen = self.memo.entry(hasher.finish()).or_default();
        let fewer = |seen: &[u64]| {
            seen.iter().zip(&self.taken).all(|(seen, taken)| seen & !taken == 0)
                && required().zip(seen.iter().zip(&self.required)).all(|(r, (k, m))| r == k & m)
        };
        let new = !seen.iter().any(|(taken, left)| left == state && fewer(taken));
        if new {
            seen.push((self.taken.clone(), state.clone()));
        }
        self.taken[item / 64] ^= 1 << (item % 64);
        new
    }

    fn take_out(&mut self, item: usize) {
        self.taken[item / 64] |= 1 << (item % 64);
        let (call, response) = self.entry_indices[item];
        for at in [Some(call), response].into_iter().flatten() {
            let Entry { before, after, .. } = self.entries[at];
            self.entries[before].after = after;
            self.entries[after].before = before;
        }
    }

    /// Undoes the most recent [`take_out`](Self::take_out) that is still in effect.
    fn put_back(&mut self, item: usize) {
        self.taken[item / 64] &= !(1 << (item % 64));
        let (call, response) = self.entry_indices[item];
        for at in [response, Some(call)].into_iter().flatten() {
            let Entry { before, after, .. } = self.entries[at];
            self.entries[before].after = at;
            self.entries[after].before = at;
        }
    }
}

/// A request to the register with a given key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub enum Call<K, V> {
    /// Reads the value.
    Read(K),
    /// Writes a value.
    Write(K, V),
    /// Compare-and-swap: writes `new` if the current value is `expected`.
    Cas { key: K, expected: Option<V>, new: V },
}

/// A register's response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Response<V> {
    /// The value that a read returned.
    Value(Option<V>),
    /// A write completed.
    Done,
    /// Whether a compare-and-swap found the expected value and replaced it.
    Swapped(bool),
}

/// The model of a register with read, write and compare-and-swap. It is initially empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Register<K, V> {
    /// The current value.
    pub value: Option<V>,
    key: PhantomData<K>,
}

impl<K, V> Default for Register<K, V> {
    fn default() -> Register<K, V> {
        Register { value: None, key: PhantomData }
    }
}

impl<K, V> Model for Register<K, V>
where
    K: Clone + Ord + Hash + Debug,
    V: Clone + Eq + Hash + Debug,
{
    type Call = Call<K, V>;
    type Response = Response<V>;
    type Key = K;

    fn key(call: &Call<K, V>) -> K {
        let (Call::Read(key) | Call::Write(key, _) | Call::Cas { key, .. }) = call;
        key.clone()
    }

    fn apply(&mut self, call: &Call<K, V>) -> Response<V> {
        match call {
            Call::Read(_) => Response::Value(self.value.clone()),
            Call::Write(_, value) => {
                self.value = Some(value.clone());
                Response::Done
            }
            Call::Cas { expected, new, .. } => {
                let swaps = self.value == *expected;
                if swaps {
                    self.value = Some(new.clone());
                }
                Response::Swapped(swaps)
            }
        }
    }
}

#[cfg(test)]
mod tests;
