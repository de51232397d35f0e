//! `quorate cluster promote`

use super::replies::SeatedDoc;
use super::timeout::Timed;
use crate::cluster::Call;
use crate::cluster::external::NO_MEMBERS;
use crate::declaration::prelude::*;
use crate::nodes::resolve_target;
use crate::protocol::cluster::MemberRoleDoc;

pub(super) const DECLARATION: Declaration = declare::<Promote>()
    .commands(&[runs::<Timed<Promote>>("cluster promote", &["quorate cluster promote 27aab1eee5"])])
    .routes(&[post("/v1/cluster/members/{node}/promote", "promoteMember", Permission::Owner)
        .summary("Make a learner a voter")
        .sends(|input| Ok(Promote { node: input.segment }.into()))]);

/// Promote a learner to a voter
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Promote {
    /// The learner: an id, id prefix or name
    #[arg(value_name = "NODE-ID")]
    node: String,
}

impl Operation for Promote {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "promote";
    type Reply = SeatedDoc;

    fn properties(&self) -> Properties<'_> {
        change().pipelined().on_own_registry(NO_MEMBERS).audited("promote in cluster", &self.node)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<SeatedDoc>) -> Result<(), Failure> {
        let node = resolve_target(&context.handles.node, &self.node).await?;

        let call = Call::new(context);
        call.cluster.promote(node).await.map_err(|error| call.failed(&error))?;
        replies.send(SeatedDoc { node: node.to_string(), seat: MemberRoleDoc::Voter }).await
    }
}
