//! The procedures from which all exchanges with other zones are built.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::zone::proof::{Basis, Positions};
use quorate_apps::zone::standby::Statement;
use quorate_apps::zone::{Gate, Zone, ZoneAnnouncement};

use crate::io::{Io, wrong_output};
use crate::message::{Output, Task};
use crate::protocol::{IdleReason, Ownership, RequestKind, Trailer, ZoneRequest, ZoneResponse};
use crate::registry::{Edit, Update, UpdateError};

pub(super) fn request(io: &Io<'_>, zone: &Zone, what: RequestKind) -> Box<ZoneRequest> {
    Box::new(ZoneRequest { app: io.app.clone(), secret: zone.secret.clone(), what })
}

/// One request to a node of another zone.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exchange(u64);

impl Exchange {
    pub(super) fn start(io: &mut Io<'_>, zone: &Zone, gate: &Gate, what: RequestKind) -> Exchange {
        let request = request(io, zone, what);
        Exchange(io.start(Task::Send(gate.clone(), request)))
    }

    pub(super) fn poll(
        self,
        io: &mut Io<'_>,
    ) -> Option<Result<(ZoneResponse, Option<Trailer>), String>> {
        Some(io.result(self.0)?.map(|output| match output {
            Output::Response(response, trailer) => (*response, trailer),
            other => wrong_output(&other),
        }))
    }
}

/// A linearizable read-modify-write of this zone's record.
#[derive(Clone, Debug)]
pub(super) struct ZoneUpdate(Update);

impl ZoneUpdate {
    pub(super) fn start(io: &mut Io<'_>) -> ZoneUpdate {
        ZoneUpdate(Update::start(io.port, io.app))
    }

    pub(super) fn poll(
        &mut self,
        io: &mut Io<'_>,
        change: impl FnOnce(&mut Zone),
    ) -> Option<Result<Zone, UpdateError>> {
        let updated = self
            .0
            .poll(io, |app| app.zone.as_mut().map(change).map_or(Edit::Abort, |()| Edit::Write))?;
        Some(updated.and_then(|app| app.zone.ok_or(UpdateError::Aborted)))
    }
}

/// Records another zone's announcement in the registry, if it changes anything.
#[derive(Clone, Debug)]
pub(super) enum Record {
    Unchanged(Box<Zone>),
    Writing(ZoneUpdate, Box<ZoneAnnouncement>),
}

impl Record {
    pub(super) fn start(io: &mut Io<'_>, known: &Zone, announcement: &ZoneAnnouncement) -> Record {
        let mut zone = Box::new(known.clone());
        io.port.progress();
        match zone.hear(announcement) {
            true => Record::Writing(ZoneUpdate::start(io), Box::new(announcement.clone())),
            false => Record::Unchanged(zone),
        }
    }

    /// Returns this zone's resulting record.
    pub(super) fn poll(&mut self, io: &mut Io<'_>) -> Option<Result<Zone, UpdateError>> {
        match self {
            Record::Unchanged(zone) => Some(Ok((**zone).clone())),
            Record::Writing(update, announcement) => update.poll(io, |zone| {
                zone.hear(announcement);
            }),
        }
    }
}

/// The answer of one node of the primary zone.
#[derive(Clone, Debug)]
pub(super) enum Answer {
    /// The node offers its databases.
    Offer(Box<Statement>, Ownership),
    /// The node offers no databases. `basis` is `None` if it has no quorum.
    Empty { announcement: Box<ZoneAnnouncement>, basis: Option<Basis>, is_stopped: bool },
}

/// Asks a node of the primary zone for its databases, and determines what backs its answer.
#[derive(Clone, Debug)]
pub(super) struct StatusQuery {
    pub(super) gate: Gate,
    asked_ms: u64,
    exchange: Exchange,
}

/// Why a [`StatusQuery`] has failed.
pub(super) enum QueryError {
    NoAnswer(String),
    Refused(String),
}

impl StatusQuery {
    /// `endpoints` are this zone's own.
    pub(super) fn start(
        io: &mut Io<'_>,
        zone: &Zone,
        gate: Gate,
        (endpoints, positions): (Vec<Gate>, Positions),
    ) -> StatusQuery {
        let what = RequestKind::Status(Box::new(zone.says(endpoints)), Some(positions));
        let exchange = Exchange::start(io, zone, &gate, what);
        StatusQuery { gate, asked_ms: io.wall_ms, exchange }
    }

    pub(super) fn poll(&self, io: &mut Io<'_>) -> Option<Result<Answer, QueryError>> {
        let (response, trailer) = match self.exchange.poll(io)? {
            Ok(received) => received,
            Err(error) => {
                return Some(Err(QueryError::NoAnswer(format!("{}: {error}", self.gate.address))));
            }
        };
        let basis = match (&response, &trailer) {
            (ZoneResponse::Status { idle: Some(IdleReason::ShuttingDown), positions, .. }, _) => {
                positions.as_ref().map(|_| Basis::Shutdown)
            }
            (ZoneResponse::Status { .. }, None) => {
                let address = &self.gate.address;
                let why = format!("{address} runs a version older than 0.3.0: upgrade it");
                return Some(Err(QueryError::Refused(why)));
            }
            (_, trailer) => trailer.as_ref().filter(|it| it.is_confirmed).map(|_| Basis::Majority),
        };
        Some(self.answer(response, trailer, basis))
    }

    fn answer(
        &self,
        response: ZoneResponse,
        trailer: Option<Trailer>,
        basis: Option<Basis>,
    ) -> Result<Answer, QueryError> {
        match (response, basis) {
            (
                ZoneResponse::Status { announcement, positions: Some(positions), given, .. },
                Some(basis),
            ) => {
                let Trailer { in_sync, is_handing_over, ownership, token, .. } =
                    trailer.unwrap_or_default();
                let statement = Statement {
                    node: self.gate.node,
                    said: *announcement,
                    positions,
                    given,
                    in_sync,
                    is_handing_over: is_handing_over || given.is_some(),
                    basis,
                    asked_ms: self.asked_ms,
                    token,
                };
                let ownership = serde_json::from_slice(&ownership).unwrap_or_default();
                Ok(Answer::Offer(Box::new(statement), ownership))
            }
            (ZoneResponse::Status { announcement, idle, .. }, basis) => Ok(Answer::Empty {
                announcement,
                basis,
                is_stopped: idle == Some(IdleReason::Stopped),
            }),
            (ZoneResponse::Refused(why), _) => Err(QueryError::Refused(why)),
            _ => Err(QueryError::NoAnswer(format!(
                "{} sent an unexpected answer",
                self.gate.address
            ))),
        }
    }
}

/// Returns the endpoints of the primary zone.
pub(super) fn primary_endpoints(zone: &Zone) -> Vec<Gate> {
    zone.gates.get(&zone.claim.zone).cloned().unwrap_or_default()
}
