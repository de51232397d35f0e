//! The standby replicas of one application on this node. While another zone is the primary, the
//! follower replicates its databases in rounds: it finds a source, checks that its own files are
//! untouched, fetches and applies the pages that differ, and publishes a report. Once this zone is
//! promoted, it releases the files to the program.
//!
//! Comparing pages, as a lagging replica does, works after any pause and in either direction.
//! Shipping a log would need a second protocol to catch up. The cost is 8 bytes for each page in
//! every round that finds changes.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_apps::definition::Definition;
use quorate_apps::record::{App, Key, encode};
use quorate_apps::values::Name;
use quorate_apps::zone::proof::Basis;
use quorate_apps::zone::standby::{Files, Standby};
use quorate_apps::zone::witness::Vigil;
use quorate_apps::zone::{Followed, Gate, Zone};
use quorate_cluster::cluster::Error;
use quorate_machine::Time;

use super::exchange::{Exchange, request};
use super::source::{Search, Source};
use super::{HEARTBEAT_MS, Known, Role, endpoints};
use crate::RETRY_MS;
use crate::io::{Io, Shared, wrong_output};
use crate::message::{Event, Notice, Output, Task};
use crate::protocol::RequestKind;
use crate::registry::{Edit, Get, Update};

/// Minimum delay between two rounds, in milliseconds.
const MIN_PAUSE_MS: u64 = 100;
/// Minimum interval between reports in which only the positions and the time have changed, in
/// milliseconds.
const REPORT_MS: u64 = 5_000;
/// Interval between heartbeat requests to the source during a transfer, in milliseconds. Without
/// them, a transfer from a machine that lost power would hang until its timeout.
const TRANSFER_HEARTBEAT_MS: u64 = 2_000;
/// A transfer is abandoned after this many consecutive unanswered heartbeats.
const MISSED_HEARTBEATS: u32 = 3;

#[derive(Clone, Debug)]
pub(super) struct Follower {
    /// Whether the files are, or are about to be, standby replicas.
    pub(super) is_standby: bool,
    /// Whether the files are known to be marked as such on disk.
    is_marked: bool,
    replicas: Option<Replicas>,
    /// The definition of an application that has disappeared from this node's view.
    removed: Option<Arc<Definition>>,
    phase: Phase,
}

/// The open standby replicas.
#[derive(Clone, Debug)]
struct Replicas {
    definition: Arc<Definition>,
    files: Files,
    standby: Standby,
    /// The node that was last replicated from. It is tried first.
    gate: Option<Gate>,
    published: Option<(Followed, Time)>,
}

#[derive(Clone, Debug)]
enum Phase {
    Resting(Time),
    /// Opening and releasing cannot be undone, and this node's view may be several promotions old,
    /// so both follow a linearizable read.
    Verifying(Get, Intent, Arc<Definition>),
    Opening(u64, Arc<Definition>),
    Releasing(u64),
    Searching(Box<Search>),
    Inspecting(u64, Result<Box<Source>, String>),
    Fetching(u64, Transfer, Heartbeat),
    Applying(u64, Transfer),
    /// After a handover these files are the only ones that count, so they are read first.
    ReadingPages(u64),
    Completing(Update),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Intent {
    Open,
    Adopt,
    Remove,
}

/// The copying part of a round.
#[derive(Clone, Debug)]
struct Transfer {
    source: Box<Source>,
    started: Time,
    /// The databases that still differ from the source's, the current one last.
    databases: Vec<Name>,
}

#[derive(Clone, Copy, Debug)]
struct Heartbeat {
    due: Time,
    sent: Option<Exchange>,
    missed: u32,
}

impl Heartbeat {
    /// Returns whether the source has stopped responding.
    fn is_dead(&mut self, io: &mut Io<'_>, source: &Source) -> bool {
        match self.sent.map(|exchange| exchange.poll(io)) {
            Some(Some(answer)) => {
                self.missed = if answer.is_ok() { 0 } else { self.missed + 1 };
                (self.sent, self.due) = (None, io.after_ms(TRANSFER_HEARTBEAT_MS));
            }
            None if io.reached(self.due) => {
                self.sent =
                    Some(Exchange::start(io, &source.zone, &source.gate, RequestKind::Meet));
            }
            _ => {}
        }
        self.missed >= MISSED_HEARTBEATS
    }
}

fn rest(io: &mut Io<'_>, ms: u64) -> Phase {
    Phase::Resting(io.after_ms(ms))
}

fn set_report(io: &Io<'_>, shared: &mut Shared<'_>, report: Option<&Followed>) {
    shared.presence.set(Key::Followed(io.app.clone(), io.me()).text(), report.map(encode));
}

impl Follower {
    pub(super) fn new(is_standby: bool) -> Follower {
        let phase = Phase::Resting(Time::ZERO);
        Follower { is_standby, is_marked: is_standby, replicas: None, removed: None, phase }
    }

    pub(super) fn is_idle(&self) -> bool {
        !self.is_standby && self.removed.is_none() && matches!(self.phase, Phase::Resting(_))
    }

    pub(super) fn on_change(&mut self, role: Role) {
        self.is_standby |= matches!(role, Role::Follower { .. });
        if let Phase::Resting(until) = &mut self.phase {
            *until = Time::ZERO;
        }
    }

    pub(super) fn on_removed(&mut self, app: &App) {
        self.removed = Some(Arc::new(app.definition.clone()));
        self.on_change(Role::None);
    }

    /// `may_start` is false while the node has not confirmed the primary zone.
    #[expect(clippy::too_many_lines, reason = "one arm for each phase")]
    pub(super) fn poll(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        known: Option<&Known>,
        may_start: bool,
        vigil: &mut Vigil,
    ) {
        let zone = known.and_then(|known| known.app.zone.as_ref());
        bug!(standby_forgotten_at_shutdown => if let Some(open) = self.replicas.take_if(|_| shared.is_stopping) {
            self.phase = release(io, open.definition);
        });
        // Stop early on a promotion: each node of a lost primary zone takes seconds to time out.
        let is_superseded = |old: &Zone| zone.is_none_or(|zone| zone.claim != old.claim);
        let next = match &mut self.phase {
            Phase::Resting(until) => {
                let until = *until;
                let has_work = self.is_standby || self.removed.is_some();
                let is_due = has_work && may_start && io.reached(until);
                if is_due { self.begin(io, shared, known) } else { None }
            }
            Phase::Verifying(get, intent, definition) => {
                let (intent, definition) = (*intent, Arc::clone(definition));
                let read = get.poll_app(io);
                read.map(|read| self.on_verified(io, shared, read, intent, definition))
            }
            Phase::Opening(ticket, definition) => {
                let definition = Arc::clone(definition);
                io.result(*ticket)
                    .map(|result| self.on_opened(io, shared, result, definition, zone))
            }
            Phase::Releasing(ticket) => {
                io.result(*ticket).map(|result| self.on_released(io, shared, result))
            }
            Phase::Searching(search) if is_superseded(&search.zone) => Some(rest(io, 0)),
            Phase::Searching(search) => {
                let replicas = self.replicas.as_mut().expect("a round needs open replicas");
                let found = search.poll(io, &mut replicas.standby);
                found.map(|found| Phase::Inspecting(io.start(Task::InspectStandby), found))
            }
            Phase::Inspecting(ticket, found) => match io.result(*ticket) {
                None => None,
                Some(result) => {
                    let found = found.clone();
                    Some(match (self.on_files(io, shared, result), found) {
                        (false, _) => rest(io, 0),
                        (true, Ok(source)) => self.begin_transfer(io, shared, source, vigil),
                        (true, Err(why)) => self.fail(io, shared, why, zone),
                    })
                }
            },
            Phase::Fetching(ticket, transfer, _) if is_superseded(&transfer.source.zone) => {
                io.cancel(*ticket);
                Some(rest(io, 0))
            }
            Phase::Fetching(ticket, transfer, heartbeat) => {
                let mut result = io.result(*ticket);
                if result.is_none() && heartbeat.is_dead(io, &transfer.source) {
                    io.cancel(*ticket);
                    result =
                        Some(Err(format!("{} stopped responding", transfer.source.gate.address)));
                }
                let fetched = result.map(|result| (result, transfer.clone()));
                fetched.map(|(result, transfer)| self.on_fetched(io, result, transfer))
            }
            Phase::Applying(ticket, transfer) => {
                let applied = io.result(*ticket).map(|result| (result, transfer.clone()));
                applied.map(|(result, mut transfer)| {
                    transfer.databases.pop();
                    match self.on_files(io, shared, result) {
                        true => self.continue_transfer(io, shared, transfer, vigil),
                        false => rest(io, HEARTBEAT_MS),
                    }
                })
            }
            Phase::ReadingPages(ticket) => {
                io.result(*ticket).map(|result| match self.on_files(io, shared, result) {
                    true => Phase::Completing(Update::start(io.port, io.app)),
                    false => rest(io, 0),
                })
            }
            Phase::Completing(update) => {
                let replicas = self.replicas.as_ref().expect("a round needs open replicas");
                complete_handover(io, update, replicas.standby.report())
            }
        };
        if let Some(next) = next {
            self.phase = next;
            io.port.progress();
        }
    }

    /// Returns what to do next, or `None` if there is nothing.
    fn begin(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        known: Option<&Known>,
    ) -> Option<Phase> {
        let verify = |io: &mut Io<'_>, intent, definition| {
            Some(Phase::Verifying(Get::app(io.port, io.app), intent, definition))
        };
        if let Some(definition) = self.removed.take() {
            self.close(io, shared, None);
            return if self.is_standby { verify(io, Intent::Remove, definition) } else { None };
        }
        let Known { app, role, .. } = known?;
        let definition = || Arc::new(app.definition.clone());
        let (zone, is_first) = match (&app.zone, role) {
            (Some(zone), Role::Follower { is_first }) => (zone, *is_first),
            (Some(zone), _) if !zone.owns() => {
                // Other nodes replicate now. The files on this node are left as they are.
                self.close(io, shared, None);
                return None;
            }
            _ => return verify(io, Intent::Adopt, definition()),
        };
        match &mut self.replicas {
            Some(open) if open.definition.database == app.definition.database => {
                let own =
                    if is_first { endpoints(shared.view, shared.addresses) } else { Vec::new() };
                Some(Phase::Searching(Box::new(Search::new(zone, own, open.gate.take().as_ref()))))
            }
            Some(_) => {
                self.close(io, shared, None);
                Some(rest(io, 0))
            }
            None if self.is_marked => Some(open(io, definition())),
            None => verify(io, Intent::Open, definition()),
        }
    }

    fn on_verified(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        read: Result<(Option<App>, u64), Error>,
        intent: Intent,
        definition: Arc<Definition>,
    ) -> Phase {
        let owns = |app: &App| app.zone.as_ref().is_none_or(Zone::owns);
        match (intent, read) {
            (Intent::Open, Ok((Some(app), _))) if !owns(&app) => return open(io, definition),
            (Intent::Adopt, Ok((Some(app), _))) if owns(&app) => return release(io, definition),
            (Intent::Remove, Ok((_, 0)) | Err(Error::NoCluster)) => return release(io, definition),
            (Intent::Remove, Err(_)) => {
                self.removed.get_or_insert(definition);
                return rest(io, RETRY_MS);
            }
            (Intent::Remove, Ok(_)) => return rest(io, 0),
            (Intent::Open, Err(error)) => self.close(io, shared, Some(format!("{error}"))),
            (Intent::Open | Intent::Adopt, _) => {}
        }
        rest(io, HEARTBEAT_MS)
    }

    fn on_opened(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        result: Result<Output, String>,
        definition: Arc<Definition>,
        zone: Option<&Zone>,
    ) -> Phase {
        match (result, zone) {
            (Ok(Output::Standby(saved, files)), Some(zone)) => {
                let standby = Standby::open(saved, zone, &files, io.now());
                let mut open = Replicas { definition, files, standby, gate: None, published: None };
                open.publish(io, shared);
                (self.replicas, self.is_marked) = (Some(open), true);
            }
            (Ok(Output::Standby(..)), None) => io.events.push(Event::CloseStandby(io.app.clone())),
            (Ok(other), _) => wrong_output(&other),
            (Err(why), _) => {
                self.close(io, shared, Some(why));
                return rest(io, HEARTBEAT_MS);
            }
        }
        rest(io, 0)
    }

    fn on_released(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        result: Result<Output, String>,
    ) -> Phase {
        self.close(io, shared, None);
        if let Err(why) = result {
            io.notice(Notice::Failed(format!("cannot release the standby replicas: {why}")));
            return rest(io, HEARTBEAT_MS);
        }
        if self.is_marked {
            io.notice(Notice::Released);
        }
        // The zone may have been demoted again in the meantime.
        let app = shared.view.app(io.app);
        let role = app.map(|app| Role::of(shared.view, (io.app, app), io.me(), false, false));
        (self.is_standby, self.is_marked) = (matches!(role, Some(Role::Follower { .. })), false);
        rest(io, 0)
    }

    /// Closes the replicas, and withdraws the report or replaces it with a failure.
    fn close(&mut self, io: &mut Io<'_>, shared: &mut Shared<'_>, failure: Option<String>) {
        if self.replicas.take().is_some() {
            io.events.push(Event::CloseStandby(io.app.clone()));
        }
        let report = failure.map(|why| Followed { why, checks_proof: true, ..Followed::default() });
        set_report(io, shared, report.as_ref());
    }

    /// Records the state of the files. Returns false if they have to be reopened, and so read again,
    /// before anything is reported about them.
    fn on_files(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        result: Result<Output, String>,
    ) -> bool {
        match result {
            Ok(Output::Files(files, quarantined)) => {
                let replicas = self.replicas.as_mut().expect("a round needs open replicas");
                replicas.files = files;
                quarantined.into_iter().for_each(|path| replicas.standby.set_aside(path));
                true
            }
            Ok(other) => wrong_output(&other),
            Err(why) => {
                io.notice(Notice::Failed(format!("cannot use a standby replica: {why}")));
                self.close(io, shared, Some(why));
                false
            }
        }
    }

    fn fail(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        why: String,
        zone: Option<&Zone>,
    ) -> Phase {
        let (Some(replicas), Some(zone)) = (&mut self.replicas, zone) else { return rest(io, 0) };
        replicas.standby.failed(why, zone, &replicas.files, io.now(), io.wall_ms);
        replicas.publish(io, shared);
        rest(io, if zone.owns() { 0 } else { HEARTBEAT_MS })
    }

    fn begin_transfer(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        source: Box<Source>,
        vigil: &mut Vigil,
    ) -> Phase {
        let Replicas { standby, files, definition, .. } =
            self.replicas.as_mut().expect("a round needs open replicas");
        standby.begin(&source.statement, io.now());
        let differing = source.statement.positions.iter().rev().filter(|(name, (_, checksum))| {
            files
                .get(*name)
                .is_some_and(|file| file.changes.is_none() || file.checksum != *checksum)
        });
        let mut databases: Vec<Name> = differing.map(|(name, _)| name.clone()).collect();
        // The archive is copied last, so that it has the files that the others refer to.
        databases.sort_by_key(|name| !definition.is_archive(name));
        self.continue_transfer(io, shared, Transfer { source, started: io.now(), databases }, vigil)
    }

    fn continue_transfer(
        &mut self,
        io: &mut Io<'_>,
        shared: &mut Shared<'_>,
        transfer: Transfer,
        vigil: &mut Vigil,
    ) -> Phase {
        if let Some(database) = transfer.databases.last() {
            let pages = request(io, &transfer.source.zone, RequestKind::Pages(database.clone()));
            let ticket = io.start(Task::Fetch(transfer.source.gate.clone(), pages));
            let heartbeat =
                Heartbeat { due: io.after_ms(TRANSFER_HEARTBEAT_MS), sent: None, missed: 0 };
            return Phase::Fetching(ticket, transfer, heartbeat);
        }
        let replicas = self.replicas.as_mut().expect("a round needs open replicas");
        let Source { gate, statement, ownership, asked, zone } = *transfer.source;
        replicas.gate = Some(gate);
        if !ownership.is_empty() {
            io.events.push(Event::Chown(io.app.clone(), ownership));
        }
        if replicas.standby.copied(&statement, &replicas.files) {
            vigil.copied(zone.claim, asked);
        }
        replicas.publish(io, shared);
        if zone.may_complete_handover(replicas.standby.report()) {
            bug!(handover_skips_verification => return Phase::Completing(Update::start(io.port, io.app)));
            return Phase::ReadingPages(io.start(Task::VerifyStandby));
        }
        // Pause for as long as the transfer took, so that the link and the primary's disk are idle half
        // of the time. A node that is shutting down cannot wait that long.
        let took_ms = io.now().since_us(transfer.started) / 1_000;
        rest(
            io,
            if statement.basis == Basis::Shutdown {
                MIN_PAUSE_MS
            } else {
                took_ms.max(MIN_PAUSE_MS)
            },
        )
    }

    fn on_fetched(
        &self,
        io: &mut Io<'_>,
        result: Result<Output, String>,
        transfer: Transfer,
    ) -> Phase {
        let database = transfer.databases.last().expect("a database was being fetched").clone();
        match result {
            Ok(Output::Fetched(to)) => {
                let files = &self.replicas.as_ref().expect("a round needs open replicas").files;
                let is_lost =
                    transfer.source.zone.is_lost(&database, files[&database].checksum, to.checksum);
                Phase::Applying(io.start(Task::Apply { database, to, is_lost }), transfer)
            }
            Ok(other) => wrong_output(&other),
            Err(why) => {
                Phase::Inspecting(io.start(Task::InspectStandby), Err(format!("{database}: {why}")))
            }
        }
    }
}

impl Replicas {
    /// Saves the report and publishes it in the registry, if it has changed enough.
    fn publish(&mut self, io: &mut Io<'_>, shared: &mut Shared<'_>) {
        let report = self.standby.report();
        let is_due = self.published.as_ref().is_none_or(|(last, at)| {
            let same =
                Followed { stands: last.stands.clone(), at_ms: last.at_ms, ..report.clone() };
            last != report && (same != *last || at.after_ms(REPORT_MS) <= io.now())
        });
        if is_due {
            self.published = Some((report.clone(), io.now()));
            io.events.push(Event::SaveStandby(io.app.clone(), report.clone()));
            set_report(io, shared, Some(report));
        }
    }
}

fn open(io: &mut Io<'_>, definition: Arc<Definition>) -> Phase {
    Phase::Opening(io.start(Task::OpenStandby(Arc::clone(&definition))), definition)
}

fn release(io: &mut Io<'_>, definition: Arc<Definition>) -> Phase {
    Phase::Releasing(io.start(Task::ReleaseStandby(definition)))
}

/// Makes this zone the primary. The old primary zone has stopped its program, and `report` has its
/// final state.
fn complete_handover(io: &mut Io<'_>, update: &mut Update, report: &Followed) -> Option<Phase> {
    let me = io.me();
    let completed = update.poll(io, |app| {
        if !app.zone.as_mut().is_some_and(|zone| zone.complete_handover(report)) {
            return Edit::Abort;
        }
        // The operator wants the application to run here, even if it was stopped earlier.
        app.stopped = false;
        Edit::TakeOver(me)
    })?;
    if let Some(zone) = completed.ok().and_then(|app| app.zone) {
        io.notice(Notice::SwitchedOver(zone.claim.epoch));
    }
    Some(rest(io, MIN_PAUSE_MS))
}
