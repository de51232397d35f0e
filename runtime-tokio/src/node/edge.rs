//! The node's edge: what the machine tells becomes answers for callers, reads of the log, dialling,
//! updates for watchers, and lines in the log for people.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::checkpoint::{LoadError, Part, PruneError};
use quorate_core::cluster;
use quorate_core::content as machine;
use quorate_core::entry::Link;
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::node::{
    Command, Contact, Event, JoinError, Node, Notice, Plan, Record, WatchUpdate,
};
use quorate_core::store::WriteError;
use quorate_core::watch::WINDOW;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tracing::{debug, info, warn};

use super::codec::NodeCodec;
use super::data_dir::OldJournal;
use super::progress::Progress;
use super::requests::{self, Requests, Todo};
use crate::content;
use crate::content::shelf::{Shelf, for_peer};
use crate::edge::{Actions, Draw, Edge, Recall};
use crate::frame::{Codec, Lane};
use crate::interfaces::is_here;
use crate::storage::Corrupted;

/// Updates that may be on their way to a watcher: what the machine lets out unacknowledged before the
/// watcher fell behind and after it began anew, and the words in between.
const WATCH_QUEUE: usize = 2 * WINDOW + 8;

/// Who reads long values, and where those are that peers may have.
#[derive(Debug, Default)]
struct Contents {
    shelf: Option<Arc<Shelf>>,
    readers: BTreeMap<u64, mpsc::UnboundedSender<content::Answer>>,
}

impl Contents {
    fn event(&mut self, event: machine::Event, actions: &mut Actions<'_, Node>) {
        match event {
            machine::Event::Read { peer, content, part } => {
                let shelf = self.shelf.clone();
                actions.work(move || {
                    let bytes = shelf.and_then(|shelf| for_peer(&shelf, &content, part));
                    Command::Content(machine::Command::Read { peer, content, part, bytes })
                });
            }
            machine::Event::Got { readers, part, bytes } => {
                for reader in readers {
                    let answers = self.readers.get(&reader);
                    let part = content::Answer::Part(part, bytes.clone());
                    if answers.is_none_or(|answers| answers.send(part).is_err()) {
                        self.readers.remove(&reader);
                        actions.command(Command::Content(machine::Command::Leave(reader)));
                    }
                }
            }
            machine::Event::Failed { readers, why } => {
                for reader in readers {
                    if let Some(answers) = self.readers.remove(&reader) {
                        // Whoever does not wait any more need not be told.
                        let _ = answers.send(content::Answer::Failed(why));
                    }
                }
            }
            // The node itself looks for further peers.
            machine::Event::Seek { .. } => {}
            machine::Event::Wrong { peer, content } => {
                let peer = peer.short();
                warn!(%peer, %content, "a peer sends something else than this long value");
            }
        }
    }
}

type WriteAnswer = oneshot::Sender<Result<Link, WriteError>>;
type PruneAnswer = oneshot::Sender<Result<Plan, PruneError>>;
type LoadAnswer = oneshot::Sender<Result<(u64, u64), LoadError>>;
type JoinAnswer = oneshot::Sender<Result<Hash, JoinError>>;

/// The application's side of a [`Node`]. Made and used by [`crate::Node`].
#[derive(Debug, Default)]
pub struct NodeEdge {
    next_ticket: u64,
    writes: BTreeMap<u64, WriteAnswer>,
    joins: BTreeMap<u64, JoinAnswer>,
    prunings: BTreeMap<u64, PruneAnswer>,
    loads: BTreeMap<u64, LoadAnswer>,
    watches: BTreeMap<u64, mpsc::Sender<WatchUpdate>>,
    blocked: BTreeSet<NodeId>,
    corrupted: u64,
    /// Entries from the future that were held back since some were let go.
    parked: u64,
    synced: Arc<Notify>,
    pruned: Arc<Notify>,
    requests: Requests,
    /// Whether the journal may be an old copy.
    old_journal: OldJournal,
    /// Whether the log is an old copy, or damaged.
    suspect: Arc<watch::Sender<bool>>,
    /// Whether a peer has returned an entry of this node that its trusted log lacked.
    pub(super) rolled_back: bool,
    /// Whether reads are to wait.
    catching_up: watch::Sender<bool>,
    /// How often what can be read has moved, and whether it has again.
    moves: watch::Sender<u64>,
    moved: bool,
    progress: Progress,
    contents: Contents,
}

impl NodeEdge {
    /// The edge of a node whose journal may be an old copy; `suspect` says it of the log. What is on the shelf is for
    /// peers.
    pub(super) fn new(
        old_journal: OldJournal,
        suspect: Arc<watch::Sender<bool>>,
        shelf: Option<Arc<Shelf>>,
    ) -> NodeEdge {
        let contents = Contents { shelf, ..Contents::default() };
        NodeEdge { old_journal, suspect, contents, ..NodeEdge::default() }
    }

    /// The same, which tells how far the log has been read, that has so many records.
    pub(super) fn telling(self, progress: Progress, records: u64) -> NodeEdge {
        progress.begins(records);
        NodeEdge { progress, ..self }
    }

    /// Whether reads are to wait, now and later.
    pub(super) fn catching_up(&self) -> watch::Receiver<bool> {
        self.catching_up.subscribe()
    }

    /// How often what can be read has moved, now and later.
    pub(super) fn follow_moves(&self) -> watch::Receiver<u64> {
        self.moves.subscribe()
    }

    /// The same number now.
    pub(super) fn moves(&self) -> u64 {
        *self.moves.borrow()
    }

    /// Asks the machine to write, and remembers whom to tell.
    pub(super) fn write(
        &mut self,
        changes: Vec<quorate_core::store::Change>,
        answer: WriteAnswer,
        actions: &mut Actions<'_, Node>,
    ) {
        let ticket = self.ticket();
        self.writes.insert(ticket, answer);
        actions.command(Command::Write { ticket, changes });
    }

    /// Asks the machine to join, and remembers whom to tell.
    pub(super) fn join(
        &mut self,
        ticket: quorate_core::ticket::Ticket,
        answer: JoinAnswer,
        actions: &mut Actions<'_, Node>,
    ) {
        let quorate_core::ticket::Ticket { founding, contacts, invitation } = ticket;
        let ticket = self.ticket();
        self.joins.insert(ticket, answer);
        actions.command(Command::Join { ticket, founding, contacts, invitation });
    }

    /// Asks the machine to settle what everybody holds, or what that would do.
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

    /// Gives the machine the next part of a snapshot.
    pub(super) fn load(&mut self, part: Part, answer: LoadAnswer, actions: &mut Actions<'_, Node>) {
        let ticket = self.ticket();
        self.loads.insert(ticket, answer);
        actions.command(Command::Load { ticket, part });
    }

    /// The number of a new reader of long values, which is told there what comes.
    pub(crate) fn reads_content(&mut self, answers: mpsc::UnboundedSender<content::Answer>) -> u64 {
        let reader = self.ticket();
        self.contents.readers.retain(|_, answers| !answers.is_closed());
        self.contents.readers.insert(reader, answers);
        reader
    }

    /// Begins a watch; returns its number and where its updates come.
    pub(super) fn watch(
        &mut self,
        pattern: quorate_core::watch::Pattern,
        actions: &mut Actions<'_, Node>,
    ) -> (u64, mpsc::Receiver<WatchUpdate>) {
        let watch = self.ticket();
        let (give, take) = mpsc::channel(WATCH_QUEUE);
        self.watches.insert(watch, give);
        actions.command(Command::Watch { watch, pattern });
        (watch, take)
    }

    /// Ends a watch.
    pub(super) fn unwatch(&mut self, watch: u64, actions: &mut Actions<'_, Node>) {
        if self.watches.remove(&watch).is_some() {
            actions.command(Command::Unwatch(watch));
        }
    }

    /// Has no link to `peer` until it is let in again.
    pub(super) fn block(&mut self, peer: NodeId, block: bool, actions: &mut Actions<'_, Node>) {
        if block && self.blocked.insert(peer) {
            actions.disconnect(peer, "blocked here");
        } else if !block {
            self.blocked.remove(&peer);
            // The pause between attempts has grown meanwhile.
            actions.redial(peer);
        }
    }

    /// What is asked of the cluster.
    pub(super) fn requests(&mut self) -> &mut Requests {
        &mut self.requests
    }

    /// Makes a cluster.
    pub(super) fn init(&mut self, answer: requests::Answer, actions: &mut Actions<'_, Node>) {
        actions.command(Command::Cluster(self.requests.init(answer)));
    }

    /// Has this node go on alone, without its cluster's lost majority.
    pub(super) fn recover(
        &mut self,
        without: BTreeSet<NodeId>,
        answer: requests::Answer,
        actions: &mut Actions<'_, Node>,
    ) {
        actions.command(Command::Cluster(self.requests.recover(without, answer)));
    }

    /// Begins a watch of the cluster's registry; its number and where its updates come.
    pub(super) fn watch_cluster(
        &mut self,
        target: quorate_core::registry::Target,
        from: Option<u64>,
        actions: &mut Actions<'_, Node>,
    ) -> (u64, mpsc::Receiver<quorate_core::cluster::WatchUpdate>) {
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

    /// Stored records that were found damaged since the start.
    pub(super) fn corruptions(&self) -> u64 {
        self.corrupted
    }

    /// Rings when a sync has found this node and a peer equal, and when all has been read whose key is here.
    pub(super) fn synced(&self) -> Arc<Notify> {
        Arc::clone(&self.synced)
    }

    /// Rings when the store rests on a new checkpoint.
    pub(super) fn pruned(&self) -> Arc<Notify> {
        Arc::clone(&self.pruned)
    }

    fn ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }

    /// Notes whether the journal is an old copy. Once in a node's life, if ever: not worth a thread. That it is
    /// one is noted before anything is written that would hide it from the next start.
    fn journal_is_old(&mut self, is_old: bool) {
        if is_old {
            if let Err(error) = self.old_journal.note() {
                warn!(%error, "this node will not stand aside after its next start, though it should");
            }
        } else if let Err(error) = self.old_journal.forget() {
            warn!(%error, "this node will stand aside again after its next start");
        }
    }

    /// Says so ever more rarely: whose clock is wrong writes on.
    fn parked(&mut self, link: Link) {
        self.parked += 1;
        let (author, seq, held_back) = (link.author.short(), link.seq, self.parked);
        if held_back.is_power_of_two() {
            warn!(%author, seq, held_back, "entry from the future is held back; whose clock is wrong?");
        } else {
            debug!(%author, seq, held_back, "entry from the future is held back");
        }
    }

    fn watched(&mut self, watch: u64, update: WatchUpdate, actions: &mut Actions<'_, Node>) {
        let Some(watcher) = self.watches.get(&watch) else { return };
        // Full is what the machine's window rules out; gone is a watcher that was dropped.
        if watcher.try_send(update).is_err() {
            self.unwatch(watch, actions);
        }
    }

    fn of_cluster(&mut self, event: cluster::Event, actions: &mut Actions<'_, Node>) {
        tell_cluster(&event);
        match event {
            cluster::Event::StandsAside => self.journal_is_old(true),
            cluster::Event::TakesPart => self.journal_is_old(false),
            _ => {}
        }
        match self.requests.event(event) {
            Some(Todo::Command(command)) => actions.command(Command::Cluster(command)),
            Some(Todo::Trim(before)) => actions.trim(before),
            None => {}
        }
    }
}

impl Edge for NodeEdge {
    type Machine = Node;

    fn event(&mut self, event: Event, actions: &mut Actions<'_, Node>) {
        match event {
            Event::Written { ticket, result } => {
                if let Some(answer) = self.writes.remove(&ticket) {
                    // Whoever does not wait any more need not be told.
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
            Event::Watched { watch, update } => self.watched(watch, update, actions),
            Event::Cluster(cluster::Event::Encode { ticket, state }) => actions.work(move || {
                Command::Cluster(cluster::Command::Encoded { ticket, data: state.encode() })
            }),
            Event::Cluster(event) => self.of_cluster(event, actions),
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
                // These change what is read without a record of their own.
                self.moved |= matches!(notice, Notice::Unsealed | Notice::Pruned { .. });
                tell(&notice);
            }
        }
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
                self.progress.has_read(position + 1);
            }
        }
    }

    fn next_position(&self, machine: &Node) -> Option<u64> {
        Some(machine.next_record())
    }

    fn image(&self, machine: &Node) -> Option<Draw> {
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
        self.progress.has_read(next);
        Some(next)
    }

    fn admits(&mut self, peer: NodeId) -> bool {
        !self.blocked.contains(&peer)
    }

    /// The operator gave that address: a newcomer may ask whoever answers there.
    fn answered(&mut self, peer: NodeId) -> Option<Command> {
        Some(Command::Trust(peer))
    }

    fn linked(&mut self, peer: NodeId, at: &str) -> Option<Command> {
        is_here(at).then_some(Command::Near(peer))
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
}

/// The entry in a stored record.
pub(super) fn entry_of(record: Bytes) -> Option<Bytes> {
    match NodeCodec.decode_record(Lane::Store, record).ok()? {
        Record::Store(record) => record.entry(),
        Record::Cluster(_) => None,
    }
}

/// Puts what an operator may want to know of the cluster into the log.
fn tell_cluster(event: &cluster::Event) {
    use cluster::Event;
    match event {
        Event::Leading(ballot) => info!(epoch = ballot.number, "this node leads the cluster"),
        Event::Stopped(ballot) => {
            info!(epoch = ballot.number, "this node leads the cluster no more");
        }
        Event::LeaderChanged(Some(ballot)) => {
            info!(leader = %ballot.node.short(), epoch = ballot.number, "the cluster's leader");
        }
        Event::LeaderChanged(None) => info!("nobody is known to lead the cluster"),
        Event::HealthChanged(health) => info!(?health, "the cluster's health"),
        Event::Joined(cluster) => info!(%cluster, "member of a cluster"),
        Event::Left(cluster) => info!(%cluster, "member of the cluster no more"),
        Event::Halted(error) => {
            warn!(%error, "the cluster's state is of another version: this node takes no part");
        }
        Event::Unsupported(reason) => {
            warn!(
                "{reason}: this node takes no part in its cluster until it is upgraded and restarted"
            );
        }
        Event::StandsAside => warn!(
            "the data directory is an old copy, as shows only now: this node takes no part in its cluster \
             until it was removed from it and added again, or its owner trusts the disk"
        ),
        Event::TakesPart => info!("this node takes part in its cluster again"),
        Event::Answer { .. } | Event::Watched { .. } | Event::Encode { .. } | Event::Covered => {}
    }
}

/// Puts a notice into the log.
fn tell(notice: &Notice) {
    match notice {
        Notice::Opened(peer) => info!(peer = %peer.short(), "peer is there"),
        Notice::Closed(peer) => info!(peer = %peer.short(), "peer is gone"),
        Notice::Suspect(peer) => info!(peer = %peer.short(), "peer is silent"),
        Notice::Refused { link, from, reason } => {
            let (author, from) = (link.author.short(), from.short());
            debug!(%author, seq = link.seq, %from, %reason, "entry refused");
        }
        Notice::Released => info!("entries that were held back now count"),
        Notice::Waived(link) => {
            info!(author = %link.author, seq = link.seq, "an entry cites what nobody has, and counts without");
        }
        Notice::Forked(fork) => {
            let author = fork.author.short();
            warn!(%author, seq = fork.seq, "author signed two entries for one place");
        }
        Notice::Cut { author, cut: Some(cut) } => {
            warn!(author = %author.short(), cut, "what the author wrote above this place has no effect");
        }
        Notice::Cut { author, cut: None } => info!(author = %author.short(), "cut lifted"),
        Notice::Members => info!("members changed"),
        Notice::Unfilled { author, from, to } => {
            info!(author = %author.short(), from, to, "nobody has these entries yet");
        }
        Notice::SyncFailed { peer, reason } => {
            info!(peer = %peer.short(), %reason, "sync broke off, will be retried");
        }
        Notice::GivenBack(link) => {
            warn!(
                seq = link.seq,
                "a peer has brought an entry of this node's own that was lost here"
            );
        }
        Notice::Pruned { absent: false, .. } => {
            info!("what every member holds is settled, and pruned");
        }
        Notice::Pruned { absent: true, .. } => {
            warn!("the others went on without this node, which had been silent for too long");
        }
        Notice::SnapshotTaken { from, entries } => {
            info!(from = %from.short(), entries, "a snapshot was taken up");
        }
        Notice::SnapshotRefused { from, error } => {
            warn!(from = %from.short(), %error, "a snapshot is not taken up; another peer is asked");
        }
        Notice::CheckpointDiffers(checkpoint) => {
            warn!(%checkpoint, "a checkpoint does not say what is held here: not signed, not followed");
        }
        Notice::CatchingUp(true) => info!("reads wait for what a mirror holds"),
        Notice::CatchingUp(false) => info!("reads go on"),
        Notice::Unsealed => info!("sealed entries have been read, as far as their keys are here"),
        Notice::Damaged(position) => warn!(position, "a stored record is damaged"),
        // `InSync`, and whatever else is of interest only to whoever looks closely.
        other => debug!(notice = ?other),
    }
}
