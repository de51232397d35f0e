//! A fast linearizability check for stores whose responses carry a revision.
//!
//! Many stores number their states with a revision, a log position or a version. If every response
//! carries the number of the state that it read or created, the store has supplied the order that
//! [`linear`](super::linear) would have to search for, and only that order needs checking (Gibbons
//! and Korach, *Testing shared memories*, 1997, show that the problem is easy once the order of
//! writes is known; Jepsen checks etcd by its revisions in this way). There are three checks:
//!
//! 1. **One write per revision.** Two writes with the same revision were unaware of each other.
//! 2. **Real time.** No operation was invoked after an operation that is ordered later had
//!    completed. This is one backward sweep with a running minimum.
//! 3. **The model.** Applied in revision order, the operations return the responses that the
//!    clients received.
//!
//! The cost is one sort and two passes. A history that passes *is* linearizable, with the claimed
//! order as the proof. The converse does not hold: a store may number its states wrongly and still
//! be linearizable, in which case `linear` passes and this check fails. The two are equivalent if
//! the model itself counts revisions and returns them. They share no code, so each validates the
//! other.
//!
//! **Open operations** have no known revision, but may have consumed one. A gap in the revisions
//! can be filled with up to that many open operations. They are inserted only if the responses
//! require it, and alternatives are tried by backtracking, up to a work limit. A gap may also stay
//! unfilled, because a store may use revisions for its own purposes.

use core::fmt::{self, Debug};

use quorate_machine::sorted::{SortedMap, SortedSet};

use super::{Completion, History, Model, OpId, Operation, Verdict};
use crate::violation::{compare, report};

/// An operation's position in the order, as claimed by its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClaimedPosition {
    /// The revision that the operation created or read.
    pub revision: u64,
    /// Whether the operation created that revision. A failed compare-and-swap only reads it.
    pub wrote: bool,
}

/// The reason why the claimed order is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wrong {
    /// Two writes have the same revision.
    Twice {
        /// The duplicated revision.
        revision: u64,
        /// The two writes.
        writes: [OpId; 2],
    },
    /// An operation completed before another was invoked, but is ordered after it.
    RealTime {
        /// The operation that completed first, but is ordered later.
        earlier: (OpId, ClaimedPosition),
        /// The operation that was invoked afterwards, but is ordered earlier.
        later: (OpId, ClaimedPosition),
    },
    /// The model returns a different response, no matter which open operations took effect earlier.
    Answer {
        /// The operation with the wrong response.
        id: OpId,
        /// The operation's claimed position.
        place: ClaimedPosition,
        /// The `Debug` text of the actual response, and of the model's response with no more open
        /// operations inserted.
        answers: [String; 2],
    },
}

impl fmt::Display for Wrong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Wrong::Twice { revision, writes: [OpId(a), OpId(b)] } => report(
                &"revisions: each write must have its own revision",
                &format!("at most one write with revision {revision}"),
                &format!("writes #{a} and #{b} both returned revision {revision}"),
            ),
            Wrong::RealTime { earlier: (OpId(a), before), later: (OpId(b), after) } => report(
                &"revisions: the order of revisions must agree with real time",
                &format!("#{b} is ordered after #{a}, which completed before #{b} was invoked"),
                &format!("#{a} {}, but #{b} {}", describe(*before), describe(*after)),
            ),
            Wrong::Answer { id: OpId(id), place, answers: [actual, expected] } => {
                let revision = place.revision;
                let property = format!(
                    "revisions: the response to #{id} must match the model at revision {revision}"
                );
                compare(&property, expected, actual)
            }
        };
        f.write_str(&text)
    }
}

/// Returns "wrote revision N" or "read revision N".
fn describe(position: ClaimedPosition) -> String {
    let verb = if position.wrote { "wrote" } else { "read" };
    format!("{verb} revision {}", position.revision)
}

/// Checks that the order claimed by the responses agrees with real time and with the model. The
/// closure extracts the position from a response. Applies the model at most `work_max` times.
#[must_use]
pub fn check<M: Model>(
    start: &M,
    history: &History<M::Call, M::Response>,
    position: impl Fn(&Operation<M::Call, M::Response>, &M::Response) -> ClaimedPosition,
    work_max: u64,
) -> Verdict<Wrong> {
    let operations = history.operations();
    let mut claimed: Vec<Claimed<'_, M>> = Vec::with_capacity(operations.len());
    let mut open = Vec::new();
    for operation in &operations {
        match &operation.completion {
            Completion::Answered { response, .. } => {
                let position = position(operation, response);
                claimed.push(Claimed { place: position, operation, response });
            }
            Completion::Open => open.push(operation),
            Completion::Failed => {}
        }
    }
    // The write that created a revision is ordered before the reads of that revision.
    claimed.sort_by_key(|one| (one.place.revision, !one.place.wrote, one.operation.id));
    let twice =
        claimed.windows(2).find(|pair| pair[0].group() == pair[1].group() && pair[0].place.wrote);
    if let Some([a, b]) = twice {
        let (revision, writes) = (a.place.revision, [a.operation.id, b.operation.id]);
        return Verdict::Violated(Wrong::Twice { revision, writes });
    }
    match real_time(&claimed) {
        Err(wrong) => Verdict::Violated(wrong),
        Ok(latest) => {
            Replay { claimed: &claimed, open: &open, latest: &latest, work_max }.run(start)
        }
    }
}

struct Claimed<'a, M: Model> {
    place: ClaimedPosition,
    operation: &'a Operation<M::Call, M::Response>,
    response: &'a M::Response,
}

impl<M: Model> Claimed<'_, M> {
    /// Returns the operation's group. Operations in one group read the same state and are unordered
    /// among themselves.
    fn group(&self) -> (u64, bool) {
        (self.place.revision, !self.place.wrote)
    }
}

/// Checks the order against real time. Returns, for each index in the order, the earliest response
/// at or after that index: an operation inserted before the index must have been invoked by then.
fn real_time<M: Model>(claimed: &[Claimed<'_, M>]) -> Result<Vec<u64>, Wrong> {
    let mut latest = vec![u64::MAX; claimed.len()];
    // `beyond` has the earliest response of all later groups; `first` also includes the current
    // group so far.
    let mut beyond: Option<&Claimed<'_, M>> = None;
    let mut first: Option<&Claimed<'_, M>> = None;
    let earliest = |a: Option<&'_ Claimed<'_, M>>| a.map_or(u64::MAX, |a| a.operation.answered());
    for (at, one) in claimed.iter().enumerate().rev() {
        if claimed.get(at + 1).is_some_and(|next| next.group() != one.group()) {
            beyond = first;
        }
        if let Some(earlier) = beyond
            && earlier.operation.answered() < one.operation.invoked
        {
            let name = |one: &Claimed<'_, M>| (one.operation.id, one.place);
            return Err(Wrong::RealTime { earlier: name(earlier), later: name(one) });
        }
        if one.operation.answered() < earliest(first) {
            first = Some(one);
        }
        latest[at] = earliest(first);
    }
    Ok(latest)
}

struct Replay<'a, M: Model> {
    claimed: &'a [Claimed<'a, M>],
    open: &'a [&'a Operation<M::Call, M::Response>],
    latest: &'a [u64],
    work_max: u64,
}

/// The current state of each object that has been accessed.
type Objects<M> = SortedMap<<M as Model>::Key, M>;

/// A backtracking point: a gap that an open operation could fill, and the next one to try.
struct BacktrackPoint<M: Model> {
    at: usize,
    missing: u64,
    objects: Objects<M>,
    used: SortedSet<usize>,
    next: usize,
}

impl<M: Model> Replay<'_, M> {
    fn run(&self, start: &M) -> Verdict<Wrong> {
        let apply = |objects: &mut Objects<M>, call: &M::Call| {
            objects.entry(M::key(call)).or_insert_with(|| start.clone()).apply(call)
        };
        let (mut at, mut objects, mut used) = (0, SortedMap::new(), SortedSet::new());
        let mut missing = self.missing_before(0);
        let mut choices: Vec<BacktrackPoint<M>> = Vec::new();
        // Report the mismatch that is latest in the order. Earlier ones may only be due to wrong
        // choices.
        let mut wrong: Option<(usize, Wrong)> = None;
        let mut work = 0;
        while let Some(one) = self.claimed.get(at) {
            if missing > 0 && used.len() < self.open.len() {
                let (objects, used) = (objects.clone(), used.clone());
                choices.push(BacktrackPoint { at, missing, objects, used, next: 0 });
            }
            work += 1;
            let answer = apply(&mut objects, &one.operation.call);
            if answer == *one.response {
                at += 1;
                missing = self.missing_before(at);
                continue;
            }
            if wrong.as_ref().is_none_or(|(farthest, _)| at > *farthest) {
                let answers = [format!("{:?}", one.response), format!("{answer:?}")];
                let (id, position) = (one.operation.id, one.place);
                wrong = Some((at, Wrong::Answer { id, place: position, answers }));
            }
            loop {
                if work >= self.work_max {
                    return Verdict::Unknown { work: self.work_max };
                }
                let Some(choice) = choices.last_mut() else {
                    return wrong.map_or(Verdict::Holds, |(_, wrong)| Verdict::Violated(wrong));
                };
                if let Some(open) = self.next_candidate(choice) {
                    (at, missing) = (choice.at, choice.missing - 1);
                    (objects, used) = (choice.objects.clone(), choice.used.clone());
                    work += 1;
                    let _ = apply(&mut objects, &self.open[open].call);
                    used.insert(open);
                    break;
                }
                choices.pop();
            }
        }
        Verdict::Holds
    }

    /// Returns the number of unaccounted revisions between the operation at `at` and its
    /// predecessor.
    fn missing_before(&self, at: usize) -> u64 {
        let Some(one) = self.claimed.get(at) else { return 0 };
        let before = at.checked_sub(1).map_or(0, |before| self.claimed[before].place.revision);
        (one.place.revision - before).saturating_sub(u64::from(one.place.wrote))
    }

    /// Returns the next untried open operation that could have taken effect at `choice`.
    fn next_candidate(&self, choice: &mut BacktrackPoint<M>) -> Option<usize> {
        while choice.next < self.open.len() {
            let open = choice.next;
            choice.next += 1;
            let in_time = self.open[open].invoked < self.latest[choice.at];
            if in_time && !choice.used.contains(&open) {
                return Some(open);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests;
