//! Boundary tests of the accounting: the last byte that fits, and the first that does not.

use super::*;

/// Returns accounting state in which each of `owners` leases its own store.
fn accounting(owners: core::ops::Range<u8>) -> Accounting {
    let mut mirror = Mirror { accounting: Accounting::new(TERMS), now_ms: 0 };
    owners.for_each(|n| mirror.act(Action::Ask { owner: n, store: n, priority: 0 }));
    mirror.accounting
}

#[test]
fn a_token_grants_more_where_that_fits_and_never_less_than_was_promised() {
    for (others, granted, allowance) in
        [(0, Some(30), 30), (0, Some(5), 20), (0, None, 20), (2, Some(30), 30), (2, Some(31), 20)]
    {
        let accounting = accounting(0..others + 1);
        let bytes = accounting.allowance(&owner(0), granted.map(|units| units * UNIT));
        assert_eq!(bytes, allowance * UNIT, "{granted:?} with {others} other owners");
    }
    assert_eq!(
        accounting(0..0).allowance(&owner(9), Some(5)),
        5,
        "a new owner gets what its token grants"
    );
}

#[test]
fn a_new_store_needs_room_in_its_owners_quota_and_on_the_disk() {
    let mut accounting = accounting(0..1);
    let (new, old) = (founding(8).store(), founding(7).store());
    let may = |accounting: &Accounting, store, granted| {
        accounting.may_lease(&owner(1), store, Some(granted))
    };
    assert_eq!(may(&accounting, &new, UNIT), Ok(()));
    assert_eq!(may(&accounting, &new, UNIT - 1), Err(Refusal::OverQuota));
    // An unleased store takes up the rest of the disk.
    accounting.hold(founding(7), Vec::new(), 0);
    for (bytes, result) in [(68 * UNIT, Ok(())), (68 * UNIT + 1, Err(Refusal::Full))] {
        accounting.measure(&old, bytes);
        assert_eq!(may(&accounting, &new, UNIT), result);
        assert_eq!(
            may(&accounting, &old, 69 * UNIT),
            Err(Refusal::Full),
            "only 50 units are unreserved"
        );
        assert_eq!(
            accounting.may_lease(&owner(0), &founding(0).store(), None),
            Ok(()),
            "an existing lease can be renewed"
        );
    }
    accounting.measure(&old, 50 * UNIT);
    assert_eq!(may(&accounting, &old, 50 * UNIT), Ok(()));
}

#[test]
fn a_collection_begins_above_nine_tenths_and_ends_at_eight() {
    let mut accounting = accounting(0..0);
    accounting.hold(founding(0), Vec::new(), 0);
    accounting.hold(founding(1), Vec::new(), 1);
    let (first, second) = (founding(0).store(), founding(1).store());
    accounting.measure(&second, 7 * UNIT);
    for (bytes, is_crowded) in [(56 * UNIT, false), (56 * UNIT + 1, true)] {
        accounting.measure(&first, bytes);
        assert_eq!(accounting.is_crowded(), is_crowded);
    }
    assert_eq!((TERMS.high_bytes(), TERMS.low_bytes()), (63 * UNIT, 56 * UNIT));
    let evicted = |accounting: &Accounting, low_bytes| {
        accounting.plan(low_bytes).iter().map(|going| going.store).collect::<Vec<_>>()
    };
    assert_eq!(
        evicted(&accounting, 7 * UNIT),
        [first],
        "the least recently used store is evicted first"
    );
    assert_eq!(evicted(&accounting, 7 * UNIT - 1), [first, second]);
    // A store that is already marked for removal does not count.
    accounting.leave(&first, Some(Leaving { at_ms: 9, reason: Reason::Unleased }));
    assert_eq!((accounting.staying_bytes(), accounting.next_gone()), (7 * UNIT, Some((9, first))));
    assert!(!accounting.is_crowded() && evicted(&accounting, 7 * UNIT).is_empty());
}

#[test]
fn last_use_is_updated_once_an_hour() {
    let mut accounting = accounting(0..1);
    let store = founding(0).store();
    for (now_ms, noted) in [(3_599_999, 0), (3_600_000, 3_600_000), (7_199_999, 3_600_000)] {
        accounting.touch(&store, now_ms);
        assert_eq!(accounting.get(&store).map(|held| held.active_ms), Some(noted));
    }
}

#[test]
fn a_lowered_quota_applies_at_once_and_survives_revoked_trust() {
    let mut accounting = accounting(0..1);
    accounting.measure(&founding(0).store(), 9 * UNIT);
    for (units, is_over) in [(9, false), (8, true), (9, false)] {
        accounting.trust(owner(0), Some(Trust { quota_bytes: Some(units * UNIT) }));
        assert_eq!(accounting.over_quota.contains(&owner(0)), is_over);
        assert_eq!(accounting.reserved_bytes(), units * UNIT);
    }
    accounting.trust(owner(0), None);
    assert!(accounting.trusted().is_empty());
    assert_eq!(accounting.account(&owner(0)).map(|has| has.quota_bytes), Some(9 * UNIT));
}

#[test]
fn an_owners_share_takes_a_store_at_least() {
    let share = |quota_bytes| Terms::of(quota_bytes).owner_quota_bytes;
    assert_eq!([9, 10, 11].map(|n| share(n * UNIT)), [UNIT, UNIT, 11 * UNIT / 10]);
}
