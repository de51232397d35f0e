//! What is done to a cluster, each by its name.

use quorate_core::cluster::{Read, Seat};
use serde::{Deserialize, Serialize};

use super::Wish;
use crate::limits::{FILL_BYTES_MAX, FILL_MAX, at_most};

/// What a client or an operator does.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Errand {
    /// Reads a key.
    Get {
        /// Which.
        key: u8,
        /// How new it has to be.
        read: Read,
    },
    /// Writes a key; if `checked`, only if it is as last heard.
    Put {
        /// Which.
        key: u8,
        /// Whether what was last heard must still hold.
        checked: bool,
    },
    /// Deletes a key.
    Delete {
        /// Which.
        key: u8,
        /// Whether what was last heard must still hold.
        checked: bool,
    },
    /// Writes both keys of a group if the first is as last heard.
    Swap {
        /// Which.
        key: u8,
    },
    /// So many writes of so many bytes each, to fill logs, snapshots and what is remembered for watches.
    Fill {
        /// How many.
        #[serde(deserialize_with = "at_most::<FILL_MAX, _, _>")]
        count: u32,
        /// Of how many bytes.
        #[serde(deserialize_with = "at_most::<FILL_BYTES_MAX, _, _>")]
        bytes: u32,
    },
    /// Campaigns from now on.
    Campaign(Wish),
    /// The contenders of the node come to an end.
    Finish,
    /// The applications of the node do nothing for so many milliseconds.
    Hang(u64),
    /// Asks the holder of a name to give it back.
    StepDown {
        /// The name.
        name: String,
        /// To a contender of this node.
        to: Option<usize>,
    },
    /// Asks for another leader of the log.
    HandOver(Option<usize>),
    /// Adds a node to the cluster.
    Add {
        /// Which.
        node: usize,
        /// As what.
        seat: Seat,
    },
    /// Lets a learner vote.
    Promote(usize),
    /// Removes one.
    Remove(usize),
    /// Anything that a client may ask, drawn from this number and from what there is by then.
    Any(u64),
    /// Anything that an operator may do, drawn from this number, as earlier capsules have it.
    Operate(u64),
    /// Removes one, adds it as a learner and lets it vote, all at once.
    Reseat(usize),
    /// Removes everybody, though one must stay.
    RemoveAll,
    /// Ends the cluster, where that must be refused.
    Dissolve,
    /// The host of the node takes its disk for an old copy from now on.
    StandAside,
    /// Makes a cluster, where there is one.
    InitAgain,
    /// Has the node go on alone, and names the wrong nodes to give up.
    RecoverBlindly,
    /// The mesh has removed this node, or none.
    Expel(Option<usize>),
    /// Looks at how a node stands aside, and has it removed, or added again.
    Readmit(usize),
    /// The host of the node takes its disk for an old copy from the next start on.
    Suspect,
    /// The owner of the node says that nothing newer exists than what is on its disk.
    Trust,
    /// Watches the keys that start so, or the names that start so after an `@`.
    Watch {
        /// How they start.
        prefix: String,
        /// Whether it takes what it is told only now and then.
        slow: bool,
        /// From the changes of this revision on.
        from: Option<u64>,
    },
}
