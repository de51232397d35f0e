//! The node's delegate. It turns the state machine's events into responses for callers, reads of the
//! record log, dials, watch updates and log messages.

mod traces;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_cluster::cluster::{self, Seal};
use quorate_cluster::log::Repair;
use quorate_content as machine;
use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use quorate_node::{Command, Contact, Event, JoinError, Node, Notice, Plan, Record, WatchUpdate};
use quorate_store::checkpoint::{LoadError, Part, PruneError};
use quorate_store::entry::Link;
use quorate_store::hash::Hash;
use quorate_store::store::WriteError;
use quorate_store::watch::WINDOW;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tracing::{debug, info, warn};

use super::codec::NodeCodec;
use super::data_dir::OldJournal;
use super::progress::Progress;
use super::requests::{self, FollowUp, Requests};
use crate::disk::journal::Monitor;
use crate::disk::snapshot_files::SnapshotFiles;
use crate::disk::storage::Corrupted;
use crate::host::delegate::{Actions, Delegate, Recall, SnapshotWriter};
use crate::host::observer::Observer;
use crate::net::frame::{Codec, Lane};
use crate::net::interfaces::is_local;
use crate::node::content;
use crate::node::content::blob_store::{BlobStore, read_for_peer};
use crate::trace::{self, SpanContext};
use traces::Traces;

/// Capacity of a watcher's update queue: one window of unacknowledged updates from before the
/// watcher fell behind, another from after it restarted, and the control updates in between.
const WATCH_QUEUE: usize = 2 * WINDOW + 8;

/// The local readers of remote blobs, and the blob store from which peers are served.
#[derive(Debug, Default)]
struct BlobReaders {
    blob_store: Option<Arc<BlobStore>>,
    readers: SortedMap<u64, mpsc::UnboundedSender<content::FetchResponse>>,
}

impl BlobReaders {
    fn event(&mut self, event: machine::Event, actions: &mut Actions<'_, Node>) {
        match event {
            machine::Event::Read { peer, content, part } => {
                let blob_store = self.blob_store.clone();
                if blob_store
                    .as_ref()
                    .is_some_and(|blob_store| blob_store.delegate((peer, content, part)))
                {
                    return;
                }
                actions.work(move || {
                    let bytes = blob_store
                        .and_then(|blob_store| read_for_peer(&blob_store, &content, part));
                    Command::Content(machine::Command::Read { peer, content, part, bytes })
                });
            }
            machine::Event::Got { readers, part, bytes } => {
                for reader in readers {
                    let answers = self.readers.get(&reader);
                    let part = content::FetchResponse::Part(part, bytes.clone());
                    if answers.is_none_or(|answers| answers.send(part).is_err()) {
                        self.readers.remove(&reader);
                        actions.command(Command::Content(machine::Command::Leave(reader)));
                    }
                }
            }
            machine::Event::Failed { readers, why } => {
                for reader in readers {
                    if let Some(answers) = self.readers.remove(&reader) {
                        // Ignore the error: the reader may have stopped waiting.
                        let _ = answers.send(content::FetchResponse::Failed(why));
                    }
                }
            }
            // The node's state machine itself searches for more providers.
            machine::Event::Seek { .. } => {}
            machine::Event::Wrong { peer, content } => {
                let peer = peer.short();
                warn!(%peer, %content, "a peer sent data that does not match this blob's hash");
            }
        }
    }
}

type WriteAnswer = oneshot::Sender<Result<Link, WriteError>>;
type PruneAnswer = oneshot::Sender<Result<Plan, PruneError>>;
type LoadAnswer = oneshot::Sender<Result<(u64, u64), LoadError>>;
type JoinAnswer = oneshot::Sender<Result<Hash, JoinError>>;

/// The application callbacks for the [`Node`] state machine. Created and used by [`crate::Node`].
#[derive(Debug, Default)]
pub struct NodeDelegate {
    next_ticket: u64,
    writes: SortedMap<u64, WriteAnswer>,
    joins: SortedMap<u64, JoinAnswer>,
    prunings: SortedMap<u64, PruneAnswer>,
    loads: SortedMap<u64, LoadAnswer>,
    watches: SortedMap<u64, mpsc::Sender<WatchUpdate>>,
    blocked: BTreeSet<NodeId>,
    corrupted: u64,
    /// Number of entries with future timestamps that were held back since the last release.
    parked: u64,
    synced: Arc<Notify>,
    pruned: Arc<Notify>,
    requests: Requests,
    /// Whether the journal may have been rolled back.
    old_journal: OldJournal,
    snapshot_files: SnapshotFiles,
    /// The repair of the consensus log that was last logged.
    repair: Option<Repair>,
    /// Whether the record log was rolled back or is corrupt.
    suspect: Arc<watch::Sender<bool>>,
    /// Whether a peer has returned an entry of this node that was missing from its trusted log.
    pub(super) rolled_back: bool,
    /// Whether reads must wait for the node to catch up with a mirror.
    catching_up: watch::Sender<bool>,
    /// Counts the changes to the readable state. `moved` is set while a change has not been counted
    /// yet.
    moves: watch::Sender<u64>,
    moved: bool,
    progress: Progress,
    contents: BlobReaders,
    /// `None` if tracing is off.
    traces: Option<Box<Traces>>,
}

impl NodeDelegate {
    /// Creates the delegate. `old_journal` and `suspect` indicate whether the journal and the record
    /// log may have been rolled back. Blobs in `blob_store` are served to peers.
    pub(super) fn new(
        old_journal: OldJournal,
        suspect: Arc<watch::Sender<bool>>,
        blob_store: Option<Arc<BlobStore>>,
    ) -> NodeDelegate {
        let contents = BlobReaders { blob_store, ..BlobReaders::default() };
        let traces = trace::tracer().map(|tracer| Box::new(Traces::new(tracer)));
        let snapshot_files = SnapshotFiles::new(old_journal.journal_dir());
        NodeDelegate {
            old_journal,
            snapshot_files,
            suspect,
            contents,
            traces,
            ..NodeDelegate::default()
        }
    }

    /// Makes the delegate report replay progress for a log of `records` records.
    pub(super) fn with_progress(self, progress: Progress, records: u64) -> NodeDelegate {
        progress.set_total(records);
        NodeDelegate { progress, ..self }
    }

    /// Subscribes to whether reads must wait for the node to catch up with a mirror.
    pub(super) fn catching_up(&self) -> watch::Receiver<bool> {
        self.catching_up.subscribe()
    }

    /// Subscribes to the count of changes to the readable state.
    pub(super) fn subscribe_changes(&self) -> watch::Receiver<u64> {
        self.moves.subscribe()
    }

    /// Returns the current count of changes to the readable state.
    pub(super) fn moves(&self) -> u64 {
        *self.moves.borrow()
    }

    /// Submits a write to the state machine. The result is sent to `answer`.
    pub(super) fn write(
        &mut self,
        changes: Vec<quorate_store::store::Change>,
        span: Option<SpanContext>,
        answer: WriteAnswer,
        actions: &mut Actions<'_, Node>,
    ) {
        let ticket = self.ticket();
        self.writes.insert(ticket, answer);
        if let (Some(traces), Some(span)) = (&mut self.traces, span) {
            traces.on_write(ticket, span);
        }
        actions.command(Command::Write { ticket, changes });
    }

    /// Traces the cluster request with this ticket.
    pub(super) fn trace_request(&mut self, ticket: u64, span: Option<SpanContext>) {
        if let (Some(traces), Some(span)) = (&mut self.traces, span) {
            traces.on_request(ticket, span);
        }
    }

    /// Submits a request to join a store. The result is sent to `answer`.
    pub(super) fn join(
        &mut self,
        ticket: quorate_mesh::ticket::Ticket,
        answer: JoinAnswer,
        actions: &mut Actions<'_, Node>,
    ) {
        let quorate_mesh::ticket::Ticket { founding, contacts, invitation } = ticket;
        let ticket = self.ticket();
        self.joins.insert(ticket, answer);
        actions.command(Command::Join { ticket, founding, contacts, invitation });
    }

    /// Proposes a checkpoint of the entries that all members have or, if `propose` is false, only
    /// plans one.
    pub(super) fn prune(
        &mut self,
        (older_than_ms, absent_after_ms, propose): (Option<u64>, Option<u64>, bool),
        answer: PruneAnswer,
        actions: &mut Actions<'_, Node>,
    ) {
        let ticket = self.ticket();
        self.prunings.insert(ticket, answer);
        let prune = Command::Prune { ticket, older_than_ms, absent_after_ms, propose };
        actions.command(prune);
    }

    /// Passes the next part of a snapshot to the state machine.
    pub(super) fn load(&mut self, part: Part, answer: LoadAnswer, actions: &mut Actions<'_, Node>) {
        let ticket = self.ticket();
        self.loads.insert(ticket, answer);
        actions.command(Command::Load { ticket, part });
    }

    /// Registers a blob reader whose parts are sent to `answers`, and returns its ID.
    pub(crate) fn register_blob_reader(
        &mut self,
        answers: mpsc::UnboundedSender<content::FetchResponse>,
    ) -> u64 {
        let reader = self.ticket();
        self.contents.readers.retain(|_, answers| !answers.is_closed());
        self.contents.readers.insert(reader, answers);
        reader
    }

    /// Starts a watch. Returns its ID and the receiver of its updates.
    pub(super) fn watch(
        &mut self,
        pattern: quorate_store::watch::Pattern,
        actions: &mut Actions<'_, Node>,
    ) -> (u64, mpsc::Receiver<WatchUpdate>) {
        let watch = self.ticket();
        let (sender, receiver) = mpsc::channel(WATCH_QUEUE);
        self.watches.insert(watch, sender);
        actions.command(Command::Watch { watch, pattern });
        (watch, receiver)
    }

    /// Ends a watch.
    pub(super) fn unwatch(&mut self, watch: u64, actions: &mut Actions<'_, Node>) {
        if self.watches.remove(&watch).is_some() {
            actions.command(Command::Unwatch(watch));
        }
    }

    /// Blocks or unblocks `peer`. A blocked peer is disconnected and its links are refused.
    pub(super) fn block(&mut self, peer: NodeId, block: bool, actions: &mut Actions<'_, Node>) {
        if block && self.blocked.insert(peer) {
            actions.disconnect(peer, "the peer is blocked on this node");
        } else if !block {
            self.blocked.remove(&peer);
            // Skip the backoff that built up while the peer was blocked.
            actions.redial(peer);
        }
    }

    /// Returns the journal and the snapshot files, unless the node has no persistent state.
    pub(super) fn consensus_files(&self) -> Option<(Arc<Monitor>, SnapshotFiles)> {
        Some((self.old_journal.monitor()?, self.snapshot_files.clone()))
    }

    /// Returns the pending cluster requests.
    pub(super) fn requests(&mut self) -> &mut Requests {
        &mut self.requests
    }

    /// Creates a cluster.
    pub(super) fn init(&mut self, answer: requests::ReplySender, actions: &mut Actions<'_, Node>) {
        actions.command(Command::Cluster(self.requests.init(answer)));
    }

    /// Forms a new single-node cluster after the loss of a quorum.
    pub(super) fn recover(
        &mut self,
        without: BTreeSet<NodeId>,
        answer: requests::ReplySender,
        actions: &mut Actions<'_, Node>,
    ) {
        actions.command(Command::Cluster(self.requests.recover(without, answer)));
    }

    /// Starts a watch on the registry. Returns its ID and the receiver of its updates.
    pub(super) fn watch_cluster(
        &mut self,
        target: quorate_cluster::registry::Target,
        from: Option<u64>,
        actions: &mut Actions<'_, Node>,
    ) -> (u64, mpsc::Receiver<quorate_cluster::cluster::WatchUpdate>) {
        let (watch, updates, command) = self.requests.watch(target, from);
        actions.command(Command::Cluster(command));
        (watch, updates)
    }

    /// Ends a watch of the registry.
    pub(super) fn unwatch_cluster(&mut self, watch: u64, actions: &mut Actions<'_, Node>) {
        if let Some(command) = self.requests.unwatch(watch) {
            actions.command(Command::Cluster(command));
        }
    }

    /// Returns the number of corrupt records found since startup.
    pub(super) fn corruptions(&self) -> u64 {
        self.corrupted
    }

    /// Returns a signal that fires when a sync finds this node and a peer equal, and when all
    /// encrypted entries whose key is available have been decrypted.
    pub(super) fn synced(&self) -> Arc<Notify> {
        Arc::clone(&self.synced)
    }

    /// Returns a signal that fires when the store has a new base checkpoint.
    pub(super) fn pruned(&self) -> Arc<Notify> {
        Arc::clone(&self.pruned)
    }

    fn ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }

    /// Persists whether the journal was rolled back. This blocks, but happens at most about once
    /// per run, which does not justify a thread. The marker must be on disk before any write that
    /// would hide the rollback from the next startup.
    fn set_journal_outdated(&mut self, is_old: bool) {
        if is_old {
            if let Err(error) = self.old_journal.note() {
                warn!(%error, "cannot record that the journal is out of date: this node will wrongly \
                     participate in its cluster after a restart");
            }
        } else if let Err(error) = self.old_journal.clear() {
            warn!(%error, "cannot record that the journal is up to date: this node will stop participating \
                 in its cluster again after a restart");
        }
    }

    /// Logs a held-back entry. Warnings back off exponentially, because a node with a wrong clock
    /// keeps writing.
    fn parked(&mut self, link: Link) {
        self.parked += 1;
        let (author, seq, held_back) = (link.author.short(), link.seq, self.parked);
        if held_back.is_power_of_two() {
            warn!(%author, seq, held_back, "holding back an entry with a future timestamp; check the clocks of its author and this node");
        } else {
            debug!(%author, seq, held_back, "holding back an entry with a future timestamp");
        }
    }

    fn on_watched(&mut self, watch: u64, update: WatchUpdate, actions: &mut Actions<'_, Node>) {
        let Some(watcher) = self.watches.get(&watch) else { return };
        // The state machine's window prevents a full queue, so an error means that the watcher was
        // dropped.
        if watcher.try_send(update).is_err() {
            self.unwatch(watch, actions);
        }
    }

    fn on_cluster_event(&mut self, event: cluster::Event, actions: &mut Actions<'_, Node>) {
        log_cluster_event(&event);
        if let Some(traces) = &mut self.traces {
            traces.on_cluster_event(&event);
        }
        match event {
            cluster::Event::FileJob(job) => {
                let files = self.snapshot_files.clone();
                return actions.work(move || Command::Cluster(files.run(*job)));
            }
            cluster::Event::StandsAside => self.set_journal_outdated(true),
            cluster::Event::TakesPart => self.set_journal_outdated(false),
            _ => {}
        }
        match self.requests.event(event) {
            Some(FollowUp::Command(command)) => actions.command(Command::Cluster(command)),
            Some(FollowUp::Trim(before)) => actions.trim(before),
            None => {}
        }
    }
}

impl Delegate for NodeDelegate {
    type Machine = Node;

    fn event(&mut self, event: Event, actions: &mut Actions<'_, Node>) {
        match event {
            Event::Written { ticket, result } => {
                if let Some(answer) = self.writes.remove(&ticket) {
                    // Ignore the error: the caller may have stopped waiting.
                    let _ = answer.send(result);
                }
            }
            Event::Joined { ticket, result } => {
                if let Some(answer) = self.joins.remove(&ticket) {
                    let _ = answer.send(result);
                }
            }
            Event::Read { ticket, positions } => actions.read(positions, move |bodies| {
                let bodies = bodies.into_iter().map(|body| entry_of(body?)).collect();
                Command::Bodies { ticket, bodies }
            }),
            Event::Forget(position) => actions.forget(position),
            Event::Replace(record) => actions.replace(record.position, Record::Store(record)),
            Event::Pruning { ticket, result } => {
                if let Some(answer) = self.prunings.remove(&ticket) {
                    let _ = answer.send(result);
                }
            }
            Event::Loaded { ticket, result } => {
                if let Some(answer) = self.loads.remove(&ticket) {
                    let _ = answer.send(result);
                }
            }
            Event::Disconnect { peer, reason } => actions.disconnect(peer, reason.to_string()),
            Event::Dial { contact: Contact { node, address }, told_by: None } => {
                actions.dial(address, Some(node));
            }
            Event::Dial { contact: Contact { node, address }, told_by: Some(peer) } => {
                actions.dial_hearsay(address, node, peer);
            }
            Event::Undial(node) => actions.undial(node),
            Event::Release(node) => actions.release(node),
            Event::Watched { watch, update } => self.on_watched(watch, update, actions),
            Event::Cluster(cluster::Event::Encode { ticket, state }) => actions.work(move || {
                Command::Cluster(cluster::Command::Encoded { ticket, data: state.encode() })
            }),
            Event::Cluster(event) => self.on_cluster_event(event, actions),
            Event::Content(event) => self.contents.event(event, actions),
            Event::Notice(notice) => {
                match notice {
                    Notice::InSync(_) | Notice::Unsealed => self.synced.notify_waiters(),
                    Notice::Parked(link) => return self.parked(link),
                    Notice::Released => self.parked = 0,
                    Notice::GivenBack(_) => {
                        self.rolled_back = true;
                        self.suspect.send_replace(true);
                    }
                    Notice::CatchingUp(waits) => {
                        self.catching_up.send_replace(waits);
                    }
                    _ => {}
                }
                if let Notice::Pruned { .. } = notice {
                    self.pruned.notify_waiters();
                }
                // These notices change the readable state without writing a record.
                self.moved |= matches!(notice, Notice::Unsealed | Notice::Pruned { .. });
                log_notice(&notice);
            }
        }
    }

    fn inspect(&mut self, machine: &Node) {
        self.requests.slack_ms = machine.cluster().request_slack_ms();
    }

    fn turned(&mut self, actions: &mut Actions<'_, Node>) {
        if std::mem::take(&mut self.moved) {
            self.moves.send_modify(|moves| *moves += 1);
        }
        if let Some(command) = self.requests.gathered() {
            actions.command(Command::Cluster(command));
        }
    }

    fn record(&mut self, _: Lane, position: u64, record: &Record) {
        match record {
            Record::Cluster(record) => self.requests.record(position, record),
            Record::Store(_) => {
                self.moved = true;
                self.progress.set_replayed(position + 1);
            }
        }
    }

    fn next_position(&self, machine: &Node) -> Option<u64> {
        Some(machine.next_record())
    }

    fn image(&self, machine: &Node) -> Option<SnapshotWriter> {
        let image = machine.image()?;
        Some(Box::new(move |write| image.draw(write)))
    }

    fn resume(
        &mut self,
        machine: &mut Node,
        image: &Bytes,
        recall: Recall<'_, Node>,
    ) -> Option<u64> {
        let store = |record| match record {
            Some(Record::Store(record)) => Some(record),
            _ => None,
        };
        let next = machine.resume(image, &mut |at| recall(at).into_iter().map(store).collect())?;
        self.moved = true;
        self.progress.set_replayed(next);
        Some(next)
    }

    fn restored(&mut self, machine: &mut Node) {
        if self.snapshot_files.is_persistent() {
            machine.attach_snapshot_disk(&mut self.snapshot_files);
        }
        if let Some(seal) = self.old_journal.seal() {
            machine.restore_seal(seal, self.old_journal.is_original());
        }
    }

    fn seal(&mut self, machine: &Node) -> Option<Seal> {
        let repair = machine.cluster().repair();
        match (std::mem::replace(&mut self.repair, repair), repair) {
            (None, Some(repair)) => warn!("{repair}"),
            (Some(_), None) => info!("the repair of the consensus log has ended"),
            _ => {}
        }
        Some(machine.cluster().seal())
    }

    fn stopping(&mut self) {
        self.snapshot_files.cancel();
        self.requests.close_replica();
    }

    fn admits(&mut self, peer: NodeId) -> bool {
        !self.blocked.contains(&peer)
    }

    /// The operator configured this address, so a joining node may trust the peer that answers
    /// there.
    fn answered(&mut self, peer: NodeId) -> Option<Command> {
        Some(Command::Trust(peer))
    }

    fn linked(&mut self, peer: NodeId, at: &str) -> Option<Command> {
        if let Some(traces) = &mut self.traces {
            traces.on_link_change(peer);
        }
        is_local(at).then_some(Command::Near(peer))
    }

    fn arriving(&mut self, peer: NodeId) -> Option<Command> {
        Some(Command::Hears(peer))
    }

    fn unreachable(&mut self, peer: NodeId) -> Option<Command> {
        Some(Command::Unreachable(peer))
    }

    fn corrupted(&mut self, _: Corrupted) {
        self.corrupted += 1;
    }

    fn observer(&mut self) -> Option<&mut dyn Observer<Node>> {
        Some(&mut **self.traces.as_mut()?)
    }
}

/// Extracts the entry from an encoded record.
pub(super) fn entry_of(record: Bytes) -> Option<Bytes> {
    match NodeCodec.decode_record(Lane::Store, record).ok()? {
        Record::Store(record) => record.entry(),
        Record::Cluster(_) => None,
    }
}

/// Logs the cluster events that are relevant to an operator.
fn log_cluster_event(event: &cluster::Event) {
    use cluster::Event;
    match event {
        Event::Leading(ballot) => {
            info!(epoch = ballot.number, "this node is now the cluster leader");
        }
        Event::Stopped(ballot) => {
            info!(epoch = ballot.number, "this node is no longer the cluster leader");
        }
        Event::LeaderChanged(Some(ballot)) => {
            info!(leader = %ballot.node.short(), epoch = ballot.number, "the cluster leader changed");
        }
        Event::LeaderChanged(None) => info!("the cluster has no known leader"),
        Event::HealthChanged(health) => info!(?health, "the cluster's health changed"),
        Event::Joined(cluster) => info!(%cluster, "joined a cluster"),
        Event::Left(cluster) => info!(%cluster, "left the cluster"),
        Event::Halted(error) => {
            warn!(%error, "the cluster's state was written by an incompatible version: this node is not participating");
        }
        Event::Unsupported(reason) if reason.is_damage() => warn!("{reason}"),
        Event::Unsupported(reason) => {
            warn!(
                "{reason}: this node will not participate in its cluster until it is upgraded and restarted"
            );
        }
        Event::StandsAside => warn!(
            "the data directory has turned out to be an old copy: this node will not participate \
             in its cluster until its peers have shown what it has lost, it is removed and added \
             again, or the operator trusts the disk"
        ),
        Event::TakesPart => info!("this node is participating in its cluster again"),
        Event::Answer { .. }
        | Event::Watched { .. }
        | Event::Encode { .. }
        | Event::Covered
        | Event::LinkNeeded(_)
        | Event::FileJob(_)
        | Event::Applied(_)
        | Event::Executed { .. } => {}
    }
}

/// Logs a notice from the state machine.
fn log_notice(notice: &Notice) {
    match notice {
        Notice::Opened(peer) => info!(peer = %peer.short(), "peer connected"),
        Notice::Closed(peer) => info!(peer = %peer.short(), "peer disconnected"),
        Notice::Suspect(peer) => info!(peer = %peer.short(), "peer is not responding"),
        Notice::Refused { link, from, reason } => {
            let (author, from) = (link.author.short(), from.short());
            debug!(%author, seq = link.seq, %from, %reason, "entry refused");
        }
        Notice::Released => info!("applied the entries that were held back"),
        Notice::Waived(link) => {
            info!(author = %link.author, seq = link.seq, "an entry depends on an entry that no peer has; applying it without that dependency");
        }
        Notice::Forked(fork) => {
            let author = fork.author.short();
            warn!(%author, seq = fork.seq, "fork: an author signed two entries with the same sequence number");
        }
        Notice::Cut { author, cut: Some(cut) } => {
            info!(author = %author.short(), cut, "a key was replaced, revoked, removed or forked: its entries above this sequence number have no effect");
        }
        Notice::Cut { author, cut: None } => {
            info!(author = %author.short(), "the author's chain is no longer truncated");
        }
        Notice::Members => info!("members changed"),
        Notice::Unfilled { author, from, to } => {
            info!(author = %author.short(), from, to, "no peer has these entries yet");
        }
        Notice::SyncFailed { peer, reason } => {
            info!(peer = %peer.short(), %reason, "sync failed; will retry");
        }
        Notice::GivenBack(link) => {
            warn!(seq = link.seq, "a peer returned an entry that this node wrote but had lost");
        }
        Notice::Pruned { absent: false, .. } => {
            info!("applied a checkpoint and pruned the history that all members have");
        }
        Notice::Pruned { absent: true, .. } => {
            warn!(
                "the other members checkpointed without this node, which was absent for too long"
            );
        }
        Notice::SnapshotTaken { from, entries } => {
            info!(from = %from.short(), entries, "installed a snapshot");
        }
        Notice::SnapshotRefused { from, error } => {
            warn!(from = %from.short(), %error, "rejected a snapshot; trying another peer");
        }
        Notice::CheckpointDiffers(checkpoint) => {
            warn!(%checkpoint, "a checkpoint does not match this node's entries: neither signing nor applying it");
        }
        Notice::CatchingUp(true) => {
            info!("reads are waiting for this node to catch up with a mirror");
        }
        Notice::CatchingUp(false) => info!("reads have resumed"),
        Notice::Unsealed => info!("decrypted all encrypted entries whose keys are available"),
        Notice::Damaged(position) => warn!(position, "a stored record is corrupt"),
        // `InSync` and other notices that matter only for debugging.
        other => debug!(notice = ?other),
    }
}
