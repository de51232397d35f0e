//! Mirrors: nodes that keep other users' stores available while their owners are offline.
//!
//! **The data needs no separate protocol.** For each mirrored store, a mirror runs an ordinary
//! read-only node of that store's mesh. That node verifies chains as they arrive, fills gaps,
//! proves forks, and serves only the store's members. The state machine in this crate is the
//! mirror's control plane (its *reception*). It decides which owners may have a store mirrored, for
//! how long and up to what size, what is evicted when space runs out, and whether the data is
//! really there. One state machine implements both the client and the server, because a node can
//! use a mirror for its own store and be a mirror for others.
//!
//! ```text
//! owner                                   mirror
//!  │ Ask { store, contacts, token }  ────▶  │ trusted? within the owner's and the total quota?
//!  │                                        │ persist the lease, then
//!  │ ◀────  Receipt { what is stored, for how long }, signed
//!  │        … again after a third of the lease, and when the store has changed
//!  │ Challenge { positions, nonce }  ────▶  │
//!  │ ◀────  Shown { a chunk of each entry, and its Merkle path }
//!  │ ◀────  Notice { what was evicted, and why }, signed, repeated until acknowledged
//! ```
//!
//! - [`accounting`]: accounting of stores, leases and quotas. A quota is a reservation, so no owner is
//!   starved.
//! - [`collection`]: eviction, which removes only stores that are unleased or over their owner's
//!   quota. `read_priority` raises the priority of those that are being read.
//! - [`clock`]: leases expire by the mirror's own clock, which cannot be set.
//! - [`statement`]: the statements that mirrors sign. [`tokens`]: admission by mirror token.
//!   [`audit`]: proofs of storage.
//! - [`inventory`]: the blobs that a mirror keeps for a store. [`bucket`]: what it replaces and
//!   deletes in an object store. `grants`: the trust and the leases that it keeps there.
//! - `server` is the mirror's side of the protocol, and `client` is the owner's.
//!
//! **Two-phase removal.** A store is first marked for removal and is deleted after a grace period.
//! A request for it during that period restores it. The removal is durable before the host is asked
//! to delete the data. A host that crashes in between finds the unaccounted data at its next start.
//!
//! **Sizes come from the disk.** The host reports each store's size, and sizes claimed by peers are
//! ignored. After a start, nothing is admitted or evicted until the host has reported every store
//! on disk.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// All nodes must compute bit-identical results, so decisions use integer arithmetic only.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

pub mod accounting;
pub mod audit;
pub mod bucket;
mod client;
pub mod clock;
pub mod collection;
#[doc(hidden)]
pub mod grants;
pub mod inventory;
mod ledger;
mod message;
pub mod planted;
mod read_priority;
mod server;
pub mod statement;
pub mod survey;
#[cfg(test)]
mod tests;
pub mod tokens;

pub use client::{MAX_MIRRORS, Side};
pub use message::{
    Body, Command, Event, Eviction, Message, MirrorNotification, Record, Selection, Using,
};
pub use server::Entitled;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;

use accounting::{Accounting, Reason, Terms};
use client::Client;
use clock::MirrorClock;
use ledger::Ledger;
use quorate_machine::{Cx, Effects, Input, Machine, NodeId, Time, earliest};
use quorate_store::hash::Hash;
use quorate_store::identity::{Identity, Verify};
use server::Server;

/// The configuration of the [`Mirror`] state machine, supplied by its host.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node's key pair.
    pub identity: Identity,
    /// The function that verifies signatures.
    pub verify: Verify,
    /// The terms that this node offers as a mirror, or `None` if it is not a mirror.
    pub terms: Option<Terms>,
    /// Approximate interval between audits of the mirrors that this node uses, in milliseconds.
    pub audit_every_ms: u64,
}

/// Default interval between audits of a mirror, in milliseconds: six hours.
pub const AUDIT_EVERY_MS: u64 = 6 * 3_600_000;

/// A node's mirroring state machine: the stores that it mirrors for others, and the mirrors of its
/// own store.
#[derive(Clone, Debug)]
pub struct Mirror {
    config: Config,
    clock: MirrorClock,
    /// When the last input was handled.
    last_step: Time,
    ledger: Ledger,
    server: Option<Server>,
    client: Client,
}

/// The context for handling one input.
struct StepContext<'a> {
    cx: Cx,
    fx: &'a mut dyn Effects<Mirror>,
    clock: &'a MirrorClock,
    ledger: &'a mut Ledger,
    config: &'a Config,
}

impl StepContext<'_> {
    /// Returns the current time on the mirror's clock, in milliseconds.
    fn ms(&self) -> u64 {
        bug!(the_wall_clock_ends_leases => return self.cx.wall.0);
        self.clock.ms(self.cx.now)
    }

    fn persist(&mut self, body: Body) {
        let record = Record { position: self.ledger.next(), at_ms: self.ms(), body };
        self.ledger.note(&record);
        self.fx.persist(record);
        self.delete_obsolete_records();
    }

    /// Asks the host to delete the records that are no longer needed.
    fn delete_obsolete_records(&mut self) {
        for position in self.ledger.take_obsolete() {
            self.fx.emit(Event::Forget(position));
        }
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.fx.send(to, message);
    }

    fn notify(&mut self, news: MirrorNotification) {
        self.fx.emit(Event::News(news));
    }
}

impl Mirror {
    /// Returns a state machine with no stores and no mirrors.
    #[must_use]
    pub fn new(config: Config) -> Mirror {
        let server = config.terms.map(Server::new);
        let client = Client::default();
        let (clock, ledger) = (MirrorClock::default(), Ledger::default());
        Mirror { config, clock, last_step: Time::ZERO, ledger, server, client }
    }

    /// Lets reads raise the priority of a mirrored store up to `limit`. By default they do not.
    #[must_use]
    pub fn with_read_priority(mut self, limit: u8) -> Mirror {
        self.server.iter_mut().for_each(|server| server.demand().limit = limit);
        self
    }

    /// Returns the accounting state, if this node is a mirror.
    #[must_use]
    pub fn accounting(&self) -> Option<&Accounting> {
        self.server.as_ref().map(Server::accounting)
    }

    /// Returns the grounds on which a repeated request from `owner` would be admitted, if any.
    #[must_use]
    pub fn lets_in(&self, owner: &NodeId) -> Option<Entitled> {
        self.server.as_ref().and_then(|server| server.lets_in(owner))
    }

    /// Returns the owners of `store` that the mirror still admits. Only they count as owners in an
    /// expulsion, so the operator can exclude a lost or stolen node by revoking its admission.
    #[doc(hidden)]
    #[must_use]
    pub fn admitted_owners(&self, store: &Hash) -> Vec<NodeId> {
        let mirrored = self.accounting().and_then(|accounting| accounting.get(store));
        let owners = mirrored.into_iter().flat_map(|it| it.owners()).map(|(owner, _)| owner);
        owners.filter(|owner| self.lets_in(owner).is_some()).collect()
    }

    /// Returns whether nothing has ever been recorded.
    #[doc(hidden)]
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.ledger.next() == 0
    }

    /// Returns the owners that this mirror admits on its own grounds.
    #[doc(hidden)]
    #[must_use]
    pub fn admissions(&self) -> grants::Admissions {
        self.server.as_ref().map_or_default(Server::admissions)
    }

    /// Returns this mirror's active leases.
    #[doc(hidden)]
    #[must_use]
    pub fn leases(&self) -> grants::Leases {
        self.server.as_ref().map_or_default(|server| server.leases(self.ms()))
    }

    /// Returns each owner that another mirror of the bucket admits, with that mirror.
    #[doc(hidden)]
    pub fn shared_owners(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.server.iter().flat_map(Server::shared_owners)
    }

    /// Returns the space that the blobs of a mirrored store use or have reserved, in bytes.
    #[must_use]
    pub fn blob_bytes(&self, store: &Hash) -> u64 {
        self.server.as_ref().map_or(0, |server| server.blob_bytes(store))
    }

    /// Returns the recent evictions, oldest first.
    pub fn evictions(&self) -> impl Iterator<Item = &Eviction> {
        self.server.iter().flat_map(Server::evictions)
    }

    /// Returns the number and total bytes of the stores removed since startup, by reason.
    #[must_use]
    pub fn gone(&self) -> BTreeMap<Reason, (u64, u64)> {
        self.server.as_ref().map_or_default(|server| server.gone().clone())
    }

    /// Returns the number of garbage collections since startup that evicted something.
    #[must_use]
    pub fn collections(&self) -> u64 {
        self.server.as_ref().map_or(0, |server| server.collections)
    }

    /// Returns the time on the mirror's clock at the last input, in milliseconds. Leases expire by
    /// this clock.
    #[must_use]
    pub fn ms(&self) -> u64 {
        self.clock.ms(self.last_step)
    }

    /// Returns the state of each mirror that this node uses for its own store.
    pub fn sides(&self) -> impl Iterator<Item = &Side> {
        self.client.sides()
    }

    /// Returns the state of each mirror of each secondary store, with the store's ID.
    pub fn secondary_sides(&self) -> impl Iterator<Item = (Hash, &Side)> {
        self.client.secondary.sides()
    }

    /// Returns the secondary stores that `mirror` is to keep for this node.
    #[must_use]
    pub fn selection(&self, mirror: &NodeId) -> Selection {
        self.client.selections.get(mirror).cloned().unwrap_or_default()
    }

    /// Returns the mirror and the store of the audit whose [`Event::Compare`] has this request ID.
    #[must_use]
    pub fn audited(&self, ticket: u64) -> Option<(NodeId, Hash)> {
        let mut sides = self.sides().chain(self.secondary_sides().map(|(_, side)| side));
        let side = sides.find(|side| side.has_sampled(ticket))?;
        Some((side.using.mirror, side.receipt.as_ref()?.store))
    }

    /// Returns whether `peer` may connect. A mirror accepts unknown peers for a while, because they
    /// may present a token.
    #[must_use]
    pub fn admits(&self, peer: &NodeId) -> bool {
        self.server.is_some() || self.client.uses(peer)
    }

    /// Returns the number of records needed to restore the current state.
    #[must_use]
    pub fn records(&self) -> usize {
        self.ledger.len()
    }
}

impl Machine for Mirror {
    type Message = Message;
    type Record = Record;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        self.clock.restore(record.at_ms);
        self.ledger.note(&record);
        if let Some(server) = &mut self.server {
            server.apply(&record.body, record.at_ms);
        }
        self.client.apply(&record.body);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        if let Input::Start = input {
            self.clock.start(cx.now);
        }
        self.last_step = cx.now;
        if let Input::Command(Command::Keys(identity)) = &input {
            return self.config.identity.update(identity);
        }
        let Mirror { config, clock, ledger, server, client, .. } = self;
        let step = &mut StepContext { cx, fx, clock, ledger, config };
        server.iter_mut().for_each(|server| server.demand().now_ms = step.ms());
        match input {
            Input::Start => {
                // The node may have crashed before the obsolete records were deleted.
                step.delete_obsolete_records();
                server.iter_mut().for_each(|server| server.start(step));
                client.start(step);
            }
            Input::Link { peer, up } => {
                server.iter_mut().for_each(|server| server.link(step, peer, up));
                client.link(step, peer, up);
            }
            Input::Message { from, message } => match server {
                _ if message.is_from_mirror() => client.message(step, from, message),
                Some(server) => server.message(step, from, message),
                None => refuse(step, from, &message),
            },
            Input::Command(command) if command.is_for_client() => {
                if let (Some(server), Command::Own { founding, .. }) = (server, &command) {
                    server.own(step, founding.store());
                }
                client.command(step, command);
            }
            Input::Command(command) => {
                server.iter_mut().for_each(|server| server.command(step, command.clone()));
            }
            Input::Tick => {
                server.iter_mut().for_each(|server| server.tick(step));
                client.tick(step);
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        let server = self.server.as_ref().and_then(|server| server.deadline(&self.clock));
        earliest(server, self.client.deadline())
    }

    fn check(&self) {
        self.server.iter().for_each(Server::check);
    }
}

/// Answers a request for mirroring with a refusal, because this node is not a mirror.
fn refuse(step: &mut StepContext<'_>, from: NodeId, message: &Message) {
    if let Message::Ask { serial, .. } = message {
        let (serial, reason) = (*serial, accounting::Refusal::NoMirror);
        step.send(from, Message::Refused { serial, reason });
    }
}

impl Message {
    /// Returns whether this message is sent by mirrors rather than by owners.
    fn is_from_mirror(&self) -> bool {
        match self {
            Message::Refused { .. }
            | Message::Receipt(_)
            | Message::Deleted(_)
            | Message::Notice(_)
            | Message::Shown { .. } => true,
            Message::Ask { .. }
            | Message::Delete(_)
            | Message::Noted(_)
            | Message::Challenge { .. } => false,
        }
    }
}

impl Command {
    /// Returns whether this command concerns the node's own store.
    fn is_for_client(&self) -> bool {
        match self {
            Command::Use(_)
            | Command::Leave(_)
            | Command::Own { .. }
            | Command::Renew(_)
            | Command::Audit(_)
            | Command::Hashes { .. }
            | Command::BlobsMissing(_)
            | Command::Select { .. }
            | Command::Inherit { .. }
            | Command::Secondary { .. } => true,
            Command::Found { .. }
            | Command::Surveyed
            | Command::Measured { .. }
            | Command::Described { .. }
            | Command::Entries { .. }
            | Command::Trust { .. }
            | Command::Members(_)
            | Command::Tokens(_)
            | Command::Collect { .. }
            | Command::Evict(_)
            | Command::Blobs { .. }
            | Command::TakeOver(_)
            | Command::Shared(_)
            | Command::Excluded { .. }
            | Command::Served(_)
            | Command::Keys(_) => false,
        }
    }
}

impl fmt::Debug for StepContext<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Step").field("now", &self.cx.now).finish_non_exhaustive()
    }
}
