//! The proxy's loop: looks at the containers after each of the engine's events, restarts those that have
//! exited, and reports their states.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use quorate_core::apps::stack::health::{Container, State, Status};
use quorate_core::apps::stack::restart::{Decision, Restarts};
use quorate_core::machine::Time;
use quorate_platform::clock::boot_ns;
use quorate_runtime_tokio::task;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::containers::{Inspected, get};
use super::events::{self, Signals};
use super::output::Output;
use super::{Result, Running, SNAPSHOT, Snapshot, Stack, processes};
use crate::backend::container::exec;
use crate::backend::{Variables, notify};
use crate::redaction::Redactor;

/// Maximum interval between two looks, in case an event is lost.
const INTERVAL: Duration = Duration::from_secs(2);
/// Interval after a look that has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between two looks, since events come in bursts.
const MIN_INTERVAL: Duration = Duration::from_millis(25);
/// Interval between the health checks of a container that the engine still reports as starting. The engine's
/// first one comes after the check's own interval, which is often a minute.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of digits by which a report names a container or an image.
const ID_DIGITS: usize = 12;

/// The cached state of a container.
#[derive(Default)]
struct Known {
    service: String,
    restarts: Restarts,
    code: i32,
    /// When the run began that is being followed.
    started_us: Option<i64>,
    /// Whether that run was one of an earlier proxy, so that `up` has yet to start the container.
    is_inherited: bool,
    /// Whether this process has tried to start it in place of `up`.
    is_attempted: bool,
    /// When the run before that ended.
    finished_us: i64,
    /// The early health checks of that run, and whether one has passed.
    checks: Option<AbortOnDropHandle<()>>,
    has_passed: bool,
    /// Its last description, if it has exited and is not restarted.
    ended: Option<Container>,
}

pub(super) struct Watcher {
    stack: Stack,
    known: BTreeMap<String, Known>,
    output: Output,
    /// Wakes the loop.
    news: watch::Sender<Signals>,
    reported: Option<Snapshot>,
    /// The ID of the last plan whose `up` has ended.
    plan: u64,
}

pub(super) fn now() -> Time {
    Time(boot_ns() / 1_000)
}

fn short(id: &str) -> String {
    id.trim_start_matches("sha256:").chars().take(ID_DIGITS).collect()
}

impl Watcher {
    pub(super) fn new(stack: Stack) -> Watcher {
        let news = watch::Sender::default();
        Watcher {
            stack,
            known: BTreeMap::new(),
            output: Output::default(),
            news,
            reported: None,
            plan: 0,
        }
    }

    /// Notes the containers that earlier runs have left.
    pub(super) async fn inherit(&mut self) -> Result<()> {
        for container in self.stack.containers().await? {
            let known = Known {
                started_us: container.time_us("StartedAt"),
                is_inherited: true,
                finished_us: container.time_us("FinishedAt").unwrap_or(0),
                ..Known::default()
            };
            self.known.insert(container.id().to_owned(), known);
        }
        Ok(())
    }

    pub(super) async fn drain_output(&mut self) {
        self.output.drain().await;
    }

    /// Returns why the whole stack must be started again. Cancel-safe.
    pub(super) async fn run(&mut self) -> String {
        let mut news = self.news.subscribe();
        let mut events = JoinSet::new();
        events.spawn(task::boxed(events::follow(self.stack.clone(), self.news.clone())));
        loop {
            news.mark_unchanged();
            let pause = match self.look().await {
                Ok(ControlFlow::Continue(pause)) => pause,
                Ok(ControlFlow::Break(why)) => return why,
                // Podman fails a request about a container that is being removed.
                Err(_) if get(&self.stack.engine, "/version").await.is_ok() => RETRY_INTERVAL,
                // Containers outlive an engine that has `live-restore`.
                Err(why) if processes::find(&self.stack.name).is_empty() => return why.to_string(),
                Err(_) => INTERVAL,
            };
            let is_busy = self.reported.as_ref().is_some_and(|it| it.settled == 0);
            let is_free = async {
                // Holding the lock for a moment does no harm.
                while is_busy
                    && self.stack.try_lock().is_ok_and(|it| it.is_none_or(|it| plan_of(&it) == 0))
                {
                    sleep(MIN_INTERVAL).await;
                }
                if !is_busy {
                    pending::<()>().await;
                }
            };
            sleep(MIN_INTERVAL).await;
            tokio::select! {
                _ = news.changed() => {}
                () = is_free => {}
                () = sleep(pause.saturating_sub(MIN_INTERVAL)) => {}
            }
        }
    }

    /// Returns the time until the next look, or why the stack must be started again.
    async fn look(&mut self) -> Result<ControlFlow<String, Duration>> {
        // `up` stops a container to replace it, so nothing is restarted while it runs.
        let lock = self.stack.try_lock()?;
        let mut snapshot =
            Snapshot { settled: lock.as_ref().map_or(0, plan_of), ..Snapshot::default() };
        if snapshot.settled != 0 && snapshot.settled != self.plan {
            self.plan = snapshot.settled;
            // An earlier `up` may have been interrupted after it had signalled a container.
            self.news.send_replace(Signals::default());
        }
        let all = self.stack.containers().await?;
        let is_same_plan = snapshot.settled != 0
            && self.reported.as_ref().is_some_and(|it| it.settled == snapshot.settled);
        let exists = |id: &String| all.iter().any(|it| it.id() == id);
        self.known.retain(|id, _| is_same_plan || exists(id));
        for (_, lost) in self.known.iter().filter(|(id, _)| !exists(id)) {
            // `docker container prune` removes those that have ended for good.
            let Some(last) = &lost.ended else {
                return Ok(ControlFlow::Break(format!(
                    "the container of `{}` was removed from the engine",
                    lost.service
                )));
            };
            snapshot.containers.push(last.clone());
        }
        let mut pause = INTERVAL;
        for container in &all {
            self.follow(container);
            let is_inherited = self.known[container.id()].is_inherited;
            if is_inherited && snapshot.settled == 0 {
                continue;
            }
            let state = match container.exit_code().filter(|_| !is_inherited) {
                Some(code) => self.on_exited(container, code, lock.is_some(), &mut pause).await,
                None => self.state_of_live(container),
            };
            let known = self.known.get_mut(container.id()).expect("it is being followed");
            let service = &known.service;
            let status = Status::new(service.clone(), state, known.restarts.count(), known.code);
            let image = short(container.0["Image"].as_str().unwrap_or_default());
            let described = Container::new(short(container.id()), image, status);
            known.ended =
                matches!(state, State::Completed | State::Failed).then(|| described.clone());
            snapshot.containers.push(described);
            if container.is_running() {
                let process = container.process();
                let addresses = container.addresses(&all);
                let running =
                    Running { service: service.clone(), process: process.unwrap_or(0), addresses };
                snapshot.running.insert(short(container.id()), running);
            }
        }
        if self.reported.as_ref() != Some(&snapshot) {
            notify(&format!("{SNAPSHOT}{}", serde_json::json!(snapshot)));
            self.reported = Some(snapshot);
        }
        if self.reported.as_ref().is_some_and(|it| it.settled != 0) {
            self.start_dependents(&all).await?;
        }
        Ok(ControlFlow::Continue(pause))
    }

    /// Starts the containers whose dependencies have recovered since `up`, and restarts those whose network
    /// has ended with the last run of its owner.
    async fn start_dependents(&mut self, all: &[Inspected]) -> Result<()> {
        let is_met = |(service, condition): (&str, &str)| {
            all.iter().filter(|it| it.service() == service).all(|it| {
                let has_run =
                    it.time_us("StartedAt").is_some() && !self.known[it.id()].is_inherited;
                match condition {
                    "service_healthy" => it.is_running() && it.health() == Some("healthy"),
                    "service_completed_successfully" => has_run && it.exit_code() == Some(0),
                    _ => has_run,
                }
            })
        };
        let is_due = |container: &&Inspected| {
            let Known { is_inherited, started_us, is_attempted, .. } = self.known[container.id()];
            let owner = container.network_owner(all).filter(|it| it.is_running());
            match container.is_running() {
                true => owner.is_some_and(|it| it.time_us("StartedAt") > started_us),
                false if is_attempted || !is_inherited && started_us.is_some() => false,
                false => container.dependencies().all(is_met),
            }
        };

        for container in all.iter().filter(is_due).collect::<Vec<_>>() {
            self.known.get_mut(container.id()).expect("it is being followed").is_attempted = true;
            self.stack.stop_container(container).await?;
            if let Err(why) = self.stack.tell(container.id(), "start").await {
                self.output.note(
                    &self.stack,
                    container.service(),
                    &format!("it cannot be started: {why}"),
                );
            }
        }
        Ok(())
    }

    /// Follows the output and the health of each new run.
    fn follow(&mut self, container: &Inspected) {
        let known = self.known.entry(container.id().to_owned()).or_default();
        container.service().clone_into(&mut known.service);
        let started_us = container.time_us("StartedAt");
        let finished_us = container.time_us("FinishedAt").unwrap_or(0);
        if started_us.is_some()
            && std::mem::replace(&mut known.started_us, started_us) != started_us
        {
            // An engine records a start only after the first lines, or even the exit, may have happened.
            let since_us = if container.is_running() { finished_us } else { known.finished_us };
            self.output.follow(&self.stack, container, since_us);
            known.has_passed = false;
            known.is_inherited = false;
            let checks =
                || check_early(self.stack.clone(), container.id().to_owned(), self.news.clone());
            known.checks =
                container.health().map(|_| AbortOnDropHandle::new(task::spawn(checks())));
        }
        known.finished_us = finished_us;
        known.has_passed |= known.checks.as_ref().is_some_and(AbortOnDropHandle::is_finished);
        if !container.is_running() || matches!(container.health(), Some("healthy" | "unhealthy")) {
            known.checks = None;
        }
    }

    fn state_of_live(&self, container: &Inspected) -> State {
        match container.health() {
            _ if !container.is_running() => State::Starting,
            None | Some("healthy") => State::Running,
            Some("unhealthy") => State::Unhealthy,
            Some(_) if self.known[container.id()].has_passed => State::Running,
            Some(_) => State::Starting,
        }
    }

    /// Restarts a container if that is due and `may_start`. Shortens `pause` if it is due later.
    async fn on_exited(
        &mut self,
        container: &Inspected,
        code: i32,
        may_start: bool,
        pause: &mut Duration,
    ) -> State {
        let known = self.known.get_mut(container.id()).expect("it is being followed");
        if !may_start {
            return State::Starting;
        }
        known.code = code;
        if self.news.borrow().has_stopped(container) {
            return State::Stopped;
        }
        let Decision::StartAt(at) = known.restarts.on_exited(container.policy(), code, now())
        else {
            return if code == 0 { State::Completed } else { State::Failed };
        };
        *pause = Duration::from_micros(at.since_us(now())).min(*pause);
        if at <= now() {
            known.restarts.on_restarted(now());
            let service = container.service();
            self.output.note(
                &self.stack,
                service,
                &format!("it has exited with code {code}, and is restarted"),
            );
            if let Err(why) = self.stack.tell(container.id(), "start").await {
                self.output.note(&self.stack, service, &format!("it cannot be started: {why}"));
            }
        }
        State::Restarting
    }
}

/// Returns the ID that `up` has left in the lock's file, or 0.
fn plan_of(lock: &std::fs::File) -> u64 {
    io::read_to_string(lock).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Ends once the container's health check has passed.
async fn check_early(stack: Stack, id: String, news: watch::Sender<Signals>) {
    let (env, secrets) = (Variables::new(), Redactor::default());
    while !matches!(
        timeout(CHECK_TIMEOUT, exec(&stack.engine, &id, &[], &env, &secrets)).await,
        Ok(Ok(()))
    ) {
        sleep(CHECK_INTERVAL).await;
    }
    news.send_modify(|_| {});
}
