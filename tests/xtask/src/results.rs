//! What became of a suite, and the closing table.

use std::collections::BTreeSet;

use crate::error::{Result, ensure};

/// The exit code of a suite that cannot run on this machine.
pub(crate) const UNAVAILABLE: u8 = 77;
/// Follows the commit if the tree had changes.
pub(crate) const DIRTY: &str = "+dirty";
/// Starts a line with which a suite, or a script of it, reports a check that it left out.
const NOT_RUN: &str = "NOT RUN: ";

pub(crate) fn not_run(reason: &str) {
    eprintln!("{NOT_RUN}{reason}");
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    /// Some checks were left out, and the rest passed.
    Partial,
    NotRun,
    Failed,
    Unfinished,
}

impl Outcome {
    pub(crate) const ALL: [Outcome; 5] =
        [Self::Passed, Self::Partial, Self::NotRun, Self::Failed, Self::Unfinished];

    /// Judges a suite by its exit code and log. Also returns what was not run.
    pub(crate) fn of(code: Option<i32>, log: &str) -> (Outcome, String) {
        let reasons: BTreeSet<_> = log.lines().filter_map(|it| it.strip_prefix(NOT_RUN)).collect();
        let outcome = match code {
            Some(0) if reasons.is_empty() => Outcome::Passed,
            Some(0) => Outcome::Partial,
            Some(code) if code == i32::from(UNAVAILABLE) => Outcome::NotRun,
            _ => Outcome::Failed,
        };
        (outcome, Vec::from_iter(reasons).join("; "))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Outcome::Passed => "passed",
            Outcome::Partial => "partly run",
            Outcome::NotRun => "not run",
            Outcome::Failed => "FAILED",
            Outcome::Unfinished => "unfinished",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) suite: String,
    pub(crate) outcome: Outcome,
    pub(crate) commit: String,
    pub(crate) seconds: u64,
    pub(crate) reason: String,
}

impl Record {
    /// Returns the record of a suite that has no result.
    pub(crate) fn empty(suite: &str, outcome: Outcome, commit: &str) -> Record {
        let reason = String::new();
        Record { suite: suite.into(), outcome, commit: commit.into(), seconds: 0, reason }
    }

    pub(crate) fn succeeded(&self) -> bool {
        matches!(self.outcome, Outcome::Passed | Outcome::Partial)
    }
}

pub(crate) fn print(records: &[Record]) {
    println!("\n{:16}{:12}{:18}{:>8}  not run", "suite", "result", "commit", "time");
    for Record { suite, outcome, commit, seconds, reason } in records {
        let line = format!("{suite:16}{:12}{commit:18}{seconds:6} s  {reason}", outcome.name());
        println!("{}", line.trim_end());
    }
}

pub(crate) fn verdict(records: &[Record]) -> Result {
    let bad: Vec<_> = records.iter().filter(|r| !r.succeeded()).map(|r| &*r.suite).collect();
    ensure(bad.is_empty(), format!("did not pass: {}", bad.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suite_passes_only_if_all_of_it_ran() {
        assert_eq!(Outcome::of(Some(0), "ok\n").0, Outcome::Passed);
        assert_eq!(Outcome::of(Some(0), "ok\nNOT RUN: S3\n"), (Outcome::Partial, "S3".into()));
        assert_eq!(Outcome::of(Some(77), "NOT RUN: root\n"), (Outcome::NotRun, "root".into()));
        assert_eq!(Outcome::of(Some(1), "NOT RUN: S3\n").0, Outcome::Failed);
        assert_eq!(Outcome::of(Some(0), &"NOT RUN: root\n".repeat(2)).1, "root");
        assert_eq!(Outcome::of(None, "").0, Outcome::Failed);
    }
}
