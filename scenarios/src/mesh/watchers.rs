//! Clients that watch keys at a node. Each must receive the initial state, end with the current
//! state of its keys, and see every value that its own node wrote to them. A client restarts its
//! watch when its node restarts.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::entry::Link;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::node::{Command, Holds, Shown, WatchUpdate};
use quorate_core::store::{Change, Store};
use quorate_core::value::{Found, read, scan};
use quorate_core::watch::{MAX_WATCHES, Pattern, WINDOW};
use quorate_sim::{HostCx, Rng, ms};
use serde::{Deserialize, Serialize};

use super::{ActorCommand, Mesh};

/// The keys that a client watches.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Keys {
    /// A single key.
    One(String),
    /// The keys with this prefix.
    From(String),
    /// The keys that match this glob: `*` is any run of bytes, `?` is one byte, and `\` escapes
    /// either.
    Like(String),
}

impl Keys {
    /// Every key.
    #[must_use]
    pub fn all() -> Keys {
        Keys::From(String::new())
    }

    /// Returns a random selection of the keys that random operations write.
    pub(super) fn drawn(keys: u64, rng: &mut Rng) -> Keys {
        let (kind, number) = (char::from(b"kcsx"[rng.below(4) as usize]), rng.below(keys));
        match rng.below(6) {
            0 => Keys::One(format!("{kind}{number}")),
            1 => Keys::From(kind.to_string()),
            2 => Keys::Like(format!("?{number}")),
            3 => Keys::Like(format!("\\{kind}*")),
            4 => Keys::Like("*1*".to_owned()),
            _ => Keys::all(),
        }
    }

    pub(super) fn pattern(&self) -> Pattern {
        let bytes = |text: &String| Bytes::from(text.clone());
        match self {
            Keys::One(key) => Pattern::Key(bytes(key)),
            Keys::From(prefix) => Pattern::Prefix(bytes(prefix)),
            Keys::Like(glob) => Pattern::Glob(bytes(glob)),
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        match self {
            Keys::One(one) => key == one.as_bytes(),
            Keys::From(prefix) => key.starts_with(prefix.as_bytes()),
            Keys::Like(glob) => looks_like(key, glob.as_bytes()),
        }
    }
}

fn looks_like(key: &[u8], glob: &[u8]) -> bool {
    match (glob, key) {
        ([], _) => key.is_empty(),
        ([b'*', rest @ ..], _) => (0..=key.len()).any(|at| looks_like(&key[at..], rest)),
        ([b'?', rest @ ..], [_, key @ ..]) => looks_like(key, rest),
        ([b'\\', one, rest @ ..] | [one, rest @ ..], [byte, key @ ..]) => {
            one == byte && looks_like(key, rest)
        }
        (_, []) => false,
    }
}

/// A client acknowledges a quarter of the window at a time, after `TAKES_US`. A large initial state
/// therefore takes a while, and changes during delivery.
const TAKES_US: u64 = ms(30);

/// The value of a key, and whether it has a conflict.
type Known = (Holds, bool);

#[derive(Clone, Debug)]
struct Watcher {
    node: usize,
    keys: Keys,
    known: SortedMap<Vec<u8>, Known>,
    /// Whether the initial state has been delivered completely.
    live: bool,
    /// Number of updates received but not yet acknowledged.
    untaken: usize,
    /// Log positions of values that the watcher's node has written and the watcher has not yet
    /// received.
    owed: BTreeSet<u64>,
    /// The last write request before the watch started. Writes up to it belong to the initial
    /// state.
    after: u64,
}

/// All watchers, by watch id. Ids are never reused.
#[derive(Clone, Debug, Default)]
pub(super) struct Watchers {
    last: u64,
    all: SortedMap<u64, Watcher>,
}

impl Mesh {
    /// Starts watching `keys` at the current node, if it is running.
    pub(super) fn watch(&mut self, keys: Keys, cx: &mut HostCx<'_, Self>) {
        self.watchers.last += 1;
        let (watch, pattern) = (self.watchers.last, keys.pattern());
        if Self::ask(Command::Watch { watch, pattern }, cx) {
            let (values, owed) = Default::default();
            let (node, after) = (cx.node(), self.tickets);
            let watcher =
                Watcher { node, keys, known: values, live: false, untaken: 0, owed, after };
            self.watchers.all.insert(watch, watcher);
        }
    }

    /// Starts one watch more than the limit, on an unused key, and ends them all.
    pub(super) fn throng(cx: &mut HostCx<'_, Self>) {
        let watches = u64::MAX - MAX_WATCHES as u64..=u64::MAX;
        for watch in watches.clone() {
            Self::ask(Command::Watch { watch, pattern: Pattern::Key("none".into()) }, cx);
        }
        watches.for_each(|watch| _ = Self::ask(Command::Unwatch(watch), cx));
    }

    /// Ends the first watch of a node.
    pub(super) fn unwatch(&mut self, cx: &mut HostCx<'_, Self>) {
        let first = self.watchers.all.iter().find(|(_, watcher)| watcher.node == cx.node());
        if let Some(watch) = first.map(|(watch, _)| *watch) {
            self.watchers.all.remove(&watch);
            Self::ask(Command::Unwatch(watch), cx);
        }
    }

    /// Restarts the watches of a node that has restarted.
    pub(super) fn watch_again(&mut self, cx: &mut HostCx<'_, Self>) {
        let here = |_: &u64, watcher: &mut Watcher| watcher.node == cx.node();
        let before: Vec<Watcher> =
            self.watchers.all.extract_if(here).map(|(_, watcher)| watcher).collect();
        before.into_iter().for_each(|watcher| self.watch(watcher.keys, cx));
    }

    /// Requires the watchers of `node` to receive the entry `link`, which the node has just written
    /// for `changes` under request id `ticket`.
    pub(super) fn owe(
        &mut self,
        (node, ticket): (usize, u64),
        changes: &[Change],
        link: &Link,
        store: &Store,
    ) {
        let [Change::Put { key, .. }] = changes else { return };
        let Found::Register(write) = read(store.dag(), key).found else { return };
        if store.link(&write) != *link {
            return;
        }
        let position = store.meta(&write).position;
        let watchers = self.watchers.all.values_mut();
        for watcher in watchers.filter(|it| it.node == node && it.after < ticket) {
            if !watcher.keys.contains(key) {
                continue;
            }
            watcher.owed.insert(position);
        }
    }

    pub(super) fn on_watch_update(
        &mut self,
        watch: u64,
        update: WatchUpdate,
        cx: &mut HostCx<'_, Self>,
    ) {
        let Some(watcher) = self.watchers.all.get_mut(&watch) else { return };
        match watcher.take(update) {
            Ok(true) => watcher.untaken += 1,
            Ok(false) => {
                watcher.untaken = 0;
                Self::ask(Command::Resync(watch), cx);
            }
            Err(wrong) => return cx.fail(format!("a watch must deliver its keys in order, then `Live`, then changes: the watcher of {:?} {wrong}", watcher.keys)),
        }
        if watcher.untaken == WINDOW::get().div_ceil(4) {
            watcher.untaken = 0;
            let taken = Command::Taken { watch, count: WINDOW::get().div_ceil(4) };
            cx.command_after(TAKES_US, ActorCommand::Node(taken));
        }
    }

    /// Checks that the watchers of `node` have received the store's current state.
    pub(super) fn check_watchers(&self, node: usize, store: &Store) -> Result<(), String> {
        let mut here = self.watchers.all.values().filter(|watcher| watcher.node == node).peekable();
        if here.peek().is_none() {
            return Ok(());
        }
        let all: SortedMap<Vec<u8>, Known> = scan(store.dag(), &[], &[])
            .map(|(key, reading)| {
                let holds = match reading.found {
                    Found::Nothing => Holds::Nothing,
                    Found::Register(write) => {
                        Holds::Register { position: store.meta(&write).position }
                    }
                    Found::Counter(value) => Holds::Counter(value),
                    Found::Set(members) => Holds::Set(members),
                };
                (key, (holds, reading.conflict))
            })
            .collect();
        for Watcher { keys, known, owed, live, .. } in here {
            let matching = all.iter().filter(|(key, _)| keys.contains(key));
            if !live || !matching.eq(known.iter()) {
                return Err(format!(
                    "a watcher must end with the current state of its keys: the watcher of \
                     {keys:?} at node {node} has a different or incomplete one"
                ));
            }
            if let Some(position) = owed.first() {
                let keys = format!("the watcher of {keys:?} at node {node}");
                return Err(format!(
                    "a watcher must see every value that its node writes: {keys} missed the one \
                     at log position {position}"
                ));
            }
        }
        Ok(())
    }
}

impl Watcher {
    /// Applies an update. Returns `false` if the watcher has lagged and must resynchronize.
    fn take(&mut self, update: WatchUpdate) -> Result<bool, &'static str> {
        match update {
            WatchUpdate::Live if self.live => return Err("received `Live` twice"),
            WatchUpdate::Live => self.live = true,
            WatchUpdate::Now(_) if self.live => return Err("received initial state after `Live`"),
            WatchUpdate::Changed(_) if !self.live => return Err("received a change before `Live`"),
            WatchUpdate::Now(key_state) | WatchUpdate::Changed(key_state) => {
                let Shown { key, holds, conflict } = key_state;
                if !self.keys.contains(&key) {
                    return Err("received a key that it does not watch");
                }
                if !self.live && self.known.last_key_value().is_some_and(|(last, _)| *last >= key) {
                    return Err("received the initial keys out of order");
                }
                if let Holds::Register { position } = &holds {
                    self.owed.remove(position);
                }
                match holds {
                    Holds::Nothing => self.known.remove(&key),
                    holds => self.known.insert(key, (holds, conflict)),
                };
            }
            WatchUpdate::Lagged => {
                self.known.clear();
                self.owed.clear();
                self.live = false;
                return Ok(false);
            }
            WatchUpdate::Refused => return Err("was refused"),
        }
        Ok(true)
    }
}
