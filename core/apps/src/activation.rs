//! Activation and deactivation: the ordered steps that start a program on a node and stop it again.
//!
//! A singleton cannot simply be started. Its database must first be fenced against the previous
//! primary and caught up, and its virtual IP must not move until the program responds. Each of
//! these is a [`Step`], and steps run in declaration order. A definition without a database or a
//! virtual IP has fewer steps.
//!
//! **Activation** runs one step at a time, each with a timeout. **Deactivation** undoes the steps
//! in reverse order, so that no client is routed to a program that has exited and no running
//! program loses its database. Steps that leave no state behind ([`Step::leaves`]) are not undone.
//!
//! **Failures.** A step that fails or times out may be partly done, so it is undone like the steps
//! before it. A deactivation that is requested in the middle of a step cancels that step and undoes
//! it too.
//!
//! **Forced stop.** A step that cannot be undone within its timeout is stopped by force
//! ([`Event::Halt`]), and the state machine *waits for that without a timeout*: a node may release
//! the lock only when it knows that nothing is left running. If the node hangs and this cannot be
//! confirmed, the lock is not released. The lock then expires with its lease, by which time the
//! watchdog, using its own clock, has killed the program.
//!
//! **Rewinding.** [`Command::Rewind`] undoes only the steps after a given one, and [`Command::Resume`]
//! performs them again. A step that fails then is undone only that far too. A stack replaces services
//! in this way.
//!
//! **No timeout for data.** The host can lift the timeout of an undo that saves data ([`stop`]). Only
//! the deadline of [`Command::Down`] then ends it by force.
//!
//! The order prevents specific failures. A program that writes before its replicas follow loses its
//! first commits in a crash. A virtual IP that moves before the program responds causes refused
//! connections for clients that would otherwise have retried.
//!
//! Like [`hooks`](../../quorate_cluster/hooks/index.html), this state machine has no messages and
//! no records.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::{Cx, Effects, Input, Machine, Never, Time};

use crate::values::Span;

pub mod stop;

/// The deadline of an undo whose timeout was lifted.
const NEVER: Time = Time(u64::MAX);

/// A step of activation. Steps run in declaration order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Step {
    /// Fences the database, so that writers with an older fencing token are rejected.
    Seal,
    /// Brings the local replica up to date with every acknowledged commit.
    CatchUp,
    /// Starts replicating new commits to the other replicas.
    Replicate,
    /// Fetches the program's artifact and decrypts its secrets. It follows the database steps: if it
    /// failed before them, no in-sync set would record that this node has the only database.
    Prepare,
    /// Starts the program.
    Start,
    /// Makes a stack's containers those of its version. Undoing this step leaves them running.
    Services,
    /// Waits until the program is ready.
    Ready,
    /// Assigns the virtual IP to this node.
    Address,
    /// Registers the instance for service discovery.
    Publish,
    /// Takes the instance's share of a ring's partitions. Undoing this step hands them over.
    Own,
}

impl Step {
    /// Returns whether this step leaves state behind that deactivation must undo.
    #[must_use]
    pub fn leaves(self) -> bool {
        !matches!(self, Step::Prepare | Step::Seal | Step::CatchUp | Step::Ready)
    }

    /// Returns a human-readable description of this step, for timeout messages.
    #[must_use]
    pub fn doing(self) -> &'static str {
        match self {
            Step::Prepare => "fetching the artifact or image, and the secrets",
            Step::Seal => "fencing the previous database primary",
            Step::CatchUp => "catching up the database",
            Step::Replicate => "waiting for database replicas",
            Step::Start => "starting the program",
            Step::Services => "starting the services",
            Step::Ready => "waiting for readiness",
            Step::Address => "assigning the virtual IP",
            Step::Publish => "registering for service discovery",
            Step::Own => "waiting for the program to connect to QUORATE_RING",
        }
    }
}

/// An activation step with its timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Planned {
    /// The step to perform.
    pub step: Step,
    /// Timeout for performing the step, in milliseconds.
    pub up_ms: u64,
    /// Timeout for undoing the step, in milliseconds. After it, the step is stopped by force.
    pub down_ms: u64,
}

/// A command from the host or the parent state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Starts activation. Valid only while the program is fully deactivated.
    Up {
        /// The fencing token under which all steps run.
        token: u64,
        /// The steps to perform, in order.
        way: Vec<Planned>,
    },
    /// Starts deactivation. Valid in any state.
    Down {
        /// The time after which another node may start the program. Steps not undone by then are
        /// stopped by force.
        by: Option<Time>,
    },
    /// Reports that a requested operation has finished.
    Ended {
        /// The ID of the operation that finished.
        run: u64,
        /// Success, or the reason for the failure.
        result: Result<(), String>,
    },
    /// Undoes the steps after `to`, which must have succeeded. Not valid during a deactivation.
    Rewind {
        /// The last step that stays.
        to: Step,
    },
    /// Performs the remaining steps. Valid only after [`Event::Rewound`].
    Resume {
        /// All steps, of which those that have stayed must be the same as before.
        way: Vec<Planned>,
    },
}

/// A request or notification for the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Asks the host to perform a step.
    Do {
        /// The ID of this operation.
        run: u64,
        /// The step to perform.
        step: Step,
        /// The fencing token for the step.
        token: u64,
    },
    /// Asks the host to undo a step, which may have been performed fully, partly or not at all.
    Undo {
        /// The ID of this operation.
        run: u64,
        /// The step to undo.
        step: Step,
        /// The fencing token under which the step was performed.
        token: u64,
    },
    /// Asks the host to cancel a step in progress. The step's result will be ignored.
    Cancel {
        /// The ID of the operation to cancel.
        run: u64,
    },
    /// Asks the host to complete an undo operation by force. The operation finishes when nothing is
    /// left of the step.
    Halt {
        /// The ID of the undo operation.
        run: u64,
    },
    /// Activation is complete: all steps have succeeded.
    Risen {
        /// The fencing token of the activation.
        token: u64,
    },
    /// A step failed. The steps performed so far are undone next.
    Failed {
        /// The step that failed.
        step: Step,
        /// The reason for the failure.
        why: String,
    },
    /// Deactivation is complete: all steps have been undone.
    Fallen {
        /// The fencing token of the activation that was undone.
        token: u64,
    },
    /// The steps after the one in [`Command::Rewind`] have been undone.
    Rewound,
}

/// The state machine that activates and deactivates one program. See the [module](self).
#[derive(Clone, Debug, Default)]
pub struct Activation {
    steps: Vec<Planned>,
    token: u64,
    /// The ID of the latest operation. Invariant: no other is in progress.
    runs: u64,
    /// Invariant: the index of its step is in `kept..steps.len()`, and a step that is being undone
    /// [leaves](Step::leaves) state behind.
    stage: Stage,
    /// The number of steps that are not undone, from a rewind until the next deactivation.
    /// Invariant: it is zero while down, and positive while rewound.
    kept: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Down,
    /// The step at index `at` is being performed.
    Rising {
        at: usize,
        run: u64,
        until: Time,
    },
    Up,
    /// Only the kept steps are done.
    Rewound,
    /// The step at index `at` is being undone, and all later steps have been undone. If `until` is
    /// `None`, it is being stopped by force.
    Falling {
        at: usize,
        run: u64,
        until: Option<Time>,
        by: Option<Time>,
    },
}

impl Activation {
    /// Returns whether the program is fully deactivated.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.stage == Stage::Down
    }

    /// Returns whether all activation steps have succeeded.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.stage == Stage::Up
    }

    /// Returns whether deactivation is in progress.
    #[must_use]
    pub fn is_falling(&self) -> bool {
        matches!(self.stage, Stage::Falling { .. }) && self.kept == 0
    }

    /// Returns whether only the later steps are being undone.
    #[must_use]
    pub fn is_rewinding(&self) -> bool {
        matches!(self.stage, Stage::Falling { .. }) && self.kept > 0
    }

    /// Returns whether they have been undone.
    #[must_use]
    pub fn is_rewound(&self) -> bool {
        self.stage == Stage::Rewound
    }

    /// Returns whether `step` has succeeded, and is not about to be undone.
    #[must_use]
    pub fn has_passed(&self, step: Step) -> bool {
        let done = match self.stage {
            Stage::Down => 0,
            Stage::Rising { at, .. } => at,
            Stage::Up => self.steps.len(),
            Stage::Rewound | Stage::Falling { .. } => self.kept,
        };
        self.steps[..done].iter().any(|it| it.step == step)
    }

    /// Returns whether `step` is being performed.
    pub(crate) fn is_performing(&self, step: Step) -> bool {
        matches!(self.stage, Stage::Rising { at, .. } if self.steps[at].step == step)
    }

    /// Returns the step that the operation `run` is undoing.
    pub(crate) fn undoing(&self, run: u64) -> Option<Step> {
        match self.stage {
            Stage::Falling { at, run: current, .. } if current == run => Some(self.steps[at].step),
            _ => None,
        }
    }

    /// Lets the undo in progress take as long as it needs, unless it is already being forced.
    pub(crate) fn lift_timeout(&mut self) {
        if let Stage::Falling { until: Some(until), by, .. } = &mut self.stage {
            *until = by.unwrap_or(NEVER).max(*until);
        }
    }

    fn next_run(&mut self) -> u64 {
        self.runs += 1;
        self.runs
    }

    fn start_step(&mut self, now: Time, at: usize, fx: &mut dyn Effects<Activation>) {
        let token = self.token;
        let Some(Planned { step, up_ms, .. }) = self.steps.get(at).copied() else {
            self.stage = Stage::Up;
            return fx.emit(Event::Risen { token });
        };

        let run = self.next_run();
        self.stage = Stage::Rising { at, run, until: now.after_ms(up_ms.max(1)) };
        fx.emit(Event::Do { run, step, token });
    }

    /// Undoes the last step before index `top` that left state behind, or completes deactivation if
    /// there is none.
    fn undo_step(
        &mut self,
        now: Time,
        top: usize,
        by: Option<Time>,
        fx: &mut dyn Effects<Activation>,
    ) {
        let token = self.token;
        let left = &self.steps[..top];
        let last = left.iter().rposition(|planned| planned.step.leaves());
        bug!(undone_from_the_first => let last = left.iter().position(|it| it.step.leaves()));

        if self.kept > 0 && last.is_none_or(|at| at < self.kept) {
            self.stage = Stage::Rewound;
            return fx.emit(Event::Rewound);
        }
        let Some(at) = last else {
            self.stage = Stage::Down;
            return fx.emit(Event::Fallen { token });
        };

        let Planned { step, down_ms, .. } = self.steps[at];
        let own = now.after_ms(down_ms.max(1));
        // A deadline must be in the future after a tick, even when no time is left.
        let until = by.map_or(own, |by| by.min(own)).max(now.after_us(1));
        let run = self.next_run();
        self.stage = Stage::Falling { at, run, until: Some(until), by };
        fx.emit(Event::Undo { run, step, token });
    }

    fn on_step_failed(
        &mut self,
        now: Time,
        at: usize,
        why: String,
        fx: &mut dyn Effects<Activation>,
    ) {
        fx.emit(Event::Failed { step: self.steps[at].step, why });
        let top = at + 1;
        bug!(half_done_steps_stay => let top = at);
        self.undo_step(now, top, None, fx);
    }

    /// Begins to undo all but the first `kept` steps.
    fn on_down(
        &mut self,
        now: Time,
        kept: usize,
        by: Option<Time>,
        fx: &mut dyn Effects<Activation>,
    ) {
        let earlier = core::mem::replace(&mut self.kept, kept);
        match &mut self.stage {
            Stage::Down => {}
            Stage::Rewound if kept == earlier => {}
            Stage::Rewound => self.undo_step(now, earlier, by, fx),
            Stage::Up => self.undo_step(now, self.steps.len(), by, fx),
            Stage::Rising { at, run, .. } => {
                let (at, run) = (*at, *run);
                fx.emit(Event::Cancel { run });
                self.undo_step(now, at + 1, by, fx);
            }
            Stage::Falling { until, by: deadline, .. } => {
                *deadline = [*deadline, by].into_iter().flatten().min();
                if let (Some(until), Some(by)) = (until, by) {
                    *until = by.min(*until).max(now.after_us(1));
                }
            }
        }
    }

    fn halt(&mut self, now: Time, fx: &mut dyn Effects<Activation>) {
        let Stage::Falling { at, run, until, by } = &mut self.stage else { return };
        let (at, run, by) = (*at, *run, *by);
        *until = None;
        fx.emit(Event::Halt { run });
        bug!(force_counts_as_gone => self.undo_step(now, at, by, fx));
    }

    fn on_ended(
        &mut self,
        now: Time,
        run: u64,
        result: Result<(), String>,
        fx: &mut dyn Effects<Activation>,
    ) {
        match (self.stage, result) {
            (Stage::Rising { at, run: this, .. }, Ok(())) if this == run => {
                self.start_step(now, at + 1, fx);
            }
            (Stage::Rising { at, run: this, .. }, Err(why)) if this == run => {
                self.on_step_failed(now, at, why, fx);
            }
            (Stage::Falling { run: this, until: Some(_), .. }, Err(_)) if this == run => {
                self.halt(now, fx);
            }
            // After a forced stop, any result counts as done.
            (Stage::Falling { at, run: this, by, .. }, _) if this == run => {
                self.undo_step(now, at, by, fx);
            }
            // Ignore the result of a cancelled or superseded operation.
            _ => {}
        }
    }
}

impl Machine for Activation {
    type Message = Never;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let now = cx.now;
        match input {
            Input::Command(Command::Up { token, way }) => {
                assert!(self.is_down(), "activation must start from the deactivated state");
                assert!(
                    way.is_sorted_by(|a, b| a.step < b.step),
                    "steps must be in declaration order"
                );

                self.token = token;
                self.steps = way;
                self.start_step(now, 0, fx);
            }
            Input::Command(Command::Down { by }) => self.on_down(now, 0, by, fx),
            Input::Command(Command::Rewind { to }) => {
                assert!(self.has_passed(to), "only a step that has succeeded can stay");
                self.on_down(now, self.steps.partition_point(|it| it.step <= to), None, fx);
            }
            Input::Command(Command::Resume { way }) => {
                assert!(self.is_rewound(), "only a rewound activation can resume");
                let mut kept = self.steps[..self.kept].iter().zip(&way);
                assert!(kept.all(|(old, new)| old.step == new.step), "the kept steps must stay");
                self.steps = way;
                self.start_step(now, self.kept, fx);
            }
            Input::Command(Command::Ended { run, result }) => self.on_ended(now, run, result, fx),
            Input::Tick => match self.stage {
                Stage::Rising { at, run, until } if until <= now => {
                    fx.emit(Event::Cancel { run });
                    let Planned { step, up_ms, .. } = self.steps[at];
                    let why = format!("{} took longer than {}", step.doing(), Span(up_ms));
                    self.on_step_failed(now, at, why, fx);
                }
                Stage::Falling { until: Some(until), .. } if until <= now => self.halt(now, fx),
                _ => {}
            },
            Input::Message { message, .. } => match message {},
            Input::Start | Input::Link { .. } => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        match self.stage {
            Stage::Rising { until, .. } => Some(until),
            Stage::Falling { until, .. } => until.filter(|at| *at != NEVER),
            Stage::Down | Stage::Up | Stage::Rewound => None,
        }
    }

    fn check(&self) {
        if let Stage::Rising { at, run, .. } | Stage::Falling { at, run, .. } = self.stage {
            assert!(at < self.steps.len(), "the step index must be in range");
            invariant!(at >= self.kept, "a kept step is neither repeated nor undone");
            invariant!(run == self.runs, "only the latest operation is in progress");
        }

        match self.stage {
            Stage::Down => invariant!(self.kept == 0, "a deactivation keeps no step"),
            Stage::Rewound => invariant!(self.kept > 0, "a rewind keeps a step"),
            Stage::Falling { at, .. } => {
                invariant!(self.steps[at].step.leaves(), "only what leaves state is undone");
            }
            Stage::Rising { .. } | Stage::Up => {}
        }
    }
}

#[cfg(test)]
mod tests;
