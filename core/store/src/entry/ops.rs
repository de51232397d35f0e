//! A hand-written codec for operations, like the one for [headers](super::header). An entry may
//! have a thousand operations. Postcard would read keys and values byte by byte, and would have to
//! re-encode them to check that they are canonical.

use alloc::vec::Vec;

use quorate_machine::NodeId;

use super::header::Reader;
use super::{Newcomers, Op};
use crate::hash::Hash;
use crate::image::add_number;

/// Minimum encoded length of an operation, in bytes.
const MIN_OP_BYTES: usize = 2;

/// Decodes the operations in `body`, which must be in canonical postcard encoding.
pub(super) fn read(body: &[u8]) -> Option<Vec<Op<'_>>> {
    let mut from = Reader(body);
    let count = usize::try_from(from.integer()?).ok()?;
    if count > body.len() / MIN_OP_BYTES {
        return None;
    }
    let mut ops = Vec::with_capacity(count);
    for _ in 0..count {
        ops.push(op(&mut from)?);
    }
    from.0.is_empty().then_some(ops)
}

fn op<'a>(from: &mut Reader<'a>) -> Option<Op<'a>> {
    Some(match from.integer()? {
        0 => Op::Put { key: from.bytes()?, value: from.bytes()? },
        1 => Op::Delete { key: from.bytes()? },
        2 => Op::Add { key: from.bytes()?, delta: from.signed()?, total: from.signed()? },
        3 => Op::SetAdd { key: from.bytes()?, member: from.bytes()? },
        4 => Op::SetRemove { key: from.bytes()?, member: from.bytes()? },
        5 => Op::Invite { node: NodeId(from.array()?) },
        6 => {
            let node = NodeId(from.array()?);
            Op::Remove { node, height: from.integer()?, hash: Hash(from.array()?) }
        }
        7 => Op::Mirror { node: NodeId(from.array()?) },
        8 => {
            let epoch = Hash(from.array()?);
            let begins = match from.array()? {
                [0] => None,
                [1] => Some(match from.integer()? {
                    0 => Newcomers::ReadAll,
                    1 => Newcomers::ReadFromNow,
                    _ => return None,
                }),
                _ => return None,
            };
            Op::Keys { epoch, begins, members: from.bytes()?, earlier: from.bytes()? }
        }
        9 => {
            let epoch = Hash(from.array()?);
            Op::Sealed { epoch, nonce: from.array()?, text: from.bytes()? }
        }
        10 => Op::NewKey { replaces: NodeId(from.array()?), chain: from.bytes()? },
        11 => Op::Revoke { key: NodeId(from.array()?), height: from.integer()? },
        _ => return None,
    })
}

/// Encodes operations exactly as postcard does.
pub(super) fn write(ops: &[Op<'_>]) -> Vec<u8> {
    let length = |op: &Op<'_>| match op {
        Op::Put { key, value: rest }
        | Op::SetAdd { key, member: rest }
        | Op::SetRemove { key, member: rest } => key.len() + rest.len(),
        Op::Delete { key } | Op::Add { key, .. } => key.len(),
        _ => 0,
    };
    let mut out = Vec::with_capacity(ops.iter().map(|op| length(op) + 8).sum());
    add_number(&mut out, ops.len() as u64);
    for op in ops {
        match op {
            Op::Put { key, value } => add(&mut out, 0, &[key, value]),
            Op::Delete { key } => add(&mut out, 1, &[key]),
            Op::Add { key, delta, total } => {
                add(&mut out, 2, &[key]);
                add_signed(&mut out, *delta);
                add_signed(&mut out, *total);
            }
            Op::SetAdd { key, member } => add(&mut out, 3, &[key, member]),
            Op::SetRemove { key, member } => add(&mut out, 4, &[key, member]),
            // The other operations are rare, so postcard is fast enough.
            rare => {
                postcard::to_extend(rare, &mut out).expect("writing to a vector cannot fail");
            }
        }
    }
    out
}

fn add(out: &mut Vec<u8>, kind: u8, texts: &[&[u8]]) {
    out.push(kind);
    for text in texts {
        add_number(out, text.len() as u64);
        out.extend_from_slice(text);
    }
}

fn add_signed(out: &mut Vec<u8>, number: i64) {
    add_number(out, (number << 1 ^ number >> 63) as u64);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Decodes operations with postcard, accepting only their canonical encoding.
    fn by_postcard(bytes: &[u8]) -> Option<Vec<Op<'_>>> {
        let ops: Vec<Op<'_>> = postcard::from_bytes(bytes).ok()?;
        (postcard::to_vec(&ops).ok()? == bytes).then_some(ops)
    }

    type Parts = (u8, Vec<u8>, Vec<u8>, i64, u32);

    fn op_of((kind, one, other, number, shift): &Parts) -> Op<'_> {
        let (node, hash, number) = (NodeId([*kind; 32]), Hash([7; 32]), number >> (shift % 64));
        match kind {
            0 => Op::Put { key: one, value: other },
            1 => Op::Delete { key: one },
            2 => Op::Add { key: one, delta: number, total: -number / 2 },
            3 => Op::SetAdd { key: one, member: other },
            4 => Op::SetRemove { key: one, member: other },
            5 => Op::Invite { node },
            6 => Op::Remove { node, height: number as u64, hash },
            7 => Op::Mirror { node },
            8 => {
                let begins = [None, Some(Newcomers::ReadAll), Some(Newcomers::ReadFromNow)];
                let begins = begins[*shift as usize % 3];
                Op::Keys { epoch: hash, begins, members: one, earlier: other }
            }
            9 => Op::Sealed { epoch: hash, nonce: [3; 24], text: other },
            10 => Op::NewKey { replaces: node, chain: other },
            _ => Op::Revoke { key: node, height: number as u64 },
        }
    }

    proptest! {
        #[test]
        fn operations_are_read_and_written_as_postcard_does(
            parts in prop::collection::vec(
                (0..12u8, prop::collection::vec(any::<u8>(), 0..5), prop::collection::vec(any::<u8>(), 0..200),
                 any::<i64>(), any::<u32>()),
                0..6,
            ),
            (at, byte) in (any::<prop::sample::Index>(), prop_oneof![0..12u8, any::<u8>()]),
        ) {
            let ops: Vec<Op<'_>> = parts.iter().map(op_of).collect();
            let mut bytes = write(&ops);
            prop_assert_eq!(&bytes, &postcard::to_vec(&ops).unwrap());
            prop_assert_eq!(read(&bytes), Some(ops));
            let at = at.index(bytes.len());
            bytes[at] = byte;
            prop_assert_eq!(read(&bytes), by_postcard(&bytes));
            bytes.truncate(at);
            prop_assert_eq!(read(&bytes), by_postcard(&bytes));
        }
    }
}
