//! Programs that say something by subject, and others that listen ([`quorate_core::apps::event`]), as a [`System`] for the
//! simulator.
//!
//! Each node remembers what was said to it and hears what was said to the others, which it asks a few times a second for the
//! subjects that somebody listens to there. Nodes die, are paused and cut off, also in the middle of an answer; clients that
//! listen leave, come back to their node and go on where they were. Some read slowly, and some listen to more subjects than a
//! node may ask for. As in a large mesh, nodes may also follow only those that announce their subjects, which takes a while.
//!
//! What must hold, by the words of `docs/guides/events.md`: whoever is told that it hears everything from now on hears each event
//! once, those of one node in their order; or it is told that it may have missed something.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::apps::event::{
    Age, Event, Following, Heard, Interest, MAX_SUBJECTS, Pattern, Place, Question, Recent, Saying,
    Speakers, Subject, Telling, Word,
};
use quorate_core::machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};
use quorate_sim::trial::Named;
use quorate_sim::{HostCx, Kind, Loss, Plan, Rng, SimTime, Swarm, System, View, ms, scenarios};
use serde::{Deserialize, Serialize};

pub(crate) static SCENARIOS: [Named; 3] = scenarios! { "events", Events;
    events "programs listen to what others say on nodes that die, sleep and are cut off" ["heard", "missed"];
    events_many "so much is said that nodes forget it before everybody has heard it" ["heard", "missed"];
    events_announced "nodes follow only those that have announced their subjects, which they hear late" ["heard"];
};

/// So often a node asks the others.
const ASKS_MS: u64 = 150;
/// Who has not answered by then is asked again.
const SILENCE_MS: u64 = 1_000;
/// Whoever reads slowly looks this often.
const SLOW_MS: u64 = 3_000;
/// One answer in so many breaks off.
const BREAKS_EVERY: u64 = 6;
/// So long a node asks for what nobody listens to any more.
const LINGER_MS: u64 = 1_500;

/// So often a node says which subjects it has announced.
const ANNOUNCES_MS: u64 = 900;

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

#[derive(Clone, Debug)]
struct Listener {
    client: u64,
    subjects: Vec<Pattern>,
    /// What others have to have been asked for before it hears everything.
    version: u64,
    place: Place,
    is_live: bool,
    is_back: bool,
    /// All is known that was said since it left.
    is_known: bool,
    slow: bool,
    next: Time,
}

/// A node, as its host has it.
#[derive(Clone, Debug)]
pub struct Ear {
    recent: Recent,
    others: BTreeMap<NodeId, Following>,
    /// The last question to each that was not answered, the version of the interest that it was for, and when it was asked.
    asked: BTreeMap<NodeId, (u64, u64, Time)>,
    heard: BTreeMap<NodeId, u64>,
    interest: Interest,
    serial: u64,
    listeners: Vec<Listener>,
    next: Time,
    crowded: Option<Crowded>,
}

/// What a node has besides where subjects are announced.
#[derive(Clone, Debug, Default)]
struct Crowded {
    saying: Saying,
    own: Vec<Pattern>,
    announce_at: Time,
    speakers: Speakers,
    announced: BTreeMap<NodeId, (u64, usize, Vec<Pattern>)>,
    /// The version of the interest for which it has looked whom to follow.
    looked: u64,
}

impl Ear {
    /// Asks those whom it follows, but for those whose answer it waits for.
    fn ask(&mut self, now: Time, fx: &mut dyn Effects<Self>) {
        self.interest.forget(Time(now.0.saturating_sub(LINGER_MS * 1_000)));
        let (version, subjects) = (self.interest.version(), self.interest.subjects());
        if let Some(crowded) = &mut self.crowded {
            crowded.speakers.want(&subjects, now);
            crowded.looked = version;
        }
        for (peer, following) in &self.others {
            let mut ages = Vec::new();
            if let Some(Crowded { speakers, announced, .. }) = &self.crowded {
                if !announced.get(peer).is_some_and(|(.., subjects)| speakers.wants(subjects)) {
                    self.asked.remove(peer);
                    self.heard.remove(peer);
                    continue;
                }
                ages = speakers.ages(now, SILENCE_MS, Some(now));
                self.heard.entry(*peer).or_default();
            }
            let waits = |(_, asked, at): &(u64, u64, Time)| {
                *asked == version && now < at.after_ms(SILENCE_MS)
            };
            if self.asked.get(peer).is_some_and(waits) {
                continue;
            }
            self.serial += 1;
            self.asked.insert(*peer, (self.serial, version, now));
            let question = Question { from: following.place, subjects: subjects.clone() };
            fx.send(*peer, Said::Ask(self.serial, question, ages));
        }
    }

    fn answer(&self, cx: Cx, question: Question, ages: &[Age]) -> Option<Vec<Word>> {
        let telling = match &self.crowded {
            Some(crowded) => crowded.saying.answer(question, ages, &self.recent, cx.now),
            None => Telling::begin(question, &self.recent),
        };
        Some(telling?.words(cx.me, &self.recent))
    }

    fn say(&mut self, event: Event, now: Time) {
        if let Some(Crowded { saying, own, .. }) = &mut self.crowded
            && saying.said(&event.subject, &self.recent, now)
        {
            *own = saying.subjects().cloned().collect();
        }
        self.recent.hear(Heard::Event(Arc::new(event)));
    }

    /// The version of the interest that all others have heard of; zero while one has heard of none.
    fn live(&self) -> u64 {
        if let Some(crowded) = &self.crowded {
            return self.heard.values().fold(crowded.looked, |least, heard| least.min(*heard));
        }
        if self.heard.len() + 1 < NODES {
            return 0;
        }
        self.heard.values().copied().min().unwrap_or_default()
    }

    /// Tells whoever listens what there is.
    fn tell(&mut self, now: Time, fx: &mut dyn Effects<Self>) {
        let live = self.live();
        for listener in self.listeners.iter_mut().filter(|it| it.next <= now) {
            let client = listener.client;
            if listener.slow {
                listener.next = now.after_ms(SLOW_MS);
            }
            if !listener.is_known {
                if live < listener.version {
                    continue;
                }
                listener.is_known = true;
                listener.place = self.recent.end();
                fx.emit(Told(client, News::Missed, listener.place));
            }
            let (begin, heard) = self.recent.from(listener.place);
            if begin != listener.place {
                fx.emit(Told(client, News::Missed, begin));
            }
            listener.place = begin;
            for heard in heard {
                listener.place.next += 1;
                let news = match heard {
                    Heard::Gap if !listener.is_live && !listener.is_back => continue,
                    Heard::Gap => News::Missed,
                    Heard::Event(event)
                        if listener.subjects.iter().any(|it| it.matches(&event.subject)) =>
                    {
                        News::Event(Arc::clone(event))
                    }
                    Heard::Event(_) | Heard::More => continue,
                };
                fx.emit(Told(client, news, listener.place));
            }
            if live >= listener.version && !listener.is_live {
                listener.is_live = true;
                fx.emit(Told(client, News::Live, listener.place));
            }
        }
    }
}

/// So many nodes there are: a node knows the members of its mesh.
const NODES: usize = 3;

impl Machine for Ear {
    type Message = Said;
    type Record = Never;
    type Command = Order;
    type Event = Told;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let live = self.live() > 0 && self.crowded.is_none();
        match input {
            Input::Start => self.recent = Recent::new(cx.entropy),
            Input::Tick | Input::Link { up: false, .. } => {}
            Input::Link { peer, up: true } => drop(self.others.entry(peer).or_default()),
            Input::Message { from, message: Said::Ask(serial, question, ages) } => {
                if let Some(words) = self.answer(cx, question, &ages) {
                    fx.send(from, Said::Tell(serial, words));
                }
            }
            Input::Message { from, message: Said::Announce(life, serial, subjects) } => {
                if let Some(crowded) = &mut self.crowded
                    && crowded
                        .announced
                        .get(&from)
                        .is_none_or(|known| known.0 != life || known.1 < serial)
                {
                    crowded.announced.insert(from, (life, serial, subjects));
                }
            }
            Input::Message { from, message: Said::Tell(serial, words) } => {
                let asked = self.asked.get(&from).copied().filter(|(asked, ..)| *asked == serial);
                let asked = asked
                    .filter(|(.., at)| self.crowded.is_none() || cx.now <= at.after_ms(SILENCE_MS));
                if let (Some(other), Some((_, version, _))) = (self.others.get_mut(&from), asked) {
                    self.asked.remove(&from);
                    // The connection may break anywhere in an answer, once it stands.
                    let broken = cx.entropy.is_multiple_of(BREAKS_EVERY);
                    let most = if broken { words.len().div_ceil(2) } else { words.len() };
                    let words = words.into_iter().take(most);
                    let heard = words.filter_map(|word| other.take(word, live));
                    heard.for_each(|heard| self.recent.hear(heard));
                    self.heard.insert(from, version);
                }
            }
            Input::Command(Order::Say(event)) => self.say(event, cx.now),
            Input::Command(Order::Leave { client }) => {
                for gone in self.listeners.extract_if(.., |it| it.client == client) {
                    self.interest.leave(&gone.subjects, cx.now);
                }
            }
            Input::Command(Order::Listen { client, subjects, from, slow }) => {
                let is_back = from.is_some();
                let (place, is_known) = self.interest.listen(&subjects, from, &mut self.recent);
                let (is_live, next, version) = (false, cx.now, self.interest.version());
                self.listeners.push(Listener {
                    client,
                    subjects,
                    version,
                    place,
                    is_live,
                    is_back,
                    is_known,
                    slow,
                    next,
                });
            }
        }
        if self.next <= cx.now {
            self.next = cx.now.after_ms(ASKS_MS);
            self.ask(cx.now, fx);
            if let Some(crowded) = self.crowded.as_mut().filter(|it| it.announce_at <= cx.now) {
                crowded.announce_at = cx.now.after_ms(ANNOUNCES_MS);
                let said =
                    Said::Announce(self.recent.end().life, crowded.own.len(), crowded.own.clone());
                self.others.keys().for_each(|peer| fx.send(*peer, said.clone()));
            }
        }
        self.tell(cx.now, fx);
    }

    fn deadline(&self) -> Option<Time> {
        let slow = self.listeners.iter().filter(|it| it.slow).map(|it| it.next).min();
        earliest(Some(self.next), slow)
    }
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
        Ear {
            recent: Recent::new(0),
            others: BTreeMap::new(),
            asked: BTreeMap::new(),
            heard: BTreeMap::new(),
            interest: Interest::default(),
            serial: 0,
            listeners: Vec::new(),
            next: Time::ZERO,
            crowded: self.announces.then(Crowded::default),
        }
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
        (0..count).map(one).collect()
    }

    fn op(&mut self, node: usize, act: Act, cx: &mut HostCx<'_, Self>) {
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
            }
        }
    }

    fn event(&mut self, _: usize, Told(client, news, place): Told, cx: &mut HostCx<'_, Self>) {
        let (client, session) = (client as u32 as usize, client >> 32);
        if self.clients[client].away || self.clients[client].session != session {
            return;
        }
        self.clients[client].place = Some(place);
        match news {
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
}

fn events(_seed: u64) -> (Events, Plan<Act>) {
    let mut plan = Plan::new(SimTime::secs(15));
    plan.poll_us = ms(500);
    (Events::default(), plan)
}

/// Nobody dies: what was said to a node whose announcement has not got anywhere is lost with it, and nobody can know.
fn events_announced(_seed: u64) -> (Events, Plan<Act>) {
    let mut plan = Plan::new(SimTime::secs(15));
    let deaths = [Kind::Crash, Kind::CrashLoop, Kind::FullDisk];
    (plan.swarm, plan.poll_us) =
        (deaths.into_iter().fold(plan.swarm.clone(), Swarm::without), ms(500));
    (Events { announces: true, ..Events::default() }, plan)
}

fn events_many(_seed: u64) -> (Events, Plan<Act>) {
    let mut plan = Plan::calm(SimTime::secs(10));
    plan.poll_us = ms(500);
    (Events { many: true, ..Events::default() }, plan)
}
