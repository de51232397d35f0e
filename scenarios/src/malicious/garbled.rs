//! Messages that no honest node sends: lists at or just over their limits, invalid fork proofs, and
//! checkpoints that their signatures do not support.

use bytes::Bytes;
use quorate_core::checkpoint::{self, Certificate, Checkpoint, root};
use quorate_core::gossip::{MAX_NEWS, MAX_WORD, News, Word, tree};
use quorate_core::hash::Hash;
use quorate_core::hlc::MAX_DRIFT_MS;
use quorate_core::identity::Identity;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::node::Message;
use quorate_core::sigchain::{ForkProof, MAX_PROOF_RUN};
use quorate_core::store::{Readers, Store};
use quorate_core::{bisect, transfer};

/// Number of kinds of garbled message.
pub(crate) const GARBLED: u8 = 20;
/// Number of kinds, from 0, that test a length limit.
const LENGTHS: u8 = 10;
/// The kind that repeats expensive requests. All later kinds concern checkpoints.
const ASKS: u8 = LENGTHS + 1;

/// Returns the messages of this `kind`, from a node whose `store` contains `entry`.
pub(crate) fn garbled(
    kind: u8,
    by: (&Identity, WallTime),
    store: &Store,
    entry: &Bytes,
) -> Vec<Message> {
    let (kind, author) = (kind % GARBLED, by.0.id());
    let (more, entries) = (usize::from(kind % 2), |count| vec![entry.clone(); count]);
    let message = match kind {
        0 | 1 => Message::News(News(entries(MAX_NEWS + more))),
        2 | 3 => {
            let entries = entries(transfer::PAGE_ENTRIES + more);
            Message::Transfer(transfer::Message::Page { serial: 0, entries, last: false })
        }
        4 | 5 => Message::Word(Word(vec![(author, 0); MAX_WORD + more])),
        6 | 7 => Message::Tree(tree::Message::Brief(vec![([0; 8], 0); MAX_WORD + more])),
        8 | 9 => {
            let headers = vec![Bytes::new(); MAX_PROOF_RUN + more];
            Message::Hunt(bisect::Message::Story { author, seq: 1, headers })
        }
        LENGTHS => Message::Proof(ForkProof { left: entries(1), right: entries(1) }),
        ASKS => {
            // These requests are cheap to send and expensive to answer.
            let points = vec![(1, [0xee; 16])];
            let story =
                Message::Hunt(bisect::Message::Points { author: store.founding().founder, points });
            let root = store.rest().single().map_or(Hash::ZERO, |it| it.checkpoint.root);
            let page = Message::Checkpoint(checkpoint::Message::Want { root, after: None });
            return vec![story.clone(), story, page.clone(), page];
        }
        _ => {
            return feigned(kind - ASKS - 1, by, store)
                .into_iter()
                .map(Message::Checkpoint)
                .collect();
        }
    };
    vec![message]
}

/// Returns invalid messages about a checkpoint that covers all of `store`.
fn feigned(kind: u8, (by, wall): (&Identity, WallTime), store: &Store) -> Vec<checkpoint::Message> {
    use checkpoint::Message::{Proposed, Signed, Stable};
    let marks = store.marks();
    if marks.is_empty() || store.readers_of(&marks) != Readers::This {
        return Vec::new();
    }
    let lasting = store.lasting(&marks);
    let (entries, bytes) =
        (lasting.len() as u64, lasting.iter().map(|it| u64::from(it.meta.bytes)).sum());
    let (absent, root) = (Vec::new(), root(&lasting));
    let true_one = Checkpoint { store: store.id(), at: wall, marks, absent, entries, bytes, root };
    let signed = |change: &dyn Fn(&mut Checkpoint)| {
        let mut checkpoint = true_one.clone();
        change(&mut checkpoint);
        let signatures = vec![(by.id(), checkpoint::sign(by, &checkpoint.digest()))];
        Certificate { checkpoint, signatures }
    };
    let members = store.membership().iter().map(|(id, _)| *id);
    let others: Vec<NodeId> = members.filter(|id| *id != by.id()).collect();
    match kind {
        0 => vec![Stable(signed(&|_| ()))],
        1 => vec![Stable(signed(&|it| it.absent.clone_from(&others)))],
        2 => vec![Proposed(signed(&|it| it.absent.clone_from(&others)))],
        3 => vec![Stable(signed(&|it| it.store = Hash([0xbb; 32])))],
        4 => vec![Proposed(signed(&|it| it.marks.push(it.marks[0])))],
        5 => vec![Proposed(signed(&|it| it.at = WallTime(wall.0 + 3 * MAX_DRIFT_MS)))],
        6 => vec![Proposed(Certificate {
            checkpoint: true_one.clone(),
            ..signed(&|it| it.entries += 1)
        })],
        _ => {
            let checkpoint = true_one.digest();
            let signature = checkpoint::sign(by, &checkpoint);
            let forged = others.iter().map(|other| Signed { checkpoint, by: *other, signature });
            [Proposed(signed(&|_| ()))].into_iter().chain(forged).collect()
        }
    }
}
