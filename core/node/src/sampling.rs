//! Rules that involve "all members", and how they scale to a large mesh.
//!
//! In a small mesh, with up to [`SMALL_MESH`] other members, such a rule is applied literally: the
//! node connects to, queries and waits for each member. Among thousands of members some are always
//! offline and no node is connected to all, so waiting for each would never end. A sample of
//! [`SPEAKERS`] members then represents the mesh. This works because all online nodes sync
//! continuously with their peers: after [`SPREAD_MS`], an entry on any online node has reached all
//! reachable nodes, including the sample. Entries that only offline nodes have are not waited for,
//! just as at startup.
//!
//! - *After startup*, the sample must confirm that it has no more entries of this node's chain.
//! - *If the disk may have been rolled back*, the sample must confirm the same, and the propagation
//!   time must have passed.
//! - *Connections* are chosen by the overlay, and new entries are announced instead of pushed. See
//!   `neighbours` and `news`. A node shares a random subset of the addresses that it knows. With a
//!   fixed subset, those nodes would be connected to every node, and the rest to none.
//! - *Absence from a checkpoint* is determined by which members sign it. See `checkpoint`.

use alloc::vec::Vec;

use quorate_machine::{Cx, NodeId};
use rand_core::Rng;

use super::{Contact, MAX_CONTACTS_SENT, Node};

/// Maximum number of other members in a small mesh, where rules about all members apply to each
/// one.
pub const SMALL_MESH: usize = 32;
/// Size of the sample of members that represents all members in a large mesh.
pub const SPEAKERS: usize = 8;
/// Time for an entry on any online node to reach all other online nodes, in milliseconds. Allows
/// for three consecutive syncs.
pub const SPREAD_MS: u64 = 120_000;

/// The size above which a mesh is large, and the size of the sample that then represents its
/// members.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct SamplingConfig {
    pub(super) small: usize,
    sample_size: usize,
}

impl Default for SamplingConfig {
    fn default() -> SamplingConfig {
        SamplingConfig { small: SMALL_MESH, sample_size: SPEAKERS }
    }
}

impl Node {
    /// Overrides the large-mesh threshold and the sample size. Used by simulations, where thousands
    /// of nodes would be too slow.
    pub fn count_few(&mut self, small: usize, speakers: usize) {
        self.sampling = SamplingConfig { small, sample_size: speakers };
    }

    /// Advertises further [features](quorate_mesh::handshake::feature), which the host provides.
    pub fn advertise(&mut self, features: u64) {
        self.children.handshake.advertise(features);
    }

    /// Iterates over the other members and the mirrors.
    pub(super) fn others(&self) -> impl Iterator<Item = &NodeId> {
        let me = self.id();
        let members = self.store.iter().flat_map(|store| store.membership().iter());
        members.filter(move |(id, at)| **id != me && at.may_hold()).map(|(id, _)| id)
    }

    /// Returns whether the mesh is large, so that each node connects to only a few neighbours and a
    /// sample represents all members.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.others().nth(self.sampling.small).is_some()
    }

    /// Returns whether there are other members and `holds` is true for all of them or, in a large
    /// mesh, for a full sample.
    pub(super) fn all_or_sample(&self, holds: impl Fn(&NodeId) -> bool) -> bool {
        if self.is_large() {
            let speakers = self.others().filter(|node| holds(node));
            return speakers.take(self.sampling.sample_size).count() == self.sampling.sample_size;
        }
        let mut others = self.others().peekable();
        others.peek().is_some() && others.all(holds)
    }

    /// Returns whether some member is not connected to this node. In a large mesh, returns whether
    /// no peer is connected.
    #[must_use]
    pub fn lacks_members(&self) -> bool {
        if self.store.is_none() || self.peers.open.is_empty() && !self.is_member() {
            return self.store.is_some();
        }
        let is_open = |node: &NodeId| self.peers.open.contains_key(node);
        if self.is_large() { self.peers.open.is_empty() } else { !self.others().all(is_open) }
    }
}

/// Selects the contacts to send to a peer: all of `contacts`, or a random subset that fits in one
/// message.
pub(super) fn sample_contacts(cx: Cx, mut contacts: Vec<&Contact>) -> Vec<Contact> {
    if contacts.len() > MAX_CONTACTS_SENT::get() {
        let mut random = cx.random("contacts");
        for at in 0..MAX_CONTACTS_SENT::get() {
            let left = (contacts.len() - at) as u64;
            contacts.swap(at, at + (random.next_u64() % left) as usize);
        }
        contacts.truncate(MAX_CONTACTS_SENT::get());
    }
    contacts.into_iter().cloned().collect()
}
