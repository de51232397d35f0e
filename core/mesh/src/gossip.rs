//! Gossip: how a new entry reaches every node.
//!
//! **Small meshes use eager push.** The author sends an entry to every open peer, and each node
//! that receives a new entry forwards it to all other peers. An entry crosses each link at most
//! twice, and reaches all nodes in one hop.
//!
//! **Large meshes use lazy push.** Each node has only a few neighbours (see
//! [`overlay`](crate::overlay)), and with eager push it would receive every entry once per
//! neighbour. Therefore only the author pushes an entry to its neighbours, none of which can have
//! it yet. A node that receives a new entry announces it to its own neighbours (IHAVE, here
//! [`Word`]). A neighbour that is missing the entry requests it from the first announcer only
//! (IWANT, see [`gap`](crate::gap)). Each node thus receives an entry once, whichever nodes fail.
//! As between Bitcoin peers, each hop after the first takes three one-way trips instead of one.
//!
//! **An author that writes repeatedly gets a broadcast [`tree`]**, formed from the paths of those
//! requests, along which its entries are pushed eagerly. IHAVEs still go over all other links, and
//! repair the tree when a link fails. On high-latency links three trips take too long and IHAVEs
//! cross each other: see [`distance`].
//!
//! Entries have sequence numbers in gapless chains, so an IHAVE for one entry covers all earlier
//! ones. Requests are served from the store regardless of age, so this module has no cache and
//! nothing expires. There are no acknowledgements either: anti-entropy ([`crate::sync`]) recovers
//! lost entries.
//!
//! **Dishonest peers.** A false IHAVE costs one request, and a table slot until that request fails.
//! Each peer has its own [`MAX_AHEAD`] slots and cannot take those of others. A peer that
//! repeatedly fails to deliver is graylisted for a while ([`MAX_UNKEPT`]), so that it does not
//! delay requests to other peers.
//!
//! Gossip is for small updates. More than [`MAX_NEWS`] entries at once, as after a bulk import or a
//! transfer, are not pushed. A sync is triggered instead, which finds the difference more cheaply.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedMap;
use quorate_machine::{Cx, NodeId, Time, earliest};
use serde::{Deserialize, Serialize};

use distance::{Deferred, FAR_MS, MANY, MAX_RTT_MS, lateness_us};
use tree::{Arrival, Prefix, Trees};

pub mod distance;
pub mod tree;

/// Maximum number of entries pushed in one step.
pub const MAX_NEWS: usize = 64;
quorate_machine::limit!(pub MAX_NEWS: usize, 1..=8);
/// Maximum number of bytes pushed to each peer in one step.
pub const MAX_NEWS_BYTES: usize = 256 * 1024;
quorate_machine::limit!(pub MAX_NEWS_BYTES: usize, 256..=4_096);
/// Maximum number of chains in one IHAVE ([`Word`]).
pub const MAX_WORD: usize = 1024;
/// Maximum number of chains for which one peer is tracked as being ahead of this node.
pub const MAX_AHEAD: usize = 128;
quorate_machine::limit!(pub MAX_AHEAD: usize, 1..=4);
/// Batching interval for IHAVEs, in milliseconds. The first IHAVE is sent immediately, and later
/// ones are collected for this long.
pub const GATHER_MS: u64 = 10;
/// Maximum random delay of the IHAVE for an entry that arrived through its tree, in milliseconds.
/// Of two nearby nodes, one then learns in time that the other already has the entry.
pub const LINGER_MS: u64 = 40;
/// Number of peers above which a node also gives up links that trees use, since with many trees
/// every link is used by some.
pub const MAX_RELIED: usize = 12;
/// Number of unanswered requests, minus deliveries, after which a peer is graylisted and its IHAVEs
/// are ignored.
pub const MAX_UNKEPT: u32 = 8;
/// Time for which a graylisted peer's IHAVEs are ignored, in milliseconds.
pub const DOUBT_MS: u64 = 60_000;

/// An eager push: new entries, encoded.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct News(pub Vec<Bytes>);

/// An IHAVE announcement: authors, each with the highest sequence number that the sender has.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Word(pub Vec<(NodeId, u64)>);

/// How to propagate a batch of new entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Do nothing, because there are no entries or no recipients.
    Nothing,
    /// Push the entries to these peers.
    Push(Vec<NodeId>, News),
    /// The batch is too large to push, so trigger a sync.
    Sync,
}

/// A gossip action that is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Due {
    /// Send this IHAVE to the given peer.
    Word(NodeId, Word),
    /// Send this tree message to the given peer.
    Tree(NodeId, tree::Message),
    /// Request `author`'s entries up to `to` from the peer `by`.
    Ask {
        /// The chain's author.
        author: NodeId,
        /// The last sequence number to request.
        to: u64,
        /// The peer that announced the entries.
        by: NodeId,
    },
}

/// Gossip statistics for one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerStats {
    /// The number of broadcast trees in which the peer is this node's parent.
    pub parent_of: usize,
    /// The number of broadcast trees in which the peer is this node's child.
    pub child_of: usize,
    /// The number of broken promises: IHAVEs whose entries never arrived. Reported as 0 until the
    /// peer has been graylisted, since occasional failures are normal.
    pub unkept: u64,
}

/// The gossip state of one store: its peers, pending IHAVEs and broadcast trees.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Gossip {
    peers: SortedMap<NodeId, GossipPeer>,
    trees: Trees,
    deferred: Deferred,
    /// The shortest round-trip time to any peer.
    nearest_us: u64,
    /// Whether the mesh has at least [`MANY`] members.
    among_many: bool,
    /// A lower bound on the next time that any peer is due an IHAVE.
    announce_at: Option<Time>,
    /// The end of the current IHAVE batching interval.
    gather_until: Time,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct GossipPeer {
    /// Pending IHAVEs for the peer, by author: the sequence number, and whether the author has a
    /// tree.
    pending_ihaves: SortedMap<NodeId, (u64, bool)>,
    /// When to send the pending IHAVEs.
    announce_at: Option<Time>,
    /// The peer's round-trip time, once measured.
    rtt_us: Option<u64>,
    /// The chains in which the peer is ahead of this node, with its announced sequence numbers.
    ahead: BTreeMap<NodeId, u64>,
    /// The total number of requests that the peer failed to fulfil. `penalty` is that number minus
    /// later deliveries.
    broken_promises: u64,
    penalty: u32,
    graylisted_until: Time,
}

impl Gossip {
    /// Starts gossiping with a peer.
    pub fn open(&mut self, peer: NodeId) {
        self.close(&peer);
        self.peers.insert(peer, GossipPeer::default());
    }

    /// Stops gossiping with a peer.
    pub fn close(&mut self, peer: &NodeId) {
        self.peers.remove(peer);
        self.trees.close(peer);
        self.find_nearest();
    }

    /// Records the round-trip time to `peer`.
    pub fn measured(&mut self, peer: &NodeId, rtt_us: u64) {
        if let Some(it) = self.peers.get_mut(peer) {
            it.rtt_us = Some(rtt_us.min(1_000 * MAX_RTT_MS));
            self.find_nearest();
        }
    }

    /// Sets the number of members. The caller need not count beyond [`MANY`].
    pub fn counted(&mut self, members: usize) {
        self.among_many = members >= MANY;
    }

    /// Decides how to propagate new entries received from `from`.
    #[must_use]
    pub fn plan(&self, entries: Vec<Bytes>, from: NodeId) -> Plan {
        let to: Vec<NodeId> = self.peers.keys().copied().filter(|peer| *peer != from).collect();
        if entries.is_empty() || to.is_empty() {
            Plan::Nothing
        } else if is_few(&entries) {
            Plan::Push(to, News(entries))
        } else {
            Plan::Sync
        }
    }

    /// Handles the growth of `author`'s chain to `height` through entries from `from`. Returns the
    /// peers to push the entries to now, and queues an IHAVE for every other peer that has not
    /// announced them. Nothing is pushed unless the batch is [small](is_few) (`few`).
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
        // An entry that was waiting for a dependency may be from a peer that has since
        // disconnected.
        let (came, is_near) = match self.peers.get_mut(&from) {
            Some(it) => {
                it.penalty = it.penalty.saturating_sub(1);
                (self.trees.on_entry(author, height, from, now), it.detour_us(self.nearest_us) == 0)
            }
            None => (Arrival::Alone, false),
        };
        let soon = self.announce_time(came, cx);
        let crosses = self.among_many && from == author && is_near && came != Arrival::Down;
        let (is_child, mut ahead) = (self.trees.pushes(&author), None);
        for (peer, it) in &mut self.peers {
            let has = it.ahead.get(&author).copied().unwrap_or(0);
            if has > height {
                ahead = ahead.max(Some((has, *peer)));
            } else if has > 0 {
                it.ahead.remove(&author);
            }
            let has_entry = has >= height || *peer == from;
            bug!(who_has_it_is_told => let has_entry = false);
            if has_entry {
                continue;
            }
            let is_far = it.detour_us(self.nearest_us) > 0;
            if few && (is_child(peer) || crosses && is_far) && *peer != author {
                children.push(*peer);
                continue;
            }
            // For an entry that came through a tree, IHAVEs are only a fallback and may be delayed.
            // Otherwise they are the delivery path, and near neighbours need them promptly.
            let may_wait = from != author && (is_far || came == Arrival::Down);
            let late = it.rtt_us.filter(|_| may_wait).and_then(|us| lateness_us(&cx.me, peer, us));
            let at = late.map_or(soon, |us| now.after_us(us).after_ms(LINGER_MS));
            it.pending_ihaves.insert(author, (height, came != Arrival::Alone));
            it.announce_at = earliest(it.announce_at, Some(at));
            self.announce_at = earliest(self.announce_at, it.announce_at);
        }
        drop(is_child);
        match ahead {
            // Keep waiting for the later announced entries, because the parent may die before
            // pushing them.
            Some((has, by)) => drop(self.trees.awaits(author, has, by, now)),
            None => drop(self.deferred.remove(&author)),
        }
        children
    }

    /// Handles an IHAVE from `peer` for `author`'s chain up to `height`, of which this node has
    /// `local_height` entries. Returns whether to request the entries now.
    pub fn told(
        &mut self,
        peer: NodeId,
        (author, height): (NodeId, u64),
        local_height: u64,
        now: Time,
    ) -> bool {
        let Some(it) = self.peers.get_mut(&peer) else { return false };
        if it.pending_ihaves.get(&author).is_some_and(|(untold, _)| *untold <= height) {
            it.pending_ihaves.remove(&author);
            it.announce_at.take_if(|_| it.pending_ihaves.is_empty());
        }
        if height <= local_height {
            return false;
        }
        let full = it.ahead.len() >= MAX_AHEAD::get() && !it.ahead.contains_key(&author);
        bug!(any_word_is_believed => let full = false);
        if full || now < it.graylisted_until {
            return false;
        }
        let is_new = it.ahead.insert(author, height).is_none_or(|before| before < height);
        let detour_us = it.detour_us(self.nearest_us);
        if !is_new || self.trees.awaits(author, height, peer, now) {
            return false;
        }
        // If another peer already has the request, register this one as the fallback without delay.
        let is_first = || self.announcers(&author).all(|(teller, _)| *teller == peer);
        let defers = self.deferred.contains(&author) || detour_us > 0 && is_first();
        if defers {
            self.deferred.defer(author, now.after_us(detour_us / 2));
        }
        !defers
    }

    /// Records that this node has `author`'s chain up to `height` from any source. Sync may have
    /// been faster than the announcing peer.
    pub fn holds(&mut self, author: &NodeId, height: u64) {
        for it in self.peers.values_mut() {
            if it.ahead.get(author).is_some_and(|has| *has <= height) {
                it.ahead.remove(author);
            }
        }
    }

    /// Handles a graft or prune: `peer` starts or stops wanting `author`'s entries pushed to it.
    pub fn branch(&mut self, peer: NodeId, author: &NodeId, grafted: bool) {
        if self.peers.contains_key(&peer) {
            self.trees.branch(author, peer, grafted);
        }
    }

    /// Records that no peer delivered the announced entries of `author`, which counts as a broken
    /// promise of each announcer.
    pub fn in_vain(&mut self, author: &NodeId, now: Time) {
        self.trees.cancel_wait(author);
        for it in self.peers.values_mut() {
            if it.ahead.remove(author).is_some() {
                (it.broken_promises, it.penalty) =
                    (it.broken_promises + 1, MAX_UNKEPT.min(it.penalty + 1));
                bug!(liars_are_asked_on => continue);
                if it.penalty == MAX_UNKEPT {
                    it.graylisted_until = now.after_ms(DOUBT_MS);
                }
            }
        }
    }

    /// Returns the actions that are due now.
    pub fn due(&mut self, now: Time) -> Vec<Due> {
        let mut due = Vec::new();
        self.trees.sweep(now);
        let branches = self.trees.outbox.drain(..).filter(|it| self.peers.contains_key(&it.0));
        due.extend(branches.map(|(peer, message)| Due::Tree(peer, message)));
        while let Some(author) = self.trees.overdue(now) {
            let nearest_us =
                self.announcers(&author).map(|(_, it)| it.detour_us(self.nearest_us)).min();
            self.deferred.defer(author, now.after_us(nearest_us.unwrap_or(0) / 2));
        }
        while let Some(author) = self.deferred.overdue(now) {
            let mut tellers: Vec<(&NodeId, &GossipPeer)> = self.announcers(&author).collect();
            tellers.sort_by_key(|(_, it)| it.rtt_us.unwrap_or(u64::MAX));
            due.extend(tellers.iter().map(|(by, it)| Due::Ask {
                author,
                to: it.ahead[&author],
                by: **by,
            }));
        }
        if self.announce_at.take_if(|at| *at <= now).is_some() {
            for (peer, it) in &mut self.peers {
                if it.announce_at.take_if(|at| *at <= now).is_some()
                    && !it.pending_ihaves.is_empty()
                {
                    self.gather_until = now.after_ms(GATHER_MS);
                    it.flush_ihaves(*peer, &mut due);
                }
                self.announce_at = earliest(self.announce_at, it.announce_at);
            }
        }
        due
    }

    /// Returns when the next action is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        earliest(self.announce_at, earliest(self.trees.deadline(), self.deferred.deadline()))
    }

    /// Returns whether the link to `peer` should be retained even if both ends have enough others.
    /// Closing it would cut a tree and delay the next entry for the whole subtree.
    #[must_use]
    pub fn relies_on(&self, peer: &NodeId) -> bool {
        self.peers.len() <= MAX_RELIED && self.trees.branches(peer) != (0, 0)
    }

    /// Returns the gossip statistics of `peer`.
    #[must_use]
    pub fn standing(&self, peer: &NodeId) -> PeerStats {
        let (parent_of, child_of) = self.trees.branches(peer);
        let doubted = self.peers.get(peer).filter(|it| it.graylisted_until > Time::ZERO);
        let unkept = doubted.map_or(0, |it| it.broken_promises);
        PeerStats { parent_of, child_of, unkept }
    }

    /// Asserts the internal invariants.
    pub fn check(&self) {
        for peer in self.peers.values().filter(|peer| !peer.pending_ihaves.is_empty()) {
            let is_told = self.announce_at.is_some() && self.announce_at <= peer.announce_at;
            assert!(is_told, "a pending IHAVE is not covered by the deadline");
        }
        assert!(
            self.peers.values().all(|peer| peer.ahead.len() <= MAX_AHEAD::get()),
            "a peer has more than MAX_AHEAD tracked chains"
        );
        self.trees.check(|peer| self.peers.contains_key(peer));
    }

    /// Returns when to send the IHAVE for an entry, depending on how it arrived.
    fn announce_time(&self, came: Arrival, cx: Cx) -> Time {
        match came {
            Arrival::Down => {
                let with_others = self.announce_at.filter(|at| *at < cx.now.after_ms(LINGER_MS));
                with_others.unwrap_or(cx.now.after_us(cx.entropy % (1_000 * LINGER_MS)))
            }
            Arrival::Alone | Arrival::Across => self.gather_until.max(cx.now),
        }
    }

    /// Returns the peers that have announced more of `author`'s chain than this node has.
    fn announcers(&self, author: &NodeId) -> impl Iterator<Item = (&NodeId, &GossipPeer)> {
        self.peers.iter().filter(move |(_, it)| it.ahead.contains_key(author))
    }

    fn find_nearest(&mut self) {
        self.nearest_us = self.peers.values().filter_map(|it| it.rtt_us).min().unwrap_or(0);
    }
}

/// Returns whether a batch is small enough to push. A single entry always is, because syncing it
/// would cost as much.
#[must_use]
pub fn is_few(entries: &[Bytes]) -> bool {
    let bytes: usize = entries.iter().map(Bytes::len).sum();
    entries.len() <= 1 || entries.len() <= MAX_NEWS::get() && bytes <= MAX_NEWS_BYTES::get()
}

/// Returns the author whose key starts with `prefix`. `first_from` must return the first known
/// author at or after a given key.
pub fn author_of(
    prefix: &Prefix,
    first_from: impl FnOnce(&NodeId) -> Option<NodeId>,
) -> Option<NodeId> {
    let mut lowest = NodeId([0; 32]);
    lowest.0[..prefix.len()].copy_from_slice(prefix);
    first_from(&lowest).filter(|author| author.0.starts_with(prefix))
}

impl GossipPeer {
    /// Returns how much longer the peer's round trip is than the nearest peer's, or 0 if the peer
    /// is not far.
    fn detour_us(&self, nearest_us: u64) -> u64 {
        let longer_us = self.rtt_us.map(|rtt_us| rtt_us - nearest_us);
        longer_us.filter(|us| *us >= 1_000 * FAR_MS).unwrap_or(0)
    }

    fn flush_ihaves(&mut self, peer: NodeId, due: &mut Vec<Due>) {
        let (mut words, mut briefs) = (Vec::new(), Vec::new());
        while let Some((author, (height, is_busy))) = self.pending_ihaves.pop_first() {
            match author.0.first_chunk().filter(|_| is_busy) {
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
