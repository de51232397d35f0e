//! Resumable watches: a disconnected client can continue at any node and receives only the changes
//! that it missed.
//!
//! Like a [watch](super::watch), a [`Reader`] yields the current values and then changes. Unlike a
//! watch it is pull-based, so a slow reader needs no queue: it gets fewer updates, each with the
//! latest value. Each change comes with a [`Position`] (a bookmark), from which any node of the
//! mesh can resume.
//!
//! All readers on a node share one snapshot (a `SharedSnapshot`) per change of the store. The snapshot
//! includes the changes since the previous one, which are read from the log only once.

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use quorate_store::bookmark::{Bookmark, Change, Lost, ReadPosition, changes, changes_since};
use quorate_store::hash::Hash;
use quorate_store::store::Store;
use quorate_store::value::{Found, read};
use quorate_store::watch::Pattern;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout_at};

use super::read::{Item, Keys, Snapshot};
use super::watch::Update;
use super::{Node, NodeError};

/// Number of changed keys read from the record log in one batch.
const PAGE: usize = 64;
/// Time that a node waits for entries that a resuming reader has already seen on another node.
/// After that, the reader restarts with a full listing.
pub const CATCH_UP_WAIT: Duration = Duration::from_secs(10);

/// The bookmark from which a reader can resume. Its text form is a single token that is safe in an
/// HTTP header and a URL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// A hash prefix that identifies the store and the key pattern.
    of: [u8; 4],
    /// The entries that the reader has seen. If `None`, the reader restarts with a full listing.
    bookmark: Option<Bookmark>,
    /// The last key received of an unfinished listing. The reader has not seen any later key.
    listed: Option<Vec<u8>>,
}

/// The error for text that is not a valid [`Position`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a valid watch bookmark")]
pub struct NoPosition;

/// An update from a reader, with the position from which to resume after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReaderUpdate {
    /// A current value or a change. After [`Update::Lagged`], all current values are listed again.
    pub update: Update,
    /// The reader's position after this update. `None` if it cannot be determined, in which case
    /// the previous position remains valid.
    pub position: Option<Position>,
}

/// A watch that can be resumed on any node. Dropping it ends the watch.
#[derive(Debug)]
pub struct Reader {
    node: Node,
    pattern: Pattern,
    moves: watch::Receiver<u64>,
    ready: VecDeque<ReaderUpdate>,
    state: ReaderState,
}

#[derive(Clone, Debug)]
enum ReaderState {
    /// Resuming from a position, which may be ahead of this node.
    Returning { from: Position, until: Instant },
    /// Listing the values in the snapshot `at`. Keys up to `listed` have been delivered.
    Arriving { at: Arc<SharedSnapshot>, listed: Option<Vec<u8>> },
    /// Delivering the changes up to a snapshot.
    Following(Following),
}

#[derive(Clone, Debug)]
struct Following {
    at: Arc<SharedSnapshot>,
    left: UndeliveredChanges,
    /// The step that follows the remaining changes.
    then: NextStep,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum NextStep {
    /// List the keys after this one.
    List(Vec<u8>),
    /// Report that the reader has caught up.
    Live,
    /// Wait for further changes.
    Wait,
}

/// Changes that have not been delivered yet.
#[derive(Clone, Debug, Default)]
struct UndeliveredChanges {
    changes: Arc<Vec<Change>>,
    next: usize,
    /// The entries that the reader has seen before these changes.
    seen: ReadPosition,
}

/// A snapshot of the store that is shared by all readers at that point.
#[derive(Debug)]
struct SharedSnapshot {
    /// The store's change counter at the time of the snapshot.
    number: u64,
    store: Hash,
    snapshot: Snapshot,
    /// The bookmark of a reader that has seen the whole snapshot. `None` while some entries are
    /// waiting for their decryption key.
    bookmark: Option<Bookmark>,
    /// The number of the previous snapshot and the changes since then, unless there were too many.
    since: Option<(u64, Vec<Changed>)>,
}

/// A changed key, its new value, and the bookmark after the change.
#[derive(Clone, Debug)]
struct Changed {
    key: Vec<u8>,
    item: Option<Item>,
    bookmark: Option<Bookmark>,
}

/// The most recent shared snapshot, as long as a reader still uses it.
#[derive(Debug, Default)]
pub(super) struct SnapshotCache(Mutex<Weak<SharedSnapshot>>);

impl Node {
    /// Returns a reader that yields the current values of the keys that match `pattern`, and then
    /// their changes. With a position `from`, obtained from a reader on this or another node, it
    /// yields only the changes since then. If those can no longer be determined, it starts with
    /// [`Update::Lagged`].
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn read_on(
        &self,
        pattern: Pattern,
        from: Option<Position>,
    ) -> Result<Reader, NodeError> {
        let moves = self.about.moves.clone();
        let moved = *moves.borrow();
        let state = match from {
            Some(from) => ReaderState::Returning { from, until: Instant::now() + CATCH_UP_WAIT },
            None => ReaderState::Arriving { at: self.moment(moved).await?, listed: None },
        };
        Ok(Reader { node: self.clone(), pattern, moves, ready: VecDeque::new(), state })
    }

    /// Returns a shared snapshot whose change counter is at least `moves`.
    async fn moment(&self, moves: u64) -> Result<Arc<SharedSnapshot>, NodeError> {
        let mut last = self.about.moments.0.lock().await;
        let cached = last.upgrade();
        if let Some(cached) = cached.as_ref().filter(|cached| cached.number >= moves) {
            return Ok(Arc::clone(cached));
        }
        let moment = Arc::new(SharedSnapshot::now(self, cached).await?);
        *last = Arc::downgrade(&moment);
        Ok(moment)
    }
}

impl SharedSnapshot {
    async fn now(
        node: &Node,
        last: Option<Arc<SharedSnapshot>>,
    ) -> Result<SharedSnapshot, NodeError> {
        node.caught_up().await?;
        let parts = |store: &Store| {
            let (dag, chains) = (store.dag().clone(), store.chains().clone());
            (store.id(), dag, chains, Arc::clone(store.keyring()))
        };
        let query = node.handle.query(move |machine, delegate| {
            (delegate.moves(), machine.reads_all(), machine.store().map(parts))
        });
        let (number, reads_all, parts) = query.await?;
        let (store, dag, chains, keyring) = parts.unwrap_or_default();
        let bookmark =
            if reads_all { Bookmark::of(&ReadPosition::all(&chains), &chains) } else { None };
        let snapshot = Snapshot { node: node.clone(), dag, chains: Arc::new(chains), keyring };
        let mut moment = SharedSnapshot { number, store, snapshot, bookmark, since: None };
        if let Some(last) = last.filter(|last| last.store == store)
            && let Some(mut left) = moment.after(&last, &Pattern::Prefix(Bytes::new()))
            && left.changes.len() <= PAGE
            // Ignore errors here: a reader that needs a corrupt entry gets the error itself.
            && let Ok(changed) = moment.read_changes(&mut left).await
        {
            moment.since = Some((last.number, changed));
        }
        Ok(moment)
    }

    /// Returns the changes for a reader that has seen all of the snapshot `last`, or `None` if
    /// there are too many.
    fn after(&self, last: &SharedSnapshot, pattern: &Pattern) -> Option<UndeliveredChanges> {
        let seen = ReadPosition::all(&last.snapshot.chains);
        let now = (&self.snapshot.dag, &*self.snapshot.chains);
        let changes = changes_since(&last.snapshot.dag, now, &seen, pattern)?;
        Some(UndeliveredChanges { changes: Arc::new(changes), next: 0, seen })
    }

    /// Reads the next page of the changes in `left`.
    async fn read_changes(&self, left: &mut UndeliveredChanges) -> Result<Vec<Changed>, NodeError> {
        let UndeliveredChanges { changes, next, seen } = left;
        let end = changes.len().min(*next + PAGE);
        let (page, is_end) = (&changes[*next..end], end == changes.len());
        *next = end;
        let chains = &self.snapshot.chains;
        let mut items = self.items(page).await?.into_iter().peekable();
        let mut changed = Vec::with_capacity(page.len());
        for (n, change) in page.iter().enumerate() {
            seen.pass(change, chains);
            let is_last = is_end && n + 1 == page.len();
            let bookmark = match &self.bookmark {
                Some(all) if is_last => Some(all.clone()),
                Some(_) => Bookmark::of(seen, chains),
                None => None,
            };
            // Skip a value that has since been replaced and pruned. Its replacement is delivered
            // later.
            if let Some((_, item)) = items.next_if(|(at, _)| *at == n) {
                changed.push(Changed { key: change.key.clone(), item, bookmark });
            }
        }
        Ok(changed)
    }

    /// Reads the values of the changed keys, each with its index in `changes`. Omits values that
    /// have since been replaced and pruned.
    async fn items(&self, changes: &[Change]) -> Result<Vec<(usize, Option<Item>)>, NodeError> {
        let found = |change: &Change| (change.key.clone(), read(&self.snapshot.dag, &change.key));
        let all: Vec<_> = changes.iter().map(found).collect();
        let exists: Vec<bool> =
            all.iter().map(|(_, reading)| reading.found != Found::Nothing).collect();
        match self.snapshot.items(all.into_iter().collect()).await {
            Ok(items) => {
                let mut items = items.into_iter();
                let item = |exists: bool| if exists { items.next() } else { None };
                Ok(exists.into_iter().map(item).enumerate().collect())
            }
            Err(NodeError::Forgotten) => {
                let mut items = Vec::new();
                for (n, change) in changes.iter().enumerate() {
                    match self.snapshot.items([found(change)].into_iter().collect()).await {
                        Err(NodeError::Forgotten) => {}
                        item => items.push((n, item?.pop())),
                    }
                }
                Ok(items)
            }
            Err(error) => Err(error),
        }
    }
}

impl Reader {
    /// Returns the next update. Cancel safe: after cancellation, the next call returns the update.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped, or if the data to deliver is corrupt on disk.
    pub async fn next(&mut self) -> Result<ReaderUpdate, NodeError> {
        loop {
            if let Some(news) = self.ready.pop_front() {
                return Ok(news);
            }
            // For cancel safety, the state changes only after the await has completed.
            let (news, state) = match self.state.clone() {
                ReaderState::Returning { from, until } => self.resume(from, until).await?,
                ReaderState::Arriving { at, listed } => self.list(at, listed).await?,
                ReaderState::Following(following) => self.follow(following).await?,
            };
            self.ready.extend(news);
            self.state = state;
        }
    }

    /// Returns the reader's position if it has caught up. The position can advance even if none of
    /// the watched keys changed.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        match &self.state {
            ReaderState::Following(Following { at, left, then: NextStep::Wait })
                if left.next == left.changes.len() && self.ready.is_empty() =>
            {
                Some(self.position_at(at.store, at.bookmark.clone()?, &NextStep::Wait))
            }
            _ => None,
        }
    }

    async fn resume(
        &mut self,
        from: Position,
        until: Instant,
    ) -> Result<(Vec<ReaderUpdate>, ReaderState), NodeError> {
        let moves = *self.moves.borrow();
        let at = self.node.moment(moves).await?;
        let Some(bookmark) = from.bookmark.as_ref().filter(|_| from.of == self.of(at.store)) else {
            return Ok(self.restart(at));
        };
        let (dag, chains) = (&at.snapshot.dag, &at.snapshot.chains);
        match bookmark.told(chains) {
            Ok(seen) => Ok(match changes(dag, chains, &seen, &self.pattern) {
                Some(mut changes) => {
                    let then = from.listed.map_or(NextStep::Live, NextStep::List);
                    if let NextStep::List(listed) = &then {
                        changes.retain(|change| change.key <= *listed);
                    }
                    let left = UndeliveredChanges { changes: Arc::new(changes), next: 0, seen };
                    (Vec::new(), ReaderState::Following(Following { at, left, then }))
                }
                None => self.restart(at),
            }),
            Err(Lost::Behind) if Instant::now() < until => {
                let number = at.number;
                match timeout_at(until, self.moves.wait_for(|moves| *moves > number)).await {
                    Ok(Err(_)) => Err(NodeError::Stopped),
                    Ok(Ok(_)) | Err(_) => Ok((Vec::new(), ReaderState::Returning { from, until })),
                }
            }
            Err(_) => Ok(self.restart(at)),
        }
    }

    /// Lists the next page of existing keys.
    async fn list(
        &self,
        at: Arc<SharedSnapshot>,
        listed: Option<Vec<u8>>,
    ) -> Result<(Vec<ReaderUpdate>, ReaderState), NodeError> {
        let page = match &self.pattern {
            Pattern::Key(_) if listed.is_some() => Ok(Vec::new()),
            Pattern::Key(key) => at.snapshot.get(key).await.map(|item| item.into_iter().collect()),
            Pattern::Prefix(_) | Pattern::Glob(_) => {
                let keys = Keys { prefix: self.pattern.prefix().to_vec(), from: None, to: None };
                at.snapshot.page(&keys, listed.as_deref()).await
            }
        };
        let page = match page {
            Err(NodeError::Forgotten) => {
                return Ok(self.restart(self.node.moment(at.number + 1).await?));
            }
            page => page?,
        };
        let Some(last) = page.last() else {
            let following =
                Following { at, left: UndeliveredChanges::default(), then: NextStep::Live };
            return Ok((Vec::new(), ReaderState::Following(following)));
        };
        let listed = Some(last.key.clone());
        let matching = page.into_iter().filter(|item| self.pattern.matches(&item.key));
        let news = matching.map(|item| {
            let listed = at.bookmark.is_some().then(|| item.key.clone());
            let position =
                Position { of: self.of(at.store), bookmark: at.bookmark.clone(), listed };
            ReaderUpdate { update: Update::Now(item), position: Some(position) }
        });
        Ok((news.collect(), ReaderState::Arriving { at, listed }))
    }

    async fn follow(
        &mut self,
        mut following: Following,
    ) -> Result<(Vec<ReaderUpdate>, ReaderState), NodeError> {
        let Following { at, left, then } = &mut following;
        if left.next < left.changes.len() {
            let changed = at.read_changes(left).await?;
            let news = self.to_updates(at.store, &changed, then);
            return Ok((news, ReaderState::Following(following)));
        }
        match std::mem::replace(then, NextStep::Wait) {
            NextStep::List(listed) => {
                let (at, listed) = (Arc::clone(at), Some(listed));
                return Ok((Vec::new(), ReaderState::Arriving { at, listed }));
            }
            NextStep::Live => {
                let all = at.bookmark.clone();
                let position = all.map(|all| self.position_at(at.store, all, then));
                let news = vec![ReaderUpdate { update: Update::Live, position }];
                return Ok((news, ReaderState::Following(following)));
            }
            NextStep::Wait => {}
        }
        let number = at.number;
        let moved = self.moves.wait_for(|moves| *moves > number).await;
        let moves = moved.map(|moves| *moves).map_err(|_| NodeError::Stopped)?;
        let now = self.node.moment(moves).await?;
        if now.store != at.store {
            return Ok(self.restart(now));
        }
        if let Some((since, changed)) = &now.since
            && *since == number
        {
            let news = self.to_updates(now.store, changed, then);
            let (left, then) = (UndeliveredChanges::default(), NextStep::Wait);
            return Ok((news, ReaderState::Following(Following { at: now, left, then })));
        }
        let Some(left) = now.after(at, &self.pattern) else { return Ok(self.restart(now)) };
        Ok((Vec::new(), ReaderState::Following(Following { at: now, left, then: NextStep::Wait })))
    }

    /// Restarts the reader with `Update::Lagged`, which a full listing follows.
    fn restart(&self, at: Arc<SharedSnapshot>) -> (Vec<ReaderUpdate>, ReaderState) {
        let position = Position { of: self.of(at.store), bookmark: None, listed: None };
        let news = vec![ReaderUpdate { update: Update::Lagged, position: Some(position) }];
        (news, ReaderState::Arriving { at, listed: None })
    }

    fn to_updates(&self, store: Hash, changed: &[Changed], then: &NextStep) -> Vec<ReaderUpdate> {
        let matching = changed.iter().filter(|changed| self.pattern.matches(&changed.key));
        let news = |Changed { key, item, bookmark }: &Changed| ReaderUpdate {
            update: Update::Changed { key: key.clone(), item: item.clone() },
            position: bookmark.clone().map(|mark| self.position_at(store, mark, then)),
        };
        matching.map(news).collect()
    }

    /// Returns the position of a reader that has seen `bookmark` and whose next step is `then`.
    fn position_at(&self, store: Hash, bookmark: Bookmark, then: &NextStep) -> Position {
        let listed = if let NextStep::List(listed) = then { Some(listed.clone()) } else { None };
        Position { of: self.of(store), bookmark: Some(bookmark), listed }
    }

    fn of(&self, store: Hash) -> [u8; 4] {
        let of = postcard::to_vec(&(store, &self.pattern)).unwrap_or_default();
        let Hash([a, b, c, d, ..]) = Hash::of(&of);
        [a, b, c, d]
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = postcard::to_vec(self).map_err(|_| fmt::Error)?;
        BASE64URL_NOPAD.encode_write(&bytes, f)
    }
}

impl FromStr for Position {
    type Err = NoPosition;

    fn from_str(text: &str) -> Result<Position, NoPosition> {
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| NoPosition)?;
        match postcard::take_from_bytes(&bytes) {
            Ok((position, [])) => Ok(position),
            _ => Err(NoPosition),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_round_trip_and_invalid_text_is_rejected() {
        for len in 0..8u8 {
            let of = [len, 0xff, 0x3e, 0];
            let listed = (len > 0).then(|| vec![7; len.into()]);
            let position = Position { of, bookmark: None, listed };
            assert_eq!(position.to_string().parse(), Ok(position));
        }
        for text in ["", "A", "AAAA", "AAAAAAA=", "a position", "AAAAAAAAAAAAAAAA", "ü"] {
            assert_eq!(text.parse::<Position>(), Err(NoPosition), "{text}");
        }
    }
}
