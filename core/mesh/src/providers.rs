//! Provider discovery: finds the nodes that have a blob or publish a subject, in a mesh where each
//! node has only a few neighbours.
//!
//! **The problem.** Entries reach every node, but a blob may be stored on one node in a thousand,
//! and events of a subject may be published on only a few. A node that wants them must find those
//! nodes without ever having connected to them.
//!
//! **The approach.** A node with something to offer publishes one signed [`Announcement`] with its
//! address and the [topics](Topic) that it provides. Announcements are flooded between neighbours,
//! and every node stores the newest one from each node, so lookups are local. Few nodes announce
//! anything, and they do so rarely, so the table is small compared with the store that every node
//! replicates.
//!
//! This is OSPF's link-state advertisement protocol (RFC 2328, section 13), with signatures:
//!
//! | situation | handling |
//! |---|---|
//! | an announcement arrives | it is [validated](Announcement::is_sound) and relayed if it is newer than the stored one |
//! | its node dies | it expires after [`LIFE_MS`] unless refreshed. Messages carry remaining TTLs, not timestamps |
//! | a node restarts and loses its serial number | it receives its old announcement and publishes a newer one |
//! | a neighbour is new, or a message was lost | neighbours compare table checksums and send the missing announcements |
//! | a node announces continuously | each node relays only the newest of its announcements, once per [`PACE_MS`] |
//!
//! **Not every holder announces**, or a blob stored on ten thousand nodes would be announced ten
//! thousand times. The node that writes a blob provides it. A node that finds no provider lists the
//! blob as *sought* in its own announcement. Holders answer after a random delay that is usually
//! long, and do not answer once [`ENOUGH`] others have (Nonnenmacher and Biersack, "Scalable
//! feedback for large groups", 1999).
//!
//! **Alternatives.** Kademlia stores provider records on the twenty nodes nearest to a key. Every
//! lookup and refresh must dial those nodes, and an attacker who invites nodes for the purpose can
//! surround the key. Kademlia would be better for millions of constantly changing keys. Unlike
//! entries in [`gossip`](crate::gossip), announcements are pushed eagerly, because they are hardly
//! larger than an IHAVE.
//!
//! The parent checks that an announcement's node is a member before passing the announcement in.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};
use quorate_store::hash::Hash;
use quorate_store::identity::{Identity, Verify};

use crate::contact::Contact;

pub use message::{
    Announcement, MAX_CONTENTS, MAX_SOUGHT, MAX_SUBJECT_BYTES, MAX_SUBJECTS, Message, Topic,
};
pub use table::MAX_ANNOUNCEMENTS;

mod announcement;
mod message;
mod table;
#[cfg(test)]
mod tests;

use announcement::OwnAnnouncement;
use table::{BUCKETS, Table};

/// Default time to live of an announcement, in milliseconds.
pub const LIFE_MS: u64 = 600_000;
/// The range of a configured time to live, in milliseconds. The shortest spans two comparisons.
pub const LIFE_RANGE_MS: core::ops::RangeInclusive<u64> = 60_000..=86_400_000;
/// Interval at which a node refreshes an announcement with the default time to live, in
/// milliseconds.
pub const REFRESH_MS: u64 = 240_000;
/// Time for which a node announces content after writing it or after it was sought, in
/// milliseconds.
pub const PROVIDE_MS: u64 = 3_600_000;
/// Minimum interval between two announcements of one node, at the origin and at every relay, in
/// milliseconds.
pub const PACE_MS: u64 = 500;
/// Interval at which a node drops expired announcements and compares its table with a neighbour's,
/// in milliseconds.
pub const COMPARE_MS: u64 = 30_000;
/// Delay before a second table comparison with a new neighbour, which may have missed the first, in
/// milliseconds.
pub const AGAIN_MS: u64 = 2_000;
/// Number of answers to a search after which other holders suppress theirs. Concurrent answers can
/// exceed it.
pub const ENOUGH: usize = 3;
/// Length of one step of the random answer delay, in milliseconds. Twice as many holders would
/// answer in each successive step.
pub const ANSWER_MS: u64 = 300;

/// TTL subtracted at each hop so that no announcement circulates forever, in milliseconds.
const HOP_MS: u64 = 100;
/// Age up to which an announcement triggers events for its sought and provided content, in
/// milliseconds.
const SOUGHT_MS: u64 = 10_000;

/// A command from the parent machine to provider discovery.
#[derive(Clone, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum Command {
    /// Sets the mesh id and this node's listening address. No announcements are made or accepted
    /// before this.
    Place(Hash, Option<String>),
    /// Announces that this node has the given content.
    Provide(Hash),
    /// Stops announcing the given content.
    Withdraw(Hash),
    /// Sets the complete list of subjects that this node publishes.
    Says(Vec<String>),
    /// Requests that holders of the given content announce it.
    Seek(Hash),
    /// Reports that this node has [sought](Event::Sought) content. The second field is the number
    /// of members, which scales the answer delay.
    Has(Hash, usize),
    /// Drops the announcement of a node that is not a member.
    Forget(NodeId),
    /// Sets the time to live of this node's announcements, in milliseconds, within [`LIFE_RANGE_MS`].
    Ttl(u64),
}

/// An event that provider discovery emits to its parent machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Another node provides the given content.
    Provided(Hash, Contact),
    /// Another node is searching for the given content.
    Sought(Hash),
}

/// Provider discovery's counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct Counters {
    /// Announcements that this node made because its topics, searches or address had changed.
    pub published: u64,
    /// Announcements that this node made only to renew the TTL.
    pub refreshed: u64,
    /// New announcements of other nodes that were stored.
    pub received: u64,
    /// Announcements dropped because their TTL had ended.
    pub expired: u64,
}

/// One node's provider discovery state. See the [module documentation](self).
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Providers {
    #[serde(skip, default = "quorate_store::identity::default_verify")]
    verify: Verify,
    own: OwnAnnouncement,
    table: Table,
    peers: SortedMap<NodeId, ProviderPeer>,
    /// Announcements waiting to be relayed, by origin: the relay time, and the neighbour that sent
    /// them.
    waiting: SortedMap<NodeId, (Time, NodeId)>,
    compare_at: Option<Time>,
    /// The number of invalid announcements received.
    refused: u64,
    counters: Counters,
    /// The current keys of the members that have rotated theirs.
    keys: BTreeMap<NodeId, NodeId>,
}

/// A neighbour.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
struct ProviderPeer {
    /// Whether the link is new, so that the tables are compared again soon.
    is_new: bool,
    /// A bitmask of the buckets for which the peer may send its serial numbers, in reply to this
    /// node's checksums.
    requested_buckets: u16,
    /// Further checksums from the peer are ignored until this time.
    ignore_sums_until: Time,
}

impl Providers {
    /// Creates the state for the node with this identity.
    #[must_use]
    pub fn new(identity: Identity, verify: Verify) -> Providers {
        Providers {
            verify,
            own: OwnAnnouncement::new(identity),
            keys: BTreeMap::new(),
            table: Table::default(),
            peers: SortedMap::new(),
            waiting: SortedMap::new(),
            compare_at: None,
            refused: 0,
            counters: Counters::default(),
        }
    }

    /// Sets the current keys of the members that have rotated theirs. Drops the announcements
    /// that replaced keys have signed, and renews this node's.
    pub fn set_keys(&mut self, keys: BTreeMap<NodeId, NodeId>) {
        let before = core::mem::replace(&mut self.keys, keys);
        let has_changed = |node: &&NodeId| before.get(*node) != self.keys.get(*node);
        for node in before.keys().chain(self.keys.keys()).filter(has_changed) {
            self.table.remove(node);
            if *node == self.own.identity.id() {
                self.own.renew();
            }
        }
    }

    /// Returns the identity that signs this node's announcements.
    pub fn identity_mut(&mut self) -> &mut Identity {
        &mut self.own.identity
    }

    /// Returns the newest unexpired announcement of each node, including this one.
    pub fn announcements(&self) -> impl Iterator<Item = &Announcement> {
        self.table.all().map(|stored| &*stored.announcement)
    }

    /// Returns the nodes that provide `content`.
    pub fn of(&self, content: Hash) -> impl Iterator<Item = Contact> {
        let has = move |it: &&Announcement| it.provides.contains(&Topic::Content(content));
        self.announcements().filter(has).map(Announcement::contact)
    }

    /// Returns the number of announcements rejected as forged or over a limit.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused
    }

    /// Returns the counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.counters
    }

    fn command(&mut self, cx: Cx, command: Command) {
        match command {
            Command::Place(network, address) => self.own.set_location(network, address),
            Command::Provide(content) => self.own.provide(content, cx.now),
            Command::Withdraw(content) => self.own.withdraw(&content),
            Command::Says(subjects) => self.own.set_subjects(subjects),
            Command::Seek(content) => self.own.seek(content),
            Command::Has(content, members) => {
                let levels = members.max(1).ilog2();
                let wait_ms =
                    u64::from(levels.saturating_sub(cx.entropy.leading_zeros())) * ANSWER_MS;
                self.own.answer(content, cx.now.after_ms(wait_ms + cx.entropy % ANSWER_MS));
            }
            Command::Forget(node) => self.table.remove(&node),
            Command::Ttl(ms) => {
                self.own.life_ms = ms.clamp(*LIFE_RANGE_MS.start(), *LIFE_RANGE_MS.end());
            }
        }
    }

    fn message(&mut self, cx: Cx, from: NodeId, message: Message, fx: &mut dyn Effects<Providers>) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        match message {
            Message::Told { announcement, left_ms } => {
                let left_ms = left_ms.min(self.own.life_ms.max(LIFE_MS));
                self.on_announcement(cx, from, announcement, left_ms, fx);
            }
            Message::Sums(sums) if peer.ignore_sums_until <= cx.now => {
                peer.ignore_sums_until = cx.now.after_ms(PACE_MS);
                for bucket in self.table.differing(&sums) {
                    fx.send_now(
                        from,
                        Message::Held { bucket, serials: self.table.serials(bucket) },
                    );
                }
            }
            Message::Held { bucket, serials }
                if bucket < BUCKETS && peer.requested_buckets & 1 << bucket != 0 =>
            {
                peer.requested_buckets &= !(1 << bucket);
                // Skip announcements that are about to expire, since the peer may already have
                // dropped them.
                let lasts = cx.now.after_ms(2 * COMPARE_MS);
                let lacked =
                    self.table.missing_from(bucket, &serials).filter(|stored| stored.until > lasts);
                lacked.for_each(|stored| fx.send_now(from, stored.to_message(cx.now)));
            }
            Message::Sums(_) | Message::Held { .. } => {}
        }
    }

    fn on_announcement(
        &mut self,
        cx: Cx,
        from: NodeId,
        announcement: Arc<Announcement>,
        left_ms: u64,
        fx: &mut dyn Effects<Providers>,
    ) {
        let Some(network) = self.own.network().filter(|_| left_ms > 0) else { return };
        if !self.table.is_newer(&announcement) {
            return;
        }
        let key = self.keys.get(&announcement.node).unwrap_or(&announcement.node);
        if !announcement.is_sound_with(key, &network, self.verify) {
            self.refused += 1;
            return;
        }
        if announcement.node == cx.me {
            return self.own.supersede(announcement.serial);
        }
        if left_ms + SOUGHT_MS >= self.own.life_ms_of(&announcement).min(LIFE_MS) {
            announcement.seeks.iter().for_each(|content| fx.emit(Event::Sought(*content)));
            for topic in &announcement.provides {
                if let Topic::Content(content) = topic {
                    self.own.answered(content);
                    fx.emit(Event::Provided(*content, announcement.contact()));
                }
            }
        }
        self.counters.received += 1;
        self.store_and_schedule(cx, from, announcement, left_ms);
    }

    /// Stores an announcement and schedules it to be relayed.
    fn store_and_schedule(
        &mut self,
        cx: Cx,
        from: NodeId,
        announcement: Arc<Announcement>,
        left_ms: u64,
    ) {
        let node = announcement.node;
        let turn = self.table.put(announcement, cx.now.after_ms(left_ms));
        bug!(announcements_are_not_paced => let turn = cx.now);
        self.waiting.insert(node, (turn, from));
        self.compare_at.get_or_insert(cx.now.after_ms(COMPARE_MS));
    }

    fn relay_due(&mut self, now: Time, fx: &mut dyn Effects<Providers>) {
        for (node, (_, from)) in self.waiting.extract_if(|_, (turn, _)| *turn <= now) {
            let Some(stored) = self.table.start_relay(&node, now.after_ms(PACE_MS)) else {
                continue;
            };
            let others = self.peers.keys().filter(|peer| ![from, node].contains(peer));
            others.for_each(|peer| fx.send_now(*peer, stored.to_message(now)));
        }
    }

    fn link(&mut self, now: Time, peer: NodeId, fx: &mut dyn Effects<Providers>) {
        self.peers.insert(
            peer,
            ProviderPeer { is_new: !self.table.is_empty(), ..ProviderPeer::default() },
        );
        if !self.table.is_empty() {
            self.compare(peer, fx);
            self.compare_at = earliest(self.compare_at, Some(now.after_ms(AGAIN_MS)));
        }
    }

    fn compare(&mut self, with: NodeId, fx: &mut dyn Effects<Providers>) {
        self.peers.entry(with).and_modify(|peer| peer.requested_buckets = u16::MAX);
        fx.send_now(with, Message::Sums(self.table.sums()));
    }

    /// Drops expired announcements, and compares tables with the new neighbours and one random
    /// neighbour.
    fn expire_and_compare(&mut self, cx: Cx, fx: &mut dyn Effects<Providers>) {
        self.counters.expired += self.table.expire(cx.now);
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
        if let Some((announcement, is_changed)) = self.own.announce(cx) {
            self.counters.published += u64::from(is_changed);
            self.counters.refreshed += u64::from(!is_changed);
            let life_ms = self.own.life_ms_of(&announcement);
            self.store_and_schedule(cx, cx.me, Arc::new(announcement), life_ms);
        }
        self.relay_due(cx.now, fx);
        if self.compare_at.is_some_and(|at| at <= cx.now) {
            self.expire_and_compare(cx, fx);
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
