//! The local copy of all keys under the prefix, with a history of its recent changes. It is loaded in
//! pages at one revision, and then follows one watch.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_cluster::registry::kv::Keys;
use quorate_cluster::registry::{Change, Item, MAX_BYTES, MAX_HISTORY, MAX_HISTORY_BYTES};
use quorate_machine::cow::CowMap;
use quorate_machine::sorted::SortedSet;

use crate::api::{Call, KeyEvent, Op, Outcome, Txn};
use crate::connection::Outbox;
use crate::keyspace::{Keyspace, user_item};
use crate::message::Problem;
use crate::records::{self, KEYS};

/// Number of keys per page while loading.
const PAGE_KEYS: u64 = 256;
quorate_machine::limit!(PAGE_KEYS: u64, 1..=4);
/// Loading fails beyond this many bytes. Writes stop at half of it.
const MAX_LOADED_BYTES: u64 = 2 * MAX_BYTES;

#[derive(Clone, Debug, Default)]
pub(crate) struct Mirror {
    /// Its revision is 0 until it is first loaded.
    pub(crate) keyspace: Keyspace,
    pub(crate) bytes: u64,
    /// The changes of recent revisions, and their size.
    history: CowMap<u64, (Arc<[Change]>, u64)>,
    history_bytes: u64,
    /// The oldest revision from which the history is complete.
    pub(crate) oldest: u64,
    /// The pages so far and their size, while loading.
    loading: Option<(Keyspace, u64)>,
    /// The read of a page, or the watch.
    pub(crate) call: Option<u64>,
}

fn size(item: &Item) -> u64 {
    (item.key.len() + item.value.len()) as u64
}

impl Mirror {
    pub(crate) fn revision(&self) -> u64 {
        self.keyspace.revision
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.revision() > 0
    }

    pub(crate) fn is_watching(&self) -> bool {
        self.loading.is_none()
    }

    /// Discards the pages so far, and loads the keys again. The old copy serves until then.
    pub(crate) fn reload(&mut self, out: &mut Outbox) {
        self.interrupt(out);
        self.loading = Some(Default::default());
    }

    /// Makes the current call again, over the current connection.
    pub(crate) fn interrupt(&mut self, out: &mut Outbox) {
        if let Some(call) = self.call.take() {
            out.cancel(call);
        }
    }

    pub(crate) fn poll(&mut self, out: &mut Outbox) {
        if self.call.is_some() {
            return;
        }
        if !self.is_loaded() {
            self.loading.get_or_insert_default();
        }
        self.call = Some(out.call(match &self.loading {
            Some((pages, _)) => {
                let last = pages.items.last_key_value();
                let start = last.map_or_default(|(key, _)| records::key(key, &[0]));
                let keys = Keys::Range { start, end: None };
                Call::Txn(Txn::of(vec![Op::Get {
                    keys,
                    limit: PAGE_KEYS::get(),
                    revision: pages.revision,
                }]))
            }
            None => Call::Watch(self.revision() + 1),
        }));
    }

    /// Adds a page. After the last one, returns the names of all locks in the old and new copies.
    pub(crate) fn on_page(
        &mut self,
        revision: u64,
        outcomes: Vec<Outcome>,
    ) -> Result<SortedSet<Bytes>, Problem> {
        self.call = None;
        let (mut pages, mut bytes) = self.loading.take().unwrap_or_default();
        let page = Keyspace::of(revision, outcomes).items;
        bytes += page.values().map(size).sum::<u64>();
        if bytes > MAX_LOADED_BYTES {
            self.loading = Some(Default::default());
            return Err(Problem::TooLarge);
        }
        if pages.revision == 0 {
            pages.revision = revision;
        }
        pages.items.extend(page.iter().map(|(key, item)| (key.clone(), item.clone())));
        if page.len() as u64 >= PAGE_KEYS::get() {
            self.loading = Some((pages, bytes));
            return Ok(SortedSet::new());
        }
        let keys = self.keyspace.items.keys().chain(pages.items.keys());
        let locks = keys.filter_map(records::lock_of).collect();
        let oldest = pages.revision + 1;
        bug!(reload_keeps_the_watches => let oldest = if self.is_loaded() { self.oldest } else { oldest });
        *self = Mirror { keyspace: pages, bytes, oldest, ..Mirror::default() };
        Ok(locks)
    }

    /// Applies changes, and returns the names of the locks that they concern.
    pub(crate) fn on_events(&mut self, events: &[KeyEvent]) -> SortedSet<Bytes> {
        let mut all = SortedSet::new();
        for events in events.chunk_by(|a, b| a.revision == b.revision) {
            if events[0].revision > self.revision() {
                all.append(&mut self.apply(events));
            }
        }
        all
    }

    /// Applies the changes of one revision.
    fn apply(&mut self, events: &[KeyEvent]) -> SortedSet<Bytes> {
        let locks: SortedSet<Bytes> =
            events.iter().filter_map(|it| records::lock_of(&it.key)).collect();
        let before: Vec<_> = locks.iter().map(|name| self.keyspace.holder(name)).collect();
        let (mut changes, mut bytes) = (Vec::new(), 0);
        for KeyEvent { revision, key, item } in events {
            self.keyspace.revision = *revision;
            let replaced = match item {
                Some(item) => self.keyspace.items.insert(key.clone(), item.clone()),
                None => self.keyspace.items.remove(key),
            };
            self.bytes =
                self.bytes + item.as_ref().map_or(0, size) - replaced.as_ref().map_or(0, size);
            bytes += item.as_ref().map_or(key.len() as u64, size);
            if key.starts_with(KEYS) {
                let deleted = || Change::Deleted { key: key.slice(KEYS.len()..) };
                changes.push(item.as_ref().map(user_item).map_or_else(deleted, Change::Put));
            }
        }
        for (name, before) in locks.iter().zip(before) {
            let holder = self.keyspace.holder(name);
            changes.extend((holder != before).then(|| Change::Name { name: name.clone(), holder }));
        }
        if !changes.is_empty() {
            self.history.insert(self.keyspace.revision, (changes.into(), bytes));
            self.history_bytes += bytes;
        }
        while (self.history.len() > MAX_HISTORY::get()
            || self.history_bytes > MAX_HISTORY_BYTES::get())
            && let Some((&revision, &(_, bytes))) = self.history.first_key_value()
        {
            self.history.remove(&revision);
            (self.oldest, self.history_bytes) = (revision + 1, self.history_bytes - bytes);
        }
        locks
    }

    pub(crate) fn check(&self) {
        let bytes: u64 = self.history.values().map(|(_, bytes)| bytes).sum();
        assert_eq!(self.history_bytes, bytes, "the size of the history is miscounted");
        assert!(
            self.history.len() <= MAX_HISTORY::get() && bytes <= MAX_HISTORY_BYTES::get(),
            "the history exceeds its limits"
        );
    }

    /// Returns the changes from revision `from` on, or `None` if some are no longer known.
    pub(crate) fn changes(&self, from: u64) -> Option<impl Iterator<Item = (u64, &[Change])>> {
        let changes = self.history.range(from..).map(|(revision, (all, _))| (*revision, &all[..]));
        (from >= self.oldest).then_some(changes)
    }

    /// Returns whether it is certain that none of `keys` has changed after `revision`.
    pub(crate) fn is_unchanged(&self, keys: &[Bytes], revision: u64) -> bool {
        let is_affected = |change: &Change| match change {
            Change::Put(Item { key, .. }) | Change::Deleted { key } => keys.contains(key),
            Change::Name { .. } => false,
        };
        let changes = self.changes(revision + 1);
        keys.is_empty() || changes.is_some_and(|it| !it.flat_map(|(_, all)| all).any(is_affected))
    }
}
