//! The committed history, taken from the first node that applies each revision. Every other node
//! must agree with it, including after any crash.

use bytes::Bytes;
use quorate_core::cow::CowMap;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::{Change, Holder, Item, Registry, Target};

use super::keys;

/// Interval, in revisions, between comparisons of whole registries.
const COMPARE_EVERY: u64 = 8;

/// The committed history so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommittedHistory {
    changes: CowMap<u64, Vec<Change>>,
    /// The revision up to which all changes are known.
    pub(super) upto: u64,
    /// The registry at that revision.
    pub(super) latest: Registry,
    registries: CowMap<u64, Registry>,
    /// Each key's item, by the revision at which it changed.
    keys: SortedMap<Bytes, SortedMap<u64, Option<Item>>>,
    /// The revision at which each client value was written.
    written: SortedMap<(u8, u64), u64>,
    holders: SortedMap<Bytes, Holder>,
    /// The latest fencing token of each lock.
    tokens: SortedMap<Bytes, u64>,
}

impl CommittedHistory {
    /// Records and checks the changes of a registry since revision `seen`.
    pub(crate) fn learn(&mut self, registry: &Registry, seen: u64) -> Result<(), String> {
        let from = registry.oldest().max(seen + 1);
        if from > self.upto + 1 {
            return Err(format!(
                "every revision must be seen in some registry's history: revisions from {} up to {from} were not",
                self.upto + 1
            ));
        }
        let mut expected = self.changes.range(from..=registry.revision());
        let reported = registry.changes(from).map_err(|oldest| format!("a registry must serve its history from its oldest revision, but refused; oldest revision: {oldest}"))?;
        let mut new = Vec::new();
        for (revision, changes) in reported {
            if revision > self.upto {
                new.push((revision, changes.to_vec()));
            } else if expected
                .next()
                .is_none_or(|expected| (*expected.0, &expected.1[..]) != (revision, changes))
            {
                let expected = self.changes.get(&revision);
                return Err(format!(
                    "all nodes must apply the same changes at a revision: at revision {revision} \
                     expected {expected:?}, found {changes:?}"
                ));
            }
        }
        if let Some((revision, changes)) = expected.next() {
            return Err(format!(
                "all nodes must apply the same changes at a revision: at revision {revision} \
                 expected {changes:?}, found none"
            ));
        }
        for (revision, changes) in new {
            self.happened(revision, &changes)?;
            self.changes.insert(revision, changes);
        }
        let revision = registry.revision();
        if revision > self.upto {
            (self.upto, self.latest) = (revision, registry.clone());
        }
        if revision.is_multiple_of(COMPARE_EVERY) {
            match self.registries.get(&revision) {
                Some(expected) if expected != registry => {
                    return Err(format!(
                        "registries must be equal at the same revision: two differ at revision {revision}"
                    ));
                }
                Some(_) => {}
                None => drop(self.registries.insert(revision, registry.clone())),
            }
        }
        Ok(())
    }

    /// Records and checks the changes of a new revision.
    fn happened(&mut self, revision: u64, changes: &[Change]) -> Result<(), String> {
        for change in changes {
            match change {
                Change::Put(item) => {
                    if item.mod_revision != revision {
                        return Err(format!(
                            "an item's mod_revision must be the revision that wrote it: expected \
                             {revision}, found {item:?}"
                        ));
                    }
                    if let Some(written) = keys::written(item)
                        && let Some(before) = self.written.insert(written, revision)
                    {
                        return Err(format!(
                            "a write must be applied at most once: {item:?} was already written at revision {before}"
                        ));
                    }
                    let of = self.keys.entry(item.key.clone()).or_default();
                    of.insert(revision, Some(item.clone()));
                }
                Change::Deleted { key } => {
                    self.keys.entry(key.clone()).or_default().insert(revision, None);
                }
                Change::Name { name, holder } => self.named(revision, name, holder.as_ref())?,
            }
        }
        for change in changes {
            if let Change::Put(item) = change {
                self.guarded(item)?;
            }
        }
        Ok(())
    }

    fn named(&mut self, at: u64, name: &Bytes, holder: Option<&Holder>) -> Result<(), String> {
        let Some(holder) = holder else {
            self.holders.remove(name);
            return Ok(());
        };
        let before = self.holders.insert(name.clone(), holder.clone());
        if before.is_some_and(|before| before.token == holder.token && before.lease == holder.lease)
        {
            return Ok(()); // The same holder was asked to step down.
        }
        let last = self.tokens.insert(name.clone(), holder.token).unwrap_or(0);
        if holder.token != at || holder.token <= last {
            let token = holder.token;
            return Err(format!(
                "a fencing token must equal its grant's revision and exceed the previous token: \
                 lock {name:?} was granted at revision {at} with token {token}, after token {last}"
            ));
        }
        Ok(())
    }

    /// Checks that a fenced key was written with the current holder's token.
    fn guarded(&self, item: &Item) -> Result<(), String> {
        let Some(name) = item.key.strip_prefix(b"guarded/") else { return Ok(()) };
        let holder = self.holders.get(name).map(|holder| holder.token.to_string());
        if holder.as_ref().is_none_or(|token| token.as_bytes() != item.value) {
            return Err(format!(
                "only a lock's holder may make a fenced write: {item:?} was written while the \
                 current fencing token was {holder:?}"
            ));
        }
        Ok(())
    }

    /// Returns a key's item at a revision.
    pub(crate) fn at(&self, key: &[u8], revision: u64) -> Option<&Item> {
        self.keys.get(key)?.range(..=revision).next_back()?.1.as_ref()
    }

    /// Returns the item in which a client's value was written.
    pub(crate) fn written(&self, of: u8, value: u64) -> Option<&Item> {
        let revision = self.written.get(&(of, value))?;
        self.at(&keys::key(of), *revision)
    }

    /// Returns a key's items, by revision.
    pub(super) fn of(&self, key: &[u8]) -> impl Iterator<Item = (u64, Option<&Item>)> {
        let of = self.keys.get(key).into_iter().flatten();
        of.map(|(revision, item)| (*revision, item.as_ref()))
    }

    /// Returns the changes of a revision.
    pub(super) fn changes(&self, revision: u64) -> &[Change] {
        self.changes.get(&revision).map_or(&[], |changes| changes)
    }

    /// Returns the items that exist at the latest revision.
    pub(crate) fn items(&self) -> Vec<&Item> {
        self.keys.values().filter_map(|of| of.last_key_value()?.1.as_ref()).collect()
    }

    /// Returns the changes of a revision that match `target`.
    pub(super) fn watched(&self, target: &Target, revision: u64) -> Vec<Change> {
        let changes = self.changes.get(&revision).into_iter().flatten();
        changes.filter(|change| target.matches(change)).cloned().collect()
    }

    /// Returns the first revision in `from..before` with a change that matches `target`.
    pub(super) fn first_watched(&self, target: &Target, from: u64, before: u64) -> Option<u64> {
        let mut range = self.changes.range(from..before.max(from));
        range.find(|(_, all)| all.iter().any(|change| target.matches(change))).map(|(at, _)| *at)
    }
}
