//! Converts cluster errors, including those with an unknown outcome, into exit codes and messages.

use quorate_core::apps::values::Name;
use quorate_core::cluster::LOST_AFTER_MS;
use quorate_core::machine::NodeId;
use quorate_core::procedures::{self, Naming, RefusalKind, ShortIds};
use quorate_runtime_tokio::node::cluster::{ClusterError, Error, Reach, Refusal};

use super::protocol::cluster::FenceDoc;
use super::protocol::{Code, Failure};

/// The end of a message about a registry that has no voters to list.
pub(super) const SEE_STATUS: &str = "; see `quorate cluster status`";

/// Refuses a command that needs a replica of the application, in a zone that is only its witness.
pub(super) fn only_witness(name: &Name) -> Failure {
    refusal(name, &procedures::Refusal::OnlyWitness, &ShortIds)
}

/// Converts a procedure's refusal to change the application `name`.
pub(crate) fn refusal(name: &Name, why: &procedures::Refusal, naming: &impl Naming) -> Failure {
    let message = why.describe(name, naming);
    match why.kind() {
        RefusalKind::Usage => Failure::usage(message),
        RefusalKind::NotFound => Failure::not_found(message),
        RefusalKind::State => Failure::refused(message),
    }
}

/// Converts the error of a procedure on the application `name`.
pub(crate) fn procedure_failure(
    me: NodeId,
    name: &Name,
    error: procedures::Error<Failure>,
    naming: &impl Naming,
) -> Failure {
    match error {
        procedures::Error::Registry(error) => failure(me, name.as_str(), None, &error),
        procedures::Error::Refused(why) => refusal(name, &why, naming),
        procedures::Error::Host(failure) => failure,
        procedures::Error::Unfinished(error) => {
            let failure = procedure_failure(me, name, *error, naming);
            let message = format!("{failure}. `{name}` does not start until a restore completes");
            Failure { message, ..failure }
        }
    }
}

/// Converts a cluster error into a failure. `subject` is the key or lock name that the request
/// referred to.
pub(super) fn failure(
    me: NodeId,
    subject: &str,
    fence: Option<&FenceDoc>,
    error: &ClusterError,
) -> Failure {
    let error = match error {
        ClusterError::Refused(error) => error,
        ClusterError::Stopped => {
            return Failure::unreachable(error.to_string()).unanswered();
        }
        ClusterError::BadReply => {
            return Failure::failed(error.to_string()).unanswered();
        }
        ClusterError::TimedOut => {
            let message = format!("timed out waiting for `{subject}`");
            return Failure::new(Code::TimedOut, message);
        }
    };
    match error {
        Error::Refused(refusal) => refused(subject, fence, *refusal),
        Error::Unavailable(reach) => {
            let leads = match reach.leader {
                Some(leader) if leader == me => {
                    "this node is the leader, but a quorum did not respond in time".to_owned()
                }
                Some(leader) => format!("the leader, {}, did not respond in time", leader.short()),
                None if *reach == Reach::default() => {
                    "the registry did not answer in time".to_owned()
                }
                None => "the cluster has no leader".to_owned(),
            };
            unreachable_failure(me, &leads, reach)
        }
        Error::Unknown(reach) => {
            let unknown = "the outcome is unknown, and the change may still take effect: read the current state before retrying";
            unreachable_failure(me, unknown, reach).with("outcome", "unknown")
        }
        other => rejection(me, other),
    }
}

/// Explains a refused removal of `node`, if the cluster has a quorum but would have none without it.
pub(super) fn needed_for_quorum(me: NodeId, node: NodeId, reach: &Reach) -> Option<Failure> {
    let up = reach.reachable.len();
    let down = reach.unreachable.len();
    let is_needed = reach.reachable.contains(&node) && up == down + 1 && down > 0;
    let problem = format!(
        "removing {} would leave no quorum: first start or remove the unreachable voters",
        node.short()
    );
    (is_needed && reach.leader.is_some()).then(|| unreachable_failure(me, &problem, reach))
}

/// Converts a request's rejection by the cluster or by this node into a failure with a suggested
/// fix.
fn rejection(me: NodeId, error: &Error) -> Failure {
    match error {
        Error::NoCluster => {
            let message = "this node is not in a cluster: have a member add it with `quorate cluster add`, \
                 or if `quorate cluster status` finds no cluster in the mesh, create one with \
                 `quorate cluster init`";
            Failure::refused(message)
        }
        Error::NotAMember(node) => {
            let message = format!("{} is not a member of the cluster", node.short());
            Failure::not_found(message)
        }
        Error::InCluster(id) => {
            let message = format!("this node is already in cluster {id}");
            Failure::refused(message)
        }
        Error::OtherSeat(node) => {
            let message = format!(
                "{} is already a member with a different role: remove it first",
                node.short()
            );
            Failure::refused(message)
        }
        Error::WrongSeat(node) => {
            let message =
                format!("the role of {} in the cluster does not allow this", node.short());
            Failure::refused(message)
        }
        Error::Behind { entries } => {
            let message = format!("the node is still {entries} entries behind: try again");
            Failure::refused(message).with("entries", *entries)
        }
        Error::TooLarge => Failure::usage(error.to_string()),
        Error::Unreachable(node) => {
            let message =
                format!("the leader is not connected to {}: is that node running?", node.short());
            Failure::unreachable(message)
        }
        Error::Halted => Failure::storage(error.to_string()),
        Error::OldCopy => {
            let message = format!(
                "this node does not participate in its cluster: its data directory is a copy or \
                 an old backup, or its journal was damaged, so it may have lost votes and \
                 promises that it made. While it is running, run on another member: `quorate \
                 cluster remove {id}`, then `quorate cluster add {id}`. Or, if no newer data than \
                 this directory exists, run on this node: `quorate doctor --trust-disk`",
                id = me.short()
            );
            Failure::refused(message).with("reason", "old_copy")
        }
        Error::Elsewhere(node) => {
            let message = format!(
                "{} is in another cluster: remove it from that cluster first or, if it is the \
                 only member, run `quorate cluster dissolve` on it",
                node.short()
            );
            Failure::refused(message)
        }
        Error::NotLost(reach) => not_lost(me, reach),
        Error::LastVoter => {
            let message = "that node is the last voter that stores data, so removing it would lose the \
                 cluster's data. To dissolve the cluster, remove the other members, then run on \
                 this node: `quorate cluster dissolve`";
            Failure::refused(message)
        }
        _ => Failure::refused(error.to_string()),
    }
}

/// Explains why `cluster recover` is refused: the cluster works, or its loss is too recent to tell.
fn not_lost(me: NodeId, reach: &Reach) -> Failure {
    let has_majority = reach.reachable.len() > reach.unreachable.len();
    let wait_s = LOST_AFTER_MS.div_ceil(1_000);
    let why = match reach.leader {
        Some(leader) if has_majority => format!(
            "the cluster does not need recovery: {} is its leader. If voters have only just \
             failed, retry in {} s",
            leader.short(),
            2 * wait_s
        ),
        leader => format!(
            "it is too early to recover: the cluster must have had no leader for {wait_s} s, and \
             no majority may be reachable. Retry in {} s",
            if leader.is_some() { 2 * wait_s } else { wait_s }
        ),
    };
    Failure::refused(unreachable_failure(me, &why, reach).message)
}

/// Converts a refusal by the registry into a failure.
fn refused(subject: &str, fence: Option<&FenceDoc>, refusal: Refusal) -> Failure {
    let code = match refusal {
        Refusal::StaleRevision { .. } => Code::Stale,
        Refusal::StaleToken { .. } => Code::OldToken,
        Refusal::UnknownName | Refusal::UnknownLease => Code::NotFound,
        Refusal::BadKey
        | Refusal::BadName
        | Refusal::BadValue
        | Refusal::BadTtl
        | Refusal::TooManyOps
        | Refusal::ReadsTooMuch
        | Refusal::DuplicateKey => Code::Usage,
        Refusal::NotACandidate
        | Refusal::NoSuchCandidate
        | Refusal::Holds { .. }
        | Refusal::Full
        | Refusal::TooManyLeases
        | Refusal::TooManyNames
        | Refusal::TooManyCandidates
        | Refusal::TooManyPerLease
        | Refusal::Undecodable => Code::Refused,
    };
    match refusal {
        Refusal::StaleRevision { current } => {
            let message = match current {
                0 => format!("`{subject}` does not exist"),
                _ => format!("`{subject}` has changed: its revision is now {current}"),
            };
            Failure::new(code, message).with("current", current)
        }
        Refusal::StaleToken { current } => {
            let fence = fence.map(|fence| String::from_utf8_lossy(&fence.name.0));
            let name = fence.as_deref().unwrap_or(subject);
            let message = match current {
                Some(current) => {
                    format!(
                        "stale fencing token for `{name}`: the current holder's token is {current}"
                    )
                }
                None => format!("stale fencing token for `{name}`: the lock has no holder"),
            };
            Failure::new(code, message).with("current", current)
        }
        Refusal::UnknownName => {
            Failure::new(code, format!("`{subject}` has no holder and no candidates"))
        }
        other => Failure::new(code, other.to_string()),
    }
}

/// Returns an `Unreachable` failure that states the problem `problem` and lists the reachable and
/// unreachable voters.
fn unreachable_failure(me: NodeId, problem: &str, reach: &Reach) -> Failure {
    let Reach { leader, reachable, unreachable } = reach;
    let named = |nodes: &[NodeId]| {
        let name = |node: &NodeId| match *node == me {
            true => "itself".to_owned(),
            false => node.short().to_string(),
        };
        let names: Vec<String> = nodes.iter().map(name).collect();
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    };
    let all = reachable.len() + unreachable.len();
    // A registry in etcd has no voters.
    let message = if all == 0 {
        format!("{problem}{SEE_STATUS}")
    } else {
        format!(
            "{problem}; of {all} voters, this node can reach {} ({}) and cannot reach {} ({})",
            reachable.len(),
            named(reachable),
            unreachable.len(),
            named(unreachable),
        )
    };
    let ids = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>();
    Failure::unreachable(message)
        .with("leader", leader.map(|leader| leader.to_string()))
        .with("reachable", ids(reachable))
        .with("unreachable", ids(unreachable))
}

/// Returns the failure that explains what `cluster recover` would lose, with the command that
/// confirms it.
pub(super) fn recovery_warning(voters: &[NodeId], last: u64) -> Failure {
    let named: Vec<String> =
        voters.iter().map(|node| format!("--without {}", node.short())).collect();
    let message = format!(
        "recovery would make this node the only member, with its own replica of the registry (its \
         log ends at index {last}). Writes that the others acknowledged after that are lost, and \
         those nodes discard their cluster data when they return. Applications continue from this \
         node's replicas of their databases, which lack every commit since it was last in touch. Lock holders on those nodes \
         keep running until then, so stop them; fencing tokens continue to increase. If other \
         members are running, recover on only one: that whose log in `quorate cluster status` has \
         the highest epoch, and then the highest revision. If that is this node, and the others are permanently lost: `quorate cluster recover \
         {}`",
        named.join(" ")
    );
    let ids: Vec<String> = voters.iter().map(NodeId::to_string).collect();
    Failure::refused(message).with("gives_up", ids)
}

/// Returns the failure for a node that cannot be removed from the mesh because it could not be
/// removed from the cluster first.
pub(super) fn still_votes(me: NodeId, node: NodeId, error: &ClusterError) -> Failure {
    let why = failure(me, "", None, error);
    let message = format!(
        "{} is a voter and cannot be removed from the cluster right now: {}. Start the voters \
         that are down; if a majority is permanently lost, see `quorate cluster recover`",
        node.short(),
        why.message
    );
    Failure { message, ..why }
}
