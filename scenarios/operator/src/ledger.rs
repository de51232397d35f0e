//! What users were told about their writes.

use std::collections::{BTreeMap, BTreeSet};

use crate::report::require;

/// The keys and values of a store or the registry.
pub type Contents = BTreeMap<String, String>;

#[derive(Clone, Debug)]
struct Entry {
    /// `None` if the key was deleted.
    value: Option<String>,
    /// Whether every host is known to have this write.
    is_replicated: bool,
}

/// The acknowledged writes to a store or the registry. A key with an unknown outcome has no entry.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    entries: BTreeMap<String, Entry>,
    /// The keys whose blobs may have been lost with a disk.
    doubtful: BTreeSet<String>,
    /// Whether a command has announced a loss since the last recovery.
    pub is_excused: bool,
}

impl Ledger {
    pub fn acknowledge(&mut self, key: &str, value: Option<String>) {
        self.entries.insert(key.to_owned(), Entry { value, is_replicated: false });
    }

    pub fn forget(&mut self, key: &str) {
        self.entries.remove(key);
    }

    /// Returns one of the keys that must exist, with its value.
    pub fn pick(&self, choice: usize) -> Option<(String, String)> {
        let present = self
            .entries
            .iter()
            .filter_map(|(key, entry)| Some((key.clone(), entry.value.clone()?)));
        let present: Vec<_> = present.collect();
        present.get(choice % present.len().max(1)).filter(|_| !self.is_excused).cloned()
    }

    pub fn expects(&self, key: &str) -> bool {
        !self.is_excused && self.entries.get(key).is_some_and(|entry| entry.value.is_some())
    }

    /// Returns whether the key's blob, if it has one, must be readable.
    pub fn has_content(&self, key: &str) -> bool {
        self.expects(key) && !self.doubtful.contains(key)
    }

    /// Forgets the writes that may be lost with a disk, because no survivor is known to have them.
    pub fn keep_only(&mut self, survivors: &[Contents]) {
        let unreplicated = self.entries.iter().filter(|(_, entry)| !entry.is_replicated);
        self.doubtful.extend(unreplicated.map(|(key, _)| key.clone()));
        self.entries.retain(|key, entry| {
            let survives =
                |other: &Contents| entry.value.is_some() && other.get(key) == entry.value.as_ref();
            entry.is_replicated || survivors.iter().any(survives)
        });
    }

    pub fn check(&self, found: &Contents, place: &str) {
        for (key, Entry { value, .. }) in self.entries.iter().filter(|_| !self.is_excused) {
            let found = found.get(key);
            require!(
                Durability,
                found == value.as_ref(),
                "an acknowledged write must not be lost: in {place}, `{key}` is {found:?}, not {value:?}"
            );
        }
    }

    /// Starts again from contents that every host has.
    pub fn reset(&mut self, contents: &Contents) {
        let deleted = self.entries.keys().map(|key| (key.clone(), None));
        let present = contents.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
        let entries =
            deleted.chain(present).map(|(key, value)| (key, Entry { value, is_replicated: true }));
        let entries = entries.collect();
        let unknown = contents.keys().filter(|key| !self.has_content(key)).cloned();
        *self = Ledger { entries, doubtful: unknown.collect(), is_excused: false };
    }
}
