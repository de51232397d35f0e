//! Content: values too long for an entry, kept beside the log and fetched by their hash.
//!
//! **The idea.** An entry holds a [reference](quorate_store::reference): a hash, and a length. The bytes are wherever somebody
//! keeps them, and who reads a part fetches that part. Every part can be checked by itself, by hashes that lead up to the one
//! in the entry ([`shape`]); so it does not matter who sends it, and nothing that was not checked is kept or handed on.
//!
//! **Who has it** is asked: the linked peers, [`ASKED`] at a time, until one says yes. Members keep what their store refers to, so
//! the first answer is mostly the right one. That peer is asked for parts, as many at once as it has answered swiftly; the others
//! stay as they are, for when it fails. Where none has it and somebody waits, the parent is told to [seek](Event::Seek) further
//! peers.
//!
//! **Who is asked first** is learnt: whoever's parts have come soonest, and last whoever has stalled or sent something else. That
//! orders peers, and bans none.
//!
//! **One fetch for all who wait.** Readers want *parts*, and a part is asked for once, however many want it. It belongs to
//! nobody: the one who wanted it first may give up, and the others get it all the same.
//!
//! **When a provider fails.** It may be cut off, send what does not fit, or say nothing for [`STALL_MS`]. Each time
//! it is asked no more for this content, and what it still owes is asked of the next. If there is none, the readers
//! are told, and how many were asked. A peer whose link comes back is as good as a new one. One that is only slow has not failed:
//! were a part given up while it [still comes](Command::Hears), a thin line would be full of parts, and none be kept.
//!
//! **When it lacks a part**, for its disk is damaged there, it says so, and is asked for others still. So content can
//! be read as long as each of its parts is somewhere.
//!
//! **Where this departs** from Bitswap and from BitTorrent: parts come from one peer at a time. Several would be quicker where
//! each is slow, and send many parts twice: of Bitswap's data 76 % came twice (go-bitswap #366). And it departs from
//! Bao, which sends the hashes between the bytes, in the tree's order: as lists they can be asked for by themselves, and a
//! reader may jump.
//!
//! A machine that holds no bytes and writes nothing: what is on the disk the host [says](Command::Keeps), and reads for peers.

#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// Two machines must agree to the bit: what is decided is decided in integers.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

mod fetch;
pub mod planted;
pub mod reading;
pub mod shape;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};
use quorate_store::hash::Hash;
use serde::{Deserialize, Serialize};

use fetch::Fetch;
use shape::{Part, Shape};

/// Peers that are asked at once whether they have something.
pub const ASKED: usize = 3;
/// How long one may take to say so, before another is asked besides, in milliseconds.
pub const FIND_MS: u64 = 2_000;
/// How long readers wait for somebody to come who has it, in milliseconds.
pub const PATIENCE_MS: u64 = 4_000;
/// The same once somebody has sent a part of it, and is gone.
pub const RETURN_MS: u64 = 15_000;
/// For how long it is remembered who has it, once nothing more is wanted, in milliseconds.
pub const LINGER_MS: u64 = 5_000;
/// A peer that owes parts, and has sent none for so long, is asked no more, in milliseconds.
pub const STALL_MS: u64 = 10_000;
/// While bytes keep coming from it, a part is waited for so long, in milliseconds: on a thin line one takes a while.
pub const TRICKLE_MS: u64 = 180_000;
/// Further peers are sought so often while none has it, in milliseconds.
pub const SEEK_MS: u64 = 3_000;
/// Parts that may be under way from a peer, at first and at most.
pub const WINDOW: [usize; 2] = [4, 16];
/// As long as parts come no later than the quickest and so much, more are asked for at once, in milliseconds.
pub const SLOWER_MS: u64 = 500;
/// Content that is being fetched at a time.
pub const MAX_FETCHES: usize = 64;
/// Parts of it that are wanted at a time.
pub const MAX_WANTED: usize = 64;
/// Readers that wait for a part.
pub const MAX_READERS: usize = 64;
/// Parts that are read for a peer at a time; no honest one asks for more.
pub const MAX_SERVED: usize = 4 * WINDOW[1];

/// What travels between peers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Do you have this content?
    Find(Hash),
    /// I have it, or not.
    Has {
        /// Which.
        content: Hash,
        /// Whether.
        has: bool,
    },
    /// Send me this part.
    Get {
        /// Of which content.
        content: Hash,
        /// Which.
        part: Part,
    },
    /// Here it is.
    Part {
        /// Of which content.
        content: Hash,
        /// Which.
        part: Part,
        /// The part.
        bytes: Bytes,
    },
    /// I have not got that part.
    Lacks {
        /// Of which content.
        content: Hash,
        /// Which.
        part: Part,
    },
}

/// What the host asks for, and tells.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// This content is on the disk, whole; or it is not any more.
    Keeps {
        /// Which.
        content: Hash,
        /// Whether.
        keeps: bool,
    },
    /// A reader wants a part. Answered with [`Event::Got`] or [`Event::Failed`].
    Want {
        /// The host's name for the reader.
        reader: u64,
        /// Of which content,
        content: Hash,
        /// which has so many bytes.
        bytes: u64,
        /// Which part.
        part: Part,
        /// The hashes by which it is [checked](Shape::shows).
        expected: Vec<Hash>,
    },
    /// Somebody waits for what is wanted of this content: it is worth further links.
    Afar(Hash),
    /// The reader wants nothing any more.
    Leave(u64),
    /// More has come of a long message from this peer, which is not whole yet.
    Hears(NodeId),
    /// Answers [`Event::Read`]: the part, if it is there.
    Read {
        /// The peer that wants it.
        peer: NodeId,
        /// Of which content.
        content: Hash,
        /// Which.
        part: Part,
        /// The part.
        bytes: Option<Bytes>,
    },
}

/// What the host is told. None rests on anything on the disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Read this part for a peer, and answer with [`Command::Read`].
    Read {
        /// Who wants it.
        peer: NodeId,
        /// Of which content.
        content: Hash,
        /// Which.
        part: Part,
    },
    /// A part came, and is what it should be.
    Got {
        /// Who wanted it.
        readers: Vec<u64>,
        /// Which.
        part: Part,
        /// The part.
        bytes: Bytes,
    },
    /// It does not come.
    Failed {
        /// Who wanted it.
        readers: Vec<u64>,
        /// Why.
        why: Why,
    },
    /// No peer has this content: link up with one that does.
    Seek {
        /// Which.
        content: Hash,
        /// Whether that was said before, and has not helped.
        again: bool,
    },
    /// A peer sent something else than it was asked for: its disk is damaged, or it lies.
    Wrong {
        /// Who.
        peer: NodeId,
        /// Of which content.
        content: Hash,
    },
}

/// Why a part does not come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Why {
    /// Of so many peers, which were all that are linked, none has it, or goes on sending it.
    Nobody(usize),
    /// Too much is being fetched already.
    Busy,
}

/// Fetches content from peers, and serves it to them.
#[derive(Clone, Debug, Default)]
pub struct Content {
    peers: BTreeMap<NodeId, Peer>,
    kept: BTreeSet<Hash>,
    fetches: BTreeMap<Hash, Fetch>,
    /// How many parts were ever wanted: the order in which they are asked for.
    wanted: u64,
}

/// A linked peer that knows of content.
#[derive(Clone, Copy, Debug)]
struct Peer {
    /// Parts that may be under way from it.
    window: usize,
    /// How long the quickest took, in microseconds.
    quickest_us: u64,
    /// When it sent a part last, or was first asked for one after that.
    heard: Time,
    /// When more came of a long message of its own.
    trickled: Time,
    /// Parts that are being read for it.
    served: usize,
    /// How long its parts take, smoothed, in microseconds; nothing is held against a new one.
    delay_us: u64,
    /// Until when its link is in use, in either direction.
    used_until: Time,
}

impl Content {
    /// Whether this content is on the disk.
    #[must_use]
    pub fn keeps(&self, content: &Hash) -> bool {
        self.kept.contains(content)
    }

    /// How much of it is being fetched.
    #[must_use]
    pub fn fetches(&self) -> usize {
        self.fetches.len()
    }

    /// Whether somebody waits for this content, and no peer has it.
    #[must_use]
    pub fn seeks(&self, content: &Hash) -> bool {
        self.fetches.get(content).is_some_and(Fetch::is_sought)
    }

    /// Whether content goes over the link to this peer, or did a moment ago.
    #[must_use]
    pub fn uses(&self, peer: &NodeId, now: Time) -> bool {
        self.peers
            .get(peer)
            .is_some_and(|it| now < it.used_until || self.stalls(peer, it).is_some())
    }

    fn command(&mut self, cx: Cx, command: Command, fx: &mut dyn Effects<Content>) {
        match command {
            Command::Keeps { content, keeps: true } => drop(self.kept.insert(content)),
            Command::Keeps { content, keeps: false } => drop(self.kept.remove(&content)),
            Command::Want { reader, content, bytes, part, expected } => {
                self.wanted += 1;
                let order = (self.wanted, cx.now);
                let fetch = self.fetch(&content, bytes, cx.now);
                if fetch.is_some_and(|fetch| fetch.want(order, reader, part, expected)) {
                    self.go_on(cx, fx);
                } else {
                    fx.emit_now(Event::Failed { readers: Vec::from([reader]), why: Why::Busy });
                }
            }
            Command::Afar(content) => {
                self.fetches.entry(content).and_modify(|fetch| fetch.go_afar(cx.now));
                self.go_on(cx, fx);
            }
            Command::Leave(reader) => {
                self.fetches.values_mut().for_each(|fetch| fetch.leave(reader, cx.now));
                self.go_on(cx, fx);
            }
            Command::Hears(peer) => {
                if let Some(peer) = self.peers.get_mut(&peer) {
                    peer.trickled = cx.now;
                }
            }
            Command::Read { peer, content, part, bytes } => {
                // Whose link has been new since then has had its count begun anew, too.
                let Some(served) = self.peers.get_mut(&peer).map(|peer| &mut peer.served) else {
                    return;
                };
                if bytes.is_some() || !bug!(what_is_lacking_is_still_served) {
                    *served = served.saturating_sub(1);
                }
                let answer = match bytes {
                    Some(bytes) => Message::Part { content, part, bytes },
                    None => Message::Lacks { content, part },
                };
                fx.send_now(peer, answer);
            }
        }
    }

    /// What is being fetched of this content, from now on at least; `None` if that is too much.
    fn fetch(&mut self, content: &Hash, bytes: u64, now: Time) -> Option<&mut Fetch> {
        if !self.fetches.contains_key(content) {
            if self.fetches.len() >= MAX_FETCHES {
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
            Message::Find(content) | Message::Get { content, .. } => self.kept.contains(content),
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
                let has = self.kept.contains(&content);
                fx.send_now(from, Message::Has { content, has });
            }
            Message::Get { content, part } if !self.kept.contains(&content) => {
                fx.send_now(from, Message::Lacks { content, part });
            }
            Message::Get { content, part } => {
                if peer.served < MAX_SERVED {
                    peer.served += 1;
                    fx.emit_now(Event::Read { peer: from, content, part });
                }
            }
            Message::Has { content, has } => {
                if let Some(fetch) = self.fetches.get_mut(&content) {
                    if has {
                        fetch.has(from, peer.delay_us);
                    } else {
                        fetch.has_not(from, cx.now);
                    }
                    self.go_on(cx, fx);
                }
            }
            Message::Lacks { .. } if bug!(what_is_lacking_is_waited_for) => {}
            Message::Lacks { content, .. } if bug!(who_lacks_a_part_lacks_all) => {
                self.fails(cx, &content, from, fx);
            }
            Message::Lacks { content, part } => {
                if let Some(fetch) = self.fetches.get_mut(&content) {
                    fetch.lacks(from, part);
                    self.go_on(cx, fx);
                }
            }
            Message::Part { content, part, bytes } => {
                self.came(cx, from, (content, part), bytes, fx);
            }
        }
    }

    /// A part came. One that is not awaited of this peer any more is nobody's.
    fn came(
        &mut self,
        cx: Cx,
        from: NodeId,
        (content, part): (Hash, Part),
        bytes: Bytes,
        fx: &mut dyn Effects<Content>,
    ) {
        let Some(fetch) = self.fetches.get_mut(&content) else { return };
        let Some((asked, expected)) = fetch.owes(&from, part) else { return };
        if !fetch.shape.shows(part, expected, &bytes) {
            fx.emit_now(Event::Wrong { peer: from, content });
            return self.fails(cx, &content, from, fx);
        }
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.took(cx.now, cx.now.since_us(asked));
        }
        let readers = fetch.got(part, cx.now);
        fx.emit_now(Event::Got { readers, part, bytes });
        self.go_on(cx, fx);
    }

    /// A peer sends something else than it was asked for: another is asked.
    fn fails(&mut self, cx: Cx, content: &Hash, peer: NodeId, fx: &mut dyn Effects<Content>) {
        self.peers.entry(peer).and_modify(Peer::failed);
        if let Some(fetch) = self.fetches.get_mut(content) {
            if bug!(liars_are_asked_again) {
                fetch.forget(&peer, cx.now);
            } else {
                fetch.has_not(peer, cx.now);
            }
        }
        self.go_on(cx, fx);
    }

    /// Asks for whatever can be asked for now, and gives up what nobody has.
    fn go_on(&mut self, cx: Cx, fx: &mut dyn Effects<Content>) {
        let mut providers = BTreeSet::new();
        for (content, fetch) in &mut self.fetches {
            fetch.choose(cx.now);
            for peer in fetch.seek(cx.now, self.peers.iter().map(|(id, peer)| (peer.delay_us, *id)))
            {
                fx.send_now(peer, Message::Find(*content));
            }
            if let Some(again) = fetch.seeks_afar(cx.now)
                && (!fetch.is_hopeless(cx.now) || bug!(what_is_given_up_is_sought))
            {
                fx.emit_now(Event::Seek { content: *content, again });
            }
            if fetch.is_hopeless(cx.now) {
                let why = Why::Nobody(fetch.asked());
                fx.emit_now(Event::Failed { readers: fetch.readers(), why });
                fetch.give_up();
            }
            providers.extend(fetch.provider());
        }
        self.fetches.retain(|_, fetch| !fetch.is_over(cx.now));
        providers.into_iter().for_each(|provider| self.ask(cx, provider, fx));
    }

    /// Asks a peer for the parts that were wanted first, as many as may be under way from it.
    fn ask(&mut self, cx: Cx, provider: NodeId, fx: &mut dyn Effects<Content>) {
        let Some(peer) = self.peers.get_mut(&provider) else { return };
        let mut owed: usize = self.fetches.values().map(|fetch| fetch.owed(&provider)).sum();
        if owed == 0 {
            peer.heard = cx.now;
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

    /// When a peer that owes something has been silent for too long.
    fn stalls(&self, id: &NodeId, peer: &Peer) -> Option<Time> {
        let owes = self.fetches.values().any(|fetch| fetch.owed(id) > 0);
        let last = if bug!(trickling_counts_as_silence) {
            peer.heard
        } else {
            peer.heard.max(peer.trickled)
        };
        let silent = last.after_ms(STALL_MS);
        (owes && !bug!(silence_is_waited_out)).then(|| silent.min(peer.heard.after_ms(TRICKLE_MS)))
    }

    fn tick(&mut self, cx: Cx, fx: &mut dyn Effects<Content>) {
        let is_silent = |(id, peer): &(&NodeId, &Peer)| {
            self.stalls(id, peer).is_some_and(|until| until <= cx.now)
        };
        let silent: Vec<NodeId> = self.peers.iter().filter(is_silent).map(|(id, _)| *id).collect();
        for peer in silent {
            self.peers.entry(peer).and_modify(Peer::failed);
            for fetch in self.fetches.values_mut().filter(|fetch| fetch.owed(&peer) > 0) {
                fetch.has_not(peer, cx.now);
            }
        }
        self.go_on(cx, fx);
    }
}

impl Peer {
    fn new(now: Time) -> Peer {
        Peer {
            window: WINDOW[0],
            quickest_us: u64::MAX,
            heard: now,
            trickled: now,
            served: 0,
            delay_us: 0,
            used_until: now,
        }
    }

    fn failed(&mut self) {
        self.delay_us = STALL_MS * 1_000;
    }

    /// A part came after so long: on a thin link less is asked for at once, for other messages wait behind it.
    fn took(&mut self, now: Time, took_us: u64) {
        if !bug!(busy_providers_count_as_silent) {
            self.heard = now;
        }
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
                self.go_on(cx, fx);
            }
            Input::Link { peer, up: false } => {
                self.peers.remove(&peer);
                if !bug!(one_peer_is_enough) {
                    self.fetches.values_mut().for_each(|fetch| fetch.forget(&peer, cx.now));
                }
                self.go_on(cx, fx);
            }
            Input::Tick => self.tick(cx, fx),
        }
    }

    fn deadline(&self) -> Option<Time> {
        let silent = self.peers.iter().filter_map(|(id, peer)| self.stalls(id, peer));
        let waits = self.fetches.values().filter_map(Fetch::deadline);
        silent.chain(waits).fold(None, |first, next| earliest(first, Some(next)))
    }

    fn check(&self) {
        assert!(self.fetches.len() <= MAX_FETCHES);
        self.fetches.values().for_each(Fetch::check);
        assert!(self.peers.values().all(|peer| peer.served <= MAX_SERVED));
    }
}
