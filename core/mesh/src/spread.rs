//! Spreading news: how a new entry reaches everybody.
//!
//! **In a small mesh it is pushed.** Who writes an entry sends it to every open peer, and who gets one that is new to it
//! passes it on to every other. An entry crosses each link at most twice, and is with all after one hop.
//!
//! **In a large mesh word of it goes round, and who lacks it asks.** Each node is linked to a few others there (see
//! [`overlay`](crate::overlay)). If all pushed, everybody would get each entry as often as it has neighbours. So whoever
//! writes an entry pushes it to its neighbours, none of whom can have it; and whoever gets one that is new to it tells its
//! own neighbours that it is there ([`Word`]). Who lacks it asks the first one who says so, and nobody else
//! ([`gap`](crate::gap)). So an entry is sent once to each node, whoever dies. That is lazy push, as between the peers of Bitcoin,
//! and each hop but the first takes three ways instead of one.
//!
//! **Who writes more than once has a [`tree`]**, which those questions have drawn, and along which its entries are pushed.
//! Word still goes over all other links, and mends the tree where it is cut. Over long links three ways take too long, and
//! words cross: see [`distance`].
//!
//! Entries have places in chains, and chains have no gaps. So word of one stands for all before it, and what is asked for
//! is answered from the store, however old it is: nothing is cached here, and nothing expires. Nor is anything acknowledged:
//! what is lost on the way is found by anti-entropy ([`crate::sync`]).
//!
//! **Liars.** Word of what does not exist costs a question, and its place in the table until that was in vain: each peer
//! has [`MAX_AHEAD`] places, and takes none of anybody else's. Who is asked in vain again and again is not listened to for a
//! while ([`MAX_UNKEPT`]), so that it holds up no question to others.
//!
//! News is small. More than [`MAX_NEWS`] entries at once (a bulk import, what a transfer brought) are
//! not pushed: a nudge to sync finds the difference for less.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::{Cx, NodeId, Time, earliest};
use serde::{Deserialize, Serialize};

use distance::{Deferred, FAR_MS, MANY, MAX_RTT_MS, lateness_us};
use tree::{Came, Prefix, Trees};

pub mod distance;
pub mod tree;

/// The most entries that one step pushes.
pub const MAX_NEWS: usize = 64;
/// The most bytes that one step pushes to each peer.
pub const MAX_NEWS_BYTES: usize = 256 * 1024;
/// The most chains in one [`Word`].
pub const MAX_WORD: usize = 1024;
/// The most chains of which one peer is remembered to hold more than there is here.
pub const MAX_AHEAD: usize = 128;
/// Word of the first new entry leaves at once, and that of others is gathered for so many milliseconds.
pub const GATHER_MS: u64 = 10;
/// Word of an entry that has come down its tree waits up to so long, by chance: of two that are near, one then hears in time
/// that the other has it.
pub const LINGER_MS: u64 = 40;
/// Who has more peers gives up links that trees run over, too: of many trees some run over each.
pub const MAX_RELIED: usize = 12;
/// A peer that was asked in vain so often more than it has brought something is not listened to,
pub const MAX_UNKEPT: u32 = 8;
/// for so many milliseconds.
pub const DOUBT_MS: u64 = 60_000;

/// New entries, encoded.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct News(pub Vec<Bytes>);

/// Authors, and up to where the sender holds their chains.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Word(pub Vec<(NodeId, u64)>);

/// What is to be done about news.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Nothing: there is none, or nobody to send it to.
    Nothing,
    /// Push it to these peers.
    Push(Vec<NodeId>, News),
    /// It is too much to push: sync.
    Sync,
}

/// Whom news is pushed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Push {
    /// All peers.
    ToAll,
    /// Only those who do not know what a [`Word`] is. The others are [told](Spread::pass_on).
    ToOlder,
}

/// What a peer knows of spreading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Knows {
    /// It has to be sent everything.
    #[default]
    Push,
    /// It takes a [`Word`], and asks.
    Word,
    /// And it takes part in [trees](tree).
    Trees,
}

/// What is to be done now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Due {
    /// Send this to that peer,
    Word(NodeId, Word),
    /// or this.
    Tree(NodeId, tree::Message),
    /// Ask for `author`'s entries up to `to`, which `by` has.
    Ask {
        /// Whose chain.
        author: NodeId,
        /// The last.
        to: u64,
        /// Who has said so.
        by: NodeId,
    },
}

/// How a peer takes part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Of so many busy authors it pushes the entries to this node,
    pub parent_of: usize,
    /// and of so many this node pushes them to it.
    pub child_of: usize,
    /// How often it has told of entries and none came; 0 until it was doubted for that, since now and then it happens to anybody.
    pub unkept: u64,
}

/// Whom news is spread to.
#[derive(Clone, Debug, Default)]
pub struct Spread {
    peers: BTreeMap<NodeId, Peer>,
    trees: Trees,
    deferred: Deferred,
    /// The shortest round trip to any peer.
    nearest_us: u64,
    /// Whether there are [`MANY`] members.
    among_many: bool,
    /// No later than any peer is to be told.
    tell_at: Option<Time>,
    /// Until when word is gathered.
    gather_until: Time,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    knows: Knows,
    /// What it is to be told, and whether the author is busy.
    untold: BTreeMap<NodeId, (u64, bool)>,
    /// When that leaves.
    tell_at: Option<Time>,
    /// How long it takes to answer, once that is known.
    rtt_us: Option<u64>,
    /// Up to where it holds chains of which there is less here.
    ahead: BTreeMap<NodeId, u64>,
    /// How often it was asked in vain: in all, and more than it has brought something since.
    unkept: u64,
    owes: u32,
    doubted_until: Time,
}

impl Spread {
    /// A peer takes news from now on.
    pub fn open(&mut self, peer: NodeId, knows: Knows) {
        self.close(&peer);
        self.peers.insert(peer, Peer { knows, ..Peer::default() });
    }

    /// It takes none any more.
    pub fn close(&mut self, peer: &NodeId) {
        self.peers.remove(peer);
        self.trees.close(peer);
        self.find_nearest();
    }

    /// `peer` takes so long to answer.
    pub fn measured(&mut self, peer: &NodeId, rtt_us: u64) {
        if let Some(it) = self.peers.get_mut(peer) {
            it.rtt_us = Some(rtt_us.min(1_000 * MAX_RTT_MS));
            self.find_nearest();
        }
    }

    /// There are so many members. Nobody has to count further than [`MANY`].
    pub fn counted(&mut self, members: usize) {
        self.among_many = members >= MANY;
    }

    /// What to do about entries that are new here and that `from` brought.
    #[must_use]
    pub fn plan(&self, entries: Vec<Bytes>, from: NodeId, push: Push) -> Plan {
        let takes = |(peer, it): &(&NodeId, &Peer)| {
            **peer != from && (push == Push::ToAll || it.knows == Knows::Push)
        };
        let to: Vec<NodeId> = self.peers.iter().filter(takes).map(|(peer, _)| *peer).collect();
        if entries.is_empty() || to.is_empty() {
            Plan::Nothing
        } else if is_few(&entries) {
            Plan::Push(to, News(entries))
        } else {
            Plan::Sync
        }
    }

    /// `author`'s chain has come to be held up to `height`, and `from` has brought that. Who does not say that it has it
    /// is told, or is among those to whom it is to be pushed now. They are none unless it is one of a [few](is_few).
    #[must_use]
    pub fn pass_on(
        &mut self,
        (author, height): (NodeId, u64),
        from: NodeId,
        few: bool,
        cx: Cx,
    ) -> Vec<NodeId> {
        let (mut children, now) = (Vec::new(), cx.now);
        bug!(word_is_not_passed_on => return children);
        // What has waited for another entry may come from one that has gone.
        let (came, is_near) = match self.peers.get_mut(&from) {
            Some(it) => {
                it.owes = it.owes.saturating_sub(1);
                (self.trees.came(author, height, from, now), it.detour_us(self.nearest_us) == 0)
            }
            None => (Came::Alone, false),
        };
        let soon = self.tells_at(came, cx);
        let crosses = self.among_many && from == author && is_near && came != Came::Down;
        let crosses = crosses && !bug!(entries_cross_by_word);
        let (is_child, mut ahead) = (self.trees.pushes(&author), None);
        for (peer, it) in self.peers.iter_mut().filter(|(_, it)| it.knows > Knows::Push) {
            let has = it.ahead.get(&author).copied().unwrap_or(0);
            if has > height {
                ahead = ahead.max(Some((has, *peer)));
            } else if has > 0 {
                it.ahead.remove(&author);
            }
            if (has >= height || *peer == from) && !bug!(who_has_it_is_told) {
                continue;
            }
            let is_far = it.detour_us(self.nearest_us) > 0;
            if few && (is_child(peer) || crosses && is_far) && *peer != author {
                children.push(*peer);
                continue;
            }
            // Below a tree word is only for what goes wrong. Elsewhere it is the way, and near neighbours have to hear it.
            let may_wait = from != author && (is_far || came == Came::Down);
            let late = it.rtt_us.filter(|_| may_wait).and_then(|us| lateness_us(&cx.me, peer, us));
            let at = late.map_or(soon, |us| now.after_us(us).after_ms(LINGER_MS));
            it.untold.insert(author, (height, came != Came::Alone));
            it.tell_at = earliest(it.tell_at, Some(at));
            self.tell_at = earliest(self.tell_at, it.tell_at);
        }
        drop(is_child);
        match ahead {
            // The parent may die between two entries of which others have told.
            Some((has, by)) => drop(self.trees.awaits(author, has, by, now)),
            None => drop(self.deferred.remove(&author)),
        }
        children
    }

    /// `peer` says that it holds `author`'s chain up to `height`, of which `held` are here: whether to ask it now.
    pub fn told(
        &mut self,
        peer: NodeId,
        (author, height): (NodeId, u64),
        held: u64,
        now: Time,
    ) -> bool {
        let Some(it) = self.peers.get_mut(&peer) else { return false };
        if it.untold.get(&author).is_some_and(|(untold, _)| *untold <= height) {
            it.untold.remove(&author);
            it.tell_at.take_if(|_| it.untold.is_empty());
        }
        if height <= held {
            return false;
        }
        let full = it.ahead.len() >= MAX_AHEAD && !it.ahead.contains_key(&author);
        if full && !bug!(any_word_is_believed) || now < it.doubted_until {
            return false;
        }
        let is_new = it.ahead.insert(author, height).is_none_or(|before| before < height);
        let detour_us = it.detour_us(self.nearest_us);
        if !is_new || self.trees.awaits(author, height, peer, now) {
            return false;
        }
        // Where another was asked already, this one is the next to turn to.
        let is_first = || self.tellers(&author).all(|(teller, _)| *teller == peer);
        let defers = self.deferred.contains(&author) || detour_us > 0 && is_first();
        if defers {
            self.deferred.defer(author, now.after_us(detour_us / 2));
        }
        !defers
    }

    /// `author`'s chain is held up to `height`, however that came: sync may have been quicker than who told of it.
    pub fn holds(&mut self, author: &NodeId, height: u64) {
        for it in self.peers.values_mut() {
            if it.ahead.get(author).is_some_and(|has| *has <= height) {
                it.ahead.remove(author);
            }
        }
    }

    /// `peer` wants `author`'s entries pushed to it, or not any more.
    pub fn branch(&mut self, peer: NodeId, author: &NodeId, grafted: bool) {
        if self.peers.contains_key(&peer) {
            self.trees.branch(author, peer, grafted);
        }
    }

    /// Nobody has sent what was said to be there of `author`'s chain.
    pub fn in_vain(&mut self, author: &NodeId, now: Time) {
        self.trees.in_vain(author);
        for it in self.peers.values_mut() {
            if it.ahead.remove(author).is_some() {
                (it.unkept, it.owes) = (it.unkept + 1, MAX_UNKEPT.min(it.owes + 1));
                if it.owes == MAX_UNKEPT && !bug!(liars_are_asked_on) {
                    it.doubted_until = now.after_ms(DOUBT_MS);
                }
            }
        }
    }

    /// What is to be done now.
    pub fn due(&mut self, now: Time) -> Vec<Due> {
        let mut due = Vec::new();
        self.trees.sweep(now);
        let knows = |peer: &NodeId| self.peers.get(peer).is_some_and(|it| it.knows == Knows::Trees);
        let branches = self.trees.outbox.drain(..).filter(|(peer, _)| knows(peer));
        due.extend(branches.map(|(peer, message)| Due::Tree(peer, message)));
        while let Some(author) = self.trees.overdue(now) {
            let nearest_us =
                self.tellers(&author).map(|(_, it)| it.detour_us(self.nearest_us)).min();
            self.deferred.defer(author, now.after_us(nearest_us.unwrap_or(0) / 2));
        }
        while let Some(author) = self.deferred.overdue(now) {
            let mut tellers: Vec<(&NodeId, &Peer)> = self.tellers(&author).collect();
            tellers.sort_by_key(|(_, it)| it.rtt_us.unwrap_or(u64::MAX));
            due.extend(tellers.iter().map(|(by, it)| Due::Ask {
                author,
                to: it.ahead[&author],
                by: **by,
            }));
        }
        if self.tell_at.take_if(|at| *at <= now).is_some() {
            for (peer, it) in &mut self.peers {
                if it.tell_at.take_if(|at| *at <= now).is_some() && !it.untold.is_empty() {
                    self.gather_until = now.after_ms(GATHER_MS);
                    it.tell(*peer, &mut due);
                }
                self.tell_at = earliest(self.tell_at, it.tell_at);
            }
        }
        due
    }

    /// When something is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        earliest(self.tell_at, earliest(self.trees.deadline(), self.deferred.deadline()))
    }

    /// Whether the link to `peer` is better kept, though both ends have others enough: a tree would be cut there, and all
    /// below would have the next entry late.
    #[must_use]
    pub fn relies_on(&self, peer: &NodeId) -> bool {
        self.peers.len() <= MAX_RELIED && self.trees.branches(peer) != (0, 0)
    }

    /// How `peer` takes part.
    #[must_use]
    pub fn standing(&self, peer: &NodeId) -> Standing {
        let (parent_of, child_of) = self.trees.branches(peer);
        let doubted = self.peers.get(peer).filter(|it| it.doubted_until > Time::ZERO);
        let unkept = doubted.map_or(0, |it| it.unkept);
        Standing { parent_of, child_of, unkept }
    }

    /// Asserts that the books agree.
    pub fn check(&self) {
        for peer in self.peers.values().filter(|peer| !peer.untold.is_empty()) {
            let is_told = self.tell_at.is_some() && self.tell_at <= peer.tell_at;
            assert!(is_told, "somebody is not told in time");
        }
        assert!(
            self.peers.values().all(|peer| peer.ahead.len() <= MAX_AHEAD),
            "too much is believed"
        );
        self.trees.check();
    }

    /// When word leaves of an entry that has come so.
    fn tells_at(&self, came: Came, cx: Cx) -> Time {
        match came {
            Came::Down => {
                let with_others = self.tell_at.filter(|at| *at < cx.now.after_ms(LINGER_MS));
                with_others.unwrap_or(cx.now.after_us(cx.entropy % (1_000 * LINGER_MS)))
            }
            Came::Alone | Came::Across => self.gather_until.max(cx.now),
        }
    }

    /// Who has said that it holds more of `author` than there is here.
    fn tellers(&self, author: &NodeId) -> impl Iterator<Item = (&NodeId, &Peer)> {
        self.peers.iter().filter(move |(_, it)| it.ahead.contains_key(author))
    }

    fn find_nearest(&mut self) {
        self.nearest_us = self.peers.values().filter_map(|it| it.rtt_us).min().unwrap_or(0);
    }
}

/// Whether these entries are few and short enough to be pushed. One alone always is: it costs as much by sync.
#[must_use]
pub fn is_few(entries: &[Bytes]) -> bool {
    let bytes: usize = entries.iter().map(Bytes::len).sum();
    bug!(many_short_entries_are_few => if bytes <= MAX_NEWS_BYTES { return true });
    entries.len() <= 1 || entries.len() <= MAX_NEWS && bytes <= MAX_NEWS_BYTES
}

/// The author whose key begins so. `first_from` answers with the first that is known from a key on.
pub fn author_of(
    prefix: &Prefix,
    first_from: impl FnOnce(&NodeId) -> Option<NodeId>,
) -> Option<NodeId> {
    let mut lowest = NodeId([0; 32]);
    lowest.0[..prefix.len()].copy_from_slice(prefix);
    first_from(&lowest).filter(|author| author.0.starts_with(prefix))
}

impl Peer {
    /// By how much its round trip is longer than the nearest's, if it is far; otherwise 0.
    fn detour_us(&self, nearest_us: u64) -> u64 {
        let longer_us = self.rtt_us.map(|rtt_us| rtt_us - nearest_us);
        longer_us.filter(|us| *us >= 1_000 * FAR_MS).unwrap_or(0)
    }

    fn tell(&mut self, peer: NodeId, due: &mut Vec<Due>) {
        let (mut words, mut briefs) = (Vec::new(), Vec::new());
        while let Some((author, (height, is_busy))) = self.untold.pop_first() {
            match author.0.first_chunk().filter(|_| is_busy && self.knows == Knows::Trees) {
                Some(prefix) => briefs.push((*prefix, height)),
                None => words.push((author, height)),
            }
        }
        due.extend(words.chunks(MAX_WORD).map(|some| Due::Word(peer, Word(some.to_vec()))));
        let brief = |some: &[_]| Due::Tree(peer, tree::Message::Brief(some.to_vec()));
        due.extend(briefs.chunks(MAX_WORD).map(brief));
    }
}

#[cfg(test)]
mod tests;
