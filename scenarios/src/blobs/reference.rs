//! A reference model of what a node may and must do in blob transfer, given its inputs and its own
//! clock. Panics on a violation.
//!
//! - Each peer's query is answered truthfully, and only a limited number of parts is read for a
//!   peer at once.
//! - A reader is refused exactly at the limits. A part goes to exactly the readers that wait for
//!   it.
//! - Peers are queried three at a time until one has the blob, failed peers last. A part is
//!   requested from one peer at a time, which has confirmed the blob and not failed since, within
//!   that peer's window.
//! - A read fails for want of a provider only after all peers were queried, and at the documented
//!   time.
//! - More peers are sought only for a waiting reader that allowed it.

use std::collections::BTreeSet;

use quorate_core::content::shape::Part;
use quorate_core::content::{
    ASKED, Command, Content, Event, FIND_MS, LINGER_MS, MAX_FETCHES, MAX_READERS, MAX_SERVED,
    MAX_WANTED, Message, PATIENCE_MS, RETURN_MS, SEEK_MS, SLOWER_MS, STALL_MS, TRICKLE_MS, WINDOW,
    Why,
};
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{Effect, Input, Machine, NodeId, Time};

#[derive(Clone, Debug, Default)]
pub(super) struct BlobReference {
    kept: SortedSet<Hash>,
    peers: SortedMap<NodeId, Peer>,
    /// The blobs that readers are waiting for.
    wishes: SortedMap<Hash, WantedBlob>,
    /// Each peer's last response on whether it has a blob. The node may forget a response and query
    /// again.
    said: SortedMap<(Hash, NodeId), PeerResponse>,
    /// The blobs for which additional links were ever allowed, and whether any were sought.
    afar: SortedMap<Hash, bool>,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    served: usize,
    /// Number of parts requested from the peer (`owed`), and the limit on that (`window`).
    owed: usize,
    window: usize,
    quickest_us: Option<u64>,
    /// When the peer last completed a part or got its first request (`heard`), sent some bytes of a
    /// part (`trickled`), and sent anything (`spoke`).
    heard: Time,
    trickled: Time,
    spoke: Time,
    /// Whether the peer has failed since its last part (`has_failed`), and whether it has ever
    /// failed or been slow (`is_blamed`).
    has_failed: bool,
    is_blamed: bool,
}

#[derive(Clone, Debug, Default)]
struct WantedBlob {
    parts: SortedMap<Part, Wanted>,
    /// The read may fail for want of a provider no earlier than `soonest` and no later than
    /// `latest`.
    soonest: Time,
    latest: Time,
    /// Whether the longer timeout applies, because a peer has had the blob or more peers are being
    /// sought.
    has_hope: bool,
    lacks_some: BTreeSet<NodeId>,
    is_afar: bool,
    sought: Option<Time>,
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

impl WantedBlob {
    /// Restarts the readers' timeout.
    fn restart_timeout(&mut self, now: Time) {
        self.latest = now.after_ms(if self.has_hope { RETURN_MS } else { PATIENCE_MS });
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
                    blob.restart_timeout(now);
                    for wanted in blob.parts.values_mut() {
                        wanted.lacked_by.remove(peer);
                    }
                }
                self.peers.remove(peer);
                let new = Peer { window: WINDOW[0], trickled: now, spoke: now, ..Peer::default() };
                self.peers.extend(up.then_some((*peer, new)));
            }
            Input::Tick => self.tick(now),
        }
        self.count();
        for it in effects {
            match it {
                Effect::Send { to, message: Message::Find(content), .. } => {
                    self.finds(now, *to, *content);
                }
                Effect::Send { to, message: Message::Get { content, part }, .. } => {
                    self.gets(now, *to, *content, *part);
                }
                Effect::Emit { event: Event::Seek { content, again }, .. } => {
                    self.seeks(now, *content, *again, node);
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
        self.is_in_order(effects);
        self.is_busy(input, effects);
        self.is_in_time(now, node);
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
            Command::Keeps { content, keeps: false } => drop(self.kept.remove(content)),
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
                    let has_hope = self.afar.contains_key(content)
                        || self
                            .said_of(*content)
                            .any(|(_, response)| response == PeerResponse::Yes);
                    let soonest = now.after_ms(PATIENCE_MS);
                    let new = || WantedBlob { soonest, has_hope, ..WantedBlob::default() };
                    let blob = self.wishes.entry(*content).or_insert_with(new);
                    if blob.parts.is_empty() {
                        blob.restart_timeout(now);
                    }
                    blob.parts.entry(*part).or_default().readers.insert(*reader);
                }
            }
            Command::Confirm(_) => {}
            Command::Afar(content) => {
                self.afar.entry(*content).or_default();
                if let Some(blob) = self.wishes.get_mut(content) {
                    (blob.is_afar, blob.has_hope) = (true, true);
                }
            }
            Command::Leave(reader) => {
                for blob in self.wishes.values_mut() {
                    let before = blob.parts.len();
                    blob.parts
                        .retain(|_, it| !(it.readers.remove(reader) && it.readers.is_empty()));
                    if blob.parts.len() < before {
                        blob.restart_timeout(now);
                    }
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
        peer.spoke = now;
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
                if let Some(blob) = self.wishes.get_mut(&content) {
                    blob.has_hope = true;
                    blob.restart_timeout(now);
                }
            }
            Message::Lacks { content, part } => {
                let Some(blob) = self.wishes.get_mut(&content) else { return };
                blob.restart_timeout(now);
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
                blob.sought = None;
                blob.restart_timeout(now);
                let took_us = now.since_us(since);
                let quickest_us = peer.quickest_us.map_or(took_us, |it| it.min(took_us));
                let is_slow = took_us > quickest_us + SLOWER_MS * 1_000;
                peer.window =
                    if is_slow { peer.window / 2 } else { peer.window + 1 }.clamp(1, WINDOW[1]);
                (peer.quickest_us, peer.heard, peer.has_failed) = (Some(quickest_us), now, false);
                peer.is_blamed |= took_us >= STALL_MS * 1_000;
            }
            Some(Effect::Emit { event: wrong, .. })
                if *wrong == (Event::Wrong { peer: from, content }) =>
            {
                (peer.has_failed, peer.is_blamed) = (true, true);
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
        if blob.has_hope {
            blob.restart_timeout(now);
        }
    }

    fn tick(&mut self, now: Time) {
        let mut lost = Vec::new();
        for (id, peer) in &mut self.peers {
            if peer.stalls().is_some_and(|at| at <= now) {
                (peer.has_failed, peer.is_blamed) = (true, true);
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
        let blob = self
            .wishes
            .get_mut(&content)
            .expect("a node must request only blobs and parts that a reader wants");
        blob.latest = blob.latest.max(now.after_ms(FIND_MS));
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
        blob.restart_timeout(now);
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

    fn seeks(&mut self, now: Time, content: Hash, again: bool, node: &Content) {
        assert!(
            node.seeks(&content),
            "more peers may be sought only while a reader waits: none does"
        );
        *self
            .afar
            .get_mut(&content)
            .expect("more peers may be sought only if a reader allowed it") = true;
        let blob =
            self.wishes.get_mut(&content).expect("more peers may be sought only for a wanted blob");
        if let Some(before) = blob.sought.replace(now) {
            assert!(
                again && now >= before.after_ms(SEEK_MS),
                "searches for more peers must be `SEEK_MS` apart and marked as repeats: this one is not"
            );
        }
        if !again {
            blob.soonest = now.after_ms(RETURN_MS);
            blob.restart_timeout(now);
        }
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
        assert!(
            !blob.is_afar || self.afar[content],
            "a fetch that allows more peers must seek some before failing: it did not"
        );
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
        self.afar.remove(&content);
        self.said.retain(|(of, _), _| *of != content);
        self.count();
    }

    /// Checks that only a few peers are queried at once, and failed peers last.
    fn is_in_order(&self, effects: &[Effect<Content>]) {
        let mut finds: SortedMap<Hash, usize> = SortedMap::new();
        for it in effects {
            let Effect::Send { to, message: Message::Find(content), .. } = it else { continue };
            *finds.entry(*content).or_default() += 1;
            let is_better = |(id, peer): (&NodeId, &Peer)| {
                !peer.is_blamed && !self.said.contains_key(&(*content, *id))
            };
            let is_early = self.peers[to].has_failed && self.peers.iter().any(is_better);
            assert!(
                !is_early,
                "failed peers must be queried last: one was queried before a healthy peer"
            );
        }
        assert!(
            finds.values().all(|count| *count <= ASKED),
            "at most `ASKED` peers may be queried for a blob at once: more were"
        );
    }

    /// Checks that a sole provider's window is kept full.
    fn is_busy(&self, input: &Input<Content>, effects: &[Effect<Content>]) {
        let Input::Message { from, message: Message::Part { content, .. } } = input else { return };
        let Some(blob) = self.wishes.get(content).filter(|it| it.lacks_some.is_empty()) else {
            return;
        };
        let mut have =
            self.said_of(*content).filter(|(_, response)| *response == PeerResponse::Yes);
        if matches!(effects.first(), Some(Effect::Emit { event: Event::Got { .. }, .. }))
            && have.all(|(peer, _)| peer == *from)
            && blob.parts.values().any(|it| it.asked.is_none())
        {
            assert!(
                self.peers[from].owed >= self.peers[from].window,
                "a sole provider's window must be full while parts are wanted: it has free slots"
            );
        }
    }

    fn is_in_time(&self, now: Time, node: &Content) {
        let deadline = node.deadline();
        let due = |at: Time, what: &str| {
            assert!(
                deadline.is_some_and(|deadline| deadline <= at),
                "a node must set a timer for {what}: its deadline is missing or too late"
            );
        };
        for (id, peer) in &self.peers {
            peer.stalls()
                .into_iter()
                .for_each(|at| due(at, "giving up on an unresponsive provider"));
            let uses = node.uses(id, now);
            assert!(
                uses || peer.owed == 0,
                "a link with parts in flight must count as in use: it does not"
            );
            assert!(
                !uses || peer.owed > 0 || now < peer.spoke.after_ms(LINGER_MS),
                "an idle link must stop counting as in use after `LINGER_MS`: it still does"
            );
        }
        for (content, blob) in &self.wishes {
            let responses = || self.said_of(*content);
            if responses().any(|(peer, responses)| {
                responses == PeerResponse::Yes && self.peers[&peer].owed > 0
            }) {
                continue;
            }
            let waits = || {
                responses().filter_map(|(_, responses)| match responses {
                    PeerResponse::Nothing(until) if until > now => Some(until),
                    _ => None,
                })
            };
            due(waits().fold(blob.latest, Time::max), "failing a read that has no provider");
            if responses().all(|(_, responses)| responses != PeerResponse::Yes) {
                let silent = responses()
                    .filter(|(_, responses)| matches!(responses, PeerResponse::Nothing(_)))
                    .count();
                assert!(
                    silent >= ASKED || responses().count() == self.peers.len(),
                    "a fetch without a provider must query further peers: one was not queried"
                );
            }
        }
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
