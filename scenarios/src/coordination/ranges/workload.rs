//! Generates requests from their types, valid and invalid, with keys and revisions that exist.

use quorate_core::registry::MAX_OPS;
use quorate_core::registry::kv::{self, CHOSEN_LEASES, Op, Txn};
use quorate_sim::Rng;
use quorate_sim::generate::{Path, Vocabulary, generate};
use serde::de::DeserializeOwned;

/// Most keys are also candidates for this election.
pub(super) const ELECTION: &[u8] = b"e";
/// Keys at the edges of the valid and of the reserved ones.
const EDGES: [&[u8]; 8] =
    [b"", b"\0", b"e", b"e0", b".quorate", b".quorate/x", b".quorate0", b"\xff"];

/// What a client knows when it makes a request.
pub(super) struct Client {
    /// The number of ordinary keys.
    pub(super) keys: u64,
    /// The highest revision that it has seen.
    pub(super) seen: u64,
    /// The number of the last key, at which a range starts.
    pub(super) last_key: u64,
}

impl Vocabulary for Client {
    fn number(&mut self, path: Path<'_>, rng: &mut Rng) -> u64 {
        match path {
            [.., "lease" | "Lease"] => CHOSEN_LEASES + rng.below(3),
            // No lease expires and no quota trims the history, which the model could not follow.
            [.., "ttl_ms"] if rng.one_in(8) => 0,
            [.., "ttl_ms" | "history_ms" | "history_bytes"] => 1 << 30,
            [.., "bytes"] => 1_000 << rng.below(20),
            [.., "Nested" | "version" | "Version"] => rng.below(4),
            [.., "start"] if !rng.one_in(4) => 0,
            [.., "end"] if !rng.one_in(4) => u64::MAX,
            _ if rng.one_in(40) => u64::MAX,
            [.., "limit"] => rng.below(self.keys) >> rng.below(3),
            ["Advance"] => (self.seen + rng.below(40)).saturating_sub(10),
            ["Compact"] | [.., "create_revision"] => self.seen.saturating_sub(20 + rng.below(20)),
            _ => (self.seen + 1).saturating_sub(rng.below(60) >> rng.below(3)),
        }
    }

    fn text(&mut self, path: Path<'_>, rng: &mut Rng) -> Vec<u8> {
        if let [.., "value" | "Value"] = path {
            return vec![b'a' + rng.below(3) as u8; (rng.below(2_048) >> rng.below(12)) as usize];
        }
        if rng.one_in(30) {
            return EDGES[rng.below(EDGES.len() as u64) as usize].to_vec();
        }
        // Wide deletions would keep the store empty.
        let widest = if path.contains(&"Delete") { 4 } else { 2 * self.keys };
        self.last_key = match path {
            [.., "end"] => self.last_key + rng.below(widest),
            _ => rng.below(self.keys),
        };
        // Some keys are prefixes of others.
        let suffix: &[u8] = [&b""[..], b"\0", b"\xff"][self.last_key as usize % 3];
        [ELECTION, b"/", &[(self.last_key / 3) as u8], suffix].concat()
    }

    fn length(&mut self, path: Path<'_>, rng: &mut Rng) -> u64 {
        match path {
            [.., "compare"] if rng.one_in(200) => MAX_OPS as u64 - 2 + rng.below(4),
            [.., "compare" | "nested"] => rng.below(3),
            _ => rng.below(4),
        }
    }

    fn variant(&mut self, names: &[&'static str], rng: &mut Rng) -> usize {
        let put = names.iter().position(|name| *name == "Put").filter(|_| rng.one_in(3));
        put.unwrap_or_else(|| rng.below(names.len() as u64) as usize)
    }

    fn is_some(&mut self, path: Path<'_>, rng: &mut Rng) -> bool {
        match path {
            [.., "fence"] => rng.one_in(50),
            [.., "lease"] => rng.one_in(8),
            [.., "value" | "end"] => !rng.one_in(12),
            _ => rng.one_in(2),
        }
    }
}

impl Client {
    pub(super) fn any<T: DeserializeOwned>(&mut self, rng: &mut Rng) -> T {
        generate(rng, self).expect("requests accept all numbers and bytes")
    }

    /// Most commands are repaired where chance would rarely make them valid.
    pub(super) fn command(&mut self, rng: &mut Rng) -> kv::Command {
        let mut command =
            if rng.one_in(8) { self.any(rng) } else { kv::Command::Txn(self.any(rng)) };
        match &mut command {
            _ if rng.one_in(8) => {}
            kv::Command::Txn(txn) => repair(txn, rng),
            kv::Command::Import { items, .. } => items.sort_by(|a, b| a.key.cmp(&b.key)),
            _ => {}
        }
        command
    }
}

/// Nests each branch at most once, and lets few puts depend on an existing key.
fn repair(txn: &mut Txn, rng: &mut Rng) {
    let mut unused = 0..txn.nested.len() as u32;
    for branch in [&mut txn.root].into_iter().chain(&mut txn.nested) {
        for ops in [&mut branch.then, &mut branch.otherwise] {
            ops.retain_mut(|op| match op {
                Op::Nested(index) => unused.next().map(|next| *index = next).is_some(),
                Op::Put(put) => {
                    put.keeps_lease &= rng.one_in(4);
                    true
                }
                _ => true,
            });
        }
    }
}
