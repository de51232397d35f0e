//! What a node may do and must do about content, by what it was told and by its own clock. It panics where the node does
//! otherwise.
//!
//! - Each question of a peer is answered, truly, and so many parts are read for it at a time and no more.
//! - A reader is refused at the limits and nowhere else. All who wait for a part get it, and nobody else.
//! - Peers are asked three at a time until one has it, those last that have failed. A part is asked of one at a time, who
//!   has said yes and has not failed since; so many parts at once as its window has.
//! - Readers are told that nobody has it once all were asked, neither sooner nor later than the manual says.
//! - Further peers are sought only for who has asked for that and still waits.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::content::shape::Part;
use quorate_core::content::{
    ASKED, Command, Content, Event, FIND_MS, LINGER_MS, MAX_FETCHES, MAX_READERS, MAX_SERVED,
    MAX_WANTED, Message, PATIENCE_MS, RETURN_MS, SEEK_MS, SLOWER_MS, STALL_MS, TRICKLE_MS, WINDOW,
    Why,
};
use quorate_core::hash::Hash;
use quorate_core::machine::{Input, Machine, NodeId, Time};

/// What a node has done in a step.
#[derive(Debug)]
pub(super) enum Did {
    Sent(NodeId, Message),
    Told(Event),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Reference {
    kept: BTreeSet<Hash>,
    peers: BTreeMap<NodeId, Peer>,
    /// What somebody waits for.
    wishes: BTreeMap<Hash, Wish>,
    /// What each peer has said last of having it. A node may have forgotten that, and then it asks again.
    said: BTreeMap<(Hash, NodeId), Said>,
    /// What was ever worth further links, and whether these were sought.
    afar: BTreeMap<Hash, bool>,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    served: usize,
    /// How many parts it owes, and may.
    owed: usize,
    window: usize,
    quickest_us: Option<u64>,
    /// When it has sent a whole part or was asked for the first, a piece of one, and anything.
    heard: Time,
    trickled: Time,
    spoke: Time,
    /// Whether it has failed and sent no part since; and whether there was ever anything to hold against it.
    has_failed: bool,
    is_blamed: bool,
}

#[derive(Clone, Debug, Default)]
struct Wish {
    parts: BTreeMap<Part, Wanted>,
    /// Its readers are not told that nobody has it before the one, and are by the other.
    soonest: Time,
    latest: Time,
    /// Whether there is more to wait for than answers: somebody has had it, or others are sought.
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
enum Said {
    /// Nothing yet, and it has until then.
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

impl Wish {
    /// Something has happened that gives its readers time anew.
    fn stir(&mut self, now: Time) {
        self.latest = now.after_ms(if self.has_hope { RETURN_MS } else { PATIENCE_MS });
    }
}

impl Reference {
    /// `node` has just done this on that input.
    pub(super) fn judge(&mut self, now: Time, input: &Input<Content>, did: &[Did], node: &Content) {
        match input {
            Input::Start => {}
            Input::Command(command) => self.command(now, command, did),
            Input::Message { from, message } => self.message(now, *from, message, did),
            Input::Link { peer, up } => {
                let wanted: Vec<Hash> = self.wishes.keys().copied().collect();
                wanted.into_iter().for_each(|content| self.loses(now, content, *peer));
                self.said.retain(|(_, of), _| of != peer);
                for wish in self.wishes.values_mut() {
                    wish.stir(now);
                    for wanted in wish.parts.values_mut() {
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
        for it in did {
            match it {
                Did::Sent(to, Message::Find(content)) => self.finds(now, *to, *content),
                Did::Sent(to, Message::Get { content, part }) => {
                    self.gets(now, *to, *content, *part);
                }
                Did::Told(Event::Seek { content, again }) => {
                    self.seeks(now, *content, *again, node);
                }
                Did::Told(Event::Failed { readers, why: Why::Nobody(asked) }) => {
                    self.gives_up(now, readers, *asked);
                }
                Did::Sent(..) | Did::Told(_) => {}
            }
        }
        self.is_in_order(did);
        self.is_busy(input, did);
        self.is_in_time(now, node);
    }

    /// Forgets what nobody waits for, and counts what each peer owes.
    fn count(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.owed = 0);
        self.wishes.retain(|_, wish| !wish.parts.is_empty());
        for wanted in self.wishes.values().flat_map(|wish| wish.parts.values()) {
            if let Some(peer) = wanted.asked.and_then(|(peer, _)| self.peers.get_mut(&peer)) {
                peer.owed += 1;
            }
        }
    }

    fn said_of(&self, content: Hash) -> impl Iterator<Item = (NodeId, Said)> {
        let all = self.said.range((content, NodeId([0; 32]))..=(content, NodeId([u8::MAX; 32])));
        all.map(|((_, peer), said)| (*peer, *said))
    }

    fn command(&mut self, now: Time, command: &Command, did: &[Did]) {
        match command {
            Command::Keeps { content, keeps: true } => drop(self.kept.insert(*content)),
            Command::Keeps { content, keeps: false } => drop(self.kept.remove(content)),
            Command::Want { reader, content, part, .. } => {
                let is_full = match self.wishes.get(content).map(|it| (it, it.parts.get(part))) {
                    None => self.wishes.len() >= MAX_FETCHES,
                    Some((wish, None)) => wish.parts.len() >= MAX_WANTED,
                    Some((_, Some(wanted))) => wanted.readers.len() >= MAX_READERS,
                };
                let busy = Event::Failed { readers: vec![*reader], why: Why::Busy };
                let is_refused = did.iter().any(|it| matches!(it, Did::Told(it) if *it == busy));
                assert_eq!(is_refused, is_full, "a reader is refused if there is no room");
                if !is_full {
                    let has_hope = self.afar.contains_key(content)
                        || self.said_of(*content).any(|(_, said)| said == Said::Yes);
                    let soonest = now.after_ms(PATIENCE_MS);
                    let new = || Wish { soonest, has_hope, ..Wish::default() };
                    let wish = self.wishes.entry(*content).or_insert_with(new);
                    if wish.parts.is_empty() {
                        wish.stir(now);
                    }
                    wish.parts.entry(*part).or_default().readers.insert(*reader);
                }
            }
            Command::Afar(content) => {
                self.afar.entry(*content).or_default();
                if let Some(wish) = self.wishes.get_mut(content) {
                    (wish.is_afar, wish.has_hope) = (true, true);
                }
            }
            Command::Leave(reader) => {
                for wish in self.wishes.values_mut() {
                    let before = wish.parts.len();
                    wish.parts
                        .retain(|_, it| !(it.readers.remove(reader) && it.readers.is_empty()));
                    if wish.parts.len() < before {
                        wish.stir(now);
                    }
                }
            }
            Command::Hears(peer) => {
                self.peers.get_mut(peer).into_iter().for_each(|it| it.trickled = now);
            }
            Command::Read { peer, content, part, bytes } => {
                let Some(it) = self.peers.get_mut(peer) else { return assert!(did.is_empty()) };
                it.served = it.served.saturating_sub(1);
                let (content, part) = (*content, *part);
                let there = |bytes| Message::Part { content, part, bytes };
                answers(did, *peer, &bytes.clone().map_or(Message::Lacks { content, part }, there));
            }
        }
    }

    fn message(&mut self, now: Time, from: NodeId, message: &Message, did: &[Did]) {
        let Some(peer) = self.peers.get_mut(&from) else { return assert!(did.is_empty()) };
        peer.spoke = now;
        match *message {
            Message::Find(content) => {
                answers(did, from, &Message::Has { content, has: self.kept.contains(&content) });
            }
            Message::Get { content, part } if !self.kept.contains(&content) => {
                answers(did, from, &Message::Lacks { content, part });
            }
            Message::Get { content, part } => {
                let read = Event::Read { peer: from, content, part };
                let reads = matches!(did, [Did::Told(it)] if *it == read);
                assert_eq!(reads, peer.served < MAX_SERVED, "a part is read if there is room");
                peer.served += usize::from(reads);
            }
            Message::Has { content, has: false } => self.loses(now, content, from),
            Message::Has { content, has: true } => {
                self.said.insert((content, from), Said::Yes);
                if let Some(wish) = self.wishes.get_mut(&content) {
                    wish.has_hope = true;
                    wish.stir(now);
                }
            }
            Message::Lacks { content, part } => {
                let Some(wish) = self.wishes.get_mut(&content) else { return };
                wish.stir(now);
                if let Some(wanted) = wish.parts.get_mut(&part)
                    && wanted.asked.take_if(|(asked, _)| *asked == from).is_some()
                {
                    wanted.lacked_by.insert(from);
                    wish.lacks_some.insert(from);
                }
            }
            Message::Part { content, part, .. } => self.came(now, from, (content, part), did),
        }
    }

    fn came(&mut self, now: Time, from: NodeId, (content, part): (Hash, Part), did: &[Did]) {
        let wanted = self.wishes.get(&content).and_then(|wish| wish.parts.get(&part));
        let Some((_, since)) = wanted.and_then(|it| it.asked).filter(|(of, _)| *of == from) else {
            return assert!(did.is_empty(), "a part counts that nobody has asked for");
        };
        let (Some(wish), Some(peer)) = (self.wishes.get_mut(&content), self.peers.get_mut(&from))
        else {
            return;
        };
        match did.first() {
            Some(Did::Told(Event::Got { readers, part: got, .. })) if *got == part => {
                let waited = wish.parts.remove(&part).unwrap_or_default().readers;
                assert!(readers.iter().eq(&waited), "{readers:?} get what {waited:?} wait for");
                wish.sought = None;
                wish.stir(now);
                let took_us = now.since_us(since);
                let quickest_us = peer.quickest_us.map_or(took_us, |it| it.min(took_us));
                let is_slow = took_us > quickest_us + SLOWER_MS * 1_000;
                peer.window =
                    if is_slow { peer.window / 2 } else { peer.window + 1 }.clamp(1, WINDOW[1]);
                (peer.quickest_us, peer.heard, peer.has_failed) = (Some(quickest_us), now, false);
                peer.is_blamed |= took_us >= STALL_MS * 1_000;
            }
            Some(Did::Told(wrong)) if *wrong == (Event::Wrong { peer: from, content }) => {
                (peer.has_failed, peer.is_blamed) = (true, true);
                self.loses(now, content, from);
            }
            _ => panic!("a part has come, and nothing comes of it"),
        }
    }

    /// Nothing of this content is to be had from that peer.
    fn loses(&mut self, now: Time, content: Hash, peer: NodeId) {
        self.said.insert((content, peer), Said::No);
        let was_last = self.said_of(content).all(|(_, said)| said != Said::Yes);
        let Some(wish) = self.wishes.get_mut(&content) else { return };
        for wanted in wish.parts.values_mut() {
            let owed = wanted.asked.take_if(|(asked, _)| *asked == peer).is_some();
            // It may come back.
            if owed && was_last && wish.lacks_some.is_empty() {
                wish.soonest = now.after_ms(RETURN_MS);
            }
        }
        if wish.has_hope {
            wish.stir(now);
        }
    }

    fn tick(&mut self, now: Time) {
        let mut lost = Vec::new();
        for (id, peer) in &mut self.peers {
            if peer.stalls().is_some_and(|at| at <= now) {
                (peer.has_failed, peer.is_blamed) = (true, true);
                let owes = |it: &Wanted| it.asked.is_some_and(|(asked, _)| asked == *id);
                let owed = self.wishes.iter().filter(|(_, wish)| wish.parts.values().any(owes));
                lost.extend(owed.map(|(content, _)| (*content, *id)));
            }
        }
        lost.into_iter().for_each(|(content, peer)| self.loses(now, content, peer));
    }

    fn finds(&mut self, now: Time, peer: NodeId, content: Hash) {
        assert!(self.peers.contains_key(&peer), "somebody is asked who is not linked");
        let wish = self.wishes.get_mut(&content).expect("only what is wanted is asked for");
        wish.latest = wish.latest.max(now.after_ms(FIND_MS));
        self.said.insert((content, peer), Said::Nothing(now.after_ms(FIND_MS)));
    }

    fn gets(&mut self, now: Time, to: NodeId, content: Hash, part: Part) {
        assert_eq!(self.said.get(&(content, to)), Some(&Said::Yes), "whether who is asked has it");
        let wish = self.wishes.get_mut(&content).expect("only what is wanted is asked for");
        wish.stir(now);
        let wanted = wish.parts.get_mut(&part).expect("only what is wanted is asked for");
        assert!(wanted.asked.replace((to, now)).is_none(), "{part:?} is asked for twice");
        assert!(!wanted.lacked_by.contains(&to), "{part:?} is asked of who lacks it");
        let peer = self.peers.get_mut(&to).expect("only who is linked is asked");
        if peer.owed == 0 {
            peer.heard = now;
        }
        peer.owed += 1;
        assert!(peer.owed <= peer.window, "{} parts are under way", peer.owed);
    }

    fn seeks(&mut self, now: Time, content: Hash, again: bool, node: &Content) {
        assert!(node.seeks(&content), "peers are sought for what nobody waits for");
        *self.afar.get_mut(&content).expect("somebody has asked for further links") = true;
        let wish = self.wishes.get_mut(&content).expect("only what is wanted is sought");
        if let Some(before) = wish.sought.replace(now) {
            assert!(again && now >= before.after_ms(SEEK_MS), "peers are sought too often");
        }
        if !again {
            wish.soonest = now.after_ms(RETURN_MS);
            wish.stir(now);
        }
    }

    fn gives_up(&mut self, now: Time, readers: &[u64], asked: usize) {
        let is_theirs = |(_, wish): &(&Hash, &Wish)| {
            let all: BTreeSet<&u64> = wish.parts.values().flat_map(|it| &it.readers).collect();
            all.into_iter().eq(readers)
        };
        let (content, wish) = self.wishes.iter().find(is_theirs).expect("all who wait are told");
        assert!(now >= wish.soonest, "it is given up too soon");
        assert!(!wish.is_afar || self.afar[content], "no further peer was sought");
        assert_eq!(asked, self.peers.len(), "all were asked");
        for peer in self.peers.keys() {
            let is_in_vain = match self.said.get(&(*content, *peer)) {
                Some(Said::No) => true,
                Some(Said::Nothing(until)) => *until <= now,
                Some(Said::Yes) => wish.lacks_some.contains(peer),
                None => false,
            };
            assert!(is_in_vain, "it is given up, and {peer:?} may have it");
        }
        let content = *content;
        self.wishes.remove(&content);
        self.afar.remove(&content);
        self.said.retain(|(of, _), _| *of != content);
        self.count();
    }

    /// A few are asked at a time, and who has failed after the others.
    fn is_in_order(&self, did: &[Did]) {
        let mut finds: BTreeMap<Hash, usize> = BTreeMap::new();
        for it in did {
            let Did::Sent(to, Message::Find(content)) = it else { continue };
            *finds.entry(*content).or_default() += 1;
            let is_better = |(id, peer): (&NodeId, &Peer)| {
                !peer.is_blamed && !self.said.contains_key(&(*content, *id))
            };
            let is_early = self.peers[to].has_failed && self.peers.iter().any(is_better);
            assert!(!is_early, "who has failed is asked before others");
        }
        assert!(finds.values().all(|count| *count <= ASKED), "too many are asked at once");
    }

    /// The only one who has it is asked for as much as its window has.
    fn is_busy(&self, input: &Input<Content>, did: &[Did]) {
        let Input::Message { from, message: Message::Part { content, .. } } = input else { return };
        let Some(wish) = self.wishes.get(content).filter(|it| it.lacks_some.is_empty()) else {
            return;
        };
        let mut have = self.said_of(*content).filter(|(_, said)| *said == Said::Yes);
        if matches!(did.first(), Some(Did::Told(Event::Got { .. })))
            && have.all(|(peer, _)| peer == *from)
            && wish.parts.values().any(|it| it.asked.is_none())
        {
            assert!(self.peers[from].owed >= self.peers[from].window, "its line is not used");
        }
    }

    fn is_in_time(&self, now: Time, node: &Content) {
        let deadline = node.deadline();
        let due = |at: Time, what: &str| {
            assert!(deadline.is_some_and(|deadline| deadline <= at), "{what} is overdue");
        };
        for (id, peer) in &self.peers {
            peer.stalls().into_iter().for_each(|at| due(at, "giving up who is silent"));
            let uses = node.uses(id, now);
            assert!(uses || peer.owed == 0, "a link is not in use, and parts are under way");
            assert!(
                !uses || peer.owed > 0 || now < peer.spoke.after_ms(LINGER_MS),
                "a link stays in use"
            );
        }
        for (content, wish) in &self.wishes {
            let said = || self.said_of(*content);
            if said().any(|(peer, said)| said == Said::Yes && self.peers[&peer].owed > 0) {
                continue;
            }
            let waits = || {
                said().filter_map(|(_, said)| match said {
                    Said::Nothing(until) if until > now => Some(until),
                    _ => None,
                })
            };
            due(waits().fold(wish.latest, Time::max), "an answer to the readers");
            if said().all(|(_, said)| said != Said::Yes) {
                let silent = said().filter(|(_, said)| matches!(said, Said::Nothing(_))).count();
                assert!(
                    silent >= ASKED || said().count() == self.peers.len(),
                    "somebody is not asked"
                );
            }
        }
    }
}

fn answers(did: &[Did], peer: NodeId, answer: &Message) {
    let is_right = matches!(did, [Did::Sent(to, it)] if *to == peer && it == answer);
    assert!(is_right, "a peer is not given the answer that is due");
}
