//! Tests of slot pages against a simple model.

use proptest::prelude::*;
use quorate_machine::sorted::SortedMap;

use super::*;
use crate::dag::Kind;
use crate::sigchain::{AuthorNo, ChainPosition};

fn some_write(seq: u64) -> Write {
    let (kind, total) =
        if seq.is_multiple_of(3) { (Kind::Add, -(seq as i64)) } else { (Kind::Put, 0) };
    Write { place: ChainPosition { author: AuthorNo(seq as u32 % 40), seq }, op: 7, kind, total }
}

/// Asserts that the pages are sorted, within the size limit, and hold the right number of slots.
fn check(slots: &Slots) {
    let mut all = 0;
    for (low, page) in &slots.pages {
        let names: Vec<Vec<u8>> =
            Cursor::over([page].into_iter().collect()).map(|(name, _)| name).collect();
        assert!(page.len() <= PAGE_BYTES || names.len() == 1);
        assert!(names.is_sorted_by(|one, other| one < other));
        assert!(low.as_bytes() <= &names[0][..]);
        all += names.len();
    }
    assert_eq!(all, slots.len());
}

proptest! {
    #[test]
    fn slots_are_a_map_and_clones_keep_what_they_had(
        turns in prop::collection::vec(
            (prop::collection::vec(0u8..4, 1..9), 0..400usize, any::<bool>()), 1..200,
        ),
    ) {
        let (mut slots, mut model) = (Slots::default(), SortedMap::<Vec<u8>, Vec<Write>>::new());
        let mut before = (slots.clone(), model.clone());
        for (seq, (key, pad, is_kept)) in (1..).zip(turns) {
            let name = SlotName::value(&[&key[..], &alloc::vec![9; pad]].concat());
            slots.change(&name, |slot| {
                slot.past.extend_from_slice(&slot.heads);
                slot.heads = Heads::One(some_write(seq));
            });
            model.entry(name.as_bytes().to_vec()).or_default().push(some_write(seq));
            if is_kept && seq % 50 == 0 {
                before = (slots.clone(), model.clone());
            }
        }
        check(&slots);
        for (slots, model) in [&before, &(slots.clone(), model.clone())] {
            let names: Vec<Vec<u8>> = slots.iter().map(|(name, _)| name).collect();
            prop_assert!(names.iter().eq(model.keys()));
            for (name, writes) in model {
                prop_assert_eq!(&slots.history(name), writes);
                prop_assert_eq!(slots.heads(name).to_vec(), writes[writes.len() - 1..].to_vec());
                let from = slots.from(&name[..name.len() - 1]).next().map(|(name, _)| name);
                let next = model.range(name[..name.len() - 1].to_vec()..).next();
                prop_assert_eq!(from.as_ref(), next.map(|(name, _)| name));
            }
        }
        let changed: Vec<Vec<u8>> =
            slots.differences(&before.0).map(|(name, ..)| name).collect();
        let wanted = model.iter().filter(|(name, writes)| before.1.get(*name) != Some(writes));
        prop_assert!(changed.iter().eq(wanted.map(|(name, _)| name)));
    }
}

proptest! {
    #[test]
    fn many_changes_at_once_come_to_what_they_do_one_by_one(
        batches in prop::collection::vec(
            prop::collection::vec((prop::collection::vec(0u8..5, 1..7), 0..300usize), 1..60), 1..25,
        ),
    ) {
        let (mut one_by_one, mut at_once) = (Slots::default(), Slots::default());
        let mut seq = 0;
        let write = |slot: &mut Slot, seq: u64| {
            slot.past.extend_from_slice(&slot.heads);
            slot.heads = Heads::One(some_write(seq));
        };
        for batch in batches {
            let mut changes = Vec::new();
            for (key, pad) in batch {
                seq += 1;
                let name = SlotName::value(&[&key[..], &alloc::vec![9; pad]].concat());
                one_by_one.change(&name, |slot| write(slot, seq));
                changes.push((name, seq));
            }
            changes.sort();
            at_once.change_all(&changes, |slot, (_, seq)| write(slot, *seq));
            check(&at_once);
            let mut found = changes.iter();
            at_once.lookup_sorted(changes.iter().map(|(name, _)| name.as_bytes()), |heads, _| {
                let (name, _) = found.next().unwrap();
                assert_eq!(heads.to_vec(), one_by_one.heads(name.as_bytes()).to_vec());
            });
        }
        prop_assert!(at_once.iter().map(|(name, _)| name).eq(one_by_one.iter().map(|(name, _)| name)));
        for (name, _) in one_by_one.iter() {
            prop_assert_eq!(at_once.history(&name), one_by_one.history(&name));
        }
    }
}

#[test]
fn interleaved_ascending_names_produce_full_pages() {
    for at_once in [1, 40, 3_000] {
        let mut slots = Slots::default();
        let numbers: Vec<u64> = (0..20_000).collect();
        for numbers in numbers.chunks(at_once) {
            let name = |n: &u64| {
                let name = alloc::format!("/srv/data/{}/document-{n:07}.txt", n % 7);
                (SlotName::value(name.as_bytes()), *n)
            };
            let mut changes: Vec<(SlotName, u64)> = numbers.iter().map(name).collect();
            changes.sort();
            slots.change_all(&changes, |slot, (_, n)| slot.heads = Heads::One(some_write(*n)));
        }
        check(&slots);
        let bytes: usize = slots.pages().map(Bytes::len).sum();
        let full = bytes / slots.pages().count();
        assert!(full > PAGE_BYTES / 5 * 4, "batches of {at_once}: pages average {full} bytes");
    }
}
