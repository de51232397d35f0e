//! The operations of the cluster scenarios.

use quorate_core::cluster::{MemberRole, Read};
use serde::{Deserialize, Serialize};

use super::CampaignSpec;
use crate::limits::{FILL_BYTES_MAX, FILL_MAX, at_most};

/// An operation of a client or an operator.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClusterOp {
    /// Reads a key.
    Get {
        /// The number of the key.
        key: u8,
        /// The consistency level of the read.
        read: Read,
    },
    /// Writes a key, conditionally if `checked` is set.
    Put {
        /// The number of the key.
        key: u8,
        /// Whether the key must still have the value last seen.
        checked: bool,
    },
    /// Deletes a key.
    Delete {
        /// The number of the key.
        key: u8,
        /// Whether the key must still have the value last seen.
        checked: bool,
    },
    /// Writes both keys of a group if `key` still has the value last seen.
    Swap {
        /// The number of the key.
        key: u8,
    },
    /// Writes `count` values to fill logs, snapshots and the watch history.
    Fill {
        /// The number of writes.
        #[serde(deserialize_with = "at_most::<FILL_MAX, _, _>")]
        count: u32,
        /// The size of each value, in bytes.
        #[serde(deserialize_with = "at_most::<FILL_BYTES_MAX, _, _>")]
        bytes: u32,
    },
    /// Starts a contender on the node.
    Campaign(CampaignSpec),
    /// Makes the node's contenders finish.
    Finish,
    /// Hangs the node's applications for this many milliseconds.
    Hang(u64),
    /// Asks the holder of a lock to step down.
    StepDown {
        /// The name of the lock.
        name: String,
        /// The node whose contender should get the lock.
        to: Option<usize>,
    },
    /// Requests a leadership transfer, optionally to a given node.
    HandOver(Option<usize>),
    /// Adds a node to the cluster.
    Add {
        /// The node to add.
        node: usize,
        /// The role of the new member.
        seat: MemberRole,
    },
    /// Promotes a learner to voter.
    Promote(usize),
    /// Removes a member.
    Remove(usize),
    /// A random client request, sampled from this seed and the state at that time.
    Any(u64),
    /// A random operator action, sampled from this seed. Older capsules use this variant.
    Operate(u64),
    /// Concurrently removes a member, adds it as a learner and promotes it.
    Reseat(usize),
    /// Tries to remove all members, although one must remain.
    RemoveAll,
    /// Tries to dissolve a cluster with several members, which must be refused.
    Dissolve,
    /// Suspends the node now, as if its disk had been rolled back.
    StandAside,
    /// Tries to found a cluster on a node that is already in one.
    InitAgain,
    /// Tries a forced recovery that names the wrong voters to give up.
    RecoverBlindly,
    /// Sets the node, if any, that has been removed from the mesh.
    Expel(Option<usize>),
    /// Removes or re-adds a suspended node, depending on its status.
    Readmit(usize),
    /// Makes the host treat the node's disk as rolled back from the next start.
    Suspect,
    /// The operator confirms that the node's disk is up to date.
    Trust,
    /// Watches the keys with a prefix, or the locks with a prefix if it starts with `@`.
    Watch {
        /// The prefix to watch.
        prefix: String,
        /// Whether the watcher acknowledges updates only occasionally.
        slow: bool,
        /// The first revision to watch.
        from: Option<u64>,
    },
}
