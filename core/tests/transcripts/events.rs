//! Pub/sub events: what the publisher's node A sends to the subscriber's node B, and when B must
//! report a gap.

use std::sync::Arc;

use quorate_core::apps::event::{
    Age, Event, FeedItem, FeedSender, Following, MAX_RECENT, Pattern, PublishedSubjects, Question,
    Recent, WantedSubjects,
};
use quorate_core::machine::{NodeId, Time};

use crate::brief::Brief;

const PUBLISHER: NodeId = NodeId([1; 32]);
const OTHER: NodeId = NodeId([2; 32]);

struct Pair {
    recent: Recent,
    saying: PublishedSubjects,
    telling: Option<FeedSender>,
    following: Following,
    now: Time,
    brief: Brief,
    lines: String,
}

fn pattern(text: &str) -> Pattern {
    text.parse().expect("a pattern")
}

impl Pair {
    fn new() -> Pair {
        Pair {
            recent: Recent::new(1),
            saying: PublishedSubjects::default(),
            telling: None,
            following: Following::default(),
            now: Time::ZERO,
            brief: Brief::new(vec![PUBLISHER, OTHER]),
            lines: String::new(),
        }
    }

    fn say(&mut self, sentence: &str) {
        self.lines += &format!("\n{sentence}\n");
    }

    fn note(&mut self, line: &str) {
        self.lines += &format!("{:>8} {line}\n", self.brief.time(self.now));
    }

    fn buffer_event(&mut self, node: NodeId, subject: &str) {
        let event = Event {
            subject: subject.parse().expect("a subject"),
            value: Vec::new(),
            node,
            app: None,
            zone: None,
        };
        self.recent.hear(FeedItem::Event(Arc::new(event)));
    }

    /// Publishes an event on A.
    fn publish(&mut self, subject: &str) {
        let is_new = self.saying.said(&subject.parse().expect("a subject"), &self.recent, self.now);
        self.buffer_event(PUBLISHER, subject);
        let all = self.brief.of(&self.saying.subjects().collect::<Vec<_>>());
        let announces = if is_new { format!(", and announces {all}") } else { String::new() };
        self.note(&format!("A publishes {subject}{announces}"));
    }

    fn connect(&mut self, subjects: &[Pattern], ages: Option<&[Age]>) {
        let question = Question { from: self.following.place, subjects: subjects.to_vec() };
        let request =
            self.brief.of(&question) + &ages.map_or(String::new(), |it| self.brief.of(&it));
        self.note(&format!("B → A {request}"));
        self.telling = match ages {
            Some(ages) => self.saying.answer(question, ages, &self.recent, self.now),
            None => FeedSender::begin(question, &self.recent),
        };
        self.send_batch();
    }

    /// Sends the next batch from A to B.
    fn send_batch(&mut self) {
        let words = self.telling.as_mut().expect("B has connected").words(PUBLISHER, &self.recent);
        for message in words {
            let sent = self.brief.of(&message);
            let received = match self.following.take(message, false) {
                Some(FeedItem::Event(event)) => format!(": B receives {}", event.subject),
                Some(other) => format!(": B receives {other:?}"),
                None => String::new(),
            };
            self.note(&format!("A → B {sent}{received}"));
        }
    }
}

#[test]
fn a_listener_misses_nothing_unnoticed() {
    let (mut pair, orders) = (Pair::new(), [pattern("orders.*")]);
    pair.say("B subscribes from now on. It receives only matching events that were published on A itself.");
    pair.publish("orders.old");
    pair.connect(&orders, None);
    pair.publish("orders.new");
    pair.publish("stock.low");
    pair.buffer_event(OTHER, "orders.elsewhere");
    pair.send_batch();
    pair.say("The connection breaks briefly, and resumes at the same position.");
    pair.publish("orders.paid");
    pair.connect(&orders, None);
    pair.say("The connection breaks for longer than A buffers events.");
    (0..=MAX_RECENT).for_each(|_| pair.buffer_event(OTHER, "noise"));
    pair.connect(&orders, None);
    pair.say("A restarts.");
    pair.recent = Recent::new(2);
    pair.publish("orders.new");
    pair.connect(&orders, None);
    insta::assert_snapshot!(pair.lines);
}

#[test]
fn a_speaker_is_heard_of_late() {
    let (mut pair, mut speakers) = (Pair::new(), WantedSubjects::default());
    let wanted = [pattern("orders.>"), pattern("stock.low")];
    pair.say("In a large mesh B subscribes to orders at 10 s and to stock at 20 s, before it learns that A publishes them.");
    for (at_s, listens) in [(0, 0), (10, 1), (20, 2)] {
        pair.now = Time::ZERO.after_ms(at_s * 1_000);
        speakers.want(&wanted[..listens], pair.now);
        pair.publish("orders.new");
        pair.publish("stock.low");
    }
    pair.say("B requests each subject's events since the start of that subscription.");
    pair.now = Time::ZERO.after_ms(22_000);
    let announced: Vec<Pattern> = pair.saying.subjects().cloned().collect();
    assert!(speakers.wants(&announced) && !speakers.wants(&[pattern("stock.high")]));
    pair.connect(&wanted, Some(&speakers.ages(pair.now, 500, None)));
    pair.say(
        "With many subjects, only their first segment is announced. All expire after ten minutes.",
    );
    for subject in ["a", "b", "c", "d", "e", "f", "g.one", "g.two"] {
        pair.publish(subject);
    }
    pair.now = Time::ZERO.after_ms(620_000);
    pair.saying.forget(pair.now);
    pair.publish("orders.new");
    insta::assert_snapshot!(pair.lines);
}
