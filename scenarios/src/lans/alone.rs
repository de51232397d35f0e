//! One node alone, which hears anything at any moment: the [reference](super::reference) judges each step. And what only shows
//! in many draws or on other days: that moments are spread as they must be, and that tags tell meshes and days apart.

use std::collections::BTreeSet;

use quorate_core::hash::Hash;
use quorate_core::lan::{self, FIRST_MS, Lan, SPREAD_MS, Say};
use quorate_core::machine::{Time, WallTime};

use super::reference::Reference;
use crate::alone::drawn::Draws;

const STEPS: usize = 5_000;
const DAY_MS: u64 = 86_400_000;
/// So many nodes draw a moment.
const MANY: usize = 1_000;

#[derive(Clone, Copy)]
enum Kind {
    Lacks(bool),
    Hears(Say),
}

const KINDS: &[(Kind, usize)] = &[
    (Kind::Lacks(true), 6),
    (Kind::Lacks(false), 1),
    (Kind::Hears(Say::Who), 5),
    (Kind::Hears(Say::Here), 10),
];

pub(super) fn run(seed: u64) {
    let draws = &mut Draws::new(seed);
    let (mut lan, mut reference) = (Lan::default(), Reference::default());
    for _ in 0..STEPS {
        let (is_due, now, chance) = (draws.is_due(lan.deadline()), draws.now, draws.rng.next_u64());
        match draws.kind(KINDS) {
            _ if is_due => {}
            Kind::Lacks(somebody) => {
                lan.lacks(somebody, now, chance);
                reference.lacks(somebody, now);
            }
            Kind::Hears(said) => {
                lan.hear(said, now, chance);
                reference.heard(said, now);
            }
        }
        while let Some(said) = lan.due(now, draws.rng.next_u64()) {
            reference.said(said, now);
        }
        assert!(lan.deadline().is_none_or(|at| at > now), "its timer fires for ever");
        reference.wakes(lan.deadline());
    }
    are_spread(draws);
    tags_differ(draws);
}

/// Of nodes that have all heard the same, so many of a thousand speak in the latter part of the time that they have.
fn are_spread(draws: &mut Draws) {
    let mut count_late = |from_ms: u64, hears: fn(&mut Lan, u64)| {
        let moments = (0..MANY).filter_map(|_| {
            let mut lan = Lan::default();
            hears(&mut lan, draws.rng.next_u64());
            lan.deadline()
        });
        let moments: Vec<Time> = moments.collect();
        assert!(moments.iter().collect::<BTreeSet<_>>().len() > MANY / 3, "many speak at once");
        moments.iter().filter(|at| **at >= Time::ZERO.after_ms(from_ms)).count()
    };
    let answers: fn(&mut Lan, u64) = |lan, chance| lan.hear(Say::Who, Time::ZERO, chance);
    let counts = [
        (count_late(SPREAD_MS * 9 / 10, answers), 500),
        (count_late(SPREAD_MS * 8 / 10, answers), 750),
        (count_late(FIRST_MS / 2, |lan, chance| lan.lacks(true, Time::ZERO, chance)), 500),
        (
            count_late(FIRST_MS * 3 / 2, |lan, chance| {
                lan.lacks(true, Time::ZERO, 0);
                lan.due(Time::ZERO, chance);
            }),
            500,
        ),
        (
            count_late(lan::QUIET_MS + FIRST_MS / 2, |lan, chance| {
                lan.lacks(true, Time::ZERO, 0);
                lan.hear(Say::Here, Time::ZERO, chance);
            }),
            500,
        ),
    ];
    // That is over seven times what chance does as a rule.
    assert!(
        counts.iter().all(|(late, due)| late.abs_diff(*due) < 120),
        "late, and due: {counts:?}"
    );
}

/// Those whose clocks are less than a day apart know each other, and nobody else has their tag.
fn tags_differ(draws: &mut Draws) {
    let (day, store) = (1 + draws.rng.below(30_000), Hash::of(&draws.now.0.to_le_bytes()));
    for within_ms in [0, draws.rng.below(DAY_MS), DAY_MS - 1] {
        assert_eq!(lan::days(WallTime(day * DAY_MS + within_ms)), [day, day - 1, day + 1]);
    }
    assert_eq!(lan::days(WallTime::ZERO), [0, 0, 1]);
    let mut other = store;
    other.0[draws.below(32)] ^= 1;
    let all = [(store, day), (store, day + 1), (store, day + 256), (other, day)];
    let tags: BTreeSet<String> = all.iter().map(|(store, day)| lan::tag(store, *day)).collect();
    let is_one = |tag: &String| tag.len() == 32 && !store.to_string().starts_with(&tag[..16]);
    assert!(tags.len() == all.len() && tags.iter().all(is_one), "the tags are {tags:?}");
}
