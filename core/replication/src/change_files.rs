//! Selects the files of a history that lead to a given state, and those that no state needs.
//!
//! Each file holds a range of numbered changes. Compaction adds files whose ranges overlap others, and
//! one that begins with the first change holds the whole database.

use alloc::vec::Vec;
use core::fmt;

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum To {
    /// The state after the last change.
    Newest,
    /// The state after the change with this number.
    Txid(u64),
    /// The state at this time, in milliseconds since the Unix epoch.
    Moment(u64),
}

impl fmt::Display for To {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            To::Newest => write!(f, "a database"),
            To::Txid(txid) => write!(f, "change {txid}"),
            To::Moment(at_ms) => write!(f, "the time {at_ms} ms after the Unix epoch"),
        }
    }
}

/// A file with consecutive changes. Lists of them are sorted by their first change.
pub trait File {
    type Error;

    fn first(&self) -> u64;
    fn last(&self) -> u64;
    /// Reads the time of the last change, in milliseconds since the Unix epoch.
    fn at_ms(&self) -> Result<u64, Self::Error>;
}

/// How a state is restored.
#[derive(Debug)]
pub enum Plan<'a, F> {
    /// By applying these files in order.
    Apply(Vec<&'a F>),
    /// Not at all, because this change is missing and wanted ones follow it.
    Gap(u64),
    /// Not at all, because no file ends at it.
    NotKept,
}

/// Returns the files that lead to a state: the newest snapshot, and then always the file that reaches
/// furthest.
pub fn plan<F: File>(all: &[F], to: To) -> Result<Plan<'_, F>, F::Error> {
    let mut last = if let To::Txid(txid) = to { txid } else { u64::MAX };
    if let To::Moment(at_ms) = to {
        // A change that follows one after `at_ms` is also too late, whatever its own timestamp is.
        for file in all {
            if file.last() <= last && file.at_ms()? > at_ms {
                last = file.last().saturating_sub(1);
            }
        }
    }
    let chain = Chain::of(all.iter().filter(|file| file.last() <= last), 0);
    Ok(match to {
        To::Newest | To::Moment(_) if chain.ends_at_gap => Plan::Gap(chain.reached + 1),
        To::Txid(txid) if chain.reached != txid => Plan::NotKept,
        _ if chain.files.is_empty() => Plan::NotKept,
        _ => Plan::Apply(chain.files),
    })
}

/// Returns the files that lead from change `from` to change `to` or beyond, if there are any besides
/// those that contain the whole database.
pub fn after<F: File>(all: &[F], from: u64, to: u64) -> Option<Vec<&F>> {
    let chain = Chain::of(all.iter().filter(|file| file.first() > 1), from);
    (chain.reached >= to).then_some(chain.files)
}

/// Returns the files that are needed only for states before `before_ms`.
pub fn expired<F: File>(all: &[F], before_ms: u64) -> Result<Vec<&F>, F::Error> {
    let mut base: Option<&F> = None;
    for file in all.iter().filter(|file| file.first() == 1) {
        if file.at_ms()? <= before_ms && base.is_none_or(|base| base.last() < file.last()) {
            base = Some(file);
        }
    }
    let Some(base) = base else { return Ok(Vec::new()) };
    let covered = all.iter().filter(|file| file.last() <= base.last());
    Ok(covered.filter(|file| !core::ptr::eq(*file, base)).collect())
}

struct Chain<'a, F> {
    files: Vec<&'a F>,
    /// The last change of the last file.
    reached: u64,
    /// Whether more files follow after a gap.
    ends_at_gap: bool,
}

impl<'a, F: File> Chain<'a, F> {
    /// Repeatedly picks the file that reaches furthest, beginning after change `from`.
    fn of(files: impl Iterator<Item = &'a F>, from: u64) -> Self {
        let mut left = files.peekable();
        let mut files = Vec::new();
        let mut reached = from;
        loop {
            let mut best: Option<&F> = None;
            while let Some(file) = left.next_if(|file| file.first() <= reached + 1) {
                if file.last() > best.map_or(reached, F::last) {
                    best = Some(file);
                }
            }
            let Some(best) = best else {
                return Chain { files, reached, ends_at_gap: left.peek().is_some() };
            };
            reached = best.last();
            files.push(best);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl File for (u64, u64) {
        type Error = ();

        fn first(&self) -> u64 {
            self.0
        }

        fn last(&self) -> u64 {
            self.1
        }

        fn at_ms(&self) -> Result<u64, ()> {
            Err(())
        }
    }

    fn planned(all: &[(u64, u64)], to: To) -> Option<Vec<(u64, u64)>> {
        let Ok(Plan::Apply(files)) = plan(all, to) else { return None };
        Some(files.into_iter().copied().collect())
    }

    #[test]
    fn the_plan_uses_the_fewest_files() {
        let all = [(1, 1), (1, 3), (2, 2), (2, 3), (3, 3), (4, 4), (4, 6), (6, 7)];
        assert_eq!(planned(&all, To::Newest).unwrap(), [(1, 3), (4, 6), (6, 7)]);
        assert_eq!(planned(&all, To::Txid(2)).unwrap(), [(1, 1), (2, 2)]);
        assert_eq!(planned(&all, To::Txid(4)).unwrap(), [(1, 3), (4, 4)]);
        assert_eq!(planned(&all, To::Txid(5)), None, "change 5 was compacted with others");
        assert_eq!(planned(&[(1, 2), (4, 4)], To::Newest), None, "change 3 is missing");
        assert_eq!(planned(&[(1, 2), (4, 4)], To::Txid(2)).unwrap(), [(1, 2)]);
        assert_eq!(planned(&[], To::Newest), None);
    }
}
