//! Decides which keys of other nodes are accepted.
//!
//! The main store records each member's key. Other peers, such as mirrors, their owners and other
//! zones, are *pinned*: the newest key that one has presented is remembered, so that its earlier
//! keys are refused from then on.

use alloc::collections::BTreeMap;

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;

use super::keys::{KeyChain, KnownKey};

/// Maximum number of pinned peers. Only peers that have rotated their key count.
const MAX_PINNED: usize = 100_000;

/// Maximum number of peers whose key is remembered in case they are pinned later.
const MAX_RECENT: usize = 1_024;
quorate_machine::limit!(MAX_RECENT: usize, 1..=4);

/// What a node knows about other nodes' keys.
#[derive(Clone, Debug, Default)]
pub struct KeyTable {
    /// The keys of the members that have rotated theirs. They take precedence over pins.
    pub members: BTreeMap<NodeId, KnownKey>,
    /// The pinned keys, which the host persists.
    pub pinned: BTreeMap<NodeId, KnownKey>,
    recent: SortedMap<NodeId, KnownKey>,
}

impl KeyTable {
    /// Returns what is known about the key of `node`.
    #[must_use]
    pub fn known(&self, node: &NodeId) -> Option<&KnownKey> {
        self.members.get(node).or_else(|| self.pinned.get(node))
    }

    /// Notes the key with which a peer has completed a handshake.
    pub fn seen(&mut self, chain: &KeyChain) {
        let (node, key) = (chain.node(), KnownKey::of(chain));
        // A handshake with the previous key, during its window, must not hide the newer one.
        if key.generation > self.recent.get(&node).map_or(0, |seen| seen.generation) {
            if self.recent.len() >= MAX_RECENT::get() {
                self.recent.pop_first();
            }
            self.recent.insert(node, key);
        }
    }

    /// Pins the newest key with which `node` has connected. Returns whether the pins changed.
    ///
    /// Anyone can connect, so pin only the peers that this node dials or has admitted.
    pub fn pin(&mut self, node: &NodeId) -> bool {
        let Some(key) = self.recent.remove(node) else { return false };
        let is_newer = match self.pinned.get(node) {
            Some(pinned) => pinned.generation < key.generation,
            None => self.pinned.len() < MAX_PINNED,
        };
        if is_newer {
            self.pinned.insert(*node, key);
        }
        is_newer
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use proptest::prelude::*;
    use quorate_machine::WallTime;

    use super::*;
    use crate::identity::Identity;

    proptest! {
        #[test]
        fn a_replaced_key_is_refused_in_any_order_of_handshakes(
            handshakes in prop::collection::vec((0..4_usize, any::<bool>()), 1..12),
        ) {
            let rotate = |old: &Identity| {
                let seed = old.key_chain().generation() as u8 + 2;
                old.rotate(Identity::from_seed([seed; 32]), WallTime(10))
            };
            let identities = core::iter::successors(Some(Identity::from_seed([1; 32])), rotate);
            let chains: Vec<KeyChain> = identities.take(4).map(|it| it.key_chain()).collect();
            let (mut table, node, mut newest) = (KeyTable::default(), chains[0].node(), 0);
            for (generation, is_pinned) in handshakes {
                table.seen(&chains[generation]);
                newest = newest.max(generation);
                if is_pinned {
                    table.pin(&node);
                    for (generation, chain) in chains.iter().enumerate() {
                        let known = table.known(&node);
                        let is_admitted = known.is_none_or(|it| it.admits(chain, WallTime(10)).is_ok());
                        prop_assert_eq!(is_admitted, generation >= newest);
                    }
                }
            }
        }
    }
}
