//! Exports, restores, and the revisions at which recovered and restored clusters start.

use quorate_machine::WallTime;

use super::super::recovery::next_generation;
use super::*;
use crate::registry::Item;

const FIRST: u64 = 7 * GENERATION + 5;
const DAY_MS: u64 = 86_400_000;
const NOW: WallTime = WallTime(1_800_000_000_000);

fn item(key: &'static str) -> Item {
    Item {
        key: b(key),
        value: b("v"),
        create_revision: 3,
        mod_revision: 9,
        version: 2,
        lease: None,
    }
}

fn restore(net: &mut Net, ticket: u64) {
    let leased = Item { lease: Some(2), ..item("leased") };
    let state = InitialState::new([item("b"), leased, item("a")], FIRST).unwrap();
    net.step(0, Input::Command(Command::Restore { ticket, state }));
    net.run_ms(1_000);
}

fn items(net: &Net, n: usize) -> Vec<Item> {
    net.hosts[n].cluster.export().unwrap().items().collect()
}

#[test]
fn a_restored_cluster_has_the_keys_without_leases_and_passes_them_on() {
    let mut net = Net::new(2, Config::default());
    restore(&mut net, 1_000);
    assert!(net.hosts[0].answers[&1_000].is_ok());
    assert!(net.ask(0, 5_000, Request::Add { node: id(1), seat: MemberRole::Voter }).is_ok());
    net.assert_equal();
    assert_eq!(items(&net, 1), [item("a"), item("b")]);
    assert!(net.lease(1, 1_000) > FIRST);
    restore(&mut net, 1_001);
    assert!(matches!(net.hosts[0].answers[&1_001], Err(Error::InCluster(_))));
}

#[test]
fn a_crash_after_any_record_of_a_restore_leaves_all_or_nothing() {
    for count in 0..=4 {
        let mut net = Net::new(1, Config::default());
        restore(&mut net, 1_000);
        net.crash(0);
        net.hosts[0].records.truncate(count);
        net.hosts[0].begins = 0;
        net.restart(0);
        assert_eq!(net.hosts[0].cluster.id().is_some(), count >= 3, "{count} records");
        restore(&mut net, 1_001);
        net.crash(0);
        net.restart(0);
        net.run_ms(1_000);
        assert_eq!(items(&net, 0), [item("a"), item("b")], "{count} records");
        assert!(net.put(0, "k").is_ok());
    }
}

#[test]
fn invalid_items_are_refused() {
    let invalid = [
        vec![item("a"), item("a")],
        vec![item("")],
        vec![Item { mod_revision: u64::MAX, ..item("a") }],
        vec![Item { version: 0, ..item("a") }],
        vec![Item { version: 8, ..item("a") }],
        vec![Item { create_revision: 10, ..item("a") }],
        vec![Item { value: vec![0; registry::kv::MAX_VALUE_BYTES + 1].into(), ..item("a") }],
    ];
    for (case, items) in invalid.into_iter().enumerate() {
        assert!(InitialState::new(items, FIRST).is_err(), "case {case}");
    }
    assert!([0, MAX_REVISION].into_iter().all(|first| InitialState::new([], first).is_err()));
}

#[test]
fn a_restarted_node_without_a_majority_exports_what_its_log_holds() {
    let mut net = Net::cluster(3);
    assert!(net.put(0, "k").is_ok());
    net.assert_equal();
    (0..3).for_each(|n| net.crash(n));
    net.restart(0);
    assert_eq!(items(&net, 0), []);
    assert_eq!(net.hosts[0].cluster.export_uncommitted().unwrap().size().0, 1);
}

#[test]
fn a_restore_starts_above_everything_that_the_backup_can_have_led_to() {
    let after = |ms: u64| WallTime(NOW.0 + ms);
    let first = |revision, now| first_revision_after_restore(revision, NOW, now).unwrap();
    for revision in [0, 12_345, 3 * GENERATION, first(0, NOW), first(0, NOW) + GENERATION / 2] {
        for elapsed_ms in [0, 1, DAY_MS, 3_650 * DAY_MS] {
            // Assume 100,000 entries per second, and a recovery at the last moment.
            let reached = revision + 100 * elapsed_ms;
            assert!(first(revision, after(elapsed_ms)) > next_generation(reached));
            let again = first(revision, after(2 * elapsed_ms + 1));
            assert!(again > first(revision, after(elapsed_ms)) + 100 * (elapsed_ms + 1));
            assert!(next_generation(reached) >= reached + GENERATION / 2);
        }
        assert_eq!(first(revision, WallTime::ZERO), first(revision, NOW), "an unset clock");
    }
    assert_eq!(first_revision_after_restore(0, NOW, WallTime(u64::MAX)), None);
    assert_eq!(first_revision_after_restore(MAX_REVISION, NOW, NOW), None);
}

#[test]
fn short_revisions_have_fourteen_digits_and_keep_restores_in_order() {
    let taken = WallTime(1_800_000_000_000);
    let first = |revision, after_ms| {
        crate::cluster::short_first_revision(revision, taken, WallTime(taken.0 + after_ms)).unwrap()
    };
    for revision in [12_345, first(0, 0)] {
        for elapsed_ms in [0, DAY_MS, 3_650 * DAY_MS] {
            assert!(first(revision, elapsed_ms) > next_generation(revision + 100 * elapsed_ms));
            assert!(first(revision, elapsed_ms + 1) >= first(revision, elapsed_ms) + 100);
            assert!(first(revision, elapsed_ms) < 100_000_000_000_000);
        }
    }
}
