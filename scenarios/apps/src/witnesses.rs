//! Automatic failover between zones with a zone witness ([`quorate_core::apps::zone::witness`]).
//! Each cluster is modelled as one node, so that a seed is cheap enough to hit the last moment of a
//! lease. The [whole-node scenarios](crate::node) run the production code.
//!
//! A database is represented by the time of its last commit. Sites crash, pause and are partitioned
//! in every way, their clocks drift, and replicas fall behind.
//!
//! Properties:
//!
//! - two programs never run at once, unless an operator has promoted a zone;
//! - a failover loses no more than the lease terms allow;
//! - the program keeps running while only one of the other sites is unreachable;
//! - when the primary zone is lost, another zone takes over in time;
//! - at the end no failover is pending, and replaying each site's records reproduces its state;
//! - every response and lease matches the [`reference`](mod@reference) model.

mod plans;
mod quiescence;
mod reference;

use quorate_core::apps::values::{Id, Span as Lasts};
use quorate_core::apps::zone::witness::{Due, Round, Terms, Vigil, WitnessRequest};
use quorate_core::apps::zone::{Gate, Zone, ZoneAnnouncement, ZoneId};
use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Time};
use quorate_sim::{HostCx, SimTime, System, View};
use serde::{Deserialize, Serialize};

pub(crate) use plans::SCENARIOS;
use reference::{RenewalModel, TimerModel};

const TERMS: Terms = Terms { ttl: Lasts(5_000), lag: Lasts(5_000) };
/// Index of the initial primary zone. All zones other than it and `WITNESS` are standbys.
const FIRST: usize = 0;
const WITNESS: usize = 1;
/// Time by which all zones know each other. No fault is injected earlier.
const BEGUN_MS: u64 = 3_000;
/// Failover deadline: twice the lease TTL, plus a few poll intervals.
const TAKES_OVER_MS: u64 = 2 * TERMS.ttl.0 + 2_500;
/// Maximum span of lost commits: the lag limit, a valid lease and a request in flight, measured by
/// slow clocks.
const LOSES_MS: u64 = (TERMS.lag.0 + TERMS.ttl.0 + REQUEST_TIMEOUT_MS) * 11 / 10;
/// Timeout of a request, as on a real stream.
const REQUEST_TIMEOUT_MS: u64 = 5_000;

/// The simulated state of one zone.
#[derive(Clone, Debug)]
pub(crate) struct WitnessSite {
    zone: Zone,
    vigil: Vigil,
    timed: TimerModel,
    places: usize,
    /// Time of the last commit that this zone has.
    database: u64,
    /// The lease renewal rounds that may still be answered, with their ids.
    rounds: Vec<(u64, Round, RenewalModel)>,
    /// Whether replication to this zone is stalled.
    stalls: bool,
    /// Whether an operator has stopped the program. Lease renewals report this to the other zones.
    is_stopped: bool,
    incarnation: u64,
    next: Time,
}

/// A persistent record of a zone.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum WitnessRecord {
    Zone(Box<Zone>),
    Database(u64),
}

/// A message between zones, sent together with the sender's status.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum WitnessMessage {
    Asks(u64, WitnessRequest),
    Answers(u64, bool),
    /// A request for the database, with the requester's incarnation and send time.
    Fetches(u64, Time),
    Copy(u64, Time, u64),
}

/// An operation at one site.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Act {
    /// Stalls (`true`) or resumes replication to this site.
    Stall(bool),
    /// Stops (`true`) or resumes the program.
    Stop(bool),
    /// Promotes this zone manually.
    Promote,
    /// Checks that the program runs at one of these sites.
    Expect(Vec<usize>),
}

/// A command to a simulated zone.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum WitnessCommand {
    Stall(bool),
    Stop(bool),
    Promote,
    Commit(u64),
}

/// An event of a simulated zone.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum WitnessEvent {
    Turn,
    /// The zone has taken over, with this database.
    TookOver(u64),
    /// The zone has answered a request. Carries the coverage mark.
    Answered(&'static str),
    /// The reference model has found a violation.
    Wrong(String),
}

impl WitnessSite {
    /// Returns whether the zone's program runs. A watchdog stops it at lease expiry, whatever the
    /// node does.
    fn runs(&self, now: Time) -> bool {
        self.vigil.lease().map_or(self.zone.runs(), |until| now < until)
    }

    fn send(&self, to: usize, message: WitnessMessage, fx: &mut dyn Effects<Self>) {
        fx.send(node_id(to), (self.zone.says(gates(self.zone.own)), message));
    }

    fn poll(&mut self, cx: Cx, fx: &mut dyn Effects<Self>) -> Vec<(usize, WitnessMessage)> {
        self.next = cx.now.after_ms(TERMS.renewal_ms());
        fx.emit_now(WitnessEvent::Turn);
        let mut words = Vec::new();
        let due = self.vigil.due(&self.zone, cx.now);
        agrees(self.timed.check_due(&self.zone, due.as_ref(), cx.now), fx);
        match due {
            Some(Due::Ask(zone, request)) => {
                words.push((place(zone), WitnessMessage::Asks(cx.entropy, request)));
            }
            Some(Due::Accede(claim)) => {
                self.zone.accede(Default::default());
                if self.zone.witnessed().is_none_or(|witness| witness.over != Some(claim)) {
                    fx.emit_now(WitnessEvent::Wrong("an elected zone must take over under the witness's lease, but took over without one".to_owned()));
                }
                fx.emit_now(WitnessEvent::TookOver(self.database));
            }
            None => {}
        }
        if let Some(round) = Round::begin(&self.zone, cx.now) {
            let request = WitnessMessage::Asks(cx.entropy, round.ask(&self.zone, self.is_stopped));
            if !matches!(&request, WitnessMessage::Asks(_, WitnessRequest::Renew(_, at, is)) if *is == self.is_stopped && *at == gates(zone_id(WITNESS)))
            {
                fx.emit_now(WitnessEvent::Wrong(format!("a lease renewal must carry the stopped flag and the witness's endpoints: found {request:?}")));
            }
            let others = self.zone.gates.keys().filter(|zone| **zone != self.zone.own);
            words.extend(others.map(|zone| (place(*zone), request.clone())));
            self.vigil.renewed(&round);
            let terms = self.zone.witness.map_or(TERMS, |witness| witness.terms);
            let asking = RenewalModel::begin(&self.zone, zone_id(WITNESS), terms, cx.now);
            self.rounds.push((cx.entropy, round, asking));
            let max_rounds = (REQUEST_TIMEOUT_MS / TERMS.renewal_ms()) as usize;
            self.rounds.drain(..self.rounds.len().saturating_sub(max_rounds));
        } else if !self.zone.is_witness() && !self.zone.owns() {
            // Ask every data zone, since any may be primary by now.
            let others = (0..self.places).filter(|other| zone_id(*other) != self.zone.own);
            let others = others.filter(|other| *other != WITNESS);
            words.extend(
                others.map(|other| (other, WitnessMessage::Fetches(self.incarnation, cx.now))),
            );
        }
        words
    }

    fn on_message(
        &mut self,
        cx: Cx,
        announcement: &ZoneAnnouncement,
        message: WitnessMessage,
        fx: &mut dyn Effects<Self>,
    ) -> Option<WitnessMessage> {
        if let WitnessMessage::Asks(number, request) = &message {
            let before = self.zone.clone();
            let granted = self.vigil.answer(&mut self.zone, announcement, request, cx.now);
            agrees(
                self.timed.answered(
                    (&before, &self.zone),
                    (announcement, request),
                    granted,
                    cx.now,
                ),
                fx,
            );
            fx.emit_now(WitnessEvent::Answered(plans::answered(&(request.clone(), granted))));
            return Some(WitnessMessage::Answers(*number, granted));
        }
        self.zone.hear(announcement);
        match message {
            WitnessMessage::Answers(number, true) => {
                let (_, round, asking) = self.rounds.iter_mut().find(|it| it.0 == number)?;
                let meant = asking.agreed(announcement.zone, self.vigil.lease());
                round.agreed(announcement.zone);
                self.vigil.renewed(round);
                let promise =
                    "a lease needs the witness or all standbys, and lasts 90 % of the TTL";
                agrees(quorate_sim::require(promise, &meant, &self.vigil.lease()), fx);
            }
            WitnessMessage::Fetches(life, asked_at) => {
                return Some(WitnessMessage::Copy(life, asked_at, self.database));
            }
            WitnessMessage::Copy(life, asked_at, database) => {
                let is_owners = announcement.claim == self.zone.claim
                    && announcement.zone == announcement.claim.zone;
                let is_late = asked_at.after_ms(REQUEST_TIMEOUT_MS) < cx.now;
                if life == self.incarnation && is_owners && !is_late && !self.stalls {
                    self.database = database;
                    fx.persist(WitnessRecord::Database(database));
                    self.vigil.copied(announcement.claim, asked_at);
                    self.timed.copied = Some((announcement.claim, asked_at));
                }
            }
            WitnessMessage::Asks(..) | WitnessMessage::Answers(..) => {}
        }
        None
    }
}

fn agrees(judged: Result<(), String>, fx: &mut dyn Effects<WitnessSite>) {
    if let Err(wrong) = judged {
        fx.emit_now(WitnessEvent::Wrong(wrong));
    }
}

impl Machine for WitnessSite {
    type Message = (ZoneAnnouncement, WitnessMessage);
    type Record = WitnessRecord;
    type Command = WitnessCommand;
    type Event = WitnessEvent;

    fn restore(&mut self, noted: WitnessRecord) {
        match noted {
            WitnessRecord::Zone(zone) => self.zone = *zone,
            WitnessRecord::Database(database) => self.database = database,
        }
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let (before, ran) = (self.zone.clone(), self.runs(cx.now));
        let mut words = Vec::new();
        match input {
            Input::Start => {
                (self.vigil, self.incarnation) = (Vigil::new(cx.now), cx.entropy);
                self.timed = TimerModel::new(cx.now);
                self.vigil.align(Some(&self.zone), false, cx.now);
            }
            Input::Message { message: (announcement, message), .. } => {
                words.extend(
                    self.on_message(cx, &announcement, message, fx)
                        .map(|message| (place(announcement.zone), message)),
                );
            }
            Input::Command(WitnessCommand::Stall(stalls)) => self.stalls = stalls,
            Input::Command(WitnessCommand::Stop(is_stopped)) => self.is_stopped = is_stopped,
            Input::Command(WitnessCommand::Promote) if ran || self.zone.is_witness() => {}
            Input::Command(WitnessCommand::Promote) => {
                self.zone.take(Default::default());
                self.vigil.align(Some(&self.zone), false, cx.now);
                if !self.runs(cx.now) {
                    fx.emit_now(WitnessEvent::Wrong(
                        "a manually promoted zone must run its program immediately, but it waits"
                            .to_owned(),
                    ));
                }
            }
            Input::Command(WitnessCommand::Commit(at)) if ran && self.zone.owns() => {
                self.database = at;
                fx.persist(WitnessRecord::Database(at));
            }
            Input::Command(WitnessCommand::Commit(_)) | Input::Link { .. } | Input::Tick => {}
        }
        if self.next <= cx.now {
            words.extend(self.poll(cx, fx));
        }
        if self.zone != before {
            fx.persist(WitnessRecord::Zone(Box::new(self.zone.clone())));
            self.vigil.align(Some(&self.zone), ran, cx.now);
        }
        words.into_iter().for_each(|(to, message)| self.send(to, message, fx));
    }

    fn deadline(&self) -> Option<Time> {
        Some(self.next)
    }
}

fn node_id(node: usize) -> NodeId {
    let mut id = [0; 32];
    id[1..5].copy_from_slice(&(node as u32).to_be_bytes());
    NodeId(id)
}

fn zone_id(node: usize) -> ZoneId {
    ZoneId([node as u8; 16])
}

fn place(zone: ZoneId) -> usize {
    usize::from(zone.0[0])
}

fn gates(zone: ZoneId) -> Vec<Gate> {
    vec![Gate { node: Id(node_id(place(zone))), address: String::new() }]
}

/// Three or four zones, one of which is the witness.
#[derive(Clone, Debug, Default)]
pub(crate) struct Witnessed {
    places: usize,
    /// The witness's lease terms, if not [`TERMS`].
    terms: Option<Terms>,
    /// Whether an operator has promoted a zone, which allows two programs to run.
    is_promoted: bool,
    /// Whether to check that the program never stops.
    is_undisturbed: bool,
    /// Whether requests are never delayed, so that the replica age that they report is accurate.
    is_timely: bool,
    /// Time of the last commit in any zone.
    committed: u64,
}

impl Witnessed {
    fn running(view: &View<'_, Self>) -> Vec<usize> {
        let runs = |(node, site): &(usize, &WitnessSite)| site.runs(view.monotonic(*node));
        view.machines().filter(runs).map(|(node, _)| node).collect()
    }
}

impl System for Witnessed {
    type Machine = WitnessSite;
    type Op = Act;

    fn nodes(&self) -> usize {
        self.places
    }

    fn boot(&self, node: usize) -> WitnessSite {
        let mut zone = Zone::new(zone_id(FIRST), String::new());
        zone.own = zone_id(node);
        WitnessSite {
            zone: if node == WITNESS { zone.witnessing(self.terms.unwrap_or(TERMS)) } else { zone },
            vigil: Vigil::new(Time::ZERO),
            timed: TimerModel::default(),
            is_stopped: false,
            places: self.places,
            database: 0,
            rounds: Vec::new(),
            stalls: false,
            incarnation: 0,
            next: Time::ZERO,
        }
    }

    fn op(&mut self, _: usize, act: Act, cx: &mut HostCx<'_, Self>) {
        cx.mark(plans::done(&act));
        match act {
            Act::Stop(is_stopped) => drop(cx.command(WitnessCommand::Stop(is_stopped))),
            Act::Promote => self.is_promoted |= cx.command(WitnessCommand::Promote),
            Act::Stall(stalls) => drop(cx.command(WitnessCommand::Stall(stalls))),
            Act::Expect(expected) => {
                let running = Witnessed::running(&cx.view());
                if expected.is_empty() && running.is_empty() {
                    cx.mark("no failover: all replicas too stale");
                } else if !running.iter().any(|node| expected.contains(node)) {
                    cx.fail(format!(
                        "the program must run in an eligible zone by now: expected one of {expected:?}, found {running:?}"
                    ));
                }
            }
        }
    }

    fn event(&mut self, node: usize, news: WitnessEvent, cx: &mut HostCx<'_, Self>) {
        match news {
            WitnessEvent::Turn => {
                let view = cx.view();
                let owns = view.machine(node).is_some_and(|site| site.zone.owns());
                if owns && Witnessed::running(&view).contains(&node) {
                    self.committed = cx.now().0 / 1_000;
                    cx.command(WitnessCommand::Commit(self.committed));
                } else if owns {
                    cx.mark("lease ended");
                }
            }
            WitnessEvent::Answered(mark) => cx.mark(mark),
            WitnessEvent::Wrong(wrong) => cx.fail(wrong),
            WitnessEvent::TookOver(database) => {
                cx.mark("took over");
                let lost_ms = self.committed.saturating_sub(database);
                if self.is_timely && lost_ms > LOSES_MS {
                    cx.fail(format!("a failover must lose no more than the lag limit allows: zone {node} took over without the last {lost_ms} ms of commits"));
                }
            }
        }
    }

    fn invariant(&mut self, _: usize, view: &View<'_, Self>) -> Result<(), String> {
        match Witnessed::running(view)[..] {
            [FIRST] => Ok(()),
            _ if self.is_undisturbed && view.now() > SimTime::ms(BEGUN_MS) => {
                Err("the program must keep running while only one other site is unreachable, but it stopped".to_owned())
            }
            [] | [_] => Ok(()),
            _ if self.is_promoted => Ok(()),
            ref running => Err(format!("at most one zone may run the program: found zones {running:?}")),
        }
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let [owner] = Witnessed::running(view)[..] else {
            return Err("exactly one zone must end up running the program, but none or several do"
                .to_owned());
        };
        view.machines()
            .try_for_each(|(_, site)| quiescence::check_idle(&site.zone, self.places))?;
        let witness = view.machine(owner).and_then(|site| site.zone.witnessed());
        let agrees = |(_, site): (usize, &WitnessSite)| site.zone.witnessed() == witness;
        match witness.is_some() && view.machines().all(agrees) {
            true => Ok(()),
            false => {
                Err("all zones must end up agreeing that the witness covers the primary zone, but they do not"
                    .to_owned())
            }
        }
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        for (node, site) in view.machines() {
            let WitnessSite { zone, database, .. } = &quiescence::restored(self, node, view);
            if (zone, database) != (&site.zone, &site.database) {
                return Err(format!(
                    "replaying a zone's records must reproduce its state: zone {node} differs"
                ));
            }
        }
        Ok(())
    }

    fn mentions(&self, act: &Act) -> Vec<usize> {
        match act {
            Act::Expect(expected) => expected.clone(),
            Act::Stall(_) | Act::Stop(_) | Act::Promote => Vec::new(),
        }
    }

    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let Some(WitnessSite { zone, vigil, database, .. }) = view.machine(node) else {
            return Vec::new();
        };
        vec![
            ("claim", format!("{} of zone {}", zone.claim.epoch, place(zone.claim.zone))),
            ("elected", format!("{:?}", zone.elected.map(|claim| claim.epoch))),
            ("lease", format!("{:?}", vigil.lease())),
            ("database", format!("up to {database} ms")),
        ]
    }
}
