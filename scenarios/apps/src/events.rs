//! Programs that say something by subject, and others that listen ([`quorate_core::apps::event`]), as a [`System`] for the
//! simulator.
//!
//! Each node remembers what was said to it and hears what was said to the others, which it asks a few times a second for the
//! subjects that somebody listens to there. Nodes die, are paused and cut off, also in the middle of an answer; clients that
//! listen leave, come back to their node and go on where they were. Some read slowly, and some listen to more subjects than a
//! node may ask for. As in a large mesh, nodes may also follow only those that announce their subjects, which takes a while.
//!
//! What must hold, by the words of `docs/guides/events.md`: whoever is told that it hears everything from now on hears each event
//! once, those of one node in their order; or it is told that it may have missed something. It is told so only where that may be: a node has
//! died, more was said than one remembers, or it was away for long. In the end a node keeps nothing of who has left, and no more events than it may.

mod ear;
mod plans;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::apps::event::{
    Age, Event, MAX_SUBJECTS, Pattern, Place, Question, Subject, Word,
};
use quorate_sim::{HostCx, Loss, Rng, SimTime, System, View, ms};
use serde::{Deserialize, Serialize};

use ear::Ear;
pub(crate) use plans::SCENARIOS;

/// So long a node asks for what nobody listens to any more.
const LINGER_MS: u64 = 1_500;

/// So many nodes there are: a node knows the members of its mesh.
const NODES: usize = 3;

const SUBJECTS: [&str; 5] = ["a", "a.b", "a.b.c", "b.b", "b.c.d"];
/// What some listen to, and which of the subjects that is.
const PATTERNS: [(&str, [bool; 5]); 6] = [
    (">", [true; 5]),
    ("a", [true, false, false, false, false]),
    ("a.*", [false, true, false, false, false]),
    ("a.>", [false, true, true, false, false]),
    ("*.b", [false, true, false, true, false]),
    ("*.*.>", [false, false, true, false, true]),
];

/// What clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Act {
    /// Say something under the subject of this number; so many times, each with so many bytes.
    Say(u8, u16, u32),
    /// Listen to what the pattern of this number names; slowly, and to many other subjects besides.
    Listen(u8, bool, bool),
    /// One of the clients leaves; or all come back that have left.
    Leave(u16),
    Return,
}

/// What a node is asked.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Order {
    Say(Event),
    Listen { client: u64, subjects: Vec<Pattern>, from: Option<Place>, slow: bool },
    Leave { client: u64 },
}

/// What nodes tell each other. An answer to an earlier question is not listened to, as if the connection had broken.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Said {
    /// With for how long the asker has listened, where subjects are announced.
    Ask(u64, Question, Vec<Age>),
    Tell(u64, Vec<Word>),
    /// In which life, the how-manyth, and what.
    Announce(u64, usize, Vec<Pattern>),
}

/// What a client is told, and where it goes on after that.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Told(u64, News, Place);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum News {
    Live,
    Event(Arc<Event>),
    Missed,
}

/// Something that was said.
#[derive(Clone, Copy, Debug)]
struct Utterance {
    node: usize,
    subject: u8,
    at: SimTime,
}

/// Somebody who listens, and what it was told.
#[derive(Clone, Debug)]
struct Client {
    node: usize,
    pattern: u8,
    slow: bool,
    /// Whether it listens to many other subjects besides.
    many: bool,
    away: bool,
    /// When it left, if it has heard nothing since.
    left: Option<SimTime>,
    /// How often it has listened: nothing comes on a connection that it has left.
    session: u64,
    place: Option<Place>,
    /// Since when it was told that it hears everything.
    live: Option<SimTime>,
    missed: SimTime,
    /// The last event of each node.
    last: BTreeMap<usize, usize>,
}

/// Nodes where programs say something, and listen.
#[derive(Clone, Debug, Default)]
pub struct Events {
    many: bool,
    announces: bool,
    /// The scenario says all that clients do.
    is_scripted: bool,
    /// A node has died.
    has_died: bool,
    said: Vec<Utterance>,
    clients: Vec<Client>,
}

impl Events {
    /// The first event of a node that a client was to hear before event number `until`, and did not.
    fn lacks(&self, client: &Client, node: usize, until: usize) -> Option<usize> {
        let live = client.live?;
        let from = client.last.get(&node).map_or(0, |last| last + 1);
        let of_use = |number: &usize| {
            let it = self.said[*number];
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
        let is_there = cx.command(Order::Listen { client: id, subjects, from, slow });
        self.clients[client].away &= !is_there;
    }

    fn heard(&mut self, client: usize, event: &Event, cx: &HostCx<'_, Self>) -> Result<(), String> {
        let number: [u8; 8] = event.value[..8].try_into().expect("as it was said");
        let (number, node) = (u64::from_le_bytes(number) as usize, cx.view().index(event.node));
        let it = self.said[number];
        let (text, is_meant) = PATTERNS[usize::from(self.clients[client].pattern)];
        if Some(it.node) != node || !is_meant[usize::from(it.subject)] {
            return Err(format!("who listens to {text} hears {}", event.subject));
        }
        if self.clients[client].last.get(&it.node).is_some_and(|last| *last >= number) {
            return Err(format!("event {number} comes twice, or after a later one"));
        }
        if let Some(lacks) = self.lacks(&self.clients[client], it.node, number) {
            return Err(format!("event {lacks} does not come, and {number} does"));
        }
        self.clients[client].last.insert(it.node, number);
        Ok(())
    }
}

/// A client and how often it has listened, as one number.
fn connection(client: usize, session: u64) -> u64 {
    session << 32 | client as u64
}

impl System for Events {
    type Machine = Ear;
    type Op = Act;

    fn nodes(&self) -> usize {
        NODES
    }

    fn boot(&self, _: usize) -> Ear {
        Ear::new(self.announces)
    }

    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Act)> {
        let act = |rng: &mut Rng| match rng.below(12) {
            0 => {
                let pattern = rng.below(PATTERNS.len() as u64) as u8;
                Act::Listen(pattern, rng.below(3) == 0, rng.below(8) == 0)
            }
            1 if !self.many => Act::Leave(rng.next_u64() as u16),
            2 if !self.many => Act::Return,
            // More than a node remembers, in number or in bytes.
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
                    let mut value = (self.said.len() as u64).to_le_bytes().to_vec();
                    value.resize(value.len().max(bytes as usize), 0);
                    let about: Subject = SUBJECTS[usize::from(subject)].parse().expect("a subject");
                    let event = Event { subject: about, value, node: cx.view().id(node) };
                    if cx.command(Order::Say(event)) {
                        self.said.push(Utterance { node, subject, at: cx.now() });
                    }
                }
            }
            Act::Listen(pattern, slow, many) => {
                let (place, live, missed, last) = (None, None, SimTime::ZERO, BTreeMap::new());
                let (away, session) = (false, 0);
                self.clients.push(Client {
                    node,
                    pattern,
                    slow,
                    many,
                    away,
                    left: None,
                    session,
                    place,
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
            Act::Leave(which) => {
                let here = (0..self.clients.len()).filter(|it| self.clients[*it].node == node);
                let here: Vec<usize> = here.filter(|it| !self.clients[*it].away).collect();
                let Some(client) = here.get(usize::from(which) % here.len().max(1)) else { return };
                let id = connection(*client, self.clients[*client].session);
                self.clients[*client].away = cx.command(Order::Leave { client: id });
                self.clients[*client].left.get_or_insert(cx.now());
            }
        }
    }

    fn event(&mut self, _: usize, Told(client, news, place): Told, cx: &mut HostCx<'_, Self>) {
        let (client, session) = (client as u32 as usize, client >> 32);
        if self.clients[client].away || self.clients[client].session != session {
            return;
        }
        self.clients[client].place = Some(place);
        let left = self.clients[client].left.take();
        let was_away = left.is_some_and(|left| left.after_us(ms(LINGER_MS * 4 / 5)) < cx.now());
        match news {
            News::Missed if !(self.has_died || self.many || was_away) => {
                cx.fail(format!("client {client} is told of a gap, and nothing is forgotten"));
            }
            News::Live => self.clients[client].live = Some(cx.now()),
            News::Missed => {
                cx.mark("missed");
                self.clients[client].missed = cx.now();
            }
            News::Event(event) => {
                cx.mark("heard");
                if let Err(wrong) = self.heard(client, &event, cx) {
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
                return Err(format!("client {number} was not told that it hears everything"));
            }
            let lacks = (0..NODES).find_map(|node| self.lacks(client, node, self.said.len()));
            if let Some(lacks) = lacks {
                return Err(format!("client {number} has not heard event {lacks}"));
            }
        }
        Ok(())
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        view.machines().try_for_each(|(node, ear)| {
            ear.rests(view.monotonic(node)).map_err(|what| format!("node {node} keeps {what}"))
        })
    }
}
