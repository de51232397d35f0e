//! Tests of the mirror's side: admission and refusals, evictions, and notices.

use alloc::string::String;

use super::*;
use crate::audit::{EntryPosition, PLACES};
use crate::statement::Token;
use crate::tokens::Tokens;
use crate::{Entitled, MirrorNotification};

const LEASE_MS: u64 = TERMS.lease_ms;
const GRACE_MS: u64 = TERMS.grace_ms;

fn mirror_identity() -> Identity {
    Identity::from_seed([2; 32])
}

/// A mirror under test, with the events and messages that it has emitted.
struct MirrorFixture {
    machine: crate::Mirror,
    now: Time,
    steps: u64,
    events: Vec<Event>,
    sent: Vec<Message>,
}

impl MirrorFixture {
    /// Returns a mirror that has scanned its disk and trusts owners 1 and 2.
    fn new() -> MirrorFixture {
        let mut mirror = MirrorFixture::starting();
        mirror.command(Command::Surveyed);
        for n in [1, 2] {
            let trust = Some(Trust { quota_bytes: None });
            mirror.command(Command::Trust { node: owner(n), trust });
        }
        mirror
    }

    fn starting() -> MirrorFixture {
        let terms = Some(TERMS);
        let config = Config { identity: mirror_identity(), verify, terms, audit_every_ms: 1 << 40 };
        let machine = crate::Mirror::new(config);
        let (events, sent) = (Vec::new(), Vec::new());
        let mut mirror = MirrorFixture { machine, now: Time::ZERO, steps: 0, events, sent };
        mirror.step(Input::Start);
        mirror
    }

    fn step(&mut self, input: Input<crate::Mirror>) {
        self.steps += 1;
        let (me, wall) = (mirror_identity().id(), WallTime(1_000 + self.now.0 / 1_000));
        let cx = Cx { me, now: self.now, wall, entropy: self.steps };
        let recorded = Recorded::step(&mut self.machine, cx, input);
        self.events.extend(recorded.events);
        self.sent.extend(recorded.sent.into_iter().map(|(_, message)| message));
        self.machine.check();
    }

    fn command(&mut self, command: Command) {
        self.step(Input::Command(command));
    }

    fn receive(&mut self, from: NodeId, message: Message) {
        self.sent.clear();
        self.events.clear();
        self.step(Input::Message { from, message });
    }

    /// Advances time by `ms` milliseconds, firing every timer that is due.
    fn advance(&mut self, ms: u64) {
        self.sent.clear();
        self.events.clear();
        let end = self.now.after_ms(ms);
        while let Some(at) = self.machine.deadline().filter(|at| *at <= end) {
            self.now = at.max(self.now);
            self.step(Input::Tick);
        }
        self.now = end;
    }

    /// Requests a lease on `store` for `from`, and returns the refusal, if any.
    fn request_lease(&mut self, from: NodeId, store: u8, token: Option<Signed>) -> Option<Refusal> {
        let (founding, contacts) = (founding(store), Vec::new());
        self.receive(from, Message::Ask { serial: 7, founding, contacts, priority: 0, token });
        self.sent.iter().find_map(|message| match message {
            Message::Refused { serial: 7, reason } => Some(*reason),
            _ => None,
        })
    }

    fn is_leased(&self, n: u8, store: u8) -> bool {
        let mirrored = self.machine.accounting().unwrap().get(&founding(store).store());
        mirrored.is_some_and(|mirrored| mirrored.owners().any(|(of, _)| of == owner(n)))
    }

    fn notices(&self) -> Vec<Notice> {
        let notice = |message: &Message| match message {
            Message::Notice(Signed { statement: Statement::Notice(notice), .. }) => Some(*notice),
            _ => None,
        };
        self.sent.iter().filter_map(notice).collect()
    }
}

/// Returns a token for `owner` at the mirror `at`, signed by `by` and valid until `until`.
fn token(by: &Identity, at: &Identity, owner: NodeId, until: u64) -> Signed {
    let (mirror, address, until) = (at.id(), String::new(), WallTime(until));
    let token = Token { mirror, address, owner, quota_bytes: Some(5 * UNIT), until };
    Signed::sign(by, Statement::Token(token))
}

#[test]
fn each_request_gets_a_lease_or_a_refusal() {
    let mut mirror = MirrorFixture::starting();
    let trust = Some(Trust { quota_bytes: None });
    mirror.command(Command::Trust { node: owner(1), trust });
    assert_eq!(mirror.request_lease(owner(1), 1, None), Some(Refusal::Starting));
    let mut mirror = MirrorFixture::new();
    mirror.command(Command::Members(vec![owner(3)]));
    let own = Command::Own { founding: founding(9), contacts: Vec::new(), entries: 0 };
    mirror.command(own);
    let trust = Some(Trust { quota_bytes: Some(UNIT - 1) });
    mirror.command(Command::Trust { node: owner(7), trust });
    let other = Identity::from_seed([8; 32]);
    let good = |owner, until| Some(token(&mirror_identity(), &mirror_identity(), owner, until));
    let mut tokens = Tokens::default();
    assert!(tokens.take_back(owner(6)));
    let late = token(&mirror_identity(), &mirror_identity(), owner(6), 3_000);
    assert!(tokens.give(late.clone(), WallTime(1)));
    mirror.command(Command::Tokens(tokens));
    for (from, store, token, refusal) in [
        (1, 1, None, None),
        (3, 3, None, None),
        (4, 4, None, Some(Refusal::NotTrusted)),
        (1, 9, None, Some(Refusal::Member)),
        (4, 4, good(owner(4), 1_001), None),
        (5, 5, good(owner(5), 1_000), Some(Refusal::TokenExpired)),
        (5, 5, good(owner(4), 9_000), Some(Refusal::TokenInvalid)),
        (
            5,
            5,
            Some(token(&other, &mirror_identity(), owner(5), 9_000)),
            Some(Refusal::TokenInvalid),
        ),
        (
            5,
            5,
            Some(token(&mirror_identity(), &other, owner(5), 9_000)),
            Some(Refusal::TokenInvalid),
        ),
        (5, 5, Some(token(&other, &other, owner(5), 9_000)), Some(Refusal::TokenInvalid)),
        (7, 7, None, Some(Refusal::OverQuota)),
        (6, 6, good(owner(6), 9_000), Some(Refusal::TokenExpired)),
        (6, 6, Some(late), None),
        (2, 2, good(owner(2), 1), None),
    ] {
        assert_eq!(mirror.request_lease(owner(from), store, token), refusal, "{from} for {store}");
        assert_eq!(mirror.is_leased(from, store), refusal.is_none());
    }
    let quota = |n| mirror.machine.accounting().unwrap().account(&owner(n)).unwrap().quota_bytes;
    assert_eq!([1, 4].map(quota), [TERMS.owner_quota_bytes, 5 * UNIT]);
    let entitled = [1, 3, 4, 6].map(|n| mirror.machine.lets_in(&owner(n)));
    let (trusted, token) = (Some(Entitled::Trusted), Some(Entitled::Token));
    assert_eq!(entitled, [trusted, Some(Entitled::Member), token, token]);
    mirror.command(Command::Members(Vec::new()));
    assert_eq!(
        mirror.request_lease(owner(3), 3, None),
        Some(Refusal::NotTrusted),
        "a former member is not trusted"
    );
}

#[test]
fn a_removed_member_ends_its_lease_but_cannot_delete_the_store() {
    let mut mirror = MirrorFixture::new();
    let store = founding(1).store();
    mirror.request_lease(owner(1), 1, None);
    mirror.command(Command::Excluded { store, owners: [owner(1)].into(), members: Vec::new() });
    mirror.receive(owner(1), Message::Delete(store));
    assert!(!mirror.is_leased(1, 1));
    assert!(!mirror.events.contains(&Event::Shelve(store)));
}

/// Returns a mirror with store 1, whose members 4 and 5 have removed its owner 1.
fn with_removed_owner() -> MirrorFixture {
    let mut mirror = MirrorFixture::new();
    let (store, members) = (founding(1).store(), vec![owner(4), owner(5)]);
    mirror.request_lease(owner(1), 1, None);
    mirror.command(Command::Excluded { store, owners: Vec::new(), members: members.clone() });
    assert_eq!(mirror.request_lease(owner(4), 1, None), Some(Refusal::NotTrusted));
    mirror.command(Command::Excluded { store, owners: vec![owner(1)], members });
    mirror
}

#[test]
fn any_remaining_member_renews_the_leases_of_a_removed_owner_within_its_quota() {
    let mut mirror = with_removed_owner();
    for member in [4, 5, 4] {
        mirror.advance(LEASE_MS - 1);
        assert!(mirror.is_leased(1, 1));
        assert_eq!(mirror.request_lease(owner(member), 1, None), None);
    }
    assert_eq!(mirror.request_lease(owner(5), 2, None), None);
    assert!(mirror.is_leased(1, 2), "a new store is charged to the same owner");
    assert_eq!(mirror.machine.accounting().unwrap().reserved_bytes(), TERMS.owner_quota_bytes);
    assert_eq!(mirror.request_lease(owner(6), 1, None), Some(Refusal::NotTrusted));

    // The removed owner cannot end the hosting, but the operator can.
    mirror.receive(owner(1), Message::Delete(founding(1).store()));
    assert_eq!(mirror.request_lease(owner(4), 1, None), None);
    assert!(mirror.is_leased(1, 1));
    mirror.command(Command::Trust { node: owner(1), trust: None });
    assert_eq!(mirror.request_lease(owner(4), 1, None), Some(Refusal::NotTrusted));
}

#[test]
fn a_remaining_member_deletes_only_a_store_that_it_is_a_member_of() {
    let mut mirror = with_removed_owner();
    mirror.request_lease(owner(1), 2, None);
    mirror.receive(owner(4), Message::Delete(founding(2).store()));
    assert!(mirror.is_leased(1, 2));

    mirror.receive(owner(4), Message::Delete(founding(1).store()));
    assert!(mirror.events.contains(&Event::Shelve(founding(1).store())));
    assert_eq!(mirror.request_lease(owner(5), 1, None), Some(Refusal::NotTrusted));
}

#[test]
fn leases_expire_and_deleted_stores_can_be_reclaimed_in_the_grace_period() {
    let mut mirror = MirrorFixture::new();
    mirror.request_lease(owner(1), 1, None);
    mirror.advance(LEASE_MS - 1);
    assert!(mirror.is_leased(1, 1));
    mirror.advance(1);
    let store = founding(1).store();
    assert!(
        mirror.events.contains(&Event::News(MirrorNotification::Ended { store, owner: owner(1) }))
    );
    mirror.advance(LEASE_MS);
    assert!(
        !mirror.events.contains(&Event::Shelve(store)),
        "an unleased store stays while there is space"
    );
    for waits_ms in [GRACE_MS - 1, GRACE_MS] {
        assert_eq!(mirror.request_lease(owner(1), 1, None), None);
        assert_eq!(mirror.request_lease(owner(2), 1, None), None);
        mirror.receive(owner(1), Message::Delete(store));
        assert_eq!(mirror.sent, [Message::Deleted(store)]);
        assert!(
            !mirror.events.contains(&Event::Shelve(store)),
            "another owner still leases the store"
        );
        mirror.receive(owner(2), Message::Delete(store));
        assert!(mirror.events.contains(&Event::Shelve(store)));
        mirror.advance(waits_ms);
        let removed = mirror.events.contains(&Event::Remove(store));
        assert_eq!(removed, waits_ms == GRACE_MS, "after {waits_ms} ms");
    }
    let removals = mirror.machine.gone();
    assert_eq!(removals.get(&Reason::Deleted), Some(&(1, NEW_STORE_BYTES)));
}

#[test]
fn an_unknown_peer_is_disconnected_unless_it_is_admitted() {
    let mut mirror = MirrorFixture::new();
    for n in [1, 4, 5, 6] {
        mirror.step(Input::Link { peer: owner(n), up: true });
    }
    let token = token(&mirror_identity(), &mirror_identity(), owner(5), 1 << 40);
    assert_eq!(mirror.request_lease(owner(5), 5, Some(token)), None);
    mirror.command(Command::Members(vec![owner(6)]));
    mirror.advance(9_999);
    let sent_away = |mirror: &MirrorFixture| {
        let away = |event: &Event| match event {
            Event::Disconnect(peer) => Some(*peer),
            _ => None,
        };
        mirror.events.iter().filter_map(away).collect::<Vec<NodeId>>()
    };
    assert_eq!(sent_away(&mirror), []);
    mirror.advance(1);
    assert_eq!(sent_away(&mirror), [owner(4)]);
    mirror.advance(60_000);
    assert_eq!(sent_away(&mirror), [], "once");
}

#[test]
fn an_eviction_notice_is_repeated_until_acknowledged() {
    let mut mirror = MirrorFixture::new();
    [1, 2].into_iter().for_each(|n| assert_eq!(mirror.request_lease(owner(n), 1, None), None));
    let store = founding(1).store();
    mirror.step(Input::Link { peer: owner(1), up: true });
    mirror.sent.clear();
    mirror.command(Command::Evict(store));
    let [notice] = mirror.notices()[..] else { panic!("{:?}", mirror.sent) };
    assert_eq!((notice.owner, notice.store, notice.reason), (owner(1), store, Reason::Operator));
    mirror.sent.clear();
    mirror.step(Input::Link { peer: owner(2), up: true });
    let [later] = mirror.notices()[..] else { panic!("{:?}", mirror.sent) };
    assert_eq!(later.owner, owner(2));
    // An owner cannot acknowledge another owner's notice.
    mirror.receive(owner(1), Message::Noted(later.serial));
    mirror.receive(owner(1), Message::Noted(notice.serial));
    for (n, expected) in [(1, 0), (2, 1)] {
        mirror.sent.clear();
        mirror.step(Input::Link { peer: owner(n), up: true });
        assert_eq!(mirror.notices().len(), expected);
    }
    assert!(mirror.machine.evictions().map(|of| of.told).eq([true, false]));
}

#[test]
fn a_receipt_has_the_hosts_measurements_and_the_remaining_lease() {
    let mut mirror = MirrorFixture::new();
    mirror.request_lease(owner(1), 1, None);
    let store = founding(1).store();
    let ticket = mirror.events.iter().find_map(|event| match event {
        Event::Describe { ticket, .. } => Some(*ticket),
        _ => None,
    });
    mirror.command(Command::Measured { store, bytes: 3 * UNIT, active: true });
    mirror.advance(400);
    let tips = vec![Link { author: owner(1), seq: 9, hash: Hash::ZERO }];
    let (ticket, entries) = (ticket.unwrap(), 9);
    let described = Command::Described { ticket, tips: tips.clone(), entries };
    mirror.command(described.clone());
    let [Message::Receipt(signed)] = &mirror.sent[..] else { panic!("{:?}", mirror.sent) };
    let Statement::Receipt(receipt) = &signed.statement else { panic!("{signed:?}") };
    assert!(signed.is_signed(verify));
    let Receipt { serial, bytes, lease_ms, at, .. } = *receipt;
    assert_eq!((serial, bytes, lease_ms, at), (7, 3 * UNIT, LEASE_MS - 400, WallTime(1_400)));
    assert_eq!((&receipt.tips, receipt.entries), (&tips, 9));
    mirror.sent.clear();
    mirror.command(described);
    assert_eq!(mirror.sent, [], "a request is answered only once");
}

#[test]
fn only_leaseholders_get_proofs_and_only_within_the_limit() {
    let mut mirror = MirrorFixture::new();
    mirror.request_lease(owner(1), 1, None);
    let store = founding(1).store();
    let position = EntryPosition { author: owner(1), seq: 1 };
    let challenge =
        |positions| Message::Challenge { nonce: 5, store, places: vec![position; positions] };
    let read = |mirror: &MirrorFixture| {
        mirror.events.iter().find_map(|event| match event {
            Event::Read { ticket, places: positions, .. } => Some((*ticket, positions.len())),
            _ => None,
        })
    };
    for (n, positions, reads) in [(2, 1, None), (1, PLACES + 1, None), (1, PLACES, Some(PLACES))] {
        mirror.receive(owner(n), challenge(positions));
        assert_eq!(read(&mirror).map(|(_, positions)| positions), reads);
    }
    let (first, _) = read(&mirror).unwrap();
    mirror.receive(owner(1), challenge(1));
    let (ticket, _) = read(&mirror).unwrap();
    for (ticket, answers) in [(first, 0), (ticket, 1), (ticket, 0)] {
        mirror.sent.clear();
        mirror.command(Command::Entries { ticket, entries: vec![None] });
        assert_eq!(mirror.sent.len(), answers, "a later challenge replaces the first");
    }
}

#[test]
fn an_unleased_store_is_evicted_first_and_its_former_owner_notified() {
    let mut mirror = MirrorFixture::new();
    mirror.request_lease(owner(1), 1, None);
    mirror.advance(LEASE_MS);
    mirror.request_lease(owner(2), 2, None);
    mirror.step(Input::Link { peer: owner(1), up: true });
    mirror.sent.clear();
    mirror.command(Command::Collect { low_bytes: 0 });
    let [notice] = mirror.notices()[..] else { panic!("{:?}", mirror.sent) };
    let store = founding(1).store();
    assert_eq!((notice.store, notice.reason), (store, Reason::Unleased));
    assert!(mirror.events.contains(&Event::Shelve(store)) && mirror.is_leased(2, 2));
}

#[test]
fn a_renewal_is_persisted_only_if_it_changes_the_lease_enough() {
    let mut mirror = MirrorFixture::new();
    let mut until = |priority, later_ms| {
        mirror.advance(later_ms);
        let (founding, contacts) = (founding(1), Vec::new());
        let request = Message::Ask { serial: 7, founding, contacts, priority, token: None };
        mirror.receive(owner(1), request);
        let mirrored = mirror.machine.accounting().unwrap().get(&founding.store()).unwrap();
        let lease = mirrored.leases[&owner(1)];
        (lease.priority, lease.until_ms)
    };
    let first = LEASE_MS;
    // An extension by one hundredth is not persisted, but a change of priority is.
    assert_eq!(until(0, 0), (0, first));
    assert_eq!(until(0, LEASE_MS / 100), (0, first));
    assert_eq!(until(1, 0), (1, first + LEASE_MS / 100));
    assert_eq!(until(1, LEASE_MS / 100 + 1), (1, first + LEASE_MS / 50 + 1));
}

#[test]
fn a_size_limit_is_sent_whenever_it_changes() {
    let mut mirror = MirrorFixture::new();
    let sent_limits = |mirror: &MirrorFixture| {
        let limit = |event: &Event| match event {
            Event::Limit { store, limit_bytes } => Some((*store, *limit_bytes)),
            _ => None,
        };
        mirror.events.iter().filter_map(limit).collect::<Vec<(Hash, u64)>>()
    };
    let limit = |mirror: &MirrorFixture, n| {
        let store = founding(n).store();
        (store, mirror.machine.accounting().unwrap().limit_bytes(&store))
    };
    mirror.request_lease(owner(1), 1, None);
    assert_eq!(sent_limits(&mirror), [], "the first limit is sent with the store itself");
    let before = limit(&mirror, 1);
    mirror.request_lease(owner(1), 3, None);
    assert_ne!(limit(&mirror, 1), before);
    assert_eq!(
        sent_limits(&mirror),
        [limit(&mirror, 1)],
        "the limit is lowered to leave space for the new store"
    );
    mirror.events.clear();
    let measured = |n| Command::Measured { store: founding(n).store(), bytes: UNIT, active: false };
    [1, 3, 1].into_iter().for_each(|n| mirror.command(measured(n)));
    assert_eq!(sent_limits(&mirror), []);
}

#[test]
fn a_replacement_honours_the_trust_and_the_leases_of_its_predecessor() {
    let mut old = MirrorFixture::new();
    let ticket = token(&mirror_identity(), &mirror_identity(), owner(3), u64::MAX);
    old.advance(LEASE_MS);
    assert_eq!(old.request_lease(owner(3), 1, Some(ticket)), None);
    old.advance(LEASE_MS / 2);
    old.command(Command::Surveyed);
    let grants = (old.machine.admissions(), old.machine.leases());

    let mut new = MirrorFixture::starting();
    new.command(Command::TakeOver(grants.clone().into()));
    new.command(Command::Surveyed);
    assert!(new.events.iter().any(|event| matches!(event, Event::Keep { .. })));
    assert_eq!(new.machine.accounting().unwrap().account(&owner(3)).unwrap().quota_bytes, 5 * UNIT);
    new.advance(LEASE_MS / 2 - 1);
    assert!(new.is_leased(3, 1));
    new.advance(1);
    assert!(!new.is_leased(3, 1));
    assert_eq!(new.request_lease(owner(1), 2, None), None);

    // A mirror with a history of its own knows better.
    new.command(Command::Trust { node: owner(2), trust: None });
    new.command(Command::TakeOver(grants.into()));
    assert_eq!(new.request_lease(owner(2), 3, None), Some(Refusal::NotTrusted));
}

#[test]
fn mirrors_of_one_bucket_admit_an_owner_only_while_one_has_grounds_of_its_own() {
    let mut first = MirrorFixture::new();
    let mut second = MirrorFixture::starting();
    second.command(Command::Surveyed);
    let mut tokens = Tokens::default();
    let ticket = token(&mirror_identity(), &mirror_identity(), owner(3), 2_000);
    assert!(tokens.give(ticket, WallTime(0)));
    first.command(Command::Tokens(tokens));
    first.command(Command::Members([owner(4), owner(5)].into()));
    assert_eq!(first.request_lease(owner(4), 4, None), None);
    let exchange = |first: &mut MirrorFixture, second: &mut MirrorFixture| {
        second.command(Command::Shared([(owner(8), first.machine.admissions())].into()));
        first.command(Command::Shared([(owner(9), second.machine.admissions())].into()));
    };
    exchange(&mut first, &mut second);
    let shared: SortedSet<_> = second.machine.shared_owners().map(|(owner, _)| owner).collect();
    assert!(shared.iter().copied().eq([1, 2, 3, 4].map(owner)));
    assert_eq!(second.request_lease(owner(1), 1, None), None);
    assert_eq!(second.request_lease(owner(5), 5, None), Some(Refusal::NotTrusted));

    first.command(Command::Trust { node: owner(1), trust: None });
    second.advance(1_000);
    exchange(&mut first, &mut second);
    for mirror in [&mut first, &mut second] {
        assert_eq!(mirror.request_lease(owner(1), 1, None), Some(Refusal::NotTrusted));
    }
    assert_eq!(second.request_lease(owner(3), 3, None), Some(Refusal::NotTrusted));
}
