use alloc::format;
use alloc::vec;

use quorate_machine::WallTime;
use quorate_store::identity::{Identity, verify};
use quorate_store::store::{Change, Founding, Store};

use super::*;

/// Builds a store with a chain of `length` entries, which forks from the default chain at entry
/// `other`.
fn forked_store(length: u64, other: u64) -> Store {
    let identity = Identity::from_seed([1; 32]);
    let founding = Founding { founder: identity.id(), nonce: [0; 16] };
    let mut store = Store::new(identity.id(), founding, verify, 0);
    for n in 1..=length {
        let value = format!("{} {n}", if n < other { "one" } else { "other" });
        let put = Change::Put { key: "key".into(), value: value.into() };
        let written = store.write(&identity, &[put], WallTime(1_000 + n), &mut Vec::new());
        assert_eq!(written.map(|link| link.seq), Ok(n));
    }
    store
}

fn chain(store: &Store) -> &Chain {
    store.chains().of(&Identity::from_seed([1; 32]).id()).expect("the author has written entries")
}

/// Exchanges points until one side finds the first difference. Returns its sequence number and the
/// number of messages.
fn bisect(sides: [&Chain; 2], seen_at: u64) -> (u64, usize) {
    let mut points = begin(sides[0], seen_at);
    for messages in 1.. {
        assert!(points.len() <= MAX_POINTS && points.iter().all(|(seq, _)| *seq <= seen_at));
        match answer(sides[messages % 2], &points) {
            Answer::Found(seq) => return (seq, messages),
            Answer::Points(closer) => {
                let ends = |points: &[(u64, [u8; 16])]| (points[0].0, points[points.len() - 1].0);
                let ((low, high), (from, to)) = (ends(&closer), ends(&points));
                assert!(high < to || high == to && from < low, "{closer:?} after {points:?}");
                points = closer;
            }
            Answer::Nothing => panic!("the chains differ, but no difference was found: {points:?}"),
        }
    }
    unreachable!("the loop ends only by returning")
}

#[test]
fn the_first_difference_is_found_in_a_few_messages() {
    const LENGTH: u64 = 400;
    let one = forked_store(LENGTH, u64::MAX);
    for first in [1, 16, 33, 250, LENGTH] {
        let other = forked_store(LENGTH, first);
        for seen_at in [first, first.midpoint(LENGTH), LENGTH] {
            for sides in [[&one, &other], [&other, &one]] {
                let (found, messages) = bisect(sides.map(chain), seen_at);
                assert_eq!(found, first, "seen at {seen_at}");
                // Each message compares sixteen positions.
                assert!(messages <= 3, "{messages} messages from {seen_at} to {first}");
            }
        }
    }
}

#[test]
fn matching_or_invalid_points_get_no_reply() {
    let (store, other) = (forked_store(40, u64::MAX), forked_store(40, 20));
    let (ours, theirs) = (chain(&store), chain(&other));
    assert_eq!(answer(ours, &begin(ours, 40)), Answer::Nothing);
    let differs = |seq| (seq, [0; 16]);
    assert_eq!(answer(ours, &[differs(1)]), Answer::Found(1));
    // Positions beyond the local chain cannot be compared.
    assert_eq!(answer(ours, &[differs(41)]), Answer::Nothing);
    for nonsense in [vec![], vec![differs(2), differs(1)], vec![differs(1), differs(1)]] {
        assert_eq!(answer(ours, &nonsense), Answer::Nothing);
    }
    let many: Vec<_> = (1..).take(MAX_POINTS + 1).map(differs).collect();
    assert_eq!(answer(ours, &many), Answer::Nothing);
    assert_ne!(answer(ours, &many[..MAX_POINTS]), Answer::Nothing);
    // The search does not go below a position that already matches.
    let agrees = (10, theirs.get(10).expect("the chain has entry 10").hash.prefix());
    let Answer::Points(closer) = answer(ours, &[agrees, differs(30)]) else {
        panic!("the search should continue");
    };
    assert!(closer[0].0 == 10 && closer.iter().all(|(seq, _)| *seq <= 30), "{closer:?}");
}
