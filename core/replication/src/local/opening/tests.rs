//! Tries [`open`] with every kind of input, and checks what users are promised of its result.

use alloc::vec::Vec;

use super::*;
use crate::local::record::{Closed, Fingerprint, Uncaptured};
use crate::{ChangeId, History, Position};

const ME: NodeId = NodeId([1; 32]);
const OTHER: NodeId = NodeId([2; 32]);
const MARK: AppliedMark = AppliedMark { applied: 9, page_size: 4_096, checksum: 70 };
const FILE: Fingerprint = Fingerprint { identity: (1, 1), version: (8_000, 50), counters: [5, 5] };
const SEAL: Seal = Seal { file: FILE, checksum: 71, is_migration: false };
/// The tokens in the record, in the log, and of a primary that the replica has not heard of.
const TOKENS: [u64; 3] = [3, 5, 8];

/// Multiplies `all` by the ways in which `set` can change each.
fn vary<T: Clone, V: Clone>(all: &mut Vec<T>, values: &[V], set: impl Fn(&mut T, V)) {
    let with = |base: &T, value: &V| {
        let mut varied = base.clone();
        set(&mut varied, value.clone());
        varied
    };
    *all = all.iter().flat_map(|base| values.iter().map(|value| with(base, value))).collect();
}

fn records() -> Vec<Stored<ReplicaRecord>> {
    let mut history = History::default();
    history.push(ChangeId { token: 3, position: Position { txid: 1, checksum: 70 } });
    let closed = |stopped, primary| {
        Phase::Closed(MARK, Closed { file: FILE, checksum: 70, stopped, primary })
    };
    let phases = [
        Phase::Resetting,
        Phase::Absent,
        Phase::IN_USE,
        Phase::InUse(Uncaptured { is_unbounded: true, found: Some((70, 71)) }),
        Phase::Following(MARK),
        closed(false, false),
        closed(false, true),
        closed(true, false),
        closed(true, true),
    ];
    let starts = [LogStart::Empty, LogStart::Lost, LogStart::Recovered(history.clone())];
    let changes =
        [None, Some(OfflineChange::Edited { base: Some(70) }), Some(OfflineChange::Replaced)];
    let location = Some("main.db".into());
    let mut all =
        Vec::from([ReplicaRecord { promised: TOKENS[0], location, ..ReplicaRecord::lost() }]);
    vary(&mut all, &phases, |it, phase| it.phase = phase);
    vary(&mut all, &starts, |it, start| it.start = start);
    vary(&mut all, &[None, Some(history)], |it, history| it.before_loss = history);
    vary(&mut all, &[None, Some(FILE)], |it, file| it.lent = file);
    vary(&mut all, &changes, |it, change| it.change = change);
    vary(&mut all, &[None, Some(SEAL)], |it, seal| it.seal = seal);
    all.into_iter().map(Stored::Intact).chain([Stored::Missing, Stored::Damaged]).collect()
}

fn observations() -> Vec<Observed> {
    let set = |token, primary, members: &[NodeId]| {
        Some((ME, InSync { token, primary, members: members.iter().copied().collect() }))
    };
    let sets = [
        None,
        set(TOKENS[1], ME, &[ME]),
        set(TOKENS[1], ME, &[ME, OTHER]),
        set(TOKENS[1], OTHER, &[ME, OTHER]),
        set(TOKENS[2], OTHER, &[ME, OTHER]),
    ];
    let files = [
        None,
        Some(FILE),
        Some(Fingerprint { version: (9_000, 60), counters: [6, 6], ..FILE }),
        Some(Fingerprint { version: (8_000, 60), counters: [4, 5], ..FILE }),
        Some(Fingerprint { version: (8_000, 40), ..FILE }),
        Some(Fingerprint { version: (1_000, 60), ..FILE }),
        Some(Fingerprint { identity: (2, 2), ..FILE }),
    ];
    let logs = [LogCondition::Missing, LogCondition::Damaged, LogCondition::Intact(TOKENS[1])];
    let circumstances = Circumstances::new(LogCondition::Missing);
    let file = FileFacts::default();
    let mut all = Vec::from([Observed { circumstances, has_moved: false, file, checksum: None }]);
    vary(&mut all, &logs, |it, log| it.circumstances.log = log);
    vary(&mut all, &sets, |it, set| it.circumstances.copied = set);
    vary(&mut all, &[(false, false), (true, false), (true, true)], |it, (has_moved, is_new)| {
        it.has_moved = has_moved;
        it.circumstances.is_new_application = is_new;
    });
    vary(&mut all, &files, |it, file| it.file.fingerprint = file);
    vary(&mut all, &[false, true], |it, flag| it.file.has_sentinel = flag);
    // A file counts as written after its close only while it has no WAL.
    vary(&mut all, &[(false, false), (true, false), (false, true)], |it, (wal, written)| {
        it.file.has_wal = wal;
        it.file.was_written_after_close = written;
    });
    all
}

/// Calls `check` with each record, each observation, and what they lead to.
fn for_all(check: impl Fn(Option<&ReplicaRecord>, &Observed, &ReplicaRecord, bool)) {
    let observations = observations();
    for stored in records() {
        let before = stored.clone().intact();
        for seen in &observations {
            let Opening::Continues { record, has_damaged_file, .. } = open(stored.clone(), seen)
            else {
                panic!("only a broken seal is refused: {stored:?}, {seen:?}");
            };
            check(before.as_ref(), seen, &record, has_damaged_file);
        }
    }
}

#[test]
fn every_opening_keeps_its_promises() {
    for_all(|before, seen, after, has_damaged_file| {
        let context = (before, seen, after);
        let is_lost = after.phase == Phase::Resetting && after.start == LogStart::Lost;
        assert!(!matches!(after.phase, Phase::Closed(..)) && after.seal.is_none(), "{context:?}");
        let Some(before) = before else {
            assert!(is_lost && after.before_loss.is_none(), "nothing is guessed: {context:?}");
            let has_log = seen.circumstances.log == LogCondition::Intact(TOKENS[1]);
            return assert!(!has_log || after.promised == TOKENS[1], "{context:?}");
        };
        check_log(before, seen, after);
        check_change(before, seen, after);
        if seen.has_moved && !seen.circumstances.is_new_application && after.lent.is_some() {
            assert!(has_damaged_file, "a file at a new path may be older: {context:?}");
        }
        if seen.file.fingerprint.is_none_or(|it| it.identity != FILE.identity) && !seen.has_moved {
            assert!(!has_damaged_file, "the only replica may use another file: {context:?}");
        }
    });
}

/// A log is kept if, and only if, nothing speaks against it. Its promises outlast it.
fn check_log(before: &ReplicaRecord, seen: &Observed, after: &ReplicaRecord) {
    let context = (before, seen, after);
    let is_intact = matches!(seen.circumstances.log, LogCondition::Intact(_));
    let is_discarded = after.phase == Phase::Resetting;
    assert!(after.promised >= before.promised, "{context:?}");
    assert!(is_discarded || is_intact && before.phase != Phase::Resetting, "{context:?}");
    if is_discarded && before.phase != Phase::Resetting {
        assert!(after.start == LogStart::Lost && after.before_loss.is_none(), "{context:?}");
        assert!(!is_intact || after.promised == TOKENS[1], "{context:?}");
    }
    let others = seen.circumstances.copied.as_ref().filter(|(_, set)| set.members.len() > 1);
    let Some((_, set)) = others else {
        let was_fine = is_intact && before.phase != Phase::Resetting;
        return assert!(!(was_fine && is_discarded), "a good log is kept: {context:?}");
    };
    // Commits may have followed a copy unless its primary had stopped, and no other has begun since.
    let has_stopped =
        matches!(before.phase, Phase::Closed(_, it) if it.stopped || set.primary == ME);
    if !has_stopped || set.token > TOKENS[1] {
        let is_lost = is_discarded && after.start == LogStart::Lost;
        assert!(is_lost && after.before_loss.is_none(), "an old copy is not trusted: {context:?}");
    }
}

/// Only SQLite's commits to the same file pass for a migration, and an operator's file is not dropped.
fn check_change(before: &ReplicaRecord, seen: &Observed, after: &ReplicaRecord) {
    let context = (before, seen, after);
    let (Phase::Closed(_, closed), false) = (before.phase, after.phase == Phase::Resetting) else {
        assert_eq!(after.change, before.change, "{context:?}");
        return assert!(after.phase == before.phase || after.phase == Phase::Resetting);
    };
    let FileFacts { fingerprint, has_wal, has_sentinel, was_written_after_close } = seen.file;
    let differs = fingerprint.is_some_and(|it| it != FILE || has_wal);
    let has_grown = fingerprint.is_some_and(|it| it.version == (9_000, 60));
    let is_by_sqlite = !has_sentinel
        && (has_grown && !was_written_after_close || fingerprint == Some(FILE) && has_wal);
    if is_by_sqlite && (closed.stopped || closed.primary) {
        assert_eq!(after.phase, Phase::IN_USE, "{context:?}");
        assert_eq!(after.change, Some(OfflineChange::Edited { base: Some(70) }), "{context:?}");
        assert_eq!(after.lent, fingerprint, "{context:?}");
    } else {
        assert_eq!(after.phase, Phase::Following(MARK), "it must match the mark: {context:?}");
        let asks = (differs && closed.stopped).then_some(OfflineChange::Replaced);
        assert_eq!(after.change, asks.or(before.change), "{context:?}");
    }
}

#[test]
fn a_broken_seal_is_refused_whatever_else_is_the_case() {
    let sealed = records().into_iter().filter_map(Stored::intact).filter(|it| it.seal.is_some());
    let mut observations = observations();
    observations
        .retain(|it| it.file == FileFacts { fingerprint: Some(FILE), ..FileFacts::default() });
    vary(&mut observations, &[SEAL.checksum, 0], |it, checksum| it.checksum = Some(checksum));
    for record in sealed {
        for seen in &observations {
            let is_refused = open(Stored::Intact(record.clone()), seen) == Opening::Refused(SEAL);
            assert_eq!(is_refused, seen.checksum != Some(SEAL.checksum), "{record:?}, {seen:?}");
        }
    }
}
