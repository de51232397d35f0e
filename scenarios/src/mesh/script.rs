//! What clients do in a mesh, and what a scenario expects to come of it.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::store::{Change, Refusal};
use quorate_sim::SimTime;
use serde::{Deserialize, Serialize};

use super::beside::Call;
use super::deeds::Deed;
use super::watchers::Keys;
use crate::lies::Lie;
use crate::limits::{ENTRIES_MAX, FILL_BYTES_MAX, at_most};

/// Something a client does at a node, or a liar says.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Op {
    /// Writes, all of it or nothing.
    Write(#[serde(with = "crate::readable")] Vec<Change>),
    /// Reads what stands at a key, and puts something there after a while, unless others have by then.
    Swap {
        /// Where.
        key: Bytes,
        /// How long it takes.
        after_ms: u16,
        /// Whether of several writes that stand somewhere one is not named: that is refused.
        #[serde(default)]
        half: bool,
    },
    /// Puts a value of so many bytes.
    Fill {
        /// At which of the keys for such values.
        key: u8,
        /// How many.
        #[serde(deserialize_with = "at_most::<FILL_BYTES_MAX, _, _>")]
        bytes: u32,
    },
    /// Puts so many members into a set, all at once.
    Crowd(#[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")] u16),
    /// So many entries, each a key of its own.
    Import(#[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")] u32),
    /// Has the long value of this number on its disk; and whether it has put it, and so announces it.
    KeepLong(u8, bool),
    /// Reads it.
    ReadLong(u8),
    /// Invites a node.
    Invite(usize),
    /// Joins by the ticket that this node would make.
    Redeem(usize),
    /// Removes a node.
    Remove(usize),
    /// Hears that a node was removed where this store has its members from.
    Expel(usize),
    /// Hears the same of another removal, which lets less of its chain count.
    ExpelLower(usize),
    /// Lies.
    Lie(Lie),
    /// Watches these keys.
    Watch(Keys),
    /// Ends a watch.
    Unwatch,
    /// A client asks for so many of the changes since it asked last, wherever that was.
    ReadOn {
        /// Which.
        reader: u8,
        /// How many.
        most: u16,
    },
    /// Does what operators and hosts do besides.
    Operate(Deed),
    /// Hangs, but for greetings and pings; or does so no more.
    Deaf(bool),
    /// Asks something of the cluster that the nodes also are.
    Call(Call),
    /// Settles what everybody holds, without those who have been silent for so many seconds; with all, if
    /// there is none.
    Prune(Option<u64>),
    /// The same of what is older than so many seconds.
    PruneOld(Option<u64>, u16),
    /// Sends snapshots that are not what was signed.
    Falsify,
    /// Tells everybody the largest numbers that there are.
    Exaggerate,
    /// Sends everybody a message of this kind, as no honest node does.
    Garble(u8),
    /// Puts as many keys as one write may have.
    Spray,
    /// Begins one watch more than a node may have, and ends them.
    Throng,
    /// So many strangers come and go.
    Visitors(#[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")] u16),
}

impl Op {
    /// The nodes that it names, besides the one where it is done.
    pub(super) fn mentions(&self) -> Vec<usize> {
        match self {
            Op::Invite(node)
            | Op::Redeem(node)
            | Op::Remove(node)
            | Op::Expel(node)
            | Op::ExpelLower(node)
            | Op::Call(Call::LookAfter(node)) => vec![*node],
            Op::Operate(deed) => deed.mentions().into_iter().collect(),
            _ => Vec::new(),
        }
    }
}

/// What a scenario expects of its mesh.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expect {
    /// Whose chains may be cut: who may fork, or be removed, or be known only through one of those.
    /// Who is removed indeed, as the founder sees it in the end, need not end equal.
    pub cut: BTreeSet<usize>,
    /// Who may be a mirror, a member or neither in the end.
    pub guests: BTreeSet<usize>,
    /// This author must be proven to have forked, everywhere.
    pub forked: Option<usize>,
    /// From this time on, or, if there is none, in the end.
    pub forked_by: Option<SimTime>,
    /// Entries may still be parked in the end.
    pub parked: bool,
    /// This node is known to be a member, by all that are there, from this time on.
    pub member_by: Option<(usize, SimTime)>,
    /// In the end everybody has shown the liars the door for entries that were refused for this.
    pub shown_the_door: Option<Refusal>,
    /// From this time on nobody has a reason to read its log.
    pub quiet_from: Option<SimTime>,
    /// From this time on nobody is taken for dead.
    pub heard_from: Option<SimTime>,
    /// Nothing is wrong with the network but what a scenario cuts, so that all has its deadline.
    pub sound: bool,
    /// And nodes are not linked to all, so that each owes its peers whatever it holds.
    pub relays: bool,
    /// Only this node's clock is wrong, so no other is refused a write for its own.
    pub wrong_clock: Option<usize>,
    /// Nobody owes anything to these, for they are slow.
    pub slow: BTreeSet<usize>,
    /// This node is cut off from all others between these times, and nothing else is wrong.
    pub falls_silent: Option<(usize, SimTime, SimTime)>,
    /// This node may write from this time on.
    pub writes_by: Option<(usize, SimTime)>,
    /// This node forgets no entry of its own, though it lacks what that stands on.
    pub keeps_own: Option<usize>,
    /// A long value that somebody keeps is found.
    pub finds_long: bool,
    /// The store is sealed before anything is written.
    pub sealed: bool,
    /// Nobody writes after a removal, so whoever was removed may have the newest key.
    pub key_stays: bool,
    /// Who was invited to read only what is written from then on.
    pub reads_a_part: Option<usize>,
    /// Who holds the store and is no member.
    pub mirrors: BTreeSet<usize>,
    /// Everybody rests on a checkpoint in the end.
    pub pruned: bool,
    /// Every node keeps history for so long, in milliseconds, and forgets it by itself then.
    pub kept_ms: Option<u64>,
    /// No two parts of the mesh may prune without each other.
    pub one_prunes: bool,
    /// Nothing that this one says has an effect.
    pub silent: Option<usize>,
    /// In the end nobody does anything without need.
    pub rests: bool,
}
