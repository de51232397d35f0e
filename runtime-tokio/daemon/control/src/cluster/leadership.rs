//! `cluster transfer-leader`.

use std::time::Duration;

use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Error, Read};

use super::PROBE_KEY;
use crate::handles::NodeHandles;
use crate::nodes::resolve_target;
use crate::peer_reports::ask_leader;
use crate::protocol::Failure;
use crate::protocol::cluster::Answer;
use crate::refusals::failure;

/// Transfers the leadership to the voter `to`, or to the most up-to-date one. Succeeds only once the
/// new leader has served a read.
pub(super) async fn transfer(
    handles: &NodeHandles,
    timeout: Duration,
    to: Option<&str>,
) -> Result<Answer, Failure> {
    let (cluster, me) = (handles.node.cluster().with_timeout(timeout), handles.node.id());
    let to = match to {
        Some(to) => Some(resolve_target(&handles.node, to).await?),
        None => None,
    };
    let previous = confirmed_leader(&cluster, me).await?;
    if to != Some(previous) {
        // An attempt that cannot succeed would still delay requests.
        let members = cluster.status().await.map_err(|error| refusal(me, &error))?.members;
        if let Some(target) = members.iter().find(|it| Some(it.node) == to && !it.reachable) {
            let target = target.node.short();
            let message = format!("{target} is unreachable: start it, or choose another voter");
            return Err(Failure::unreachable(message));
        }
        let stranded = ask_leader(handles).await.unwrap_or_default();
        if let Some(target) = to.filter(|it| stranded.contains_key(&it.to_string())) {
            let target = target.short();
            let message = format!("{target} does not follow the leader: see `quorate doctor`");
            return Err(Failure::unreachable(message));
        }
        cluster.hand_over(to).await.map_err(|error| refusal(me, &error))?;
    }
    let leader = confirmed_leader(&cluster, me).await?;
    if to.map_or(leader == previous, |to| leader != to) {
        return Err(not_transferred(leader));
    }
    Ok(Answer::Transferred { leader: leader.to_string(), previous_leader: previous.to_string() })
}

/// Returns the leader after a linearizable read, which shows that this node's view is current.
async fn confirmed_leader(cluster: &Cluster, me: NodeId) -> Result<NodeId, Failure> {
    let failed = |error: ClusterError| failure(me, "", None, &error);
    cluster.get(PROBE_KEY, Read::Linearizable).await.map_err(failed)?;
    let leader = cluster.status().await.map_err(failed)?.leader;
    leader.ok_or_else(|| Failure::unreachable("an election is in progress: try again"))
}

fn refusal(me: NodeId, error: &ClusterError) -> Failure {
    let message = match error {
        ClusterError::Refused(Error::WrongSeat(node)) => format!(
            "{} is a learner or a witness, and only a voter can lead: `quorate cluster status` shows the roles",
            node.short()
        ),
        ClusterError::Refused(Error::LastVoter) => {
            "no other voter can lead: add one with `quorate cluster add`".to_owned()
        }
        _ => return failure(me, "", None, error),
    };
    Failure::refused(message)
}

fn not_transferred(leader: NodeId) -> Failure {
    let message = format!(
        "the transfer failed, and {} is the leader: check with `quorate cluster status` that the \
         target is reachable and has caught up, and try again",
        leader.short()
    );
    Failure::unreachable(message).with("leader", leader.to_string())
}
