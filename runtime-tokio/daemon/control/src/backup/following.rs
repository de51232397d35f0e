//! Runs the [procedure](following) that backs up the cluster's part, or an application without a primary.

use std::time::Duration;

use quorate_backup::{IncrementWriter, Repository, Writer};
use quorate_core::apps::values::Name;
use quorate_core::procedures::backup::coverage::Progress;
use quorate_core::procedures::backup::following::{self, Source, Version};
use quorate_core::procedures::backup::plan::Plan;
use quorate_runtime_tokio::node::cluster::ClusterError;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::reporter;
use super::save::{self, defect};
use super::setting::Setting;
use super::snapshots::{self, Destination};
use super::support::failure;
use super::wanted::Scope;
use crate::date::now_ms;
use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::protocol::Failure;
use crate::protocol::backup::CreatedDoc;
use crate::stores::{Store, visit_all};

/// What is backed up.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subject<'a> {
    Cluster,
    Stopped(&'a Name),
    Unready(&'a Name),
}

impl Subject<'_> {
    fn app(&self) -> Option<&Name> {
        match self {
            Subject::Cluster => None,
            Subject::Stopped(name) | Subject::Unready(name) => Some(name),
        }
    }
}

/// Keeps the backup of `subject` current, and returns some time after a failure.
pub(super) async fn run(
    handles: &NodeHandles,
    plan: &Plan,
    setting: &Setting,
    subject: Subject<'_>,
) {
    let (progress, published) = watch::channel(Progress::default());
    let source = Followed { handles, setting, subject, started: Instant::now(), progress };
    tokio::select! {
        () = Box::pin(following::follow(&source)) => {}
        () = reporter::run(handles, plan, subject.app(), published) => {}
    }
}

/// Stores a backup of the cluster's part, without pruning.
pub(super) async fn store_cluster(
    handles: &NodeHandles,
    setting: &Setting,
    scheduled: bool,
) -> Result<(Destination, CreatedDoc), Failure> {
    let destination = Destination::in_setting(setting, None).await?;
    let writer = Writer::create(&destination.location, Some(setting.passphrase()?), false).await;
    let saver = Box::pin(save::take(handles, writer.map_err(failure)?, Scope::WithoutData)).await?;
    Ok((destination, saver.finish(scheduled, None).await?))
}

struct Followed<'a> {
    handles: &'a NodeHandles,
    setting: &'a Setting,
    subject: Subject<'a>,
    started: Instant,
    progress: watch::Sender<Progress>,
}

struct Receipt {
    destination: Destination,
    created: CreatedDoc,
    /// Kept open, because deriving its key is slow.
    repository: Repository,
    parts: IncrementWriter,
}

/// Returns what grows with each write to a store.
async fn heights(store: Store) -> Result<Vec<u64>, Failure> {
    let status = store.handles.node.quick_status().await.map_err(node_failure)?;
    Ok(status.members.iter().map(|member| member.height).collect())
}

impl Source for Followed<'_> {
    type Error = Failure;
    type Receipt = Receipt;

    fn monotonic_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn wall_ms(&self) -> u64 {
        now_ms()
    }

    async fn sleep(&self, ms: u64) {
        sleep(Duration::from_millis(ms)).await;
    }

    fn publish(&self, progress: Progress) {
        let earlier = self.progress.send_replace(progress.clone());
        if let Some(error) = progress.error.filter(|_| earlier.error.is_none()) {
            warn!(app = self.subject.app().map(Name::as_str), error, "a backup needs attention");
        }
    }

    async fn urgent(&self) -> Result<Version, ClusterError> {
        let cluster = self.handles.node.cluster();
        match self.subject {
            Subject::Cluster => following::definitions(&cluster).await,
            Subject::Stopped(name) => following::stopped_data(&cluster, name).await,
            Subject::Unready(_) => Ok(Version::default()),
        }
    }

    async fn gradual(&self) -> Option<Version> {
        match self.subject {
            Subject::Cluster => {
                let stores = visit_all(self.handles, heights).await.ok()?;
                let stores: Vec<_> = stores.into_iter().map(|(name, it)| (name, it.ok())).collect();
                let stores = serde_json::to_vec(&stores).ok()?;
                let registry = self.handles.node.cluster().snapshot().await.ok()?;
                Some(following::contents(registry.items(), &stores))
            }
            Subject::Stopped(_) => Some(Version::default()),
            Subject::Unready(_) => None,
        }
    }

    async fn store(&self) -> Result<(Receipt, Option<String>), Failure> {
        let (destination, created) = match self.subject.app() {
            None => store_cluster(self.handles, self.setting, true).await?,
            Some(name) => {
                let stored = snapshots::store(self.handles, name, Some(self.setting), true);
                let (destination, created, _) = Box::pin(stored).await?;
                (destination, created)
            }
        };
        let repository = destination.open().await?;
        let parts = repository.append_to(&created.backup.id).await.map_err(failure)?;
        let missing = defect(&created);
        Ok((Receipt { destination, created, repository, parts }, missing))
    }

    async fn prune(&self, backup: &Receipt) -> Option<String> {
        let mut created = backup.created.clone();
        backup.destination.prune_in(&backup.repository, &mut created).await;
        defect(&created)
    }

    async fn is_latest(&self, backup: &Receipt) -> Result<bool, Failure> {
        let Receipt { created, repository, parts, .. } = backup;
        let mut ids = repository.ids().await.map_err(failure)?;
        let Some(own) = ids.iter().position(|id| *id == created.backup.id) else {
            return Ok(false);
        };
        for id in ids.split_off(own + 1) {
            // What cannot be read is not what a restore would choose for this mesh.
            let later = repository.manifest(&id).await;
            if later.is_ok_and(|it| it.origin.mesh == created.backup.mesh) {
                return Ok(false);
            }
        }
        parts.exists(0).await.map_err(failure)
    }
}
