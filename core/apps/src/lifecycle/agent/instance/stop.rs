//! Follows an instance's stop until its data is on the replicas, and records how it ended.
//!
//! A planned stop keeps the lock for as long as some of the program's data is only on this node. If the
//! replication of that data fails, the program starts here again, because a start replicates what the
//! last run has left. The stop is then repeated. If the node loses its lease meanwhile, it campaigns
//! again for the same purpose, and the other nodes let it win. An operator can force a stop at any time.

use alloc::format;
use alloc::string::String;

use quorate_machine::{Input, Time};

use super::{Event, Instance, InstanceContext, LockState};
use crate::activation::stop::Progress;
use crate::activation::{self, Step};
use crate::lifecycle::desired_state::Duty;
use crate::record::App;
use crate::record::stop::Stop;
use crate::values::Mode;

/// Time for which the program runs between a failed stop and the next attempt, in milliseconds. The
/// first repetition is immediate, and later ones wait twice as long each time.
const RETRY_MS: u64 = 15_000;
const MAX_DOUBLINGS: u32 = 6;

/// A stop that is not over.
#[derive(Clone, Debug)]
pub(super) struct Stopping {
    record: Stop,
    /// Whether it was requested. After a failure of the program, another node may have to take over
    /// whatever is lost.
    is_planned: bool,
    /// When the program was last signalled.
    signalled: Time,
    has_exited: bool,
    /// Whether the host has taken the stop over, and so reports whether it kills the program.
    is_followed: bool,
    /// Whether the lease has run out since the stop began. The cluster may then be gone.
    has_lost_lease: bool,
    /// How far the replication of its files has come, or empty.
    replicated: String,
    /// Why the latest attempt to save its data has failed, even if a start has saved it since.
    failure: Option<String>,
    failures: u32,
    pub(super) retry_at: Option<Time>,
}

impl Stopping {
    fn on_killed(&mut self, lock: LockState) {
        self.record.was_killed = true;
        self.record.has_lapsed |= matches!(lock, LockState::Ending { .. });
        self.has_exited = true;
    }

    /// Returns whether the stop must not end, because some data is only on this node.
    fn is_unsaved(&self) -> bool {
        bug!(unsaved_data_is_handed_over => return false);
        self.is_planned && self.record.unsaved.is_some() && !self.record.is_forced
    }

    pub(super) fn has_failed_again(&self) -> bool {
        self.failure.is_some() && self.failures > 1
    }

    pub(super) fn describe(&self) -> String {
        let progress = match self.replicated.as_str() {
            "" => String::new(),
            replicated => format!(" ({replicated})"),
        };
        match &self.failure {
            Some(why) => format!("the replication of its last data has failed: {why}"),
            None if self.has_exited => {
                format!("it has exited, and its last data is being replicated{progress}")
            }
            None => format!("waiting for the program to exit{progress}"),
        }
    }
}

impl Instance {
    /// Notes that the program, which runs under `token`, is being signalled.
    pub(super) fn begin_stop(&mut self, token: u64, here: &mut InstanceContext<'_>) {
        if let Some(stop) = &mut self.stop {
            stop.signalled = here.cx.now;
            stop.has_exited = false;
            stop.is_followed = false;
            stop.failure = stop.record.unsaved.clone();
            return;
        }

        // The end of a lease is a failover, and the registry may be out of reach.
        if matches!(self.lock, LockState::Ending { .. }) {
            return;
        }

        let record = Stop { at_ms: here.cx.wall.0, token, ..Stop::default() };
        if !self.definition.database.is_empty() {
            write(Some(record.clone()), here);
        }
        self.stop = Some(Stopping {
            record,
            is_planned: self.failure.is_none(),
            signalled: here.cx.now,
            has_exited: false,
            is_followed: false,
            has_lost_lease: false,
            replicated: String::new(),
            failure: None,
            failures: 0,
            retry_at: None,
        });
    }

    /// Handles the host's report about the undo operation `run`.
    pub(crate) fn on_stopping(
        &mut self,
        run: u64,
        progress: Progress,
        here: &mut InstanceContext<'_>,
    ) {
        if self.activation.undoing(run).is_none() {
            return;
        }
        // A failover keeps its timeout: the program may be waiting for this node's own hung disk.
        let Some(stop) = &mut self.stop else { return };
        self.activation.lift_timeout();

        match progress {
            Progress::Exiting => stop.is_followed = true,
            Progress::Killed => stop.on_killed(self.lock),
            Progress::Saving => stop.has_exited = true,
            Progress::Replicated(text) => stop.replicated = text,
            Progress::Unsaved(why) => {
                stop.failure = Some(why.clone());
                stop.record.unsaved = Some(why);
                stop.failures += 1;
            }
        }
        bug!(last_capture_has_a_timeout => if stop.has_exited {
            let by = Some(stop.signalled.after_ms(self.definition.stop_within.0));
            self.drive(Input::Command(activation::Command::Down { by }), here);
        });
    }

    /// Notes that the undo operation `run` is ended by force.
    pub(super) fn on_halt(&mut self, run: u64) {
        if let Some(stop) = &mut self.stop
            && self.activation.undoing(run) == Some(Step::Start)
            && !stop.has_exited
            && !stop.is_followed
        {
            stop.on_killed(self.lock);
        }
    }

    /// Notes that a start has replicated whatever the previous run had left.
    pub(super) fn on_data_saved(&mut self, now: Time) {
        if let Some(stop) = &mut self.stop
            && stop.record.unsaved.take().is_some()
        {
            let doublings = stop.failures.checked_sub(2).map(|it| it.min(MAX_DOUBLINGS));
            stop.retry_at = doublings.map(|it| now.after_ms(RETRY_MS << it));
        }
    }

    pub(crate) fn force_all_stops(&mut self) {
        self.is_forced = true;
    }

    /// Returns whether the lock must be kept, because the data of a planned stop is only on this node.
    pub(super) fn has_unsaved_data(&self) -> bool {
        matches!(self.lock, LockState::Holder { .. })
            && self.stop.as_ref().is_some_and(Stopping::is_unsaved)
    }

    /// Returns whether the program is down, and has to start here again to replicate its data.
    pub(super) fn is_stop_blocked(&self) -> bool {
        self.activation.is_down() && self.stop.as_ref().is_some_and(Stopping::is_unsaved)
    }

    /// Advances the stop, and returns the duty that applies until it can be completed.
    pub(super) fn reconcile_stop(&mut self, duty: Duty, here: &mut InstanceContext<'_>) -> Duty {
        if let Some(stop) = &mut self.stop {
            let is_requested = here.view.stops(here.name).any(|(node, it)| {
                node == here.cx.me && it.at_ms == stop.record.at_ms && it.is_forced
            });
            stop.record.is_forced |= is_requested || self.is_forced;
            stop.has_lost_lease |= matches!(self.lock, LockState::Ending { .. });
            stop.retry_at.take_if(|at| *at <= here.cx.now || stop.record.is_forced);

            // The node has won the lock again, and its stop continues under the new token.
            if let LockState::Holder { token } = self.lock
                && token > stop.record.token
                && !here.view.is_superseded(here.name, stop.record.token)
            {
                stop.record.token = token;
                write(Some(stop.record.clone()), here);
            }
        }

        // A forced stop or the end of the lease shortens a deactivation that is in progress.
        let by = match self.lock {
            _ if self.stop.as_ref().is_some_and(|it| it.record.is_forced) => Some(here.cx.now),
            LockState::Ending { by, .. } => Some(by),
            _ => None,
        };
        if by.is_some() && self.activation.is_falling() {
            self.drive(Input::Command(activation::Command::Down { by }), here);
        }

        let Some(stop) = &self.stop else { return duty };
        let may_start = !(here.stopping && stop.has_lost_lease)
            && here.view.app(here.name).is_some_and(App::runs);
        let is_waiting = stop.is_unsaved() || stop.retry_at.is_some();
        let is_over = match self.activation.is_down() {
            true if !stop.is_unsaved() => true,
            // Another node has started the program without that data.
            true if here.view.is_superseded(here.name, stop.record.token) => true,
            true => !may_start && !self.has_unsaved_data(),
            // The program runs again, and stays: it was only restarted, or the request was withdrawn.
            false => {
                stop.record.unsaved.is_none()
                    && !self.activation.is_falling()
                    && !self.must_stop(duty, here)
            }
        };

        if is_over {
            self.end_stop(here);
        } else if is_waiting && may_start {
            return Duty::Run { priority: 0, renews: false };
        }
        duty
    }

    /// Handles the cases in which an ordinary start cannot replicate what a stop has left, and returns
    /// whether one applies.
    pub(super) fn retries_stop(&mut self, app: &App, here: &mut InstanceContext<'_>) -> bool {
        let LockState::Holder { token } = self.lock else { return false };
        if !self.has_unsaved_data() {
            return false;
        }

        // A replica that has failed, as on a full disk, is reopened, and then needs a new fencing token.
        // The other nodes leave the lock to this one while it reports that its stop is blocked.
        if core::mem::take(&mut self.prerequisite_failed) {
            self.release(here);
            return true;
        }

        // Other databases need another fencing token, so the previous version has to save its data.
        let has_other_databases = app.definition.database != self.definition.database;
        if has_other_databases && self.health.until().is_none() {
            let way = self.definition.way();
            self.drive(Input::Command(activation::Command::Up { token, way }), here);
        }
        has_other_databases
    }

    fn end_stop(&mut self, here: &mut InstanceContext<'_>) {
        let Some(Stopping { record, is_planned, .. }) = self.stop.take() else { return };

        // A failure has a report of its own, and a removed application has no status.
        let is_notable = (record.was_killed || record.unsaved.is_some())
            && is_planned
            && here.view.app(here.name).is_some();
        let token = record.token;
        let is_recorded = here.view.stops(here.name).any(|(node, _)| node == here.cx.me);
        if is_notable || is_recorded || !self.definition.database.is_empty() {
            write(is_notable.then_some(Stop { is_over: true, ..record }), here);
        }

        if is_planned && self.definition.mode == Mode::Singleton {
            let earlier = here
                .view
                .stops(here.name)
                .filter(|(node, it)| *node != here.cx.me && it.token < token);
            let delete = |(node, _)| Event::RecordStop { app: here.name.clone(), node, stop: None };
            here.out.extend(earlier.map(delete));
        }
    }
}

fn write(stop: Option<Stop>, here: &mut InstanceContext<'_>) {
    here.out.push_back(Event::RecordStop { app: here.name.clone(), node: here.cx.me, stop });
}
