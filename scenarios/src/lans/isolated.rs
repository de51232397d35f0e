//! Tests one node in isolation, with any packet at any time; the [reference](super::reference)
//! model checks each step. Also checks that send times have the right distribution, and that tags
//! differ between meshes and days.

use quorate_core::hash::Hash;
use quorate_core::lan::{self, FIRST_MS, Lan, LanPacket, SPREAD_MS};
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{Time, WallTime};

use super::reference::LanReference;
use crate::random_input::RandomInput;

const STEPS: usize = 5_000;
const DAY_MS: u64 = 86_400_000;
/// Number of send times sampled for each distribution.
const MANY: usize = 1_000;

#[derive(Clone, Copy)]
enum LanInput {
    Lacks(bool),
    Hears(LanPacket),
}

const KINDS: &[(LanInput, usize)] = &[
    (LanInput::Lacks(true), 6),
    (LanInput::Lacks(false), 1),
    (LanInput::Hears(LanPacket::Who), 5),
    (LanInput::Hears(LanPacket::Here), 10),
];

pub(super) fn run(seed: u64) {
    let draws = &mut RandomInput::new(seed);
    let (mut lan, mut reference) = (Lan::default(), LanReference::default());
    for _ in 0..STEPS {
        let (is_due, now, chance) = (draws.is_due(lan.deadline()), draws.now, draws.rng.next_u64());
        match draws.kind(KINDS) {
            _ if is_due => {}
            LanInput::Lacks(is_missing) => {
                lan.lacks(is_missing, now, chance);
                reference.lacks(is_missing, now);
            }
            LanInput::Hears(packet) => {
                lan.hear(packet, now, chance);
                reference.on_received(packet, now);
            }
        }
        while let Some(packet) = lan.due(now, draws.rng.next_u64()) {
            reference.on_sent(packet, now);
        }
        assert!(
            lan.deadline().is_none_or(|at| at > now),
            "a tick must move the deadline into the future: the timer would fire forever"
        );
        reference.wakes(lan.deadline());
    }
    are_spread(draws);
    tags_differ(draws);
}

/// Checks, for nodes with identical input, how many of 1,000 send in the later part of the allowed
/// interval.
fn are_spread(draws: &mut RandomInput) {
    let mut count_late = |from_ms: u64, hears: fn(&mut Lan, u64)| {
        let moments = (0..MANY).filter_map(|_| {
            let mut lan = Lan::default();
            hears(&mut lan, draws.rng.next_u64());
            lan.deadline()
        });
        let moments: Vec<Time> = moments.collect();
        assert!(
            moments.iter().collect::<SortedSet<_>>().len() > MANY / 3,
            "send times must be spread out: too many nodes send at the same instant"
        );
        moments.iter().filter(|at| **at >= Time::ZERO.after_ms(from_ms)).count()
    };
    let answers: fn(&mut Lan, u64) = |lan, chance| lan.hear(LanPacket::Who, Time::ZERO, chance);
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
                lan.hear(LanPacket::Here, Time::ZERO, chance);
            }),
            500,
        ),
    ];
    // The tolerance is more than seven standard deviations.
    assert!(
        counts.iter().all(|(late, due)| late.abs_diff(*due) < 120),
        "send times must follow the specified distribution: late senders per 1,000 (found, expected): {counts:?}"
    );
}

/// Checks that nodes whose clocks are less than a day apart recognize each other, and that other
/// stores and days have other tags.
fn tags_differ(draws: &mut RandomInput) {
    let (day, store) = (1 + draws.rng.below(30_000), Hash::of(&draws.now.0.to_le_bytes()));
    for within_ms in [0, draws.rng.below(DAY_MS), DAY_MS - 1] {
        assert_eq!(
            lan::days(WallTime(day * DAY_MS + within_ms)),
            [day, day - 1, day + 1],
            "discovery must accept today, yesterday and tomorrow"
        );
    }
    assert_eq!(
        lan::days(WallTime::ZERO),
        [0, 0, 1],
        "a clock at zero must not make a day negative"
    );
    let mut other = store;
    other.0[draws.below(32)] ^= 1;
    let all = [(store, day), (store, day + 1), (store, day + 256), (other, day)];
    let tags: SortedSet<String> = all.iter().map(|(store, day)| lan::tag(store, *day)).collect();
    let is_one = |tag: &String| tag.len() == 32 && !store.to_string().starts_with(&tag[..16]);
    assert!(
        tags.len() == all.len() && tags.iter().all(is_one),
        "tags must be distinct, 32 characters long and not reveal the store id: found {tags:?}"
    );
}
