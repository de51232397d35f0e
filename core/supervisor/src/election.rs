//! Campaigns for an application's lock, and decides for how long its program may run.
//!
//! A node queues only while its replicas may become primaries. Once it has the lock it reads the
//! application again, because the application may have been handed to another zone in the meantime,
//! and that zone saw that the lock was free. The program then runs until the earlier of two leases
//! ends: the lock's and the zone witness's.
//! A stop that is in progress gets [more time](crate::stop_extension).

use alloc::vec::Vec;

use quorate_apps::lifecycle::agent::Office;
use quorate_apps::zone::Zone;
use quorate_cluster::client::{Campaign, Candidate, Port, Stage};
use quorate_cluster::cluster::Loss;
use quorate_cluster::hooks::PARTING_PERCENT;
use quorate_machine::Time;

use crate::RETRY_MS;
use crate::io::Io;
use crate::message::Notice;
use crate::registry::{Get, List};
use crate::stop_extension::{AwaitedStop, Deferral, Overtime};

/// A program is stopped when this many milliseconds of the lease from its zone witness remain. It
/// starts only with twice as many.
const ZONE_GRACE_MS: u64 = 1_500;
/// How long a new holder waits for a lease from its zone witness before it reads the application
/// again, in milliseconds.
const ZONE_LEASE_WAIT_MS: u64 = 1_000;
/// Maximum number of abandoned candidacies that are being withdrawn. Older ones are left to expire.
const MAX_DEPARTURES: usize = 8;
quorate_machine::limit!(MAX_DEPARTURES: usize, 1..=4);

/// The state of the application that an election depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    /// Whether every database is open on this node and may become the primary.
    pub(crate) is_promotable: bool,
    /// Whether commits cannot make progress on this node.
    pub(crate) must_yield: bool,
    /// Whether this node has confirmed which zone is the primary since it was last down.
    pub(crate) is_zone_confirmed: bool,
    /// The end of the lease from the zone witness, if one is needed.
    pub(crate) zone_lease: Option<Time>,
    /// Whether this node's program is stopping, and any successor would wait for that.
    pub(crate) has_overtime: bool,
    /// Whether the program has yet to get its turn to start, and so needs no time to stop.
    pub(crate) awaits_turn: bool,
    pub(crate) awaited_stop: Option<AwaitedStop>,
}

#[derive(Clone, Debug)]
pub(crate) struct Election {
    campaign: Campaign,
    /// Invariant: there is one from the grant of the lock until [`Phase::Ending`].
    candidate: Option<Candidate>,
    phase: Phase,
    /// Whether the lease is left to expire. The lock is released only once the program has exited,
    /// and one that waits for a hung disk cannot even be killed.
    /// Invariant: it implies a `deadline`.
    is_yielding: bool,
    deferral: Deferral,
    /// Invariant: it implies a `deadline`.
    overtime: Option<Overtime>,
    /// The read of the application's stops, which precedes [`Phase::Reading`].
    /// Invariant: the phase stays [`Phase::Waiting`] meanwhile, unless the election ends.
    stops: Option<List>,
    /// The last status that the agent was given.
    reported: Option<Office>,
    /// The time until which the program may run.
    /// Invariant: it is set in [`Phase::Holding`], and in no earlier phase.
    pub(crate) deadline: Option<Time>,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// The node is queued, or will queue at this time if it may.
    Campaigning(Time),
    /// The lock is granted, and the application is being read. `is_confirmed` is whether the zone
    /// was confirmed before that read.
    Reading {
        get: Get,
        is_confirmed: bool,
    },
    /// The application is read again at this time, once the zone is confirmed if `needs_zone`.
    Waiting {
        until: Time,
        needs_zone: bool,
    },
    AwaitingZoneLease(Time),
    Holding,
    /// The agent has been instructed to stop the program, and the deadline is final.
    Ending,
}

impl Election {
    pub(crate) fn new(campaign: Campaign) -> Election {
        let phase = Phase::Campaigning(Time::ZERO);
        Election {
            campaign,
            candidate: None,
            phase,
            is_yielding: false,
            deferral: Deferral::default(),
            overtime: None,
            stops: None,
            reported: None,
            deadline: None,
        }
    }

    /// Asserts what holds between polls.
    pub(crate) fn check_invariants(&self) {
        let has_won = self.deadline.is_some();
        invariant!(has_won || !self.is_yielding, "only a holder yields");
        invariant!(has_won || self.overtime.is_none(), "only a holder gets overtime");

        // The agent may end an election in any phase.
        if matches!(self.phase, Phase::Ending) {
            return;
        }
        invariant!(
            has_won == matches!(self.phase, Phase::Holding),
            "the program may run exactly while the lock is held"
        );
        invariant!(
            self.candidate.is_some() || matches!(self.phase, Phase::Campaigning(_)),
            "a granted lock has its candidate"
        );
        invariant!(
            self.stops.is_none() || matches!(self.phase, Phase::Waiting { .. }),
            "the stops are read before the application"
        );
    }

    /// Returns the lease under which the lock is held.
    pub(crate) fn lease(&self) -> Option<u64> {
        self.deadline.and(self.candidate.as_ref()?.lease())
    }

    /// Stops reporting to the agent, but keeps the lock until [`into_candidate`](Self::into_candidate).
    pub(crate) fn end(&mut self) {
        self.phase = Phase::Ending;
    }

    pub(crate) fn into_candidate(self) -> Option<Candidate> {
        self.candidate
    }

    /// Returns a change that the agent must learn of.
    pub(crate) fn poll(
        &mut self,
        io: &mut Io<'_>,
        conditions: Conditions,
        departures: &mut Departures,
    ) -> Option<Office> {
        let must_yield = conditions.must_yield && self.deadline.is_some();
        bug!(stalled_primary_keeps_its_lock => let must_yield = false);
        if must_yield && !core::mem::replace(&mut self.is_yielding, true) {
            let why = "commits make no progress on this node: leaving the application to another";
            io.notice(Notice::Failed(why.into()));
        }

        // A node that yields no longer renews its lease.
        if let Some(candidate) = self.candidate.as_mut().filter(|_| !self.is_yielding) {
            candidate.poll(io.port);
        }

        let news = match self.phase {
            Phase::Campaigning(at) => self.poll_queue(io, conditions, at, departures),
            Phase::Holding => self.poll_leases(io, conditions),
            Phase::Ending => None,
            Phase::Reading { .. } | Phase::Waiting { .. } | Phase::AwaitingZoneLease(_) => {
                match self.may_run(io, conditions) {
                    Some(true) => self.hold(io, conditions),
                    // This node's agent is about to learn of the change too.
                    Some(false) => self.withdraw(io, departures),
                    None => None,
                }
            }
        };
        news.filter(|news| self.reported.replace(*news) != Some(*news))
    }

    fn withdraw(&mut self, io: &mut Io<'_>, departures: &mut Departures) -> Option<Office> {
        departures.add(io.port, self.candidate.take()?);
        self.stops = None;
        self.phase = Phase::Campaigning(io.after_ms(RETRY_MS));
        None
    }

    fn poll_queue(
        &mut self,
        io: &mut Io<'_>,
        conditions: Conditions,
        not_before: Time,
        departures: &mut Departures,
    ) -> Option<Office> {
        match self.candidate.as_ref().map(Candidate::stage) {
            // Even without databases: the version that is stopping may have had some.
            Some(Stage::Granted(_)) => {
                self.stops = Some(List::app(io.port, io.app));
                self.phase = Phase::Waiting { until: io.now(), needs_zone: false };
                None
            }
            // A replica that may be missing commits must not take over, so leave the queue to other
            // nodes.
            _ if !conditions.is_promotable => {
                self.withdraw(io, departures);
                Some(Office::Behind)
            }
            Some(Stage::Queued) => Some(Office::Queued),
            Some(Stage::Entering) => None,
            Some(_) => self.withdraw(io, departures),
            None => {
                if !self.deferral.is_waiting(io, conditions.awaited_stop) && io.reached(not_before)
                {
                    self.candidate = Some(Candidate::new(self.campaign.clone()));
                    io.port.progress();
                }
                None
            }
        }
    }

    fn read(&mut self, io: &mut Io<'_>, conditions: Conditions) {
        let get = Get::app(io.port, io.app);
        self.phase = Phase::Reading { get, is_confirmed: conditions.is_zone_confirmed };
    }

    /// Returns whether the program may start, now that the lock is granted.
    fn may_run(&mut self, io: &mut Io<'_>, conditions: Conditions) -> Option<bool> {
        if self.candidate.as_mut()?.guard()?.check(io.now()).is_err() {
            return Some(false);
        }

        if let Some(list) = &mut self.stops {
            let view = list.poll_view(io)?;
            self.stops = None;
            // Without the records it is not safe to start.
            if !view.is_ok_and(|view| !self.deferral.must_defer(io, &view)) {
                return Some(false);
            }
        }

        bug!(starts_without_rereading => return Some(true));
        match self.phase {
            Phase::Reading { get, is_confirmed } => {
                self.phase = match get.poll_app(io)? {
                    Ok((Some(app), _)) if app.zone.is_some() && !is_confirmed => {
                        Phase::Waiting { until: io.now(), needs_zone: true }
                    }
                    Ok((Some(app), _))
                        if app.runs() && app.zone.as_ref().and_then(Zone::witnessed).is_some() =>
                    {
                        Phase::AwaitingZoneLease(io.after_ms(ZONE_LEASE_WAIT_MS))
                    }
                    Ok((app, _)) => return Some(app.is_none_or(|app| app.runs())),
                    Err(_) => Phase::Waiting { until: io.after_ms(RETRY_MS), needs_zone: false },
                };
            }
            Phase::AwaitingZoneLease(_)
                if conditions.zone_lease > Some(io.now().after_ms(2 * ZONE_GRACE_MS)) =>
            {
                return Some(true);
            }
            Phase::Waiting { needs_zone: true, .. } if !conditions.is_zone_confirmed => {}
            Phase::Waiting { until, .. } | Phase::AwaitingZoneLease(until) if io.reached(until) => {
                self.read(io, conditions);
            }
            _ => {}
        }
        None
    }

    fn hold(&mut self, io: &mut Io<'_>, conditions: Conditions) -> Option<Office> {
        let candidate = self.candidate.as_mut()?;
        let Stage::Granted(token) = candidate.stage() else { return None };
        let until = candidate.guard()?.valid_until();

        self.deadline = Some(conditions.zone_lease.map_or(until, |zone| zone.min(until)));
        self.phase = Phase::Holding;
        io.port.progress();
        Some(Office::Won { token })
    }

    /// Extends the deadline with each renewal, until too little of either lease remains.
    fn poll_leases(&mut self, io: &mut Io<'_>, conditions: Conditions) -> Option<Office> {
        let zone_lease = conditions.zone_lease;
        bug!(watchdog_ignores_the_zone_lease => let zone_lease = None);
        let lease = self.candidate.as_ref()?.lease()?;
        let guard = self.candidate.as_mut()?.guard()?;
        let mut loss = guard.check(io.now()).err();
        // After a revocation the next holder may be running already, so there is no time to stop gracefully.
        let mut until = if loss == Some(Loss::Taken) { io.now() } else { guard.valid_until() };

        let is_extended = conditions.has_overtime
            && !self.is_yielding
            // It must begin while the lease is valid, or the next holder might have missed the record.
            && (loss.is_none() || loss == Some(Loss::Expired) && self.overtime.is_some());
        if is_extended {
            let overtime = self.overtime.get_or_insert(Overtime::new(until));
            until = overtime.poll(io, until, (lease, self.campaign.ttl_ms));
            loss = None;
        } else {
            self.overtime = None;
        }

        let before = |time: Time, ms: u64| Time(time.0.saturating_sub(ms * 1_000));
        let parting_ms = self.campaign.ttl_ms * u64::from(PARTING_PERCENT) / 100;
        let deadline = zone_lease.map_or(until, |zone| zone.min(until));
        self.deadline = Some(deadline);

        let is_zone_ending = zone_lease.is_some_and(|zone| io.reached(before(zone, ZONE_GRACE_MS)));
        let is_ending = loss.is_some() || is_zone_ending || self.is_yielding;
        if !is_ending && (conditions.awaits_turn || !io.reached(before(until, parting_ms))) {
            return None;
        }

        if is_zone_ending {
            io.notice(Notice::ZoneLeaseEnding);
        } else if !is_ending || loss == Some(Loss::Expired) {
            let why =
                "the lease was not renewed in time, so the program stops: see `quorate doctor`";
            io.notice(Notice::Failed(why.into()));
        }

        self.phase = Phase::Ending;
        let within_ms = deadline.since_us(io.now()) / 1_000;
        Some(match loss {
            Some(Loss::SteppedDown) => Office::Ending { within_ms },
            _ => Office::Lapsing { within_ms },
        })
    }
}

/// Candidates that are releasing their lock or leaving its queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Departures(Vec<Candidate>);

impl Departures {
    pub(crate) fn add(&mut self, port: &mut Port, mut candidate: Candidate) {
        candidate.leave(port);
        self.0.drain(..(self.0.len() + 1).saturating_sub(MAX_DEPARTURES::get()));
        self.0.push(candidate);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn poll(&mut self, port: &mut Port) {
        self.0.retain_mut(|candidate| {
            candidate.poll(port);
            candidate.stage() == Stage::Leaving
        });
    }
}
