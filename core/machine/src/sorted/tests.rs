//! Tests the map and the set against the standard library's.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::ops::Bound;

use proptest::prelude::*;

use super::{MAX_CHUNK, SortedMap, SortedSet};

#[derive(Clone, Debug)]
enum Operation {
    Insert(u8, u8),
    Remove(u8),
    Increment(u8),
    PopFirst,
    PopLast,
    RetainIndivisible(u8),
    /// Extracts at most this many entries with even values.
    Extract(usize),
    SplitAndAppend(u8),
    Range(Bound<u8>, Bound<u8>),
}

fn operation() -> impl Strategy<Value = Operation> {
    let key = || 0..60u8;
    let bound = || {
        prop_oneof![
            key().prop_map(Bound::Included),
            key().prop_map(Bound::Excluded),
            Just(Bound::Unbounded)
        ]
    };
    prop_oneof![
        12 => (key(), any::<u8>()).prop_map(|(key, value)| Operation::Insert(key, value)),
        3 => key().prop_map(Operation::Remove),
        3 => key().prop_map(Operation::Increment),
        1 => Just(Operation::PopFirst),
        1 => Just(Operation::PopLast),
        1 => (1..9u8).prop_map(Operation::RetainIndivisible),
        1 => (0..6usize).prop_map(Operation::Extract),
        1 => key().prop_map(Operation::SplitAndAppend),
        3 => (bound(), bound()).prop_map(|(start, end)| Operation::Range(start, end)),
    ]
}

fn apply(operation: &Operation, map: &mut SortedMap<u8, u8>, model: &mut BTreeMap<u8, u8>) {
    match *operation {
        Operation::Insert(key, value) => {
            assert_eq!(map.insert(key, value), model.insert(key, value));
        }
        Operation::Remove(key) => assert_eq!(map.remove(&key), model.remove(&key)),
        Operation::Increment(key) => {
            let increment = |value: &mut u8| *value = value.wrapping_add(1);
            let expected = model.entry(key).and_modify(increment).or_insert(key);
            assert_eq!(map.entry(key).and_modify(increment).or_insert(key), expected);
        }
        Operation::PopFirst => assert_eq!(map.pop_first(), model.pop_first()),
        Operation::PopLast => assert_eq!(map.pop_last(), model.pop_last()),
        Operation::RetainIndivisible(divisor) => {
            map.retain(|key, _| key % divisor != 0);
            model.retain(|key, _| key % divisor != 0);
        }
        Operation::Extract(most) => {
            let expected = model.extract_if(.., |_, value| *value % 2 == 0).take(most);
            assert!(map.extract_if(|_, value| *value % 2 == 0).take(most).eq(expected));
        }
        Operation::SplitAndAppend(key) => {
            let mut upper = map.split_off(&key);
            let mut expected = model.split_off(&key);
            assert_equal(map, model);
            assert_equal(&upper, &expected);
            map.append(&mut upper);
            model.append(&mut expected);
        }
        Operation::Range(start, end) => {
            let range = (start, end);
            let contains = |(key, _): &(&u8, &u8)| core::ops::RangeBounds::contains(&range, *key);
            assert!(map.range(range).eq(model.iter().filter(contains)));
            assert!(map.range(range).rev().eq(model.iter().rev().filter(contains)));
        }
    }
}

fn assert_equal(map: &SortedMap<u8, u8>, model: &BTreeMap<u8, u8>) {
    assert!(map.chunks.iter().all(|chunk| (1..=MAX_CHUNK).contains(&chunk.len())));
    assert_eq!(map.len(), model.len());
    assert_eq!(map.iter().len(), model.len());
    assert!(map.iter().eq(model));
    assert!(map.keys().rev().eq(model.keys().rev()));
    assert!(map.clone().iter_mut().eq(model.clone().iter_mut()));
    assert!(map.clone().into_values().eq(model.values().copied()));
    assert_eq!(map.first_key_value(), model.first_key_value());
    assert_eq!(map.last_key_value(), model.last_key_value());
    assert!((0..61).all(|key| map.get(&key) == model.get(&key)));
}

fn hashed_bytes(value: &impl Hash) -> Vec<u8> {
    struct Bytes(Vec<u8>);
    impl Hasher for Bytes {
        fn write(&mut self, bytes: &[u8]) {
            self.0.extend_from_slice(bytes);
        }

        fn finish(&self) -> u64 {
            0
        }
    }
    let mut bytes = Bytes(Vec::new());
    value.hash(&mut bytes);
    bytes.0
}

proptest! {
    #[test]
    fn a_map_behaves_like_a_b_tree(operations in prop::collection::vec(operation(), 0..200)) {
        let mut map = SortedMap::new();
        let mut model = BTreeMap::new();
        for operation in &operations {
            apply(operation, &mut map, &mut model);
            assert_equal(&map, &model);
        }
        // Built in ascending order, so its chunks end elsewhere.
        let rebuilt: SortedMap<u8, u8> = model.clone().into_iter().collect();
        assert_eq!(map, rebuilt);
        assert_eq!(format!("{map:#?}"), format!("{model:#?}"));
        assert_eq!(hashed_bytes(&map), hashed_bytes(&model));
        let encoded = postcard::to_vec(&model).unwrap();
        assert_eq!(postcard::to_vec(&map).unwrap(), encoded);
        assert_eq!(postcard::from_bytes::<SortedMap<u8, u8>>(&encoded).unwrap(), map);
    }

    #[test]
    fn a_set_behaves_like_a_b_tree(
        items in prop::collection::vec(0..20u8, 0..30),
        others in prop::collection::vec(0..20u8, 0..30),
    ) {
        let set = SortedSet::from_iter(items.clone());
        let other = SortedSet::from_iter(others.clone());
        let model = BTreeSet::from_iter(items);
        let other_model = BTreeSet::from_iter(others);
        assert!(set.difference(&other).eq(model.difference(&other_model)));
        assert!(set.intersection(&other).eq(model.intersection(&other_model)));
        assert_eq!(set.is_subset(&other), model.is_subset(&other_model));
        assert_eq!(set.cmp(&other), model.cmp(&other_model));
        assert_eq!(format!("{set:?}"), format!("{model:?}"));
        assert_eq!(hashed_bytes(&set), hashed_bytes(&model));
        let encoded = postcard::to_vec(&model).unwrap();
        assert_eq!(postcard::to_vec(&set).unwrap(), encoded);
        assert_eq!(postcard::from_bytes::<SortedSet<u8>>(&encoded).unwrap(), set);
    }
}
