//! Interleavings that are too rare for a seed to find reliably.

use super::*;

const NOW: Time = Time::ZERO;

fn id(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn joiner(me: u8) -> Joiner<u8> {
    Joiner::new(id(me), &["c".into(), "a".into(), "b".into()], true, Stage::Alone, NOW)
}

/// Returns the attempts that are due, for the addresses `a`, `b` and `c`.
fn attempts(joiner: &mut Joiner<u8>, now: Time) -> Vec<u64> {
    let attempt = |action| match action {
        Action::Send { attempt, .. } => attempt,
        other => panic!("unexpected {other:?}"),
    };
    core::iter::from_fn(|| joiner.poll(now)).map(attempt).collect()
}

/// Answers one round as these unjoined nodes would.
fn round(joiner: &mut Joiner<u8>, nodes: [u8; 3], now: Time) {
    for (attempt, node) in attempts(joiner, now).into_iter().zip(nodes) {
        let response = Response::Unjoined { plan: joiner.plan };
        joiner.on_response(attempt, Some(id(node)), response, now);
    }
}

#[test]
fn two_equal_rounds_found_a_mesh() {
    let mut founder = joiner(1);
    round(&mut founder, [1, 2, 3], NOW);
    round(&mut founder, [1, 2, 3], NOW);
    assert_eq!(founder.poll(NOW), Some(Action::Found));
    assert!(matches!(founder.on_request(Request::Join, NOW), Some(Response::Unavailable(_))));
}

#[test]
fn a_machine_replaced_between_the_rounds_must_be_confirmed_again() {
    let mut founder = joiner(1);
    round(&mut founder, [1, 2, 3], NOW);
    round(&mut founder, [1, 2, 4], NOW);
    round(&mut founder, [1, 2, 4], NOW);
    assert_eq!(founder.poll(NOW), Some(Action::Found));
}

#[test]
fn two_addresses_of_one_node_do_not_count_twice() {
    let mut founder = joiner(1);
    (0..5).for_each(|second| round(&mut founder, [1, 2, 2], NOW.after_ms(1_000 * second)));
    assert!(!founder.confirming && !founder.storing);
}

#[test]
fn a_ticket_requested_before_the_confirmation_is_ignored() {
    let mut node = joiner(2);
    let early = attempts(&mut node, NOW);
    node.on_request(Request::Confirm, NOW);
    node.on_response(early[0], Some(id(9)), Response::Ticket(7), NOW);
    assert_eq!(node.poll(NOW), None);
}

#[test]
fn a_node_gives_up_only_if_all_other_seeds_keep_refusing() {
    let refused = Response::Refused(Refusal::Credential);
    for (last, expected) in [
        (refused.clone(), Some(Action::GiveUp(Refusal::Credential))),
        (Response::Unavailable("down".into()), None),
    ] {
        let mut node = joiner(1);
        for now in [NOW, NOW.after_ms(GIVE_UP_MS)] {
            let responses = [(1, refused.clone()), (2, refused.clone()), (3, last.clone())];
            for (attempt, (from, response)) in attempts(&mut node, now).into_iter().zip(responses) {
                node.on_response(attempt, Some(id(from)), response, now);
            }
        }
        assert_eq!(node.poll(NOW.after_ms(GIVE_UP_MS)), expected);
    }
}

#[test]
fn a_restarted_seed_finds_its_own_address_before_it_enrolls() {
    let seeds = ["a".into(), "b".into()];
    let mut node = Joiner::<u8>::new(id(2), &seeds, true, Stage::Enrolling, NOW);
    let request = |action| match action {
        Some(Action::Send { request, attempt, .. }) => (request, attempt),
        other => panic!("unexpected {other:?}"),
    };
    for from in [1, 2] {
        let (sent, attempt) = request(node.poll(NOW));
        assert_eq!(sent, Request::Probe);
        node.on_response(attempt, Some(id(from)), Response::Unavailable(String::new()), NOW);
    }
    assert_eq!(request(node.poll(NOW.after_ms(1_000))).0, Request::Enroll { voter: true });
}

#[test]
fn an_objection_stops_only_a_founder_without_other_seeds() {
    let mut alone = Joiner::<u8>::new(id(1), &["a".into()], true, Stage::Alone, NOW);
    alone.await_objections();
    let later = NOW.after_ms(2 * OBJECTION_INTERVAL_MS);
    assert_eq!(alone.poll(later), None);
    alone.on_objection(later);
    assert_eq!(alone.poll(later), Some(Action::GiveUp(Refusal::AddressTaken)));

    let mut one_of_three = joiner(1);
    one_of_three.await_objections();
    one_of_three.on_objection(NOW);
    assert_eq!(attempts(&mut one_of_three, NOW).len(), 3);
}
