//! `quorate cluster add`

use quorate_runtime_tokio::node::cluster::{ClusterError, Error};

use super::replies::SeatedDoc;
use super::timeout::LongTimeout;
use crate::cluster::external::NO_MEMBERS;
use crate::cluster::{Call, too_old};
use crate::declaration::prelude::*;
use crate::nodes::{is_member, resolve_target};
use crate::protocol::cluster::MemberRoleDoc;

pub(super) const DECLARATION: Declaration = declare::<Add>()
    .commands(&[runs::<Arguments>("cluster add", EXAMPLES)])
    .routes(&[put("/v1/cluster/members/{node}", "addMember", Permission::Owner)
        .summary("Add a node of the mesh to the cluster")
        .sends(from_body)
        .accepts(of::<NewMember>)]);

const EXAMPLES: &[&str] = &[
    "quorate cluster add 27aab1eee5",
    "# A small third machine that only breaks ties",
    "quorate cluster add 9c31d0b7f2 --witness",
];

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Add {
    node: String,
    seat: MemberRoleDoc,
}

impl Operation for Add {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "add";
    type Reply = SeatedDoc;

    fn properties(&self) -> Properties<'_> {
        change().pipelined().on_own_registry(NO_MEMBERS).audited("add to cluster", &self.node)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<SeatedDoc>) -> Result<(), Failure> {
        let node = resolve_target(&context.handles.node, &self.node).await?;
        is_member(&context.handles.node, node).await?;

        let call = Call::new(context);
        call.cluster.add(node, self.seat.into()).await.map_err(|error| match error {
            ClusterError::Refused(Error::WrongSeat(node)) => too_old(node),
            error => call.failed(&error),
        })?;
        replies.send(SeatedDoc { node: node.to_string(), seat: self.seat }).await
    }
}

/// Add a mesh member to the cluster; by default it becomes a voter once it has caught up
#[derive(Debug, Args)]
struct Arguments {
    /// The node to add: an id, id prefix or name
    #[arg(value_name = "NODE-ID")]
    node: String,
    /// Add the node as a witness, which votes but stores no data
    #[arg(long, conflicts_with = "learner")]
    witness: bool,
    /// Add the node as a learner, which stores data but does not vote
    #[arg(long)]
    learner: bool,
    #[command(flatten)]
    limit: LongTimeout,
}

impl Command for Arguments {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let seat = match (self.witness, self.learner) {
            (true, _) => MemberRoleDoc::Witness,
            (_, true) => MemberRoleDoc::Learner,
            _ => MemberRoleDoc::Voter,
        };
        client.ask(Request::within(self.limit.timeout, Add { node: self.node, seat })).await
    }
}

/// The role of a new member of the cluster.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewMember {
    /// `voter` by default.
    role: Option<MemberRoleDoc>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let seat = input.body::<NewMember>()?.role.unwrap_or(MemberRoleDoc::Voter);
    Ok(Add { node: input.segment, seat }.into())
}
