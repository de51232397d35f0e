//! Fork bisection: two nodes with different versions of one chain find the first sequence number at
//! which they differ.
//!
//! Sync shows *that* two versions differ, from their hashes at some sequence number. The chain must
//! be truncated below the *lowest* differing entry, or the nodes would retain different entries
//! before the truncation point. Because entries are hash-linked, two versions that differ once
//! never agree again, so the difference is monotone. A search that compares sixteen positions at a
//! time narrows a chain of a million entries in seven messages.
//!
//! A [`Message::Points`] carries the sender's hashes at some positions. The receiver finds the
//! highest position that matches and the lowest that differs. If they are adjacent, it replies with
//! its own signed headers from there, which form half of a fork proof. Otherwise it replies with
//! its hashes at positions in between. The protocol is stateless, so each message starts with the
//! last position known to match, to keep the receiver from searching below it again. Each reply
//! covers a strictly smaller range than the message that it answers, so the search terminates.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_store::sigchain::Chain;
use serde::{Deserialize, Serialize};

/// Maximum number of positions in one message.
pub const MAX_POINTS: usize = 16;
quorate_machine::limit!(pub MAX_POINTS: usize, 4..=8);

/// A fork bisection message between peers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// The first sixteen bytes of the sender's entry hashes at ascending positions of a chain.
    Points {
        /// The chain's author.
        author: NodeId,
        /// Pairs of sequence number and hash prefix.
        points: Vec<(u64, [u8; 16])>,
    },
    /// The sender's version of the chain: its signed headers from the first differing position on.
    Story {
        /// The chain's author.
        author: NodeId,
        /// The sequence number of the first header.
        seq: u64,
        /// The signed headers.
        headers: Vec<Bytes>,
    },
}

/// The reply to a peer's [`Message::Points`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// No reply: none of the positions stored here differs, or the message is invalid.
    Nothing,
    /// The first differing sequence number has been found. Send the local headers from there on.
    Found(u64),
    /// Continue the search with these positions, which cover a narrower range.
    Points(Vec<(u64, [u8; 16])>),
}

/// Returns the positions that start a bisection, given that a peer's version of the chain differs
/// at `seq`.
#[must_use]
pub fn begin(chain: &Chain, seq: u64) -> Vec<(u64, [u8; 16])> {
    points(chain, 0, seq.min(chain.held()))
}

/// Compares a peer's hashes with the local chain and returns the reply.
#[must_use]
pub fn answer(chain: &Chain, theirs: &[(u64, [u8; 16])]) -> Answer {
    let ascending = theirs.windows(2).all(|pair| pair[0].0 < pair[1].0);
    if !ascending || theirs.len() > MAX_POINTS::get() {
        return Answer::Nothing;
    }
    let (mut agrees, mut differs) = (0, None);
    for (seq, prefix) in theirs {
        match chain.get(*seq).map(|meta| meta.hash.prefix() == *prefix) {
            Some(true) => agrees = *seq,
            Some(false) => {
                differs = Some(*seq);
                break;
            }
            None => break,
        }
    }
    match differs {
        None => Answer::Nothing,
        Some(seq) if seq == agrees + 1 => Answer::Found(seq),
        Some(seq) => Answer::Points(points(chain, agrees, seq)),
    }
}

/// Returns up to [`MAX_POINTS`] evenly spaced positions up to `high`, starting with the matching
/// position `low` unless it is 0.
fn points(chain: &Chain, low: u64, high: u64) -> Vec<(u64, [u8; 16])> {
    let anchors = u64::from(low > 0);
    let count = (high - low).min(MAX_POINTS::get() as u64 - anchors);
    let at = |n: u64| low + (u128::from(high - low) * u128::from(n) / u128::from(count)) as u64;
    let seqs = (1 - anchors..=count).map(at);
    seqs.filter_map(|seq| Some((seq, chain.get(seq)?.hash.prefix()))).collect()
}

#[cfg(test)]
mod tests;
