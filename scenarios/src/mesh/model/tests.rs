use quorate_core::machine::sorted::SortedSet;

use super::*;

/// A test helper that feeds the model with writes of numbered authors.
struct Wrote {
    model: Model,
    heights: Vec<u64>,
}

impl Wrote {
    fn new() -> Wrote {
        let names = vec![NodeId([1; 32]), NodeId([2; 32])];
        Wrote { model: Model::new(names, SortedSet::new()), heights: vec![0, 0] }
    }

    fn write(&mut self, author: usize, seen: &[u64], changes: &[Change]) -> Result<(), String> {
        self.heights[author] += 1;
        let (seq, clock) = (self.heights[author], Hlc(self.heights.iter().sum()));
        let seen: Arc<[u64]> = seen.into();
        let cites = Arc::clone(&seen);
        let (hash, unread, pruned) = (Hash([seq as u8; 32]), Arc::default(), Arc::default());
        let changes = changes.to_vec();
        self.model.write(&Written {
            author,
            seq,
            clock,
            hash,
            seen,
            unread,
            pruned,
            cites,
            changes,
        })
    }

    fn read(&self, key: &'static str) -> Reading {
        self.model.seen(&|_, _| true).read(&key.into())
    }
}

fn put(key: &'static str, value: &'static str) -> Change {
    Change::Put { key: key.into(), value: value.into() }
}

fn add(key: &'static str, delta: i64) -> Change {
    Change::Add { key: key.into(), delta }
}

#[test]
fn the_later_of_two_who_had_not_seen_each_other_is_read() {
    let mut wrote = Wrote::new();
    wrote.write(0, &[0, 0], &[put("k", "a")]).unwrap();
    wrote.write(1, &[0, 0], &[put("k", "b")]).unwrap();
    let read =
        |value: &'static str, conflict| Reading { reads: Reads::Register(value.into()), conflict };
    assert_eq!(wrote.read("k"), read("b", true));
    wrote.write(0, &[1, 1], &[put("k", "c")]).unwrap();
    assert_eq!(wrote.read("k"), read("c", false));
    wrote.write(1, &[1, 1], &[Change::Delete { key: "k".into() }]).unwrap();
    assert_eq!(wrote.read("k"), read("c", false));
}

#[test]
fn a_counter_is_the_sum_and_can_be_set() {
    let mut wrote = Wrote::new();
    let counter = |value| Reading { reads: Reads::Counter(value), conflict: false };
    wrote.write(0, &[0, 0], &[add("c", 5)]).unwrap();
    wrote.write(1, &[0, 0], &[add("c", 7), add("c", 1)]).unwrap();
    assert_eq!(wrote.read("c"), counter(13));
    wrote.write(0, &[1, 1], &[add("c", 1), put("c", " 20 ")]).unwrap();
    wrote.write(1, &[1, 1], &[add("c", 1)]).unwrap();
    assert_eq!(wrote.read("c"), counter(21));
    wrote.write(0, &[2, 2], &[Change::Delete { key: "c".into() }, add("c", 3)]).unwrap();
    assert_eq!(wrote.read("c"), counter(3));
    assert!(wrote.write(0, &[3, 2], &[put("c", "word")]).is_err());
}
