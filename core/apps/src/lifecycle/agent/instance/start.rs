//! Takes an instance that is down to its next start: chooses the version, gets the lock, and plans the
//! steps.

use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::Input;

use super::lock::LockState;
use super::{Instance, InstanceContext};
use crate::activation::{self, Planned, Step};
use crate::definition::Definition;
use crate::lifecycle::agent::Event;
use crate::lifecycle::desired_state::{Duty, waits_for};
use crate::lifecycle::health::Health;
use crate::record::Key;
use crate::ring::registry::RingKey;
use crate::update::{Trial, is_surplus};
use crate::values::Mode;

/// Time that the placer gets to drop a node from a pool after a rollback, in milliseconds.
const PLACER_MS: u64 = 5_000;

impl Instance {
    /// Moves a deactivated instance towards its desired state: campaigns, releases the lock, or
    /// starts activation.
    pub(super) fn reconcile_inactive(&mut self, duty: Duty, here: &mut InstanceContext<'_>) {
        let (Duty::Run { priority, .. }, Some(app)) = (duty, here.view.app(here.name)) else {
            return self.leave(here);
        };
        if self.retries_stop(app, here) {
            return;
        }

        // A failed instance of the new version keeps its build, so that the placer sees the failure.
        let is_held_back =
            |it: &Trial<'_>| it.holds_back(here.cx.me) && self.build < it.update.build;
        let (definition, build) = match Trial::of(here.view, here.name).filter(is_held_back) {
            Some(trial) => (&trial.update.previous, trial.update.previous_build),
            None => (&app.definition, app.build),
        };
        if self.awaits_placer(here) {
            return;
        }
        if self.build != build {
            self.build = build;
            self.health = Health::default();
            self.last_failure.clear();
        }

        if self.health.is_given_up() && self.health.until().is_some() {
            // Release the lock so that other nodes can try.
            return self.leave(here);
        }
        if self.campaign_mode != app.definition.mode && self.lock != LockState::Aside {
            return self.leave(here);
        }
        if self.leaves_for_databases(&app.definition, here) {
            return;
        }

        // A spare leaves the queue first, because its program could not use a lock that it won later.
        self.is_spare = here.view.spare(here.name) == Some(here.cx.me)
            && !matches!(self.lock, LockState::Holder { .. });
        let token = match self.lock {
            _ if app.definition.mode == Mode::Pool => 0,
            LockState::Aside if self.is_spare => 0,
            _ if self.is_spare => return self.leave(here),
            LockState::Holder { .. } if core::mem::take(&mut self.prerequisite_failed) => {
                return self.leave(here);
            }
            LockState::Holder { .. } if self.passes_lock_on(here) => {
                self.passed_on = Some(here.cx.now);
                return self.leave(here);
            }
            LockState::Holder { .. } if here.gathering.defers(here.view, here.name, here.cx.me) => {
                self.awaits_first = true;
                return self.leave(here);
            }
            LockState::Holder { token } => token,
            LockState::Aside if self.awaits_first => return,
            LockState::Aside => return self.campaign(app.definition.mode, priority, here),
            LockState::Candidate { priority: current, .. }
            | LockState::Behind { priority: current }
                if current == priority =>
            {
                return;
            }
            LockState::Leaving => return,
            LockState::Candidate { .. } | LockState::Behind { .. } | LockState::Ending { .. } => {
                return self.leave(here);
            }
        };

        if self.health.until().is_some() || waits_for(here.view, app).is_some() {
            return;
        }
        // A program without a lease has none to lose, and must start even without a quorum.
        self.awaits_turn = self.lock != LockState::Aside && !here.starts.take_turn(here.cx.now);
        if !self.awaits_turn {
            self.activate(definition, token, here);
        }
    }

    fn campaign(&mut self, mode: Mode, priority: u8, here: &mut InstanceContext<'_>) {
        self.lock = LockState::Candidate { priority, queued: false };
        self.campaign_mode = mode;

        let name = match mode {
            Mode::Ring => Key::Ring(here.name.clone(), RingKey::Seat(here.cx.me)),
            Mode::Singleton | Mode::Pool => Key::App(here.name.clone()),
        };
        let app = here.name.clone();
        let ttl_ms = self.ttl_ms(here);
        here.out.push_back(Event::Campaign { app, name, priority, ttl_ms });
    }

    fn activate(&mut self, definition: &Definition, token: u64, here: &mut InstanceContext<'_>) {
        self.definition = Arc::new(definition.clone());
        let way = self.plan_steps(here);
        self.drive(Input::Command(activation::Command::Up { token, way }), here);
    }

    /// Returns the steps of the instance's definition, with the timeouts of a deploy that is trying it.
    pub(super) fn plan_steps(&mut self, here: &InstanceContext<'_>) -> Vec<Planned> {
        let trial = Trial::of(here.view, here.name).filter(|it| self.build >= it.update.build);
        self.ready_within = trial.and_then(|it| it.update.terms?.ready_within);
        let mut way = self.definition.way();
        for planned in way.iter_mut().filter(|it| it.step == Step::Ready) {
            planned.up_ms = self.ready_within.map_or(planned.up_ms, |within| within.0);
        }
        way
    }

    /// Returns whether a spare node of an aborted update starts nothing yet. The placer is about to
    /// drop it, unless the nodes with the proven version have become ineligible.
    fn awaits_placer(&mut self, here: &InstanceContext<'_>) -> bool {
        bug!(spares_start_the_old_version => return false);
        if !is_surplus(here.view, here.name, here.cx.me, self.build) {
            return false;
        }
        if self.surplus_build.replace(self.build) != Some(self.build) {
            self.health.pause(here.cx.now.after_ms(PLACER_MS));
        }
        self.health.until().is_some()
    }
}
