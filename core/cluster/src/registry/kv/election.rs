//! Who holds an etcd client's lock or election.
//!
//! This is the recipe that Go clients run themselves, so that both kinds of client exclude each
//! other: a candidate creates a key below `NAME/`, and the oldest such key leads. A later key can
//! never precede it, so a candidate that leads in one state leads until its key is deleted.

use bytes::Bytes;

use super::{Keys, Select, SortBy};
use crate::registry::{Item, Registry};

/// The position of a candidate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rank {
    /// Its key has been deleted, for example with its lease.
    Gone,
    /// It waits for the candidate with this key.
    Behind(Bytes),
    /// It leads.
    First,
}

impl Keys {
    /// Returns the keys of the candidates for `name`.
    #[must_use]
    pub fn candidates(name: &[u8]) -> Keys {
        Keys::prefix([name, b"/"].concat())
    }
}

fn by_age(name: &[u8]) -> Select {
    Select { limit: Some(1), sort_by: SortBy::Created, ..Select::new(Keys::candidates(name)) }
}

impl Registry {
    /// Returns the key of the candidate that leads `name`.
    #[must_use]
    pub fn first_candidate(&self, name: &[u8]) -> Option<Item> {
        self.select(by_age(name)).ok()?.run().next()
    }

    /// Returns the position of the candidate for `name` that created `key` at revision `created`.
    #[must_use]
    pub fn rank(&self, name: &[u8], key: &Bytes, created: u64) -> Rank {
        if self.keys.get(key).is_none_or(|own| own.create_revision != created) {
            return Rank::Gone;
        }
        let older = Select { descending: true, created: 0..=created - 1, ..by_age(name) };
        let ahead = self.select(older).ok().and_then(|read| read.run().next());
        ahead.map_or(Rank::First, |ahead| Rank::Behind(ahead.key))
    }
}
