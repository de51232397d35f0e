//! The collections of `core` behave like those of `std`, at sizes that no protocol reaches in a run,
//! and a change to one never shows in its clones.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

use quorate_core::cow::{CowMap, CowVec};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_sim::Rng;
use quorate_sim::trace::TraceHasher;

use super::{Mark, check_equal};

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    maps(rng)?;
    vectors(rng)?;
    hashes(rng)?;
    sets(rng)
}

fn listed<'a>(pairs: impl IntoIterator<Item = (&'a u64, &'a u64)>) -> Vec<(u64, u64)> {
    pairs.into_iter().map(|(key, value)| (*key, *value)).collect()
}

fn maps(rng: &mut Rng) -> Result<(), String> {
    let keys = rng.any(&[8, 400, 4_000]);
    let (mut cow, mut sorted, mut expected) = (CowMap::new(), SortedMap::new(), BTreeMap::new());
    for round in 0..10 {
        let (clone, before) = (cow.clone(), expected.clone());
        let (inserts, is_run, first) = (rng.below(4), rng.one_in(2), rng.below(keys));
        for step in 0..rng.below(keys) {
            let key = if is_run { (first + step) % keys } else { rng.below(keys) };
            let (found, old) = match rng.below(3) < inserts {
                true => (
                    [cow.insert(key, round), sorted.insert(key, round)],
                    expected.insert(key, round),
                ),
                false => ([cow.remove(&key), sorted.remove(&key)], expected.remove(&key)),
            };
            check_equal("a change returns the old value", found, [old; 2])?;
        }
        check_equal("a clone does not change", listed(&clone), listed(&before))?;
        let differing = cow.differences(&clone).filter(|(_, old, new)| old != new);
        let changed = (0..keys).filter(|key| before.get(key) != expected.get(key));
        let differing = Vec::from_iter(differing.map(|(key, ..)| *key));
        check_equal("every difference from a clone is found", differing, changed.collect())?;
        let range = first..=first + rng.below(keys);
        let ranges =
            [listed(cow.range(range.clone()).rev()), listed(sorted.range(range.clone()).rev())];
        let within = listed(expected.range(range).rev());
        check_equal("a range has exactly its keys", ranges, [within.clone(), within])?;
        let floor = expected.range(..=first).next_back();
        check_equal("the floor is the nearest lower key", cow.floor(&first), floor)?;
        let mut upper = sorted.split_off(&first);
        check_equal("a map is split at its key", listed(&upper), listed(expected.range(first..)))?;
        sorted.append(&mut upper);
        if rng.one_in(4) {
            let stored = postcard::to_vec(&sorted).map_err(|error| error.to_string())?;
            sorted = postcard::from_bytes(&stored).map_err(|error| error.to_string())?;
            cow = CowMap::from_ascending(listed(&cow));
            cow.retain(|key, _| key % 3 != round % 3);
            sorted.retain(|key, _| key % 3 != round % 3);
            expected.retain(|key, _| key % 3 != round % 3);
        }
        let all = (listed(&expected), expected.len());
        let both = [(listed(&cow), cow.len()), (listed(&sorted), sorted.len())];
        check_equal("a map has what was inserted and not removed", both, [all.clone(), all])?;
    }
    Ok(())
}

fn vectors(rng: &mut Rng) -> Result<(), String> {
    let (mut cow, mut expected) = (CowVec::new(), Vec::new());
    for round in 0..20 {
        let (clone, before) = (cow.clone(), expected.clone());
        let length = (64 * rng.below(4) + rng.below(3)).saturating_sub(1) as usize;
        cow.truncate(length);
        expected.truncate(length);
        let more = 0..rng.any(&[0, 1, 63, 64, 200]);
        cow.extend(more.clone());
        expected.extend(more);
        let at = rng.below(300) as usize;
        [cow.get_mut(at), expected.get_mut(at)].into_iter().flatten().for_each(|it| *it = round);
        let found = [&cow, &clone].map(|it| (Vec::from_iter(it.iter()), it.len()));
        let wanted = [&expected, &before].map(|it| (Vec::from_iter(it), it.len()));
        check_equal("a vector has its elements, and its clone the earlier ones", found, wanted)?;
        check_equal("vectors are equal if their elements are", cow == clone, expected == before)?;
    }
    Ok(())
}

fn sets(rng: &mut Rng) -> Result<(), String> {
    let items = [(); 2].map(|()| Vec::from_iter((0..rng.below(6)).map(|_| rng.below(6))));
    let [mut one, other] = items.each_ref().map(|it| SortedSet::from_iter(it.iter().copied()));
    let [mut left, right] = items.each_ref().map(|it| BTreeSet::from_iter(it.iter().copied()));
    let found = (one.cmp(&other), one.is_subset(&other), hash(&one) == hash(&other));
    let expected = (left.cmp(&right), left.is_subset(&right), left == right);
    check_equal("sets compare and hash by their items", found, expected)?;
    let found = [Vec::from_iter(one.difference(&other)), one.intersection(&other).collect()];
    let expected = [Vec::from_iter(left.difference(&right)), left.intersection(&right).collect()];
    check_equal("a difference and an intersection have exactly their items", found, expected)?;
    one.extend(&items[1]);
    left.extend(&items[1]);
    check_equal("a set contains every added item", Vec::from_iter(one), Vec::from_iter(left))
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = TraceHasher::new(0);
    value.hash(&mut hasher);
    hasher.finish()
}

/// Nondeterminism is detected only if it changes the hash of a trace.
fn hashes(rng: &mut Rng) -> Result<(), String> {
    let hash = |(n, bytes): &([u8; 7], Vec<u8>)| {
        let narrow = (n[0], u16::from(n[1]), u32::from(n[2]), u64::from(n[3]), bytes);
        hash(&(narrow, u128::from(n[4]), usize::from(n[5]), isize::from(n[6])))
    };
    let one = ([0; 7], vec![0; rng.below(40) as usize]);
    let mut other = one.clone();
    let at = rng.below(7 + one.1.len() as u64) as usize;
    other.0.iter_mut().chain(&mut other.1).skip(at).take(1).for_each(|it| *it = 1);
    check_equal("different events have different hashes", hash(&one) == hash(&other), false)
}
