//! Messages with extreme numbers, as a peer might send to overflow a sum, grow a table or stall a
//! clock.

use quorate_core::content::{self, layout::Part};
use quorate_core::gossip::{Word, tree};
use quorate_core::hash::Hash;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::node::Message;
use quorate_core::sync::{Body, Nonce, WireTip};
use quorate_core::{bisect, checkpoint, detector, gap, providers, sync, transfer};

/// Returns messages with extreme numbers about the chain of `author`, a real member.
pub(crate) fn extreme(author: NodeId) -> Vec<Message> {
    let numbers = [0, 1, 1 << 32, i64::MAX as u64, u64::MAX - 1, u64::MAX];
    numbers.into_iter().flat_map(|number| with(number, author)).collect()
}

fn with(number: u64, author: NodeId) -> Vec<Message> {
    let small = u32::try_from(number).unwrap_or(u32::MAX);
    let (hash, prefix) = (Hash([0xee; 32]), [0xee; 16]);
    let short = author.0.first_chunk().copied().unwrap_or_default();
    let tips = vec![WireTip { author, height: number, prefix, closed: false }];
    let part = Part::Bytes { first: small, count: small };
    let mut all = vec![
        Message::Gap(gap::Message::Want { author, from: number, to: number }),
        Message::Gap(gap::Message::Want { author, from: 1, to: number }),
        Message::Gap(gap::Message::Want { author, from: number, to: u64::MAX }),
        Message::Gap(gap::Message::NotHeld { author, from: number }),
        Message::Transfer(transfer::Message::Page { serial: number, entries: vec![], last: true }),
        Message::Transfer(transfer::Message::Ack { serial: number }),
        Message::Word(Word(vec![(author, number), (NodeId(hash.0), number)])),
        Message::Tree(tree::Message::Brief(vec![(short, number), ([0xff; 8], number)])),
        Message::Tree(tree::Message::Graft(author)),
        Message::Tree(tree::Message::Prune(NodeId(hash.0))),
        Message::Detector(detector::Message::Ping { nonce: number }),
        Message::Detector(detector::Message::Pong { nonce: number, wall: WallTime(number) }),
        Message::Hunt(bisect::Message::Points { author, points: vec![(number, prefix)] }),
        Message::Hunt(bisect::Message::Story { author, seq: number, headers: vec![] }),
        Message::Content(content::Message::Get { content: hash, part }),
        Message::Content(content::Message::Part { content: hash, part, bytes: vec![].into() }),
        Message::Providers(providers::Message::Sums(vec![number; 17])),
        Message::Providers(providers::Message::Held {
            bucket: number as u8,
            serials: vec![(author, number)],
        }),
        Message::Checkpoint(checkpoint::Message::Want { root: hash, after: Some((small, number)) }),
    ];
    // Each of these starts a sync session and continues it as if the response had arrived.
    let offer = Body::Offer { digest: hash, chains: number };
    let next = [
        Body::More { cells: small },
        Body::Tell { tips: tips.clone(), last: true },
        Body::Differ { tips, unknown: vec![], last: true },
    ];
    for (n, body) in next.into_iter().enumerate() {
        let session = Nonce((number ^ n as u64).to_le_bytes());
        for (turn, body) in [(0, offer.clone()), (1, body), (small, Body::Fetch)] {
            all.push(Message::Sync(sync::Message { session, turn, body }));
        }
    }
    all
}
