//! Tests of the key-to-partition mapping, and of one ring member whose registry, program and peer
//! are mocked.

use alloc::vec;

use super::registry::{RingKey, RingMember, Step};
use super::*;
use crate::definition::Definition;
use crate::record::{App, Key, Table};

const ME: NodeId = NodeId([1; 32]);
const OTHER: NodeId = NodeId([2; 32]);
const SEAT: u64 = 5;
const RELEASE_MS: u64 = 700;

struct RingFixture {
    ring: Ring,
    view: View,
    name: Name,
    now: Time,
}

impl RingFixture {
    /// Returns a node whose program is ready, and to which the table assigns partitions 0 and 2 of
    /// four.
    fn new() -> RingFixture {
        let name: Name = "carts".parse().unwrap();
        let definition = Definition::new(name.clone(), vec!["/bin/carts".into()]);
        let mut view = View::default();
        let app = App { definition, build: 1, stopped: false, moved: None, zone: None };
        view.apps.insert(name.clone(), app);
        let nodes = vec![Id(ME), Id(OTHER)];
        let table = Table { nodes, owners: vec![0, 1, 0, 1], ..Table::default() };
        view.tables.insert(name.clone(), table);
        view.up.extend([ME, OTHER]);
        let mut one =
            RingFixture { ring: Ring::default(), view, name, now: Time::ZERO.after_ms(1_000) };
        one.ring.serve(one.now, SEAT);
        one
    }

    /// Returns a node that has joined the ring, as has its peer.
    fn seated() -> RingFixture {
        let mut one = RingFixture::new();
        let (run, _) = one.next_request().expect("the node asks to join the ring");
        one.answer(run, 9, true, vec![]);
        one.put(RingKey::Seat(ME), &RingMember::default());
        one.put(RingKey::Seat(OTHER), &RingMember::default());
        one
    }

    /// Returns a node that owns its two partitions and has notified its program.
    fn owning() -> RingFixture {
        let mut one = RingFixture::seated();
        let (run, _) = one.next_request().expect("the node claims its partitions");
        one.answer(run, 11, true, vec![None, Some((7, b"at 3".to_vec()))]);
        let own = |partition, note: &str| {
            Order::Tell(ToProgram::Own { partition, token: 11, word: note.into() })
        };
        assert_eq!(one.reconcile(), (vec![own(0, ""), own(2, "at 3")], true));
        for partition in [0, 2] {
            one.put(RingKey::Owner(partition), &Owner { node: Id(ME), seat: SEAT });
        }
        one
    }

    fn put(&mut self, ring_key: RingKey, value: &impl serde::Serialize) {
        let key = Key::Ring(self.name.clone(), ring_key).text();
        self.view.take(key.as_bytes(), Some(&encode(value)));
    }

    fn with_context<T>(&mut self, act: impl FnOnce(&mut Ring, &RingContext<'_>) -> T) -> T {
        let RingFixture { ring, view, name, now } = self;
        act(
            ring,
            &RingContext { me: ME, now: *now, view, name, release_ms: RELEASE_MS, has_data: false },
        )
    }

    /// Returns the node's requests, and whether its program may keep running.
    fn reconcile(&mut self) -> (Vec<Order>, bool) {
        let mut out = VecDeque::new();
        let stays = self.with_context(|ring, here| ring.reconcile(here, &mut out)).is_ok();
        (out.into(), stays)
    }

    /// Returns the node's next registry request.
    fn next_request(&mut self) -> Option<(u64, Write)> {
        self.reconcile().0.into_iter().find_map(|order| match order {
            Order::Ask { run, seat: SEAT, write } => Some((run, write)),
            _ => None,
        })
    }

    fn answer(
        &mut self,
        run: u64,
        revision: u64,
        succeeded: bool,
        got: Vec<Option<(u64, Vec<u8>)>>,
    ) {
        let written = Some(Written { revision, held: succeeded, got });
        self.with_context(|ring, here| ring.on_answered(run, written, here));
    }

    /// Returns the partitions that the node's next request claims.
    fn claims(&mut self) -> Vec<Partition> {
        let (_, write) = self.next_request().unwrap_or_default();
        let own = |it: &Partition| (Key::Ring(self.name.clone(), RingKey::Owner(*it)).text(), 0);
        (0..4).filter(|it| write.given.contains(&own(it))).collect()
    }

    /// Advances time by `ms` milliseconds, asserting that nothing is due earlier.
    fn advance_to_deadline(&mut self, ms: u64) {
        assert_eq!(self.ring.deadline(), Some(self.now.after_ms(ms)));
        self.now = self.now.after_us(ms * 1_000 - 1);
        assert_eq!(self.reconcile(), (vec![], true));
        self.now = self.now.after_us(1);
    }
}

#[test]
fn an_unanswered_registry_request_is_retried() {
    let mut one = RingFixture::new();
    let (run, write) = one.next_request().unwrap();
    assert!(matches!(write.then[..], [Step::Put { leased: true, .. }]));
    assert_eq!(
        (one.next_request(), one.ring.deadline()),
        (None, None),
        "the node waits for the response"
    );
    one.with_context(|ring, here| ring.on_answered(run + 1, None, here));
    assert_eq!(one.next_request(), None, "a response to an unknown request is ignored");
    one.with_context(|ring, here| ring.on_answered(run, None, here));
    one.advance_to_deadline(RETRY_MS);
    assert_eq!(one.next_request(), Some((run + 1, write)));
}

#[test]
fn a_partition_is_handed_over_once_its_program_has_released_it() {
    let mut one = RingFixture::owning();
    assert_eq!((one.reconcile(), one.ring.deadline()), ((vec![], true), None));
    one.view.tables.get_mut(&one.name).unwrap().owners = vec![0, 1, 1, 1];
    assert_eq!(one.reconcile().0, [Order::Tell(ToProgram::Release(2))]);
    let mut late = RingFixture {
        ring: one.ring.clone(),
        view: one.view.clone(),
        name: one.name.clone(),
        now: one.now,
    };
    late.advance_to_deadline(RELEASE_MS);
    assert!(
        !late.reconcile().1 && late.reconcile().1,
        "the release timeout is reported exactly once"
    );
    one.ring.on_program_message(FromProgram::Released { partition: 2, word: Some("at 4".into()) });
    let (run, write) = one.next_request().unwrap();
    let key = |ring_key| Key::Ring(one.name.clone(), ring_key).text();
    let (own, note_key) = (key(RingKey::Owner(2)), key(RingKey::Word(2)));
    assert_eq!(write.given, [(own.clone(), 11)]);
    let put_note = Step::Put { key: note_key, value: b"at 4".to_vec(), leased: false };
    assert_eq!(write.then, [Step::Delete(own), put_note]);
    one.answer(run, 12, true, vec![]);
    assert_eq!(one.ring.owned.keys().copied().collect::<Vec<_>>(), [0]);
}

#[test]
fn a_partitions_note_is_saved_for_the_next_owner() {
    let mut one = RingFixture::owning();
    one.ring.on_program_message(FromProgram::Note { partition: 1, word: "not its own".into() });
    assert_eq!(one.next_request(), None);
    one.ring.on_program_message(FromProgram::Note { partition: 0, word: "at 7".into() });
    let (run, write) = one.next_request().unwrap();
    assert!(matches!(&write.then[..], [Step::Put { value, .. }] if value == b"at 7"));
    one.ring.on_program_message(FromProgram::Note { partition: 0, word: "at 8".into() });
    one.answer(run, 12, true, vec![]);
    let (run, write) = one.next_request().expect("the newer note is written too");
    assert!(matches!(&write.then[..], [Step::Put { value, .. }] if value == b"at 8"));
    one.answer(run, 13, true, vec![]);
    assert_eq!(one.next_request(), None);
}

#[test]
fn a_failed_claim_is_retried_and_an_earlier_success_is_recognized() {
    let own = encode(&Owner { node: Id(ME), seat: SEAT });
    let others = encode(&Owner { node: Id(OTHER), seat: SEAT });
    let mut one = RingFixture::seated();
    assert_eq!(one.claims(), [0, 2]);
    let got = vec![Some((8, others.clone())), None, Some((8, others.clone())), None];
    one.answer(2, 12, false, got);
    one.advance_to_deadline(CLAIM_RETRY_MS);
    assert_eq!(one.claims(), [0, 2]);
    one.answer(3, 13, false, vec![Some((8, own)), None, Some((8, others)), None]);
    let message = ToProgram::Own { partition: 0, token: 8, word: String::new() };
    assert!(one.reconcile().0.contains(&Order::Tell(message)));
    assert!(one.ring.owned.keys().eq([&0]));
}

#[test]
fn the_partitions_of_a_node_that_is_still_to_come_wait_for_it() {
    let mut one = RingFixture::new();
    let (run, _) = one.next_request().unwrap();
    one.answer(run, 9, true, vec![]);
    one.put(RingKey::Seat(ME), &RingMember::default());
    assert_eq!(one.claims(), [0, 2]);
    one.answer(2, 11, true, vec![None, None]);
    one.reconcile();
    for partition in [0, 2] {
        one.put(RingKey::Owner(partition), &Owner { node: Id(ME), seat: SEAT });
    }
    one.advance_to_deadline(PATIENCE_MS);
    assert_eq!(one.claims(), [1, 3]);
}

#[test]
fn an_unexpected_owner_key_is_reconciled_after_a_delay() {
    let mut one = RingFixture::owning();
    one.put(RingKey::Owner(3), &Owner { node: Id(ME), seat: SEAT });
    one.put(RingKey::Owner(1), &Owner { node: Id(ME), seat: SEAT - 1 });
    assert_eq!(one.reconcile().0, []);
    one.advance_to_deadline(MISMATCH_GRACE_MS);
    assert_eq!(one.claims(), [3], "partition 1 belongs to an earlier membership");
}

#[test]
fn a_key_has_the_same_partition_in_every_language() {
    // The test vectors from the guide, computed with Python's `zlib.crc32(key) % 256`.
    let vectors = [("", 0), ("a", 67), ("user-1", 20), ("user-2", 174), ("Zoë", 42)];
    for (key, expected) in vectors {
        assert_eq!(partition(key.as_bytes(), 256), expected, "{key}");
    }
}
