//! Publish/subscribe on this node: events published on any node are delivered to the subscribers of
//! their subject.
//!
//! [`quorate_core::apps::event`] implements the buffer of recent events and the protocol for
//! following other nodes. While this node has a subscriber, and for a short time afterwards in case
//! it reconnects, the node has a connection to every other member. In a large mesh it connects only
//! to the nodes that publish on its subjects. `following` is the subscribing end of such a
//! connection, and `publishing` is the publishing end. `zones` exchanges events with other zones.

mod following;
mod links;
mod publishing;
mod traces;
mod zones;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_core::apps::event::{
    ANNOUNCED, Event, EventCursor, FeedItem, Interest, MAX_VALUE_BYTES, Pattern, PublishedSubjects,
    Recent, Selector, Subject, WantedSubjects,
};
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::ZoneId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::providers;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::streams::Streams;
use quorate_runtime_tokio::task;
use quorate_runtime_tokio::trace::{self, Span, SpanKind};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use links::{Clock, Links};
use traces::{EventTraces, describe};

/// Maximum number of concurrent subscribers on a node.
pub const MAX_LISTENERS: usize = 4_096;
/// Maximum number of nodes that one node follows for its subscribers, and of nodes that follow one
/// node. Each needs a connection.
pub const MAX_NODES: usize = 1_024;
const _: () =
    assert!(ANNOUNCED.0 <= providers::MAX_SUBJECTS && ANNOUNCED.1 <= providers::MAX_SUBJECT_BYTES);
/// Maximum time that a new subscriber waits for the other nodes to be connected.
const LIVE_WITHIN: Duration = Duration::from_secs(3);
/// Time allowed for a subject's announcement to reach the subscribing nodes, and for them to
/// connect to this node.
const ANNOUNCE_TIME: Duration = Duration::from_secs(3);
/// Maximum number of events that a subscriber scans at a time. Publishers are blocked during the
/// scan.
const BATCH: usize = 64;

/// A node's handle for publishing and subscribing to the events of its mesh. Clones share the same
/// state.
#[derive(Clone, Debug)]
pub struct Events {
    node: Node,
    recent: watch::Sender<Recent>,
    traces: EventTraces,
    published: watch::Sender<PublishedSubjects>,
    /// The time by which subscribing nodes will have connected for the newest subject.
    announced_at: watch::Sender<Instant>,
    /// Number of subscribers on this node.
    subscribers: watch::Sender<usize>,
    /// The subjects that this node's subscribers want.
    interest: watch::Sender<Interest>,
    clock: Clock,
    /// Number of other nodes that follow this one.
    followers: watch::Sender<usize>,
    /// The latest version of `interest` that this node has sent, or tried to send, to every node
    /// that it follows, or for which a subscriber has stopped waiting.
    live: watch::Sender<u64>,
    /// Why no events are being received from these zones.
    zone_errors: watch::Sender<SortedMap<ZoneId, String>>,
    /// `None` in the task's own handle.
    _task: Option<Arc<AbortOnDropHandle<()>>>,
}

/// The reason why publishing or subscribing failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventError {
    /// The event is too large. Contains its size in bytes.
    TooLong(usize),
    /// This node already has the maximum number of subscribers.
    TooMany,
    /// Too many nodes publish on these subjects. Contains their number.
    TooLarge(usize),
    /// The node has stopped.
    Stopped,
}

impl std::fmt::Display for EventError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            EventError::TooLong(bytes) => write!(
                f,
                "the event is {bytes} bytes long, but the limit is {MAX_VALUE_BYTES}: put the \
                 data in a store, and publish its key"
            ),
            EventError::TooMany => {
                write!(f, "this node already has the maximum of {MAX_LISTENERS} subscribers")
            }
            EventError::TooLarge(nodes) => write!(
                f,
                "{nodes} nodes publish on these subjects, but the limit is {MAX_NODES}: subscribe \
                 to fewer subjects, or watch keys of a store instead"
            ),
            EventError::Stopped => f.write_str("the node has stopped"),
        }
    }
}

impl std::error::Error for EventError {}

/// The number of potential recipients of a published event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recipients {
    /// Number of subscribers on this node, to any subject.
    pub listeners: usize,
    /// Number of other nodes that have subscribers and follow this node.
    pub nodes: usize,
}

/// An update delivered to a subscriber.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubscriptionUpdate {
    /// From this point on, the subscriber receives every matching event published on any reachable
    /// node.
    Live,
    /// A published event.
    Event(Arc<Event>),
    /// The subscriber may have missed events at this point.
    Missed,
}

/// A subscription to events.
#[derive(Debug)]
pub struct Listener {
    selector: Selector,
    recent: watch::Receiver<Recent>,
    traces: EventTraces,
    /// Position of the next event to read.
    position: EventCursor,
    ready: VecDeque<(SubscriptionUpdate, EventCursor)>,
    /// Set until the subscriber has been sent the `Live` marker.
    live: Option<Live>,
    /// Whether the subscriber is resuming from an earlier position.
    is_resuming: bool,
    subscribers: watch::Sender<usize>,
    interest: watch::Sender<Interest>,
    clock: Clock,
}

/// The condition that a subscriber waits for before it is sent the `Live` marker.
#[derive(Debug)]
struct Live {
    tried: watch::Sender<u64>,
    version: u64,
    by: Instant,
    /// Whether all events since the subscriber disconnected are still available. If not, it is sent
    /// only `Missed` before `Live`.
    is_known: bool,
}

impl Events {
    /// Starts publish/subscribe on a running node.
    #[must_use]
    pub fn start(node: Node, streams: Streams) -> Events {
        // The incarnation number only has to differ between starts.
        let life = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let recent = watch::Sender::new(Recent::new(life as u64));
        let (ears, followers) = (watch::Sender::new(0), watch::Sender::new(0));
        let live = watch::Sender::new(0);
        let (interest, clock) = (watch::Sender::default(), Clock(Instant::now()));
        let saying = watch::Sender::default();
        let links = Links {
            node: node.clone(),
            streams,
            recent: recent.clone(),
            traces: EventTraces::new(),
            published: saying.clone(),
            interest: interest.clone(),
            clock,
            followers: followers.clone(),
            live: live.clone(),
        };
        let spread_at = watch::Sender::new(Instant::now());
        let events = Events {
            node,
            recent,
            traces: links.traces.clone(),
            published: saying,
            announced_at: spread_at,
            subscribers: ears,
            interest,
            clock,
            followers,
            live,
            zone_errors: watch::Sender::default(),
            _task: None,
        };
        let zones = zones::run(events.clone(), links.streams.clone());
        let task = task::spawn(async move {
            tokio::join!(links.announce(), links.serve_followers(), links.follow_all(), zones);
        });
        Events { _task: Some(Arc::new(AbortOnDropHandle::new(task))), ..events }
    }

    /// Returns why this node is not receiving the events that `zone` should share.
    #[must_use]
    pub fn zone_error(&self, zone: ZoneId) -> Option<String> {
        self.zone_errors.borrow().get(&zone).cloned()
    }

    /// Publishes an event to the subscribers of `subject`.
    ///
    /// # Errors
    ///
    /// [`EventError::TooLong`] if the value exceeds the size limit.
    pub fn publish(&self, subject: Subject, value: Vec<u8>) -> Result<Recipients, EventError> {
        self.publish_as(None, subject, value)
    }

    /// Publishes an event on behalf of an application.
    ///
    /// # Errors
    ///
    /// As for [`publish`](Self::publish).
    pub fn publish_as(
        &self,
        app: Option<Name>,
        subject: Subject,
        value: Vec<u8>,
    ) -> Result<Recipients, EventError> {
        if value.len() > MAX_VALUE_BYTES {
            return Err(EventError::TooLong(value.len()));
        }
        let span = trace::child("publish").map(|it| describe(it, SpanKind::Producer, &subject));
        let event = Event { subject, value, node: self.node.id(), app, zone: None };
        let is_new = self.published.send_if_modified(|saying| {
            let mut is_new = false;
            self.recent.send_modify(|recent| {
                is_new = saying.said(&event.subject, recent, self.clock.now());
                let context = span.as_ref().map(Span::context);
                recent.hear(FeedItem::Event(Arc::new(event)));
                self.traces.record(recent, context);
            });
            is_new
        });
        if is_new {
            self.announced_at.send_replace(Instant::now() + ANNOUNCE_TIME);
        }
        Ok(Recipients { listeners: *self.subscribers.borrow(), nodes: *self.followers.borrow() })
    }

    /// Prepares for a graceful shutdown. In a large mesh, waits until the newest subject's
    /// announcement has spread, because a node that never learned of a subject could not even
    /// detect that it missed events.
    pub async fn leave(&self) {
        let spread_at = *self.announced_at.borrow();
        if spread_at > Instant::now() && self.node.is_large().await.unwrap_or(false) {
            tokio::time::sleep_until(spread_at).await;
        }
    }

    /// Subscribes to `subjects`, starting now, or resuming at the position `from` of an earlier
    /// subscription on this node.
    ///
    /// # Errors
    ///
    /// Fails if this node has too many subscribers, or too many nodes publish on these subjects.
    pub async fn listen(
        &self,
        subjects: Vec<Pattern>,
        from: Option<EventCursor>,
    ) -> Result<Listener, EventError> {
        self.subscribe(Selector { subjects, ..Selector::default() }, from).await
    }

    /// Like [`listen`](Self::listen), and can also filter by the publishing application.
    ///
    /// # Errors
    ///
    /// As for `listen`.
    pub async fn subscribe(
        &self,
        selector: Selector,
        from: Option<EventCursor>,
    ) -> Result<Listener, EventError> {
        let mut speakers = WantedSubjects::default();
        speakers.want(&selector.subjects, self.clock.now());
        let nodes = following::nodes_to_follow(&self.node, &speakers)
            .await
            .ok_or(EventError::Stopped)?
            .0
            .len();
        if nodes > MAX_NODES {
            return Err(EventError::TooLarge(nodes));
        }
        let mut full = false;
        self.subscribers.send_if_modified(|ears| {
            full = *ears >= MAX_LISTENERS;
            *ears += usize::from(!full);
            !full
        });
        if full {
            return Err(EventError::TooMany);
        }
        let recent = self.recent.subscribe();
        let (position, is_known, version) = self.add_interest(&selector.subjects, from);
        let by = Instant::now() + LIVE_WITHIN;
        let live = Some(Live { tried: self.live.clone(), version, by, is_known });
        let (is_back, ears, ready) = (from.is_some(), self.subscribers.clone(), VecDeque::new());
        let (interest, clock) = (self.interest.clone(), self.clock);
        Ok(Listener {
            selector,
            recent,
            traces: self.traces.clone(),
            position,
            ready,
            live,
            is_resuming: is_back,
            subscribers: ears,
            interest,
            clock,
        })
    }

    /// Adds `subjects` to those requested from other nodes. Returns the position at which a
    /// subscriber resumes from `from`, whether all events since then are available, and the version
    /// of the interest that the other nodes must receive.
    fn add_interest(
        &self,
        subjects: &[Pattern],
        from: Option<EventCursor>,
    ) -> (EventCursor, bool, u64) {
        let mut wanted = None;
        self.interest.send_modify(|interest| {
            self.recent.send_if_modified(|recent| {
                let before = recent.end();
                let (position, is_known) = interest.listen(subjects, from, recent);
                wanted = Some((position, is_known, interest.version()));
                recent.end() != before
            });
        });
        wanted.expect("both closures have run")
    }
}

impl Listener {
    /// Returns the next update and the position from which to resume after it, or `None` once the
    /// node has stopped. Cancel-safe.
    pub async fn next(&mut self) -> Option<(SubscriptionUpdate, EventCursor)> {
        loop {
            if let Some(news) = self.ready.pop_front() {
                return Some(news);
            }
            let is_whole = self.live.as_ref().is_none_or(|live| live.is_known);
            if is_whole && self.scan() {
                continue;
            }
            let Some(Live { tried, version, by, is_known }) = &mut self.live else {
                self.recent.changed().await.ok()?;
                continue;
            };
            let mut changes = tried.subscribe();
            let is_live = tokio::select! {
                biased;
                changed = self.recent.changed(), if *is_known => {
                    changed.ok()?;
                    false
                }
                // Nodes that are not reached by the deadline are followed later.
                _ = timeout_at(*by, changes.wait_for(|tried| tried >= version)) => true,
            };
            if is_live {
                // Marks this node as live, so that a publisher reached later is reported as a gap.
                tried.send_modify(|tried| *tried = (*tried).max(*version));
                if !*is_known {
                    // The subscriber missed the events since it disconnected, but misses none from
                    // here on.
                    self.position = self.recent.borrow().end();
                    self.ready.push_back((SubscriptionUpdate::Missed, self.position));
                }
                self.live = None;
                self.ready.push_back((SubscriptionUpdate::Live, self.position));
            }
        }
    }

    /// Starts the span of delivering an update that [`next`](Self::next) has returned, if it is an
    /// event that was published within a sampled trace.
    #[must_use]
    pub fn delivery_span(&self, update: &SubscriptionUpdate, at: EventCursor) -> Option<Span> {
        let SubscriptionUpdate::Event(event) = update else { return None };
        let span = trace::tracer()?.child(self.traces.before(at.next)?, "deliver");
        Some(describe(span, SpanKind::Consumer, &event.subject))
    }

    /// Queues the matching events from the node's buffer. Returns whether there may be more to
    /// process.
    fn scan(&mut self) -> bool {
        let recent = self.recent.borrow_and_update();
        let (begin, entries) = recent.from(self.position);
        if begin != self.position {
            self.ready.push_back((SubscriptionUpdate::Missed, begin));
        }
        self.position = begin;
        for entries in entries.take(BATCH) {
            self.position.next += 1;
            let news = match entries {
                item if !self.selector.selects(item) => continue,
                FeedItem::Event(event) => SubscriptionUpdate::Event(Arc::clone(event)),
                // A new subscriber has no guarantee for events published before the `Live` marker.
                _ if self.live.is_some() && !self.is_resuming => continue,
                _ => SubscriptionUpdate::Missed,
            };
            self.ready.push_back((news, self.position));
        }
        !self.ready.is_empty() || self.position != recent.end()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.subscribers.send_modify(|ears| *ears -= 1);
        let now = self.clock.now();
        self.interest.send_modify(|interest| interest.leave(&self.selector.subjects, now));
    }
}
