use alloc::format;

use super::*;

const PEER: NodeId = NodeId([1; 32]);
const LIAR: NodeId = NodeId([6; 32]);

fn anyone(addr: &str) -> Target {
    Target { addr: addr.into(), expected: None }
}

fn only(addr: &str, node: NodeId) -> Target {
    Target { addr: addr.into(), expected: Some(node) }
}

/// Adds `count` false addresses from the peer `told_by`. Returns how many were accepted.
fn lie(dials: &mut Dials, told_by: u8, count: usize, now: Time) -> usize {
    let lies = (0..count).map(|n| only(&format!("{told_by}-{n}"), PEER));
    lies.filter(|lie| dials.add_unverified(lie.clone(), NodeId([told_by; 32]), now).is_ok()).count()
}

fn dials(addr: &str) -> Dials {
    let mut dials = Dials::default();
    dials.add(anyone(addr), Time::ZERO).unwrap();
    assert_eq!(dials.due(Time::ZERO, |_| false), [anyone(addr)]);
    dials
}

#[test]
fn failures_wait_longer_and_longer_up_to_a_bound() {
    let mut dials = dials("a");
    let (mut now, mut last) = (Time::ZERO, 0);
    for _ in 0..40 {
        dials.failed(&anyone("a"), "gone", now, u64::MAX / 7);
        let at = dials.deadline().unwrap();
        let pause = at.since_us(now);
        assert!((BACKOFF_MIN_MS * 500..=BACKOFF_MAX_MS * 1_000).contains(&pause), "{pause}");
        assert!(pause * 2 >= last, "{pause} after {last}");
        assert!(
            dials.due(Time(at.0 - 1), |_| false).is_empty(),
            "the address should not be due yet"
        );
        assert_eq!(dials.due(at, |_| false).len(), 1);
        (now, last) = (at, pause);
    }
    assert!(last >= BACKOFF_MAX_MS * 500, "the backoff grew only to {last}");
    dials.failed(&anyone("a"), "gone", now, 0);
    dials.reset_backoff(PEER, now);
    assert!(dials.deadline().unwrap() > now, "the node at this address is not known yet");
    dials.reached(&anyone("a"), PEER);
    dials.lost(PEER, now, now, 0);
    dials.reset_backoff(PEER, now);
    assert_eq!(dials.deadline(), Some(now));
}

#[test]
fn a_linked_peer_is_not_dialled_until_its_link_is_lost() {
    let mut dials = dials("a");
    assert!(dials.reached(&anyone("a"), PEER));
    assert_eq!(dials.deadline(), None);
    dials.lost(NodeId([2; 32]), Time::ZERO, Time(5), 0);
    assert_eq!(dials.deadline(), None, "losing another peer's link should have no effect");
    dials.lost(PEER, Time::ZERO, Time(5), 0);
    let at = dials.deadline().unwrap();
    assert!(
        dials.due(at, |peer| *peer == PEER).is_empty(),
        "the peer has already connected inbound"
    );
    assert_eq!(dials.deadline(), None);
}

#[test]
fn a_peer_is_unreachable_once_every_address_has_failed() {
    let mut dials = Dials::default();
    assert!(!dials.is_unreachable(PEER), "the peer has no known address");
    for addr in ["a", "b"] {
        dials.add(only(addr, PEER), Time::ZERO).unwrap();
    }
    assert_eq!(dials.due(Time::ZERO, |_| false).len(), 2);
    dials.failed(&only("a", PEER), "gone", Time::ZERO, 0);
    assert!(!dials.is_unreachable(PEER), "the peer may still answer at its other address");
    dials.failed(&only("b", PEER), "gone", Time::ZERO, 0);
    assert!(dials.is_unreachable(PEER));
    dials.reached(&only("b", PEER), PEER);
    assert!(!dials.is_unreachable(PEER));
}

#[test]
fn a_released_peer_is_redialled_after_a_delay() {
    let mut dials = dials("a");
    dials.reached(&anyone("a"), PEER);
    dials.add(only("b", PEER), Time::ZERO).unwrap();
    dials.lost(PEER, Time::ZERO, Time::ZERO, 0);
    dials.release(PEER, Time::ZERO);
    assert_eq!(dials.deadline(), Some(Time::ZERO.after_ms(RELEASED_MS)));
    assert_eq!(dials.due(Time::ZERO.after_ms(RELEASED_MS), |_| false), [anyone("a")]);
    assert!(dials.unreached().is_empty(), "a released address should not be reported as failing");
}

#[test]
fn addresses_and_attempts_are_bounded() {
    let mut dials = Dials::default();
    for n in 0..MAX_DIALS {
        dials.add(anyone(&format!("a{n}")), Time::ZERO).unwrap();
    }
    assert!(dials.add(anyone("one more"), Time::ZERO).is_err());
    let due = dials.due(Time::ZERO, |_| false);
    assert_eq!(due.len(), MAX_ATTEMPTS);
    assert_eq!(dials.deadline(), None, "no new attempt should start until one ends");
    dials.failed(&due[0], "gone", Time::ZERO, 0);
    assert_eq!(dials.due(Time::ZERO, |_| false).len(), 1);
}

#[test]
fn the_failing_address_of_a_moving_peer_is_evicted() {
    let mut dials = Dials::default();
    for n in 0..MAX_CONFIGURED_PER_PEER {
        dials.add(only(&format!("a{n}"), PEER), Time::ZERO).unwrap();
    }
    dials.due(Time::ZERO, |_| false);
    dials.failed(&only("a3", PEER), "gone", Time::ZERO, 0);
    dials.add(only("new", PEER), Time::ZERO).unwrap();
    assert!(!dials.reached(&only("a3", PEER), PEER));
    assert!(dials.reached(&only("a4", PEER), PEER) && dials.reached(&only("new", PEER), PEER));
}

#[test]
fn a_dial_error_is_reported_once_until_a_link_is_stable() {
    let mut dials = dials("a");
    let a = anyone("a");
    let last_error = |dials: &Dials| dials.unreached().pop().map(|one| one.error);
    assert!(dials.failed(&a, "refused", Time::ZERO, 0));
    assert!(!dials.failed(&a, "silent", Time::ZERO, 0));
    assert_eq!(last_error(&dials).as_deref(), Some("silent"));
    // The peer answers, but then rejects this node.
    dials.reached(&a, PEER);
    assert_eq!(last_error(&dials), None);
    dials.lost(PEER, Time::ZERO, Time(5), 0);
    assert!(dials.record_link_error(PEER, "another mesh").is_empty());
    assert_eq!(last_error(&dials).as_deref(), Some("another mesh"));
    dials.reached(&a, PEER);
    dials.lost(PEER, Time::ZERO, Time::ZERO.after_ms(2 * BACKOFF_MAX_MS), 0);
    assert_eq!(last_error(&dials), None);
    assert_eq!(dials.record_link_error(PEER, "dead"), ["a"]);
    // Failures of unverified addresses are not reported.
    dials.add_unverified(only("b", LIAR), PEER, Time::ZERO).unwrap();
    assert!(!dials.failed(&only("b", LIAR), "refused", Time::ZERO, 0));
}

#[test]
fn a_removed_peer_is_forgotten_wherever_it_was_expected() {
    let mut dials = Dials::default();
    dials.add(only("a", PEER), Time::ZERO).unwrap();
    dials.add_unverified(only("b", PEER), LIAR, Time::ZERO).unwrap();
    dials.add(only("b", LIAR), Time::ZERO).unwrap();
    assert_eq!(dials.due(Time::ZERO, |_| false).len(), 3);
    dials.remove(PEER);
    dials.lost(PEER, Time::ZERO, Time(5), 0);
    assert_eq!(dials.deadline(), None);
    // An attempt that was in progress completes after the removal.
    assert!(!dials.reached(&only("a", PEER), PEER));
    dials.failed(&only("b", PEER), "gone", Time(5), 0);
    assert_eq!(dials.deadline(), None);
    assert!(
        dials.reached(&only("b", LIAR), LIAR),
        "another peer is still expected at this address"
    );
}

#[test]
fn unverified_addresses_do_not_displace_configured_or_verified_ones() {
    let mut dials = dials("a");
    assert!(dials.reached(&anyone("a"), PEER));
    dials.add_unverified(only("a", LIAR), LIAR, Time::ZERO).unwrap();
    dials.add_unverified(only("true", PEER), LIAR, Time::ZERO).unwrap();
    assert_eq!(dials.due(Time::ZERO, |_| false).len(), 2);
    assert!(dials.reached(&only("true", PEER), PEER));
    // Fill the table with false addresses.
    let accepted: usize = (10..100).map(|liar| lie(&mut dials, liar, 100, Time::ZERO)).sum();
    assert_eq!(accepted, MAX_HEARSAY - 2);
    assert!(dials.add_unverified(only("b", PEER), LIAR, Time::ZERO).is_err());
    dials.add(anyone("later"), Time::ZERO).unwrap();
    assert_eq!(
        dials.due(Time::ZERO, |_| false)[0],
        anyone("later"),
        "configured addresses should be dialled first"
    );
    dials.lost(PEER, Time::ZERO, Time::ZERO, 0);
    let later = dials.due(Time(BACKOFF_MIN_MS * 1_000), |_| false);
    assert_eq!(
        later,
        [anyone("a"), only("true", PEER)],
        "pending attempts to false addresses should not delay these"
    );
}

#[test]
fn unverified_addresses_are_limited_per_peer_and_expire() {
    let mut dials = Dials::default();
    assert_eq!(lie(&mut dials, 6, 100, Time::ZERO), MAX_HEARSAY_PER_PEER);
    assert_eq!(lie(&mut dials, 7, 1, Time::ZERO), 1, "each peer should have its own quota");
    let tried = dials.due(Time::ZERO, |_| false);
    assert_eq!(tried.len(), MAX_UNVERIFIED_ATTEMPTS);
    assert_eq!(
        dials.deadline(),
        None,
        "no unverified address should be dialled until an attempt ends"
    );
    assert!(dials.reached(&tried[0], PEER));
    assert_eq!(lie(&mut dials, 6, 1, Time::ZERO), 1, "a known address should be accepted again");
    let over = Time::ZERO.after_ms(UNVERIFIED_EXPIRY_MS);
    for target in &tried[1..] {
        dials.failed(target, "gone", over, 0);
    }
    assert!(dials.due(over, |_| false).is_empty(), "unverified addresses should have expired");
    dials.lost(PEER, Time::ZERO, over, 0);
    let again = dials.due(over.after_ms(BACKOFF_MIN_MS), |_| false);
    assert_eq!(again, tried[..1], "a verified address should not expire");
}

#[test]
fn an_unverified_address_that_is_also_configured_does_not_expire() {
    let mut dials = Dials::default();
    dials.add_unverified(only("a", PEER), LIAR, Time::ZERO).unwrap();
    dials.add(only("a", PEER), Time::ZERO).unwrap();
    let over = Time::ZERO.after_ms(UNVERIFIED_EXPIRY_MS);
    assert_eq!(dials.due(over, |_| false), [only("a", PEER)]);
}
