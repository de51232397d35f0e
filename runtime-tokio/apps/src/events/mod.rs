//! Events by subject on this node: what programs say here or elsewhere is heard by whoever listens.
//!
//! What the node remembers, and how it follows others, is [`quorate_core::apps::event`]. As long as somebody listens here, and
//! a little longer for who was cut off, it has a connection to each other member, or in a large mesh to each that speaks of its
//! subjects: see `following`, and `telling` for the other end.

mod following;
mod links;
mod telling;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_core::apps::event::{
    ANNOUNCED, Event, Heard, Interest, MAX_VALUE_BYTES, Pattern, Place, Recent, Saying, Speakers,
    Subject,
};
use quorate_core::providers;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::streams::Streams;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use links::{Clock, Links};

/// So many may listen on a node at once.
pub const MAX_LISTENERS: usize = 4_096;
/// So many nodes are followed by one where somebody listens, and so many may follow one: each takes a connection.
pub const MAX_NODES: usize = 1_024;
const _: () =
    assert!(ANNOUNCED.0 <= providers::MAX_SUBJECTS && ANNOUNCED.1 <= providers::MAX_SUBJECT_BYTES);
/// Whoever listens waits so long at most for the other nodes to be there, too.
const LIVE_WITHIN: Duration = Duration::from_secs(3);
/// An announcement has reached those who listen, and they this node, after so long.
const SPREADS: Duration = Duration::from_secs(3);
/// So many events are looked at in one go: who says something waits as long.
const BATCH: usize = 64;

/// The events of a mesh, as a node hears them. Clones are the same.
#[derive(Clone, Debug)]
pub struct Events {
    node: Node,
    recent: watch::Sender<Recent>,
    saying: watch::Sender<Saying>,
    /// Those who listen have come for the newest subject by then.
    spread_at: watch::Sender<Instant>,
    /// How many listen here,
    ears: watch::Sender<usize>,
    /// and to what.
    interest: watch::Sender<Interest>,
    clock: Clock,
    /// How many other nodes follow this one.
    followers: watch::Sender<usize>,
    /// The last version of the interest with which this node has tried each other one.
    live: watch::Receiver<u64>,
    _links: Arc<AbortOnDropHandle<()>>,
}

/// Why nothing is said, or nobody listens.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventError {
    /// So many bytes are too many.
    TooLong(usize),
    /// As many listen here as may.
    TooMany,
    /// So many nodes speak of these subjects, which is too many.
    TooLarge(usize),
    /// The node has stopped.
    Stopped,
}

impl std::fmt::Display for EventError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            EventError::TooLong(bytes) => write!(
                f,
                "the event has {bytes} bytes, and may have {MAX_VALUE_BYTES}: put what is longer into a store, and say \
                 under which key"
            ),
            EventError::TooMany => {
                write!(f, "{MAX_LISTENERS} listen on this node, which is the most")
            }
            EventError::TooLarge(nodes) => write!(
                f,
                "{nodes} nodes speak of these subjects, and {MAX_NODES} are heard at most: listen to fewer, or watch keys of a store instead"
            ),
            EventError::Stopped => f.write_str("the node has stopped"),
        }
    }
}

impl std::error::Error for EventError {}

/// How many were told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Told {
    /// Who listens on this node, to whatever subjects.
    pub listeners: usize,
    /// Other nodes on which somebody does.
    pub nodes: usize,
}

/// What whoever listens is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// From here on everything is heard that is said on any node that can be reached.
    Live,
    /// Somebody has said something.
    Event(Arc<Event>),
    /// Something may have been said here that is not heard any more.
    Missed,
}

/// Somebody who listens.
#[derive(Debug)]
pub struct Listener {
    subjects: Vec<Pattern>,
    recent: watch::Receiver<Recent>,
    /// What comes next.
    place: Place,
    ready: VecDeque<(News, Place)>,
    /// Until it has been told that it hears everything.
    live: Option<Live>,
    /// It goes on where it was.
    is_back: bool,
    ears: watch::Sender<usize>,
    interest: watch::Sender<Interest>,
    clock: Clock,
}

/// What somebody waits for who is to hear everything.
#[derive(Debug)]
struct Live {
    tried: watch::Receiver<u64>,
    version: u64,
    by: Instant,
    /// All is known that was said since it left. If not, it is told so, and nothing else before it hears everything.
    is_known: bool,
}

impl Events {
    /// Begins on a node that runs.
    #[must_use]
    pub fn start(node: Node, streams: Streams) -> Events {
        // Another one for each start, which is all that it has to be.
        let life = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let recent = watch::Sender::new(Recent::new(life as u64));
        let (ears, followers) = (watch::Sender::new(0), watch::Sender::new(0));
        let (tell, live) = watch::channel(0);
        let (interest, clock) = (watch::Sender::default(), Clock(Instant::now()));
        let saying = watch::Sender::default();
        let links = Links {
            node: node.clone(),
            streams,
            recent: recent.clone(),
            saying: saying.clone(),
            interest: interest.clone(),
            clock,
            followers: followers.clone(),
            live: tell,
        };
        let links = Arc::new(AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::join!(links.announce(), links.tell_all(), links.follow_all());
        })));
        let spread_at = watch::Sender::new(Instant::now());
        Events {
            node,
            recent,
            saying,
            spread_at,
            ears,
            interest,
            clock,
            followers,
            live,
            _links: links,
        }
    }

    /// Says something to whoever listens.
    ///
    /// # Errors
    ///
    /// [`EventError::TooLong`].
    pub fn publish(&self, subject: Subject, value: Vec<u8>) -> Result<Told, EventError> {
        if value.len() > MAX_VALUE_BYTES {
            return Err(EventError::TooLong(value.len()));
        }
        let event = Event { subject, value, node: self.node.id() };
        let is_new = self.saying.send_if_modified(|saying| {
            let mut is_new = false;
            self.recent.send_modify(|recent| {
                is_new = saying.said(&event.subject, recent, self.clock.now());
                recent.hear(Heard::Event(Arc::new(event)));
            });
            is_new
        });
        if is_new {
            self.spread_at.send_replace(Instant::now() + SPREADS);
        }
        Ok(Told { listeners: *self.ears.borrow(), nodes: *self.followers.borrow() })
    }

    /// The node is about to stop in order. Who has not heard of a subject could not even know that it has missed something, so that is
    /// waited for.
    pub async fn leave(&self) {
        let spread_at = *self.spread_at.borrow();
        if spread_at > Instant::now() && self.node.is_large().await.unwrap_or(false) {
            tokio::time::sleep_until(spread_at).await;
        }
    }

    /// Listens to these subjects: from now on, or for who was cut off, from where it was on this node.
    ///
    /// # Errors
    ///
    /// Too many listen, or too many nodes speak of these subjects.
    pub async fn listen(
        &self,
        subjects: Vec<Pattern>,
        from: Option<Place>,
    ) -> Result<Listener, EventError> {
        let mut speakers = Speakers::default();
        speakers.want(&subjects, self.clock.now());
        let nodes =
            following::whom(&self.node, &speakers).await.ok_or(EventError::Stopped)?.0.len();
        if nodes > MAX_NODES {
            return Err(EventError::TooLarge(nodes));
        }
        let mut full = false;
        self.ears.send_if_modified(|ears| {
            full = *ears >= MAX_LISTENERS;
            *ears += usize::from(!full);
            !full
        });
        if full {
            return Err(EventError::TooMany);
        }
        let recent = self.recent.subscribe();
        let (place, is_known, version) = self.is_wanted(&subjects, from);
        let by = Instant::now() + LIVE_WITHIN;
        let live = Some(Live { tried: self.live.clone(), version, by, is_known });
        let (is_back, ears, ready) = (from.is_some(), self.ears.clone(), VecDeque::new());
        let (interest, clock) = (self.interest.clone(), self.clock);
        Ok(Listener { subjects, recent, place, ready, live, is_back, ears, interest, clock })
    }

    /// Has others asked for these subjects. Returns where somebody goes on who was at `from`, whether everything is known that
    /// was said since, and the version of the interest that others have to have heard of.
    fn is_wanted(&self, subjects: &[Pattern], from: Option<Place>) -> (Place, bool, u64) {
        let mut wanted = None;
        self.interest.send_modify(|interest| {
            self.recent.send_if_modified(|recent| {
                let before = recent.end();
                let (place, is_known) = interest.listen(subjects, from, recent);
                wanted = Some((place, is_known, interest.version()));
                recent.end() != before
            });
        });
        wanted.expect("both have looked")
    }
}

impl Listener {
    /// What comes next, and from where whoever has it goes on. Nothing once the node has stopped. May be dropped at any
    /// await.
    pub async fn next(&mut self) -> Option<(News, Place)> {
        loop {
            if let Some(news) = self.ready.pop_front() {
                return Some(news);
            }
            let is_whole = self.live.as_ref().is_none_or(|live| live.is_known);
            if is_whole && self.look() {
                continue;
            }
            let Some(Live { tried, version, by, is_known }) = &mut self.live else {
                self.recent.changed().await.ok()?;
                continue;
            };
            let is_live = tokio::select! {
                biased;
                changed = self.recent.changed(), if *is_known => {
                    changed.ok()?;
                    false
                }
                // Who cannot be reached by then is heard later.
                _ = timeout_at(*by, tried.wait_for(|tried| tried >= version)) => true,
            };
            if is_live {
                if !*is_known {
                    // What was said since it left it has missed, and from here on nothing more.
                    self.place = self.recent.borrow().end();
                    self.ready.push_back((News::Missed, self.place));
                }
                self.live = None;
                self.ready.push_back((News::Live, self.place));
            }
        }
    }

    /// Takes up what the node has heard; whether there may be more.
    fn look(&mut self) -> bool {
        let recent = self.recent.borrow_and_update();
        let (begin, heard) = recent.from(self.place);
        if begin != self.place {
            self.ready.push_back((News::Missed, begin));
        }
        self.place = begin;
        for heard in heard.take(BATCH) {
            self.place.next += 1;
            let news = match heard {
                // What was said before it is told that it hears everything it was not promised.
                Heard::Gap if self.live.is_some() && !self.is_back => continue,
                Heard::Gap => News::Missed,
                Heard::Event(event)
                    if self.subjects.iter().any(|it| it.matches(&event.subject)) =>
                {
                    News::Event(Arc::clone(event))
                }
                Heard::Event(_) | Heard::More => continue,
            };
            self.ready.push_back((news, self.place));
        }
        !self.ready.is_empty() || self.place != recent.end()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.ears.send_modify(|ears| *ears -= 1);
        let now = self.clock.now();
        self.interest.send_modify(|interest| interest.leave(&self.subjects, now));
    }
}
