//! Where a rule speaks of every member.
//!
//! In a small mesh that is meant to the letter: up to [`SMALL_MESH`] others, each is asked, waited for, and linked. Among
//! thousands somebody is always away, and nobody is linked to all: a rule that waits for each would wait for ever.
//! There [`SPEAKERS`] members speak for everybody. They can, for whoever is there syncs with its own peers all the
//! time, and those with theirs: after [`SPREAD_MS`] what any of them held has come to all who can be reached, so to those
//! who are asked. What only those hold who are away is not waited for, as it is not by a node that starts.
//!
//! - *After a start* as many must have said that they hold no more of this node's chain.
//! - *A disk that may be an old copy* needs as many to vouch for it, and the time for all to spread.
//! - *Who is linked to whom* is for an overlay to say, and new entries are told of instead of pushed: see `neighbours` and
//!   `news`. A node tells others of any that it knows, not always of the same ones: these would be linked to everybody,
//!   and the rest to nobody.
//! - *Who is absent from a checkpoint* shows in who signs it: see `checkpoint`.

use alloc::vec::Vec;

use quorate_machine::{Cx, NodeId};
use quorate_mesh::handshake::{self, Handshake};
use quorate_store::hash::Hash;
use rand_core::Rng;

use super::{Contact, MAX_CONTACTS_SENT, Node};

/// Of up to so many other members each one counts for itself.
pub const SMALL_MESH: usize = 32;
/// So many members speak for all, where there are more.
pub const SPEAKERS: usize = 8;
/// What anybody held who is there has come to all others that are there after so many milliseconds: by three syncs, one
/// after the other.
pub const SPREAD_MS: u64 = 120_000;

/// From when on some speak for all, and how many.
#[derive(Clone, Copy, Debug)]
pub(super) struct Crowd {
    pub(super) small: usize,
    speakers: usize,
}

impl Default for Crowd {
    fn default() -> Crowd {
        Crowd { small: SMALL_MESH, speakers: SPEAKERS }
    }
}

impl Node {
    /// Counts a mesh as large from another number of members on, of whom another number speaks for all: for simulations,
    /// in which thousands would take too long.
    pub fn count_few(&mut self, small: usize, speakers: usize) {
        self.crowd = Crowd { small, speakers };
    }

    /// Knows of these [features](quorate_mesh::handshake::feature) alone, as a node of an earlier version: for simulations.
    pub fn know_only(&mut self, features: u64) {
        let introduction = handshake::Config::new(Hash::ZERO, self.config.address.clone());
        self.children.handshake = Handshake::new(handshake::Config { features, ..introduction });
    }

    /// The other members, and the mirrors.
    pub(super) fn others(&self) -> impl Iterator<Item = &NodeId> {
        let me = self.id();
        let members = self.store.iter().flat_map(|store| store.membership().iter());
        members.filter(move |(id, at)| **id != me && at.may_hold()).map(|(id, _)| id)
    }

    /// Whether there are so many members that each is linked to a few, and some speak for all.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.others().nth(self.crowd.small).is_some()
    }

    /// Whether there are other members, and this holds of each; or of as many as speak for all.
    pub(super) fn everybody(&self, holds: impl Fn(&NodeId) -> bool) -> bool {
        if self.is_large() {
            let speakers = self.others().filter(|node| holds(node));
            return speakers.take(self.crowd.speakers).count() == self.crowd.speakers;
        }
        let mut others = self.others().peekable();
        others.peek().is_some() && others.all(holds)
    }

    /// Whether there are members to whom this node has no link; in a large mesh, whether it has none at all.
    #[must_use]
    pub fn lacks_members(&self) -> bool {
        if self.store.is_none() || self.peers.open.is_empty() && !self.is_member() {
            return self.store.is_some();
        }
        let is_open = |node: &NodeId| self.peers.open.contains_key(node);
        if self.is_large() { self.peers.open.is_empty() } else { !self.others().all(is_open) }
    }
}

/// Those of `known` that a peer is told of: all, or as many as fit into a message, drawn by chance.
pub(super) fn some_of(cx: Cx, mut known: Vec<&Contact>) -> Vec<Contact> {
    if known.len() > MAX_CONTACTS_SENT {
        let mut random = cx.random("contacts");
        for at in 0..MAX_CONTACTS_SENT {
            let left = (known.len() - at) as u64;
            known.swap(at, at + (random.next_u64() % left) as usize);
        }
        known.truncate(MAX_CONTACTS_SENT);
    }
    known.into_iter().cloned().collect()
}
