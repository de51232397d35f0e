//! The nightly tier, which resumes from a journal of results.

use std::fs::{self, File};
use std::io::Write;

use crate::context::{Input, commit, target};
use crate::error::{Error, Result};
use crate::results::{self, DIRTY, Outcome, Record};
use crate::runner;
use crate::table::{self, SUITES, Suite, Tier};

pub(crate) fn run(args: &[&str]) -> Result {
    let names = args.iter().filter(|arg| !matches!(**arg, "--again" | "--report"));
    let mut suites = names.map(|name| table::find(name)).collect::<Result<Vec<_>>>()?;
    if suites.is_empty() {
        suites.extend(SUITES.iter().filter(|suite| suite.tier != Tier::Manual));
    }
    let folder = target()?.join("nightly");
    let path = folder.join("results.tsv");
    fs::create_dir_all(&folder)?;
    let journal = File::options().create(true).append(true).open(&path)?;
    let report = |suites: &[&Suite]| -> Result<Vec<Record>> {
        let text = fs::read_to_string(&path)?;
        Ok(suites.iter().map(|suite| latest(&text, suite.name)).collect())
    };
    if args.contains(&"--report") {
        results::print(&report(&suites)?);
        return Ok(());
    }
    journal.try_lock().map_err(|error| Error::Failed(format!("is another run active? {error}")))?;
    runner::schedule(&suites, |suite| {
        let commit = commit()?;
        if !args.contains(&"--again") && is_done(&report(&[suite])?[0], &commit) {
            println!("== {}: already passed at this commit", suite.name);
            return Ok(());
        }
        let append = |record: &Record| (&journal).write_all(encode(record).as_bytes());
        append(&Record::empty(suite.name, Outcome::Unfinished, &commit))?;
        Ok(append(&runner::run(suite, &Input::default(), &folder, false)?)?)
    })?;
    let records = report(&suites)?;
    results::print(&records);
    println!("the logs are in {}", folder.display());
    results::verdict(&records)
}

fn is_done(record: &Record, commit: &str) -> bool {
    record.outcome == Outcome::Passed && record.commit == commit && !commit.ends_with(DIRTY)
}

fn latest(journal: &str, suite: &str) -> Record {
    let found = journal.lines().rev().filter_map(decode).find(|record| record.suite == suite);
    found.unwrap_or_else(|| Record::empty(suite, Outcome::NotRun, "-"))
}

/// The line break comes first, so that a torn record cannot damage the next one.
fn encode(Record { suite, outcome, commit, seconds, reason }: &Record) -> String {
    format!("\n{suite}\t{}\t{commit}\t{seconds}\t{reason}", outcome.name())
}

fn decode(line: &str) -> Option<Record> {
    let fields: Vec<&str> = line.splitn(5, '\t').collect();
    let [suite, outcome, commit, seconds, reason] = fields[..] else { return None };
    let outcome = Outcome::ALL.into_iter().find(|known| known.name() == outcome)?;
    let seconds = seconds.parse().ok()?;
    Some(Record { seconds, reason: reason.into(), ..Record::empty(suite, outcome, commit) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(outcome: Outcome, commit: &str) -> String {
        encode(&Record::empty("lint", outcome, commit))
    }

    #[test]
    fn only_a_pass_at_this_commit_is_skipped() {
        for outcome in Outcome::ALL {
            let record = latest(&line(outcome, "abc"), "lint");
            assert_eq!(is_done(&record, "abc"), outcome == Outcome::Passed);
            assert!(!is_done(&record, "def"));
        }
        assert!(!is_done(&latest(&line(Outcome::Passed, "abc"), "etcd"), "abc"));
    }

    #[test]
    fn a_dirty_tree_is_never_the_commit() {
        for (then, now) in [("a+dirty", "a"), ("a", "a+dirty"), ("a+dirty", "a+dirty")] {
            assert!(!is_done(&latest(&line(Outcome::Passed, then), "lint"), now));
        }
    }

    #[test]
    fn the_last_whole_record_counts() {
        let journal =
            line(Outcome::Passed, "a") + &line(Outcome::Unfinished, "a") + "\nlint\tpassed\ta";
        assert_eq!(latest(&journal, "lint").outcome, Outcome::Unfinished);
        assert_eq!(
            latest(&(journal + &line(Outcome::Failed, "a")), "lint").outcome,
            Outcome::Failed
        );
    }
}
