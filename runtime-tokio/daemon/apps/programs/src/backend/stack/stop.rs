//! Stops containers as Compose does, except that one which is still saving is not killed.

use std::sync::Arc;
use std::time::Duration;

use nix::unistd::Pid;
use quorate_core::apps::activation::stop::saving::{Observer, ServiceGrace};
use quorate_core::apps::stack::restart::{Hook, SHUTDOWN_LABEL, Shutdown};
use quorate_runtime_tokio::task;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::containers::{Inspected, escape, get};
use super::output::note;
use super::watch::now;
use super::{Result, Stack, StackError, processes};
use crate::backend::container::exec_with;
use crate::backend::notify;
use crate::backend::saving::{SAMPLE_INTERVAL, SAVING, measure, tree};
use crate::redaction::Redactor;

/// The first and the longest interval between two questions whether a container has exited.
const EXIT_POLL_INTERVAL: (Duration, Duration) =
    (Duration::from_millis(20), Duration::from_millis(200));

impl Stack {
    /// Stops each container once those that depend on it have exited.
    pub(super) async fn stop_containers(&self, all: Vec<Inspected>) -> Result<()> {
        let mut left: Vec<Arc<Inspected>> = all.into_iter().map(Arc::new).collect();
        let mut waiting = left.clone();
        let mut stops = JoinSet::new();
        loop {
            let is_free = |container: &Inspected| {
                let mut needed = left.iter().flat_map(|it| it.dependencies());
                needed.all(|(service, _)| service != container.service())
            };
            // Containers of different versions can depend on each other.
            let is_stuck = stops.is_empty() && !waiting.iter().any(|it| is_free(it));
            for container in waiting.extract_if(.., |it| is_stuck || is_free(it)) {
                let stack = self.clone();
                let stop =
                    async move { stack.stop_container(&container).await.map(|()| container) };
                stops.spawn(task::boxed(stop));
            }

            let Some(stopped) = stops.join_next().await else { return Ok(()) };
            let stopped = stopped.map_err(|error| StackError::Engine(error.to_string()))??;
            left.retain(|it| it.id() != stopped.id());
        }
    }

    pub(super) async fn stop_container(&self, container: &Inspected) -> Result<()> {
        if !container.is_running() {
            return Ok(());
        }
        let shutdown = serde_json::from_str(container.label(SHUTDOWN_LABEL));
        let Shutdown { period_ms, hooks } = shutdown.unwrap_or_default();
        for hook in hooks {
            self.run_hook(container, hook, period_ms).await;
        }

        // Its health checks are no descendants of its first process, and so do not count as work.
        let own = || container.process().map_or_default(tree);
        tokio::select! {
            biased;
            exited = self.signal_and_wait(container, container.stop_signal()) => return exited,
            () = until_expired(ServiceGrace::new(now(), period_ms), own) => {}
        }
        note(&format!(
            "`{}` has not exited in time, and is killed: if it needs longer, raise its `stop_grace_period`",
            container.service()
        ));
        self.signal_and_wait(container, "SIGKILL".to_owned()).await
    }

    /// A hook that fails does not prevent the stop, on which a failover may depend.
    async fn run_hook(&self, container: &Inspected, hook: Hook, period_ms: Option<u64>) {
        let Hook { command, user, privileged, working_dir, environment } = hook;
        let env = environment.into_iter().filter_map(|(name, it)| Some(format!("{name}={}", it?)));
        let exec = json!({
            "Cmd": command,
            "User": user,
            "Privileged": privileged,
            "WorkingDir": working_dir,
            "Env": env.collect::<Vec<_>>(),
        });
        // The log has the service's own output too.
        let secrets = Redactor::default();
        let all = || processes::in_group(container.id());
        let failure = tokio::select! {
            ran = exec_with(&self.engine, container.id(), exec, &secrets) => ran.err().map(|it| it.to_string()),
            () = until_expired(ServiceGrace::of_hook(now(), period_ms), all) => {
                Some("it has not ended in time: raise its `stop_grace_period`".to_owned())
            }
        };
        if let Some(why) = failure {
            note(&format!("a `pre_stop` hook of `{}` has failed: {why}", container.service()));
        }
    }

    async fn signal_and_wait(&self, container: &Inspected, signal: String) -> Result<()> {
        let sent = self.tell(container.id(), &format!("kill?signal={}", escape(&signal))).await;
        // An engine refuses a signal for a container that has just exited.
        let mut refusal = sent.err();
        let (mut pause, longest) = EXIT_POLL_INTERVAL;
        loop {
            let path = format!("/containers/{}/json", container.id());
            if !Inspected(get(&self.engine, &path).await?).is_running() {
                return Ok(());
            }
            if let Some(error) = refusal.take_if(|_| pause == longest) {
                return Err(error);
            }
            sleep(pause).await;
            pause = (pause * 2).min(longest);
        }
    }
}

/// Waits until `processes` have used up their time. Meanwhile the watchdog leaves the stack alone.
async fn until_expired(mut grace: ServiceGrace, processes: impl Fn() -> Vec<Pid>) {
    let mut observer = Observer::new(measure(&processes()));
    loop {
        notify(SAVING);
        sleep(SAMPLE_INTERVAL).await;
        if grace.has_expired(now(), observer.observe(measure(&processes()))) {
            return;
        }
    }
}
