//! The replica of an application's volumes. To the supervisor it is one more database, but its work is
//! done by [`quorate_volume_host`].
//!
//! - `replica` implements the trait that it shares with databases.
//! - `serve` keeps it open; `links` connects it to the other replicas; `report` publishes its status.
//! - `operations` executes the supervisor's operations; `mount` and `syncs` keep the file system mounted
//!   and synced, through the processes of `helper`; `growth` enlarges it.
//! - `history` records restore points; `contents` creates, restores, imports, exports and archives.
//! - `ledger` measures the disk for its account; `share` exchanges the offers of space; `closed` shortens
//!   the history of a closed replica.
//! - `zone` copies it from another zone; `hidden` keeps a new volume from hiding files.
//!
//! ```text
//! DATA/apps/NAME/database/volume-image/   the image, its checksums, logs and history
//! DATA/apps/NAME/mounts/                  the mount points, while the program runs here
//! ```

mod closed;
mod contents;
mod growth;
mod helper;
mod hidden;
mod history;
mod ledger;
mod links;
mod mount;
mod operations;
mod replica;
mod report;
mod scrub;
mod serve;
mod share;
mod syncs;
mod zone;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::apps::definition::Definition;

use quorate_core::machine::NodeId;
use quorate_core::replication::local::{FileStatus, ReplicaProgress, Status};
use quorate_volume::{Error, Install, Io, Message, Point, Replica, Source, Store};

use quorate_volume_host::{Failure, Files, Listener, View, Volume};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

pub(super) use contents::Change;
pub use contents::{Export, Import};
pub use ledger::Ledger;
pub use mount::{clean_up_all, device_directory, host_path};
pub use syncs::Barrier;
pub(crate) use zone::StandbyVolume;

use super::all::Context;
use super::damage::DamageReporter;
use super::errors::{DatabaseError, VolumeError};
use super::replica::publish_status;
use super::{Database, DatabaseSpec, NodeContext, Open};

/// The archive that the restore of a backup leaves in the replica's directory.
pub(super) const BACKUP: &str = "backup";
/// Time that the replica of an application that has just stopped gets to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

type Result<T, E = VolumeError> = std::result::Result<T, E>;

/// Returns the function that describes a failure to do `action` to `path`.
fn failed(
    action: &'static str,
    path: &std::path::Path,
) -> impl FnOnce(io::Error) -> VolumeError + use<> {
    let path = path.to_owned();
    move |error| VolumeError::Io(action, path, error)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    spawn_blocking(work).await.map_err(|_| Failure::Stopped)?
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Where a replica's outputs go.
#[derive(Debug)]
struct Outputs {
    /// The queue of each connected peer.
    links: Mutex<BTreeMap<NodeId, mpsc::Sender<Message>>>,
    /// The callers that wait for a view to open, by its ID. Invariant: each is entered before its request.
    snapshots: Mutex<BTreeMap<u64, oneshot::Sender<Point>>>,
    /// The caller that waits for a load. Invariant: only the replica's thread sets it, as it starts that load.
    loaded: Mutex<Option<oneshot::Sender<std::result::Result<(), Error>>>>,
    progress: watch::Sender<ReplicaProgress>,
    status: watch::Sender<Option<Status>>,
    /// Invariant: `status` is changed only while it belongs to this opening.
    opening: u64,
    /// Why the replica has stopped, or must stop. Invariant: the first reason is never replaced or cleared.
    failure: watch::Sender<Option<String>>,
}

impl Outputs {
    /// Has the replica reopened, which also restarts a program that uses it.
    fn fail(&self, why: String) {
        self.failure.send_modify(|failure| _ = failure.get_or_insert(why));
    }
}

struct Forwarder(Arc<Outputs>);

impl Listener for Forwarder {
    fn send(&self, to: NodeId, message: Message) {
        // The protocols resend lost messages.
        lock(&self.0.links).get(&to).inspect(|link| drop(link.try_send(message)));
    }

    fn on_snapshot(&self, id: u64, point: Point) {
        lock(&self.0.snapshots).remove(&id).into_iter().for_each(|reply| _ = reply.send(point));
    }

    fn on_loaded(&self, result: std::result::Result<(), Error>) {
        if let Some(reply) = lock(&self.0.loaded).take() {
            // The caller may have been cancelled.
            let _ = reply.send(result);
        }
    }

    fn on_turn(&self, replica: &Replica) {
        self.0.progress.send_replace(replica.progress().clone());
        let file = FileStatus { read: true, exists: replica.exists(), ..FileStatus::default() };
        let now = Status::of(self.0.opening, replica.progress(), &file);
        publish_status(&self.0.status, now);
    }

    fn on_stopped(&self, failure: &Failure) {
        self.0.fail(failure.to_string());
    }
}

/// The handles of an open replica.
#[derive(Clone, Debug)]
pub(super) struct OpenVolume(Arc<Inner>);

#[derive(Debug)]
pub(super) struct Inner {
    node_context: NodeContext,
    spec: Arc<DatabaseSpec>,
    context: watch::Receiver<Context>,
    volume: Volume,
    outputs: Arc<Outputs>,
    mounts: mount::Mounts,
    /// The disk's figures, and what the volumes could hold if no others grew.
    space: watch::Sender<(quorate_volume::capacity::Space, u64)>,
    share: share::Share,
    /// Held while a restore point is recorded, so that the timeline gets the checks in order.
    recorder: tokio::sync::Mutex<quorate_core::replication::timeline::Recorder>,
    /// Held while the seed is written or the contents are replaced.
    loading: tokio::sync::Mutex<()>,
    damage: DamageReporter,
    scrub: Mutex<scrub::Pass>,
}

impl std::ops::Deref for OpenVolume {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        &self.0
    }
}

impl OpenVolume {
    /// Waits for `reply`, unless the replica stops first.
    async fn answer<T>(&self, reply: oneshot::Receiver<T>) -> Result<T> {
        let mut failure = self.outputs.failure.subscribe();
        tokio::select! {
            biased;
            Ok(value) = reply => Ok(value),
            Ok(why) = failure.wait_for(Option::is_some) => {
                Err(VolumeError::NotOpen(why.clone().unwrap_or_default()))
            }
        }
    }

    /// Calls the replica.
    async fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Replica, &mut Io<'_>) -> std::result::Result<T, Error> + Send + 'static,
    ) -> Result<T> {
        let (reply, result) = oneshot::channel();
        self.volume.submit(|replica, io| work(replica, io).map(|value| drop(reply.send(value))))?;
        self.answer(result).await
    }

    /// Reads the replica's state.
    async fn query<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Replica) -> T + Send + 'static,
    ) -> Result<T> {
        self.call(|replica, _| Ok(read(replica))).await
    }

    /// Calls the store. An error of `work` stops the replica.
    async fn call_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Store, &mut Files) -> std::result::Result<T, Error> + Send + 'static,
    ) -> Result<T> {
        let (reply, result) = oneshot::channel();
        self.volume
            .submit_to_store(|store, files| work(store, files).map(|it| drop(reply.send(it))))?;
        self.answer(result).await
    }

    /// Records a restore point of the current state, and returns a view of it.
    async fn snapshot(&self) -> Result<(View, Point)> {
        let volume = self.clone();
        // In a task, so that the view is closed only after it has been opened.
        let work = async move {
            let view = View::new(volume.volume.clone());
            let id = view.id();
            let (reply, point) = oneshot::channel();
            lock(&volume.outputs.snapshots).insert(id, reply);
            volume.volume.submit(move |replica, io| replica.snapshot(io, id))?;
            Ok((view, volume.answer(point).await?))
        };
        detached(work).await
    }

    /// Replaces the contents.
    async fn load(&self, source: Source, install: Install) -> Result<()> {
        self.until_loaded(move |replica, io| replica.load(io, source, install)).await
    }

    /// Makes a call that ends with an [`Output::Loaded`](quorate_volume::Output::Loaded).
    async fn until_loaded(
        &self,
        start: impl FnOnce(&mut Replica, &mut Io<'_>) -> std::result::Result<(), Error> + Send + 'static,
    ) -> Result<()> {
        let (reply, result) = oneshot::channel();
        let outputs = Arc::clone(&self.outputs);
        // The end of an earlier call may be queued ahead of this one.
        self.volume.submit(move |replica, io| {
            *lock(&outputs.loaded) = Some(reply);
            start(replica, io)
        })?;
        Ok(self.answer(result).await?.map_err(Failure::from)?)
    }

    /// Returns the definition of the program that uses the volumes, or is about to.
    fn definition(&self) -> Option<Arc<Definition>> {
        self.context.borrow().definition.clone()
    }
}

/// Runs `work` to its end, even if the caller is cancelled.
async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    quorate_runtime_tokio::task::spawn(work).await.map_err(|_| Failure::Stopped)?
}

/// An open replica, and the handle that keeps it so.
#[derive(Debug)]
pub(super) struct Borrowed {
    pub(super) volume: OpenVolume,
    handle: Database,
}

impl Database {
    /// Returns whether this is the replica of an application's volumes.
    #[must_use]
    pub fn is_volume(&self) -> bool {
        self.spec.is_volume
    }

    /// Returns the volumes' replica if it is open now.
    pub(super) fn volume(&self) -> Result<OpenVolume> {
        match self.open.borrow().clone() {
            Some(Ok(Open::Volume(volume))) => Ok(volume),
            Some(Err(why)) => Err(DatabaseError::Shared(why).into()),
            _ => Err(VolumeError::NotOpen("the volumes are not open on this node".to_owned())),
        }
    }

    /// Waits until the volumes' replica is open. That of a stopped application is opened for the caller.
    pub(super) async fn borrow_volume(&self) -> Result<Borrowed> {
        let handle = if self.is_closed() { self.open_stopped() } else { self.clone() };

        let opened = timeout(CLOSE_TIMEOUT, handle.until_opened()).await.is_ok();
        if !opened {
            return Err(VolumeError::NotOpen(
                "the volumes' replica is in use: try again".to_owned(),
            ));
        }
        Ok(Borrowed { volume: handle.volume()?, handle })
    }

    /// Sets the definition with which the volumes are next mounted.
    pub fn set_definition(&self, definition: Arc<Definition>) {
        self.context.send_modify(|context| context.definition = Some(definition));
    }

    /// Returns the barrier of the volumes' file system, while that is mounted.
    pub fn barrier(&self) -> Option<Barrier> {
        self.volume().ok()?.mounts.barrier()
    }
}
