//! Which mutants the scenarios notice.
//!
//! First some seeds of each scenario run with nothing awake: what each comes by is noted, and how its trace ends. A mutant
//! is then tried where a run comes by it, first where its neighbours were found and where a run is short, and then in further
//! seeds of those scenarios, until its seeds or its time are used up. It is *found* when a run fails. If every run ends with the same trace as before, it changes nothing that anybody could see,
//! or nobody looks there; if a trace differs and no run fails, something is different and went unseen.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::units::Tests;
use super::worker::{Answer, Order, Tell, Worker};

/// So many times longer than without a mutant may a run take, and this much besides.
const SLOWER: u32 = 50;
const GRACE: Duration = Duration::from_secs(3);
/// A seed that takes so great a part of its limit with nothing awake is slow by itself, and gets more.
const SLOW: u32 = 10;
/// So many characters of an event are shown.
const EVENT_CHARS: usize = 160;
/// With nothing awake a run ends.
pub(super) const LISTEN_MAX: Duration = Duration::from_secs(600);
/// Of the runs that come by a mutant, so many are kept to try it in.
const RUNS_KEPT: usize = 200;

/// How much is tried.
#[derive(Clone, Copy, Debug)]
pub(super) struct Effort {
    /// Seeds of each scenario that are run with nothing awake.
    pub(super) listened: u64,
    /// Runs for a mutant.
    pub(super) runs: u64,
    /// And time for it.
    pub(super) time: Duration,
    pub(super) jobs: usize,
}

/// What came of a mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// A run failed.
    Found { scenario: usize, seed: u64, runs: u64, how: String },
    /// No run failed, but a test of its package.
    Tested { how: String },
    /// Runs went otherwise, and none failed. `instead` is the first event of one that is not as before.
    Unseen { scenario: usize, seed: u64, runs: u64, instead: String },
    /// The same, and nobody has to notice.
    Excused { why: String },
    /// No run went otherwise.
    Same { runs: u64 },
    /// No run came by.
    Unreached,
}

/// A run with nothing awake.
#[derive(Clone, Debug)]
struct Heard {
    scenario: usize,
    seed: u64,
    trace_hash: u64,
    took: Duration,
}

/// The runs with nothing awake, and which of them come by each mutant.
#[derive(Clone, Debug, Default)]
pub(super) struct Listened {
    runs: Vec<Heard>,
    by: BTreeMap<u32, Vec<usize>>,
    /// How many seeds fail with nothing changed, and so say nothing.
    pub(super) failed: usize,
}

/// What all who hunt share.
struct Shared<'a> {
    tries: Tries<'a>,
    effort: Effort,
    stop: &'a AtomicBool,
    next: AtomicUsize,
    /// How often a scenario found a mutant of a file.
    credit: Mutex<BTreeMap<(usize, usize), u32>>,
    /// How seeds beyond those that were listened to go with nothing awake, by scenario and seed.
    controls: Mutex<BTreeMap<(usize, u64), Control>>,
}

/// How a seed goes with nothing awake.
#[derive(Clone, Copy, Debug)]
struct Control {
    /// None if it fails, and so says nothing.
    trace_hash: Option<u64>,
    took: Duration,
}

/// Runs seeds with nothing awake.
pub(super) fn listen(
    program: &Path,
    scenarios: &[usize],
    effort: Effort,
    stop: &AtomicBool,
) -> io::Result<Listened> {
    let orders: Vec<Order> = (0..effort.listened)
        .flat_map(|seed| {
            scenarios.iter().map(move |scenario| Order {
                scenario: *scenario,
                seed,
                mutant: None,
                tell: Tell::Reached,
            })
        })
        .collect();
    let next = AtomicUsize::new(0);
    let answers = Mutex::new(Vec::new());
    let work = || -> io::Result<()> {
        let mut worker = Worker::new(program);
        while !stop.load(Ordering::Relaxed) {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(order) = orders.get(at) else { break };
            let answer = worker.ask(*order, LISTEN_MAX)?;
            answers.lock().unwrap_or_else(PoisonError::into_inner).push((at, answer));
        }
        Ok(())
    };
    side_by_side(effort.jobs, work)?;
    let mut answers = answers.into_inner().unwrap_or_else(PoisonError::into_inner);
    answers.sort_by_key(|(at, _)| *at);
    let mut listened = Listened::default();
    for (at, answer) in answers {
        let Order { scenario, seed, .. } = orders[at];
        let Answer { trace_hash, failure, took_us, reached, .. } = answer;
        if failure.is_some() {
            listened.failed += 1;
            continue;
        }
        let run = listened.runs.len();
        let took = Duration::from_micros(took_us);
        listened.runs.push(Heard { scenario, seed, trace_hash, took });
        for mutant in reached {
            let by = listened.by.entry(mutant).or_default();
            if by.len() < RUNS_KEPT {
                by.push(run);
            }
        }
    }
    Ok(listened)
}

/// What a mutant is tried in.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tries<'a> {
    pub(super) program: &'a Path,
    pub(super) listened: &'a Listened,
    /// The packages' own tests, for what no run notices soon.
    pub(super) tests: &'a Tests,
}

/// A mutant to be tried.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) id: u32,
    /// The number of its file.
    pub(super) file: usize,
}

/// Tries each of these mutants. Who is told of a verdict learns the mutant's place in the list. Returns how many further
/// seeds were met that fail with nothing changed.
pub(super) fn hunt(
    tries: Tries<'_>,
    mutants: &[Candidate],
    effort: Effort,
    stop: &AtomicBool,
    told: &(dyn Fn(usize, Verdict) + Sync),
) -> io::Result<usize> {
    let shared = Shared {
        tries,
        effort,
        stop,
        next: AtomicUsize::new(0),
        credit: Mutex::default(),
        controls: Mutex::default(),
    };
    side_by_side(effort.jobs, || {
        let mut worker = Worker::new(shared.tries.program);
        while !shared.stop.load(Ordering::Relaxed) {
            let at = shared.next.fetch_add(1, Ordering::Relaxed);
            let Some(mutant) = mutants.get(at) else { break };
            if let Some(verdict) = shared.try_one(&mut worker, *mutant)? {
                told(at, verdict);
            }
        }
        Ok(())
    })?;
    let controls = shared.controls.into_inner().unwrap_or_else(PoisonError::into_inner);
    Ok(controls.values().filter(|control| control.trace_hash.is_none()).count())
}

impl Shared<'_> {
    /// What comes of a mutant; nothing if all was ended meanwhile.
    ///
    /// Most are found within a few runs, or by a test. So the tests come when runs have taken as long as they will.
    fn try_one(
        &self,
        worker: &mut Worker<'_>,
        Candidate { id: mutant, file }: Candidate,
    ) -> io::Result<Option<Verdict>> {
        let Tries { listened, tests, .. } = self.tries;
        let mut tested_at = Some(tests.take(mutant));
        let by = listened.by.get(&mutant).map(Vec::as_slice).unwrap_or_default();
        let known = self.in_order(by.iter().map(|run| &listened.runs[*run]).collect(), file);
        let mut scenarios: Vec<usize> = Vec::new();
        for run in &known {
            if !scenarios.contains(&run.scenario) {
                scenarios.push(run.scenario);
            }
        }
        let (mut runs, mut other, mut spent) = (0, None, Duration::ZERO);
        let further = (self.effort.listened..).take_while(|_| !scenarios.is_empty());
        let further =
            further.flat_map(|seed| scenarios.iter().map(move |scenario| (*scenario, seed, None)));
        let known = known.iter().map(|&&Heard { scenario, seed, trace_hash, took }| {
            (scenario, seed, Some(Control { trace_hash: Some(trace_hash), took }))
        });
        for (scenario, seed, mut control) in known.chain(further) {
            if self.stop.load(Ordering::Relaxed) {
                return Ok(None);
            }
            if runs >= self.effort.runs || spent >= self.effort.time {
                break;
            }
            if tested_at.take_if(|at| spent >= *at).is_some()
                && let Some(how) = tests.notice(mutant)?
            {
                return Ok(Some(Verdict::Tested { how }));
            }
            let order = Order { scenario, seed, mutant: Some(mutant), tell: Tell::Reached };
            let limit =
                GRACE.max(self.effort.time) + control.map_or(Duration::ZERO, |it| it.took) * SLOWER;
            let mut answer = worker.ask(order, limit)?;
            runs += 1;
            spent += Duration::from_micros(answer.took_us);
            // Once something is known to differ, only a failure has to be compared.
            if control.is_none() && (other.is_none() || answer.failure.is_some()) {
                let Control { took, .. } = *control.insert(self.control(worker, order)?);
                if answer.is_late() && took * SLOW > limit {
                    answer = worker.ask(order, took * SLOWER)?;
                }
            }
            let Some(before) = control.and_then(|control| control.trace_hash) else { continue };
            if let Some(how) = answer.failure {
                let mut credit = self.credit.lock().unwrap_or_else(PoisonError::into_inner);
                *credit.entry((file, scenario)).or_default() += 1;
                return Ok(Some(Verdict::Found { scenario, seed, runs, how }));
            }
            other = other.or((before != answer.trace_hash).then_some(order));
        }
        if tested_at.is_some()
            && let Some(how) = tests.notice(mutant)?
        {
            return Ok(Some(Verdict::Tested { how }));
        }
        Ok(Some(match other {
            _ if by.is_empty() => Verdict::Unreached,
            Some(order @ Order { scenario, seed, .. }) => {
                Verdict::Unseen { scenario, seed, runs, instead: instead(worker, order)? }
            }
            None => Verdict::Same { runs },
        }))
    }

    /// The same run with nothing awake.
    fn control(&self, worker: &mut Worker<'_>, order: Order) -> io::Result<Control> {
        let controls = || self.controls.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(control) = controls().get(&(order.scenario, order.seed)) {
            return Ok(*control);
        }
        let begun = Instant::now();
        let answer =
            worker.ask(Order { mutant: None, tell: Tell::NewlyReached, ..order }, LISTEN_MAX)?;
        let trace_hash = answer.failure.is_none().then_some(answer.trace_hash);
        let control = Control { trace_hash, took: begun.elapsed() };
        controls().insert((order.scenario, order.seed), control);
        Ok(control)
    }

    /// The runs to try first: one of each scenario, those that found much in this file before the others, and then the
    /// short ones.
    fn in_order<'a>(&self, mut runs: Vec<&'a Heard>, file: usize) -> Vec<&'a Heard> {
        let credit = self.credit.lock().unwrap_or_else(PoisonError::into_inner);
        let credited = |run: &Heard| credit.get(&(file, run.scenario)).copied().unwrap_or(0);
        let mut before: BTreeMap<usize, u32> = BTreeMap::new();
        runs.sort_by_key(|run| (run.took, run.seed, run.scenario));
        let mut ranked: Vec<_> = runs
            .into_iter()
            .map(|run| {
                let round = before.entry(run.scenario).or_default();
                *round += 1;
                // What takes twice as long has to find twice as much.
                let worth = f64::from(1 + credited(run)) / run.took.as_secs_f64().max(1e-6);
                (*round, worth, run)
            })
            .collect();
        ranked
            .sort_by(|(a, worth_a, _), (b, worth_b, _)| a.cmp(b).then(worth_b.total_cmp(worth_a)));
        ranked.into_iter().map(|(.., run)| run).collect()
    }
}

pub(super) fn side_by_side(
    jobs: usize,
    work: impl Fn() -> io::Result<()> + Sync,
) -> io::Result<()> {
    thread::scope(|scope| {
        let all: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(&work)).collect();
        all.into_iter().try_for_each(|one| {
            one.join().unwrap_or_else(|_| Err(io::Error::other("a thread of the hunt died")))
        })
    })
}

/// What a run does first with its mutant awake that it does not do without.
fn instead(worker: &mut Worker<'_>, order: Order) -> io::Result<String> {
    let order = Order { tell: Tell::Trace, ..order };
    let before = worker.ask(Order { mutant: None, ..order }, LISTEN_MAX)?.trace;
    Ok(first_difference(&before, &worker.ask(order, LISTEN_MAX)?.trace))
}

fn first_difference(before: &[String], now: &[String]) -> String {
    let at = before.iter().zip(now).take_while(|(before, now)| before == now).count();
    let [before, now] = [before, now].map(|trace| trace.get(at).map_or("the end", String::as_str));
    // A long event is shown from a little before where it differs.
    let alike = before.chars().zip(now.chars()).take_while(|(a, b)| a == b).count();
    let from = if alike < EVENT_CHARS - 20 { 0 } else { alike - EVENT_CHARS / 2 };
    let shown = |event: &str| {
        let part: String = event.chars().skip(from).take(EVENT_CHARS).collect();
        let more = event.chars().count() > from + EVENT_CHARS;
        format!(
            "{}{}{}",
            if from > 0 { "…" } else { "" },
            part.trim_end(),
            if more { "…" } else { "" }
        )
    };
    format!("`{}` in place of `{}`", shown(now), shown(before))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_event_that_differs_is_shown_where_it_does() {
        let trace = |events: &[&str]| events.iter().map(ToString::to_string).collect::<Vec<_>>();
        let told = |before: &[&str], now: &[&str]| first_difference(&trace(before), &trace(now));
        assert_eq!(told(&["a", "b", "c"], &["a", "x", "y"]), "`x` in place of `b`");
        assert_eq!(told(&["a", "b"], &["a"]), "`the end` in place of `b`");
        let long = "ä".repeat(500);
        let shown = told(&[&format!("{long}1{long}")], &[&format!("{long}2{long}")]);
        assert!(
            shown.contains("ä2ä") && shown.contains("ä1ä") && shown.chars().count() < 350,
            "{shown}"
        );
    }
}
