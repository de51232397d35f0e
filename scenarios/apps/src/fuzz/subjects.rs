//! Fuzzes event subjects, following `docs/guides/events.md`.
//!
//! Properties: `*` matches one token and `>` one or more. A node announces all recently published
//! subjects in a few short patterns, reports when those change, and expires the rest. It polls for
//! exactly the subjects of current and recently departed subscribers, or for everything if there
//! are too many. Its interest version changes exactly when those subjects do.

use std::sync::Arc;

use quorate_core::apps::event::{
    Event, EventCursor, FeedItem, Interest, Pattern, PublishedSubjects, Recent, Subject,
    WantedSubjects,
};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{NodeId, Time};
use quorate_sim::Rng;

use super::{Mark, check_equal};

/// Maximum number of announced patterns, and maximum bytes in each.
const ANNOUNCED: (usize, usize) = (16, 64);
const SPOKEN_MS: u64 = 600_000;
/// Maximum number of patterns in a poll.
const ASKED: usize = 64;

fn fits(pattern: &[&str], subject: &[&str]) -> bool {
    match (pattern, subject) {
        ([], []) | ([">"], [_, ..]) => true,
        ([wanted, more @ ..], [segment, rest @ ..]) => {
            ["*", *segment].contains(wanted) && fits(more, rest)
        }
        _ => false,
    }
}

fn words(rng: &mut Rng) -> Vec<&'static str> {
    let mut words: Vec<_> = (0..rng.below(3)).map(|_| rng.any(&["a", "ab", "*"])).collect();
    words.push(rng.any(&["a", "ab", "*", ">"]));
    words
}

fn pattern(text: &str) -> Pattern {
    text.parse().expect("a pattern")
}

pub(super) fn judge(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    // All subjects, including a token that no pattern has and more tokens than any pattern.
    let mut all = vec![vec!["a"], vec!["ab"], vec!["c"]];
    for at in 0..3 + 9 + 27 {
        all.extend(["a", "ab", "c"].map(|segment| [&all[at][..], &[segment]].concat()));
    }
    for _ in 0..20 {
        let (one, other, subject) = (words(rng), words(rng), rng.any(&all));
        let (first, second, text) =
            (pattern(&one.join(".")), pattern(&other.join(".")), subject.join("."));
        let covers = all.iter().all(|it| fits(&one, it) || !fits(&other, it));
        let overlaps = all.iter().any(|it| fits(&one, it) && fits(&other, it));
        let matches = first.matches(&text.parse().expect("a subject"));
        let is = (first.covers(&second), first.overlaps(&second), matches);
        check_equal(
            &format!(
                "(covers, overlaps, matches) must agree with the model for patterns {first} and {second} and subject {text}"
            ),
            is,
            (covers, overlaps, fits(&one, &subject)),
        )?;
        let fixed = first.to_string();
        check_equal(
            "a pattern's prefix must be its text before the first wildcard",
            Some(first.prefix()),
            fixed.split(['*', '>']).next(),
        )?;
    }
    let (long, longer) = ("a".repeat(255), "a".repeat(256));
    let wrong = ["", "a.", ".a", "a..b", "a b", "a\u{7}", "a*", "a.b>", ">.a", "a.>.b", &longer];
    let right =
        [("ä.b-c", true, true), (&long, true, true), ("*.a", false, true), ("a.>", false, true)];
    for (text, subject, pattern) in wrong.map(|text| (text, false, false)).into_iter().chain(right)
    {
        check_equal(
            &format!("{text:?} must be valid as (subject, pattern) as documented"),
            (text.parse::<Subject>().is_ok(), text.parse::<Pattern>().is_ok()),
            (subject, pattern),
        )?;
    }
    let cursor = EventCursor { life: rng.next_u64(), next: rng.below(1_000) };
    check_equal(
        "an event id must survive a round trip through text",
        cursor.to_string().parse(),
        Ok(cursor),
    )?;
    remembered(rng)?;
    announced(rng, mark)?;
    asked(rng, mark)
}

/// Checks that a node buffers at most 8,192 events and 16 MB.
fn remembered(rng: &mut Rng) -> Result<(), String> {
    let (bytes, most) = rng.any(&[(8, 8_192), (256 << 10, 63), (100 << 10, 163)]);
    let (subject, mut recent) = ("a".parse().expect("a subject"), Recent::new(1));
    let (event, first) = (
        Arc::new(Event {
            subject,
            value: vec![0; bytes],
            node: NodeId([0; 32]),
            app: None,
            zone: None,
        }),
        recent.end(),
    );
    (0..most + 100).for_each(|_| recent.hear(FeedItem::Event(Arc::clone(&event))));
    let (begin, items) = recent.from(first);
    check_equal(
        "a full buffer must drop the oldest events (dropped, retained)",
        (begin.next, items.count()),
        (100, most),
    )
}

fn announced(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let (mut saying, recent, mut now) = (PublishedSubjects::default(), Recent::new(1), Time::ZERO);
    let (mut published, firsts) = (SortedMap::<Subject, Time>::new(), rng.any(&[2, 12, 40]));
    for _ in 0..50 {
        let long = "x".repeat(rng.any(&[0, 0, 0, 0, 0, 0, 59, 62]));
        let (first, rest) = (rng.below(firsts), rng.any(&["", ".a", ".b", ".a.b"]));
        let subject: Subject = format!("{long}{first}{rest}").parse().expect("a subject");
        let before: Vec<Pattern> = saying.subjects().cloned().collect();
        let is_news = saying.said(&subject, &recent, now);
        check_equal(
            "a publication must be reported as a change exactly when it changes the announcement",
            is_news,
            !saying.subjects().eq(&before),
        )?;
        published.insert(subject, now);
        now = now.after_ms(rng.any(&[0, 0, 0, 0, 1_000, 1_000, SPOKEN_MS / 4]));
        saying.forget(now);
        published.retain(|_, at| at.after_ms(SPOKEN_MS) > now);
        let all: Vec<&Pattern> = saying.subjects().collect();
        if all.contains(&&Pattern::all()) {
            mark("announces everything");
        }
        let is_few =
            all.len() <= ANNOUNCED.0 && all.iter().all(|it| it.to_string().len() <= ANNOUNCED.1);
        let is_whole = published.keys().all(|subject| all.iter().any(|it| it.matches(subject)));
        let is_due = all.iter().all(|it| published.keys().any(|subject| it.matches(subject)));
        if !(is_few && is_whole && is_due) {
            return Err(format!(
                "an announcement must be within its limits and cover exactly the recent subjects: announced {all:?}, published {published:?}"
            ));
        }
    }
    Ok(())
}

fn asked(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let (mut interest, mut recent) = (Interest::default(), Recent::new(1));
    let (mut speakers, mut since) = (WantedSubjects::default(), SortedMap::new());
    // Each subscriber's patterns, and when it left.
    let mut clients: Vec<(Vec<Pattern>, Option<Time>)> = Vec::new();
    for step in 1..=16 {
        let (now, before) =
            (Time::ZERO.after_ms(1_000 * step), (interest.subjects(), interest.version()));
        let some = rng.below(8) as usize;
        if rng.below(4) == 0 {
            let time = Time(now.0.saturating_sub(2_000_000));
            interest.forget(time);
            clients.retain(|(_, left)| left.is_none_or(|left| left > time));
        } else if let Some((subjects, left @ None)) =
            clients.get_mut(some / 2).filter(|_| some.is_multiple_of(2))
        {
            interest.leave(subjects, now);
            *left = Some(now);
        } else {
            let more = (0..if rng.below(24) == 0 { ASKED - 2 } else { 0 })
                .map(|at| pattern(&format!("x.{at}")));
            let subjects: Vec<Pattern> = more.chain([pattern(&words(rng).join("."))]).collect();
            interest.listen(&subjects, None, &mut recent);
            clients.push((subjects, None));
        }
        let wanted: SortedSet<&Pattern> = clients.iter().flat_map(|it| &it.0).collect();
        let is_own =
            |one: &&&Pattern| !wanted.iter().any(|other| other != *one && other.covers(one));
        let meant: Vec<Pattern> = if wanted.len() > ASKED {
            mark("subscribes to everything");
            vec![Pattern::all()]
        } else {
            wanted.iter().filter(is_own).copied().cloned().collect()
        };
        check_equal(
            "a node must request the minimal patterns that cover its subscriptions",
            &interest.subjects(),
            &meant,
        )?;
        check_equal(
            "the interest version must increase exactly when the patterns change",
            interest.version() > before.1,
            meant != before.0,
        )?;
        check_equal(
            "the interest must be empty exactly when there are no subscribers",
            interest.is_empty(),
            clients.is_empty(),
        )?;
        // A publisher that is discovered late is polled for everything since the subscription
        // began.
        speakers.want(&meant, now);
        since =
            meant.iter().map(|it| (it.clone(), since.get(it).copied().unwrap_or(now))).collect();
        let ages: SortedMap<Pattern, u64> = speakers.ages(now, 5, None).into_iter().collect();
        if let Some(lacks) =
            since.iter().find(|(it, at)| ages.get(*it) < Some(&(now.since_us(**at) / 1_000 + 5)))
        {
            return Err(format!(
                "a subscription's age must cover the whole time since it began: {lacks:?} (pattern, start) is not covered at {now:?} by {ages:?} ms"
            ));
        }
        let spoken = pattern(&words(rng).join("."));
        let is_followed = meant.iter().any(|it| it.overlaps(&spoken));
        check_equal(
            "a publisher must be followed exactly when its announcement overlaps a subscription",
            speakers.wants(&[spoken]),
            is_followed,
        )?;
    }
    Ok(())
}
