//! State that a `Keeper` tracks alongside its store for the checks.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::bookmark::ReadPosition;
use quorate_core::checkpoint::Certificate;
use quorate_core::dag::Dag;
use quorate_core::entry::Link;
use quorate_core::frontier::Frontier;
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::membership::Member;
use quorate_core::watch::{Pattern, Update, Watches};

use super::reference::{Heads, PlainEntry};

/// A checkpoint with enough signatures, and its snapshot.
#[derive(Debug, Hash)]
pub(super) struct Stable {
    pub(super) certificate: Certificate,
    pub(super) entries: Vec<(Arc<PlainEntry>, Vec<u16>)>,
}

/// The store's state at the last check, and the outcomes that it has reported since.
#[derive(Clone, Debug, Default)]
pub(super) struct ObservedStore {
    pub(super) heads: Heads,
    pub(super) members: SortedMap<NodeId, Member>,
    pub(super) gifts: usize,
    pub(super) frontier: Frontier,
    /// The merged state, its version vector and its digest at the last check. `None` after a start.
    pub(super) before: Option<(Dag, ReadPosition, Hash)>,
    pub(super) is_stale: bool,
    pub(super) changed: SortedSet<Bytes>,
    pub(super) cuts: SortedMap<NodeId, Option<u64>>,
    pub(super) members_moved: bool,
    pub(super) parked: Vec<Link>,
}

#[derive(Clone, Debug)]
pub(super) struct Queue {
    pub(super) pattern: Pattern,
    /// The undelivered initial state (`first`), and the changes since the watch began (`pending`).
    pub(super) first: VecDeque<Update>,
    pub(super) pending: VecDeque<Update>,
    pub(super) on_their_way: usize,
    pub(super) lags: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct StoreWatchers {
    pub(super) watches: Watches,
    pub(super) queues: SortedMap<u64, Queue>,
}
