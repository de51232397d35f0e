//! An invitation that can be shown: the signed entries that admit a node.
//!
//! Who belongs to the mesh is computed from the store ([`crate::membership`]). So a member that has not heard
//! of an invitation takes the guest for a stranger, and if whoever invited it is away, the two would never
//! meet. Therefore the guest's ticket carries the entry that admits it, and before that the entries that
//! admit whoever wrote it, from the founder on. The guest shows them when it introduces itself.
//!
//! A member believes them if they lead, signature by signature, from somebody whom it knows as a member to
//! the guest. They prove what the store will prove, and no more: they are entries of it, and the
//! member takes them into its own as it takes any other. A removal that it knows of counts, as always.
//!
//! Shown to the wrong people they open nothing: the link below has proved who shows them.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::entry::{Entry, Op};
use crate::store::Store;

/// The most that an invitation takes, in bytes: four entries that do nothing else, mostly.
pub const MAX_INVITATION_BYTES: usize = 1_000;

/// Entries, each of which admits the author of the next, and the last the guest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Invitation {
    entries: Vec<Bytes>,
}

impl Invitation {
    /// Of `entries`, from the founder's on, the last that fit.
    #[must_use]
    pub fn new(mut entries: Vec<Bytes>) -> Invitation {
        while bytes_of(&entries) > MAX_INVITATION_BYTES {
            entries.remove(0);
        }
        Invitation { entries }
    }

    /// What `bytes` begin with, if it is an invitation.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Invitation> {
        let (invitation, _) = postcard::take_from_bytes::<Invitation>(bytes).ok()?;
        invitation.is_within_bounds().then_some(invitation)
    }

    /// Its encoding; nothing at all of none.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        if self.entries.is_empty() {
            return Vec::new();
        }
        postcard::to_allocvec(self).unwrap_or_default()
    }

    /// Its entries.
    #[must_use]
    pub fn entries(&self) -> &[Bytes] {
        &self.entries
    }

    /// Whether it is as short as one must be.
    #[must_use]
    pub fn is_within_bounds(&self) -> bool {
        bytes_of(&self.entries) <= MAX_INVITATION_BYTES
    }

    /// Whether it leads from a member of `store`, as far as is known there, to `guest`.
    #[must_use]
    pub fn admits(&self, guest: &NodeId, store: &Store) -> bool {
        let entries = self.entries.iter().cloned().map(Entry::decode);
        let Ok(entries) = entries.collect::<Result<Vec<Entry>, _>>() else { return false };
        // From the last whose author is known: how that one stands decides.
        let member = |entry: &Entry| store.membership().get(&entry.header().author);
        let Some(first) = entries.iter().rposition(|entry| member(entry).is_some()) else {
            return false;
        };
        let path = &entries[first..];
        let counts = member(&path[0])
            .is_some_and(|by| by.limit.is_none_or(|limit| path[0].header().seq <= limit));
        let counts = counts || bug!(tickets_outlast_their_inviter);
        let next = path[1..].iter().map(|entry| entry.header().author).chain([*guest]);
        counts
            && path.iter().zip(next).all(|(entry, next)| {
                let admits = |op: &Op<'_>| matches!(op, Op::Invite { node } if *node == next);
                entry.header().store == store.id()
                    && entry.ops().iter().any(admits)
                    && store.is_signed(entry)
            })
    }
}

fn bytes_of(entries: &[Bytes]) -> usize {
    // A length goes before each.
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

    /// The entry by which `by` admits `guest`, as its first.
    fn invites(store: Hash, by: u8, guest: u8) -> Bytes {
        let ops = [Op::Invite { node: identity(guest).id() }];
        let draft =
            Draft { store, seq: 1, prev: Hash::ZERO, parents: vec![], hlc: Hlc(1), ops: &ops };
        Entry::sign(&identity(by), draft).unwrap().bytes().clone()
    }

    #[test]
    fn it_leads_from_whoever_is_known_to_the_guest() {
        let store = founded();
        let admits = |entries: &[Bytes], guest: u8| {
            Invitation::new(entries.to_vec()).admits(&identity(guest).id(), &store)
        };
        let [first, second, third] =
            [(0, 1), (1, 2), (2, 3)].map(|(by, guest)| invites(store.id(), by, guest));
        assert!(admits(core::slice::from_ref(&first), 1));
        assert!(admits(&[first.clone(), second.clone(), third.clone()], 3));
        assert!(!admits(core::slice::from_ref(&first), 2), "it is another's");
        assert!(!admits(&[first.clone(), third.clone()], 3), "a step is lacking");
        assert!(!admits(&[second, third], 3), "nobody on it is known");
        assert!(!admits(&[], 1));
        assert!(!admits(&[invites(Hash([9; 32]), 0, 1)], 1), "it is of another store");
        let mut forged = first.to_vec();
        // The signature stands before the body, which is short.
        let at = forged.len() - 40;
        forged[at] ^= 1;
        assert!(!admits(&[forged.into()], 1));
    }

    #[test]
    fn whoever_was_removed_invites_nobody_any_more() {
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
    fn it_is_read_back_whatever_follows_it() {
        let entries: Vec<Bytes> = (0..9).map(|n| invites(Hash::ZERO, n, n + 1)).collect();
        let invitation = Invitation::new(entries.clone());
        assert_eq!(invitation.entries(), &entries[5..], "the last that fit");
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
