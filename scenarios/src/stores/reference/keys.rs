//! A model of which members have and should have each store key, following
//! `docs/protocols/sealing.md`. It uses only the recipients named on the wrapped keys.

use std::collections::BTreeSet;

use quorate_core::entry::{Entry, Link, Newcomers, WRAP_BYTES};
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedSet;

use super::StoreReference;

/// An entry's distribution of one epoch's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::stores) struct KeyGrant {
    pub(in crate::stores) link: Link,
    clock: Hlc,
    pub(in crate::stores) epoch: Hash,
    pub(in crate::stores) begins: Option<Newcomers>,
    pub(in crate::stores) to: BTreeSet<NodeId>,
    /// The earlier epochs whose keys this key unlocks.
    pub(in crate::stores) opens: Vec<Hash>,
}

impl KeyGrant {
    pub(super) fn new(
        entry: &Entry,
        (epoch, begins): (Hash, Option<Newcomers>),
        to: &[u8],
        opens: &[u8],
    ) -> KeyGrant {
        let name = |wrap: &[u8]| -> [u8; 32] { std::array::from_fn(|at| wrap[at]) };
        let to = to.chunks(WRAP_BYTES).map(name).map(NodeId).collect();
        let opens = opens.chunks(WRAP_BYTES).map(name).map(Hash).collect();
        KeyGrant { link: entry.link(), clock: entry.header().hlc, epoch, begins, to, opens }
    }

    fn reaches(&self, node: &NodeId) -> bool {
        self.link.author == *node || self.to.contains(node)
    }
}

/// Returns `epochs` and all epochs that their keys unlock through `gifts`.
pub(in crate::stores) fn opened<'a>(
    mut epochs: SortedSet<Hash>,
    gifts: impl Iterator<Item = &'a KeyGrant> + Clone,
) -> SortedSet<Hash> {
    loop {
        let open =
            gifts.clone().filter(|gift| epochs.contains(&gift.epoch)).flat_map(|gift| &gift.opens);
        let more: Vec<Hash> = open.filter(|epoch| !epochs.contains(epoch)).copied().collect();
        if more.is_empty() {
            return epochs;
        }
        epochs.extend(more);
    }
}

impl StoreReference {
    /// The epochs whose keys this node has.
    pub(in crate::stores) fn keys(&self) -> SortedSet<Hash> {
        let given = self.gifts.iter().filter(|gift| gift.to.contains(&self.me));
        opened(given.map(|gift| gift.epoch).collect(), self.gifts.iter())
    }

    pub(in crate::stores) fn is_held(&self, &Link { author, seq, hash }: &Link) -> bool {
        self.held.get(&(author, seq)).is_some_and(|applied| applied.known.entry.hash() == hash)
    }

    fn counting(&self) -> Vec<&KeyGrant> {
        let counts = |link: &Link| self.is_held(link) && link.seq <= self.end(link.author);
        self.gifts.iter().filter(|gift| counts(&gift.link)).collect()
    }

    /// Returns the newest epoch, and its policy for new members.
    pub(in crate::stores) fn newest(&self) -> Option<(Hash, Newcomers)> {
        let started = self.counting().into_iter().filter(|gift| gift.begins.is_some());
        let newest = started.max_by_key(|gift| (gift.clock, gift.link.author))?;
        Some((newest.epoch, newest.begins?))
    }

    /// Returns all nodes that may have an epoch's key, even through entries that are no longer
    /// valid.
    pub(in crate::stores) fn may_have(&self, epoch: Hash) -> BTreeSet<NodeId> {
        let leads =
            |gift: &&KeyGrant| opened([gift.epoch].into(), self.gifts.iter()).contains(&epoch);
        let gifts = self.gifts.iter().filter(leads);
        gifts.flat_map(|gift| gift.to.iter().copied().chain([gift.link.author])).collect()
    }

    /// Returns the epochs whose keys this node has and `node` still needs.
    pub(in crate::stores) fn owed(&self, node: &NodeId) -> SortedSet<Hash> {
        let Some((newest, newcomers)) = self.newest() else { return SortedSet::new() };
        let (keys, counting) = (self.keys(), self.counting());
        let given = || counting.iter().filter(|gift| gift.reaches(node));
        let followed = counting.iter().copied().filter(|gift| keys.contains(&gift.epoch));
        let has = opened(given().map(|gift| gift.epoch).collect(), followed);
        let since = given().map(|gift| gift.clock).min();
        let began = |epoch: Hash| {
            self.gifts.iter().filter(|gift| gift.epoch == epoch).map(|gift| gift.clock).min()
        };
        let may_read = |epoch: Hash| {
            newcomers == Newcomers::ReadAll || (since.is_some() && since <= began(epoch))
        };
        let is_owed =
            |epoch: &Hash| *epoch == newest || (self.used.contains(epoch) && may_read(*epoch));
        keys.difference(&has).copied().filter(is_owed).collect()
    }
}
