//! The host of an application's [jobs](quorate_core::procedures::jobs) and of its
//! [release command](quorate_core::procedures::release).

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::jobs::{Job, Outcome};
use quorate_core::apps::definition::release::undo::Companion;
use quorate_core::apps::definition::release::{OUTPUT_NAME, RELEASE_TIMEOUT_MS};
use quorate_core::apps::values::Name;
use quorate_core::procedures::jobs::{Worker, schedule};
#[doc(hidden)]
pub use quorate_core::procedures::release::release_version;
use quorate_core::procedures::release::{Failure, HeldProgram, Release};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::cluster::ClusterError;
use tokio::time::{Instant, sleep, timeout};

use quorate_platform::clock::boot_ns;
use quorate_programs::backend::stack::commands::BEFORE_RELEASE;
use quorate_programs::guard::Exit;
use quorate_programs::guard::commands::{SideCommand, Streams};
use quorate_replica_host::databases::Database;
use quorate_replica_host::databases::errors::DatabaseError;
use tracing::{info, warn};

use crate::program::Program;
use crate::program::commands::CommandError;
use crate::registry::Registry;

/// The lease under which one of several instances runs the release command.
const RELEASE_LOCK_TTL: Duration = Duration::from_secs(20);
/// The part of that lease which is left when the command is stopped, because no renewal has succeeded.
const RELEASE_STOP_TIME: Duration = Duration::from_secs(10);
/// The part that is left when the watchdog kills the command.
const RELEASE_KILL_TIME: Duration = Duration::from_secs(2);
/// Interval at which the watchdog gets that deadline.
const RELEASE_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// A time zone that this machine does not have.
#[derive(Debug, thiserror::Error)]
#[error("the time zone {0} is unknown on this machine: correct the name, or install `tzdata`")]
pub struct UnknownZone(String);

fn zone_of(job: &Job) -> Result<TimeZone, UnknownZone> {
    let Some(name) = job.time_zone.as_ref().filter(|name| *name != "UTC") else {
        return Ok(TimeZone::UTC);
    };
    TimeZone::get(name).map_err(|_| UnknownZone(name.clone()))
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
        match schedule(&Registry::new(self.node.cluster()), &self, &self.app, &self.name).await {}
    }
}

impl Worker for Scheduler {
    fn job(&self) -> Job {
        self.job.borrow().clone()
    }

    fn offsets(&self, job: &Job) -> Option<impl Fn(i64) -> i64> {
        let Scheduler { app, name, .. } = self;
        let unknown = |error: &_| warn!(%app, job = %name, %error, "a job cannot run on this node");
        let zone = zone_of(job).inspect_err(unknown).ok()?;
        Some(move |minute: i64| {
            let time = Timestamp::from_second(minute * 60);
            time.map_or(0, |time| i64::from(zone.to_offset(time).seconds()) / 60)
        })
    }

    fn on_error(&self, error: &ClusterError) {
        warn!(app = %self.app, job = %self.name, %error, "cannot update a job's history yet");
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
        let (outcome, code) = match run.await {
            Ok(Some(Exit::Code(0))) => (Outcome::Succeeded, Some(0)),
            Ok(Some(Exit::Code(code))) => (Outcome::Failed, Some(code)),
            Ok(Some(Exit::Signal(_))) => (Outcome::Failed, None),
            Ok(None) => (Outcome::TimedOut, None),
            Err(CommandError::ProgramStopped) => (Outcome::Interrupted, None),
            Err(error) => {
                warn!(app = %self.app, job = %self.name, %error, "a job has failed");
                (Outcome::Failed, None)
            }
        };
        info!(app = %self.app, job = %self.name, ?outcome, code, "a job has run");
        (outcome, code)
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
    #[error("it was not started, because the data from before this deploy cannot be kept: {0}")]
    RestorePoint(DatabaseError),
    #[error("the process that stops its services before the release command {0}")]
    NotIsolated(Exit),
    #[error("the commits of its release command were not replicated: {0}")]
    Replicas(DatabaseError),
    #[error("its release command was stopped, because the node has lost contact with the cluster")]
    LockLost,
    #[error("its release cannot be recorded: {0}")]
    Registry(#[from] ClusterError),
}

/// A program that is held before its start, and what its release command needs.
pub(crate) struct Held<'a> {
    pub(crate) node: &'a Node,
    pub(crate) program: &'a Program,
    pub(crate) definition: &'a Definition,
    /// The release command for this node.
    pub(crate) run: Vec<String>,
    pub(crate) databases: &'a [Database],
    pub(crate) token: u64,
    pub(crate) companions: Vec<Companion>,
}

impl Held<'_> {
    /// Runs the release command if it is due. The `deploy` with this number gets a restore point in either case.
    pub(crate) async fn release(&self, deploy: Option<u64>) -> Result<(), ReleaseError> {
        let registry = Registry::new(self.node.cluster());
        let app = self.definition.name.clone();
        match Release::of(&registry, self.definition).run(self, deploy).await? {
            None => Ok(()),
            Some(Failure::Now(exit)) => Err(ReleaseError::Failed(app, exit)),
            Some(Failure::Earlier) => Err(ReleaseError::FailedEarlier(app)),
        }
    }
}

impl HeldProgram for Held<'_> {
    type Error = ReleaseError;
    type Exit = Exit;

    fn token(&self) -> u64 {
        self.token
    }

    fn companions(&self) -> &[Companion] {
        &self.companions
    }

    async fn isolate(&self) -> Result<(), ReleaseError> {
        let Definition { stack: Some(_), release, .. } = self.definition else { return Ok(()) };
        let run = [BEFORE_RELEASE.to_owned()].into_iter().chain(release.first().cloned()).collect();
        let streams = Streams::Recorded(OUTPUT_NAME.to_owned());
        match self.program.run(SideCommand { run, streams }).await?.ended().await? {
            Exit::Code(0) => Ok(()),
            exit => Err(ReleaseError::NotIsolated(exit)),
        }
    }

    fn has_pending_restore(&self) -> bool {
        self.databases.iter().any(Database::has_pending_restore)
    }

    async fn record_restore_point(&self) -> Result<(), ReleaseError> {
        for database in self.databases {
            database.record_restore_point().await.map_err(ReleaseError::RestorePoint)?;
        }
        Ok(())
    }

    async fn run_release(&self) -> Result<(Exit, i32), ReleaseError> {
        let streams = Streams::Recorded(OUTPUT_NAME.to_owned());
        let command = self.program.run(SideCommand { run: self.run.clone(), streams }).await?;
        Ok(command.ended().await.map(|exit| (exit, exit.status()))?)
    }

    async fn replicate(&self) -> Result<(), ReleaseError> {
        for database in self.databases {
            database.capture_commits().await.map_err(ReleaseError::Replicas)?;
        }
        Ok(())
    }

    async fn while_locked<T>(
        &self,
        name: String,
        work: impl Future<Output = Result<T, ReleaseError>>,
    ) -> Result<T, ReleaseError> {
        let wait = Duration::from_millis(RELEASE_TIMEOUT_MS);
        let guard = self.node.cluster().lock(name, RELEASE_LOCK_TTL, wait).await?;
        // A paused node cannot stop the command, so the watchdog enforces the lock's lease too.
        let renew = async {
            loop {
                // The boot clock is read first, so any delay only makes the deadline earlier.
                let boot = boot_ns();
                let left = guard.valid_until().saturating_duration_since(Instant::now());
                let left_ns = left.saturating_sub(RELEASE_KILL_TIME).as_nanos();
                self.program.hold_until(boot + u64::try_from(left_ns).unwrap_or(0)).await;
                sleep(RELEASE_RENEWAL_INTERVAL).await;
            }
        };
        // Dropping the command stops it.
        let result = tokio::select! {
            biased;
            () = guard.ending(RELEASE_STOP_TIME) => return Err(ReleaseError::LockLost),
            never = renew => never,
            result = work => result,
        };
        if let Err(error) = guard.release().await {
            let app = &self.definition.name;
            warn!(%app, %error, "cannot release the lock of the release command, which expires by itself");
        }
        result
    }
}
