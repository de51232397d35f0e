//! Watches of ranges, grouped in streams that each deliver in order.
//!
//! A watch holds no events, only the first revision that it has not delivered. A stream that is not
//! read therefore costs no memory and delays no other. Watches are indexed by the common prefix of
//! their keys, so a change is compared with few of them.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::{SortedMap, SortedSet};

use super::Keys;
use crate::registry::{Change, Item, Registry};

/// Maximum number of watches of all streams.
pub const MAX_WATCHES: usize = 1 << 18;

/// Maximum total size of the keys that delimit them, in bytes.
const MAX_KEYS_BYTES: usize = 64 << 20;

/// An update ends with the revision at which it has this many bytes, or has examined this many changes.
const BATCH_BYTES: usize = 256 << 10;
quorate_machine::limit!(BATCH_BYTES: usize, 1..=1_024);
const BATCH_CHANGES: usize = 4_096;
quorate_machine::limit!(BATCH_CHANGES: usize, 1..=8);

/// The changes that a watch reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    /// The keys to watch.
    pub keys: Keys,
    /// The first revision to report. `None` is the next one.
    pub from: Option<u64>,
    /// Whether to report puts.
    pub puts: bool,
    /// Whether to report deletions.
    pub deletions: bool,
    /// Whether to include the items that were replaced.
    pub previous: bool,
    /// Whether [`Watches::report_idle`] applies to this watch.
    pub reports_progress: bool,
}

impl Watch {
    /// Watches all future changes of `keys`.
    #[must_use]
    pub fn new(keys: Keys) -> Watch {
        Watch {
            keys,
            from: None,
            puts: true,
            deletions: true,
            previous: false,
            reports_progress: false,
        }
    }

    fn matches(&self, change: &Change) -> bool {
        match change {
            Change::Put(item) => self.puts && self.keys.contains(&item.key),
            Change::Deleted { key } => self.deletions && self.keys.contains(key),
            Change::Name { .. } => false,
        }
    }
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyEvent {
    /// The revision of the change.
    pub revision: u64,
    /// The key.
    pub key: Bytes,
    /// The new item, or `None` if the key was deleted.
    pub item: Option<Item>,
    /// The item that was replaced, if there was one and the watch asks for it.
    pub previous: Option<Item>,
}

/// The next thing to send on a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Update {
    /// The events of some whole revisions, in order. Empty if the examined revisions had none.
    Events {
        /// The watch's id.
        watch: i64,
        /// The events.
        events: Vec<KeyEvent>,
    },
    /// The watch has ended, because its next revision is no longer retained.
    Compacted {
        /// The watch's id.
        watch: i64,
        /// The oldest revision from which a watch can start.
        oldest: u64,
    },
    /// All events up to `revision` have been delivered.
    Progress {
        /// The watch for which that is true, or `None` for all of the stream.
        watch: Option<i64>,
        /// The registry's revision.
        revision: u64,
    },
}

/// The reason why a watch was not added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchError {
    /// The stream has a watch with this id.
    DuplicateId,
    /// There are [`MAX_WATCHES`] watches, or their keys are too long.
    TooMany,
    /// The first revision is no longer retained.
    Compacted {
        /// The oldest revision from which a watch can start.
        oldest: u64,
    },
}

/// The watches of one front end, and the copy of the registry that they read.
#[derive(Debug, Default)]
pub struct Watches {
    registry: Registry,
    streams: SortedMap<u64, Stream>,
    /// Each watch's stream and id, by the length of its common prefix and that prefix.
    index: SortedMap<usize, SortedMap<Bytes, SortedSet<(u64, i64)>>>,
    /// The streams whose request for progress waits until this node has reached the start of
    /// every watch.
    awaiting_start: BTreeSet<u64>,
    count: usize,
    keys_bytes: usize,
}

#[derive(Debug, Default)]
struct Stream {
    watches: SortedMap<i64, Cursor>,
    /// The watches with something to deliver, which take turns.
    ready: VecDeque<i64>,
    /// The highest first revision of any of the stream's watches.
    starts_at: u64,
    wants_progress: bool,
}

#[derive(Debug)]
struct Cursor {
    watch: Watch,
    /// The first revision that may have undelivered events, if there is one.
    pending: Option<u64>,
    /// Whether events were delivered since the last [`Watches::report_idle`].
    was_active: bool,
    /// Whether the watch is in [`Stream::ready`]. Without events, it is there to report progress.
    is_ready: bool,
}

impl Stream {
    /// Gives a watch a turn, with a possible event at `revision`.
    fn wake(&mut self, id: i64, revision: Option<u64>) {
        let Some(cursor) = self.watches.get_mut(&id) else { return };
        cursor.pending = cursor.pending.or(revision);
        if !core::mem::replace(&mut cursor.is_ready, true) {
            self.ready.push_back(id);
        }
    }
}

impl Watches {
    /// Returns the revision of the registry that the watches read.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.registry.revision()
    }

    /// Returns the number of watches.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// Moves on to a later state of the same cluster. Returns the streams that may have updates.
    pub fn advance(&mut self, registry: &Registry) -> BTreeSet<u64> {
        let next = self.revision() + 1;
        if registry.index() <= self.registry.index() {
            return BTreeSet::new();
        }
        self.registry = registry.clone();
        let mut woken = core::mem::take(&mut self.awaiting_start);
        if self.count == 0 {
            return woken;
        }
        let Ok(history) = registry.changes(next) else {
            for stream in self.streams.values_mut() {
                let starts: Vec<_> =
                    stream.watches.iter().map(|(id, it)| (*id, it.watch.from)).collect();
                starts.into_iter().for_each(|(id, from)| stream.wake(id, from.max(Some(next))));
            }
            return self.streams.keys().copied().collect();
        };
        for (revision, change) in
            history.flat_map(|(at, changes)| changes.iter().map(move |it| (at, it)))
        {
            let Some(key) = change.key() else { continue };
            let buckets =
                self.index.range(..=key.len()).filter_map(|(length, it)| it.get(&key[..*length]));
            for &(number, id) in buckets.flatten() {
                let stream = self.streams.get_mut(&number).expect("an indexed watch has a stream");
                let watch = &stream.watches[&id].watch;
                if watch.from <= Some(revision) && watch.matches(change) {
                    stream.wake(id, Some(revision));
                    woken.insert(number);
                }
            }
        }
        woken
    }

    /// Adds a watch to a stream, which need not exist yet.
    ///
    /// # Errors
    ///
    /// The id is in use, there are too many watches, or the first revision is compacted.
    pub fn add(&mut self, stream: u64, id: i64, mut watch: Watch) -> Result<(), WatchError> {
        let (next, oldest) = (self.revision() + 1, self.registry.oldest());
        let from = *watch.from.get_or_insert(next);
        if self.contains(stream, id) {
            return Err(WatchError::DuplicateId);
        }
        if self.count >= MAX_WATCHES || self.keys_bytes + watch.keys.bytes() > MAX_KEYS_BYTES {
            return Err(WatchError::TooMany);
        }
        if from < oldest {
            return Err(WatchError::Compacted { oldest });
        }
        (self.count, self.keys_bytes) = (self.count + 1, self.keys_bytes + watch.keys.bytes());
        let prefix = watch.keys.common_prefix();
        self.index.entry(prefix.len()).or_default().entry(prefix).or_default().insert((stream, id));
        let stream = self.streams.entry(stream).or_default();
        stream.starts_at = stream.starts_at.max(from);
        stream
            .watches
            .insert(id, Cursor { watch, pending: None, was_active: false, is_ready: false });
        if from < next {
            stream.wake(id, Some(from));
        }
        Ok(())
    }

    /// Returns whether a stream has a watch with this id.
    #[must_use]
    pub fn contains(&self, stream: u64, id: i64) -> bool {
        self.streams.get(&stream).is_some_and(|stream| stream.watches.contains_key(&id))
    }

    /// Ends a watch. Returns whether it existed.
    pub fn remove(&mut self, number: u64, id: i64) -> bool {
        let Some(stream) = self.streams.get_mut(&number) else { return false };
        let Some(Cursor { watch, is_ready, .. }) = stream.watches.remove(&id) else { return false };
        if is_ready {
            stream.ready.retain(|other| *other != id);
        }
        if watch.from > Some(self.registry.revision() + 1) {
            stream.starts_at =
                stream.watches.values().filter_map(|it| it.watch.from).max().unwrap_or(0);
        }
        self.unindex(number, id, &watch.keys);
        true
    }

    /// Ends all watches of a stream.
    pub fn close(&mut self, stream: u64) {
        self.awaiting_start.remove(&stream);
        for (id, cursor) in self.streams.remove(&stream).into_iter().flat_map(|it| it.watches) {
            self.unindex(stream, id, &cursor.watch.keys);
        }
    }

    fn unindex(&mut self, stream: u64, id: i64, keys: &Keys) {
        (self.count, self.keys_bytes) = (self.count - 1, self.keys_bytes - keys.bytes());
        let prefix = keys.common_prefix();
        let buckets = self.index.get_mut(&prefix.len()).expect("every watch is indexed");
        if buckets.get_mut(&prefix).is_some_and(|it| it.remove(&(stream, id)) && it.is_empty()) {
            buckets.remove(&prefix);
        }
        if buckets.is_empty() {
            self.index.remove(&prefix.len());
        }
    }

    /// Requests an [`Update::Progress`] for a whole stream, once all its watches have caught up.
    pub fn request_progress(&mut self, stream: u64) {
        self.streams.entry(stream).or_default().wants_progress = true;
    }

    /// Requests an [`Update::Progress`] for each watch of a stream that reports progress, and has
    /// had no events since the last call.
    pub fn report_idle(&mut self, stream: u64) {
        let Some(stream) = self.streams.get_mut(&stream) else { return };
        let is_idle =
            |it: &mut Cursor| !core::mem::take(&mut it.was_active) && it.watch.reports_progress;
        let idle: Vec<i64> =
            stream.watches.iter_mut().filter_map(|(id, it)| is_idle(it).then_some(*id)).collect();
        idle.into_iter().for_each(|id| stream.wake(id, None));
    }

    /// Returns a stream's next update. The work is bounded, except that a revision is never split.
    pub fn next(&mut self, number: u64) -> Option<Update> {
        let (stream, revision) = (self.streams.get_mut(&number)?, self.registry.revision());
        bug!(progress_overtakes_events => if core::mem::take(&mut stream.wants_progress) { return Some(Update::Progress { watch: None, revision }) });
        let Some(id) = stream.ready.pop_front() else {
            let is_due = stream.wants_progress && stream.starts_at <= revision + 1;
            stream.wants_progress &= !is_due;
            if stream.wants_progress {
                self.awaiting_start.insert(number);
            }
            return is_due.then_some(Update::Progress { watch: None, revision });
        };
        let cursor = stream.watches.get_mut(&id).expect("a ready watch exists");
        cursor.is_ready = false;
        let Some(from) = cursor.pending.take() else {
            return Some(match cursor.watch.from <= Some(revision + 1) {
                true => Update::Progress { watch: Some(id), revision },
                false => Update::Events { watch: id, events: Vec::new() },
            });
        };
        let Some((events, rest)) = read_events(&self.registry, &cursor.watch, from) else {
            self.remove(number, id);
            return Some(Update::Compacted { watch: id, oldest: self.registry.oldest() });
        };
        cursor.was_active |= !events.is_empty();
        if rest.is_some() {
            stream.wake(id, rest);
        }
        Some(Update::Events { watch: id, events })
    }
}

/// Returns a batch of events from a revision on, and where the next batch starts if there is one.
fn read_events(
    registry: &Registry,
    watch: &Watch,
    from: u64,
) -> Option<(Vec<KeyEvent>, Option<u64>)> {
    let (mut events, mut bytes, mut examined) = (Vec::new(), 0, 0);
    for (revision, changes) in registry.changes(from).ok()? {
        if bytes >= BATCH_BYTES::get() || examined >= BATCH_CHANGES::get() {
            return Some((events, Some(revision)));
        }
        examined += changes.len();
        for change in changes.iter().filter(|change| watch.matches(change)) {
            let (key, item) = match change {
                Change::Put(item) => (item.key.clone(), Some(item.clone())),
                other => (other.key()?.clone(), None),
            };
            let is_wanted = watch.previous && item.as_ref().is_none_or(|item| item.version > 1);
            let before = is_wanted.then(|| registry.value_at(&key, revision - 1)).flatten();
            let previous = before.map(|value| value.item(&key));
            bytes +=
                key.len() + item.iter().chain(&previous).map(|it| it.value.len()).sum::<usize>();
            events.push(KeyEvent { revision, key, item, previous });
        }
    }
    Some((events, None))
}
