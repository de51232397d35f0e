//! Agreeing on a longer election timeout without endangering the leader's lease.
//!
//! An acknowledged append binds a voter for the base timeout, in every version. For more, the
//! leader sends [`Extension::Bind`], and the voter answers for how long it is bound from the
//! arrival of *that* message. The leader counts only what each voter has stated, so neither a
//! changing timeout, nor different bounds, nor a voter that ignores the message can make two
//! leases overlap.
//!
//! Both messages may overtake appends, so they also keep the lease while a large entry is in transit.
//!
//! A restarted voter must honour what it has stated. It therefore *reserves* a rounded-up
//! duration, which the host stores before the answer leaves, and stays bound that long at startup.
//!
//! One timeout in the membership would be simpler, but could not change while elections fail.

use quorate_machine::{NodeId, Time};

use super::entry::Ballot;
use super::message::{Extension, Record};
use super::timing::{Delays, Timing, TimingBounds};
use super::{ElectionRole, LeaderStickiness, Log, LogStep};

/// Interval at which a leader exchanges measurements while the base timeout suffices, in
/// microseconds.
const EXCHANGE_US: u64 = 500_000;

impl Log {
    /// Makes the election timeout follow the network, within `bounds`.
    pub(crate) fn adapt(&mut self, bounds: TimingBounds) {
        let base = self.base_timing;
        self.delays.get_or_insert_with(|| Delays::new(bounds, base)).bounds = bounds;
    }

    /// Returns the timing that is in effect.
    pub(crate) fn timing(&self) -> Timing {
        self.timing
    }

    /// Returns the longest round trip between the leader and a voter.
    pub(crate) fn round_trip_us(&self, now: Time) -> Option<u64> {
        let delays = self.delays.as_ref()?;
        match self.role {
            ElectionRole::Leading(_) => delays.round_trip_us(now),
            _ => delays.reported_round_trip_us.or_else(|| delays.round_trip_us(now)),
        }
    }

    pub(crate) fn needless_elections(&self) -> u64 {
        self.delays.as_ref().map_or(0, |delays| delays.needless_elections)
    }

    /// Returns for how long this node must stay bound after a restart, if longer than usual.
    pub(crate) fn reserved_us(&self) -> u64 {
        self.reserved_us
    }

    pub(crate) fn set_reserved_us(&mut self, reserved_us: u64) {
        bug!(restart_forgets_a_long_lease => return);
        self.reserved_us = reserved_us;
    }

    /// Updates the timing from the measurements.
    pub(super) fn retime(&mut self, now: Time) {
        let Some(delays) = &mut self.delays else { return };
        delays.expire(self.entries.members(), now);
        self.timing = self.base_timing.stretched(delays.timeout_us(now));
    }

    pub(super) fn on_local_delay(&mut self, delay_us: u64, now: Time) {
        self.delays.iter_mut().for_each(|delays| delays.on_local_delay(delay_us, now));
    }

    pub(super) fn on_reply(&mut self, from: NodeId, sent: Time, now: Time) {
        if let Some(delays) = &mut self.delays
            && sent <= now
            && self.entries.members().voters.contains(&from)
        {
            delays.on_reply(from, sent, now);
        }
    }

    pub(super) fn on_timed_out(&mut self, now: Time) {
        let timeout_us = self.timing.election_us;
        self.delays.iter_mut().for_each(|delays| delays.on_timed_out(timeout_us, now));
    }

    /// Returns the interval that suits the follower with the shortest timeout.
    pub(super) fn heartbeat_interval_us(&self) -> u64 {
        let ElectionRole::Leading(leading) = &self.role else { return self.timing.heartbeat_us };
        let bound = leading.followers.iter().map(|follower| follower.bound_us);
        self.base_timing.stretched(bound.fold(self.timing.election_us, u64::min)).heartbeat_us
    }

    /// Asks the followers to stay bound for the current timeout.
    pub(super) fn bind_followers(&mut self, step: &mut LogStep<'_>) {
        let now = step.cx.now;
        let (Some(delays), ElectionRole::Leading(leading)) = (&self.delays, &mut self.role) else {
            return;
        };

        let timeout_us = self.timing.election_us;
        let is_held_up =
            leading.followers.iter().any(|follower| follower.is_held_up(self.base_timing, now));
        // Reads start additional rounds of heartbeats, which need not renew anything.
        let interval_us = match timeout_us > self.base_timing.election_us || is_held_up {
            true => self.base_timing.heartbeat_us / 2,
            false => EXCHANGE_US,
        };
        if leading.bound_at.is_some_and(|at| now.since_us(at) < interval_us) {
            return;
        }

        leading.bound_at = Some(now);
        let round_trip_us = delays.round_trip_us(now);
        for follower in &leading.followers {
            let bind =
                Extension::Bind { ballot: leading.ballot, sent: now, timeout_us, round_trip_us };
            step.fx.send_now(follower.id, bind.into());
        }
        self.update_reservation(step);
    }

    pub(super) fn on_bind(
        &mut self,
        step: &mut LogStep<'_>,
        (ballot, sent): (Ballot, Time),
        timeout_us: u64,
        round_trip_us: Option<u64>,
    ) {
        let now = step.cx.now;

        // It may have overtaken the leader's first append.
        let is_elected =
            || self.promised == ballot && self.accepts_as_leader(now, ballot.node, ballot);
        let follows = (self.leader == Some(ballot) || is_elected())
            && matches!(self.role, ElectionRole::Following);
        let Some(delays) = self.delays.as_mut().filter(|_| follows) else { return };

        delays.follow(timeout_us, now);
        delays.reported_round_trip_us = round_trip_us;
        let needed_us = delays.needed_us(now);
        let bound_us = timeout_us.min(delays.bounds.max_election_us());

        // The answer must not leave before the reservation that backs it is durable.
        self.retime(now);
        self.bind(ballot, now.after_us(bound_us));
        self.schedule_campaign(step);
        self.update_reservation(step);

        let is_repairing = self.repair.is_some();
        let bound = Extension::Bound { ballot, sent, bound_us, needed_us, is_repairing };
        step.fx.send(ballot.node, bound.into());
    }

    /// Refuses candidates on behalf of the leader of `ballot` until at least `until`.
    pub(super) fn bind(&mut self, ballot: Ballot, until: Time) {
        let until = self.bound.map_or(until, |bound| bound.until.max(until));
        self.bound = Some(LeaderStickiness { leader: Some(ballot), until });
    }

    fn update_reservation(&mut self, step: &mut LogStep<'_>) {
        let base_us = self.base_timing.election_us;
        let left_us = self.bound.map_or(0, |bound| bound.until.since_us(step.cx.now));
        let reserved_us = match left_us > base_us {
            true => base_us * left_us.div_ceil(base_us).next_power_of_two(),
            false => 0,
        };
        if reserved_us > self.reserved_us || 2 * reserved_us < self.reserved_us {
            self.reserved_us = reserved_us;
            // The host stores the reservation along with a record, for which later messages wait.
            step.fx.persist(Record::Promised(self.promised));
        }
    }

    pub(super) fn on_bound(
        &mut self,
        step: &mut LogStep<'_>,
        from: NodeId,
        (ballot, sent): (Ballot, Time),
        (bound_us, needed_us): (u64, u64),
        is_repairing: bool,
    ) {
        let now = step.cx.now;
        let (Some(delays), ElectionRole::Leading(leading)) = (&mut self.delays, &mut self.role)
        else {
            return;
        };

        let found = leading.followers.iter_mut().find(|follower| follower.id == from);
        let Some(follower) = found.filter(|_| leading.ballot == ballot && sent <= now) else {
            return;
        };

        follower.bound_us = bound_us.min(TimingBounds::MAX_US);
        let lease_us = Timing { election_us: follower.bound_us, ..self.base_timing }.lease_us();
        follower.extended_until = follower.extended_until.max(Some(sent.after_us(lease_us)));
        follower.is_repairing = is_repairing;

        if self.entries.members().voters.contains(&from) {
            delays.on_request(needed_us, now);
            delays.on_reply(from, sent, now);
        }

        self.renew(step);
    }

    /// Measures the round trips to the other voters, and tells them how long an election may take.
    pub(super) fn probe_voters(&self, step: &mut LogStep<'_>) {
        let Some(delays) = &self.delays else { return };
        let sent = step.cx.now;
        let needed_us = delays.needed_us(sent);
        for voter in self.other_voters(step.cx.me) {
            step.fx.send_now(voter, Extension::Probe { sent, needed_us }.into());
        }
    }

    pub(super) fn on_probe(
        &mut self,
        step: &mut LogStep<'_>,
        from: NodeId,
        sent: Time,
        needed_us: u64,
    ) {
        if let Some(delays) = &mut self.delays
            && self.entries.members().voters.contains(&from)
        {
            delays.on_request(needed_us, step.cx.now);
        }
        step.fx.send(from, Extension::Echo { sent }.into());
    }
}
