//! What a cluster does not do, or may not have done, as exit codes and sentences.

use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::cluster::{ClusterError, Error, Reach, Refusal};

use super::protocol::cluster::FenceDoc;
use super::protocol::{Code, Failure};

/// The exit code and sentence of an error.
pub(super) fn failure(
    me: NodeId,
    subject: &str,
    fence: Option<&FenceDoc>,
    error: &ClusterError,
) -> Failure {
    let error = match error {
        ClusterError::Refused(error) => error,
        ClusterError::Stopped => {
            return Failure::new(Code::Unreachable, error.to_string()).unanswered();
        }
        ClusterError::BadReply => {
            return Failure::new(Code::Failed, error.to_string()).unanswered();
        }
        ClusterError::TimedOut => {
            let message = format!("waited in vain for `{subject}`");
            return Failure::new(Code::TimedOut, message);
        }
    };
    match error {
        Error::Refused(refusal) => refused(subject, fence, *refusal),
        Error::Unavailable(reach) => {
            let leads = match reach.leader {
                Some(leader) if leader == me => {
                    "this node leads, and heard of no quorum in time".to_owned()
                }
                Some(leader) => format!("the leader, {}, did not answer in time", leader.short()),
                None => "nobody leads".to_owned(),
            };
            out_of_reach(me, &leads, reach)
        }
        Error::Unknown(reach) => {
            let unknown = "whether it happened is not known, and it may yet: read, then try again";
            out_of_reach(me, unknown, reach).with("outcome", "unknown")
        }
        other => turned_down(me, other),
    }
}

/// What the cluster, or this node, does not do as things are.
fn turned_down(me: NodeId, error: &Error) -> Failure {
    match error {
        Error::NoCluster => {
            let message = "this node is in no cluster: make one with `quorate cluster init`, or have a \
                           member add it with `quorate cluster add`";
            Failure::new(Code::Refused, message)
        }
        Error::NotAMember(node) => {
            let message = format!("{} is not a member of the cluster", node.short());
            Failure::new(Code::NotFound, message)
        }
        Error::InCluster(id) => {
            let message = format!("this node is in the cluster {id} already");
            Failure::new(Code::Refused, message)
        }
        Error::OtherSeat(node) => {
            let message = format!("{} has another seat: remove it first", node.short());
            Failure::new(Code::Refused, message)
        }
        Error::WrongSeat(node) => {
            let message = format!("{} cannot do that in its seat", node.short());
            Failure::new(Code::Refused, message)
        }
        Error::Behind { entries } => {
            let message = format!("it still lacks {entries} entries: try again");
            Failure::new(Code::Refused, message).with("entries", *entries)
        }
        Error::TooLarge => Failure::new(Code::Usage, error.to_string()),
        Error::Unreachable(node) => {
            let message = format!("the leader has no link to {}: is it running?", node.short());
            Failure::new(Code::Unreachable, message)
        }
        Error::Halted => Failure::new(Code::Storage, error.to_string()),
        Error::OldCopy => {
            let message = format!(
                "this node's directory is a copy or an old backup, or its journal was damaged, so it may \
                 have forgotten what it promised to its cluster, and takes no part. While it runs, on another member: \
                 `quorate cluster remove {id}`, then `quorate cluster add {id}`. Or, if nothing newer \
                 than this directory exists, here: `quorate doctor --trust-disk`",
                id = me.short()
            );
            Failure::new(Code::Refused, message).with("reason", "old_copy")
        }
        Error::Elsewhere(node) => {
            let message = format!(
                "{} is in another cluster: remove it there first; if it is alone in that one, end it with \
                 `quorate cluster dissolve` there",
                node.short()
            );
            Failure::new(Code::Refused, message)
        }
        Error::NotLost(reach) => {
            let why = match reach.leader {
                Some(leader) => format!("{} leads it", leader.short()),
                None => "it may yet elect a leader: wait some seconds".to_owned(),
            };
            let Failure { message, .. } = out_of_reach(me, &why, reach);
            Failure::new(Code::Refused, format!("the cluster is not lost: {message}"))
        }
        Error::LastVoter => {
            let message = "it is the last voter that keeps the data: what the cluster holds would be lost. \
                           To end the cluster, remove the others, and then, on this node: \
                           `quorate cluster dissolve`";
            Failure::new(Code::Refused, message)
        }
        _ => Failure::new(Code::Refused, error.to_string()),
    }
}

/// What the registry refused.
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
                0 => format!("`{subject}` is not there"),
                _ => format!("`{subject}` has changed: its revision is {current} now"),
            };
            Failure::new(code, message).with("current", current)
        }
        Refusal::StaleToken { current } => {
            let fence = fence.map(|fence| String::from_utf8_lossy(&fence.name.0));
            let name = fence.as_deref().unwrap_or(subject);
            let message = match current {
                Some(current) => {
                    format!("the token of `{name}` is not the holder's, which is {current}")
                }
                None => format!("the token of `{name}` is no holder's: nobody holds it now"),
            };
            Failure::new(code, message).with("current", current)
        }
        Refusal::UnknownName => {
            Failure::new(code, format!("nobody holds `{subject}`, and nobody waits for it"))
        }
        other => Failure::new(code, other.to_string()),
    }
}

/// What is amiss, and who leads, who is reached and who is not.
fn out_of_reach(me: NodeId, amiss: &str, reach: &Reach) -> Failure {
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
    let message = format!(
        "{amiss}; of {all} voters this node reaches {} ({}) and lacks {} ({})",
        reachable.len(),
        named(reachable),
        unreachable.len(),
        named(unreachable),
    );
    let ids = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>();
    Failure::new(Code::Unreachable, message)
        .with("leader", leader.map(|leader| leader.to_string()))
        .with("reachable", ids(reachable))
        .with("unreachable", ids(unreachable))
}

/// What is lost if this node goes on alone, and how to say that it is meant.
pub(super) fn gives_up(voters: &[NodeId], last: u64) -> Failure {
    let named: Vec<String> =
        voters.iter().map(|node| format!("--without {}", node.short())).collect();
    let message = format!(
        "this node would go on alone, with the registry as it knows it (its log ends at {last}). What the others have \
         acknowledged after that is lost, and they forget all that they hold when they come back. Holders of names \
         there work on until then, so stop them; tokens go on to rise. If others run, go on with the one whose `quorate \
         cluster status` shows the longest log. If this is the one, and the others are lost for good: `quorate \
         cluster recover {}`",
        named.join(" ")
    );
    let ids: Vec<String> = voters.iter().map(NodeId::to_string).collect();
    Failure::new(Code::Refused, message).with("gives_up", ids)
}

/// Why a member of the cluster was not removed from the mesh.
pub(super) fn still_votes(me: NodeId, node: NodeId, error: &ClusterError) -> Failure {
    let why = failure(me, "", None, error);
    let message = format!(
        "{} votes in the cluster, which cannot take it out now: {}. Start the \
         voters that are not there; if a majority is lost for good, see `quorate cluster recover`",
        node.short(),
        why.message
    );
    Failure { message, ..why }
}
