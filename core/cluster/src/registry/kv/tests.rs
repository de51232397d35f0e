//! Ranges, history and watches. Several tests repeat a fault of etcd or of another implementation.

use alloc::boxed::Box;
use alloc::vec::Vec;
use alloc::{format, vec};

use proptest::prelude::*;
use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;

use super::*;
use crate::registry::{self, Act, Executed, Level, Origin, Proposal, Relation};

fn b(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> Op {
    Op::Put(Put { key: b(key), value: Some(b(value)), ..Put::default() })
}

fn delete(keys: Keys) -> Op {
    Op::Delete { keys, previous: false }
}

fn all() -> Keys {
    Keys::prefix("")
}

/// A leader's registry, which produces results, and a follower's, which must stay equal to it.
struct Replicas {
    registry: Registry,
    follower: Registry,
    now_ms: u64,
}

impl Replicas {
    fn new() -> Replicas {
        let mut registry = Registry::default();
        registry.raise(1, Level::V3);
        Replicas { follower: registry.clone(), registry, now_ms: 0 }
    }

    fn act(&mut self, act: Act) -> Option<Executed> {
        let proposal = Proposal { at_ms: self.now_ms, origin: Origin::default(), act };
        let index = self.registry.index() + 1;
        let _ = self.follower.apply(index, &proposal);
        let result = self.registry.execute(index, &proposal);
        assert_eq!(self.registry, self.follower);
        self.registry.check();
        result
    }

    fn execute(&mut self, command: Command) -> Executed {
        self.act(Act::Command(registry::Command::Kv(Box::new(command)))).unwrap()
    }

    fn write(&mut self, ops: Vec<Op>) -> u64 {
        self.execute(Command::Txn(Txn::of(ops))).unwrap().revision
    }

    /// Lets enough time pass for compacted revisions to be dropped.
    fn settle(&mut self) {
        for _ in 0..3 {
            self.now_ms += 1_000;
            self.act(Act::Beat { renewals: Vec::new() });
        }
    }

    fn select(&self, select: Select) -> (Vec<Bytes>, u64, bool) {
        let selection = self.registry.select(select).unwrap().run();
        let (count, more) = (selection.count, selection.more);
        (selection.map(|item| item.key).collect(), count, more)
    }

    fn watch(&self, from: u64) -> Result<Watches, WatchError> {
        let mut watches = Watches::default();
        watches.advance(&self.registry);
        watches.add(0, 0, Watch { from: Some(from), previous: true, ..Watch::new(all()) })?;
        Ok(watches)
    }
}

/// Returns a stream's pending updates as text.
fn drain(watches: &mut Watches) -> Vec<alloc::string::String> {
    let describe = |update| match update {
        Update::Events { events, .. } => Vec::from_iter(events.iter().map(|event| {
            format!("{} at {}", if event.item.is_some() { "put" } else { "delete" }, event.revision)
        })),
        Update::Compacted { oldest, .. } => vec![format!("compacted to {oldest}")],
        Update::Progress { revision, .. } => vec![format!("progress {revision}")],
    };
    core::iter::from_fn(|| watches.next(0)).flat_map(describe).collect()
}

/// kine#271, kine#298 and kine#126.
#[test]
fn a_page_is_in_key_order_and_counts_the_rest_of_its_range() {
    let mut store = Replicas::new();
    store.write(["e", "b", "d", "a", "c"].map(|key| put(key, "")).into());
    let page = |keys, limit| store.select(Select { limit: Some(limit), ..Select::new(keys) });
    assert_eq!(page(all(), 2), (vec![b("a"), b("b")], 5, true));
    assert_eq!(
        page(Keys::Range { start: b("b\0"), end: None }, 2),
        (vec![b("c"), b("d")], 3, true)
    );
    assert_eq!(page(Keys::One(b("c")), 1), (vec![b("c")], 1, false));
}

/// kine#238, kine#747 and etcd#18089.
#[test]
fn a_watch_may_start_at_the_compaction_revision_but_not_before() {
    let mut store = Replicas::new();
    store.write(vec![put("k", "")]);
    let deleted = store.write(vec![delete(all())]);
    store.execute(Command::Compact(deleted)).unwrap();
    store.settle();
    assert_eq!(store.watch(deleted - 1).err(), Some(WatchError::Compacted { oldest: deleted }));
    assert_eq!(drain(&mut store.watch(deleted).unwrap()), ["delete at 3"]);
}

/// kine#602, kine#568 and kine#543.
#[test]
fn progress_follows_all_events_and_is_reported_while_idle() {
    let mut store = Replicas::new();
    let mut watches = store.watch(2).unwrap();
    watches.request_progress(0);
    assert_eq!(drain(&mut watches), ["progress 1"]);
    watches.request_progress(0);
    store.write(vec![put("k", "")]);
    watches.advance(&store.registry);
    assert_eq!(drain(&mut watches), ["put at 2", "progress 2"]);
}

/// etcd#15271 and etcd#20221.
#[test]
fn a_lagging_member_reports_nothing_before_the_start_of_a_watch() {
    let mut store = Replicas::new();
    let mut watches = store.watch(4).unwrap();
    watches.request_progress(0);
    let updates = [(); 3].map(|()| {
        store.write(vec![put("k", "")]);
        watches.advance(&store.registry);
        drain(&mut watches)
    });
    assert_eq!(updates, [vec![], vec!["progress 3"], vec!["put at 4"]]);
}

/// etcd#17529.
#[test]
fn a_stream_that_is_not_read_ends_with_an_error_and_skips_nothing() {
    let mut store = Replicas::new();
    let mut watches = store.watch(2).unwrap();
    let last = (0..5).map(|_| store.write(vec![put("k", "")])).max().unwrap();
    store.execute(Command::Compact(last)).unwrap();
    store.settle();
    watches.advance(&store.registry);
    assert_eq!(drain(&mut watches), ["compacted to 6"]);
    assert_eq!(watches.count(), 0);
}

/// kine#414.
/// Dropping a thousand changes with each write stalled all members for longer than an election timeout.
#[test]
fn a_burst_of_writes_drops_few_compacted_revisions_and_beats_drop_the_rest() {
    let mut store = Replicas::new();
    let last = (0..600).map(|_| store.write(vec![put("a", "1")])).max().unwrap();
    store.execute(Command::Compact(last)).unwrap();
    store.now_ms += 1_000;
    let before = store.registry.history_bytes();
    for _ in 0..16 {
        store.write(vec![put("a", "1")]);
    }
    assert!((before * 9 / 10..before).contains(&store.registry.history_bytes()));
    let mut beats = 0;
    while store.registry.next_deadline_ms().is_some() {
        store.act(Act::Beat { renewals: Vec::new() });
        beats += 1;
        assert!(beats <= 10);
    }
    assert!(beats > 1 && store.registry.history_bytes() < before / 10);
}

#[test]
fn a_refused_compaction_does_not_stop_later_ones() {
    let mut store = Replicas::new();
    let last = (0..5).map(|_| store.write(vec![put("k", "value")])).max().unwrap();
    assert_eq!(store.execute(Command::Compact(99)), Err(Error::FutureRevision { current: last }));
    store.execute(Command::Compact(3)).unwrap();
    assert_eq!(store.execute(Command::Compact(3)), Err(Error::Compacted { oldest: 3 }));
    store.execute(Command::Compact(last + 1)).unwrap();
    store.settle();
    assert_eq!(store.registry.history_bytes(), 0);
}

/// etcd#18667.
#[test]
fn a_failing_read_refuses_its_transaction_on_followers_too() {
    let mut store = Replicas::new();
    store.write(vec![put("a", "")]);
    store.execute(Command::Compact(2)).unwrap();
    let read = Op::Select(Select { revision: Some(1), ..Select::new(all()) });
    let result = store.execute(Command::Txn(Txn::of(vec![put("b", ""), read])));
    assert_eq!(result, Err(Error::Compacted { oldest: 2 }));
    assert_eq!(store.follower.size().0, 1);
}

/// etcd#22376.
#[test]
fn a_key_deleted_and_recreated_in_one_revision_survives_compaction() {
    let mut store = Replicas::new();
    let first = store.write(vec![put("k", "old")]);
    let second = store.write(vec![delete(all()), put("k", "new")]);
    let values = |store: &Replicas, at| {
        let read = store.registry.select(Select { revision: Some(at), ..Select::new(all()) });
        Vec::from_iter(read.unwrap().run().map(|item| item.value))
    };
    assert_eq!(values(&store, first), ["old"]);
    store.execute(Command::Compact(second)).unwrap();
    store.settle();
    assert_eq!(values(&store, second), ["new"]);
}

#[test]
fn no_request_sees_or_changes_a_reserved_key() {
    let mut store = Replicas::new();
    let (key, value) = (b(".quorate/app"), b("v"));
    let own = registry::Command::Put { key, value, lease: None, previous: None, fence: None };
    store.act(Act::Command(own));
    store.write(vec![put(".quorate", ""), put(".quorate0", "")]);
    assert_eq!(store.select(Select::new(all())), (vec![b(".quorate"), b(".quorate0")], 2, false));
    let overwrite = Command::Txn(Txn::of(vec![put(".quorate/app", "")]));
    assert_eq!(store.execute(overwrite), Err(Error::Reserved));
    store.write(vec![delete(all())]);
    assert_eq!(store.registry.size().0, 1);
    assert_eq!(
        drain(&mut store.watch(2).unwrap()),
        ["put at 3", "put at 3", "delete at 5", "delete at 5"]
    );
}

#[test]
fn a_full_registry_accepts_writes_again_once_there_is_room() {
    let mut store = Replicas::new();
    let quota = Command::SetQuota { bytes: Some(10), history_bytes: None, history_ms: None };
    store.execute(quota).unwrap();
    store.write(vec![put("a", "123456")]);
    let more = Command::Txn(Txn::of(vec![put("b", "123456")]));
    assert_eq!(store.execute(more.clone()), Err(Refusal::Full.into()));
    store.write(vec![put("a", "1")]);
    assert!(store.execute(more).is_ok());
}

#[test]
fn a_nested_comparison_sees_the_state_before_the_transaction() {
    let mut store = Replicas::new();
    let mut txn = Txn::of(vec![put("a", "")]);
    let (relation, operand) = (Relation::Equal, Operand::Version(0));
    let compare = vec![Compare { keys: Keys::One(b("a")), relation, operand }];
    let nested = txn.nest(Branch { compare, then: vec![put("b", "")], otherwise: Vec::new() });
    txn.root.then.push(nested);
    store.execute(Command::Txn(txn.clone())).unwrap();
    assert_eq!(store.select(Select::new(all())).0, ["a", "b"]);
    txn.nested[0].then.push(Op::Nested(0));
    assert_eq!(store.execute(Command::Txn(txn)), Err(Error::Malformed));
}

#[test]
fn a_chosen_lease_is_granted_once_and_its_keys_expire_with_it() {
    let mut store = Replicas::new();
    let lease = CHOSEN_LEASES + 7;
    let grant = |lease| Command::Grant { lease, ttl_ms: 2_000, node: NodeId([1; 32]) };
    assert_eq!(store.execute(grant(7)), Err(Error::BadLeaseId));
    store.execute(grant(lease)).unwrap();
    assert_eq!(store.execute(grant(lease)), Err(Error::LeaseExists));
    let attach = Put { key: b("k"), value: Some(b("")), lease: Some(lease), keeps_lease: false };
    store.write(vec![Op::Put(attach.clone())]);
    store.settle();
    assert_eq!(store.registry.size().0, 0);
    let late = store.execute(Command::Txn(Txn::of(vec![Op::Put(attach)])));
    assert_eq!(late, Err(Refusal::UnknownLease.into()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    /// There are more keys than one batch of a selection, on both sides of the reserved ones.
    #[test]
    fn a_past_range_equals_the_copy_taken_at_that_revision(
        writes in prop::collection::vec((0..700_u32, 1..128_u32, 0..4_u8), 10..24),
        reads in prop::collection::vec((0..24_usize, 0..300_u32, 0..800_u64, any::<bool>(), any::<bool>()), 20),
    ) {
        let name = |n: u32| format!("{}{n:03}", if n < 350 { '-' } else { 'k' });
        let (mut store, mut copies) = (Replicas::new(), Vec::new());
        for (first, count, kind) in writes {
            let keys = Keys::Range { start: b(&name(first)), end: Some(b(&name(first + count))) };
            let puts = (first..first + count).map(|n| put(&name(n), &format!("{}", n % 7)));
            let revision = store.write(if kind == 0 { vec![delete(keys)] } else { puts.collect() });
            copies.push((revision, SortedMap::from_iter(store.registry.items().map(|it| (it.key.clone(), it)))));
        }
        prop_assert_eq!(&Registry::decode(&store.registry.encode()).unwrap(), &store.registry);
        for (index, first, limit, descending, by_value) in reads {
            let (revision, copy) = &copies[index % copies.len()];
            let mut items = Vec::from_iter(copy.range(b(&name(first))..).map(|(_, it)| it.clone()));
            let count = items.len() as u64;
            items.sort_by(|a, b| {
                let order = if by_value { a.value.cmp(&b.value) } else { a.key.cmp(&b.key) };
                if descending { order.reverse() } else { order }
            });
            items.truncate(limit as usize);
            let sort_by = if by_value { SortBy::Value } else { SortBy::Key };
            let range = Select::new(Keys::Range { start: b(&name(first)), end: None });
            let select = Select { revision: Some(*revision), limit: Some(limit), descending, sort_by, ..range };
            let found = store.registry.select(select).unwrap().run();
            prop_assert_eq!((found.count, found.more), (count, count > limit));
            prop_assert_eq!(Vec::from_iter(found), items);
        }
    }
}

/// A registry at level 4 with one key, and its revision.
fn dense() -> (Replicas, u64) {
    let mut replicas = Replicas::new();
    replicas.registry.raise(2, Level::V4);
    replicas.follower.raise(2, Level::V4);
    let revision = replicas.write(vec![put("a", "1")]);
    (replicas, revision)
}

#[test]
fn from_level_4_only_changes_take_a_revision() {
    let (mut replicas, first) = dense();
    let lease = CHOSEN_LEASES + 1;
    let grant = Command::Grant { lease, ttl_ms: 60_000, node: NodeId([1; 32]) };
    let nothing = Command::Txn(Txn::of(vec![delete(Keys::prefix("none"))]));
    for command in [grant, nothing, Command::Compact(first)] {
        assert_eq!(replicas.execute(command).unwrap().revision, first);
    }
    assert!(replicas.execute(Command::Compact(first + 1)).is_err());
    replicas.act(Act::Command(registry::Command::Revoke { lease }));
    replicas.settle();
    assert_eq!(replicas.write(vec![put("a", "2")]), first + 1);
    assert_eq!(Registry::decode(&replicas.registry.encode()).as_ref(), Ok(&replicas.registry));
}

#[test]
fn a_new_watch_sees_a_compaction_that_took_no_revision() {
    let (mut replicas, first) = dense();
    let second = replicas.write(vec![put("a", "2")]);
    let mut watches = Watches::default();
    watches.advance(&replicas.registry);
    replicas.execute(Command::Compact(second)).unwrap();
    watches.advance(&replicas.registry);
    let added = watches.add(0, 0, Watch { from: Some(first), ..Watch::new(all()) });
    assert_eq!(added, Err(WatchError::Compacted { oldest: second }));
}

#[test]
fn every_member_is_full_after_a_refusal_until_space_is_freed() {
    let (mut replicas, _) = dense();
    let quota = Command::SetQuota { bytes: Some(100), history_bytes: None, history_ms: None };
    replicas.execute(quota).unwrap();
    assert!(!replicas.follower.is_full());
    let large = Command::Txn(Txn::of(vec![put("b", &"x".repeat(200))]));
    assert_eq!(replicas.execute(large), Err(Refusal::Full.into()));
    assert!(Registry::decode(&replicas.follower.encode()).unwrap().is_full());
    replicas.write(vec![delete(all())]);
    assert!(!replicas.follower.is_full());
}

#[test]
fn old_history_is_dropped_without_further_writes() {
    let (mut replicas, first) = dense();
    for _ in 0..20 {
        replicas.write(vec![put("a", &"x".repeat(1 << 20))]);
    }
    while let Some(deadline_ms) = replicas.registry.next_deadline_ms() {
        assert!(deadline_ms < 4 * Quota::default().history_ms, "the beats never end");
        replicas.now_ms = deadline_ms;
        replicas.act(Act::Beat { renewals: Vec::new() });
    }
    assert!(replicas.registry.oldest() > first + 1);
    assert!(replicas.registry.history_bytes() <= registry::MAX_HISTORY_BYTES);
}
