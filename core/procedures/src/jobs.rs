//! Runs one of an application's [jobs](quorate_apps::definition::jobs) beside its program.

use core::convert::Infallible;

use quorate_apps::definition::jobs::{History, Job, Outcome, Run};
use quorate_apps::lifecycle::desired_state::may_run_job;
use quorate_apps::record::deployment::job_key;
use quorate_apps::values::Name;
use quorate_cluster::client::{ClusterError, Connection};

use crate::{RETRY_MS, Registry};

const MINUTE_MS: u64 = 60_000;

/// A running program, and one of its jobs.
pub trait Worker {
    /// Returns the job as it is defined now.
    fn job(&self) -> Job;
    /// Returns the offset of the job's time zone from UTC at each minute since the Unix epoch, in minutes.
    /// Returns `None` if this node does not know that zone.
    fn offsets(&self, job: &Job) -> Option<impl Fn(i64) -> i64>;
    /// Runs the command. Returns how it has ended, and its exit code.
    async fn execute(&self, job: &Job) -> (Outcome, Option<i32>);
    /// Reports a request that will be repeated.
    fn on_error(&self, error: &ClusterError);
}

/// Runs each occurrence of the job `name` that this node claims, until it is dropped.
pub async fn schedule<C: Connection>(
    registry: &Registry<C>,
    worker: &impl Worker,
    app: &Name,
    name: &Name,
) -> Infallible {
    let cluster = registry.cluster();
    let key = job_key(app, name);
    bug!(job_runs_at_every_start => _ = worker.execute(&worker.job()).await);
    loop {
        let job = worker.job();
        match claim(registry, worker, app, &key, &job).await {
            Ok(Some(due_ms)) => {
                let (outcome, code) = worker.execute(&job).await;
                let now_ms = cluster.wall().0;
                let finish = |history: &mut History| history.finish(due_ms, outcome, code, now_ms);
                // The next claim would record the run as interrupted.
                while let Err(error) = registry.update(&key, finish).await {
                    worker.on_error(&error);
                    cluster.sleep(RETRY_MS).await;
                }
            }
            Ok(None) => cluster.sleep(MINUTE_MS - cluster.wall().0 % MINUTE_MS).await,
            Err(error) => {
                worker.on_error(&error);
                cluster.sleep(RETRY_MS).await;
            }
        }
    }
}

/// Returns the time of the occurrence that this node has claimed, if one is due.
async fn claim<C: Connection>(
    registry: &Registry<C>,
    worker: &impl Worker,
    app: &Name,
    key: &str,
    job: &Job,
) -> Result<Option<u64>, ClusterError> {
    let Some(offsets) = worker.offsets(job) else { return Ok(None) };
    let me = registry.cluster().me();
    let view = registry.view_of(app).await?;
    let now_ms = registry.cluster().wall().0;
    let claim = |history: &mut History| {
        let is_own = |run: &&Run| {
            run.node.0 == me && run.started_ms == now_ms && run.outcome == Outcome::Running
        };
        if history.runs.last().filter(is_own).is_none() && may_run_job(&view, app, me, history) {
            history.claim(job, me, now_ms, &offsets);
        }
        history.runs.last().filter(is_own).map(|run| run.due_ms)
    };
    match registry.update(key, claim).await {
        // Only the answer may have been lost. The second attempt then finds its own claim.
        Err(_) => registry.update(key, claim).await,
        claimed => claimed,
    }
}
