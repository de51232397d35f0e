//! Tests the hooks ([`quorate_core::hooks`]) that notify an application of activation, deactivation
//! and cluster changes, with a host on which hooks are slow, fail and hang.
//!
//! Properties: one hook runs at a time, within its timeout. Deactivation never waits for another
//! hook. Each activation is followed by exactly one deactivation, and there are no others. Each
//! event completes once, in order, and is skipped only if a later one supersedes it. A failed
//! activation causes a step-down, and a failed deactivation a forced stop.

use std::mem::discriminant;

use quorate_core::cluster::Health;
use quorate_core::hooks::{Command, Event, Hook, Hooks, Outcome, Timeouts};
use quorate_core::machine::NodeId;
use quorate_sim::{HostCx, Plan, Rng, SimTime, System, View, joined, marks, ms};
use serde::{Deserialize, Serialize};

use crate::scenario::{Named, scenarios};

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "cluster", Lifecycle;
    lifecycle "an application becomes active and passive while its hooks are slow, fail and hang" *joined![ASKED, SAID];
};

marks! {
    /// Returns the coverage mark of a command.
    asked(Command) in ASKED {
        Command::Happened(Hook::BecameActive { .. }) => "became active",
        Command::Happened(Hook::BecamePassive { .. }) => "became passive",
        Command::Happened(Hook::LeaderChanged { .. }) => "leader changed",
        Command::Happened(Hook::HealthChanged(_)) => "health changed",
        Command::Ended { success: true, .. } => "hook succeeded",
        Command::Ended { success: false, .. } => "hook failed",
    }
    /// Returns the coverage mark of an event.
    said(Event) in SAID {
        Event::Run { .. } => "run",
        Event::Cancel { .. } => "cancelled",
        Event::Over { outcome: Outcome::Done, .. } => "done",
        Event::Over { outcome: Outcome::Failed, .. } => "failed",
        Event::Over { outcome: Outcome::TimedOut, .. } => "timed out",
        Event::Over { outcome: Outcome::Interrupted, .. } => "interrupted",
        Event::Over { outcome: Outcome::Superseded, .. } => "superseded",
        Event::StepDown { .. } => "stepped down",
        Event::Halt { .. } => "halted",
    }
}

/// The hooks' timeouts.
const TIMEOUTS: Timeouts = Timeouts { active_ms: 700, passive_ms: 200, other_ms: 400 };

/// A change in the node's state.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum LifecycleOp {
    /// The node becomes leader, unless it already is.
    Leads,
    /// The node stops leading, if it leads.
    Stops,
    /// Another node becomes leader, or none if the number is 0.
    Leader(u8),
    /// The cluster becomes healthy (`true`) or degraded.
    Whole(bool),
}

/// The application's host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lifecycle {
    epochs: u64,
    /// The epoch in which the node leads.
    leads: Option<u64>,
    /// Hooks that have not completed, oldest first.
    open: Vec<Hook>,
    /// The running hook, with its run id and start time.
    running: Option<(u64, Hook, SimTime)>,
    /// The epoch in which the application is active.
    active: Option<u64>,
    /// The step-down or halt that must follow a failed hook.
    owed: Option<Event>,
    /// When the running hook will exit, whether it will succeed, and whether it was cancelled.
    ends: (SimTime, bool, bool),
    /// The time of the last operation or event.
    last: SimTime,
}

impl Lifecycle {
    /// Checks that no work that could have been done immediately was left until `now`.
    fn has_settled(&mut self, now: SimTime) -> Result<(), String> {
        let passive = self.open.iter().find(|open| matches!(open, Hook::BecamePassive { .. }));
        let waits = match self.running {
            None => !self.open.is_empty(),
            Some((_, hook, _)) => passive.is_some_and(|passive| *passive != hook),
        };
        let stays = self.active.is_some() && self.active != self.leads;
        if std::mem::replace(&mut self.last, now) < now && (waits || stays || self.owed.is_some()) {
            return Err(format!(
                "a hook that is due must start immediately, but one is delayed: active in epoch {:?}, leading in {:?}",
                self.active, self.leads
            ));
        }
        Ok(())
    }

    fn happened(&mut self, hook: Hook, cx: &mut HostCx<'_, Self>) {
        self.open.push(hook);
        cx.command(Command::Happened(hook));
    }

    fn runs(&mut self, run: u64, hook: Hook, cx: &mut HostCx<'_, Self>) -> Result<(), String> {
        if let Some(other) = self.running.replace((run, hook, cx.now())) {
            return Err(format!(
                "only one hook may run at a time: {hook:?} started while {other:?} is running"
            ));
        }
        match hook {
            Hook::BecameActive { epoch } => {
                if let Some(before) = self.active.replace(epoch) {
                    return Err(format!(
                        "an application must become passive before it is activated again: \
                         activated in epoch {epoch} while active in epoch {before}"
                    ));
                }
            }
            Hook::BecamePassive { epoch } => {
                if self.active.take() != Some(epoch) {
                    return Err(format!(
                        "only an active application may become passive: deactivated in epoch \
                         {epoch}, in which it was not active"
                    ));
                }
            }
            Hook::LeaderChanged { .. } | Hook::HealthChanged(_) => {}
        }
        // Only a deactivation may overtake earlier pending hooks.
        let earlier = self.open.iter().take_while(|open| **open != hook);
        let passive = matches!(hook, Hook::BecamePassive { .. });
        if let Some(first) = earlier.into_iter().next().filter(|_| !passive) {
            return Err(format!(
                "hooks must run in the order of their events: {hook:?} started before {first:?}"
            ));
        }
        // Some hooks exit only after their timeout or cancellation.
        let takes_us = match cx.rng().below(4) {
            0 => ms(cx.rng().below(1_500)),
            _ => ms(cx.rng().below(60)),
        };
        let success = cx.rng().below(5) > 0;
        self.ends = (cx.now().after_us(takes_us), success, false);
        cx.command_after(takes_us, Command::Ended { run, success });
        Ok(())
    }

    fn over(&mut self, hook: Hook, outcome: Outcome, now: SimTime) -> Result<(), String> {
        let ended = |(_, running, _): &mut (u64, Hook, SimTime)| *running == hook;
        let ran = self.running.take_if(|it| ended(it) && outcome != Outcome::Superseded);
        match (ran, outcome) {
            (None, Outcome::Superseded) => {}
            (
                Some((_, _, since)),
                Outcome::Done | Outcome::Failed | Outcome::TimedOut | Outcome::Interrupted,
            ) => {
                let most_ms = match hook {
                    Hook::BecameActive { .. } => TIMEOUTS.active_ms,
                    Hook::BecamePassive { .. } => TIMEOUTS.passive_ms,
                    Hook::LeaderChanged { .. } | Hook::HealthChanged(_) => TIMEOUTS.other_ms,
                };
                let (took, most) = (now.0 - since.0, ms(most_ms));
                let (ends, success, cancelled) = self.ends;
                let so = match outcome {
                    Outcome::Done | Outcome::Failed => {
                        (ends, success, cancelled) == (now, outcome == Outcome::Done, false)
                    }
                    Outcome::Interrupted => cancelled && self.active != self.leads,
                    _ => cancelled && now <= ends,
                };
                if !so || took > most || outcome == Outcome::TimedOut && took < most {
                    return Err(format!(
                        "a hook's outcome must match its run and its timeout of {most} µs: \
                         {hook:?} was reported as {outcome:?} after {took} µs"
                    ));
                }
            }
            (ran, _) => {
                return Err(format!(
                    "a hook must have run unless it is superseded: {hook:?} was reported as \
                 {outcome:?}, and the running hook was {ran:?}"
                ));
            }
        }
        let failed = matches!(outcome, Outcome::Failed | Outcome::TimedOut);
        self.owed = match hook {
            Hook::BecameActive { epoch } if failed => Some(Event::StepDown { epoch }),
            Hook::BecamePassive { epoch } if failed => Some(Event::Halt { epoch }),
            _ => None,
        };
        // A step-down deactivates the application, so the later loss of leadership need not do it
        // again.
        let Some(at) = self.open.iter().position(|open| *open == hook) else {
            let own = matches!(hook, Hook::BecamePassive { .. });
            return own.then_some(()).ok_or_else(|| {
                format!("a hook must complete exactly once: {hook:?} completed twice")
            });
        };
        self.open.remove(at);
        let kind = discriminant(&hook);
        let later = self.open[at..].iter().any(|open| discriminant(open) == kind);
        let passive = self.open[at..].iter().any(|open| matches!(open, Hook::BecamePassive { .. }));
        let is_justified = later || passive || matches!(hook, Hook::BecamePassive { .. });
        if outcome == Outcome::Superseded && !is_justified {
            return Err(format!(
                "a hook may be skipped only if a later one supersedes it: {hook:?} was skipped without one"
            ));
        }
        Ok(())
    }

    fn heard(&mut self, event: Event, cx: &mut HostCx<'_, Self>) -> Result<(), String> {
        self.has_settled(cx.now())?;
        let (owed, follows) =
            (self.owed.take(), matches!(event, Event::StepDown { .. } | Event::Halt { .. }));
        if owed != follows.then_some(event) {
            return Err(format!(
                "a step-down or halt must follow a failed hook, and nothing else: expected {owed:?}, found {event:?}"
            ));
        }
        match event {
            Event::Run { run, hook } => self.runs(run, hook, cx),
            Event::Cancel { run } => match self.running {
                Some((running, ..)) if running == run => {
                    self.ends.2 = true;
                    Ok(())
                }
                other => Err(format!(
                    "only the running hook may be cancelled: run {run} was cancelled while the running hook is {other:?}"
                )),
            },
            Event::Over { hook, outcome } => self.over(hook, outcome, cx.now()),
            Event::StepDown { epoch } => {
                // The node transfers leadership and learns that it no longer leads.
                if self.leads == Some(epoch) {
                    self.leads = None;
                    self.happened(Hook::BecamePassive { epoch }, cx);
                }
                Ok(())
            }
            Event::Halt { .. } => Ok(()),
        }
    }
}

impl System for Lifecycle {
    type Machine = Hooks;
    type Op = LifecycleOp;

    fn nodes(&self) -> usize {
        1
    }

    fn boot(&self, _: usize) -> Hooks {
        Hooks::new(TIMEOUTS)
    }

    fn op(&mut self, _: usize, turn: LifecycleOp, cx: &mut HostCx<'_, Self>) {
        if let Err(reason) = self.has_settled(cx.now()) {
            return cx.fail(reason);
        }
        let hook = match turn {
            LifecycleOp::Leads if self.leads.is_none() => {
                self.epochs += 1;
                self.leads = Some(self.epochs);
                Hook::BecameActive { epoch: self.epochs }
            }
            LifecycleOp::Stops => match self.leads.take() {
                Some(epoch) => Hook::BecamePassive { epoch },
                None => return,
            },
            LifecycleOp::Leads => return,
            // Each leader id is unique, so no change is reported twice.
            LifecycleOp::Leader(who) => {
                self.epochs += 1;
                let mut id = [who; 32];
                id[..8].copy_from_slice(&self.epochs.to_be_bytes());
                Hook::LeaderChanged { leader: (who > 0).then_some(NodeId(id)) }
            }
            LifecycleOp::Whole(whole) => {
                Hook::HealthChanged(if whole { Health::Whole } else { Health::Degraded })
            }
        };
        self.happened(hook, cx);
    }

    fn commanded(command: &Command, view: &View<'_, Self>) {
        view.mark(asked(command));
    }

    fn event(&mut self, _: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        cx.mark(said(&event));
        if let Err(reason) = self.heard(event, cx) {
            cx.fail(reason);
        }
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let active = view.machine(node).and_then(Hooks::active);
        if active == self.active {
            return Ok(());
        }
        Err(format!(
            "the hooks must track the active epoch: expected {:?}, found {active:?}",
            self.active
        ))
    }

    fn converged(&mut self, _: &View<'_, Self>) -> Result<(), String> {
        match (self.open.first(), self.running) {
            (None, None) if self.active == self.leads => Ok(()),
            (open, running) => Err(format!(
                "all hooks must complete, and only a leader may stay active: found {open:?} \
                 pending, {running:?} running, active epoch {:?}",
                self.active
            )),
        }
    }
}

fn lifecycle(seed: u64) -> (Lifecycle, Plan<LifecycleOp>) {
    let mut rng = Rng::stream(seed, "lifecycle", 0);
    let (mut plan, mut at) = (Plan::calm(SimTime::secs(12)), 100);
    while at < 11_000 {
        let turn = match rng.below(6) {
            0 | 1 => LifecycleOp::Leads,
            2 | 3 => LifecycleOp::Stops,
            4 => LifecycleOp::Leader(rng.below(4) as u8),
            _ => LifecycleOp::Whole(rng.below(2) == 0),
        };
        plan = plan.op(SimTime::ms(at), 0, turn);
        at += rng.below(1_200) >> rng.below(8);
    }
    (Lifecycle::default(), plan)
}
