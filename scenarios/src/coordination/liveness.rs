//! Bounded-time liveness checks, for runs whose only faults are crashes and partitions:
//!
//! - Once a majority of voters, all with data, is running and connected, a leader is elected within
//!   a few election timeouts, whatever failed before.
//! - Requests to those voters are then answered within a similar time.
//! - A candidate that is granted a lock learns of it within a similar time.
//! - While leases exist the log's clock advances even without renewals, because the next leader
//!   counts from it.

use quorate_core::client::Stage;
use quorate_core::cluster::{BEAT_MS, REPEAT_MS};
use quorate_core::log::Members;
use quorate_core::machine::sorted::SortedMap;
use quorate_sim::{SimTime, View, ms};

use super::checks::{contenders, leaders};
use super::{ClusterNode, Coordination};

/// Interval between checks.
const EVERY_US: u64 = ms(20);
/// Number of election timeouts that an election may take.
const ELECTIONS: u64 = 6;
/// Number of election timeouts that anything other than an election may take.
const TIMEOUTS: u64 = 3;

/// Tracks a connected majority of voters and its leader.
#[derive(Clone, Debug, Default)]
pub(super) struct Liveness {
    next: SimTime,
    /// The connected voters, each with its crash count.
    group: Vec<(usize, u32)>,
    since: SimTime,
    /// The leader and its crash count. `led_since` is when that changed, and `led` when a leader
    /// was last seen.
    leader: Option<(usize, u32)>,
    led_since: SimTime,
    led: SimTime,
    /// The leader's revision, and since when it has been unchanged while leases exist.
    told: (u64, SimTime),
    /// When each grant was first seen.
    granted: SortedMap<u64, SimTime>,
}

impl Coordination {
    /// Checks that a connected majority elects a leader in time.
    pub(super) fn late(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let (now, election_us) = (view.now(), self.timing.election_us);
        let Some(soon) = self.soon.as_mut().filter(|soon| soon.next <= now) else { return Ok(()) };
        soon.next = now.after_us(EVERY_US);
        let group = together(&soon.group, view);
        if group != soon.group {
            (soon.group, soon.since) = (group, now);
        }
        let leader = leaders(view).first().map(|node| (*node, view.deaths(*node)));
        if leader.is_some() {
            soon.led = now;
        }
        if leader != soon.leader {
            (soon.leader, soon.led_since) = (leader, now);
        }
        let since = soon.since.max(soon.led);
        if soon.group.is_empty() || now < since.after_us(ELECTIONS * election_us) {
            return Ok(());
        }
        Err(format!(
            "a connected majority must elect a leader within {ELECTIONS} election timeouts: no \
             leader since {since:?}, although the (node, crash count) pairs {:?} are connected",
            soon.group
        ))
    }

    /// Checks that candidates learn of their grants in time, and that the log's clock advances.
    pub(super) fn heard(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let (now, election_us) = (view.now(), self.timing.election_us);
        let Some(stable_at) = self.settled() else { return Ok(()) };
        let Some(soon) = self.soon.as_mut().filter(|soon| soon.next == now.after_us(EVERY_US))
        else {
            return Ok(());
        };
        view.mark("stable majority");
        let registry =
            soon.leader.and_then(|(node, _)| Some(view.machine(node)?.cluster.registry()));
        let revision =
            registry.filter(|it| it.next_deadline_ms().is_some()).map(|it| it.revision());
        if revision != Some(soon.told.0) {
            soon.told = (revision.unwrap_or(0), now);
        }
        let since = soon.told.1.max(stable_at);
        if since.after_us(ms(BEAT_MS) + election_us) < now {
            return Err(format!(
                "the log's clock must advance while leases exist: it has not advanced since {since:?}"
            ));
        }
        for (name, lease, token) in self.agreed.now().holders() {
            let since = (*soon.granted.entry(token).or_insert(now)).max(stable_at);
            let waits = |(node, one): &(usize, &super::Contender)| {
                let here = soon.group.iter().any(|(member, _)| member == node);
                here && one.lease() == Some(lease) && one.stage() == Some(Stage::Queued)
            };
            if since.after_us(TIMEOUTS * election_us) < now
                && let Some((node, _)) = contenders(view).find(waits)
            {
                return Err(format!(
                    "a candidate must learn of its grant within {TIMEOUTS} election timeouts: \
                     node {node} still waits for lock {name:?}, granted by {since:?}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the time one election timeout after the majority or its leader last changed, if the
    /// leader is in that majority.
    fn settled(&self) -> Option<SimTime> {
        let soon = self.soon.as_ref()?;
        let leader = soon.leader.filter(|leader| soon.group.contains(leader));
        leader.map(|_| soon.since.max(soon.led_since).after_us(self.timing.election_us))
    }

    /// Returns the time by which a request sent at `sent_at` had to be answered, if there is one. For
    /// a client's `own` requests, unlike an operator's, this includes those sent before a majority
    /// was connected.
    pub(super) fn in_time(&self, node: usize, sent_at: SimTime, own: bool) -> Option<SimTime> {
        let soon = self.soon.as_ref()?;
        let (election_us, stable_at) = (self.timing.election_us, self.settled()?);
        let here = soon.group.iter().any(|(member, _)| *member == node);
        // With exponential backoff, a lost request is resent after at most the time that it has
        // already waited.
        let waited_us = stable_at.0.checked_sub(sent_at.0).map(|us| 2 * us + ms(REPEAT_MS));
        let by = sent_at.after_us(waited_us.unwrap_or(0) + TIMEOUTS * election_us);
        (here && (own || stable_at <= sent_at)).then_some(by)
    }
}

/// Returns a connected majority of voters, preferring `before` if it still is one.
fn together(before: &[(usize, u32)], view: &View<'_, Coordination>) -> Vec<(usize, u32)> {
    let newest = view.machines().max_by_key(|(_, member)| member.cluster.log().last());
    let Some((_, newest)) = newest else { return Vec::new() };
    let members = newest.cluster.log().members();
    let able = |node: usize| able(node, members, view);
    let reach = |a: usize, b: usize| {
        a == b || view.open(a, b) && view.open(b, a) && view.linked(a, b) && view.linked(b, a)
    };
    let alive = |(node, deaths): &(usize, u32)| able(*node) && view.deaths(*node) == *deaths;
    let all = |group: &[(usize, u32)]| {
        group.iter().all(|(a, _)| group.iter().all(|(b, _)| reach(*a, *b)))
    };
    let enough = |group: &[(usize, u32)]| group.len() >= members.quorum();
    if enough(before) && before.iter().all(alive) && all(before) {
        return before.to_vec();
    }
    for first in (0..view.nodes()).filter(|node| able(*node)) {
        let near = (0..view.nodes()).filter(|node| able(*node) && reach(first, *node));
        let group: Vec<(usize, u32)> = near.map(|node| (node, view.deaths(node))).collect();
        if enough(&group) && all(&group) {
            return group;
        }
    }
    Vec::new()
}

/// Returns whether a node is running and eligible to lead.
fn able(node: usize, members: &Members, view: &View<'_, Coordination>) -> bool {
    let votes = |member: &ClusterNode| member.cluster.stands_aside().is_none();
    members.leads(&view.id(node)) && view.machine(node).is_some_and(votes)
}
