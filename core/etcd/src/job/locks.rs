//! Changes of a lock. Each reads the lock, decides, and writes on the condition that what it read
//! is unchanged. The write reads the lock again, so a conflict costs one more round trip.
//!
//! The fencing token is the revision at which the holder's key was written.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_cluster::registry::kv::Keys;
use quorate_cluster::registry::{
    Candidate, MAX_CANDIDATES, MAX_KEY_BYTES, Refusal, Relation, Reply, Subject,
};
use quorate_machine::NodeId;

use super::step::Step;
use crate::api::{Call, Compare, Op, Response, Txn};
use crate::keyspace::{Keyspace, Lock, lock_reads};
use crate::records::{self, HOLDERS, STEP_DOWNS, StepDown, key};

#[derive(Clone, Debug)]
pub(super) enum Action {
    Campaign {
        lease: u64,
        priority: u8,
        value: Bytes,
    },
    Withdraw(u64),
    Release(u64),
    StepDown(Option<NodeId>),
    /// Grants the lock if it is free, or if its holder has this token.
    HandOver(Option<u64>),
}

#[derive(Clone, Debug)]
pub(crate) struct LockJob {
    name: Bytes,
    action: Action,
    /// The lease whose record is read with the lock.
    lease: Option<u64>,
    /// The token and the TTL of the holder that this job has asked to step down.
    asked: Option<(u64, u64)>,
}

impl LockJob {
    pub(super) fn new(name: Bytes, action: Action) -> Result<LockJob, Refusal> {
        let mut lease = None;
        if let Action::Campaign { lease: own, value, .. } = &action {
            if !(1..=MAX_KEY_BYTES).contains(&name.len()) {
                return Err(Refusal::BadName);
            }
            if value.len() > MAX_KEY_BYTES {
                return Err(Refusal::BadValue);
            }
            lease = Some(*own);
        }
        Ok(LockJob { name, action, lease, asked: None })
    }

    pub(super) fn hand_over(name: Bytes, evicted: Option<u64>) -> LockJob {
        LockJob { name, action: Action::HandOver(evicted), lease: None, asked: None }
    }

    fn reads(&self) -> Vec<Op> {
        let mut reads = lock_reads(&self.name);
        reads.extend(self.lease.map(records::lease_key).map(Op::get));
        reads
    }

    pub(super) fn next(&mut self, response: Option<Response>, has_written: bool) -> Step {
        let Some(Response::Txn { header, outcomes, .. }) = response else {
            return Step::Read(Call::Txn(Txn::of(self.reads())));
        };
        let read = Keyspace::of(header.revision, outcomes);
        self.decide(&read, has_written).unwrap_or_else(Step::refuse)
    }

    fn decide(&mut self, read: &Keyspace, has_written: bool) -> Result<Step, Refusal> {
        let lock = read.lock(&self.name);
        let exists = lock.holder.is_some() || !lock.queue.is_empty();
        let missing = |refusal| match () {
            () if has_written => Ok(Step::done(read.revision)),
            () if exists => Err(refusal),
            () => Err(Refusal::UnknownName),
        };
        match self.action.clone() {
            Action::Campaign { lease, priority, value } => {
                let node = read.lease(lease)?.node;
                self.campaign(read, &lock, &Candidate { node, lease, since: 0, priority, value })
            }
            Action::Withdraw(lease) => match &lock.holder {
                Some(holder) if holder.lease == lease => {
                    Err(Refusal::Holds { token: holder.token })
                }
                _ if lock.queue.iter().any(|it| it.lease == lease) => {
                    let own = records::candidate_key(&self.name, lease);
                    Ok(self.write(read, vec![own.clone()], vec![Op::Delete(own)]))
                }
                _ => missing(Refusal::NotACandidate),
            },
            Action::Release(token) if lock.token() == Some(token) => {
                Ok(self.grant(read, lock.successor()))
            }
            Action::Release(_) => missing(Refusal::StaleToken { current: lock.token() }),
            Action::StepDown(to) => self.step_down(read, &lock, to, has_written),
            Action::HandOver(evicted) => {
                let has_keys = exists || lock.step_down.is_some();
                Ok(match lock.token() == evicted && has_keys {
                    true => self.grant(read, lock.successor()),
                    false => Step::done(read.revision),
                })
            }
        }
    }

    fn campaign(&self, read: &Keyspace, lock: &Lock, own: &Candidate) -> Result<Step, Refusal> {
        let position = lock.queue.iter().position(|it| it.lease == own.lease);
        Ok(match (&lock.holder, position) {
            (Some(holder), _) if holder.lease == own.lease => {
                Step::answer(Ok(Reply::Held { token: holder.token }))
            }
            (Some(holder), Some(before)) => {
                let (revision, before, token) = (read.revision, before as u32, holder.token);
                Step::answer(Ok(Reply::Queued { revision, before, token }))
            }
            (None, _) => self.grant(read, lock.successor().or(Some(own))),
            (Some(_), None) if lock.queue.len() >= MAX_CANDIDATES => {
                return Err(Refusal::TooManyCandidates);
            }
            (Some(_), None) => {
                let key = records::candidate_key(&self.name, own.lease);
                let (value, lease) = (records::encode_candidate(own), Some(own.lease));
                let unchanged = vec![key.clone(), records::key(HOLDERS, &self.name)];
                self.write(read, unchanged, vec![Op::Put { key, value, lease }])
            }
        })
    }

    fn step_down(
        &mut self,
        read: &Keyspace,
        lock: &Lock,
        to: Option<NodeId>,
        has_written: bool,
    ) -> Result<Step, Refusal> {
        let is_recorded = lock.step_down.is_some_and(|it| it.to == to);
        // The next holder must not be asked too.
        if let Some((token, within_ms)) = self.asked
            && has_written
            && (is_recorded || lock.token() != Some(token))
        {
            let revision = read.revision;
            return Ok(Step::answer(Ok(Reply::SteppingDown { revision, token, within_ms })));
        }
        let Some(holder) = &lock.holder else {
            let successor = lock.successor().ok_or(Refusal::UnknownName)?;
            return Ok(self.grant(read, Some(successor)));
        };
        if to.is_some_and(|to| lock.queue.iter().all(|it| it.node != to)) {
            return Err(Refusal::NoSuchCandidate);
        }
        if self.lease.replace(holder.lease) != Some(holder.lease) {
            return Ok(self.next(None, has_written));
        }
        let (lease, token, ttl_ms) = (holder.lease, holder.token, read.lease(holder.lease)?.ttl_ms);
        self.asked = Some((token, ttl_ms));
        let value = StepDown { lease, token, ttl_ms, to }.encode();
        let request = Op::Put { key: key(STEP_DOWNS, &self.name), value, lease: None };
        Ok(self.write(read, vec![key(HOLDERS, &self.name)], vec![request]))
    }

    /// Replaces the holder, if any, by `next`, if any.
    fn grant(&self, read: &Keyspace, next: Option<&Candidate>) -> Step {
        let (holder, request) = (key(HOLDERS, &self.name), key(STEP_DOWNS, &self.name));
        let mut unchanged = vec![request.clone(), holder.clone()];
        bug!(grant_ignores_the_holder => unchanged.truncate(1));
        let mut ops = vec![Op::Delete(request)];
        match next {
            Some(next) => {
                let queued = records::candidate_key(&self.name, next.lease);
                let (value, lease) = (records::encode_candidate(next), Some(next.lease));
                unchanged.push(queued.clone());
                ops.extend([Op::Delete(queued), Op::Put { key: holder, value, lease }]);
            }
            None => ops.push(Op::Delete(holder)),
        }
        let mut txn = self.txn(read, unchanged, ops);
        // A candidate that has arrived since may have a higher priority.
        txn.compare.push(Compare {
            keys: Keys::prefix(records::queue_prefix(&self.name)),
            subject: Subject::ModRevision(read.revision + 1),
            relation: Relation::Less,
        });
        Step::Write(txn)
    }

    fn write(&self, read: &Keyspace, unchanged: Vec<Bytes>, ops: Vec<Op>) -> Step {
        Step::Write(self.txn(read, unchanged, ops))
    }

    fn txn(&self, read: &Keyspace, unchanged: Vec<Bytes>, mut then: Vec<Op>) -> Txn {
        then.extend(self.reads());
        let compare = |key: Bytes| Compare::unchanged(key.clone(), read.modified(&key));
        Txn { compare: unchanged.into_iter().map(compare).collect(), then, otherwise: self.reads() }
    }
}
