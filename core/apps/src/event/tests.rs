use alloc::vec;

use quorate_machine::Time;

use super::*;

fn event(number: u64) -> Event {
    Event {
        app: None,
        zone: None,
        subject: format!("a.{number}").parse().unwrap(),
        value: vec![0; 10],
        node: NodeId([7; 32]),
    }
}

#[test]
fn subjects_are_matched_as_with_nats() {
    let hears = |pattern: &str, subject: &str| {
        pattern.parse::<Pattern>().unwrap().matches(&subject.parse().unwrap())
    };
    for (pattern, subject) in
        [("a.b", "a.b"), ("a.*", "a.b"), ("*.b", "a.b"), ("a.>", "a.b.c"), (">", "a"), ("*", "a")]
    {
        assert!(hears(pattern, subject), "{pattern} {subject}");
    }
    for (pattern, subject) in
        [("a.b", "a"), ("a.*", "a"), ("a.*", "a.b.c"), ("a.>", "a"), ("a.>", "b.a"), ("a", "a.b")]
    {
        assert!(!hears(pattern, subject), "{pattern} {subject}");
    }
    for (pattern, prefix) in [("a.b", "a.b"), ("a.*", "a."), (">", "")] {
        assert_eq!(pattern.parse::<Pattern>().unwrap().prefix(), prefix);
    }
}

#[test]
fn a_pattern_covers_those_that_match_less() {
    let covers =
        |one: &str, other: &str| one.parse::<Pattern>().unwrap().covers(&other.parse().unwrap());
    for (one, other) in [(">", "a.>"), (">", "*"), ("a.>", "a.*"), ("a.*", "a.b"), ("*.b", "*.b")] {
        assert!(covers(one, other), "{one} {other}");
    }
    for (one, other) in [("a.>", ">"), ("a.*", "a.>"), ("a.b", "a.*"), ("*", "a.b"), ("a.>", "a")] {
        assert!(!covers(one, other), "{one} {other}");
    }
}

#[test]
fn invalid_subjects_are_rejected_with_a_reason() {
    for bad in ["", ".", "a.", "a..b", "a b", "a.*", ">", "a\n", &"a".repeat(256)] {
        assert!(bad.parse::<Subject>().unwrap_err().0.contains("not a valid subject:"), "{bad}");
    }
    for bad in ["", "a.>.b", ">.a", "a..*", "a b", "a*", "a*.b"] {
        assert!(
            bad.parse::<Pattern>().unwrap_err().0.contains("not a valid subject pattern"),
            "{bad}"
        );
    }
    assert!("ä.1".parse::<Subject>().is_ok());
    let cursor = EventCursor { life: 0xab, next: 7 };
    assert_eq!(cursor.to_string().parse(), Ok(cursor));
    assert!("7".parse::<EventCursor>().is_err());
}

#[test]
fn a_full_buffer_evicts_events_and_moves_the_cursor() {
    let mut recent = Recent::new(1);
    let begin = recent.end();
    for number in 0..MAX_RECENT as u64 + 2 {
        recent.hear(FeedItem::Event(Arc::new(event(number))));
    }
    let (cursor, items) = recent.from(begin);
    assert_eq!((cursor.next, items.count()), (2, MAX_RECENT));
    let large = Event { value: vec![0; MAX_VALUE_BYTES], ..event(0) };
    for _ in 0..100 {
        recent.hear(FeedItem::Event(Arc::new(large.clone())));
    }
    assert!(recent.bytes <= MAX_RECENT_BYTES && recent.items.len() > 60);
    // A cursor from another incarnation is invalid, and so is one beyond the end.
    let all = recent.from(begin).0;
    for other in [EventCursor { life: 2, ..recent.end() }, EventCursor { next: u64::MAX, ..begin }]
    {
        assert_eq!(recent.from(other).0, all);
    }
    assert_eq!(recent.from(recent.end()).1.count(), 0);
}

/// Follows a node while the connection breaks at random messages and the node evicts events or
/// restarts. Events must arrive in order and at most once, with a gap wherever some are missing.
#[test]
fn nothing_is_missed_unnoticed_and_nothing_comes_twice() {
    for seed in 0..2_000_u64 {
        let mut state = seed;
        let mut draw = |below: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % below
        };
        let (mut recent, mut following, mut received) =
            (Recent::new(0), Following::default(), vec![]);
        let (mut published, mut life) = (0, 0);
        for connection in 0..8 {
            for _ in 0..draw(5) {
                recent.hear(FeedItem::Event(Arc::new(event(published))));
                published += 1;
            }
            match draw(8) {
                0 => {
                    life += 1;
                    recent = Recent::new(life);
                }
                // Simulate an eviction.
                1 => drop(recent.items.pop_front().map(|_| recent.first += 1)),
                _ => {}
            }
            let cursor = following.place.unwrap_or(recent.end());
            let (begin, rest) = recent.from(cursor);
            let mut next = begin.next;
            let mut words = vec![FeedMessage::From(begin)];
            words.extend(rest.map(|received| {
                next += 1;
                let FeedItem::Event(event) = received else { panic!("{received:?}") };
                FeedMessage::Said(next, Event::clone(event))
            }));
            let whole = draw(2) == 0 || connection == 7;
            let until = if whole { words.len() as u64 } else { draw(words.len() as u64 + 1) };
            for message in words.into_iter().take(until as usize) {
                received.extend(following.take(message, connection > 0));
            }
        }
        let (mut last, mut gap) = (None, false);
        for one in received {
            match one {
                FeedItem::More => {}
                FeedItem::Gap | FeedItem::ZoneGap => gap = true,
                FeedItem::Event(event) => {
                    let number: u64 = event.subject.as_str()[2..].parse().unwrap();
                    let follows =
                        last.is_none_or(|last| number == last + 1 || (gap && number > last));
                    assert!(follows, "seed {seed}: {number} after {last:?}");
                    (last, gap) = (Some(number), false);
                }
            }
        }
        let is_whole = gap || last.map_or(0, |last| last + 1) == published || last.is_none();
        assert!(
            is_whole,
            "seed {seed}: {published} events were published, but the last received was {last:?}"
        );
    }
}

/// A subscriber that resynchronized after the first gap must also see the second.
#[test]
fn consecutive_gaps_are_both_delivered() {
    let mut recent = Recent::new(1);
    recent.hear(FeedItem::Gap);
    let cursor = recent.end();
    recent.hear(FeedItem::Gap);
    assert_eq!(recent.from(cursor).1.collect::<Vec<_>>(), [&FeedItem::Gap]);
}

#[test]
fn requests_follow_the_subscriptions_within_the_pattern_limit() {
    let pattern = |text: &str| [text.parse::<Pattern>().unwrap()];
    let (mut interest, mut recent) = (Interest::default(), Recent::new(1));
    let (cursor, is_known) = interest.listen(&pattern("a"), None, &mut recent);
    assert!(is_known && cursor == recent.end());
    let version = interest.version();
    assert!(interest.listen(&pattern("a"), Some(cursor), &mut recent).1);
    assert_eq!(interest.version(), version);
    let (cursor, _) = interest.listen(&pattern("b"), None, &mut recent);
    assert!(interest.version() > version);
    interest.leave(&pattern("b"), Time(10));
    interest.forget(Time(9));
    let back = interest.listen(&pattern("b"), Some(cursor), &mut recent);
    assert_eq!(back, (cursor, true), "the subject stayed requested in the meantime");
    interest.leave(&pattern("b"), Time(10));
    interest.forget(Time(10));
    assert_eq!(interest.subjects(), pattern("a"));
    let back = interest.listen(&pattern("b"), Some(cursor), &mut recent);
    assert_eq!(back, (cursor, false), "the subject was dropped, so events may be missing");
    let other = EventCursor { life: 2, ..cursor };
    assert_eq!(interest.listen(&pattern("b"), Some(other), &mut recent), (recent.end(), false));
    for n in 0..MAX_SUBJECTS {
        interest.listen(&pattern(&format!("c.{n}")), None, &mut recent);
    }
    let question = Question { from: None, subjects: interest.subjects() };
    assert_eq!(question.subjects, [Pattern::all()]);
    assert!(FeedSender::begin(question, &Recent::new(1)).is_some());
    let greedy = Question { from: None, subjects: vec![Pattern::all(); MAX_SUBJECTS + 1] };
    assert!(FeedSender::begin(greedy, &Recent::new(1)).is_none());
}
