//! Clients that read and write keys, and the history of their replies.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use quorate_core::cluster::{Error, Read};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::{
    Command, Compare, Item, Op, Outcome, Refusal, Relation, Reply, Subject,
};
use quorate_sim::check::revision::{self, ClaimedPosition};
use quorate_sim::check::{History, OpId, Operation, Verdict, linear};
use quorate_sim::{HostCx, Rng, SimTime, View};

use super::history::CommittedHistory;
use super::keys::{held, key, value};
use super::model::{Call, GROUP, RegistryKeys, Response};
use super::{ClusterOp, Coordination};

/// Number of keys, which are divided into groups.
const KEYS: u64 = 6;

/// Work limit of the linearizability search.
const WORK_MAX: u64 = 300_000;

/// A call that has not been answered.
#[derive(Clone, Debug)]
pub(super) struct PendingCall {
    /// The call's ids in the two histories. `None` for a read that may be stale.
    ids: Option<[OpId; 2]>,
    call: Call,
    /// The committed revision when the call was made.
    known: u64,
}

/// The clients' history and their latest view of each key.
#[derive(Clone, Debug)]
pub(super) struct Client {
    by_answers: History<Call, Response>,
    /// The history without refused calls, which have no revision.
    by_revisions: History<Call, Response>,
    places: SortedMap<OpId, ClaimedPosition>,
    /// The last value seen for each key.
    last_seen: SortedMap<u8, Option<u64>>,
    /// The revision at which each value was written, if a reply reported it.
    revisions: SortedMap<u64, u64>,
    values: u64,
    /// Unanswered writes, each with the committed revision when it was sent.
    open: Vec<([OpId; 2], Call, u64)>,
    /// The (key, value) pairs of writes reported as failed.
    failed: Vec<(u8, u64)>,
    /// The revisions of acknowledged deletions.
    deleted: BTreeSet<u64>,
}

impl Default for Client {
    fn default() -> Client {
        Client {
            by_answers: History::new(),
            by_revisions: History::new(),
            places: SortedMap::new(),
            last_seen: SortedMap::new(),
            revisions: SortedMap::new(),
            values: 0,
            open: Vec::new(),
            failed: Vec::new(),
            deleted: BTreeSet::new(),
        }
    }
}

/// Returns a random client operation.
pub(super) fn draw(rng: &mut Rng) -> ClusterOp {
    let key = rng.below(KEYS) as u8;
    match rng.below(20) {
        0..4 => ClusterOp::Get { key, read: Read::Linearizable },
        4..7 => ClusterOp::Get { key, read: Read::ByLease },
        7 => ClusterOp::Get { key, read: Read::Local },
        8..12 => ClusterOp::Put { key, checked: false },
        12..15 => ClusterOp::Put { key, checked: true },
        15 => ClusterOp::Delete { key, checked: false },
        16 => ClusterOp::Delete { key, checked: true },
        _ => ClusterOp::Swap { key },
    }
}

impl Client {
    fn next(&mut self) -> u64 {
        self.values += 1;
        self.values
    }

    fn last(&self, key: u8) -> Option<u64> {
        self.last_seen.get(&key).copied().flatten()
    }

    /// Returns the expected value and revision for a conditional write, based on the last value
    /// seen.
    fn previous(&self, key: u8, checked: bool) -> (Option<Option<u64>>, Option<u64>) {
        let last = self.last(key);
        let revision = last.map_or(Some(0), |last| self.revisions.get(&last).copied());
        match revision {
            Some(revision) if checked => (Some(last), Some(revision)),
            _ => (None, None),
        }
    }

    pub(super) fn put(&mut self, of: u8, checked: bool) -> (Call, Command) {
        let (expected, previous) = self.previous(of, checked);
        let new = self.next();
        let call = Call::Put { key: of, expected, value: new };
        let (key, value) = (key(of), value(new));
        (call, Command::Put { key, value, lease: None, previous, fence: None })
    }

    pub(super) fn delete(&mut self, of: u8, checked: bool) -> (Call, Command) {
        let (expected, previous) = self.previous(of, checked);
        let call = Call::Delete { key: of, expected };
        (call, Command::Delete { key: key(of), previous, fence: None })
    }

    /// Builds a transaction that compares by value, revision or existence.
    pub(super) fn swap(&mut self, of: u8) -> (Call, Command) {
        let expected = self.last(of);
        let last_revision = expected.and_then(|last| self.revisions.get(&last).copied());
        let subject = match (expected, last_revision) {
            (Some(last), None) => Subject::Value(value(last)),
            (Some(last), Some(_)) if last % 2 == 0 => Subject::Value(value(last)),
            (Some(_), Some(revision)) => Subject::ModRevision(revision),
            (None, _) => Subject::Version(0),
        };
        let compare = vec![Compare { key: key(of), subject, relation: Relation::Equal }];
        let group = of / GROUP * GROUP;
        let puts: Vec<(u8, u64)> = (group..group + GROUP).map(|key| (key, self.next())).collect();
        let put =
            |(of, new): &(u8, u64)| Op::Put { key: key(*of), value: value(*new), lease: None };
        let then = puts.iter().map(put).collect();
        let otherwise = puts.iter().map(|(of, _)| Op::Get { key: key(*of) }).collect();
        let call = Call::Txn { key: of, expected, puts };
        (call, Command::Txn { compare, then, otherwise, fence: None })
    }

    /// Records the start of a call at committed revision `committed`. A read that may be stale is in
    /// neither history.
    pub(super) fn begin(
        &mut self,
        (node, at): (usize, SimTime),
        call: Call,
        counts: bool,
        committed: u64,
    ) -> PendingCall {
        let ids = counts.then(|| {
            [&mut self.by_answers, &mut self.by_revisions]
                .map(|history| history.invoke(node as u64, node, at, call.clone()))
        });
        PendingCall { ids, call, known: committed }
    }

    pub(super) fn answered(
        &mut self,
        open: PendingCall,
        result: &Result<Reply, Error>,
        truth: &CommittedHistory,
        cx: &HostCx<'_, Coordination>,
    ) -> Result<(), String> {
        let PendingCall { ids, call, known: expected } = open;
        let at = cx.now();
        if let (Call::Get(of), Ok(Reply::Value { revision, item })) = (&call, result) {
            let expected = truth.at(&key(*of), *revision);
            if *revision > truth.upto || expected != item.as_ref() {
                return Err(format!(
                    "a read must return the value committed at its revision: for key k{of} at \
                     revision {revision} expected {expected:?}, found {item:?}"
                ));
            }
        }
        let answer = match result {
            Ok(reply) => Some(self.learn(&call, reply)?),
            Err(Error::Refused(Refusal::StaleRevision { current })) => {
                Some((Response::Stale { there: *current > 0 }, None))
            }
            // The write's outcome is unknown.
            Err(Error::Unknown(_)) if call.writes() => {
                self.left_open(PendingCall { ids, call, known: expected });
                return Ok(());
            }
            Err(_) => None,
        };
        if answer.is_none() {
            self.failed.extend(call.values());
        }
        let Some([answered, placed]) = ids else { return Ok(()) };
        match answer {
            Some((response, position)) => {
                self.by_answers.answer(answered, at, response.clone());
                match position {
                    Some(position) => {
                        self.places.insert(placed, position);
                        self.by_revisions.answer(placed, at, response);
                    }
                    None => self.by_revisions.fail(placed, at),
                }
            }
            None => {
                self.by_answers.fail(answered, at);
                self.by_revisions.fail(placed, at);
            }
        }
        Ok(())
    }

    /// Records that a call will never be answered.
    pub(super) fn left_open(&mut self, PendingCall { ids, call, known }: PendingCall) {
        self.open.extend(ids.map(|ids| (ids, call, known)));
    }

    /// Resolves unanswered writes from the committed history. Every written value is unique, so it
    /// identifies its write.
    fn resolve_unanswered(&mut self, truth: &CommittedHistory, at: SimTime) {
        let open = std::mem::take(&mut self.open);
        let (deletes, writes): (Vec<_>, _) =
            open.into_iter().partition(|(_, call, _)| matches!(call, Call::Delete { .. }));
        self.settle_deletes(deletes, truth, at);
        for ([answered, placed], call, _) in writes {
            let values = call.values();
            // An unanswered read has no effect, like a failed write.
            let item = values.first().and_then(|(key, value)| truth.written(*key, *value));
            let Some(item) = item else {
                self.by_answers.fail(answered, at);
                self.by_revisions.fail(placed, at);
                continue;
            };
            let version = |(key, value): &(u8, u64)| {
                truth.written(*key, *value).map_or(0, |item| item.version)
            };
            let response = match call {
                Call::Txn { .. } => Response::Swapped(values.iter().map(version).collect()),
                _ => Response::Written { version: item.version },
            };
            self.places
                .insert(placed, ClaimedPosition { revision: item.mod_revision, wrote: true });
            self.by_answers.answer(answered, at, response.clone());
            self.by_revisions.answer(placed, at, response);
        }
    }

    /// Attributes each unacknowledged deletion to an unanswered call sent before it: preferably one
    /// that expected the deleted value, otherwise the earliest unconditional one. The remaining
    /// calls had no effect, whether or not they were applied.
    fn settle_deletes(
        &mut self,
        mut open: Vec<([OpId; 2], Call, u64)>,
        truth: &CommittedHistory,
        at: SimTime,
    ) {
        open.sort_by_key(|(ids, ..)| *ids);
        for of in 0..KEYS as u8 {
            let mut before = None;
            for (revision, item) in truth.of(&key(of)) {
                let deleted = std::mem::replace(&mut before, held(item).map(|(value, _)| value));
                if item.is_some() || self.deleted.contains(&revision) {
                    continue;
                }
                let by = |named: bool| {
                    let is_target = move |expected: &Option<Option<u64>>| match expected {
                        Some(expected) => named && *expected == deleted,
                        None => !named,
                    };
                    move |(_, call, committed): &([OpId; 2], Call, u64)| {
                        let deletes = matches!(call, Call::Delete { key, expected } if *key == of && is_target(expected));
                        deletes && *committed < revision
                    }
                };
                let found = open.iter().position(by(true));
                let Some(n) = found.or_else(|| open.iter().position(by(false))) else { continue };
                let ([answered, placed], ..) = open.remove(n);
                let response = Response::Deleted { existed: true };
                self.places.insert(placed, ClaimedPosition { revision, wrote: true });
                self.by_answers.answer(answered, at, response.clone());
                self.by_revisions.answer(placed, at, response);
            }
        }
        for ([answered, placed], ..) in open {
            self.by_answers.fail(answered, at);
            self.by_revisions.fail(placed, at);
        }
    }

    /// Converts a reply into a response and its position in the revision order.
    fn learn(
        &mut self,
        call: &Call,
        reply: &Reply,
    ) -> Result<(Response, Option<ClaimedPosition>), String> {
        let position = |revision: u64, wrote: bool| Some(ClaimedPosition { revision, wrote });
        Ok(match (call, reply) {
            (Call::Get(of), Reply::Value { revision, item }) => {
                self.saw(*of, item.as_ref());
                (Response::Value(held(item.as_ref())), position(*revision, false))
            }
            (Call::Put { key, value, .. }, Reply::Written { revision, version }) => {
                self.wrote(*key, *value, *revision);
                (Response::Written { version: *version }, position(*revision, true))
            }
            (Call::Delete { key, .. }, Reply::Deleted { revision, existed }) => {
                self.last_seen.insert(*key, None);
                self.deleted.extend(existed.then_some(*revision));
                (Response::Deleted { existed: *existed }, position(*revision, *existed))
            }
            (Call::Txn { puts, .. }, Reply::Txn { revision, held: true, outcomes }) => {
                puts.iter().for_each(|(key, value)| self.wrote(*key, *value, *revision));
                let version = |outcome: &Outcome| match outcome {
                    Outcome::Put { version } => *version,
                    _ => 0,
                };
                (
                    Response::Swapped(outcomes.iter().map(version).collect()),
                    position(*revision, true),
                )
            }
            (Call::Txn { puts, .. }, Reply::Txn { revision, held: false, outcomes }) => {
                let mut values = Vec::new();
                for ((key, _), outcome) in puts.iter().zip(outcomes) {
                    let Outcome::Got(item) = outcome else { continue };
                    self.saw(*key, item.as_ref());
                    values.push(held(item.as_ref()));
                }
                (Response::Kept(values), position(*revision, false))
            }
            _ => {
                return Err(format!(
                    "a reply must be of the kind that its call requires: {call:?} was answered with {reply:?}"
                ));
            }
        })
    }

    fn saw(&mut self, key: u8, item: Option<&Item>) {
        let value = held(item).map(|(value, _)| value);
        if let (Some(value), Some(item)) = (value, item) {
            self.revisions.insert(value, item.mod_revision);
        }
        self.last_seen.insert(key, value);
    }

    fn wrote(&mut self, key: u8, value: u64, revision: u64) {
        self.revisions.insert(value, revision);
        self.last_seen.insert(key, Some(value));
    }

    /// Formats each key's values by revision, for failure reports.
    pub(super) fn format_history(truth: &CommittedHistory) -> String {
        let mut text = String::new();
        for of in 0..KEYS as u8 {
            for (revision, item) in truth.of(&key(of)) {
                let _ = write!(text, "k{of} at revision {revision}: {:?}, ", held(item));
            }
        }
        text
    }

    /// Checks that the history is linearizable. With many unanswered calls the search may reach no
    /// verdict. The order given by the revisions is always checked too, and that check always has
    /// one.
    pub(super) fn check(
        &mut self,
        truth: &CommittedHistory,
        view: &View<'_, Coordination>,
    ) -> Result<(), String> {
        let failed = |(key, value): &&(u8, u64)| truth.written(*key, *value).is_some();
        if let Some((key, value)) = self.failed.iter().find(failed) {
            return Err(format!(
                "a write reported as failed must not be committed: value {value} was written to key k{key}"
            ));
        }
        self.resolve_unanswered(truth, view.now());
        let start = RegistryKeys::default();
        match linear::check(&start, &self.by_answers, WORK_MAX) {
            Verdict::Unknown { .. } => view.mark("no verdict by search"),
            verdict => verdict.into_result()?,
        }
        let position = |op: &Operation<Call, Response>, _: &Response| self.places[&op.id];
        revision::check(&start, &self.by_revisions, position, linear::WORK_MAX).into_result()
    }
}
