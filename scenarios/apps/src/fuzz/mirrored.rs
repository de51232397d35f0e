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
use quorate_core::mirror::inventory::{Inventory, Item, Update};
use quorate_core::mirror::survey::{Contents, Directory, Verdict};
use quorate_core::sigchain::{Chains, Settled};
use quorate_sim::{Rng, violated};

use super::{Mark, check_equal};

const AUTHORS: usize = 3;

/// A member with the first `held` entries of each author.
struct Member {
    held: [u64; AUTHORS],
    /// The last entry of author 0 that counts, once it has been removed.
    cut: Option<u64>,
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
            let removed = self.cut.filter(|_| author == 0);
            chains.set_cut(number, (height == 0).then_some(0).or(removed));
        }
        let own = self.references(writes);
        (0..pages)
            .for_each(|_| inventory.apply(&inventory.plan(&own, |it| it.is_seen_in(&chains))));
    }
}

pub(super) fn judge_blobs(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let mut all = Member { held: [0; AUTHORS], cut: None };
    let mut writes = Vec::new();
    let mut mirrors = [Inventory::default(), Inventory::default()];
    for _ in 0..40 {
        all.cut = all.cut.or(rng.one_in(30).then_some(all.held[0]));
        let author = rng.below(AUTHORS as u64).max(all.cut.is_some().into()) as usize;
        all.held[author] += 1;
        let (content, seq) = (Hash([rng.below(30) as u8; 32]), all.held[author]);
        let item = Item { content, bytes: 9, author: NodeId([author as u8; 32]), seq };
        writes.push((rng.below(8), item));
        let held = all.held.map(|held| held - (rng.below(held + 1) >> rng.below(4)));
        mirrors.swap(0, rng.below(2) as usize);
        let before = mirrors[0].items().clone();
        let member = Member { held, cut: all.cut };
        member.list(&writes, &mut mirrors[0], 1 + rng.below(3));
        let other: Vec<Item> = mirrors[1].items().iter().copied().collect();
        let mut shared = SharedBlobs::default();
        shared.add((rng.below(4) != 0).then_some(&other));
        shared.add(Some(&[]));
        for removed in before.difference(mirrors[0].items()) {
            mark("blob unlisted");
            let has_moved =
                member.references(&writes).iter().any(|it| it.content == removed.content);
            if has_moved && mirrors[0].length(&removed.content).is_none() {
                let promise = "a blob that has moved to another key is never unlisted";
                return Err(violated(promise, "its new reference is listed first", "it has none"));
            }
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
    let update = Some(mirrors[0].plan(&all.references(&writes), |_| true));
    check_equal("a current mirror needs no update", update.filter(|it| !it.is_empty()), None)?;
    let mut fresh = Inventory::default();
    all.list(&writes, &mut fresh, writes.len() as u64);
    // Two members can send the same update.
    let add = fresh.items().iter().take(1).copied().collect();
    let remove = mirrors[1].items().difference(fresh.items()).take(1).copied().collect();
    fresh.apply(&Update { add, remove });
    check_equal("equal inventories have equal digests", mirrors[0].digest(), fresh.digest())?;
    let promise = "a mirror ends with exactly the blobs that the store refers to";
    check_equal(promise, mirrors[0].items(), &all.references(&writes))
}

/// A record log, and the number of entries that pruning has removed from it.
#[derive(Clone, Debug, PartialEq)]
struct Log {
    pruned: u64,
    records: Vec<Hash>,
    /// Some records are not entries, so two logs of the same entries can differ in length.
    entries: u64,
}

impl Log {
    fn extent(&self) -> LogExtent {
        let base = Hash::of(&self.pruned.to_le_bytes());
        LogExtent { next: self.records.len() as u64, base, written: self.entries }
    }
}

/// The log grows, is pruned, and is rolled back and then written differently.
pub(super) fn judge_uploads(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let mut disk = Log { pruned: 0, records: vec![Hash::default()], entries: 0 };
    let mut bucket = disk.clone();
    let mut image = disk.clone();
    let mut segments = 0;
    for _ in 0..300 {
        match rng.below(80) {
            0 => disk = image.clone(),
            1..4 => image = disk.clone(),
            4 => disk.pruned = disk.entries,
            _ => {
                disk.records.push(Hash::of(&rng.next_u64().to_le_bytes()));
                disk.entries += rng.below(2);
            }
        }
        let expected = if disk.entries < bucket.entries { bucket.clone() } else { disk.clone() };
        let last = bucket.records.len() - 1;
        let uploaded =
            UploadedLog { extent: bucket.extent(), last: bucket.records[last], segments, bytes: 0 };
        match uploaded.plan(disk.extent(), disk.records.get(last).copied()) {
            Upload::Skip => mark("upload skipped"),
            Upload::Append => {
                bucket.records.extend(disk.records.iter().skip(last + 1));
                bucket.entries = disk.entries;
            }
            Upload::Replace => (bucket, segments) = (disk.clone(), 0),
        }
        segments += 1;
        check_equal(
            "a bucket has the mirror's log, unless that has lost entries",
            &bucket,
            &expected,
        )?;
    }
    let contents = rng.any(&[Contents::Store, Contents::OnlyLog, Contents::Nothing]);
    let found = Directory { contents, is_retired: rng.one_in(2), is_accounted: rng.one_in(2) };
    let expected = (contents == Contents::Nothing || found.is_retired && !found.is_accounted)
        .then_some(Verdict::Delete);
    let actual = Some(found.verdict()).filter(|it| *it == Verdict::Delete);
    check_equal(
        "a start deletes a log only if it is retired and no longer accounted for",
        actual,
        expected,
    )
}
