//! The dial schedule: exponential backoff with jitter, skipping peers that are already linked. This
//! module does no I/O: the host dials and reports the results.
//!
//! A *configured* address, supplied by an operator or the state machine, is dialled until it is
//! removed. An address learned from a peer is *unverified* (hearsay), and any member may lie. An
//! unverified address expires unless a dial succeeds, each peer may supply only a limited number,
//! and they have a separate share of the table and of the concurrent attempts. A false address
//! therefore cannot displace or delay one that is configured or has worked. For the same reason,
//! one address with two different expected nodes makes two entries.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};

use crate::net::metrics::Unreached;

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
pub(crate) struct Target {
    pub(crate) addr: String,
    pub(crate) expected: Option<NodeId>,
}

/// The dial list: all addresses to keep connected, with their backoff state.
#[derive(Debug, Default)]
pub(crate) struct Dials {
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
pub(crate) struct TooMany;

impl Dials {
    /// Adds `target` as a configured address. An existing entry keeps its schedule.
    pub(crate) fn add(&mut self, target: Target, now: Time) -> Result<(), TooMany> {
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
    pub(crate) fn add_unverified(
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
    pub(crate) fn remove(&mut self, peer: NodeId) {
        self.entries.retain(|target, _| target.expected != Some(peer));
    }

    /// Removes the addresses at which `peer` is expected, and postpones others that led to it,
    /// because neither end needs the link.
    pub(crate) fn release(&mut self, peer: NodeId, now: Time) {
        self.remove(peer);
        for entry in self.entries.values_mut().filter(|entry| entry.known == Some(peer)) {
            if entry.state != DialState::Trying {
                (entry.failures, entry.error) = (0, None);
                entry.state = DialState::Due(now.after_ms(RELEASED_MS));
            }
        }
    }

    /// Cancels the backoff of all addresses at which `peer` is expected or last answered.
    pub(crate) fn reset_backoff(&mut self, peer: NodeId, now: Time) {
        for entry in self.entries.values_mut().filter(|entry| entry.known == Some(peer)) {
            entry.failures = 0;
            if let DialState::Due(_) = entry.state {
                entry.state = DialState::Due(now);
            }
        }
    }

    /// Returns the next time at which [`due`](Self::due) will return a target.
    pub(crate) fn next(&self) -> Option<Time> {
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
    pub(crate) fn due(&mut self, now: Time, linked: impl Fn(&NodeId) -> bool) -> Vec<Target> {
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
    pub(crate) fn is_configured_for_any_node(&self, target: &Target) -> bool {
        let is_given = |entry: &DialEntry| entry.origin == Origin::Given;
        target.expected.is_none() && self.entries.get(target).is_some_and(is_given)
    }

    /// Records that a dial reached `peer`, which is now linked by this connection or another.
    /// Returns false if the address is no longer in the dial list.
    pub(crate) fn reached(&mut self, target: &Target, peer: NodeId) -> bool {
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
    pub(crate) fn failed(&mut self, target: &Target, error: &str, now: Time, chance: u64) -> bool {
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
    pub(crate) fn record_link_error(&mut self, peer: NodeId, reason: &str) -> Vec<String> {
        let matching = self.entries.iter_mut().filter(|(_, entry)| entry.known == Some(peer));
        let news = matching.filter_map(|(target, entry)| {
            entry.record_error(target, reason).then(|| target.addr.clone())
        });
        news.collect()
    }

    /// Returns the configured addresses that are currently failing.
    pub(crate) fn unreached(&self) -> Vec<Unreached> {
        let unreached = |(target, entry): (&Target, &DialEntry)| {
            let is_linked = matches!(entry.state, DialState::Linked(_));
            let error =
                entry.error.clone().filter(|_| entry.origin == Origin::Given && !is_linked)?;
            Some(Unreached { addr: target.addr.clone(), node: entry.known, error })
        };
        self.entries.iter().filter_map(unreached).collect()
    }

    /// Returns whether `peer` has at least one address and dials to all of them have failed.
    pub(crate) fn is_unreachable(&self, peer: NodeId) -> bool {
        let mut entries =
            self.entries.values().filter(|entry| entry.known == Some(peer)).peekable();
        let has_failed =
            |entry: &DialEntry| entry.failures > 0 && entry.state != DialState::Linked(peer);
        entries.peek().is_some() && entries.all(has_failed)
    }

    /// Schedules redials after the link to `peer`, which was up from `since`, has been lost.
    pub(crate) fn lost(&mut self, peer: NodeId, since: Time, now: Time, chance: u64) {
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
        let (peer, state) = (target.expected, DialState::Due(now));
        Self { origin, known: peer, failures: 0, error: None, state }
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
pub(crate) fn backoff_ms(bounds: RangeInclusive<u64>, failures: u32, chance: u64) -> u64 {
    let half = (bounds.start() << failures.min(16)).min(*bounds.end()) / 2;
    half + chance % (half + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId([1; 32]);
    const LIAR: NodeId = NodeId([6; 32]);

    fn anyone(addr: &str) -> Target {
        Target { addr: addr.into(), expected: None }
    }

    fn only(addr: &str, node: NodeId) -> Target {
        Target { addr: addr.into(), expected: Some(node) }
    }

    /// Adds `count` false addresses from the peer `told_by`. Returns how many were accepted.
    fn lie(dials: &mut Dials, told_by: u8, count: usize, now: Time) -> usize {
        let lies = (0..count).map(|n| only(&format!("{told_by}-{n}"), PEER));
        lies.filter(|lie| dials.add_unverified(lie.clone(), NodeId([told_by; 32]), now).is_ok())
            .count()
    }

    fn dials(addr: &str) -> Dials {
        let mut dials = Dials::default();
        dials.add(anyone(addr), Time::ZERO).unwrap();
        assert_eq!(dials.due(Time::ZERO, |_| false), [anyone(addr)]);
        dials
    }

    #[test]
    fn failures_wait_longer_and_longer_up_to_a_bound() {
        let mut dials = dials("a");
        let (mut now, mut last) = (Time::ZERO, 0);
        for _ in 0..40 {
            dials.failed(&anyone("a"), "gone", now, u64::MAX / 7);
            let at = dials.next().unwrap();
            let pause = at.since_us(now);
            assert!((BACKOFF_MIN_MS * 500..=BACKOFF_MAX_MS * 1_000).contains(&pause), "{pause}");
            assert!(pause * 2 >= last, "{pause} after {last}");
            assert!(
                dials.due(Time(at.0 - 1), |_| false).is_empty(),
                "the address should not be due yet"
            );
            assert_eq!(dials.due(at, |_| false).len(), 1);
            (now, last) = (at, pause);
        }
        assert!(last >= BACKOFF_MAX_MS * 500, "the backoff grew only to {last}");
        dials.failed(&anyone("a"), "gone", now, 0);
        dials.reset_backoff(PEER, now);
        assert!(dials.next().unwrap() > now, "the node at this address is not known yet");
        dials.reached(&anyone("a"), PEER);
        dials.lost(PEER, now, now, 0);
        dials.reset_backoff(PEER, now);
        assert_eq!(dials.next(), Some(now));
    }

    #[test]
    fn a_linked_peer_is_not_dialled_until_its_link_is_lost() {
        let mut dials = dials("a");
        assert!(dials.reached(&anyone("a"), PEER));
        assert_eq!(dials.next(), None);
        dials.lost(NodeId([2; 32]), Time::ZERO, Time(5), 0);
        assert_eq!(dials.next(), None, "losing another peer's link should have no effect");
        dials.lost(PEER, Time::ZERO, Time(5), 0);
        let at = dials.next().unwrap();
        assert!(
            dials.due(at, |peer| *peer == PEER).is_empty(),
            "the peer has already connected inbound"
        );
        assert_eq!(dials.next(), None);
    }

    #[test]
    fn a_peer_is_unreachable_once_every_address_has_failed() {
        let mut dials = Dials::default();
        assert!(!dials.is_unreachable(PEER), "the peer has no known address");
        for addr in ["a", "b"] {
            dials.add(only(addr, PEER), Time::ZERO).unwrap();
        }
        assert_eq!(dials.due(Time::ZERO, |_| false).len(), 2);
        dials.failed(&only("a", PEER), "gone", Time::ZERO, 0);
        assert!(!dials.is_unreachable(PEER), "the peer may still answer at its other address");
        dials.failed(&only("b", PEER), "gone", Time::ZERO, 0);
        assert!(dials.is_unreachable(PEER));
        dials.reached(&only("b", PEER), PEER);
        assert!(!dials.is_unreachable(PEER));
    }

    #[test]
    fn a_released_peer_is_redialled_after_a_delay() {
        let mut dials = dials("a");
        dials.reached(&anyone("a"), PEER);
        dials.add(only("b", PEER), Time::ZERO).unwrap();
        dials.lost(PEER, Time::ZERO, Time::ZERO, 0);
        dials.release(PEER, Time::ZERO);
        assert_eq!(dials.next(), Some(Time::ZERO.after_ms(RELEASED_MS)));
        assert_eq!(dials.due(Time::ZERO.after_ms(RELEASED_MS), |_| false), [anyone("a")]);
        assert!(
            dials.unreached().is_empty(),
            "a released address should not be reported as failing"
        );
    }

    #[test]
    fn addresses_and_attempts_are_bounded() {
        let mut dials = Dials::default();
        for n in 0..MAX_DIALS {
            dials.add(anyone(&format!("a{n}")), Time::ZERO).unwrap();
        }
        assert!(dials.add(anyone("one more"), Time::ZERO).is_err());
        let due = dials.due(Time::ZERO, |_| false);
        assert_eq!(due.len(), MAX_ATTEMPTS);
        assert_eq!(dials.next(), None, "no new attempt should start until one ends");
        dials.failed(&due[0], "gone", Time::ZERO, 0);
        assert_eq!(dials.due(Time::ZERO, |_| false).len(), 1);
    }

    #[test]
    fn the_failing_address_of_a_moving_peer_is_evicted() {
        let mut dials = Dials::default();
        for n in 0..MAX_CONFIGURED_PER_PEER {
            dials.add(only(&format!("a{n}"), PEER), Time::ZERO).unwrap();
        }
        dials.due(Time::ZERO, |_| false);
        dials.failed(&only("a3", PEER), "gone", Time::ZERO, 0);
        dials.add(only("new", PEER), Time::ZERO).unwrap();
        assert!(!dials.reached(&only("a3", PEER), PEER));
        assert!(dials.reached(&only("a4", PEER), PEER) && dials.reached(&only("new", PEER), PEER));
    }

    #[test]
    fn a_dial_error_is_reported_once_until_a_link_is_stable() {
        let mut dials = dials("a");
        let a = anyone("a");
        let last_error = |dials: &Dials| dials.unreached().pop().map(|one| one.error);
        assert!(dials.failed(&a, "refused", Time::ZERO, 0));
        assert!(!dials.failed(&a, "silent", Time::ZERO, 0));
        assert_eq!(last_error(&dials).as_deref(), Some("silent"));
        // The peer answers, but then rejects this node.
        dials.reached(&a, PEER);
        assert_eq!(last_error(&dials), None);
        dials.lost(PEER, Time::ZERO, Time(5), 0);
        assert!(dials.record_link_error(PEER, "another mesh").is_empty());
        assert_eq!(last_error(&dials).as_deref(), Some("another mesh"));
        dials.reached(&a, PEER);
        dials.lost(PEER, Time::ZERO, Time::ZERO.after_ms(2 * BACKOFF_MAX_MS), 0);
        assert_eq!(last_error(&dials), None);
        assert_eq!(dials.record_link_error(PEER, "dead"), ["a"]);
        // Failures of unverified addresses are not reported.
        dials.add_unverified(only("b", LIAR), PEER, Time::ZERO).unwrap();
        assert!(!dials.failed(&only("b", LIAR), "refused", Time::ZERO, 0));
    }

    #[test]
    fn a_removed_peer_is_forgotten_wherever_it_was_expected() {
        let mut dials = Dials::default();
        dials.add(only("a", PEER), Time::ZERO).unwrap();
        dials.add_unverified(only("b", PEER), LIAR, Time::ZERO).unwrap();
        dials.add(only("b", LIAR), Time::ZERO).unwrap();
        assert_eq!(dials.due(Time::ZERO, |_| false).len(), 3);
        dials.remove(PEER);
        dials.lost(PEER, Time::ZERO, Time(5), 0);
        assert_eq!(dials.next(), None);
        // An attempt that was in progress completes after the removal.
        assert!(!dials.reached(&only("a", PEER), PEER));
        dials.failed(&only("b", PEER), "gone", Time(5), 0);
        assert_eq!(dials.next(), None);
        assert!(
            dials.reached(&only("b", LIAR), LIAR),
            "another peer is still expected at this address"
        );
    }

    #[test]
    fn unverified_addresses_do_not_displace_configured_or_verified_ones() {
        let mut dials = dials("a");
        assert!(dials.reached(&anyone("a"), PEER));
        dials.add_unverified(only("a", LIAR), LIAR, Time::ZERO).unwrap();
        dials.add_unverified(only("true", PEER), LIAR, Time::ZERO).unwrap();
        assert_eq!(dials.due(Time::ZERO, |_| false).len(), 2);
        assert!(dials.reached(&only("true", PEER), PEER));
        // Fill the table with false addresses.
        let accepted: usize = (10..100).map(|liar| lie(&mut dials, liar, 100, Time::ZERO)).sum();
        assert_eq!(accepted, MAX_HEARSAY - 2);
        assert!(dials.add_unverified(only("b", PEER), LIAR, Time::ZERO).is_err());
        dials.add(anyone("later"), Time::ZERO).unwrap();
        assert_eq!(
            dials.due(Time::ZERO, |_| false)[0],
            anyone("later"),
            "configured addresses should be dialled first"
        );
        dials.lost(PEER, Time::ZERO, Time::ZERO, 0);
        let later = dials.due(Time(BACKOFF_MIN_MS * 1_000), |_| false);
        assert_eq!(
            later,
            [anyone("a"), only("true", PEER)],
            "pending attempts to false addresses should not delay these"
        );
    }

    #[test]
    fn unverified_addresses_are_limited_per_peer_and_expire() {
        let mut dials = Dials::default();
        assert_eq!(lie(&mut dials, 6, 100, Time::ZERO), MAX_HEARSAY_PER_PEER);
        assert_eq!(lie(&mut dials, 7, 1, Time::ZERO), 1, "each peer should have its own quota");
        let tried = dials.due(Time::ZERO, |_| false);
        assert_eq!(tried.len(), MAX_UNVERIFIED_ATTEMPTS);
        assert_eq!(
            dials.next(),
            None,
            "no unverified address should be dialled until an attempt ends"
        );
        assert!(dials.reached(&tried[0], PEER));
        assert_eq!(
            lie(&mut dials, 6, 1, Time::ZERO),
            1,
            "a known address should be accepted again"
        );
        let over = Time::ZERO.after_ms(UNVERIFIED_EXPIRY_MS);
        for target in &tried[1..] {
            dials.failed(target, "gone", over, 0);
        }
        assert!(dials.due(over, |_| false).is_empty(), "unverified addresses should have expired");
        dials.lost(PEER, Time::ZERO, over, 0);
        let again = dials.due(over.after_ms(BACKOFF_MIN_MS), |_| false);
        assert_eq!(again, tried[..1], "a verified address should not expire");
    }

    #[test]
    fn an_unverified_address_that_is_also_configured_does_not_expire() {
        let mut dials = Dials::default();
        dials.add_unverified(only("a", PEER), LIAR, Time::ZERO).unwrap();
        dials.add(only("a", PEER), Time::ZERO).unwrap();
        let over = Time::ZERO.after_ms(UNVERIFIED_EXPIRY_MS);
        assert_eq!(dials.due(over, |_| false), [only("a", PEER)]);
    }
}
