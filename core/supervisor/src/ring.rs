//! Translates a ring's write requests into transactions of the cluster's registry.
//!
//! The applications package does not depend on the cluster package. It describes writes with its
//! own type ([`Write`]), so that another registry could be substituted. The daemon and the
//! simulator both use this translation.

use alloc::string::String;

use quorate_apps::ring::registry::{Step, Write, Written};
use quorate_cluster::registry::{Command, Compare, Fence, Op, Outcome, Relation, Reply, Subject};

/// Builds the registry transaction for `write`, guarded by `fence`. Keys marked as leased are
/// attached to `lease`, the node's lease in the ring.
#[must_use]
pub fn transaction(write: Write, fence: Fence, lease: u64) -> Command {
    let op = |step| match step {
        Step::Put { key, value, leased } => {
            let lease = leased.then_some(lease);
            Op::Put { key: key.into(), value: value.into(), lease }
        }
        Step::Delete(key) => Op::Delete { key: key.into() },
        Step::Get(key) => Op::Get { key: key.into() },
    };
    let compare = |(key, revision): (String, u64)| {
        let (subject, relation) = (Subject::ModRevision(revision), Relation::Equal);
        Compare { key: key.into(), subject, relation }
    };
    Command::Txn {
        compare: write.given.into_iter().map(compare).collect(),
        then: write.then.into_iter().map(op).collect(),
        otherwise: write.otherwise.into_iter().map(op).collect(),
        fence: Some(fence),
    }
}

/// Converts the registry's reply into the ring's result. Returns `None` if it is not a transaction
/// reply.
#[must_use]
pub fn written(reply: Reply) -> Option<Written> {
    let Reply::Txn { revision, held, outcomes } = reply else { return None };
    let got = outcomes.into_iter().filter_map(|outcome| match outcome {
        Outcome::Got(item) => Some(item.map(|item| (item.mod_revision, item.value.to_vec()))),
        Outcome::Put { .. } | Outcome::Deleted { .. } => None,
    });
    Some(Written { revision, held, got: got.collect() })
}
