//! Paged transfers of small and large entries over fast and slow links.
//!
//! Properties, from `docs/protocols/transfer.md`: on any link of at least 32 kbit/s, every entry
//! arrives once and in clock order, within the window, and the transfer never times out.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_core::sigchain::Chains;
use quorate_core::transfer::{
    LEAST_BYTES_PER_MS, PAGE_BYTES, PAGE_ENTRIES, Range, Request, Transfer, WINDOW,
};

use super::chains::append;
use super::environment::{BenchEnv, name, signer};

const LONGEST_BYTES: usize = 2 * PAGE_BYTES;
/// The bytes from which entry bodies are taken.
static BODY: [u8; LONGEST_BYTES] = [0; LONGEST_BYTES];

const SLOWEST: &str = "the largest entries on the slowest link";
pub(super) const MARKS: &[&str] = &[SLOWEST];

/// Transfers random chains over a random link.
pub(super) fn act(env: &mut BenchEnv) {
    let bytes_per_ms = env.of(&[LEAST_BYTES_PER_MS, 40, 4_000]);
    let round_trip_ms = env.of(&[1, 300, 4_000]);
    let longest = env.of(&[6, 900, 40_000, LONGEST_BYTES]);
    if (bytes_per_ms, longest) == (LEAST_BYTES_PER_MS, LONGEST_BYTES) {
        env.mark(SLOWEST);
    }
    let (authors, mut chains) = ([1, 2, 3].map(signer), Chains::default());
    let count = if longest < 10 { 3 * PAGE_ENTRIES } else { 200 };
    let lengths: Vec<usize> = (0..count).map(|_| 1 + env.below(longest as u64) as usize).collect();
    for (position, bytes) in (1..).zip(&lengths) {
        append(&mut chains, &authors[env.below(3) as usize], position, *bytes as u32);
    }
    let (peer, mut transfer) = (name(0), Transfer::default());
    transfer.open(peer);
    for author in &authors {
        transfer.serve(peer, Range { author: author.id(), from: 1, to: u64::MAX }, &chains);
    }
    let (mut received, mut acks, mut busy_until) = (Vec::new(), VecDeque::new(), env.now);
    loop {
        while let Some(Request { serial, positions, .. }) = transfer.next_page(&chains) {
            let body = |at: &u64| Bytes::from_static(&BODY[..lengths[*at as usize - 1]]);
            let entries: Vec<Bytes> = positions.iter().map(body).collect();
            let bytes: usize = entries.iter().map(Bytes::len).sum();
            assert!(entries.len() <= PAGE_ENTRIES, "a page has {} entries", entries.len());
            transfer
                .page(peer, serial, entries, env.now)
                .expect("a page that was read must be sent");
            busy_until = busy_until.max(env.now).after_ms(bytes as u64 / bytes_per_ms);
            acks.push_back((busy_until.after_ms(round_trip_ms), serial));
            received.extend(positions);
        }
        assert!(
            acks.len() <= WINDOW::get(),
            "at most {WINDOW} pages may be in flight: found {}",
            acks.len()
        );
        let Some((at, serial)) = acks.pop_front() else { break };
        env.now = at;
        assert!(
            transfer.give_up(at).is_empty(),
            "a transfer must not time out on a link of {bytes_per_ms} bytes per millisecond"
        );
        transfer.acknowledged(peer, serial, at);
        transfer.check();
    }
    assert!(
        received.into_iter().eq(1..=count as u64),
        "every entry must arrive once, in clock order"
    );
}
