//! A pub/sub node as the production host assembles it: polls its peers, answers their polls, and
//! notifies its subscribers.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::apps::event::{
    Age, Event, EventCursor, FeedItem, FeedMessage, FeedSender, Following, Interest, MAX_RECENT,
    MAX_RECENT_BYTES, Pattern, PublishedSubjects, Question, Recent, SPOKEN_MS, WantedSubjects,
};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};

use super::{ClientCommand, Delivery, LINGER_MS, NODES, Notification, PeerMessage};

/// Interval at which a node polls its peers.
const POLL_MS: u64 = 150;
/// Timeout after which an unanswered poll is repeated.
const SILENCE_MS: u64 = 1_000;
/// Interval at which a slow subscriber reads.
const SLOW_MS: u64 = 3_000;
/// One response in this many is truncated.
const BREAKS_EVERY: u64 = 6;
/// Interval at which a node sends its announcement of subjects.
const ANNOUNCES_MS: u64 = 900;

#[derive(Clone, Debug)]
struct Subscriber {
    client: u64,
    subjects: Vec<Pattern>,
    /// The interest version that all peers must have answered before this subscriber is live.
    version: u64,
    place: EventCursor,
    is_live: bool,
    is_back: bool,
    /// Whether every event since the subscriber disconnected is available.
    is_known: bool,
    slow: bool,
    next: Time,
}

/// A pub/sub node, with the host logic around its state machines.
#[derive(Clone, Debug)]
pub struct PubSubNode {
    recent: Recent,
    others: SortedMap<NodeId, Following>,
    /// The unanswered poll to each peer: its serial number, interest version and send time.
    asked: SortedMap<NodeId, (u64, u64, Time)>,
    heard: BTreeMap<NodeId, u64>,
    interest: Interest,
    serial: u64,
    listeners: Vec<Subscriber>,
    next: Time,
    crowded: Option<Announcements>,
}

/// The additional state of a node in a large mesh, where subjects are announced.
#[derive(Clone, Debug, Default)]
struct Announcements {
    saying: PublishedSubjects,
    own: Vec<Pattern>,
    announce_at: Time,
    speakers: WantedSubjects,
    announced: SortedMap<NodeId, (u64, usize, Vec<Pattern>)>,
    /// The interest version for which the node last chose the peers to poll.
    looked: u64,
}

impl PubSubNode {
    pub(super) fn new(announces: bool) -> PubSubNode {
        PubSubNode {
            recent: Recent::new(0),
            others: SortedMap::new(),
            asked: SortedMap::new(),
            heard: BTreeMap::new(),
            interest: Interest::default(),
            serial: 0,
            listeners: Vec::new(),
            next: Time::ZERO,
            crowded: announces.then(Announcements::default),
        }
    }

    /// Checks for leaks: after the linger time, the node retains only what its subscribers need,
    /// and nothing once they have left.
    pub(super) fn check_leaks(&self, now: Time) -> Result<(), String> {
        let (mut interest, mut needed) = (self.interest.clone(), Interest::default());
        for listener in &self.listeners {
            needed.listen(&listener.subjects, None, &mut Recent::new(0));
        }
        interest.forget(now);
        if interest.subjects() != needed.subjects() {
            return Err(format!(
                "subscriptions to {:?}, which differ from those of its subscribers",
                interest.subjects()
            ));
        }
        self.listeners.iter().for_each(|listener| interest.leave(&listener.subjects, now));
        interest.forget(now);
        if !interest.is_empty() {
            return Err(format!("{interest:?} after all subscribers have left"));
        }
        let bytes =
            |item: &FeedItem| if let FeedItem::Event(it) = item { it.value.len() } else { 0 };
        let (_, all) = self.recent.from(EventCursor { next: 0, ..self.recent.end() });
        let (count, bytes) = all.fold((0, 0), |(count, sum), it| (count + 1, sum + bytes(it)));
        if count > MAX_RECENT::get() || bytes > MAX_RECENT_BYTES::get() {
            return Err(format!("{count} events totalling {bytes} bytes, which exceeds the limit"));
        }
        let Some(Announcements { mut saying, mut speakers, .. }) = self.crowded.clone() else {
            return Ok(());
        };
        speakers.want(&[], now);
        saying.forget(now.after_ms(SPOKEN_MS));
        if speakers != WantedSubjects::default() || saying.subjects().next().is_some() {
            return Err(format!("{speakers:?} and {saying:?} after they have expired"));
        }
        Ok(())
    }

    /// Polls each followed peer that has no poll outstanding.
    fn poll_peers(&mut self, now: Time, fx: &mut dyn Effects<Self>) {
        self.interest.forget(Time(now.0.saturating_sub(LINGER_MS * 1_000)));
        let (version, subjects) = (self.interest.version(), self.interest.subjects());
        if let Some(crowded) = &mut self.crowded {
            crowded.speakers.want(&subjects, now);
            crowded.looked = version;
        }
        for (peer, following) in &self.others {
            let mut ages = Vec::new();
            if let Some(Announcements { speakers, announced, .. }) = &self.crowded {
                if !announced.get(peer).is_some_and(|(.., subjects)| speakers.wants(subjects)) {
                    self.asked.remove(peer);
                    self.heard.remove(peer);
                    continue;
                }
                ages = speakers.ages(now, SILENCE_MS, Some(now));
                self.heard.entry(*peer).or_default();
            }
            let waits = |(_, asked_version, at): &(u64, u64, Time)| {
                *asked_version == version && now < at.after_ms(SILENCE_MS)
            };
            if self.asked.get(peer).is_some_and(waits) {
                continue;
            }
            self.serial += 1;
            self.asked.insert(*peer, (self.serial, version, now));
            let question = Question { from: following.place, subjects: subjects.clone() };
            fx.send(*peer, PeerMessage::Ask(self.serial, question, ages));
        }
    }

    fn answer(&self, cx: Cx, question: Question, ages: &[Age]) -> Option<Vec<FeedMessage>> {
        let telling = match &self.crowded {
            Some(crowded) => crowded.saying.answer(question, ages, &self.recent, cx.now),
            None => FeedSender::begin(question, &self.recent),
        };
        Some(telling?.words(cx.me, &self.recent))
    }

    fn publish(&mut self, event: Event, now: Time) {
        if let Some(Announcements { saying, own, .. }) = &mut self.crowded
            && saying.said(&event.subject, &self.recent, now)
        {
            *own = saying.subjects().cloned().collect();
        }
        self.recent.hear(FeedItem::Event(Arc::new(event)));
    }

    /// Returns the interest version that all peers have answered; zero until each has answered
    /// once.
    fn live(&self) -> u64 {
        if let Some(crowded) = &self.crowded {
            return self
                .heard
                .values()
                .fold(crowded.looked, |least, heard_at| least.min(*heard_at));
        }
        if self.heard.len() + 1 < NODES {
            return 0;
        }
        self.heard.values().copied().min().unwrap_or_default()
    }

    /// Delivers pending events to the subscribers.
    fn notify(&mut self, now: Time, fx: &mut dyn Effects<Self>) {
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
                fx.emit(Notification(client, Delivery::Missed, listener.place));
            }
            let (begin, items) = self.recent.from(listener.place);
            if begin != listener.place {
                fx.emit(Notification(client, Delivery::Missed, begin));
            }
            listener.place = begin;
            for items in items {
                listener.place.next += 1;
                let news = match items {
                    FeedItem::Gap if !listener.is_live && !listener.is_back => continue,
                    FeedItem::Gap | FeedItem::ZoneGap => Delivery::Missed,
                    FeedItem::Event(event)
                        if listener.subjects.iter().any(|it| it.matches(&event.subject)) =>
                    {
                        Delivery::Event(Arc::clone(event))
                    }
                    FeedItem::Event(_) | FeedItem::More => continue,
                };
                fx.emit(Notification(client, news, listener.place));
            }
            if live >= listener.version && !listener.is_live {
                listener.is_live = true;
                fx.emit(Notification(client, Delivery::Live, listener.place));
            }
        }
    }
}

impl Machine for PubSubNode {
    type Message = PeerMessage;
    type Record = Never;
    type Command = ClientCommand;
    type Event = Notification;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let live = self.live() > 0 && self.crowded.is_none();
        match input {
            Input::Start => self.recent = Recent::new(cx.entropy),
            Input::Tick | Input::Link { up: false, .. } => {}
            Input::Link { peer, up: true } => drop(self.others.entry(peer).or_default()),
            Input::Message { from, message: PeerMessage::Ask(serial, question, ages) } => {
                if let Some(words) = self.answer(cx, question, &ages) {
                    fx.send(from, PeerMessage::Tell(serial, words));
                }
            }
            Input::Message { from, message: PeerMessage::Announce(life, serial, subjects) } => {
                if let Some(crowded) = &mut self.crowded
                    && crowded
                        .announced
                        .get(&from)
                        .is_none_or(|previous| previous.0 != life || previous.1 < serial)
                {
                    crowded.announced.insert(from, (life, serial, subjects));
                }
            }
            Input::Message { from, message: PeerMessage::Tell(serial, words) } => {
                let pending =
                    self.asked.get(&from).copied().filter(|(pending, ..)| *pending == serial);
                let pending = pending
                    .filter(|(.., at)| self.crowded.is_none() || cx.now <= at.after_ms(SILENCE_MS));
                if let (Some(other), Some((_, version, _))) = (self.others.get_mut(&from), pending)
                {
                    self.asked.remove(&from);
                    // An established connection may break in the middle of a response.
                    let broken = cx.entropy.is_multiple_of(BREAKS_EVERY);
                    let most = if broken { words.len().div_ceil(2) } else { words.len() };
                    let words = words.into_iter().take(most);
                    let items = words.filter_map(|message| other.take(message, live));
                    items.for_each(|items| self.recent.hear(items));
                    self.heard.insert(from, version);
                }
            }
            Input::Command(ClientCommand::Say(event)) => self.publish(event, cx.now),
            Input::Command(ClientCommand::Leave { client }) => {
                for listener in self.listeners.extract_if(.., |it| it.client == client) {
                    self.interest.leave(&listener.subjects, cx.now);
                }
            }
            Input::Command(ClientCommand::Listen { client, subjects, from, slow }) => {
                let is_back = from.is_some();
                let (cursor, is_known) = self.interest.listen(&subjects, from, &mut self.recent);
                let (is_live, next, version) = (false, cx.now, self.interest.version());
                self.listeners.push(Subscriber {
                    client,
                    subjects,
                    version,
                    place: cursor,
                    is_live,
                    is_back,
                    is_known,
                    slow,
                    next,
                });
            }
        }
        if self.next <= cx.now {
            self.next = cx.now.after_ms(POLL_MS);
            self.poll_peers(cx.now, fx);
            if let Some(crowded) = self.crowded.as_mut().filter(|it| it.announce_at <= cx.now) {
                crowded.announce_at = cx.now.after_ms(ANNOUNCES_MS);
                let announcement = PeerMessage::Announce(
                    self.recent.end().life,
                    crowded.own.len(),
                    crowded.own.clone(),
                );
                self.others.keys().for_each(|peer| fx.send(*peer, announcement.clone()));
            }
        }
        self.notify(cx.now, fx);
    }

    fn deadline(&self) -> Option<Time> {
        let slow = self.listeners.iter().filter(|it| it.slow).map(|it| it.next).min();
        earliest(Some(self.next), slow)
    }
}
