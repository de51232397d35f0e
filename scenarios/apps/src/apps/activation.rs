//! The way up and down of a program ([`quorate_core::apps::activation`]), and a host whose steps take long, fail and hang.
//!
//! What must hold: steps are done in their order, one at a time, each within its time; whatever was begun is undone, the
//! last first; what is not undone in time is ended by force, and nothing counts as gone before it is.

use quorate_core::apps::activation::{Activation, Command, Event, Planned, Step};
use quorate_sim::trial::Named;
use quorate_sim::{HostCx, Plan, Rng, SimTime, System, View, joined, marks, ms, scenarios};
use serde::{Deserialize, Serialize};

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "apps", Way;
    activation "a program comes up and goes down, and steps take long, fail and hang" *joined![ASKED, SAID];
};

marks! {
    /// What the machine is told.
    asked(Command) in ASKED {
        Command::Up { .. } => "is to come up",
        Command::Down { by: None } => "is to go down",
        Command::Down { by: Some(_) } => "is to go down in time",
        Command::Ended { result: Ok(()), .. } => "step done",
        Command::Ended { result: Err(_), .. } => "step failed",
    }
    /// What it tells its host.
    said(Event) in SAID {
        Event::Do { .. } => "does",
        Event::Undo { .. } => "undoes",
        Event::Cancel { .. } => "cancelled",
        Event::Halt { .. } => "halted",
        Event::Risen { .. } => "up",
        Event::Failed { .. } => "failed",
        Event::Fallen { .. } => "down",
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
/// How long each may take, up and down.
const LIMITS_MS: (u64, u64) = (300, 200);

/// What is wanted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Turn {
    /// Up, by the steps whose bits are set.
    Up(u8),
    /// Down, within so many milliseconds if that matters.
    Down(Option<u16>),
}

/// The program's host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Way {
    ups: u64,
    /// What may be there, in the order in which it was begun.
    there: Vec<Step>,
    /// What runs: its run, whether it is on the way down, and since when.
    running: Option<(u64, Step, bool, SimTime)>,
    /// When what is being undone is gone, if that is known; and whether that is by force.
    gone: Option<SimTime>,
    forced: bool,
}

impl Way {
    fn heard(&mut self, event: &Event, cx: &mut HostCx<'_, Self>) -> Result<(), String> {
        match event {
            Event::Do { run, step, .. } => {
                self.begins(*run, *step, false, cx.now())?;
                if self.there.last().is_some_and(|last| last >= step) {
                    return Err(format!("{step:?} after {:?}", self.there));
                }
                self.there.push(*step);
                let result = if cx.rng().below(8) == 0 { Err("no".to_owned()) } else { Ok(()) };
                let takes_us = takes(cx);
                cx.command_after(takes_us, Command::Ended { run: *run, result });
            }
            Event::Undo { run, step, .. } => {
                self.begins(*run, *step, true, cx.now())?;
                self.there.retain(|there| there.leaves() || there == step);
                if self.there.last() != Some(step) {
                    return Err(format!("{step:?} is undone, and there is {:?}", self.there));
                }
                let fails = cx.rng().below(8) == 0;
                let takes_us = if fails { 0 } else { takes(cx) };
                self.gone = (!fails).then(|| cx.now().after_us(takes_us));
                let result = if fails { Err("no".to_owned()) } else { Ok(()) };
                cx.command_after(takes_us, Command::Ended { run: *run, result });
            }
            Event::Cancel { run } => {
                let running = self.running.take();
                if !running.is_some_and(|(this, _, down, _)| this == *run && !down) {
                    return Err(format!("{run} is cancelled, and {running:?} runs"));
                }
            }
            Event::Halt { run } => {
                if !self.running.is_some_and(|(this, _, down, _)| this == *run && down) {
                    return Err(format!("{run} is ended by force, and {:?} runs", self.running));
                }
                self.forced = true;
                let takes_us = ms(cx.rng().below(900));
                let gone = cx.now().after_us(takes_us);
                self.gone = Some(self.gone.map_or(gone, |known| known.min(gone)));
                cx.command_after(takes_us, Command::Ended { run: *run, result: Ok(()) });
            }
            Event::Failed { .. } => {
                // Either it said so itself, or it was cancelled for its time.
                self.running = None;
            }
            Event::Risen { .. } => {
                self.running = None;
            }
            Event::Fallen { .. } => {
                self.ends(cx.now())?;
                self.there.retain(|step| step.leaves());
                if !self.there.is_empty() {
                    return Err(format!("it counts as down, and {:?} is left", self.there));
                }
            }
        }
        Ok(())
    }

    /// Whatever ran counts as ended.
    fn ends(&mut self, now: SimTime) -> Result<(), String> {
        if let Some((_, step, true, _)) = self.running.take() {
            if self.gone.take().is_none_or(|gone| gone > now) {
                return Err(format!("{step:?} counts as undone before it is"));
            }
            self.there.retain(|there| *there != step);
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

/// How long the next thing takes; some take longer than they may.
fn takes(cx: &mut HostCx<'_, Way>) -> u64 {
    match cx.rng().below(5) {
        0 => ms(cx.rng().below(800)),
        _ => ms(cx.rng().below(50)),
    }
}

impl System for Way {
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
        if let Err(reason) = self.heard(&event, cx) {
            cx.fail(reason);
        }
    }

    fn invariant(&mut self, _: usize, view: &View<'_, Self>) -> Result<(), String> {
        let Some((_, step, down, since)) = self.running.filter(|_| !self.forced) else {
            return Ok(());
        };
        let most = ms(if down { LIMITS_MS.1 } else { LIMITS_MS.0 });
        if view.now().0 - since.0 > most {
            return Err(format!("{step:?} takes longer than it may"));
        }
        Ok(())
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        match view.machine(0) {
            Some(way) if way.is_up() || way.is_down() => Ok(()),
            _ => Err(format!("{:?} goes on", self.running)),
        }
    }
}

fn activation(seed: u64) -> (Way, Plan<Turn>) {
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
    (Way::default(), plan)
}
