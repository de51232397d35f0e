//! Property tests of the accounting under arbitrary requests: no owner is starved, and no store is
//! evicted while it is leased and within its owner's quota.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use proptest::prelude::*;
use quorate_machine::sorted::SortedSet;
use quorate_machine::{Cx, Input, Machine, NodeId, Recorded, Time, WallTime};
use quorate_store::entry::Link;
use quorate_store::hash::Hash;
use quorate_store::identity::{Identity, verify};
use quorate_store::store::Founding;

use super::accounting::{
    Accounting, Lease, Leaving, MAX_LEASES, MAX_OWNERS, MAX_STORES, NEW_STORE_BYTES, Reason,
    Refusal, Terms, Trust,
};
use super::audit::{ANSWER_MS, Verdict};
use super::statement::{Notice, Receipt, Signed, Statement};
use super::{Command, Config, Event, Message, Using};

mod limits;
mod owner;
mod server;

const UNIT: u64 = NEW_STORE_BYTES;
/// Terms with space for three and a half owners' quotas.
const TERMS: Terms =
    Terms { quota_bytes: 70 * UNIT, owner_quota_bytes: 20 * UNIT, lease_ms: 1_000, grace_ms: 100 };

fn owner(n: u8) -> NodeId {
    NodeId([n; 32])
}

fn founding(n: u8) -> Founding {
    Founding { founder: owner(n), nonce: [n; 16] }
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Ask {
        owner: u8,
        store: u8,
        priority: u8,
    },
    End {
        owner: u8,
        store: u8,
    },
    /// Grows a store, up to its size limit.
    Grow {
        store: u8,
        units: u64,
    },
    /// Grows a store beyond its limit, as when the host measures it too late.
    Overgrow {
        store: u8,
        units: u64,
    },
    Use {
        store: u8,
    },
    Collect,
    Pass {
        ms: u64,
    },
    Quota {
        owner: u8,
        units: u64,
    },
}

fn acts() -> impl Strategy<Value = Vec<Action>> {
    let (owner, store) = (0u8..6, 0u8..9);
    let act = prop_oneof![
        4 => (owner.clone(), store.clone(), 0u8..3)
            .prop_map(|(owner, store, priority)| Action::Ask { owner, store, priority }),
        1 => (owner.clone(), store.clone()).prop_map(|(owner, store)| Action::End { owner, store }),
        4 => (store.clone(), 1u64..30).prop_map(|(store, units)| Action::Grow { store, units }),
        1 => (store.clone(), 1u64..10).prop_map(|(store, units)| Action::Overgrow { store, units }),
        1 => store.prop_map(|store| Action::Use { store }),
        1 => Just(Action::Collect),
        1 => (1u64..400).prop_map(|ms| Action::Pass { ms }),
        1 => (owner, 0u64..25).prop_map(|(owner, units)| Action::Quota { owner, units }),
    ];
    proptest::collection::vec(act, 1..120)
}

/// A model of the mirror's handling of each request, without persistence.
struct Mirror {
    accounting: Accounting,
    now_ms: u64,
}

impl Mirror {
    fn act(&mut self, act: Action) {
        let Mirror { accounting, now_ms } = self;
        match act {
            Action::Ask { owner: n, store, priority } => {
                let (founding, owner) = (founding(store), owner(n));
                let store = founding.store();
                if accounting.may_lease(&owner, &store, None).is_ok() {
                    accounting.hold(founding, Vec::new(), *now_ms);
                    accounting.leave(&store, None);
                    let until_ms = *now_ms + TERMS.lease_ms;
                    accounting.lease(
                        owner,
                        store,
                        Lease { until_ms, priority, ended: false },
                        None,
                    );
                }
            }
            Action::End { owner: n, store } => self.end(owner(n), founding(store).store()),
            Action::Grow { store, units } => {
                let store = founding(store).store();
                let bytes =
                    accounting.get(&store).map_or(0, |mirrored| mirrored.bytes + units * UNIT);
                accounting.measure(&store, bytes.min(accounting.limit_bytes(&store)));
            }
            Action::Overgrow { store, units } => {
                let store = founding(store).store();
                let room = TERMS.quota_bytes.saturating_sub(accounting.held_bytes());
                let bytes = accounting.get(&store).map_or(0, |mirrored| mirrored.bytes);
                accounting.measure(&store, bytes + room.min(units * UNIT));
            }
            Action::Use { store } => accounting.touch(&founding(store).store(), *now_ms),
            Action::Collect => self.collect(TERMS.low_bytes()),
            Action::Pass { ms } => {
                *now_ms += ms;
                while let Some((_, owner, store)) =
                    self.accounting.next_end().filter(|(until_ms, ..)| *until_ms <= self.now_ms)
                {
                    self.end(owner, store);
                }
                while let Some((_, store)) =
                    self.accounting.next_gone().filter(|(at_ms, _)| *at_ms <= self.now_ms)
                {
                    self.accounting.gone(&store);
                }
            }
            Action::Quota { owner: n, units } => {
                accounting.trust(owner(n), Some(Trust { quota_bytes: Some(units * UNIT) }));
            }
        }
    }

    fn end(&mut self, owner: NodeId, store: Hash) {
        let lease =
            self.accounting.get(&store).and_then(|mirrored| mirrored.leases.get(&owner)).copied();
        if let Some(lease) = lease.filter(|lease| !lease.ended) {
            self.accounting.lease(owner, store, Lease { ended: true, ..lease }, None);
        }
    }

    fn collect(&mut self, low_bytes: u64) {
        for going in self.accounting.plan(low_bytes) {
            going.owner.into_iter().for_each(|owner| self.end(owner, going.store));
            if !self.accounting.get(&going.store).unwrap().is_leased() {
                let at_ms = self.now_ms + TERMS.grace_ms;
                let leaving = Leaving { at_ms, reason: going.reason };
                self.accounting.leave(&going.store, Some(leaving));
            }
        }
    }

    /// Returns the active leases, as (owner, store) pairs.
    fn leased(&self) -> SortedSet<(NodeId, Hash)> {
        let stores = self.accounting.accounts().flat_map(|(owner, account)| {
            account.stores.iter().map(|store| (*owner, *store)).collect::<Vec<_>>()
        });
        stores.collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn only_what_is_unleased_or_over_its_owners_quota_goes(acts in acts()) {
        let mut mirror = Mirror { accounting: Accounting::new(TERMS), now_ms: 0 };
        for act in acts {
            let before = mirror.leased();
            let over: BTreeMap<NodeId, u64> = mirror.accounting.over_quota.iter().map(|owner| {
                let account = mirror.accounting.account(owner).unwrap();
                (*owner, account.quota_bytes)
            }).collect();
            mirror.act(act);
            mirror.accounting.check();
            if let Action::Collect = act {
                let after = mirror.leased();
                let gone: Vec<_> = before.difference(&after).copied().collect();
                let bytes = |store: &Hash| mirror.accounting.get(store).map_or(0, |held| held.bytes);
                for (owner, _) in &gone {
                    prop_assert!(over.contains_key(owner), "{owner:?} lost a store while within its quota");
                    // Before its last eviction the owner must still have been over quota.
                    let left = mirror.accounting.account(owner).map_or(0, |has| has.charged_bytes);
                    let went = gone.iter().filter(|(of, _)| of == owner);
                    let most = went.map(|(_, store)| bytes(store)).max();
                    prop_assert!(left + most.unwrap_or(0) > over[owner]);
                }
            }
        }
    }

    /// An admitted owner can use its entire quota once evictable stores are gone, regardless of
    /// what other owners do.
    #[test]
    fn nobody_starves(acts in acts()) {
        let mut mirror = Mirror { accounting: Accounting::new(TERMS), now_ms: 0 };
        for act in acts.into_iter().filter(|act| !matches!(act, Action::Quota { .. })) {
            mirror.act(act);
            let mut after = Mirror { accounting: mirror.accounting.clone(), now_ms: mirror.now_ms };
            after.collect(0);
            let stores = after.accounting.stores().map(|(_, held)| held);
            let there = stores.filter(|held| held.measured && held.leaving.is_none());
            let staying: u64 = there.map(|held| held.bytes).sum();
            for (owner, account) in after.accounting.accounts() {
                let rest = account.quota_bytes - account.measured_bytes;
                prop_assert!(TERMS.quota_bytes - staying >= rest, "{owner:?} cannot use the remaining {rest} bytes of its quota");
            }
        }
    }
}

#[test]
fn a_new_owner_is_refused_when_all_space_is_reserved() {
    let mut mirror = Mirror { accounting: Accounting::new(TERMS), now_ms: 0 };
    for n in 0..6 {
        mirror.act(Action::Ask { owner: n, store: n, priority: 255 });
    }
    let has = |n: u8| mirror.accounting.account(&owner(n)).is_some();
    assert_eq!([0, 1, 2, 3, 4, 5].map(has), [true, true, true, false, false, false]);
    // An existing store needs no space, but a new owner of it still needs a quota.
    let store = founding(0).store();
    assert_eq!(mirror.accounting.may_lease(&owner(5), &store, None), Err(Refusal::Full));
    assert_eq!(mirror.accounting.may_lease(&owner(1), &store, None), Ok(()));
    let small = Some(5 * UNIT);
    assert_eq!(mirror.accounting.may_lease(&owner(5), &store, small), Ok(()), "a small quota fits");
    assert_eq!(mirror.accounting.may_lease(&owner(5), &store, Some(0)), Err(Refusal::OverQuota));
}

#[test]
fn unleased_stores_are_evicted_first_then_by_priority_and_age() {
    let mut mirror = Mirror { accounting: Accounting::new(TERMS), now_ms: 0 };
    for (store, priority) in [(0, 2), (1, 0), (2, 1), (3, 0)] {
        mirror.act(Action::Ask { owner: 0, store, priority });
        mirror.act(Action::Grow { store, units: 3 });
    }
    mirror.act(Action::Ask { owner: 1, store: 4, priority: 0 });
    mirror.act(Action::End { owner: 1, store: 4 });
    mirror.act(Action::Quota { owner: 0, units: 9 });
    mirror.now_ms = 3_600_000;
    mirror.act(Action::Use { store: 1 });
    let plan = mirror.accounting.plan(0);
    let order: Vec<_> = plan.iter().map(|going| (going.store, going.reason)).collect();
    let store = |n| founding(n).store();
    let over = Reason::OverQuota;
    assert_eq!(order, [(store(4), Reason::Unleased), (store(3), over), (store(1), over)]);
}

#[test]
fn exceeding_a_size_limit_does_not_raise_it() {
    let mut mirror = Mirror { accounting: Accounting::new(TERMS), now_ms: 0 };
    mirror.act(Action::Ask { owner: 0, store: 0, priority: 0 });
    mirror.act(Action::Ask { owner: 0, store: 1, priority: 0 });
    let (store, other) = (founding(0).store(), founding(1).store());
    mirror.accounting.measure(&other, 3 * UNIT);
    for bytes in [17, 18, 25, 60] {
        mirror.accounting.measure(&store, bytes * UNIT);
        assert_eq!(
            mirror.accounting.limit_bytes(&store),
            17 * UNIT,
            "the owner's quota is 20 units"
        );
    }
    mirror.accounting.measure(&store, 16 * UNIT);
    assert_eq!(mirror.accounting.limit_bytes(&store), 17 * UNIT);
}

/// Checks each count limit with the last value that fits and with one more.
#[test]
fn one_more_than_a_limit_is_refused() {
    let (quota_bytes, owner_quota_bytes) = (1 << 60, 1 << 50);
    let mut accounting = Accounting::new(Terms { quota_bytes, owner_quota_bytes, ..TERMS });
    let lease = Lease { until_ms: 1, priority: 0, ended: false };
    let numbered = |n: usize| {
        let mut id = [0; 32];
        id[..8].copy_from_slice(&n.to_be_bytes());
        let nonce = id[..16].try_into().unwrap();
        (NodeId(id), Founding { founder: owner(1), nonce })
    };
    let acquire =
        |accounting: &mut Accounting, owner: NodeId, founding: Founding| -> Result<(), Refusal> {
            let store = founding.store();
            accounting.may_lease(&owner, &store, None)?;
            accounting.hold(founding, Vec::new(), 0);
            accounting.lease(owner, store, lease, None);
            Ok(())
        };
    for n in 0..MAX_OWNERS {
        assert_eq!(acquire(&mut accounting, numbered(n).0, founding(0)), Ok(()), "owner {n}");
    }
    assert_eq!(
        acquire(&mut accounting, numbered(MAX_OWNERS).0, founding(0)),
        Err(Refusal::TooMany)
    );
    for n in 1..MAX_LEASES {
        assert_eq!(acquire(&mut accounting, numbered(0).0, numbered(n).1), Ok(()), "store {n}");
    }
    assert_eq!(acquire(&mut accounting, numbered(0).0, numbered(0).1), Err(Refusal::TooMany));
    for n in MAX_LEASES..MAX_STORES {
        accounting.hold(numbered(n).1, Vec::new(), 0);
    }
    assert_eq!(acquire(&mut accounting, numbered(1).0, numbered(0).1), Err(Refusal::TooMany));
    assert_eq!(
        acquire(&mut accounting, numbered(1).0, numbered(1).1),
        Ok(()),
        "the store is already on the mirror"
    );
}

#[test]
fn a_quota_survives_revoked_trust_and_a_restart() {
    let config = Config {
        identity: Identity::from_seed([2; 32]),
        verify,
        terms: Some(TERMS),
        audit_every_ms: 1 << 40,
    };
    let mut mirror = super::Mirror::new(config.clone());
    let mut written = Recorded::default();
    let mut entropy = 0;
    let mut step = |mirror: &mut super::Mirror, input| {
        entropy += 1;
        let cx = Cx { me: config.identity.id(), now: Time::ZERO, wall: WallTime(1), entropy };
        mirror.handle(cx, input, &mut written);
        mirror.check();
    };
    let trust = Some(Trust { quota_bytes: Some(30 * UNIT) });
    let (serial, priority, token) = (1, 0, None);
    let (founding, contacts) = (founding(1), Vec::new());
    let message = Message::Ask { serial, founding, contacts, priority, token };
    step(&mut mirror, Input::Start);
    step(&mut mirror, Input::Command(Command::Surveyed));
    step(&mut mirror, Input::Command(Command::Trust { node: owner(1), trust }));
    step(&mut mirror, Input::Message { from: owner(1), message });
    step(&mut mirror, Input::Command(Command::Trust { node: owner(1), trust: None }));
    let again = restarted(config.clone(), written);
    for mirror in [mirror, again] {
        let account = mirror.accounting().unwrap().account(&owner(1)).unwrap();
        assert_eq!(account.quota_bytes, 30 * UNIT);
    }
}

/// Restores a mirror from the records that it has persisted and not deleted.
fn restarted(config: Config, written: Recorded<super::Mirror>) -> super::Mirror {
    let mut mirror = super::Mirror::new(config);
    for record in written.records {
        if !written.events.contains(&Event::Forget(record.position)) {
            mirror.restore(record);
        }
    }
    mirror
}

/// An owner that uses one mirror, from which it has a receipt for ten entries.
struct Owner {
    machine: super::Mirror,
    now: Time,
    steps: u64,
    events: Vec<Event>,
    sent: Vec<Message>,
}

impl Owner {
    fn new() -> Owner {
        let (identity, mirror_key) = (Identity::from_seed([1; 32]), Identity::from_seed([2; 32]));
        let (mirror, me) = (mirror_key.id(), identity.id());
        let config = Config { identity, verify, terms: None, audit_every_ms: 1 << 40 };
        let (machine, events, sent) = (super::Mirror::new(config), Vec::new(), Vec::new());
        let mut owner = Owner { machine, now: Time::ZERO, steps: 0, events, sent };
        owner.step(Input::Start);
        let own = Command::Own { founding: founding(0), contacts: Vec::new(), entries: 10 };
        owner.step(Input::Command(own));
        let (address, token) = ("mirror:4470".into(), None);
        let using = Using { mirror, address, token, priority: 0, leaving: false };
        owner.step(Input::Command(Command::Use(Box::new(using))));
        owner.step(Input::Link { peer: mirror, up: true });
        let request_serial = owner.sent.iter().find_map(|message| match message {
            Message::Ask { serial, .. } => Some(*serial),
            _ => None,
        });
        let receipt = Receipt {
            mirror,
            owner: me,
            store: founding(0).store(),
            serial: request_serial.unwrap(),
            tips: vec![Link { author: me, seq: 10, hash: Hash::ZERO }],
            entries: 10,
            bytes: 1_000,
            lease_ms: 1 << 40,
            at: WallTime(0),
        };
        let signed = Signed::sign(&mirror_key, Statement::Receipt(receipt));
        owner.step(Input::Message { from: mirror, message: Message::Receipt(signed) });
        owner.step(Input::Command(Command::Audit(None)));
        owner
    }

    fn step(&mut self, input: Input<super::Mirror>) {
        self.steps += 1;
        let (now, wall) = (self.now, WallTime(self.now.0 / 1_000));
        let cx = Cx { me: owner(0), now, wall, entropy: self.steps };
        let me = self.machine.config.identity.id();
        let out = Recorded::step(&mut self.machine, Cx { me, ..cx }, input);
        self.events.extend(out.events);
        self.sent.extend(out.sent.into_iter().map(|(_, message)| message));
    }

    /// Answers the pending hash lookup, with all entries either present (`is_stored`) or pruned.
    fn compare(&mut self, is_stored: bool) {
        let lookup = self.events.drain(..).rev().find_map(|event| match event {
            Event::Compare { ticket, places: positions } => Some((ticket, positions.len())),
            _ => None,
        });
        let (ticket, positions) = lookup.expect("a hash lookup is pending");
        let hashes = vec![is_stored.then_some(Hash::ZERO); positions];
        self.step(Input::Command(Command::Hashes { ticket, hashes }));
    }

    /// Answers the pending challenge as a mirror that has none of the entries.
    fn report_missing(&mut self) {
        let challenge = self.sent.drain(..).rev().find_map(|message| match message {
            Message::Challenge { nonce, places: positions, .. } => Some((nonce, positions.len())),
            _ => None,
        });
        let (nonce, positions) = challenge.expect("a challenge was sent");
        let message = Message::Shown { nonce, proofs: vec![None; positions] };
        self.step(Input::Message { from: Identity::from_seed([2; 32]).id(), message });
    }

    fn verdict(&self) -> Option<Verdict> {
        self.machine.sides().next().unwrap().verdict
    }

    fn later(&mut self) {
        self.now = self.now.after_ms(ANSWER_MS);
        self.step(Input::Tick);
    }
}

#[test]
fn a_forged_receipt_is_ignored_and_reported() {
    let mut owner = Owner::new();
    let receipt_of = |owner: &Owner| owner.machine.sides().next().unwrap().receipt.clone().unwrap();
    let before = receipt_of(&owner);
    owner.sent.clear();
    owner.step(Input::Command(Command::Renew(None)));
    let serial = owner.sent.iter().find_map(|message| match message {
        Message::Ask { serial, .. } => Some(*serial),
        _ => None,
    });
    let receipt = Receipt { serial: serial.unwrap(), entries: 1 << 40, ..before.clone() };
    // Signed by the owner itself, as if it wanted to claim a larger promise.
    let signed = Signed::sign(&Identity::from_seed([1; 32]), Statement::Receipt(receipt));
    owner.step(Input::Message { from: before.mirror, message: Message::Receipt(signed) });
    assert_eq!(receipt_of(&owner), before);
    let refusal = owner.machine.sides().next().unwrap().refusal;
    assert_eq!(refusal, Some(Refusal::ReceiptForged));
}

#[test]
fn an_eviction_notice_replaces_the_receipt() {
    let mut owner = Owner::new();
    let mirror_key = Identity::from_seed([2; 32]);
    let (mirror, store) = (mirror_key.id(), founding(0).store());
    let me = Identity::from_seed([1; 32]).id();
    let (serial, reason, bytes, at) = (3, Reason::Operator, 1_000, WallTime(7));
    let notice = Notice { mirror, owner: me, store, serial, reason, bytes, at };
    let message = Message::Notice(Signed::sign(&mirror_key, Statement::Notice(notice)));
    owner.step(Input::Message { from: mirror, message });
    let side = owner.machine.sides().next().unwrap();
    assert_eq!((&side.receipt, side.lost), (&None, Some(notice)));
}

#[test]
fn a_mirrors_statement_survives_reconfiguration_and_a_restart() {
    let (identity, mirror_key) = (Identity::from_seed([1; 32]), Identity::from_seed([2; 32]));
    let (owner, mirror) = (identity.id(), mirror_key.id());
    let config = Config { identity, verify, terms: None, audit_every_ms: 1 << 40 };
    let (store, reason, at) = (founding(0).store(), Reason::Operator, WallTime(7));
    let notice = Notice { mirror, owner, store, serial: 3, reason, bytes: 1_000, at };
    let message = Message::Notice(Signed::sign(&mirror_key, Statement::Notice(notice)));
    let using =
        Using { mirror, address: "mirror:4470".into(), token: None, priority: 0, leaving: false };
    let own = Command::Own { founding: founding(0), contacts: Vec::new(), entries: 10 };
    let mut machine = super::Mirror::new(config.clone());
    let mut written = Recorded::default();
    for (entropy, input) in (0..).zip([
        Input::Start,
        Input::Command(own),
        Input::Command(Command::Use(Box::new(using.clone()))),
        Input::Message { from: mirror, message },
        Input::Command(Command::Use(Box::new(Using { priority: 9, ..using }))),
    ]) {
        let cx = Cx { me: owner, now: Time::ZERO, wall: WallTime(1), entropy };
        machine.handle(cx, input, &mut written);
    }
    let again = restarted(config, written);
    let side = again.sides().next().unwrap();
    assert_eq!((side.using.priority, side.lost), (9, Some(notice)));
}

#[test]
fn a_mirror_that_has_deleted_a_store_too_late_is_asked_again_soon() {
    let mut owner = Owner::new();
    let from = Identity::from_seed([2; 32]).id();
    owner.step(Input::Message { from, message: Message::Deleted(founding(0).store()) });
    owner.sent.clear();
    owner.now = owner.now.after_ms(2_000);
    owner.step(Input::Tick);
    assert!(matches!(owner.sent[..], [Message::Ask { .. }]), "{:?}", owner.sent);
}

#[test]
fn a_mirror_that_is_gone_can_be_given_up() {
    let mut owner = Owner::new();
    let mirror = Identity::from_seed([2; 32]).id();
    owner.step(Input::Link { peer: mirror, up: false });
    owner.step(Input::Command(Command::Leave(mirror)));
    assert_eq!(
        owner.machine.sides().count(),
        1,
        "the delete request waits for the mirror to reconnect"
    );
    owner.step(Input::Command(Command::Leave(mirror)));
    assert_eq!(owner.machine.sides().count(), 0);
}

#[test]
fn a_disconnect_during_a_challenge_neither_fails_nor_passes_the_audit() {
    let mut owner = Owner::new();
    owner.compare(true);
    let peer = Identity::from_seed([2; 32]).id();
    for _ in 0..5 {
        owner.step(Input::Link { peer, up: false });
        assert_eq!(owner.verdict(), Some(Verdict::Contained));
        owner.step(Input::Link { peer, up: true });
        owner.compare(true);
    }
}

#[test]
fn an_audit_after_the_lease_has_expired_is_inconclusive() {
    let mut owner = Owner::new();
    owner.compare(true);
    owner.now = owner.now.after_ms(1 << 41);
    owner.step(Input::Tick);
    assert_eq!(owner.verdict(), Some(Verdict::Unknown));
    owner.step(Input::Command(Command::Audit(None)));
    assert_eq!(owner.verdict(), Some(Verdict::Unknown));
}

#[test]
fn a_mirror_that_pruned_first_has_not_failed() {
    let mut owner = Owner::new();
    owner.compare(true);
    owner.report_missing();
    assert_eq!(owner.verdict(), Some(Verdict::Contained));
    owner.later();
    owner.compare(false);
    assert_eq!(owner.verdict(), Some(Verdict::Unknown), "the owner has pruned the entries too");
}

#[test]
fn a_mirror_with_missing_entries_fails_the_audit() {
    let mut owner = Owner::new();
    for verdict in [Verdict::Contained, Verdict::Contained, Verdict::Failed] {
        owner.compare(true);
        owner.report_missing();
        assert_eq!(owner.verdict(), Some(verdict));
        owner.later();
    }
}
