//! What a mirror has promised, in the form that it keeps in its bucket and its backups.
//!
//! A replacement takes over both the [`Admissions`] and the [`Leases`]. The other mirrors of a bucket
//! read only the admissions, and never pass them on: otherwise two mirrors would keep admitting an
//! owner on each other's word after its trust has ended.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorate_machine::{NodeId, WallTime};
use quorate_mesh::contact::Contact;
use quorate_store::store::Founding;
use serde::{Deserialize, Serialize};

use crate::accounting::{Lease, Trust};
use crate::tokens::Tokens;

/// The owners that a mirror admits on its own grounds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Admissions {
    pub(crate) trusted: BTreeMap<NodeId, Trust>,
    pub(crate) tokens: Tokens,
    /// The members of its mesh that have a lease.
    pub(crate) members: Vec<NodeId>,
}

/// A mirror's active leases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Leases {
    /// The time on the mirror's clock.
    pub(crate) at_ms: u64,
    pub(crate) stores: Vec<LeasedStore>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct LeasedStore {
    pub(crate) founding: Founding,
    pub(crate) contacts: Vec<Contact>,
    /// Each with its owner, and that owner's quota in bytes.
    pub(crate) leases: Vec<(NodeId, Lease, u64)>,
}

impl Admissions {
    /// Returns the issued and revoked tokens.
    #[must_use]
    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    /// Iterates over the admitted owners with their terms. An owner may come more than once.
    pub(crate) fn owners(&self, now: WallTime) -> impl Iterator<Item = (NodeId, Trust)> {
        let trusted = self.trusted.iter().map(|(owner, trust)| (*owner, *trust));
        let holders =
            self.tokens.iter(now).map(|it| (it.owner, Trust { quota_bytes: it.quota_bytes }));
        let members = self.members.iter().map(|owner| (*owner, Trust { quota_bytes: None }));
        trusted.chain(holders).chain(members)
    }
}

impl Leases {
    /// Returns whether they differ by more than the passing of time.
    #[must_use]
    pub fn differ_from(&self, other: &Leases) -> bool {
        self.stores != other.stores
    }

    /// Returns the number of leased stores.
    #[must_use]
    pub fn store_count(&self) -> usize {
        self.stores.len()
    }
}
