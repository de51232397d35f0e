//! Completes or aborts the [trial](quorate_apps::update) of an update, on the placer's node.
//!
//! The timers are local, and start again when the placer changes. A verdict is reached on the
//! mirror, confirmed by a linearizable read, and written by compare-and-swap.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::record::Key;
use quorate_apps::record::update::Phase;
use quorate_apps::update::{Trial, roll_back};
use quorate_cluster::registry::{Item, Reply};
use quorate_machine::{NodeId, Time};

use crate::RETRY_MS;
use crate::io::{Io, Shared};
use crate::message::Notice;
use crate::registry::{List, write_update};

/// Watches the trial of one build.
#[derive(Clone, Debug)]
pub(crate) struct TrialMonitor {
    build: u64,
    started: Time,
    /// The stable instances, and since when they have been these.
    stable: (Vec<(NodeId, u64)>, Time),
    /// The first failure. Its report disappears if the instance is moved.
    failure: Option<String>,
    request: Request,
}

#[derive(Clone, Debug)]
enum Request {
    NotBefore(Time),
    Reading(List),
    Writing(u64, Notice),
}

impl TrialMonitor {
    pub(crate) fn poll(slot: &mut Option<TrialMonitor>, io: &mut Io<'_>, shared: &Shared<'_>) {
        // The mirror may show the verdict before its write is answered.
        if let Some(monitor) = slot
            && let Request::Writing(ticket, notice) = &monitor.request
        {
            let Some(answer) = io.port.answer(*ticket) else { return };
            if matches!(answer, Ok(Reply::Txn { held: true, .. })) {
                io.notice(notice.clone());
            }
            monitor.request = Request::NotBefore(io.after_ms(RETRY_MS));
        }
        let Some(trial) = Trial::of(shared.view, io.app).filter(|_| shared.is_placer) else {
            return *slot = None;
        };
        let (build, now) = (trial.update.build, io.now());
        slot.take_if(|monitor| monitor.build != build);
        let monitor = slot.get_or_insert_with(|| TrialMonitor {
            build,
            started: now,
            stable: (Vec::new(), now),
            failure: None,
            request: Request::NotBefore(now),
        });
        let has_verdict = monitor.verdict(io, trial).is_some();
        match &mut monitor.request {
            Request::NotBefore(at) if has_verdict && io.reached(*at) => {
                monitor.request = Request::Reading(List::app(io.port, io.app));
            }
            Request::Reading(list) => {
                let Some(answer) = list.poll(io.port) else { return };
                let write = answer.ok().and_then(|(at, items)| monitor.write(io, at, &items));
                monitor.request =
                    write.unwrap_or_else(|| Request::NotBefore(io.after_ms(RETRY_MS)));
            }
            Request::NotBefore(_) | Request::Writing(..) => {}
        }
    }

    /// Returns whether the new version has passed, or why it has failed, once that is known.
    fn verdict(&mut self, io: &mut Io<'_>, trial: Trial<'_>) -> Option<Result<(), String>> {
        self.failure = self.failure.take().or_else(|| trial.failure());
        if let Some(failure) = &self.failure {
            return Some(Err(failure.clone()));
        }
        let (stable, policy) = (trial.stable(), trial.policy);
        let (count, required) = (stable.len(), trial.required());
        if stable != self.stable.0 {
            self.stable = (stable, io.now());
        }
        if count >= required {
            bug!(trial_passes_unobserved => return Some(Ok(())));
            return io.reached(self.stable.1.after_ms(policy.observe.0)).then_some(Ok(()));
        }
        io.reached(self.started.after_ms(policy.within.0)).then(|| {
            let within = policy.within;
            Err(format!("{count} of {required} new instances were stable after {within}"))
        })
    }

    /// Starts writing the verdict, if it also holds for `items`, which were read at `revision`.
    fn write(&mut self, io: &mut Io<'_>, revision: u64, items: &[Item]) -> Option<Request> {
        let (view, key) = (io.decoded.list(items).clone(), Key::App(io.app.clone()).text());
        let trial = Trial::of(&view, io.app).filter(|trial| trial.update.build == self.build)?;
        let previous = items.iter().find(|item| item.key == key.as_bytes())?.mod_revision;
        let app = view.app(io.app)?;
        let ((app, update), notice) = match self.verdict(io, trial)? {
            Ok(()) => {
                let mut update = trial.update.clone();
                update.phase = Phase::Complete;
                ((app.clone(), update), Notice::UpdatePassed)
            }
            Err(why) => {
                (roll_back(app, trial.update, revision, why.clone()), Notice::RolledBack(why))
            }
        };
        Some(Request::Writing(io.port.change(write_update(&app, Some(&update), previous)), notice))
    }
}
