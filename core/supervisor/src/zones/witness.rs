//! A node's part in automatic failover with a [zone witness](quorate_apps::zone::witness). In each
//! round it renews the primary zone's lease, campaigns to replace an unresponsive primary, or offers
//! its service as the witness. A zone without a quorum does nothing, and so appears unresponsive.

use alloc::boxed::Box;
use alloc::vec::Vec;

use quorate_apps::definition::federation::ZoneSettings;
use quorate_apps::record::{App, View};
use quorate_apps::values::{Id, Name};
use quorate_apps::zone::witness::{Due, Round, Terms, Vigil, Witness, WitnessRequest};
use quorate_apps::zone::{Claim, Followed, Gate, Zone, ZoneAnnouncement, ZoneId};
use quorate_machine::{NodeId, Time};

use super::endpoints;
use super::exchange::{Exchange, Record, ZoneUpdate};
use crate::io::{Io, Shared};
use crate::message::Notice;
use crate::protocol::{CLOCK_PROBE, RequestKind, ZoneResponse};
use crate::registry::{Edit, Get, List, Update};

/// Maximum number of concurrent rounds. Requests to unresponsive zones take a while to time out.
const MAX_ROUNDS: usize = 32;
quorate_machine::limit!(MAX_ROUNDS: usize, 2..=8);

#[derive(Clone, Debug, Default)]
pub(super) struct Rounds {
    running: Vec<Phase>,
    next: Time,
}

#[derive(Clone, Debug)]
enum Phase {
    /// Has the time before the read, from which a lease counts.
    Reading(Get, Time),
    /// Records the partition policy, and the claim under which all zones have answered, if any.
    ApplyingPolicy(Update, Option<Claim>),
    /// Collects votes: for a lease if there is a `Round`.
    Voting(Box<Zone>, Vec<Vote>, Option<Round>),
    /// Before a campaign, the position of this node's replica is recorded, so that an elected zone
    /// does not continue from an older one.
    ReadingOwnReplica(List, Box<(Zone, Candidacy)>),
    RecordingOwnReplica(ZoneUpdate, Box<Followed>, Box<(Zone, Candidacy)>),
    /// This zone was elected for the claim, and the old primary's leases have expired.
    ReadingReplicas(List, Claim),
    Acceding(Update, Claim, NodeId, Box<Followed>),
}

/// A standby zone's request to be elected.
#[derive(Clone, Copy, Debug)]
struct Candidacy {
    witness: Witness,
    /// The replica's lag at the time `measured`.
    behind_ms: u64,
    measured: Time,
}

/// A vote request to one node of another zone.
#[derive(Clone, Debug)]
enum Vote {
    /// A campaign first reads the witness's clock and then echoes it, so that the witness can add
    /// any delay to the lag.
    Probing(Exchange, Box<(Gate, ZoneAnnouncement, Candidacy)>),
    Sent(ZoneId, Exchange),
    Recording(ZoneId, Record, bool),
    /// The zone no longer has the application, which counts as consent once it is recorded.
    Forgetting(ZoneId, ZoneUpdate),
}

impl Vote {
    /// Asks every node of the zones `others`, because each node times the primary's silence
    /// separately.
    fn request(
        io: &mut Io<'_>,
        shared: &Shared<'_>,
        zone: &Zone,
        others: impl Fn(ZoneId) -> bool,
        request: &WitnessRequest,
    ) -> Vec<Vote> {
        let announcement = Box::new(zone.says(endpoints(shared.view, shared.addresses)));
        let zones = zone.gates.iter().filter(|(other, _)| others(**other));
        let nodes = zones.flat_map(|(other, gates)| gates.iter().map(|gate| (*other, gate)));
        let send = |(other, gate)| {
            let what = RequestKind::Vote(announcement.clone(), request.clone(), other);
            Vote::Sent(other, Exchange::start(io, zone, gate, what))
        };
        nodes.map(send).collect()
    }

    /// Returns the zone that was asked, and whether it agrees.
    fn poll(&mut self, io: &mut Io<'_>, zone: &Zone) -> Option<(ZoneId, bool)> {
        *self = match self {
            Vote::Probing(exchange, campaign) => {
                let response = exchange.poll(io)?;
                let (gate, announcement, Candidacy { witness, behind_ms, measured }) = &**campaign;
                let behind_ms = behind_ms.saturating_add(io.now().since_us(*measured) / 1_000);
                let own = Box::new(announcement.clone());
                let what = match response {
                    Ok((ZoneResponse::Clock(reading), _)) => {
                        RequestKind::Campaign(own, *witness, behind_ms, reading)
                    }
                    // The witness runs an earlier version, or no longer has the application.
                    Ok((ZoneResponse::Voted { .. } | ZoneResponse::Unknown, _)) => {
                        let request = WitnessRequest::Stand(*witness, behind_ms);
                        RequestKind::Vote(own, request, witness.zone)
                    }
                    _ => return Some((witness.zone, false)),
                };
                Vote::Sent(witness.zone, Exchange::start(io, zone, gate, what))
            }
            Vote::Sent(other, exchange) => match exchange.poll(io)? {
                Ok((ZoneResponse::Voted { announcement, granted }, _))
                    if announcement.zone == *other =>
                {
                    Vote::Recording(*other, Record::start(io, zone, &announcement), granted)
                }
                Ok((ZoneResponse::Primary(announcement), _)) if zone.is_witness() => {
                    Vote::Recording(*other, Record::start(io, zone, &announcement), false)
                }
                Ok((ZoneResponse::Unknown, _)) => Vote::Forgetting(*other, ZoneUpdate::start(io)),
                _ => return Some((*other, false)),
            },
            Vote::Recording(other, record, granted) => {
                return Some((*other, record.poll(io)?.is_ok() && *granted));
            }
            Vote::Forgetting(other, update) => {
                return Some((*other, update.poll(io, |zone| zone.is_unknown_to(*other))?.is_ok()));
            }
        };
        None
    }
}

impl Rounds {
    pub(super) fn wake(&mut self) {
        self.next = Time::ZERO;
    }

    /// `terms` is `None` unless this node takes part in the protocol.
    pub(super) fn poll(
        &mut self,
        io: &mut Io<'_>,
        shared: &Shared<'_>,
        terms: Option<Terms>,
        vigil: &mut Vigil,
    ) {
        self.running.retain_mut(|phase| phase.poll(io, shared, vigil).is_none());
        if let Some(terms) = terms
            && io.reached(self.next)
        {
            self.next = io.after_ms(terms.renewal_ms().max(1));
            if self.running.len() < MAX_ROUNDS::get() {
                self.running.push(Phase::Reading(Get::app(io.port, io.app), io.now()));
            }
        }
    }
}

impl Phase {
    /// Returns `Some` when the round is over. A round that fails is simply over.
    fn poll(&mut self, io: &mut Io<'_>, shared: &Shared<'_>, vigil: &mut Vigil) -> Option<()> {
        let next = match self {
            Phase::Reading(get, started) => {
                let app = get.poll_app(io)?.ok().and_then(|(app, _)| app);
                app.and_then(|app| begin(io, shared, vigil, app, *started))
            }
            Phase::ApplyingPolicy(update, answered) => {
                let apply = |app: &mut App| {
                    let needs_leases = needs_leases(app);
                    let Some(zone) = &mut app.zone else { return Edit::Abort };
                    zone.apply_policy(needs_leases);
                    answered.iter().for_each(|claim| zone.require_leases(*claim));
                    Edit::Write
                };
                return update.poll(io, apply).map(drop);
            }
            Phase::Voting(zone, votes, round) => {
                votes.retain_mut(|vote| {
                    let Some((other, agrees)) = vote.poll(io, zone) else { return true };
                    round.iter_mut().filter(|_| agrees).for_each(|round| round.agreed(other));
                    false
                });
                round.iter().for_each(|round| vigil.renewed(round));
                if zone.witnessed().is_some() || !round.as_ref().is_some_and(Round::is_granted) {
                    return votes.is_empty().then_some(());
                }
                Some(Phase::ApplyingPolicy(Update::start(io.port, io.app), Some(zone.claim)))
            }
            Phase::ReadingOwnReplica(list, ballot) => list.poll_view(io)?.ok().and_then(|view| {
                let mut reports = view.followed(io.app);
                let (_, own) = reports.find(|(node, it)| *node == io.me() && it.claim.is_some())?;
                Some(Phase::RecordingOwnReplica(
                    ZoneUpdate::start(io),
                    own.clone().into(),
                    ballot.clone(),
                ))
            }),
            Phase::RecordingOwnReplica(update, own, ballot) => {
                let recorded = update.poll(io, |zone| zone.stand_with(own))?;
                recorded.ok().map(|_| campaign(io, shared, ballot))
            }
            Phase::ReadingReplicas(list, claim) => list.poll_view(io)?.ok().and_then(|view| {
                let (node, best) = view.furthest(io.app)?;
                Some(Phase::Acceding(
                    Update::start(io.port, io.app),
                    *claim,
                    node,
                    best.clone().into(),
                ))
            }),
            Phase::Acceding(update, claim, node, best) => {
                let acceded = update.poll(io, |app| match &mut app.zone {
                    Some(zone) if zone.elected == Some(*claim) && zone.may_accede_with(best) => {
                        zone.accede(best.sums());
                        app.stopped = core::mem::take(&mut zone.is_stopped_there);
                        Edit::TakeOver(*node)
                    }
                    _ => Edit::Abort,
                })?;
                if acceded.is_ok() {
                    io.notice(Notice::FailedOver(claim.epoch));
                }
                None
            }
        };
        let Some(next) = next else { return Some(()) };
        *self = next;
        None
    }
}

fn needs_leases(app: &App) -> bool {
    app.definition.zones.as_ref().is_some_and(ZoneSettings::needs_leases)
}

/// Returns the terms of an application's leases, if it has or should have any.
pub(super) fn terms(app: &App) -> Option<Terms> {
    let recorded = app.zone.as_ref()?.witness.map(|witness| witness.terms);
    recorded.or_else(|| needs_leases(app).then(Terms::default))
}

/// Returns whether a node of the primary zone stops renewing the lease, so that a standby zone takes
/// over: its own disk `is_stalled`, or some database has no usable in-sync replica left.
pub(super) fn must_yield(view: &View, app: &App, is_stalled: bool) -> bool {
    let is_replaceable =
        |zone: &Zone| zone.owns() && zone.witnessed().and(zone.third_site()).is_some();
    if app.stopped || !app.zone.as_ref().is_some_and(is_replaceable) {
        return false;
    }
    let name = &app.definition.name;
    let is_lost = |database: &Name| {
        let Some(set) = view.synced(name, database) else { return false };
        let reports =
            view.copies(name, database).filter(|(node, _)| set.members.contains(&Id(*node)));
        let mut reports = reports.peekable();
        reports.peek().is_some() && reports.all(|(_, report)| report.failed || report.lost)
    };
    is_stalled || app.definition.database.keys().any(is_lost)
}

/// Starts the renewal, vote request or promotion that is due.
fn begin(
    io: &mut Io<'_>,
    shared: &Shared<'_>,
    vigil: &mut Vigil,
    app: App,
    started: Time,
) -> Option<Phase> {
    let (needs_leases, is_stopped, mut zone) = (needs_leases(&app), app.stopped, app.zone?);
    let recorded = zone.witness;
    zone.apply_policy(needs_leases);
    if zone.witness != recorded {
        return Some(Phase::ApplyingPolicy(Update::start(io.port, io.app), None));
    }
    if let Some(round) = Round::begin(&zone, started) {
        let request = round.ask(&zone, is_stopped);
        let votes = Vote::request(io, shared, &zone, |other| other != zone.own, &request);
        return Some(Phase::Voting(Box::new(zone), votes, Some(round)));
    }
    vigil.observe(&zone, io.now());
    Some(match vigil.due(&zone, io.now())? {
        Due::Ask(_, WitnessRequest::Stand(witness, behind_ms)) => {
            let candidacy = Candidacy { witness, behind_ms, measured: io.now() };
            Phase::ReadingOwnReplica(List::app(io.port, io.app), Box::new((zone, candidacy)))
        }
        Due::Ask(to, request) => {
            // A zone that was promoted without the witness's address cannot contact the witness,
            // so ask the standby zones for its endpoints.
            let is_known = zone.gates.contains_key(&to);
            let votes =
                Vote::request(io, shared, &zone, |other| other == to || !is_known, &request);
            Phase::Voting(Box::new(zone), votes, None)
        }
        Due::Accede(claim) => Phase::ReadingReplicas(List::app(io.port, io.app), claim),
    })
}

fn campaign(io: &mut Io<'_>, shared: &Shared<'_>, (zone, candidacy): &(Zone, Candidacy)) -> Phase {
    let (announcement, witness) =
        (zone.says(endpoints(shared.view, shared.addresses)), candidacy.witness);
    let probe = |gate: &Gate| {
        let request = WitnessRequest::Stand(witness, CLOCK_PROBE);
        let what = RequestKind::Vote(announcement.clone().into(), request, witness.zone);
        let exchange = Exchange::start(io, zone, gate, what);
        Vote::Probing(exchange, Box::new((gate.clone(), announcement.clone(), *candidacy)))
    };
    let votes = zone.gates.get(&witness.zone).into_iter().flatten().map(probe).collect();
    Phase::Voting(Box::new(zone.clone()), votes, None)
}
