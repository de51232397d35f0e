//! The registry: the cluster's replicated state machine, with revisioned keys, leases and locks.
//!
//! Its only input is the committed entries of the [consensus log](crate::log), in order. It reads
//! no clock, configuration or randomness, so all nodes that have applied the same entries have the
//! same registry, with byte-identical snapshots.
//!
//! **Revisions.** Below feature level 4 every entry takes a revision, so the revision is the index
//! of the last applied entry. From level 4 the leader's own entries, revocations and the commands of
//! [`kv`] take one only if they change a key or a lock, because etcd's clients count on that. A key
//! records the revisions at which it was created and last modified. A lease's id and a lock's
//! *fencing token* are the revision at which they were granted. Tokens therefore increase across
//! restarts, snapshots and leader changes.
//!
//! **Time.** Each entry carries the log clock as computed by its leader, and the registry advances
//! its clock to that value if it is later. A lease expires at the first entry at or after its
//! deadline that does not renew it, which from level 3 must be a beat, so that an expiry never shares
//! a revision with a write. The only other way to end a lease is to revoke it. (Gray and
//! Cheriton, *Leases* (1989): "a lease is a contract that gives its holder specified rights over
//! property for a limited period of time". Their leases use physical time. These use the time in
//! log entries, so that the clocks of two machines are never compared. [`cluster`](crate::cluster)
//! describes how the leader advances the log clock.)
//!
//! **Locks.** Leader elections and locks are the same mechanism, which the API calls a *name*: it
//! has at most one holder and a queue of candidates. The next candidate is granted the lock when
//! the holder releases it, loses its lease, or steps down. The queue is ordered by priority, then
//! by arrival. A higher priority never preempts the holder, which would let the lock bounce between
//! candidates. All grants happen at the end of an entry, so a lock changes hands at most once per
//! revision and no two grants of it share a token.
//!
//! **Stepping down** does not revoke a lock immediately. The holder learns of the request from a
//! watch or from the answer to its next renewal, stops its work, and releases the lock. Otherwise
//! it loses the lock one lease TTL after the request. By then it has either received the request,
//! or has failed to renew and considers the lease expired by its own clock.
//!
//! **Fencing.** A write may carry a lock's fencing token, and is rejected unless that token belongs
//! to the lock's holder at that very entry. ("The storage server must take an active role in
//! checking tokens, and rejecting any writes on which the token has gone backwards": Kleppmann,
//! *How to do distributed locking* (2016).)
//!
//! **History.** From feature level 3, superseded values are retained too, so that any range can be
//! read at any retained revision: see [`kv`].
//!
//! **Limits.** Every resource is bounded by a constant of this module, and every node rejects the
//! same commands beyond it. The limits and the set of commands depend on the registry's feature
//! [`Level`].

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_machine::cow::CowMap;
use quorate_machine::sorted::SortedMap;

use crate::log::Members;

mod command;
mod history;
mod keys;
pub mod kv;
mod leases;
mod level;
mod names;
mod query;
mod snapshot;
#[cfg(test)]
mod tests;
mod versions;

pub use command::{
    Act, Change, Command, Compare, Fence, Op, Origin, Proposal, Refusal, Relation, Subject, Target,
};
use history::History;
use keys::Value;
use leases::{Lease, Timer};
use level::Limits;
pub use level::{
    Level, MAX_BYTES, MAX_CANDIDATES, MAX_ITEM_BYTES, MAX_KEY_BYTES, MAX_KEYS, MAX_LEASES,
    MAX_NAMES, MAX_OPS, MAX_PER_LEASE, MAX_TTL_MS, MAX_VALUE_BYTES, MIN_TTL_MS,
};
use names::Name;
pub use query::{
    Candidate, Holder, Item, LeaseView, NameView, Outcome, Query, Reply, SteppingDown,
};
pub use snapshot::SnapshotError;
pub(crate) use snapshot::blocks;
pub(crate) use snapshot::records::RecordLoader;
use versions::Versions;

/// Maximum number of revisions whose changes are retained for watches, below level 3.
pub const MAX_HISTORY: usize = 8_192;
quorate_machine::limit!(pub MAX_HISTORY: usize, 4..=64);
/// Maximum total size of the keys and values in the retained changes, in bytes, below level 3.
pub const MAX_HISTORY_BYTES: u64 = 16 << 20;
quorate_machine::limit!(pub MAX_HISTORY_BYTES: u64, 1_024..=16_384);
/// Maximum number of items in one reply.
pub const MAX_ITEMS: usize = 4_096;
quorate_machine::limit!(pub MAX_ITEMS: usize, 1..=8);

/// The cluster's linearizable store of keys, leases and locks. See the [module](self).
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Registry {
    /// The index of the last applied entry. Below level 5 it is never below the revision.
    index: u64,
    revision: u64,
    clock_ms: u64,
    keys: CowMap<Bytes, Value>,
    bytes: u64,
    leases: CowMap<u64, Lease>,
    names: CowMap<Bytes, Name>,
    /// Lease expirations and step-down deadlines, ordered by log clock time.
    timers: CowMap<(u64, Timer), ()>,
    history: History,
    /// The superseded values of the revisions in `history`. Empty below level 3.
    versions: Versions,
    /// Learners to be promoted to voter once they have caught up.
    aspirants: BTreeSet<NodeId>,
    level: Level,
    /// The free space when the quota last refused a command, in bytes, until there is more.
    /// Always `None` below level 4.
    refused_at_room: Option<u64>,
}

/// The effects accumulated while one entry is applied.
#[derive(Debug, Default)]
struct ApplyContext {
    changes: Vec<Change>,
    /// Locks that need a new holder, each with the preferred node, if any.
    vacant: SortedMap<Bytes, Option<NodeId>>,
    /// Whether the requester is on this node, and so needs the values that a command reads.
    is_local: bool,
    executed: Option<Executed>,
}

/// The result of a [`Command::Kv`].
pub type Executed = Result<kv::Reply, kv::Error>;

impl Registry {
    /// Applies the entry at `index`, which must follow the previous one, and returns the result for
    /// the requester.
    ///
    /// # Errors
    ///
    /// The command is rejected. Nothing has changed except the clock and the expirations that it
    /// causes.
    pub fn apply(&mut self, index: u64, proposal: &Proposal) -> Result<Reply, Refusal> {
        self.apply_in(&mut ApplyContext::default(), index, proposal)
    }

    /// Like [`apply`](Self::apply), but returns the result of a [`Command::Kv`], and `None` for any
    /// other entry.
    pub fn execute(&mut self, index: u64, proposal: &Proposal) -> Option<Executed> {
        let mut turn = ApplyContext { is_local: true, ..ApplyContext::default() };
        let _ = self.apply_in(&mut turn, index, proposal);
        turn.executed
    }

    fn apply_in(
        &mut self,
        turn: &mut ApplyContext,
        index: u64,
        proposal: &Proposal,
    ) -> Result<Reply, Refusal> {
        self.advance(index);
        self.clock_ms = self.clock_ms.max(proposal.at_ms);
        if let Act::Beat { renewals } = &proposal.act {
            renewals.iter().for_each(|lease| self.renew(*lease));
        }
        let (history_bytes, is_beat) =
            (self.versions.bytes, matches!(proposal.act, Act::Beat { .. }));
        if !self.has_versions() || is_beat {
            self.expire(turn);
        }
        let done = Ok(Reply::Done { revision: self.revision });
        let mut result = match &proposal.act {
            Act::Beat { .. } => done,
            Act::Aspire { node } => {
                self.aspirants.insert(*node);
                done
            }
            Act::Command(command) => self.command(turn, command),
        };
        bug!(refusals_end_the_entry_early => if let Err(refusal) = &result { return Err(*refusal) });
        self.fill_vacancies(turn);
        let changes = core::mem::take(&mut turn.changes);
        if changes.is_empty() && self.has_dense_revisions() && proposal.act.can_skip_revision() {
            self.revision -= 1;
            result = result.map(|_| Reply::Done { revision: self.revision });
            if let Some(Ok(reply)) = &mut turn.executed {
                reply.revision = self.revision;
            }
        }
        self.track_refusals(turn, result == Err(Refusal::Full));
        if self.has_versions() {
            self.append_history(self.revision, changes);
            self.trim_history(self.versions.bytes.saturating_sub(history_bytes), is_beat);
        } else {
            self.history.push(index, changes);
        }
        // Whether a campaign won the lock is known only now, after the grants.
        match (&proposal.act, result) {
            (Act::Command(Command::Campaign { name, lease, .. }), Ok(_)) => {
                self.campaign_result(name, *lease)
            }
            (_, result) => result,
        }
    }

    /// Moves to the entry at `index`, and gives it a revision.
    fn advance(&mut self, index: u64) {
        quorate_machine::invariant!(index > self.index, "entries are applied in order");
        self.revision = if self.has_dense_revisions() { self.revision + 1 } else { index };
        self.index = index;
    }

    /// Applies an entry without a command. It takes a revision only below level 4.
    pub fn pass(&mut self, index: u64) {
        self.advance(index);
        self.revision -= u64::from(self.has_dense_revisions());
    }

    /// Continues at `index` after a recovery from quorum loss, with revisions that start there.
    pub(crate) fn recover(&mut self, index: u64) {
        self.members(index, &Members::default());
        bug!(recovery_keeps_its_revision => if self.has_dense_revisions() { return self.clear_history() });
        self.revision = index;
        self.clear_history();
    }

    /// Applies a membership change.
    pub fn members(&mut self, index: u64, members: &Members) {
        self.pass(index);
        self.aspirants.retain(|node| members.learners.contains(node));
    }

    /// Applies an entry that raises the feature level. The level never decreases.
    pub fn raise(&mut self, index: u64, level: Level) {
        self.pass(index);
        if level >= Level::V3 && !self.has_versions() {
            // Earlier changes have no previous values. A watch that has seen them all continues.
            self.history = History::from(self.history.after_last_change());
        }
        self.level = self.level.max(level);
    }

    /// Discards the history, so that every watch from this revision or an earlier one ends with
    /// "compacted".
    pub fn clear_history(&mut self) {
        self.history = History::from(self.revision + 1);
        if self.has_versions() {
            self.versions = Versions::empty_from(self.revision, self.versions.quota);
        }
    }

    /// The feature level in force.
    #[must_use]
    pub fn level(&self) -> Level {
        self.level
    }

    fn limits(&self) -> Limits {
        let limits = self.level.limits();
        if self.has_versions() {
            Limits { bytes: self.versions.quota.bytes, ..limits }
        } else {
            limits
        }
    }

    /// Returns the size up to which a write of this key or lock may grow the registry. A full
    /// registry must still fail applications over, and replace members.
    fn quota_for(&self, key: &[u8]) -> u64 {
        let quota = self.limits().bytes;
        match key.strip_prefix(kv::RESERVED_PREFIX).filter(|_| self.level >= Level::V4) {
            None => quota,
            // These records have limits of their own, and a snapshot may exceed the quota by far.
            Some(rest) if rest.starts_with(b"etcd/") => u64::MAX,
            Some(_) => quota.saturating_add(level::RESERVE_BYTES),
        }
    }

    fn has_versions(&self) -> bool {
        self.level >= Level::V3
    }

    fn has_dense_revisions(&self) -> bool {
        self.level >= Level::V4
    }

    fn command(&mut self, turn: &mut ApplyContext, command: &Command) -> Result<Reply, Refusal> {
        match command {
            Command::Put { key, value, lease, previous, fence } => {
                self.check_fence(fence.as_ref())?;
                self.check_previous(key, *previous)?;
                let version = self.put(turn, key, value, *lease)?;
                Ok(Reply::Written { revision: self.revision, version })
            }
            Command::Delete { key, previous, fence } => {
                self.check_fence(fence.as_ref())?;
                self.check_previous(key, *previous)?;
                let existed = self.delete(turn, key);
                Ok(Reply::Deleted { revision: self.revision, existed })
            }
            Command::Txn { compare, then, otherwise, fence } => {
                self.check_fence(fence.as_ref())?;
                self.txn(turn, compare, then, otherwise)
            }
            Command::Grant { ttl_ms, node } => self.grant_lease(self.revision, *ttl_ms, *node),
            Command::Revoke { lease } => self.revoke(turn, *lease),
            Command::Campaign { name, lease, priority, value } => {
                self.campaign(turn, name, *lease, *priority, value)
            }
            Command::Withdraw { name, lease } => self.withdraw(name, *lease),
            Command::Release { name, token } => self.release(turn, name, *token),
            Command::StepDown { name, to } => self.step_down(turn, name, *to),
            Command::Kv(command) => {
                turn.executed = Some(self.execute_kv(turn, command));
                Ok(Reply::Done { revision: self.revision })
            }
        }
    }

    /// Answers a query from the current state.
    ///
    /// # Errors
    ///
    /// The requested lease or lock does not exist.
    pub fn query(&self, query: &Query) -> Result<Reply, Refusal> {
        let revision = self.revision;
        match query {
            Query::Get { key } => Ok(Reply::Value { revision, item: self.item(key) }),
            Query::Index => {
                bug!(reads_wait_only_for_the_revision => return Ok(Reply::Done { revision }));
                Ok(Reply::Done { revision: self.index })
            }
            Query::List { prefix, after, limit, keys_only } => {
                Ok(self.list(prefix, after.as_ref(), *limit, *keys_only))
            }
            Query::Lease { lease } => {
                let lease = self.lease(*lease).ok_or(Refusal::UnknownLease)?;
                Ok(Reply::Lease { revision, lease })
            }
            Query::Leases { after, limit } => Ok(self.list_leases(*after, *limit)),
            Query::Name { name } => {
                let name = self.name(name).ok_or(Refusal::UnknownName)?;
                Ok(Reply::Name { revision, name })
            }
            Query::Names { prefix, after, limit } => {
                Ok(self.list_names(prefix, after.as_ref(), *limit))
            }
        }
    }

    /// The index of the last entry applied.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The latest revision. Below feature level 4 it is the [index](Self::index).
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The log's clock, in milliseconds.
    #[must_use]
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// Returns the log clock time of the next lease expiration, step-down deadline or trimming of
    /// the history, in milliseconds.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let timer = self.timers.first_key_value().map(|((deadline_ms, _), ())| *deadline_ms);
        timer.into_iter().chain(self.next_trim_ms()).min()
    }

    /// Returns the learners to be promoted to voter once they have caught up.
    #[must_use]
    pub fn aspirants(&self) -> &BTreeSet<NodeId> {
        &self.aspirants
    }

    /// Returns the changes of each revision from `from` on, skipping revisions without any.
    ///
    /// # Errors
    ///
    /// If part of that range has been compacted, returns the oldest revision that is still
    /// available.
    pub fn changes(&self, from: u64) -> Result<impl Iterator<Item = (u64, &[Change])>, u64> {
        self.history.since(from)
    }

    /// Returns the oldest revision from which all changes are still available.
    #[must_use]
    pub fn oldest(&self) -> u64 {
        self.history.oldest().max(self.versions.compacted)
    }

    /// Returns the number of keys, and the total size in bytes of keys, lock names and values.
    #[must_use]
    pub fn size(&self) -> (usize, u64) {
        (self.keys.len(), self.bytes)
    }

    /// Returns the number of leases.
    #[must_use]
    pub fn leases(&self) -> usize {
        self.leases.len()
    }

    /// Returns the number of locks that have a holder or candidates.
    #[must_use]
    pub fn names(&self) -> usize {
        self.names.len()
    }

    /// Asserts the registry's invariants. Takes time proportional to its size.
    pub fn check(&self) {
        self.validate().unwrap_or_else(|broken| panic!("{broken}"));
    }

    /// Checks the registry's invariants, and returns a description of the first violation.
    fn validate(&self) -> Result<(), &'static str> {
        self.history.validate(self.revision)?;
        let may_be_ahead = self.level >= Level::V5;
        ensure(self.revision <= self.index || may_be_ahead, "the revision is above the index")?;
        if self.revision == 0 {
            let nothing = self.keys.is_empty() && self.leases.is_empty() && self.names.is_empty();
            let nothing = nothing && self.timers.is_empty() && self.bytes == 0;
            return nothing.then_some(()).ok_or("a registry at revision 0 is not empty");
        }
        self.validate_keys()?;
        self.validate_leases()?;
        self.validate_names()?;
        self.validate_versions()
    }
}

fn ensure(holds: bool, broken: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(broken) }
}

/// Returns the map entries whose keys start with `prefix` and sort after `after`.
fn page<'a, V>(
    map: &'a CowMap<Bytes, V>,
    prefix: &'a Bytes,
    after: Option<&Bytes>,
) -> impl Iterator<Item = (&'a Bytes, &'a V)> {
    use core::ops::Bound;
    let start = match after {
        Some(after) if after >= prefix => Bound::Excluded(after),
        _ => Bound::Included(prefix),
    };
    let range = map.range::<Bytes>((start, Bound::Unbounded));
    range.take_while(move |(key, _)| key.starts_with(prefix))
}
