//! Makes a removal final. A removed machine may have any credential that existed before, and can take a
//! new node id. So a credential admits nodes only until the next removal.
//!
//! This follows from the membership, so it needs no write, and holds whoever removes a member.
//! Recording which machine had which secret would not do, because a file can be copied. The cost is
//! that after a removal only join tokens admit nodes.

use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_store::hash::Hash;
use quorate_store::membership::{Membership, State};
use serde::{Deserialize, Serialize};

/// Identifies the members that a mesh has removed. A credential admits new nodes while this has the value
/// that it had at the credential's creation. For the shared secret that is the default, which is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removals(Option<Hash>);

impl Removals {
    /// Returns the removals so far. Mirrors do not count, because they never had a credential.
    #[must_use]
    pub fn of(membership: &Membership) -> Removals {
        let removed = membership.iter().filter(|(_, it)| it.state == State::Removed && !it.mirror);
        Removals::of_nodes(removed.map(|(node, _)| *node))
    }

    /// Returns whether no member was removed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    fn of_nodes(in_order: impl Iterator<Item = NodeId>) -> Removals {
        let ids: Vec<u8> = in_order.flat_map(|node| node.0).collect();
        Removals((!ids.is_empty()).then(|| Hash::of(&ids)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_removal_ends_the_earlier_credentials() {
        let after = |nodes: &[u8]| Removals::of_nodes(nodes.iter().map(|it| NodeId([*it; 32])));
        assert_eq!(Removals::of(&Membership::new(NodeId([1; 32]))), Removals::default());
        assert_ne!(after(&[2]), Removals::default());
        assert_ne!(after(&[2]), after(&[2, 3]));
        assert_ne!(after(&[2]), after(&[3]));
    }
}
