//! Blobs ("content"): values too large for an entry, stored outside the log and fetched by hash.
//!
//! **Overview.** An entry holds a [reference](quorate_store::reference), which is a hash and a
//! length. Any node may store the bytes, and a reader fetches only the parts that it reads. Each
//! part can be verified independently, by a chain of hashes up to the hash in the entry
//! ([`layout`]). The sender therefore does not need to be trusted, and unverified data is never
//! stored or forwarded.
//!
//! **Finding a provider.** A node queries its connected peers, [`ASKED`] at a time, until one
//! reports that it has the blob. Members store the blobs that their store references, so the first
//! reply is usually positive. Parts are then requested from that provider, with a window that grows
//! while it replies quickly. The other peers' replies are remembered in case it fails. If no
//! connected peer has the blob and a reader is waiting, the machine asks its parent to
//! [connect](Event::Seek) to more peers.
//!
//! **Peer ranking.** Peers with the lowest measured latency are queried first. Peers that have
//! stalled or sent invalid data are queried last, but no peer is banned.
//!
//! **Shared fetches.** Readers request *parts*, and each part is fetched once, regardless of the
//! number of readers. No reader owns a fetch: if the first reader cancels, the others still receive
//! the part.
//!
//! **Provider failure.** A provider fails if it disconnects, sends invalid data, or sends nothing
//! for [`STALL_MS`]. It then gets no more requests for that blob, and its outstanding requests move
//! to the next provider. If there is none, the readers get an error with the number of peers
//! queried. A peer that reconnects is treated as a new peer. A slow provider has not failed: if a
//! part timed out while it is [still arriving](Command::Hears), a slow link would fill up with
//! parts that are all discarded.
//!
//! **Missing parts.** A provider that cannot read a part, because its disk is damaged, reports that
//! part as missing and still receives requests for other parts. A blob is thus readable as long as
//! each part exists on some peer.
//!
//! **Differences from other protocols.** Unlike in Bitswap and BitTorrent, parts come from one peer
//! at a time. Several providers would be faster if each is slow, but would cause duplicates: 76 %
//! of Bitswap's data arrived twice (go-bitswap #366). Bao interleaves hashes and bytes in tree
//! order. Here hashes travel as separate lists, so they can be requested separately and a reader
//! can seek.
//!
//! This state machine holds no blob data and persists nothing. The host [reports](Command::Keeps)
//! which blobs are on disk, and reads the parts that peers request.

#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// Nodes must compute bit-identical results, so all decisions use integer arithmetic.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

mod fetch;
pub mod layout;
pub mod planted;
pub mod reading;
pub mod scrub;
#[cfg(test)]
mod tests;

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};
use quorate_store::hash::Hash;
use serde::{Deserialize, Serialize};

use fetch::Fetch;
use layout::{Part, Shape};

/// Maximum number of peers that are queried for a blob at the same time.
pub const ASKED: usize = 3;
/// Timeout for a peer's reply to [`Message::Find`], after which another peer is queried, in
/// milliseconds.
pub const FIND_MS: u64 = 2_000;
/// How long readers wait for a provider to be found, in milliseconds.
pub const PATIENCE_MS: u64 = 4_000;
/// How long readers wait for a provider after the previous one was lost, or after the search was
/// widened to unconnected peers, in milliseconds.
pub const RETURN_MS: u64 = 15_000;
/// How long a blob's providers are remembered after the last request for it, in milliseconds.
pub const LINGER_MS: u64 = 5_000;
/// Time without data after which a provider with outstanding requests counts as stalled, in
/// milliseconds.
pub const STALL_MS: u64 = 10_000;
/// Maximum wait for a part whose bytes are still arriving, in milliseconds. One part can take a
/// long time on a slow link.
pub const TRICKLE_MS: u64 = 180_000;
/// Interval between searches for more peers while no connected peer has the blob, in milliseconds.
pub const SEEK_MS: u64 = 3_000;
/// Initial and maximum number of part requests in flight to one peer.
pub const WINDOW: [usize; 2] = [4, 16];
/// A peer's request window grows while its latency is within this margin of its lowest latency, in
/// milliseconds.
pub const SLOWER_MS: u64 = 500;
/// Maximum number of blobs that are fetched concurrently.
pub const MAX_FETCHES: usize = 64;
quorate_machine::limit!(pub MAX_FETCHES: usize, 2..=8);
/// Maximum number of pending parts per blob.
pub const MAX_WANTED: usize = 64;
quorate_machine::limit!(pub MAX_WANTED: usize, 4..=16);
/// Maximum number of readers waiting for one part.
pub const MAX_READERS: usize = 64;
quorate_machine::limit!(pub MAX_READERS: usize, 2..=8);
/// Maximum number of concurrent disk reads for one peer. A correct peer never requests more.
pub const MAX_SERVED: usize = 4 * WINDOW[1];
quorate_machine::limit!(pub MAX_SERVED: usize, 16..=32);

/// A message of the blob transfer protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Asks whether the receiver has this blob.
    Find(Hash),
    /// The reply to [`Message::Find`].
    Has {
        /// The blob's hash.
        content: Hash,
        /// Whether the sender has the blob.
        has: bool,
    },
    /// Requests a part of a blob.
    Get {
        /// The blob's hash.
        content: Hash,
        /// The requested part.
        part: Part,
    },
    /// The reply to [`Message::Get`] that carries the part.
    Part {
        /// The blob's hash.
        content: Hash,
        /// The requested part.
        part: Part,
        /// The part's data.
        bytes: Bytes,
    },
    /// The reply to [`Message::Get`] if the sender does not have the part.
    Lacks {
        /// The blob's hash.
        content: Hash,
        /// The missing part.
        part: Part,
    },
}

/// A request or notification from the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// Reports that a complete blob is now on disk, or has been removed.
    Keeps {
        /// The blob's hash.
        content: Hash,
        /// Whether the blob is on disk.
        keeps: bool,
    },
    /// Requests a part for a reader. Answered with [`Event::Got`] or [`Event::Failed`].
    Want {
        /// The reader's ID, chosen by the host.
        reader: u64,
        /// The blob's hash.
        content: Hash,
        /// The blob's length in bytes.
        bytes: u64,
        /// The requested part.
        part: Part,
        /// The hashes against which the part is [verified](Shape::shows).
        expected: Vec<Hash>,
    },
    /// Allows new connections to be opened to find this blob, because a reader is waiting for it.
    Afar(Hash),
    /// Cancels all requests of this reader.
    Leave(u64),
    /// Reports that more bytes of a large, still incomplete message have arrived from this peer.
    Hears(NodeId),
    /// The reply to [`Event::Read`].
    Read {
        /// The peer that requested the part.
        peer: NodeId,
        /// The blob's hash.
        content: Hash,
        /// The requested part.
        part: Part,
        /// The part's data, or `None` if it could not be read.
        bytes: Option<Bytes>,
    },
    /// Asks the connected peers whether they have this stored blob too. See [`Content::has_copy`].
    Confirm(Hash),
}

/// A notification to the host. None of these events depends on a disk write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Asks the host to read a part for a peer and to reply with [`Command::Read`].
    Read {
        /// The peer that requested the part.
        peer: NodeId,
        /// The blob's hash.
        content: Hash,
        /// The requested part.
        part: Part,
    },
    /// A part has arrived and passed verification.
    Got {
        /// The readers that requested the part.
        readers: Vec<u64>,
        /// The part that arrived.
        part: Part,
        /// The part's data.
        bytes: Bytes,
    },
    /// A fetch has failed.
    Failed {
        /// The readers that were waiting.
        readers: Vec<u64>,
        /// The cause of the failure.
        why: Why,
    },
    /// No connected peer has this blob. The parent should connect to a provider.
    Seek {
        /// The blob's hash.
        content: Hash,
        /// Whether this is a retry after an unsuccessful search.
        again: bool,
    },
    /// A peer sent a part that failed verification. Its disk is damaged, or it is malicious.
    Wrong {
        /// The sender of the invalid part.
        peer: NodeId,
        /// The blob's hash.
        content: Hash,
    },
}

/// The reason why a fetch failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Why {
    /// No connected peer has the blob, or all providers stopped sending. Holds the number of peers
    /// queried.
    Nobody(usize),
    /// Too many fetches are already in progress.
    Busy,
}

/// The state machine that fetches blobs from peers and serves blobs to them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Content {
    peers: SortedMap<NodeId, Peer>,
    stored: SortedSet<Hash>,
    /// The connected peers that have confirmed a stored blob. No effect depends on them.
    #[serde(skip)]
    copies: SortedMap<Hash, SortedSet<NodeId>>,
    /// The number of parts that peers have requested from the disk.
    #[serde(skip)]
    served_parts: u64,
    fetches: SortedMap<Hash, Fetch>,
    /// Total number of part requests by readers. Serves as a sequence number that orders the
    /// requests.
    wanted: u64,
}

/// The state of a connected peer that supports blob transfer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Peer {
    /// Maximum number of part requests in flight to this peer.
    window: usize,
    /// The lowest latency measured for a part, in microseconds.
    quickest_us: u64,
    /// When the peer last sent a part or, if later, when it got a request while none was
    /// outstanding.
    last_part_at: Time,
    /// When bytes of an incomplete large message last arrived from the peer.
    last_bytes_at: Time,
    /// Number of disk reads in progress for the peer.
    served: usize,
    /// Smoothed latency of the peer's parts, in microseconds. Zero for a new peer, which ranks it
    /// first.
    delay_us: u64,
    /// Until when the link counts as in use for blob transfer, in either direction.
    used_until: Time,
}

impl Content {
    /// Returns whether this blob is on disk.
    #[must_use]
    pub fn keeps(&self, content: &Hash) -> bool {
        self.stored.contains(content)
    }

    /// Returns whether `peer`, or else any connected peer, has [confirmed](Command::Confirm) this blob.
    #[must_use]
    pub fn has_copy(&self, content: &Hash, peer: Option<NodeId>) -> bool {
        let mut holders = self.copies.get(content).into_iter().flat_map(SortedSet::iter);
        holders.any(|holder| peer.is_none_or(|peer| peer == *holder))
    }

    /// Returns the number of parts that peers have fetched from this node since it started.
    #[must_use]
    pub fn served_parts(&self) -> u64 {
        self.served_parts
    }

    /// Returns the number of blobs being fetched.
    #[must_use]
    pub fn fetches(&self) -> usize {
        self.fetches.len()
    }

    /// Returns the maximum number of part requests in flight to `peer`, if it is connected.
    #[must_use]
    pub fn window(&self, peer: &NodeId) -> Option<usize> {
        self.peers.get(peer).map(|peer| peer.window)
    }

    /// Returns whether a reader is waiting for this blob while unconnected providers are being
    /// searched for.
    #[must_use]
    pub fn seeks(&self, content: &Hash) -> bool {
        self.fetches.get(content).is_some_and(Fetch::is_sought)
    }

    /// Returns whether the link to this peer carries blob traffic, or did so recently.
    #[must_use]
    pub fn uses(&self, peer: &NodeId, now: Time) -> bool {
        self.peers
            .get(peer)
            .is_some_and(|it| now < it.used_until || self.stall_deadline(peer, it).is_some())
    }

    fn command(&mut self, cx: Cx, command: Command, fx: &mut dyn Effects<Content>) {
        match command {
            Command::Keeps { content, keeps: true } => drop(self.stored.insert(content)),
            Command::Keeps { content, keeps: false } => {
                self.stored.remove(&content);
                self.copies.remove(&content);
            }
            Command::Confirm(content) => {
                if self.stored.contains(&content) {
                    self.copies.entry(content).or_default();
                    self.peers.keys().for_each(|peer| fx.send_now(*peer, Message::Find(content)));
                }
            }
            Command::Want { reader, content, bytes, part, expected } => {
                self.wanted += 1;
                let order = (self.wanted, cx.now);
                let fetch = self.fetch(&content, bytes, cx.now);
                if fetch.is_some_and(|fetch| fetch.want(order, reader, part, expected)) {
                    self.advance(cx, fx);
                } else {
                    fx.emit_now(Event::Failed { readers: Vec::from([reader]), why: Why::Busy });
                }
            }
            Command::Afar(content) => {
                self.fetches.entry(content).and_modify(|fetch| fetch.enable_search(cx.now));
                self.advance(cx, fx);
            }
            Command::Leave(reader) => {
                self.fetches.values_mut().for_each(|fetch| fetch.leave(reader, cx.now));
                self.advance(cx, fx);
            }
            Command::Hears(peer) => {
                if let Some(peer) = self.peers.get_mut(&peer) {
                    peer.last_bytes_at = cx.now;
                }
            }
            Command::Read { peer, content, part, bytes } => {
                // If the peer has reconnected since the request, its count was reset as well.
                let Some(served) = self.peers.get_mut(&peer).map(|peer| &mut peer.served) else {
                    return;
                };
                bug!(what_is_lacking_is_still_served => if bytes.is_none() {
                    return fx.send_now(peer, Message::Lacks { content, part });
                });
                *served = served.saturating_sub(1);
                let answer = match bytes {
                    Some(bytes) => Message::Part { content, part, bytes },
                    None => Message::Lacks { content, part },
                };
                fx.send_now(peer, answer);
            }
        }
    }

    /// Returns the fetch of this blob, creating it if needed. Returns `None` if [`MAX_FETCHES`]
    /// fetches are active.
    fn fetch(&mut self, content: &Hash, bytes: u64, now: Time) -> Option<&mut Fetch> {
        if !self.fetches.contains_key(content) {
            if self.fetches.len() >= MAX_FETCHES::get() {
                let mut idle = self.fetches.iter().filter(|(_, fetch)| fetch.is_idle());
                let idle = idle.next().map(|(content, _)| *content)?;
                bug!(lingering_fetches_keep_their_room => return None);
                self.fetches.remove(&idle);
            }
            self.fetches.insert(*content, Fetch::new(Shape::new(bytes), now));
        }
        self.fetches.get_mut(content)
    }

    fn message(&mut self, cx: Cx, from: NodeId, message: Message, fx: &mut dyn Effects<Content>) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        let is_of_use = match &message {
            Message::Find(content) | Message::Get { content, .. } => self.stored.contains(content),
            Message::Has { content, has } => *has && self.fetches.contains_key(content),
            Message::Part { content, .. } | Message::Lacks { content, .. } => {
                self.fetches.contains_key(content)
            }
        };
        if is_of_use {
            peer.used_until = cx.now.after_ms(LINGER_MS);
        }
        match message {
            Message::Find(content) => {
                let has = self.stored.contains(&content);
                fx.send_now(from, Message::Has { content, has });
            }
            Message::Get { content, part } if !self.stored.contains(&content) => {
                fx.send_now(from, Message::Lacks { content, part });
            }
            Message::Get { content, part } => {
                if peer.served < MAX_SERVED::get() {
                    peer.served += 1;
                    self.served_parts += 1;
                    fx.emit_now(Event::Read { peer: from, content, part });
                }
            }
            Message::Has { content, has } => {
                if let Some(holders) = self.copies.get_mut(&content).filter(|_| has) {
                    holders.insert(from);
                }
                if let Some(fetch) = self.fetches.get_mut(&content) {
                    if has {
                        fetch.add_provider(from, peer.delay_us);
                    } else {
                        fetch.exclude_peer(from, cx.now);
                    }
                    self.advance(cx, fx);
                }
            }
            Message::Lacks { content, part } => {
                bug!(what_is_lacking_is_waited_for => return);
                bug!(who_lacks_a_part_lacks_all =>
                    return self.on_invalid_part(cx, &content, from, fx));
                if let Some(fetch) = self.fetches.get_mut(&content) {
                    fetch.on_part_missing(from, part);
                    self.advance(cx, fx);
                }
            }
            Message::Part { content, part, bytes } => {
                self.on_part(cx, from, (content, part), bytes, fx);
            }
        }
    }

    /// Handles a received part. Ignores it unless a request for it is outstanding at this peer.
    fn on_part(
        &mut self,
        cx: Cx,
        from: NodeId,
        (content, part): (Hash, Part),
        bytes: Bytes,
        fx: &mut dyn Effects<Content>,
    ) {
        let Some(fetch) = self.fetches.get_mut(&content) else { return };
        let Some((requested_at, expected)) = fetch.outstanding_request(&from, part) else { return };
        if !fetch.shape.shows(part, expected, &bytes) {
            fx.emit_now(Event::Wrong { peer: from, content });
            return self.on_invalid_part(cx, &content, from, fx);
        }
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.record_latency(cx.now, cx.now.since_us(requested_at));
        }
        let readers = fetch.complete_part(part, cx.now);
        fx.emit_now(Event::Got { readers, part, bytes });
        self.advance(cx, fx);
    }

    /// Handles a provider that sent an invalid part: lowers its rank and switches to another.
    fn on_invalid_part(
        &mut self,
        cx: Cx,
        content: &Hash,
        peer: NodeId,
        fx: &mut dyn Effects<Content>,
    ) {
        self.peers.entry(peer).and_modify(Peer::failed);
        if let Some(fetch) = self.fetches.get_mut(content) {
            bug!(liars_are_asked_again => {
                fetch.forget(&peer, cx.now);
                return self.advance(cx, fx);
            });
            fetch.exclude_peer(peer, cx.now);
        }
        self.advance(cx, fx);
    }

    /// Sends all requests that can be sent now, and fails the fetches that have no provider left.
    fn advance(&mut self, cx: Cx, fx: &mut dyn Effects<Content>) {
        let mut providers = SortedSet::new();
        for (content, fetch) in &mut self.fetches {
            fetch.choose(cx.now);
            for peer in fetch
                .peers_to_query(cx.now, self.peers.iter().map(|(id, peer)| (peer.delay_us, *id)))
            {
                fx.send_now(peer, Message::Find(*content));
            }
            if let Some(again) = fetch.poll_search(cx.now)
                && !fetch.has_timed_out(cx.now)
            {
                fx.emit_now(Event::Seek { content: *content, again });
            }
            if fetch.has_timed_out(cx.now) {
                let why = Why::Nobody(fetch.asked());
                fx.emit_now(Event::Failed { readers: fetch.readers(), why });
                fetch.give_up();
            }
            providers.extend(fetch.provider());
        }
        self.fetches.retain(|_, fetch| !fetch.is_over(cx.now));
        providers.into_iter().for_each(|provider| self.fill_window(cx, provider, fx));
    }

    /// Requests the oldest pending parts from a provider until its window is full.
    fn fill_window(&mut self, cx: Cx, provider: NodeId, fx: &mut dyn Effects<Content>) {
        let Some(peer) = self.peers.get_mut(&provider) else { return };
        let mut owed: usize = self.fetches.values().map(|fetch| fetch.outstanding(&provider)).sum();
        if owed == 0 {
            peer.last_part_at = cx.now;
        }
        while owed < peer.window {
            let of_this = self.fetches.iter_mut().filter(|(_, it)| it.provider() == Some(provider));
            let next = of_this
                .filter_map(|(content, fetch)| Some((fetch.next(&provider)?, content, fetch)));
            let Some((number, content, fetch)) = next.min_by_key(|(number, ..)| *number) else {
                return;
            };
            if let Some(part) = fetch.ask(number, provider, cx.now) {
                fx.send_now(provider, Message::Get { content: *content, part });
            }
            owed += 1;
        }
    }

    /// Returns the time at which a peer with outstanding requests counts as stalled.
    fn stall_deadline(&self, id: &NodeId, peer: &Peer) -> Option<Time> {
        let owes = self.fetches.values().any(|fetch| fetch.outstanding(id) > 0);
        let last = peer.last_part_at.max(peer.last_bytes_at);
        bug!(trickling_counts_as_silence => let last = peer.last_part_at);
        let silent = last.after_ms(STALL_MS);
        owes.then(|| silent.min(peer.last_part_at.after_ms(TRICKLE_MS)))
    }

    fn tick(&mut self, cx: Cx, fx: &mut dyn Effects<Content>) {
        let is_silent = |(id, peer): &(&NodeId, &Peer)| {
            self.stall_deadline(id, peer).is_some_and(|until| until <= cx.now)
        };
        let silent: Vec<NodeId> = self.peers.iter().filter(is_silent).map(|(id, _)| *id).collect();
        for peer in silent {
            self.peers.entry(peer).and_modify(Peer::failed);
            for fetch in self.fetches.values_mut().filter(|fetch| fetch.outstanding(&peer) > 0) {
                fetch.exclude_peer(peer, cx.now);
            }
        }
        self.advance(cx, fx);
    }
}

impl Peer {
    fn new(now: Time) -> Peer {
        Peer {
            window: WINDOW[0],
            quickest_us: u64::MAX,
            last_part_at: now,
            last_bytes_at: now,
            served: 0,
            delay_us: 0,
            used_until: now,
        }
    }

    fn failed(&mut self) {
        self.delay_us = STALL_MS * 1_000;
    }

    /// Records a part's latency and adjusts the window. The window shrinks on a slow link, because
    /// other messages queue behind the parts.
    fn record_latency(&mut self, now: Time, took_us: u64) {
        self.last_part_at = now;
        self.delay_us =
            if self.delay_us == 0 { took_us } else { (7 * self.delay_us + took_us) / 8 };
        self.quickest_us = self.quickest_us.min(took_us);
        let is_slow = took_us > self.quickest_us.saturating_add(SLOWER_MS * 1_000);
        self.window =
            if is_slow { (self.window / 2).max(1) } else { WINDOW[1].min(self.window + 1) };
    }
}

impl Machine for Content {
    type Message = Message;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        match input {
            Input::Start => {}
            Input::Message { from, message } => self.message(cx, from, message, fx),
            Input::Command(command) => self.command(cx, command, fx),
            Input::Link { peer, up: true } => {
                self.peers.insert(peer, Peer::new(cx.now));
                self.fetches.values_mut().for_each(|fetch| fetch.forget(&peer, cx.now));
                self.advance(cx, fx);
            }
            Input::Link { peer, up: false } => {
                self.peers.remove(&peer);
                // It may return with an empty disk.
                self.copies.values_mut().for_each(|holders| _ = holders.remove(&peer));
                self.fetches.values_mut().for_each(|fetch| fetch.forget(&peer, cx.now));
                self.advance(cx, fx);
            }
            Input::Tick => self.tick(cx, fx),
        }
    }

    fn deadline(&self) -> Option<Time> {
        let silent = self.peers.iter().filter_map(|(id, peer)| self.stall_deadline(id, peer));
        let waits = self.fetches.values().filter_map(Fetch::deadline);
        silent.chain(waits).fold(None, |first, next| earliest(first, Some(next)))
    }

    fn check(&self) {
        assert!(self.fetches.len() <= MAX_FETCHES::get());
        self.fetches.values().for_each(Fetch::check);
        let is_stored = |content| self.stored.contains(content);
        assert!(self.copies.keys().all(is_stored), "the copies of a removed blob are tracked");
        assert!(self.peers.values().all(|peer| peer.served <= MAX_SERVED::get()));
    }
}
