//! The dial schedule: exponential backoff with jitter, skipping peers that are already linked. This
//! module does no I/O: the host dials and reports the results.
//!
//! A *configured* address, supplied by an operator or the state machine, is dialled until it is
//! removed. An address learned from a peer is *unverified* (hearsay), and any member may lie. An
//! unverified address expires unless a dial succeeds, each peer may supply only a limited number,
//! and they have a separate share of the table and of the concurrent attempts. A false address
//! therefore cannot displace or delay one that is configured or has worked. For the same reason,
//! one address with two different expected nodes makes two entries.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};

/// Maximum number of configured addresses in the dial list. It exceeds the number that a state
/// machine remembers, which leaves space for addresses supplied by an operator.
pub const MAX_DIALS: usize = 2048;

/// Maximum number of configured addresses per peer. If a peer changes its address repeatedly, the
/// address with the most failures is evicted.
const MAX_CONFIGURED_PER_PEER: usize = 8;

/// Maximum number of addresses learned from peers, including those that have since worked.
pub const MAX_HEARSAY: usize = 1024;

/// Maximum number of unverified addresses that one peer may supply.
pub const MAX_HEARSAY_PER_PEER: usize = 64;

/// Time after which an unverified address expires, in milliseconds. A peer may then supply it
/// again.
const UNVERIFIED_EXPIRY_MS: u64 = 3_600_000;

/// Maximum number of concurrent dial attempts.
const MAX_ATTEMPTS: usize = 32;

/// Maximum number of concurrent dial attempts to unverified addresses.
const MAX_UNVERIFIED_ATTEMPTS: usize = MAX_ATTEMPTS / 2;

/// Upper bound on the delay after the first failure, in milliseconds. Each further failure doubles
/// it.
const BACKOFF_MIN_MS: u64 = 200;

/// Maximum backoff delay, in milliseconds. A link that stays up longer than this resets the
/// backoff.
const BACKOFF_MAX_MS: u64 = 30_000;

/// Number of failed dials to a named endpoint before a failure is reported. Peers may open a new
/// store slightly later than this node.
const ROOM_TRIES: u32 = 3;

/// Delay before a configured address is redialled after neither end needs the link, in
/// milliseconds. It is long enough to cause no noticeable load, yet lets a node that has lost all
/// its peers reconnect.
pub const RELEASED_MS: u64 = 600_000;

/// An address to dial and the node that must answer there. If `expected` is `None`, any node is
/// accepted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub addr: String,
    pub expected: Option<NodeId>,
}

/// An address, configured by an operator or the state machine, that is currently unreachable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreached {
    /// The dialled address.
    pub addr: String,
    /// The node that is expected at the address, or that last answered there.
    pub node: Option<NodeId>,
    /// The error from the last attempt.
    pub error: String,
}

/// The dial list: all addresses to keep connected, with their backoff state.
#[derive(Debug, Default)]
pub struct Dials {
    entries: SortedMap<Target, DialEntry>,
    /// Peers that were already reported as unreachable. Tracked separately because a large mesh
    /// redials them long after their entries have been removed.
    warned_of: BTreeSet<NodeId>,
}

#[derive(Debug)]
struct DialEntry {
    origin: Origin,
    /// The node that is expected at this address, or that last answered there.
    known: Option<NodeId>,
    failures: u32,
    /// The last dial or link error. Cleared once a link has stayed up long enough to count as
    /// stable.
    error: Option<String>,
    state: DialState,
}

#[derive(Debug, PartialEq, Eq)]
enum Origin {
    /// Configured by an operator or by the state machine.
    Given,
    /// Learned from a peer, and verified by a successful dial.
    Worked,
    /// Learned from a peer, and not yet verified.
    Hearsay { told_by: NodeId, until: Time },
}

#[derive(Debug, PartialEq, Eq)]
enum DialState {
    Due(Time),
    Trying,
    /// Not dialled until the link to this peer is lost.
    Linked(NodeId),
}

/// The dial list is full: see [`MAX_DIALS`], [`MAX_HEARSAY`] and [`MAX_HEARSAY_PER_PEER`].
#[derive(Debug)]
pub struct TooMany;

impl Dials {
    /// Adds `target` as a configured address. An existing entry keeps its schedule.
    pub fn add(&mut self, target: Target, now: Time) -> Result<(), TooMany> {
        let given = |entry: &DialEntry| entry.origin == Origin::Given;
        if self.entries.get(&target).is_some_and(given) {
            return Ok(());
        }
        self.evict_worst(target.expected);
        if self.count(given) >= MAX_DIALS {
            return Err(TooMany);
        }
        let entry = DialEntry::new(Origin::Given, &target, now);
        self.entries.entry(target).or_insert(entry).origin = Origin::Given;
        Ok(())
    }

    /// Evicts the configured address of `peer` with the most failures, if the peer is at its limit.
    fn evict_worst(&mut self, peer: Option<NodeId>) {
        let of_peer = |(target, entry): &(&Target, &DialEntry)| {
            target.expected == peer && entry.origin == Origin::Given
        };
        if peer.is_none() || self.entries.iter().filter(of_peer).count() < MAX_CONFIGURED_PER_PEER {
            return;
        }
        let idle = self.entries.iter().filter(of_peer).filter(|(_, entry)| entry.due().is_some());
        let worst = idle.max_by_key(|(_, entry)| entry.failures).map(|(target, _)| target.clone());
        worst.and_then(|worst| self.entries.remove(&worst));
    }

    /// Adds `target` as an unverified address that was learned from the peer `told_by`.
    pub fn add_unverified(
        &mut self,
        target: Target,
        told_by: NodeId,
        now: Time,
    ) -> Result<(), TooMany> {
        self.expire(now);
        if self.entries.contains_key(&target) {
            return Ok(());
        }
        let learned = self.count(|entry| entry.origin != Origin::Given);
        let by_peer = |entry: &DialEntry| matches!(entry.origin, Origin::Hearsay { told_by: by, .. } if by == told_by);
        if learned >= MAX_HEARSAY || self.count(by_peer) >= MAX_HEARSAY_PER_PEER {
            return Err(TooMany);
        }
        let until = now.after_ms(UNVERIFIED_EXPIRY_MS);
        let entry = DialEntry::new(Origin::Hearsay { told_by, until }, &target, now);
        self.entries.insert(target, entry);
        Ok(())
    }

    /// Removes all addresses at which `peer` is expected.
    pub fn remove(&mut self, peer: NodeId) {
        self.entries.retain(|target, _| target.expected != Some(peer));
    }

    /// Removes the addresses at which `peer` is expected, and postpones others that led to it,
    /// because neither end needs the link.
    pub fn release(&mut self, peer: NodeId, now: Time) {
        self.remove(peer);
        for entry in self.entries.values_mut().filter(|entry| entry.known == Some(peer)) {
            if entry.state != DialState::Trying {
                entry.failures = 0;
                entry.error = None;
                entry.state = DialState::Due(now.after_ms(RELEASED_MS));
            }
        }
    }

    /// Cancels the backoff of all addresses at which `peer` is expected or last answered.
    pub fn reset_backoff(&mut self, peer: NodeId, now: Time) {
        for entry in self.entries.values_mut().filter(|entry| entry.known == Some(peer)) {
            entry.failures = 0;
            if let DialState::Due(_) = entry.state {
                entry.state = DialState::Due(now);
            }
        }
    }

    /// Returns the next time at which [`due`](Self::due) will return a target.
    pub fn deadline(&self) -> Option<Time> {
        let (all, hearsay) = self.attempts();
        if all >= MAX_ATTEMPTS {
            return None;
        }
        let waits =
            |entry: &&DialEntry| entry.is_unverified() && hearsay >= MAX_UNVERIFIED_ATTEMPTS;
        let due = self.entries.values().filter(|entry| !waits(entry)).filter_map(DialEntry::due);
        due.min()
    }

    /// Returns the targets to dial now, with unverified addresses last. Skips targets whose peer is
    /// already linked.
    pub fn due(&mut self, now: Time, linked: impl Fn(&NodeId) -> bool) -> Vec<Target> {
        self.expire(now);
        let (mut all, mut hearsay) = self.attempts();
        let is_due = |entry: &DialEntry| entry.due().is_some_and(|at| at <= now);
        let mut ready: Vec<_> =
            self.entries.iter_mut().filter(|(_, entry)| is_due(entry)).collect();
        ready.sort_by_key(|(_, entry)| (entry.is_unverified(), entry.due()));
        let mut due = Vec::new();
        for (target, entry) in ready {
            let room =
                all < MAX_ATTEMPTS && (!entry.is_unverified() || hearsay < MAX_UNVERIFIED_ATTEMPTS);
            match entry.known.filter(&linked) {
                Some(peer) => entry.state = DialState::Linked(peer),
                None if room => {
                    all += 1;
                    hearsay += usize::from(entry.is_unverified());
                    entry.state = DialState::Trying;
                    due.push(target.clone());
                }
                None => {}
            }
        }
        due
    }

    /// Returns whether `target` is a configured address with no expected node.
    pub fn is_configured_for_any_node(&self, target: &Target) -> bool {
        let is_given = |entry: &DialEntry| entry.origin == Origin::Given;
        target.expected.is_none() && self.entries.get(target).is_some_and(is_given)
    }

    /// Records that a dial reached `peer`, which is now linked by this connection or another.
    /// Returns false if the address is no longer in the dial list.
    pub fn reached(&mut self, target: &Target, peer: NodeId) -> bool {
        let Some(entry) = self.entries.get_mut(target) else { return false };
        if entry.is_unverified() {
            entry.origin = Origin::Worked;
        }
        entry.known = Some(peer);
        entry.state = DialState::Linked(peer);
        true
    }

    /// Records a failed dial. Returns whether to report it, which is the case for the first failure
    /// of a configured address.
    pub fn failed(&mut self, target: &Target, error: &str, now: Time, chance: u64) -> bool {
        let Some(entry) = self.entries.get_mut(target) else { return false };
        entry.back_off(now, chance);
        if !entry.record_error(target, error) {
            return false;
        }
        if self.warned_of.len() == MAX_DIALS {
            self.warned_of.clear();
        }
        target.expected.is_none_or(|peer| self.warned_of.insert(peer))
    }

    /// Records the `reason` why the link to `peer` was closed. Returns the configured addresses of
    /// that peer for which no error has been reported yet.
    pub fn record_link_error(&mut self, peer: NodeId, reason: &str) -> Vec<String> {
        let matching = self.entries.iter_mut().filter(|(_, entry)| entry.known == Some(peer));
        let news = matching.filter_map(|(target, entry)| {
            entry.record_error(target, reason).then(|| target.addr.clone())
        });
        news.collect()
    }

    /// Returns the configured addresses that are currently failing.
    pub fn unreached(&self) -> Vec<Unreached> {
        let unreached = |(target, entry): (&Target, &DialEntry)| {
            let is_linked = matches!(entry.state, DialState::Linked(_));
            let error =
                entry.error.clone().filter(|_| entry.origin == Origin::Given && !is_linked)?;
            Some(Unreached { addr: target.addr.clone(), node: entry.known, error })
        };
        self.entries.iter().filter_map(unreached).collect()
    }

    /// Returns whether `peer` has at least one address and dials to all of them have failed.
    pub fn is_unreachable(&self, peer: NodeId) -> bool {
        let mut entries =
            self.entries.values().filter(|entry| entry.known == Some(peer)).peekable();
        let has_failed =
            |entry: &DialEntry| entry.failures > 0 && entry.state != DialState::Linked(peer);
        entries.peek().is_some() && entries.all(has_failed)
    }

    /// Schedules redials after the link to `peer`, which was up from `since`, has been lost.
    pub fn lost(&mut self, peer: NodeId, since: Time, now: Time, chance: u64) {
        let stable = now.since_us(since) > BACKOFF_MAX_MS * 1_000;
        if stable {
            self.warned_of.remove(&peer);
        }
        for entry in self.entries.values_mut() {
            if entry.state == DialState::Linked(peer) {
                if stable {
                    entry.failures = 0;
                    entry.error = None;
                }
                entry.back_off(now, chance);
            }
        }
    }

    /// Removes unverified addresses that have expired.
    fn expire(&mut self, now: Time) {
        self.entries.retain(|_, entry| {
            let over = matches!(entry.origin, Origin::Hearsay { until, .. } if until <= now);
            !over || entry.state == DialState::Trying
        });
    }

    /// Returns the number of dials in progress, and how many of them are to unverified addresses.
    fn attempts(&self) -> (usize, usize) {
        let trying = |entry: &DialEntry| entry.state == DialState::Trying;
        (self.count(trying), self.count(|entry| trying(entry) && entry.is_unverified()))
    }

    fn count(&self, wanted: impl Fn(&DialEntry) -> bool) -> usize {
        self.entries.values().filter(|entry| wanted(entry)).count()
    }
}

impl DialEntry {
    fn new(origin: Origin, target: &Target, now: Time) -> Self {
        Self {
            origin,
            known: target.expected,
            failures: 0,
            error: None,
            state: DialState::Due(now),
        }
    }

    /// Records the error that prevented a link. Returns whether to report it.
    fn record_error(&mut self, target: &Target, error: &str) -> bool {
        if target.addr.contains('/') && self.failures < ROOM_TRIES {
            return false;
        }
        let before = self.error.replace(error.to_owned());
        before.is_none() && self.origin == Origin::Given
    }

    fn is_unverified(&self) -> bool {
        matches!(self.origin, Origin::Hearsay { .. })
    }

    fn due(&self) -> Option<Time> {
        match self.state {
            DialState::Due(at) => Some(at),
            _ => None,
        }
    }

    fn back_off(&mut self, now: Time, chance: u64) {
        let pause_ms = backoff_ms(BACKOFF_MIN_MS..=BACKOFF_MAX_MS, self.failures, chance);
        self.failures = self.failures.saturating_add(1);
        self.state = DialState::Due(now.after_ms(pause_ms));
    }
}

/// Returns a backoff delay with jitter, in milliseconds. The nominal delay is the start of
/// `bounds`, doubled for each of the earlier `failures` and capped at the end of `bounds`. The
/// result is between half the nominal delay and all of it.
pub fn backoff_ms(bounds: RangeInclusive<u64>, failures: u32, chance: u64) -> u64 {
    let half = (bounds.start() << failures.min(16)).min(*bounds.end()) / 2;
    half + chance % (half + 1)
}

#[cfg(test)]
mod tests;
