//! The calls that make up one request. A job can be started again at any step.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_cluster::cluster::{Error, MAX_REQUEST_BYTES, Request};
use quorate_cluster::registry::{Command, Query, Refusal, Reply};
use quorate_machine::{Cx, NodeId};

use crate::api::{Call, Op, Response, Txn};
use crate::keyspace::{self, Keyspace};
use crate::records;

mod keys;
mod leases;
mod locks;
mod step;

use keys::KeyWrite;
use leases::LeaseJob;
use locks::{Action, LockJob};
pub(crate) use step::Step;

#[derive(Clone, Debug)]
pub(crate) enum Job {
    Query(Query),
    Keys(KeyWrite),
    Lease(LeaseJob),
    Lock(LockJob),
    /// Deletes a node from the list of those that use the registry.
    Remove(NodeId),
}

impl Job {
    /// Checks what does not depend on the registry's state.
    pub(crate) fn new(request: Request, cx: &Cx) -> Result<Job, Error> {
        let lock = |name, action| LockJob::new(name, action).map(Job::Lock);
        Ok(match request {
            Request::Query { query, .. } => Job::Query(query),
            Request::KeepAlive { lease } => Job::Lease(LeaseJob::renew(lease)?),
            Request::Remove { node } => Job::Remove(node),
            Request::Change(Command::Grant { ttl_ms, .. }) => {
                Job::Lease(LeaseJob::grant(ttl_ms, cx)?)
            }
            Request::Change(Command::Revoke { lease }) => Job::Lease(LeaseJob::revoke(lease)?),
            Request::Change(Command::Campaign { name, lease, priority, value }) => {
                lock(name, Action::Campaign { lease, priority, value })?
            }
            Request::Change(Command::Withdraw { name, lease }) => {
                lock(name, Action::Withdraw(lease))?
            }
            Request::Change(Command::Release { name, token }) => {
                lock(name, Action::Release(token))?
            }
            Request::Change(Command::StepDown { name, to }) => lock(name, Action::StepDown(to))?,
            Request::Change(command) => match KeyWrite::new(command)? {
                write if write.request_bytes() > MAX_REQUEST_BYTES => return Err(Error::TooLarge),
                write => Job::Keys(write),
            },
            _ => return Err(Refusal::Undecodable.into()),
        })
    }

    /// Returns a job that grants a lock if it is free, or if its holder has the token `evicted`.
    pub(crate) fn hand_over(name: Bytes, evicted: Option<u64>) -> Job {
        Job::Lock(LockJob::hand_over(name, evicted))
    }

    /// Returns a job that writes only to take a revision.
    pub(crate) fn barrier() -> Job {
        Job::Keys(KeyWrite::barrier())
    }

    pub(crate) fn needs_session(&self) -> bool {
        !matches!(self, Job::Query(_) | Job::Lease(LeaseJob::Renew { .. } | LeaseJob::Revoke(_)))
    }

    /// Returns whether the job starts again if a lease ends between two of its calls.
    pub(crate) fn rereads_leases(&self) -> bool {
        matches!(self, Job::Lock(_) | Job::Lease(LeaseJob::Grant { .. } | LeaseJob::Revoke(_)))
    }

    /// Returns the keys that the job may write, if repeating it could write them twice.
    pub(crate) fn unrepeatable_keys(&self) -> Option<Vec<Bytes>> {
        if let Job::Keys(write) = self { Some(write.keys()) } else { None }
    }

    /// Returns how many bytes the job may add to `keyspace`.
    pub(crate) fn growth(&self, keyspace: &Keyspace) -> u64 {
        if let Job::Keys(write) = self { write.growth(keyspace) } else { 0 }
    }

    /// Returns the step after `response`, or the first one for `None`. `has_written` is set if an
    /// earlier write of this job may have taken effect.
    pub(crate) fn next(&mut self, response: Option<Response>, has_written: bool) -> Step {
        match (self, response) {
            (Job::Keys(write), response) => write.next(response),
            (Job::Lease(job), response) => job.next(response, has_written),
            (Job::Lock(job), response) => job.next(response, has_written),
            (Job::Query(query), Some(Response::Txn { header, outcomes, .. })) => {
                Step::answer(Keyspace::of(header.revision, outcomes).query(query))
            }
            (Job::Query(query), _) => Step::Read(Call::Txn(Txn::of(keyspace::reads(query)))),
            (Job::Remove(node), Some(Response::Txn { header, outcomes, .. })) => {
                Step::Answer(match has_written || outcomes.iter().any(|it| it.is_change()) {
                    true => Ok(Reply::Done { revision: header.revision }),
                    false => Err(Error::NotAMember(*node)),
                })
            }
            (Job::Remove(node), _) => {
                Step::Write(Txn::of([Op::Delete(records::node_key(*node))].into()))
            }
        }
    }
}
