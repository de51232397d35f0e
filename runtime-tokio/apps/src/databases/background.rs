//! Background tasks of a replica. They pass the in-sync set from the registry to the state machine,
//! write its changes back, connect to the other replicas, and compare pages with them.

use std::collections::BTreeMap;
use std::io;
use std::sync::mpsc::Sender;
use std::time::Duration;

use quorate_core::apps::record::{Key, Synced, encode};
use quorate_core::apps::words::Id;
use quorate_core::machine::NodeId;
use quorate_core::replication::local::{ReplicaCommand, ReplicaMachine, ReplicaProgress, Status};
use quorate_core::replication::{Command, InSync};
use quorate_runtime_tokio::host::edge::Actions;
use quorate_runtime_tokio::host::handle::Handle;
use quorate_runtime_tokio::net::streams::Streams;
use quorate_runtime_tokio::node::cluster::{
    Cluster, Fence, Item, Read, Target, WatchUpdate, WriteOptions,
};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

use super::all::Context;
use super::file::FileReport;
use super::host::{ReplicaEdge, registered};
use super::job::Job;
use super::{DatabaseSpec, NodeContext, pages, run_job};
use crate::RETRY;

/// Interval between checks of the other replicas' addresses and state.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for transferring pages between replicas.
const FETCH_TIMEOUT: Duration = Duration::from_secs(600);
/// Delay before a transfer is retried when the disk is full.
const DISK_FULL_DELAY: Duration = Duration::from_secs(30);

/// The context shared by a replica's background tasks.
pub(super) struct BackgroundTasks<'a> {
    pub(super) node_context: &'a NodeContext,
    pub(super) spec: &'a DatabaseSpec,
    pub(super) room: &'a str,
    pub(super) handle: &'a Handle<ReplicaEdge>,
    pub(super) jobs: &'a Sender<Job>,
    pub(super) found: &'a watch::Sender<FileReport>,
    pub(super) context: &'a watch::Receiver<Context>,
    /// The error with which the replica failed when it was last open, or empty.
    pub(super) failed: &'a str,
}

impl BackgroundTasks<'_> {
    /// Passes the registry's in-sync set to the state machine, and returns it.
    async fn forward_in_sync_set(&self, item: Option<Item>) -> Option<InSync> {
        let revision = item.as_ref().map_or(0, |item| item.mod_revision);
        let in_sync = item.and_then(|item| serde_json::from_slice::<Synced>(&item.value).ok());
        let in_sync = in_sync.map(|Synced { token, primary, members }| InSync {
            token,
            primary: primary.0,
            members: members.into_iter().map(|id| id.0).collect(),
        });
        let _ = self.handle.command(registered(revision, in_sync.clone())).await;
        in_sync
    }

    /// Watches the in-sync set in the registry and passes on every change.
    pub(super) async fn follow(
        &self,
        cluster: &Cluster,
        entry: &watch::Sender<Option<Option<InSync>>>,
    ) {
        loop {
            if let Ok(mut watch) = cluster.watch(Target::Key(self.spec.key().into()), None).await {
                // Read the key once the watch is established, and again after each change.
                while let Ok(update) = watch.next().await {
                    let Ok((_, item)) = cluster.get(self.spec.key(), Read::Local).await else {
                        break;
                    };
                    let in_sync = self.forward_in_sync_set(item).await;
                    entry.send_replace(Some(in_sync));
                    if let WatchUpdate::Ended(_) | WatchUpdate::Compacted { .. } = update {
                        break;
                    }
                }
            }
            sleep(RETRY).await;
        }
    }

    /// Keeps `fits` up to date with whether this replica may become the primary.
    pub(super) async fn track_promotable(
        &self,
        mut status: watch::Receiver<Option<Status>>,
        fits: &watch::Sender<bool>,
    ) {
        let mut context = self.context.clone();
        loop {
            let Status { edited, may_lead, is_trusted, has_in_sync_set, .. } =
                status.borrow_and_update().clone().unwrap_or_default();
            let Context { has_run, must_wait, has_source, .. } = *context.borrow_and_update();
            // Starting would discard a manual change, made on this node or another.
            let waits = !has_run && (must_wait || edited && !is_trusted);
            // A lost replica with no source to copy from would only fail repeatedly.
            let can_start = is_trusted || has_source || has_in_sync_set == Some(false);
            let is_promotable = has_in_sync_set.is_some() && may_lead && can_start && !waits;
            fits.send_if_modified(|known| std::mem::replace(known, is_promotable) != is_promotable);
            tokio::select! {
                Ok(()) = status.changed() => {}
                Ok(()) = context.changed() => {}
                else => return,
            }
        }
    }

    /// Writes each in-sync set that the state machine requests to the registry, with a
    /// compare-and-swap.
    pub(super) async fn write(
        &self,
        mut progress: watch::Receiver<ReplicaProgress>,
        cluster: &Cluster,
    ) {
        let mut last = 0;
        loop {
            let next = progress
                .wait_for(|progress| progress.writes != last)
                .await
                .map(|progress| progress.clone());
            let Ok(ReplicaProgress { writes, write: Some((revision, in_sync)), .. }) = next else {
                return;
            };
            last = writes;
            let token = in_sync.token;
            let synced = Synced {
                token,
                primary: Id(in_sync.primary),
                members: in_sync.members.into_iter().map(Id).collect(),
            };
            let fence = Fence { name: Key::App(self.spec.app.clone()).text().into(), token };
            let given = WriteOptions {
                previous: Some(revision),
                fence: Some(fence),
                ..WriteOptions::default()
            };
            let written = cluster.put(self.spec.key(), encode(&synced), given).await;
            info!(app = %self.spec.app, members = synced.members.len(), ok = written.is_ok(), "writing the in-sync set");
            // If this read fails, the state machine repeats its request.
            if let Ok((_, item)) = cluster.get(self.spec.key(), Read::Linearizable).await {
                self.forward_in_sync_set(item).await;
            }
        }
    }

    /// Makes this node the only in-sync replica if the set is left over from a removed application,
    /// all of its members have lost the database, and this node has a new one.
    pub(super) async fn start_over(&self, cluster: &Cluster) {
        loop {
            let is_due = self.context.borrow().all_lost && self.found.borrow().status.exists;
            if is_due && self.replace_leftover_set(cluster).await.is_some() {
                info!(app = %self.spec.app, "the application starts over with the database on this node");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn replace_leftover_set(&self, cluster: &Cluster) -> Option<()> {
        let (me, app) = (Id(self.node_context.node.id()), Key::App(self.spec.app.clone()).text());
        let app = cluster.get(app, Read::Linearizable).await.ok()?.1?;
        let set = cluster.get(self.spec.key(), Read::Linearizable).await.ok()?.1;
        let set = set.filter(|set| set.mod_revision < app.create_revision)?;
        let Synced { token, .. } = serde_json::from_slice(&set.value).ok()?;
        let synced = Synced { token, primary: me, members: [me].into() };
        let given = WriteOptions { previous: Some(set.mod_revision), ..WriteOptions::default() };
        cluster.put(self.spec.key(), encode(&synced), given).await.ok().map(drop)
    }

    /// Returns the address of a peer's replica endpoint.
    async fn address(&self, peer: NodeId) -> Option<String> {
        let contacts = self.node_context.node.contacts().await.ok()?;
        let contact = contacts.into_iter().find(|contact| contact.node == peer)?;
        Some(format!("{}/{}", contact.address, self.room))
    }

    /// Fetches pages from a peer whenever the state machine requests it.
    pub(super) async fn fetch(&self, mut progress: watch::Receiver<ReplicaProgress>) {
        let streams =
            Streams::new(self.node_context.identity.clone(), self.node_context.rooms.clone());
        let mut last = None;
        loop {
            let next = progress
                .wait_for(|progress| progress.fetch.is_some() && progress.fetch != last)
                .await;
            let Ok(Some((ticket, from))) = next.map(|progress| progress.fetch) else { return };
            last = Some((ticket, from));
            let report = |copying: String| self.found.send_modify(|found| found.copying = copying);
            let bring = async {
                let address = self.address(from).await;
                let address =
                    address.ok_or_else(|| io::Error::other("the peer has no known address"))?;
                let stream = streams.open(&format!("{address}-pages"), from).await;
                let stream = stream.map_err(|error| io::Error::other(error.to_string()))?;
                let pages = run_job(self.jobs, Job::Pages).await.map_err(io::Error::other)?;
                pages::fetch(stream, pages, (&self.spec.folder, &self.spec.path), report).await
            };
            let found = timeout(FETCH_TIMEOUT, bring).await.unwrap_or_else(|late| Err(late.into()));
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

    /// Serves page requests from peers, one at a time.
    pub(super) async fn serve_pages(&self) {
        let streams =
            Streams::new(self.node_context.identity.clone(), self.node_context.rooms.clone());
        let mut incoming = streams.listen(&format!("{}-pages", self.room));
        while let Some((peer, stream)) = incoming.next().await {
            let is_peer = self.handle.with_edge(move |edge, _| edge.peers.contains(&peer)).await;
            if is_peer != Ok(true) {
                continue;
            }
            let scratch_path = self.spec.folder.join("sent.ltx");
            let sent = pages::serve(stream, self.jobs, (scratch_path, &self.spec.path), None);
            if let Ok(Err(error)) = timeout(FETCH_TIMEOUT, sent).await {
                debug!(peer = %peer.short(), %error, "page comparison failed");
            }
        }
    }

    /// Maintains the connections to the other replicas.
    pub(super) async fn maintain_connections(
        &self,
        in_sync_rx: watch::Receiver<Option<Option<InSync>>>,
    ) {
        let (me, mut met) = (self.node_context.node.id(), BTreeMap::<NodeId, String>::new());
        if !self.failed.is_empty() {
            // Connect only once the file has been read. Otherwise commits would wait for a replica
            // that keeps failing.
            let mut ready = self.found.subscribe();
            let _ = ready.wait_for(|found| found.status.read).await;
        }
        loop {
            let mut peers = self.context.borrow().peers.clone();
            if let Some(Some(in_sync)) = &*in_sync_rx.borrow() {
                peers.extend(&in_sync.members);
            }
            peers.remove(&me);
            let mut now = BTreeMap::new();
            for peer in &peers {
                if let Some(address) = self.address(*peer).await {
                    now.insert(*peer, address);
                }
            }
            let before = std::mem::replace(&mut met, now.clone());
            let align = move |edge: &mut ReplicaEdge, actions: &mut Actions<'_, ReplicaMachine>| {
                for removed in edge.peers.difference(&peers) {
                    actions.undial(*removed);
                    actions
                        .disconnect(*removed, "the peer no longer has a replica of this database");
                }
                edge.peers = peers;
                for (peer, address) in now {
                    if before.get(&peer) != Some(&address) {
                        actions.undial(peer);
                        actions.dial(address, Some(peer));
                    }
                }
            };
            if self.handle.with_edge(align).await.is_err() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
