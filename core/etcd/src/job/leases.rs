//! Granting, renewing and revoking a lease. Each is an etcd lease, with a record attached to it.

use alloc::vec;
use core::ops::Range;

use quorate_cluster::registry::kv::Keys;
use quorate_cluster::registry::{MAX_TTL_MS, MIN_TTL_MS, Refusal, Reply};
use quorate_machine::Cx;
use rand_core::Rng;

use super::step::Step;
use crate::api::{Call, Op, Response, Txn};
use crate::keyspace::Keyspace;
use crate::records::{self, Lease, STEP_DOWNS, StepDown};

/// Lease ids are random numbers in this range. JSON parsers read them exactly, and etcd's own ids
/// are nearly always higher, so a mistyped id does not renew another program's lease.
const IDS: Range<u64> = 1 << 52..1 << 53;

#[derive(Clone, Debug)]
pub(crate) enum LeaseJob {
    /// `is_unanswered` is set while etcd may still receive a grant of `lease`.
    Grant {
        lease: u64,
        record: Lease,
        is_unanswered: bool,
    },
    /// `term` is the Raft term in which etcd renewed the lease.
    Renew {
        lease: u64,
        term: u64,
    },
    Revoke(u64),
}

pub(super) fn check_id(lease: u64) -> Result<u64, Refusal> {
    if IDS.contains(&lease) { Ok(lease) } else { Err(Refusal::UnknownLease) }
}

impl LeaseJob {
    pub(super) fn grant(ttl_ms: u64, cx: &Cx) -> Result<LeaseJob, Refusal> {
        if !(MIN_TTL_MS..=MAX_TTL_MS).contains(&ttl_ms) {
            return Err(Refusal::BadTtl);
        }
        let lease = IDS.start + cx.random("lease id").next_u64() % (IDS.end - IDS.start);
        Ok(LeaseJob::Grant { lease, record: Lease { node: cx.me, ttl_ms }, is_unanswered: false })
    }

    pub(super) fn renew(lease: u64) -> Result<LeaseJob, Refusal> {
        check_id(lease).map(|lease| LeaseJob::Renew { lease, term: 0 })
    }

    pub(super) fn revoke(lease: u64) -> Result<LeaseJob, Refusal> {
        check_id(lease).map(LeaseJob::Revoke)
    }

    pub(super) fn next(&mut self, response: Option<Response>, has_written: bool) -> Step {
        bug!(deposed_leader_renews_leases => {
        if let (LeaseJob::Renew { term, .. }, Some(Response::Txn { header, .. })) = (&mut *self, &response) { *term = header.term; }
        });
        let read = |ops| Step::Read(Call::Txn(Txn::of(ops)));
        match (&mut *self, response) {
            (LeaseJob::Grant { lease, record, is_unanswered }, Some(Response::Lease(_))) => {
                *is_unanswered = false;
                let key = records::lease_key(*lease);
                let value = record.encode();
                Step::Write(Txn::of(vec![Op::Put { key, value, lease: Some(*lease) }]))
            }
            (&mut LeaseJob::Grant { lease, record, .. }, Some(_)) => {
                Step::answer(Ok(Reply::Granted { lease, ttl_ms: record.ttl_ms }))
            }
            (LeaseJob::Grant { lease, record, is_unanswered }, None) => {
                bug!(grants_repeat_their_id => *is_unanswered = false);
                // The earlier grant could arrive after a revocation, and bring the lease back.
                if core::mem::replace(is_unanswered, true) {
                    *lease = if IDS.contains(&(*lease + 1)) { *lease + 1 } else { IDS.start };
                }
                Step::Read(Call::Grant { lease: *lease, ttl_s: record.ttl_ms.div_ceil(1_000) })
            }

            (LeaseJob::Renew { lease, term }, Some(Response::Lease(header))) => {
                *term = header.term;
                let requests = Op::get_all(Keys::prefix(STEP_DOWNS));
                read(vec![Op::get(records::lease_key(*lease)), requests])
            }
            // etcd renews a lease without a quorum, so a deposed leader may have done it. The read
            // is linearizable, and shows whether that leader still led afterwards.
            (
                &mut LeaseJob::Renew { lease, term },
                Some(Response::Txn { header, outcomes, .. }),
            ) if header.term == term => {
                Step::answer(renewed(&Keyspace::of(header.revision, outcomes), lease))
            }
            (&mut LeaseJob::Renew { lease, .. }, _) => Step::Read(Call::KeepAlive(lease)),

            (LeaseJob::Revoke(_), Some(Response::Lease(header))) => Step::done(header.revision),
            (&mut LeaseJob::Revoke(lease), Some(Response::Txn { header, outcomes, .. })) => {
                match Keyspace::of(header.revision, outcomes).lease(lease) {
                    Ok(_) => Step::Revoke(lease),
                    Err(_) if has_written => Step::done(header.revision),
                    Err(refusal) => Step::refuse(refusal),
                }
            }
            // The record shows that the lease is not another program's.
            (&mut LeaseJob::Revoke(lease), _) => read(vec![Op::get(records::lease_key(lease))]),
        }
    }
}

fn renewed(read: &Keyspace, lease: u64) -> Result<Reply, Refusal> {
    let requests = read.family(STEP_DOWNS).filter_map(StepDown::decode);
    let stepping_down = requests.filter(|it| it.lease == lease).map(|it| it.token).collect();
    Ok(Reply::Renewed { revision: read.revision, ttl_ms: read.lease(lease)?.ttl_ms, stepping_down })
}
