//! A portable proof of invitation: the signed entries that admit a node.
//!
//! Membership is computed from the store ([`crate::membership`]). A member that has not received
//! the invitation entry would therefore refuse the invitee, and while the inviter is offline the
//! two could never connect. The invitee's ticket solves this by carrying the entry that admits it,
//! preceded by the entries that admit each inviter, starting from the founder. The invitee presents
//! them in its handshake.
//!
//! A member accepts them if they form a chain of valid signatures from a member that it knows to
//! the invitee. They prove no more than the store would: they are entries of the store, and the
//! member ingests them like any others. A removal that the member knows of still applies.
//!
//! A leaked invitation grants nothing, because the transport has already authenticated the node
//! that presents it.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::entry::{Entry, Op};
use crate::membership::Act;
use crate::store::Store;

/// Maximum size of an invitation in bytes. This usually fits four entries that contain only an
/// invitation.
pub const MAX_INVITATION_BYTES: usize = 1_000;

/// A sequence of entries in which each admits the author of the next, as a member or as a member's
/// later key, and the last admits the invitee.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Invitation {
    entries: Vec<Bytes>,
}

impl Invitation {
    /// Creates an invitation from `entries`, which start at the founder. Drops the earliest ones if
    /// they do not all fit.
    #[must_use]
    pub fn new(mut entries: Vec<Bytes>) -> Invitation {
        while bytes_of(&entries) > MAX_INVITATION_BYTES {
            entries.remove(0);
        }
        Invitation { entries }
    }

    /// Decodes an invitation from the start of `bytes`. Returns `None` if it is malformed or too
    /// large.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Invitation> {
        let (invitation, _) = postcard::take_from_bytes::<Invitation>(bytes).ok()?;
        invitation.is_within_bounds().then_some(invitation)
    }

    /// Encodes the invitation. An empty invitation encodes as zero bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        if self.entries.is_empty() {
            return Vec::new();
        }
        postcard::to_vec(self).unwrap_or_default()
    }

    /// Returns the encoded entries.
    #[must_use]
    pub fn entries(&self) -> &[Bytes] {
        &self.entries
    }

    /// Returns whether the invitation is within [`MAX_INVITATION_BYTES`].
    #[must_use]
    pub fn is_within_bounds(&self) -> bool {
        bytes_of(&self.entries) <= MAX_INVITATION_BYTES
    }

    /// Returns whether the entries form a valid path from a known member of `store` to `guest`.
    #[must_use]
    pub fn admits(&self, guest: &NodeId, store: &Store) -> bool {
        let entries = self.entries.iter().cloned().map(Entry::decode);
        let Ok(entries) = entries.collect::<Result<Vec<Entry>, _>>() else { return false };
        // Start at the last entry whose author is known. That author's membership decides.
        let member = |entry: &Entry| store.membership().author(&entry.header().author);
        let Some(first) = entries.iter().rposition(|entry| member(entry).is_some()) else {
            return false;
        };
        let path = &entries[first..];
        let counts = member(&path[0])
            .is_some_and(|by| by.limit.is_none_or(|limit| path[0].header().seq <= limit));
        let next = path[1..].iter().map(|entry| entry.header().author).chain([*guest]);
        counts
            && path.iter().zip(next).all(|(entry, next)| {
                let admits = |op: &Op<'_>| match Act::of(op) {
                    Some(Act::Invite(node)) => node == next,
                    Some(Act::NewKey { key, .. }) => key == next && next != *guest,
                    _ => false,
                };
                entry.header().store == store.id()
                    && entry.ops().iter().any(admits)
                    && store.is_signed(entry)
            })
    }
}

fn bytes_of(entries: &[Bytes]) -> usize {
    // Allow for each entry's length prefix.
    entries.iter().map(|entry| entry.len() + 4).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Draft;
    use crate::hash::Hash;
    use crate::hlc::Hlc;
    use crate::identity::{Identity, verify};
    use crate::store::{Change, Founding};
    use alloc::vec;
    use quorate_machine::WallTime;

    fn identity(n: u8) -> Identity {
        Identity::from_seed([n; 32])
    }

    fn founded() -> Store {
        let founding = Founding { founder: identity(0).id(), nonce: [0; 16] };
        Store::new(identity(0).id(), founding, verify, 0)
    }

    /// Returns a first entry by node `by` that invites node `guest`.
    fn invites(store: Hash, by: u8, guest: u8) -> Bytes {
        let ops = [Op::Invite { node: identity(guest).id() }];
        let draft =
            Draft { store, seq: 1, prev: Hash::ZERO, parents: vec![], hlc: Hlc(1), ops: &ops };
        Entry::sign(&identity(by), draft).unwrap().bytes().clone()
    }

    #[test]
    fn an_invitation_needs_a_path_from_a_known_member() {
        let store = founded();
        let admits = |entries: &[Bytes], guest: u8| {
            Invitation::new(entries.to_vec()).admits(&identity(guest).id(), &store)
        };
        let [first, second, third] =
            [(0, 1), (1, 2), (2, 3)].map(|(by, guest)| invites(store.id(), by, guest));
        assert!(admits(core::slice::from_ref(&first), 1));
        assert!(admits(&[first.clone(), second.clone(), third.clone()], 3));
        assert!(!admits(core::slice::from_ref(&first), 2), "the invitation is for another node");
        assert!(!admits(&[first.clone(), third.clone()], 3), "a link of the path is missing");
        assert!(!admits(&[second, third], 3), "no author on the path is known");
        assert!(!admits(&[], 1));
        assert!(!admits(&[invites(Hash([9; 32]), 0, 1)], 1), "the invitation is for another store");
        let mut forged = first.to_vec();
        // The signature comes just before the short body.
        let at = forged.len() - 40;
        forged[at] ^= 1;
        assert!(!admits(&[forged.into()], 1));
    }

    #[test]
    fn a_removed_member_cannot_invite() {
        let mut store = founded();
        let (host, mut out) = (identity(1).id(), Vec::new());
        let mut write = |change| {
            store.write(&identity(0), &[change], WallTime(1), &mut out).unwrap();
        };
        write(Change::Invite { node: host });
        write(Change::Remove { node: host });
        let invitation = Invitation::new(vec![invites(store.id(), 1, 2)]);
        assert!(!invitation.admits(&identity(2).id(), &store));
    }

    #[test]
    fn an_invitation_round_trips_with_trailing_bytes() {
        let entries: Vec<Bytes> = (0..9).map(|n| invites(Hash::ZERO, n, n + 1)).collect();
        let invitation = Invitation::new(entries.clone());
        assert_eq!(invitation.entries(), &entries[5..], "the last entries that fit are retained");
        let mut bytes = invitation.encode();
        assert!(bytes.len() <= MAX_INVITATION_BYTES + 2);
        bytes.extend([1, 2, 3]);
        assert_eq!(Invitation::decode(&bytes), Some(invitation));
        assert_eq!(Invitation::decode(&[]), None);
        assert!(Invitation::default().encode().is_empty());
        let long = Invitation { entries };
        assert_eq!(Invitation::decode(&long.encode()), None);
    }
}
