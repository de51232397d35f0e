//! `quorate cluster remove`

use std::io::{self, Write};

use quorate_runtime_tokio::node::cluster::{ClusterError, Error};

use super::timeout::Timed;
use crate::client::text::short;
use crate::cluster::{Call, was_removed};
use crate::declaration::prelude::*;
use crate::nodes::resolve_strictly;
use crate::protocol::properties::Confirmation;
use crate::refusals::needed_for_quorum;

pub(super) const DECLARATION: Declaration = declare::<Remove>()
    .commands(&[runs::<Timed<Remove>>("cluster remove", &["quorate cluster remove 27aab1eee5"])])
    .routes(&[delete("/v1/cluster/members/{node}", "removeMember", Permission::Owner)
        .summary("Remove a node from the cluster")
        .sends(|input| Ok(Remove { node: input.segment }.into()))
        .confirmed()]);

/// Remove a node from the cluster; it stays in the mesh
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Remove {
    /// The node's name, id, or at least the first eight digits of its id
    #[arg(value_name = "NODE-ID")]
    node: String,
}

impl Operation for Remove {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "remove";
    type Reply = UnseatedDoc;

    fn properties(&self) -> Properties<'_> {
        let question = Confirmation::AboutId("Remove {} from the cluster?", &self.node);
        change()
            .pipelined()
            .on_any_registry()
            .audited("remove from cluster", &self.node)
            .confirmed(question)
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<UnseatedDoc>,
    ) -> Result<(), Failure> {
        let node = resolve_strictly(&context.handles.node, &self.node).await?;

        let call = Call::new(context);
        match call.cluster.remove(node).await {
            // Removing the node from the mesh has already removed it from the cluster.
            Err(ClusterError::Refused(Error::NotAMember(_)))
                if was_removed(context.handles, node).await => {}
            Err(ClusterError::Refused(Error::Unavailable(reach)))
                if let Some(failure) = needed_for_quorum(call.me, node, &reach) =>
            {
                return Err(failure);
            }
            removed => removed.map_err(|error| call.failed(&error))?,
        }
        replies.send(UnseatedDoc { node: node.to_string() }).await
    }
}

/// A node was removed from the cluster.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UnseatedMember")]
struct UnseatedDoc {
    node: String,
}

impl Document for UnseatedDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "unseated");
}

impl Show for UnseatedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{} was removed from the cluster", short(&self.node))
    }
}
