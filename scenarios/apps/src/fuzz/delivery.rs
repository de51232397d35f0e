//! Fuzzes the delivery of events between nodes and to resuming subscribers, following
//! `docs/guides/events.md` and `docs/protocols/providers.md`.
//!
//! Properties: a follower receives exactly the matching events published on a node, in order, in as
//! few responses as their size allows. It sees a gap exactly when events were dropped or the node
//! restarted. A follower that discovers a publisher late receives everything published while it was
//! subscribed, and little more. A resuming subscriber is told that it missed nothing exactly when
//! all its subjects were followed in the meantime.

use std::sync::Arc;

use quorate_core::apps::event::{
    Event, EventCursor, FeedItem, FeedMessage, FeedSender, Following, Interest, Pattern,
    PublishedSubjects, Question, Recent, RelayedEvents, WantedSubjects,
};
use quorate_core::machine::Time;
use quorate_core::machine::sorted::SortedMap;
use quorate_sim::Rng;

use super::generators::node;
use super::{Mark, check_equal};

pub(super) const MARKS: &[&str] = &[
    "a gap",
    "response size limit reached",
    "old event backfilled",
    "resumed without a gap",
    "resumed with a gap",
];

/// Maximum number of events examined for one response, and the size in bytes at which the response
/// ends.
const BATCH: (usize, usize) = (64, 1 << 20);
/// Maximum number of patterns in a poll. A poll may carry twice as many ages.
const PATTERNS: usize = 64;
/// Number of publication times that are retained with one-second precision.
const TIMES: usize = 1_024;

fn pattern(rng: &mut Rng) -> Pattern {
    rng.any(&["a.a", "a.b", "b.a", "a.*", "*.a", ">"]).parse().expect("a pattern")
}

fn patterns(rng: &mut Rng) -> Vec<Pattern> {
    (0..=rng.below(2)).map(|_| pattern(rng)).collect()
}

fn event(rng: &mut Rng, to: u64, bytes: usize) -> Arc<Event> {
    let subject = rng.any(&["a.a", "a.b", "b.a"]).parse().expect("a subject");
    Arc::new(Event { subject, value: vec![0; bytes], node: node(to), app: None, zone: None })
}

pub(super) fn judge(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    followed(rng, mark)?;
    check_backfill(rng, mark)?;
    check_resume(rng, mark)?;
    ages(rng)?;
    check_relays(rng)
}

/// Another zone switches between two relays, which lag behind a publisher that restarts.
fn check_relays(rng: &mut Rng) -> Result<(), String> {
    let published: Vec<_> =
        (0..60).map(|at| EventCursor { life: 9 - at / 20, next: at % 20 + 1 }).collect();
    let mut relays = [1, 2].map(|life| (Recent::new(life), published.iter()));
    let mut relayed = RelayedEvents::default();
    let mut delivered = Vec::new();
    while let (recent, pending) = &mut relays[rng.below(2) as usize]
        && let Some(origin) = pending.next()
    {
        recent.push(FeedItem::Event(event(rng, 0, 0)), Some(*origin));
        delivered.extend(recent.origin(recent.end()).filter(|it| relayed.accept(node(0), *it)));
    }
    check_equal("another zone's events arrive once and in order", &delivered, &published)
}

#[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
fn followed(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let (mut recent, mut all) = (Recent::new(1), Vec::new());
    let (subjects, bytes) = (patterns(rng), rng.any(&[1, 1, 1, 1, 1, 256 << 10]));
    let some: Vec<FeedItem> = (0..9)
        .map(|at| FeedItem::Event(event(rng, at / 7, bytes)))
        .chain([FeedItem::Gap])
        .collect();
    let mut publish = |rng: &mut Rng, recent: &mut Recent| {
        for _ in 0..rng.any(&[0, 1, 7, 64, 65, if bytes == 1 { 8_300 } else { 90 }]) {
            all.push(rng.any(&some));
            recent.hear(all[all.len() - 1].clone());
        }
        all.clone()
    };
    let published = publish(rng, &mut recent).len() as u64;
    let from = EventCursor {
        life: rng.any(&[1, 1, 1, 2]),
        next: rng.any(&[0, published / 2, published, 99_999]),
    };
    let (mut following, before) =
        (Following { place: (!rng.one_in(4)).then_some(from) }, rng.one_in(2));
    let count = rng.any(&[PATTERNS, PATTERNS + 1]);
    let long = Question { from: None, subjects: vec![Pattern::all(); count] };
    check_equal(
        "a poll must be accepted exactly when it has at most 64 patterns",
        FeedSender::begin(long, &recent).is_some(),
        count == PATTERNS,
    )?;
    let question = Question { from: following.place, subjects: subjects.clone() };
    let mut telling = FeedSender::begin(question, &recent)
        .ok_or("a valid poll must be accepted, but was refused")?;
    let (mut next, mut is_begun) = (following.place.unwrap_or(recent.end()), false);
    let mut is_gap = following.place.is_none() && before;
    let mut all = Vec::new();
    for turn in 0..5 {
        if turn % 3 == 0 {
            all = publish(rng, &mut recent);
        }
        check_equal(
            "a response stream must be done exactly when all events are sent",
            telling.is_done(&recent),
            is_begun && next == recent.end(),
        )?;
        let first = recent.from(EventCursor { life: 1, next: 0 }).0;
        if next.life != 1 || !(first.next..=all.len() as u64).contains(&next.next) {
            (next, is_gap) = (first, is_gap || following.place.is_some());
        }
        is_gap.then(|| mark("a gap"));
        let (mut meant, mut size) =
            (Vec::from_iter(std::mem::take(&mut is_gap).then_some(None)), 0);
        for item in all[next.next as usize..].iter().take(BATCH.0) {
            next.next += 1;
            let FeedItem::Event(it) = item else { continue };
            if it.node == node(0) && subjects.iter().any(|wanted| wanted.matches(&it.subject)) {
                meant.push(Some((next.next, it.subject.clone())));
                size += it.value.len();
            }
            if size > BATCH.1 {
                mark("response size limit reached");
                break;
            }
        }
        let receive = |message: FeedMessage| match following.take(message, before)? {
            FeedItem::Event(it) => {
                Some(following.place.map(|cursor| (cursor.next, it.subject.clone())))
            }
            FeedItem::Gap | FeedItem::ZoneGap | FeedItem::More => Some(None),
        };
        check_equal(
            "a follower must receive exactly the matching events and gaps, in order",
            telling.words(node(0), &recent).into_iter().filter_map(receive).collect(),
            meant,
        )?;
        check_equal(
            "a follower's cursor must advance past the events examined",
            following.place,
            Some(next),
        )?;
        is_begun = true;
    }
    Ok(())
}

fn check_backfill(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let (mut recent, mut saying, mut now, mut all) =
        (Recent::new(1), PublishedSubjects::default(), Time::ZERO, Vec::new());
    let count = if rng.one_in(12) { 3 * TIMES } else { 30 };
    for _ in 0..count {
        let it = event(rng, 0, 0);
        saying.said(&it.subject, &recent, now);
        recent.hear(FeedItem::Event(Arc::clone(&it)));
        all.push((now, it));
        now = now.after_ms(rng.any(&[0, 300, 999, 1_000, 4_000]));
    }
    let age = |rng: &mut Rng| if rng.one_in(5) { 0 } else { rng.below(now.0 / 900 + 1) };
    let mut ages: Vec<(Pattern, u64)> =
        patterns(rng).into_iter().map(|it| (it, age(rng))).collect();
    let subjects: Vec<Pattern> = ages.iter().map(|it| it.0.clone()).collect();
    if rng.one_in(4) {
        let other = ("c".parse().expect("a pattern"), u64::MAX);
        ages.splice(0..0, vec![other; 2 * PATTERNS - ages.len()]);
    }
    let from = rng.one_in(3).then(|| EventCursor { life: 1, next: rng.below(30) });
    let mut telling = saying
        .answer(Question { from, subjects }, &ages, &recent, now)
        .ok_or("a valid poll must be accepted, but was refused")?;
    let (mut following, mut delivered) = (Following { place: from }, vec![false; count]);
    for _ in 0..=count / BATCH.0 {
        for message in telling.words(node(0), &recent) {
            if let FeedMessage::Said(next, _) = message {
                delivered[next as usize - 1] = true;
            }
            check_equal(
                "a backfill must not report a gap",
                following.take(message, false).filter(|item| *item == FeedItem::Gap),
                None,
            )?;
        }
    }
    check_equal(
        "a response stream must be done exactly when all events are sent",
        if telling.is_done(&recent) { "done" } else { "still open" },
        "done",
    )?;
    let skipped = from.map_or(0, |it| it.next as usize);
    for (number, (at, it)) in all.iter().enumerate() {
        let wanted =
            ages.iter().filter(|(wanted, _)| wanted.matches(&it.subject) && number >= skipped);
        let (age_ms, ago_ms) =
            (wanted.map(|it| it.1).max().filter(|ms| *ms > 0), now.since_us(*at) / 1_000);
        // Clock rates may differ by a tenth, and the oldest times are merged.
        let must = age_ms.is_some_and(|ms| ago_ms <= ms + ms / 9);
        let may = age_ms.is_some_and(|ms| ago_ms <= ms + ms / 7 + 1_000 || number + TIMES < count);
        if must && number + 2 * TIMES < count {
            mark("old event backfilled");
        }
        if if delivered[number] { !may } else { must } {
            return Err(format!(
                "a backfill must contain the events published while subscribed, and few older ones: subscription age {age_ms:?} ms, event age {ago_ms} ms, sent: {}",
                delivered[number]
            ));
        }
    }
    Ok(())
}

fn check_resume(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let (mut interest, mut recent) = (Interest::default(), Recent::new(1));
    // The event number after which each pattern is followed; the subscribers; and the cursor and
    // time of each departure.
    let (mut subscribed, mut clients) =
        (SortedMap::<Pattern, u64>::new(), Vec::<Vec<Pattern>>::new());
    let mut left = Vec::<(Vec<Pattern>, EventCursor, Time)>::new();
    for step in 1..40 {
        let now = Time::ZERO.after_ms(1_000 * step);
        match rng.below(7) {
            0 => recent.hear(FeedItem::Gap),
            1 => {
                let time = Time(now.0.saturating_sub(2_000_000));
                let lately = left.iter().filter(|it| it.2 > time).flat_map(|it| &it.0);
                let (retained, count): (Vec<&Pattern>, _) =
                    (clients.iter().flatten().chain(lately).collect(), subscribed.len());
                subscribed.retain(|it, _| retained.contains(&it));
                check_equal(
                    "expiry must be reported exactly when a pattern is dropped",
                    interest.forget(time),
                    subscribed.len() < count,
                )?;
            }
            2..=4 if !clients.is_empty() => {
                let subjects = clients.remove(rng.below(clients.len() as u64) as usize);
                interest.leave(&subjects, now);
                left.push((subjects, recent.end(), now));
            }
            _ => {
                let back = rng.pick(&left).filter(|_| !rng.one_in(3));
                let from = back.map(|it| EventCursor { life: rng.any(&[1, 1, 1, 1, 2]), ..it.1 });
                let subjects = back.map_or_else(|| patterns(rng), |it| it.0.clone());
                let since = |it: &Pattern| {
                    subscribed.iter().filter(|(all, _)| all.covers(it)).map(|it| *it.1).min()
                };
                let (since, end): (Vec<Option<u64>>, _) =
                    (subjects.iter().map(since).collect(), recent.end());
                let is_known = from.is_none_or(|from| {
                    from.life == 1
                        && since.iter().all(|it| it.is_some_and(|since| since < from.next))
                });
                let next = end.next + u64::from(since.contains(&None));
                let cursor = from.filter(|it| it.life == 1).unwrap_or(EventCursor { next, ..end });
                from.inspect(|_| {
                    mark(if is_known { "resumed without a gap" } else { "resumed with a gap" });
                });
                check_equal(
                    "a subscriber must get the right (cursor, whether nothing was missed)",
                    interest.listen(&subjects, from, &mut recent),
                    (cursor, is_known),
                )?;
                for (subject, since) in subjects.iter().zip(since) {
                    subscribed.entry(subject.clone()).or_insert(since.unwrap_or(end.next));
                }
                clients.push(subjects);
            }
        }
    }
    Ok(())
}

/// Checks that a subject's requested age covers its subscription, however many patterns there are
/// and however they overlap.
fn ages(rng: &mut Rng) -> Result<(), String> {
    let (mut speakers, mut since) = (WantedSubjects::default(), SortedMap::new());
    let all: Vec<_> = (0..6).map(|_| event(rng, 0, 0).subject.clone()).collect();
    for step in 1..10 {
        let (now, mut wanted) = (Time::ZERO.after_ms(1_000 * step), patterns(rng));
        let are_many = rng.one_in(8);
        if are_many {
            wanted.push("c.>".parse().expect("a pattern"));
            let more = (0..2 * PATTERNS).map(|at| format!("c.{at}").parse().expect("a pattern"));
            let before = [wanted.clone(), more.collect()].concat();
            speakers.want(&before, now);
        }
        speakers.want(&wanted, now);
        check_equal(
            "a poll must carry at most 128 subscription ages",
            speakers.ages(now, 0, None).len().max(2 * PATTERNS),
            2 * PATTERNS,
        )?;
        let (ages, new) = (speakers.ages(now, 5, None), speakers.ages(now, 5, Some(now)));
        let meant: Vec<_> =
            ages.iter().map(|(it, ms)| (it.clone(), if *ms == 5 { 0 } else { *ms })).collect();
        check_equal("a newly followed publisher must get age 0 for new subscriptions", new, meant)?;
        // A pattern retains its start time while another pattern covers it.
        since.retain(|entry: &Pattern, _| wanted.iter().any(|it| it.covers(entry)));
        for it in &wanted {
            since.entry(it.clone()).or_insert(step);
        }
        if are_many {
            // Beyond the limit, patterns are merged.
            let oldest = |it: &Pattern| {
                since.iter().filter(|entry| it.covers(entry.0)).map(|entry| *entry.1).min()
            };
            since = wanted.iter().filter_map(|it| Some((it.clone(), oldest(it)?))).collect();
        }
        for subject in &all {
            let age_ms = ages.iter().filter(|it| it.0.matches(subject)).map(|it| it.1).max();
            let meant = since
                .iter()
                .filter(|it| it.0.matches(subject))
                .map(|it| (step - it.1) * 1_000 + 5)
                .max();
            if age_ms < meant || age_ms.is_some() != meant.is_some() {
                return Err(format!(
                    "a subject's requested age must cover its subscription: {subject} expected at least {meant:?} ms, found {age_ms:?} ms"
                ));
            }
        }
    }
    Ok(())
}
