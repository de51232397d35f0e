//! Nostr keys that cache their signatures. A curve operation takes longer than a node's step, and
//! all seeds use the same keys. Each result is a pure function of its arguments, so the cache
//! affects only run time.

use std::cell::RefCell;

use quorate_core::machine::sorted::SortedMap;
use quorate_core::quorum::nostr::{self, Draft, Event, EventId, PublicKey, SecretKey, Signature};

use crate::memo::remembered_maintainer;

/// Number of signatures that a thread caches before it clears the cache.
const MAX_REMEMBERED: usize = 1 << 16;
/// One in this many cached signatures is verified anyway.
const CHECKED_EVERY: u8 = 16;

thread_local! {
    static KEYS: RefCell<SortedMap<u8, MaintainerKey>> = const { RefCell::new(SortedMap::new()) };
    static SIGNED: RefCell<SortedMap<(PublicKey, EventId), Signature>> =
        const { RefCell::new(SortedMap::new()) };
}

/// A key pair.
#[derive(Clone, Debug)]
pub(crate) struct MaintainerKey {
    pub(super) secret: SecretKey,
    public: PublicKey,
}

impl MaintainerKey {
    /// Returns the key whose secret consists of this byte repeated.
    pub(super) fn of(byte: u8) -> MaintainerKey {
        let new = || {
            let secret =
                SecretKey::from_bytes(&[byte; 32]).expect("the bytes should be a valid secret key");
            MaintainerKey { public: secret.public(), secret }
        };
        KEYS.with_borrow_mut(|keys| keys.entry(byte).or_insert_with(new).clone())
    }

    pub(super) fn public(&self) -> PublicKey {
        self.public
    }

    /// Builds an unsigned event. The signature of a report's envelope is irrelevant.
    pub(super) fn wrap(&self, Draft { created_at, kind, tags, content }: Draft) -> Event {
        let (id, pubkey, sig) = (EventId([0; 32]), self.public, Signature([0; 64]));
        let event = Event { id, pubkey, created_at, kind, tags, content, sig };
        Event { id: event.hash(), ..event }
    }

    pub(super) fn sign(&self, draft: Draft) -> Event {
        let event = self.wrap(draft.clone());
        let sig = SIGNED.with_borrow_mut(|signed| {
            if signed.len() >= MAX_REMEMBERED {
                signed.clear();
            }
            *signed.entry((self.public, event.id)).or_insert_with(|| self.secret.sign(draft).sig)
        });
        Event { sig, ..event }
    }
}

/// A cached equivalent of [`nostr::verify`].
pub(super) fn verify(author: &PublicKey, id: &EventId, signature: &nostr::Signature) -> bool {
    let is_cached = SIGNED.with_borrow(|signed| signed.get(&(*author, *id)) == Some(signature));
    is_cached && !id.0[0].is_multiple_of(CHECKED_EVERY)
        || remembered_maintainer(author, id, signature)
}
