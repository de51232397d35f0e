//! Startup and shutdown of a program ([`quorate_core::apps::activation`]), on a host whose steps
//! can be slow, fail or hang.
//!
//! Properties: steps run in order, one at a time, each within its timeout, and a failure ends the
//! startup at once. Every step that was started is undone, in reverse order. An undo that times out
//! is forced, and no step counts as undone before it is.

use quorate_core::apps::activation::{Activation, Command, Event, Planned, Step};
use quorate_sim::trial::Named;
use quorate_sim::{
    HostCx, Plan, Rng, SimTime, System, View, joined, marks, ms, require, scenarios,
};
use serde::{Deserialize, Serialize};

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "apps", ActivationHost;
    activation "a program starts and stops while its steps are slow, fail or hang" *joined![ASKED, SAID];
};

marks! {
    /// Coverage marks for the state machine's commands.
    asked(Command) in ASKED {
        Command::Up { .. } => "startup requested",
        Command::Down { by: None } => "shutdown requested",
        Command::Down { by: Some(_) } => "shutdown requested with a deadline",
        Command::Ended { result: Ok(()), .. } => "step done",
        Command::Ended { result: Err(_), .. } => "step failed",
        ;
        // `app_stack` covers these.
        Command::Rewind { .. } | Command::Resume { .. } => "later steps repeated",
    }
    /// Coverage marks for the state machine's events.
    said(Event) in SAID {
        Event::Do { .. } => "does",
        Event::Undo { .. } => "undoes",
        Event::Cancel { .. } => "cancelled",
        Event::Halt { .. } => "halted",
        Event::Risen { .. } => "up",
        Event::Failed { .. } => "failed",
        Event::Fallen { .. } => "down",
        ;
        Event::Rewound => "rewound",
    }
}

const STEPS: [Step; 7] = [
    Step::Seal,
    Step::CatchUp,
    Step::Replicate,
    Step::Start,
    Step::Ready,
    Step::Address,
    Step::Publish,
];
/// Timeouts for performing a step and for undoing it.
const LIMITS_MS: (u64, u64) = (300, 200);

/// An operation of the workload: a request to start or stop the program.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Turn {
    /// Starts the program, using the steps whose bits are set.
    Up(u8),
    /// Stops the program, optionally within this many milliseconds.
    Down(Option<u16>),
}

/// The simulated host of the program.
#[derive(Clone, Debug, Default)]
pub(crate) struct ActivationHost {
    ups: u64,
    /// The steps that were started and not yet undone, in order.
    in_effect: Vec<Step>,
    /// The step in progress: its run id, the step, whether it is being undone, and its start time.
    running: Option<(u64, Step, bool, SimTime)>,
    /// When the undo in progress completes, if known.
    undone_at: Option<SimTime>,
    /// When the startup step in progress ends, whatever its result.
    ends_at: Option<SimTime>,
    forced: bool,
}

impl ActivationHost {
    fn on_event(&mut self, event: &Event, cx: &mut HostCx<'_, Self>) -> Result<(), String> {
        match event {
            Event::Do { run, step, .. } => {
                self.begins(*run, *step, false, cx.now())?;
                if self.in_effect.last().is_some_and(|last| last >= step) {
                    return Err(format!(
                        "startup steps must run in order: {step:?} started after {:?}",
                        self.in_effect
                    ));
                }
                self.in_effect.push(*step);
                let result = if cx.rng().below(8) == 0 { Err("no".to_owned()) } else { Ok(()) };
                let takes_us = draw_duration_us(cx);
                self.ends_at = Some(cx.now().after_us(takes_us));
                cx.command_after(takes_us, Command::Ended { run: *run, result });
            }
            Event::Undo { run, step, .. } => {
                self.begins(*run, *step, true, cx.now())?;
                self.in_effect.retain(|active| active.leaves() || active == step);
                if self.in_effect.last() != Some(step) {
                    return Err(format!(
                        "steps must be undone in reverse order: {step:?} is undone while {:?} are in effect",
                        self.in_effect
                    ));
                }
                let fails = cx.rng().below(8) == 0;
                let takes_us = if fails { 0 } else { draw_duration_us(cx) };
                self.undone_at = (!fails).then(|| cx.now().after_us(takes_us));
                let result = if fails { Err("no".to_owned()) } else { Ok(()) };
                cx.command_after(takes_us, Command::Ended { run: *run, result });
            }
            Event::Cancel { run } => {
                let overdue = self.ends_at.filter(|at| *at < cx.now());
                require("a step's result is acted on when it arrives", &None, &overdue)?;
                let running = self.running.take();
                if !running.is_some_and(|(this, _, down, _)| this == *run && !down) {
                    return Err(format!(
                        "only the startup step in progress may be cancelled: run {run} was \
                         cancelled while {running:?} is in progress"
                    ));
                }
            }
            Event::Halt { run } => {
                if !self.running.is_some_and(|(this, _, down, _)| this == *run && down) {
                    return Err(format!(
                        "only the undo in progress may be forced: run {run} was forced while {:?} is in progress",
                        self.running
                    ));
                }
                self.forced = true;
                let takes_us = ms(cx.rng().below(900));
                let undone_at = cx.now().after_us(takes_us);
                self.undone_at =
                    Some(self.undone_at.map_or(undone_at, |previous| previous.min(undone_at)));
                cx.command_after(takes_us, Command::Ended { run: *run, result: Ok(()) });
            }
            Event::Failed { .. } | Event::Risen { .. } => self.running = None,
            Event::Rewound => unreachable!("this host never rewinds"),
            Event::Fallen { .. } => {
                self.ends(cx.now())?;
                self.in_effect.retain(|step| step.leaves());
                if !self.in_effect.is_empty() {
                    return Err(format!(
                        "a program may be reported as down only after all steps are undone: {:?} remain",
                        self.in_effect
                    ));
                }
            }
        }
        Ok(())
    }

    /// Marks the step in progress as finished, and checks that an undo has really completed.
    fn ends(&mut self, now: SimTime) -> Result<(), String> {
        if let Some((_, step, true, _)) = self.running.take() {
            if self.undone_at.take().is_none_or(|undone_at| undone_at > now) {
                return Err(format!(
                    "a step must not count as undone before its undo completes: {step:?} did"
                ));
            }
            self.in_effect.retain(|active| *active != step);
        }
        self.forced = false;
        Ok(())
    }

    fn begins(&mut self, run: u64, step: Step, down: bool, now: SimTime) -> Result<(), String> {
        self.ends(now)?;
        self.running = Some((run, step, down, now));
        Ok(())
    }
}

/// Draws the duration of the next step in microseconds. Some durations exceed the timeout.
fn draw_duration_us(cx: &mut HostCx<'_, ActivationHost>) -> u64 {
    match cx.rng().below(5) {
        0 => ms(cx.rng().below(800)),
        _ => ms(cx.rng().below(50)),
    }
}

impl System for ActivationHost {
    type Machine = Activation;
    type Op = Turn;

    fn nodes(&self) -> usize {
        1
    }

    fn boot(&self, _: usize) -> Activation {
        Activation::default()
    }

    fn op(&mut self, node: usize, turn: Turn, cx: &mut HostCx<'_, Self>) {
        match turn {
            Turn::Up(bits) if cx.view().machine(node).is_some_and(Activation::is_down) => {
                self.ups += 1;
                let chosen = STEPS.iter().enumerate().filter(|(bit, _)| bits & 1 << bit != 0);
                let (up_ms, down_ms) = LIMITS_MS;
                let way = chosen.map(|(_, step)| Planned { step: *step, up_ms, down_ms }).collect();
                cx.command(Command::Up { token: self.ups, way });
            }
            Turn::Up(_) => {}
            Turn::Down(within_ms) => {
                let now = cx.view().monotonic(node);
                cx.command(Command::Down { by: within_ms.map(|ms| now.after_ms(ms.into())) });
            }
        }
    }

    fn commanded(command: &Command, view: &View<'_, Self>) {
        view.mark(asked(command));
    }

    fn event(&mut self, _: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        cx.mark(said(&event));
        if let Err(reason) = self.on_event(&event, cx) {
            cx.fail(reason);
        }
    }

    fn invariant(&mut self, _: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some((_, step, down, since)) = self.running.filter(|_| !self.forced) else {
            return Ok(());
        };
        let most = ms(if down { LIMITS_MS.1 } else { LIMITS_MS.0 });
        if view.now().0 - since.0 > most {
            return Err(format!(
                "a step must be cancelled or forced at its timeout: {step:?} is still in progress"
            ));
        }
        Ok(())
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        match view.machine(0) {
            Some(way) if way.is_up() || way.is_down() => Ok(()),
            _ => Err(format!(
                "the program must end up fully started or stopped: {:?} is still in progress",
                self.running
            )),
        }
    }
}

fn activation(seed: u64) -> (ActivationHost, Plan<Turn>) {
    let mut rng = Rng::stream(seed, "activation", 0);
    let (mut plan, mut at) = (Plan::calm(SimTime::secs(20)), 100);
    while at < 19_000 {
        let turn = match rng.below(4) {
            0 => Turn::Down(None),
            1 => Turn::Down(Some(rng.below(300) as u16)),
            _ => Turn::Up(rng.below(128) as u8),
        };
        plan = plan.op(SimTime::ms(at), 0, turn);
        at += 1 + (rng.below(2_000) >> rng.below(8));
    }
    (ActivationHost::default(), plan)
}
