//! What a job asks for next.

use quorate_cluster::cluster::Error;
use quorate_cluster::registry::{Refusal, Reply};

use crate::api::{Call, Txn};

pub(crate) enum Step {
    /// A call that is harmless if it takes effect late or twice.
    Read(Call),
    /// A transaction that must not take effect after it was given up. Its `otherwise` only reads.
    Write(Txn),
    /// Revokes a lease. Its id is never used again, so this needs no fence.
    Revoke(u64),
    Answer(Result<Reply, Error>),
}

impl Step {
    pub(super) fn answer(result: Result<Reply, Refusal>) -> Step {
        Step::Answer(result.map_err(Error::Refused))
    }

    pub(super) fn refuse(refusal: Refusal) -> Step {
        Step::answer(Err(refusal))
    }

    pub(super) fn done(revision: u64) -> Step {
        Step::Answer(Ok(Reply::Done { revision }))
    }
}
