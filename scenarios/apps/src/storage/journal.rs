//! A record that was acknowledged is kept, or the voter knows that it has lost records.

use bytes::Bytes;
use quorate_core::cluster::{ClusterId, Seal};
use quorate_core::journal::{self, End, Fault, Files, Finding, Found, Salvage, Segment};
use quorate_sim::{Rng, ensure, require};
use serde_json::json;

use super::crash::Lifetime;
use crate::fuzz::Mark;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    None,
    /// A write that was never acknowledged is incomplete.
    TornWrite,
    LostEnd,
    Deleted,
    Corrupt,
    /// The seal is also an earlier version of itself.
    CorruptWithOldSeal,
    Inaccessible,
    /// The journal and its seal were replaced by an earlier copy.
    OldCopy,
}

/// A journal's files. A record is its original position, and whether it can be replayed on its own.
#[derive(Debug)]
struct Disk {
    segments: Vec<Segment>,
    is_ragged: bool,
    fault: Option<Fault>,
    sealed: Found,
    is_distrusted: bool,
    is_expected: bool,
    lifetime: Lifetime,
}

impl Disk {
    /// The error of a crash is `None`, which is no fault.
    fn step(&mut self) -> Result<(), Option<Fault>> {
        self.lifetime.step().map_err(|_| None)
    }

    fn records(&self) -> Vec<Bytes> {
        self.segments.iter().flat_map(|it| it.records.clone()).collect()
    }

    fn truncate(&mut self, next: u64) {
        self.segments.retain(|it| it.first <= next);
        self.segments.iter_mut().for_each(|it| it.records.truncate((next - it.first) as usize));
    }
}

impl Files for Disk {
    type Journal = End;
    type Error = Option<Fault>;

    fn open(&mut self, if_torn: Option<(u64, Seal)>) -> Result<End, Option<Fault>> {
        let next = self.segments.last().map_or(0, |it| it.first + it.records.len() as u64);
        let end = End { next, is_ragged: self.is_ragged, has_segments: !self.segments.is_empty() };
        self.fault.map_or(Ok(()), |fault| Err(Some(fault)))?;
        if let Some((next, seal)) = if_torn.filter(|_| self.is_ragged) {
            self.store_seal(next, seal)?;
        }
        // Opening erases an incomplete write.
        self.step()?;
        self.is_ragged = false;
        Ok(end)
    }

    fn fault(error: &Option<Fault>) -> Option<Fault> {
        *error
    }

    fn end(journal: &End) -> End {
        *journal
    }

    fn salvage(&mut self, sealed: u64) -> Salvage {
        let read = |it: &Segment| Segment {
            is_beyond_seal: it.first + it.records.len() as u64 > sealed,
            ..it.clone()
        };
        Salvage::of(self.segments.iter().map(read), |record| record[1] == 1)
    }

    fn quarantine(&mut self) -> Result<(), Option<Fault>> {
        self.step()?;
        self.segments.clear();
        self.is_ragged = false;
        self.fault = None;
        Ok(())
    }

    fn begin(
        &mut self,
        end: &mut End,
        first: u64,
        records: Vec<Bytes>,
    ) -> Result<(), Option<Fault>> {
        end.next = first + records.len() as u64;
        if !records.is_empty() {
            self.step()?;
            self.segments.push(Segment { first, records, is_beyond_seal: false });
            end.has_segments = true;
        }
        Ok(())
    }

    fn store_seal(&mut self, next: u64, seal: Seal) -> Result<(), Option<Fault>> {
        self.step()
            .map(|()| self.sealed = Found { seal, next, is_original: true, is_accepted: false })
    }

    fn distrust(&mut self) -> Result<(), Option<Fault>> {
        self.step().map(|()| self.is_distrusted = true)
    }

    fn is_expected(&mut self) -> Result<bool, Option<Fault>> {
        Ok(self.is_expected)
    }

    fn set_expected(&mut self, is_expected: bool) -> Result<(), Option<Fault>> {
        self.step().map(|()| self.is_expected = is_expected)
    }

    fn report(&mut self, _: Finding<'_, Option<Fault>>) {}
}

/// Only a running cluster makes a member's seal, so this one is read from its stored form.
fn member_seal(is_only_copy: bool) -> Seal {
    let mut seal = json!(Seal::EMPTY);
    seal["member"] = json!((ClusterId([1; 16]), 1));
    seal["is_only_copy"] = json!(is_only_copy);
    serde_json::from_value(seal).expect("a seal")
}

fn written(rng: &mut Rng) -> Disk {
    let mut segments = Vec::new();
    let mut next = 0;
    for _ in 0..=rng.below(4) {
        let first = next;
        next += 1 + rng.below(3);
        let record = |position| Bytes::from(vec![position as u8, u8::from(rng.one_in(4))]);
        let records = (first..next).map(record).collect();
        segments.push(Segment { first, records, is_beyond_seal: false });
    }
    let mut sealed = Found { seal: Seal::EMPTY, next: 0, is_original: false, is_accepted: false };
    if !rng.one_in(4) {
        sealed = Found { seal: member_seal(rng.one_in(3)), next, is_original: true, ..sealed };
        if rng.one_in(3) {
            sealed.seal = sealed.seal.after_power_loss();
            sealed.next = 1 + rng.below(next);
        }
    }
    Disk {
        segments,
        is_ragged: false,
        fault: None,
        sealed,
        is_distrusted: false,
        is_expected: true,
        lifetime: Lifetime::UNLIMITED,
    }
}

fn inflict(rng: &mut Rng, disk: &mut Disk) -> Damage {
    let left = rng.below(disk.records().len() as u64);
    let damage = rng.any(&[
        Damage::None,
        Damage::TornWrite,
        Damage::LostEnd,
        Damage::Deleted,
        Damage::Corrupt,
        Damage::CorruptWithOldSeal,
        Damage::Inaccessible,
        Damage::OldCopy,
    ]);
    match damage {
        // Only the data directory's `instance` file shows an old copy of the only journal.
        Damage::OldCopy if !disk.sealed.seal.has_other_copies() => return Damage::None,
        Damage::None => {}
        Damage::TornWrite => disk.is_ragged = true,
        Damage::LostEnd => {
            disk.truncate(left);
            // Beyond the seal, only an incomplete record can show the loss.
            disk.is_ragged = left >= disk.sealed.next || rng.one_in(2);
        }
        Damage::Deleted => disk.segments.clear(),
        Damage::Corrupt | Damage::CorruptWithOldSeal => {
            let segment = disk.segments.iter_mut().rfind(|it| it.first <= left).expect("a segment");
            segment.records.truncate((left - segment.first) as usize);
            disk.fault = Some(Fault::Corrupt);
            if damage == Damage::CorruptWithOldSeal {
                disk.sealed.next = disk.sealed.next.min(1);
            }
        }
        Damage::Inaccessible => disk.fault = Some(Fault::Inaccessible),
        Damage::OldCopy => {
            disk.truncate(left);
            disk.sealed.next = left;
            disk.sealed.is_original = false;
            disk.is_ragged = rng.one_in(2);
        }
    }
    damage
}

pub(super) fn check(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let mut disk = written(rng);
    let acknowledged = disk.records();
    let damage = inflict(rng, &mut disk);
    let before = disk.sealed;
    let is_beyond_seal = disk.records().iter().any(|it| u64::from(it[0]) >= before.next);
    let outcome = loop {
        disk.lifetime = Lifetime::draw(rng, 5);
        let mut found = disk.sealed;
        match journal::open(&mut disk, &mut found) {
            Err(None) => {}
            outcome => break outcome,
        }
    };
    let kept = disk.records();
    let shown = format!("{disk:?} after {damage:?}");
    let must_wait = damage == Damage::Inaccessible && !before.seal.has_other_copies();
    require("a voter starts unless the only copy is unreadable", &must_wait, &outcome.is_err())?;
    if must_wait {
        mark("only copy left alone");
        return require("the only copy stays where it is", &acknowledged, &kept);
    }

    let seal = json!(disk.sealed.seal);
    let knows = disk.is_distrusted || !seal["repair"].is_null();
    let promise = "an acknowledged record is kept, or the voter knows that it has lost records";
    ensure(kept == acknowledged || knows, promise, "a record of the loss", &shown)?;
    let is_current = before.seal.is_member() && json!(before.seal)["may_be_behind"] == false;
    let is_harmless = damage == Damage::None || damage == Damage::TornWrite && is_current;
    ensure(!(is_harmless && knows), "a crash alone costs no vote", "a trusted journal", &shown)?;
    if damage == Damage::CorruptWithOldSeal && before.seal.is_member() && is_beyond_seal {
        let promise = "an outdated seal does not limit the repair";
        ensure(seal["may_be_behind"] == true, promise, "a doubtful seal", &shown)?;
    }

    if damage == Damage::Corrupt && !kept.is_empty() {
        mark("records salvaged");
    }
    let is_unbroken = kept.windows(2).all(|it| it[0][0] + 1 == it[1][0]);
    let has_start = kept.is_empty() || kept.iter().any(|it| it[0] == 0 || it[1] == 1);
    ensure(is_unbroken && has_start, "no record is replayed across a gap", "one run", &shown)
}
