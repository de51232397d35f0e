//! Opens a volume's replica, runs its background tasks, and closes it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::replication::local::{ReplicaCommand, Status};
use quorate_core::replication::{Command, Config, Registered};
use quorate_platform::fs::{self, File};
use quorate_runtime_tokio::node::data_dir::OLD_REPLICA_FILE;
use quorate_volume::Options;
use quorate_volume_host::Volume;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::ledger::Record;
use super::scrub::Pass;
use super::share::Share;
use super::{Forwarder, Inner, OpenVolume, Outputs, Result, VolumeError, blocking, failed};
use crate::databases::serve::next_opening;
use crate::databases::{Open, ReplicaTask, opening};

/// How long a flush waits for a replica before the in-sync set shrinks, in microseconds. It is longer than
/// for a database, because a replica's fsync may queue behind a checkpoint's.
const PATIENCE_US: u64 = 1_000_000;
/// Interval at which a closing replica is asked whether its last checkpoint is done.
const CLOSE_POLL: Duration = Duration::from_millis(10);

/// Stops a replica whose task is dropped, as when the node restarts within its process.
struct StopOnDrop(OpenVolume);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.fence();
        self.0.share.entry.close();
        self.0.volume.stop();
    }
}

impl ReplicaTask {
    /// Keeps a volume's replica open until it fails or is closed on request.
    pub(super) async fn serve_volume(&self, lock: &Arc<File>) -> Result<()> {
        let opening = next_opening();
        let opened = self.open_volume(lock, opening).await;
        if opened.is_err() {
            // Opening needs free space, which the history may have.
            let entry = self.node_context.ledger.entry(&self.spec.folder)?;
            if let Err(error) = entry.shorten_closed(&self.node_context.folder).await {
                debug!(app = %self.spec.app, %error, "cannot shorten the volumes' history");
            }
        }

        let running = StopOnDrop(opened?);
        let volume = &running.0;
        volume.claim_share().await?;

        self.status.send_replace(Some(Status { opening, ..Status::default() }));
        self.open.send_replace(Some(Ok(Open::Volume(volume.clone()))));

        let not_created = watch::Sender::default();
        let mut failure = volume.outputs.failure.subscribe();
        let failed = async { failure.wait_for(Option::is_some).await.ok()?.clone() };
        let result = tokio::select! {
            () = self.until_unwanted() => Ok(()),
            Some(why) = failed => Err(VolumeError::NotOpen(why)),
            Err(error) = volume.forward_in_sync_set(self.registered.clone()) => Err(error),
            Err(error) = volume.maintain() => Err(error),
            Err(error) = volume.keep_share() => Err(error),
            Err(error) = volume.discard_when_cramped() => Err(error),
            Err(error) = volume.find_earlier_damage() => Err(error),
            Err(error) = volume.report(&not_created, |report| self.report(Some(report))) => Err(error),
            () = volume.create_if_new(self.registered.clone(), &not_created) => Ok(()),
            () = volume.record_history() => Ok(()),
            () = volume.maintain_links() => Ok(()),
        };

        // The volumes are unmounted after a failure too. Only a replica that has not failed is closed cleanly.
        self.status.send_replace(None);
        if let Err(error) = volume.unmount_by_force().await {
            warn!(app = %self.spec.app, %error, "cannot unmount the volumes");
        }
        volume.record_space().await;
        result?;
        while !volume.call(quorate_volume::Replica::close).await? {
            sleep(CLOSE_POLL).await;
        }
        Ok(())
    }

    async fn open_volume(&self, lock: &Arc<File>, opening: u64) -> Result<OpenVolume> {
        let ReplicaTask { node_context, spec, .. } = self;
        let config = Config { copies: spec.copies, patience_us: PATIENCE_US, ..Config::default() };
        let mut options = Options::new(config);

        let marker = spec.folder.join(OLD_REPLICA_FILE);
        let is_marked = fs::lookup(&marker).map_err(failed("examine", &marker))?.is_some();
        if is_marked {
            options.old_copy = opening::current_set(node_context, spec).await?;
        }

        let share =
            Share::new(node_context.ledger.entry(&spec.folder)?, Record::read(&spec.folder));
        let outputs = Arc::new(Outputs {
            links: Mutex::default(),
            snapshots: Mutex::default(),
            loaded: Mutex::default(),
            progress: watch::Sender::default(),
            status: self.status.clone(),
            opening,
            failure: watch::Sender::default(),
        });
        let listener = Box::new(Forwarder(Arc::clone(&outputs)));
        let folder = spec.folder.clone();
        let me = node_context.node.id();
        let lock = Arc::clone(lock);
        let (volume, damaged) =
            blocking(move || Ok(Volume::open(&folder, me, &options, listener, lock)?)).await?;

        let damage = spec.damage(node_context);
        if let Some(file) = damaged {
            damage.found(
                &volume.files().path(file),
                "it did not match its checksums when it was opened",
            );
        }

        // Only now, so that a crash before the replica has opened leaves the mark.
        if is_marked {
            fs::remove_file(&marker)
                .map_err(failed("remove", &marker))
                .inspect_err(|_| volume.stop())?;
        }

        Ok(OpenVolume(Arc::new(Inner {
            node_context: node_context.clone(),
            spec: Arc::clone(spec),
            context: self.context.clone(),
            volume,
            outputs,
            mounts: <_>::default(),
            space: watch::Sender::default(),
            share,
            recorder: <_>::default(),
            loading: <_>::default(),
            scrub: Mutex::new(Pass::new(&damage)),
            damage,
        })))
    }
}

impl OpenVolume {
    /// Passes each in-sync set from the supervisor to the replica. Unlike a database's report, that of volumes
    /// reads the set from the replica, so nothing else needs it.
    async fn forward_in_sync_set(
        &self,
        mut registered: watch::Receiver<Option<Registered>>,
    ) -> Result<()> {
        registered.mark_changed();
        while registered.changed().await.is_ok() {
            let Some(set) = registered.borrow_and_update().clone() else { continue };
            let command = ReplicaCommand::Copy(Command::Registered(set));
            self.call(|replica, io| replica.on_command(io, command)).await?;
        }
        Ok(())
    }
}
