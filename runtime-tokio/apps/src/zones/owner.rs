//! Asking the nodes of another zone, and telling which of their answers rest on a majority.

use std::time::Duration;

use quorate_core::apps::words::Name;
use quorate_core::apps::zone::promotion::Owner;
use quorate_core::apps::zone::proof::{Basis, Positions};
use quorate_core::apps::zone::standby::{Standby, Statement};
use quorate_core::apps::zone::witness::{Ask, Terms, Witness};
use quorate_core::apps::zone::{Gate, Said, Zone};
use quorate_core::machine::Time;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::streams::Streams;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Desk;
use super::speech::{Answer, Ownership, Question, Rests, Trailer, What, ask, exchange};

/// What a copy reports while an operator has stopped the application in the owning zone.
pub const STOPPED_THERE: &str = "somebody has stopped it there";
/// How often a node is asked for a sign of life during a transfer.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// A transfer is abandoned after this many heartbeats in a row without an answer.
const MISSED_HEARTBEATS: u32 = 3;

/// One node's answer.
enum Reply {
    /// It offers its databases.
    Offer(Box<Statement>, Ownership),
    /// It offers none. `basis` is `None` if it has no majority.
    Empty { said: Box<Said>, basis: Option<Basis>, is_stopped: bool },
}

/// A question for the nodes of the owner.
#[derive(Clone)]
struct Poll {
    streams: Streams,
    name: Name,
    secret: String,
    said: Said,
    has: Positions,
}

impl Poll {
    fn new(streams: &Streams, name: &Name, zone: &Zone, gates: Vec<Gate>, has: Positions) -> Poll {
        let (streams, name, secret) = (streams.clone(), name.clone(), zone.secret.clone());
        Poll { streams, name, secret, said: zone.says(gates), has }
    }

    fn question(&self, what: What) -> Question {
        Question { app: self.name.clone(), secret: self.secret.clone(), what }
    }

    /// Asks these nodes at the same time.
    fn ask_all(&self, gates: Vec<Gate>) -> JoinSet<(Gate, Result<Reply, String>)> {
        let one = |gate: Gate| {
            let poll = self.clone();
            async move {
                let reply = poll.ask(&gate).await;
                (gate, reply)
            }
        };
        gates.into_iter().map(one).collect()
    }

    async fn ask(&self, gate: &Gate) -> Result<Reply, String> {
        let question =
            self.question(What::Said(Box::new(self.said.clone()), Some(self.has.clone())));
        let asked_ms = wall().0;
        let answered = exchange(&self.streams, gate, &question).await;
        let (answer, trailer, _) =
            answered.map_err(|error| format!("{}: {error}", gate.address))?;
        let (said, stands, given, rests) = match answer {
            Answer::Said { said, stands, given, rests } => (said, stands, given, rests),
            Answer::Refused(why) => return Err(why),
            _ => return Err(format!("{} sent an unexpected answer", gate.address)),
        };
        let basis = match &trailer {
            _ if rests == Some(Rests::Leaves) => stands.as_ref().map(|_| Basis::Shutdown),
            Some(trailer) => trailer.is_confirmed.then_some(Basis::Majority),
            None => self.reaches_majority(gate).await.then_some(Basis::Legacy),
        };
        Ok(match (stands, basis) {
            (Some(positions), Some(basis)) => {
                let Trailer { in_sync, is_handing_over, ownership, .. } =
                    trailer.unwrap_or_default();
                let (node, is_handing_over) = (gate.node, is_handing_over || given.is_some());
                let statement = Statement {
                    node,
                    said: *said,
                    positions,
                    given,
                    in_sync,
                    is_handing_over,
                    basis,
                    asked_ms,
                };
                Reply::Offer(
                    Box::new(statement),
                    serde_json::from_slice(&ownership).unwrap_or_default(),
                )
            }
            _ => Reply::Empty { said, basis, is_stopped: rests == Some(Rests::Stopped) },
        })
    }

    /// Whether a node of an earlier version reaches its majority. It answers a request for a vote only after a linearizable read,
    /// and this request changes nothing: it names no witness that exists.
    async fn reaches_majority(&self, gate: &Gate) -> bool {
        let nobody = Witness { zone: self.said.zone, terms: Terms::default(), over: None };
        let (said, owner) = (Box::new(self.said.clone()), self.said.claim.zone);
        let vote = self.question(What::Vote(said, Ask::Stand(nobody, u64::MAX), owner));
        matches!(ask(&self.streams, gate, &vote).await, Ok((Answer::Voted { .. }, _)))
    }
}

fn gates_of_owner(zone: &Zone) -> Vec<Gate> {
    zone.gates.get(&zone.claim.zone).cloned().unwrap_or_default()
}

/// A node of the owner to copy from.
pub(super) struct Source {
    pub(super) gate: Gate,
    pub(super) statement: Statement,
    pub(super) ownership: Ownership,
    /// No later than the question was sent.
    pub(super) asked: Time,
    /// This zone's entry after it has heard the statement.
    pub(super) zone: Zone,
}

/// Asks the node that was copied `last`, then all others, until one makes a statement that `standby` accepts. `gates` are this
/// zone's own addresses.
pub(super) async fn find_source(
    desk: &Desk,
    name: &Name,
    zone: &Zone,
    gates: Vec<Gate>,
    last: Option<Gate>,
    standby: &mut Standby,
) -> Result<Source, String> {
    let poll = Poll::new(&desk.streams, name, zone, gates, standby.report().stands.clone());
    let rounds: (Vec<Gate>, Vec<Gate>) =
        gates_of_owner(zone).into_iter().partition(|gate| Some(gate) == last.as_ref());
    // The reason that is reported: the most telling one, whichever node answers first.
    let mut reason = None;
    for gates in [rounds.0, rounds.1] {
        let (asked, mut replies) = (desk.vigils.now(), poll.ask_all(gates));
        while let Some(Ok((gate, reply))) = replies.join_next().await {
            let (rank, why) = match reply {
                Ok(Reply::Offer(statement, ownership)) => {
                    let zone = desk.hear(name, zone, &statement.said).await?;
                    if standby.accepts(&zone, &statement) {
                        return Ok(Source { gate, statement: *statement, ownership, asked, zone });
                    }
                    (0, format!("{} cannot confirm its replica", gate.address))
                }
                Ok(Reply::Empty { said, basis, is_stopped }) => {
                    if desk.hear(name, zone, &said).await?.claim != zone.claim {
                        return Err("the application has another owner".to_owned());
                    }
                    match basis {
                        Some(_) if is_stopped => {
                            standby.answered(desk.vigils.now());
                            return Err(STOPPED_THERE.to_owned());
                        }
                        Some(_) => (2, "no node of the owner offers an in-sync replica".to_owned()),
                        None => (0, format!("{} has no majority", gate.address)),
                    }
                }
                Err(why) => (u8::from(!why.starts_with(&gate.address)), why),
            };
            reason = reason.max(Some((rank, why)));
        }
    }
    Err(reason.map_or_else(|| "the owner's addresses are unknown".to_owned(), |(_, why)| why))
}

/// Tells a node of another zone whose the application is, and returns what it says. `gates` are this zone's own addresses.
pub(super) async fn exchange_claims(
    streams: &Streams,
    name: &Name,
    zone: &Zone,
    gate: &Gate,
    gates: Vec<Gate>,
) -> Option<Said> {
    let what = What::Said(Box::new(zone.says(gates)), None);
    let question = Question { app: name.clone(), secret: zone.secret.clone(), what };
    match ask(streams, gate, &question).await {
        Ok((Answer::Said { said, .. }, _)) => Some(*said),
        _ => None,
    }
}

/// Waits until a node has stopped answering. A transfer from a machine that has lost power would otherwise hang until it times out.
pub(super) async fn until_unreachable(streams: &Streams, name: &Name, zone: &Zone, gate: &Gate) {
    let question = Question { app: name.clone(), secret: zone.secret.clone(), what: What::Meet };
    let mut missed = 0;
    while missed < MISSED_HEARTBEATS {
        sleep(HEARTBEAT).await;
        missed = if ask(streams, gate, &question).await.is_ok() { 0 } else { missed + 1 };
    }
}

/// Asks all nodes of the zone that owns an application whether it can hand the application over now.
pub(crate) async fn probe_owner(streams: &Streams, name: &Name, zone: &Zone) -> Owner {
    let poll = Poll::new(streams, name, zone, Vec::new(), Positions::new());
    let (mut replies, mut best) = (poll.ask_all(gates_of_owner(zone)), Owner::Silent);
    while let Some(Ok((_, reply))) = replies.join_next().await {
        let (basis, can_hand_over) = match reply {
            Ok(Reply::Offer(statement, _)) => (Some(statement.basis), true),
            Ok(Reply::Empty { basis, is_stopped, .. }) => (basis, is_stopped),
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
