//! Gossip overhead in a large mesh, excluding signature checks: per eagerly pushed entry and per
//! IHAVE.
//!
//! `cargo bench -p quorate-bench --bench spread`

use std::hint::black_box;
use std::time::Duration;

use quorate_bench::{rounds, timed};
use quorate_core::gossip::Gossip;
use quorate_core::machine::{Cx, NodeId, Time, WallTime};
use quorate_core::overlay::LINKS;

const AUTHORS: u64 = 100;
const ENTRIES: u64 = 200_000;
/// 500 entries a second.
const APART_US: u64 = 2_000;

fn main() {
    let [alone, told] = rounds(9, [&mut || spread(false), &mut || spread(true)]);
    let words = ENTRIES * (LINKS as u64 - 2);
    println!("an entry: {:.2} µs", alone.as_secs_f64() * 1e6 / ENTRIES as f64);
    println!("a word: {:.2} µs", told.saturating_sub(alone).as_secs_f64() * 1e6 / words as f64);
}

fn id(n: u64) -> NodeId {
    let mut key = [7; 32];
    key[..8].copy_from_slice(&n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    NodeId(key)
}

/// Times the forwarding of entries. The first neighbour is the parent, the second is a child, and
/// the others receive IHAVEs. With `words`, they also send IHAVEs.
fn spread(words: bool) -> Duration {
    let peers: Vec<NodeId> = (1..=LINKS as u64).map(|n| id(AUTHORS + n)).collect();
    let mut spread = Gossip::default();
    peers.iter().for_each(|peer| spread.open(*peer));
    let (took, ()) = timed(|| {
        for n in 0..ENTRIES {
            let (author, height, now) = (id(n % AUTHORS), 1 + n / AUTHORS, Time(n * APART_US));
            let cx = Cx { me: id(u64::MAX), now, wall: WallTime(0), entropy: n * 7_919 };
            black_box(spread.pass_on((author, height), peers[0], true, cx));
            if height == 1 {
                spread.branch(peers[1], &author, true);
            }
            black_box(spread.due(now));
            // The incoming IHAVEs are for the previous entry, so they suppress no outgoing IHAVE
            // and the cost per entry is unchanged.
            for peer in peers[2..].iter().filter(|_| words) {
                black_box(spread.told(*peer, (author, height - 1), height, now));
            }
        }
    });
    took
}
