//! `quorate cluster init`

use super::replies::MadeDoc;
use crate::cluster::Call;
use crate::cluster::external::NO_MEMBERS;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Init>()
    .commands(&[runs::<Init>("cluster init", &["quorate cluster init"])])
    .routes(&[post("/v1/cluster", "initCluster", Permission::Owner)
        .summary("Create a cluster with this node as its only voter")
        .sends(|_| Ok(Init.into()))]);

/// Create a consensus cluster with this node as its only voter
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct Init;

impl Operation for Init {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "init";
    type Reply = MadeDoc;

    fn properties(&self) -> Properties<'_> {
        change().pipelined().founding().on_own_registry(NO_MEMBERS).audited("make cluster", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<MadeDoc>) -> Result<(), Failure> {
        let call = Call::new(context);
        let cluster = call.cluster.init().await.map_err(|error| call.failed(&error))?;
        replies.send(MadeDoc { cluster: cluster.to_string() }).await
    }
}

impl Command for Init {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(self).await
    }

    fn scope(&self) -> Scope {
        Scope::OneNode
    }
}
