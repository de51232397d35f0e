//! Compares watches, update by update, with model queues that follow `docs/protocols/watch.md`.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_core::value::Found;
use quorate_core::watch::WINDOW;
use quorate_core::watch::{Pattern, Update, Watches};

use super::draw::{KEYS, pattern};
use super::marks::told;
use super::observed::{Queue, StoreWatchers};
use super::store_machine::StoreMachine;

const PENDING_MAX: usize = 8_192;
const WATCHES_MAX: u64 = 1_024;
/// Random watches have ids below this.
const IDS: u64 = 3;

pub(super) fn matches(pattern: &Pattern, key: &[u8]) -> bool {
    match pattern {
        Pattern::Key(wanted) => wanted[..] == *key,
        Pattern::Prefix(prefix) => key.starts_with(prefix),
        Pattern::Glob(glob) => fits(glob, key),
    }
}

fn fits(glob: &[u8], key: &[u8]) -> bool {
    match glob {
        [] => key.is_empty(),
        [b'*', rest @ ..] => (0..=key.len()).any(|taken| fits(rest, &key[taken..])),
        [b'?', rest @ ..] => !key.is_empty() && fits(rest, &key[1..]),
        [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
            key.first() == Some(byte) && fits(rest, &key[1..])
        }
    }
}

impl StoreMachine {
    /// Starts, resynchronizes or ends a random watch.
    pub(super) fn watch(&mut self) {
        self.judge();
        let lagging = self.watchers.queues.iter().find(|(_, queue)| queue.lags).map(|(id, _)| *id);
        let id = lagging.unwrap_or(self.rng.below(IDS));
        match self.rng.below(if lagging.is_some() { 4 } else { 8 }) {
            0 => {
                self.watchers.watches.end(id);
                self.watchers.queues.remove(&id);
            }
            1 | 2 => self.resync(id),
            _ => {
                let pattern = pattern(&mut self.rng);
                self.begin(id, pattern);
            }
        }
        assert_eq!(
            self.watchers.watches.len(),
            self.watchers.queues.len(),
            "the number of watches (left) must match the model (right)"
        );
    }

    fn begin(&mut self, id: u64, pattern: Pattern) {
        assert!(
            self.watchers.watches.begin(id, pattern.clone(), self.store.dag()),
            "a watch below the limit must be accepted"
        );
        self.queue(id, pattern);
    }

    fn resync(&mut self, id: u64) {
        self.watchers.watches.resync(id, self.store.dag());
        if let Some(queue) = self.watchers.queues.remove(&id) {
            self.queue(id, queue.pattern);
        }
    }

    fn queue(&mut self, id: u64, pattern: Pattern) {
        let heads = &self.seen.heads;
        let live = heads
            .keys()
            .into_iter()
            .filter(|key| matches(&pattern, key) && heads.kind(key).is_some());
        let first =
            live.map(|key| Update::Now { reading: self.reading(heads, &key), key: key.to_vec() });
        let first = first.chain([Update::Live]).collect();
        self.watchers.queues.insert(
            id,
            Queue { pattern, first, pending: VecDeque::new(), on_their_way: 0, lags: false },
        );
    }

    /// Reports `times` changes of `key` to the watches and the model.
    pub(super) fn tell_change(&mut self, key: &Bytes, times: usize) {
        if self.watchers.queues.is_empty() {
            return;
        }
        (0..times).for_each(|_| self.watchers.watches.changed(key, self.store.dag()));
        let update =
            Update::Changed { key: key.to_vec(), reading: self.reading(&self.seen.heads, key) };
        for queue in
            self.watchers.queues.values_mut().filter(|it| !it.lags && matches(&it.pattern, key))
        {
            if queue.pending.len() + times > PENDING_MAX {
                (queue.first, queue.pending, queue.lags) =
                    (VecDeque::new(), [Update::Lagged].into(), true);
            } else {
                queue.pending.extend(std::iter::repeat_n(update.clone(), times));
            }
        }
    }

    /// Acknowledges some updates and sometimes sends more, so that changes stay pending across
    /// steps.
    pub(super) fn tell_watchers(&mut self) {
        for (id, queue) in &mut self.watchers.queues {
            let taken = self.rng.any(&[0, 0, 1, 2, 300]);
            self.watchers.watches.acknowledge(*id, taken);
            queue.on_their_way = queue.on_their_way.saturating_sub(taken);
        }
        if self.rng.one_in(2) {
            let most = self.rng.any(&[1, usize::MAX]);
            self.send(most);
        }
    }

    fn send(&mut self, most: usize) {
        let store = &self.store;
        let is_held = |update: &Update| match update {
            Update::Now { reading, .. } | Update::Changed { reading, .. } => {
                !matches!(&reading.found, Found::Register(write) if store.chains().meta(write.place).is_none())
            }
            Update::Live | Update::Lagged => true,
        };
        for _ in 0..most {
            let wanted = self.watchers.queues.iter_mut().find_map(|(id, queue)| {
                if queue.on_their_way >= WINDOW::get() && !queue.lags {
                    return None;
                }
                let update = std::iter::from_fn(|| {
                    queue.first.pop_front().or_else(|| queue.pending.pop_front())
                })
                .find(is_held)?;
                queue.on_their_way += 1;
                Some((*id, update))
            });
            assert_eq!(
                self.watchers.watches.next_update(|write| store.is_held(write)),
                wanted,
                "the next watch update (left) must match the model (right)"
            );
            let Some((_, update)) = wanted else { break };
            self.reached.insert(told(&update));
        }
    }

    /// Reaches and exceeds one of the limits on watches.
    pub(super) fn flood(&mut self) {
        self.judge();
        let key = Bytes::from_static(self.rng.any(&KEYS[..2]));
        if self.rng.one_in(3) {
            let (mut watches, dag) = (Watches::default(), self.store.dag());
            let begin =
                |watches: &mut Watches, id| watches.begin(id, Pattern::Key(key.clone()), dag);
            assert!(
                (0..WATCHES_MAX).all(|id| begin(&mut watches, id)),
                "watches up to the limit must be accepted"
            );
            assert!(
                !begin(&mut watches, WATCHES_MAX) && begin(&mut watches, 0),
                "at the limit, a new watch must be refused and an existing one may restart"
            );
            watches.end(0);
            assert!(begin(&mut watches, WATCHES_MAX), "ending a watch must free its slot");
            self.reached.insert("a watch is refused");
            return;
        }
        self.watchers = StoreWatchers::default();
        self.begin(0, Pattern::Key(key.clone()));
        if self.rng.one_in(2) {
            self.tell_change(&key, WINDOW::get() + 1);
            self.send(usize::MAX);
        }
        self.tell_change(&key, PENDING_MAX - self.watchers.queues[&0].pending.len());
        let most = self.rng.any(&[0, 1]);
        self.send(most);
        for _ in 0..3 {
            self.tell_change(&key, 1);
        }
        self.send(usize::MAX);
        self.tell_change(&key, 1);
        if self.rng.one_in(2) {
            self.resync(0);
            self.tell_change(&key, 1);
            self.send(usize::MAX);
        }
    }
}
