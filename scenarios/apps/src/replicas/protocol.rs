//! The promises of the replication protocol about time and cost, with one incident at a time.
//!
//! - A commit takes one round trip and one message to each replica.
//! - A takeover takes a write to the registry and a round trip, and keeps every member that answers. It waits
//!   for a member that does not, but only briefly for a primary that has been silent.
//! - A member leaves the in-sync set when a commit has waited for its timeout, and returns after the hold-down
//!   time. If too few would remain, the commit is reported as blocked instead.
//! - A replica compares pages only if the primary no longer has the changes that it lacks.
//! - Lost messages, registry writes and comparisons are repeated, but not in a busy loop.

mod members;
mod takeovers;

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_core::machine::Machine;
use quorate_core::replication::{Command, Config, Event};
use quorate_sim::{Rng, ensure, ms, require, secs};

use super::Outcome;
use super::links::{Links, Sent};
use crate::fuzz::Mark;

const NODES: usize = 3;
const LIMIT_US: u64 = secs(60);
/// Interval at which a lost write to the registry, or a failed comparison of pages, is repeated.
const RETRY_US: u64 = secs(1);

struct Drill {
    links: Links,
    rng: Rng,
    config: Config,
    primary: usize,
    token: u64,
    round_trip_us: u64,
}

type Incident = (&'static str, fn(&mut Drill) -> Outcome);

/// The first four also happen on slow links, where timeouts depend on the measured round trip.
const INCIDENTS: [Incident; 15] = [
    ("commits", Drill::commits),
    ("switchover", Drill::switchover),
    ("failover", Drill::failover),
    ("silent member", Drill::silent_member),
    ("failover", Drill::failover),
    ("lost change", Drill::lose_change),
    ("lost replica", Drill::lose_replica),
    ("backlog", Drill::backlog),
    ("backlog", Drill::backlog),
    ("distant replica", Drill::distant_replica),
    ("isolation", Drill::isolate),
    ("diverged replica", Drill::diverge),
    ("stale takeover", Drill::stale_takeover),
    ("rolled-back member", Drill::roll_back),
    ("many peers", Drill::crowd),
];

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Outcome {
    let is_slow = rng.one_in(4);
    let delay_us = if is_slow { ms(110 + rng.below(300)) } else { ms(1 + rng.below(10)) };
    let copies = if !is_slow && rng.one_in(4) { NODES } else { 2 };
    let config = Config { copies, ..Config::default() };
    let mut drill = Drill {
        links: Links::new(NODES, config, delay_us),
        rng: Rng::new(rng.next_u64()),
        config,
        primary: 0,
        token: 0,
        round_trip_us: 2 * delay_us,
    };
    let mut story = vec!["first start"];
    let mut outcome = drill.first_start();
    while outcome.is_ok() && story.len() < 8 {
        let (name, incident) = rng.any(&INCIDENTS[..if is_slow { 4 } else { INCIDENTS.len() }]);
        story.push(name);
        outcome = drill.heal().and_then(|()| incident(&mut drill));
    }
    outcome.map_err(|why| {
        format!("{why}\nafter {story:?}, with {copies} copies and delays of {delay_us} µs")
    })
}

fn check_time(promise: &str, allowed_us: RangeInclusive<u64>, took_us: Option<u64>) -> Outcome {
    let is_right = took_us.is_some_and(|it| allowed_us.contains(&it));
    ensure(is_right, promise, format_args!("{allowed_us:?} µs"), format_args!("{took_us:?}"))
}

impl Drill {
    /// Returns how long a commit or a takeover waits for a member.
    fn timeout_us(&self) -> u64 {
        self.config.patience_us.max(2 * self.round_trip_us)
    }

    /// Returns the two replicas other than the primary, in a random order.
    fn others(&mut self) -> [usize; 2] {
        let mut others = [1, 2].map(|offset| (self.primary + offset) % NODES);
        self.rng.shuffle(&mut others);
        others
    }

    fn change(&mut self) -> u64 {
        self.links.change(self.primary, Bytes::from_static(b"page"))
    }

    fn await_durable(&mut self, txid: u64, limit_us: u64) -> Option<u64> {
        let is_durable = |event: &Event| matches!(event, Event::Durable(it) if *it >= txid);
        self.links
            .run_until(limit_us, |it| it.events.iter().rev().take(4).any(|it| is_durable(&it.2)))
    }

    fn commit(&mut self) -> Option<u64> {
        let txid = self.change();
        self.await_durable(txid, LIMIT_US)
    }

    /// Asks a node to take over, and returns how long it took to become the primary.
    fn take_over(&mut self, node: usize) -> Option<u64> {
        self.token += 1;
        self.links.command(node, Command::Lead(self.token));
        let took_us = self.links.run_until(LIMIT_US, |it| {
            it.machine(node).writes_under().is_some() || !it.machine(node).is_leading()
        });
        self.links.machine(node).writes_under()?;
        self.primary = node;
        took_us
    }

    fn writes(&self) -> usize {
        self.links.count(|it| matches!(it, Event::Write { .. }))
    }

    fn fetches(&self) -> usize {
        self.links.count(|it| matches!(it, Event::Fetch { .. }))
    }

    fn first_start(&mut self) -> Outcome {
        let registry_us = self.links.registry_us;
        check_time(
            "the first primary waits only for the registry",
            0..=registry_us,
            self.take_over(0),
        )?;
        let took_us = self.links.run_until(LIMIT_US, |it| it.members().len() == NODES);
        let promise = "replicas join at once while there are too few";
        check_time(promise, 0..=self.round_trip_us + 2 * registry_us + ms(1), took_us)?;
        self.commit().map(drop).ok_or_else(|| "a commit must be acknowledged".to_owned())
    }

    /// Ends an incident, and waits until the replicas are in sync and idle.
    fn heal(&mut self) -> Outcome {
        self.links.replicas.iter_mut().for_each(|it| it.is_mute = false);
        let is_in_sync = |it: &Links| it.is_idle() && it.members().len() == NODES;
        let took_us = self.links.run_until(LIMIT_US, is_in_sync);
        check_time("replicas return to the in-sync set, and become idle", 0..=LIMIT_US, took_us)?;
        let has_timer = self.links.replicas.iter().any(|it| it.machine.deadline().is_some());
        ensure(!has_timer, "idle replicas have no timer", "none", "one")?;
        // The estimate of a round trip recovers from one stall.
        self.commit();
        self.links.run_until(LIMIT_US, is_in_sync);
        require("all members are ready", &NODES, &self.links.machine(self.primary).ready_copies())?;
        let [other, _] = self.others();
        require("only a primary counts copies", &0, &self.links.machine(other).ready_copies())?;
        self.links.events.clear();
        self.links.sent.clear();
        Ok(())
    }

    fn commits(&mut self) -> Outcome {
        let count = 1 + self.rng.below(20);
        let mut txid = 0;
        for _ in 0..count {
            let pause_us = self.rng.below(3 * self.round_trip_us);
            self.links.wait_us(pause_us);
            txid = self.change();
        }
        require(
            "a primary waits for its commit",
            &Some("a commit"),
            &self.links.machine(self.primary).waits_for(),
        )?;
        let took_us = self.await_durable(txid, LIMIT_US);
        check_time("a commit takes one round trip", 0..=self.round_trip_us, took_us)?;
        self.links.wait_us(secs(5));
        let is_append = |sent: Sent| matches!(sent, Sent::Append { changes: 1, .. });
        let appends = self.links.sent.iter().filter(|it| is_append(it.2)).count() as u64;
        let found = [appends, self.links.sent.len() as u64, self.links.events.len() as u64];
        let promise = "a commit costs one message to each replica, and one acknowledgement";
        require(promise, &[2 * count, 2 * count, count], &found)
    }
}
