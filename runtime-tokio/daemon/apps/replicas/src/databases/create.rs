//! Creates the database of a program that has none yet, when [`first_start`] allows it.

use std::time::Duration;

use quorate_core::apps::data::first_start::{self, Creation, SETTLE_MS};
use quorate_core::procedures::Registry;
use quorate_core::replication::InSync;
use quorate_database::create_empty;
use quorate_files::{Config, Draft, create_archive};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::background::BackgroundTasks;
use super::errors::{DatabaseError, Result};
use super::{blocking, directories};

/// Interval between decisions. Each reads the registry.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of archived bytes after which the progress is updated.
const REPORT_BYTES: usize = 100_000_000;

impl BackgroundTasks<'_> {
    /// Never returns. `entry` is the in-sync set, or `None` until the registry has been read.
    pub(super) async fn create_if_new(&self, entry: watch::Receiver<Option<Option<InSync>>>) {
        let mut since = None;
        let mut may_fill = true;
        let mut draft = None;

        while !matches!(*entry.borrow(), Some(Some(_))) {
            let why = match self.decide().await {
                Some((Creation::Create, Some(files)))
                    if may_fill && self.found.borrow().has_files =>
                {
                    since.get_or_insert_with(Instant::now);
                    may_fill = false;
                    draft = self.fill(files).await;
                    continue;
                }
                Some((Creation::Create, files)) => {
                    let waited = since.get_or_insert_with(Instant::now).elapsed();
                    let is_due = waited >= Duration::from_millis(SETTLE_MS);
                    if is_due {
                        self.create(files, draft.take()).await.err().map(String::from)
                    } else {
                        None
                    }
                }
                Some((Creation::MayBeOn(node), _)) => {
                    since = None;
                    Some(format!("node {} may have it", node.short()))
                }
                _ => {
                    since = None;
                    None
                }
            };

            self.found.send_modify(|found| found.not_created = why);
            sleep(POLL_INTERVAL).await;
        }

        drop(draft);
        self.found.send_modify(|found| found.not_created = None);
        std::future::pending::<()>().await;
    }

    /// Also returns the directories, if the database is their archive.
    async fn decide(&self) -> Option<(Creation, Option<Config>)> {
        if self.found.borrow().status.exists {
            return None;
        }

        let node = &self.node_context.node;
        let registry = Registry::new(node.cluster());
        let view = registry.view().await.ok()?;
        let unreachable =
            registry.unreachable().await.ok()?.into_iter().find(|it| !view.is_up(*it));

        let definition = &view.app(&self.spec.app)?.definition;
        let files = directories(&self.node_context.folder, node.id(), definition);
        let files = files.filter(|_| definition.is_archive(&self.spec.name));
        if let Some(files) = files.clone() {
            let has_files = blocking(move || Ok(files.has_files())).await.ok()?;
            self.found.send_modify(|found| found.has_files = has_files);
        }

        Some((
            first_start::decide(&view, (&self.spec.app, &self.spec.name), node.id(), unreachable),
            files,
        ))
    }

    /// Stores this node's files in a new archive. After a failure, the first start stores them.
    async fn fill(&self, files: Config) -> Option<Draft> {
        let (wanted, _until_cancelled) = oneshot::channel::<()>();
        let found = self.found.clone();
        let mut total = 0;
        let mut progress = move |_, bytes| {
            total += bytes;
            if total % REPORT_BYTES < bytes {
                let text = format!("archiving the files: {} MB so far", total / 1_000_000);
                found.send_modify(|found| found.copying = text);
            }
            if wanted.is_closed() { Err("the replica is closing".to_owned()) } else { Ok(()) }
        };

        let filled = blocking(move || Ok(Draft::filled(&files, &mut progress)?)).await;
        self.found.send_modify(|found| found.copying.clear());
        filled
            .inspect_err(|why| {
                warn!(why = why.to_string(), "cannot archive the files before the first start");
            })
            .ok()
    }

    /// Creates no directory, because a missing one may be a volume that is not mounted yet.
    async fn create(&self, files: Option<Config>, draft: Option<Draft>) -> Result<()> {
        let path = self.spec.path.clone();
        if path.parent().is_some_and(|directory| !directory.exists()) {
            return Err(DatabaseError::NoDirectory);
        }
        if quorate_platform::fs::has_contents(&path)? {
            return Ok(());
        }
        blocking(move || match files {
            Some(files) if let Some(draft) = draft => Ok(draft.install(&files)?),
            Some(files) => Ok(create_archive(&files).map_err(std::io::Error::other)?),
            None => Ok(create_empty(&path)?),
        })
        .await?;
        info!(file = %self.spec.path.display(), "created an empty database, because no node has one");
        Ok(())
    }
}
