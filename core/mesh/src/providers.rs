//! Providers: who has what, in a mesh in which each is linked to a few.
//!
//! **The problem.** Entries reach everybody. But a long value may be kept by one node in a thousand, and events of some subject are
//! said on a few. Whoever wants them has to find those nodes, and has never met them.
//!
//! **The idea.** A node that has something to offer says so in one signed [`Announcement`]: where it listens, and what it
//! [provides](Topic). That goes from neighbour to neighbour, and everybody keeps the newest of each node. So a look-up asks
//! nobody. Few nodes have anything to say, and that seldom, so the table is small beside the store that each of them holds whole.
//!
//! These are the link-state advertisements of OSPF (RFC 2328, section 13), with signatures:
//!
//! | what happens | what comes of it |
//! |---|---|
//! | an announcement comes | it goes on once it is [checked](Announcement::is_sound), if it is newer than what is held |
//! | its node dies | it expires after [`LIFE_MS`]; a node that lives refreshes it before. Lengths of time travel, no times |
//! | a node begins anew, and has forgotten its number | its old announcement comes back to it, and it makes a newer one |
//! | a neighbour is new, or something was lost | neighbours compare sums of their tables, and send what the other lacks |
//! | a node announces without a pause | each passes on one of its announcements in [`PACE_MS`], the newest |
//!
//! **Not all who have something say so**, or a value that ten thousand keep would be announced ten thousand times. Who puts one
//! provides it. Whoever finds no provider *seeks*, in its own announcement. Those who have it answer after a while that chance
//! decides, most of them late, and not at all once [`ENOUGH`] others have (Nonnenmacher and Biersack, "Scalable feedback for large
//! groups", 1999).
//!
//! **Where we depart** from Kademlia's provider records: those are kept by the twenty nodes nearest to a key, whom every
//! look-up and every refresh has to dial, and whom guests invited for the purpose can surround. They would win where millions of
//! keys change hands all the time. And from [`spread`](crate::spread): an announcement is sent at once, not asked for, since it is
//! hardly longer than the word that it is there.
//!
//! Whether an announcement's node is a member the parent decides, before it is handed in.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};
use quorate_store::hash::Hash;
use quorate_store::identity::{Identity, Verify};

use crate::contact::Contact;

pub use message::{
    Announcement, MAX_CONTENTS, MAX_SOUGHT, MAX_SUBJECT_BYTES, MAX_SUBJECTS, Message, Topic,
};
pub use table::MAX_ANNOUNCEMENTS;

mod message;
mod own;
mod table;
#[cfg(test)]
mod tests;

use own::Own;
use table::{BUCKETS, Table};

/// How long an announcement counts, in milliseconds.
pub const LIFE_MS: u64 = 600_000;
/// After so long its node makes the next.
pub const REFRESH_MS: u64 = 240_000;
/// Content is provided for so long after it was put, or sought.
pub const PROVIDE_MS: u64 = 3_600_000;
/// Between two announcements of a node is so much time at least, wherever they come by.
pub const PACE_MS: u64 = 500;
/// So often a node compares its table with a neighbour's, and forgets what has expired;
pub const COMPARE_MS: u64 = 30_000;
/// and once more so soon with a new one, who may not have listened yet.
pub const AGAIN_MS: u64 = 2_000;
/// So many answer whoever seeks, and those whose answers cross.
pub const ENOUGH: usize = 3;
/// Twice as many would answer after each further wait of so long.
pub const ANSWER_MS: u64 = 300;

/// What a hop takes off an announcement's life, so that none goes round for ever.
const HOP_MS: u64 = 100;
/// What an announcement seeks is of interest for so long.
const SOUGHT_MS: u64 = 10_000;

/// What the parent tells.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// The mesh, and where this node listens. Nothing is said or believed before.
    Place(Hash, Option<String>),
    /// This node has this content, and others may not know.
    Provide(Hash),
    /// It has it no more.
    Withdraw(Hash),
    /// Events of these subjects are said here, and of no others.
    Says(Vec<String>),
    /// Who has this content is to say so.
    Seek(Hash),
    /// This node has what is [sought](Event::Sought), and is one of so many members.
    Has(Hash, usize),
    /// It is no member.
    Forget(NodeId),
}

/// What the parent is told.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Another node provides this content.
    Provided(Hash, Contact),
    /// Another node seeks this content.
    Sought(Hash),
}

/// What one node knows of who has what. See the [module documentation](self).
#[derive(Clone, Debug)]
pub struct Providers {
    verify: Verify,
    own: Own,
    table: Table,
    peers: BTreeMap<NodeId, Peer>,
    /// Whose announcements go on when, and who has sent them.
    waiting: BTreeMap<NodeId, (Time, NodeId)>,
    compare_at: Option<Time>,
    /// Announcements that were not what they should be.
    refused: u64,
}

/// A neighbour.
#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// Its link is new.
    is_new: bool,
    /// The buckets of which it may tell, each a bit: it was sent sums.
    may_tell: u16,
    /// Its sums are looked at again from then on.
    heard_until: Time,
}

impl Providers {
    /// That of the node with this key.
    #[must_use]
    pub fn new(identity: Identity, verify: Verify) -> Providers {
        Providers {
            verify,
            own: Own::new(identity),
            table: Table::default(),
            peers: BTreeMap::new(),
            waiting: BTreeMap::new(),
            compare_at: None,
            refused: 0,
        }
    }

    /// The newest announcement of each node that has made one lately; this node's, too.
    pub fn announcements(&self) -> impl Iterator<Item = &Announcement> {
        self.table.all().map(|held| &*held.announcement)
    }

    /// Who provides this content.
    pub fn of(&self, content: Hash) -> impl Iterator<Item = Contact> {
        let has = move |it: &&Announcement| it.provides.contains(&Topic::Content(content));
        self.announcements().filter(has).map(Announcement::contact)
    }

    /// How many announcements were refused: forged, or beyond a limit.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused
    }

    fn command(&mut self, cx: Cx, command: Command) {
        match command {
            Command::Place(network, address) => self.own.place(network, address),
            Command::Provide(content) => self.own.provide(content, cx.now),
            Command::Withdraw(content) => self.own.withdraw(&content),
            Command::Says(subjects) => self.own.say(subjects),
            Command::Seek(content) => self.own.seek(content),
            Command::Has(content, members) => {
                let levels = members.max(1).ilog2();
                let wait_ms =
                    u64::from(levels.saturating_sub(cx.entropy.leading_zeros())) * ANSWER_MS;
                self.own.answer(content, cx.now.after_ms(wait_ms + cx.entropy % ANSWER_MS));
            }
            Command::Forget(node) => self.table.remove(&node),
        }
    }

    fn message(&mut self, cx: Cx, from: NodeId, message: Message, fx: &mut dyn Effects<Providers>) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        match message {
            Message::Told { announcement, left_ms } => {
                self.told(cx, from, announcement, left_ms.min(LIFE_MS), fx);
            }
            Message::Sums(sums) if peer.heard_until <= cx.now => {
                peer.heard_until = cx.now.after_ms(PACE_MS);
                for bucket in self.table.differing(&sums) {
                    fx.send_now(
                        from,
                        Message::Held { bucket, serials: self.table.serials(bucket) },
                    );
                }
            }
            Message::Held { bucket, serials }
                if bucket < BUCKETS && peer.may_tell & 1 << bucket != 0 =>
            {
                peer.may_tell &= !(1 << bucket);
                // What is about to expire may have done so there.
                let lasts = cx.now.after_ms(2 * COMPARE_MS);
                let lacked = self.table.lacked(bucket, &serials).filter(|held| held.until > lasts);
                lacked.for_each(|held| fx.send_now(from, held.told(cx.now)));
            }
            Message::Sums(_) | Message::Held { .. } => {}
        }
    }

    fn told(
        &mut self,
        cx: Cx,
        from: NodeId,
        announcement: Arc<Announcement>,
        left_ms: u64,
        fx: &mut dyn Effects<Providers>,
    ) {
        let Some(network) = self.own.network().filter(|_| left_ms > 0) else { return };
        if !self.table.is_news(&announcement) {
            return;
        }
        if !announcement.is_sound(&network, self.verify) && !bug!(announcements_go_on_unchecked) {
            self.refused += 1;
            return;
        }
        if announcement.node == cx.me {
            return self.own.overtake(announcement.serial);
        }
        if left_ms + SOUGHT_MS >= LIFE_MS {
            announcement.seeks.iter().for_each(|content| fx.emit(Event::Sought(*content)));
            for topic in &announcement.provides {
                if let Topic::Content(content) = topic {
                    self.own.answered(content);
                    fx.emit(Event::Provided(*content, announcement.contact()));
                }
            }
        }
        self.keep(cx, from, announcement, left_ms);
    }

    /// Holds an announcement, and has it go on in its turn.
    fn keep(&mut self, cx: Cx, from: NodeId, announcement: Arc<Announcement>, left_ms: u64) {
        let node = announcement.node;
        let turn = self.table.put(announcement, cx.now.after_ms(left_ms));
        let turn = if bug!(announcements_are_not_paced) { cx.now } else { turn };
        self.waiting.insert(node, (turn, from));
        self.compare_at.get_or_insert(cx.now.after_ms(COMPARE_MS));
    }

    fn pass_on(&mut self, now: Time, fx: &mut dyn Effects<Providers>) {
        for (node, (_, from)) in self.waiting.extract_if(.., |_, (turn, _)| *turn <= now) {
            let Some(held) = self.table.passes(&node, now.after_ms(PACE_MS)) else { continue };
            let others = self.peers.keys().filter(|peer| ![from, node].contains(peer));
            others.for_each(|peer| fx.send_now(*peer, held.told(now)));
        }
    }

    fn link(&mut self, now: Time, peer: NodeId, fx: &mut dyn Effects<Providers>) {
        self.peers.insert(peer, Peer { is_new: !self.table.is_empty(), ..Peer::default() });
        if !self.table.is_empty() {
            self.compare(peer, fx);
            self.compare_at = earliest(self.compare_at, Some(now.after_ms(AGAIN_MS)));
        }
    }

    fn compare(&mut self, with: NodeId, fx: &mut dyn Effects<Providers>) {
        bug!(tables_are_not_compared => return);
        self.peers.entry(with).and_modify(|peer| peer.may_tell = u16::MAX);
        fx.send_now(with, Message::Sums(self.table.sums()));
    }

    /// Forgets what has expired, and compares with the new neighbours and one other.
    fn look(&mut self, cx: Cx, fx: &mut dyn Effects<Providers>) {
        self.table.expire(cx.now);
        self.compare_at = (!self.table.is_empty()).then(|| cx.now.after_ms(COMPARE_MS));
        let drawn = cx.entropy.checked_rem(self.peers.len() as u64);
        let due = self.peers.iter_mut().enumerate().filter_map(|(at, (id, peer))| {
            (core::mem::take(&mut peer.is_new) || drawn == Some(at as u64)).then_some(*id)
        });
        due.collect::<Vec<_>>().into_iter().for_each(|peer| self.compare(peer, fx));
    }
}

impl Machine for Providers {
    type Message = Message;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        match input {
            Input::Start | Input::Tick => {}
            Input::Command(command) => self.command(cx, command),
            Input::Message { from, message } => self.message(cx, from, message, fx),
            Input::Link { peer, up: true } => self.link(cx.now, peer, fx),
            Input::Link { peer, up: false } => drop(self.peers.remove(&peer)),
        }
        if let Some(announcement) = self.own.announce(cx) {
            self.keep(cx, cx.me, Arc::new(announcement), LIFE_MS);
        }
        self.pass_on(cx.now, fx);
        if self.compare_at.is_some_and(|at| at <= cx.now) {
            self.look(cx, fx);
        }
    }

    fn deadline(&self) -> Option<Time> {
        let turn = self.waiting.values().map(|(turn, _)| *turn).min();
        earliest(earliest(turn, self.compare_at), self.own.deadline())
    }

    fn check(&self) {
        self.table.check();
        self.own.check();
    }
}
