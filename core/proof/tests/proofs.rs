//! The tree and the verifier, against a map as the model.

use std::collections::BTreeMap;

use ed25519_dalek::{Signer, SigningKey};
use proptest::collection::vec;
use proptest::prelude::*;
use quorate_proof::tree::Tree;
use quorate_proof::{
    Error, Item, MAX_CLOCK_SKEW_MS, MAX_KEY_BYTES, Proof, PublicKey, Query, Root, RootSignature,
    SignedRoot, Terminal, Trust, Value, text, verify,
};

const STORE: [u8; 32] = [7; 32];
const NOW: u64 = 1_000_000_000;

#[derive(Default)]
struct Store {
    tree: Tree,
    model: BTreeMap<Vec<u8>, Value>,
}

impl Store {
    fn set(&mut self, key: &[u8], value: Option<Value>) {
        match value {
            Some(value) => {
                self.tree.insert(key, &value.hash());
                self.model.insert(key.to_vec(), value);
            }
            None => {
                self.tree.remove(key);
                self.model.remove(key);
            }
        }
    }

    fn items(&self, query: &Query) -> Vec<Item> {
        let matching = self.model.iter().filter(|(key, _)| query.matches(key));
        matching.map(|(key, value)| Item { key: key.clone(), value: value.clone() }).collect()
    }

    fn prove(&mut self, query: &Query) -> Proof {
        let root = Root { store: STORE, hash: self.tree.hash(), keys: self.tree.keys() };
        let (path, terminal) = self.tree.prove(query);
        let terminal = terminal.unwrap_or_else(|| Terminal::Items(self.items(query)));
        let root = SignedRoot { root, signatures: vec![sign(1, &root, NOW)] };
        Proof { root, query: query.clone(), path, terminal }
    }
}

fn public(seed: u8) -> PublicKey {
    SigningKey::from_bytes(&[seed; 32]).verifying_key().to_bytes()
}

fn sign(seed: u8, root: &Root, time_ms: u64) -> RootSignature {
    let key = SigningKey::from_bytes(&[seed; 32]);
    root.sign(public(seed), time_ms, |message| key.sign(message).to_bytes())
}

fn sample() -> Store {
    let mut store = Store::default();
    store.set(b"a", Some(Value::Register(b"one".to_vec())));
    store.set(b"b/1", Some(Value::Counter(-2)));
    store.set(b"b/2", Some(Value::Set(vec![vec![], b"x".to_vec()])));
    store.set(b"b/3", Some(Value::Blob { hash: [3; 32], length: 9, key: None }));
    store.set(b"b/4", Some(Value::Blob { hash: [3; 32], length: 9, key: Some([4; 32]) }));
    store
}

/// Keys from a small alphabet, so that many are equal or prefixes of each other.
fn key() -> impl Strategy<Value = Vec<u8>> {
    vec(prop::sample::select(&[0, 1, 0x80, 0xff][..]), 0..5)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn proofs_match_the_model_after_any_history(
        batches in vec((vec((key(), any::<u8>()), 0..300), any::<u8>()), 1..5),
        queries in vec(key(), 6),
    ) {
        let mut store = Store::default();
        for (changes, deletes_below) in batches {
            for (key, n) in changes {
                store.set(&key, (n >= deletes_below).then_some(Value::Counter(n.into())));
            }
            // The verifier computes the root of a full listing from the items alone.
            prop_assert_eq!(store.prove(&Query::Prefix(Vec::new())).check_path(), Ok(()));
            prop_assert_eq!(store.tree.keys(), store.model.len() as u64);
        }
        for query in queries.into_iter().flat_map(|it| [Query::Key(it.clone()), Query::Prefix(it)]) {
            let proof = store.prove(&query).encode();
            let verified = verify(&proof, &query, &Trust::new(STORE, &[public(1)]));
            prop_assert_eq!(verified.unwrap().items, store.items(&query));
        }
        for key in store.model.clone().keys() {
            store.set(key, None);
        }
        prop_assert_eq!(store.tree.hash(), Tree::default().hash());
    }

    #[test]
    fn a_genuine_path_gives_no_false_answer_to_another_query(keys in vec(key(), 0..20)) {
        let mut store = Store::default();
        keys.iter().step_by(2).for_each(|key| store.set(key, Some(Value::Counter(1))));
        let both = |key: &Vec<u8>| [Query::Key(key.clone()), Query::Prefix(key.clone())];
        let queries: Vec<_> = keys.iter().flat_map(both).collect();
        for original in &queries {
            let mut proof = store.prove(original);
            let claimed = store.items(original);
            for query in &queries {
                proof.query = query.clone();
                prop_assert!(proof.check_path().is_err() || claimed == store.items(query));
            }
        }
    }

    #[test]
    fn text_round_trips(bytes: Vec<u8>) {
        prop_assert_eq!(text::decode(&text::encode(&bytes)), Ok(bytes));
    }
}

#[test]
fn every_flipped_bit_truncation_and_extension_is_refused() {
    let signers = [public(1)];
    let trust = Trust::new(STORE, &signers);
    let key = |key: &str| Query::Key(key.into());
    for query in [key("a"), key("c"), Query::Prefix("b/".into()), Query::Prefix("z".into())] {
        let mut proof = sample().prove(&query);
        proof.root.signatures.push(sign(2, &proof.root.root, NOW));
        let proof = proof.encode();
        assert!(verify(&proof, &query, &trust).is_ok());
        for bit in 0..proof.len() * 8 {
            let mut altered = proof.clone();
            altered[bit / 8] ^= 1 << (bit % 8);
            assert!(verify(&altered, &query, &trust).is_err(), "{query:?}, bit {bit}");
        }
        assert!((0..proof.len()).all(|end| verify(&proof[..end], &query, &trust).is_err()));
        assert_eq!(verify(&[&proof[..], &[0]].concat(), &query, &trust), Err(Error::Malformed));
    }
    assert!(["A", "AB", "AA=", "A A"].iter().all(|it| text::decode(it).is_err()));
}

#[test]
fn items_cannot_be_hidden_repeated_or_reordered() {
    let mut store = sample();
    let query = Query::Prefix("b/".into());
    let (mut proof, items) = (store.prove(&query), store.items(&query));
    for order in [&[][..], &[0, 1, 2], &[1, 2, 3], &[0, 0, 1, 2, 3], &[1, 0, 2, 3]] {
        proof.terminal = Terminal::Items(order.iter().map(|n: &usize| items[*n].clone()).collect());
        assert_eq!(proof.check_path(), Err(Error::HashMismatch), "{order:?}");
    }
    let mut proof = store.prove(&Query::Key("a".into()));
    proof.terminal =
        Terminal::Neighbour { key: "a".into(), value_hash: store.model[&b"a"[..]].hash() };
    assert_eq!(proof.check_path(), Err(Error::HashMismatch));
    let reserved = store.prove(&Query::Key(".quorate/names/x".into()));
    assert_eq!(reserved.check_path(), Err(Error::InvalidQuery));
}

#[test]
fn only_distinct_recent_trusted_signatures_count() {
    let query = Query::Key("a".into());
    let mut proof = sample().prove(&query);
    let root = proof.root.root;
    proof.root.signatures.extend([sign(1, &root, NOW - 1), sign(3, &root, NOW)]);
    let check =
        |trust: Trust<'_>| verify(&proof.encode(), &query, &trust).map(|it| it.signatures.len());
    let signers = [public(1), public(2), public(2)];
    let trust = Trust::new(STORE, &signers);
    assert_eq!(check(trust), Ok(1));
    assert_eq!(check(Trust::new([8; 32], &signers)), Err(Error::WrongStore));
    assert_eq!(check(trust.with_threshold(0)), Err(Error::InvalidThreshold));
    assert_eq!(check(trust.with_threshold(3)), Err(Error::InvalidThreshold));
    assert_eq!(check(trust.with_threshold(2)), Err(Error::Untrusted { signers: 1, required: 2 }));
    assert_eq!(check(trust.with_max_age(10, NOW + 10)), Ok(1));
    assert_eq!(check(trust.with_max_age(10, NOW + 11)), Err(Error::Expired));
    assert_eq!(check(trust.with_max_age(10, NOW - MAX_CLOCK_SKEW_MS - 2)), Err(Error::Expired));
    let separate = [SignedRoot { root, signatures: vec![sign(2, &root, NOW - 50)] }];
    let two = trust.with_threshold(2).with_roots(&separate);
    assert_eq!(check(two), Ok(2));
    assert_eq!(check(two.with_max_age(10, NOW)), Err(Error::Expired));
    let other = [Store::default().prove(&query).root];
    assert_eq!(check(trust.with_roots(&other)), Err(Error::RootMismatch));
}

#[test]
fn a_tree_may_be_thousands_of_levels_deep() {
    let mut store = Store::default();
    let deepest = vec![0; MAX_KEY_BYTES];
    store.set(&deepest, Some(Value::Counter(0)));
    for (length, last) in (0..MAX_KEY_BYTES).flat_map(|length| [(length, 1), (length, 2)]) {
        store.set(&[&deepest[..length], &[last]].concat(), Some(Value::Counter(0)));
    }
    let proof = store.prove(&Query::Key(deepest));
    assert_eq!((proof.path.len(), proof.check_path()), (2 * MAX_KEY_BYTES, Ok(())));
}
