//! Entries, and the proofs that a mirror has them, with any damage.

use bytes::Bytes;
use quorate_app_scenarios::fuzz::Mark;
use quorate_core::entry::{Draft, Entry, Newcomers, Op};
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::mirror::audit::Proof;
use quorate_sim::{Damage, Rng, ensure, require};

use super::identity;

fn sign(ops: &[Op<'_>]) -> Result<Entry, String> {
    let draft = Draft {
        store: Hash::ZERO,
        seq: 1,
        prev: Hash::ZERO,
        parents: Vec::new(),
        hlc: Hlc(1),
        ops,
    };
    Entry::sign(&identity(1), draft).map_err(|why| format!("a valid entry can be signed: {why}"))
}

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let value = vec![7; rng.any(&[1, 1, 900, 5_000, 70_000])];
    let keys = Op::Keys {
        epoch: Hash::ZERO,
        begins: Some(Newcomers::ReadAll),
        members: &[],
        earlier: &[],
    };
    let entry = sign(&[keys, Op::Put { key: b"k", value: &value }])?;
    let nonce = rng.next_u64();
    let honest = Proof::of(&entry, nonce);
    for _ in 0..8 {
        let mut proof = honest.clone();
        let part = if rng.one_in(2) { &mut proof.head } else { &mut proof.chunk };
        *part = Damage::draw(rng).apply(part, Some(entry.bytes())).unwrap_or_default().into();
        let is_sound = honest.shows(&entry.hash(), nonce)
            && (proof == honest || !proof.shows(&entry.hash(), nonce));
        ensure(
            is_sound,
            "an audit passes exactly with intact data",
            "one valid proof",
            "none, or a damaged one",
        )?;
        check_canonical(&entry, rng)?;
    }
    Ok(())
}

/// Changes the body, and its hash in the header, as its author could.
fn check_canonical(entry: &Entry, rng: &mut Rng) -> Result<(), String> {
    let mut bytes = entry.bytes().to_vec();
    let (head, body) = bytes.split_at_mut(entry.head().len());
    body[rng.below(42) as usize] = rng.any(&[0, 1, 2, 12, 127, 128]);
    let at = head
        .windows(32)
        .position(|it| it == entry.header().body.0)
        .expect("the header has the hash");
    head[at..at + 32].copy_from_slice(&Hash::of(body).0);
    let Ok(changed) = Entry::decode(Bytes::from(bytes)) else { return Ok(()) };
    require(
        "operations have one encoding",
        &sign(&changed.ops())?.header().body,
        &changed.header().body,
    )
}
