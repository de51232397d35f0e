//! Opens a voter's journal, and decides whether it can be trusted.
//!
//! A record that was acknowledged is kept, or the voter knows that it has lost records. A member's
//! [`Seal`] shows a loss and records it, and the state machine then repairs the journal from its peers.
//! Without a seal, a corrupt or missing journal is equivalent to a rolled-back one: the node does not
//! know what it has promised, and is suspended.
//!
//! A new journal does not show that it replaces another. So each loss is made durable before its
//! evidence is moved away, and the host may crash after any step.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::cluster::Seal;

/// Why the journal is not trusted, from the least to the most serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DistrustReason {
    /// The journal was unreadable or missing. This implies nothing about the rest of the directory.
    Lost,
    /// The whole directory may be old, but the seal is the original file.
    Rollback,
    /// The whole directory may be a copy of one that is still in use.
    Copy,
}

impl DistrustReason {
    /// Returns the reason for a journal in a directory that may be old.
    #[must_use]
    pub fn of_old_directory(has_original_seal: bool) -> DistrustReason {
        if has_original_seal { DistrustReason::Rollback } else { DistrustReason::Copy }
    }

    /// Returns whether the directory is known not to be a copy of another. The `reason` outlasts a
    /// copied seal, which the next write replaces.
    #[must_use]
    pub fn is_original(reason: Option<DistrustReason>, has_original_seal: bool) -> bool {
        reason.map_or(has_original_seal, |it| it != DistrustReason::Copy)
    }
}

/// The result of reading a seal file.
#[derive(Clone, Copy, Debug)]
pub struct Found {
    pub seal: Seal,
    /// A position that the journal must reach.
    pub next: u64,
    /// Whether this is the file that the node last wrote, and not a copy.
    pub is_original: bool,
    /// Whether it is a copy that the operator trusts.
    pub is_accepted: bool,
}

/// The end of a readable journal.
#[derive(Clone, Copy, Debug)]
pub struct End {
    /// The position after the last record.
    pub next: u64,
    /// Whether an incomplete write follows that record.
    pub is_ragged: bool,
    pub has_segments: bool,
}

/// A kind of damage for which a journal cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A record before the end is invalid or missing.
    Corrupt,
    /// The operating system cannot read a file, which may pass.
    Inaccessible,
}

/// A finding for the operator.
#[derive(Clone, Copy, Debug)]
pub enum Finding<'a, E> {
    CopiedSeal,
    /// The journal has fewer records than were acknowledged.
    LostEnd {
        records: u64,
        acknowledged: u64,
    },
    /// A member's journal cannot be opened, because of this error.
    Damaged(&'a E),
    /// It was replaced by this many of its records.
    Salvaged(usize),
    /// A journal without a seal was replaced by an empty one, because of this error.
    Discarded(&'a E),
    Missing,
}

/// The files of a journal. Each change is durable when its method returns.
pub trait Files {
    type Journal;
    type Error;

    /// Opens the journal. A missing one is empty. An incomplete write at its end is erased, but only
    /// after the seal `if_torn` has been stored, with that length.
    fn open(&mut self, if_torn: Option<(u64, Seal)>) -> Result<Self::Journal, Self::Error>;
    /// Classifies an error of `open`. Returns `None` if it is no sign of damage.
    fn fault(error: &Self::Error) -> Option<Fault>;
    fn end(journal: &Self::Journal) -> End;
    /// Reads what is left of a journal that cannot be opened, whose seal has the length `sealed`.
    fn salvage(&mut self, sealed: u64) -> Salvage;
    /// Moves the journal's files away.
    fn quarantine(&mut self) -> Result<(), Self::Error>;
    /// Makes an empty journal begin at the position `first`, with these records of the quarantined one.
    fn begin(
        &mut self,
        journal: &mut Self::Journal,
        first: u64,
        records: Vec<Bytes>,
    ) -> Result<(), Self::Error>;
    /// Stores a seal, with the journal's length.
    fn store_seal(&mut self, next: u64, seal: Seal) -> Result<(), Self::Error>;
    /// Records [`DistrustReason::Lost`], unless there is a more serious reason.
    fn distrust(&mut self) -> Result<(), Self::Error>;
    /// Returns whether the node is known to have begun a journal.
    fn is_expected(&mut self) -> Result<bool, Self::Error>;
    fn set_expected(&mut self, is_expected: bool) -> Result<(), Self::Error>;
    fn report(&mut self, finding: Finding<'_, Self::Error>);
}

/// Opens or replaces the journal, and notes any loss in the seal that was `found`.
///
/// # Errors
///
/// Fails if `files` does, unless the journal is damaged and a replacement is better than none.
pub fn open<F: Files>(files: &mut F, found: &mut Found) -> Result<F::Journal, F::Error> {
    // A copy of the seal agrees with a copy of the journal, however old both are.
    if !found.is_original && !found.is_accepted && found.seal.has_other_copies() {
        files.report(Finding::CopiedSeal);
        files.distrust()?;
    }
    // The incomplete write may be all that is left of an acknowledged one, and the only sign of that.
    let if_torn = Some(found.seal.after_torn_tail()).filter(|it| *it != found.seal);
    let journal = match files.open(if_torn.map(|seal| (found.next, seal))) {
        Ok(journal) => check_end(files, found, journal)?,
        Err(error) => match F::fault(&error) {
            Some(Fault::Corrupt) if found.seal.is_member() => replace(files, found, &error)?,
            Some(Fault::Corrupt) => discard(files, &error)?,
            Some(Fault::Inaccessible) if found.seal.has_other_copies() => {
                replace(files, found, &error)?
            }
            // The only copy stays where it is, in case it becomes readable again.
            Some(Fault::Inaccessible) | None => return Err(error),
        },
    };
    if F::end(&journal).has_segments {
        files.set_expected(true)?;
    } else if files.is_expected()? && !found.seal.is_member() {
        files.distrust()?;
        files.report(Finding::Missing);
        files.set_expected(false)?;
    }
    Ok(journal)
}

/// Compares the end of a readable journal with its seal, and notes the result in the seal.
fn check_end<F: Files>(
    files: &mut F,
    found: &mut Found,
    mut journal: F::Journal,
) -> Result<F::Journal, F::Error> {
    let before = found.seal;
    let end = F::end(&journal);
    if before.is_member() && end.next < found.next {
        files.report(Finding::LostEnd { records: end.next, acknowledged: found.next });
        found.seal = before.after_damage();
    } else if end.is_ragged {
        found.seal = before.after_torn_tail();
    }
    if !end.has_segments && before.is_member() {
        files.begin(&mut journal, found.next.max(end.next), Vec::new())?;
    }
    if found.seal != before {
        files.store_seal(F::end(&journal).next, found.seal)?;
    }
    Ok(journal)
}

/// Quarantines a member's journal, and starts a new one with its usable records.
fn replace<F: Files>(
    files: &mut F,
    found: &mut Found,
    error: &F::Error,
) -> Result<F::Journal, F::Error> {
    files.report(Finding::Damaged(error));
    let salvaged = files.salvage(found.next);
    let seal = if salvaged.is_beyond_seal { found.seal.after_power_loss() } else { found.seal };
    found.seal = seal.after_damage();
    // Record the loss first, since the new journal does not show it.
    files.store_seal(found.next, found.seal)?;
    files.quarantine()?;
    let mut journal = files.open(None)?;
    let count = salvaged.records.len();
    files.begin(&mut journal, found.next, salvaged.records)?;
    files.report(Finding::Salvaged(count));
    Ok(journal)
}

/// Quarantines a journal that has no seal, and starts an empty one.
fn discard<F: Files>(files: &mut F, error: &F::Error) -> Result<F::Journal, F::Error> {
    // Record the loss first: whatever happens next, this node has lost its consensus state.
    files.distrust()?;
    files.quarantine()?;
    files.report(Finding::Discarded(error));
    files.set_expected(false)?;
    files.open(None)
}

/// What can be read of one file of a damaged journal.
#[derive(Clone, Debug)]
pub struct Segment {
    /// The position of its first record.
    pub first: u64,
    /// Its records up to the first invalid one.
    pub records: Vec<Bytes>,
    /// Whether it shows that the journal was acknowledged beyond the length that its seal has.
    pub is_beyond_seal: bool,
}

/// The usable part of a damaged journal.
#[derive(Debug)]
pub struct Salvage {
    /// Consecutive records that can be replayed without any others.
    records: Vec<Bytes>,
    is_beyond_seal: bool,
}

impl Salvage {
    /// Selects the last unbroken run of records that has one for which `begins` is true, or else the
    /// run at the journal's start. Records after a gap may depend on those in it.
    pub fn of(segments: impl Iterator<Item = Segment>, begins: impl Fn(&Bytes) -> bool) -> Salvage {
        let mut runs: Vec<Segment> = Vec::new();
        let mut is_beyond_seal = false;
        for segment in segments {
            is_beyond_seal |= segment.is_beyond_seal;
            match runs.last_mut() {
                Some(run) if run.first + run.records.len() as u64 == segment.first => {
                    run.records.extend(segment.records);
                }
                _ => runs.push(segment),
            }
        }
        let usable = runs.into_iter().rfind(|it| it.first == 0 || it.records.iter().any(&begins));
        Salvage { records: usable.map_or_default(|it| it.records), is_beyond_seal }
    }
}
