//! Incidents in which a replica falls behind, leaves the in-sync set and returns.

use std::sync::LazyLock;

use bytes::Bytes;
use quorate_core::machine::Time;
use quorate_core::replication::{CHANGE_BYTES, Event, MESSAGE_BYTES, WINDOW_BYTES, WINDOW_CHANGES};
use quorate_sim::{ensure, ms, require, secs};

use super::{Drill, LIMIT_US, NODES, RETRY_US, check_time};
use crate::replicas::Outcome;
use crate::replicas::links::{FETCH_US, Links, Sent};

/// Time after which a replica that has not answered is asked for its position.
const PROBE_US: u64 = ms(200);
/// Time for which a distant replica must keep up before commits wait for it.
const TRAIL_US: u64 = secs(3);
/// The changes that a primary sends without waiting for an answer, apart from its last message.
const IN_FLIGHT_BYTES: u64 = 4 << 20;

static ZEROS: LazyLock<Bytes> = LazyLock::new(|| vec![0; CHANGE_BYTES + 1].into());

impl Drill {
    fn shortages(&self) -> Vec<(usize, usize)> {
        let short = |(.., event): &(Time, usize, Event)| match event {
            Event::Short { have, want } => Some((*have, *want)),
            _ => None,
        };
        self.links.events.iter().filter_map(short).collect()
    }

    pub(super) fn silent_member(&mut self) -> Outcome {
        let [node, _] = self.others();
        self.links.replicas[node].is_mute = true;
        if self.config.copies == NODES {
            return self.block(2);
        }
        let lost_writes = u64::from(self.rng.one_in(4));
        self.links.lost_writes = lost_writes;
        let expected_us = self.timeout_us() + lost_writes * RETRY_US + self.links.registry_us;
        let promise = "a commit waits for a member until its timeout, and then for the registry";
        check_time(promise, expected_us..=expected_us, self.commit())?;
        let removed_at = self.links.now;
        require("only the silent member is removed", &(NODES - 1), &self.links.members().len())?;
        require(
            "a commit that can continue is not reported as blocked",
            &Vec::new(),
            &self.shortages(),
        )?;
        let promise = "a commit does not wait for a replica outside the in-sync set";
        check_time(promise, 0..=self.round_trip_us, self.commit())?;
        let pause_us = PROBE_US.max(2 * self.round_trip_us);
        let probes = self.links.sent_to(node).filter(|it| it.1 == Sent::Seal).map(|it| it.0);
        let probes: Vec<Time> = probes.collect();
        let is_steady = probes.windows(2).all(|it| it[1].since_us(it[0]) == pause_us);
        ensure(
            is_steady && !probes.is_empty(),
            "a silent replica is probed steadily",
            pause_us,
            format_args!("{probes:?}"),
        )?;
        self.links.replicas[node].is_mute = false;
        self.links.run_until(LIMIT_US, |it| it.members().len() == NODES);
        let least_us = self.config.settle_us + self.links.registry_us;
        let most_us = least_us.max(pause_us + 3 * self.round_trip_us + self.links.registry_us);
        let took_us = self.links.now.since_us(removed_at);
        check_time(
            "a replica returns after the hold-down time",
            least_us..=most_us,
            Some(took_us),
        )?;
        require("a short absence needs no comparison of pages", &0, &self.fetches())
    }

    /// Makes a commit for which only `have` replicas answer.
    fn block(&mut self, have: usize) -> Outcome {
        let txid = self.change();
        require("a commit needs its copies", &None, &self.await_durable(txid, secs(3)))?;
        let promise = "a blocked commit is reported once, with the number of replicas";
        require(promise, &vec![(have, self.config.copies)], &self.shortages())?;
        require("the in-sync set never has too few members", &0, &self.writes())
    }

    /// The primary loses its links to one replica or to both.
    pub(super) fn isolate(&mut self) -> Outcome {
        let [first, second] = self.others();
        let is_isolated = |it: &Drill| it.links.machine(it.primary).is_isolated();
        let promise = "a primary is isolated exactly if a commit waits, and no member is connected";
        self.links.connect(first, false);
        if self.rng.one_in(3) {
            self.change();
            require(promise, &false, &is_isolated(self))?;
            self.links.connect(first, true);
            return Ok(());
        }
        self.links.connect(second, false);
        require(promise, &false, &is_isolated(self))?;
        self.block(1)?;
        require(
            promise,
            &[true, false],
            &[is_isolated(self), self.links.machine(first).is_isolated()],
        )?;
        self.links.connect(first, true);
        self.links.connect(second, true);
        let txid = self.links.machine(self.primary).stand().position.txid;
        let promise = "a blocked commit continues as soon as the members are back";
        check_time(promise, 0..=2 * self.round_trip_us, self.await_durable(txid, LIMIT_US))
    }

    /// One message is lost, while later commits may follow.
    pub(super) fn lose_change(&mut self) -> Outcome {
        let [node, _] = self.others();
        let start = self.links.now;
        self.links.replicas[node].is_mute = true;
        let mut txid = self.change();
        self.links.replicas[node].is_mute = false;
        for _ in 0..self.rng.below(4) {
            self.links.wait_us(ms(50));
            txid = self.change();
        }
        self.await_durable(txid, LIMIT_US);
        let allowed_us = PROBE_US..=PROBE_US + 2 * self.round_trip_us;
        check_time(
            "a lost change is sent again",
            allowed_us,
            Some(self.links.now.since_us(start)),
        )?;
        require("one lost message removes no member", &[0, 0], &[self.writes(), self.fetches()])
    }

    /// A replica is disconnected while changes up to or beyond a limit are made.
    pub(super) fn backlog(&mut self) -> Outcome {
        let [node, _] = self.others();
        let beyond = self.rng.below(2) as usize;
        let (count, bytes) = match self.rng.below(50) {
            0 => (WINDOW_CHANGES + beyond, 1),
            1..4 => (1_100, 1 << 10),
            4..14 => (1, CHANGE_BYTES + beyond),
            14..24 => (WINDOW_BYTES / MESSAGE_BYTES + beyond, MESSAGE_BYTES),
            24..30 => (1, beyond),
            _ => (1 + self.rng.below(100) as usize, MESSAGE_BYTES >> self.rng.below(4)),
        };
        self.links.connect(node, false);
        for _ in 0..count {
            self.links.change(self.primary, ZEROS.slice(..bytes));
        }
        self.links.wait_us(secs(1));
        self.links.events.clear();
        self.links.sent.clear();
        let is_member = self.links.members().contains(&node);
        self.links.connect(node, true);
        let primary = self.primary;
        let is_retained = (1..=CHANGE_BYTES).contains(&bytes)
            && count * bytes <= WINDOW_BYTES
            && count <= WINDOW_CHANGES;
        self.links.wait_us(self.round_trip_us);
        let ready = self.links.machine(primary).ready_copies();
        let promise = "a member that compares pages is not ready";
        require(promise, &(NODES - usize::from(!(is_member && is_retained))), &ready)?;
        let burst = |(_, sent)| if let Sent::Append { bytes, .. } = sent { bytes } else { 0 };
        let burst: u64 = self.links.sent_to(node).map(burst).sum();
        let total = (count * bytes) as u64;
        let expected = if is_retained { total.min(IN_FLIGHT_BYTES) } else { 0 };
        require("a primary fills its link, but no more", &expected, &burst)?;

        let has_all = |it: &Links| it.machine(node).stand() == it.machine(primary).stand();
        let most_us = (1 + total / IN_FLIGHT_BYTES) * self.round_trip_us + FETCH_US;
        check_time("a replica catches up", 0..=most_us, self.links.run_until(LIMIT_US, has_all))?;
        let promise = "a replica compares pages exactly if the primary lacks its changes";
        require(promise, &usize::from(!is_retained), &self.fetches())?;
        let messages = self.links.sent_to(node).filter(|it| matches!(it.1, Sent::Append { .. }));
        let most = total.div_ceil(MESSAGE_BYTES as u64);
        let messages = messages.count() as u64;
        ensure(messages <= most, "changes are sent once, in full messages", most, messages)
    }

    /// A replica returns with a change that the primary lacks, and some of its comparisons fail.
    pub(super) fn diverge(&mut self) -> Outcome {
        let [node, _] = self.others();
        self.links.connect(node, false);
        self.links.change(node, Bytes::new());
        for _ in 0..self.rng.below(3) {
            self.change();
        }
        let failures = self.rng.below(3);
        self.links.failed_fetches = failures;
        self.links.connect(node, true);
        self.links.wait_us(3 * self.round_trip_us / 2);
        let waits = self.links.machine(node).waits_for();
        require("a diverged replica compares pages at once", &Some("pages"), &waits)?;
        let is_replaced = |event: &Event| matches!(event, Event::Replaced { aside: true, .. });
        let took_us = self.links.run_until(LIMIT_US, |it| it.count(is_replaced) == 1);
        let most_us = FETCH_US + failures * (RETRY_US + self.round_trip_us);
        check_time("a diverged replica is quarantined and replaced", 0..=most_us, took_us)?;
        require("a failed comparison is repeated once", &(1 + failures as usize), &self.fetches())
    }

    /// A replica returns on a slower link than the members', while the program commits without a pause.
    pub(super) fn distant_replica(&mut self) -> Outcome {
        if self.config.copies == NODES {
            return Ok(());
        }
        let [node, _] = self.others();
        self.links.connect(node, false);
        self.commit();
        let near_us = self.links.replicas[node].delay_us;
        let is_too_far = self.rng.one_in(4);
        let far_us = if is_too_far { ms(600) } else { ms(80) };
        self.links.replicas[node].delay_us = far_us;
        self.links.connect(node, true);
        let start = self.links.now;
        let earliest_us = self.config.settle_us + TRAIL_US;
        let mut slowed_us = None;
        while self.links.now.since_us(start) < earliest_us + secs(2)
            && self.links.members().len() < NODES
        {
            self.links.wait_us(ms(50));
            if self.commit() > Some(self.round_trip_us) {
                slowed_us.get_or_insert(self.links.now.since_us(start));
            }
        }
        let has_joined = self.links.members().len() == NODES;
        require("a replica joins under load, unless it is too slow", &!is_too_far, &has_joined)?;
        let promise = "commits wait for a distant replica only once it has kept up for a while";
        ensure(
            slowed_us.is_none_or(|it| it >= earliest_us && !is_too_far),
            promise,
            earliest_us,
            format_args!("{slowed_us:?}"),
        )?;
        self.links.wait_us(secs(5));
        self.links.replicas[node].delay_us = near_us;
        Ok(())
    }
}
