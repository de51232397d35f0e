use alloc::collections::{BTreeMap, BTreeSet};

use quorate_machine::sorted::SortedSet;

use super::*;
use crate::record::encode;
use crate::service::{Instance, Service, key};
use crate::values::Id;

const WITHIN_MS: u64 = 1_000;

fn at(ms: u64) -> Time {
    Time::default().after_ms(ms)
}

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

/// Returns a catalogue of `web` instances, each given by its node number, whether it is external,
/// and its state.
fn catalog(all: &[(u8, bool, State)]) -> Catalog {
    let mut catalog = Catalog::default();
    for (node, registered, state) in all {
        let service = Service {
            port: 80 + u16::from(*node),
            tags: BTreeSet::new(),
            meta: BTreeMap::new(),
            address: None,
        };
        let instance = Instance {
            node: Id(NodeId([*node; 32])),
            app: (!registered).then(|| name("shop")),
            address: "192.0.2.1".to_string(),
            service,
            state: *state,
            why: String::new(),
            ttl: None,
            origin: None,
        };
        let key = key(&name("web"), &node.to_string());
        catalog.take(1, key.as_bytes(), Some(&encode(&instance)));
    }
    catalog
}

fn call(may_repeat: bool) -> Call {
    Call::new(name("web"), at(WITHIN_MS), may_repeat)
}

/// Returns the ID of the instance to call, and panics for any other action.
fn target_id(next: Next) -> String {
    match next {
        Next::Ask(target) => {
            assert_eq!(target.port, 80 + target.id.parse::<u16>().unwrap());
            target.id
        }
        other => panic!("expected an instance to call, got {other:?}"),
    }
}

#[test]
fn only_healthy_instances_are_called_in_rotation() {
    let passing = |node| (node, false, State::Passing);
    let all = catalog(&[
        passing(1),
        passing(2),
        (3, false, State::Warning),
        (4, false, State::Critical),
        (5, true, State::Passing),
        passing(6),
    ]);
    let mut caller = Caller::default();
    let mut next = || target_id(caller.next(at(0), &mut call(true), &all, Whom::Anybody));
    let round: SortedSet<String> = [next(), next(), next()].into();
    assert_eq!(round, ["1", "2", "6"].map(String::from).into());
    assert_eq!([next(), next(), next()].into_iter().collect::<SortedSet<_>>(), round);
    // An instance with a warning is better than none.
    let ill = catalog(&[(3, false, State::Warning), (4, false, State::Critical)]);
    assert_eq!(target_id(caller.next(at(0), &mut call(true), &ill, Whom::Anybody)), "3");
    for unavailable in
        [&catalog(&[(4, false, State::Critical), (5, true, State::Passing)]), &catalog(&[])]
    {
        assert_eq!(caller.next(at(0), &mut call(true), unavailable, Whom::Anybody), Next::Wait);
    }
}

#[test]
fn a_call_for_the_leader_goes_nowhere_else() {
    let all = catalog(&[1, 2, 3].map(|node| (node, false, State::Passing)));
    let mut caller = Caller::default();
    for _ in 0..4 {
        let selector = Whom::On(NodeId([2; 32]));
        assert_eq!(target_id(caller.next(at(0), &mut call(true), &all, selector)), "2");
    }
    let away = Whom::On(NodeId([7; 32]));
    for selector in [Whom::Nobody, away] {
        assert_eq!(caller.next(at(0), &mut call(true), &all, selector), Next::Wait);
    }
}

#[test]
fn a_call_is_retried_only_if_that_is_safe() {
    let all = catalog(&[1, 2].map(|node| (node, false, State::Passing)));
    let why = || "it is away".to_string();
    for (may_repeat, came, goes_on) in [
        (true, AttemptOutcome::Unreached(why()), true),
        (false, AttemptOutcome::Unreached(why()), true),
        (true, AttemptOutcome::Broken(why()), true),
        (false, AttemptOutcome::Broken(why()), false),
    ] {
        let (mut caller, mut call) = (Caller::default(), call(may_repeat));
        let first = target_id(caller.next(at(0), &mut call, &all, Whom::Anybody));
        let then = caller.heard(at(1), &mut call, &first, came.clone());
        assert_eq!(then, if goes_on { Then::GoOn } else { Then::Broken(why()) }, "{came:?}");
        if !goes_on {
            continue;
        }
        let second = target_id(caller.next(at(1), &mut call, &all, Whom::Anybody));
        assert_ne!(first, second);
        caller.heard(at(2), &mut call, &second, AttemptOutcome::Unreached(why()));
        // After both have failed, the call waits briefly and then retries both.
        assert_eq!(caller.next(at(2), &mut call, &all, Whom::Anybody), Next::Wait);
        let third = target_id(caller.next(at(2 + AGAIN_MS), &mut call, &all, Whom::Anybody));
        assert_eq!(caller.heard(at(60), &mut call, &third, AttemptOutcome::Answer), Then::Answered);
    }
}

#[test]
fn the_backoff_doubles_after_each_failed_round_until_the_deadline() {
    let all = catalog(&[(1, false, State::Passing)]);
    let mut call = call(true).with_backoff("100ms..300ms".parse().unwrap());
    assert_eq!(Caller::default().next(at(0), &mut call, &catalog(&[]), Whom::Anybody), Next::Wait);
    assert_eq!(call.pause_ms(), AGAIN_MS, "nothing has failed yet");
    let mut now = 0;
    let mut pauses = Vec::new();
    loop {
        // A new caller has no open circuit breaker.
        let mut caller = Caller::default();
        let id = target_id(caller.next(at(now), &mut call, &all, Whom::Anybody));
        caller.heard(at(now), &mut call, &id, AttemptOutcome::Unreached(String::new()));
        if caller.next(at(now), &mut call, &all, Whom::Anybody) != Next::Wait {
            break;
        }
        pauses.push(call.pause_ms());
        now += call.pause_ms();
    }
    assert_eq!(pauses, [100, 200, 300, 300]);
    assert_eq!("50ms".parse(), Ok(Backoff::default()));
    for wrong in ["", "0s", "2s..1s", "1s..", "1s..11m", "soon"] {
        assert!(wrong.parse::<Backoff>().is_err(), "{wrong}");
    }
}

#[test]
fn no_call_waits_beyond_its_deadline() {
    let (mut caller, mut call) = (Caller::default(), call(true));
    let (none, all) = (catalog(&[]), catalog(&[(1, false, State::Passing)]));
    let last = WITHIN_MS - AGAIN_MS;
    assert_eq!(caller.next(at(last - 1), &mut call, &none, Whom::Anybody), Next::Wait);
    let Next::Late(why) = caller.next(at(last), &mut call, &none, Whom::Anybody) else {
        panic!("expected a timeout, because no time is left for a retry");
    };
    assert!(why.contains("no instance"), "{why}");
    assert_eq!(target_id(caller.next(at(WITHIN_MS - 1), &mut call, &all, Whom::Anybody)), "1");
    let silent = AttemptOutcome::Broken("it said nothing".to_string());
    let then = caller.heard(at(WITHIN_MS), &mut call, "1", silent);
    assert_eq!(then, Then::Late("it said nothing".to_string()));
    assert!(matches!(caller.next(at(WITHIN_MS), &mut call, &all, Whom::Anybody), Next::Late(_)));
}

#[test]
fn an_open_breaker_applies_to_all_calls() {
    let all = catalog(&[1, 2].map(|node| (node, false, State::Passing)));
    let mut caller = Caller::default();
    let asks = |caller: &mut Caller, now| {
        let mut call = Call::new(name("web"), at(now + WITHIN_MS), true);
        let mut failed = 0;
        loop {
            let id = target_id(caller.next(at(now), &mut call, &all, Whom::Anybody));
            let came = if id == "2" {
                AttemptOutcome::Answer
            } else {
                AttemptOutcome::Unreached("gone".to_string())
            };
            match caller.heard(at(now), &mut call, &id, came) {
                Then::Answered => return failed,
                _ => failed += 1,
            }
        }
    };
    let failed: u32 = (0..20).map(|_| asks(&mut caller, 0)).sum();
    assert_eq!(failed, super::super::breaker::FAILURES);
    // After the cooldown one call tries the failing instance, and the others go straight to the
    // healthy one.
    let failed: u32 = (0..20).map(|_| asks(&mut caller, 1_500)).sum();
    assert_eq!(failed, 1);
}

#[test]
fn the_number_of_breakers_is_bounded() {
    let mut caller = Caller::default();
    for n in 0..=MAX_KNOWN {
        let mut call = Call::new(name("web"), at(1), true);
        caller.heard(at(0), &mut call, &n.to_string(), AttemptOutcome::Unreached(String::new()));
        assert!(caller.breakers.len() <= MAX_KNOWN);
    }
}
