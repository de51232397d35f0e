//! Random version vectors, with sizes around the thresholds at which sync changes strategy.

use std::sync::Arc;

use quorate_core::frontier::Tip;
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::sync::{MAX_IDS_PER_MESSAGE, MAX_TIPS_PER_MESSAGE, MUCH_SMALLER, SMALL_FRONTIER};

use crate::peer_protocols::environment::{BenchEnv, name};

/// A node's version vector, without absent tips.
pub(super) type TipMap = Arc<SortedMap<NodeId, Tip>>;

/// Draws a tip of any height, on either side of a fork, truncated or not.
fn tip(env: &mut BenchEnv, author: NodeId) -> Tip {
    let height = env.of(&[0, 1, 2, 3, 3, 1 << 40]);
    let hash = if height == 0 { Hash::ZERO } else { Hash([1 + env.below(2) as u8; 32]) };
    Tip { author, height, hash, closed: height == 0 || env.one_in(6) }
}

/// Draws the tip changes that turn `own` into another version vector, usually one similar to
/// `other`.
pub(super) fn changes(env: &mut BenchEnv, authors: u64, [own, other]: [TipMap; 2]) -> Vec<Tip> {
    let mut tips: Vec<Tip> = match env.below(6) {
        0 => (0..authors).map(|author| tip(env, name(author))).collect(),
        1 => own.values().copied().collect(),
        _ => other.values().copied().collect(),
    };
    if env.one_in(3) {
        let limit =
            env.of(&[SMALL_FRONTIER as usize, (tips.len() / MUCH_SMALLER as usize).max(1), 1]);
        match env.below(3) {
            0 => tips.reverse(),
            1 => env.rng.shuffle(&mut tips),
            _ => {}
        }
        tips.truncate(env.around(limit));
    }
    let mut next: SortedMap<NodeId, Tip> = tips.into_iter().map(|tip| (tip.author, tip)).collect();
    for _ in 0..env.of(&[0, 1, 1, 2, 5, authors / 4]) {
        let author = name(env.below(authors + 1));
        next.insert(author, if env.one_in(5) { Tip::absent(author) } else { tip(env, author) });
    }
    let removed = own.keys().filter(|author| !next.contains_key(author)).map(|it| Tip::absent(*it));
    removed.chain(next.values().copied().filter(|tip| own.get(&tip.author) != Some(tip))).collect()
}

/// Draws the initiator's and responder's version vectors, whose differences do not fit in one
/// message.
pub(super) fn vast(env: &mut BenchEnv, shape: u64) -> [Vec<Tip>; 2] {
    let (page, edge) = (MAX_TIPS_PER_MESSAGE, env.around(MAX_TIPS_PER_MESSAGE));
    // Numbers of chains: only at the initiator, only at the responder, equal at both, and drawn
    // separately for each.
    let counts = match shape % 7 {
        0 => [3 * page + 200, 3, page - 10, 30],
        1 => [3, 3 * page + 200, page - 10, 30],
        2 => [edge, 9, page, 1],
        3 => [edge, 0, 9, 0],
        4 => [2 * page, edge, 0, 0],
        5 => [20, 20, page, 500],
        _ => [2, MAX_IDS_PER_MESSAGE + 9, MAX_IDS_PER_MESSAGE / 3 + 99, 0],
    };
    let mut kinds: Vec<usize> = (0..4).flat_map(|kind| vec![kind; counts[kind]]).collect();
    env.rng.shuffle(&mut kinds);
    let mut both = [Vec::new(), Vec::new()];
    for (author, kind) in (0..).map(name).zip(kinds) {
        let first = tip(env, author);
        both[0].extend((kind != 1).then_some(first));
        both[1].extend((kind != 0).then(|| if kind == 3 { tip(env, author) } else { first }));
    }
    both
}
