//! Watches: the current values that match a pattern, followed by every later change, without gaps
//! or duplicates.
//!
//! A watch starts with a *snapshot* of the merged state, which is cheap because the state is
//! copy-on-write. The snapshot is delivered page by page, while concurrent changes queue behind it.
//! Every write before that moment is therefore in the snapshot, and every later one is a change.
//!
//! **Slow readers.** The reader acknowledges the updates that it has consumed. At most [`WINDOW`]
//! updates are unacknowledged, and at most [`MAX_PENDING`] are queued behind them. On overflow the
//! queue is dropped and the reader gets [`Update::Lagged`]. It then receives nothing until it
//! resyncs, which takes a new snapshot. Memory is thus bounded, and no reader misses an update
//! without being notified.
//!
//! **Pruning** may delete a write before a slow reader has received it. Such a write has been
//! replaced, and its replacement is among the queued changes, so the reader receives only that.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedMap;
use serde::{Deserialize, Serialize};

use crate::dag::{Dag, SlotName, Write};
use crate::value::{Found, Reading, read, scan};

/// Maximum number of unacknowledged updates per watch.
pub const WINDOW: usize = 256;
quorate_machine::limit!(pub WINDOW: usize, 1..=8);
/// Maximum number of queued updates per watch.
pub const MAX_PENDING: usize = 8192;
quorate_machine::limit!(pub MAX_PENDING: usize, 2..=32);
/// Maximum number of watches on a node.
pub const MAX_WATCHES: usize = 1024;

/// A pattern that selects the keys to watch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Pattern {
    /// Exactly this key.
    Key(Bytes),
    /// All keys with this prefix.
    Prefix(Bytes),
    /// A glob: `*` matches any sequence of bytes, `?` matches one byte, and `\` escapes the next
    /// byte. All other bytes match themselves.
    Glob(Bytes),
}

impl Pattern {
    /// Returns whether `key` matches the pattern.
    #[must_use]
    pub fn matches(&self, key: &[u8]) -> bool {
        match self {
            Pattern::Key(wanted) => key == wanted,
            Pattern::Prefix(prefix) => key.starts_with(prefix),
            Pattern::Glob(glob) => glob_matches(glob, key),
        }
    }

    /// Returns the literal prefix that all matching keys share.
    #[must_use]
    pub fn prefix(&self) -> &[u8] {
        match self {
            Pattern::Key(key) => key,
            Pattern::Prefix(prefix) => prefix,
            Pattern::Glob(glob) => {
                let end = glob.iter().position(|byte| matches!(byte, b'*' | b'?' | b'\\'));
                &glob[..end.unwrap_or(glob.len())]
            }
        }
    }
}

/// An update delivered to the reader of a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Update {
    /// A key's value at the start of the watch.
    Now {
        /// The key.
        key: Vec<u8>,
        /// The key's value.
        reading: Reading,
    },
    /// The snapshot is complete. All further updates are changes.
    Live,
    /// A key's heads changed.
    Changed {
        /// The key.
        key: Vec<u8>,
        /// The key's new value.
        reading: Reading,
    },
    /// The reader fell behind. Updates were dropped, and no more are sent until it resyncs.
    Lagged,
}

impl Update {
    /// Returns the write that holds the update's register value, if any.
    fn register_write(&self) -> Option<&Write> {
        match self {
            Update::Now { reading, .. } | Update::Changed { reading, .. } => match &reading.found {
                Found::Register(write) => Some(write),
                Found::Nothing | Found::Counter(_) | Found::Set(_) => None,
            },
            Update::Live | Update::Lagged => None,
        }
    }
}

/// All watches of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Watches {
    watches: SortedMap<u64, Watch>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Watch {
    pattern: Pattern,
    /// The undelivered part of the snapshot: the merged state at the start, and the slot name at
    /// which to resume.
    snapshot: Option<(Dag, Box<[u8]>)>,
    pending: VecDeque<Update>,
    unacknowledged: usize,
    lagged: bool,
}

impl Watches {
    /// Starts or restarts watch `id`. Returns `false` if there are already [`MAX_WATCHES`] watches.
    pub fn begin(&mut self, id: u64, pattern: Pattern, dag: &Dag) -> bool {
        if self.watches.len() >= MAX_WATCHES && !self.watches.contains_key(&id) {
            return false;
        }
        let start = SlotName::prefix(pattern.prefix());
        let (pending, unacknowledged, lagged) = (VecDeque::new(), 0, false);
        bug!(resynced_watches_stay_lagged =>
            let lagged = self.watches.get(&id).is_some_and(|it| it.lagged));
        let snapshot = Some((dag.clone(), start));
        self.watches.insert(id, Watch { pattern, snapshot, pending, unacknowledged, lagged });
        true
    }

    /// Ends watch `id`.
    pub fn end(&mut self, id: u64) {
        self.watches.remove(&id);
    }

    /// Records that the reader of watch `id` has consumed `count` updates.
    pub fn acknowledge(&mut self, id: u64, count: usize) {
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.unacknowledged = watch.unacknowledged.saturating_sub(count);
        }
    }

    /// Restarts watch `id` with a new snapshot, after its reader fell behind.
    pub fn resync(&mut self, id: u64, dag: &Dag) {
        if let Some(watch) = self.watches.get(&id) {
            let pattern = watch.pattern.clone();
            self.begin(id, pattern, dag);
        }
    }

    /// Queues an update for every watch that matches `key`, whose heads have changed.
    pub fn changed(&mut self, key: &[u8], dag: &Dag) {
        for watch in self.watches.values_mut() {
            bug!(changes_during_the_snapshot => if watch.snapshot.is_some() { continue });
            if watch.lagged || !watch.pattern.matches(key) {
                continue;
            }
            if watch.pending.len() >= MAX_PENDING::get() {
                watch.lagged = true;
                watch.snapshot = None;
                watch.pending = VecDeque::from([Update::Lagged]);
            } else {
                let reading = read(dag, key);
                bug!(watch_skips_deletes => if reading.found == Found::Nothing { continue });
                watch.pending.push_back(Update::Changed { key: key.to_vec(), reading });
            }
        }
    }

    /// Returns the next deliverable update and its watch's ID. Skips updates whose write has been
    /// pruned, according to `is_held`.
    pub fn next_update(&mut self, is_held: impl Fn(&Write) -> bool) -> Option<(u64, Update)> {
        self.watches.iter_mut().find_map(|(id, watch)| Some((*id, watch.next_update(&is_held)?)))
    }

    /// Returns the number of watches.
    #[must_use]
    pub fn len(&self) -> usize {
        self.watches.len()
    }

    /// Returns whether there are no watches.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }
}

impl Watch {
    fn next_update(&mut self, is_held: &impl Fn(&Write) -> bool) -> Option<Update> {
        // Deliver `Lagged` even if the reader's window is full.
        let urgent = self.lagged && !self.pending.is_empty();
        if self.unacknowledged >= WINDOW::get() && !urgent {
            return None;
        }
        loop {
            let update = match self.snapshot.take() {
                Some((dag, from)) => self.next_of_snapshot(dag, &from),
                None => self.pending.pop_front()?,
            };
            if update.register_write().is_none_or(is_held) {
                self.unacknowledged += 1;
                return Some(update);
            }
        }
    }

    fn next_of_snapshot(&mut self, dag: Dag, from: &[u8]) -> Update {
        if let Pattern::Key(key) = &self.pattern {
            let reading = read(&dag, key);
            return match reading.found {
                Found::Nothing => Update::Live,
                _ => {
                    self.snapshot = Some((Dag::default(), Box::default()));
                    Update::Now { key: key.to_vec(), reading }
                }
            };
        }
        let mut found = scan(&dag, from, self.pattern.prefix());
        let Some((key, reading)) = found.find(|(key, _)| self.pattern.matches(key)) else {
            return Update::Live;
        };
        drop(found);
        quorate_machine::invariant!(reading.found != Found::Nothing);
        // A key's slot names continue with 00 01 or 00 02, so the next key's sort after 00 03.
        let mut next = SlotName::prefix(&key).into_vec();
        next.extend_from_slice(&[0, 3]);
        bug!(snapshot_skips_longer_keys => let next = [&next[..next.len() - 2], &[0xff]].concat());
        self.snapshot = Some((dag, next.into()));
        Update::Now { key, reading }
    }
}

/// Matches greedily, going back to the last `*` on a mismatch: at most |glob| × |key| steps.
fn glob_matches(glob: &[u8], key: &[u8]) -> bool {
    let (mut g, mut k, mut star) = (0, 0, None);
    while k < key.len() {
        let step = match &glob[g..] {
            [b'*', ..] => {
                star = Some((g, k));
                g += 1;
                continue;
            }
            [b'?', ..] => Some(1),
            [b'\\', byte, ..] => (*byte == key[k]).then_some(2),
            [byte, ..] => (*byte == key[k]).then_some(1),
            [] => None,
        };
        (g, k) = match (step, star) {
            (Some(step), _) => (g + step, k + 1),
            (None, Some((at, from))) => {
                star = Some((at, from + 1));
                (at + 1, from + 1)
            }
            (None, None) => return false,
        };
    }
    glob[g..].iter().all(|byte| *byte == b'*')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Op;
    use crate::identity::{Identity, verify};
    use crate::store::{Change, Founding, Outcome, Store};
    use quorate_machine::WallTime;

    #[test]
    fn globs() {
        let matches = |glob: &str, key: &str| glob_matches(glob.as_bytes(), key.as_bytes());
        assert!(matches("a*c", "abbbc") && matches("a*c", "ac") && matches("*", ""));
        assert!(matches("a?c*", "abcd") && !matches("a?c", "ac") && !matches("a*c", "acd"));
        assert!(matches("*x*y*", "1x2y3") && !matches("*x*y*", "1y2x3"));
        assert!(matches(r"a\*c", "a*c") && !matches(r"a\*c", "abc") && !matches(r"a\*c", r"a\*c"));
        assert!(matches(r"*\?", "why?") && !matches(r"*\?", "whyx") && matches(r"\\", r"\"));
        assert!(matches(r"a\", r"a\") && matches(r"\a", "a") && !matches(r"\a", r"\a"));
    }

    struct Writer {
        identity: Identity,
        store: Store,
        watches: Watches,
    }

    impl Writer {
        fn new() -> Writer {
            let identity = Identity::from_seed([1; 32]);
            let founding = Founding { founder: identity.id(), nonce: [0; 16] };
            let store = Store::new(identity.id(), founding, verify, 0);
            Writer { identity, store, watches: Watches::default() }
        }

        fn put(&mut self, key: &str) {
            let key = Bytes::copy_from_slice(key.as_bytes());
            let change = Change::Put { key, value: Bytes::from_static(b"v") };
            let mut out = Vec::new();
            self.store.write(&self.identity, &[change], WallTime(1), &mut out).unwrap();
            for outcome in out {
                if let Outcome::Applied { entry, .. } = outcome {
                    for op in entry.ops() {
                        let Op::Put { key, .. } = op else { continue };
                        self.watches.changed(key, self.store.dag());
                    }
                }
            }
        }

        fn take(&mut self, most: usize) -> Vec<alloc::string::String> {
            let name = |key: &[u8]| alloc::string::String::from_utf8_lossy(key).into_owned();
            let mut taken = Vec::new();
            while taken.len() < most
                && let Some((_, update)) = self.watches.next_update(|_| true)
            {
                taken.push(match update {
                    Update::Now { key, .. } => alloc::format!("now {}", name(&key)),
                    Update::Live => "live".into(),
                    Update::Changed { key, .. } => alloc::format!("changed {}", name(&key)),
                    Update::Lagged => "lagged".into(),
                });
            }
            taken
        }
    }

    #[test]
    fn the_state_now_then_each_change_without_gap_or_duplicate() {
        let mut writer = Writer::new();
        for key in ["a/1", "a/2", "b/1"] {
            writer.put(key);
        }
        let dag = writer.store.dag().clone();
        writer.watches.begin(7, Pattern::Prefix(Bytes::from_static(b"a/")), &dag);
        assert_eq!(writer.take(1), ["now a/1"]);
        writer.put("a/0"); // written after the snapshot, at a key that the reader has passed
        writer.put("a/2");
        writer.put("b/2");
        assert_eq!(writer.take(9), ["now a/2", "live", "changed a/0", "changed a/2"]);
    }

    #[test]
    fn a_slow_reader_lags_and_resyncs() {
        let mut writer = Writer::new();
        let dag = writer.store.dag().clone();
        writer.watches.begin(7, Pattern::Key(Bytes::from_static(b"k")), &dag);
        assert_eq!(writer.take(9), ["live"]);
        for _ in 0..=WINDOW + MAX_PENDING {
            writer.put("k");
            if writer.watches.watches[&7].unacknowledged < WINDOW {
                writer.take(1);
            }
        }
        assert_eq!(writer.take(9), ["lagged"]);
        writer.put("k");
        assert!(writer.take(9).is_empty(), "no updates arrive until the reader resyncs");
        let dag = writer.store.dag().clone();
        writer.watches.resync(7, &dag);
        assert_eq!(writer.take(9), ["now k", "live"]);
    }
}
