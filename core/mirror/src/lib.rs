//! Mirrors: nodes that keep other people's stores available while these are away.
//!
//! **The data needs no protocol of its own.** What a mirror holds of a store is an ordinary
//! node of that store's mesh, which writes nothing: chains are checked as they come,
//! gaps are filled, forks are proven, members are served and nobody else. What is left to say, this
//! machine says, the mirror's *reception*: who may have a store held, for how long, how much of it, what goes
//! when there is no room, and whether it is really there. One machine has both ends of it, for a node may
//! have its own store at a mirror and be one for others.
//!
//! ```text
//! owner                                   mirror
//!  │ Ask { store, contacts, token }  ────▶  │ trusted? room within the owner's quota, and in all?
//!  │                                        │ lease: on the disk, then
//!  │ ◀────  Receipt { up to where, for how long }, signed
//!  │        … again at a third of the lease, and when the store has changed
//!  │ Challenge { places, nonce }  ───────▶  │
//!  │ ◀────  Shown { a chunk of each, and its way to the root }
//!  │ ◀────  Notice { what is held no more, and why }, signed, until it is noted
//! ```
//!
//! - [`books`]: what is held, for whom, until when. A quota is a reservation, so nobody is starved.
//! - [`collection`]: what goes: only what nobody leases, or what is beyond its owner's quota.
//! - [`clock`]: a lease ends by the mirror's own clock, which nobody can set.
//! - [`statement`]: what mirrors sign. [`tokens`]: who may come by one. [`audit`]: what they must show.
//! - `desk`, the mirror's end; `client`, the owner's.
//!
//! **Two phases.** What is to go is first put aside, and gone after a grace period; who asks for it
//! meanwhile has it back. That it is gone is durable before the host is told to remove it, and a host that
//! dies in between finds at its next start what the books do not know.
//!
//! **Sizes are the disk's.** A mirror is told by its host what a store takes; nobody's claim counts. After a
//! start nothing is admitted or collected until the host has told of everything that is there.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// Two machines must agree to the bit: what is decided is decided in integers.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

pub mod audit;
pub mod books;
mod client;
pub mod clock;
pub mod collection;
mod desk;
mod ledger;
mod message;
pub mod planted;
pub mod statement;
#[cfg(test)]
mod tests;
pub mod tokens;

pub use client::{MAX_MIRRORS, Side};
pub use desk::Entitled;
pub use message::{Body, Command, Event, Eviction, Message, News, Record, Using};

use alloc::collections::BTreeMap;
use core::fmt;

use books::{Books, Reason, Terms};
use client::Client;
use clock::MirrorClock;
use desk::Desk;
use ledger::Ledger;
use quorate_machine::{Cx, Effects, Input, Machine, NodeId, Time, earliest};
use quorate_store::identity::{Identity, Verify};

/// What a reception is given by its host.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node's key pair.
    pub identity: Identity,
    /// How it checks signatures.
    pub verify: Verify,
    /// What it offers to others; `None` if it is no mirror.
    pub terms: Option<Terms>,
    /// How often it audits the mirrors it uses, in milliseconds, roughly.
    pub audit_every_ms: u64,
}

/// How often a mirror is audited, unless told otherwise: six hours, in milliseconds.
pub const AUDIT_EVERY_MS: u64 = 6 * 3_600_000;

/// A node's part in mirroring: what it holds for others, and where it has its own store held.
#[derive(Clone, Debug)]
pub struct Mirror {
    config: Config,
    clock: MirrorClock,
    /// When the last step was.
    stepped: Time,
    ledger: Ledger,
    desk: Option<Desk>,
    client: Client,
}

/// What one step works with.
struct Step<'a> {
    cx: Cx,
    fx: &'a mut dyn Effects<Mirror>,
    clock: &'a MirrorClock,
    ledger: &'a mut Ledger,
    config: &'a Config,
}

impl Step<'_> {
    /// What time it is for the mirror, in milliseconds.
    fn ms(&self) -> u64 {
        bug!(the_wall_clock_ends_leases => return self.cx.wall.0);
        self.clock.ms(self.cx.now)
    }

    fn persist(&mut self, body: Body) {
        let record = Record { position: self.ledger.next(), at_ms: self.ms(), body };
        self.ledger.note(&record);
        self.fx.persist(record);
        self.forget();
    }

    /// Has the host forget the records that are not needed any more.
    fn forget(&mut self) {
        for position in self.ledger.take_doomed() {
            self.fx.emit(Event::Forget(position));
        }
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.fx.send(to, message);
    }

    fn news(&mut self, news: News) {
        self.fx.emit(Event::News(news));
    }
}

impl Mirror {
    /// A reception that knows nobody.
    #[must_use]
    pub fn new(config: Config) -> Mirror {
        let desk = config.terms.map(Desk::new);
        let client = Client::new();
        let (clock, ledger) = (MirrorClock::default(), Ledger::default());
        Mirror { config, clock, stepped: Time::ZERO, ledger, desk, client }
    }

    /// The books, if this node is a mirror.
    #[must_use]
    pub fn books(&self) -> Option<&Books> {
        self.desk.as_ref().map(Desk::books)
    }

    /// Why `owner` gets a store here again for which it asks, if it does.
    #[must_use]
    pub fn lets_in(&self, owner: &NodeId) -> Option<Entitled> {
        self.desk.as_ref().and_then(|desk| desk.lets_in(owner))
    }

    /// What was taken from whom, the latest last.
    pub fn evictions(&self) -> impl Iterator<Item = &Eviction> {
        self.desk.iter().flat_map(Desk::evictions)
    }

    /// What is gone since the start, by reason: how many stores, and their bytes.
    #[must_use]
    pub fn gone(&self) -> BTreeMap<Reason, (u64, u64)> {
        self.desk.as_ref().map(|desk| desk.gone().clone()).unwrap_or_default()
    }

    /// What time it was for the mirror at its last step, in milliseconds; leases end by it.
    #[must_use]
    pub fn ms(&self) -> u64 {
        self.clock.ms(self.stepped)
    }

    /// The mirrors that this node has its store at.
    pub fn sides(&self) -> impl Iterator<Item = &Side> {
        self.client.sides()
    }

    /// Whether `peer` may have a link now. Strangers may, for a while: they may bring a token.
    #[must_use]
    pub fn admits(&self, peer: &NodeId) -> bool {
        self.desk.is_some() || self.client.uses(peer)
    }

    /// How many records are needed to know all this again.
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
        if !bug!(time_begins_anew_with_each_start) {
            self.clock.restore(record.at_ms);
        }
        self.ledger.note(&record);
        if let Some(desk) = &mut self.desk {
            desk.apply(&record.body, record.at_ms);
        }
        self.client.apply(&record.body);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        if let Input::Start = input {
            self.clock.start(cx.now);
        }
        self.stepped = cx.now;
        let Mirror { config, clock, ledger, desk, client, .. } = self;
        let step = &mut Step { cx, fx, clock, ledger, config };
        match input {
            Input::Start => {
                // It may have died before the disk had forgotten them.
                step.forget();
                desk.iter_mut().for_each(|desk| desk.start(step));
                client.start(step);
            }
            Input::Link { peer, up } => {
                desk.iter_mut().for_each(|desk| desk.link(step, peer, up));
                client.link(step, peer, up);
            }
            Input::Message { from, message } => match desk {
                _ if message.is_answer() => client.message(step, from, message),
                Some(desk) => desk.message(step, from, message),
                None => refuse(step, from, &message),
            },
            Input::Command(command) if command.is_of_client() => {
                if let (Some(desk), Command::Own { founding, .. }) = (desk, &command) {
                    desk.own(step, founding.store());
                }
                client.command(step, command);
            }
            Input::Command(command) => {
                desk.iter_mut().for_each(|desk| desk.command(step, command.clone()));
            }
            Input::Tick => {
                desk.iter_mut().for_each(|desk| desk.tick(step));
                client.tick(step);
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        let desk = self.desk.as_ref().and_then(|desk| desk.deadline(&self.clock));
        earliest(desk, self.client.deadline())
    }

    fn check(&self) {
        self.desk.iter().for_each(Desk::check);
    }
}

/// Whoever takes this node for a mirror is told that it is none.
fn refuse(step: &mut Step<'_>, from: NodeId, message: &Message) {
    if let Message::Ask { serial, .. } = message {
        let (serial, reason) = (*serial, books::Refusal::NoMirror);
        step.send(from, Message::Refused { serial, reason });
    }
}

impl Message {
    /// Whether it is said by mirrors.
    fn is_answer(&self) -> bool {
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
    /// Whether it is about this node's own store.
    fn is_of_client(&self) -> bool {
        match self {
            Command::Use(_)
            | Command::Leave(_)
            | Command::Own { .. }
            | Command::Renew(_)
            | Command::Audit(_)
            | Command::Hashes { .. } => true,
            Command::Found { .. }
            | Command::Surveyed
            | Command::Measured { .. }
            | Command::Described { .. }
            | Command::Entries { .. }
            | Command::Trust { .. }
            | Command::Members(_)
            | Command::Tokens(_)
            | Command::Collect { .. }
            | Command::Evict(_) => false,
        }
    }
}

impl fmt::Debug for Step<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Step").field("now", &self.cx.now).finish_non_exhaustive()
    }
}
