//! Tests that compare the guided search with plain seeds on the same budget of steps.

use core::ops::ControlFlow;

use crate::toys::author::{Authors, Bug};
use quorate_machine::{Cx, Effects, Input, Machine, Never, Time};
use quorate_sim::capsule::Verdict;
use quorate_sim::explore::guided::{Options, Progress, compare, guided, plain};
use quorate_sim::shrink::Effort;
use quorate_sim::{
    CONTINUE, Capsule, Fault, HostCx, Origin, Plan, SimTime, System, many, ms, shrink,
};

/// On each tick, climbs one stair with probability 1/40 or falls for good with probability 1/8.
/// About one run in six reaches each next stair.
#[derive(Clone)]
struct Climber {
    stair: usize,
    fell: bool,
    due: Option<Time>,
}

const STAIRS: [&str; 6] = ["first", "second", "third", "fourth", "fifth", "sixth"];

impl Machine for Climber {
    type Message = Never;
    type Record = Never;
    type Command = Never;
    type Event = usize;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        if matches!(input, Input::Start | Input::Tick) {
            self.due = Some(cx.now.after_ms(10));
            self.fell |= cx.entropy % 40 < 5;
            if cx.entropy % 40 == 5 && !self.fell {
                self.stair += 1;
                fx.emit(self.stair);
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.due
    }
}

#[derive(Clone)]
struct Stairs {
    marked: bool,
}

impl System for Stairs {
    type Machine = Climber;
    type Op = ();

    fn nodes(&self) -> usize {
        1
    }

    fn boot(&self, _: usize) -> Climber {
        Climber { stair: 0, fell: false, due: None }
    }

    fn event(&mut self, _: usize, stair: usize, cx: &mut HostCx<'_, Self>) {
        match STAIRS.get(stair - 1) {
            Some(name) if self.marked => cx.mark(name),
            Some(_) => {}
            None => cx.fail("the climber reached the top stair"),
        }
    }
}

fn stairs(marked: bool) -> impl Fn(u64) -> (Stairs, Plan<()>) + Sync {
    move |_| (Stairs { marked }, Plan::calm(SimTime::secs(1)))
}

const BUDGET: Options = Options { steps_max: 150_000, until_failure: true };

#[test]
fn guidance_reaches_what_plain_seeds_do_not() {
    let compared = compare(&stairs(true), 1, BUDGET, |_| CONTINUE);
    assert_eq!(compared.guided_won(), Some(true), "{compared}");
    assert!(compared.plain.failures.is_empty(), "{compared}");
    assert_eq!(compared.guided.marks.len(), 6);
    let found = compared.guided.failures.first().expect("it is reached");
    assert!(found.path.forks.len() > 1 && found.steps < BUDGET.steps_max / 2, "{compared}");
    assert_eq!(found.path.replay(&stairs(true), false).finish(), found.outcome, "{}", found.path);
}

#[test]
fn without_marks_or_faults_guidance_is_plain_seeds() {
    let compared = compare(&stairs(false), 1, BUDGET, |_| CONTINUE);
    assert_eq!(compared.guided.forks, 0);
    assert_eq!((&compared.plain, compared.guided_won()), (&compared.guided, None));
}

#[test]
fn a_failure_of_a_fork_is_replayed_to_the_same_trace() {
    let scenario = |_| {
        let plan =
            Plan::new(SimTime::secs(5)).fault(SimTime::secs(1), Fault::crash(0).lasting(ms(9)));
        (Authors::new(3, Bug::SendBeforeDurable), plan)
    };
    let options = Options { steps_max: 1_200_000, until_failure: false };
    let searched = guided(&scenario, 7, options, |_| CONTINUE);
    let forked: Vec<_> =
        searched.failures.iter().filter(|found| !found.path.forks.is_empty()).collect();
    assert!(forked.iter().any(|f| f.path.forks.iter().any(|fork| !fork.added.is_empty())));
    for found in forked {
        assert_eq!(found.path.replay(&scenario, false).finish(), found.outcome, "{}", found.path);
        let recorded = found.path.replay(&scenario, true).finish();
        assert_eq!(recorded.trace_hash, found.outcome.trace_hash);
        assert!(recorded.trace.is_some_and(|trace| trace.len() > 100));
    }
}

#[test]
fn a_failure_of_a_fork_is_a_capsule_that_replays_and_shrinks() {
    let scenario = |_| (Authors::new(3, Bug::SendBeforeDurable), Plan::new(SimTime::secs(5)));
    let options = Options { steps_max: 1_200_000, until_failure: false };
    let searched = guided(&scenario, 7, options, |_| CONTINUE);
    let origin = Origin { program: "tests".to_owned(), machine: "here".to_owned() };
    let forked = searched.failures.iter().find(|found| !found.path.forks.is_empty());
    let found = forked.expect("a fork fails");
    let capsule = found.capsule(&scenario, "authors", origin.clone()).expect("it failed");
    let text = capsule.to_string();
    let again: Capsule<_> = text.parse().expect("a written capsule must parse");
    assert_eq!(again, capsule);
    let replay = |capsule: &Capsule<_>| {
        let sim = capsule.prepare(scenario(7).0, false).expect("it fits");
        capsule.judge(&origin, &sim.finish()).verdict
    };
    assert_eq!(replay(&again), Verdict::ToTheLetter, "{text}");
    // Pausing the run, even at times without an event, does not change it.
    let mut sim = again.prepare(scenario(7).0, false).expect("it fits");
    for us in (0..60_000_000).step_by(333_333) {
        sim.advance(SimTime(us));
    }
    assert_eq!(again.judge(&origin, &sim.finish()).verdict, Verdict::ToTheLetter);
    let shrunk = shrink(&scenario, &again, Effort::default(), &mut |_| CONTINUE).expect("it fails");
    assert!(shrunk.capsule.run.schedule.len() < again.run.schedule.len());
    assert!(shrunk.capsule.run.forks.len() <= again.run.forks.len());
    assert_eq!(replay(&shrunk.capsule), Verdict::ToTheLetter, "{}", shrunk.capsule);
}

#[test]
fn the_search_is_decided_by_its_seed() {
    let options = Options { steps_max: 50_000, until_failure: false };
    let mut updates: Vec<Progress> = Vec::new();
    let search = |seed| guided(&stairs(true), seed, options, |_| CONTINUE);
    let first = guided(&stairs(true), 3, options, |progress| {
        updates.push(*progress);
        CONTINUE
    });
    assert_eq!(first, search(3));
    assert_ne!(first.steps, 0);
    assert_eq!(updates.len() as u64, first.runs);
    assert!((50_000..50_003).contains(&first.steps), "{first}");
    // A callback can stop the search, and plain seeds reach the same marks as `many`.
    let stopped = compare(&stairs(true), 3, options, |_| ControlFlow::Break(()));
    assert_eq!(
        (stopped.plain.runs, stopped.guided.runs),
        (1, 0),
        "the search must stop when the callback returns `Break`"
    );
    let plain = plain(&stairs(true), 0, options, |_| CONTINUE);
    let report = many(&stairs(true), 0..plain.runs, quorate_sim::Options::default());
    assert!(report.marks.keys().eq(plain.marks.keys()));
}
