//! Stops a program, and passes the watchdog's reports about that on to the agent.

use std::time::Duration;

use quorate_core::apps::activation::stop::Progress;
use quorate_core::apps::lifecycle::agent::Command;
use quorate_core::apps::values::Name;
use quorate_replica_host::databases::volume::Barrier;
use quorate_runtime_tokio::task;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::Program;
use super::commands::Request;

/// Interval at which the watchdog learns how long a stopping program has waited for its volumes.
const WAIT_REPORT_INTERVAL: Duration = Duration::from_millis(50);

/// What the watchdog has reported about the end of its program.
#[derive(Clone, Debug, Default)]
pub(super) struct StopStatus {
    pub(super) is_extended: bool,
    pub(super) was_killed: bool,
    pub(super) has_exited: bool,
    /// How far the replication of its files has come, or empty.
    pub(super) replicated: String,
    pub(super) unsaved: Option<String>,
}

impl StopStatus {
    fn changes_since(&self, old: &StopStatus) -> Vec<Progress> {
        let mut changes = Vec::new();
        if self.is_extended && !old.is_extended {
            changes.push(Progress::Exiting);
        }
        if self.was_killed && !old.was_killed {
            changes.push(Progress::Killed);
        }
        if self.has_exited && !old.has_exited {
            changes.push(Progress::Saving);
        }
        if self.replicated != old.replicated {
            changes.push(Progress::Replicated(self.replicated.clone()));
        }
        if old.unsaved.is_none() {
            changes.extend(self.unsaved.clone().map(Progress::Unsaved));
        }
        changes
    }
}

impl Program {
    /// Stops the program gracefully as the agent's operation `run`, and waits until its watchdog has
    /// finished.
    pub(crate) async fn stop_and_report(
        &self,
        app: &Name,
        run: u64,
        agent: &mpsc::Sender<Command>,
    ) {
        let report = async |progress| {
            // The agent may have shut down.
            let _ = agent.send(Command::Stopping { app: app.clone(), run, progress }).await;
        };
        // Any other program keeps the agent's timeout, which also covers a watchdog that hangs, until it is
        // seen to save.
        if self.has_data {
            report(Progress::Exiting).await;
        }
        self.stop();
        let mut updates = self.status.clone();
        let mut reported = StopStatus::default();
        let _waits = self.barrier.clone().map(|barrier| {
            AbortOnDropHandle::new(task::spawn(report_waits(barrier, self.requests.clone())))
        });
        loop {
            let status = updates.borrow_and_update().clone();
            for progress in status.stop.changes_since(&reported) {
                report(progress).await;
            }
            reported = status.stop;
            if status.ended.is_some() || updates.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Keeps the time that the program waits for its volumes from counting against `stop_within`.
async fn report_waits(barrier: Barrier, requests: mpsc::Sender<Request>) {
    let before = barrier.waited();
    while requests.send(Request::Waited(barrier.waited() - before)).await.is_ok() {
        sleep(WAIT_REPORT_INTERVAL).await;
    }
}
