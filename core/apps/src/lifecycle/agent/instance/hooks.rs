//! Tells an instance's [`HookRunner`] what has happened, and requests the hooks that are due.

use quorate_machine::Cx;

use super::lock::LockState;
use super::{Instance, InstanceContext};
use crate::definition::hooks::{HookRunner, Observation};
use crate::lifecycle::agent::Event;
use crate::lifecycle::desired_state::Duty;
use crate::placement::explain;
use crate::record::State;

impl Instance {
    pub(super) fn run_hooks(&mut self, duty: Duty, here: &mut InstanceContext<'_>) {
        let InstanceContext { view, name, cx: Cx { me, now, .. }, .. } = *here;
        let Some(hooks) = view.app(name).and_then(|app| app.definition.hooks.as_ref()) else {
            self.hooks = HookRunner::default();
            return;
        };

        let is_up = self.activation.is_up() && !self.is_spare;
        let others =
            view.reports(name).filter(|(node, it)| *node != me && it.state == State::Ready);
        let obstacle = || {
            let judged = explain(view, name).into_iter().find(|it| it.node == me)?;
            judged.reasons.into_iter().find(|it| it.bars).map(|it| it.text)
        };
        let seen = Observation {
            me,
            now,
            is_up,
            elsewhere: others.filter_map(|(node, it)| Some((it.token?, node))).max(),
            token: if let LockState::Holder { token } = self.lock { token } else { 0 },
            target: view.table(name).first().map(|id| id.0).filter(|_| duty == Duty::GiveWay),
            misplaced: (is_up && view.is_up(me) && !hooks.misplaced.is_empty())
                .then(obstacle)
                .flatten(),
        };

        let due = self.hooks.poll(hooks, seen).into_iter();
        here.out.extend(due.map(|invocation| Event::Hook { app: name.clone(), invocation }));
    }
}
