//! Pub/sub events ([`quorate_core::apps::event`]), as a [`System`] for the simulator.
//!
//! Each node buffers the events published on it, and polls the other nodes several times a second
//! for the subjects of its subscribers. Nodes crash, pause and are partitioned, even in the middle
//! of a response. Subscribers disconnect, reconnect to the same node and resume from their cursor.
//! Some read slowly, and some have more subjects than a node may request. As in a large mesh, nodes
//! may also poll only the nodes that announce a matching subject; announcements take time to
//! arrive.
//!
//! Properties, from `docs/guides/events.md`: after the `live` marker, a subscriber receives every
//! event exactly once, in each publisher's order, or is notified of a gap. A gap is reported only
//! if one is possible: a node crashed, a buffer overflowed, or the subscriber was disconnected for
//! long. At the end, a node retains no state for departed subscribers, and no more events than its
//! limit.

mod node;
mod plans;

use std::sync::Arc;

use quorate_core::apps::event::{
    Age, Event, EventCursor, FeedMessage, MAX_RECENT, MAX_RECENT_BYTES, MAX_SUBJECTS, Pattern,
    Question, Subject,
};
use quorate_core::machine::sorted::SortedMap;
use quorate_sim::{HostCx, Loss, Rng, SimTime, System, View, ms};
use serde::{Deserialize, Serialize};

use node::PubSubNode;
pub(crate) use plans::SCENARIOS;

/// How long a node continues to poll for a subject after its last subscriber has left.
const LINGER_MS: u64 = 1_500;

/// Number of nodes. Every node knows the size of its mesh.
const NODES: usize = 3;

const SUBJECTS: [&str; 5] = ["a", "a.b", "a.b.c", "b.b", "b.c.d"];
/// The subscription patterns, each with the entries of `SUBJECTS` that it matches.
const PATTERNS: [(&str, [bool; 5]); 6] = [
    (">", [true; 5]),
    ("a", [true, false, false, false, false]),
    ("a.*", [false, true, false, false, false]),
    ("a.>", [false, true, true, false, false]),
    ("*.b", [false, true, false, true, false]),
    ("*.*.>", [false, false, true, false, true]),
];

/// An operation of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Act {
    /// Publishes events: the subject's index, the number of events, and the size of each in bytes.
    Say(u8, u16, u32),
    /// Subscribes: the pattern's index, whether to read slowly, and whether to add many other
    /// subjects.
    Listen(u8, bool, bool),
    /// Disconnects one subscriber of the node. `Return` reconnects all that have disconnected.
    Leave(u16),
    Return,
}

/// A client's command to a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClientCommand {
    Say(Event),
    Listen { client: u64, subjects: Vec<Pattern>, from: Option<EventCursor>, slow: bool },
    Leave { client: u64 },
}

/// A message between nodes. A response to a superseded request is ignored, as if the connection had
/// broken.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PeerMessage {
    /// A poll. Where subjects are announced, it includes the age of each subscription.
    Ask(u64, Question, Vec<Age>),
    Tell(u64, Vec<FeedMessage>),
    /// The sender's incarnation, the announcement's sequence number, and the subjects.
    Announce(u64, usize, Vec<Pattern>),
}

/// A notification to a subscriber: its connection, the content, and the cursor from which to
/// resume.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Notification(u64, Delivery, EventCursor);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Delivery {
    Live,
    Event(Arc<Event>),
    Missed,
}

/// A published event, as the checker records it.
#[derive(Clone, Copy, Debug)]
struct PublishedEvent {
    node: usize,
    subject: u8,
    at: SimTime,
}

/// A subscriber, and what it has received.
#[derive(Clone, Debug)]
struct Client {
    node: usize,
    pattern: u8,
    slow: bool,
    /// Whether the client also subscribes to many other subjects.
    many: bool,
    away: bool,
    /// When the client disconnected, if it has received nothing since.
    left: Option<SimTime>,
    /// Number of the client's current connection. Notifications on earlier connections are dropped.
    session: u64,
    place: Option<EventCursor>,
    /// When the client received the `live` marker.
    live: Option<SimTime>,
    missed: SimTime,
    /// The last event received from each node.
    last: SortedMap<usize, usize>,
}

/// The pub/sub nodes under test, with their clients.
#[derive(Clone, Debug, Default)]
pub struct Events {
    many: bool,
    announces: bool,
    /// Whether the plan specifies all operations, so that none are drawn at random.
    is_scripted: bool,
    /// Whether any node has crashed.
    has_died: bool,
    published: Vec<PublishedEvent>,
    clients: Vec<Client>,
}

impl Events {
    /// Returns the first event from `node`, before number `until`, that `client` should have
    /// received but has not.
    fn first_missing(&self, client: &Client, node: usize, until: usize) -> Option<usize> {
        let live = client.live?;
        let from = client.last.get(&node).map_or(0, |last| last + 1);
        let of_use = |number: &usize| {
            let it = self.published[*number];
            let (_, is_meant) = PATTERNS[usize::from(client.pattern)];
            it.node == node && is_meant[usize::from(it.subject)] && it.at > live.max(client.missed)
        };
        (from..until).find(of_use)
    }

    fn listen(&mut self, client: usize, cx: &mut HostCx<'_, Self>) {
        self.clients[client].session += 1;
        let Client { pattern, place, slow, many, session, .. } = self.clients[client];
        let others =
            (0..if many { MAX_SUBJECTS } else { 0 }).map(|n| format!("other.{client}.{n}"));
        let subjects = others.chain([PATTERNS[usize::from(pattern)].0.to_owned()]);
        let subjects = subjects.map(|subject| subject.parse().expect("a pattern")).collect();
        let (id, from) = (connection(client, session), place);
        let is_there = cx.command(ClientCommand::Listen { client: id, subjects, from, slow });
        self.clients[client].away &= !is_there;
    }

    fn check_delivery(
        &mut self,
        client: usize,
        event: &Event,
        cx: &HostCx<'_, Self>,
    ) -> Result<(), String> {
        let number: [u8; 8] = event.value[..8]
            .try_into()
            .expect("an event's value must start with its 8-byte number");
        let (number, node) = (u64::from_le_bytes(number) as usize, cx.view().index(event.node));
        let it = self.published[number];
        let (text, is_meant) = PATTERNS[usize::from(self.clients[client].pattern)];
        if Some(it.node) != node || !is_meant[usize::from(it.subject)] {
            return Err(format!(
                "a subscriber must receive only matching events, attributed to their publisher: \
                 pattern {text} received {}",
                event.subject
            ));
        }
        if self.clients[client].last.get(&it.node).is_some_and(|last| *last >= number) {
            return Err(format!(
                "events must arrive once and in order: event {number} is a duplicate or follows a later one"
            ));
        }
        if let Some(lacks) = self.first_missing(&self.clients[client], it.node, number) {
            return Err(format!(
                "a live subscriber must not skip an event unless a gap is reported: expected \
                 event {lacks}, found {number}"
            ));
        }
        self.clients[client].last.insert(it.node, number);
        Ok(())
    }
}

/// Packs a client's index and connection number into one id.
fn connection(client: usize, session: u64) -> u64 {
    session << 32 | client as u64
}

impl System for Events {
    type Machine = PubSubNode;
    type Op = Act;

    fn nodes(&self) -> usize {
        NODES
    }

    fn boot(&self, _: usize) -> PubSubNode {
        PubSubNode::new(self.announces)
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Act)> {
        let act = |rng: &mut Rng| match rng.below(12) {
            0 => {
                let pattern = rng.below(PATTERNS.len() as u64) as u8;
                Act::Listen(pattern, rng.below(3) == 0, rng.below(8) == 0)
            }
            1 if !self.many => Act::Leave(rng.next_u64() as u16),
            2 if !self.many => Act::Return,
            // Overflow the node's buffer, by count or by bytes.
            1 if self.many && rng.below(2) == 0 => Act::Say(0, 8_500, 8),
            1 if self.many => Act::Say(1, 70, 250 << 10),
            _ => Act::Say(rng.below(SUBJECTS.len() as u64) as u8, 1 + rng.below(3) as u16, 8),
        };
        let count = if self.many || self.announces { 40 } else { 160 };
        let one = |_| {
            let (at, node) = (SimTime(rng.below(active.0)), rng.below(NODES as u64) as usize);
            (at, node, act(rng))
        };
        (0..if self.is_scripted { 0 } else { count }).map(one).collect()
    }

    fn op(&mut self, node: usize, act: Act, cx: &mut HostCx<'_, Self>) {
        cx.mark(plans::done(&act));
        match act {
            Act::Say(subject, count, bytes) => {
                for _ in 0..count {
                    let mut value = (self.published.len() as u64).to_le_bytes().to_vec();
                    value.resize(value.len().max(bytes as usize), 0);
                    let about: Subject = SUBJECTS[usize::from(subject)].parse().expect("a subject");
                    let event = Event {
                        subject: about,
                        value,
                        node: cx.view().id(node),
                        app: None,
                        zone: None,
                    };
                    if cx.command(ClientCommand::Say(event)) {
                        self.published.push(PublishedEvent { node, subject, at: cx.now() });
                    }
                }
            }
            Act::Listen(pattern, slow, many) => {
                let (cursor, live, missed, last) = (None, None, SimTime::ZERO, SortedMap::new());
                let (away, session) = (false, 0);
                self.clients.push(Client {
                    node,
                    pattern,
                    slow,
                    many,
                    away,
                    left: None,
                    session,
                    place: cursor,
                    live,
                    missed,
                    last,
                });
                self.listen(self.clients.len() - 1, cx);
            }
            Act::Return => {
                for client in 0..self.clients.len() {
                    if self.clients[client].node == node && self.clients[client].away {
                        self.listen(client, cx);
                    }
                }
            }
            Act::Leave(index) => {
                let here = (0..self.clients.len()).filter(|it| self.clients[*it].node == node);
                let here: Vec<usize> = here.filter(|it| !self.clients[*it].away).collect();
                let Some(client) = here.get(usize::from(index) % here.len().max(1)) else { return };
                let id = connection(*client, self.clients[*client].session);
                self.clients[*client].away = cx.command(ClientCommand::Leave { client: id });
                self.clients[*client].left.get_or_insert(cx.now());
            }
        }
    }

    fn event(
        &mut self,
        _: usize,
        Notification(client, news, cursor): Notification,
        cx: &mut HostCx<'_, Self>,
    ) {
        let (client, session) = (client as u32 as usize, client >> 32);
        if self.clients[client].away || self.clients[client].session != session {
            return;
        }
        self.clients[client].place = Some(cursor);
        let left = self.clients[client].left.take();
        let was_away = left.is_some_and(|left| left.after_us(ms(LINGER_MS * 4 / 5)) < cx.now());
        let is_small =
            (MAX_RECENT::get(), MAX_RECENT_BYTES::get()) != (MAX_RECENT, MAX_RECENT_BYTES);
        match news {
            Delivery::Missed if !(self.has_died || self.many || was_away || is_small) => {
                cx.fail(format!("a gap may be reported only if events can have been lost: client {client} got one without cause"));
            }
            Delivery::Live => self.clients[client].live = Some(cx.now()),
            Delivery::Missed => {
                cx.mark("missed");
                self.clients[client].missed = cx.now();
            }
            Delivery::Event(event) => {
                cx.mark("heard");
                if let Err(wrong) = self.check_delivery(client, &event, cx) {
                    cx.fail(wrong);
                }
            }
        }
    }

    fn crashed(&mut self, node: usize, _: Loss, _: &mut HostCx<'_, Self>) {
        self.has_died = true;
        self.clients.iter_mut().filter(|it| it.node == node).for_each(|it| it.live = None);
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let here = (0..self.clients.len()).filter(|client| self.clients[*client].node == node);
        here.collect::<Vec<_>>().into_iter().for_each(|client| self.listen(client, cx));
    }

    fn converged(&mut self, _: &View<'_, Self>) -> Result<(), String> {
        for (number, client) in self.clients.iter().enumerate().filter(|(_, it)| !it.away) {
            if client.live.is_none() {
                return Err(format!(
                    "every subscriber must eventually receive the `live` marker: client {number} has not"
                ));
            }
            let lacks =
                (0..NODES).find_map(|node| self.first_missing(client, node, self.published.len()));
            if let Some(lacks) = lacks {
                return Err(format!(
                    "a live subscriber must eventually receive every event: client {number} is missing event {lacks}"
                ));
            }
        }
        Ok(())
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        view.machines().try_for_each(|(node, ear)| {
            ear.check_leaks(view.monotonic(node)).map_err(|what| {
                format!("a node must release unused state: node {node} retains {what}")
            })
        })
    }
}
