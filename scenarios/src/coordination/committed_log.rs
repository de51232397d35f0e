//! Compares the committed log with the registry model ([`RegistryModel`]). This finds bugs that affect
//! all nodes alike.
//!
//! - An entry's watch updates, the state after it and the retained history match the model.
//! - A write's reply is the result of one entry committed between request and reply, and no other
//!   reply claims that entry. A read's reply matches the state at some time in that interval.
//! - A request reported as failed has no entry, and no command is committed more often than it was
//!   requested.

use std::collections::BTreeSet;

use quorate_core::cluster::{Cluster, Error, MemberRole, Read, Request};
use quorate_core::cow::CowMap;
use quorate_core::log::{Members, Payload};
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::{Act, Command, Op, Proposal, Refusal, Registry, Reply};

use super::history::CommittedHistory;
use crate::registry::{RegistryModel, by_subject};

/// Interval, in revisions, between full comparisons of a registry with the model.
const COMPARE_EVERY: u64 = 16;

/// A request, and the committed revision when it was sent.
#[derive(Clone, Debug)]
pub(super) struct SentRequest {
    pub(super) request: Request,
    pub(super) known: u64,
}

/// The model of the committed log, and which entries' results have been returned to clients.
#[derive(Clone, Debug, Default)]
pub(super) struct CommittedLog {
    now: RegistryModel,
    /// The model's state after each entry.
    past: CowMap<u64, RegistryModel>,
    entries: CowMap<u64, Entry>,
    /// The membership, by the index at which it took effect.
    members: SortedMap<u64, Members>,
    /// Indexes of entries whose results were returned to a client.
    told: BTreeSet<u64>,
    /// Replies that refer to entries that no node has been seen to apply yet. A departing leader
    /// replies and then discards its log.
    early: Vec<(SentRequest, Result<Reply, Error>, bool)>,
    /// Writes with an unknown outcome.
    open: Vec<SentRequest>,
}

/// A committed entry and its result.
#[derive(Clone, Debug)]
struct Entry {
    act: Option<Act>,
    result: Result<Reply, Refusal>,
}

impl CommittedLog {
    /// Returns the model's current state.
    pub(super) fn now(&self) -> &RegistryModel {
        &self.now
    }

    /// Advances the model to the node's revision, and compares each entry's changes with those
    /// recorded in `truth`.
    pub(super) fn learn(
        &mut self,
        cluster: &Cluster,
        truth: &CommittedHistory,
    ) -> Result<(), String> {
        let (registry, log) = (cluster.registry(), cluster.log());
        let first = self.now.revision() + 1;
        if registry.revision() < first {
            return Ok(());
        }
        for index in first..=registry.revision() {
            let entry = log.get(index).ok_or_else(|| {
                format!("an applied entry must be in the node's log: entry {index} is missing")
            })?;
            let (act, result, changes) = match &entry.payload {
                Payload::Data(data) => {
                    let proposal: Proposal = postcard::from_bytes(data)
                        .map_err(|error| format!("every data entry must decode as a proposal: entry {index} does not: {error}"))?;
                    let (result, changes) = self.now.apply(index, &proposal);
                    (Some(proposal.act), result, changes)
                }
                Payload::Members(members) => {
                    self.members.insert(index, Members::clone(members));
                    self.pass(index)
                }
                Payload::Noop | Payload::Blank | Payload::Level(_) => self.pass(index),
            };
            if self.members.is_empty() {
                self.members.insert(0, Members::of([entry.ballot.node]));
            }
            let reported = truth.changes(index);
            if by_subject(reported) != by_subject(&changes) {
                return Err(quorate_sim::mismatch(
                    format!(
                        "the changes made by {act:?} at index {index} must match the registry model"
                    ),
                    &by_subject(&changes),
                    &by_subject(reported),
                ));
            }
            self.entries.insert(index, Entry { act, result });
            self.past.insert(index, self.now.clone());
        }
        if first / COMPARE_EVERY < registry.revision() / COMPARE_EVERY {
            self.compare(cluster)?;
        }
        let early = std::mem::take(&mut self.early);
        early.into_iter().try_for_each(|(asking, result, true_clocks)| {
            self.answered(asking, &result, true_clocks)
        })
    }

    fn pass(
        &mut self,
        index: u64,
    ) -> (Option<Act>, Result<Reply, Refusal>, Vec<quorate_core::registry::Change>) {
        self.now.pass(index);
        (None, Ok(Reply::Done { revision: index }), Vec::new())
    }

    /// Checks that a node's registry and history match the model.
    pub(super) fn compare(&self, cluster: &Cluster) -> Result<(), String> {
        self.now.compare(cluster.registry())?;
        self.now.compare_history(cluster.registry())
    }

    /// Checks a reply against the model. A read must see all that was committed when it began; a
    /// read by lease must do so only if clocks are within the bound.
    pub(super) fn answered(
        &mut self,
        asking: SentRequest,
        result: &Result<Reply, Error>,
        true_clocks: bool,
    ) -> Result<(), String> {
        let SentRequest { request, known } = &asking;
        let upto = self.now.revision();
        if let Ok(reply) = result
            && as_of(reply) > upto
        {
            self.early.push((asking, result.clone(), true_clocks));
            return Ok(());
        }
        let fits = match (request, result) {
            (Request::Change(_), Err(Error::Unknown(_))) => {
                self.open.push(asking);
                return Ok(());
            }
            (Request::Change(command), Ok(_)) => self.claim(command, *known, result),
            // A refusal has no revision, so it may belong to an entry that no node has been seen to
            // apply yet.
            (Request::Change(command), Err(Error::Refused(_))) => {
                if !self.claim(command, *known, result) {
                    self.early.push((asking, result.clone(), true_clocks));
                }
                return Ok(());
            }
            (Request::Query { query, read }, Ok(reply)) => {
                let at = as_of(reply);
                at >= least(*read, *known, true_clocks)
                    && self.at(at).answer(query).as_ref() == Ok(reply)
            }
            (Request::Query { query, read }, Err(Error::Refused(refusal))) => {
                let from = least(*read, *known, true_clocks);
                self.once(from, |then| then.answer(query).as_ref() == Err(refusal))
            }
            (Request::KeepAlive { lease }, Ok(reply)) => {
                let at = as_of(reply);
                let beat = self.entries.get(&at).and_then(|entry| entry.act.as_ref());
                let renewed =
                    matches!(beat, Some(Act::Beat { renewals }) if renewals.contains(lease));
                renewed && self.at(at).renewed(*lease).as_ref() == Ok(reply)
            }
            (Request::KeepAlive { lease }, Err(Error::Refused(refusal))) => {
                self.once(*known, |then| then.renewed(*lease).as_ref() == Err(refusal))
            }
            _ => self.seated(request, *known, result),
        };
        if fits {
            return Ok(());
        }
        let request = format!("{request:?}");
        Err(format!(
            "a reply must match a committed state between request and reply: {request:.300} was \
             sent at revision {known} and answered with {result:?} at revision {upto}"
        ))
    }

    /// Records that a request will never be answered.
    pub(super) fn left_open(&mut self, asking: SentRequest) {
        if let Request::Change(_) = asking.request {
            self.open.push(asking);
        }
    }

    /// Checks at the end that each client entry belongs to exactly one request.
    pub(super) fn finished(&mut self) -> Result<(), String> {
        if let Some((SentRequest { request, .. }, result, _)) = self.early.first() {
            return Err(format!(
                "every reply must correspond to a committed entry: {request:?} was answered with \
                 {result:?}, but no entry matches"
            ));
        }
        for (index, Entry { act, .. }) in &self.entries {
            let Some(Act::Command(command)) = act else { continue };
            if self.told.contains(index) || !is_clients(command) {
                continue;
            }
            let mut open = self.open.iter();
            let same =
                |it: &SentRequest| matches!(&it.request, Request::Change(it) if it == command);
            let Some(of) = open.position(|it| it.known < *index && same(it)) else {
                let command = format!("{command:?}");
                return Err(format!(
                    "a committed command must belong to an acknowledged or unresolved request: \
                     {command:.300} at index {index} is a duplicate or was reported as failed"
                ));
            };
            self.open.swap_remove(of);
        }
        Ok(())
    }

    /// Matches a reply to an unclaimed entry with the same command and result. Returns whether
    /// there is one.
    fn claim(&mut self, command: &Command, committed: u64, result: &Result<Reply, Error>) -> bool {
        let came_to = |entry: &Entry| match (&entry.result, result) {
            (Ok(is), Ok(reported)) => is == reported,
            (Err(is), Err(Error::Refused(reported))) => is == reported,
            _ => false,
        };
        let does = |entry: &Entry| matches!(&entry.act, Some(Act::Command(it)) if it == command);
        let mut since = self.entries.range(committed + 1..);
        let found =
            since.find(|(at, entry)| came_to(entry) && does(entry) && !self.told.contains(*at));
        let found = found.map(|(at, _)| *at);
        self.told.extend(found);
        found.is_some()
    }

    /// Returns whether a reply to a membership request was true at some revision since `committed`.
    fn seated(&self, request: &Request, committed: u64, result: &Result<Reply, Error>) -> bool {
        let before = self.members.range(..=committed).next_back();
        let mut since = before.into_iter().chain(self.members.range(committed + 1..));
        let mut once = |holds: &dyn Fn(&Members) -> bool| since.any(|(_, members)| holds(members));
        match (request, result) {
            (Request::Add { node, seat }, Ok(_)) => once(&|it| role_of(it, node) == Some(*seat)),
            (Request::Remove { node }, Ok(_)) => once(&|it| !it.has(node)),
            (Request::Promote { node }, Ok(_)) => {
                once(&|it| role_of(it, node) == Some(MemberRole::Voter))
            }
            // A refusal may be due to a change that is not committed yet.
            _ => true,
        }
    }

    fn at(&self, revision: u64) -> RegistryModel {
        self.past.get(&revision).cloned().unwrap_or_default()
    }

    fn once(&self, from: u64, holds: impl Fn(&RegistryModel) -> bool) -> bool {
        self.past.range(from..).any(|(_, then)| holds(then)) || holds(&self.at(from))
    }
}

/// Returns the oldest revision that a read may see if `committed` was committed when it began.
fn least(read: Read, committed: u64, true_clocks: bool) -> u64 {
    match read {
        Read::Linearizable => committed,
        Read::ByLease if true_clocks => committed,
        Read::ByLease | Read::Local => 0,
    }
}

/// Returns a node's role in `members`.
pub(super) fn role_of(members: &Members, node: &NodeId) -> Option<MemberRole> {
    let seats = [
        (&members.witnesses, MemberRole::Witness),
        (&members.voters, MemberRole::Voter),
        (&members.learners, MemberRole::Learner),
    ];
    seats.into_iter().find(|(of, _)| of.contains(node)).map(|(_, seat)| seat)
}

/// Returns the revision that a reply refers to.
fn as_of(reply: &Reply) -> u64 {
    match reply {
        Reply::Done { revision }
        | Reply::Written { revision, .. }
        | Reply::Deleted { revision, .. }
        | Reply::Txn { revision, .. }
        | Reply::Renewed { revision, .. }
        | Reply::Queued { revision, .. }
        | Reply::SteppingDown { revision, .. }
        | Reply::Value { revision, .. }
        | Reply::Items { revision, .. }
        | Reply::Lease { revision, .. }
        | Reply::Leases { revision, .. }
        | Reply::Name { revision, .. }
        | Reply::Names { revision, .. } => *revision,
        Reply::Granted { lease: at, .. } | Reply::Held { token: at } => *at,
    }
}

/// Returns whether a command comes from a client rather than a contender. Contenders use one-letter
/// lock names, leases and `guarded/` keys.
fn is_clients(command: &Command) -> bool {
    let key = |key: &[u8]| !key.starts_with(b"guarded/");
    match command {
        Command::Put { key: of, .. } | Command::Delete { key: of, .. } => key(of),
        Command::Txn { then, .. } => then.first().is_none_or(|op| match op {
            Op::Put { key: of, .. } | Op::Delete { key: of } | Op::Get { key: of } => key(of),
        }),
        Command::Grant { .. } | Command::Revoke { .. } | Command::Kv(_) => false,
        Command::Campaign { name, .. }
        | Command::Withdraw { name, .. }
        | Command::Release { name, .. }
        | Command::StepDown { name, .. } => name.len() != 1,
    }
}

/// Returns the registry that results from applying the node's log up to `commit`.
pub(super) fn replayed(cluster: &Cluster, commit: u64) -> Registry {
    replayed_onto(cluster.registry().clone(), cluster, commit)
}

/// Like [`replayed`], from another registry than the node's own.
pub(super) fn replayed_onto(mut registry: Registry, cluster: &Cluster, commit: u64) -> Registry {
    for index in registry.revision() + 1..=commit {
        match cluster.log().get(index).map(|entry| &entry.payload) {
            Some(Payload::Members(members)) => registry.members(index, members),
            Some(Payload::Data(data)) => match postcard::from_bytes(data) {
                Ok(proposal) => drop(registry.apply(index, &proposal)),
                Err(_) => registry.pass(index),
            },
            Some(Payload::Noop | Payload::Blank | Payload::Level(_)) | None => registry.pass(index),
        }
    }
    registry
}
