//! Answers other zones' requests about an application's primary zone and its databases.
//!
//! During a graceful shutdown, the node waits until its followers have all of its changes and know of
//! the shutdown. They then do not consider it lost.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use quorate_apps::record::{App, Key, Synced, View, encode};
use quorate_apps::values::{Id, Name};
use quorate_apps::zone::proof::{Attestation, InSyncSet, MajorityRead, Positions};
use quorate_apps::zone::witness::{Vigil, WitnessRequest};
use quorate_apps::zone::{SwitchoverRequest, Zone, ZoneAnnouncement};
use quorate_cluster::cluster::{Error, Read, Request};
use quorate_cluster::registry::{Query, Refusal, Reply};
use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};

use super::exchange::{Record, ZoneUpdate, primary_endpoints};
use super::services::{Export, shared_services};
use crate::databases::Databases;
use crate::io::{Io, Shared};
use crate::message::{Event, Notice, Output, Task, ZoneReply};
use crate::protocol::{
    CLOCK_PROBE, ClockReading, IdleReason, Met, Ownership, RequestKind, Trailer, VOID_TICKET,
    ZoneRequest, ZoneResponse,
};
use crate::registry::{Get, List};

/// Maximum time that an up-to-date follower's long poll waits for a new change, in milliseconds.
const LONG_POLL_MS: u64 = 1_000;
/// Interval between checks for a new change during a long poll, in milliseconds.
const SAMPLE_MS: u64 = 50;
/// Timeout for a quorum read, in milliseconds. After it the node refuses the request, so that the
/// requester tries another node.
const QUORUM_READ_MS: u64 = 2_000;
/// A node that has not polled for this many milliseconds no longer counts as a follower.
const FOLLOWER_TIMEOUT_MS: u64 = 3_000;
/// Maximum number of followers that are tracked and waited for.
const MAX_FOLLOWERS: usize = 64;
quorate_machine::limit!(MAX_FOLLOWERS: usize, 2..=4);

#[derive(Clone, Debug, Default)]
pub(crate) struct Server {
    requests: Vec<(u64, NodeId, Served)>,
    /// Whether the node is shutting down, and knows of no other node that runs the program.
    pub(super) is_leaving: bool,
    /// For each follower, the time of its last poll, and whether it has all changes and knows of the
    /// shutdown.
    followers: SortedMap<NodeId, (Time, bool)>,
}

#[derive(Clone, Debug)]
enum Served {
    New(Box<ZoneRequest>),
    /// A quorum must confirm that this zone does not have the application with this secret, because
    /// the view of a node that has just started is incomplete.
    Disowning {
        get: Get,
        secret: String,
        /// Whether the request is for this zone's vote.
        is_vote: bool,
    },
    Voting(Voting),
    Polling(Box<LongPoll>),
    Exporting(Export),
}

fn reply(response: ZoneResponse) -> ZoneReply {
    ZoneReply::Send(Box::new(response), None)
}

fn refuse(why: impl Into<String>) -> ZoneReply {
    reply(ZoneResponse::Refused(why.into()))
}

impl Server {
    pub(crate) fn requests(&self) -> usize {
        self.requests.len()
    }

    pub(crate) fn accept(&mut self, id: u64, from: NodeId, request: Box<ZoneRequest>) {
        self.requests.push((id, from, Served::New(request)));
    }

    /// Returns whether a shutdown need not wait for any follower.
    pub(crate) fn is_handed_over(&self, now: Time) -> bool {
        let is_done = |(polled, is_notified): &(Time, bool)| {
            *is_notified || polled.after_ms(FOLLOWER_TIMEOUT_MS) < now
        };
        !self.is_leaving || self.followers.values().all(is_done)
    }

    fn record_poll(&mut self, now: Time, follower: NodeId, is_notified: bool) {
        self.followers.retain(|_, (polled, _)| now <= polled.after_ms(FOLLOWER_TIMEOUT_MS));
        if self.followers.len() < MAX_FOLLOWERS::get() {
            self.followers.insert(follower, (now, is_notified));
        }
    }

    pub(super) fn poll(
        &mut self,
        io: &mut Io<'_>,
        shared: &Shared<'_>,
        databases: Option<&Databases>,
        vigil: &mut Vigil,
    ) {
        for (id, from, mut served) in core::mem::take(&mut self.requests) {
            // A follower does not poll during a transfer.
            if let Served::New(request) = &served
                && matches!(request.what, RequestKind::Meet | RequestKind::Pages(_))
                && let Some((seen, _)) = self.followers.get_mut(&from)
            {
                *seen = io.now();
            }
            let answer = match &mut served {
                Served::New(request) => match self.begin(io, shared, databases, from, request) {
                    Ok(next) => {
                        served = next;
                        None
                    }
                    Err(answer) => Some(answer),
                },
                Served::Disowning { get, secret, is_vote } => {
                    get.poll_app(io).map(|read| disown(read, secret, *is_vote))
                }
                Served::Voting(voting) => voting.poll(io, vigil),
                Served::Exporting(export) => export.poll(io).map(|it| it.unwrap_or_else(refuse)),
                Served::Polling(poll) => {
                    let answer = poll.poll(io, shared.view, databases, self.is_leaving);
                    if let (Some(ZoneReply::Send(response, _)), Some(_)) = (&answer, &poll.theirs)
                        && let ZoneResponse::Status {
                            idle: Some(IdleReason::ShuttingDown),
                            positions,
                            ..
                        } = &**response
                    {
                        self.record_poll(io.now(), from, *positions == poll.theirs);
                    }
                    answer
                }
            };
            match answer {
                Some(answer) => io.events.push(Event::Reply(id, answer)),
                None => self.requests.push((id, from, served)),
            }
        }
    }

    /// Starts serving a request, or returns the answer at once.
    fn begin(
        &mut self,
        io: &mut Io<'_>,
        shared: &Shared<'_>,
        databases: Option<&Databases>,
        from: NodeId,
        request: &ZoneRequest,
    ) -> Result<Served, ZoneReply> {
        if !shared.is_loaded {
            return Err(refuse("the node has no copy of its cluster's registry yet"));
        }
        let app = shared.view.app(io.app);
        let zone =
            app.and_then(|app| app.zone.as_ref()).filter(|zone| zone.has_secret(&request.secret));
        let (Some(app), Some(zone)) = (app, zone) else {
            bug!(stale_views_revoke_tickets => return Err(refuse(VOID_TICKET)));
            let is_vote = matches!(&request.what, RequestKind::Vote(.., to)
                if shared.cluster.is_some_and(|own| own.0 == to.0));
            let (get, secret) = (Get::app(io.port, io.app), request.secret.clone());
            return Ok(Served::Disowning { get, secret, is_vote });
        };
        match request.what.clone() {
            RequestKind::Meet => {
                Err(reply(ZoneResponse::Met(Met::new(zone.says(Vec::new()), &app.definition))))
            }
            RequestKind::Pages(database)
                if databases.is_some_and(|open| open.names().any(|it| *it == database)) =>
            {
                Err(ZoneReply::Pages(io.app.clone(), database))
            }
            RequestKind::Pages(_) => Err(refuse("this node has no replica of the database")),
            RequestKind::Services if shared_services(app).is_empty() => {
                Err(reply(ZoneResponse::Services(Vec::new())))
            }
            RequestKind::Services => {
                Export::start(io, app, None).map(Served::Exporting).map_err(refuse)
            }
            RequestKind::Connect(service, id) => {
                Export::start(io, app, Some((service, id))).map(Served::Exporting).map_err(refuse)
            }
            RequestKind::Vote(_, WitnessRequest::Offer(_), _)
                if app.definition.zones.as_ref().is_some_and(|it| it.check_witness().is_err()) =>
            {
                Err(refuse("this zone's partition policy allows no witness"))
            }
            RequestKind::Vote(_, WitnessRequest::Stand(witness, CLOCK_PROBE), _)
                if witness.zone == zone.own =>
            {
                Err(reply(ZoneResponse::Clock(io.clocks())))
            }
            RequestKind::Vote(announcement, request, _) => {
                Ok(Voting::start(io, announcement, request, None))
            }
            RequestKind::Campaign(announcement, witness, behind_ms, since) => {
                let request = WitnessRequest::Stand(witness, behind_ms);
                Ok(Voting::start(io, announcement, request, Some(since)))
            }
            RequestKind::Status(announcement, theirs) => {
                if theirs.is_some() {
                    self.record_poll(io.now(), from, false);
                }
                let phase = Phase::Recording(Record::start(io, zone, &announcement));
                let (zone, until) = (zone.clone(), Time::ZERO);
                Ok(Served::Polling(Box::new(LongPoll {
                    announcement,
                    theirs,
                    zone,
                    until,
                    is_due: false,
                    phase,
                })))
            }
        }
    }
}

/// Answers a request whose secret this node does not know, given a quorum's `read`.
fn disown(read: Result<(Option<App>, u64), Error>, secret: &str, is_vote: bool) -> ZoneReply {
    match read {
        Ok((Some(app), _)) if app.zone.as_ref().is_some_and(|it| it.has_secret(secret)) => {
            refuse("the node has not caught up with its cluster's registry yet")
        }
        Ok((Some(_), _) | (None, 0)) if is_vote => reply(ZoneResponse::Unknown),
        // A record that exists but cannot be parsed was written by a later version.
        Ok(_) => refuse(VOID_TICKET),
        Err(_) => refuse("this node of the zone has no quorum"),
    }
}

/// A vote request, which is answered after the outcome has been written to the registry.
#[derive(Clone, Debug)]
struct Voting {
    update: ZoneUpdate,
    announcement: Box<ZoneAnnouncement>,
    request: WitnessRequest,
    /// A time before the standby measured its lag. A standby of an earlier version sends none.
    measured_after: Option<ClockReading>,
    granted: bool,
}

impl Voting {
    fn start(
        io: &mut Io<'_>,
        announcement: Box<ZoneAnnouncement>,
        request: WitnessRequest,
        measured_after: Option<ClockReading>,
    ) -> Served {
        let update = ZoneUpdate::start(io);
        Served::Voting(Voting { update, announcement, request, measured_after, granted: false })
    }

    fn poll(&mut self, io: &mut Io<'_>, vigil: &mut Vigil) -> Option<ZoneReply> {
        let (now, clocks) = (io.now(), io.clocks());
        let updated = self.update.poll(io, |zone| {
            let mut request = self.request.clone();
            // The primary zone may have gone on committing while the request was delayed.
            if let (WitnessRequest::Stand(_, behind_ms), Some(earlier)) =
                (&mut request, self.measured_after)
            {
                *behind_ms = behind_ms.saturating_add(clocks.ms_since(earlier));
            }
            vigil.observe(zone, now);
            self.granted = vigil.answer(zone, &self.announcement, &request, now);
            if self.granted && matches!(request, WitnessRequest::Renew(..)) {
                vigil.share(zone, now);
            }
        })?;
        let zone = match updated {
            Ok(zone) => zone,
            Err(error) => return Some(refuse(error.text())),
        };
        if self.granted && matches!(self.request, WitnessRequest::Stand(..)) {
            io.notice(Notice::Elected(self.announcement.zone));
        }
        let is_offer = matches!(self.request, WitnessRequest::Offer(_));
        if is_offer && self.announcement.claim.zone != zone.own && !zone.owns() {
            let own = zone.says(primary_endpoints(&zone));
            let primary = ZoneAnnouncement { zone: zone.claim.zone, wants: None, ..own };
            return Some(reply(ZoneResponse::Primary(Box::new(primary))));
        }
        let announcement = Box::new(zone.says(Vec::new()));
        Some(reply(ZoneResponse::Voted { announcement, granted: self.granted }))
    }
}

/// A status query, which is answered as soon as there is a new change to replicate, or when it
/// times out.
#[derive(Clone, Debug)]
struct LongPoll {
    announcement: Box<ZoneAnnouncement>,
    /// The requester's database positions, if it replicates the databases.
    theirs: Option<Positions>,
    /// This zone's record, which may be stale.
    zone: Zone,
    until: Time,
    /// Whether the query must be answered even without a handover to report.
    is_due: bool,
    phase: Phase,
}

/// The last three phases are the steps of a [proof](quorate_apps::zone::proof), in order.
#[derive(Clone, Debug)]
enum Phase {
    Recording(Record),
    Sleeping(Time),
    Sampling(Sample),
    ReadingLock(u64),
    /// Has the handover that was pending when the lock was seen to be free.
    ReadingApp(List, Option<SwitchoverRequest>),
    Attesting(Sample, Box<View>, Option<SwitchoverRequest>),
}

/// A read of this node's database positions. There are none unless it believes all of its replicas
/// to be in sync.
#[derive(Clone, Copy, Debug)]
enum Sample {
    NoDatabases,
    Closed,
    Reading(u64),
}

impl Sample {
    fn start(io: &mut Io<'_>, app: Option<&App>, databases: Option<&Databases>) -> Sample {
        io.port.progress();
        match databases {
            _ if app.is_some_and(|app| app.definition.database.is_empty()) => Sample::NoDatabases,
            Some(open) if open.is_promotable() => Sample::Reading(io.start(Task::Positions)),
            _ => Sample::Closed,
        }
    }

    #[allow(clippy::option_option, reason = "the read may be unfinished, or find no positions")]
    fn poll(self, io: &mut Io<'_>) -> Option<Option<Positions>> {
        Some(match self {
            Sample::NoDatabases => Some(Positions::new()),
            Sample::Closed => None,
            Sample::Reading(ticket) => match io.result(ticket)? {
                Ok(Output::Positions(positions)) => positions,
                _ => None,
            },
        })
    }
}

impl LongPoll {
    fn poll(
        &mut self,
        io: &mut Io<'_>,
        view: &View,
        databases: Option<&Databases>,
        is_leaving: bool,
    ) -> Option<ZoneReply> {
        let app = view.app(io.app);
        self.phase = match &mut self.phase {
            Phase::Recording(record) => {
                self.zone = match record.poll(io)? {
                    Ok(zone) => zone,
                    Err(error) => return Some(refuse(error.text())),
                };
                self.until = io.after_ms(LONG_POLL_MS);
                Phase::Sampling(Sample::start(io, app, databases))
            }
            Phase::Sleeping(until) => {
                io.reached(*until).then_some(())?;
                if let Some(zone) = app.and_then(|app| app.zone.as_ref()) {
                    self.zone.clone_from(zone);
                }
                Phase::Sampling(Sample::start(io, app, databases))
            }
            Phase::Sampling(sample) => {
                let local = sample.poll(io)?.filter(|_| self.zone.owns());
                if is_leaving {
                    let idle = Some(IdleReason::ShuttingDown);
                    return Some(self.unconfirmed(local, idle, latest_token(io, view)));
                }
                self.on_sample(io, local.as_ref())
            }
            // The last node to shut down has no quorum, and little time to hand over its changes.
            _ if is_leaving => Phase::Sampling(Sample::start(io, app, databases)),
            Phase::ReadingLock(ticket) => {
                let is_free = match io.port.answer(*ticket)? {
                    Ok(Reply::Name { name, .. }) => name.holder.is_none(),
                    Err(Error::Refused(Refusal::UnknownName)) => true,
                    Ok(_) => false,
                    Err(error) => return Some(self.without_quorum(&error)),
                };
                bug!(handover_ignores_the_lock => let is_free = true);
                read_app(io, self.zone.gives.filter(|_| is_free))
            }
            Phase::ReadingApp(list, unlocked) => match list.poll_view(io)? {
                Ok(read) => {
                    let sample = Sample::start(io, read.app(io.app), databases);
                    Phase::Attesting(sample, Box::new(read), *unlocked)
                }
                Err(error) => return Some(self.without_quorum(&error)),
            },
            Phase::Attesting(sample, read, unlocked) => {
                let local = sample.poll(io)?;
                match attest(io, read, (&self.zone, &self.announcement), *unlocked, local) {
                    Some((ZoneResponse::Status { positions: Some(_), given: None, .. }, _))
                        if !self.is_due =>
                    {
                        Phase::Sleeping(io.after_ms(SAMPLE_MS))
                    }
                    Some((response, trailer)) => {
                        return Some(ZoneReply::Send(response.into(), Some(trailer)));
                    }
                    None => return Some(self.fail(VOID_TICKET.into())),
                }
            }
        };
        None
    }

    fn on_sample(&mut self, io: &mut Io<'_>, local: Option<&Positions>) -> Phase {
        let has_news = self.theirs.is_none() || (local.is_some() && local != self.theirs.as_ref());
        self.is_due = has_news || !self.zone.owns() || self.until <= io.now();
        match self.zone.gives {
            Some(_) if self.is_due || local.is_some() => {
                let query = Query::Name { name: Key::App(io.app.clone()).text().into() };
                let request = Request::Query { query, read: Read::Linearizable };
                Phase::ReadingLock(io.port.ask(request, QUORUM_READ_MS))
            }
            None if self.is_due => read_app(io, None),
            _ => Phase::Sleeping(io.after_ms(SAMPLE_MS)),
        }
    }

    fn without_quorum(&self, error: &Error) -> ZoneReply {
        self.fail(format!("this node of the zone has no quorum ({error})"))
    }

    fn fail(&self, why: String) -> ZoneReply {
        // A higher claim is valid even without a quorum's confirmation.
        if self.zone.claim > self.announcement.claim {
            self.unconfirmed(None, None, None)
        } else {
            refuse(why)
        }
    }

    fn unconfirmed(
        &self,
        positions: Option<Positions>,
        idle: Option<IdleReason>,
        token: Option<u64>,
    ) -> ZoneReply {
        let announcement = Box::new(self.zone.says(Vec::new()));
        let response = ZoneResponse::Status { announcement, positions, given: None, idle };
        ZoneReply::Send(Box::new(response), Some(Trailer { token, ..Trailer::default() }))
    }
}

/// Returns the fencing token of the application's latest primary or restore, if this node's
/// replicas are in sync with it.
fn latest_token(io: &Io<'_>, view: &View) -> Option<u64> {
    let databases = view.app(io.app)?.definition.database.keys();
    let mut sets = databases.filter_map(|database| view.synced(io.app, database));
    sets.try_fold(0, |latest, set| {
        set.members.contains(&Id(io.me())).then(|| latest.max(set.token))
    })
}

fn read_app(io: &mut Io<'_>, unlocked: Option<SwitchoverRequest>) -> Phase {
    let (prefix, read) = (Key::App(io.app.clone()).text().into(), Read::Linearizable);
    bug!(attests_without_a_quorum => let read = Read::Local);
    Phase::ReadingApp(List::start(io.port, vec![prefix], read, QUORUM_READ_MS), unlocked)
}

/// Builds the answer from a quorum's `view` and the `local` positions that were read after it.
/// Returns `None` if the application no longer has the secret of `known`.
fn attest(
    io: &Io<'_>,
    view: &View,
    (known, asker): (&Zone, &ZoneAnnouncement),
    unlocked: Option<SwitchoverRequest>,
    local: Option<Positions>,
) -> Option<(ZoneResponse, Trailer)> {
    let (name, app) = (io.app, view.app(io.app)?);
    let in_sync = |database: &Name| {
        let Synced { primary, members, .. } = view.synced(name, database)?.clone();
        // A primary that has lost its file attests nothing, so the others must not defer to it.
        let report = view.copies(name, database).find(|(node, _)| *node == primary.0);
        let primary_is_open = report.is_some_and(|(_, report)| !report.lost);
        Some(InSyncSet { primary, members, primary_is_open })
    };
    let read = MajorityRead {
        zone: app.zone.clone().filter(|zone| zone.secret == known.secret)?,
        databases: app.definition.database.keys().map(|it| (it.clone(), in_sync(it))).collect(),
        is_at_work: view.reports(name).any(|(_, report)| report.is_at_work()),
    };
    let Attestation { positions, given, in_sync, is_handing_over } =
        read.attest(Id(io.me()), asker.zone, unlocked, local);
    let idle =
        (positions.is_none() && app.rests() && read.zone.owns()).then_some(IdleReason::Stopped);
    let reported = |database: &Name| {
        let mut owners = view.copies(name, database).map(|(_, report)| &report.ownership);
        Some((database.clone(), owners.find(|owners| !owners.is_empty())?.clone()))
    };
    let ownership: Ownership = app.definition.database.keys().filter_map(reported).collect();
    let trailer = Trailer {
        is_confirmed: true,
        in_sync,
        is_handing_over,
        ownership: encode(&ownership),
        token: latest_token(io, view),
    };
    let announcement = Box::new(read.zone.says(Vec::new()));
    Some((ZoneResponse::Status { announcement, positions, given, idle }, trailer))
}
