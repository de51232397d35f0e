//! The executor: performs the state machine's jobs one at a time and reports their results.
//!
//! - *Fetch* downloads the artifact into the data directory and reports its hash. It retries with
//!   exponential backoff until the timeout, because a failed fetch ends the proposal on this node,
//!   and a server that was briefly down or still had the old file should not cause that. A newer
//!   job cancels it.
//! - *Run* installs the artifact, writes the certificate to a file, and runs the operator's
//!   command.
//! - *Put back* (rollback) kills any leftover processes of the run, restores the previously
//!   installed file, and runs the operator's undo command, if there is one. It retries until it
//!   succeeds, because the state machine starts nothing else before that. It may be repeated after
//!   a crash.
//!
//! When the node shuts down, a run gets a grace period, is then terminated, and is rolled back
//! immediately. The same applies to a run that the state machine has only just requested. The
//! outcome of a run is therefore unknown only if the node crashes. A run that fails during shutdown
//! does not count against the release, and the state machine runs it again.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_machine::NodeId;
use quorate_mesh::dial::backoff_ms;
use quorate_quorum::signal::{Artifact, Genesis, Proposal, ProposalId};
use quorate_quorum::{Certificate, Command, RunError};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::artifact::{ArtifactError, Depot};
use super::command::{self, MARK, Ran};
use super::host::{Job, RolloutDelegate};
use super::settings::{Settings, Source};
use crate::host::handle::{Handle, Stopped};
use crate::host::random::random_u64;
use crate::web::http;

/// Bounds on the delay before a failed fetch is retried, in milliseconds. The delay doubles each
/// time.
const FETCH_BACKOFF_MS: RangeInclusive<u64> = 1_000..=60_000;
/// Delay before a failed rollback is retried.
const ROLLBACK_RETRY: Duration = Duration::from_secs(5);
/// The directory for the certificates of actions that ran.
const CERTIFICATES: &str = "certificates";
/// The directory for the output of commands.
const OUTPUT: &str = "output";

/// Performs the jobs that the state machine requests.
#[derive(Debug)]
pub(super) struct Executor {
    pub(super) me: NodeId,
    pub(super) settings: Arc<Settings>,
    pub(super) depot: Depot,
    pub(super) dir: PathBuf,
    pub(super) handle: Handle<RolloutDelegate>,
    pub(super) stop: CancellationToken,
}

impl Executor {
    /// Executes jobs until a stop is requested.
    pub(super) async fn serve(self, mut jobs: watch::Receiver<Option<Job>>) {
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return self.finish(&mut jobs).await,
                changed = jobs.changed() => if changed.is_err() { return },
            }
            let Some(job) = jobs.borrow_and_update().clone() else { continue };
            let Ok(()) = self.work(job, &mut jobs).await else { return };
        }
    }

    /// Runs an action that the state machine has already recorded as started, even during shutdown.
    /// Otherwise its outcome would be unknown, and it would count as a permanent failure on this
    /// node.
    async fn finish(&self, jobs: &mut watch::Receiver<Option<Job>>) {
        // When this query returns, the state machine has emitted any pending job.
        let answered = self.handle.query(|_, _| ()).await.is_ok();
        if answered && jobs.has_changed().unwrap_or(false) {
            let last = jobs.borrow_and_update().clone();
            if let Some(run @ Job::Run(..)) = last {
                // Ignore the error: the host may have stopped.
                let _ = self.work(run, jobs).await;
            }
        }
    }

    async fn work(&self, job: Job, jobs: &mut watch::Receiver<Option<Job>>) -> Result<(), Stopped> {
        match job {
            Job::Fetch(proposal) => {
                let fetched = tokio::select! {
                    biased;
                    () = self.stop.cancelled() => return Ok(()),
                    newer = jobs.changed() => {
                        // Let the main loop pick up the newer job.
                        jobs.mark_changed();
                        return newer.map_err(|_| Stopped);
                    }
                    fetched = self.fetch(&proposal) => fetched,
                };
                let result = fetched.map_err(|error| error.to_string());
                self.report(Command::Fetched { proposal: proposal.id(), result }).await
            }
            Job::Run(proposal, certificate) => {
                let id = proposal.id();
                let result = self.run(*proposal, &certificate).await;
                self.report(Command::Ran { proposal: id, result }).await?;
                if self.stop.is_cancelled() {
                    // When this query returns, the state machine has emitted the follow-up job.
                    self.handle.query(|_, _| ()).await?;
                    let next = jobs.borrow_and_update().clone();
                    if let Some(Job::PutBack(id, previous)) = next {
                        self.put_back(id, previous).await?;
                    }
                }
                Ok(())
            }
            Job::PutBack(id, previous) => self.put_back(id, previous).await,
        }
    }

    async fn report(&self, command: Command) -> Result<(), Stopped> {
        self.handle.command(command).await
    }

    /// Fetches the artifact unless it is already present, and returns the hash of the fetched
    /// bytes.
    async fn fetch(&self, proposal: &Proposal) -> Result<Artifact, ArtifactError> {
        let (wanted, depot) = (proposal.artifact, self.depot.clone());
        if blocking(move || Ok(depot.has(&wanted))).await? {
            return Ok(wanted);
        }
        let limit = self.settings.artifact.timeout;
        let until = Instant::now() + limit;
        let late = |before: &str| {
            Err(ArtifactError::Source(format!("it did not come within {limit:?}{before}")))
        };
        // An attempt cut short by the timeout gives no information, so report the previous
        // attempt's result.
        let (mut failures, mut last_result) = (0, late(""));
        loop {
            let Ok(fetched) = timeout_at(until, self.fetch_once(proposal)).await else {
                return last_result;
            };
            let pause = Duration::from_millis(backoff_ms(FETCH_BACKOFF_MS, failures, random_u64()));
            let given_up = matches!(fetched, Err(ArtifactError::TooLarge { .. }))
                || Instant::now() + pause >= until;
            match fetched {
                Ok(found) if found == wanted || given_up => return Ok(found),
                Err(error) if given_up => return Err(error),
                // The cause may be a stale proxy or download mirror, or a partly copied file.
                Ok(found) => {
                    warn!(%found, %wanted, ?pause, "the fetched artifact does not match the signed hash; retrying");
                    last_result = Ok(found);
                }
                Err(error) => {
                    warn!(%error, ?pause, "cannot fetch the artifact; retrying");
                    last_result = late(&format!("; before that: {error}"));
                }
            }
            failures += 1;
            sleep(pause).await;
        }
    }

    async fn fetch_once(&self, proposal: &Proposal) -> Result<Artifact, ArtifactError> {
        let (wanted, depot) = (proposal.artifact, self.depot.clone());
        match self.settings.artifact.source.of(proposal) {
            Source::Path(path) => blocking(move || depot.take_file(Path::new(&path), wanted)).await,
            Source::Url(url) => self.download(&url, wanted).await,
        }
    }

    async fn download(&self, url: &str, wanted: Artifact) -> Result<Artifact, ArtifactError> {
        let depot = self.depot.clone();
        let mut receiving = blocking(move || depot.receive(wanted)).await?;
        // Each chunk is a few kilobytes written to the page cache, which does not justify a
        // blocking thread.
        http::get(url, |piece| receiving.take(piece)).await?;
        blocking(move || receiving.finish()).await
    }

    async fn run(&self, proposal: Proposal, certificate: &Certificate) -> Result<(), RunError> {
        let failed = |error: ArtifactError| RunError::NotStarted(error.to_string());
        let (id, artifact) = (proposal.id(), proposal.artifact);
        let before = self.handle.query(|machine, _| machine.kept().installed().copied()).await;
        let before = before.ok().flatten();
        let (depot, dir) = (self.depot.clone(), self.dir.clone());
        let text =
            serde_json::to_string(certificate).expect("strings and numbers always serialize");
        let (install_path, proof) = blocking(move || {
            let keep: Vec<Artifact> = before.into_iter().chain([artifact]).collect();
            depot.tidy(&keep, id);
            let proof =
                write_and_prune(&dir.join(CERTIFICATES), &format!("{id}.json"), text.as_bytes())?;
            Ok((depot.install(id, &artifact)?, proof))
        })
        .await
        .map_err(failed)?;
        let mut environment = self.environment(id, &install_path);
        let of = |name, value: String| (name, value);
        environment.extend([
            of("QUORATE_ROLLOUT_ACTION", proposal.action.as_str().to_owned()),
            of("QUORATE_ROLLOUT_VERSION", proposal.version.to_string()),
            of("QUORATE_ROLLOUT_HASH", artifact.to_string()),
            of("QUORATE_ROLLOUT_CERTIFICATE", proof.display().to_string()),
        ]);
        if let Some(Genesis { url, required_by }) = proposal.genesis {
            environment.push(("QUORATE_ROLLOUT_GENESIS_URL", url));
            environment.push(("QUORATE_ROLLOUT_REQUIRED_BY", required_by.to_string()));
        }
        if let Some(of) = proposal.rollback_of {
            environment.push(("QUORATE_ROLLOUT_ROLLBACK_OF", of.to_string()));
        }
        let action = &self.settings.action;
        let Ran { result, output } =
            command::run(&action.run, &environment, action.timeout, &self.stop).await;
        self.save_output(format!("{id}.txt"), output).await;
        result
    }

    /// Rolls back the proposal `id`, retrying until it succeeds. Fails only if the host has
    /// stopped.
    async fn put_back(&self, id: ProposalId, previous: Option<Artifact>) -> Result<(), Stopped> {
        command::end_leftovers(&command::mark(self.me, id)).await;
        loop {
            let depot = self.depot.clone();
            match blocking(move || depot.put_back(id)).await {
                Ok(found) => {
                    if let (Some(found), Some(previous)) = (found, previous)
                        && found != previous
                    {
                        warn!(%found, known = %previous, "the restored file is not the artifact that last ran successfully");
                    }
                    break;
                }
                Err(error) => warn!(%error, "cannot restore the previous artifact; retrying"),
            }
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return Ok(()),
                () = sleep(ROLLBACK_RETRY) => {}
            }
        }
        if let Some(undo) = &self.settings.action.undo {
            let install_path =
                previous.map_or_else(PathBuf::new, |previous| self.depot.place(&previous));
            let install_path = self.settings.artifact.place.clone().unwrap_or(install_path);
            let environment = self.environment(id, &install_path);
            let limit = self.settings.action.timeout;
            let Ran { result, output } = command::run(undo, &environment, limit, &self.stop).await;
            if let Err(error) = result {
                warn!(?error, "the undo command failed");
            }
            self.save_output(format!("{id}.undo.txt"), output).await;
        }
        self.report(Command::IsBack(id)).await?;
        // Delete the backup, since the proposal may run again when a different file is installed.
        let depot = self.depot.clone();
        if let Err(error) = blocking(move || depot.forget(id)).await {
            warn!(%error, "cannot delete the backup of the previous artifact");
        }
        Ok(())
    }

    /// Returns the environment variables that every command receives.
    fn environment(&self, id: ProposalId, artifact: &Path) -> Vec<(&'static str, String)> {
        vec![
            (MARK, command::mark(self.me, id)),
            ("QUORATE_ROLLOUT_PROPOSAL", id.to_string()),
            ("QUORATE_ROLLOUT_NETWORK", self.settings.network.clone()),
            ("QUORATE_ROLLOUT_NODE", self.me.to_string()),
            ("QUORATE_ROLLOUT_ARTIFACT", artifact.display().to_string()),
        ]
    }

    async fn save_output(&self, name: String, output: Vec<u8>) {
        let folder = self.dir.join(OUTPUT);
        let result = blocking(move || write_and_prune(&folder, &name, &output)).await;
        if let Err(error) = result {
            warn!(%error, "cannot save the command's output");
        }
    }
}

/// Returns the path, under `dir`, of the output file of a proposal's command.
pub(super) fn output_of(dir: &Path, id: ProposalId) -> PathBuf {
    dir.join(OUTPUT).join(format!("{id}.txt"))
}

/// Returns whether an action was ever started in `dir`.
pub(super) fn has_begun_an_action(dir: &Path) -> bool {
    dir.join(CERTIFICATES).exists()
}

/// Writes a file in `folder`, and deletes the files there that belong to other proposals.
fn write_and_prune(folder: &Path, name: &str, bytes: &[u8]) -> Result<PathBuf, ArtifactError> {
    let at = |path: &Path, error| ArtifactError::Io { path: path.to_owned(), error };
    let path = folder.join(name);
    std::fs::create_dir_all(folder).map_err(|error| at(folder, error))?;
    let same = name.split('.').next().unwrap_or_default();
    for other in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        if !other.file_name().to_string_lossy().starts_with(same) {
            // Ignore errors: a leftover file wastes only a few kilobytes.
            let _ = std::fs::remove_file(other.path());
        }
    }
    std::fs::write(&path, bytes).map_err(|error| at(&path, error))?;
    Ok(path)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ArtifactError> + Send + 'static,
) -> Result<T, ArtifactError> {
    let died = |error| Err(ArtifactError::Source(format!("a thread ended early: {error}")));
    spawn_blocking(work).await.unwrap_or_else(died)
}
