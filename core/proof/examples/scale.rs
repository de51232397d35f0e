//! Measures the tree and its proofs without a node: `scale [KEYS]`.
#![expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use std::time::Instant;

use ed25519_dalek::{Signer, SigningKey};
use quorate_proof::tree::Tree;
use quorate_proof::{Item, Proof, Query, Root, SignedRoot, Terminal, Trust, Value, verify};

const VALUE: [u8; 100] = [b'v'; 100];
const SAMPLES: u64 = 5_000;
const UPDATES: u64 = 100_000;

/// Returns a distinct, pseudorandom 16-byte key for each number.
fn key(number: u64) -> Vec<u8> {
    let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    format!("{:016x}", (mixed ^ mixed >> 31).wrapping_mul(0xbf58_476d_1ce4_e5b9)).into_bytes()
}

fn report(name: &str, mut samples: Vec<u128>) {
    samples.sort_unstable();
    let at = |percent: usize| samples[(samples.len() - 1) * percent / 100];
    println!("{name}: median {}, 99th percentile {}, maximum {}", at(50), at(99), at(100));
}

fn apply(name: &str, tree: &mut Tree, numbers: std::ops::Range<u64>) {
    // A node applies changes in key order.
    let array = |number| <[u8; 16]>::try_from(key(number)).expect("16 digits");
    let mut keys: Vec<_> = numbers.map(array).collect();
    keys.sort_unstable();
    let start = Instant::now();
    keys.iter().for_each(|key| tree.insert(key, &Value::hash_register(&VALUE)));
    tree.hash();
    let (elapsed, megabytes) = (start.elapsed(), tree.memory_bytes() / 1_000_000);
    println!("{name} {} keys: {elapsed:?}; the tree has {megabytes} MB", keys.len());
}

fn main() {
    let count = std::env::args().nth(1).map_or(3_000_000, |it| it.parse().expect("a number"));
    let mut tree = Tree::default();
    apply("build", &mut tree, 0..count);
    let signing_key = SigningKey::from_bytes(&[1; 32]);
    let signers = [signing_key.verifying_key().to_bytes()];
    let root = Root { store: [7; 32], hash: tree.hash(), keys: tree.keys() };
    for (name, first) in [("present", 0), ("absent", count)] {
        let (mut sizes, mut proving, mut verifying) = (Vec::new(), Vec::new(), Vec::new());
        for number in first..first + SAMPLES.min(count) {
            let (query, start) = (Query::Key(key(number)), Instant::now());
            let (path, terminal) = tree.prove(&query);
            let item = Item { key: key(number), value: Value::Register(VALUE.to_vec()) };
            let terminal = terminal.unwrap_or(Terminal::Items(vec![item]));
            let signature = root.sign(signers[0], 1, |it| signing_key.sign(it).to_bytes());
            let signed = SignedRoot { root, signatures: vec![signature] };
            let proof = Proof { root: signed, query: query.clone(), path, terminal }.encode();
            proving.push(start.elapsed().as_micros());
            let start = Instant::now();
            verify(&proof, &query, &Trust::new(root.store, &signers)).expect("a valid proof");
            verifying.push(start.elapsed().as_micros());
            sizes.push(proof.len() as u128);
        }
        report(&format!("{name}, bytes"), sizes);
        report(&format!("{name}, µs to prove and sign"), proving);
        report(&format!("{name}, µs to verify"), verifying);
    }
    apply("add", &mut tree, count..count + UPDATES);
}
