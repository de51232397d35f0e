//! Schedules suites by their jobs, and keeps their logs.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;
use std::{io, thread};

use crate::context::{Input, commit, pause, target};
use crate::error::Result;
use crate::process::Supervised;
use crate::results::{self, DIRTY, Outcome, Record};
use crate::table::{Job, Suite};

/// Runs suites with their output on the terminal, and prints the closing table.
pub(crate) fn run_and_report(suites: &[&Suite], input: &Input) -> Result {
    let logs = target()?.join("logs");
    let started = Instant::now();
    let overlap = suites.iter().any(|suite| suite.job == Job::Tests);
    let records = Mutex::new(Vec::new());
    schedule(suites, |suite| {
        let live = !overlap || suite.job != Job::Static;
        let record = run(suite, input, &logs, live)?;
        records.lock().expect("no suite panicked").push((record, live));
        Ok(())
    })?;
    let records = records.into_inner().expect("no suite panicked");
    for (record, _) in records.iter().filter(|(record, live)| !live && !record.succeeded()) {
        println!("\n== {}: its log", record.suite);
        io::copy(&mut File::open(logs.join(format!("{}.log", record.suite)))?, &mut io::stdout())?;
    }
    let records: Vec<Record> = records.into_iter().map(|(record, _)| record).collect();
    results::print(&records);
    println!("{} s in all; the logs are in {}", started.elapsed().as_secs(), logs.display());
    results::verdict(&records)
}

/// Calls `each` for the static suites beside the tests, and then for those that must run alone.
pub(crate) fn schedule(suites: &[&Suite], each: impl Fn(&Suite) -> Result + Sync) -> Result {
    let job =
        |job| suites.iter().filter(|suite| suite.job == job).try_for_each(|suite| each(suite));
    thread::scope(|scope| {
        let background = scope.spawn(|| job(Job::Static));
        job(Job::Tests).and(background.join().expect("no suite panicked"))
    })?;
    job(Job::Timing)
}

/// Runs one suite. With `live`, its log is also copied to the terminal.
pub(crate) fn run(suite: &Suite, input: &Input, logs: &Path, live: bool) -> Result<Record> {
    fs::create_dir_all(logs)?;
    let log = logs.join(format!("{}.log", suite.name));
    let before = commit()?;
    let started = Instant::now();
    println!("== {}: started", suite.name);
    let mut supervised = Supervised::start(suite, input, File::create(&log)?)?;
    let mut unread = File::open(&log)?;
    let status = loop {
        let status = supervised.child.try_wait()?;
        if live {
            io::copy(&mut unread, &mut io::stdout())?;
        }
        match status {
            Some(status) => break status,
            None => pause(),
        }
    };
    drop(supervised);
    let (outcome, reason) = Outcome::of(status.code(), &String::from_utf8_lossy(&fs::read(log)?));
    let seconds = started.elapsed().as_secs();
    println!("== {}: {} after {seconds} s", suite.name, outcome.name());
    // A tree that changed meanwhile is not the commit either.
    let unchanged = before.ends_with(DIRTY) || before == commit()?;
    let commit = if unchanged { before } else { before + DIRTY };
    Ok(Record { suite: suite.name.into(), outcome, commit, seconds, reason })
}
