//! The node: one state machine that composes all protocols around a store.
//!
//! The protocols are independent of each other, and the node routes events between them. An orphan
//! entry starts a gap request. A difference found by sync starts a range transfer or a fork search.
//! An applied entry is gossiped to peers, reported to watches, and advances a tip for the next
//! sync.
//!
//! - [`links`](self): peer connections. The handshake opens a peer, membership decides whether it
//!   may stay, and the failure detector closes it. Messages are accepted only from open peers.
//! - `neighbours`: the overlay, which selects the peers to stay connected to in a large mesh.
//! - `data`: incoming and outgoing entries. Every decision of the [`Store`] becomes records,
//!   messages and events, in that order, so nothing is revealed before it is durable.
//! - `news`: gossip of new entries.
//! - `forks`: detecting and proving a fork in an author's chain.
//! - `expulsions`: ending the chain of a member that was removed elsewhere, here and on mirrors.
//! - `checkpoint`: signing a checkpoint of the entries that all members have. `base_checkpoint`: sending a
//!   newer base checkpoint to peers with an older one.
//! - `snapshot`: transferring a checkpoint's retained entries to a node that is behind. `retained_lists`:
//!   the same for a base of several concurrent checkpoints.
//! - `catch_up`: delaying reads after downtime until the mirrors' entries have arrived.
//! - `sealing`: decrypting entries whose key arrives late, and distributing keys to members.
//! - `keys`: rotating this node's key, and refusing peers whose key was revoked.
//! - `votes`: removing a former mesh member from the cluster's voters.
//! - `write_fence`: the write fence, which blocks writes while the node may be missing entries of its
//!   own.
//! - `data_dir`: what is distrusted in a copied directory. `rebuild`: what is kept of a damaged log.
//!   `fence`: when an operator or a mobile client may lift the write fence.
//! - `reserve`: the disk space that is set aside for the node's own logs.
//! - [`secondary`]: whether the node may create, open or write a secondary store.
//! - `sampling`: replacing "all members" with a sample in meshes of thousands.
//! - `log`: persisting records and deleting obsolete ones. `reads`: reading entry bodies, which the
//!   host stores. `restore`: replaying the record log at startup. `image`: the index snapshot,
//!   which avoids most of that replay.
//! - `counters`: counters for monitoring.
//! - `children`: feeding inputs to the child machines and dispatching their events.
//!
//! A node may also take part in a [`Cluster`], which is independent of the store and has its own
//! records. The cluster also sees only open peers, and accepts messages only from members, not from
//! mirrors.
//!
//! Each step delivers the input to its handler and drains the bus of child events. It then
//! propagates the resulting changes (tips, pages, watch updates, obsolete records) until none is
//! left.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// Nodes must compute bit-identical results, so all decisions use integer arithmetic.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

mod base_checkpoint;
pub mod blob_collector;
mod catch_up;
mod checkpoint;
mod children;
mod counters;
mod data;
#[doc(hidden)]
pub mod data_dir;
mod expulsions;
#[doc(hidden)]
pub mod fence;
mod forks;
mod gossip;
mod history;
mod image;
mod keys;
mod links;
mod log;
mod message;
mod neighbours;
pub mod planted;
mod providing;
mod reads;
#[doc(hidden)]
pub mod rebuild;
#[doc(hidden)]
pub mod reserve;
mod restore;
mod retained_lists;
mod sampling;
mod sealing;
pub mod secondary;
mod snapshot;
mod status;
mod votes;
mod write_fence;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use catch_up::CatchUp;
use checkpoint::Checkpoints;
use children::{ChildEvent, Children};
use counters::OwnCounters;
use data::Exchange;
use history::{History, ago};
use links::Peers;
use log::Log;
use quorate_cluster::cluster::{self, Cluster};
use quorate_machine::{Cx, Effects, Input, Machine, NodeId, Time, earliest};
use quorate_mesh::{detector, gap, handshake, overlay, sync};
use quorate_store::hash::Hash;
use quorate_store::identity::{Identity, Tape, Verify};
use quorate_store::store::Store;
use quorate_store::watch::Watches;
use reads::{ReadPurpose, Reads};
use sampling::SamplingConfig;
use sealing::LateKeys;
use write_fence::{OwnChain, WriteFence};

pub use checkpoint::Proposal;
pub use counters::{Counters, GossipCounters};
pub use image::Image;
pub use message::{
    Body, Command, Contact, Disconnect, Event, Holds, JoinError, Message, Notice, Plan, Record,
    RestRecord, Shown, StoreRecord, WatchUpdate,
};
pub use sampling::{SMALL_MESH, SPEAKERS, SPREAD_MS};
pub use snapshot::next_page;
pub use status::{PeerStatus, Status};

/// How long writes wait after startup for members that are not connected, in milliseconds.
pub const OWN_TIP_WAIT_MS: u64 = 2_000;
/// Maximum time that writes wait after startup for connected members to finish a sync, in
/// milliseconds.
pub const OWN_TIP_WAIT_MAX_MS: u64 = 10_000;
/// How long reads wait after startup while no mirror is connected, in milliseconds.
pub const CATCH_UP_WAIT_MS: u64 = 2_000;
/// Maximum time that reads wait for a connected mirror to send all its entries, in milliseconds.
pub const CATCH_UP_WAIT_MAX_MS: u64 = 5_000;
/// If no mirror was connected for this long, reads wait again when one reconnects, in milliseconds.
pub const LONG_CUT_MS: u64 = 60_000;
/// Maximum number of writes queued while the node checks that its own chain is complete.
pub const MAX_WAITING_WRITES: usize = 1024;
quorate_machine::limit!(pub MAX_WAITING_WRITES: usize, 2..=16);
/// Maximum number of entry body reads in progress.
pub const MAX_READS: usize = 4096;
quorate_machine::limit!(pub MAX_READS: usize, 8..=64);
/// Maximum number of peer addresses that a node stores.
pub const MAX_CONTACTS: usize = 1024;
/// Maximum number of addresses sent to a peer in one message.
pub const MAX_CONTACTS_SENT: usize = 64;
quorate_machine::limit!(pub MAX_CONTACTS_SENT: usize, 2..=8);
/// Maximum number of entries by non-members or of other stores that a peer may send within
/// [`STRIKES_MS`].
pub const MAX_STRIKES: u32 = 64;
/// Maximum number of entries with invalid signatures that a member may send within [`STRIKES_MS`],
/// less those offset by new valid entries. Checking this many takes at most a second. A member that
/// exceeds the limit is refused until that period ends.
pub const MAX_FORGERIES: u32 = 16_384;
/// How long rejected entries count against the peer that sent them, in milliseconds.
pub const STRIKES_MS: u64 = 60_000;
/// Maximum number of fork branches that are read concurrently for peers, at most one per peer.
pub const MAX_STORIES: usize = 4;
/// Interval between retries of parked entries (those with timestamps in the future), in
/// milliseconds.
pub const UNPARK_MS: u64 = 1_000;
/// Grace period during which the cluster still accepts messages from a voter that was removed from
/// the mesh, so that its vote can be removed, in milliseconds.
pub const PARTING_MS: u64 = 2_000;
/// Delay before a member sends a store key to a member that is missing it, in milliseconds. The
/// delay is staggered by this amount per member, so that they do not all send it.
pub const HAND_OUT_MS: u64 = 100;
/// Maximum additional delay before a member sends a missing store key, in milliseconds.
pub const HAND_OUT_MAX_MS: u64 = 10_000;

/// A node's configuration, provided by its host.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Config {
    /// The node's key pair.
    pub identity: Identity,
    /// The function that verifies signatures.
    #[serde(skip, default = "quorate_store::identity::default_verify")]
    pub verify: Verify,
    /// The listening address that the node advertises to peers.
    pub address: Option<String>,
    /// Whether the host suspects that the disk was rolled back. If so, the node writes nothing
    /// until a peer confirms that none of its entries is missing, or until [`Command::TrustDisk`].
    pub suspect: bool,
}

/// The state machine of one mesh node. Each component is documented in its own module.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Node {
    config: Config,
    store: Option<Store>,
    children: Children,
    peers: Peers,
    own: OwnChain,
    log: Log,
    reads: Reads,
    exchange: Exchange,
    watches: Watches,
    checkpoints: Checkpoints,
    history: History,
    late_keys: LateKeys,
    catch_up: CatchUp,
    sampling: SamplingConfig,
    counters: OwnCounters,
    /// Whether this node is a mirror, which only holds the store for its owners.
    mirror_mode: bool,
    /// Set while there is no space for more entries. Holds the maximum size in bytes of a snapshot
    /// that may replace the existing ones.
    full: Option<u64>,
}

/// The context, effects and event bus of one step.
struct Step<'a> {
    cx: Cx,
    fx: &'a mut dyn Effects<Node>,
    bus: VecDeque<ChildEvent>,
}

impl Step<'_> {
    fn notice(&mut self, notice: Notice) {
        self.fx.emit(Event::Notice(notice));
    }
}

impl Node {
    /// Creates a node without a store.
    #[must_use]
    pub fn new(config: Config) -> Node {
        let introduction = handshake::Config::new(Hash::ZERO, config.address.clone());
        Node {
            children: Children::new(introduction, &config),
            config,
            store: None,
            peers: Peers::default(),
            own: OwnChain::default(),
            log: Log::default(),
            reads: Reads::default(),
            exchange: Exchange::default(),
            watches: Watches::default(),
            checkpoints: Checkpoints::default(),
            history: History::default(),
            late_keys: LateKeys::default(),
            catch_up: CatchUp::default(),
            sampling: SamplingConfig::default(),
            counters: OwnCounters::default(),
            mirror_mode: false,
            full: None,
        }
    }

    /// Returns the node's ID.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.config.identity.id()
    }

    /// Overrides the default cluster configuration. Must be called before any record is restored.
    pub fn configure_cluster(&mut self, config: cluster::Config) {
        self.children.cluster = Cluster::new(config);
    }

    /// Stops the node from taking part in its cluster, because its journal may have been rolled
    /// back. Must be called after [`Node::configure_cluster`].
    pub fn stand_aside(&mut self) {
        self.children.cluster.stand_aside();
    }

    /// See [`Cluster::announce_changes`]. Must be called after [`Node::configure_cluster`].
    pub fn announce_cluster_changes(&mut self) {
        self.children.cluster.announce_changes();
    }

    /// Puts the node in mirror mode, in which it only holds the store for others. It joins no
    /// cluster, even if invited, and it neither writes nor signs. Another process may be doing
    /// those things with the same key, if the machine is also a member of the store.
    pub fn keep_only(&mut self) {
        self.mirror_mode = true;
    }

    /// Sets the failure detector's ping interval. A longer interval suits one of many nodes on a
    /// machine that already has another link to each peer.
    pub fn ask_peers_every(&mut self, interval_ms: u64) {
        self.children.detector.ask_every(interval_ms);
    }

    /// Passes all further results of the node's secret key through `tape`.
    pub fn set_tape(&mut self, tape: &Arc<dyn Tape>) {
        self.config.identity.set_tape(tape);
        self.children.providers.identity_mut().set_tape(tape);
        if let Some(identity) = self.store.as_mut().and_then(Store::identity_mut) {
            identity.set_tape(tape);
        }
    }

    /// Returns the node's cluster state machine, which is inactive if the node is in no cluster.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.children.cluster
    }

    /// Returns the node's store, or `None` before it has created or joined one.
    #[must_use]
    pub fn store(&self) -> Option<&Store> {
        self.store.as_ref()
    }

    /// Returns whether every entry covered by the chains has taken effect: no entry is waiting to
    /// be decrypted, and no retained entry of a checkpoint is missing. Only then can a reader be
    /// given a [bookmark](quorate_store::bookmark).
    #[must_use]
    pub fn reads_all(&self) -> bool {
        self.store.as_ref().is_some_and(Store::is_all_read) && !self.checkpoints.retained_missing
    }

    fn start(&mut self, step: &mut Step<'_>) {
        let Cx { now, .. } = step.cx;
        self.restore_if_read(true);
        self.feed_handshake(step, Input::Start);
        self.feed_detector(step, Input::Start);
        self.feed_sync(step, Input::Start);
        self.feed_gap(step, Input::Start);
        self.feed_cluster(step, Input::Start);
        self.feed_overlay(step, Input::Start);
        let address = overlay::Command::Address(self.config.address.clone());
        self.feed_overlay(step, Input::Command(address));
        if let Some(store) = &mut self.store {
            store.restored(now);
            if self.log.damaged == 0 && !self.checkpoints.retained_missing {
                self.log.obsolete.extend(store.end_shelter());
            }
            let network = store.id();
            let parked = store.orphans().parked() > 0;
            self.exchange.unpark_at = parked.then_some(now);
            self.show_invitation(step);
            self.feed_handshake(step, Input::Command(handshake::Command::Network(network)));
        }
        self.configure_providers(step);
        self.update_provider_keys();
        self.init_write_fence(now);
        if self.log.damaged == 0 {
            self.forget_removed(step);
        }
        self.start_catching_up(step);
        self.update_mesh_size(step);
        if !self.children.overlay.is_large() {
            for contact in self.contacts() {
                step.fx.emit(Event::Dial { contact: contact.clone(), told_by: None });
            }
        }
    }

    fn command(&mut self, step: &mut Step<'_>, command: Command) {
        match command {
            Command::Found => self.found(step),
            Command::Join { ticket, founding, contacts, invitation } => {
                let result = self.join(step, founding, contacts, invitation);
                step.fx.emit(Event::Joined { ticket, result });
            }
            Command::Trust(peer) => self.trust(peer),
            Command::Hears(peer) => {
                self.feed_detector(step, Input::Command(detector::Command::Heard(peer)));
                self.feed_content(step, Input::Command(quorate_content::Command::Hears(peer)));
            }
            Command::Near(peer) => {
                self.feed_handshake(step, Input::Command(handshake::Command::Near(peer)));
            }
            Command::Address(address) => self.readdress(step, address),
            Command::Unreachable(peer) => {
                self.unreachable(step, peer);
                self.feed_overlay(step, Input::Command(overlay::Command::Unreached(peer)));
            }
            Command::Meet(contact) => self.meet(step, contact),
            Command::Part(peer) => self.part(step, peer),
            Command::Write { ticket, changes } => self.on_write(step, ticket, changes),
            Command::Bodies { ticket, bodies } => self.on_bodies(step, ticket, bodies),
            Command::Sync(peer) => {
                let to: Vec<NodeId> = self
                    .peers
                    .open
                    .keys()
                    .copied()
                    .filter(|id| peer.is_none_or(|p| p == *id))
                    .collect();
                for peer in to {
                    self.feed_sync(step, Input::Command(sync::Command::Start { peer }));
                }
            }
            Command::Expel { node, height } => self.expel(step, node, height),
            Command::Watch { watch, pattern } => {
                let empty = quorate_store::dag::Dag::default();
                let dag = self.store.as_ref().map_or(&empty, Store::dag);
                if !self.watches.begin(watch, pattern, dag) {
                    let update = WatchUpdate::Refused;
                    step.fx.emit(Event::Watched { watch, update });
                }
            }
            Command::Taken { watch, count } => self.watches.acknowledge(watch, count),
            Command::Resync(watch) => {
                if let Some(store) = &self.store {
                    self.watches.resync(watch, store.dag());
                }
            }
            Command::Unwatch(watch) => self.watches.end(watch),
            Command::SuspectDisk => self.suspect(step),
            Command::TrustDisk => self.lift_write_fence(step),
            Command::Full(room) => self.set_full(step, room),
            Command::Cluster(command) => self.feed_cluster(step, Input::Command(command)),
            Command::Content(command) => self.on_content_command(step, command),
            Command::Providers(command) => self.provide(step, command),
            Command::Prune { ticket, older_than_ms, absent_after_ms, propose } => {
                let until = older_than_ms.map(|age_ms| ago(step, age_ms));
                self.prune(step, ticket, (until, absent_after_ms), propose);
            }
            Command::KeepHistory(age_ms) => self.keep_history(step, age_ms),
            Command::Load { ticket, part } => self.load(step, ticket, part),
            Command::Keys(identity) => self.set_keys(&identity),
            Command::Prove(proof) => self.take_proof(step, None, proof),
            Command::Owners(owners) => self.set_owners(owners),
        }
    }

    fn message(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        if let Message::Handshake(message) = message {
            return self.feed_handshake(step, Input::Message { from, message });
        }
        // The cluster sends a message to itself to learn when its records are durable.
        if from == step.cx.me
            && let Message::Cluster(message) = message
        {
            return self.feed_cluster(step, Input::Message { from, message });
        }
        // Ignore a peer that is not open: its handshake is incomplete, or it is unauthorized.
        if !self.peers.open.contains_key(&from) {
            return;
        }
        if !matches!(message, Message::Detector(_)) {
            self.feed_detector(step, Input::Command(detector::Command::Heard(from)));
        }
        self.counters.gossip_received.count(&message);
        // Drop entries while full. An unacknowledged page is sent again later, and may fit then.
        let is_dropped = self.full.is_some() && message.brings_entries();
        bug!(full_nodes_take_pushes =>
            let is_dropped = is_dropped && !matches!(message, Message::News(_)));
        if is_dropped {
            return;
        }
        match message {
            Message::Detector(message) => {
                self.feed_detector(step, Input::Message { from, message });
                self.refresh_rtt(from);
            }
            Message::Sync(message) => self.feed_sync(step, Input::Message { from, message }),
            Message::Gap(message) => {
                if let gap::Message::NotHeld { author, from: seq } = message {
                    self.on_not_held(step, from, author, seq);
                }
                self.feed_gap(step, Input::Message { from, message });
            }
            Message::Transfer(message) => self.on_transfer(step, from, message),
            Message::News(news) => self.on_news(step, from, news),
            Message::Hunt(message) => self.on_hunt(step, from, message),
            Message::Proof(proof) => self.take_proof(step, Some(from), proof),
            Message::Contacts(contacts) => self.on_contacts(step, from, contacts),
            Message::Cluster(message) if self.may_coordinate(&from) => {
                self.feed_cluster(step, Input::Message { from, message });
            }
            Message::Cluster(_) | Message::Handshake(_) => {}
            Message::Checkpoint(message) => self.on_checkpoint_message(step, from, message),
            Message::Full(full) => {
                self.peers.open.entry(from).and_modify(|peer| peer.full = full);
            }
            Message::Overlay(message) => self.on_overlay_message(step, from, message),
            Message::Word(ihave) => self.on_ihave(step, from, ihave),
            Message::Tree(message) => self.on_tree_message(step, from, message),
            Message::Seek { node, by, hops } => self.on_seek(step, from, node, by, hops),
            Message::Content(message) => self.feed_content(step, Input::Message { from, message }),
            Message::Providers(message) => self.on_providers_message(step, from, message),
            Message::Expel(ends) => self.on_expulsions_reported(step, from, ends),
            Message::Expelled(ends) => self.on_expulsions_confirmed(step, from, ends),
        }
    }

    fn tick(&mut self, step: &mut Step<'_>) {
        let now = step.cx.now;
        let due = |deadline: Option<Time>| deadline.is_some_and(|at| at <= now);
        if due(self.children.handshake.deadline()) {
            self.feed_handshake(step, Input::Tick);
        }
        if due(self.children.detector.deadline()) {
            self.feed_detector(step, Input::Tick);
        }
        if due(self.children.sync.deadline()) {
            self.feed_sync(step, Input::Tick);
        }
        if due(self.children.gaps.deadline()) {
            self.close_covered_gaps(step);
            self.feed_gap(step, Input::Tick);
        }
        if due(self.children.cluster.deadline()) {
            self.feed_cluster(step, Input::Tick);
        }
        if due(self.children.overlay.deadline()) {
            self.feed_overlay(step, Input::Tick);
        }
        if due(self.children.content.deadline()) {
            self.feed_content(step, Input::Tick);
        }
        if due(self.children.providers.deadline()) {
            self.feed_providers(step, Input::Tick);
        }
        if due(self.exchange.transfer.deadline()) {
            for peer in self.exchange.transfer.give_up(now) {
                step.notice(Notice::Stalled(peer));
            }
        }
        if due(self.checkpoint_deadline()) {
            self.checkpoint_tick(step);
        }
        if due(self.history.deadline()) {
            self.prune_old_history(step);
        }
        if due(self.store.as_ref().and_then(|store| store.orphans().expires_at())) {
            self.expire(step);
        }
        if due(self.exchange.unpark_at) {
            self.unpark(step);
        }
        if due(self.late_keys.hand_out_at) {
            self.hand_out(step);
        }
        if due(self.catch_up.deadline()) {
            self.on_catch_up_timeout(step);
        }
        if due(self.peers.removal_grace_until) {
            self.peers.removal_grace_until = None;
            self.disconnect_removed(step);
        }
        if due(self.own.deadline()) || due(self.propagation_deadline()) {
            self.on_fence_timeout(step);
        }
    }

    /// Drains the event bus and propagates the step's changes until none is left.
    fn propagate_changes(&mut self, step: &mut Step<'_>) {
        loop {
            while let Some(event) = step.bus.pop_front() {
                self.on_child_event(step, event);
            }
            self.apply_reported_expulsions(step);
            self.rotate_if_due(step);
            self.advance_tips(step);
            self.send_due_gossip(step);
            if step.bus.is_empty() && !self.confirm(step) {
                break;
            }
        }
        self.read_next_pages(step);
        self.start_decryption(step);
        self.watch_keys(step);
        self.resume_reads_if_caught_up(step);
        self.update_watches(step);
        self.release_obsolete_records(step);
    }

    /// Notifies the sync protocol of the chains whose tips have changed.
    fn advance_tips(&mut self, step: &mut Step<'_>) {
        let tips = self.store.as_mut().map_or_default(Store::take_moved_tips);
        if !tips.is_empty() {
            self.schedule_proposal_evaluation();
        }
        for tip in tips {
            self.exchange.spread.holds(&tip.author, tip.height);
            self.feed_sync(step, Input::Command(sync::Command::Advance(tip)));
        }
    }
}

impl Machine for Node {
    type Message = Message;
    type Record = Record;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        match record {
            Record::Cluster(record) => self.children.cluster.restore(record),
            Record::Store(record) => {
                (self.log.logged, self.log.last_wall) = (record.position + 1, record.wall);
                if self.checkpoints.reading.is_some() {
                    self.restore_retained(record);
                } else {
                    self.restore_record(record);
                }
            }
        }
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        quorate_machine::invariant!(
            cx.me == self.id(),
            "the host must run a node under the node's own ID"
        );
        let mut step = Step { cx, fx, bus: VecDeque::new() };
        let logged = self.log.logged;
        match input {
            Input::Start => self.start(&mut step),
            Input::Message { from, message } => self.message(&mut step, from, message),
            Input::Command(command) => self.command(&mut step, command),
            Input::Link { peer, up } => {
                if up {
                    self.feed_overlay(&mut step, Input::Command(overlay::Command::Comes(peer)));
                }
                self.feed_handshake(&mut step, Input::Link { peer, up });
            }
            Input::Tick => self.tick(&mut step),
        }
        self.propagate_changes(&mut step);
        self.log.moved = self.log.logged != logged;
    }

    fn deadline(&self) -> Option<Time> {
        [
            self.children.handshake.deadline(),
            self.children.detector.deadline(),
            self.children.sync.deadline(),
            self.children.gaps.deadline(),
            self.exchange.transfer.deadline(),
            self.exchange.spread.deadline(),
            self.children.cluster.deadline(),
            self.children.overlay.deadline(),
            self.children.content.deadline(),
            self.children.providers.deadline(),
            self.checkpoint_deadline(),
            self.history.deadline(),
            self.store.as_ref().and_then(|store| store.orphans().expires_at()),
            self.exchange.unpark_at,
            self.late_keys.hand_out_at,
            self.catch_up.deadline(),
            self.own.deadline(),
            self.propagation_deadline(),
            self.peers.removal_grace_until,
        ]
        .into_iter()
        .fold(None, earliest)
    }

    fn check(&self) {
        self.check_cheap();
        self.children.cluster.check_registry();
        // The state that these checks cover changes only when a record is written.
        if let Some(store) = self.store.as_ref().filter(|_| self.log.moved) {
            store.check();
            assert!(
                store.knows_settled_authors() || self.checkpoints.retained_missing,
                "a checkpoint retains the admission of every author that it covers"
            );
        }
    }

    fn check_cheap(&self) {
        self.children.handshake.check();
        self.children.detector.check();
        self.children.sync.check();
        self.children.gaps.check();
        self.exchange.transfer.check();
        self.exchange.spread.check();
        self.children.cluster.check_cheap();
        self.children.overlay.check();
        self.children.content.check();
        self.children.providers.check();
        if let Some(store) = &self.store {
            store.orphans().check();
            assert_eq!(
                store.next_position(),
                self.log.logged,
                "the store and the record log agree on the next position"
            );
        }
        assert!(
            self.own.waiting.len() <= MAX_WAITING_WRITES::get()
                && self.reads.in_progress.len() <= MAX_READS::get()
        );
        assert!(self.peers.contacts.len() <= MAX_CONTACTS);
    }
}
