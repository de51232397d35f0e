//! What mirrors delete. Members that lag list blobs at two mirrors, which share a bucket and
//! upload a log to it.
//!
//! Properties: a mirror never deletes a blob that the store still refers to, nor one that another
//! mirror of its bucket keeps. It ends with exactly the referenced blobs. An upload never leaves the
//! bucket with fewer entries.

use std::collections::BTreeSet;

use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::mirror::bucket::{LogExtent, SharedBlobs, Upload, UploadedLog};
use quorate_core::mirror::inventory::{Inventory, Item};
use quorate_core::sigchain::{Chains, Settled};
use quorate_sim::{Rng, violated};

use super::{Mark, check_equal};

const AUTHORS: usize = 3;

/// A member with the first `held` entries of each author.
struct Member {
    held: [u64; AUTHORS],
}

impl Member {
    /// Returns the latest write to each key that the member has.
    fn references(&self, writes: &[(u64, Item)]) -> BTreeSet<Item> {
        let held = writes.iter().filter(|(_, it)| it.seq <= self.held[usize::from(it.author.0[0])]);
        held.copied().collect::<SortedMap<_, _>>().into_values().collect()
    }

    /// Brings an inventory up to date, page by page.
    fn list(&self, writes: &[(u64, Item)], inventory: &mut Inventory, pages: u64) {
        let mut chains = Chains::default();
        for (author, &height) in (0..).zip(&self.held) {
            let number = chains.number(NodeId([author; 32]));
            let (hash, hlc, retained) = Default::default();
            chains.chain_mut(number).rest_on(Settled { height, hash, hlc, retained });
            // Without an author's invitation, none of its entries count.
            chains.set_cut(number, (height == 0).then_some(0));
        }
        let own = self.references(writes);
        (0..pages)
            .for_each(|_| inventory.apply(&inventory.plan(&own, |it| it.is_seen_in(&chains))));
    }
}

pub(super) fn judge_blobs(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let (mut all, mut writes) = (Member { held: [0; AUTHORS] }, Vec::new());
    let mut mirrors = [Inventory::default(), Inventory::default()];
    for _ in 0..40 {
        let author = rng.below(AUTHORS as u64) as usize;
        all.held[author] += 1;
        let (content, seq) = (Hash([rng.below(30) as u8; 32]), all.held[author]);
        let item = Item { content, bytes: 9, author: NodeId([author as u8; 32]), seq };
        writes.push((rng.below(8), item));
        let held = all.held.map(|held| held - (rng.below(held + 1) >> rng.below(4)));
        mirrors.swap(0, rng.below(2) as usize);
        let before = mirrors[0].items().clone();
        Member { held }.list(&writes, &mut mirrors[0], 1 + rng.below(3));
        let other: Vec<Item> = mirrors[1].items().iter().copied().collect();
        let mut shared = SharedBlobs::default();
        shared.add((rng.below(4) != 0).then_some(&other));
        shared.add(Some(&[]));
        for removed in before.difference(mirrors[0].items()) {
            mark("blob unlisted");
            if all.references(&writes).contains(removed) {
                let actual =
                    format!("a member with {held:?} of {:?} entries unlisted it", all.held);
                let promise = "a mirror never deletes a blob that the store refers to";
                return Err(violated(promise, "the blob stays listed", actual));
            }
            if mirrors[1].length(&removed.content).is_some() && shared.may_delete(&removed.content)
            {
                let promise =
                    "a mirror never deletes a blob that another mirror of its bucket keeps";
                return Err(violated(promise, "the blob stays in the bucket", "it may be deleted"));
            }
        }
    }
    all.list(&writes, &mut mirrors[0], 2 * writes.len() as u64);
    let promise = "a mirror ends with exactly the blobs that the store refers to";
    check_equal(promise, mirrors[0].items(), &all.references(&writes))
}

/// The log grows, and is rolled back and then written differently.
pub(super) fn judge_uploads(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let extent = |log: &[Hash]| LogExtent {
        next: log.len() as u64,
        base: Hash::default(),
        written: log.len() as u64,
    };
    let (mut disk, mut bucket, mut segments) = (vec![Hash::default()], vec![Hash::default()], 0);
    for _ in 0..300 {
        match rng.below(80) {
            0 => disk.truncate(1 + rng.below(disk.len() as u64) as usize),
            _ => disk.push(Hash::of(&rng.next_u64().to_le_bytes())),
        }
        let (before, last) = (bucket.len(), bucket[bucket.len() - 1]);
        let uploaded = UploadedLog { extent: extent(&bucket), last, segments, bytes: 0 };
        match uploaded.plan(extent(&disk), disk.get(before - 1).copied()) {
            Upload::Skip => mark("upload skipped"),
            Upload::Append => bucket.extend(disk.iter().skip(before)),
            Upload::Replace => (bucket, segments) = (disk.clone(), 0),
        }
        segments += 1;
        let expected = if disk.len() < before { &bucket[..] } else { &disk[..] };
        check_equal("a bucket never loses entries", bucket.len(), before.max(disk.len()))?;
        check_equal("a bucket has the log of a mirror that has caught up", &bucket[..], expected)?;
    }
    Ok(())
}
