//! The node: one machine, composed of all the others, around a store.
//!
//! The protocols know nothing of each other. The node routes what they say: an entry that waits becomes
//! a gap to fill; a difference that sync found becomes a range to transfer, or a fork to hunt; what was
//! applied becomes news for the peers, an update for the watches, and a moved tip for the next sync.
//!
//! - [`links`](self): who is there. The handshake opens a peer; membership decides whether it stays; the
//!   failure detector closes it. Only an open peer is listened to.
//! - `neighbours`: whom it stays linked to where there are too many to be linked to all.
//! - `data`: what comes in and goes out. Every decision of the [`Store`] passes here and becomes records,
//!   messages and events, in that order, so nothing is told before it is durable.
//! - `news`: what is new is passed on.
//! - `forks`: two accounts of one chain, from suspicion to proof.
//! - `checkpoint`: what everybody holds is settled. `rests`: who rests on less hears of more.
//! - `snapshot`: who is behind gets what lasts of that. `parts`: so it does where there are two checkpoints.
//! - `catch_up`: who was away gets what its mirrors hold before it is read.
//! - `sealing`: what is read late, when its key comes, and keys for those who lack one.
//! - `votes`: who is removed from the mesh loses its vote in the cluster.
//! - `own_chain`: whether this node may write, or may lack entries of its own.
//! - [`secondary`]: whether it may found, open or write a secondary store.
//! - `everybody`: what a rule that speaks of every member means where there are thousands.
//! - `log`: what is written down, and what of it may go. `reads`: the bodies of entries, which the host keeps.
//!   `restore`: what the log says at a start. `image`: what saves one from reading most of it.
//! - `children`: how each of the machines is fed, and heard.
//!
//! Beside the store, and without a word to it, a node may take part in a [`Cluster`]: that one hears of
//! open peers alone, too, and keeps records of its own; and it listens to members alone, not to mirrors.
//!
//! The order of a step: the input goes to whom it is for; the bus of child events is drained; then what
//! moved is passed on (tips, pages, watches, forgotten records), until nothing is left.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// Two machines must agree to the bit: what is decided is decided in integers.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

mod catch_up;
mod checkpoint;
mod children;
mod data;
mod everybody;
mod forks;
mod history;
mod image;
mod links;
mod log;
mod message;
mod neighbours;
mod news;
mod own_chain;
mod parts;
pub mod planted;
mod providing;
mod reads;
mod restore;
mod rests;
mod sealing;
pub mod secondary;
mod snapshot;
mod status;
mod votes;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use catch_up::CatchUp;
use checkpoint::Checkpoints;
use children::{Children, Heard};
use data::Exchange;
use everybody::Crowd;
use history::{History, ago};
use links::Peers;
use log::Log;
use own_chain::{Guard, OwnChain};
use quorate_cluster::cluster::{self, Cluster};
use quorate_machine::{Cx, Effects, Input, Machine, NodeId, Time, earliest};
use quorate_mesh::{detector, gap, handshake, overlay, sync};
use quorate_store::hash::Hash;
use quorate_store::identity::{Identity, Verify};
use quorate_store::store::Store;
use quorate_store::watch::Watches;
use reads::{Reading, Reads};
use sealing::LateKeys;

pub use checkpoint::Proposal;
pub use everybody::{SMALL_MESH, SPEAKERS, SPREAD_MS};
pub use image::Image;
pub use message::{
    Body, Command, Contact, Disconnect, Event, Holds, JoinError, Message, Notice, Plan, Record,
    RestRecord, Shown, StoreRecord, WatchUpdate,
};
pub use snapshot::next_page;
pub use status::{PeerStatus, Status};

/// How long a start waits for members that are not there before it writes, in milliseconds.
pub const OWN_TIP_WAIT_MS: u64 = 2_000;
/// How long it waits at most for those that are there and have not been found equal, in milliseconds.
pub const OWN_TIP_WAIT_MAX_MS: u64 = 10_000;
/// How long reads wait after a start while no mirror is there, in milliseconds.
pub const CATCH_UP_WAIT_MS: u64 = 2_000;
/// How long they wait at most for a mirror that is there to send all that it holds, in milliseconds.
pub const CATCH_UP_WAIT_MAX_MS: u64 = 5_000;
/// Reads wait again for a mirror that comes back after none was there for so long, in milliseconds.
pub const LONG_CUT_MS: u64 = 60_000;
/// The most writes that wait for that.
pub const MAX_WAITING_WRITES: usize = 1024;
/// The most reads of bodies under way.
pub const MAX_READS: usize = 4096;
/// The most addresses remembered.
pub const MAX_CONTACTS: usize = 1024;
/// The most addresses told to a peer at once.
pub const MAX_CONTACTS_SENT: usize = 64;
/// The most entries of strangers and of other stores that a peer may bring within [`STRIKES_MS`].
pub const MAX_STRIKES: u32 = 64;
/// The most entries with bad signatures that a member may bring within [`STRIKES_MS`], those it has made up
/// for by new ones not counted: to check them takes a second at most. One more, and it is not let in until
/// that time is over.
pub const MAX_FORGERIES: u32 = 16_384;
/// For how long refused entries are held against a peer, in milliseconds.
pub const STRIKES_MS: u64 = 60_000;
/// The most sides of forks that are read for peers at once, one for each peer.
pub const MAX_STORIES: usize = 4;
/// How often parked entries are looked at, in milliseconds.
pub const UNPARK_MS: u64 = 1_000;
/// How long a member that was removed is heard by the cluster in which it votes, until that has taken its vote away,
/// in milliseconds.
pub const PARTING_MS: u64 = 2_000;
/// How long a member may lack a key before another hands it out, in milliseconds; and once more for each
/// member, that not all do.
pub const HAND_OUT_MS: u64 = 100;
/// How much longer it may take at most, in milliseconds.
pub const HAND_OUT_MAX_MS: u64 = 10_000;

/// What a node is given by its host.
#[derive(Clone, Debug)]
pub struct Config {
    /// Its key pair.
    pub identity: Identity,
    /// How it checks signatures.
    pub verify: Verify,
    /// Where it tells others that it listens.
    pub address: Option<String>,
    /// Whether the host has reason to believe that the disk is an old copy: then nothing is written
    /// until a peer has shown that nothing is lacking, or [`Command::TrustDisk`].
    pub suspect: bool,
}

/// A node of a mesh: each of its parts is described where it is.
#[derive(Clone, Debug)]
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
    crowd: Crowd,
    /// Whether it only keeps its store for others: a mirror's node.
    keeps: bool,
    /// Where there is no room for further entries: how many bytes a snapshot may take that replaces them.
    full: Option<u64>,
}

/// What one step works with.
struct Step<'a> {
    cx: Cx,
    fx: &'a mut dyn Effects<Node>,
    bus: VecDeque<Heard>,
}

impl Step<'_> {
    fn notice(&mut self, notice: Notice) {
        self.fx.emit(Event::Notice(notice));
    }
}

impl Node {
    /// A node without a store.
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
            crowd: Crowd::default(),
            keeps: false,
            full: None,
        }
    }

    /// Its id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.config.identity.id()
    }

    /// Sets its cluster up otherwise than by default; before anything is restored.
    pub fn configure_cluster(&mut self, config: cluster::Config) {
        self.children.cluster = Cluster::new(config);
    }

    /// Takes no part in its cluster, because the journal may be an old copy; after it was set up.
    pub fn stand_aside(&mut self) {
        self.children.cluster.stand_aside();
    }

    /// Only keeps its store available for others, as a mirror does: it takes no part in a
    /// cluster, whoever invites it, and writes and signs nothing. Another process may do that with its key, should
    /// the machine be a member of the same store.
    pub fn keep_only(&mut self) {
        self.keeps = true;
    }

    /// Asks its peers less often whether they are there: for one of many nodes on a machine that has another link to each
    /// of them.
    pub fn ask_peers_every(&mut self, interval_ms: u64) {
        self.children.detector.ask_every(interval_ms);
    }

    /// Its part in a cluster, if it is in one.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.children.cluster
    }

    /// Its store, once it has one.
    #[must_use]
    pub fn store(&self) -> Option<&Store> {
        self.store.as_ref()
    }

    /// Whether all that its chains stand for has had its effect: nothing is sealed and unread, and nothing that lasts of a
    /// checkpoint is lost. Only then can a reader be given a [bookmark](quorate_store::bookmark).
    #[must_use]
    pub fn reads_all(&self) -> bool {
        self.store.as_ref().is_some_and(Store::is_all_read) && !self.checkpoints.lacking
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
            if self.log.damaged == 0 && !self.checkpoints.lacking {
                self.log.forgotten.extend(store.end_shelter());
            }
            let network = store.id();
            let parked = store.orphans().parked() > 0 && !bug!(parked_entries_sleep_after_a_start);
            self.exchange.unpark_at = parked.then_some(now);
            self.show_invitation(step);
            self.feed_handshake(step, Input::Command(handshake::Command::Network(network)));
        }
        self.place_providers(step);
        self.begin_learning(now);
        if self.log.damaged == 0 {
            self.forget_removed(step);
        }
        self.start_catching_up(step);
        self.size_up(step);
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
            Command::Write { ticket, changes } => self.ask_to_write(step, ticket, changes),
            Command::Bodies { ticket, bodies } => self.bodies(step, ticket, bodies),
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
            Command::TrustDisk => self.own_chain_is_whole(step),
            Command::Full(room) => self.fill(step, room),
            Command::Cluster(command) => self.feed_cluster(step, Input::Command(command)),
            Command::Content(command) => self.ask_content(step, command),
            Command::Providers(command) => self.provide(step, command),
            Command::Prune { ticket, older_than_ms, absent_after_ms, propose } => {
                let until = older_than_ms.map(|age_ms| ago(step, age_ms));
                self.prune(step, ticket, (until, absent_after_ms), propose);
            }
            Command::KeepHistory(age_ms) => self.keep_history(step, age_ms),
            Command::Load { ticket, part } => self.load(step, ticket, part),
        }
    }

    fn message(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        if let Message::Handshake(message) = message {
            return self.feed_handshake(step, Input::Message { from, message });
        }
        // What the cluster must know to be durable it says to itself.
        if from == step.cx.me
            && let Message::Cluster(message) = message
        {
            return self.feed_cluster(step, Input::Message { from, message });
        }
        // Until a peer is open its words are early, or those of a stranger.
        if !self.peers.open.contains_key(&from) {
            return;
        }
        if !matches!(message, Message::Detector(_)) {
            self.feed_detector(step, Input::Command(detector::Command::Heard(from)));
        }
        // A page that is not acknowledged is sent again, after a while: it may fit then.
        let slips_in = bug!(full_nodes_take_pushes) && matches!(message, Message::News(_));
        if self.full.is_some() && message.brings_entries() && !slips_in {
            return;
        }
        match message {
            Message::Detector(message) => {
                self.feed_detector(step, Input::Message { from, message });
                self.measure_anew(from);
            }
            Message::Sync(message) => self.feed_sync(step, Input::Message { from, message }),
            Message::Gap(message) => {
                if let gap::Message::NotHeld { author, from: place } = message {
                    self.told_not_held(step, from, author, place);
                }
                self.feed_gap(step, Input::Message { from, message });
            }
            Message::Transfer(message) => self.transferred(step, from, message),
            Message::News(news) => self.news(step, from, news),
            Message::Hunt(message) => self.hunted(step, from, message),
            Message::Proof(proof) => self.take_proof(step, Some(from), proof),
            Message::Contacts(contacts) => self.told_contacts(step, from, contacts),
            Message::Cluster(message) if self.may_coordinate(&from) => {
                self.feed_cluster(step, Input::Message { from, message });
            }
            Message::Cluster(_) | Message::Handshake(_) => {}
            Message::Checkpoint(message) => self.told_of_checkpoint(step, from, message),
            Message::Full(full) => {
                self.peers.open.entry(from).and_modify(|peer| peer.full = full);
            }
            Message::Overlay(message) => self.shuffled(step, from, message),
            Message::Word(word) => self.told_of(step, from, word),
            Message::Tree(message) => self.told_of_trees(step, from, message),
            Message::Content(message) => self.feed_content(step, Input::Message { from, message }),
            Message::Providers(message) => self.announced(step, from, message),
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
            self.forget_history(step);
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
            self.waited(step);
        }
        if due(self.peers.parting) {
            self.peers.parting = None;
            self.part_from_removed(step);
        }
        if due(self.own.deadline()) || due(self.spread_until()) {
            self.learned(step);
        }
    }

    /// Passes on what the step moved, until nothing is left to pass on.
    fn settle(&mut self, step: &mut Step<'_>) {
        loop {
            while let Some(heard) = step.bus.pop_front() {
                self.heard(step, heard);
            }
            self.advance_tips(step);
            self.tell(step);
            if step.bus.is_empty() && !self.confirm(step) {
                break;
            }
        }
        self.turn_pages(step);
        self.open_sealed(step);
        self.watch_keys(step);
        self.let_read(step);
        self.update_watches(step);
        self.forget(step);
    }

    /// Tells sync which chains have moved.
    fn advance_tips(&mut self, step: &mut Step<'_>) {
        let tips = self.store.as_mut().map(Store::take_moved_tips).unwrap_or_default();
        if !tips.is_empty() && !bug!(late_entries_stir_no_proposal) {
            self.stir_checkpoint();
        }
        for tip in tips {
            self.exchange.spread.holds(&tip.author, tip.height);
            bug!(tips_not_told_to_sync => continue);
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
                    self.restore_lasting(record);
                } else {
                    self.restore_record(record);
                }
            }
        }
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        debug_assert_eq!(cx.me, self.id(), "a node is run under its own name");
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
        self.settle(&mut step);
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
            self.spread_until(),
            self.peers.parting,
        ]
        .into_iter()
        .fold(None, earliest)
    }

    fn check(&self) {
        self.children.handshake.check();
        self.children.detector.check();
        self.children.sync.check();
        self.children.gaps.check();
        self.exchange.transfer.check();
        self.exchange.spread.check();
        self.children.cluster.check();
        self.children.overlay.check();
        self.children.content.check();
        self.children.providers.check();
        if let Some(store) = &self.store {
            // What counts of a store changes with its records alone.
            if self.log.moved {
                store.check();
                let knows = store.knows_settled_authors();
                assert!(knows || self.checkpoints.lacking, "a settled invitation lasts");
            }
            store.orphans().check();
            assert_eq!(store.next_position(), self.log.logged, "the store and the log count alike");
        }
        assert!(
            self.own.waiting.len() <= MAX_WAITING_WRITES && self.reads.under_way.len() <= MAX_READS
        );
        assert!(self.peers.contacts.len() <= MAX_CONTACTS);
    }
}
