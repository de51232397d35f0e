//! Queries the nodes of the primary zone, and determines which of their answers are backed by a
//! quorum.

use std::time::Duration;

use quorate_core::apps::words::Name;
use quorate_core::apps::zone::promotion::Owner;
use quorate_core::apps::zone::proof::{Basis, Positions};
use quorate_core::apps::zone::standby::{Standby, Statement};
use quorate_core::apps::zone::witness::{Terms, Witness, WitnessRequest};
use quorate_core::apps::zone::{Gate, Zone, ZoneAnnouncement};
use quorate_core::machine::Time;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::net::streams::Streams;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::ZoneContext;
use super::protocol::{
    IdleReason, Ownership, RequestKind, Trailer, ZoneRequest, ZoneResponse, exchange, send_request,
};

/// The reason that a standby replica reports while an operator has stopped the application in the
/// primary zone. It is stored in the registry and compared, so its text must not change.
pub const STOPPED_THERE: &str = "somebody has stopped it there";
/// Interval between heartbeat requests to the source node during a transfer.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// A transfer is abandoned after this many consecutive unanswered heartbeats.
const MISSED_HEARTBEATS: u32 = 3;

/// One node's answer.
enum PollReply {
    /// The node offers its databases.
    Offer(Box<Statement>, Ownership),
    /// The node offers no databases. `basis` is `None` if it has no quorum.
    Empty { said: Box<ZoneAnnouncement>, basis: Option<Basis>, is_stopped: bool },
}

/// A status query for the nodes of the primary zone.
#[derive(Clone)]
struct OutgoingPoll {
    streams: Streams,
    name: Name,
    secret: String,
    announcement: ZoneAnnouncement,
    positions: Positions,
}

impl OutgoingPoll {
    fn new(
        streams: &Streams,
        name: &Name,
        zone: &Zone,
        gates: Vec<Gate>,
        has: Positions,
    ) -> OutgoingPoll {
        let (streams, name, secret) = (streams.clone(), name.clone(), zone.secret.clone());
        OutgoingPoll { streams, name, secret, announcement: zone.says(gates), positions: has }
    }

    fn question(&self, what: RequestKind) -> ZoneRequest {
        ZoneRequest { app: self.name.clone(), secret: self.secret.clone(), what }
    }

    /// Sends the query to all `gates` concurrently.
    fn send_to_all(&self, gates: Vec<Gate>) -> JoinSet<(Gate, Result<PollReply, String>)> {
        let one = |gate: Gate| {
            let poll = self.clone();
            async move {
                let reply = poll.send(&gate).await;
                (gate, reply)
            }
        };
        gates.into_iter().map(one).collect()
    }

    async fn send(&self, gate: &Gate) -> Result<PollReply, String> {
        let question = self.question(RequestKind::Said(
            Box::new(self.announcement.clone()),
            Some(self.positions.clone()),
        ));
        let asked_ms = wall().0;
        let answered = exchange(&self.streams, gate, &question).await;
        let (answer, trailer, _) =
            answered.map_err(|error| format!("{}: {error}", gate.address))?;
        let (announcement, reported, given, idle_reason) = match answer {
            ZoneResponse::Said {
                said: announcement,
                stands: reported,
                given,
                rests: idle_reason,
            } => (announcement, reported, given, idle_reason),
            ZoneResponse::Refused(why) => return Err(why),
            _ => return Err(format!("{} sent an unexpected answer", gate.address)),
        };
        let basis = match &trailer {
            _ if idle_reason == Some(IdleReason::Leaves) => {
                reported.as_ref().map(|_| Basis::Shutdown)
            }
            Some(trailer) => trailer.is_confirmed.then_some(Basis::Majority),
            None => self.reaches_majority(gate).await.then_some(Basis::Legacy),
        };
        Ok(match (reported, basis) {
            (Some(positions), Some(basis)) => {
                let Trailer { in_sync, is_handing_over, ownership, .. } =
                    trailer.unwrap_or_default();
                let (node, is_handing_over) = (gate.node, is_handing_over || given.is_some());
                let statement = Statement {
                    node,
                    said: *announcement,
                    positions,
                    given,
                    in_sync,
                    is_handing_over,
                    basis,
                    asked_ms,
                };
                PollReply::Offer(
                    Box::new(statement),
                    serde_json::from_slice(&ownership).unwrap_or_default(),
                )
            }
            _ => PollReply::Empty {
                said: announcement,
                basis,
                is_stopped: idle_reason == Some(IdleReason::Stopped),
            },
        })
    }

    /// Returns whether a node running an earlier version can reach its quorum. Such a node answers
    /// a vote request only after a linearizable read. This request changes nothing, because it
    /// names a witness that does not exist.
    async fn reaches_majority(&self, gate: &Gate) -> bool {
        let placeholder =
            Witness { zone: self.announcement.zone, terms: Terms::default(), over: None };
        let (announcement, owner) =
            (Box::new(self.announcement.clone()), self.announcement.claim.zone);
        let vote = self.question(RequestKind::Vote(
            announcement,
            WitnessRequest::Stand(placeholder, u64::MAX),
            owner,
        ));
        matches!(
            send_request(&self.streams, gate, &vote).await,
            Ok((ZoneResponse::Voted { .. }, _))
        )
    }
}

fn gates_of_owner(zone: &Zone) -> Vec<Gate> {
    zone.gates.get(&zone.claim.zone).cloned().unwrap_or_default()
}

/// A node of the primary zone to replicate from.
pub(super) struct ReplicationSource {
    pub(super) gate: Gate,
    pub(super) statement: Statement,
    pub(super) ownership: Ownership,
    /// A time no later than when the query was sent.
    pub(super) asked: Time,
    /// This zone's record after the statement has been applied to it.
    pub(super) zone: Zone,
}

/// Queries the previous source `last`, then all other nodes of the primary zone, until one makes a
/// statement that `standby` accepts. `gates` are this zone's own endpoints.
pub(super) async fn find_source(
    context: &ZoneContext,
    name: &Name,
    zone: &Zone,
    gates: Vec<Gate>,
    last: Option<Gate>,
    standby: &mut Standby,
) -> Result<ReplicationSource, String> {
    let poll =
        OutgoingPoll::new(&context.streams, name, zone, gates, standby.report().stands.clone());
    let rounds: (Vec<Gate>, Vec<Gate>) =
        gates_of_owner(zone).into_iter().partition(|gate| Some(gate) == last.as_ref());
    // Report the most informative reason, regardless of which node answers first.
    let mut reason = None;
    for gates in [rounds.0, rounds.1] {
        let (asked_at, mut replies) = (context.leases.now(), poll.send_to_all(gates));
        while let Some(Ok((gate, reply))) = replies.join_next().await {
            let (rank, why) = match reply {
                Ok(PollReply::Offer(statement, ownership)) => {
                    let zone = context.record_announcement(name, zone, &statement.said).await?;
                    if standby.accepts(&zone, &statement) {
                        return Ok(ReplicationSource {
                            gate,
                            statement: *statement,
                            ownership,
                            asked: asked_at,
                            zone,
                        });
                    }
                    (0, format!("{} cannot confirm its replica", gate.address))
                }
                Ok(PollReply::Empty { said, basis, is_stopped }) => {
                    if context.record_announcement(name, zone, &said).await?.claim != zone.claim {
                        return Err("the application has a new primary zone".to_owned());
                    }
                    match basis {
                        Some(_) if is_stopped => {
                            standby.answered(context.leases.now());
                            return Err(STOPPED_THERE.to_owned());
                        }
                        Some(_) => {
                            (2, "no node of the primary zone offers an in-sync replica".to_owned())
                        }
                        None => (0, format!("{} has no quorum", gate.address)),
                    }
                }
                Err(why) => (u8::from(!why.starts_with(&gate.address)), why),
            };
            reason = reason.max(Some((rank, why)));
        }
    }
    Err(reason
        .map_or_else(|| "the primary zone's addresses are unknown".to_owned(), |(_, why)| why))
}

/// Sends this zone's claim about the application's primary to a node of another zone, and returns
/// that zone's claim. `gates` are this zone's own endpoints.
pub(super) async fn exchange_claims(
    streams: &Streams,
    name: &Name,
    zone: &Zone,
    gate: &Gate,
    gates: Vec<Gate>,
) -> Option<ZoneAnnouncement> {
    let what = RequestKind::Said(Box::new(zone.says(gates)), None);
    let question = ZoneRequest { app: name.clone(), secret: zone.secret.clone(), what };
    match send_request(streams, gate, &question).await {
        Ok((ZoneResponse::Said { said, .. }, _)) => Some(*said),
        _ => None,
    }
}

/// Waits until a node has stopped responding. Without this, a transfer from a machine that lost
/// power would hang until its timeout.
pub(super) async fn until_unreachable(streams: &Streams, name: &Name, zone: &Zone, gate: &Gate) {
    let question =
        ZoneRequest { app: name.clone(), secret: zone.secret.clone(), what: RequestKind::Meet };
    let mut missed = 0;
    while missed < MISSED_HEARTBEATS {
        sleep(HEARTBEAT).await;
        missed = if send_request(streams, gate, &question).await.is_ok() { 0 } else { missed + 1 };
    }
}

/// Queries all nodes of an application's primary zone about whether it can hand the application
/// over now.
pub(crate) async fn probe_owner(streams: &Streams, name: &Name, zone: &Zone) -> Owner {
    let poll = OutgoingPoll::new(streams, name, zone, Vec::new(), Positions::new());
    let (mut replies, mut best) = (poll.send_to_all(gates_of_owner(zone)), Owner::Silent);
    while let Some(Ok((_, reply))) = replies.join_next().await {
        let (basis, can_hand_over) = match reply {
            Ok(PollReply::Offer(statement, _)) => (Some(statement.basis), true),
            Ok(PollReply::Empty { basis, is_stopped, .. }) => (basis, is_stopped),
            Err(_) => continue,
        };
        match basis {
            Some(Basis::Majority) if can_hand_over => return Owner::Ready,
            Some(Basis::Legacy) if can_hand_over => return Owner::Legacy,
            Some(Basis::Majority | Basis::Legacy) => best = Owner::NoReplica,
            _ => {}
        }
    }
    best
}
