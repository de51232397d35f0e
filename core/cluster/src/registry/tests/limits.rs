//! Boundary tests of each limit: the largest accepted value, and the first rejected one.

use super::*;

fn bytes_of_len(bytes: usize) -> Bytes {
    vec![b'x'; bytes].into()
}

fn put(key: Bytes, value: Bytes, lease: Option<u64>) -> Command {
    Command::Put { key, value, lease, previous: None, fence: None }
}

/// Applies a command without checking the whole registry's invariants, which is slow.
fn apply(log: &mut TestRegistry, command: Command) -> Result<Reply, Refusal> {
    let (at_ms, origin, act) = (log.now_ms, Origin::default(), Act::Command(command));
    log.registry.apply(log.registry.revision() + 1, &Proposal { at_ms, origin, act })
}

#[test]
fn keys_names_values_and_times_have_their_bounds() {
    let mut log = TestRegistry::default();
    let lease = log.lease(60_000, 1);
    let campaign = |name, value| Command::Campaign { name, lease, priority: 0, value };
    let grant = |ttl_ms| Command::Grant { ttl_ms, node: node(1) };
    for (command, refusal) in [
        (put(bytes_of_len(0), b("v"), None), Some(Refusal::BadKey)),
        (put(bytes_of_len(MAX_KEY_BYTES), b("v"), None), None),
        (put(bytes_of_len(MAX_KEY_BYTES + 1), b("v"), None), Some(Refusal::BadKey)),
        (put(b("k"), bytes_of_len(MAX_VALUE_BYTES), None), None),
        (put(b("k"), bytes_of_len(MAX_VALUE_BYTES + 1), None), Some(Refusal::BadValue)),
        (campaign(bytes_of_len(0), b("")), Some(Refusal::BadName)),
        (campaign(bytes_of_len(MAX_KEY_BYTES), b("")), None),
        (campaign(bytes_of_len(MAX_KEY_BYTES + 1), b("")), Some(Refusal::BadName)),
        (campaign(b("n"), bytes_of_len(MAX_KEY_BYTES)), None),
        (campaign(b("m"), bytes_of_len(MAX_KEY_BYTES + 1)), Some(Refusal::BadValue)),
        (grant(MIN_TTL_MS - 1), Some(Refusal::BadTtl)),
        (grant(MIN_TTL_MS), None),
        (grant(MAX_TTL_MS), None),
        (grant(MAX_TTL_MS + 1), Some(Refusal::BadTtl)),
    ] {
        let what = alloc::format!("{command:.60?}");
        assert_eq!(log.execute(command).err(), refusal, "{what}");
    }
}

#[test]
fn transaction_operations_and_reads_are_limited() {
    let mut log = TestRegistry::default();
    let compare = Compare { key: b("k"), subject: Subject::Version(9), relation: Relation::Less };
    let get = |key: &'static str| Op::Get { key: b(key) };
    for (compared, then, otherwise, refusal) in [
        (MAX_OPS, MAX_OPS, MAX_OPS, None),
        (MAX_OPS + 1, 0, 0, Some(Refusal::TooManyOps)),
        (0, MAX_OPS + 1, 0, Some(Refusal::TooManyOps)),
        (0, 0, MAX_OPS + 1, Some(Refusal::TooManyOps)),
    ] {
        let (compare, fence) = (vec![compare.clone(); compared], None);
        let (then, otherwise) = (vec![get("k"); then], vec![get("k"); otherwise]);
        let txn = Command::Txn { compare, then, otherwise, fence };
        assert_eq!(log.execute(txn).err(), refusal);
    }
    // The two keys and values exactly fill a reply.
    log.execute(put(b("a"), bytes_of_len(MAX_VALUE_BYTES), None)).unwrap();
    for (bytes, refusal) in
        [(MAX_VALUE_BYTES - 2, None), (MAX_VALUE_BYTES - 1, Some(Refusal::ReadsTooMuch))]
    {
        log.execute(put(b("b"), bytes_of_len(bytes), None)).unwrap();
        let (compare, otherwise, fence) = (vec![], vec![], None);
        let then = vec![get("a"), get("b"), get("none")];
        assert_eq!(log.execute(Command::Txn { compare, then, otherwise, fence }).err(), refusal);
    }
}

#[test]
fn attachments_per_lease_are_limited() {
    let mut log = TestRegistry::default();
    let lease = log.lease(60_000, 1);
    let name = |n: usize| Bytes::from(alloc::format!("{n}"));
    let campaign = |n| Command::Campaign { name: name(n), lease, priority: 0, value: b("") };
    for n in 0..MAX_PER_LEASE / 2 {
        apply(&mut log, put(name(n), b("v"), Some(lease))).unwrap();
        apply(&mut log, campaign(n)).unwrap();
    }
    let full = Some(Refusal::TooManyPerLease);
    assert_eq!(log.execute(put(b("k"), b("v"), Some(lease))).err(), full);
    assert_eq!(log.execute(campaign(MAX_PER_LEASE)).err(), full);
    assert!(log.execute(put(name(0), b("w"), Some(lease))).is_ok(), "the key is already attached");
    assert!(log.execute(campaign(0)).is_ok());
    log.execute(put(name(0), b("w"), None)).unwrap();
    assert!(log.execute(campaign(MAX_PER_LEASE)).is_ok(), "detaching a key frees a slot");
}

#[test]
fn candidates_locks_and_leases_are_limited() {
    let mut log = TestRegistry::default();
    let campaign = |name, lease| Command::Campaign { name, lease, priority: 0, value: b("") };
    let grant = || Command::Grant { ttl_ms: 60_000, node: node(1) };
    for _ in 0..MAX_LEASES {
        apply(&mut log, grant()).unwrap();
    }
    assert_eq!(apply(&mut log, grant()), Err(Refusal::TooManyLeases));
    // Lease ids are revisions, starting at 1. The first lease holds the lock, and the others are
    // queued.
    for lease in 1..=MAX_CANDIDATES as u64 + 1 {
        apply(&mut log, campaign(b("n"), lease)).unwrap();
    }
    let next = MAX_CANDIDATES as u64 + 2;
    assert_eq!(apply(&mut log, campaign(b("n"), next)), Err(Refusal::TooManyCandidates));
    for n in 1..MAX_NAMES {
        let lease = 1_000 + (n / 1_000) as u64;
        apply(&mut log, campaign(alloc::format!("{n}").into(), lease)).unwrap();
    }
    assert_eq!(apply(&mut log, campaign(b("more"), next)), Err(Refusal::TooManyNames));
    assert!(apply(&mut log, campaign(b("1"), next)).is_ok(), "the lock already exists");
    log.registry.check();
}

#[test]
fn total_size_is_limited_and_a_shorter_value_frees_space() {
    let mut log = TestRegistry::default();
    let lease = log.lease(60_000, 1);
    log.put("k", None).unwrap();
    // Pretend that other keys use all but eight bytes.
    log.registry.bytes = MAX_BYTES - 8;
    let campaign =
        |value| Command::Campaign { name: b("name"), lease, priority: 0, value: b(value) };
    assert_eq!(apply(&mut log, put(b("key"), b("123456"), None)), Err(Refusal::Full));
    assert_eq!(apply(&mut log, campaign("12345")), Err(Refusal::Full));
    assert!(apply(&mut log, put(b("key"), b("12345"), None)).is_ok());
    assert_eq!(apply(&mut log, put(b("k"), b("12"), None)), Err(Refusal::Full));
    assert!(apply(&mut log, put(b("k"), b("1"), None)).is_ok());
    assert!(apply(&mut log, put(b("key"), b("1"), None)).is_ok());
    assert_eq!(log.registry.size().1, MAX_BYTES - 4);
    assert!(apply(&mut log, campaign("")).is_ok());
}

#[test]
fn a_list_ends_at_its_limit_or_where_an_answer_is_full() {
    let mut log = TestRegistry::default();
    for key in ["a", "b", "c"] {
        log.execute(put(b(key), bytes_of_len(MAX_VALUE_BYTES - 1), None)).unwrap();
    }
    let list = |log: &TestRegistry, after, limit, keys_only| {
        let list = Query::List { prefix: b(""), after, limit, keys_only };
        let Ok(Reply::Items { items, more, .. }) = log.registry.query(&list) else { panic!() };
        (items.len(), more)
    };
    assert_eq!(list(&log, None, 9, false), (2, true), "two items exactly fill a reply");
    assert_eq!(list(&log, Some(b("b")), 9, false), (1, false));
    assert_eq!(list(&log, None, 9, true), (3, false));
    assert_eq!(list(&log, None, 3, true), (3, false));
    assert_eq!(list(&log, None, 2, true), (2, true));
    assert_eq!(list(&log, None, 0, true), (0, true));
    log.execute(put(b("a"), bytes_of_len(MAX_VALUE_BYTES), None)).unwrap();
    assert_eq!(list(&log, None, 9, false), (1, true));
}

#[test]
fn a_full_registry_takes_quorates_own_records() {
    let mut log = TestRegistry::default();
    let lease = log.lease(60_000, 1);
    log.registry.raise(log.registry.revision() + 1, Level::V4);
    log.registry.bytes = log.registry.quota().bytes;
    let name = b(".quorate/placer");
    assert!(apply(&mut log, Command::Campaign { name, lease, priority: 0, value: b("") }).is_ok());
    assert!(apply(&mut log, put(b(".quorate/app/a"), b("1"), None)).is_ok());
    log.registry.bytes *= 2;
    assert!(apply(&mut log, put(b(".quorate/etcd/members"), b("1"), None)).is_ok());
    assert_eq!(apply(&mut log, put(b(".quorate/app/b"), b("1"), None)), Err(Refusal::Full));
}
