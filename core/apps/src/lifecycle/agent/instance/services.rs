//! Replaces a stack's services while its program, and so its unchanged containers, keep running.
//!
//! The activation is rewound to its `Start`, and resumed with the new version. If that version fails its
//! trial, the activation waits there for the placer's rollback, which is one more replacement. Anything
//! else stops the whole stack as usual.

use alloc::sync::Arc;

use quorate_machine::Input;

use super::{Instance, InstanceContext, LockState};
use crate::activation::{Command, Step};
use crate::lifecycle::desired_state::Duty;
use crate::lifecycle::health::Health;
use crate::record::App;
use crate::update::Trial;

impl Instance {
    /// Returns the application's record, if its build follows this instance's by a deploy or a rollback
    /// that only replaces services. A restart, a restore or the undo of a release command needs a new start,
    /// even with a deploy beside it.
    pub(super) fn next_services<'a>(
        &self,
        duty: Duty,
        here: &InstanceContext<'a>,
    ) -> Option<&'a App> {
        let app = here.view.app(here.name)?;
        let update = here.view.update(here.name)?;
        let follows = update.build == app.build && update.previous_build == self.build;
        let may_run = matches!(duty, Duty::Run { renews: true, .. })
            && matches!(self.lock, LockState::Holder { .. });
        let replaces = app.definition.continues_stack(&self.definition)
            && !app.definition.runs_like(&self.definition)
            && !here.view.has_open_attempt(here.name);
        (follows && may_run && replaces && self.activation.has_passed(Step::Start)).then_some(app)
    }

    pub(super) fn rewind(&mut self, here: &mut InstanceContext<'_>) {
        self.drive(Input::Command(Command::Rewind { to: Step::Start }), here);
    }

    /// Returns whether a stack runs a version that the placer rolls back if it fails.
    pub(super) fn has_services_on_trial(&self, here: &InstanceContext<'_>) -> bool {
        self.definition.stack.is_some()
            && self.activation.has_passed(Step::Start)
            && Trial::of(here.view, here.name).is_some_and(|it| it.update.build == self.build)
    }

    /// Decides what follows a rewind.
    pub(super) fn reconcile_rewound(&mut self, duty: Duty, here: &mut InstanceContext<'_>) {
        if let Some(app) = self.next_services(duty, here) {
            self.build = app.build;
            self.definition = Arc::new(app.definition.clone());
            self.health = Health::default();
            self.last_failure.clear();
        } else if self.have_services_failed {
            if !self.has_services_on_trial(here) || here.view.has_open_attempt(here.name) {
                self.deactivate(false, here);
            }
            return;
        }

        self.have_services_failed = false;
        let way = self.plan_steps(here);
        self.drive(Input::Command(Command::Resume { way }), here);
    }
}
