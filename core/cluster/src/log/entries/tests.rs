//! Property test of the in-memory log against a plain list of entries, with arbitrary page
//! boundaries.

use alloc::vec;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_machine::NodeId;

use super::*;

/// The reference model: a snapshot position and a plain list of the entries after it.
struct Model {
    base: Position,
    entries: Vec<Entry>,
    /// The members as of the base.
    members: (u64, Members),
}

impl Model {
    fn last(&self) -> u64 {
        self.base.index + self.entries.len() as u64
    }

    fn get(&self, index: u64) -> Option<&Entry> {
        self.entries.get(index.checked_sub(self.base.index + 1)? as usize)
    }

    fn ballot(&self, index: u64) -> Option<Ballot> {
        let base = (index == self.base.index).then_some(self.base.ballot);
        base.or_else(|| self.get(index).map(|entry| entry.ballot))
    }

    fn members_at(&self, index: u64) -> (u64, Members) {
        let changes = (self.base.index + 1..=index).rev().filter_map(|at| match self.get(at) {
            Some(Entry { payload: Payload::Members(members), .. }) => {
                Some((at, Members::clone(members)))
            }
            _ => None,
        });
        changes.into_iter().next().unwrap_or_else(|| self.members.clone())
    }
}

#[derive(Clone, Debug)]
enum LogOp {
    /// Append a page: the number of entries, and the payload size of each in bytes.
    Push(usize, usize),
    Members(u8),
    Blank,
    /// Truncate the log after this percentage of its entries.
    Truncate(u64),
    Compact(u64),
}

fn turn() -> impl Strategy<Value = LogOp> {
    prop_oneof![
        4 => (0..4usize, 0..9usize).prop_map(|(count, bytes)| LogOp::Push(count, bytes)),
        2 => (100..300usize, 0..3usize).prop_map(|(count, bytes)| LogOp::Push(count, bytes)),
        1 => Just(LogOp::Push(3, MAX_BYTES_PER_MESSAGE / 2)),
        1 => Just(LogOp::Push(2, MAX_BYTES_PER_MESSAGE + 1)),
        1 => Just(LogOp::Push(MAX_ENTRIES_PER_MESSAGE + 1, 0)),
        1 => (1..9u8).prop_map(LogOp::Members),
        1 => Just(LogOp::Blank),
        1 => (0..=100u64).prop_map(LogOp::Truncate),
        1 => (0..=100u64).prop_map(LogOp::Compact),
    ]
}

fn ballot(number: u64) -> Ballot {
    Ballot { number, node: NodeId([1; 32]) }
}

fn apply_op(turn: LogOp, number: u64, log: &mut Entries, model: &mut Model) {
    let part = |percent| model.base.index + model.entries.len() as u64 * percent / 100;
    let push = |log: &mut Entries, model: &mut Model, payloads: Vec<Payload>| {
        let entries = payloads.into_iter().map(|payload| Entry { ballot: ballot(number), payload });
        let entries: Vec<Entry> = entries.collect();
        model.entries.extend_from_slice(&entries);
        log.push(entries.into());
    };
    match turn {
        LogOp::Push(count, bytes) => {
            push(log, model, vec![Payload::Data(vec![7; bytes].into()); count]);
        }
        LogOp::Members(node) => {
            let members = Members::of([NodeId([node; 32])]);
            push(log, model, vec![Payload::Noop, Payload::Members(members.into())]);
        }
        LogOp::Blank => push(log, model, vec![Payload::Blank]),
        LogOp::Truncate(percent) => {
            let at = part(percent);
            log.truncate(at);
            model.entries.truncate((at - model.base.index) as usize);
        }
        LogOp::Compact(percent) => {
            let at = part(percent);
            log.compact(at);
            let members = (at, model.members_at(at).1);
            let base = Position { index: at, ballot: model.ballot(at).expect("the entry exists") };
            model.entries.drain(..(at - model.base.index) as usize);
            (model.base, model.members) = (base, members);
        }
    }
}

/// Checks that a message has the entries that follow `after`, within the size limits, and is not
/// needlessly small.
fn check_page(log: &Entries, model: &Model, after: u64) {
    let rest = &model.entries[(after - model.base.index) as usize..];
    let page = log.page(after, false, MAX_BYTES_PER_MESSAGE);
    assert!(rest.starts_with(&page), "after {after}");
    let weight = |entries: &[Entry]| entries.iter().map(|it| it.payload.weight()).sum::<usize>();
    assert!(page.len() <= MAX_ENTRIES_PER_MESSAGE);
    let heavy = page.iter().filter(|entry| entry.payload.weight() > 0);
    assert!(weight(&page) <= MAX_BYTES_PER_MESSAGE || heavy.count() == 1);
    let is_all = page.len() == rest.len() || page.len() >= MIN_PAGE_ENTRIES;
    assert!(
        is_all || weight(&rest[..=page.len()]) > MAX_BYTES_PER_MESSAGE,
        "needlessly small page after {after}"
    );
    let (blank, hides) =
        (log.page(after, true, MAX_BYTES_PER_MESSAGE), |entry: &Entry| match entry.payload {
            Payload::Data(_) => Payload::Blank,
            _ => entry.payload.clone(),
        });
    assert!(blank.iter().zip(rest).all(|(blank, entry)| blank.payload == hides(entry)));
    assert_eq!(blank.is_empty(), rest.is_empty());
    let to = after + rest.len() as u64 / 2;
    let run = log.run(after, to);
    assert!(rest[..(to - after) as usize].starts_with(&run) && run.is_empty() == (to == after));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn it_holds_what_a_list_would(turns in prop::collection::vec(turn(), 1..24)) {
        let members = Members::of([NodeId([0; 32])]);
        let mut log = Entries::new(members.clone());
        let mut model = Model { base: Position::ZERO, entries: vec![], members: (0, members) };
        for (number, turn) in (1..).zip(turns) {
            let (before, version) = (log.members().clone(), log.members_version());
            apply_op(turn, number, &mut log, &mut model);
            log.check();
            let last = model.last();
            prop_assert_eq!((log.base(), log.last_index(), log.len()), (model.base, last, model.entries.len()));
            prop_assert!(*log.members() == before || log.members_version() > version);
            let (first, step) = (model.base.index.saturating_sub(2), (model.entries.len() as u64 / 40).max(1));
            for index in (first..=last + 2).step_by(step as usize).chain([last, last + 1]) {
                prop_assert_eq!(log.get(index), model.get(index));
                prop_assert_eq!(log.ballot(index), model.ballot(index));
                let there = model.ballot(index);
                let holds = |ballot| log.holds(Position { ballot, index });
                let settled = index < model.base.index;
                prop_assert!(there.is_none_or(holds) && holds(ballot(99)) == settled);
                if model.base.index <= index && index <= last {
                    prop_assert_eq!(log.members_at(index), &model.members_at(index).1);
                    check_page(&log, &model, index);
                }
            }
            prop_assert_eq!((log.members_since(), log.members().clone()), model.members_at(last));
            let blank = model.entries.iter().any(|entry| entry.payload == Payload::Blank);
            prop_assert!(log.may_be_blank() || !blank);
            let pages = log.pages().into_iter().flat_map(|page| page.to_vec());
            prop_assert!(pages.eq(model.entries.iter().cloned()));
        }
    }
}

#[test]
fn compacting_the_last_blank_entry_clears_the_flag() {
    let mut log = Entries::new(Members::default());
    let entry = |payload| Entry { ballot: ballot(1), payload };
    let data = || Payload::Data(Bytes::from_static(b"a"));
    log.push(vec![entry(Payload::Blank), entry(data()), entry(data())].into());
    assert!(log.may_be_blank());
    log.compact(1);
    assert!(!log.may_be_blank());
}
