//! Runs an application's [`Deployer`] on the placer's node.
//!
//! A change is decided on the mirror, confirmed by a linearizable read, and written by compare-and-swap.

use alloc::vec::Vec;

use quorate_apps::deploy::{Change, Deployer, Moment, Next, Staged};
use quorate_apps::record::update::Phase;
use quorate_apps::record::{Key, View};
use quorate_apps::update::Trial;
use quorate_cluster::registry::{Item, Reply};
use quorate_machine::{NodeId, Time};

use crate::RETRY_MS;
use crate::io::{Io, Shared, wrong_output};
use crate::message::{Notice, Output, Task};
use crate::registry::{List, write_change};

#[derive(Clone, Debug, Default)]
pub(crate) struct Deploys {
    deployer: Deployer,
    /// The tasks that fetch a version: the ticket, the deploy's number, and the node.
    stages: Vec<(u64, u64, NodeId)>,
    request: Request,
}

#[derive(Clone, Debug, Default)]
enum Request {
    #[default]
    None,
    NotBefore(Time),
    Reading(List),
    Writing(u64, Option<Notice>),
}

impl Deploys {
    pub(crate) fn poll(&mut self, io: &mut Io<'_>, shared: &Shared<'_>) {
        // The mirror may show the change before its write is answered.
        if let Request::Writing(ticket, notice) = &self.request {
            let Some(answer) = io.port.answer(*ticket) else { return self.collect_stages(io) };
            let is_written = matches!(answer, Ok(Reply::Txn { held: true, .. }));
            notice.iter().filter(|_| is_written).for_each(|notice| io.notice(notice.clone()));
            self.request = pause(io);
        }

        if !shared.is_placer {
            self.deployer = Deployer::default();
            self.request = Request::None;
            return self.collect_stages(io);
        }

        self.collect_stages(io);
        let is_due = self.advance(io, shared.view);
        self.collect_stages(io);

        match &mut self.request {
            Request::NotBefore(at) if !io.reached(*at) => {}
            Request::None | Request::NotBefore(_) if is_due => {
                self.request = Request::Reading(List::app(io.port, io.app));
            }
            Request::Reading(list) => {
                let Some(answer) = list.poll(io.port) else { return };
                let write = answer.ok().and_then(|(at, items)| self.write(io, shared, at, &items));
                self.request = write.unwrap_or_else(|| pause(io));
            }
            Request::None | Request::NotBefore(_) => self.request = Request::None,
            Request::Writing(..) => {}
        }
    }

    /// Passes on the results of the nodes, and cancels the tasks of a deploy that no longer fetches.
    fn collect_stages(&mut self, io: &mut Io<'_>) {
        self.stages.retain(|&(ticket, number, node)| {
            if self.deployer.fetching() != Some(number) {
                io.cancel(ticket);
                return false;
            }
            let staged = match io.result(ticket) {
                None => return true,
                Some(Ok(Output::Done)) => Staged::Done,
                Some(Ok(Output::Unreachable(why))) => Staged::Unreachable(why),
                Some(Ok(other)) => wrong_output(&other),
                Some(Err(why)) => Staged::Failed(why),
            };
            self.deployer.on_staged(number, node, staged);
            false
        });
    }

    /// Performs the deployer's next action on the mirror's `view`. Returns whether that is a write.
    fn advance(&mut self, io: &mut Io<'_>, view: &View) -> bool {
        match self.deployer.next(&moment(io, view, 0, view)) {
            Next::Write(_) => return true,
            Next::Wait(until) => until.into_iter().for_each(|at| _ = io.reached(at)),
            Next::Stage(number, definition, nodes) => {
                let start = |node| (io.start(Task::Stage(node, definition.clone())), number, node);
                self.stages.extend(nodes.into_iter().map(start));
            }
            other => unreachable!("the supervisor does not know the action {other:?}"),
        }
        false
    }

    /// Starts writing the change that follows from `items`, which were read at `revision`.
    fn write(
        &self,
        io: &mut Io<'_>,
        shared: &Shared<'_>,
        revision: u64,
        items: &[Item],
    ) -> Option<Request> {
        let key = Key::App(io.app.clone()).text();
        let previous = items.iter().find(|item| item.key == key.as_bytes())?.mod_revision;
        let view = io.decoded.list(items).clone();

        // The deployer follows the mirror. A view from the future would make it forget its timers.
        let mut ahead = self.deployer.clone();
        let moment = moment(io, &view, revision, shared.view);
        let Next::Write(change) = ahead.next(&moment) else { return None };

        let ticket = io.port.change(write_change(&change, previous, revision));
        Some(Request::Writing(ticket, verdict(&view, &change)))
    }
}

fn moment<'a>(io: &Io<'a>, view: &'a View, revision: u64, cluster: &'a View) -> Moment<'a> {
    Moment { name: io.app, view, revision, cluster, now: io.now(), wall_ms: io.wall_ms }
}

/// Waits for the mirror to catch up, or for the cluster to recover.
fn pause(io: &mut Io<'_>) -> Request {
    Request::NotBefore(io.after_ms(RETRY_MS))
}

/// Returns what to log if `change` ends a trial or rolls a version back.
fn verdict(view: &View, change: &Change) -> Option<Notice> {
    let update = change.app.as_ref()?.1.as_ref()?;
    let was_on_trial =
        Trial::of(view, &change.name).is_some_and(|it| it.update.build == update.build);
    match update.phase {
        Phase::Aborted => Some(Notice::RolledBack(update.failure.clone())),
        Phase::Complete if was_on_trial => Some(Notice::UpdatePassed),
        _ => None,
    }
}
