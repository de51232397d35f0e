//! A campaign of new seeds, in which every scenario gets the same time.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use lexopt::{Arg, Parser, ValueExt};
use xshell::cmd;

use crate::context::{Context, commit, existing};
use crate::error::{Error, Result, ensure};
use crate::ledger;
use crate::results::not_run;

const DEFAULT_TIME: Duration = Duration::from_secs(30 * 60);
/// The longest turn of a scenario, and so the most work that an interrupt wastes.
const LONGEST_TURN: Duration = Duration::from_secs(20);

#[derive(Default)]
struct Options {
    time: Duration,
    scenarios: Vec<String>,
    binary: Option<PathBuf>,
}

#[derive(Default)]
struct Progress {
    scenario: String,
    seeds: u64,
    spent: Duration,
    failure: Option<String>,
}

impl Progress {
    /// Returns how many seeds fit into a turn. It grows gradually, as early rates are unreliable.
    fn batch(&self, turn: Duration) -> u64 {
        let fit = self.seeds as f64 * turn.as_secs_f64() / self.spent.as_secs_f64().max(1e-3);
        (fit as u64).min(self.seeds * 8).max(2)
    }
}

/// A scenario that has failed gets no more turns, since one bug would fail many seeds.
fn next(all: &mut [Progress]) -> Option<&mut Progress> {
    all.iter_mut().filter(|one| one.failure.is_none()).min_by_key(|one| one.spent)
}

pub(crate) fn campaign(cx: &Context) -> Result {
    let sh = &cx.sh;
    let options = parse(&cx.input.args)?;
    let built = match options.binary.as_ref().or(cx.input.binary.as_ref()) {
        Some(binary) => binary.clone(),
        None => {
            cmd!(sh, "nice -n 19 cargo build --profile campaign -p quorate-scenarios-cli").run()?;
            cx.target.join("campaign/quorate-sim")
        }
    };
    // A copy, so that later builds do not change the campaign.
    let sim = cx.scratch.join("quorate-sim");
    sh.copy_file(built, &sim)?;
    let commit = commit()?;
    // In git's directory, the ledger survives `cargo clean` and is shared by all worktrees.
    let git = cmd!(sh, "git rev-parse --path-format=absolute --git-common-dir").read()?;
    let folder = Path::new(&git).join("quorate-seeds");

    let mut all = scenarios(&cmd!(sh, "{sim} --json list").read()?, &options.scenarios)?;
    let turn = LONGEST_TURN.min(options.time / (4 * all.len() as u32));
    let started = Instant::now();
    println!("running {} scenarios for {:?}", all.len(), options.time);
    while let Some(left) = options.time.checked_sub(started.elapsed())
        && let Some(one) = next(&mut all)
    {
        let count = one.batch(turn.min(left));
        let first = ledger::reserve(&folder, &one.scenario, count)?.start;
        let batch = format!("run --scenario {} --from {first} --seeds {count}", one.scenario);
        let begun = Instant::now();
        let output =
            cmd!(sh, "nice -n 19 {sim}").args(batch.split(' ')).ignore_status().output()?;
        one.spent += begun.elapsed();
        if output.status.success() {
            one.seeds += count;
            continue;
        }
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let failure =
            format!("at {commit}, `quorate sim {batch}` ended with {}:\n{text}", output.status);
        println!("{failure}");
        let mut failures =
            File::options().create(true).append(true).open(folder.join("failures"))?;
        failures.write_all(failure.as_bytes())?;
        one.failure = Some(failure);
    }
    summarise(&all)
}

fn parse(args: &[String]) -> Result<Options> {
    let mut options = Options::default();
    let mut parser = Parser::from_args(args);
    while let Some(arg) = parser.next()? {
        match arg {
            Arg::Long(unit @ ("hours" | "minutes")) => {
                let unit = if unit == "hours" { 3_600.0 } else { 60.0 };
                let time = Duration::try_from_secs_f64(parser.value()?.parse::<f64>()? * unit);
                let time = time.ok().filter(|time| !time.is_zero());
                let time = time.ok_or_else(|| Error::Usage("the time must be positive".into()))?;
                options.time = options.time.saturating_add(time);
            }
            Arg::Long("scenario") => options.scenarios.push(parser.value()?.string()?),
            Arg::Long("binary") => options.binary = Some(existing(parser.value()?)?),
            other => return Err(other.unexpected().into()),
        }
    }
    if options.time.is_zero() {
        options.time = DEFAULT_TIME;
    }
    Ok(options)
}

/// Selects from the output of `quorate-sim --json list`. The system `small` has no seeds.
fn scenarios(list: &str, chosen: &[String]) -> Result<Vec<Progress>> {
    let lines = list.lines().filter(|line| !line.contains(r#""system":"small""#));
    // Names need no escapes, which spares this package a JSON parser.
    let values = lines.filter_map(|line| line.split(r#""scenario":""#).nth(1));
    let mut names: Vec<&str> = values.filter_map(|value| value.split('"').next()).collect();
    if let Some(unknown) = chosen.iter().find(|name| !names.contains(&name.as_str())) {
        return Err(Error::Usage(format!(
            "there is no scenario `{unknown}`: see `quorate sim list`"
        )));
    }
    names.retain(|name| chosen.is_empty() || chosen.iter().any(|one| one == name));
    ensure(!names.is_empty(), "the simulator lists no scenarios")?;
    Ok(names
        .into_iter()
        .map(|name| Progress { scenario: name.into(), ..Progress::default() })
        .collect())
}

fn summarise(all: &[Progress]) -> Result {
    for Progress { scenario, seeds, spent, failure } in all {
        let verdict = if failure.is_some() { ", then FAILED" } else { "" };
        println!("{scenario:40}{seeds:9} seeds passed in {} s{verdict}", spent.as_secs());
    }
    println!("{} seeds passed in all", all.iter().map(|one| one.seeds).sum::<u64>());
    let waiting = all.iter().filter(|one| one.spent.is_zero()).count();
    if waiting > 0 {
        not_run(&format!("{waiting} scenarios, for lack of time"));
    }
    let failures: Vec<_> = all.iter().filter_map(|one| one.failure.as_deref()).collect();
    ensure(failures.is_empty(), format!("seeds failed:\n{}", failures.join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_and_slow_scenarios_get_the_same_time() {
        let list = r#"{"system":"mesh","scenario":"fast"}
            {"system":"whole nodes","scenario":"slow"}
            {"system":"small","scenario":"tiny"}"#;
        let mut all = scenarios(list, &[]).unwrap();
        assert_eq!(all.iter().map(|one| &one.scenario).collect::<Vec<_>>(), ["fast", "slow"]);
        for _ in 0..100 {
            let one = next(&mut all).unwrap();
            let count = one.batch(LONGEST_TURN);
            one.seeds += count;
            one.spent +=
                Duration::from_millis(count * if one.scenario == "fast" { 1 } else { 900 });
        }
        assert!(all[0].spent.abs_diff(all[1].spent) <= LONGEST_TURN);
    }

    #[test]
    fn times_add_up_and_must_be_positive() {
        let time = |line: &str| parse(&line.split(' ').map(String::from).collect::<Vec<_>>());
        assert_eq!(time("--hours 0.5 --minutes 1").unwrap().time.as_secs(), 1_860);
        for wrong in ["--hours 0", "--hours -1", "--hours nan", "--hours inf", "--hours two"] {
            assert!(time(wrong).is_err(), "{wrong}");
        }
    }
}
