//! Merkle proofs. The input is decoded as a proof, and is also used to build a tree and to alter
//! one of its proofs. Whatever passes the checks must be the true answer.
#![no_main]

use std::collections::BTreeMap;

use quorate_proof::tree::Tree;
use quorate_proof::{Item, Proof, Query, Root, SignedRoot, Terminal, Trust, Value, text, verify};

type Model = BTreeMap<Vec<u8>, Value>;

/// Returns one of a few short keys, many of which are prefixes of each other.
fn key(byte: u8) -> Vec<u8> {
    let digit = |index: u8| [0, 1, 0x80, 0xff][usize::from(byte >> (2 + 2 * index) & 3)];
    (0..byte & 3).map(digit).collect()
}

fn value(byte: u8) -> Option<Value> {
    Some(match byte % 5 {
        0 => return None,
        1 => Value::Register(key(byte)),
        2 => Value::Counter(byte.into()),
        3 => Value::Set(vec![key(byte)]),
        _ => Value::Blob { hash: [byte; 32], length: 1, key: (byte > 127).then_some([1; 32]) },
    })
}

fn answer(model: &Model, query: &Query) -> Vec<Item> {
    let matching = model.iter().filter(|(key, _)| query.matches(key));
    matching.map(|(key, value)| Item { key: key.clone(), value: value.clone() }).collect()
}

/// Checks that encodings are unique, and that nothing verifies without a trusted signature.
fn decode(bytes: &[u8]) -> Option<Proof> {
    if let Ok(root) = SignedRoot::decode(bytes) {
        assert_eq!(root.encode(), bytes);
    }
    let proof = Proof::decode(bytes).ok()?;
    assert_eq!(proof.encode(), bytes);
    let trust = Trust::new(proof.root.root.store, &[[9; 32]]);
    assert!(verify(bytes, &proof.query, &trust).is_err());
    Some(proof)
}

fn alter_a_proof(input: &[u8]) {
    let Some(([target, mode, edits @ ..], changes)) = input.split_first_chunk::<11>() else {
        return;
    };
    let (mut tree, mut model) = (Tree::default(), Model::new());
    for change in changes.chunks_exact(2).take(256) {
        let key = key(change[0]);
        if let Some(value) = value(change[1]) {
            tree.insert(&key, &value.hash());
            model.insert(key, value);
        } else {
            tree.remove(&key);
            model.remove(&key);
        }
    }
    let query = if mode & 1 == 0 { Query::Key(key(*target)) } else { Query::Prefix(key(*target)) };
    let root = Root { store: [7; 32], hash: tree.hash(), keys: tree.keys() };
    let (path, terminal) = tree.prove(&query);
    let terminal = terminal.unwrap_or_else(|| Terminal::Items(answer(&model, &query)));
    let proof = Proof { root: SignedRoot { root, signatures: Vec::new() }, query, path, terminal };
    assert_eq!(proof.check_path(), Ok(()));

    let mut bytes = proof.encode();
    for edit in edits.chunks_exact(3).take(usize::from(mode >> 1 & 3)) {
        let index = usize::from(u16::from_le_bytes([edit[0], edit[1]])) % bytes.len();
        bytes[index] ^= edit[2];
    }
    let Some(altered) = decode(&bytes) else { return };
    if altered.root.root.hash == root.hash && altered.check_path().is_ok() {
        let claimed = if let Terminal::Items(items) = altered.terminal { items } else { vec![] };
        assert_eq!(claimed, answer(&model, &altered.query));
    }
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    if let Ok(input) = str::from_utf8(bytes)
        && let Ok(decoded) = text::decode(input)
    {
        assert_eq!(text::encode(&decoded), input.trim_ascii());
    }
    decode(bytes);
    alter_a_proof(bytes);
});
