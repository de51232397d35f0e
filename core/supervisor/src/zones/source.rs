//! Finds a node of the primary zone whose statement about its databases a follower accepts.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_apps::zone::standby::{Standby, Statement};
use quorate_apps::zone::{Gate, Zone};
use quorate_machine::Time;

use super::exchange::{Answer, QueryError, Record, StatusQuery, primary_endpoints};
use crate::io::Io;
use crate::protocol::{Ownership, STOPPED_THERE};

/// A node of the primary zone to replicate from.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) gate: Gate,
    pub(super) statement: Statement,
    pub(super) ownership: Ownership,
    /// A time no later than when the query was sent.
    pub(super) asked: Time,
    /// This zone's record after the statement has been applied to it.
    pub(super) zone: Zone,
}

/// Queries the previous source, and then all other nodes of the primary zone at once.
#[derive(Clone, Debug)]
pub(super) struct Search {
    pub(super) zone: Zone,
    /// This zone's own endpoints.
    endpoints: Vec<Gate>,
    /// The nodes of the remaining rounds, the next one last.
    rounds: Vec<Vec<Gate>>,
    asked: Time,
    queries: Vec<StatusQuery>,
    answers: Vec<(Gate, Answer, Record)>,
    /// The most informative failure so far, regardless of which node answered first.
    reason: Option<(u8, String)>,
}

impl Search {
    pub(super) fn new(zone: &Zone, endpoints: Vec<Gate>, last: Option<&Gate>) -> Search {
        let (first, rest) =
            primary_endpoints(zone).into_iter().partition(|gate| Some(gate) == last);
        Search {
            zone: zone.clone(),
            endpoints,
            rounds: [rest, first].into(),
            asked: Time::ZERO,
            queries: Vec::new(),
            answers: Vec::new(),
            reason: None,
        }
    }

    pub(super) fn poll(
        &mut self,
        io: &mut Io<'_>,
        standby: &mut Standby,
    ) -> Option<Result<Box<Source>, String>> {
        self.queries.retain(|query| {
            match query.poll(io) {
                None => return true,
                Some(Ok(answer)) => {
                    let announcement = match &answer {
                        Answer::Offer(statement, _) => &statement.said,
                        Answer::Empty { announcement, .. } => announcement,
                    };
                    let record = Record::start(io, &self.zone, announcement);
                    self.answers.push((query.gate.clone(), answer, record));
                }
                Some(Err(error)) => {
                    // A refusal says more than an endpoint that is down.
                    let (rank, why) = match error {
                        QueryError::NoAnswer(why) => (0, why),
                        QueryError::Refused(why) => (1, why),
                    };
                    self.reason = self.reason.take().max(Some((rank, why)));
                }
            }
            false
        });
        let mut index = 0;
        while let Some((_, _, record)) = self.answers.get_mut(index) {
            match record.poll(io) {
                None => index += 1,
                Some(Err(error)) => return Some(Err(error.text())),
                Some(Ok(zone)) => {
                    let (gate, answer, _) = self.answers.remove(index);
                    if let Some(result) = self.judge(io, standby, (gate, answer), zone) {
                        return Some(result);
                    }
                }
            }
        }
        while self.queries.is_empty() && self.answers.is_empty() {
            let Some(gates) = self.rounds.pop() else {
                let unknown = || "the primary zone's addresses are unknown".to_string();
                return Some(Err(self.reason.take().map_or_else(unknown, |(_, why)| why)));
            };
            self.asked = io.now();
            let own = || (self.endpoints.clone(), standby.report().stands.clone());
            let start = |gate| StatusQuery::start(io, &self.zone, gate, own());
            self.queries = gates.into_iter().map(start).collect();
        }
        None
    }

    /// Returns the result of the search, if this answer ends it. `zone` has processed the answer.
    fn judge(
        &mut self,
        io: &Io<'_>,
        standby: &mut Standby,
        (gate, answer): (Gate, Answer),
        zone: Zone,
    ) -> Option<Result<Box<Source>, String>> {
        let reason = match answer {
            Answer::Offer(statement, ownership) if standby.accepts(&zone, &statement) => {
                let (statement, asked) = (*statement, self.asked);
                return Some(Ok(Box::new(Source { gate, statement, ownership, asked, zone })));
            }
            Answer::Offer(..) => (0, format!("{} cannot confirm its replica", gate.address)),
            Answer::Empty { .. } if zone.claim != self.zone.claim => {
                return Some(Err("the application has a new primary zone".into()));
            }
            Answer::Empty { basis: Some(_), is_stopped: true, .. } => {
                standby.answered(io.now());
                return Some(Err(STOPPED_THERE.into()));
            }
            Answer::Empty { basis: Some(_), .. } => {
                (2, "no node of the primary zone offers an in-sync replica".into())
            }
            Answer::Empty { basis: None, .. } => (0, format!("{} has no quorum", gate.address)),
        };
        self.reason = self.reason.take().max(Some(reason));
        None
    }
}
