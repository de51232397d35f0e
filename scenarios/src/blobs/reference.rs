//! A reference model of what a node may and must do in blob transfer, given its inputs and its own
//! clock. Panics on a violation.
//!
//! - Each peer's query is answered truthfully, and only a limited number of parts is read for a
//!   peer at once.
//! - A reader is refused exactly at the limits. A part goes to exactly the readers that wait for
//!   it.
//! - A part is requested from one peer at a time, which has confirmed the blob and not failed since,
//!   within that peer's window.
//! - A peer counts as having a copy exactly if it has confirmed that over its current link.
//! - A read fails for want of a provider only after all peers were queried, and after its timeout.

use std::collections::BTreeSet;

use quorate_core::content::layout::Part;
use quorate_core::content::{
    Command, Content, Event, FIND_MS, MAX_FETCHES, MAX_READERS, MAX_SERVED, MAX_WANTED, Message,
    PATIENCE_MS, RETURN_MS, SLOWER_MS, STALL_MS, TRICKLE_MS, WINDOW, Why,
};
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{Effect, Input, NodeId, Time};

#[derive(Clone, Debug, Default)]
pub(super) struct BlobReference {
    kept: SortedSet<Hash>,
    peers: SortedMap<NodeId, Peer>,
    /// The blobs that readers are waiting for.
    wishes: SortedMap<Hash, WantedBlob>,
    /// Each peer's last response on whether it has a blob. The node may forget a response and query
    /// again.
    said: SortedMap<(Hash, NodeId), PeerResponse>,
    /// The stored blobs whose copies are sought, each with the peers that have reported one.
    copies: SortedMap<Hash, BTreeSet<NodeId>>,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    served: usize,
    /// Number of parts requested from the peer (`owed`), and the limit on that (`window`).
    owed: usize,
    window: usize,
    quickest_us: Option<u64>,
    /// When the peer last completed a part or got its first request (`heard`), and sent some bytes
    /// of a part (`trickled`).
    heard: Time,
    trickled: Time,
}

#[derive(Clone, Debug, Default)]
struct WantedBlob {
    parts: SortedMap<Part, Wanted>,
    /// The read may fail for want of a provider no earlier than this.
    soonest: Time,
    lacks_some: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, Default)]
struct Wanted {
    readers: BTreeSet<u64>,
    asked: Option<(NodeId, Time)>,
    lacked_by: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerResponse {
    /// No response yet; holds the deadline.
    Nothing(Time),
    Yes,
    No,
}

impl Peer {
    fn stalls(&self) -> Option<Time> {
        let silent = self.heard.max(self.trickled).after_ms(STALL_MS);
        (self.owed > 0).then(|| silent.min(self.heard.after_ms(TRICKLE_MS)))
    }
}

impl BlobReference {
    /// Checks the effects `did` that `node` produced for `input`.
    pub(super) fn judge(
        &mut self,
        now: Time,
        input: &Input<Content>,
        effects: &[Effect<Content>],
        node: &Content,
    ) {
        match input {
            Input::Start => {}
            Input::Command(command) => self.command(now, command, effects),
            Input::Message { from, message } => self.message(now, *from, message, effects),
            Input::Link { peer, up } => {
                let wanted: Vec<Hash> = self.wishes.keys().copied().collect();
                wanted.into_iter().for_each(|content| self.loses(now, content, *peer));
                self.said.retain(|(_, of), _| of != peer);
                for blob in self.wishes.values_mut() {
                    for wanted in blob.parts.values_mut() {
                        wanted.lacked_by.remove(peer);
                    }
                }
                self.peers.remove(peer);
                self.copies.values_mut().for_each(|holders| _ = holders.remove(peer));
                let new = Peer { window: WINDOW[0], trickled: now, ..Peer::default() };
                self.peers.extend(up.then_some((*peer, new)));
            }
            Input::Tick => self.tick(now),
        }
        self.count();
        for (content, holders) in &self.copies {
            let counted = self.peers.keys().filter(|peer| node.has_copy(content, Some(**peer)));
            assert!(
                counted.eq(holders),
                "a copy counts once its connected holder has confirmed it"
            );
        }
        let confirms = matches!(input, Input::Command(Command::Confirm(_)));
        for it in effects.iter().filter(|_| !confirms) {
            match it {
                Effect::Send { to, message: Message::Find(content), .. } => {
                    self.finds(now, *to, *content);
                }
                Effect::Send { to, message: Message::Get { content, part }, .. } => {
                    self.gets(now, *to, *content, *part);
                }
                Effect::Emit {
                    event: Event::Failed { readers, why: Why::Nobody(queried) },
                    ..
                } => {
                    self.gives_up(now, readers, *queried);
                }
                _ => {}
            }
        }
        let is_idle = |(id, peer): (&NodeId, &Peer)| peer.owed > 0 && !node.uses(id, now);
        assert!(
            !self.peers.iter().any(is_idle),
            "a link with parts in flight must count as in use"
        );
    }

    /// Drops the blobs that no reader waits for, and recounts each peer's outstanding parts.
    fn count(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.owed = 0);
        self.wishes.retain(|_, blob| !blob.parts.is_empty());
        for wanted in self.wishes.values().flat_map(|blob| blob.parts.values()) {
            if let Some(peer) = wanted.asked.and_then(|(peer, _)| self.peers.get_mut(&peer)) {
                peer.owed += 1;
            }
        }
    }

    fn said_of(&self, content: Hash) -> impl Iterator<Item = (NodeId, PeerResponse)> {
        let all = self.said.range((content, NodeId([0; 32]))..=(content, NodeId([u8::MAX; 32])));
        all.map(|((_, peer), response)| (*peer, *response))
    }

    fn command(&mut self, now: Time, command: &Command, effects: &[Effect<Content>]) {
        match command {
            Command::Keeps { content, keeps: true } => drop(self.kept.insert(*content)),
            Command::Keeps { content, keeps: false } => {
                self.kept.remove(content);
                self.copies.remove(content);
            }
            Command::Confirm(content) if self.kept.contains(content) => {
                self.copies.entry(*content).or_default();
                assert_eq!(effects.len(), self.peers.len(), "every peer is asked for its copy");
            }
            Command::Want { reader, content, part, .. } => {
                let is_full = match self.wishes.get(content).map(|it| (it, it.parts.get(part))) {
                    None => self.wishes.len() >= MAX_FETCHES::get(),
                    Some((blob, None)) => blob.parts.len() >= MAX_WANTED::get(),
                    Some((_, Some(wanted))) => wanted.readers.len() >= MAX_READERS::get(),
                };
                let busy = Event::Failed { readers: vec![*reader], why: Why::Busy };
                let is_refused = effects
                    .iter()
                    .any(|it| matches!(it, Effect::Emit { event: it, .. } if *it == busy));
                assert_eq!(
                    is_refused, is_full,
                    "a reader must be refused (left) exactly when a limit is reached (right)"
                );
                if !is_full {
                    let soonest = now.after_ms(PATIENCE_MS);
                    let new = || WantedBlob { soonest, ..WantedBlob::default() };
                    let blob = self.wishes.entry(*content).or_insert_with(new);
                    blob.parts.entry(*part).or_default().readers.insert(*reader);
                }
            }
            Command::Confirm(_) | Command::Afar(_) => {}
            Command::Leave(reader) => {
                for blob in self.wishes.values_mut() {
                    blob.parts
                        .retain(|_, it| !(it.readers.remove(reader) && it.readers.is_empty()));
                }
            }
            Command::Hears(peer) => {
                self.peers.get_mut(peer).into_iter().for_each(|it| it.trickled = now);
            }
            Command::Read { peer, content, part, bytes } => {
                let Some(it) = self.peers.get_mut(peer) else {
                    return assert!(
                        effects.is_empty(),
                        "a read for an unknown peer must have no effect"
                    );
                };
                it.served = it.served.saturating_sub(1);
                let (content, part) = (*content, *part);
                let to_part = |bytes| Message::Part { content, part, bytes };
                answers(
                    effects,
                    *peer,
                    &bytes.clone().map_or(Message::Lacks { content, part }, to_part),
                );
            }
        }
    }

    fn message(&mut self, now: Time, from: NodeId, message: &Message, effects: &[Effect<Content>]) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return assert!(
                effects.is_empty(),
                "a message from an unknown peer must have no effect"
            );
        };
        match *message {
            Message::Find(content) => {
                answers(
                    effects,
                    from,
                    &Message::Has { content, has: self.kept.contains(&content) },
                );
            }
            Message::Get { content, part } if !self.kept.contains(&content) => {
                answers(effects, from, &Message::Lacks { content, part });
            }
            Message::Get { content, part } => {
                let read = Event::Read { peer: from, content, part };
                let reads = matches!(effects, [Effect::Emit { event: it, .. }] if *it == read);
                assert_eq!(
                    reads,
                    peer.served < MAX_SERVED::get(),
                    "a requested part must be read (left) exactly when the peer is below its limit (right)"
                );
                peer.served += usize::from(reads);
            }
            Message::Has { content, has: false } => self.loses(now, content, from),
            Message::Has { content, has: true } => {
                self.said.insert((content, from), PeerResponse::Yes);
                self.copies.entry(content).and_modify(|holders| _ = holders.insert(from));
            }
            Message::Lacks { content, part } => {
                let Some(blob) = self.wishes.get_mut(&content) else { return };
                if let Some(wanted) = blob.parts.get_mut(&part)
                    && wanted.asked.take_if(|(provider, _)| *provider == from).is_some()
                {
                    wanted.lacked_by.insert(from);
                    blob.lacks_some.insert(from);
                }
            }
            Message::Part { content, part, .. } => self.came(now, from, (content, part), effects),
        }
    }

    fn came(
        &mut self,
        now: Time,
        from: NodeId,
        (content, part): (Hash, Part),
        effects: &[Effect<Content>],
    ) {
        let wanted = self.wishes.get(&content).and_then(|blob| blob.parts.get(&part));
        let Some((_, since)) = wanted.and_then(|it| it.asked).filter(|(of, _)| *of == from) else {
            return assert!(
                effects.is_empty(),
                "an unrequested part must be ignored: the node acted on one"
            );
        };
        let (Some(blob), Some(peer)) = (self.wishes.get_mut(&content), self.peers.get_mut(&from))
        else {
            return;
        };
        match effects.first() {
            Some(Effect::Emit { event: Event::Got { readers, part: got, .. }, .. })
                if *got == part =>
            {
                let waited = blob.parts.remove(&part).unwrap_or_default().readers;
                assert!(
                    readers.iter().eq(&waited),
                    "a part must go to exactly its waiting readers: expected {waited:?}, found {readers:?}"
                );
                let took_us = now.since_us(since);
                let quickest_us = peer.quickest_us.map_or(took_us, |it| it.min(took_us));
                let is_slow = took_us > quickest_us + SLOWER_MS * 1_000;
                peer.window =
                    if is_slow { peer.window / 2 } else { peer.window + 1 }.clamp(1, WINDOW[1]);
                (peer.quickest_us, peer.heard) = (Some(quickest_us), now);
            }
            Some(Effect::Emit { event: wrong, .. })
                if *wrong == (Event::Wrong { peer: from, content }) =>
            {
                self.loses(now, content, from);
            }
            _ => panic!(
                "a requested part must be delivered or reported as corrupt: the node did neither"
            ),
        }
    }

    /// Records that `peer` cannot provide this blob.
    fn loses(&mut self, now: Time, content: Hash, peer: NodeId) {
        self.said.insert((content, peer), PeerResponse::No);
        let was_last = self.said_of(content).all(|(_, response)| response != PeerResponse::Yes);
        let Some(blob) = self.wishes.get_mut(&content) else { return };
        for wanted in blob.parts.values_mut() {
            let owed = wanted.asked.take_if(|(provider, _)| *provider == peer).is_some();
            // The provider may return.
            if owed && was_last && blob.lacks_some.is_empty() {
                blob.soonest = now.after_ms(RETURN_MS);
            }
        }
    }

    fn tick(&mut self, now: Time) {
        let mut lost = Vec::new();
        for (id, peer) in &mut self.peers {
            if peer.stalls().is_some_and(|at| at <= now) {
                let owes = |it: &Wanted| it.asked.is_some_and(|(provider, _)| provider == *id);
                let owed = self.wishes.iter().filter(|(_, blob)| blob.parts.values().any(owes));
                lost.extend(owed.map(|(content, _)| (*content, *id)));
            }
        }
        lost.into_iter().for_each(|(content, peer)| self.loses(now, content, peer));
    }

    fn finds(&mut self, now: Time, peer: NodeId, content: Hash) {
        assert!(
            self.peers.contains_key(&peer),
            "only connected peers may be queried for a blob: this peer is not connected"
        );
        assert!(
            self.wishes.contains_key(&content),
            "a node must seek only blobs that a reader wants"
        );
        self.said.insert((content, peer), PeerResponse::Nothing(now.after_ms(FIND_MS)));
    }

    fn gets(&mut self, now: Time, to: NodeId, content: Hash, part: Part) {
        assert_eq!(
            self.said.get(&(content, to)),
            Some(&PeerResponse::Yes),
            "a part may be requested only from a peer that has confirmed the blob (left: its last response)"
        );
        let blob = self
            .wishes
            .get_mut(&content)
            .expect("a node must request only blobs and parts that a reader wants");
        let wanted = blob
            .parts
            .get_mut(&part)
            .expect("a node must request only blobs and parts that a reader wants");
        assert!(
            wanted.asked.replace((to, now)).is_none(),
            "a part must be requested from one peer at a time: {part:?} is requested twice"
        );
        assert!(
            !wanted.lacked_by.contains(&to),
            "a part must not be requested again from a peer that does not have it: {part:?} was"
        );
        let peer =
            self.peers.get_mut(&to).expect("parts may be requested only from connected peers");
        if peer.owed == 0 {
            peer.heard = now;
        }
        peer.owed += 1;
        assert!(
            peer.owed <= peer.window,
            "requests must stay within the peer's window: {} parts are in flight",
            peer.owed
        );
    }

    fn gives_up(&mut self, now: Time, readers: &[u64], queried: usize) {
        let is_theirs = |(_, blob): &(&Hash, &WantedBlob)| {
            let all: SortedSet<&u64> = blob.parts.values().flat_map(|it| &it.readers).collect();
            all.into_iter().eq(readers)
        };
        let (content, blob) = self
            .wishes
            .iter()
            .find(is_theirs)
            .expect("a failed fetch must be reported to all of its readers");
        assert!(now >= blob.soonest, "a fetch must not fail before its timeout: it did");
        assert_eq!(
            queried,
            self.peers.len(),
            "a fetch may fail only after the peers queried (left) equal the peers connected (right)"
        );
        for peer in self.peers.keys() {
            let is_in_vain = match self.said.get(&(*content, *peer)) {
                Some(PeerResponse::No) => true,
                Some(PeerResponse::Nothing(until)) => *until <= now,
                Some(PeerResponse::Yes) => blob.lacks_some.contains(peer),
                None => false,
            };
            assert!(
                is_in_vain,
                "a fetch must not fail while a peer may have the blob: {peer:?} may"
            );
        }
        let content = *content;
        self.wishes.remove(&content);
        self.said.retain(|(of, _), _| *of != content);
        self.count();
    }
}

fn answers(effects: &[Effect<Content>], peer: NodeId, answer: &Message) {
    let is_right =
        matches!(effects, [Effect::Send { to, message: it, .. }] if *to == peer && it == answer);
    assert!(
        is_right,
        "a peer's request must get exactly the response that the model predicts: it did not"
    );
}
