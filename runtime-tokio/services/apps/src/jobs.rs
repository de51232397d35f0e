//! Runs an application's [jobs](quorate_core::apps::jobs) and its
//! [release command](quorate_core::apps::release).

use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use quorate_core::apps::deploy::rejected_release;
use quorate_core::apps::duty::may_run_job;
use quorate_core::apps::jobs::{History, Job, Outcome, Run};
use quorate_core::apps::record::View;
use quorate_core::apps::record::deployment::{job_key, release_key};
use quorate_core::apps::release::{OUTPUT_NAME, RELEASE_TIMEOUT_MS, Releases};
use quorate_core::apps::words::Name;
use quorate_core::machine::bug;
use quorate_core::replication::local::Lag;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::node::cluster::ClusterError;
use tokio::time::{Instant, sleep, timeout};

use tracing::{info, warn};
use tz::TimeZone;

use crate::databases::Database;
use crate::databases::errors::DatabaseError;
use crate::guard::Exit;
use crate::guard::boot_ns;
use crate::guard::commands::{SideCommand, Streams};
use crate::program::Program;
use crate::program::commands::CommandError;
use crate::registry::Registry;

/// Delay before the registry is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The lease under which one of several instances runs the release command.
const RELEASE_LOCK_TTL: Duration = Duration::from_secs(20);
/// The part of that lease which is left when the command is stopped, because no renewal has succeeded.
const RELEASE_STOP_TIME: Duration = Duration::from_secs(10);
/// The part that is left when the watchdog kills the command.
const RELEASE_KILL_TIME: Duration = Duration::from_secs(2);
/// Interval at which the watchdog gets that deadline.
const RELEASE_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The directory of the system's time zones.
const ZONES: &str = "/usr/share/zoneinfo";

/// A time zone that this machine does not have.
#[derive(Debug, thiserror::Error)]
#[error("the time zone {0} is not in {ZONES}: correct the name, or install `tzdata`")]
pub struct UnknownZone(String);

fn zone_of(job: &Job) -> Result<TimeZone, UnknownZone> {
    let Some(name) = job.time_zone.as_ref().filter(|name| *name != "UTC") else {
        return Ok(TimeZone::utc());
    };
    let read = || {
        TimeZone::from_tz_data(&std::fs::read(Path::new(ZONES).join(name))?)
            .map_err(io::Error::other)
    };
    read().map_err(|_: io::Error| UnknownZone(name.clone()))
}

/// Checks that this machine has a job's time zone.
pub fn check_zone(job: &Job) -> Result<(), UnknownZone> {
    zone_of(job).map(drop)
}

/// One job of a running program.
pub(crate) struct Scheduler {
    pub(crate) node: Node,
    pub(crate) program: Program,
    pub(crate) app: Name,
    pub(crate) name: Name,
    /// The job as it is defined now, with the command for this node.
    pub(crate) job: tokio::sync::watch::Receiver<Job>,
}

impl Scheduler {
    /// Runs each occurrence, until it is dropped.
    pub(crate) async fn run(self) {
        let registry = Registry::new(self.node.cluster());
        let key = job_key(&self.app, &self.name);
        let Scheduler { app, name, .. } = &self;
        bug!(job_runs_at_every_start => {
            let job = self.job.borrow().clone();
            self.execute(&job).await;
        });
        loop {
            let job = self.job.borrow().clone();
            match self.claim(&registry, &key, &job).await {
                Ok(Some(due_ms)) => {
                    let (outcome, code) = self.execute(&job).await;
                    info!(%app, job = %name, ?outcome, code, "a job has run");
                    let now_ms = wall().0;
                    let finish =
                        |history: &mut History| history.finish(due_ms, outcome, code, now_ms);
                    while let Err(error) = registry.update(&key, finish).await {
                        warn!(%app, job = %name, %error, "cannot record the end of a job yet");
                        sleep(RETRY_DELAY).await;
                    }
                }
                Ok(None) => sleep(Duration::from_millis(60_000 - wall().0 % 60_000)).await,
                Err(error) => {
                    warn!(%app, job = %name, %error, "cannot schedule a job yet");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Returns the time of the occurrence that this node has claimed, if one is due.
    async fn claim(
        &self,
        registry: &Registry,
        key: &str,
        job: &Job,
    ) -> Result<Option<u64>, ClusterError> {
        let zone = match zone_of(job) {
            Ok(zone) => zone,
            Err(error) => {
                warn!(app = %self.app, job = %self.name, %error, "a job cannot run on this node");
                return Ok(None);
            }
        };
        let me = self.node.id();
        let view = registry.view_of(&self.app).await?;
        let now_ms = wall().0;
        let offset = |minute: i64| {
            zone.find_local_time_type(minute * 60).map_or(0, |it| i64::from(it.ut_offset()) / 60)
        };
        let claim = |history: &mut History| {
            // The reply to an earlier attempt may have been lost.
            let is_own = |run: &&Run| {
                run.node.0 == me && run.started_ms == now_ms && run.outcome == Outcome::Running
            };
            if history.runs.last().filter(is_own).is_none()
                && may_run_job(&view, &self.app, me, history)
            {
                history.claim(job, me, now_ms, &offset);
            }
            history.runs.last().filter(is_own).map(|run| run.due_ms)
        };
        match registry.update(key, claim).await {
            Err(_) => registry.update(key, claim).await,
            claimed => claimed,
        }
    }

    async fn execute(&self, job: &Job) -> (Outcome, Option<i32>) {
        let command =
            SideCommand { run: job.run.clone(), streams: Streams::Recorded(self.name.to_string()) };
        let run = async {
            let running = self.program.run(command).await?;
            let ended = timeout(Duration::from_millis(job.within.0), running.ended()).await;
            if ended.is_err() {
                running.stop().await;
            }
            ended.ok().transpose()
        };
        match run.await {
            Ok(Some(Exit::Code(0))) => (Outcome::Succeeded, Some(0)),
            Ok(Some(Exit::Code(code))) => (Outcome::Failed, Some(code)),
            Ok(Some(Exit::Signal(_))) => (Outcome::Failed, None),
            Ok(None) => (Outcome::TimedOut, None),
            Err(CommandError::ProgramStopped) => (Outcome::Interrupted, None),
            Err(error) => {
                warn!(app = %self.app, job = %self.name, %error, "a job has failed");
                (Outcome::Failed, None)
            }
        }
    }
}

/// Why a program does not start after its release command.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReleaseError {
    #[error("its release command {1}: see `quorate app logs {0} --job release`")]
    Failed(Name, Exit),
    #[error(
        "its release command has failed, and is not repeated: see `quorate app logs {0} --job release`. \
         Then `quorate app rollback {0}`, or try again with `quorate app restart {0}`"
    )]
    FailedEarlier(Name),
    #[error("its release command did not finish: {0}")]
    Command(#[from] CommandError),
    #[error("its release command was not run, because the data from before it cannot be kept: {0}")]
    History(DatabaseError),
    #[error("it was not started, because the data from before this deploy cannot be kept: {0}")]
    RestorePoint(DatabaseError),
    #[error("the commits of its release command were not replicated: {0}")]
    Replicas(DatabaseError),
    #[error("its release command was stopped, because the node has lost contact with the cluster")]
    LockLost,
    #[error("its release cannot be recorded: {0}")]
    Registry(#[from] ClusterError),
}

/// Returns the name under which the release of `definition` is recorded.
#[doc(hidden)]
#[must_use]
pub fn release_version(definition: &quorate_core::apps::definition::Definition) -> String {
    blake3::hash(&definition.release_identity()).to_string()
}

/// Runs the release command `run` of a program that is held, unless it has succeeded for this `version`.
pub(crate) async fn release(
    node: &Node,
    program: &Program,
    app: &Name,
    version: &str,
    run: Vec<String>,
    databases: &[Database],
) -> Result<(), ReleaseError> {
    let key = release_key(app);
    if is_released(node, app, version).await? {
        return Ok(());
    }
    let migrate = migrate(node, program, app, version, run, databases);
    // With replicated data, only the holder of the application's lock gets here.
    if !databases.is_empty() {
        return migrate.await;
    }
    let wait = Duration::from_millis(RELEASE_TIMEOUT_MS);
    let guard = node.cluster().lock(key, RELEASE_LOCK_TTL, wait).await?;
    // A paused node cannot stop the command, so the watchdog enforces the lock's lease too.
    let renew = async {
        loop {
            // The boot clock is read first, so any delay only makes the deadline earlier.
            let boot = boot_ns();
            let left = guard.valid_until().saturating_duration_since(Instant::now());
            let left_ns = left.saturating_sub(RELEASE_KILL_TIME).as_nanos();
            program.hold_until(boot + u64::try_from(left_ns).unwrap_or(0)).await;
            sleep(RELEASE_RENEWAL_INTERVAL).await;
        }
    };
    // Dropping the command stops it.
    let result = tokio::select! {
        biased;
        () = guard.ending(RELEASE_STOP_TIME) => return Err(ReleaseError::LockLost),
        never = renew => never,
        result = migrate => result,
    };
    if let Err(error) = guard.release().await {
        warn!(%app, %error, "cannot release the lock of the release command, which expires by itself");
    }
    result
}

/// Records the restore point from before the deploy `number`, which has no release command to run.
pub(crate) async fn mark_deploy(
    node: &Node,
    app: &Name,
    number: u64,
    databases: &[Database],
) -> Result<(), ReleaseError> {
    for database in databases {
        database.record_restore_point().await.map_err(ReleaseError::RestorePoint)?;
    }
    let now_ms = wall().0;
    let mark = |all: &mut Releases| all.mark(&format!("deploy {number}"), node.id(), now_ms);
    Ok(Registry::new(node.cluster()).update(&release_key(app), mark).await?)
}

pub(crate) async fn is_released(
    node: &Node,
    app: &Name,
    version: &str,
) -> Result<bool, ClusterError> {
    let registry = Registry::new(node.cluster());
    let rejected_ms = rejected_ms(&registry.view_of(app).await?, app, version);
    let is_done = |all: &mut Releases| {
        // The record stays until the next attempt begins, which notes its time as abandoned.
        let mut valid = all.clone();
        valid.forget_rejected(version, rejected_ms);
        valid.is_done(version)
    };
    registry.update(&release_key(app), is_done).await
}

fn rejected_ms(view: &View, app: &Name, version: &str) -> Option<u64> {
    let (definition, at_ms) = rejected_release(view, app)?;
    (release_version(definition) == version).then_some(at_ms)
}

/// Runs a release command, while no other node does.
async fn migrate(
    node: &Node,
    program: &Program,
    app: &Name,
    version: &str,
    run: Vec<String>,
    databases: &[Database],
) -> Result<(), ReleaseError> {
    let registry = Registry::new(node.cluster());
    let key = release_key(app);
    // Another instance may have run it meanwhile.
    if is_released(node, app, version).await? {
        return Ok(());
    }
    let current_build = async || registry.app(app).await.map(|it| it.0.map_or(0, |app| app.build));
    let build = current_build().await?;
    if registry.update(&key, |all: &mut Releases| all.has_failed(version, build)).await? {
        return Err(ReleaseError::FailedEarlier(app.clone()));
    }
    for database in databases {
        database.record_restore_point().await.map_err(ReleaseError::History)?;
    }
    let view = registry.view().await?;
    let now_ms = wall().0;
    let begin = |all: &mut Releases| {
        if let Some(update) = view.update(app).filter(|it| it.is_new_version()) {
            all.on_new_version(update.build, &release_version(&update.previous));
        }
        all.forget_rejected(version, rejected_ms(&view, app, version));
        all.begin(version, node.id(), now_ms)
    };
    registry.update(&key, begin).await?;
    let command = SideCommand { run, streams: Streams::Recorded(OUTPUT_NAME.to_owned()) };
    match program.run(command).await?.ended().await? {
        Exit::Code(0) => {
            // With `max_lag`, the replicas may not have its last commits yet.
            for database in databases.iter().filter(|it| !it.is_volume()) {
                database.commit(&Mutex::new(Lag::new(0))).await.map_err(ReleaseError::Replicas)?;
            }
            let now_ms = wall().0;
            // A restore waits for this command, and then replaces the data that it has migrated.
            let is_replaced = databases.iter().any(Database::has_pending_restore);
            let finish = |all: &mut Releases| match all.latest_ms().filter(|_| is_replaced) {
                Some(started_ms) => all.undo_since(started_ms, build),
                None => all.finish_at(version, now_ms),
            };
            Ok(registry.update(&key, finish).await?)
        }
        exit => {
            bug!(failed_release_is_repeated => return Err(ReleaseError::Failed(app.clone(), exit)));
            let code = exit.status();
            // A restart that was requested meanwhile is no answer to this failure.
            let build = current_build().await?;
            registry.update(&key, |all: &mut Releases| all.fail(version, build, code)).await?;
            Err(ReleaseError::Failed(app.clone(), exit))
        }
    }
}
