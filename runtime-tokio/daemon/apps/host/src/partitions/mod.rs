//! Moves the [directories of a ring's partitions](quorate_core::apps::definition::partition_data) between nodes.
//! `disk` has their layout, `archive` packs and verifies one, and `wire` sends it.

mod archive;
mod disk;
mod wire;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::definition::partition_data::{DirectoryId, Location, Progress, Source};
use quorate_core::apps::lifecycle::agent::Command;
use quorate_core::apps::record::View;
use quorate_core::apps::ring::{Partition, RingInput};
use quorate_core::apps::values::Name;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::membership::State;
use quorate_replica_host::databases::path_of;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::streams::Streams;
use quorate_runtime_tokio::task;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use disk::Root;

/// Maximum number of directories that a node sends at a time. Further requests are retried.
const MAX_SENDING: usize = 32;
/// Minimum interval between searches for directories that are no longer current.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

/// Each ring's parent directory, and its partitions' locations.
type Rings = SortedMap<Name, (Root, BTreeMap<Partition, Location>)>;

pub(crate) struct Partitions {
    node: Node,
    streams: Streams,
    folder: PathBuf,
    agent: mpsc::Sender<Command>,
    rings: watch::Sender<Rings>,
    /// Dropping an entry cancels its transfer.
    transfers: SortedMap<(Name, Partition), DropGuard>,
    _task: AbortOnDropHandle<()>,
}

impl Partitions {
    pub(crate) fn start(
        node: Node,
        streams: Streams,
        folder: PathBuf,
        agent: mpsc::Sender<Command>,
    ) -> Partitions {
        let (rings, known) = watch::channel(Rings::new());
        let serve = serve(node.clone(), streams.clone(), known.clone());
        let task = task::spawn(async {
            tokio::join!(serve, clean_up(known));
        });
        Partitions {
            node,
            streams,
            folder,
            agent,
            rings,
            transfers: SortedMap::new(),
            _task: AbortOnDropHandle::new(task),
        }
    }

    pub(crate) fn observe(&self, view: &View) {
        let rings = view.apps().filter_map(|(name, app)| {
            let root =
                Root(path_of(&self.folder, name, &app.definition.partition_data.as_ref()?.path));
            Some((
                name.clone(),
                (root, view.ring(name).map_or_default(|it| it.locations().clone())),
            ))
        });
        self.rings.send_if_modified(|known| std::mem::replace(known, rings.collect()) != *known);
    }

    pub(crate) fn cancel(&mut self, app: &Name) {
        self.transfers.retain(|(of, _), _| of != app);
    }

    pub(crate) fn prepare(&mut self, app: Name, run: u64, directory: DirectoryId, source: Source) {
        // A ring that was removed is about to stop.
        let Some(root) = self.rings.borrow().get(&app).map(|(root, _)| root.clone()) else {
            return;
        };
        let (node, streams, agent) = (self.node.clone(), self.streams.clone(), self.agent.clone());
        let cancelled = CancellationToken::new();
        self.transfers.insert((app.clone(), directory.partition), cancelled.clone().drop_guard());
        task::spawn(cancelled.clone().run_until_cancelled_owned(async move {
            let report = |progress| Command::Ring {
                app: app.clone(),
                news: RingInput::Prepared { run, directory, progress },
            };
            let prepare = async {
                if let Source::Remote(from) = source {
                    let stream = wire::request(&node, &streams, &app, from).await?;
                    wire::receive(stream, root.clone(), directory, |it| {
                        drop(agent.try_send(report(it)));
                    })
                    .await?;
                }
                let activate = spawn_blocking(move || {
                    root.activate(directory, source == Source::Empty, &cancelled)
                });
                activate.await.map_err(|error| Progress::Failed(error.to_string()))?
            };
            let _ = agent.send(report(prepare.await.err().unwrap_or(Progress::Done))).await;
        }));
    }
}

async fn serve(node: Node, streams: Streams, rings: watch::Receiver<Rings>) {
    let (mut incoming, permits) =
        (streams.listen(wire::ROOM), Arc::new(Semaphore::new(MAX_SENDING)));
    while let Some((peer, stream)) = incoming.next().await {
        if !matches!(node.standing(peer).await, Ok(Some(State::Active))) {
            continue;
        }
        let (permit, rings) = (Arc::clone(&permits).try_acquire_owned(), rings.clone());
        task::spawn(async move {
            let locate = |app: &Name, directory| {
                permit
                    .as_ref()
                    .map_err(|_| io::Error::other("it is busy with other partitions"))?;
                let path = rings.borrow().get(app).map(|(root, _)| root.path(directory));
                path.ok_or_else(|| io::Error::other("it has not loaded the ring's definition"))
            };
            if let Err(error) = wire::send(stream, locate).await {
                debug!(peer = %peer.short(), %error, "cannot send a partition's directory");
            }
        });
    }
}

async fn clean_up(mut rings: watch::Receiver<Rings>) {
    while rings.changed().await.is_ok() {
        let all = rings.borrow_and_update().clone();
        for (app, (root, locations)) in all {
            if let Ok(Err(error)) = spawn_blocking(move || root.clean_up(&locations)).await {
                warn!(%app, %error, "cannot remove the directories of partitions that have moved");
            }
        }
        sleep(CLEANUP_INTERVAL).await;
    }
}
