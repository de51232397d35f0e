//! Tests of the owner's side: when it repeats requests, and which responses it accepts.

use alloc::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::MAX_MIRRORS;

fn mirror_identity() -> Identity {
    Identity::from_seed([2; 32])
}

impl Owner {
    /// Advances time until the next lease request is sent, and returns the elapsed milliseconds.
    fn advance_to_next_request(&mut self) -> u64 {
        let from = self.now;
        loop {
            self.now = self.machine.deadline().expect("another request is scheduled").max(self.now);
            self.sent.clear();
            self.step(Input::Tick);
            if self.request_serial().is_some() {
                return self.now.since_us(from) / 1_000;
            }
        }
    }

    fn request_serial(&self) -> Option<u64> {
        self.sent.iter().find_map(|message| match message {
            Message::Ask { serial, .. } => Some(*serial),
            _ => None,
        })
    }

    /// Returns the receipt with which the mirror would answer the last request.
    fn answer(&self, entries: u64, lease_ms: u64) -> Receipt {
        let before = self.machine.sides().next().unwrap().receipt.clone().unwrap();
        Receipt {
            serial: self.request_serial().expect("a lease request was sent"),
            entries,
            lease_ms,
            ..before
        }
    }

    fn receive(&mut self, by: &Identity, statement: Statement) {
        let signed = Signed::sign(by, statement);
        let message = match &signed.statement {
            Statement::Notice(_) => Message::Notice(signed),
            _ => Message::Receipt(signed),
        };
        self.step(Input::Message { from: mirror_identity().id(), message });
    }

    fn renew(&mut self) {
        self.sent.clear();
        self.step(Input::Command(Command::Renew(None)));
    }
}

#[test]
fn a_mirror_is_asked_at_a_third_of_its_lease_and_sooner_while_it_is_behind() {
    let mut owner = Owner::new();
    owner.renew();
    // The mirror has `entries` of ten entries. Each receipt without progress doubles the interval.
    for (entries, after_ms) in
        [(10, 1_000_000), (4, 10_000), (4, 20_000), (4, 40_000), (6, 10_000), (10, 1_000_000)]
    {
        let receipt = owner.answer(entries, 3_000_000);
        owner.receive(&mirror_identity(), Statement::Receipt(receipt));
        assert_eq!(owner.advance_to_next_request(), after_ms, "{entries} entries");
    }
    // After the store grows, the mirror is asked again following a short delay.
    let receipt = owner.answer(10, 3_000_000);
    owner.receive(&mirror_identity(), Statement::Receipt(receipt));
    for entries in [10, 11] {
        let own = Command::Own { founding: founding(0), contacts: Vec::new(), entries };
        owner.step(Input::Command(own));
    }
    assert_eq!(owner.advance_to_next_request(), 5_000);
    // A different store is requested at once.
    owner.sent.clear();
    let own = Command::Own { founding: founding(1), contacts: Vec::new(), entries: 0 };
    owner.step(Input::Command(own));
    assert!(owner.request_serial().is_some());
}

#[test]
fn a_lease_is_lapsing_once_requests_fail_in_its_last_third() {
    let mut owner = Owner::new();
    let is_lapsing = |owner: &Owner| owner.machine.sides().any(|side| side.is_lapsing);
    owner.renew();
    let receipt = owner.answer(10, 30_000_000);
    owner.receive(&mirror_identity(), Statement::Receipt(receipt));
    while !is_lapsing(&owner) {
        assert!(owner.now < Time::ZERO.after_ms(30_000_000), "the lease has lapsed unnoticed");
        owner.advance_to_next_request();
    }
    assert!(owner.now >= Time::ZERO.after_ms(20_000_000));

    let receipt = owner.answer(10, 30_000_000);
    owner.receive(&mirror_identity(), Statement::Receipt(receipt));
    assert!(!is_lapsing(&owner));
}

#[test]
fn a_mirror_is_inherited_unless_this_node_has_chosen_or_left_it() {
    let mut owner = Owner::new();
    let (store, other) = (founding(1).store(), NodeId([9; 32]));
    let inherit = |owner: &mut Owner, mirror: NodeId| {
        let (address, stores) = ("mirror:4470".into(), BTreeSet::from([store]));
        owner.step(Input::Command(Command::Inherit { mirror, address, stores }));
        owner.machine.selection(&mirror).contains(&store)
    };
    assert!(!inherit(&mut owner, mirror_identity().id()));

    assert!(inherit(&mut owner, other));
    owner.sent.clear();
    owner.step(Input::Link { peer: other, up: true });
    assert!(owner.request_serial().is_some());

    owner.step(Input::Command(Command::Leave(other)));
    owner.step(Input::Message { from: other, message: Message::Deleted(founding(0).store()) });
    assert!(!inherit(&mut owner, other));
}

#[test]
fn a_request_that_is_lost_on_a_new_connection_is_repeated_soon() {
    let mut owner = Owner::new();
    owner.renew();
    for _ in 0..14 {
        owner.advance_to_next_request();
    }
    for up in [false, true] {
        owner.step(Input::Link { peer: mirror_identity().id(), up });
    }
    assert!((14_000..=18_000).contains(&owner.advance_to_next_request()));
}

#[test]
fn a_mirror_that_does_not_answer_is_asked_ever_more_rarely() {
    let mut owner = Owner::new();
    owner.renew();
    let within = |waited: u64, most: u64| (10_000 + most / 2..=10_000 + most).contains(&waited);
    for failures in 0..14 {
        let (waited, most) =
            (owner.advance_to_next_request(), (1_000_u64 << failures).min(3_600_000));
        assert!(within(waited, most), "{waited} ms after {failures} failures");
    }
    // A mirror that has just started is retried soon.
    let refused = |owner: &mut Owner, serial, reason| {
        let message = Message::Refused { serial, reason };
        owner.step(Input::Message { from: mirror_identity().id(), message });
        owner.machine.sides().next().unwrap().refusal
    };
    let serial = owner.request_serial().unwrap();
    assert_eq!(
        refused(&mut owner, serial ^ 1, Refusal::Full),
        None,
        "a refusal of another request is ignored"
    );
    assert_eq!(refused(&mut owner, serial, Refusal::Starting), Some(Refusal::Starting));
    assert!((4_000..=8_000).contains(&owner.advance_to_next_request()));
    let receipt = owner.answer(10, 3_000_000);
    owner.receive(&mirror_identity(), Statement::Receipt(receipt));
    assert_eq!(owner.machine.sides().next().unwrap().refusal, None);
    owner.advance_to_next_request();
    assert!(within(owner.advance_to_next_request(), 1_000), "a receipt resets the backoff");
}

#[test]
fn only_the_answer_to_what_was_asked_is_a_receipt() {
    let mut owner = Owner::new();
    owner.renew();
    let good = owner.answer(7, 3_000_000);
    let other = Identity::from_seed([8; 32]);
    for (by, wrong) in [
        (&other, Receipt { mirror: other.id(), ..good.clone() }),
        (&mirror_identity(), Receipt { owner: other.id(), ..good.clone() }),
        (&mirror_identity(), Receipt { serial: good.serial ^ 1, ..good.clone() }),
        (&mirror_identity(), Receipt { store: founding(1).store(), ..good.clone() }),
    ] {
        owner.receive(by, Statement::Receipt(wrong));
        let side = owner.machine.sides().next().unwrap();
        assert!(side.is_asked() && side.receipt.as_ref().unwrap().entries == 10);
    }
    owner.receive(&mirror_identity(), Statement::Receipt(good.clone()));
    let side = owner.machine.sides().next().unwrap();
    assert!(!side.is_asked() && side.receipt == Some(good));
}

#[test]
fn a_valid_notice_is_acknowledged_and_causes_a_new_request() {
    let mut owner = Owner::new();
    let (mirror, me) = (mirror_identity().id(), Identity::from_seed([1; 32]).id());
    let (store, reason, bytes, at) = (founding(0).store(), Reason::Operator, 9, WallTime(7));
    let notice = Notice { mirror, owner: me, store, serial: 3, reason, bytes, at };
    let elsewhere = Notice { store: founding(1).store(), serial: 4, ..notice };
    for (by, notice, noted, lost) in [
        (Identity::from_seed([8; 32]), notice, None, None),
        (mirror_identity(), Notice { owner: mirror, ..notice }, None, None),
        (mirror_identity(), elsewhere, Some(4), None),
        (mirror_identity(), notice, Some(3), Some(notice)),
    ] {
        owner.sent.clear();
        owner.receive(&by, Statement::Notice(notice));
        assert_eq!(owner.sent, Vec::from_iter(noted.map(Message::Noted)));
        assert_eq!(owner.machine.sides().next().unwrap().lost, lost);
    }
    assert!((500..=1_000).contains(&owner.advance_to_next_request()));
}

/// After a new lease the mirror fetches the store again from the start.
#[test]
fn a_challenge_is_dropped_when_the_lease_ends() {
    let (mirror, me) = (mirror_identity().id(), Identity::from_seed([1; 32]).id());
    let (store, reason, bytes, at) = (founding(0).store(), Reason::OverQuota, 9, WallTime(7));
    let notice = Notice { mirror, owner: me, store, serial: 3, reason, bytes, at };
    for has_noticed in [true, false] {
        let mut owner = Owner::new();
        owner.renew();
        // The lease is short enough to expire before the next request.
        let short = owner.answer(10, 1_000);
        owner.receive(&mirror_identity(), Statement::Receipt(short.clone()));
        owner.compare(true);
        let challenge = owner.sent.iter().find_map(|message| match message {
            Message::Challenge { nonce, places: positions, .. } => Some((*nonce, positions.len())),
            _ => None,
        });
        let (nonce, positions) = challenge.expect("a challenge was sent");
        if has_noticed {
            owner.receive(&mirror_identity(), Statement::Notice(notice));
        } else {
            owner.now = owner.now.after_ms(1_500);
            owner.renew();
        }
        if owner.request_serial().is_none() {
            owner.advance_to_next_request();
        }
        let new_receipt = Receipt {
            serial: owner.request_serial().unwrap(),
            entries: 0,
            lease_ms: 1 << 40,
            ..short.clone()
        };
        owner.receive(&mirror_identity(), Statement::Receipt(new_receipt));
        let message = Message::Shown { nonce, proofs: vec![None; positions] };
        owner.step(Input::Message { from: mirror, message });
        assert_eq!(owner.verdict(), None, "noticed: {has_noticed}");
    }
}

#[test]
fn an_audit_is_judged_by_the_answer_to_its_own_question() {
    let mut owner = Owner::new();
    owner.compare(true);
    let challenge = owner.sent.iter().find_map(|message| match message {
        Message::Challenge { nonce, places: positions, .. } => Some((*nonce, positions.len())),
        _ => None,
    });
    let (nonce, positions) = challenge.unwrap();
    let from = mirror_identity().id();
    for (nonce, proofs, verdict) in
        [(nonce ^ 1, positions - 1, None), (nonce, positions - 1, Some(Verdict::Failed))]
    {
        let message = Message::Shown { nonce, proofs: vec![None; proofs] };
        owner.step(Input::Message { from, message });
        assert_eq!(owner.verdict(), verdict);
    }
    owner.step(Input::Link { peer: from, up: false });
    assert_eq!(owner.verdict(), Some(Verdict::Failed), "no challenge was open");
    owner.step(Input::Command(Command::Audit(None)));
    let side = owner.machine.sides().next().unwrap();
    let audits = BTreeMap::from([(Verdict::Failed, 1), (Verdict::Offline, 1)]);
    assert_eq!((side.verdict, &side.audits), (Some(Verdict::Offline), &audits));
}

#[test]
fn every_position_of_every_chain_can_be_challenged() {
    let mut owner = Owner::new();
    owner.renew();
    let chains = [(1, 1), (2, 3)].map(|(n, seq)| (super::owner(n), seq));
    let tips = chains.map(|(author, seq)| Link { author, seq, hash: Hash::ZERO }).to_vec();
    let receipt = Receipt { tips, ..owner.answer(10, 3_000_000) };
    owner.receive(&mirror_identity(), Statement::Receipt(receipt));
    owner.events.clear();
    (0..20).for_each(|_| owner.step(Input::Command(Command::Audit(None))));
    let positions = owner.events.iter().filter_map(|event| match event {
        Event::Compare { places: positions, .. } => Some(positions),
        _ => None,
    });
    let drawn: BTreeSet<(NodeId, u64)> =
        positions.flatten().map(|position| (position.author, position.seq)).collect();
    let all = chains.into_iter().flat_map(|(author, seq)| (1..=seq).map(move |at| (author, at)));
    assert_eq!(drawn, all.collect());
}

#[test]
fn mirrors_are_limited_in_number_but_can_be_reconfigured() {
    let mut owner = Owner::new();
    let mut use_one = |n: u8, priority| {
        let (mirror, token) = (super::owner(n), None);
        let using = Using { mirror, address: "m:1".into(), token, priority, leaving: false };
        owner.step(Input::Command(Command::Use(Box::new(using))));
        owner
            .machine
            .sides()
            .map(|side| (side.using.mirror, side.using.priority))
            .collect::<Vec<_>>()
    };
    // The owner already uses one mirror, which is not among these.
    for n in 1..MAX_MIRRORS as u8 {
        assert_eq!(use_one(n, 0).len(), usize::from(n) + 1);
    }
    assert_eq!(use_one(99, 0).len(), MAX_MIRRORS);
    assert!(use_one(1, 7).contains(&(super::owner(1), 7)));
}
