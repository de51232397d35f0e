//! `quorate cluster transfer-leader`

use std::io::{self, Write};
use std::time::Duration;

use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Error, Read};

use super::timeout::Timed;
use crate::client::text::short;
use crate::cluster::PROBE_KEY;
use crate::cluster::external::USE_ETCD;
use crate::declaration::prelude::*;
use crate::handles::NodeHandles;
use crate::nodes::resolve_target;
use crate::peer_reports::ask_leader;
use crate::refusals::failure;

pub(super) const DECLARATION: Declaration = declare::<TransferLeader>()
    .commands(&[runs::<Timed<TransferLeader>>("cluster transfer-leader", EXAMPLES)])
    .routes(&[post("/v1/nodes/{node}/transfer-leader", "transferLeader", Permission::Owner)
        .summary("Make a voter the cluster's leader")
        .sends(|input| Ok(TransferLeader { to: Some(input.segment) }.into()))]);

const EXAMPLES: &[&str] = &[
    "# To the most up-to-date voter",
    "quorate cluster transfer-leader",
    "quorate cluster transfer-leader 27aab1eee5",
];

/// Transfer the cluster's leadership to another voter
///
/// Requests wait during the transfer, and locks and leases are unaffected. A leader that shuts down does this by itself.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransferLeader {
    /// The new leader: an id, id prefix or name; by default the most up-to-date voter
    #[arg(id = "node", value_name = "NODE-ID")]
    pub to: Option<String>,
}

impl Operation for TransferLeader {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "transfer_leader";
    type Reply = TransferredDoc;

    fn properties(&self) -> Properties<'_> {
        let to = self.to.as_deref().unwrap_or_default();
        change().pipelined().on_own_registry(USE_ETCD).audited("transfer cluster leadership", to)
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<TransferredDoc>,
    ) -> Result<(), Failure> {
        replies.send(transfer(context.handles, context.timeout, self.to.as_deref()).await?).await
    }
}

/// Transfers the leadership to the voter `to`, or to the most up-to-date one. Succeeds only once the
/// new leader has served a read.
async fn transfer(
    handles: &NodeHandles,
    timeout: Duration,
    to: Option<&str>,
) -> Result<TransferredDoc, Failure> {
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
    Ok(TransferredDoc { leader: leader.to_string(), previous_leader: previous.to_string() })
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

/// The leader before and after a transfer of leadership.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TransferredLeadership")]
pub struct TransferredDoc {
    leader: String,
    previous_leader: String,
}

impl Document for TransferredDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "transferred");
}

impl Show for TransferredDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let (from, to) = (short(&self.previous_leader), short(&self.leader));
        match self.leader == self.previous_leader {
            true => writeln!(out, "{to} is already the leader"),
            false => writeln!(out, "transferred the leadership from {from} to {to}"),
        }
    }
}
