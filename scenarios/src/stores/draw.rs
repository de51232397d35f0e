//! The keys, patterns and identities from which a run samples.

use bytes::Bytes;
use quorate_core::identity::Identity;
use quorate_core::machine::NodeId;
use quorate_core::watch::Pattern;
use quorate_sim::Rng;

/// Keys that are prefixes of each other, contain slot-name terminators or glob characters, or are
/// just too long for a short name.
pub(super) const KEYS: [&[u8]; 9] = [
    b"a",
    b"ab",
    b"a\0",
    b"b*",
    b"a\0\x01",
    b"\xff",
    b"abababababababababab",
    b"ababababababababababa",
    b"\0",
];

/// The configuration shared by all nodes of a run.
#[derive(Debug)]
pub(super) struct StoresConfig {
    /// The identities with a store, followed by some without one, whose entries are hand-made.
    pub(super) identities: Vec<Identity>,
    pub(super) ids: Vec<NodeId>,
    pub(super) nodes: usize,
    /// Number of [`KEYS`] in use. Fewer keys cause more conflicts.
    pub(super) keys: usize,
}

pub(super) fn pattern(rng: &mut Rng) -> Pattern {
    let key = Bytes::from_static(rng.any(&KEYS));
    match rng.below(5) {
        0 => Pattern::Key(key),
        1 => Pattern::Prefix(key.slice(..key.len().min(2))),
        2 => Pattern::Prefix(Bytes::new()),
        _ => {
            let parts: [&[u8]; 9] = [b"a", b"a", b"b", b"*", b"*", b"*", b"?", b"\\*", b"\0"];
            Pattern::Glob(
                (0..=rng.below(4))
                    .flat_map(|_| rng.any(&parts))
                    .copied()
                    .collect::<Vec<u8>>()
                    .into(),
            )
        }
    }
}
