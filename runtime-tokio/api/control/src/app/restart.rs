//! Replaces the databases of a running application, during a restart of its program.
//!
//! The files are swapped and replicated one by one, so a crash or a failover can leave some restored
//! and others not. With several databases the application is therefore marked first. No supervisor
//! starts a marked application, and the mark is removed only when every in-sync replica has them all.

use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_app_host::{Database, ReplaceError, StagedRestore};
use quorate_core::apps::record::App;
use quorate_core::apps::replicas::Replicas;
use quorate_core::apps::words::Name;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::cluster::ClusterError;
use tokio::time::{Instant, timeout};

use super::restoring::Mark;
use super::{missing, write_app};
use crate::protocol::{Code, Failure};
use crate::refusals::failure;

/// How long the replicas are given to copy a restored database.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(600);

/// The restart of an application on this node.
pub(super) struct Restart {
    pub(super) registry: Registry,
    pub(super) me: NodeId,
    pub(super) name: Name,
    /// The fencing token under which the program runs.
    pub(super) token: Option<u64>,
    /// How long the program is given to stop and to start again.
    pub(super) limit: Duration,
}

/// Why not all databases were swapped.
struct Unswapped {
    failure: Failure,
    /// Whether every database is known to be as it was.
    is_unchanged: bool,
}

impl Restart {
    pub(super) async fn replace(
        self,
        staged: Vec<(Database, StagedRestore)>,
    ) -> Result<(), Failure> {
        let failed = |error| self.failed(&error);
        let mark = Mark::if_several(self.registry.cluster(), &self.name, staged.len());
        let mark = mark.await.map_err(failed)?;
        let copies: Vec<Database> = staged.iter().map(|(copy, _)| copy.clone()).collect();
        let result = match self.swap(staged).await {
            Ok(()) => self.wait_until_replicated(&copies).await,
            Err(Unswapped { failure, is_unchanged: false }) => Err(failure),
            Err(Unswapped { failure, is_unchanged: true }) => {
                if let Some(mark) = mark {
                    mark.abandon().await.map_err(failed)?;
                }
                return Err(failure);
            }
        };
        match (result, mark) {
            (result, None) => result,
            (Ok(()), Some(mark)) => mark.finish().await.map_err(failed),
            (Err(failure), Some(_)) => {
                let message =
                    format!("{failure}. `{}` does not start until a restore completes", self.name);
                Err(Failure { message, ..failure })
            }
        }
    }

    fn failed(&self, error: &ClusterError) -> Failure {
        failure(self.me, self.name.as_str(), None, error)
    }

    async fn swap(&self, staged: Vec<(Database, StagedRestore)>) -> Result<(), Unswapped> {
        let request = |(copy, it): (Database, StagedRestore)| (copy, it.request(self.token));
        let requests: Vec<_> = staged.into_iter().map(request).collect();
        let new_build = |existing: Option<App>, build| {
            Ok(App { build, ..existing.ok_or_else(|| missing(&self.name))? })
        };
        let written = write_app(&self.registry, self.me, &self.name, new_build).await;
        // A write that seems to have failed may have restarted the program, so each swap is asked.
        let deadline = Instant::now() + if written.is_ok() { self.limit } else { Duration::ZERO };
        let mut first_failure = written.err();
        let mut is_unchanged = true;
        for (copy, request) in requests {
            let result = request.wait_until(deadline).await;
            is_unchanged &= result.as_ref().is_err_and(ReplaceError::left_it_unchanged);
            if let Err(why) = result {
                let message = format!("`{}` was not restored: {why}", copy.name());
                first_failure.get_or_insert(Failure::refused(message));
            }
        }
        first_failure.map_or(Ok(()), |failure| Err(Unswapped { failure, is_unchanged }))
    }

    /// Waits until the in-sync replicas have the restored databases. Until then a failover would undo
    /// the restore.
    async fn wait_until_replicated(&self, copies: &[Database]) -> Result<(), Failure> {
        let name = &self.name;
        for copy in copies {
            let database = copy.name();
            let view = self.registry.view().await.map_err(|error| self.failed(&error))?;
            if Replicas::of(&view, name, database).in_sync().all(|node| node == self.me) {
                continue;
            }
            let (code, why) = match timeout(REPLICATION_TIMEOUT, copy.replicated()).await {
                Ok(Ok(())) => continue,
                Ok(Err(why)) => (Code::Failed, why),
                Err(_) => (Code::TimedOut, "they are unreachable or still copying it".to_owned()),
            };
            let message = format!(
                "`{database}` was restored on this node, but its replicas have not confirmed it: {why}. \
                 A failover may undo the restore: check `quorate app status {name}` and the data"
            );
            return Err(Failure::new(code, message));
        }
        Ok(())
    }
}
