//! The status that an instance publishes.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::stop::Stopping;
use super::{Event, Instance, InstanceContext, LockState};
use crate::definition::Definition;
use crate::lifecycle::desired_state::{Duty, waits_for};
use crate::record::{AWAITING_TRAFFIC, Details, PROBATION, Report, State, View};
use crate::update::is_withheld;
use crate::values::Mode;

impl Instance {
    /// Publishes the instance's status if it has changed.
    pub(super) fn publish_report(&mut self, duty: Duty, here: &mut InstanceContext<'_>) {
        let current_app =
            here.view.app(here.name).filter(|app| app.runs() && app.build == self.build);
        self.gave_up_on_build =
            self.health.is_given_up() && current_app.is_some() && !here.stopping;

        let mut report = self.report(duty, here);
        let alike = |new: &Report, old: &Report| {
            let at = Report { since_ms: old.since_ms, ..new.clone() };
            at == *old
        };
        if let (Some(new), Some(old)) = (&mut report, &self.report) {
            if new.state == old.state {
                new.since_ms = old.since_ms;
            }
            if alike(new, old) {
                return;
            }
        }

        if report != self.report {
            self.report.clone_from(&report);
            here.out.push_back(Event::Report { app: here.name.clone(), report });
        }
    }

    /// Returns whether an instance that has been given up should still be reported as failed.
    ///
    /// The placer skips a node that reports a failure, so a permanent report would prevent any
    /// retry. The report therefore lasts only for the backoff and, if the node campaigns right
    /// after that, until the campaign is answered. The exception is a singleton with placement
    /// preferences that is ready elsewhere: it must not be moved back to a preferred node only to
    /// fail there again.
    fn reports_failure(&self, here: &InstanceContext<'_>) -> bool {
        // Use the latest definition, because placement constraints change without a restart.
        let app = here.view.app(here.name);
        bug!(rests_go_by_old_wishes => let app = None);
        let Definition { place, mode, .. } = app.map_or(&*self.definition, |app| &app.definition);
        let chooses = *mode == Mode::Singleton && place.prefer.len() + place.avoid.len() > 0;
        let mut reports = here.view.reports(here.name);
        if chooses && reports.any(|(node, it)| node != here.cx.me && it.state == State::Ready) {
            return true;
        }

        let has_failed = self.report.as_ref().is_some_and(|report| report.state == State::Failed);
        let campaigns = matches!(self.lock, LockState::Candidate { queued: false, .. });
        self.health.until().is_some() || has_failed && campaigns
    }

    /// Why a ready program does not count as stable; empty if it does.
    fn instability(&self, view: &View) -> String {
        let cause =
            self.check_error.clone().or_else(|| self.monitor.problem(&self.definition.health));
        match (cause, self.probation) {
            (Some(cause), _) => format!("{}: {cause}", crate::record::FAILED_CHECK),
            (None, Some(_)) if self.health.failures() > 0 => {
                format!("restarted after a failure: {}", self.last_failure)
            }
            (None, Some(_)) => PROBATION.into(),
            (None, None) if is_withheld(view, &self.definition) => AWAITING_TRAFFIC.into(),
            (None, None) => String::new(),
        }
    }

    fn report(&self, duty: Duty, here: &InstanceContext<'_>) -> Option<Report> {
        let runs = matches!(duty, Duty::Run { .. });
        let token = match self.lock {
            LockState::Holder { token } | LockState::Ending { token, .. } => Some(token),
            _ => None,
        };

        let mut priority = None;
        let mut why = self.last_failure.clone();
        let state = if self.activation.is_up() {
            why = self.instability(here.view);
            State::Ready
        } else if self.activation.is_falling()
            || self.activation.is_rewinding()
            || self.is_stop_blocked()
        {
            State::Stopping
        } else if !self.activation.is_down() {
            if let Some(cause) = self.check_error.as_ref().filter(|_| why.is_empty()) {
                why = format!("not ready yet: {cause}");
            }
            State::Starting
        } else if self.gave_up_on_build && self.reports_failure(here) {
            State::Failed
        } else if !runs {
            return None;
        } else if self.health.until().is_some() {
            State::Pausing
        } else if self.awaits_turn {
            if why.is_empty() {
                why = "waiting for its turn, while its node starts other applications".into();
            }
            State::Starting
        } else if self.defers_until.is_some() || self.awaits_first {
            State::StandingBy
        } else if let LockState::Behind { .. } = self.lock {
            why = "its database replica is not caught up, so it cannot take over".into();
            State::StandingBy
        } else if let LockState::Candidate { priority: lock_priority, queued: true } = self.lock {
            priority = Some(lock_priority);
            // The program may never run here again, which would clear the failure.
            if self.failure_expires.is_none() {
                why.clear();
            }
            State::StandingBy
        } else if let Some(other) =
            here.view.app(here.name).and_then(|app| waits_for(here.view, app))
            && (token.is_some() || self.lock == LockState::Aside)
        {
            why = format!("waiting for `{other}`, which is not ready on any node");
            State::Waiting
        } else {
            return None;
        };

        let stop = self.stop.as_ref().filter(|_| !self.definition.database.is_empty());
        let details = Details {
            checks: self.monitor.statuses.clone(),
            hook: self.hooks.warning(),
            obstacles: if state == State::StandingBy { self.obstacles.clone() } else { Vec::new() },
            in_artifact: self.in_artifact.clone().filter(|_| state == State::Ready),
            transfer: self.ring.transfer_status(),
            is_transfer_failing: self.ring.is_transfer_failing(),
            is_lapsing: matches!(self.lock, LockState::Ending { is_lapsing: true, .. }),
            stop: stop.map_or_default(Stopping::describe),
            awaits_stops: !self.known_databases.is_empty(),
            is_stop_blocked: stop.is_some_and(Stopping::has_failed_again) || self.is_stop_blocked(),
            services: self.services.clone(),
        };
        let details = (details != Details::default()).then(|| details.into());

        let failures = self.health.failures();
        let since_ms = here.cx.wall.0;
        Some(Report { state, build: self.build, token, priority, failures, since_ms, why, details })
    }
}
