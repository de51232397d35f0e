//! Tests of leases and elections among a primary zone, a standby zone and their witness.

use alloc::collections::BTreeMap;
use alloc::string::String;

use super::*;
use crate::values::Id;

const ADA: ZoneId = ZoneId([1; 16]);
const BEN: ZoneId = ZoneId([2; 16]);
const WIL: ZoneId = ZoneId([3; 16]);

/// A zone with a single node.
struct Site(Zone, Vigil);

impl Site {
    fn new(own: ZoneId) -> Site {
        let zone = Zone { own, ..Zone::new(ADA, String::new()) };
        Site(zone, Vigil::new(Time::ZERO))
    }

    fn status(&self) -> ZoneAnnouncement {
        let node = Id(quorate_machine::NodeId([self.0.own.0[0]; 32]));
        self.0.says([Gate { node, address: "here:1".into() }].into())
    }

    fn request(&mut self, other: &mut Site, request: &WitnessRequest, now: Time) -> bool {
        let granted = other.1.answer(&mut other.0, &self.status(), request, now);
        self.0.hear(&other.status());
        granted
    }

    /// Sends the request that is due to `other`, and returns whether it was granted.
    fn send_due_request(&mut self, other: &mut Site, now: Time) -> bool {
        let Some(Due::Ask(_, request)) = self.1.due(&self.0, now) else { return false };
        self.request(other, &request, now)
    }

    fn renews(&mut self, other: &mut Site, now: Time) -> bool {
        let round = Round::begin(&self.0, now).expect("the zone has a witness");
        self.request(other, &round.ask(&self.0, false), now)
    }
}

fn at(seconds: u64) -> Time {
    Time::ZERO.after_ms(seconds * 1_000)
}

/// Returns Ada's primary zone, Ben's caught-up standby and Wil's witness, after the latter two have
/// granted a lease.
fn three() -> [Site; 3] {
    let [mut ada, mut ben, mut wil] = [ADA, BEN, WIL].map(Site::new);
    wil.0 = wil.0.witnessing(Terms::default());
    ada.0.hear(&ben.status());
    assert!(
        wil.send_due_request(&mut ada, at(0)) && wil.0.witnessed().is_none(),
        "the witness supervises only after the first lease request"
    );
    assert!(ada.renews(&mut wil, at(0)) && ada.renews(&mut ben, at(0)));
    ben.1.copied(ben.0.claim, at(0));
    [ada, ben, wil]
}

#[test]
fn a_silent_owner_is_replaced_after_twice_the_time_and_gets_no_lease_meanwhile() {
    let [mut ada, mut ben, mut wil] = three();
    assert!(!ben.send_due_request(&mut wil, at(9)));
    assert!(ben.send_due_request(&mut wil, at(10)) && !ben.0.owns());
    assert_eq!(ben.1.due(&ben.0, at(10)), None);
    assert!(!ada.renews(&mut ben, at(11)) && !ada.renews(&mut wil, at(11)) && !ada.0.owns());
    assert_eq!(ben.1.due(&ben.0, at(19)), None);
    assert_eq!(ben.1.due(&ben.0, at(20)), Some(Due::Accede(wil.0.claim)));
    ben.0.accede(BTreeMap::new());
    assert!(ben.0.runs() && ben.renews(&mut wil, at(20)));
}

#[test]
fn a_manual_promotion_overrides_the_witness_until_it_supervises_the_new_claim() {
    let [mut ada, mut ben, mut wil] = three();
    ben.0.take(BTreeMap::new());
    assert_eq!(Round::begin(&ben.0, at(1)), None, "a manually promoted zone needs no lease");
    ada.0.hear(&ben.status());
    assert!(!wil.send_due_request(&mut ada, at(1)) && wil.0.witnessed().is_none());
    assert!(wil.send_due_request(&mut ben, at(2)) && ben.renews(&mut wil, at(2)));
    assert_eq!(wil.0.witnessed(), ben.0.witnessed());
}

#[test]
fn there_is_one_witness_and_another_once_that_has_gone() {
    let [mut ada, _, _] = three();
    let mut next = Site::new(ZoneId([4; 16]));
    next.0 = next.0.witnessing(Terms::default());
    assert!(!next.send_due_request(&mut ada, at(1)) && !ada.0.gates.contains_key(&next.0.own));
    ada.0.is_unknown_to(WIL);
    assert!(next.send_due_request(&mut ada, at(2)));
}

#[test]
fn no_zone_is_elected_after_the_primary_has_unlinked() {
    let [_, mut ben, mut wil] = three();
    wil.0.is_unknown_to(ADA);
    assert!(!ben.send_due_request(&mut wil, at(15)) && wil.0.is_witness());
}

#[test]
fn a_program_that_runs_when_a_witness_comes_has_a_lease_to_begin_with() {
    let [ada, ..] = three();
    for (runs, until) in [(true, at(10)), (false, at(1))] {
        let mut timers = Vigil::new(at(0));
        timers.align(Some(&ada.0), runs, at(1));
        timers.align(Some(&ada.0), true, at(5));
        assert_eq!(timers.lease(), Some(until));
        timers.align(None, true, at(6));
        assert_eq!(timers.lease(), None);
    }
}

#[test]
fn invalid_terms_are_rejected_with_a_reason() {
    let wrong = |ttl, lag| Terms { ttl: Span(ttl), lag: Span(lag) }.check().unwrap_err().0;
    assert_eq!(wrong(1_000, 30_000), "a witness's ttl must be 5s to 1h, not 1s");
    assert!(wrong(10_000, 0).contains("allow 5s or more"));
}

#[test]
fn a_zone_knows_whether_the_program_was_stopped_when_it_last_gave_a_lease() {
    let [mut ada, mut ben, _] = three();
    let stopped = Round::begin(&ada.0, at(1)).unwrap().ask(&ada.0, true);
    assert!(ada.request(&mut ben, &stopped, at(1)) && ben.0.is_stopped_there);
    assert!(ada.renews(&mut ben, at(2)) && !ben.0.is_stopped_there);
}

#[test]
fn a_witness_node_that_the_owner_does_not_reach_goes_by_the_renewals_of_its_peers() {
    let [mut ada, ben, mut wil] = three();
    let mut cut_off = Vigil::new(at(0));
    let campaign =
        WitnessRequest::Stand(wil.0.witnessed().expect("the witness supervises the claim"), 0);
    let mut elects = |zone: &mut Zone, now| {
        cut_off.observe(zone, now);
        cut_off.answer(zone, &ben.status(), &campaign, now)
    };
    for second in 1..=60 {
        wil.1.observe(&wil.0, at(second));
        assert!(ada.renews(&mut wil, at(second)));
        wil.1.share(&mut wil.0, at(second));
        assert!(!elects(&mut wil.0, at(second)), "after {second} s");
    }
    assert!(wil.0.evidence.renewals <= 18, "most renewals write nothing");
    assert!(elects(&mut wil.0, at(70)), "the primary zone is now unreachable");
}
