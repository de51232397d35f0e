//! What a keeper notes beside its store, for those who judge it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::bookmark::Told;
use quorate_core::checkpoint::Certificate;
use quorate_core::dag::Dag;
use quorate_core::entry::Link;
use quorate_core::frontier::Frontier;
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::membership::Member;
use quorate_core::watch::{Pattern, Update, Watches};

use super::reference::{Heads, Known};

/// A checkpoint that enough have signed, and its snapshot.
#[derive(Debug, Hash)]
pub(super) struct Stable {
    pub(super) certificate: Certificate,
    pub(super) entries: Vec<(Arc<Known>, Vec<u16>)>,
}

/// What was found at the last look, and what the store has told since.
#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    pub(super) heads: Heads,
    pub(super) members: BTreeMap<NodeId, Member>,
    pub(super) gifts: usize,
    pub(super) frontier: Frontier,
    /// The merge, how much of the chains that was, and its digest; none after a start.
    pub(super) before: Option<(Dag, Told, Hash)>,
    pub(super) is_stale: bool,
    pub(super) changed: BTreeSet<Bytes>,
    pub(super) cuts: BTreeMap<NodeId, Option<u64>>,
    pub(super) members_moved: bool,
    pub(super) parked: Vec<Link>,
}

#[derive(Clone, Debug)]
pub(super) struct Queue {
    pub(super) pattern: Pattern,
    /// What is left to tell of the beginning, and the changes since.
    pub(super) first: VecDeque<Update>,
    pub(super) pending: VecDeque<Update>,
    pub(super) on_their_way: usize,
    pub(super) lags: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Watchers {
    pub(super) watches: Watches,
    pub(super) queues: BTreeMap<u64, Queue>,
}
