//! The state of one blob's fetch: the pending parts, their readers, and the known providers.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{NodeId, Time};
use quorate_store::hash::Hash;

use super::layout::{Part, Shape};
use super::{ASKED, FIND_MS, LINGER_MS, MAX_READERS, MAX_WANTED, PATIENCE_MS, RETURN_MS, SEEK_MS};

/// The fetch of one blob. It lingers briefly after the last reader was served, to remember the
/// blob's providers.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Fetch {
    pub(super) shape: Shape,
    /// The pending parts, keyed by request sequence number.
    wanted: SortedMap<u64, PendingPart>,
    peers: SortedMap<NodeId, FindReply>,
    /// The peer from which parts are currently requested.
    provider: Option<NodeId>,
    /// The deadline for finding a provider. If no part is pending, the time at which this fetch is
    /// dropped.
    until: Time,
    /// Set if new connections may be opened for this fetch: the time of the next search, and
    /// whether there has been a search since the last part arrived.
    search: Option<(Time, bool)>,
}

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct PendingPart {
    part: Part,
    expected: Vec<Hash>,
    readers: SortedSet<u64>,
    /// The peer from which the part was requested, and the time of the request.
    asked: Option<(NodeId, Time)>,
    /// The providers that reported this part as missing.
    missing_at: BTreeSet<NodeId>,
}

/// A peer's reply to the query whether it has the blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
enum FindReply {
    /// No reply yet. The query times out at this time.
    Nothing(Time),
    /// The peer has the blob. Holds its latency at the time of the reply, in microseconds.
    Yes(u64),
    /// The peer does not have the blob, or failed to deliver it.
    No,
}

impl Fetch {
    pub(super) fn new(shape: Shape, now: Time) -> Fetch {
        let (wanted, peers) = (SortedMap::new(), SortedMap::new());
        Fetch {
            shape,
            wanted,
            peers,
            provider: None,
            until: now.after_ms(PATIENCE_MS),
            search: None,
        }
    }

    /// Registers a reader for a part. Returns `false` if a limit has been reached.
    pub(super) fn want(
        &mut self,
        (number, now): (u64, Time),
        reader: u64,
        part: Part,
        expected: Vec<Hash>,
    ) -> bool {
        if let Some(wanted) = self.wanted.values_mut().find(|wanted| wanted.part == part) {
            return wanted.readers.len() < MAX_READERS::get() && {
                wanted.readers.insert(reader);
                true
            };
        }
        if self.wanted.len() >= MAX_WANTED::get() {
            return false;
        }
        if self.wanted.is_empty() {
            self.until = now.after_ms(PATIENCE_MS);
        }
        let readers = SortedSet::from([reader]);
        let lacked_by = BTreeSet::new();
        self.wanted.insert(
            number,
            PendingPart { part, expected, readers, asked: None, missing_at: lacked_by },
        );
        true
    }

    /// Cancels a reader's requests. A part in flight that no other reader needs is discarded on
    /// arrival.
    pub(super) fn leave(&mut self, reader: u64, now: Time) {
        // Otherwise readers of other blobs would keep this fetch alive, including outdated negative
        // replies.
        if self.is_idle() {
            return;
        }
        for wanted in self.wanted.values_mut() {
            bug!(fetches_belong_to_the_first => if wanted.readers.first() == Some(&reader) {
                wanted.readers.clear();
            });
            wanted.readers.remove(&reader);
        }
        self.wanted.retain(|_, wanted| !wanted.readers.is_empty());
        self.linger(now);
    }

    fn linger(&mut self, now: Time) {
        if self.wanted.is_empty() {
            self.until = now.after_ms(LINGER_MS);
        }
    }

    /// Returns whether no part is pending.
    pub(super) fn is_idle(&self) -> bool {
        self.wanted.is_empty()
    }

    /// Returns whether the fetch is idle and has expired.
    pub(super) fn is_over(&self, now: Time) -> bool {
        self.is_idle() && self.until <= now
    }

    /// Records that a peer with the latency `delay_us` has the blob.
    pub(super) fn add_provider(&mut self, peer: NodeId, delay_us: u64) {
        self.peers.insert(peer, FindReply::Yes(delay_us));
        self.provider.get_or_insert(peer);
    }

    /// Records that a peer does not have the blob, or failed to deliver it.
    pub(super) fn exclude_peer(&mut self, peer: NodeId, now: Time) {
        self.peers.insert(peer, FindReply::No);
        self.release_peer(&peer, now);
    }

    /// Returns the provider with the lowest latency among those that `is_eligible` accepts.
    fn quickest(&self, is_eligible: impl Fn(&NodeId) -> bool) -> Option<NodeId> {
        let have = self.peers.iter().filter_map(|(peer, reply)| match reply {
            FindReply::Yes(delay_us) if is_eligible(peer) => Some((*delay_us, *peer)),
            _ => None,
        });
        have.min().map(|(_, peer)| peer)
    }

    /// Records that a peer does not have a part requested from it. It may still have all other
    /// parts.
    pub(super) fn on_part_missing(&mut self, peer: NodeId, part: Part) {
        for wanted in self.wanted.values_mut().filter(|wanted| wanted.part == part) {
            if wanted.asked.take_if(|(target, _)| *target == peer).is_some() {
                wanted.missing_at.insert(peer);
            }
        }
    }

    /// Switches to another provider if the current one is missing the oldest unrequested part.
    pub(super) fn choose(&mut self, now: Time) {
        let Some(first) = self.wanted.values().find(|wanted| wanted.asked.is_none()) else {
            return;
        };
        if self.provider.is_some_and(|provider| !first.missing_at.contains(&provider)) {
            return;
        }
        let next = self.quickest(|peer| !first.missing_at.contains(peer));
        if core::mem::replace(&mut self.provider, next).is_some() && next.is_none() {
            self.until = now.after_ms(RETURN_MS);
        }
    }

    /// Discards all state about a peer, because it has connected or disconnected.
    pub(super) fn forget(&mut self, peer: &NodeId, now: Time) {
        self.peers.remove(peer);
        for wanted in self.wanted.values_mut() {
            wanted.missing_at.remove(peer);
        }
        self.release_peer(peer, now);
    }

    /// Stops using a peer and releases its outstanding requests. If there is no other provider,
    /// allows time for the peer to return.
    fn release_peer(&mut self, peer: &NodeId, now: Time) {
        for wanted in self.wanted.values_mut() {
            bug!(former_providers_owe_for_ever => if self.provider != Some(*peer) { break });
            wanted.asked.take_if(|(target, _)| target == peer);
        }
        if self.provider.take_if(|provider| provider == peer).is_some() {
            self.provider = self.quickest(|_| true);
            if !self.is_idle() {
                self.until = now.after_ms(RETURN_MS);
            }
        }
    }

    /// Returns the peers to query for the blob now. `linked` yields the connected peers with their
    /// latencies.
    pub(super) fn peers_to_query(
        &mut self,
        now: Time,
        linked: impl Iterator<Item = (u64, NodeId)>,
    ) -> Vec<NodeId> {
        for reply in self.peers.values_mut() {
            if matches!(reply, FindReply::Nothing(until) if *until <= now) {
                *reply = FindReply::No;
            }
        }
        if self.provider.is_some() || self.is_idle() {
            return Vec::new();
        }
        let silent =
            self.peers.values().filter(|reply| matches!(reply, FindReply::Nothing(_))).count();
        bug!(only_the_first_few_are_asked => let silent = self.peers.len());
        let unasked: SortedSet<(u64, NodeId)> =
            linked.filter(|(_, peer)| !self.peers.contains_key(peer)).collect();
        let targets: Vec<NodeId> =
            unasked.into_iter().take(ASKED.saturating_sub(silent)).map(|(_, peer)| peer).collect();
        let until = now.after_ms(FIND_MS);
        self.peers.extend(targets.iter().map(|peer| (*peer, FindReply::Nothing(until))));
        targets
    }

    pub(super) fn enable_search(&mut self, now: Time) {
        self.search.get_or_insert((now, false));
    }

    /// Returns whether all connected peers have been queried without finding a provider.
    fn is_stuck(&self) -> bool {
        let waits = self.peers.values().any(|reply| matches!(reply, FindReply::Nothing(_)));
        !self.is_idle() && self.provider.is_none() && !waits
    }

    pub(super) fn is_sought(&self) -> bool {
        self.search.is_some_and(|(_, was)| was) && self.provider.is_none() && !self.is_idle()
    }

    /// Returns `Some` if a search for unconnected providers is due. The value is `true` for a
    /// retry.
    pub(super) fn poll_search(&mut self, now: Time) -> Option<bool> {
        let (_, again) = self.search.filter(|(at, _)| *at <= now && self.is_stuck())?;
        self.search = Some((now.after_ms(SEEK_MS), true));
        if !again {
            self.until = now.after_ms(RETURN_MS);
        }
        Some(again)
    }

    /// Returns whether no provider was found before the deadline.
    pub(super) fn has_timed_out(&self, now: Time) -> bool {
        self.is_stuck() && self.until <= now
    }

    /// Abandons the fetch: drops all pending parts and expires it immediately.
    pub(super) fn give_up(&mut self) {
        self.wanted.clear();
        self.until = Time::ZERO;
    }

    /// Returns the number of peers queried.
    pub(super) fn asked(&self) -> usize {
        self.peers.len()
    }

    /// Returns the peer from which parts are currently requested.
    pub(super) fn provider(&self) -> Option<NodeId> {
        self.provider
    }

    /// Returns all waiting readers.
    pub(super) fn readers(&self) -> Vec<u64> {
        let readers = self.wanted.values().flat_map(|wanted| &wanted.readers);
        readers.copied().collect::<SortedSet<u64>>().into_iter().collect()
    }

    /// Returns the sequence number of the oldest unrequested part, unless `peer` reported that part
    /// as missing.
    pub(super) fn next(&self, peer: &NodeId) -> Option<u64> {
        let mut unasked = self.wanted.iter().filter(|(_, wanted)| wanted.asked.is_none());
        let (number, wanted) = unasked.next()?;
        (!wanted.missing_at.contains(peer)).then_some(*number)
    }

    /// Marks the part with this sequence number as requested from `peer`.
    pub(super) fn ask(&mut self, number: u64, peer: NodeId, now: Time) -> Option<Part> {
        let wanted = self.wanted.get_mut(&number)?;
        wanted.asked = Some((peer, now));
        Some(wanted.part)
    }

    /// Returns the number of requests outstanding at `peer`.
    pub(super) fn outstanding(&self, peer: &NodeId) -> usize {
        let requested = self.wanted.values().filter_map(|wanted| wanted.asked);
        requested.filter(|(requested, _)| requested == peer).count()
    }

    /// If `part` is outstanding at `peer`, returns the time of the request and the hashes that
    /// verify the part.
    pub(super) fn outstanding_request(&self, peer: &NodeId, part: Part) -> Option<(Time, &[Hash])> {
        let mut wanted = self.wanted.values().filter(|wanted| wanted.part == part);
        wanted.find_map(|wanted| {
            let (_, since) = wanted.asked.filter(|(target, _)| target == peer)?;
            Some((since, &wanted.expected[..]))
        })
    }

    /// Removes a received part from the pending set and returns its readers.
    pub(super) fn complete_part(&mut self, part: Part, now: Time) -> Vec<u64> {
        let number = self.wanted.iter().find(|(_, wanted)| wanted.part == part);
        let Some(number) = number.map(|(number, _)| *number) else { return Vec::new() };
        let readers = self.wanted.remove(&number).map_or_default(|wanted| wanted.readers);
        self.search = self.search.map(|_| (now, false));
        self.linger(now);
        readers.into_iter().collect()
    }

    /// Returns the time of this fetch's next timeout.
    pub(super) fn deadline(&self) -> Option<Time> {
        if self.is_idle() {
            return Some(self.until);
        }
        if self.provider.is_some() {
            return None;
        }
        let silent = self.peers.values().filter_map(|reply| match reply {
            FindReply::Nothing(until) => Some(*until),
            FindReply::Yes(_) | FindReply::No => None,
        });
        silent.min().or(Some(self.search.map_or(self.until, |(at, _)| at.min(self.until))))
    }

    pub(super) fn check(&self) {
        assert!(self.wanted.len() <= MAX_WANTED::get());
        for wanted in self.wanted.values() {
            assert!(!wanted.readers.is_empty(), "every pending part has a reader");
            assert!(wanted.readers.len() <= MAX_READERS::get());
        }
    }
}
