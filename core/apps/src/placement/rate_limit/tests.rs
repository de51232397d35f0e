use alloc::collections::BTreeMap;

use super::*;

fn at(ms: u64) -> Time {
    Time(ms * 1_000)
}

/// Exhausts the allowance. `postponed` is whether more moves are waiting.
fn use_up(pace: &mut Pace, postponed: bool) {
    let left = Allowance { leaving: 0, better: 0 };
    pace.planned(&Plan { tables: BTreeMap::new(), left, postponed, opens_ms: None });
}

#[test]
fn the_allowance_is_replenished_after_an_interval() {
    let mut pace = Pace::begin(at(0));
    // A new placer makes no optional moves, because some nodes may be down only briefly.
    assert_eq!(pace.allowance(at(0)), Allowance { leaving: LEAVING, better: 0 });
    use_up(&mut pace, true);
    assert_eq!(pace.deadline(), Some(at(LEAVING_PAUSE_MS)));
    assert_eq!(pace.allowance(at(LEAVING_PAUSE_MS - 1)).leaving, 0);
    assert_eq!(pace.allowance(at(LEAVING_PAUSE_MS)), Allowance { leaving: LEAVING, better: 0 });
    use_up(&mut pace, true);
    assert_eq!(pace.allowance(at(2 * LEAVING_PAUSE_MS - 1)).leaving, 0);
    assert_eq!(pace.allowance(at(BETTER_PAUSE_MS - 1)).better, 0);
    assert_eq!(pace.allowance(at(BETTER_PAUSE_MS)).better, BETTER);
    use_up(&mut pace, false);
    assert_eq!(pace.deadline(), None, "no move is waiting");
    assert_eq!(pace.allowance(at(2 * BETTER_PAUSE_MS - 1)).better, 0);
    assert_eq!(pace.allowance(at(2 * BETTER_PAUSE_MS)).better, BETTER);
}

#[test]
fn optional_moves_wait_until_membership_is_stable() {
    let mut pace = Pace::begin(at(0));
    assert_eq!(pace.allowance(at(BETTER_PAUSE_MS)).better, BETTER);
    pace.disturbed(at(BETTER_PAUSE_MS + 1));
    let quiet = 2 * BETTER_PAUSE_MS + 1;
    let before = pace.allowance(at(quiet - 1));
    assert_eq!(
        before,
        Allowance { leaving: LEAVING, better: 0 },
        "moves off ineligible nodes are still allowed"
    );
    assert_eq!(pace.allowance(at(quiet)).better, BETTER);
}
