//! Work on one mirrored store for the scrubber and for backups, and the repair of its files.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_store::hash::Hash;
use tokio::sync::oneshot;
use tracing::warn;

use super::{
    ALWAYS_OPEN, FOUNDING_FILE, KeepError, MirrorReconciler, OpenParams, OpenStore, close,
    founding_at, in_thread, prepare,
};
use crate::disk::damage::{self, Finding, Repair};
use crate::disk::storage::{FILE_NAME, io_error};
use crate::mirror::blobs::damaged_files;
use crate::mirror::quota::{has_log, quarantine_log};
use crate::node::data_dir::rebuild::rebuild_with;
use crate::node::data_dir::sources::Sources;

/// What the scrubber or a backup wants done to a mirrored store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Maintenance {
    /// Nothing: a dormant store stays closed.
    Look,
    /// Verifies the small files, and writes damaged ones again.
    VerifyFiles,
    RebuildLog,
    FetchBlob(Hash),
    Open,
    /// Closes it if more stores are open than usual, and no peer is connected to it.
    Close,
}

/// A request, which is answered with the store if it is open.
pub(in crate::mirror) type MaintenanceRequest =
    (Hash, Maintenance, oneshot::Sender<Option<Arc<OpenStore>>>);

impl MirrorReconciler {
    pub(super) async fn maintain(&mut self, (store, work, answer): MaintenanceRequest) {
        let done = match work {
            Maintenance::Look => Ok(()),
            Maintenance::VerifyFiles => self.verify_files(&store).await,
            Maintenance::RebuildLog => match self.withdraw(&store).await {
                Some(plan) => {
                    let replaced = self.replace_log(&plan).await;
                    self.open(plan, 0).await;
                    replaced
                }
                None => Ok(()),
            },
            Maintenance::FetchBlob(content) => {
                self.wake(&store).await;
                self.served
                    .get(&store)
                    .into_iter()
                    .for_each(|it| it.open.blobs.fetch_again(content));
                Ok(())
            }
            Maintenance::Open => {
                self.wake(&store).await;
                Ok(())
            }
            Maintenance::Close => {
                self.close_if_unused(store).await;
                Ok(())
            }
        };
        if let Err(error) = done {
            warn!(%store, %error, "cannot repair a mirrored store");
        }
        // The requester may have stopped.
        let _ = answer.send(self.served.get(&store).map(|served| Arc::clone(&served.open)));
    }

    async fn close_if_unused(&mut self, store: Hash) {
        let Some(served) = self.served.get(&store).filter(|_| self.served.len() > ALWAYS_OPEN)
        else {
            return;
        };
        let is_unused = served.node.has_open_peer().await.is_ok_and(|has_peer| !has_peer);
        if is_unused && let Some(plan) = self.withdraw(&store).await {
            self.dormant.insert(store, plan);
        }
    }

    /// Closes a store, and returns what is needed to open it again.
    async fn withdraw(&mut self, store: &Hash) -> Option<OpenParams> {
        let Some(served) = self.served.remove(store) else { return self.dormant.remove(store) };
        close(*store, served.running).await;
        Some(served.plan)
    }

    async fn verify_files(&mut self, store: &Hash) -> Result<(), KeepError> {
        let plan = self.served.get(store).map(|it| &it.plan).or(self.dormant.get(store));
        let Some(founding) = plan.map(|plan| plan.founding) else { return Ok(()) };
        let (dir, retired_dir) = (self.store_dir(store), self.retired_dir(store));
        let mut damaged = damaged_files(&dir);
        damaged.extend(founding_at(&dir).is_none().then(|| dir.join(FOUNDING_FILE)));
        if damaged.is_empty() {
            return Ok(());
        }
        // The store writes its files again when it is opened, or gets them from its members.
        let plan = self.withdraw(store).await;
        let replaced = in_thread(move || {
            for file in damaged {
                damage::set_aside(&file)?;
                let problem = "it is missing, or does not match its checksum";
                Finding::new(&file, problem, Repair::Done, "written again").report();
            }
            prepare(&dir, &retired_dir, &founding)
        });
        let replaced = replaced.await;
        if let Some(plan) = plan {
            self.open(plan, 0).await;
        }
        replaced
    }

    /// Quarantines the damaged log of a closed store. Its intact records stay in use, because the
    /// mirror may be the only node that has them, unless there is a bucket to restore them from.
    pub(super) async fn replace_log(&self, plan: &OpenParams) -> Result<(), KeepError> {
        let (dir, has_bucket) =
            (self.store_dir(&plan.founding.store()), self.context.bucket.is_some());
        let contacts = Vec::new();
        let sources =
            Sources { founding: plan.founding, contacts, may_be_pruned: true, reached: 0 };
        in_thread(move || {
            if !has_bucket {
                match rebuild_with(&dir, &sources, false, |dir| retire(dir).map_err(io_error)) {
                    Ok(()) => return Ok(()),
                    Err(error) => warn!(%error, "cannot keep the intact records of a damaged log"),
                }
            }
            retire(&dir)
        })
        .await
    }
}

fn retire(dir: &Path) -> io::Result<()> {
    damage::clear_obstacle(&dir.join(FILE_NAME))?;
    if has_log(dir) { quarantine_log(dir) } else { Ok(()) }
}
