//! Decides what a starting mirror does with each directory that it finds.
//!
//! A crash can separate an accounting record from the action on disk that it calls for. A store's
//! log is deleted only if both agree that the store is gone: its directory is marked as retired,
//! and the accounting has dropped it.

/// What the host found out about a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Directory {
    /// Which of a store's files it has.
    pub contents: Contents,
    /// It is marked as retired.
    pub is_retired: bool,
    /// The accounting lists the store that it is named after.
    pub is_accounted: bool,
}

/// The files in a store's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// A readable genesis record of the store that the directory is named after.
    Store,
    /// A record log, but no such genesis record.
    OnlyLog,
    /// Neither.
    Nothing,
}

/// What to do with a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Report it to the accounting with [`Command::Found`](crate::Command::Found).
    Report,
    /// Leave it alone.
    Ignore,
    /// Delete it: its creation or its deletion was interrupted.
    Delete,
}

impl Directory {
    /// Returns what to do with the directory.
    #[must_use]
    pub fn verdict(self) -> Verdict {
        match self.contents {
            _ if self.is_retired && !self.is_accounted => Verdict::Delete,
            Contents::Nothing => Verdict::Delete,
            Contents::OnlyLog => Verdict::Ignore,
            Contents::Store => Verdict::Report,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Crashes after each step in the life of a store, also with an unreadable genesis record and
    /// with lost accounting.
    #[test]
    fn a_crash_loses_no_store_before_its_grace_period_ends_and_leaves_none_behind_after_it() {
        let verdict = |contents, is_retired, is_accounted| {
            Directory { contents, is_retired, is_accounted }.verdict()
        };
        assert_eq!(verdict(Contents::Nothing, false, true), Verdict::Delete, "being created");
        for (stage, is_retired, is_accounted) in
            [("served", false, true), ("accounting lost", false, false), ("retired", true, true)]
        {
            assert_eq!(
                verdict(Contents::Store, is_retired, is_accounted),
                Verdict::Report,
                "{stage}"
            );
            assert_ne!(
                verdict(Contents::OnlyLog, is_retired, is_accounted),
                Verdict::Delete,
                "{stage}"
            );
        }
        for left in [Contents::Store, Contents::OnlyLog, Contents::Nothing] {
            assert_eq!(verdict(left, true, false), Verdict::Delete, "being deleted");
        }
    }
}
