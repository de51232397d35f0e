//! Watches that continue across sessions, by resuming from a bookmark in each.

use std::sync::{Arc, PoisonError};

use quorate_core::watch::Pattern;
use quorate_runtime_tokio::node::reader::{Position, ReaderUpdate};
use quorate_runtime_tokio::node::watch::Update;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::demand::{Demand, Lease, Mode};
use crate::error::{QuorateError, Result};
use crate::executor::cancellable;
use crate::feed::{Feed, FeedEnd, FeedItem};
use crate::owner::Owner;
use crate::types::{Item, is_reserved, text};

/// An event of a watch. Pass its bookmark to `watch` to continue after it, even after a restart.
#[derive(Clone, Debug, uniffi::Enum)]
pub(crate) enum WatchEvent {
    /// A key's initial or new value.
    Changed { item: Item, bookmark: Option<String> },
    /// A key was deleted.
    Deleted { key: String, bookmark: Option<String> },
    /// Everything on this device has been delivered. Later events are new changes.
    CaughtUp { bookmark: Option<String> },
    /// The missed changes cannot be determined. Discard all values: they are listed again.
    Reset,
}

/// A stream of changes to the keys with some prefix.
#[derive(Debug, uniffi::Object)]
pub(crate) struct Watch {
    cursor: Arc<Mutex<Cursor>>,
    cancelled: CancellationToken,
    /// Keeps the node online, whether or not a call of `next` is pending.
    lease: std::sync::Mutex<Option<Lease>>,
}

#[uniffi::export]
impl Watch {
    /// Waits for the next event. Returns nothing once the watch is cancelled or the node is shut
    /// down.
    pub(crate) async fn next(&self) -> Result<Option<WatchEvent>> {
        let (cursor, cancelled) = (Arc::clone(&self.cursor), self.cancelled.clone());
        cancellable(async move {
            let next = async { cursor.lock().await.next().await };
            match cancelled.run_until_cancelled(next).await {
                None | Some(Err(QuorateError::Closed)) => Ok(None),
                Some(event) => event.map(Some),
            }
        })
        .await
    }

    /// Ends the watch, including a pending call of `next`, and lets the node go offline.
    pub(crate) fn cancel(&self) {
        self.cancelled.cancel();
        self.lease.lock().unwrap_or_else(PoisonError::into_inner).take();
    }
}

impl Watch {
    pub(crate) fn new(
        owner: Arc<Owner>,
        store: String,
        prefix: String,
        position: Option<Position>,
        stay_online: bool,
    ) -> Watch {
        let lease = stay_online.then(|| owner.engine.lease(Mode::Online));
        let cursor = Cursor {
            owner,
            store,
            pattern: Pattern::Prefix(prefix.into()),
            position,
            state: State::Start,
            has_delivered: false,
            is_caught_up: false,
        };
        let (cursor, cancelled) = (Arc::new(Mutex::new(cursor)), CancellationToken::new());
        Watch { cursor, cancelled, lease: std::sync::Mutex::new(lease) }
    }
}

#[derive(Debug)]
struct Cursor {
    owner: Arc<Owner>,
    store: String,
    pattern: Pattern,
    position: Option<Position>,
    state: State,
    has_delivered: bool,
    /// Whether `CaughtUp` was delivered since the start or the last `Reset`.
    is_caught_up: bool,
}

#[derive(Debug)]
enum State {
    Start,
    Reading(Feed),
    BetweenSessions(FeedEnd),
}

impl Cursor {
    /// Returns the next event. Cancel safe.
    async fn next(&mut self) -> Result<WatchEvent> {
        loop {
            let engine = &self.owner.engine;
            engine.check(Mode::Local)?;
            match &mut self.state {
                State::Start => {
                    let (pattern, position) = (self.pattern.clone(), self.position.clone());
                    let feed = Feed::start(engine, &self.store, pattern, position).await?;
                    self.state = State::Reading(feed);
                    // Without a position all keys are listed again, except the deleted ones.
                    if self.position.is_none() && self.has_delivered {
                        return Ok(self.reset());
                    }
                }
                State::Reading(feed) => match feed.next().await {
                    Ok(FeedItem::Update(update)) => {
                        if let Some(event) = self.on_update(update) {
                            self.has_delivered = true;
                            return Ok(event);
                        }
                    }
                    Ok(FeedItem::End(mut end)) => {
                        self.position = end.position.take().or(self.position.take());
                        self.state = State::BetweenSessions(end);
                    }
                    Err(error) => {
                        self.state = State::Start;
                        return Err(error);
                    }
                },
                State::BetweenSessions(end) => {
                    engine.wait_until(|demand| is_due(demand, end, self.is_caught_up)).await;
                    self.state = State::Start;
                }
            }
        }
    }

    fn on_update(&mut self, ReaderUpdate { update, position }: ReaderUpdate) -> Option<WatchEvent> {
        self.position = position.or(self.position.take());
        let bookmark = self.position.as_ref().map(ToString::to_string);
        match update {
            Update::Now(item) | Update::Changed { item: Some(item), .. } => {
                (!is_reserved(&item.key))
                    .then(|| WatchEvent::Changed { item: item.into(), bookmark })
            }
            Update::Changed { key, item: None } => {
                (!is_reserved(&key)).then(|| WatchEvent::Deleted { key: text(&key), bookmark })
            }
            Update::Live => {
                let is_first = !std::mem::replace(&mut self.is_caught_up, true);
                is_first.then_some(WatchEvent::CaughtUp { bookmark })
            }
            Update::Lagged => Some(self.reset()),
        }
    }

    fn reset(&mut self) -> WatchEvent {
        self.is_caught_up = false;
        WatchEvent::Reset
    }
}

/// Returns whether a watch should read again. It starts a session only if it may have missed
/// something, so that it never keeps restarting an idle node.
fn is_due(demand: &Demand, end: &FeedEnd, is_caught_up: bool) -> bool {
    let may_have_missed = end.may_have_missed || demand.sessions > end.session;
    demand.closed
        || demand.running.is_some()
        || !is_caught_up
        || (may_have_missed && !demand.suspended)
}
