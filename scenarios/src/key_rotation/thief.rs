//! A thief who has copied a node's keys and its store, and keeps signing.

use quorate_core::entry::{Entry, Op};
use quorate_core::identity::Identity;
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::seal::{EntryPosition, Keyring, Statement};
use quorate_core::store::{Change, Outcome, Store};
use quorate_sim::{HostCx, System as _};
use serde::{Deserialize, Serialize};

use super::{KeyRotation, Request, Stage, changes, key_pair};

/// The number of the accomplice's key pair. The thief's own keys follow it.
const ACCOMPLICE: usize = 200;

/// The kind of entry that the thief signs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Forgery {
    Write,
    /// Invites the accomplice.
    Invite,
    Remove(usize),
    /// Rotates to a key that only the thief has.
    Rotate,
}

#[derive(Clone, Debug)]
pub(super) struct Forged {
    pub(super) kind: Forgery,
    pub(super) entry: Entry,
    /// Whether it was signed after the last checkpoint.
    pub(super) is_late: bool,
    /// Whether a member had it when it revoked the key without naming a time.
    pub(super) is_below_cut: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Thief {
    /// The victim's keys at the time of the theft.
    pub(super) stolen: Identity,
    pub(super) stolen_at: WallTime,
    pub(super) accomplice: Identity,
    /// The signed entries. The index is part of a write's key.
    pub(super) forged: Vec<Forged>,
    pub(super) has_removed: bool,
    identity: Identity,
    store: Store,
}

impl Thief {
    pub(super) fn new(stolen: Identity, store: Store, stolen_at: WallTime, salt: u8) -> Thief {
        let (identity, accomplice) = (stolen.clone(), key_pair(salt, ACCOMPLICE));
        let (forged, has_removed) = (Vec::new(), false);
        Thief { stolen, stolen_at, accomplice, forged, has_removed, identity, store }
    }

    pub(super) fn has_key(&self, key: &NodeId) -> bool {
        self.identity.key(key).is_some()
    }

    /// Returns whether `store` knows that none of the thief's keys is a member's current one.
    pub(super) fn is_shut_out(&self, store: &Store) -> bool {
        let mut keys = self.identity.keys().chain([&self.accomplice]);
        keys.all(|key| !store.membership().is_current(&key.id()))
    }

    /// Returns the positions of those of `entries` that the thief or the accomplice can decrypt.
    pub(super) fn decrypts(&self, entries: &[Entry]) -> SortedSet<(NodeId, u64)> {
        let mut keyrings = [&self.identity, &self.accomplice].map(|it| Keyring::new(it.clone()));
        for entry in entries {
            for (at, op) in (0..).zip(entry.ops()) {
                let Op::Keys { epoch, begins, members, earlier } = op else { continue };
                let statement = Statement { epoch, begins, members, earlier };
                for keyring in &mut keyrings {
                    keyring.note((&EntryPosition::of(entry), at), entry.header().hlc, statement);
                }
            }
        }
        let opens = |entry: &&Entry| keyrings.iter().any(|it| it.open(entry).is_some());
        entries.iter().filter(opens).map(|it| (it.header().author, it.header().seq)).collect()
    }

    fn rotation(&mut self, salt: u8) -> Vec<Change> {
        let new = key_pair(salt, ACCOMPLICE + self.identity.keys().count());
        self.identity = self.identity.rotate(new, WallTime::ZERO).expect("the key is new");
        self.store.identity_mut().into_iter().for_each(|own| own.update(&self.identity));
        self.store.rotation(&self.identity).into_iter().collect()
    }
}

impl KeyRotation {
    /// Lets the thief sign an entry, and passes all of its entries to the node `to`.
    pub(super) fn forge(&mut self, kind: Forgery, to: usize, cx: &mut HostCx<'_, Self>) {
        let (to, is_late) = (self.id(to), matches!(self.stage, Stage::Closing { .. }));
        let Some(thief) = &mut self.thief else { return };
        let changes = match kind {
            Forgery::Write => changes(format!("t{}", thief.forged.len())),
            Forgery::Invite => vec![Change::Invite { node: thief.accomplice.id() }],
            Forgery::Remove(member) => vec![Change::Remove { node: self.identities[member].id() }],
            Forgery::Rotate => thief.rotation(self.setup.salt),
        };
        let wall = cx.view().wall(cx.node()).max(WallTime(thief.stolen_at.0 + 1));
        let mut outcomes = Vec::new();
        let link = thief.store.write(&thief.identity, &changes, wall, &mut outcomes).ok();
        for outcome in outcomes {
            if let Outcome::Stored { entry, .. } = outcome
                && Some(entry.link()) == link
            {
                thief.has_removed |= matches!(kind, Forgery::Remove(_));
                thief.forged.push(Forged { kind, entry, is_late, is_below_cut: false });
            }
        }
        let entries = thief.forged.iter().map(|forged| forged.entry.bytes().clone());
        cx.command(Request::Relay(to, entries.collect()));
    }
}
