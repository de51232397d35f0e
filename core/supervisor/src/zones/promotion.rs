//! An operator's promotion of this zone: gathers the facts, and carries out the
//! [plan](quorate_apps::zone::promotion) that they allow.

use alloc::boxed::Box;
use alloc::vec::Vec;

use quorate_apps::record::View;
use quorate_apps::values::Name;
use quorate_apps::zone::promotion::{FAILOVER_MS, Facts, Obstacle, Owner, Plan, Progress};
use quorate_apps::zone::proof::{Basis, Positions};
use quorate_apps::zone::{Claim, Followed, SwitchoverRequest, Zone};
use quorate_cluster::client::Port;
use quorate_cluster::cluster::Error;
use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time};

use super::HANDOVER_MS;
use super::exchange::{Answer, StatusQuery, ZoneUpdate, primary_endpoints};
use crate::decoded::Decoded;
use crate::io::Io;
use crate::message::{Command, Event};
use crate::protocol::VOID_TICKET;
use crate::registry::{Edit, Get, List, Update, UpdateError};

/// Time that a promotion waits right after a handover, so that the former primary zone can learn of
/// the handover and catch up, in milliseconds.
const CATCH_UP_MS: u64 = 6_000;
/// Further time that a promotion waits for the replicas to confirm a failed probe, in milliseconds.
const CONFIRM_LOSS_MS: u64 = 15_000;
/// Interval between reads of the registry while waiting, in milliseconds.
const POLL_MS: u64 = 100;

/// What the operator has asked for, and what this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Options {
    /// Whether to promote. Otherwise the result is a preview.
    pub is_confirmed: bool,
    /// Whether to refuse any method that can lose commits.
    pub lossless: bool,
    /// Whether the host can send requests to other zones.
    pub can_probe: bool,
    /// Whether this zone needs a lease from its witness and has none.
    pub lease_expired: bool,
}

/// A promotion plan, and the state on which it is based.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Decision {
    /// The available method.
    pub plan: Plan,
    /// The claim that would be superseded.
    pub claim: Claim,
    /// The most up-to-date replica, and its node.
    pub best: Option<(NodeId, Followed)>,
}

/// The result of a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// This zone is now the primary.
    Promoted,
    /// Nothing was changed, and this is what a confirmed promotion would do.
    Preview(Box<Decision>),
    /// Nothing was changed, because the available method can lose commits.
    NotLossless(Box<Decision>),
    /// The zone cannot be promoted.
    Impossible(Obstacle),
    /// The application does not exist.
    Missing,
    /// The application has no zones.
    NoZones,
    /// The primary zone has unlinked from this one, and may still be running the application.
    Unlinked,
    /// Another zone has taken over in the meantime.
    Overtaken,
    /// This zone is now the primary, but not by the handover with proof that was required.
    Unproven,
    /// The witness has elected this zone before the handover completed.
    Elected,
    /// This fail-safe zone will take over once it has a quorum and a complete replica.
    Pending,
    /// The handover was cancelled, and no data was lost.
    Cancelled(Cancellation),
    /// A request to this zone's cluster failed.
    Failed(Error),
}

/// Why a handover was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cancellation {
    /// The application was removed.
    Removed,
    /// Another command cancelled it, or another zone was promoted.
    Superseded,
    /// The primary zone stopped responding.
    Unresponsive,
    /// The primary zone did not complete it in time.
    TimedOut,
}

/// The state machine of one promotion. Its host delivers [`Input::Start`], performs
/// [`Event::Call`] and [`Task::Send`](crate::Task::Send), and stops once there is an
/// [`outcome`](Self::outcome).
#[derive(Clone, Debug)]
pub struct Promotion {
    app: Name,
    port: Port,
    decoded: Decoded,
    state: State,
}

#[derive(Clone, Debug)]
struct State {
    options: Options,
    /// When the wait for a plan, or for the handover, ends.
    until: Time,
    /// The handover that this promotion has requested.
    handover: Option<SwitchoverRequest>,
    phase: Phase,
}

#[derive(Clone, Debug)]
enum Phase {
    Sleeping(Time),
    Reading(List),
    /// Queries the primary zone directly: a busy or restarted follower may wrongly report it as
    /// unresponsive, and a failover would then lose commits needlessly.
    Probing(Box<View>, Vec<StatusQuery>, Owner),
    FailingOver(Update, Box<Decision>),
    /// This fail-safe zone is elected, and takes over once the old primary's leases have expired.
    Fencing(Time),
    ReadingElection(Get),
    Keeping(ZoneUpdate),
    Requesting(Update),
    /// Cancelling and completing a handover update the same key, so exactly one of them succeeds.
    Cancelling(ZoneUpdate, Cancellation),
    Done(Outcome),
}

impl Promotion {
    /// Creates the promotion of application `app`, requested on node `me`.
    #[must_use]
    pub fn new(me: NodeId, app: Name, options: Options) -> Promotion {
        let phase = Phase::Sleeping(Time::ZERO);
        let state = State { options, until: Time::ZERO, handover: None, phase };
        Promotion { app, port: Port::new(me, 0), decoded: Decoded::default(), state }
    }

    /// Returns the result, once the promotion is over.
    #[must_use]
    pub fn outcome(&self) -> Option<&Outcome> {
        if let Phase::Done(outcome) = &self.state.phase { Some(outcome) } else { None }
    }
}

impl Machine for Promotion {
    type Message = Never;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let (mut response, mut finished, mut events) = (None, None, Vec::new());
        match input {
            Input::Start => self.state.until = cx.now.after_ms(CATCH_UP_MS),
            Input::Command(Command::Response(received)) => response = Some(received),
            Input::Command(Command::Done { ticket, result }) => finished = Some((ticket, result)),
            _ => {}
        }
        self.port.step(cx.now, response, |port| {
            let (app, finished, events) = (&self.app, &mut finished, &mut events);
            let io = &mut Io {
                port,
                app,
                decoded: &mut self.decoded,
                wall_ms: cx.wall.0,
                finished,
                events,
            };
            if let Some(next) = self.state.poll(io) {
                self.state.phase = next;
                io.port.progress();
            }
        });
        events.extend(self.port.take_calls().into_iter().map(Event::Call));
        events.into_iter().for_each(|event| fx.emit(event));
    }

    fn deadline(&self) -> Option<Time> {
        self.port.deadline()
    }
}

/// Returns the outcome after a failed update. `aborted` is the outcome if the change was refused.
fn failed(error: UpdateError, aborted: Outcome) -> Outcome {
    match error {
        UpdateError::Missing => Outcome::Missing,
        UpdateError::Aborted => aborted,
        UpdateError::Cluster(error) => Outcome::Failed(error),
    }
}

fn zone_of<'a>(view: &'a View, name: &Name) -> Option<&'a Zone> {
    view.app(name)?.zone.as_ref()
}

impl State {
    /// Returns the next phase, if the current one is over.
    fn poll(&mut self, io: &mut Io<'_>) -> Option<Phase> {
        let lossless = self.options.lossless;
        let outcome = match &mut self.phase {
            Phase::Sleeping(until) => {
                return io.reached(*until).then(|| Phase::Reading(List::app(io.port, io.app)));
            }
            Phase::Reading(list) => match list.poll_view(io)? {
                Ok(view) => return Some(self.on_view(io, view)),
                // A leader election in this zone's cluster must not end the handover.
                Err(_) if self.handover.is_some() => return Some(self.keep_waiting(io)),
                Err(error) => Outcome::Failed(error),
            },
            Phase::Probing(view, queries, best) => {
                let owner = probe(io, queries, best)?;
                let view = core::mem::take(view);
                return Some(self.on_probed(io, &view, owner));
            }
            Phase::FailingOver(update, decision) => {
                self.until = io.now().after_ms(HANDOVER_MS);
                return fail_over(io, update, decision);
            }
            Phase::Fencing(at) => {
                return io.reached(*at).then(|| Phase::ReadingElection(Get::app(io.port, io.app)));
            }
            Phase::ReadingElection(get) => return read_election(io, *get, self.until),
            Phase::Keeping(update) => {
                let keep = |zone: &mut Zone| {
                    if zone.owns() {
                        zone.take_back();
                    }
                };
                match update.poll(io, keep)? {
                    Ok(zone) if zone.owns() => Outcome::Promoted,
                    Ok(_) => Outcome::Overtaken,
                    Err(error) => failed(error, Outcome::Overtaken),
                }
            }
            Phase::Requesting(update) => {
                let requested = update.poll(io, |app| {
                    let request = app.zone.as_mut().and_then(Zone::request_handover);
                    request.map_or(Edit::Abort, |_| Edit::Write)
                });
                match requested? {
                    Ok(app) => {
                        self.handover = app.zone.and_then(|zone| zone.wish());
                        self.until = io.now().after_ms(HANDOVER_MS + app.definition.stop_within.0);
                        return Some(Phase::Sleeping(io.now()));
                    }
                    Err(error) => failed(error, Outcome::Impossible(Obstacle::AlreadyOwner)),
                }
            }
            Phase::Cancelling(update, why) => {
                let request = self.handover.expect("only a requested handover is cancelled");
                let cancel = |zone: &mut Zone| {
                    if zone.wish() == Some(request) {
                        zone.call_off();
                    }
                };
                match update.poll(io, cancel)?.map(|zone| zone.progress(request)) {
                    Ok(Progress::Unproven) if lossless => Outcome::Unproven,
                    Ok(Progress::Proven | Progress::Unproven) => Outcome::Promoted,
                    Ok(Progress::Elected) => Outcome::Elected,
                    Ok(_) => Outcome::Cancelled(*why),
                    Err(error) => failed(error, Outcome::NoZones),
                }
            }
            Phase::Done(_) => return None,
        };
        Some(Phase::Done(outcome))
    }

    fn keep_waiting(&self, io: &mut Io<'_>) -> Phase {
        match io.now() < self.until {
            true => Phase::Sleeping(io.after_ms(POLL_MS)),
            false => cancel(io, Cancellation::TimedOut),
        }
    }

    fn on_view(&mut self, io: &mut Io<'_>, view: View) -> Phase {
        let best = view.furthest(io.app).map(|(_, report)| report);
        let zone = match (zone_of(&view, io.app), self.handover) {
            (None, Some(_)) => return cancel(io, Cancellation::Removed),
            (None, None) if view.app(io.app).is_none() => return Phase::Done(Outcome::Missing),
            (None, None) => return Phase::Done(Outcome::NoZones),
            (Some(zone), Some(request)) => match zone.progress(request) {
                Progress::Proven => return Phase::Done(Outcome::Promoted),
                Progress::Pending => zone,
                _ => return cancel(io, Cancellation::Superseded),
            },
            (Some(zone), None) if !zone.owns() && best.is_some_and(|it| it.why == VOID_TICKET) => {
                return Phase::Done(Outcome::Unlinked);
            }
            (Some(zone), None) => zone,
        };
        // The primary zone may have been lost since the report. A handover would then only fail.
        let may_fail_over =
            self.handover.is_none() && !self.options.lossless && self.options.can_probe;
        let reported = best.and_then(|report| Owner::reported(report, io.wall_ms));
        let owner = match reported.filter(|_| !may_fail_over) {
            Some(owner) => owner,
            None if self.options.can_probe && best.is_some() && !zone.owns() => {
                let start =
                    |gate| StatusQuery::start(io, zone, gate, (Vec::new(), Positions::new()));
                let queries = primary_endpoints(zone).into_iter().map(start).collect();
                return Phase::Probing(Box::new(view), queries, Owner::Silent);
            }
            // This node cannot probe the primary zone, so it relies on the replica's report.
            None if best.is_some_and(|report| report.silent_ms.is_none()) => Owner::Ready,
            None => Owner::Silent,
        };
        self.on_owner(io, &view, owner)
    }

    fn on_probed(&self, io: &mut Io<'_>, view: &View, owner: Owner) -> Phase {
        let reported = view.furthest(io.app).and_then(|(_, it)| Owner::reported(it, io.wall_ms));
        // Perhaps only this node is cut off.
        if reported.is_some()
            && owner == Owner::Silent
            && io.now() < self.until.after_ms(CONFIRM_LOSS_MS)
        {
            return Phase::Sleeping(io.after_ms(POLL_MS));
        }
        self.on_owner(io, view, reported.unwrap_or(owner))
    }

    fn on_owner(&self, io: &mut Io<'_>, view: &View, owner: Owner) -> Phase {
        let Options { is_confirmed, lossless, lease_expired, .. } = self.options;
        let zone = zone_of(view, io.app).expect("the view has a zone");
        let furthest = view.furthest(io.app);
        let best = furthest.map(|(_, report)| report);
        let plan = Facts { zone, best, owner, lease_expired, now_ms: io.wall_ms }.plan();
        let plan = match (plan, self.handover) {
            (Ok(Plan::Failover), Some(_)) => return cancel(io, Cancellation::Unresponsive),
            (_, Some(_)) => return self.keep_waiting(io),
            (Ok(Plan::TakeBack) | Err(Obstacle::NoCopy), None) if io.now() < self.until => {
                return self.keep_waiting(io);
            }
            // Until the primary zone has recovered or its time is up, the method is not known.
            (Ok(Plan::Handover), None)
                if owner == Owner::NoReplica
                    && !lossless
                    && io.now() < self.until.after_ms(FAILOVER_MS) =>
            {
                return Phase::Sleeping(io.after_ms(POLL_MS));
            }
            (Err(obstacle), None) => return Phase::Done(Outcome::Impossible(obstacle)),
            (Ok(plan), None) => plan,
        };
        let best = furthest.map(|(node, report)| (node, report.clone()));
        let decision = Box::new(Decision { plan, claim: zone.claim, best });
        bug!(lossless_is_ignored => let lossless = false);
        match plan {
            _ if !is_confirmed => Phase::Done(Outcome::Preview(decision)),
            _ if lossless && !plan.is_lossless() => Phase::Done(Outcome::NotLossless(decision)),
            Plan::Failover => Phase::FailingOver(Update::start(io.port, io.app), decision),
            Plan::TakeBack | Plan::WithoutLease => Phase::Keeping(ZoneUpdate::start(io)),
            _ => Phase::Requesting(Update::start(io.port, io.app)),
        }
    }
}

fn cancel(io: &mut Io<'_>, why: Cancellation) -> Phase {
    Phase::Cancelling(ZoneUpdate::start(io), why)
}

/// Returns whether the primary zone can hand the application over now.
fn probe(io: &mut Io<'_>, queries: &mut Vec<StatusQuery>, best: &mut Owner) -> Option<Owner> {
    queries.retain(|query| {
        let (basis, can_hand_over) = match query.poll(io) {
            None => return true,
            Some(Ok(Answer::Offer(statement, _))) => (Some(statement.basis), true),
            Some(Ok(Answer::Empty { basis, is_stopped, .. })) => (basis, is_stopped),
            Some(Err(_)) => (None, false),
        };
        *best = (*best).max(match basis {
            Some(Basis::Majority) if can_hand_over => Owner::Ready,
            Some(Basis::Majority) => Owner::NoReplica,
            _ => Owner::Silent,
        });
        false
    });
    (queries.is_empty() || *best == Owner::Ready).then_some(*best)
}

/// Makes this zone the primary from its best replica, without the current primary zone's
/// cooperation.
fn fail_over(io: &mut Io<'_>, update: &mut Update, decision: &Decision) -> Option<Phase> {
    let (node, best) =
        decision.best.as_ref().expect("a failover is planned only if there is a replica");
    let mut aborted = Outcome::NoZones;
    let updated = update.poll(io, |app| match &mut app.zone {
        Some(zone) if zone.owns() => Edit::Write,
        Some(zone) if zone.claim == decision.claim => {
            let must_fence = zone.is_fail_safe();
            bug!(forced_promotion_skips_the_fencing => let must_fence = false);
            if must_fence {
                zone.elect();
                return Edit::Write;
            }
            zone.take(best.sums());
            app.stopped = false;
            Edit::TakeOver(*node)
        }
        Some(_) => {
            aborted = Outcome::Overtaken;
            Edit::Abort
        }
        None => Edit::Abort,
    })?;
    Some(match updated {
        Ok(app) if app.zone.as_ref().is_some_and(Zone::owns) => Phase::Done(Outcome::Promoted),
        Ok(_) => Phase::Fencing(io.now()),
        Err(error) => Phase::Done(failed(error, aborted)),
    })
}

fn read_election(io: &mut Io<'_>, get: Get, until: Time) -> Option<Phase> {
    Some(Phase::Done(match get.poll_app(io)?.map(|(app, _)| app?.zone) {
        Ok(None) => Outcome::Missing,
        Ok(Some(zone)) if zone.owns() => Outcome::Promoted,
        Ok(Some(zone)) if zone.elected.is_none() => Outcome::Overtaken,
        _ if io.now() < until => return Some(Phase::Fencing(io.after_ms(POLL_MS))),
        _ => Outcome::Pending,
    }))
}
