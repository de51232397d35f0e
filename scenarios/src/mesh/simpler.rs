//! Simpler variants of operations, which the shrinker tries as replacements.

use bytes::Bytes;
use quorate_core::store::Change;

use super::Op;
use crate::malicious::Lie;

/// The value that replaces all values that do not matter.
const PLAIN: &[u8] = b"v";

/// Returns simpler variants of `op`, the simplest first.
pub(crate) fn simpler(op: &Op) -> Vec<Op> {
    match op {
        Op::Write(changes) => fewer(changes).into_iter().map(Op::Write).collect(),
        Op::Swap { key, .. } => vec![Op::Write(vec![plain(key)])],
        Op::Fill { key, bytes } => smaller((*bytes).into())
            .map(|bytes| Op::Fill { key: *key, bytes: bytes as u32 })
            .collect(),
        Op::Crowd(count) => smaller((*count).into()).map(|n| Op::Crowd(n as u16)).collect(),
        Op::Import(count) => smaller(u64::from(*count)).map(|n| Op::Import(n as u32)).collect(),
        Op::Lie(Lie::Orphans(count)) => lies(*count, Lie::Orphans),
        Op::Lie(Lie::Future(count)) => lies(*count, Lie::Future),
        Op::Lie(Lie::Strangers(count)) => lies(*count, Lie::Strangers),
        Op::Lie(Lie::Stories(count)) => lies(*count, Lie::Stories),
        Op::Lie(Lie::Forgeries(count)) => lies(*count, Lie::Forgeries),
        Op::KeepLong(..)
        | Op::ReadLong(_)
        | Op::Invite(_)
        | Op::Redeem(_)
        | Op::Remove(_)
        | Op::Expel(_)
        | Op::ExpelLower(_)
        | Op::Lie(_)
        | Op::Watch(_)
        | Op::Unwatch
        | Op::ReadOn { .. }
        | Op::Operate(_)
        | Op::Deaf(_)
        | Op::Call(_)
        | Op::Falsify
        | Op::Garble(_)
        | Op::Spray
        | Op::Throng
        | Op::Exaggerate => Vec::new(),
        Op::Visitors(count) => smaller((*count).into()).map(|n| Op::Visitors(n as u16)).collect(),
        Op::PruneOld(absent_after, _) => vec![Op::Prune(*absent_after)],
        Op::Prune(absent_after) => absent_after.map(|_| Op::Prune(None)).into_iter().collect(),
    }
}

fn lies(count: u64, lie: impl Fn(u64) -> Lie) -> Vec<Op> {
    smaller(count).map(|count| Op::Lie(lie(count))).collect()
}

fn smaller(count: u64) -> impl Iterator<Item = u64> {
    let counts = [1, count / 10, count / 2, count - count / 10];
    counts.into_iter().filter(move |smaller| (1..count).contains(smaller))
}

fn plain(key: &Bytes) -> Change {
    Change::Put { key: key.clone(), value: Bytes::from_static(PLAIN) }
}

/// Returns the variants of `changes` with one change removed or simplified.
fn fewer(changes: &[Change]) -> Vec<Vec<Change>> {
    let mut all = Vec::new();
    for at in 0..changes.len() {
        if changes.len() > 1 {
            let mut fewer = changes.to_vec();
            fewer.remove(at);
            all.push(fewer);
        }
        let key = match &changes[at] {
            Change::Put { key, value } if value != PLAIN => key,
            Change::Delete { key }
            | Change::Add { key, .. }
            | Change::SetAdd { key, .. }
            | Change::SetRemove { key, .. } => key,
            Change::Put { .. }
            | Change::Invite { .. }
            | Change::Remove { .. }
            | Change::Mirror { .. }
            | Change::Seal { .. }
            | Change::RotateKey
            | Change::NewKey { .. }
            | Change::Revoke { .. }
            | Change::Expect { .. } => continue,
        };
        let mut plainer = changes.to_vec();
        plainer[at] = plain(key);
        all.push(plainer);
    }
    all
}
