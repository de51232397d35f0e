//! What the registry asks of a node about one application, as far as the node has heard.

use quorate_core::apps::placement::explain;
use quorate_core::apps::record::{Report, State};
use quorate_core::apps::words::{Id, Mode, Name};

use super::Known;

fn is_stable(report: &Report) -> bool {
    report.state == State::Ready && report.why.is_empty()
}

impl Known<'_> {
    pub(super) fn place(&self) -> Option<usize> {
        self.view.table(self.name).iter().position(|id| id.0 == self.cx.me)
    }

    /// With which priority the node stands for the name, if it is in the table.
    pub(super) fn priority(&self) -> Option<u8> {
        let is_single = self.app?.definition.mode == Mode::Singleton;
        self.place().map(|place| if is_single { u8::MAX - place as u8 } else { 0 })
    }

    /// What has to be ready somewhere before it starts, and is not.
    pub(super) fn awaited(&self) -> Option<&Name> {
        let is_ready = |name| self.view.reports(name).any(|(_, it)| it.state == State::Ready);
        self.app?.definition.after.iter().find(|other| !is_ready(other))
    }

    /// A pool takes up a build one node after the other, the oldest build first; who does not do its work is not missed.
    pub(super) fn has_its_turn(&self) -> bool {
        let (table, Some(place)) = (self.view.table(self.name), self.place()) else { return false };
        let report = |id: &Id| self.view.report(self.name, id.0);
        let Some(own) = report(&table[place]).filter(|it| it.state == State::Ready) else {
            return true;
        };
        // A ring's table leaves out a node that has given up, which is missed all the same.
        let has_room = self.app.is_some_and(|app| {
            app.definition.mode == Mode::Ring && table.len() < app.definition.instances()
        });
        let eligible = || explain(self.view, self.name).into_iter().filter(|it| it.score.is_some());
        if has_room && eligible().any(|it| !table.contains(&Id(it.node))) {
            return false;
        }
        table.iter().enumerate().filter(|(at, _)| *at != place).all(|(at, id)| match report(id) {
            Some(it) if it.build > own.build => is_stable(it),
            Some(it) => it.state == State::Ready && it.build == own.build && at > place,
            None => false,
        })
    }

    /// The latest build, if some node reports that it failed there.
    pub(super) fn failed_build(&self) -> Option<u64> {
        let build = self.view.app(self.name)?.build;
        let mut reports = self.view.reports(self.name);
        reports
            .any(|(_, it)| it.build == build && it.failures > 0 && !is_stable(it))
            .then_some(build)
    }

    pub(super) fn is_stable_somewhere(&self, build: u64) -> bool {
        self.view.reports(self.name).any(|(_, it)| it.build == build && is_stable(it))
    }

    /// "Who gives way, and when."
    pub(super) fn is_relieved(&self, mode: Mode) -> bool {
        let (table, me) = (self.view.table(self.name), self.cx.me);
        let report = |id: &Id| self.view.report(self.name, id.0);
        match mode {
            Mode::Singleton => {
                let waits = |it: &Report| it.priority == Some(u8::MAX);
                let is_told = self.view.placed(self.name).is_some_and(|it| it.from == Some(Id(me)));
                is_told
                    && self.place() != Some(0)
                    && table.first().and_then(report).is_some_and(waits)
            }
            Mode::Pool => {
                let own = report(&Id(me)).map_or(0, |it| it.build);
                let is_ready = |id| match report(id) {
                    Some(it) if it.build > own => is_stable(it),
                    other => other.is_some_and(|it| it.state == State::Ready),
                };
                self.place().is_none() && !table.is_empty() && table.iter().all(is_ready)
            }
            Mode::Ring => {
                let mut owners = self.view.ring(self.name).into_iter().flat_map(|it| it.owners());
                self.place().is_none() && !owners.any(|(_, owner)| owner.node.0 == me)
            }
        }
    }
}
