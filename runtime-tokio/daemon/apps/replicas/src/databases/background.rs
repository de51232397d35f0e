//! Background tasks of a replica. They pass the in-sync set to the state machine, connect to the
//! other replicas, and compare pages with them.

use std::io;
use std::time::Duration;

use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::replication::local::{ReplicaCommand, ReplicaMachine, ReplicaProgress};
use quorate_core::replication::{Command, InSync, Registered};
use quorate_platform::sys::Sender;
use quorate_runtime_tokio::host::delegate::Actions;
use quorate_runtime_tokio::host::handle::Handle;
use quorate_runtime_tokio::task;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::all::Context;
use super::file::FileReport;
use super::host::ReplicaDelegate;
use super::job::Job;
use super::{DatabaseSpec, NodeContext, pages, run_job};

/// Interval between checks of the other replicas' addresses.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time without progress after which a transfer of pages is first retried. It doubles each time,
/// because an earlier version reads its whole database before it sends anything.
const FIRST_PATIENCE: Duration = Duration::from_secs(30);
/// Delay before a transfer is retried when the disk is full.
const DISK_FULL_DELAY: Duration = Duration::from_secs(30);

/// The context shared by a replica's background tasks.
pub(super) struct BackgroundTasks<'a> {
    pub(super) node_context: &'a NodeContext,
    pub(super) spec: &'a DatabaseSpec,
    pub(super) room: &'a str,
    pub(super) handle: &'a Handle<ReplicaDelegate>,
    pub(super) jobs: &'a Sender<Job>,
    pub(super) found: &'a watch::Sender<FileReport>,
    pub(super) context: &'a watch::Receiver<Context>,
    /// The error with which the replica failed when it was last open, or empty.
    pub(super) failed: &'a str,
}

impl BackgroundTasks<'_> {
    /// Passes each in-sync set from the supervisor to the state machine, and then to `entry`.
    pub(super) async fn forward_in_sync_set(
        &self,
        mut registered: watch::Receiver<Option<Registered>>,
        entry: &watch::Sender<Option<Option<InSync>>>,
    ) {
        registered.mark_changed();
        while registered.changed().await.is_ok() {
            let Some(set) = registered.borrow_and_update().clone() else { continue };
            let command = ReplicaCommand::Copy(Command::Registered(set.clone()));
            if self.handle.command(command).await.is_ok() {
                entry.send_replace(Some(set.in_sync));
            }
        }
        // The last handle is gone, which closes the replica cleanly.
        std::future::pending::<()>().await;
    }

    /// Fetches pages from a peer whenever the state machine requests it.
    pub(super) async fn fetch(&self, mut progress: watch::Receiver<ReplicaProgress>) {
        let streams = self.node_context.streams();
        let mut last = None;
        let mut patience = FIRST_PATIENCE;

        loop {
            let next = progress
                .wait_for(|progress| progress.fetch.is_some() && progress.fetch != last)
                .await;
            let Ok(Some((ticket, from))) = next.map(|progress| progress.fetch) else { return };
            last = Some((ticket, from));

            let report = |copying: String| self.found.send_modify(|found| found.copying = copying);
            let bring = async {
                let address = self.node_context.address_of(from, self.room).await;
                let address =
                    address.ok_or_else(|| io::Error::other("the peer has no known address"))?;
                let pages = run_job(self.jobs, Job::Pages).await.map_err(io::Error::other)?;
                let room = format!("{address}-pages");
                let stream = timeout(patience, streams.open(&room, from)).await?;
                let stream = stream.map_err(|error| io::Error::other(error.to_string()))?;
                let paths = (self.spec.folder.as_path(), self.spec.path.as_path());
                pages::fetch(stream, pages, paths, patience, report).await
            };

            let superseded = async { drop(progress.wait_for(|it| it.fetch != last).await) };
            let found = tokio::select! {
                found = bring => found,
                () = superseded => Err(io::Error::other("the pages are no longer needed")),
            };

            patience = match &found {
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                    (2 * patience).min(pages::MAX_PATIENCE)
                }
                Err(_) => patience,
                Ok(_) => FIRST_PATIENCE,
            };

            let is_full =
                matches!(&found, Err(error) if error.kind() == io::ErrorKind::StorageFull);
            report(match &found {
                Err(error) if is_full => {
                    format!("cannot copy {} to this node: {error}", self.spec.path.display())
                }
                _ => String::new(),
            });
            if is_full {
                // Back off, because each attempt makes the other node read its database.
                let other = progress.wait_for(|progress| progress.fetch != last);
                let _ = timeout(DISK_FULL_DELAY, other).await;
            }

            if let Err(error) = &found {
                debug!(from = %from.short(), %error, "page comparison failed");
            }
            let found = found.ok();
            let fetched = ReplicaCommand::Copy(Command::Fetched { ticket, found });
            if self.handle.command(fetched).await.is_err() {
                return;
            }
        }
    }

    /// Serves page requests from peers. A peer's request replaces its previous one.
    pub(super) async fn serve_pages(&self) {
        let streams = self.node_context.streams();
        let mut incoming = streams.listen(&format!("{}-pages", self.room));
        let mut transfers = SortedMap::new();

        while let Some((peer, stream)) = incoming.next().await {
            let is_peer =
                self.handle.with_delegate(move |delegate, _| delegate.peers.contains(&peer)).await;
            if is_peer != Ok(true) {
                continue;
            }

            let jobs = self.jobs.clone();
            let spec = self.spec.clone();
            let serve = async move {
                if let Err(error) = pages::serve(stream, &jobs, &spec.folder, &spec.path).await {
                    debug!(peer = %peer.short(), %error, "page comparison failed");
                }
            };
            transfers.insert(peer, AbortOnDropHandle::new(task::spawn(serve)));
        }
    }

    /// Maintains the connections to the other replicas.
    pub(super) async fn maintain_connections(&self) {
        let mut context = self.context.clone();
        let mut dialled = SortedMap::<NodeId, String>::new();

        if !self.failed.is_empty() {
            // Connect only once the file has been read. Otherwise commits would wait for a replica
            // that keeps failing.
            let mut ready = self.found.subscribe();
            let _ = ready.wait_for(|found| found.status.read).await;
        }

        loop {
            let peers = context.borrow_and_update().others.peers.clone();
            let mut now = SortedMap::new();
            for peer in &peers {
                if let Some(address) = self.node_context.address_of(*peer, self.room).await {
                    now.insert(*peer, address);
                }
            }

            let before = std::mem::replace(&mut dialled, now.clone());
            let align = move |delegate: &mut ReplicaDelegate,
                              actions: &mut Actions<'_, ReplicaMachine>| {
                for removed in delegate.peers.difference(&peers) {
                    actions.undial(*removed);
                    actions
                        .disconnect(*removed, "the peer no longer has a replica of this database");
                }
                delegate.peers = peers;
                for (peer, address) in now {
                    if before.get(&peer) != Some(&address) {
                        actions.undial(peer);
                        actions.dial(address, Some(peer));
                    }
                }
            };
            if self.handle.with_delegate(align).await.is_err() {
                return;
            }

            tokio::select! {
                () = sleep(POLL_INTERVAL) => {}
                Ok(()) = context.changed() => {}
            }
        }
    }
}
